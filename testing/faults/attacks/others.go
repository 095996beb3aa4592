package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// others are the well-behaved clients that run during an attack, each on its own connection. They record the worst
// latency they see.
type others struct {
	patience
	ctx      context.Context
	clients  []*clientv3.Client
	stopping chan struct{}
	running  sync.WaitGroup
	lock     sync.Mutex
	slowest  string
	wait     time.Duration
	// The last error of a call.
	failure error
	// Whether a call has returned the expected error.
	sawExpected bool
}

// patience defines when a call of the others has failed.
type patience struct {
	timeout time.Duration
	// Whether a failed call is repeated until the timeout. Its latency includes all attempts.
	retry bool
	// An error that counts as a response, if any.
	expected error
}

func (p patience) failed(err error) bool { return err != nil && !errors.Is(err, p.expected) }

// login is both the user name and the password that all clients use while authentication is enabled.
var login string

// connect returns a client, with a login if one is required. It tries again while the server is overloaded.
func connect(endpoint string) *clientv3.Client {
	return connectUntil(context.Background(), endpoint)
}

// connectUntil is like connect, for a client that ends with ctx.
func connectUntil(ctx context.Context, endpoint string) *clientv3.Client {
	return connectAs(ctx, endpoint, login)
}

// connectAs is like connectUntil, for a user whose password equals its name.
func connectAs(ctx context.Context, endpoint, user string) *clientv3.Client {
	for attempt := 1; ; attempt++ {
		client, err := logIn(ctx, endpoint, user, user)
		if err == nil {
			return client
		}
		if attempt == 12 {
			panic(err)
		}
	}
}

// logIn makes one attempt to connect.
func logIn(ctx context.Context, endpoint, user, password string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{
		Context:            ctx,
		Username:           user,
		Password:           password,
		Endpoints:          []string{endpoint},
		DialTimeout:        10 * time.Second,
		MaxCallRecvMsgSize: 1<<31 - 1,
		Logger:             zap.NewNop(),
	})
}

func watchOthers(ctx context.Context, endpoint string, p patience) *others {
	o := &others{ctx: ctx, patience: p, stopping: make(chan struct{})}
	o.repeat(endpoint, "put", func(ctx context.Context, c *clientv3.Client) error {
		_, err := c.Put(ctx, "others/put", "1")
		return err
	})
	o.repeat(endpoint, "get", func(ctx context.Context, c *clientv3.Client) error {
		_, err := c.Get(ctx, "others/put")
		return err
	})
	o.repeat(endpoint, "list of 1,000 keys", func(ctx context.Context, c *clientv3.Client) error {
		_, err := c.Get(ctx, "small/", clientv3.WithPrefix(), clientv3.WithLimit(1000))
		return err
	})
	o.repeat(endpoint, "lease", func(ctx context.Context, c *clientv3.Client) error {
		lease, err := c.Grant(ctx, 60)
		if err == nil {
			_, err = c.Revoke(ctx, lease.ID)
		}
		return err
	})
	var events clientv3.WatchChan
	count := 0
	o.repeat(endpoint, "watch", func(ctx context.Context, c *clientv3.Client) error {
		if events == nil {
			events = c.Watch(o.ctx, "others/watch")
		}
		count++
		value := strconv.Itoa(count)
		if _, err := c.Put(ctx, "others/watch", value); err != nil {
			return err
		}
		for {
			select {
			case response, isOpen := <-events:
				if !isOpen || response.Canceled {
					events = nil
					return fmt.Errorf("cancelled: %v", response.Err())
				}
				for _, event := range response.Events {
					if string(event.Kv.Value) == value {
						return nil
					}
				}
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	})
	return o
}

// repeat is like poll, for a call with a client of its own.
func (o *others) repeat(endpoint, name string, call func(context.Context, *clientv3.Client) error) {
	client := connectUntil(o.ctx, endpoint)
	o.clients = append(o.clients, client)
	o.poll(name, func(ctx context.Context) error { return call(ctx, client) })
}

// poll repeats a call until stop, and records its latency and its errors.
func (o *others) poll(name string, call func(context.Context) error) {
	o.running.Go(func() {
		for {
			select {
			case <-o.ctx.Done():
				return
			case <-o.stopping:
				return
			case <-time.After(20 * time.Millisecond):
			}
			ctx, cancel := context.WithTimeout(o.ctx, o.timeout)
			begun := time.Now()
			err := call(ctx)
			for o.retry && o.failed(err) && ctx.Err() == nil {
				pause(ctx, 20*time.Millisecond)
				err = call(ctx)
			}
			cancel()
			o.lock.Lock()
			if o.failed(err) {
				o.failure = fmt.Errorf("%s: %w", name, err)
			} else if err != nil {
				o.sawExpected = true
			}
			if wait := time.Since(begun); wait > o.wait {
				o.wait, o.slowest = wait, name
			}
			o.lock.Unlock()
		}
	})
}

func (o *others) stop() (string, time.Duration) {
	close(o.stopping)
	o.running.Wait()
	for _, client := range o.clients {
		client.Close()
	}
	return o.slowest, o.wait
}

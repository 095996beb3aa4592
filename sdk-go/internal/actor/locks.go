package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const leaderWriteInterval = 200 * time.Millisecond

func init() {
	registerLocks()
	registerGuards()
	registerElections()
	operations["client.every"] = runJob
	operations["client.last_run"] = lastRun
	operations["client.shards"] = ownPartitions
}

// held is the handle of a lock or leadership.
type held struct {
	*folkmoot.Fence
	release  func(context.Context) (bool, error)
	proclaim func(context.Context, string) error
}

// close ignores errors, because many scenarios end with a lost session.
func (h held) close(ctx context.Context) error {
	_, _ = h.release(ctx)
	return nil
}

func registerLocks() {
	operations["mutex.lock"] = func(ctx context.Context, c *call) (any, error) {
		return c.saveGuard(c.namedMutex().Lock(ctx))
	}
	operations["mutex.try_lock"] = func(ctx context.Context, c *call) (any, error) {
		return c.saveGuard(c.namedMutex().TryLock(ctx))
	}
	operations["mutex.contenders"] = func(ctx context.Context, c *call) (any, error) {
		contenders, err := c.namedMutex().Contenders(ctx)
		return convertAll(contenders, func(it folkmoot.Contender) object {
			return object{"owner": it.Owner, "token": it.Revision, "key": it.Key}
		}), err
	}
	operations["mutex.run"] = func(ctx context.Context, c *call) (token any, err error) {
		err = c.namedMutex().Run(ctx, visibleWork[*folkmoot.Guard](c, &token))
		return token, err
	}

	operations["client.lock"] = func(ctx context.Context, c *call) (any, error) {
		switch c.text("mode") {
		case "":
			return c.saveGuard(c.client.Lock(ctx, c.text("name"), c.lockOptions()...))
		case "try":
			return c.saveGuard(c.client.TryLock(ctx, c.text("name"), c.lockOptions()...))
		}
		return nil, fmt.Errorf("the SDK has no shared locks mode=%q", c.text("mode"))
	}
	operations["client.with_lock"] = func(ctx context.Context, c *call) (token any, err error) {
		work := visibleWork[*folkmoot.Guard](c, &token)
		if c.flag("nested") {
			work = func(ctx context.Context, _ *folkmoot.Guard) error {
				_, err := c.client.Lock(ctx, c.text("name"))
				return err
			}
		}
		err = c.client.WithLock(ctx, c.text("name"), work)
		return token, err
	}
}

func registerGuards() {
	release := withHeld(take, func(ctx context.Context, _ *call, h held) (any, error) {
		wasHeld, err := h.release(ctx)
		return object{"held": wasHeld}, err
	})
	operations["mutex.unlock"] = release
	operations["election.resign"] = release

	operations["guard.drop"] = withHeld(take, func(ctx context.Context, _ *call, h held) (any, error) {
		ended, cancel := context.WithCancel(ctx)
		cancel()
		return object{}, h.close(ended)
	})
	operations["guard.check"] = withHeld(handle, func(_ context.Context, _ *call, h held) (any, error) {
		return object{}, h.Check()
	})
	operations["guard.put"] = withHeld(handle, func(ctx context.Context, c *call, h held) (any, error) {
		response, err := h.Txn(ctx).Then(clientv3.OpPut(c.text("key"), c.text("value"))).Commit()
		if err != nil {
			return nil, err
		}
		return object{"revision": response.Header.Revision}, nil
	})
	operations["guard.lost"] = withHeld(handle, func(ctx context.Context, _ *call, h held) (any, error) {
		select {
		case <-h.Context().Done():
			return showError(context.Cause(h.Context())), nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	})
}

func registerElections() {
	operations["election.campaign"] = func(ctx context.Context, c *call) (any, error) {
		leadership, err := c.session.Election(c.text("name")).Campaign(ctx, c.text("value"))
		if err != nil {
			return nil, err
		}
		c.save(held{Fence: leadership.Fence, release: leadership.Resign, proclaim: leadership.Proclaim})
		return showToken(leadership.Token()), nil
	}
	operations["election.proclaim"] = withHeld(handle, func(ctx context.Context, c *call, h held) (any, error) {
		return object{}, h.proclaim(ctx, c.text("value"))
	})
	operations["election.run"] = func(ctx context.Context, c *call) (token any, err error) {
		err = c.session.Election(c.text("name")).Run(ctx, c.text("value"), visibleWork[*folkmoot.Leadership](c, &token))
		return token, err
	}

	operations["election.leader"] = func(ctx context.Context, c *call) (any, error) {
		leader, err := c.client.Leader(ctx, c.text("name"))
		if leader == nil {
			return nil, err
		}
		return showLeader(*leader), nil
	}
	operations["election.observe"] = func(ctx context.Context, c *call) (any, error) {
		observer, err := c.client.Observe(ctx, c.text("name"))
		if err == nil {
			c.save(observerHandle{observer})
		}
		return object{}, err
	}

	operations["client.lead"] = func(ctx context.Context, c *call) (token any, err error) {
		options := c.lockOptions()
		if key := c.text("down_while"); key != "" {
			options = append(options, folkmoot.WithCheck(func(ctx context.Context) (bool, string) {
				response, err := c.client.KV().Get(ctx, key)
				return err == nil && response.Count == 0, "stuck"
			}))
		}
		err = c.client.Lead(ctx, c.text("name"), visibleWork[*folkmoot.Leadership](c, &token), options...)
		return token, err
	}
	operations["client.keep_leading"] = func(ctx context.Context, c *call) (any, error) {
		return nil, c.client.Lead(ctx, c.text("name"), func(ctx context.Context, leadership *folkmoot.Leadership) error {
			for {
				if err := leadership.Put(ctx, c.text("key"), ""); err != nil {
					return err
				}
				time.Sleep(leaderWriteInterval)
			}
		})
	}
}

func withHeld(find func(*call) (held, error), run func(context.Context, *call, held) (any, error)) operation {
	return func(ctx context.Context, c *call) (any, error) {
		h, err := find(c)
		if err != nil {
			return nil, err
		}
		return run(ctx, c, h)
	}
}

func (c *call) namedMutex() *folkmoot.Mutex {
	return c.session.Mutex(c.text("name"), folkmoot.WithOwner(c.text("owner")), folkmoot.WithLockDelay(c.duration("lock_delay")))
}

func (c *call) lockOptions() []folkmoot.LockOption {
	options := []folkmoot.LockOption{folkmoot.WithOwner(c.text("value")), folkmoot.WithTTL(c.duration("ttl"))}
	if c.has("timeout") {
		options = append(options, folkmoot.WithWaitTimeout(c.duration("timeout")))
	}
	return options
}

func (c *call) saveGuard(guard *folkmoot.Guard, err error) (any, error) {
	if err != nil {
		return nil, err
	}
	c.save(held{Fence: guard.Fence, release: guard.Unlock})
	return showToken(guard.Token()), nil
}

// visibleWork returns work that stores its token, puts a key, and ends when another client deletes that.
func visibleWork[Held interface{ Token() folkmoot.Token }](c *call, token *any) func(context.Context, Held) error {
	return func(ctx context.Context, h Held) error {
		*token = showToken(h.Token())
		response, err := c.client.KV().Put(ctx, c.text("key"), "")
		if err != nil {
			return err
		}
		return c.awaitChange(ctx, c.text("key"), response.Header.Revision)
	}
}

func (c *call) awaitChange(ctx context.Context, key string, after int64) error {
	watch, err := store.Of(c.client).Watch(ctx, store.Key(key), store.WatchOptions{From: after + 1})
	if err != nil {
		return err
	}
	defer watch.Close()
	_, err = watch.Next(ctx)
	return err
}

func runJob(ctx context.Context, c *call) (any, error) {
	missed := map[string]folkmoot.MissedTicks{"all": folkmoot.MissedAll, "skip": folkmoot.MissedSkip}
	options := []folkmoot.JobOption{
		folkmoot.WithTTL(c.duration("ttl")),
		folkmoot.WithTimeZone(c.text("time_zone")),
		folkmoot.WithMissedTicks(missed[c.text("missed")]),
	}
	if c.flag("repeat") {
		options = append(options, folkmoot.WithRepeat())
	}
	if c.has("retries") {
		options = append(options, folkmoot.WithRetries(int(c.number("retries"))), folkmoot.WithRetryDelay(c.duration("retry_delay")))
	}
	if c.has("time_limit") {
		options = append(options, folkmoot.WithTimeLimit(c.duration("time_limit")))
	}

	return nil, c.client.Every(ctx, c.text("name"), c.text("schedule"), func(ctx context.Context, tick *folkmoot.Tick) error {
		key := fmt.Sprintf("%s%d/%d", c.text("key"), tick.Time.UnixMilli(), tick.Attempt)
		response, err := tick.Txn(ctx).Then(clientv3.OpPut(key, c.text("value"))).Commit()
		if err == nil && c.flag("hold") {
			err = c.awaitChange(ctx, key, response.Header.Revision)
		}
		if err == nil && c.flag("fail") {
			return errors.New("boom")
		}
		return err
	}, options...)
}

func lastRun(ctx context.Context, c *call) (any, error) {
	run, err := c.client.LastRun(ctx, c.text("name"))
	if run == nil {
		return nil, err
	}
	shown := object{"tick": run.Tick.UnixMilli(), "attempt": run.Attempt, "state": run.State, "skipped": run.Skipped}
	if run.Error != "" {
		shown["error"] = run.Error
	}
	return shown, nil
}

func ownPartitions(ctx context.Context, c *call) (any, error) {
	work := func(ctx context.Context, partition *folkmoot.Partition) error {
		if err := partition.Put(ctx, fmt.Sprint(c.text("key"), partition.Index), c.text("value")); err != nil {
			return err
		}
		<-ctx.Done()
		return nil
	}
	return nil, c.client.Shards(ctx, c.text("name"), int(c.number("count")), work, folkmoot.WithTTL(c.duration("ttl")))
}

type observerHandle struct{ *folkmoot.Observer }

func (o observerHandle) next(ctx context.Context) (any, error) {
	event, err := o.Next(ctx)
	if event.Kind == folkmoot.LeaderVacant {
		return object{"event": event.Kind}, nil
	}
	return object{"event": event.Kind, "leader": showLeader(event.Leader)}, err
}

func (o observerHandle) close(context.Context) error {
	o.Close()
	return nil
}

func showToken(token folkmoot.Token) object {
	return object{"token": token.Revision, "key": token.Key}
}

func showLeader(leader folkmoot.Leader) object {
	return object{"value": leader.Value, "token": leader.Token, "key": leader.Key}
}

package main

import (
	"context"
	"fmt"
	"iter"
	"sync"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
)

func init() {
	operations["stream.next"] = func(ctx context.Context, c *call) (any, error) {
		items, err := handle[stream](c)
		if err != nil {
			return nil, err
		}
		return items.next(ctx)
	}
	operations["stream.close"] = closeHandle
}

// connection is the result of the operation hello.
type connection struct {
	client  *folkmoot.Client
	session *folkmoot.Session
	folder  string
}

// actor is the state that outlives a call.
type actor struct {
	mutex      sync.Mutex
	connection connection
	handles    map[string]any
}

// call is the input of an operation.
type call struct {
	args
	connection
	actor  *actor
	saveAs string
}

// stream is a handle for stream.next. After the last item, next returns nil.
type stream interface {
	next(ctx context.Context) (any, error)
}

// closer is a handle that stream.close and bye release.
type closer interface {
	close(ctx context.Context) error
}

func (a *actor) newCall(r request) *call {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	return &call{args: r.Args, connection: a.connection, actor: a, saveAs: r.Save}
}

// save stores an opened object under the name that the driver chose.
func (c *call) save(opened any) {
	c.actor.mutex.Lock()
	defer c.actor.mutex.Unlock()
	c.actor.handles[c.saveAs] = opened
}

// handle returns the object that the argument "handle" names.
func handle[T any](c *call) (T, error) {
	c.actor.mutex.Lock()
	defer c.actor.mutex.Unlock()
	opened, ok := c.actor.handles[c.text("handle")].(T)
	if !ok {
		return opened, fmt.Errorf("handle is unknown or has another type handle=%q", c.text("handle"))
	}
	return opened, nil
}

// take is like handle, and also removes the object from the table.
func take[T any](c *call) (T, error) {
	opened, err := handle[T](c)
	c.actor.mutex.Lock()
	defer c.actor.mutex.Unlock()
	delete(c.actor.handles, c.text("handle"))
	return opened, err
}

func closeHandle(ctx context.Context, c *call) (any, error) {
	opened, err := take[closer](c)
	if err != nil {
		return nil, err
	}
	return object{}, opened.close(ctx)
}

// feed makes a stream of an iterator, so that a cancelled stream.next loses no item.
type feed struct {
	items  chan any
	cancel context.CancelFunc
}

// newFeed starts the iterator. If show returns an error, stream.next fails with it.
func newFeed[T any](iterate func(context.Context) iter.Seq[T], show func(T) any) *feed {
	ctx, cancel := context.WithCancel(context.Background())
	items := make(chan any)
	sequence := iterate(ctx)
	go func() {
		defer close(items)
		for item := range sequence {
			select {
			case items <- show(item):
			case <-ctx.Done():
				return
			}
		}
	}()
	return &feed{items: items, cancel: cancel}
}

func (f *feed) next(ctx context.Context) (any, error) {
	select {
	case item := <-f.items:
		err, _ := item.(error)
		return item, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (f *feed) close(context.Context) error {
	f.cancel()
	return nil
}

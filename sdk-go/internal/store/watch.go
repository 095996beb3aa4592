package store

import (
	"context"
	"sync"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// queuedBatchesMax limits the buffer of a slow consumer, as does the size of a view (W-8).
const queuedBatchesMax = 1024

// WatchOptions configures a [Watch].
type WatchOptions struct {
	// From is the first revision; 0 means all changes after the opening (W-1).
	From     int64
	PrevKV   bool
	NoPut    bool
	NoDelete bool
	// FollowsRead is set if the store has just let the client read these keys, so that no refusal ends the watch (W-2).
	FollowsRead bool
}

// Batch holds all changes of one revision (W-3).
type Batch struct {
	Revision int64
	Events   []*mvccpb.Event
}

// delivery is a batch, or without events a change of the connection.
type delivery struct {
	Batch
	bytes       int
	isConnected bool
}

// Watch delivers the changes of a range, without a gap or duplicate. One goroutine at a time may read it.
type Watch struct {
	// store has the namespace. That of the watch's group may lie in another environment.
	store *Store
	// keys includes the namespace.
	keys     Keys
	options  WatchOptions
	bytesMax int
	ready    chan struct{}
	// wakeGroup is notified when the watch is closed or may resume.
	wakeGroup chan<- struct{}

	mu       sync.Mutex
	queue    []delivery
	bytes    int
	isPaused bool
	err      error
}

// Watch opens a watch. The context covers only the opening, which with a start revision does not wait for the store.
func (s *Store) Watch(ctx context.Context, keys Keys, options WatchOptions) (*Watch, error) {
	if keys.Key == "" || !keys.contains([]byte(keys.Key)) || options.From < 0 {
		return nil, Invalid("watch needs a range that is not empty, and no negative revision key=%q", keys.Key)
	}

	epoch := s.Epoch()
	if options.From == 0 {
		// The member of the stream may lag, so its own revision could be before earlier writes.
		revision, err := s.currentRevision(ctx, keys.Key)
		if err != nil {
			return nil, err
		}
		options.From = revision + 1
	}
	return s.startWatch(epoch, keys, options, make(chan struct{}, 1)), ContextError(s.ctx)
}

// currentRevision makes a linearizable read of a key that the user may read.
func (s *Store) currentRevision(ctx context.Context, key string) (int64, error) {
	response, err := s.Get(ctx, key, clientv3.WithCountOnly())
	if err != nil {
		return 0, err
	}
	return response.Header.Revision, nil
}

// Next waits for the next batch. If ctx ends, no batch is lost. Any other error ends the watch.
func (w *Watch) Next(ctx context.Context) (Batch, error) {
	for ctx.Err() == nil {
		next, ok, err := w.poll()
		if err != nil || len(next.Events) > 0 {
			return next.Batch, err
		}
		if !ok {
			select {
			case <-w.ready:
			case <-ctx.Done():
			}
		}
	}
	return Batch{}, ContextError(ctx)
}

// Close ends the watch. Any goroutine may call it.
func (w *Watch) Close() {
	w.end(Errorf(Closed, "the watch is closed"))
	w.mu.Lock()
	defer w.mu.Unlock()
	w.queue = nil
}

// end makes the watch fail after its queued batches.
func (w *Watch) end(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err == nil {
		w.err = err
	}
	notify(w.ready)
	notify(w.wakeGroup)
}

func (w *Watch) status() (isPaused, hasEnded bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.isPaused, w.err != nil
}

func (w *Watch) poll() (next delivery, ok bool, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.queue) == 0 {
		return delivery{}, false, w.err
	}

	next = w.queue[0]
	w.queue[0] = delivery{}
	w.queue = w.queue[1:]
	w.bytes -= next.bytes

	if w.isPaused && len(w.queue) == 0 {
		w.isPaused = false
		notify(w.wakeGroup)
	}
	return next, true, nil
}

// push queues a batch. If it has no room, the watch pauses until the consumer has caught up.
func (w *Watch) push(batch delivery) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	isFull := len(w.queue) >= queuedBatchesMax || (len(w.queue) > 0 && w.bytes+batch.bytes > w.bytesMax)
	if isFull || w.err != nil {
		w.isPaused = true
		return false
	}

	w.queue = append(w.queue, batch)
	w.bytes += batch.bytes
	notify(w.ready)
	return true
}

// reportConnection queues the state of the connection. It replaces an unread one, so an outage does not fill the queue.
func (w *Watch) reportConnection(isConnected bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if last := len(w.queue) - 1; last >= 0 && len(w.queue[last].Events) == 0 {
		w.queue = w.queue[:last]
	}
	w.queue = append(w.queue, delivery{isConnected: isConnected})
	notify(w.ready)
}

// cursor is the position of a watch. It groups events into batches, whose revisions increase strictly (W-3, W-4).
type cursor struct {
	// next is the first revision that was not delivered as a whole.
	next int64
	// open is a revision whose events may still be arriving.
	open delivery
}

// add passes complete batches to deliver. If that refuses one, add returns false, and the watch must restart at next.
func (c *cursor) add(events []*mvccpb.Event, isFragment bool, deliver func(delivery) bool) bool {
	for _, event := range events {
		revision := event.Kv.ModRevision
		if revision < max(c.next, c.open.Revision) {
			continue
		}
		if revision > c.open.Revision && !c.finish(deliver) {
			return false
		}

		c.open.Revision = revision
		c.open.Events = append(c.open.Events, event)
		c.open.bytes += sizeOf(event.Kv) + len(event.PrevKv.GetKey()) + len(event.PrevKv.GetValue())
	}
	return isFragment || c.finish(deliver)
}

func (c *cursor) finish(deliver func(delivery) bool) bool {
	batch := c.open
	c.open = delivery{}
	if len(batch.Events) == 0 {
		return true
	}
	if !deliver(batch) {
		return false
	}
	c.next = batch.Revision + 1
	return true
}

// advance records that the member has sent all events up to a revision.
func (c *cursor) advance(revision int64) {
	if len(c.open.Events) == 0 {
		c.next = max(c.next, revision+1)
	}
}

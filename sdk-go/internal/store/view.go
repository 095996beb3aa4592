package store

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"
)

// RereadPause is the time before keys that have exceeded a limit are read again.
const RereadPause = 2 * time.Second

const (
	// A view waits rereadFactor times the duration of a snapshot, before it reads another one for evicted records.
	rereadFactor = 10
	// A compaction ends many watches at once. So a view reads again after a random pause (W-6).
	spreadPerWatch = 250 * time.Millisecond
	spreadMax      = 5 * time.Second
)

// ViewEventKind is the kind of a [ViewEvent].
type ViewEventKind int

// The kinds of events.
const (
	Changed ViewEventKind = iota + 1 // Keys have changed.
	Stale                            // The connection was lost, or its member lags, so the view may be outdated.
	Fresh                            // The connection is back.
	Reset                            // The store was replaced or restored. The difference follows.
)

// ViewEvent is an event of a [View]. Only the kind [Changed] has the other fields.
type ViewEvent struct {
	Kind     ViewEventKind
	Revision int64
	Put      []*KeyValue
	// Gone has the last values of the keys that were deleted or are skipped now.
	Gone []*KeyValue
	// Resync marks the difference between two snapshots.
	Resync bool
	// IsReset is set if the store was replaced or restored between those snapshots.
	IsReset bool
	// Skipped counts the records that were invalid, too large or without room.
	Skipped uint64
}

// View is a local copy of a range. It changes only within [View.Next] and [View.Poll], and belongs to one goroutine.
type View struct {
	store  *Store
	keys   Keys
	ctx    context.Context
	cancel context.CancelCauseFunc
	ready  chan struct{}

	table *table
	// epoch is that of the store which the table is from.
	epoch context.Context
	// watch is nil if the view needs a snapshot.
	watch atomic.Pointer[Watch]
	// request is set while the view waits for the store. It receives the step that applies the response.
	request chan func() error
	events  []ViewEvent
	isStale bool

	backoff Backoff
	retries RetryLog
	// pause precedes the next snapshot.
	pause time.Duration
	// rereadAt is the earliest time of a snapshot that brings evicted records back.
	rereadAt    time.Time
	rereadTimer *time.Timer
}

// OpenView reads a range and starts to watch it. The context covers only the opening.
func (s *Store) OpenView(ctx context.Context, keys Keys, selection *Selection) (*View, error) {
	epoch := s.Epoch()
	start := time.Now()
	content, err := s.readTable(ctx, keys, selection, 0)
	if err != nil {
		return nil, err
	}

	v := s.newView(keys)
	v.follow(epoch, content, time.Since(start))
	return v, nil
}

// UnreadView returns an empty, stale view. It reads its range as soon as the store responds.
func (s *Store) UnreadView(keys Keys, selection *Selection) *View {
	v := s.newView(keys)
	v.table = newTable(selection, s.ViewBytesMax(), s.Logger())
	v.isStale = true
	return v
}

func (s *Store) newView(keys Keys) *View {
	v := &View{store: s, keys: keys, ready: make(chan struct{}, 1)}
	v.ctx, v.cancel = context.WithCancelCause(s.ctx)
	return v
}

// Keys returns the range that the view follows.
func (v *View) Keys() Keys { return v.keys }

// Revision returns the revision of the keys.
func (v *View) Revision() int64 { return v.table.revision }

// Epoch returns the [Store.Epoch] in which the keys were read, or nil before that.
func (v *View) Epoch() context.Context { return v.epoch }

// Get returns a key, or nil.
func (v *View) Get(key string) *KeyValue {
	if held := v.table.get([]byte(key)); held != nil {
		return held.kv
	}
	return nil
}

// Values returns all keys in their order.
func (v *View) Values() []*KeyValue { return valuesOf(v.table.entries) }

// Below returns the keys with a prefix in their order.
func (v *View) Below(prefix string) []*KeyValue { return valuesOf(v.table.below([]byte(prefix))) }

// IsStale reports whether the connection to the store is lost.
func (v *View) IsStale() bool { return v.isStale }

// SetStale makes the view report [Fresh] when its next watch has started.
func (v *View) SetStale() {
	v.isStale = true
	v.events = slices.DeleteFunc(v.events, func(event ViewEvent) bool { return event.Kind == Fresh })
}

// IsPartial reports whether valid records may be missing for lack of room.
func (v *View) IsPartial() bool { return v.table.isPartial }

// Skipped returns how many records were invalid, too large or without room. A new snapshot counts them again.
func (v *View) Skipped() uint64 { return v.table.skipped }

// Close ends the view. Any goroutine may call it.
func (v *View) Close() {
	v.cancel(Errorf(Closed, "the view is closed"))
	v.dropWatch()
	notify(v.ready)
}

// Ready is notified when [View.Poll] may have a result, after it had none.
func (v *View) Ready() <-chan struct{} { return v.ready }

// Wake notifies [View.Ready], for a consumer that has events of its own. Any goroutine may call it.
func (v *View) Wake() { notify(v.ready) }

// Next waits for an event. If ctx ends, none is lost. After another error, the next call reads the keys again.
func (v *View) Next(ctx context.Context) (ViewEvent, error) {
	for ctx.Err() == nil {
		if event, ok, err := v.Poll(); ok || err != nil {
			return event, err
		}
		select {
		case <-v.ready:
		case <-ctx.Done():
		}
	}
	return ViewEvent{}, ContextError(ctx)
}

// Poll is like [View.Next], but does not wait.
func (v *View) Poll() (event ViewEvent, ok bool, err error) {
	for len(v.events) == 0 {
		if hasAdvanced, err := v.step(); !hasAdvanced || err != nil {
			return ViewEvent{}, false, err
		}
	}
	event = v.events[0]
	v.events = slices.Delete(v.events, 0, 1)
	return event, true, nil
}

func (v *View) step() (hasAdvanced bool, err error) {
	if err := ContextError(v.ctx); err != nil {
		return false, err
	}
	if v.request != nil {
		select {
		case finish := <-v.request:
			v.request = nil
			return true, finish()
		default:
			return false, nil
		}
	}

	watch := v.watch.Load()
	if watch == nil || v.isRereadDue() {
		v.dropWatch()
		v.reread()
		return true, nil
	}

	next, ok, err := watch.poll()
	switch {
	case err != nil:
		return true, v.watchEnded(err)
	case len(next.Events) > 0:
		return true, v.apply(next.Batch)
	case ok:
		v.reportConnection(next.isConnected)
	}
	return ok, nil
}

func (v *View) isRereadDue() bool {
	if !v.table.hasRoomAgain {
		return false
	}
	if v.rereadTimer == nil {
		ready := v.ready
		v.rereadTimer = time.AfterFunc(time.Until(v.rereadAt), func() { notify(ready) })
	}
	return !time.Now().Before(v.rereadAt)
}

// inBackground runs a request, so that a consumer with short waits does not start it again and again.
func (v *View) inBackground(request func() (finish func() error)) {
	result := make(chan func() error, 1)
	v.request = result
	v.store.Go(func(context.Context) {
		result <- request()
		notify(v.ready)
	})
}

func (v *View) reread() {
	selection := v.table.selection
	pause := v.pause
	v.pause = 0

	v.inBackground(func() func() error {
		_ = Sleep(v.ctx, pause)
		epoch := v.store.Epoch()
		start := time.Now()
		content, err := v.store.readTable(v.ctx, v.keys, selection, 0)
		took := time.Since(start)

		return func() error {
			if err != nil {
				return v.readFailed(err)
			}
			change := content.succeed(v.table)
			change.IsReset = v.epoch != nil && v.epoch != epoch
			v.reportChange(change)
			v.follow(epoch, content, took)
			return nil
		}
	})
}

func (v *View) readFailed(err error) error {
	if CodeOf(err) == ClusterReset {
		v.events = append(v.events, ViewEvent{Kind: Reset})
	} else if !IsTransient(err) && !IsRefusal(err) {
		return err
	}
	v.reportConnection(false)
	v.retries.Failed(v.store.Logger(), v.keys.Key, "view could not be read", err)
	v.pause = v.backoff.NextAfter(err)
	return nil
}

// follow continues from a snapshot.
func (v *View) follow(epoch context.Context, content *table, took time.Duration) {
	v.table = content
	v.epoch = epoch
	v.backoff.Reset()
	v.retries.Succeeded()
	v.rereadAt = time.Now().Add(max(RereadPause, took*rereadFactor))
	v.rereadTimer = nil

	v.watch.Store(v.store.startWatch(epoch, v.keys, WatchOptions{From: content.revision + 1, FollowsRead: true}, v.ready))
	// A concurrent close has missed this watch.
	if v.ctx.Err() != nil {
		v.dropWatch()
	}
}

func (v *View) dropWatch() {
	if watch := v.watch.Swap(nil); watch != nil {
		watch.Close()
	}
}

func (v *View) watchEnded(err error) error {
	v.dropWatch()
	switch CodeOf(err) {
	case Compacted:
		watches := v.store.hub.peakCount.Load()
		v.pause = rand.N(min(spreadPerWatch*time.Duration(watches), spreadMax))
	case ClusterReset:
		v.events = append(v.events, ViewEvent{Kind: Reset})
	default:
		return err
	}
	return nil
}

func (v *View) apply(batch Batch) error {
	revisionBefore := v.table.revision
	applied, err := v.table.apply(batch)
	if err != nil {
		v.dropWatch()
		return err
	}
	if !v.table.isOverfull() {
		v.reportChange(v.table.describe(applied, nil))
		return nil
	}

	puts := v.table.putsWithoutWriter()
	v.inBackground(func() func() error {
		writers, err := v.store.writers(v.ctx, v.keys, puts)
		return func() error {
			if err == nil {
				v.reportChange(v.table.describe(applied, v.table.evict(writers)))
				return nil
			}

			// Without the writers, a neighbour could lose records. A snapshot follows, which waits for the store.
			v.table.undo(applied)
			v.table.revision = revisionBefore
			v.dropWatch()
			return v.readFailed(err)
		}
	})
	return nil
}

func (v *View) reportChange(event ViewEvent) {
	if len(event.Put) > 0 || len(event.Gone) > 0 || event.Skipped > 0 {
		v.events = append(v.events, event)
	}
}

func (v *View) reportConnection(isConnected bool) {
	switch {
	case isConnected && v.isStale:
		v.events = append(v.events, ViewEvent{Kind: Fresh})
	case !isConnected && !v.isStale:
		v.events = append(v.events, ViewEvent{Kind: Stale})
	}
	v.isStale = !isConnected
}

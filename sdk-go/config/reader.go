package config

import (
	"context"
	"iter"
	"sync/atomic"
	"time"

	folkmoot "github.com/folkmoot/folkmoot/sdk-go"
	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// firstReportMax is the longest wait for the first report of a reader that has its configuration.
const firstReportMax = 2 * time.Second

// Source is the origin of a configuration.
type Source string

const (
	// Live is the store.
	Live Source = "live"
	// DiskCache is the directory of [WithCacheDir]. Its values may be outdated.
	DiskCache Source = "disk_cache"
	// Fallback is the stable release, because a newer one has failed or waits for this reader's batch.
	Fallback Source = "fallback"
)

// EventKind selects the fields of an [Event] that are set.
type EventKind string

const (
	// Changed carries a new configuration.
	Changed EventKind = "changed"
	// Rejected carries the revision of a bad configuration, and the error. The last good one stays in use.
	Rejected EventKind = "rejected"
	// Stale reports that the store is unreachable, so that the configuration may be outdated.
	Stale EventKind = "stale"
	// Fresh reports that the reader follows the store again.
	Fresh EventKind = "fresh"
)

// An Event is a change of the state of a [Reader].
type Event[T any] struct {
	Kind EventKind
	// Old is the previous configuration in this sequence of events, and nil in the first one.
	Old *T
	// New is the configuration in use.
	New *T
	// ChangedPaths lists the values that differ, such as limits/rps.
	ChangedPaths []string
	// Source is the origin of New.
	Source Source
	// Revision is that of the store when the configuration was read.
	Revision int64
	// Err is the reason for a rejection: [folkmoot.ErrInvalidConfig] or [folkmoot.ErrRejected].
	Err error
}

// state is the part of a reader from which its events follow.
type state[T any] struct {
	delivered *candidate[T]
	// rejected is nil unless the newest configuration is bad.
	rejected *Event[T]
	isStale  bool
}

// A Reader holds the last good configuration of a namespace. It is safe for concurrent use.
type Reader[T any] struct {
	tasks      *tasks
	current    atomic.Pointer[T]
	state      latest[state[T]]
	retries    chan struct{}
	removeHook func()
}

// Watch reads a namespace as a value of the type T, and follows it until the reader or the client is closed. No outage
// ends it, and ctx limits only this call. A namespace that ends with a slash is a prefix of plain keys.
//
// Watch fails if neither the store, the cache nor the stable release has a good configuration:
//   - with [folkmoot.ErrInvalidConfig] if the items cannot be parsed or decrypted, or do not fit T;
//   - with [folkmoot.ErrRejected] if the validator or the change callback rejects them;
//   - with [folkmoot.ErrUnavailable] if the store does not respond in time.
func Watch[T any](ctx context.Context, client *folkmoot.Client, namespace string, options ...Option) (*Reader[T], error) {
	connection := store.Of(client)
	if connection == nil {
		return nil, store.ErrNoClient
	}
	if err := store.ContextError(ctx); err != nil {
		return nil, err
	}
	settings, err := newSettings(connection, namespace, options)
	if err != nil {
		return nil, err
	}
	loader, err := newLoader[T](settings)
	if err != nil {
		return nil, err
	}

	reader := &Reader[T]{tasks: loader.tasks, retries: make(chan struct{}, 1)}
	if err := reader.open(ctx, loader); err != nil {
		reader.Close()
		return nil, err
	}
	return reader, nil
}

func (r *Reader[T]) open(ctx context.Context, loader *loader[T]) error {
	feed := &feed{settings: loader.settings, updates: make(chan update), sightings: sightings{}, debouncer: loader.debounce}
	reporter := newReporter(loader.settings)
	// The last report needs the connection, which the client cuts after its hooks.
	r.removeHook = loader.store.OnClose(func(ctx context.Context) {
		r.tasks.stop()
		select {
		case <-reporter.ended:
		case <-ctx.Done():
		}
	})

	first, err := loader.start(ctx, feed, reporter)
	// After an error, these two only release the views and the lease of the start.
	r.tasks.start(feed.run)
	r.tasks.start(reporter.run)
	if err != nil {
		return err
	}

	delivery := newDelivery(loader, r, reporter, first)
	r.tasks.start(func(ctx context.Context) { delivery.run(ctx, feed.updates) })
	select {
	case err = <-delivery.opened:
	case <-ctx.Done():
		err = store.ContextError(ctx)
	case <-r.tasks.ctx.Done():
		err = store.ContextError(r.tasks.ctx)
	}
	if err != nil || first.newest == nil {
		return err
	}

	// A publisher that waits for the readers must find this one from now on.
	select {
	case <-reporter.attempted:
	case <-ctx.Done():
	case <-time.After(firstReportMax):
	}
	return nil
}

// Current returns the last good configuration, without a request or a lock. All callers share it, so do not change it.
// During a change callback, it returns the configuration that the callback applies.
func (r *Reader[T]) Current() *T {
	if r.isZero() {
		return nil
	}
	return r.current.Load()
}

// IsStale reports whether the configuration may be outdated, because the store is unreachable or the reader is closed.
func (r *Reader[T]) IsStale() bool {
	if r.isZero() {
		return true
	}
	now, _ := r.state.get()
	return now.isStale || r.tasks.ctx.Err() != nil
}

// Events yields the current configuration, and then each event, until ctx ends or the reader is closed. Each loop has
// its own sequence. A slow loop skips configurations, but never the latest.
func (r *Reader[T]) Events(ctx context.Context) iter.Seq[Event[T]] {
	return func(yield func(Event[T]) bool) {
		seen := state[T]{delivered: &candidate[T]{parsed: &parsed[T]{}}}
		for !r.isZero() && store.ContextError(ctx) == nil && r.tasks.ctx.Err() == nil {
			now, validity := r.state.get()
			if event := seen.stepTo(now); event != nil {
				if !yield(*event) {
					return
				}
				continue
			}

			select {
			case <-validity.Done():
			case <-ctx.Done():
			case <-r.tasks.ctx.Done():
			}
		}
	}
}

// stepTo takes over one difference of a later state, and returns its event; nil if there is none.
func (s *state[T]) stepTo(now state[T]) *Event[T] {
	switch {
	case now.delivered.parsed != s.delivered.parsed:
		old := s.delivered
		s.delivered = now.delivered
		return &Event[T]{
			Kind:         Changed,
			Old:          old.value,
			New:          now.delivered.value,
			ChangedPaths: changedPaths("", old.tree, now.delivered.tree),
			Source:       now.delivered.source,
			Revision:     now.delivered.revision,
		}
	case now.rejected != nil && now.rejected != s.rejected:
		s.rejected = now.rejected
		return now.rejected
	case now.isStale && !s.isStale:
		s.isStale = true
		return &Event[T]{Kind: Stale}
	case !now.isStale && s.isStale:
		s.isStale = false
		return &Event[T]{Kind: Fresh}
	}
	return nil
}

// Retry takes back the change callback's rejection of the newest release, which the callback then receives again. Call
// it when the cause lay outside the release, and has passed. The release stays failed for the other readers until
// "folkmoot config retry".
func (r *Reader[T]) Retry() {
	if r.isZero() {
		return
	}
	select {
	case r.retries <- struct{}{}:
	default: // An earlier request is still pending.
	}
}

// Close stops the reader, deletes its report, and waits for a validator or a callback that still runs. [Reader.Current]
// keeps its value. If the store is unreachable, the report expires after 10 s.
func (r *Reader[T]) Close() {
	if r.isZero() {
		return
	}
	r.tasks.stop()
	r.tasks.running.Wait()
	r.removeHook()
}

func (r *Reader[T]) isZero() bool { return r == nil || r.tasks == nil }

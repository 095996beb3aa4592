package registry

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	cacheMaxAgeDefault = time.Hour
	// With less, a connected caller's file would be too old between two writes.
	cacheMaxAgeMin = 3 * time.Second
	cacheMaxAgeMax = 30 * 24 * time.Hour
	// A file can be cacheFileFactor times larger than its view, because of escapes.
	cacheFileFactor = 2
	// Timers stop while the machine is suspended, so a long one would keep instances past their age.
	ageCheckInterval = time.Second
)

// WithCacheDir returns a registry whose subscriptions and balancers save their instances in this directory, and start
// from there if the store doesn't answer within the request timeout. Configurations and other applications may share the
// directory.
//
// To start during an outage, also create the client with [folkmoot.WithLazyConnect].
func (r Registry) WithCacheDir(dir string) Registry {
	r.cacheDir = &dir
	return r
}

// WithCacheMaxAge returns a registry that uses cached instances for this long after they were last known to be current:
// from 3 seconds to 30 days, and one hour by default.
func (r Registry) WithCacheMaxAge(maxAge time.Duration) Registry {
	r.cacheMaxAge = &maxAge
	return r
}

// cache returns nil if the registry has none.
func (r Registry) cache(service string) (*instanceCache, error) {
	maxAge := *cmp.Or(r.cacheMaxAge, new(cacheMaxAgeDefault))
	switch {
	case maxAge < cacheMaxAgeMin || maxAge > cacheMaxAgeMax:
		return nil, invalid("maximum age of the cache must be between 3 seconds and 30 days max_age=%s", maxAge)
	case r.cacheDir == nil && r.cacheMaxAge == nil:
		return nil, nil
	case r.cacheDir == nil || *r.cacheDir == "":
		return nil, invalid("cache has no directory, set one or remove the cache's options")
	}
	return &instanceCache{
		dir:       *r.cacheDir,
		maxAge:    maxAge,
		selection: cacheSelection(r.store.Namespace(), r.layout.namespace, service),
		endpoints: r.store.Endpoints(),
		bytesMax:  cacheFileFactor * int64(r.store.ViewBytesMax()),
	}, nil
}

// isStoreAway is false for a store that refuses the client, or has too many records for it.
func isStoreAway(err error) bool {
	return store.IsOutage(err) && !store.IsRefusal(err) && store.CodeOf(err) != store.ResourceExhausted
}

// cachedView is like a serviceView, but it can start from a cache, and keeps that cache up to date.
type cachedView struct {
	registry Registry
	service  string
	cache    *instanceCache
	// life ends with the subscription, or with the client.
	life context.Context
	end  context.CancelCauseFunc
	// isWaiting is set while the subscription waits for its next event.
	isWaiting atomic.Bool
	events    []store.ViewEvent

	// Either live is set, or offline until the store's first answer.
	live    *serviceView
	writer  *cacheWriter
	offline *offline
}

// offline is the state from a start during an outage until the store's first answer.
type offline struct {
	// content is empty if there is no usable file.
	content cacheContent
	// records are those that are still in use. Each ends when since.elapsed reaches its limit.
	records []*store.KeyValue
	limits  map[string]time.Duration
	since   moment

	ready chan struct{}
	timer *time.Timer
	// answer is set while a goroutine waits for the store.
	answer chan opening
	// failure is the store's answer, if that was an error.
	failure error
}

// opening is the result of reading the store.
type opening struct {
	view      *serviceView
	records   []*store.KeyValue
	currentAt moment
	err       error
}

func (r Registry) newCachedView(service string) (*cachedView, error) {
	cache, err := r.cache(service)
	if err != nil {
		return nil, err
	}
	v := &cachedView{registry: r, service: service, cache: cache}
	v.life, v.end = context.WithCancelCause(r.store.Context())
	return v, nil
}

// open returns the first records: those of the store, or during an outage those of the cache.
func (v *cachedView) open(ctx context.Context) ([]*store.KeyValue, error) {
	opened := v.read(ctx)
	if opened.err == nil {
		v.follow(opened)
		return opened.records, nil
	}
	if v.cache == nil || !isStoreAway(opened.err) || errors.Is(ctx.Err(), context.Canceled) {
		return nil, opened.err
	}

	o := &offline{limits: map[string]time.Duration{}, since: momentNow(), ready: make(chan struct{}, 1)}
	v.offline = o
	content, age, fault := v.cache.read(v.registry.store.ClusterID(), o.since.stamp)
	if fault != nil {
		return nil, withCacheFault(opened.err, fault)
	}

	o.content = *content
	o.content.Records = nil
	for _, record := range content.Records {
		maxAge := v.cache.maxAge
		if record.MaxAgeMs != nil && *record.MaxAgeMs < maxAge.Milliseconds() {
			maxAge = time.Duration(*record.MaxAgeMs) * time.Millisecond
		}
		if age < maxAge {
			o.records = append(o.records, &store.KeyValue{Key: []byte(record.Key), Value: []byte(record.Value), Lease: record.Lease})
			o.limits[record.Key] = maxAge - age
		}
	}
	v.events = append(v.events, store.ViewEvent{Kind: store.Stale})
	v.warn("store unavailable, using the cached instances", "instances", len(o.records), "max_age", v.cache.maxAge, "error", opened.err)
	return o.records, nil
}

// startUnread follows an open that has failed in an outage. The view starts empty, and reads the store when that is back.
func (v *cachedView) startUnread() {
	if v.offline == nil {
		r := v.registry
		v.live = r.newView(v.service, r.store.UnreadView(r.layout.keys(v.service), r.layout.selection()))
	}
}

func withCacheFault(outage, fault error) error {
	coded, isCoded := errors.AsType[*store.Error](outage)
	if !isCoded {
		return fmt.Errorf("%w; cache cannot be used: %w", outage, fault)
	}
	explained := *coded
	explained.Message += "; cache cannot be used: " + fault.Error()
	return &explained
}

func (o *offline) hasFile() bool { return o.content.Selection != "" }

func (v *cachedView) warn(message string, fields ...any) {
	if o := v.offline; o.hasFile() {
		common := []any{"service", cmp.Or(v.service, "*"), "since", o.since.String(), "current_at", o.content.CurrentAt.String()}
		v.registry.store.Logger().Warn(message, append(common, fields...)...)
	}
}

func (v *cachedView) read(ctx context.Context) opening {
	var opened opening
	if v.cache != nil {
		opened.currentAt = momentNow()
	}
	opened.view, opened.records, opened.err = v.registry.openView(ctx, v.service)
	return opened
}

// follow continues with the view of the store, and starts to write the cache.
func (v *cachedView) follow(opened opening) {
	v.live = opened.view
	v.offline = nil
	if v.cache == nil {
		return
	}

	writer := &cacheWriter{
		registry:  v.registry,
		service:   v.service,
		cache:     v.cache,
		isWaiting: &v.isWaiting,
		records:   map[string]limitedRecord{},
		currentAt: opened.currentAt,
	}
	writer.note(v.live, store.ViewEvent{Kind: store.Changed, Put: opened.records, Revision: v.revision()})
	// A short-lived program must leave a file too.
	writer.write()
	v.writer = writer
	v.registry.store.Go(func(context.Context) { writer.run(v.life) })
}

// poll is like [store.View.Poll].
func (v *cachedView) poll() (store.ViewEvent, bool, error) {
	if len(v.events) > 0 {
		event := v.events[0]
		v.events = v.events[1:]
		return event, true, nil
	}
	if v.offline != nil {
		return v.pollOffline()
	}

	event, hasEvent, err := v.live.poll(v.life)
	if hasEvent && v.writer != nil {
		v.writer.note(v.live, event)
	}
	return event, hasEvent, err
}

func (v *cachedView) pollOffline() (store.ViewEvent, bool, error) {
	o := v.offline
	o.stopTimer()
	if o.answer == nil {
		v.reconnect()
	}

	select {
	case opened := <-o.answer:
		o.answer = nil
		if opened.err == nil {
			return v.replace(opened), true, nil
		}
		// The error would have failed the start, so the cached instances go. The next attempt then returns it.
		o.failure = opened.err
		if len(o.records) == 0 {
			return store.ViewEvent{}, false, opened.err
		}
		v.warn("cached instances removed, because the store refuses the read", "error", opened.err)
		return o.remove(cacheMaxAgeMax), true, nil
	default:
	}

	elapsed := o.since.elapsed()
	if event := o.remove(elapsed); len(event.Gone) > 0 {
		v.warn("cached instances removed, because they are too old and the store is still unavailable")
		return event, true, nil
	}
	if len(o.records) > 0 {
		o.timer = time.AfterFunc(min(o.firstLimit()-elapsed, ageCheckInterval), o.wake)
	}
	return store.ViewEvent{}, false, nil
}

// reconnect reads the store in the background, as soon as the outage ends.
func (v *cachedView) reconnect() {
	o := v.offline
	answer := make(chan opening, 1)
	o.answer = answer
	v.registry.store.Go(func(context.Context) {
		var backoff store.Backoff
		opened := v.read(v.life)
		for isStoreAway(opened.err) && backoff.Wait(v.life) == nil {
			opened = v.read(v.life)
		}
		if opened.err == nil {
			// The subscription may end before it takes the view.
			context.AfterFunc(v.life, opened.view.registered.Close)
		}
		answer <- opened
		o.wake()
	})
}

// replace returns the change from the cached records to those of the store.
func (v *cachedView) replace(opened opening) store.ViewEvent {
	o := v.offline
	// A warning too, so that no filter shows the start without the end.
	v.warn("cached instances replaced by those of the store")

	revision := opened.view.registered.Revision()
	isSameCluster := o.content.ClusterID == clusterText(v.registry.store.ClusterID())
	if isSameCluster && revision < o.content.Revision && len(o.records) > 0 {
		// The store has lost data since the cache was written.
		opened.records = append(opened.records, opened.view.keepMissing(o.records, o.firstLimit()-o.since.elapsed())...)
	}
	v.follow(opened)
	v.events = append(v.events, store.ViewEvent{Kind: store.Fresh})

	isPresent := map[string]bool{}
	for _, kv := range opened.records {
		isPresent[string(kv.Key)] = true
	}
	gone := slices.DeleteFunc(o.records, func(kv *store.KeyValue) bool { return isPresent[string(kv.Key)] })
	return store.ViewEvent{Kind: store.Changed, Revision: revision, Put: opened.records, Gone: gone, Resync: true}
}

// remove removes the records whose limit is within this time since the start.
func (o *offline) remove(elapsed time.Duration) store.ViewEvent {
	event := store.ViewEvent{Kind: store.Changed, Revision: o.content.Revision}
	var remaining []*store.KeyValue
	for _, kv := range o.records {
		if o.limits[string(kv.Key)] > elapsed {
			remaining = append(remaining, kv)
		} else {
			event.Gone = append(event.Gone, kv)
			delete(o.limits, string(kv.Key))
		}
	}
	o.records = remaining
	return event
}

func (o *offline) firstLimit() time.Duration {
	return slices.Min(slices.Collect(maps.Values(o.limits)))
}

func (o *offline) wake() {
	select {
	case o.ready <- struct{}{}:
	default:
	}
}

func (o *offline) stopTimer() {
	if o.timer != nil {
		o.timer.Stop()
	}
}

// ready is notified when poll may have a result, after it had none.
func (v *cachedView) ready() <-chan struct{} {
	if v.offline != nil {
		return v.offline.ready
	}
	return v.live.registered.Ready()
}

func (v *cachedView) revision() int64 {
	if v.offline != nil {
		return v.offline.content.Revision
	}
	return v.live.registered.Revision()
}

func (v *cachedView) skipped() uint64 {
	if v.offline != nil {
		return 0
	}
	return v.live.registered.Skipped()
}

// explanation returns what an error about missing instances should add while the store has yet to answer.
func (v *cachedView) explanation() string {
	switch o := v.offline; {
	case o == nil:
		return ""
	case o.failure != nil:
		return "; the store refuses the read: " + o.failure.Error()
	default:
		return fmt.Sprintf("; the store is unavailable, and the cache has no usable instance or is too old since=%s current_at=%s",
			o.since, o.content.CurrentAt)
	}
}

// close follows the end of life.
func (v *cachedView) close() {
	if v.offline != nil {
		v.offline.stopTimer()
	} else {
		v.live.close()
	}
}

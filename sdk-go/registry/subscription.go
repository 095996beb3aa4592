package registry

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// EventKind distinguishes the events of a [Subscription].
type EventKind int

const (
	// Snapshot is the first event. It has all instances in Added.
	Snapshot EventKind = iota + 1
	// Delta reports instances that were added, updated or removed.
	Delta
	// Stale reports that the store is unreachable, or that the snapshot is from the cache. The last known instances stay in use.
	Stale
	// Fresh reports that the store is reachable again.
	Fresh
)

// Event is a change of the instances, or of the connection to the store.
type Event struct {
	Kind  EventKind
	Added []Instance
	// Updated has the new content. A new reason alone is no change.
	Updated []Instance
	// Removed has the last content.
	Removed []Instance
	// Revision is that of the store, in a Snapshot and a Delta.
	Revision int64
	// Resync marks the net changes across a gap in the watch. Any other Delta has the changes of one revision.
	Resync bool
}

// Subscription follows the instances of a service or a namespace. No outage ends it.
//
// Call Next from one goroutine at a time. The other methods are safe for concurrent use.
type Subscription struct {
	registry Registry
	// life ends with Close, or with the client.
	life context.Context

	mutex sync.Mutex
	view  *cachedView
	// known has the instances by their keys.
	known    map[string]*Instance
	hasBegun bool
}

// Subscribe reads the instances of a service, and follows them until [Subscription.Close]. ctx covers only that read.
func (r Registry) Subscribe(ctx context.Context, service string) (*Subscription, error) {
	if err := r.checkService(service); err != nil {
		return nil, err
	}
	subscription, err := r.subscribe(ctx, service)
	if err == nil {
		callees.note(r.store, serviceName{r.layout.namespace, service})
	}
	return subscription, err
}

// SubscribeAll is like [Registry.Subscribe], for all services of the namespace.
func (r Registry) SubscribeAll(ctx context.Context) (*Subscription, error) {
	if err := r.check(); err != nil {
		return nil, err
	}
	return r.subscribe(ctx, "")
}

func (r Registry) subscribe(ctx context.Context, service string) (*Subscription, error) {
	view, err := r.newCachedView(service)
	if err != nil {
		return nil, err
	}
	records, err := view.open(ctx)
	if err != nil {
		view.end(err)
		return nil, err
	}
	return r.follow(view, records), nil
}

func (r Registry) follow(view *cachedView, records []*store.KeyValue) *Subscription {
	s := &Subscription{registry: r, life: view.life, view: view, known: map[string]*Instance{}}
	s.apply(store.ViewEvent{Put: records})
	return s
}

// Next waits for the next event. If ctx ends first, no event is lost.
//
// [folkmoot.ErrClosed] is final. After another error, such as a revoked permission, pause and call Next again.
func (s *Subscription) Next(ctx context.Context) (Event, error) {
	if s.isZero() {
		return Event{}, invalid("subscription is missing, create one with Registry.Subscribe")
	}
	for store.ContextError(ctx) == nil {
		event, ready, err := s.poll()
		if ready == nil {
			return event, err
		}
		s.view.isWaiting.Store(true)
		select {
		case <-ready:
		case <-s.life.Done():
		case <-ctx.Done():
		}
		s.view.isWaiting.Store(false)
	}
	return Event{}, store.ContextError(ctx)
}

// poll returns an event, an error, or a channel to wait on.
func (s *Subscription) poll() (Event, <-chan struct{}, error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	for s.life.Err() == nil {
		if !s.hasBegun {
			s.hasBegun = true
			return Event{Kind: Snapshot, Added: s.instances(), Revision: s.view.revision()}, nil, nil
		}

		change, hasChange, err := s.view.poll()
		switch {
		case err != nil:
			return Event{}, nil, err
		case !hasChange:
			return Event{}, s.view.ready(), nil
		case change.Kind == store.Stale:
			return Event{Kind: Stale}, nil, nil
		case change.Kind == store.Fresh:
			return Event{Kind: Fresh}, nil, nil
		}
		if delta := s.apply(change); len(delta.Added)+len(delta.Updated)+len(delta.Removed) > 0 {
			return delta, nil, nil
		}
	}
	return Event{}, nil, store.ContextError(s.life)
}

func (s *Subscription) apply(change store.ViewEvent) Event {
	delta := Event{Kind: Delta, Revision: change.Revision, Resync: change.Resync}
	remove := func(key string) {
		if old := s.known[key]; old != nil {
			delta.Removed = append(delta.Removed, *old)
			delete(s.known, key)
		}
	}

	for _, kv := range change.Put {
		key := string(kv.Key)
		instance := s.registry.read(kv)
		switch old := s.known[key]; {
		case instance == nil:
			remove(key)
			continue
		case old == nil:
			delta.Added = append(delta.Added, instance.clone())
		case !old.equalsApartFromReason(*instance):
			delta.Updated = append(delta.Updated, instance.clone())
		}
		s.known[key] = instance
	}
	for _, kv := range change.Gone {
		remove(string(kv.Key))
	}
	return delta
}

// Instances returns the instances as far as [Subscription.Next] has followed them, sorted by key.
func (s *Subscription) Instances() []Instance {
	if s.isZero() {
		return nil
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.instances()
}

func (s *Subscription) instances() []Instance {
	var instances []Instance
	for _, key := range slices.Sorted(maps.Keys(s.known)) {
		instances = append(instances, s.known[key].clone())
	}
	return instances
}

// Skipped returns how many records were left out, because they were invalid or beyond the limits.
func (s *Subscription) Skipped() uint64 {
	if s.isZero() {
		return 0
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.view.skipped()
}

func (s *Subscription) explanation() string {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return s.view.explanation()
}

// Close ends the subscription. A waiting Next returns [folkmoot.ErrClosed].
func (s *Subscription) Close() {
	if s.isZero() {
		return
	}
	s.view.end(store.Errorf(store.Closed, "subscription is closed"))
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.view.close()
}

func (s *Subscription) isZero() bool { return s == nil || s.view == nil }

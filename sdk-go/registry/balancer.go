package registry

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	picksMetric       = "folkmoot.balancer.picks"
	outcomePicked     = "picked"
	outcomeNoInstance = "no_instance"
)

// Balancer picks an instance of one service for each call. It is safe for concurrent use.
//
// Calls go to instances that are [Up], or [Degraded] if none is. If those are a minority, instances that are [Down]
// receive calls too. Five failures in a row exclude an instance for 30 s. While the store is unreachable, the
// balancer uses the last known instances.
type Balancer struct {
	store        *store.Store
	service      string
	subscription *Subscription

	mutex    sync.Mutex
	picker   picker
	revision int64
	// changed is closed and replaced at each change.
	changed chan struct{}
}

// Balancer reads the instances of a service, and follows them until [Balancer.Close]. ctx covers only that read.
func (r Registry) Balancer(ctx context.Context, service string, policy Policy) (*Balancer, error) {
	if policy < RoundRobin || policy > RingHash {
		return nil, invalid("unknown policy, use RoundRobin, WeightedRandom, P2C or RingHash policy=%d", policy)
	}
	subscription, err := r.Subscribe(ctx, service)
	if err != nil {
		return nil, err
	}
	snapshot, err := subscription.Next(ctx)
	if err != nil {
		subscription.Close()
		return nil, err
	}

	random := rand.New(rand.NewPCG(rand.Uint64(), rand.Uint64()))
	b := &Balancer{
		store:        r.store,
		service:      service,
		subscription: subscription,
		picker:       picker{policy: policy, zone: r.zone, random: random},
		changed:      make(chan struct{}),
	}
	b.apply(snapshot)
	r.store.Count(picksMetric, service, outcomePicked, 0)
	r.store.Count(picksMetric, service, outcomeNoInstance, 0)

	if !r.store.Go(func(context.Context) { b.follow(subscription.life) }) {
		subscription.Close()
		return nil, store.Errorf(store.Closed, "client is closed")
	}
	return b, nil
}

func (b *Balancer) follow(ctx context.Context) {
	var backoff store.Backoff
	var retryLog store.RetryLog
	for {
		event, err := b.subscription.Next(ctx)
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			// The cause may end, as a revoked permission can. Without a retry, calls would go to dead instances for ever.
			retryLog.Failed(b.store.Logger(), b.service, "service subscription failed", err)
			_ = backoff.Wait(ctx)
		case event.Kind == Delta:
			backoff.Reset()
			retryLog.Succeeded()
			b.apply(event)
		}
	}
}

func (b *Balancer) apply(event Event) {
	b.mutex.Lock()
	defer b.mutex.Unlock()

	for _, instance := range slices.Concat(event.Added, event.Updated) {
		b.picker.put(instance)
	}
	for _, instance := range event.Removed {
		b.picker.remove(instance.ID)
	}
	b.revision = event.Revision
	close(b.changed)
	b.changed = make(chan struct{})
}

type hashKey struct{}

// ContextWithHashKey returns a context whose calls [RingHash] sends to the instance of this key.
// Other policies ignore the key.
func ContextWithHashKey(ctx context.Context, key string) context.Context {
	return context.WithValue(ctx, hashKey{}, key)
}

// Pick returns the instance for one call, or [folkmoot.ErrNoInstances]. End the call with [Pick.Done].
//
// It sends no request, and does not wait: ctx only carries the key of [ContextWithHashKey].
func (b *Balancer) Pick(ctx context.Context) (*Pick, error) {
	return b.PickRanked(ctx, nil)
}

// PickRanked is like [Balancer.Pick], among the usable instances whose address has the lowest rank. A transport uses
// it to prefer connected instances, or those that it has not tried yet. rank must not block or call the balancer.
func (b *Balancer) PickRanked(ctx context.Context, rank func(addr string) int) (*Pick, error) {
	if ctx == nil {
		return nil, store.ErrNoContext
	}
	if life := b.subscription.life; life.Err() != nil {
		return nil, store.ContextError(life)
	}
	key, _ := ctx.Value(hashKey{}).(string)

	b.mutex.Lock()
	defer b.mutex.Unlock()
	now := time.Now()
	chosen := b.picker.pick(key, rank, now)
	if chosen == nil {
		b.store.Count(picksMetric, b.service, outcomeNoInstance, 1)
		return nil, store.Errorf(store.NoInstances, "no instance available service=%q last_seen_revision=%d",
			b.service, b.revision)
	}
	b.store.Count(picksMetric, b.service, outcomePicked, 1)
	return &Pick{balancer: b, host: chosen, instance: chosen.instance, begun: now}, nil
}

// Service returns the name of the service.
func (b *Balancer) Service() string { return b.service }

// Instances returns the last known instances, of any health, sorted by id.
func (b *Balancer) Instances() []Instance {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	return instancesOf(b.picker.hosts)
}

// Usable returns the instances that may receive calls by their health and weight.
// The channel is closed at the next change of any instance.
func (b *Balancer) Usable() (instances []Instance, changed <-chan struct{}) {
	b.mutex.Lock()
	defer b.mutex.Unlock()
	return instancesOf(b.picker.usable()), b.changed
}

func instancesOf(hosts []*host) []Instance {
	var instances []Instance
	for _, h := range hosts {
		instances = append(instances, h.instance.clone())
	}
	return instances
}

// Close stops following the service. Later picks fail with [folkmoot.ErrClosed], as they do after the client is closed.
func (b *Balancer) Close() { b.subscription.Close() }

// Pick is the instance for one call. The call counts as open until Done or Discard; only the first of them counts.
type Pick struct {
	balancer *Balancer
	host     *host
	instance *Instance
	begun    time.Time
	ended    sync.Once
}

// Instance returns the picked instance.
func (p *Pick) Instance() Instance { return p.instance.clone() }

// Addr returns the host:port of the instance.
func (p *Pick) Addr() string { return p.instance.Addr() }

// Done reports the result of the call. Pass nil unless the instance is at fault, because failures exclude it.
func (p *Pick) Done(failure error) {
	p.end(func() {
		now := time.Now()
		p.balancer.picker.record(p.host, failure == nil, now.Sub(p.begun), now)
	})
}

// Discard ends a call without a result, such as one that the caller has cancelled.
func (p *Pick) Discard() { p.end(func() {}) }

func (p *Pick) end(record func()) {
	p.ended.Do(func() {
		p.balancer.mutex.Lock()
		defer p.balancer.mutex.Unlock()
		p.host.openCalls--
		record()
	})
}

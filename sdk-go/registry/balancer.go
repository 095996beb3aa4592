package registry

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	picksMetric       = "folkmoot.balancer.picks"
	outcomePicked     = "picked"
	outcomeNoInstance = "no_instance"

	// failureCharsMax shortens a failure in the log, because the instance may have chosen its text.
	failureCharsMax = 200
)

// Balancer picks an instance of one service for each call. It is safe for concurrent use.
//
// Calls go to instances that are [Up], or [Degraded] if none is. If those are a minority, instances that are [Down]
// receive calls too. Five failures in a row exclude an instance for 30 s. While the store is unreachable, the
// balancer uses the last known instances.
type Balancer struct {
	store        *store.Store
	service      string
	portName     string
	subscription *Subscription

	mutex    sync.Mutex
	picker   picker
	revision int64
	// unread is the reason why the instances have never been read, or nil.
	unread error
	// explanation ends the error about missing instances, after a start from the cache.
	explanation string
	// changed is closed and replaced at each change.
	changed chan struct{}
}

// Balancer reads the instances of a service, and follows them until [Balancer.Close]. ctx covers only that read.
//
// With [folkmoot.WithLazyConnect], it also succeeds during an outage, after the request timeout or at the deadline of
// ctx. Picks then fail with [folkmoot.ErrUnavailable] until the store is back.
func (r Registry) Balancer(ctx context.Context, service string, policy Policy) (*Balancer, error) {
	if policy < RoundRobin || policy > RingHash {
		return nil, invalid("unknown policy, use RoundRobin, WeightedRandom, P2C or RingHash policy=%d", policy)
	}
	if err := r.checkService(service); err != nil {
		return nil, err
	}
	view, err := r.newCachedView(service)
	if err != nil {
		return nil, err
	}

	records, err := view.open(ctx)
	var unread error
	if store.IsTransient(err) && r.store.IsLazy() && ctx.Err() != context.Canceled {
		r.store.Logger().Warn("instances not read yet, retrying in the background", "service", service, "error", err)
		unread = store.Errorf(store.Unavailable, "store has not responded yet, so no instance is known service=%q", service)
		view.startUnread()
	} else if err != nil {
		view.end(err)
		return nil, err
	}

	subscription := r.follow(view, records)
	// The snapshot needs no request, and ctx may have expired.
	snapshot, err := subscription.Next(context.WithoutCancel(ctx))
	if err != nil {
		subscription.Close()
		return nil, err
	}

	callees.note(r.store, serviceName{r.layout.namespace, service})

	random := rand.New(rand.NewPCG(rand.Uint64(), rand.Uint64()))
	b := &Balancer{
		store:        r.store,
		service:      service,
		portName:     r.portName,
		subscription: subscription,
		picker:       picker{policy: policy, zone: r.zone, random: random},
		changed:      make(chan struct{}),
	}
	b.apply(snapshot)
	b.unread = unread
	b.explain(nil)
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
			// The cause may end, as an excess of records can. Without a retry, calls would go to dead instances for ever.
			retryLog.Failed(b.store.Logger(), b.service, "service subscription failed", err)
			b.explain(err)
			_ = backoff.Wait(ctx)
		case event.Kind == Delta || event.Kind == Fresh:
			backoff.Reset()
			retryLog.Succeeded()
			b.explain(nil)
			b.apply(event)
		}
	}
}

// explain updates the reasons for a pick without an instance. err may be nil.
func (b *Balancer) explain(err error) {
	explanation := b.subscription.explanation()
	b.mutex.Lock()
	defer b.mutex.Unlock()
	b.explanation = explanation
	if b.unread != nil && err != nil {
		b.unread = err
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
	b.revision = cmp.Or(event.Revision, b.revision)
	b.unread = nil
	close(b.changed)
	b.changed = make(chan struct{})
}

type hashKey struct{}

// ContextWithHashKey returns a context whose calls [RingHash] sends to the instance of this key.
// Other policies ignore the key.
func ContextWithHashKey(ctx context.Context, key string) context.Context {
	if ctx == nil {
		// The call that receives it reports the error.
		return nil
	}
	return context.WithValue(ctx, hashKey{}, key)
}

// Pick returns the instance for one call, or [folkmoot.ErrNoInstances]. End the call with [Pick.Done].
//
// It sends no request, and does not wait: ctx only carries the key of [ContextWithHashKey].
func (b *Balancer) Pick(ctx context.Context) (*Pick, error) {
	return b.PickRanked(ctx, nil)
}

// PickRanked is like [Balancer.Pick], among the usable instances whose address has the lowest rank. A transport uses
// it to prefer the instances that it has not tried yet. rank must not block or call the balancer.
//
// It calls rank for each instance. If many picks have the same ranks, use [Balancer.Ranked].
func (b *Balancer) PickRanked(ctx context.Context, rank func(addr string) int) (*Pick, error) {
	return b.pick(ctx, func(key string, now time.Time) *host { return b.picker.pick(key, rank, now) })
}

// Ranking picks like [Balancer.PickRanked], but asks for the ranks again only after the instances or their exclusions
// have changed. It is safe for concurrent use.
type Ranking struct {
	balancer *Balancer
	kept     candidates
}

// Ranked returns a ranking. A transport makes a new one when its ranks change, such as with a new connection.
func (b *Balancer) Ranked(rank func(addr string) int) *Ranking {
	return &Ranking{balancer: b, kept: candidates{rank: rank}}
}

// Pick is like [Balancer.Pick], among the usable instances whose address has the lowest rank.
func (r *Ranking) Pick(ctx context.Context) (*Pick, error) {
	if r == nil {
		return nil, invalid("ranking is missing, create one with Balancer.Ranked")
	}
	b := r.balancer
	return b.pick(ctx, func(key string, now time.Time) *host { return b.picker.pickAmong(&r.kept, key, now) })
}

// pick calls choose under the lock.
func (b *Balancer) pick(ctx context.Context, choose func(key string, now time.Time) *host) (*Pick, error) {
	if b.isZero() {
		return nil, invalid("balancer is missing, create one with Registry.Balancer")
	}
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
	chosen := choose(key, now)
	if chosen == nil {
		b.store.Count(picksMetric, b.service, outcomeNoInstance, 1)
		return nil, cmp.Or(b.unread, b.noInstances())
	}
	b.store.Count(picksMetric, b.service, outcomePicked, 1)
	return &Pick{balancer: b, host: chosen, instance: chosen.instance, begun: now}, nil
}

func (b *Balancer) noInstances() error {
	wanted := fmt.Sprintf("service=%q", b.service)
	if b.portName != "" {
		wanted += fmt.Sprintf(" port=%q", b.portName)
	}
	return store.Errorf(store.NoInstances, "no instance available %s%s last_seen_revision=%d%s",
		wanted, b.store.EnvironmentField(), b.revision, b.explanation)
}

// Service returns the name of the service.
func (b *Balancer) Service() string {
	if b.isZero() {
		return ""
	}
	return b.service
}

// Instances returns the last known instances, of any health, sorted by id.
func (b *Balancer) Instances() []Instance {
	if b.isZero() {
		return nil
	}
	b.mutex.Lock()
	defer b.mutex.Unlock()
	return instancesOf(b.picker.hosts)
}

// Usable returns the instances that may receive calls by their health and weight.
// The channel is closed at the next change of any instance.
func (b *Balancer) Usable() (instances []Instance, changed <-chan struct{}) {
	if b.isZero() {
		return nil, nil
	}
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
func (b *Balancer) Close() {
	if b.isZero() {
		return
	}
	b.subscription.Close()
}

func (b *Balancer) isZero() bool { return b == nil || b.store == nil }

// Pick is the instance for one call. The call counts as open until Done or Discard; only the first of them counts.
type Pick struct {
	balancer *Balancer
	host     *host
	instance *Instance
	begun    time.Time
	latency  atomic.Int64
	hasEnded atomic.Bool
}

// Instance returns the picked instance.
func (p *Pick) Instance() Instance {
	if p.isZero() {
		return Instance{}
	}
	return p.instance.clone()
}

// Addr returns the host:port of the instance.
func (p *Pick) Addr() string {
	if p.isZero() {
		return ""
	}
	return p.instance.Addr()
}

// Responded marks the start of a long response. The instance's latency ends here, but the call stays open.
func (p *Pick) Responded() {
	if !p.isZero() {
		p.latency.CompareAndSwap(0, int64(time.Since(p.begun)))
	}
}

// Done reports the result of the call. Pass nil unless the instance is at fault, because failures exclude it. An
// exclusion is logged with the last failure.
func (p *Pick) Done(failure error) {
	p.Responded()
	p.end(func() {
		if failure != nil {
			p.host.lastFailure = failure
		}
		p.balancer.picker.record(p.host, failure == nil, time.Duration(p.latency.Load()), time.Now())
	})
}

// Discard ends a call without a result, such as one that the caller has cancelled.
func (p *Pick) Discard() { p.end(func() {}) }

func (p *Pick) end(record func()) {
	if p.isZero() || p.hasEnded.Swap(true) {
		return
	}

	b := p.balancer
	b.mutex.Lock()
	p.host.openCalls--
	record()
	exclusions := b.picker.exclusions
	b.picker.exclusions = nil
	b.mutex.Unlock()

	for _, excluded := range exclusions {
		b.store.Logger().Warn("instance excluded from the balancing",
			"service", b.service, "id", excluded.instance.ID, "address", excluded.instance.Addr(),
			"duration", excluded.duration, "reason", excluded.reason,
			"error", fmt.Sprintf("%.*v", failureCharsMax, excluded.lastFailure))
	}
}

func (p *Pick) isZero() bool { return p == nil || p.balancer == nil }

package store

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// A member responds to the keepalives of a stream in order, so one slow response delays up to streamLeasesMax.
	streamLeasesMax = 64
	// boundLeasesMax is the number of leases that a member binds in the lifetime of one stream.
	boundLeasesMax = 1024
	// connectDelay saves the stream for a session that ends at once.
	connectDelay      = 50 * time.Millisecond
	reconnectPauseMax = time.Second
	// checkInterval limits the delay of a loss after the machine has slept, which no timer counts.
	checkInterval = time.Second
	// Each leader of the next 5 s starts a grace of 1 s for a broken connection. So bound leases are then renewed at
	// each hurryInterval, for hurryFor (S-13).
	hurryFor      = 6 * time.Second
	hurryInterval = 500 * time.Millisecond

	// A keepalive is due, and a silent stream is dead, after a third of the TTL (S-2).
	intervalDivisor = 3
	// A response is overdue after a sixth of the TTL (S-2b).
	overdueDivisor    = 6
	keepaliveBytesMax = 4 << 10
)

// keeper holds the keepalive groups of a client.
type keeper struct {
	mu     sync.Mutex
	groups []*leaseGroup
}

// leaseGroup renews several leases on one stream.
type leaseGroup struct {
	store   *Store
	epoch   context.Context
	isBound bool
	wake    chan struct{}

	// The keeper's mutex guards these fields.
	added    []*Session
	current  int
	lifetime int

	// The goroutine of the group owns the rest.
	leases           map[int64]*keptLease
	stream           *stream[pb.LeaseKeepAliveResponse]
	lastResponse     time.Time
	avoid            *member
	backoff          Backoff
	connectAt        time.Time
	hurryUntil       time.Time
	renewedElsewhere chan *keptLease
	// tokenLoginEnded belongs to the current stream.
	tokenLoginEnded chan struct{}
}

type keptLease struct {
	*Session
	due time.Time
	// unanswered has the send times of the keepalives on the current stream.
	unanswered []instant
	// fallbackAt is when another member gets a keepalive too; zero if no response is awaited. It outlasts a stream,
	// because the reconnects of a lease with a shorter TTL would otherwise postpone it forever.
	fallbackAt time.Time
}

// keepAlive renews the lease until its session ends. It returns false if the store is closed.
func (s *Store) keepAlive(session *Session) bool {
	s.keeper.mu.Lock()
	defer s.keeper.mu.Unlock()

	at := slices.IndexFunc(s.keeper.groups, func(g *leaseGroup) bool {
		hasRoom := g.current < streamLeasesMax && (!g.isBound || g.lifetime < boundLeasesMax)
		return hasRoom && g.epoch == session.epoch && g.isBound == session.options.Bind
	})
	if at < 0 {
		group := &leaseGroup{
			store:            s,
			epoch:            session.epoch,
			isBound:          session.options.Bind,
			wake:             make(chan struct{}, 1),
			leases:           map[int64]*keptLease{},
			backoff:          Backoff{Max: reconnectPauseMax},
			connectAt:        time.Now().Add(connectDelay),
			renewedElsewhere: make(chan *keptLease),
		}
		if !s.Go(group.run) {
			return false
		}
		at = len(s.keeper.groups)
		s.keeper.groups = append(s.keeper.groups, group)
	}

	group := s.keeper.groups[at]
	session.ended = group.wake
	group.added = append(group.added, session)
	group.current++
	group.lifetime++
	notify(group.wake)
	return true
}

// interval varies by a tenth, so that many leases are not renewed at the same time.
func (l *keptLease) interval() time.Duration {
	const jitterDivisor = 10
	mean := l.ttl / intervalDivisor
	jitter := mean / jitterDivisor
	return mean - jitter + rand.N(2*jitter)
}

func (g *leaseGroup) run(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	lastUsed := time.Now()
	for g.updateLeases(time.Since(lastUsed) >= linger || g.epoch.Err() != nil) {
		if len(g.leases) > 0 {
			lastUsed = time.Now()
			g.connect(ctx)
			g.sendDue(ctx)
		}

		var responses <-chan *pb.LeaseKeepAliveResponse
		var ended <-chan *failure
		if g.stream != nil {
			responses = g.stream.responses
			ended = g.stream.ended
		}
		select {
		case response := <-responses:
			g.onResponse(response)
		case <-g.tokenLoginEnded:
			for _, lease := range g.leases {
				lease.tokenLoginEnded()
			}
		case failed := <-ended:
			// A keepalive binds its lease even if the response is lost with the connection.
			if g.isBound && failed.fault == unanswered {
				g.hurryUntil = time.Now().Add(hurryFor)
			}
			for _, lease := range g.leases {
				lease.noteRefusal(failed)
			}
			g.disconnect()
		case lease := <-g.renewedElsewhere:
			// A lease is bound only while its newest keepalive is from this stream.
			lease.due = earliest(lease.due, time.Now().Add(hurryInterval))
		case <-g.wake:
		case <-g.epoch.Done():
		case <-time.After(g.pause()):
		}
	}
}

// updateLeases takes over new sessions, and drops those that are over. It returns false if the group has ended.
func (g *leaseGroup) updateLeases(mayEnd bool) bool {
	k := &g.store.keeper
	k.mu.Lock()
	defer k.mu.Unlock()

	for _, session := range g.added {
		lease := &keptLease{Session: session, due: time.Now()}
		// Only a keepalive binds a lease, so the first one of a bound lease is due at once.
		if !g.isBound {
			lease.due = session.renewed.time.Add(lease.interval())
		}
		g.connectAt = earliest(g.connectAt, lease.due)
		g.leases[int64(session.lease)] = lease
	}
	g.added = nil

	for id, lease := range g.leases {
		if lease.Check() != nil {
			delete(g.leases, id)
		}
	}
	g.current = len(g.leases)

	if mayEnd && g.current == 0 {
		k.groups = slices.DeleteFunc(k.groups, func(other *leaseGroup) bool { return other == g })
		return false
	}
	return true
}

// ownLeasesHeader makes the member report a lease as missing if someone else has granted its id again (S-17).
const ownLeasesHeader = "folkmoot-own-leases"

// openKeepalives opens a stream for leases that this client has granted.
func (s *Store) openKeepalives(ctx context.Context, m *member, kind streamKind) *stream[pb.LeaseKeepAliveResponse] {
	kind.method = pb.Lease_LeaseKeepAlive_FullMethodName
	kind.bytesMax = keepaliveBytesMax
	kind.headers = []string{ownLeasesHeader, "true"}
	return openStream[pb.LeaseKeepAliveResponse](ctx, s, m, kind)
}

func (g *leaseGroup) connect(ctx context.Context) {
	if g.stream != nil || time.Now().Before(g.connectAt) {
		return
	}
	// A member has granted the lease, and the pool never becomes empty again.
	m, _ := g.store.pool.pick(g.avoid)
	g.tokenLoginEnded = make(chan struct{})
	g.stream = g.store.openKeepalives(ctx, m, streamKind{isBound: g.isBound, tokenLoginEnded: g.tokenLoginEnded})

	// Keepalives may have been lost with the last stream.
	for _, lease := range g.leases {
		lease.due = time.Now()
	}
}

func (g *leaseGroup) disconnect() {
	g.stream.close()
	g.avoid = g.stream.member
	g.stream = nil

	pause := g.backoff.Next()
	if g.isHurrying() {
		// Members without a leader reject the stream at once. It must reach the first that has one within the grace.
		pause = min(pause, hurryInterval/time.Duration(len(g.store.pool.all())))
	}
	g.connectAt = time.Now().Add(pause)

	for _, lease := range g.leases {
		lease.unanswered = nil
		lease.streamDown()
	}
}

func (g *leaseGroup) isHurrying() bool { return time.Now().Before(g.hurryUntil) }

// after returns the end of a wait that starts now.
func (g *leaseGroup) after(wait time.Duration) time.Time {
	if g.isHurrying() {
		wait = min(wait, hurryInterval)
	}
	return time.Now().Add(wait)
}

// deadAt returns when the stream counts as dead, if it has been silent since a keepalive of this lease.
func (g *leaseGroup) deadAt(lease *keptLease) (at time.Time, isSilent bool) {
	if len(lease.unanswered) == 0 {
		return time.Time{}, false
	}
	return latest(lease.unanswered[0].time, g.lastResponse).Add(lease.ttl / intervalDivisor), true
}

func (g *leaseGroup) sendDue(ctx context.Context) {
	if g.stream == nil {
		return
	}
	now := time.Now()
	for id, lease := range g.leases {
		if at, isSilent := g.deadAt(lease); isSilent && !now.Before(at) {
			// This may log, and a slow log handler must not delay a deadline.
			m := g.stream.member
			sent := lease.unanswered[0].time
			g.store.Go(func(context.Context) { g.store.timedOut(m, sent) })
			g.disconnect()
			return
		}

		if !now.Before(lease.due) {
			lease.due = g.after(lease.interval())
			lease.unanswered = append(lease.unanswered, instantNow())
			g.stream.send(&pb.LeaseKeepAliveRequest{ID: id})

			overdueAt := g.after(lease.ttl / overdueDivisor)
			if lease.fallbackAt.IsZero() || overdueAt.Before(lease.fallbackAt) {
				lease.fallbackAt = overdueAt
			}
		}
		if !lease.fallbackAt.IsZero() && !now.Before(lease.fallbackAt) {
			lease.fallbackAt = g.after(lease.ttl / overdueDivisor)
			g.fallBack(ctx, lease)
		}
	}
}

// fallBack also renews a lease at another member. A grace leaves no time to try them in turn.
func (g *leaseGroup) fallBack(ctx context.Context, lease *keptLease) {
	g.store.doubt(g.stream.member)
	sent := lease.unanswered[0].time
	next, _ := g.store.pool.pick(g.stream.member)
	for _, m := range g.store.pool.all() {
		if m == next || (g.isHurrying() && m != g.stream.member) {
			g.store.Go(func(context.Context) {
				// After the reset of a NAT, all older connections are dead without a sign (S-2b).
				m.retireLinkUpTo(sent)
				g.renewAt(ctx, m, lease)
			})
		}
	}
}

// keepAliveOnce sends one keepalive on a stream of its own. The TTL is not positive if the lease is gone.
func (s *Store) keepAliveOnce(ctx context.Context, m *member, lease clientv3.LeaseID) (ttl time.Duration, isAnswered bool) {
	single := s.openKeepalives(ctx, m, streamKind{})
	defer single.close()
	single.send(&pb.LeaseKeepAliveRequest{ID: int64(lease)})

	select {
	case response := <-single.responses:
		return seconds(response.TTL), s.checkHeader(response.Header, single.before, unordered) == nil
	case <-single.ended:
	case <-ctx.Done():
	}
	return 0, false
}

// renewAt renews a session outside the stream of its group.
func (g *leaseGroup) renewAt(ctx context.Context, m *member, lease *keptLease) {
	ctx, cancel := context.WithTimeout(ctx, lease.Remaining())
	defer cancel()
	sent := instantNow()
	ttl, isAnswered := g.store.keepAliveOnce(ctx, m, lease.lease)
	if !isAnswered {
		return
	}
	lease.acknowledged(sent, ttl)

	if g.isBound {
		select {
		case g.renewedElsewhere <- lease:
		case <-ctx.Done():
		}
	}
}

func (g *leaseGroup) onResponse(response *pb.LeaseKeepAliveResponse) {
	g.backoff.Reset()
	g.lastResponse = time.Now()
	g.store.renewAhead()

	// The response of a replaced store renews nothing.
	isReset := g.store.checkHeader(response.Header, g.stream.before, unordered) != nil
	lease := g.leases[response.ID]
	if isReset || lease == nil || len(lease.unanswered) == 0 {
		return
	}

	lease.acknowledged(lease.unanswered[0], seconds(response.TTL))
	lease.unanswered = lease.unanswered[1:]
	if len(lease.unanswered) == 0 {
		lease.fallbackAt = time.Time{}
	}
}

// pause returns the time until the group has work again.
func (g *leaseGroup) pause() time.Duration {
	pause := checkInterval
	for _, lease := range g.leases {
		pause = min(pause, lease.Remaining(), lease.ttl/overdueDivisor)
		if g.stream == nil {
			pause = min(pause, time.Until(g.connectAt))
			continue
		}

		pause = min(pause, time.Until(lease.due))
		if at, isSilent := g.deadAt(lease); isSilent {
			pause = min(pause, time.Until(at), time.Until(lease.fallbackAt))
		}
	}
	return pause
}

package store

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

const (
	// A healthy member responds within its head start, so that no other is probed. The jitter spreads the moves of a fleet.
	headStartMin = 50 * time.Millisecond
	headStartMax = 200 * time.Millisecond
	// grace is the time from another member's first response to the verdict late, and the time that each reference gets alone.
	grace = 250 * time.Millisecond
	// silentAfter is the time from late to silent, so that one slow sync fails no write and moves no stream.
	silentAfter = time.Second
	// A member must take slowerFactor times as long as the other one. Under load, their times differ severalfold by chance.
	slowerFactor = 6
	// probeTimeout covers an election.
	probeTimeout  = 5 * time.Second
	probePauseMax = 10 * time.Second

	// probeHeader makes a member of Folkmoot answer a range without reading a key or checking a user. etcd ignores it.
	probeHeader = "folkmoot-probe"
)

// check probes a member until it serves a request, and compares it with another member meanwhile (C-2).
//
// Each step towards a worse verdict needs another response from another member, and takes longer if that one is slow
// too. So in a slow cluster the checked member responds first, and nobody moves.
type check struct {
	store  *Store
	member *member
	// isReported is set if another member has already found this one silent for over a second.
	isReported bool
	cancel     context.CancelFunc

	// started is the start of this round, and slowest the longest time that another member has taken in it.
	started time.Time
	slowest time.Duration
}

// endCheck ends the member's check, if it has one. The caller holds the pool's mutex.
func (m *member) endCheck() {
	if m.check != nil {
		m.check.cancel()
		m.check = nil
	}
}

// doubt checks a member in the background, if there is another one to use instead.
func (s *Store) doubt(m *member) { s.beginCheck(m, false) }

// beginCheck starts a check, unless the member has one. A report replaces a check that had none.
func (s *Store) beginCheck(m *member, isReported bool) {
	s.pool.mu.Lock()
	hasCheck := m.check != nil && (m.check.isReported || !isReported)
	if hasCheck || len(s.pool.members) < 2 || m.isRemoved.Load() {
		s.pool.mu.Unlock()
		return
	}
	m.endCheck()
	ctx, cancel := context.WithCancel(s.ctx)
	started := &check{store: s, member: m, isReported: isReported, cancel: cancel}
	m.check = started
	s.pool.mu.Unlock()

	s.Go(func(context.Context) { started.run(ctx) })
}

func (c *check) run(ctx context.Context) {
	backoff := Backoff{First: time.Second, Max: probePauseMax}
	for {
		var probes sync.WaitGroup
		probes.Go(func() { c.store.probe(ctx, c.member) })
		c.started = time.Now()
		c.slowest = 0

		// The first response may have waited for an election, so its time says nothing.
		headStart := headStartMin + rand.N(headStartMax-headStartMin)
		if c.store.pool.verdictOn(c.member) != silent && Sleep(ctx, headStart) == nil && c.doesAnotherServe(ctx) {
			judging, stop := context.WithCancel(ctx)
			probes.Go(func() { c.keepProbing(judging) })
			c.judge(judging)
			stop()
		}

		probes.Wait()
		if backoff.Wait(ctx) != nil {
			return
		}
	}
}

// keepProbing replaces the first probe, which may have failed during an outage that has just ended.
func (c *check) keepProbing(ctx context.Context) {
	for {
		if c.store.probe(ctx, c.member) || Sleep(ctx, time.Second) != nil {
			return
		}
	}
}

// isOutpaced waits for at least the pause, until the member has been silent for far longer than the others take. It
// returns false if none of them responds.
func (c *check) isOutpaced(ctx context.Context, pause time.Duration) bool {
	for pause > 0 {
		if Sleep(ctx, pause) != nil {
			return false
		}
		sent := time.Now()
		if !c.doesAnotherServe(ctx) {
			return false
		}
		c.slowest = max(c.slowest, time.Since(sent))
		pause = slowerFactor*c.slowest - time.Since(c.started)
	}
	return true
}

// judge worsens the verdict step by step, for as long as another member responds.
func (c *check) judge(ctx context.Context) {
	if !c.isOutpaced(ctx, grace) {
		return
	}
	if !c.isReported {
		c.pronounce(late)
		if !c.isOutpaced(ctx, silentAfter) {
			return
		}
	}
	if c.pronounce(silent) {
		c.store.Logger().Warn("member does not respond, using other members first", "url", c.member.name)
	}
}

// pronounce records a finding, unless the check has ended. It returns whether the verdict is now worse.
func (c *check) pronounce(finding verdict) bool {
	p := &c.store.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	isNews := c.member.check == c && finding > c.member.verdict
	if isNews {
		c.member.verdict = finding
		p.announce()
	}
	return isNews
}

// doesAnotherServe probes the other members, each a moment after the previous one, until one serves.
func (c *check) doesAnotherServe(ctx context.Context) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	var hasServed atomic.Bool
	var probes sync.WaitGroup
	for position, other := range c.store.pool.references(c.member) {
		probes.Go(func() {
			if Sleep(ctx, grace*time.Duration(position)) == nil && c.store.probe(ctx, other) {
				hasServed.Store(true)
				cancel()
			}
		})
	}
	probes.Wait()
	return hasServed.Load()
}

func (p *pool) verdictOn(m *member) verdict {
	p.mu.Lock()
	defer p.mu.Unlock()
	return m.verdict
}

// references returns the members to compare m with, the most promising first. Two suspects are not compared, so an
// outage multiplies no probes.
func (p *pool) references(m *member) []*member {
	p.mu.Lock()
	defer p.mu.Unlock()
	others := slices.DeleteFunc(slices.Clone(p.members), func(other *member) bool {
		return other == m || (m.verdict != serving && other.verdict != serving)
	})
	slices.SortFunc(others, func(a, b *member) int {
		return cmp.Or(cmp.Compare(a.verdict, b.verdict), b.lastResponse.Compare(a.lastResponse))
	})
	return others
}

// probe asks a member for a linearizable read, and records a success. A local read would also work without a quorum.
//
// The request has no token, because a login could be the very call that hangs. etcd denies it, but only after the read
// has reached a quorum.
func (s *Store) probe(ctx context.Context, m *member) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	probe := call{method: pb.KV_Range_FullMethodName, isLocal: true, isProbe: true}
	failed := s.send(ctx, m, probe, &token{}, &pb.RangeRequest{Key: []byte{0}, CountOnly: true}, &pb.RangeResponse{})
	if failed != nil && (failed.fault.isUnavailability() || failed.fault == badCertificate) {
		return false
	}
	s.served(m)
	return true
}

package store

import (
	"context"
	"errors"
	"slices"
	"time"
)

// verdict is what the client thinks of a member, from good to bad (C-2). Only a check makes it worse than suspect.
type verdict int

const (
	serving verdict = iota
	suspect         // New calls prefer other members.
	late            // Calls that can be repeated leave it too.
	silent          // All calls and streams leave it.
)

const (
	// lateAfter is the time without a response after which a request has its member checked.
	lateAfter = 250 * time.Millisecond
	// recheckInterval separates further checks, while a member that serves other requests is slow with one.
	recheckInterval = time.Second
)

// errLeft ends a request or stream because of the verdict on its member.
var errLeft = errors.New("the member was left")

// announce wakes all who wait for a verdict. The caller holds the mutex.
func (p *pool) announce() {
	if p.changed != nil {
		close(p.changed)
		p.changed = nil
	}
}

// untilJudged waits until m has at least this verdict, and a better member is left. It returns false if ctx ends first.
func (p *pool) untilJudged(ctx context.Context, m *member, least verdict) bool {
	for {
		p.mu.Lock()
		shouldLeave := m.verdict >= least && slices.ContainsFunc(p.members, func(other *member) bool { return other.verdict == serving })
		if p.changed == nil {
			p.changed = make(chan struct{})
		}
		changed := p.changed
		p.mu.Unlock()

		if shouldLeave {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// whileTrusted returns the context for a request to m. It has m checked while the response is late, and ends with
// errLeft at this verdict, but not before patience has passed.
func (s *Store) whileTrusted(ctx context.Context, m *member, least verdict, patience time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	timer := time.AfterFunc(lateAfter, func() {
		s.doubt(m)
		_ = Sleep(ctx, patience-lateAfter)
		for ctx.Err() == nil {
			s.doubt(m)
			waiting, stop := context.WithTimeout(ctx, recheckInterval)
			if s.pool.untilJudged(waiting, m, least) {
				cancel(errLeft)
			}
			stop()
		}
	})
	return ctx, func() {
		timer.Stop()
		cancel(nil)
	}
}

// responded records a response that a member can give without a quorum. That refutes no check.
func (s *Store) responded(m *member) {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	m.lastResponse = time.Now()
	if m.verdict == suspect {
		m.verdict = serving
		s.pool.announce()
	}
}

// served records a response that only a member in touch with a quorum can give.
func (s *Store) served(m *member) {
	s.pool.mu.Lock()
	m.lastResponse = time.Now()
	m.endCheck()
	before := m.verdict
	m.verdict = serving
	if before != serving {
		s.pool.announce()
	}
	s.pool.mu.Unlock()

	s.outages.served()
	if before == silent {
		s.Logger().Warn("member responds again", "url", m.name)
	}
}

// unserved records that a member has failed a request or stream.
func (s *Store) unserved(m *member, sent time.Time, cause *Error) {
	// A close ends all streams, which says nothing about the store.
	if s.ctx.Err() != nil {
		return
	}
	s.outages.failed(m, s.pool.all(), sent, cause)
	notify(s.pool.lookupDue)

	s.pool.mu.Lock()
	m.verdict = max(m.verdict, suspect)
	s.pool.mu.Unlock()
	s.doubt(m)
}

// timedOut records that a member has not responded in time. The connection may be dead, so later calls get another one.
func (s *Store) timedOut(m *member, sent time.Time) {
	m.retireLink()
	s.unserved(m, sent, noResponse(m))
}

// leftMember returns the failure of a request or stream that has ended with errLeft.
func leftMember(m *member, cause fault) *failure {
	err := noResponse(m)
	err.Code = Unavailable
	return &failure{fault: cause, err: err}
}

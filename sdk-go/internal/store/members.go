package store

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// member is one member of the store, as this client reaches it.
type member struct {
	target
	// isSuspect makes the member a last resort until it responds (C-2).
	isSuspect atomic.Bool
	isProbed  atomic.Bool
	isRemoved atomic.Bool

	mu   sync.Mutex
	link *link
}

// pool hands out the members in turn (C-1).
type pool struct {
	names     []string
	lookupDue chan struct{}

	mu sync.Mutex
	// members is replaced, never changed.
	members   []*member
	turn      int
	lookupErr error
}

func (p *pool) all() []*member {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.members
}

// replace sets the members. Those that stay keep their connections.
func (p *pool) replace(targets []target, lookupErr error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	var members []*member
	for _, wanted := range targets {
		matches := func(m *member) bool { return m.target == wanted }
		if slices.ContainsFunc(members, matches) {
			continue
		}
		if at := slices.IndexFunc(p.members, matches); at >= 0 {
			members = append(members, p.members[at])
		} else {
			members = append(members, &member{target: wanted})
		}
	}

	for _, old := range p.members {
		if !slices.Contains(members, old) {
			old.isRemoved.Store(true)
			old.retireLink()
		}
	}
	p.members = members
	p.lookupErr = lookupErr
	// Clients with the same list must not all start at the same member.
	p.turn = rand.N(max(len(members), 1))
}

// pick returns the next member, if possible no suspect and not avoid. It fails while DNS has named none.
func (p *pool) pick(avoid *member) (*member, *Error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	preferences := []func(*member) bool{
		func(m *member) bool { return m != avoid && !m.isSuspect.Load() },
		func(m *member) bool { return m != avoid },
		func(*member) bool { return true },
	}
	for _, accepts := range preferences {
		for range p.members {
			p.turn = (p.turn + 1) % len(p.members)
			if accepts(p.members[p.turn]) {
				return p.members[p.turn], nil
			}
		}
	}

	notify(p.lookupDue)
	err := &Error{Code: Unavailable, Message: "no member found, check the DNS records", Endpoint: strings.Join(p.names, ",")}
	if p.lookupErr != nil {
		err.Message += ": " + p.lookupErr.Error()
	}
	return nil, err
}

// served records a response that needed a leader.
func (s *Store) served(m *member) {
	m.isSuspect.Store(false)
	s.outages.served()
}

// unserved records that a member has failed a request or stream.
func (s *Store) unserved(m *member, sent time.Time, cause *Error) {
	// A close ends all streams, which says nothing about the store.
	if s.ctx.Err() != nil {
		return
	}
	members := s.pool.all()
	s.outages.failed(m, members, sent, cause)
	notify(s.pool.lookupDue)

	m.isSuspect.Store(true)
	if len(members) > 1 && !m.isProbed.Swap(true) {
		s.Go(func(ctx context.Context) { s.probeSuspect(ctx, m) })
	}
}

// silent records that a member has not responded in time. The connection may be dead, so later calls get another one.
func (s *Store) silent(m *member, sent time.Time) {
	m.retireLink()
	s.unserved(m, sent, noResponse(m))
}

// probeSuspect returns a member to the rotation when it responds, so that no call of the application has to try it.
func (s *Store) probeSuspect(ctx context.Context, m *member) {
	defer m.isProbed.Store(false)
	backoff := Backoff{First: time.Second}
	for backoff.Wait(ctx) == nil && m.isSuspect.Load() && !m.isRemoved.Load() {
		limited, cancel := context.WithTimeout(ctx, connectTimeout)
		request := call{method: pb.Maintenance_Status_FullMethodName}
		failed := s.send(limited, m, request, s.login.token.Load(), &pb.StatusRequest{}, &pb.StatusResponse{})
		cancel()

		if failed == nil || !failed.fault.isUnavailability() {
			m.isSuspect.Store(false)
		}
	}
}

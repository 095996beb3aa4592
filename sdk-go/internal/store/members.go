package store

import (
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// member is one member of the store, as this client reaches it.
type member struct {
	target
	isRemoved atomic.Bool

	// The pool's mutex guards these fields.
	verdict      verdict
	check        *check
	lastResponse time.Time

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
	// changed is closed at the next change of a verdict. It is nil while nobody waits.
	changed chan struct{}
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
			old.endCheck()
			old.retireLink()
		}
	}
	p.members = members
	p.announce()
	p.lookupErr = lookupErr
	// Clients with the same list must not all start at the same member.
	p.turn = rand.N(max(len(members), 1))
}

// pick returns the next member, if possible no suspect and not avoid. It fails while DNS has named none.
func (p *pool) pick(avoid *member) (*member, *Error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	preferences := []func(*member) bool{
		func(m *member) bool { return m != avoid && m.verdict == serving },
		func(m *member) bool { return m != avoid && m.verdict == suspect },
		func(m *member) bool { return m.verdict == serving },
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

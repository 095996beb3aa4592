package folkmoot

import (
	"context"
	"sync"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// gates let one goroutine of a session into each queue, because all of them would use the same key there (M-1).
type gates struct {
	mu     sync.Mutex
	byName map[string]*gate
	// orphansUntil holds the end of each running orphan cleanup.
	orphansUntil map[string]time.Time
}

type gate struct {
	// turn is full while a ticket is inside. A channel serves its senders in order.
	turn    chan struct{}
	tickets int
	// contenders counts the tickets that hold the lock or want it. The others only delete a key.
	contenders int
}

// ticket is one use of a gate.
type ticket struct {
	gates       *gates
	gate        *gate
	name        string
	isContender bool
	isInside    bool
}

// draw returns a ticket, which the caller must discard, and whether a contender is ahead of it.
func (g *gates) draw(name string, isContender bool) (t *ticket, isContended bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.byName == nil {
		g.byName = map[string]*gate{}
	}
	if g.byName[name] == nil {
		g.byName[name] = &gate{turn: make(chan struct{}, 1)}
	}

	t = &ticket{gates: g, gate: g.byName[name], name: name, isContender: isContender}
	isContended = t.gate.contenders > 0
	t.gate.tickets++
	if isContender {
		t.gate.contenders++
	}
	return t, isContended
}

// enter waits for the ticket's turn.
func (t *ticket) enter(ctx context.Context, session *store.Session) error {
	select {
	case t.gate.turn <- struct{}{}:
		t.isInside = true
		return session.Check()
	case <-session.Context().Done():
		return context.Cause(session.Context())
	case <-ctx.Done():
		return store.ContextError(ctx)
	}
}

// giveUp keeps the gate only for the deletion of the key, so TryLock waits for this ticket rather than fails.
func (t *ticket) giveUp() {
	t.gates.mu.Lock()
	defer t.gates.mu.Unlock()
	if t.isContender {
		t.isContender = false
		t.gate.contenders--
	}
}

func (t *ticket) discard() {
	t.giveUp()
	if t.isInside {
		<-t.gate.turn
	}

	t.gates.mu.Lock()
	defer t.gates.mu.Unlock()
	t.gate.tickets--
	if t.gate.tickets == 0 {
		delete(t.gates.byName, t.name)
	}
}

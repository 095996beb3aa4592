package folkmoot

import (
	"context"
	"errors"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	// stableAfter is the length of a leadership or membership after which the backoff starts anew.
	stableAfter = 30 * time.Second
	// outageExplainsFor is the time for which an outage explains a failure. The work may try again before it gives up.
	outageExplainsFor = time.Minute
)

// Lead runs work as the leader of the election with this name, resigns, and returns the work's error. It campaigns
// through outages of any length, until ctx ends.
//
// A loss cancels the work's context with the cause [ErrNotLeader] or [ErrSessionLost]. Once the work has ended, Lead
// campaigns again, so work can run again although it had finished. The same holds if the work fails during an outage of
// the store, so it may return the error of each call. Any other error is logged, and ends the call.
//
// Work that hangs keeps the leadership, unless you pass [WithCheck].
func (c *Client) Lead(
	ctx context.Context, name string, work func(context.Context, *Leadership) error, options ...LockOption,
) error {
	q, err := newQueue(ctx, c, name, kindElection, options)
	if err != nil {
		return err
	}
	if work == nil {
		return nilWork(name)
	}
	if c.store.IsPassive() {
		waiting, cancel := q.limitWaitFor(ctx, "election not won")
		defer cancel()
		return c.standBy(waiting, name)
	}
	announceElection(c.store, name)

	var backoff store.Backoff
	for {
		leader, err := c.campaign(untraced(ctx), q)
		if err != nil {
			c.logEnd(ctx, name, err)
			return err
		}

		won := time.Now()
		failure, loss := newLeadership(leader).run(ctx, work)
		err = outcome(failure, loss)
		if err == nil || ctx.Err() != nil || !c.shouldCampaignAgain(name, won, err, loss) {
			return err
		}

		if time.Since(won) >= stableAfter {
			backoff.Reset()
		}
		if err := c.pause(ctx, backoff.Next()); err != nil {
			return err
		}
	}
}

// campaign waits for the leadership. A leader that has failed its health check first waits for that to pass.
func (c *Client) campaign(ctx context.Context, q *queue) (*waiter, error) {
	if q.health != nil && q.health.hasFailed {
		recovering, cancel := q.limitWaitFor(ctx, "health check not passed")
		defer cancel()
		if err := q.health.awaitRecovery(recovering); err != nil {
			return nil, err
		}
		c.store.Logger().Info("health check passes, campaigning again", "name", q.name)
	}
	return c.acquire(ctx, q)
}

// shouldCampaignAgain decides about a run that has ended with err, and logs that (E-8). It follows the resignation,
// whose request can reveal an outage for which the work gave up too early.
func (c *Client) shouldCampaignAgain(name string, won time.Time, err, loss error) bool {
	logger := c.store.Logger().With("name", name, "error", err)
	switch {
	case c.store.Context().Err() != nil || errors.Is(loss, store.Closed):
		return false
	case errors.Is(loss, store.SessionLost):
		// The session has logged the loss.
	case store.IsLoss(loss):
		logger.Warn("leadership lost, campaigning again")
	case isExplainedByOutage(err, won):
		logger.Warn("work of the leader failed during an outage, campaigning again")
	default:
		logger.Error("work of the leader failed, so it has resigned")
		return false
	}
	return true
}

// isExplainedByOutage reports whether an outage can explain the failure of work that has just ended (E-8, J-4).
func isExplainedByOutage(failure error, started time.Time) bool {
	since := time.Now().Add(-min(time.Since(started), outageExplainsFor))
	return store.OutageSince(since) || store.IsRefusal(failure)
}

// Election is a named election within a [Session]. Unlike [Client.Lead], it never campaigns again by itself.
type Election struct {
	session *Session
	name    string
}

// Election returns the election with this name, which must not be empty or end with a slash. It sends no request.
func (s *Session) Election(name string) *Election {
	return &Election{session: s, name: name}
}

// Campaign waits until the store has confirmed the leadership, and publishes value, or instance:pid if that is empty. ctx
// limits only the wait. The caller must call [Leadership.Resign], also after a loss.
//
// Its errors are those of [Mutex.Lock], with [ErrNotLeader] for a deleted key.
func (e *Election) Campaign(ctx context.Context, value string) (*Leadership, error) {
	if e == nil {
		return nil, errNoElection
	}
	q, err := e.session.queue(ctx, e.name, kindElection, WithOwner(value))
	if err != nil {
		return nil, err
	}
	announceElection(q.session.Store(), e.name)

	ctx, cancel := q.limitWait(ctx)
	defer cancel()
	leader, err := q.acquire(ctx)
	if err != nil {
		return nil, err
	}
	return newLeadership(leader), nil
}

// Run campaigns, runs work, resigns, and returns the work's error. A loss cancels the work's context with the cause
// [ErrNotLeader] or [ErrSessionLost], and the call returns that error once the work has ended.
func (e *Election) Run(ctx context.Context, value string, work func(context.Context, *Leadership) error) error {
	if e == nil {
		return errNoElection
	}
	if work == nil {
		return nilWork(e.name)
	}
	leadership, err := e.Campaign(ctx, value)
	if err != nil {
		return err
	}
	return outcome(leadership.run(ctx, work))
}

// Leadership is a won election. It is safe for concurrent use.
type Leadership struct {
	*Fence
	leader *waiter
	// proclaimed holds the revision of the value, unless a call of Proclaim has taken it.
	proclaimed chan int64
}

func newLeadership(leader *waiter) *Leadership {
	meterLeadership(leader)
	l := &Leadership{Fence: leader.Fence, leader: leader, proclaimed: make(chan int64, 1)}
	l.proclaimed <- leader.created
	return l
}

func (l *Leadership) run(ctx context.Context, work func(context.Context, *Leadership) error) (failure, loss error) {
	if health := l.leader.queue.health; health != nil {
		workEnded := health.monitor(ctx, l.leader)
		defer workEnded()
	}
	return l.leader.run(ctx, func(ctx context.Context) error {
		err := work(ctx, l)
		if err != nil && ctx.Err() == nil {
			// Without the reason, the resignation would look like an orderly end. It also reports a loss.
			_ = recordLeader(ctx, l.leader, workFailed)
		}
		return err
	})
}

// Proclaim replaces the published value. It fails with [ErrNotLeader] once the leader's key is gone.
func (l *Leadership) Proclaim(ctx context.Context, value string) error {
	if l == nil || l.leader == nil {
		return errNoFence
	}
	if ctx == nil {
		return store.ErrNoContext
	}
	if err := l.Check(); err != nil {
		return err
	}

	select {
	case <-ctx.Done():
		return store.ContextError(ctx)
	case revision := <-l.proclaimed:
		revision, err := l.leader.setValue(ctx, value, revision, change.commitInTime)
		l.proclaimed <- revision
		return err
	}
}

// WaitSuspended returns nil when the session has lost contact with the store. The leadership is then still valid but may
// soon be lost, so work that is slow to stop can prepare for that. It fails when ctx or the leadership ends.
func (l *Leadership) WaitSuspended(ctx context.Context) error {
	if l == nil || l.leader == nil {
		return errNoFence
	}
	if ctx == nil {
		return store.ErrNoContext
	}
	for {
		state, changed := l.session.State()
		if err := l.Check(); err != nil || state == SessionSuspended {
			return err
		}
		select {
		case <-changed:
		case <-l.valid.Done():
		case <-ctx.Done():
			return store.ContextError(ctx)
		}
	}
}

// Resign ends the leadership as [Guard.Unlock] ends a lock, and reports whether the caller was still the leader.
func (l *Leadership) Resign(ctx context.Context) (wasLeader bool, err error) {
	if l == nil || l.leader == nil {
		return false, nil
	}
	return l.leader.release(ctx)
}

package folkmoot

import (
	"context"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/healthcheck"
	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	// stopGrace is how long the successor of an unhealthy leader waits for that leader's work to end.
	stopGrace   = 10 * time.Second
	checkFailed = "health check failed"
)

// WithCheck gives [Client.Lead] a health check, which runs every 5 s during the leadership. A check that panics or takes
// more than 3 s fails.
//
// After three failures in a row, the work's context ends with the cause [ErrSessionLost]. The next candidate takes over
// when the work has returned, or after 10 s at the latest. This process campaigns again once the work has returned and
// the check has passed twice in a row, so the check must be able to pass while no work runs.
//
// The reason is stored for operators, with known secrets masked. It is cut to one line of 120 bytes.
func WithCheck(check func(ctx context.Context) (healthy bool, reason string)) LockOption {
	return leaderCheck(check)
}

type leaderCheck func(context.Context) (bool, string)

func (c leaderCheck) applyToLock(options *lockOptions) {
	options.health = &leaderHealth{check: c}
}

// leaderHealth runs the health check of one call of Lead (E-9).
type leaderHealth struct {
	check  leaderCheck
	runner healthcheck.Runner[bool]
	// hasFailed is set from a confirmed failure until the recovery.
	hasFailed bool
}

// monitor gives up the leadership if the check fails. Call workEnded after the release.
func (h *leaderHealth) monitor(ctx context.Context, leader *waiter) (workEnded func()) {
	// The checks outlast ctx, because work that hangs ignores it.
	leading, cancel := store.Join(context.WithoutCancel(untraced(ctx)), leader.valid)
	connection := leader.session.Store()
	working, endWork := context.WithCancel(connection.Context())

	done := make(chan struct{})
	go func() {
		defer close(done)
		failure, err := h.awaitFailure(leading)
		if err != nil || !giveUp(leading, leader, failure) {
			return
		}

		isStillWorking := store.Sleep(working, stopGrace) == nil
		connection.Abandon(leader.session.Lease())
		if isStillWorking {
			connection.Logger().Error("work of a former leader still runs, restart the process", "name", leader.queue.name)
		}
	}()
	return func() {
		cancel()
		endWork()
		<-done
	}
}

// giveUp records the failure and ends the leader's session. It reports whether that was still open.
func giveUp(ctx context.Context, leader *waiter, failure string) bool {
	leader.session.Store().Logger().Warn("leader resigns until its health check passes", "name", leader.queue.name, "reason", failure)

	recording, cancel := context.WithTimeout(ctx, leader.session.TTL())
	defer cancel()
	// An unhealthy leader must resign even if it cannot say why.
	_ = recordLeader(recording, leader, failure)
	return leader.session.GiveUp("leadership was given up: " + failure)
}

// awaitFailure returns the text for the election's record, once enough checks in a row have failed.
func (h *leaderHealth) awaitFailure(ctx context.Context) (string, error) {
	if err := store.Sleep(ctx, healthcheck.Interval); err != nil {
		return "", err
	}
	reason, err := h.awaitStreak(ctx, false, healthcheck.FailuresMin)
	if err != nil {
		return "", err
	}

	h.hasFailed = true
	if reason == "" {
		return checkFailed, nil
	}
	return checkFailed + ": " + reason, nil
}

func (h *leaderHealth) awaitRecovery(ctx context.Context) error {
	_, err := h.awaitStreak(ctx, true, healthcheck.PassesMin)
	h.hasFailed = err != nil
	return err
}

// awaitStreak runs the check until it has had the wanted result length times in a row, and returns the last reason.
func (h *leaderHealth) awaitStreak(ctx context.Context, wanted bool, length int) (string, error) {
	streak := 0
	for {
		isHealthy, reason := h.runner.Run(ctx, h.check, false)
		if isHealthy == wanted {
			streak++
		} else {
			streak = 0
		}
		if streak == length {
			return healthcheck.OneLine(reason), store.ContextError(ctx)
		}

		if err := store.Sleep(ctx, healthcheck.Interval); err != nil {
			return "", err
		}
	}
}

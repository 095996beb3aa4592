package config

import (
	"cmp"
	"context"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const slowCallbackInterval = 30 * time.Second

// checkPeriod is the part of a delivery that only a reader with a change callback uses (CF-23).
type checkPeriod[T any] struct {
	isChecking bool
	// needsCall is set until the callback receives the delivered configuration.
	needsCall bool
	// failing is set after a failed call for which there was no other configuration, until a call succeeds.
	failing *failure

	// applied is the configuration of the last call. The channels are nil unless that call still runs.
	applied  *parsed[T]
	calledAt time.Time
	outcome  chan error
	overdue  <-chan time.Time

	// isRoutineStart is set while the program has its first configuration, if that has passed a health check period
	// before.
	isRoutineStart bool
	// earlier has the remaining choices of the start.
	earlier []earlier
	// hasTriedPrevious is set once the start has come to its last choice, the previous stable release.
	hasTriedPrevious bool
}

// startCallback passes the delivered configuration to the callback, once the previous call has returned.
func (d *delivery[T]) startCallback() {
	if !d.needsCall || d.outcome != nil {
		return
	}
	old := cmp.Or(d.applied, &parsed[T]{})
	next := d.delivered.parsed
	outcome := make(chan error, 1)

	d.needsCall = false
	d.applied = next
	d.calledAt = time.Now()
	d.outcome = outcome
	d.overdue = time.Tick(slowCallbackInterval)

	d.tasks.start(func(ctx context.Context) {
		outcome <- withoutPanic(func() error { return d.apply(ctx, old.value, next.value) })
	})
}

func (d *delivery[T]) endCallback(ctx context.Context, err error) {
	d.outcome = nil
	d.overdue = nil

	switch {
	case ctx.Err() != nil:
	case d.needsCall:
		// A rollback has replaced the configuration of this call.
	case err == nil:
		d.accept()
	default:
		reason := &applicationError{step: "configuration rejected by the change callback", cause: err}
		d.fail(ctx, d.fault(d.delivered.content, store.Rejected, d.name, reason))
	}
}

// fail handles a failed health check period, and delivers a replacement if there is one.
func (d *delivery[T]) fail(ctx context.Context, cause error) {
	d.announceRejection(d.delivered.revision, cause)
	wasTarget := d.isTargetDelivered()
	replacement := d.replacement(ctx)
	if ctx.Err() != nil {
		return
	}

	if replacement == nil {
		d.isChecking = false
		d.failing = &failure{reason: cause}
		return
	}
	if wasTarget {
		d.rejection = &failure{reason: cause, blamesRelease: d.failing == nil}
	}
	d.deliver(replacement)
}

// replacement returns the configuration to try after a failed health check period, or nil. It is the accepted one. A
// program that has never worked gets the next choice of its start.
func (d *delivery[T]) replacement(ctx context.Context) *candidate[T] {
	if d.accepted.hasValuesOf(d.delivered) {
		return nil
	}
	if d.accepted != nil {
		return d.accepted
	}

	var next *candidate[T]
	next, d.earlier = d.nextEarlier(ctx, d.earlier)
	// The program has never worked, so it has nothing to lose, and needs no slot.
	if target := d.usableTarget(); next == nil && target != nil && !d.isTargetDelivered() {
		d.rejected = nil
		next = target
	}
	if next == nil && d.newest != nil && !d.hasTriedPrevious {
		d.hasTriedPrevious = true
		if previous := d.previous(ctx, d.newest); !previous.hasValuesOf(d.delivered) {
			next = previous
		}
	}
	if next != nil {
		d.warn("start failed, trying " + next.origin)
	}
	return next
}

func (d *delivery[T]) retry() {
	if d.rejection != nil {
		d.rejection = nil
		d.isRetrying = true
	}
	if d.invalid == nil && !d.isTooLarge {
		d.rejected = nil
	}
	if d.failing != nil && !d.isChecking && d.isTargetDelivered() {
		d.deliver(d.target)
	}
}

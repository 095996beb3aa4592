package config

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const slowCallbackInterval = 30 * time.Second

// trial is the part of a delivery that only a reader with a change callback uses (CF-23).
type trial[T any] struct {
	isOnTrial bool
	// needsCall is set until the callback receives the delivered configuration.
	needsCall bool
	// failing is set after a failed call for which there was no other configuration, until a call succeeds.
	failing *failure

	// applied is the configuration of the last call. The channels are nil unless that call still runs.
	applied  *parsed[T]
	calledAt time.Time
	outcome  chan error
	overdue  <-chan time.Time

	// isRoutineStart is set while the program has its first configuration, if that has passed a trial before.
	isRoutineStart bool
	// hasInheritedStop is set if an earlier process has rejected the newest release, and has worked without it.
	hasInheritedStop bool
	mayFallBack      bool
	spare            *candidate[T]
}

// startCallback passes the delivered configuration to the callback, once the previous call has returned.
func (d *delivery[T]) startCallback() {
	if !d.needsCall || d.outcome != nil {
		return
	}
	old := cmp.Or(d.applied, &parsed[T]{})
	next := d.delivered.parsed
	lastGood := cmp.Or(d.accepted, d.delivered)
	outcome := make(chan error, 1)

	d.needsCall = false
	d.applied = next
	d.calledAt = time.Now()
	d.outcome = outcome
	d.overdue = time.Tick(slowCallbackInterval)

	d.tasks.start(func(ctx context.Context) {
		err := withoutPanic(func() error { return d.apply(ctx, old.value, next.value) })
		if err != nil {
			err = errors.New(d.censor.reason(err, old.tree, next.tree, lastGood.tree))
		}
		outcome <- err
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
		reason := "configuration rejected by the change callback: " + err.Error()
		d.fail(ctx, d.delivered.fault(store.Rejected, d.name, reason))
	}
}

// fail handles a failed trial, and delivers a replacement if there is one.
func (d *delivery[T]) fail(ctx context.Context, cause error) {
	d.announceRejection(d.delivered.revision, cause)
	wasTarget := d.isTargetDelivered()
	replacement := d.replacement(ctx)
	if ctx.Err() != nil {
		return
	}

	if replacement == nil {
		// The earlier values fail too, so the next process has no reason to prefer them.
		d.remember(nil)
		d.isOnTrial = false
		d.failing = &failure{reason: messageOf(cause)}
		return
	}
	if wasTarget {
		d.setRejection(&failure{reason: messageOf(cause), blamesRelease: d.failing == nil})
	}
	d.deliver(replacement)
}

// replacement returns the configuration to try after a failed trial, or nil. It is the accepted one. A program that
// has never worked gets a newer target, or else the cached configuration, or else that of another reader.
func (d *delivery[T]) replacement(ctx context.Context) *candidate[T] {
	if d.accepted.hasValuesOf(d.delivered) {
		return nil
	}
	if d.accepted != nil {
		return d.accepted
	}

	// This rejection is from an earlier process. A newer program may need just that release, as its one further try.
	if d.mayFallBack && d.rejection != nil {
		d.setRejection(nil)
		d.mayFallBack = d.isTargetDelivered()
	}
	// The program has never worked, so a newer release needs no turn.
	if target := d.usableTarget(); target != nil && !d.isTargetDelivered() {
		d.rejected = nil
		return target
	}
	if !d.mayFallBack {
		return nil
	}

	d.mayFallBack = false
	if lastGood := d.loadCached(ctx); lastGood != nil && !lastGood.hasValuesOf(d.delivered) {
		d.warn("newest release rejected, starting with the cached configuration")
		return lastGood
	}
	// Also if the cache has the failed values: a sibling that shares it may have accepted them.
	return d.loadFallback(ctx, d.delivered.layers, d.spare)
}

func (d *delivery[T]) retry() {
	if d.rejection != nil {
		d.setRejection(nil)
	}
	if d.invalid == nil && !d.isTooLarge {
		d.rejected = nil
	}
	if d.failing != nil && !d.isOnTrial && d.isTargetDelivered() {
		d.deliver(d.target)
	}
}

// inherit replaces the program's rejection of the target by that of an earlier process, or by none.
func (d *delivery[T]) inherit(earlier *rejectedRelease) {
	d.rejection = nil
	d.hasInheritedStop = earlier != nil && earlier.StopsRelease
	if earlier != nil {
		d.rejection = &failure{reason: *earlier.Reason, blamesRelease: true}
	}
}

// hasWorked reports whether the program has worked. Otherwise its failure is no evidence against a release.
func (d *delivery[T]) hasWorked() bool { return d.accepted != nil || d.hasInheritedStop }

// setRejection also records the change in the cache, for the next process.
func (d *delivery[T]) setRejection(rejection *failure) {
	d.rejection = rejection
	d.hasInheritedStop = false
	d.remember(d.rejectedRelease())
}

// rejectedRelease returns the rejection as the cache stores it; nil unless the newest release is blamed.
func (d *delivery[T]) rejectedRelease() *rejectedRelease {
	if d.rejection == nil || !d.rejection.blamesRelease {
		return nil
	}
	return &rejectedRelease{d.newest.version, &d.rejection.reason, d.hasWorked()}
}

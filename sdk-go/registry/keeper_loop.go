package registry

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

const (
	// reasonInterval is the shortest time between two writes that change only the reason.
	reasonInterval    = time.Minute
	noteRetryInterval = 5 * time.Second
	// callsInterval is the shortest time between two writes for new callees, so that a gateway's start causes only a few.
	callsInterval = time.Second
)

// upkeep is the state of the loop that keeps a record up to date.
type upkeep struct {
	// The earliest times for a write that changes only the reason, and for the next checks of the siblings.
	reasonDue    time.Time
	processesDue time.Time
	leasesDue    time.Time
	// callsDue is the earliest time for a write of new callees. callsChanged is nil while there may be some.
	callsDue     time.Time
	callsChanged <-chan struct{}
	// leaseCheck is nil unless a check is running.
	leaseCheck <-chan leaseStates

	// noted is the drain that the note should have, or "".
	noted Health
	// noteDue is the time to write, renew or delete the note. It is zero if there is nothing to do.
	noteDue time.Time
	noteLog store.RetryLog
}

// keep writes each new health, repairs each edit and removes dead siblings, until it meets an error.
func (k *keeper) keep(ctx context.Context) error {
	view, err := k.store.OpenView(ctx, store.Key(k.writer.key()), nil)
	if err != nil {
		return err
	}
	defer view.Close()

	for {
		if err := k.awaitChange(ctx, view); err != nil {
			return err
		}
		if err := k.afterWrite(ctx, k.writer.write(ctx, Fail)); err != nil {
			return err
		}
	}
}

// awaitChange returns nil when the record may need a write. Meanwhile, it maintains the drain note.
func (k *keeper) awaitChange(ctx context.Context, view *store.View) error {
	w := k.writer
	for {
		_, hasEvent, err := view.Poll()
		if err := cmp.Or(ctx.Err(), k.tenure.session.Check(), err); err != nil {
			return err
		}
		if hasEvent {
			continue
		}
		if view.Revision() > w.revision {
			w.observe(view.Get(w.key()), view.Revision())
			return nil
		}

		state, changed := k.state()
		if state.wanted.health != w.own.health {
			k.applyWanted()
			k.reasonDue = time.Time{}
			return nil
		}

		select {
		case <-timerIf(state.wanted.reason != w.own.reason, k.reasonDue):
			k.applyWanted()
			k.reasonDue = time.Now().Add(reasonInterval)
			return nil
		case <-k.callsChanged:
			k.callsChanged = nil
		case <-timerIf(k.callsChanged == nil, k.callsDue):
			if k.applyCalls() {
				k.callsDue = time.Now().Add(callsInterval)
				return nil
			}
		case <-timerIf(w.hasSiblings(), k.processesDue):
			k.processesDue = time.Now().Add(processCheckInterval)
			if w.findExited(w.monitored()) {
				return nil
			}
		case <-timerIf(w.hasSiblings() && k.leaseCheck == nil, k.leasesDue):
			k.leasesDue = time.Now().Add(k.ttl / leaseChecksPerTTL)
			k.leaseCheck = w.checkLeases(ctx)
		case states := <-k.leaseCheck:
			k.leaseCheck = nil
			w.noteLeases(states)
			return nil
		case <-timerIf(w.isHolder() && !k.noteDue.IsZero(), k.noteDue):
			k.updateNote(ctx)
		case <-changed:
		case <-view.Ready():
		case <-k.tenure.session.Context().Done():
		case <-ctx.Done():
		}
	}
}

// timerIf returns a channel that fires at due, or never.
func timerIf(isEnabled bool, due time.Time) <-chan time.Time {
	if !isEnabled {
		return nil
	}
	return time.After(time.Until(due))
}

// applyWanted copies the wanted health into the worker's entry.
func (k *keeper) applyWanted() {
	state, _ := k.state()
	k.writer.own.report = state.wanted
	k.writer.sinceMs = state.sinceMs
}

// applyCalls adds the process's new callees to the worker's state, and reports whether there are any.
func (k *keeper) applyCalls() bool {
	names, changed := callees.of(k.store, k.service())
	k.callsChanged = changed

	countBefore := len(k.writer.calls)
	k.writer.calls = union(k.writer.calls, names)
	return len(k.writer.calls) > countBefore
}

// afterWrite handles the result of a write to the record.
func (k *keeper) afterWrite(ctx context.Context, err error) error {
	w := k.writer
	if err != nil {
		// A full store doesn't let the record move away from a dead sibling, but it still renews leases.
		if holder := leaseOf(w.stored); w.hasJoined && store.IsOutage(err) && w.siblings().hasLease(holder) {
			k.renew(ctx, holder, k.ttl)
		}
		return k.tenure.session.OrLost(err)
	}

	k.stopRenewals()
	k.retryLog.Succeeded()
	k.update(func(state *healthState) { state.written = w.own.health })
	if drain := w.last.drain(); drain != k.noted {
		k.noted = drain
		k.noteDue = time.Now()
	}
	return nil
}

// updateNote makes the drain note match the record. A failure is only logged, because the drain itself works without it.
func (k *keeper) updateNote(ctx context.Context) {
	note := k.writer.note()
	isUpdated, err := note.update(ctx, k.noted, k.writer.revision)
	if err == nil && !isUpdated {
		// The view is about to show a newer record.
		k.noteDue = time.Now().Add(writePauseMax)
		return
	}

	switch {
	case err == nil || ctx.Err() != nil:
		k.noteLog.Succeeded()
	case errors.Is(err, store.PermissionDenied):
		k.store.Logger().Warn("a restart may undo a drain or its end, grant permission to read and write this key",
			"key", note.key())
	default:
		k.noteLog.Failed(k.store.Logger(), k.name(), "drain note could not be updated", err)
		k.noteDue = time.Now().Add(noteRetryInterval)
		return
	}

	k.noteDue = time.Time{}
	if k.noted != "" {
		k.noteDue = time.Now().Add(noteRenewalInterval)
	}
}

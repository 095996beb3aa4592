package config

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// batchWait follows the reports of a namespace while a reader waits for its slot (CF-22).
type batchWait struct {
	*settings
	view  *store.View
	queue *batchQueue
	// delayedUntil ends the random delay. A later release does not move it, so frequent ones cannot starve the reader.
	delayedUntil time.Time
	isAnnounced  bool
}

// end forgets this wait, so that the next one begins afresh.
func (w *batchWait) end() {
	if w.view != nil {
		w.view.Close()
	}
	*w = batchWait{settings: w.settings}
}

// next waits until the reader must report again, and returns whether it has a slot. The position is 0 for a reader
// that cannot report.
func (w *batchWait) next(ctx context.Context, position int64) bool {
	if position != 0 {
		hasSlot, err := w.follow(ctx, position)
		switch {
		case ctx.Err() != nil:
			return false
		case err == nil:
			return hasSlot
		case !errors.Is(err, store.PermissionDenied):
			w.announce("release waits, because the reports are unreadable", "error", err)
			_ = store.Sleep(ctx, store.RereadPause)
			return false
		}
	}

	if w.delayedUntil.IsZero() && w.restart.delayMax() > 0 {
		delay := rand.N(w.restart.delayMax())
		w.delayedUntil = time.Now().Add(delay)
		w.warn("reader cannot report, so it joins no batch and applies the change after a random delay", "delay", delay)
	}
	if store.Sleep(ctx, time.Until(w.delayedUntil)) != nil {
		return false
	}
	return true
}

// announce logs the first reason for this wait.
func (w *batchWait) announce(reason string, attributes ...any) {
	if !w.isAnnounced {
		w.isAnnounced = true
		w.warn(reason, attributes...)
	}
}

func (w *batchWait) open(ctx context.Context) error {
	keys, selection := reportKeys(w.namespaces[ownIndex(w.namespaces)])
	view, err := w.store.OpenView(ctx, keys, selection)
	if err != nil {
		return err
	}
	w.view = view
	w.queue = newBatchQueue()
	for _, kv := range view.Values() {
		w.queue.put(kv)
	}
	return nil
}

func (w *batchWait) follow(ctx context.Context, position int64) (bool, error) {
	if w.view == nil {
		if err := w.open(ctx); err != nil {
			return false, err
		}
	}

	for ctx.Err() == nil {
		now := time.Now()
		if hasOwnReport := w.view.Revision() >= position; hasOwnReport && !w.view.IsStale() {
			if w.queue.hasSlot(position, w.restart.Percent, now) {
				return true, nil
			}
			w.announce("new release waits for this reader's batch")
		}

		event, exists, err := w.view.Poll()
		switch {
		case err != nil:
			return false, err
		case !exists:
			select {
			case <-w.view.Ready():
			case <-time.After(time.Until(w.queue.nextDeadline(now))):
			case <-ctx.Done():
			}
		case event.Kind == store.Reset:
			// Positions from before a restore mean nothing after it.
			w.end()
			return false, nil
		}
		for _, kv := range event.Put {
			w.queue.put(kv)
		}
		for _, kv := range event.Gone {
			w.queue.remove(string(kv.Key))
		}
	}
	return false, store.ContextError(ctx)
}

// claimSlot reports whether a new process may start with the newest release.
//
// A new process cannot wait in the queue, because its program is not running yet. It first reports a claim, and then
// reads the other reports, so it finds the claims of all processes before it. If that fails, it has no slot.
func (r *reporter) claimSlot(ctx context.Context, newest *received) bool {
	ctx, cancel := context.WithTimeout(ctx, r.initialTimeout)
	defer cancel()

	checking := progress{revisions: newest.revisions, version: newest.version, phase: phaseChecking, check: checkClaim}
	r.progress.set(checking)
	position, err := r.write(ctx, checking)
	if err != nil {
		return false
	}
	if position == 0 {
		return true
	}
	reports, _, err := readReports(ctx, r.store, r.namespaces[ownIndex(r.namespaces)])
	if err != nil {
		return false
	}

	hasFailed, err := r.hasUnseenFailure(ctx, newest.statuses)
	return err == nil && !hasFailed && grantsClaim(reports, position, r.restart.Percent)
}

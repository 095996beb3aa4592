package config

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// replayTimeMax is the longest delay of a start by the search for a proof among the readers that have ended.
const replayTimeMax = 2 * time.Second

// turnWait follows the reports of a namespace while a reader waits for its turn (CF-22).
type turnWait struct {
	*settings
	view  *store.View
	queue *turnQueue
	// delayedUntil ends the random delay. A later release does not move it, so frequent ones cannot starve the reader.
	delayedUntil time.Time
	isAnnounced  bool
}

// end forgets this wait, so that the next one begins afresh.
func (w *turnWait) end() {
	if w.view != nil {
		w.view.Close()
	}
	*w = turnWait{settings: w.settings}
}

// next waits until the reader must report again, and returns the standing to report. The position is 0 for a reader
// that cannot report. If ctx ends, the reported standing remains.
func (w *turnWait) next(ctx context.Context, version string, position int64, reported standing) standing {
	if position != 0 {
		next, err := w.follow(ctx, version, position, reported)
		switch {
		case ctx.Err() != nil:
			return reported
		case err == nil:
			return next
		case !errors.Is(err, store.PermissionDenied):
			w.announce("release waits, because the reports are unreadable", "error", err)
			_ = store.Sleep(ctx, store.RereadPause)
			return reported
		}
	}

	if w.delayedUntil.IsZero() && w.turns.delayMax() > 0 {
		delay := rand.N(w.turns.delayMax())
		w.delayedUntil = time.Now().Add(delay)
		w.warn("reader cannot report, so it takes no turn and applies the change after a random delay", "delay", delay)
	}
	if store.Sleep(ctx, time.Until(w.delayedUntil)) != nil {
		return reported
	}
	return standing{state: turnGranted}
}

// announce logs the first reason for this wait.
func (w *turnWait) announce(reason string, attributes ...any) {
	if !w.isAnnounced {
		w.isAnnounced = true
		w.warn(reason, attributes...)
	}
}

func (w *turnWait) open(ctx context.Context) error {
	keys, selection := reportKeys(w.namespaces[ownIndex(w.namespaces)])
	view, err := w.store.OpenView(ctx, keys, selection)
	if err != nil {
		return err
	}
	w.view = view
	w.queue = newTurnQueue()
	for _, kv := range view.Values() {
		w.queue.put(kv)
	}
	return nil
}

func (w *turnWait) follow(ctx context.Context, version string, position int64, reported standing) (standing, error) {
	if w.view == nil {
		if err := w.open(ctx); err != nil {
			return reported, err
		}
	}
	isRevoked := func(r *report) bool {
		isRevoked, _ := isWriterRevoked(ctx, w.store, r) // In doubt, the rejection counts.
		return isRevoked
	}

	for ctx.Err() == nil {
		w.queue.judgeObjections(version, isRevoked)
		now := time.Now()
		if hasOwnReport := w.view.Revision() >= position; hasOwnReport && !w.view.IsStale() {
			switch next := w.queue.standing(version, position, w.turns.Percent, now); {
			case next.state == turnGranted && reported.state == turnStopped:
				// A stopped reader has left the queue, so it must report as waiting before it gets a turn.
				return standing{}, nil
			case next != reported:
				return next, nil
			case next.state == turnWaiting:
				w.announce("new release waits for this reader's turn")
			}
		}

		event, exists, err := w.view.Poll()
		switch {
		case err != nil:
			return reported, err
		case !exists:
			select {
			case <-w.view.Ready():
			case <-time.After(time.Until(w.queue.nextDeadline(now))):
			case <-ctx.Done():
			}
		case event.Kind == store.Reset:
			// Positions from before a restore mean nothing after it.
			w.end()
			return standing{}, nil
		}
		for _, kv := range event.Put {
			w.queue.put(kv)
		}
		for _, kv := range event.Gone {
			w.queue.remove(string(kv.Key))
		}
	}
	return reported, store.ContextError(ctx)
}

// claimTurn decides whether the start of a new process is its turn for the newest release.
//
// A new process cannot wait in the queue, because its program is not running yet. It first reports a trial, and then
// reads the other reports, so it finds the claims of all processes before it. If that fails, it has no turn.
func (r *reporter) claimTurn(ctx context.Context, newest *received) claim {
	ctx, cancel := context.WithTimeout(ctx, r.initialTimeout)
	defer cancel()

	onTrial := progress{revisions: newest.revisions, version: newest.version, phase: phaseTrial, trial: trialClaim}
	r.progress.set(onTrial)
	position, err := r.write(ctx, onTrial)
	if err != nil {
		return claim{}
	}
	if position == 0 {
		return claim{state: turnGranted}
	}
	reports, err := readReports(ctx, r.store, r.namespaces[ownIndex(r.namespaces)])
	if err != nil {
		return claim{}
	}

	oldestTrial := position
	for _, other := range reports {
		if other.Phase == phaseTrial {
			oldestTrial = min(oldestTrial, other.writtenAt)
		}
	}
	// A worker that ends just after each trial takes its proof with it. Its successors would keep the turn for ever.
	result := judgeClaim(reports, position, newest.version, r.turns.Percent)
	if oldestTrial < position && !result.isProven && result.state != turnStopped {
		result.isProven = r.hasEndedWithProof(ctx, oldestTrial, position, newest.version)
	}
	return result
}

// hasEndedWithProof reports whether a reader whose last report proves the version has ended between two revisions. If
// the history is compacted or slow, the release only takes one more trial.
func (r *reporter) hasEndedWithProof(ctx context.Context, from, until int64, version string) bool {
	ctx, cancel := context.WithTimeout(ctx, replayTimeMax)
	defer cancel()

	keys, _ := reportKeys(r.namespaces[ownIndex(r.namespaces)])
	replay, err := r.store.Watch(ctx, keys, store.WatchOptions{From: from, PrevKV: true})
	if err != nil {
		return false
	}
	defer replay.Close()

	for {
		batch, err := replay.Next(ctx)
		if err != nil || batch.Revision >= until {
			return false
		}
		for _, event := range batch.Events {
			last := parseReport(event.PrevKv)
			if event.Type != mvccpb.Event_DELETE || last == nil || !last.proves(version) {
				continue
			}
			if isRevoked, err := isWriterRevoked(ctx, r.store, last); err == nil && !isRevoked {
				return true
			}
		}
	}
}

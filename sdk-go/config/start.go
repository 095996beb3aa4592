package config

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// fallbackTimeMax is the time for finding and reading the release of another reader.
const fallbackTimeMax = 10 * time.Second

// beginning is the state with which a reader starts.
type beginning[T any] struct {
	first *candidate[T]
	// newest is nil if the store has not responded.
	newest *received
	// isProven is set if the first configuration is the newest one, and has passed a trial before.
	isProven bool
	// rejected is an earlier process's own rejection of the newest release.
	rejected *rejectedRelease
	// spare is the release that other readers ran at the start. They may all have ended when the first trial fails.
	spare *candidate[T]
}

// start connects to the store, and finds the first configuration (CF-4, CF-6, CF-22).
func (l *loader[T]) start(ctx context.Context, feed *feed, reporter *reporter) (beginning[T], error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(l.tasks.ctx, func() { cancel(context.Cause(l.tasks.ctx)) })()

	var chosen beginning[T]
	newest, err := l.firstRead(ctx, feed)
	if err == nil {
		chosen, err = l.chooseFirst(ctx, newest, reporter)
	}
	if err != nil && ctx.Err() == nil {
		chosen.first = l.substitute(ctx, err, newest)
	}
	chosen.newest = newest

	switch {
	case ctx.Err() != nil:
		return chosen, store.ContextError(ctx)
	case chosen.first == nil:
		return chosen, l.withCacheFault(err)
	}
	return chosen, nil
}

// withCacheFault adds to the error of a start why the cache was no substitute.
func (s *settings) withCacheFault(err error) error {
	coded, isCoded := errors.AsType[*store.Error](err)
	if s.cache == nil || !isCoded {
		return err
	}

	explained := *coded
	if _, fault := s.cache.loadAll(); fault != nil {
		explained.Message += "; " + fault.Error()
	}
	return &explained
}

// firstRead waits for the store during the whole initial timeout, which may exceed that of a request.
func (l *loader[T]) firstRead(ctx context.Context, feed *feed) (*received, error) {
	ctx, cancel := context.WithTimeout(ctx, l.initialTimeout)
	defer cancel()

	var backoff store.Backoff
	for {
		err := feed.connect(ctx)
		if err == nil {
			return feed.read(), nil
		}
		if !store.IsOutage(err) {
			return nil, err
		}
		if backoff.Wait(ctx) != nil {
			return nil, store.Errorf(store.Unavailable, "no response from the store: %s initial_timeout=%s endpoints=%q",
				messageOf(err), l.initialTimeout, strings.Join(l.store.Endpoints(), ","))
		}
	}
}

// chooseFirst returns the newest configuration, or the last good one if the newest was rejected or needs a later turn.
func (l *loader[T]) chooseFirst(ctx context.Context, newest *received, reporter *reporter) (beginning[T], error) {
	entry := l.readCache()
	hasOlderCache := entry != nil && !entry.layers.equal(newest.layers)
	rejected := l.remembered(newest.version)
	wasStopped := l.turns != nil && hasOlderCache && entry.rejects(newest.version)
	if rejected != nil || wasStopped {
		if lastGood := l.loadCached(ctx); lastGood != nil {
			l.warn("newest release was rejected before, starting with the cached configuration; " +
				"delete the cache to try it again")
			return beginning[T]{first: lastGood, rejected: rejected}, nil
		}
	}

	live, err := l.load(ctx, newest.content, Live, nil)
	hasPassedHere := entry != nil && !hasOlderCache && entry.hasPassedTrial
	if err != nil || hasPassedHere || l.turns == nil {
		return beginning[T]{first: live, isProven: hasPassedHere}, err
	}

	turn := reporter.claimTurn(ctx, newest)
	if turn.state != turnGranted {
		if lastGood := l.startWithoutTurn(ctx, newest, turn); lastGood != nil {
			return beginning[T]{first: lastGood}, nil
		}
	}

	// A cache shows that this instance has run other values, so the release is new to it.
	chosen := beginning[T]{first: live, isProven: turn.isProven && !hasOlderCache}
	if !hasOlderCache && !turn.isProven && turn.state == turnGranted {
		ctx, cancel := context.WithTimeout(ctx, l.initialTimeout)
		defer cancel()
		// A failed search is repeated, and logged, if the fallback is needed.
		chosen.spare, _ = l.findRunning(ctx, newest.layers, searchStable)
	}
	return chosen, nil
}

// startWithoutTurn returns the configuration with which a new process waits for its turn, or nil.
func (l *loader[T]) startWithoutTurn(ctx context.Context, newest *received, turn claim) *candidate[T] {
	reason := "the newest release waits for this reader's turn"
	if turn.state == turnStopped {
		l.rememberStop(newest.version)
		reason = "another reader has rejected the newest release"
	}

	// A reader without trials may have cached the newest release.
	if lastGood := l.loadCached(ctx); lastGood != nil && !lastGood.layers.equal(newest.layers) {
		l.warn("starting with the cached configuration, because " + reason)
		return lastGood
	}
	// One report must not give older values to all new instances of a service that runs the newest ones.
	if turn.isProven {
		return nil
	}
	running := l.loadRunning(ctx, newest.layers, searchStable)
	if running != nil {
		l.warn("starting with an older release that another reader runs, because "+reason, "releases", running.releases)
	}
	return running
}

// substitute returns another first configuration if the store is unavailable or has no good one, or nil.
func (l *loader[T]) substitute(ctx context.Context, cause error, newest *received) *candidate[T] {
	if code := store.CodeOf(cause); code != store.Unavailable && code != store.InvalidConfig && code != store.Rejected {
		return nil
	}
	if lastGood := l.loadCached(ctx); lastGood != nil {
		l.warn("using the cached configuration", "error", cause)
		return lastGood
	}
	if newest == nil {
		return nil
	}
	return l.loadFallback(ctx, newest.layers, nil)
}

// loadFallback returns the newest other release that a reader runs, or else the spare one, or nil. A rollout comes
// after these, because it may have been aborted.
func (l *loader[T]) loadFallback(ctx context.Context, rejected layers, spare *candidate[T]) *candidate[T] {
	if l.identity == nil {
		return nil
	}
	if spare != nil && spare.layers.equal(rejected) {
		spare = nil
	}

	fallback := cmp.Or(l.loadRunning(ctx, rejected, searchStable), spare)
	if fallback == nil {
		fallback = l.loadRunning(ctx, rejected, searchLastResort)
	}
	if fallback != nil {
		l.warn("newest release rejected, starting with an older release; correct it or roll it back",
			"releases", fallback.releases)
	}
	return fallback
}

// loadRunning is like findRunning, but outlasts a short outage, and logs a failure.
func (l *loader[T]) loadRunning(ctx context.Context, newest layers, scope searchScope) *candidate[T] {
	ctx, cancel := context.WithTimeout(ctx, fallbackTimeMax)
	defer cancel()

	var backoff store.Backoff
	for {
		running, err := l.findRunning(ctx, newest, scope)
		if err == nil {
			return running
		}
		if !store.IsOutage(err) || backoff.Wait(ctx) != nil {
			l.warn("cannot start with the release of another reader", "error", err)
			return nil
		}
	}
}

func (l *loader[T]) findRunning(ctx context.Context, newest layers, scope searchScope) (*candidate[T], error) {
	search := fallbackSearch{settings: l.settings, scope: scope, rejected: newest}
	older, err := search.find(ctx)
	if older == nil {
		return nil, err
	}
	return l.load(ctx, *older, Fallback, nil)
}

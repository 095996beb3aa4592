package config

import (
	"context"
	"errors"
	"strings"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// beginning is the state with which a reader starts.
type beginning[T any] struct {
	first *candidate[T]
	// newest is nil if the store has not responded.
	newest *received
	// isRoutine is set if the first configuration is known to work, and so takes no slot in a batch.
	isRoutine bool
	// earlier has the values to try if it fails. They are read in advance, because the store may be away by then.
	earlier []earlier
}

// start connects to the store, and finds the first configuration (CF-4, CF-6, CF-22).
func (l *loader[T]) start(ctx context.Context, feed *feed, reporter *reporter) (beginning[T], error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(l.tasks.ctx, func() { cancel(context.Cause(l.tasks.ctx)) })()

	var chosen beginning[T]
	var newest *received
	err := l.connect(ctx, feed)
	if entry := l.readCache(); entry != nil {
		feed.remember(ctx, entry)
	}
	if err == nil {
		newest, err = feed.read()
	}
	if err == nil {
		chosen, err = l.chooseFirst(ctx, newest, reporter)
	} else if ctx.Err() == nil {
		chosen = beginning[T]{first: l.withoutStore(ctx, err), isRoutine: true}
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

// connect waits for the store during the whole initial timeout, which may exceed that of a request.
func (l *loader[T]) connect(ctx context.Context, feed *feed) error {
	ctx, cancel := context.WithTimeout(ctx, l.initialTimeout)
	defer cancel()

	var backoff store.Backoff
	for {
		err := feed.connect(ctx)
		if err == nil || !store.IsOutage(err) {
			return err
		}
		if backoff.Wait(ctx) != nil {
			return store.Errorf(store.Unavailable, "no response from the store: %s initial_timeout=%s endpoints=%q",
				messageOf(err), l.initialTimeout, strings.Join(l.store.Endpoints(), ","))
		}
	}
}

// withoutStore returns the cached configuration, unless the store has refused the client.
func (l *loader[T]) withoutStore(ctx context.Context, cause error) *candidate[T] {
	entry := l.readCache()
	code := store.CodeOf(cause)
	if entry == nil || code != store.Unavailable && code != store.InvalidConfig && code != store.ClusterReset {
		return nil
	}
	first, _ := l.nextEarlier(ctx, []earlier{*entry.asEarlier()})
	if first != nil {
		l.warn("using the cached configuration", "error", cause)
	}
	return first
}

// chooseFirst returns the first valid configuration in the order of the rules, or else the error of the newest one.
func (l *loader[T]) chooseFirst(ctx context.Context, newest *received, reporter *reporter) (beginning[T], error) {
	live, invalid := l.load(ctx, newest.content, Live, nil)
	entry := l.readCache()
	facts := startFacts{State: newest.statuses.state(newest.version)}
	facts.HasOtherCache = entry != nil && !entry.layers.equal(newest.layers)
	hasPassedHere := entry != nil && !facts.HasOtherCache && entry.hasPassedCheck
	facts.HasPassed = hasPassedHere || l.identity != nil && newest.statuses.latest().hasPassed(l.identity.ID)

	var cache, stable, running *earlier
	if facts.HasOtherCache {
		cache = entry.asEarlier()
	}
	// A reader without a callback cannot fail later.
	if facts.State == stateFailed || invalid != nil || l.apply != nil {
		stable = l.fallback(ctx, newest, fallback{choice: chooseStable})
	}
	// Equal values get only one try.
	if stable.hasItemsOf(cache) {
		stable = nil
	}

	claimsSlot := l.restart != nil && invalid == nil && facts.State != stateFailed && facts.needsSlot()
	isBatchFull := claimsSlot && !reporter.claimSlot(ctx, newest)
	if doubted := newest.inDoubt(); doubted.namespace != "" && (facts.State == stateFailed || isBatchFull) {
		others := l.readFleet(ctx, doubted)
		facts.IsRunning = others.runsNewest
		if running = l.running(ctx, newest, others, cache); running.hasItemsOf(cache) {
			running, cache = cache, nil
		}
	}

	// The previous release is read only if it's needed, or else each start would read the history.
	available := map[choice]*earlier{chooseRunning: running, chooseStable: stable, chooseCache: cache}
	order := facts.order(isBatchFull)
	var choices []earlier
	for _, next := range order {
		if available[next] != nil {
			choices = append(choices, *available[next])
		}
	}

	var first *candidate[T]
	if order[0] != chooseNewest || invalid != nil {
		first, choices = l.nextEarlier(ctx, choices)
	}
	if first == nil && invalid != nil {
		first = l.previous(ctx, newest)
	}
	if first == nil {
		return beginning[T]{first: live, isRoutine: facts.IsRunning || !facts.needsSlot(), earlier: choices}, invalid
	}
	l.warn("using "+first.origin, "releases", first.releases, "newest", facts.State)
	return beginning[T]{first: first, isRoutine: true, earlier: choices}, nil
}

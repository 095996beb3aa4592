package config

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// stableReadMax is the time for reading the stable release, also through a short outage.
const stableReadMax = 10 * time.Second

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
	first, _ := l.nextEarlier(ctx, []earlier{{entry.content, DiskCache}})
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

	// A reader without a callback cannot fail later.
	var stable *content
	if facts.State == stateFailed || invalid != nil || l.apply != nil {
		stable = l.stable(ctx, newest)
	}
	// Equal values get only one try.
	if stable != nil && entry != nil && entry.layers.equal(stable.layers) {
		stable = nil
	}

	claimsSlot := l.restart != nil && invalid == nil && facts.State != stateFailed && facts.needsSlot()
	order := facts.order(claimsSlot && !reporter.claimSlot(ctx, newest))
	var choices []earlier
	for _, next := range order {
		switch {
		case next == chooseStable && stable != nil:
			choices = append(choices, earlier{*stable, Fallback})
		case next == chooseCache && facts.HasOtherCache:
			choices = append(choices, earlier{entry.content, DiskCache})
		}
	}

	if order[0] != chooseNewest || invalid != nil {
		var first *candidate[T]
		if first, choices = l.nextEarlier(ctx, choices); first != nil {
			l.warn("using "+first.source.describe(), "releases", first.releases, "newest", facts.State)
			return beginning[T]{first: first, isRoutine: true, earlier: choices}, nil
		}
	}
	return beginning[T]{first: live, isRoutine: !facts.needsSlot(), earlier: choices}, invalid
}

// stable is like readStable, but outlasts a short outage, and logs a failure.
func (s *settings) stable(ctx context.Context, newest *received) *content {
	ctx, cancel := context.WithTimeout(ctx, stableReadMax)
	defer cancel()

	var backoff store.Backoff
	for {
		stable, err := s.readStable(ctx, newest)
		if err == nil {
			return stable
		}
		if !store.IsOutage(err) || backoff.Wait(ctx) != nil {
			s.warn("cannot read the stable release", "error", err)
			return nil
		}
	}
}

// readStable reads the stable release of each namespace that has one. It returns nil if that leaves the newest items,
// or none.
func (s *settings) readStable(ctx context.Context, newest *received) (*content, error) {
	stable := &content{layers: maps.Clone(newest.layers), releases: slices.Clone(newest.releases)}
	for _, layer := range newest.statuses {
		if layer.fallback <= 0 {
			continue
		}
		past, err := readHistory(ctx, s.store, layer.namespace)
		if err != nil {
			return nil, err
		}
		items, err := past.readItems(ctx, s.store, layer.fallback)
		if err != nil {
			return nil, err
		}
		if items == nil {
			return nil, store.Errorf(store.FailedPrecondition, "its values were purged or deleted release=%d", layer.fallback)
		}

		stable.layers[layer.namespace] = items
		stable.releases[slices.Index(s.namespaces, layer.namespace)] = layer.fallback
		stable.revision = max(stable.revision, past.records[layer.fallback].revision)
	}

	if stable.layers.equal(newest.layers) || stable.layers.isEmpty() {
		return nil, nil
	}
	return stable, nil
}

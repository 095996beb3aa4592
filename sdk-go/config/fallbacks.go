package config

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/store"
)

// fallbackReadMax is the time for reading an earlier release, also through a short outage.
const fallbackReadMax = 10 * time.Second

// fallback names a release of the namespace that is in doubt. All other namespaces supply their stable one (CF-4).
type fallback struct {
	choice choice
	// running is the number that goes with chooseRunning.
	running int64
}

func (f fallback) describe() string {
	switch f.choice {
	case chooseRunning:
		return "the release in use"
	case choosePrevious:
		return "the previous stable release"
	}
	return "the stable release"
}

// fleet is what the live readers of a namespace run. The zero value means that they differ, or that nothing is known.
type fleet struct {
	// isAbsent is set if there is none that has worked.
	isAbsent bool
	// runsNewest is set if all run the newest release in good health.
	runsNewest bool
	// earlier is the release that all run instead, or 0.
	earlier int64
}

// inDoubt returns the release that is most likely to be wrong: the failed one, or else the last change.
func (r *received) inDoubt() status {
	if index := slices.IndexFunc(r.statuses, func(s status) bool { return s.stops(r.version) }); index >= 0 {
		return r.statuses[index]
	}
	return r.statuses.latest()
}

func (s *settings) readFleet(ctx context.Context, doubted status) fleet {
	ctx, cancel := context.WithTimeout(ctx, fallbackReadMax)
	defer cancel()
	peers, isPartial, err := readReports(ctx, s.store, doubted.namespace)
	if err != nil || isPartial {
		return fleet{}
	}

	peers = slices.DeleteFunc(peers, func(peer *report) bool {
		return peer.Release == 0 || doubted.rollout.selects(doubted.namespace, &peer.identity) != doubted.isSelected
	})
	switch {
	case len(peers) == 0:
		return fleet{isAbsent: true}
	case slices.ContainsFunc(peers, func(peer *report) bool { return peer.Release != peers[0].Release }):
		return fleet{}
	case peers[0].Release != doubted.release:
		return fleet{earlier: peers[0].Release}
	}
	isHealthy := !slices.ContainsFunc(peers, func(peer *report) bool { return !peer.runs(doubted.release) })
	// The release may have killed the readers that can check it.
	isChecked := !doubted.NeedsCheck || slices.ContainsFunc(peers, func(peer *report) bool { return peer.Restart != nil })
	return fleet{runsNewest: isHealthy && isChecked}
}

// running returns the earlier release that the other readers run, or that this instance ran if it's the only one.
func (s *settings) running(ctx context.Context, newest *received, others fleet, cache *earlier) *earlier {
	doubted := newest.inDoubt()
	release := others.earlier
	if index := slices.Index(s.namespaces, doubted.namespace); others.isAbsent && cache != nil && index < len(cache.releases) {
		if doubted.fallback > 0 && cache.releases[index] > doubted.fallback {
			release = cache.releases[index]
		}
	}
	if release == 0 || release == doubted.fallback {
		return nil
	}
	return s.fallback(ctx, newest, fallback{chooseRunning, release})
}

// previous returns the stable release before the stable one, if that is valid.
func (l *loader[T]) previous(ctx context.Context, newest *received) *candidate[T] {
	found := l.fallback(ctx, newest, fallback{choice: choosePrevious})
	if found == nil {
		return nil
	}
	loaded, _ := l.nextEarlier(ctx, []earlier{*found})
	return loaded
}

// fallback is like readFallback, but outlasts a short outage, and logs a failure.
func (s *settings) fallback(ctx context.Context, newest *received, wanted fallback) *earlier {
	ctx, cancel := context.WithTimeout(ctx, fallbackReadMax)
	defer cancel()

	var backoff store.Backoff
	for {
		found, err := s.readFallback(ctx, newest, wanted)
		if err == nil {
			return found
		}
		if !store.IsOutage(err) || backoff.Wait(ctx) != nil {
			s.warn("cannot read "+wanted.describe(), "error", err)
			return nil
		}
	}
}

// readFallback reads an earlier release of each namespace that has one. It returns nil if that leaves the newest items,
// or none.
func (s *settings) readFallback(ctx context.Context, newest *received, wanted fallback) (*earlier, error) {
	found := content{layers: maps.Clone(newest.layers), releases: slices.Clone(newest.releases)}
	for _, layer := range newest.statuses {
		own := fallback{choice: chooseStable}
		if layer.namespace == newest.inDoubt().namespace {
			own = wanted
		}
		if own.choice == chooseStable && layer.fallback <= 0 {
			continue
		}

		past, err := readHistory(ctx, s.store, layer.namespace)
		if err != nil {
			return nil, err
		}
		release := cmp.Or(own.running, layer.fallback)
		if own.choice == choosePrevious {
			if release = past.previousStable(); release == 0 {
				return nil, nil
			}
		}
		items, err := past.readItems(ctx, s.store, release)
		if err != nil {
			return nil, err
		}
		if items == nil {
			return nil, store.Errorf(store.FailedPrecondition, "its values were purged or deleted release=%d", release)
		}

		found.layers[layer.namespace] = items
		found.releases[slices.Index(s.namespaces, layer.namespace)] = release
		found.revision = max(found.revision, past.records[release].revision)
	}

	if found.layers.equal(newest.layers) || found.layers.isEmpty() {
		return nil, nil
	}
	return &earlier{found, Fallback, wanted.describe()}, nil
}

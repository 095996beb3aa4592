package config

import (
	"context"
	"maps"
	"slices"
	"time"
)

const (
	// combinationsMax is the number of combinations of releases whose values are read.
	combinationsMax = 16
	// unpublished stands for an empty namespace before its first release. The number 0 can also mean unknown items.
	unpublished = -1
)

type searchScope int

const (
	// searchStable considers the releases that other readers run, without rollouts.
	searchStable searchScope = iota
	// searchLastResort adds the rollouts that selected this reader. For a reader in turns, it also adds the predecessor
	// of a release that only readers without trials run.
	searchLastResort
)

// fallbackSearch finds the release with which a new reader starts if it cannot use the newest one (CF-4). A report
// supplies only a number. The values come from the history, which readers cannot write.
type fallbackSearch struct {
	*settings
	scope    searchScope
	rejected layers

	// histories has the namespaces with releases, by their index.
	histories map[int]*history
	// running has one release for each namespace of each other reader; 0 if no usable one is known.
	running map[instance][]int64
	// hasProof is set if any reader runs releases that have passed a trial.
	hasProof bool
}

// find returns the newest releases that one other reader runs, and whose items differ from the rejected ones, or nil.
func (s *fallbackSearch) find(ctx context.Context) (*content, error) {
	s.histories = map[int]*history{}
	s.running = map[instance][]int64{}
	for index, namespace := range slices.Backward(s.namespaces) {
		if isPlain(namespace) {
			continue
		}
		if err := s.readNamespace(ctx, index); err != nil {
			return nil, err
		}
	}

	combinations := slices.CompactFunc(slices.SortedFunc(maps.Values(s.running), slices.Compare), slices.Equal)
	slices.Reverse(combinations)
	combinations = combinations[:min(len(combinations), combinationsMax)]
	// Readers without trials leave a release at once, and prove nothing about the next one.
	if s.scope == searchLastResort && s.turns != nil && !s.hasProof && len(combinations) > 0 {
		if earlier := s.beforeLastRelease(combinations[0]); earlier != nil {
			combinations = append(combinations, earlier)
		}
	}

	for _, releases := range combinations {
		older, err := s.readContent(ctx, releases)
		if err != nil || older != nil && !older.layers.equal(s.rejected) {
			return older, err
		}
	}
	return nil, nil
}

// readNamespace reads a history and its reports. The reader's own namespace must come first.
func (s *fallbackSearch) readNamespace(ctx context.Context, index int) error {
	namespace := s.namespaces[index]
	past, err := readHistory(ctx, s.store, namespace)
	if err != nil {
		return err
	}
	s.histories[index] = past
	reports, err := readReports(ctx, s.store, namespace)
	if err != nil {
		return err
	}

	for _, r := range reports {
		// Other services also read a base namespace, and prove nothing about this one.
		if index == ownIndex(s.namespaces) {
			s.addReader(r)
		}
		if releases := s.running[r.instance()]; releases != nil && r.Release > 0 {
			releases[index] = r.Release
		}
	}
	for _, releases := range s.running {
		if releases[index] != unpublished && !s.admits(namespace, past.records[releases[index]]) {
			releases[index] = 0
		}
	}
	return nil
}

func (s *fallbackSearch) addReader(r *report) {
	isProven := r.Proven.covers(s.namespaces)
	if r.Turns != nil && (r.Release > 0 || isProven) {
		s.hasProof = true
	}
	if isProven {
		s.running[r.instance()] = r.Proven.Releases
	} else if s.running[r.instance()] == nil {
		s.running[r.instance()] = make([]int64, len(s.namespaces))
	}
}

// admits is false for a release whose record is gone, and for a rollout that is not meant for this reader.
func (s *fallbackSearch) admits(namespace string, entry *record) bool {
	if entry == nil {
		return false
	}
	return entry.Kind != kindRollout || s.scope == searchLastResort && entry.Rollout.selects(namespace, s.identity)
}

// beforeLastRelease replaces the most recent of the releases by its predecessor. It returns nil if there is none.
func (s *fallbackSearch) beforeLastRelease(releases []int64) []int64 {
	last := ownIndex(s.namespaces)
	var lastRevision int64
	for index, past := range s.histories {
		if entry := past.records[releases[index]]; entry != nil && entry.revision > lastRevision {
			last = index
			lastRevision = entry.revision
		}
	}

	earlier := slices.Clone(releases)
	earlier[last] = s.histories[last].predecessor(releases[last], time.Now())
	if earlier[last] == 0 {
		return nil
	}
	return earlier
}

// readContent replaces the rejected items by those of the releases. It returns nil if no reader can start with them.
func (s *fallbackSearch) readContent(ctx context.Context, releases []int64) (*content, error) {
	older := &content{layers: maps.Clone(s.rejected), releases: make([]int64, len(releases))}
	for index, past := range s.histories {
		release := releases[index]
		if release == unpublished {
			older.layers[past.namespace] = itemSet{}
		}
		if release <= 0 {
			continue
		}

		items, err := past.readItems(ctx, s.store, release)
		if items == nil {
			return nil, err
		}
		older.layers[past.namespace] = items
		older.releases[index] = release
		older.revision = max(older.revision, past.records[release].revision)
	}

	// A report alone must not start a program without any configuration.
	if slices.Contains(releases, unpublished) && older.layers.isEmpty() {
		return nil, nil
	}
	return older, nil
}

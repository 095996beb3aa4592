package config

import (
	"slices"
	"sync"
	"time"
)

// meters holds the gauges of a reader's namespaces.
type meters struct {
	removals []func()

	mutex    sync.Mutex
	releases []int64
	since    []time.Time
	isStale  bool
}

func newMeters(s *settings, releases []int64) *meters {
	m := &meters{releases: releases, since: slices.Repeat([]time.Time{time.Now()}, len(releases))}
	for index, namespace := range s.namespaces {
		probe := func(metric string, read func() float64) {
			m.removals = append(m.removals, s.store.Probe(metric, namespace, "", func() float64 {
				m.mutex.Lock()
				defer m.mutex.Unlock()
				return read()
			}))
		}

		probe("folkmoot.config.release", func() float64 { return float64(max(m.releases[index], 0)) })
		probe("folkmoot.config.release.age", func() float64 { return time.Since(m.since[index]).Seconds() })
		probe("folkmoot.config.stale", func() float64 {
			if m.isStale {
				return 1
			}
			return 0
		})
	}
	return m
}

func (m *meters) update(releases []int64, isStale bool) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	for index, release := range releases {
		if release != m.releases[index] {
			m.since[index] = time.Now()
		}
	}
	m.releases = releases
	m.isStale = isStale
}

func (m *meters) close() {
	for _, remove := range m.removals {
		remove()
	}
}

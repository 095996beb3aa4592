package config

import "context"

// This file tells a namespace that was emptied from one that a replaced store lacks (CF-28). It follows missing.rs of
// the Rust SDK.

// position is a state of the store, as one client sees it.
type position struct {
	clusterID uint64
	epoch     context.Context
	revision  int64
}

func (p position) follows(earlier position) bool {
	return p.clusterID == earlier.clusterID && p.epoch == earlier.epoch && p.revision >= earlier.revision
}

// sightings has the last position of each namespace that has existed, and that nobody has deleted since. That of a
// missing one is zero, which no position follows.
type sightings map[string]position

// isMissing records whether a namespace exists, and reports whether it has vanished together with its store.
func (s sightings) isMissing(namespace string, exists bool, now position) bool {
	earlier, hasExisted := s[namespace]
	switch {
	case exists:
		s[namespace] = now
	case hasExisted && !now.follows(earlier):
		s[namespace] = position{}
		return true
	default:
		delete(s, namespace)
	}
	return false
}

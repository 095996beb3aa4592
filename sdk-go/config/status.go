package config

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

const (
	// A state key above stateBytesMax counts as empty.
	stateBytesMax       = 12 << 10
	stateReasonCharsMax = 500
	// A release is stable once passesMax instances have accepted it and exited. Workers that get a new id at each start
	// would otherwise keep it pending forever.
	passesMax = 64
)

// findings is the content of a state key.
type findings struct {
	Failure *storedFailure `json:"failure,omitzero"`
	// NeedsCheck is set once a reader with a health check period has tried the release.
	NeedsCheck bool `json:"needs_check,omitzero"`
	// Passed has the digests of the ids of readers that have accepted the release and exited.
	Passed []string `json:"passed,omitempty"`
}

type storedFailure struct {
	Reader string `json:"reader"`
	Reason string `json:"reason"`
	// Version names the rejected configuration. This also stops changes that have no state, such as a plain put.
	Version string `json:"version"`
}

// readFindings decodes a state key. Any reader can write it, so damage must not stop another one.
func readFindings(kv *mvccpb.KeyValue) (found findings) {
	if len(kv.GetValue()) > stateBytesMax || json.Unmarshal(kv.GetValue(), &found) != nil {
		return findings{}
	}
	return found
}

func (f findings) hasFailure() bool { return f.Failure != nil }

func (f findings) hasFailureOf(version string) bool {
	return f.hasFailure() && f.Failure.Version == version
}

func (f findings) hasSameFailure(other findings) bool {
	return reflect.DeepEqual(f.Failure, other.Failure)
}

func (f findings) hasPassed(id string) bool { return slices.Contains(f.Passed, digest([]byte(id))) }

// storedState returns the state that a key shows. A key that is newer than the head was created by a reader, and cannot
// reopen a stable release.
func storedState(kv *mvccpb.KeyValue, headRevision int64, isKnownStable bool) releaseState {
	isFromPublisher := kv != nil && kv.CreateRevision <= headRevision
	return stateOf(isFromPublisher && !isKnownStable, readFindings(kv).hasFailure())
}

// status describes the release that a reader receives from one namespace.
type status struct {
	findings
	namespace  string
	rollout    *rollout
	isSelected bool
	// isMainNewer is set if the reader is in a rollout, and a release for all readers has followed that.
	isMainNewer bool
	release     int64
	// state is stable after a plain put, which has no release to fall back to.
	state releaseState
	// fallback is the stable release if that is another one, and else 0.
	fallback     int64
	retries      int64
	headRevision int64
	// changedAt is the revision of the last put of the head or an item.
	changedAt int64
}

func (s status) stateKey() string {
	if s.isSelected {
		return keyOf(s.namespace, rolloutStateName)
	}
	return keyOf(s.namespace, stateName)
}

// stops reports whether a stored failure applies to this version of the configuration.
func (s status) stops(version string) bool { return s.state == stateFailed || s.hasFailureOf(version) }

// statuses has an element for each namespace with releases, ending with the reader's own. A passive reader has none.
type statuses []status

// stopReason describes the stored failure of a version of the configuration. It is empty if there is none.
func (all statuses) stopReason(version string) string {
	for _, s := range all {
		if s.stops(version) {
			return fmt.Sprintf("stopped, because reader %s rejected the release: %s; roll it back, or run config retry %s",
				s.Failure.Reader, s.Failure.Reason, s.namespace)
		}
	}
	return ""
}

// state returns the worst state of the releases.
func (all statuses) state(version string) releaseState {
	switch {
	case all.stopReason(version) != "":
		return stateFailed
	case len(all.pending()) > 0:
		return statePending
	}
	return stateStable
}

// withFailuresOnly drops the other findings. If each made all readers report again, they would lose their places in the
// queue.
func (all statuses) withFailuresOnly() statuses {
	kept := slices.Clone(all)
	for index, s := range all {
		kept[index].findings = findings{Failure: s.Failure}
	}
	return kept
}

func (all statuses) pending() statuses {
	return slices.DeleteFunc(slices.Clone(all), func(s status) bool { return s.state != statePending })
}

// undecided returns the releases that a reader's success can make stable: pending ones, and failed ones for all readers.
func (all statuses) undecided(version string) statuses {
	return slices.DeleteFunc(slices.Clone(all), func(s status) bool {
		return s.state != statePending && (s.isSelected || !s.stops(version))
	})
}

// latest returns the namespace that has changed last, or the zero value if all are empty.
func (all statuses) latest() (last status) {
	for _, s := range all {
		if s.changedAt > last.changedAt {
			last = s
		}
	}
	return last
}

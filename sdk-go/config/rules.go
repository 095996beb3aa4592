package config

// This file has the rules for pending, stable and failed releases (CF-26). The Rust SDK explores them exhaustively, and
// testdata/release_rules.json lists its result for every input.

type releaseState string

const (
	statePending releaseState = "pending"
	stateStable  releaseState = "stable"
	stateFailed  releaseState = "failed"
)

// stateOf returns the state of the newest release. It is open while the state key that its publisher created exists.
func stateOf(isOpen, hasFailure bool) releaseState {
	switch {
	case !isOpen:
		return stateStable
	case hasFailure:
		return stateFailed
	}
	return statePending
}

// choice names values with which a process can start.
type choice string

const (
	chooseNewest choice = "newest"
	chooseStable choice = "stable"
	chooseCache  choice = "cache"
	// chooseRunning is an earlier release that all live readers run.
	chooseRunning choice = "running"
	// choosePrevious is the release that was stable before the stable one.
	choosePrevious choice = "previous"
)

// startFacts is what a starting process knows about the newest release.
type startFacts struct {
	State releaseState `json:"state"`
	// HasPassed is set if an earlier process of this instance has accepted it.
	HasPassed     bool `json:"has_passed"`
	HasOtherCache bool `json:"has_other_cache"`
	// IsRunning is set if all live readers, at least one, run it in good health.
	IsRunning bool `json:"is_running"`
}

// needsSlot reports whether the newest release is a change for this instance, which needs a slot in a batch.
func (s startFacts) needsSlot() bool {
	return !s.HasPassed && (s.State != stateStable || s.HasOtherCache)
}

// order returns the order in which the process tries values until some work. It skips those that are missing.
func (s startFacts) order(isBatchFull bool) []choice {
	isHeldBack := s.State == stateFailed || s.needsSlot() && isBatchFull
	if isHeldBack && !s.IsRunning {
		return []choice{chooseRunning, chooseStable, chooseCache, chooseNewest, choosePrevious}
	}
	return []choice{chooseNewest, chooseStable, chooseCache, choosePrevious}
}

// mayTry reports whether a running process may try the newest release.
func mayTry(state releaseState, hasWorked bool) bool { return state != stateFailed || !hasWorked }

// outcome is the result of the newest release in a process that has worked. A callback cannot fail after it has
// returned, so Rust's FailedLater does not occur.
type outcome string

const (
	outcomeChecking outcome = "checking"
	outcomeAccepted outcome = "accepted"
	outcomeRejected outcome = "rejected"
)

// evidence is what a reader knows when it has tried the newest release.
type evidence struct {
	State   releaseState `json:"state"`
	Outcome outcome      `json:"outcome"`
	// IsAwaited is set if another reader has yet to accept it.
	IsAwaited bool `json:"is_awaited"`
	IsLeaving bool `json:"is_leaving"`
	// HasCheck is set if this reader has a health check period, and NeedsCheck if one with such a period has tried it.
	HasCheck   bool `json:"has_check"`
	NeedsCheck bool `json:"needs_check"`
	// IsRollout is set for the release of a rollout, whose readers are too few to clear a failure.
	IsRollout bool `json:"is_rollout"`
}

// decision is a reader's change of the state key.
type decision string

const (
	noChange      decision = ""
	markStable    decision = "mark_stable"
	requireCheck  decision = "require_check"
	recordFailure decision = "record_failure"
	recordPass    decision = "record_pass"
)

func (e evidence) decide() decision {
	isConclusive := !e.IsAwaited && (e.HasCheck || !e.NeedsCheck)
	switch {
	case e.State == stateFailed && e.Outcome == outcomeAccepted && isConclusive && !e.IsRollout:
		return markStable
	case e.State != stateFailed && e.Outcome == outcomeRejected:
		return recordFailure
	case e.State != statePending, e.Outcome == outcomeChecking && e.NeedsCheck:
		return noChange
	case e.Outcome == outcomeChecking:
		return requireCheck
	case isConclusive:
		return markStable
	case e.IsLeaving:
		return recordPass
	}
	return noChange
}

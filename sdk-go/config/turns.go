package config

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

const (
	turnLimitMax = time.Hour
	// vanishedMax is the number of turns that are remembered after their reports have vanished.
	vanishedMax = 256
)

// Turns is the pace at which the readers of a namespace apply a release. See [WithTurns].
type Turns struct {
	// Percent is the share of the readers that have their turn at once, from 1 to 100. It is rounded down, to at least
	// one reader.
	Percent int
	// Limit is the time after which other readers no longer wait for the end of this reader's turn; at most an hour.
	Limit time.Duration
	// Typical is the usual duration of a turn. It scales the random delay of a reader that may not report. The default
	// is Limit.
	Typical time.Duration
}

// delayMax returns the time after which the last turn would usually begin.
func (t *Turns) delayMax() time.Duration {
	earlierRounds := (allPercent - 1) / t.Percent
	return cmp.Or(t.Typical, t.Limit) * time.Duration(earlierRounds)
}

// turnTerms is the part of [Turns] that a report states.
type turnTerms struct {
	Percent uint8  `json:"percent"`
	LimitMs uint64 `json:"limit_ms"`
}

func (t *turnTerms) limit() time.Duration {
	return time.Duration(min(t.LimitMs, uint64(turnLimitMax.Milliseconds()))) * time.Millisecond
}

// slots returns how many of the readers have their turn at once.
func slots(readers, percent int) int { return max(1, readers*percent/allPercent) }

type turnState int

const (
	turnWaiting turnState = iota
	turnGranted
	turnStopped
)

// standing is the state of a request for a turn.
type standing struct {
	state turnState
	// stoppedBy is the id of the reader that has rejected the release.
	stoppedBy string
	reason    string
}

type peer struct {
	*report
	// deadline is the end of its turn by this process's clock, once that turn has begun.
	deadline time.Time
	// hasVanished is set if its report was deleted during its turn.
	hasVanished bool
	// isStarting is set if it has been on trial since its first report, as a new process is.
	isStarting bool
}

// turnQueue decides from the reports of a namespace when a reader may apply a release (CF-22). The position of a
// waiting reader is the revision of its report.
type turnQueue struct {
	peers map[string]*peer
	// stop outlasts its key, because the release may have ended that reader.
	stop *report
	// startsDeadline is shared by all new processes, or else a crash loop would block all releases.
	startsDeadline time.Time
}

func newTurnQueue() *turnQueue { return &turnQueue{peers: map[string]*peer{}} }

func (q *turnQueue) put(kv *mvccpb.KeyValue) {
	before := q.peers[string(kv.Key)]
	delete(q.peers, string(kv.Key))
	r := parseReport(kv)
	// A reader without a version takes its turns in another namespace.
	if r == nil || r.Version == "" {
		return
	}

	maps.DeleteFunc(q.peers, func(_ string, p *peer) bool { return p.hasVanished && p.instance() == r.instance() })
	isOnTrial := r.Phase == phaseTrial
	current := &peer{report: r, isStarting: isOnTrial && (before == nil || before.isStarting)}
	q.peers[r.key] = current
	if before == nil {
		return
	}

	// Only a retry of the rejecting reader ends a stop. Its successor would also pass with a release that fails later.
	if before.Phase == phaseTrial && q.stop != nil && q.stop.key == r.key && r.hasAccepted(q.stop.Version) {
		q.stop = nil
	}
	// A waiting reader has got its turn, so new processes may delay the next one again.
	if isOnTrial && before.Phase == phaseWaiting {
		q.startsDeadline = time.Time{}
	}
	// A repeated report does not extend a turn. The return to the old values has a limit of its own.
	if before.Phase == r.Phase && (before.Rejection == nil) == (r.Rejection == nil) {
		current.deadline = before.deadline
	}
}

// remove handles the deletion of a report. A reader on trial keeps its turn, because it may only be disconnected.
func (q *turnQueue) remove(key string) {
	gone := q.peers[key]
	delete(q.peers, key)
	if gone == nil || gone.Phase != phaseTrial {
		return
	}

	vanished := 0
	for _, other := range q.peers {
		if other.instance() == gone.instance() {
			return
		}
		if other.hasVanished {
			vanished++
		}
	}
	if vanished < vanishedMax {
		gone.hasVanished = true
		q.peers[key] = gone
	}
}

func (q *turnQueue) isStopped(version string) bool { return q.stop != nil && q.stop.Version == version }

// judgeObjections stops the version if a report rejects it, unless the report's user has lost its right (CF-18).
func (q *turnQueue) judgeObjections(version string, isRevoked func(*report) bool) {
	for key, p := range q.peers {
		objects := !p.hasVanished && p.StopsRelease && p.Version == version
		switch {
		case !objects || q.isStopped(version):
		case isRevoked(p.report):
			delete(q.peers, key)
		default:
			q.stop = p.report
		}
	}
}

// standing judges the reader that waits at a position. The queue must have all reports up to that revision.
func (q *turnQueue) standing(version string, position int64, percent int, now time.Time) standing {
	q.limitStarts(now)
	turns := slots(q.readersInTurns(), percent)
	ahead := q.ahead(position, now)

	// The limit also runs for a reader that does not take its turn, and while a release is stopped.
	for index, p := range ahead {
		hasTurn := index < turns || p.Phase == phaseTrial
		if !hasTurn {
			p.deadline = time.Time{}
		} else if p.deadline.IsZero() {
			p.deadline = now.Add(p.Turns.limit())
		}
	}

	switch {
	case q.isStopped(version):
		return standing{turnStopped, q.stop.ID, *cmp.Or(q.stop.Rejection, new(string))}
	case len(ahead) < turns || percent >= allPercent:
		return standing{state: turnGranted}
	default:
		return standing{state: turnWaiting}
	}
}

// ahead returns the readers on trial, and then those that have waited longer, unless their turn has run out.
func (q *turnQueue) ahead(position int64, now time.Time) []*peer {
	var onTrial, waiting []*peer
	for _, p := range q.peers {
		hasRunOut := !p.deadline.IsZero() && !now.Before(p.deadline)
		switch {
		case p.Turns == nil || hasRunOut:
		case p.Phase == phaseTrial:
			onTrial = append(onTrial, p)
		case p.Phase == phaseWaiting && p.writtenAt < position:
			waiting = append(waiting, p)
		}
	}
	slices.SortFunc(waiting, func(a, b *peer) int { return cmp.Compare(a.writtenAt, b.writtenAt) })
	return append(onTrial, waiting...)
}

func (q *turnQueue) readersInTurns() int {
	// After an outage, a reader can have two reports for a while.
	instances := map[instance]bool{}
	for _, p := range q.peers {
		if p.Turns != nil && !p.hasVanished {
			instances[p.instance()] = true
		}
	}
	return len(instances)
}

// limitStarts gives a deadline to each new process that has none.
func (q *turnQueue) limitStarts(now time.Time) {
	for _, p := range q.peers {
		if !p.isStarting || !p.deadline.IsZero() || p.Turns == nil {
			continue
		}
		if q.startsDeadline.IsZero() {
			trialAndReturn := 2 * p.Turns.limit()
			q.startsDeadline = now.Add(trialAndReturn)
		}
		p.deadline = now.Add(min(p.Turns.limit(), q.startsDeadline.Sub(now)))
	}
}

// nextDeadline returns the time at which a standing can change without a new report.
func (q *turnQueue) nextDeadline(now time.Time) time.Time {
	next := now.Add(turnLimitMax)
	for _, p := range q.peers {
		if !p.deadline.Before(now) && p.deadline.Before(next) {
			next = p.deadline
		}
	}
	// A deadline of just now needs one more look, but no busy loop.
	return next.Add(time.Millisecond)
}

// claim is the result of a new process's request for a turn.
type claim struct {
	state turnState
	// isProven is set if the release has passed the trial of another reader.
	isProven bool
}

// judgeClaim decides on the claim that was written at the revision position.
func judgeClaim(reports []*report, position int64, version string, percent int) claim {
	var result claim
	var readersInTurns, occupiedTurns int
	for _, r := range reports {
		// The readers that wait repeat a stop, also after the rejecting one has ended.
		if r.Version == version && (r.StopsRelease || r.Phase == phaseStopped) {
			result.state = turnStopped
		}
		if r.Version == "" || r.Turns == nil {
			continue
		}

		result.isProven = result.isProven || r.proves(version)
		readersInTurns++
		// Routine starts do not count, or else workers that recycle would never find a free turn.
		if r.isOnTrial(trialTurn, trialClaim) && r.createdAt < position {
			occupiedTurns++
		}
	}

	if result.state != turnStopped && occupiedTurns < slots(readersInTurns, percent) {
		result.state = turnGranted
	}
	return result
}

package folkmoot

import (
	"math"

	"github.com/folkmoot/folkmoot/sdk-go/internal/schedule"
)

// The fewest and the most runs that must end in time before a streak is over.
const (
	timelyRunsMin = 3
	timelyRunsMax = 20
)

// overrunStreak is a series of overruns. An overrun is a run during which a tick passes that is then skipped (J-14).
type overrunStreak struct {
	SinceMs          int64  `json:"since_ms"` // the first skipped tick
	UntilMs          int64  `json:"until_ms"` // end of the last overrun
	Revision         int64  `json:"revision"` // of the first overrun's record
	Runs             uint32 `json:"runs"`
	Ticks            uint32 `json:"ticks"`
	DurationMs       int64  `json:"duration_ms"` // of the last overrun
	TimelyRunsNeeded uint32 `json:"timely_runs_needed"`
}

// overrunsAt returns the streak when tickMs is claimed after this run, whose record has the given revision.
func (r runRecord) overrunsAt(ticks *schedule.Schedule, revision, tickMs int64) *overrunStreak {
	// An interrupted run says nothing about how long the work takes.
	if r.EndedMs == nil {
		return r.Overruns
	}
	followingMs, exists := ticks.After(r.StartedMs)
	if !exists {
		return nil
	}

	streak := overrunStreak{SinceMs: followingMs, Revision: revision}
	if r.Overruns != nil {
		streak = *r.Overruns
	}
	if *r.EndedMs < followingMs {
		if streak.TimelyRunsNeeded <= 1 {
			return nil
		}
		streak.TimelyRunsNeeded--
		return &streak
	}

	// Ticks after the end of the run were lost to something else, such as a pause.
	skipped := ticks.CountBetween(r.StartedMs, min(tickMs-1, *r.EndedMs)+1)
	if skipped == 0 {
		return r.Overruns
	}

	streak.UntilMs = *r.EndedMs
	streak.Runs = oneMore(streak.Runs)
	streak.Ticks += min(skipped, math.MaxUint32-streak.Ticks)
	streak.DurationMs = *r.EndedMs - r.StartedMs
	// A few quick runs between very long ones are no recovery.
	streak.TimelyRunsNeeded = min(max(skipped, timelyRunsMin), timelyRunsMax)
	return &streak
}

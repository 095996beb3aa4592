package registry

import (
	"slices"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/healthcheck"
)

// Health is the state of an instance. It decides whether balancers send calls to it.
type Health string

// The states of an instance.
const (
	Starting    Health = "STARTING"    // Not ready for calls yet.
	Up          Health = "UP"          // Ready for calls.
	Degraded    Health = "DEGRADED"    // Working, but used only if no instance is Up.
	Draining    Health = "DRAINING"    // Finishes its open calls, and receives no new ones.
	Down        Health = "DOWN"        // Not working.
	Maintenance Health = "MAINTENANCE" // Taken out of service by an operator.
)

var healths = []Health{Starting, Up, Degraded, Draining, Down, Maintenance}

func (h Health) isKnown() bool { return slices.Contains(healths, h) }

func (h Health) check() error {
	if !h.isKnown() {
		return invalid("unknown health, use one of %v health=%q", healths, h)
	}
	return nil
}

// isDeliberate reports whether the instance was taken out of service on purpose.
func (h Health) isDeliberate() bool { return h == Draining || h == Maintenance }

// setter is the party that has set a health.
type setter int

const (
	byUnknown setter = iota
	byProcess
	byCheck
	byOperator
)

// report is a health with its reason.
type report struct {
	health Health
	reason string
	by     setter
}

var shuttingDown = newReport(Draining, "shutting down", byProcess)

// newReport enforces R-16. Every reason passes it, when it is written and when it is read.
func newReport(health Health, reason string, by setter) report {
	reason = healthcheck.OneLine(reason)
	switch {
	case health == Up:
		reason = ""
	case reason == "":
		reason = defaultReason(health, by)
	}
	return report{health: health, reason: reason, by: by}
}

func defaultReason(health Health, by setter) string {
	switch {
	case by == byOperator && health == Draining:
		return "drained by an operator"
	case by == byOperator:
		return "set by an operator"
	case health == Starting:
		return "not ready yet"
	case by == byCheck:
		return "health check failed"
	case by == byProcess:
		return "set by the application"
	default:
		return "no reason given"
	}
}

// healthState decides between the three sources of an instance's health: its process, its check and an operator.
type healthState struct {
	// wanted is the report that the record should have, and sinceMs the start of its health.
	wanted  report
	sinceMs int64
	// checked is the last verdict of the health check, if any. It applies again when an operator ends a drain.
	checked *report
	// written is the last known health in the store. It is empty before the first write.
	written Health
}

func (s *healthState) set(wanted report) {
	if wanted.health != s.wanted.health {
		s.sinceMs = time.Now().UnixMilli()
	}
	s.wanted = wanted
}

func (s *healthState) setByCheck(verdict report) {
	s.checked = &verdict
	isNew := verdict.health != s.wanted.health || verdict.reason != s.wanted.reason
	if isNew && !s.wanted.health.isDeliberate() {
		s.set(verdict)
	}
}

// adopt takes over the health of the stored record, if an operator has changed it.
func (s *healthState) adopt(stated Health, sinceMs int64) {
	isEdited := s.written != "" && s.written != stated
	// A health that the process has set, and that is not written yet, takes precedence.
	isPending := s.wanted.by == byProcess && s.wanted.health != s.written
	if !isEdited || isPending {
		return
	}
	s.written = stated

	// An edit by hand leaves the start of the earlier health in the record.
	hasOwnStart := sinceMs > s.sinceMs
	if stated == Up && s.checked != nil {
		s.set(*s.checked)
	} else {
		s.set(newReport(stated, "", byOperator))
	}
	if hasOwnStart && s.wanted.health == stated {
		s.sinceMs = sinceMs
	}
}

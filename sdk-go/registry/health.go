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
}

var shuttingDown = newReport(Draining, "shutting down", byProcess)

// because enforces R-16. Every reason passes it, when it is written and when it is read.
func (h Health) because(reason string) report {
	if h == Up {
		return report{health: Up}
	}
	return report{health: h, reason: healthcheck.OneLine(reason)}
}

// newReport also fills in a missing reason.
func newReport(health Health, reason string, by setter) report {
	if given := health.because(reason); given.reason != "" {
		return given
	}
	return health.because(defaultReason(health, by))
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

// healthState is the health that a worker reports, which the application or its health check sets.
type healthState struct {
	// wanted is the report that the worker's entry should have, and sinceMs the start of its health.
	wanted  report
	sinceMs int64
	// written is that entry's last known health. It is empty before the first write.
	written Health
}

func (s *healthState) set(wanted report) {
	if wanted.health != s.wanted.health {
		s.sinceMs = time.Now().UnixMilli()
	}
	s.wanted = wanted
}

func (s *healthState) setByCheck(verdict report) {
	if !s.wanted.health.isDeliberate() {
		s.set(verdict)
	}
}

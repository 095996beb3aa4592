package registry

import (
	"context"
	"time"

	"github.com/folkmoot/folkmoot/sdk-go/internal/healthcheck"
)

// cancelledCheckWait is the time in which a check should return after its registration has ended.
const cancelledCheckWait = 500 * time.Millisecond

// Check returns the health of an instance, and a reason unless it is [Up]. It must return when ctx ends.
//
// Every reader of the service sees the reason, so known secrets are masked. It is cut to one line of 120 bytes.
type Check func(ctx context.Context) (health Health, reason string)

// checker runs a Check, one call at a time.
type checker struct {
	check  Check
	runner healthcheck.Runner[Health]

	// The results in a row since the health became shown.
	shown  Health
	failed int
	passed int
}

// run returns the result of one check. A timeout or a panic counts as Down.
func (c *checker) run(ctx context.Context) report {
	health, reason := c.runner.Run(ctx, c.check, Down)
	if !health.isKnown() {
		return newReport(Down, "check returned an unknown health", byCheck)
	}
	return newReport(health, reason, byCheck)
}

// count applies a result to the state, if enough results in a row confirm it.
func (c *checker) count(result report, state *healthState) {
	if c.shown != state.wanted.health {
		c.shown = state.wanted.health
		c.failed = 0
		c.passed = 0
	}
	if result.health == Up {
		c.failed = 0
		c.passed++
	} else {
		c.passed = 0
		c.failed++
	}

	// A result that repeats the health may have a new reason.
	if c.passed >= healthcheck.PassesMin || c.failed >= healthcheck.FailuresMin || result.health == c.shown {
		state.setByCheck(result)
		c.shown = state.wanted.health
	}
}

package registry

import (
	"context"
	"time"
)

const (
	checkInterval = 5 * time.Second
	checkTimeout  = 3 * time.Second
	// cancelledCheckWait is the time in which a check should return after its registration has ended.
	cancelledCheckWait = 500 * time.Millisecond
	// The results in a row that change the health.
	failedChecksMin = 3
	passedChecksMin = 2
)

// Check returns the health of an instance, and a reason unless it is [Up]. It must return when ctx ends.
//
// Every reader of the service sees the reason, so it must not contain a secret. It is cut to one line of 120 bytes.
type Check func(ctx context.Context) (health Health, reason string)

// checker runs a Check, one call at a time.
type checker struct {
	check Check
	// running receives the result of the open call. It is nil without one.
	running chan report

	// The results in a row since the health became shown.
	shown  Health
	failed int
	passed int
}

// run returns the result of one check. A timeout or a panic counts as Down.
func (c *checker) run(ctx context.Context) report {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	timedOut := newReport(Down, "timed out after "+checkTimeout.String(), byCheck)

	// A check that ignores its context would otherwise leave one more goroutine in each interval.
	if !c.awaitOpenCall(ctx) {
		return timedOut
	}
	c.running = make(chan report, 1)
	go c.call(ctx, c.running)

	select {
	case result := <-c.running:
		c.running = nil
		if ctx.Err() == nil {
			return result
		}
	case <-ctx.Done():
	}
	return timedOut
}

// awaitOpenCall discards the result of a call that has timed out. It returns false if ctx ends first.
func (c *checker) awaitOpenCall(ctx context.Context) bool {
	if c.running == nil {
		return true
	}
	select {
	case <-c.running:
		return true
	case <-ctx.Done():
		return false
	}
}

func (c *checker) call(ctx context.Context, results chan<- report) {
	result := newReport(Down, "check panicked", byCheck)
	defer func() {
		// The value of the panic stays out of the reason, because it may contain a secret.
		_ = recover()
		results <- result
	}()

	health, reason := c.check(ctx)
	if health.isKnown() {
		result = newReport(health, reason, byCheck)
	} else {
		result = newReport(Down, "check returned an unknown health", byCheck)
	}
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
	if c.passed >= passedChecksMin || c.failed >= failedChecksMin || result.health == c.shown {
		state.setByCheck(result)
		c.shown = state.wanted.health
	}
}

package store

import (
	"time"

	"golang.org/x/sys/unix"
)

// sinceBoot reads the clock that keeps running while the machine sleeps.
func sinceBoot() time.Duration {
	var now unix.Timespec
	// If a sandbox denies this clock, it stays at 0, and Go's own clock decides.
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC_RAW, &now)
	return time.Duration(now.Nano())
}

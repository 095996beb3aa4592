package store

import "time"

// instant is a point in time whose age includes the sleep of the machine (S-4). Leases expire during that sleep, while
// Go's monotonic clock stops on Linux and macOS.
type instant struct {
	time time.Time
	boot time.Duration
}

func instantNow() instant { return instant{time.Now(), sinceBoot()} }

// Stopwatch returns a function for the time since this call, including the sleep of the machine.
func Stopwatch() func() time.Duration { return instantNow().age }

// SinceBoot reads the clock that counts from the start of the machine. It returns 0 on a system without one.
func SinceBoot() time.Duration { return sinceBoot() }

func (i instant) age() time.Duration { return max(time.Since(i.time), sinceBoot()-i.boot) }

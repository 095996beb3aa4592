//go:build !linux && !darwin

package store

import "time"

// sinceBoot leaves the decision to Go's own clock, which includes the sleep of the machine on Windows.
func sinceBoot() time.Duration { return 0 }

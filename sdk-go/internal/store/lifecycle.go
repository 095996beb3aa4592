package store

import (
	"strconv"
	"strings"
	"time"
)

// drainSecondsMax is the longest drain. A larger number is probably in milliseconds.
const drainSecondsMax = 3600

// lifecycleVariables are the variables with which a deployment overrides the options of a service (C-23).
type lifecycleVariables struct {
	// drain is nil if FOLKMOOT_DRAIN_SECONDS is unset.
	drain     *time.Duration
	isPassive bool
}

func (v *lifecycleVariables) read() error {
	if text := variable("DRAIN_SECONDS"); text != "" {
		seconds, err := strconv.ParseFloat(text, 64)
		if err != nil || strings.Trim(text, "0123456789.") != "" || seconds > drainSecondsMax {
			return Invalid("invalid FOLKMOOT_DRAIN_SECONDS, expected a number from 0 to %d value=%q", drainSecondsMax, text)
		}
		v.drain = new(time.Duration(seconds * float64(time.Second)))
	}

	if text := variable("PASSIVE"); text != "" {
		var err error
		if v.isPassive, err = strconv.ParseBool(text); err != nil {
			return Invalid("invalid FOLKMOOT_PASSIVE, expected 1 or 0 value=%q", text)
		}
	}
	return nil
}

// IsPassive reports whether the process only reads configurations and calls services (C-24).
func (s *Store) IsPassive() bool { return s.options.lifecycle.isPassive }

// DrainTime returns how long a stopping instance keeps serving, if its program has asked for grace.
func (s *Store) DrainTime(grace time.Duration) time.Duration {
	switch variables := s.options.lifecycle; {
	case variables.isPassive:
		return 0
	case variables.drain != nil:
		return *variables.drain
	default:
		return grace
	}
}

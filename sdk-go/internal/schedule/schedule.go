// Package schedule computes the ticks of an interval or a cron expression, in milliseconds since 1970.
//
// Replicas in all languages must compute the same ticks, so the tests compare them with those of the Rust SDK.
package schedule

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"time"
)

const (
	msPerSecond = 1000
	// No two clocks on earth differ by more than shiftSecondsMax.
	shiftSecondsMax          = 26 * secondsPerHour
	allHours        valueSet = 1<<24 - 1
)

// cronTicksCountedMax bounds the ticks of a cron expression that are counted one by one, while a claim waits.
const cronTicksCountedMax = 1000

// Schedule is an interval or a cron expression. It is safe for concurrent use.
type Schedule struct {
	text string
	// The ticks of an interval are the multiples of its length, so that all replicas agree on them.
	intervalMs int64
	cron       *cron
}

// Parse returns a schedule that has a tick after now. An empty time zone means UTC.
func Parse(text, timeZone string, now int64) (*Schedule, error) {
	zone, err := zoneNamed(timeZone)
	if err != nil {
		return nil, err
	}

	schedule, err := parse(strings.Join(strings.Fields(text), " "), zone)
	if err != nil {
		return nil, fmt.Errorf("%w schedule=%q", err, text)
	}
	if _, fires := schedule.After(now); !fires {
		return nil, fmt.Errorf("schedule never fires schedule=%q", text)
	}
	return schedule, nil
}

func parse(text string, zone *time.Location) (*Schedule, error) {
	length, err := parseInterval(text)
	switch {
	case errors.Is(err, errNoInterval):
		text = upperASCII(text)
		expression, err := parseCron(text, zone)
		return &Schedule{text: text + " " + zone.String(), cron: expression}, err
	case err != nil:
		return nil, err
	case zone != time.UTC:
		return nil, errors.New("an interval has no time zone, use a cron expression")
	case length%msPerSecond == 0:
		return &Schedule{text: fmt.Sprintf("%ds", length/msPerSecond), intervalMs: length}, nil
	default:
		return &Schedule{text: fmt.Sprintf("%dms", length), intervalMs: length}, nil
	}
}

// After returns the first tick after ms, and whether there is one.
func (s *Schedule) After(ms int64) (int64, bool) {
	if s.cron != nil {
		second, found := s.cron.firstFrom(floorDivide(ms, msPerSecond) + 1)
		return second * msPerSecond, found
	}
	return s.multiple(floorDivide(ms, s.intervalMs) + 1)
}

// Until returns the last tick at or before ms, and whether there is one.
func (s *Schedule) Until(ms int64) (int64, bool) {
	if s.cron != nil {
		second, found := s.cron.lastUntil(floorDivide(ms, msPerSecond))
		return second * msPerSecond, found
	}
	return s.multiple(floorDivide(ms, s.intervalMs))
}

// CountBetween counts the ticks between two times, without those times. It stops at 1,000 for a cron expression.
func (s *Schedule) CountBetween(after, before int64) uint32 {
	if before <= after {
		return 0
	}
	if s.cron == nil {
		count := floorDivide(before-1, s.intervalMs) - floorDivide(after, s.intervalMs)
		return uint32(min(count, math.MaxUint32))
	}

	var count uint32
	tick, exists := s.After(after)
	for exists && tick < before && count < cronTicksCountedMax {
		count++
		tick, exists = s.After(tick)
	}
	return count
}

// OffsetAt returns the seconds by which the local clock is ahead of UTC at ms, or nil if the schedule is in UTC.
func (s *Schedule) OffsetAt(ms int64) *int32 {
	if s.cron == nil || s.cron.zone == time.UTC {
		return nil
	}
	_, offset := time.UnixMilli(ms).In(s.cron.zone).Zone()
	return new(int32(offset))
}

// DoneAfter returns the time up to which the ticks are done after a replica has run tick, at which it took the zone's
// offset for theirOffset. If its rules for the zone differ, that local time may still lie ahead (J-6).
func (s *Schedule) DoneAfter(tick int64, theirOffset int32) int64 {
	ownOffset := s.OffsetAt(tick)
	if ownOffset == nil {
		return tick
	}

	shift := min(max(int64(theirOffset)-int64(*ownOffset), 0), shiftSecondsMax)
	if hasSameTicks := shift%secondsPerHour == 0 && s.cron.hours == allHours; hasSameTicks {
		return tick
	}
	return max(tick, tick+shift*msPerSecond)
}

// String returns the text that replicas compare. It must not change between versions.
func (s *Schedule) String() string {
	return s.text
}

func (s *Schedule) multiple(count int64) (int64, bool) {
	if count > math.MaxInt64/s.intervalMs || count < math.MinInt64/s.intervalMs {
		return 0, false
	}
	return count * s.intervalMs, true
}

func floorDivide(dividend, divisor int64) int64 {
	if dividend%divisor < 0 {
		return dividend/divisor - 1
	}
	return dividend / divisor
}

// upperASCII leaves other letters alone, because strings.ToUpper turns some of them into ASCII.
func upperASCII(text string) string {
	return strings.Map(func(letter rune) rune {
		if 'a' <= letter && letter <= 'z' {
			return letter - 'a' + 'A'
		}
		return letter
	}, text)
}

package schedule

import "time"

const (
	secondsPerMinute = 60
	secondsPerHour   = 60 * secondsPerMinute
	secondsPerDay    = 24 * secondsPerHour

	// searchSeconds bounds a search. The rarest date, 29 February on a given weekday, recurs within 40 years.
	searchSeconds int64 = 100 * 366 * secondsPerDay
	// Ticks lie between the starts of the years 1 and 5000.
	secondMin int64 = -62_135_596_800
	secondMax int64 = 95_617_584_000
)

// firstFrom returns the first tick at or after a Unix second.
func (c *cron) firstFrom(second int64) (int64, bool) {
	limit := min(second+searchSeconds, secondMax)
	for secondMin <= second && second < limit {
		period := periodAt(second, c.zone)
		period.end = min(period.end, limit)
		if tick, found := c.firstInPeriod(second, period); found {
			return tick, true
		}
		second = period.end
	}
	return 0, false
}

func (c *cron) firstInPeriod(second int64, p period) (int64, bool) {
	wall := second + p.offset
	if c.isFixedTime {
		// A time that the clocks have skipped runs at the moment of their change.
		wallBeforeChange := p.start + p.offsetBefore
		if second == p.start && c.matchesDate(time.Unix(wall, 0).UTC()) {
			if _, wasSkipped := c.firstOnWallClock(wallBeforeChange, wall); wasSkipped {
				return second, true
			}
		}

		// A time that the clocks repeat has already run.
		wall = max(wall, wallBeforeChange)
	}

	tick, found := c.firstOnWallClock(wall, p.end+p.offset)
	return tick - p.offset, found
}

// firstOnWallClock returns the first match before end. It counts the seconds of a wall clock as if that showed UTC.
func (c *cron) firstOnWallClock(wall, end int64) (int64, bool) {
	for wall < end {
		var step int64
		switch at := time.Unix(wall, 0).UTC(); {
		case !c.matchesDate(at):
			step = secondsPerDay
		case !c.hours.has(at.Hour()):
			step = secondsPerHour
		case !c.minutes.has(at.Minute()):
			step = secondsPerMinute
		case !c.seconds.has(at.Second()):
			step = 1
		default:
			return wall, true
		}
		wall = (floorDivide(wall, step) + 1) * step
	}
	return 0, false
}

func (c *cron) matchesDate(date time.Time) bool {
	if !c.months.has(int(date.Month())) {
		return false
	}
	if c.needsBothDays {
		return c.day(date) && c.weekday(date)
	}
	return c.day(date) || c.weekday(date)
}

// lastUntil returns the last tick at or before a Unix second. It bisects with firstFrom, so both directions agree.
func (c *cron) lastUntil(second int64) (last int64, found bool) {
	low := max(second-searchSeconds, secondMin)
	high := second
	for low <= high {
		middle := low + (high-low)/2
		if tick, exists := c.firstFrom(middle); exists && tick <= second {
			last = tick
			found = true
			low = tick + 1
		} else {
			high = middle - 1
		}
	}
	return last, found
}

//! The ticks of an interval or a cron expression, in milliseconds since 1970.

use std::fmt;

use croner::Cron;
use jiff::tz::{Offset, TimeZone, TimeZoneDatabase};
use jiff::{Span, SpanRelativeTo, Timestamp, ZonedDateTime};

use super::cron;
use crate::error::{Error, Result};

const INTERVAL_MIN_MS: i64 = 10;
const MS_PER_SECOND: i64 = 1000;
const SECONDS_PER_HOUR: i32 = 3600;
/// No two clocks on earth differ by more.
const SHIFT_SECONDS_MAX: i32 = 26 * SECONDS_PER_HOUR;
/// The ticks of a cron expression are counted one by one, while a claim waits.
const CRON_TICKS_COUNTED_MAX: usize = 1000;

/// The ticks of a job.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub enum Schedule {
    /// The multiples of this many milliseconds, so that all replicas compute the same ticks.
    Interval(i64),
    /// `text` is the expression as its author wrote it, in upper case.
    Cron { text: String, cron: Box<Cron>, zone: TimeZone },
}

impl Schedule {
    /// Parses a schedule that has a tick after `now`.
    pub fn parse(text: &str, time_zone: Option<&str>, now: i64) -> Result<Self> {
        let invalid = |why: &str| Error::invalid(format!("{why} schedule={text:?}"));
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        let zone = zone_named(time_zone)?;

        let schedule = if let Ok(span) = text.parse::<Span>() {
            Self::Interval(interval_ms(span, &text, &zone).map_err(invalid)?)
        } else {
            let text = text.to_ascii_uppercase();
            let cron = cron::parse(&text).map_err(|why| invalid(&why))?;
            Self::Cron { text, cron: Box::new(cron), zone }
        };

        if schedule.after(now).is_none() {
            return Err(invalid("schedule never fires"));
        }
        Ok(schedule)
    }

    /// Parses a schedule as replicas store it.
    pub fn parse_stored(stored: &str, now: i64) -> Result<Self> {
        // A cron expression ends with its time zone, and an interval has no space.
        match stored.rsplit_once(' ') {
            Some((cron, zone)) => Self::parse(cron, Some(zone).filter(|zone| *zone != "UTC"), now),
            None => Self::parse(stored, None, now),
        }
    }

    /// Returns the first tick after `time`.
    pub fn after(&self, time: i64) -> Option<i64> {
        match self {
            Self::Interval(length) => (time.div_euclid(*length) + 1).checked_mul(*length),
            Self::Cron { cron, zone, .. } => {
                // `false` excludes the given second itself.
                cron.find_next_occurrence(&second(time, zone)?, false).ok().map(|at| millis(&at))
            }
        }
    }

    /// Counts the ticks between two times, without those times. Stops at 1,000 for a cron expression.
    pub fn count_between(&self, after: i64, before: i64) -> u32 {
        let count = match self {
            Self::Interval(length) => {
                before.saturating_sub(1).div_euclid(*length) - after.div_euclid(*length)
            }
            Self::Cron { .. } => {
                let ticks = std::iter::successors(self.after(after), |tick| self.after(*tick));
                ticks.take_while(|tick| *tick < before).take(CRON_TICKS_COUNTED_MAX).count() as i64
            }
        };
        u32::try_from(count.max(0)).unwrap_or(u32::MAX)
    }

    /// Returns the seconds by which the local clock is ahead of UTC at `time`; `None` if the schedule is in UTC.
    pub fn offset_at(&self, time: i64) -> Option<i32> {
        match self {
            Self::Cron { zone, .. } if zone.iana_name() != Some("UTC") => {
                Some(second(time, zone)?.offset().seconds())
            }
            _ => None,
        }
    }

    /// Returns the time up to which the ticks are done after a replica has run `tick`, at which it took the zone's
    /// offset for `their_offset`. If its rules for the zone differ, that local time may still lie ahead (J-6).
    pub fn done_after(&self, tick: i64, their_offset: i32) -> i64 {
        let Self::Cron { text, .. } = self else { return tick };
        let own_offset = self.offset_at(tick).unwrap_or(their_offset);
        let shift = their_offset.saturating_sub(own_offset).clamp(0, SHIFT_SECONDS_MAX);

        let has_same_ticks = shift % SECONDS_PER_HOUR == 0 && cron::has_every_hour(text);
        if has_same_ticks { tick } else { tick.saturating_add(i64::from(shift) * MS_PER_SECOND) }
    }

    /// Returns the schedule as a replica sees it that took the zone's offset at `time` for `their_offset`.
    pub fn seen_with(mut self, time: i64, their_offset: i32) -> Self {
        if self.offset_at(time).is_some_and(|own_offset| own_offset != their_offset)
            && let Self::Cron { zone, .. } = &mut self
            && let Ok(offset) = Offset::from_seconds(their_offset)
        {
            *zone = TimeZone::fixed(offset);
        }
        self
    }

    /// Returns the last tick at or before `time`.
    pub fn until(&self, time: i64) -> Option<i64> {
        match self {
            Self::Interval(length) => time.div_euclid(*length).checked_mul(*length),
            Self::Cron { cron, zone, .. } => {
                // `true` includes the given second itself.
                cron.find_previous_occurrence(&second(time, zone)?, true).ok().map(|at| millis(&at))
            }
        }
    }
}

/// Returns the ticks of a schedule after `after_ms`, in milliseconds since 1970. Needs no store.
///
/// `schedule` and `time_zone` are those of [`Client::every_with`](crate::Client::every_with).
///
/// # Errors
/// [`InvalidArgument`](crate::ErrorKind::InvalidArgument) if the schedule is invalid or never fires.
pub fn ticks_after(
    schedule: &str,
    time_zone: Option<&str>,
    after_ms: i64,
) -> Result<impl Iterator<Item = i64> + use<>> {
    let schedule = Schedule::parse(schedule, time_zone, after_ms)?;
    Ok(std::iter::successors(schedule.after(after_ms), move |tick| schedule.after(*tick)))
}

/// Returns the time zone with this name; UTC by default.
fn zone_named(name: Option<&str>) -> Result<TimeZone> {
    let Some(name) = name else { return Ok(TimeZone::UTC) };
    // The system's database gets updates, but may be missing, or lack the older names.
    let zone = TimeZone::get(name).or_else(|_| TimeZoneDatabase::bundled().get(name));
    zone.map_err(|_| {
        Error::invalid(format!("unknown time zone, use a name such as Europe/Berlin time_zone={name:?}"))
    })
}

/// Returns the length of the interval `span`, which was parsed from `text`. The error says why it is no interval.
fn interval_ms(span: Span, text: &str, zone: &TimeZone) -> Result<i64, &'static str> {
    if zone.iana_name() != Some("UTC") {
        return Err("an interval has no time zone, use a cron expression");
    }

    // The parser would read the time of day `03:00:00` as three hours.
    let is_time_of_day = text.contains(':');
    let length = match span.to_duration(SpanRelativeTo::days_are_24_hours()) {
        Ok(length) if !is_time_of_day => length,
        _ => return Err("months, years and times of day need a cron expression"),
    };

    match i64::try_from(length.as_millis()) {
        Ok(millis) if millis >= INTERVAL_MIN_MS => Ok(millis),
        _ => Err("interval must be at least 10 ms"),
    }
}

/// Rounds a time in milliseconds down to its second.
fn second(time: i64, zone: &TimeZone) -> Option<ZonedDateTime> {
    let timestamp = Timestamp::from_second(time.div_euclid(MS_PER_SECOND)).ok()?;
    Some(timestamp.to_zoned_datetime(zone.clone()))
}

fn millis(time: &ZonedDateTime) -> i64 {
    time.timestamp().as_millisecond()
}

/// Replicas compare this text, so it must not change between versions.
impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Interval(millis) if millis % MS_PER_SECOND == 0 => write!(f, "{}s", millis / MS_PER_SECOND),
            Self::Interval(millis) => write!(f, "{millis}ms"),
            Self::Cron { text, zone, .. } => write!(f, "{text} {}", zone.iana_name().unwrap_or("UTC")),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn in_berlin(text: &str) -> Schedule {
        let Ok(Schedule::Cron { text, cron, .. }) = Schedule::parse(text, None, 0) else { panic!("{text}") };
        Schedule::Cron { text, cron, zone: TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap() }
    }

    fn at(time: &str) -> i64 {
        format!("2026-{time}Z").parse::<Timestamp>().unwrap().as_millisecond()
    }

    #[test]
    fn j_6_a_daily_job_runs_once_on_the_days_when_the_clocks_change() {
        let daily = in_berlin("30 2 * * *");
        for ticks in
            [["03-28T01:30", "03-29T01:00", "03-30T00:30"], ["10-24T00:30", "10-25T00:30", "10-26T01:30"]]
        {
            assert_eq!(daily.after(at(ticks[0])), Some(at(ticks[1])));
            assert_eq!(daily.after(at(ticks[1])), Some(at(ticks[2])));
        }
    }

    #[test]
    fn j_9_the_number_of_fields_selects_the_dialect() {
        // The first of January 2026 is a Thursday.
        for (text, days) in [
            ("0 0 0 1-7 * MON", ["01-05", "02-02", "03-02"]),
            ("0 0 1-2 * MON", ["01-02", "01-05", "01-12"]),
            ("0 0 */2 * MON", ["01-05", "01-19", "02-09"]),
            ("0 0 * * */3", ["01-03", "01-04", "01-07"]),
            ("0 0 0 * * */3", ["01-04", "01-05", "01-08"]),
            ("0 0 0 ? * FRIL", ["01-30", "02-27", "03-27"]),
        ] {
            let ticks: Vec<_> = ticks_after(text, None, at("01-01T00:00")).unwrap().take(3).collect();
            assert_eq!(ticks, days.map(|day| at(&format!("{day}T00:00"))), "{text}");
        }
    }

    #[test]
    fn equal_schedules_have_one_text_and_invalid_ones_none() {
        let text = |text| Schedule::parse(text, None, 0).map(|schedule| schedule.to_string()).ok();
        for (given, expected) in
            [("1h 30m", "5400s"), ("1d", "86400s"), ("0.25s", "250ms"), (" 0  3 * * mon", "0 3 * * MON UTC")]
        {
            assert_eq!(text(given).as_deref(), Some(expected));
        }
        for invalid in
            ["", "5", "0s", "-1s", "1ms", "1 month", "03:00:00", "0 0 30 2 *", "61 * * * *", "@reboot"]
        {
            assert_eq!(text(invalid), None, "{invalid}");
        }
    }

    proptest! {
        #[test]
        fn both_directions_find_the_same_ticks_when_the_clocks_change(
            text in prop::sample::select(&["30 2 * * *", "0 * * * *", "*/20 2 * * *", "0,30 1-3 * * *"][..]),
            change in prop::sample::select(&["03-29T01:00", "10-25T01:00"][..]),
            offset in -8_000_000..8_000_000i64,
        ) {
            let schedule = in_berlin(text);
            let time = at(change) + offset;
            let last = schedule.until(time).unwrap();
            let next = schedule.after(time).unwrap();
            prop_assert!(last <= time && time < next);
            prop_assert_eq!(schedule.after(last), Some(next));
            prop_assert_eq!(schedule.after(last - 1), Some(last));
        }
    }
}

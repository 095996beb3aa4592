//! Cron expressions: five fields as in Debian's cron, and six as in Spring's `CronExpression` (J-9).
//!
//! `croner` finds the ticks, but has a dialect of its own. This module therefore checks each field, and passes the days
//! to it as plain lists, which mean the same in all dialects.

use std::collections::BTreeSet;

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Year};

/// Sunday is both 0 and 7.
const SUNDAY: u32 = 7;
/// Spring and `croner` choose different weekdays near the end of a month.
const NEAREST_WEEKDAY_MAX: u32 = 27;
const WEEKS_OF_A_MONTH: u32 = 5;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Dialect {
    Debian,
    Spring,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Field {
    Second,
    Minute,
    Hour,
    Day,
    Month,
    Weekday,
}

impl Field {
    const ALL: [Self; 6] = [Self::Second, Self::Minute, Self::Hour, Self::Day, Self::Month, Self::Weekday];

    fn name(self) -> &'static str {
        match self {
            Self::Second => "second",
            Self::Minute => "minute",
            Self::Hour => "hour",
            Self::Day => "day of the month",
            Self::Month => "month",
            Self::Weekday => "day of the week",
        }
    }

    /// Returns the least and the greatest value.
    fn bounds(self) -> (u32, u32) {
        match self {
            Self::Second | Self::Minute => (0, 59),
            Self::Hour => (0, 23),
            Self::Day => (1, 31),
            Self::Month => (1, 12),
            Self::Weekday => (0, SUNDAY),
        }
    }

    /// Returns the names of the values from 1.
    fn names(self) -> &'static [&'static str] {
        match self {
            Self::Month => {
                &["JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"]
            }
            Self::Weekday => &["MON", "TUE", "WED", "THU", "FRI", "SAT", "SUN"],
            _ => &[],
        }
    }
}

/// Parses digits without a sign.
fn number(text: &str) -> Option<u32> {
    let has_only_digits = text.bytes().all(|byte| byte.is_ascii_digit());
    if has_only_digits { text.parse().ok() } else { None }
}

impl Dialect {
    /// Parses one value of a field: a number within its bounds, or a name such as `JAN`.
    fn value(self, field: Field, text: &str) -> Result<u32, String> {
        // Debian's week begins on Sunday, so that `SUN-THU` ascends.
        if self == Self::Debian && field == Field::Weekday && text == "SUN" {
            return Ok(0);
        }

        let (least, greatest) = field.bounds();
        let named = field.names().iter().position(|name| *name == text).map(|index| index as u32 + 1);
        let value = named.or_else(|| number(text)).filter(|value| (least..=greatest).contains(value));
        value.ok_or_else(|| format!("{text:?} is not supported here, use a value from {least} to {greatest}"))
    }

    /// Returns the first and the last value of `*`, `A` or `A-B`.
    fn range(self, field: Field, text: &str, has_step: bool) -> Result<(u32, u32), String> {
        let (least, greatest) = field.bounds();
        let is_week_of_spring = self == Self::Spring && field == Field::Weekday;

        if text == "*" {
            // Spring's week begins on Monday, which shifts the days of a step.
            return Ok((if is_week_of_spring { 1 } else { least }, greatest));
        }
        let Some((first, last)) = text.split_once('-') else {
            let value = self.value(field, text)?;
            // In Spring, `A/STEP` runs from `A` to the greatest value.
            return match (has_step, self) {
                (false, _) => Ok((value, value)),
                (true, Self::Spring) => Ok((value, greatest)),
                (true, Self::Debian) => {
                    Err(format!("a step needs a range, write {value}-{greatest} before it"))
                }
            };
        };

        let first = self.value(field, first)?;
        // Sunday is both 0 and 7. As the start of a range, it must be 0.
        let first = if is_week_of_spring && first == SUNDAY { 0 } else { first };
        let last = self.value(field, last)?;
        match first <= last {
            true => Ok((first, last)),
            false => Err(format!("the range {text} ends before it begins, write a list instead")),
        }
    }

    /// Returns the values of a list of ranges with steps.
    fn values(self, field: Field, text: &str) -> Result<BTreeSet<u32>, String> {
        let (_, greatest) = field.bounds();
        let step_max = greatest + 1;

        let mut values = BTreeSet::new();
        for term in text.split(',') {
            let (range, step) = term.split_once('/').unwrap_or((term, "1"));
            let (first, last) = self.range(field, range, term.contains('/'))?;
            let step = number(step).filter(|step| (1..=step_max).contains(step));
            let step =
                step.ok_or_else(|| format!("a step must be from 1 to {step_max}, or use an interval"))?;
            values.extend((first..=last).step_by(step as usize));
        }
        Ok(values)
    }

    /// Translates a field that consists of one of Spring's special days, such as `L` or `MON#1`.
    ///
    /// Returns `None` for any other text, which is then parsed as a list.
    fn special_day(self, field: Field, text: &str) -> Option<String> {
        match (self, field, text) {
            (Self::Debian, ..) => None,
            (_, Field::Day | Field::Weekday, "?") => Some("*".to_owned()),
            (_, Field::Day, "L" | "LW") => Some(text.to_owned()),
            (_, Field::Day, _) => {
                let day = number(text.strip_suffix('W')?)?;
                (1..=NEAREST_WEEKDAY_MAX).contains(&day).then(|| format!("{day}W"))
            }
            (_, Field::Weekday, _) if text.contains('#') => {
                let (weekday, week) = text.split_once('#')?;
                let week = number(week).filter(|week| (1..=WEEKS_OF_A_MONTH).contains(week))?;
                Some(format!("{}#{week}", self.value(field, weekday).ok()?))
            }
            (_, Field::Weekday, _) => {
                let weekday = self.value(field, text.strip_suffix('L')?).ok()?;
                Some(format!("{weekday}#L"))
            }
            _ => None,
        }
    }

    /// Returns a field in the dialect of `croner`.
    fn translate(self, field: Field, text: &str) -> Result<String, String> {
        if let Some(day) = self.special_day(field, text) {
            return Ok(day);
        }
        let values = self.values(field, text).map_err(|why| format!("invalid {}: {why}", field.name()))?;
        Ok(match field {
            // The form of the time decides what happens when the clocks change (J-6).
            Field::Second | Field::Minute | Field::Hour => text.to_owned(),
            _ => values.iter().map(u32::to_string).collect::<Vec<_>>().join(","),
        })
    }
}

/// Parses an expression in upper case. The error says what is wrong with it.
pub(super) fn parse(text: &str) -> Result<Cron, String> {
    let parser = CronParser::builder().year(Year::Disallowed).sloppy_ranges(true);
    let parser = parser.fixed_time_rule(FixedTimeRule::NoWildcard);

    let (dialect, texts) = match text.split(' ').collect::<Vec<_>>()[..] {
        // All dialects agree on names such as `@daily`.
        [name] if name.starts_with('@') => {
            let why = "unknown name, use @hourly, @daily, @weekly, @monthly or @yearly";
            return parser.build().parse(name).map_err(|_| why.to_owned());
        }
        [minute, hour, day, month, weekday] => (Dialect::Debian, ["0", minute, hour, day, month, weekday]),
        [second, minute, hour, day, month, weekday] => {
            (Dialect::Spring, [second, minute, hour, day, month, weekday])
        }
        _ => {
            return Err(
                "schedule is neither an interval such as 30s nor a cron expression with 5 or 6 fields".into(),
            );
        }
    };

    // In Debian's cron, one of the two days suffices, unless a field begins with a star, as `*/2` does.
    let [.., day, _, weekday] = texts;
    let needs_both_days = dialect == Dialect::Spring || day.starts_with('*') || weekday.starts_with('*');

    let fields = Field::ALL.into_iter().zip(texts).map(|(field, text)| dialect.translate(field, text));
    let translated = fields.collect::<Result<Vec<_>, _>>()?.join(" ");
    let parsed = parser.dom_and_dow(needs_both_days).build().parse(&translated);
    parsed.map_err(|error| format!("cron expression is not supported ({error})"))
}

/// Returns whether a valid expression in upper case fires in each hour of the day.
pub(super) fn has_every_hour(text: &str) -> bool {
    const HOURS_PER_DAY: usize = 24;
    match text.split(' ').collect::<Vec<_>>()[..] {
        [.., hour, _day, _month, _weekday] => {
            Dialect::Spring.values(Field::Hour, hour).is_ok_and(|hours| hours.len() == HOURS_PER_DAY)
        }
        _ => text == "@HOURLY",
    }
}

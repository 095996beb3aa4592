//! The reason for a health. Every reason passes [`HealthReport::new`], when it is written and when it is read.

use std::time::Duration;

use super::instance::Health;
use crate::redaction::redact;

const REASON_BYTES_MAX: usize = 120;
const CHECK_FAILED: &str = "health check failed";
/// Shortest time between two writes that change only the reason.
pub const REASON_INTERVAL: Duration = Duration::from_secs(60);

/// The party that set a health status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HealthSetter {
    /// The process itself.
    Process,
    /// The health check.
    Check,
    /// An operator, who changed the record in the store.
    Operator,
    /// The writer of a record that was only read.
    Unknown,
}

/// A health with its reason. [`Health::because`] creates one, and a plain [`Health`] converts into one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HealthReport {
    pub(super) health: Health,
    pub(super) reason: String,
}

impl Health {
    /// Adds the reason for this health, such as `database unreachable`.
    ///
    /// Every reader of the service sees it, so known secrets are masked. It is cut to one line of 120 bytes.
    /// [`Health::Up`] has no reason.
    pub fn because(self, reason: impl AsRef<str>) -> HealthReport {
        HealthReport::new(self, reason.as_ref())
    }
}

impl From<Health> for HealthReport {
    fn from(health: Health) -> Self {
        Self::new(health, "")
    }
}

impl HealthReport {
    fn new(health: Health, text: &str) -> Self {
        let mut reason = String::new();
        if health != Health::Up && !text.is_empty() {
            for letter in redact(text).trim_start().chars() {
                let letter = if disturbs_a_line(letter) { ' ' } else { letter };
                if reason.len() + letter.len_utf8() > REASON_BYTES_MAX {
                    break;
                }
                reason.push(letter);
            }
        }
        Self { health, reason: reason.trim().to_owned() }
    }

    /// Returns the state in which an instance ends in order.
    pub(super) fn shutting_down() -> Self {
        Health::Draining.because("shutting down")
    }

    /// Returns the reason to record if this result of a leader's check is a failure (E-9).
    pub(crate) fn failure_of_leader(self) -> Option<String> {
        match self.health {
            Health::Up | Health::Degraded | Health::Starting => None,
            _ if self.reason == CHECK_FAILED => Some(self.reason),
            _ => Some(format!("{CHECK_FAILED}: {}", self.reason)),
        }
    }

    /// Fills in a missing reason, which then names the party that set the health.
    pub(super) fn set_by(self, setter: HealthSetter) -> Self {
        if !self.reason.is_empty() {
            return self;
        }
        self.health.because(match (setter, self.health) {
            (HealthSetter::Operator, Health::Draining) => "drained by an operator",
            (HealthSetter::Operator, _) => "set by an operator",
            (_, Health::Starting) => "not ready yet",
            (HealthSetter::Check, _) => CHECK_FAILED,
            (HealthSetter::Process, _) => "set by the application",
            (HealthSetter::Unknown, _) => "no reason given",
        })
    }
}

/// Returns whether a character controls a terminal, ends a line, or changes the direction of the text after it.
fn disturbs_a_line(letter: char) -> bool {
    letter.is_control() || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    proptest! {
        #[test]
        fn r_16_each_health_but_up_has_a_reason_of_one_short_line(
            health in select(vec![
                Health::Starting, Health::Up, Health::Degraded, Health::Draining, Health::Down, Health::Maintenance,
            ]),
            setter in select(vec![
                HealthSetter::Process, HealthSetter::Check, HealthSetter::Operator, HealthSetter::Unknown,
            ]),
            text in "[ \n\u{1b}\u{202e}]{0,3}|[aé€ \n\u{1b}\u{202e}]{0,200}",
        ) {
            let report = health.because(text).set_by(setter);
            prop_assert_eq!(report.reason.is_empty(), health == Health::Up);
            prop_assert!(report.reason.len() <= 120);
            let has_control = report.reason.contains(['\n', '\u{1b}', '\u{202e}']);
            prop_assert!(!has_control);
            // Otherwise an owner would find its own record changed, and write it again.
            prop_assert_eq!(health.because(&report.reason), report);
        }
    }
}

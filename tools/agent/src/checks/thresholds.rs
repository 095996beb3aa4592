//! Consul's rules for the status of a check.

use folkmoot_client::recipes::registry::Health;

use super::Schedule;

/// The latest results in a row. Both counts are zero only before the first result.
#[derive(Default)]
pub(super) struct Thresholds {
    successes: u32,
    failures: u32,
}

impl Thresholds {
    /// Counts a result, and returns the new status. A failure never improves the status.
    pub fn on_result(
        &mut self,
        schedule: &Schedule,
        warn_after: u32,
        status: Health,
        result: Health,
    ) -> Health {
        // Consul begins with both thresholds reached, so the first result counts at once.
        let is_first_result = self.successes == 0 && self.failures == 0;
        if is_first_result {
            self.successes = schedule.successes;
            self.failures = schedule.failures;
        }

        if result != Health::Down {
            self.successes = self.successes.saturating_add(1);
            self.failures = 0;
            return if self.successes >= schedule.successes { result } else { status };
        }

        self.successes = 0;
        self.failures = self.failures.saturating_add(1);
        match status {
            Health::Up | Health::Degraded if self.failures >= schedule.failures => Health::Down,
            Health::Up if self.failures >= warn_after => Health::Degraded,
            _ => status,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histories_end_as_in_consul() {
        let health = |letter| match letter {
            'p' => Health::Up,
            'w' => Health::Degraded,
            _ => Health::Down,
        };
        // The statuses begin with the initial one.
        for (threshold, warn_after, results, statuses) in [
            (1, 1, "pcpcpcpwp", "cpcpcpcpwp"),
            (3, 3, "pppwcccwwwp", "cpppwwwcccwp"),
            (3, 3, "ccccppp", "pccccccp"),
            (3, 2, "pcccpcc", "cppwcccc"),
        ] {
            let schedule = Schedule { failures: threshold, successes: threshold, ..Schedule::default() };
            let mut thresholds = Thresholds::default();
            let statuses: Vec<_> = statuses.chars().map(health).collect();
            for (at, result) in results.chars().map(health).enumerate() {
                let status = thresholds.on_result(&schedule, warn_after, statuses[at], result);
                assert_eq!(status, statuses[at + 1], "{results} at {at}");
            }
        }
    }
}

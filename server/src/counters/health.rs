//! Results of the health endpoints.

use super::instruments::{Counter, Gauge};

const CHECK_COUNT: usize = 5;

/// The checks of `/livez` and `/readyz`, each with its endpoint.
pub static CHECKS: [(&str, &str); CHECK_COUNT] = [
    ("livez", "serializable_read"),
    ("readyz", "data_corruption"),
    ("readyz", "linearizable_read"),
    ("readyz", "non_learner"),
    ("readyz", "serializable_read"),
];

/// Results of the health endpoints.
#[derive(Default)]
pub struct HealthMetrics {
    /// Successful requests for `/health`.
    pub successes: Counter,
    /// Failed requests for `/health`.
    pub failures: Counter,
    /// Results of each check, in the order of [`CHECKS`].
    pub checks: [CheckMetrics; CHECK_COUNT],
}

/// Results of one check.
#[derive(Default)]
pub struct CheckMetrics {
    /// Successful checks.
    pub successes: Counter,
    /// Failed checks.
    pub failures: Counter,
    /// 1 if the last check was successful, otherwise 0.
    pub last: Gauge,
}

impl HealthMetrics {
    /// Records a request for `/health`.
    pub fn answered(&self, is_healthy: bool) {
        if is_healthy { self.successes.increment() } else { self.failures.increment() }
    }

    /// Records the result of one `/livez` or `/readyz` check.
    pub fn checked(&self, endpoint: &str, name: &str, success: bool) {
        let Some(index) = CHECKS.iter().position(|check| *check == (endpoint, name)) else { return };

        let check = &self.checks[index];
        if success {
            check.successes.increment()
        } else {
            check.failures.increment()
        }
        check.last.set(u64::from(success));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_records_its_counts_and_its_last_result() {
        let health = HealthMetrics::default();
        health.checked("readyz", "non_learner", true);
        health.checked("readyz", "non_learner", false);
        health.checked("livez", "non_learner", true);
        let check = &health.checks[3];
        assert_eq!((check.successes.get(), check.failures.get(), check.last.get()), (1, 1, 0));
    }
}

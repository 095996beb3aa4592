//! The settings with which a running member could not start again.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A check that takes longer counts as failed until it ends. A start would hang at the same mount.
const CHECK_TIME_MAX: Duration = Duration::from_secs(30);

/// Results of the checks, by the name of the setting. Every user may read them, so the reasons go only to the log.
#[derive(Default)]
pub struct NextStart {
    failed: Mutex<BTreeSet<&'static str>>,
    running: Mutex<Option<(&'static str, Instant)>>,
    /// The voters that `--cluster-file` has listed most recently, in the form of `--initial-cluster`.
    pub listed_voters: Mutex<Option<String>>,
}

impl NextStart {
    /// Runs the check of a setting, and logs each change of its result.
    pub fn record(&self, setting: &'static str, check: impl FnOnce() -> Result<(), String>) {
        *self.running.lock() = Some((setting, Instant::now()));
        let result = check();
        *self.running.lock() = None;

        let has_changed = match result {
            Ok(()) => self.failed.lock().remove(setting),
            Err(_) => self.failed.lock().insert(setting),
        };
        if !has_changed {
            return;
        }
        match result {
            Ok(()) => tracing::info!(setting, "a setting is usable again"),
            Err(error) => {
                tracing::warn!(setting, error, "the next start would fail, repair this before a restart")
            }
        }
    }

    /// Returns the settings whose last check has failed or hangs.
    pub fn unusable(&self) -> BTreeSet<&'static str> {
        let hanging = self.running.lock().filter(|(_, since)| since.elapsed() > CHECK_TIME_MAX);
        let mut settings = self.failed.lock().clone();
        settings.extend(hanging.map(|(setting, _)| setting));
        settings
    }
}

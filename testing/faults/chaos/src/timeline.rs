//! The timeline of a round: events are printed as they happen and kept for the report.

use std::sync::{Mutex, PoisonError};
use std::time::Instant;

/// The timeline of one round.
pub struct Timeline {
    began: Instant,
    label: String,
    lines: Mutex<Vec<String>>,
    quiet: bool,
}

impl Timeline {
    /// Starts a timeline now; a quiet one prints nothing.
    pub fn begin(label: &str, quiet: bool) -> Timeline {
        Timeline { began: Instant::now(), label: label.to_owned(), lines: Mutex::new(Vec::new()), quiet }
    }

    /// Adds an event that happens now.
    pub fn note(&self, text: &str) {
        let line = format!("{} {:7.3} s  {text}", self.label, self.began.elapsed().as_secs_f64());
        if !self.quiet {
            crate::print_line(&line);
        }
        self.lines.lock().unwrap_or_else(PoisonError::into_inner).push(line);
    }

    /// Returns all lines so far.
    pub fn text(&self) -> String {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner).join("\n")
    }
}

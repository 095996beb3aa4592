//! The trace of a run: its last lines, for debugging, and a hash over all events, for comparing two runs.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::time::{Nanos, seconds};

/// Trace lines, shared with the caller so that they survive a panic of the simulation.
pub type Lines = Arc<Mutex<VecDeque<String>>>;

/// Number of lines kept; the oldest are dropped first.
const LINES_MAX: usize = 400_000;

/// Hash and lines of one run.
#[derive(Default)]
pub struct Trace {
    lines: Option<Lines>,
    hash: u64,
}

impl Trace {
    /// Creates a trace that also keeps lines.
    pub fn with_lines(lines: Lines) -> Self {
        Self { lines: Some(lines), hash: 0 }
    }

    /// Mixes a number into the hash.
    pub fn mix(&mut self, number: u64) {
        self.hash = (self.hash ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    }

    /// Returns the hash over all numbers mixed in so far.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// Adds a line, if the trace keeps lines.
    pub fn line(&self, now: Nanos, text: impl FnOnce() -> String) {
        if let Some(lines) = &self.lines {
            let mut lines = lines.lock();
            if lines.len() == LINES_MAX {
                lines.pop_front();
            }
            lines.push_back(format!("{:>9} {}", seconds(now), text()));
        }
    }
}

//! Limits how often a log line is written, for lines that clients can cause at will.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Allows a number of lines per period.
pub struct LogThrottle {
    lines_max: usize,
    period: Duration,
    state: Mutex<State>,
}

struct State {
    period_start: Option<Instant>,
    lines: usize,
    suppressed: u64,
}

impl LogThrottle {
    /// Creates a throttle that allows `lines_max` lines in each `period`.
    pub const fn new(lines_max: usize, period: Duration) -> Self {
        Self { lines_max, period, state: Mutex::new(State { period_start: None, lines: 0, suppressed: 0 }) }
    }

    /// Returns `None` if this line must be suppressed. Otherwise returns the number of lines suppressed since the last
    /// one was logged.
    pub fn admit(&self) -> Option<u64> {
        self.admit_if(|lines, lines_max| lines < lines_max)
    }

    /// Returns `None` if this line must be suppressed, and otherwise the number of lines suppressed since the last one.
    /// `has_room` decides, from the number of lines in this period and their maximum.
    pub fn admit_if(&self, has_room: impl FnOnce(usize, usize) -> bool) -> Option<u64> {
        let mut state = self.state.lock();
        if state.period_start.is_none_or(|start| start.elapsed() >= self.period) {
            state.period_start = Some(Instant::now());
            state.lines = 0;
        }

        if !has_room(state.lines, self.lines_max) {
            state.suppressed += 1;
            return None;
        }
        state.lines += 1;
        Some(std::mem::take(&mut state.suppressed))
    }
}

//! Limits how often a log line is written, for lines that clients can cause at will.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Allows a number of lines per period.
pub struct LogThrottle {
    lines_max: u32,
    period: Duration,
    state: Mutex<State>,
}

struct State {
    period_start: Option<Instant>,
    lines: u32,
    suppressed: u64,
}

impl LogThrottle {
    /// Creates a throttle that allows `lines_max` lines in each `period`.
    pub const fn new(lines_max: u32, period: Duration) -> Self {
        Self { lines_max, period, state: Mutex::new(State { period_start: None, lines: 0, suppressed: 0 }) }
    }

    /// Returns `None` if this line must be suppressed. Otherwise returns the number of lines suppressed since the last
    /// one was logged.
    pub fn admit(&self) -> Option<u64> {
        let mut state = self.state.lock();
        if state.period_start.is_none_or(|start| start.elapsed() >= self.period) {
            (state.period_start, state.lines) = (Some(Instant::now()), 0);
        }
        if state.lines >= self.lines_max {
            state.suppressed += 1;
            return None;
        }
        state.lines += 1;
        Some(std::mem::take(&mut state.suppressed))
    }
}

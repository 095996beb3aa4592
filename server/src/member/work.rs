//! The allowance that a command gets for its [work](folkmoot_core::mvcc::work).
//!
//! The write queue charges a command for its estimated work, and the allowance follows that estimate. A command that
//! outgrows it has no effect, and queues again at a higher price. So the write window bounds the work in the log,
//! whatever the state has become.

use folkmoot_core::limits::WORK_BYTES_MAX;

/// Work that each allowance includes, enough for a few small keys that appear after the estimate.
const MARGIN_BYTES: usize = 16 << 10;
/// The next estimate, as a multiple of an allowance that was too small. A command needs at most five attempts.
const RETRY_FACTOR: usize = 4;

/// The estimated work of a command. The default is no work.
#[derive(Clone, Copy, Default, Debug)]
pub struct Work {
    /// Stored data that applying the command would read or rewrite now.
    pub estimated_bytes: usize,
    /// Whether another state could make it more.
    pub needs_allowance: bool,
}

impl Work {
    /// Returns the work that the command may do: twice its estimate plus a margin. `None` if it needs no allowance.
    pub(super) fn allowance_bytes(self) -> Option<usize> {
        self.needs_allowance.then(|| (2 * self.estimated_bytes + MARGIN_BYTES).min(WORK_BYTES_MAX))
    }

    /// Returns the estimate for the next attempt; `None` if no larger allowance exists.
    pub(super) fn raised(self) -> Option<Self> {
        let allowance_bytes = self.allowance_bytes().filter(|bytes| *bytes < WORK_BYTES_MAX)?;
        let estimated_bytes = (RETRY_FACTOR * allowance_bytes).min(WORK_BYTES_MAX);
        Some(Self { estimated_bytes, ..self })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fifth_attempt_has_the_largest_allowance() {
        let first = Work { estimated_bytes: 0, needs_allowance: true };
        let attempts: Vec<_> = std::iter::successors(Some(first), |work| work.raised()).collect();
        assert_eq!(attempts.len(), 5);
        assert_eq!(attempts[4].allowance_bytes(), Some(WORK_BYTES_MAX));
        assert!(Work::default().raised().is_none());
    }
}

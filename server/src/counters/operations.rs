//! Durations of operations by type and result.

use std::sync::OnceLock;
use std::time::Duration;

use folkmoot_core::command::Kind;

use super::instruments::Histogram;

/// Type of an operation, as in the labels `op` and `type`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    /// A range read.
    Range,
    /// A transaction that only reads.
    ReadonlyTxn,
    /// A command that goes through the Raft log.
    Command(Kind),
}

/// Number of read operations. Their indexes come before those of the commands.
const READS: usize = 2;
/// Size of the tables. A command whose index does not fit is not recorded.
const OPERATIONS_MAX: usize = 64;

impl Operation {
    fn index(self) -> usize {
        match self {
            Self::Range => 0,
            Self::ReadonlyTxn => 1,
            Self::Command(kind) => READS + kind as usize,
        }
    }

    /// Returns all operations.
    pub fn all() -> impl Iterator<Item = Self> {
        let commands = (0..=u8::MAX).filter_map(Kind::from_number).map(Self::Command);
        [Self::Range, Self::ReadonlyTxn].into_iter().chain(commands)
    }

    /// Returns etcd's name for the operation, or the name of the command if etcd has no such operation.
    pub fn name(self) -> String {
        match self {
            Self::Command(Kind::Compact) => "Compaction".into(),
            Self::Command(Kind::MemberPublish) => "ClusterMemberAttrSet".into(),
            Self::Command(Kind::ClusterVersion) => "ClusterVersionSet".into(),
            Self::Command(kind) => format!("{kind:?}"),
            other => format!("{other:?}"),
        }
    }
}

/// A histogram for each operation that occurred, separately for success and failure.
pub struct Durations {
    /// Indexed by operation. Each pair is `[failure, success]`.
    histograms: [[OnceLock<Histogram>; 2]; OPERATIONS_MAX],
    first: Duration,
    buckets: usize,
}

impl Durations {
    /// Creates a table of histograms in seconds. Each has `buckets` bounds, starting at `first` and doubling.
    pub fn new(first: Duration, buckets: usize) -> Self {
        let histograms = std::array::from_fn(|_| [OnceLock::new(), OnceLock::new()]);
        Self { histograms, first, buckets }
    }

    /// Returns the histogram of an operation with this result, and creates it on first use. Returns `None` if the
    /// operation's index is out of range.
    pub fn of(&self, operation: Operation, success: bool) -> Option<&Histogram> {
        let histogram = &self.histograms.get(operation.index())?[usize::from(success)];
        Some(histogram.get_or_init(|| Histogram::in_seconds(self.first, self.buckets)))
    }

    /// Returns the histogram of an operation with this result, if the operation occurred.
    pub fn get(&self, operation: Operation, success: bool) -> Option<&Histogram> {
        self.histograms.get(operation.index())?[usize::from(success)].get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_a_histogram_for_every_operation() {
        let durations = Durations::new(Duration::from_millis(1), 14);
        let mut names = Vec::new();
        for operation in Operation::all() {
            names.push(operation.name());
            assert!(durations.get(operation, true).is_none(), "{operation:?} shares a histogram");
            durations
                .of(operation, true)
                .expect("the table is large enough")
                .observe(Duration::from_millis(1));
            assert_eq!(durations.get(operation, true).expect("was created").count(), 1);
            assert!(durations.get(operation, false).is_none());
        }
        assert_eq!(names[..4], ["Range", "ReadonlyTxn", "Put", "DeleteRange"]);
    }
}

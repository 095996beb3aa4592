//! The latest result of the leader's scan of applications.

use std::collections::BTreeMap;
use std::time::Instant;

use crate::config::problems::{ProblemCount, WorkMetrics};

/// The problems of applications, as the leader has last found them.
#[derive(Clone, Debug)]
pub struct LastScan {
    /// The series of `folkmoot_problems`.
    pub counts: Vec<ProblemCount>,
    /// The series of jobs and queues, by environment.
    pub work: BTreeMap<String, WorkMetrics>,
    /// End of the last round that succeeded. Before the first, the time at which this member began to scan.
    pub at: Instant,
}

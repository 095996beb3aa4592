//! The latest result of the leader's survey of applications.

use std::time::Instant;

use crate::config::problems::ProblemCount;

/// The problems of applications, as the leader has last found them.
#[derive(Clone, Debug)]
pub struct Surveyed {
    /// The series of `folkmoot_problems`.
    pub counts: Vec<ProblemCount>,
    /// End of the last round that succeeded. Before the first, the time at which this member began to survey.
    pub at: Instant,
}

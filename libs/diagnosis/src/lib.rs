//! Finds the problems of a cluster in the statuses of its members, without any I/O.
//!
//! The members run these checks each second for the list of problems. `folkmoot inspect` runs them on facts that it
//! collects itself, which include hashes and a test request.
//!
//! Invariants:
//! - A fact that a check needs and lacks is a problem, unless a flag has excluded the check.
//! - The first command of each piece of advice changes neither keys, members nor alarms.
//! - No advice treats a member as lost while there is evidence that it is running.
//! - While nothing commits, the only change that advice offers is the one that restores a quorum.

mod advice;
mod checks;
mod member;
pub mod text;
mod tracking;

pub use advice::{Advice, Check, FirstStep, Remedy, Verdict};
pub use checks::{CLUSTER_FILE, Cluster, LISTED_VOTERS};
pub use member::{FENCE, MemberReport, Stray, UNUSABLE_SETTING};

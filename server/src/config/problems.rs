//! The interface between a member and the scan behind `folkmoot_problems`. The scan builds on the SDK, so the
//! binary supplies it.

use std::collections::BTreeMap;
use std::io;

use futures_util::future::BoxFuture;

use super::console::Connect;

/// The value of `--problem-metrics`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ProblemMetrics {
    /// The member scans nothing.
    Off,
    /// One series for each problem, with a number in place of its subject unless the scraper has a login.
    #[default]
    Kinds,
    /// One series for each problem, with the name of its subject for every scraper.
    Subjects,
}

/// One series of `folkmoot_problems`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProblemCount {
    /// Environment of their subject; empty for none.
    pub environment: String,
    /// Kind of the problems, such as `job-failed`.
    pub kind: &'static str,
    /// `critical` or `warning`.
    pub severity: &'static str,
    /// Kind of their subject, such as `job`. With `subject`, it identifies an incident.
    pub subject_kind: &'static str,
    /// Name of their subject; empty for the problems that are not listed by name.
    pub subject: String,
    /// Number of problems that are not dismissed.
    pub count: u64,
}

/// The series of jobs, queues and links, by subject. The empty subject stands for all that are not listed by name.
#[derive(Clone, Debug, Default)]
pub struct WorkMetrics {
    /// Ticks that jobs have skipped since the scan began.
    pub skipped_ticks: BTreeMap<String, u64>,
    /// Messages that are neither acknowledged nor dead.
    pub queue_messages: BTreeMap<String, u64>,
    /// Age of the oldest of them.
    pub queue_age_seconds: BTreeMap<String, u64>,
    /// How far a link is behind its source.
    pub link_lag_seconds: BTreeMap<String, u64>,
}

/// The series about applications, with or without the names of their subjects.
#[derive(Clone, Debug, Default)]
pub struct Series {
    /// The series of `folkmoot_problems`.
    pub counts: Vec<ProblemCount>,
    /// The series of jobs, queues and links, by environment. The empty name stands for none.
    pub work: BTreeMap<String, WorkMetrics>,
}

/// The result of one round of a [`ProblemScan`].
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// The series for a scraper that may see names.
    pub named: Series,
    /// The series for any other.
    pub anonymous: Series,
    /// Estimated memory that the scan keeps for its next round.
    pub bytes_held: usize,
    /// Whether the round ran out of time while it was making progress, so that the series are incomplete.
    pub is_reading: bool,
}

/// Starts the scans of a member.
pub trait ProblemScanner: std::fmt::Debug + Send + Sync {
    /// Returns the prefixes that a scan begins with. None starts while the history has no key below them.
    fn prefixes(&self) -> &'static [&'static str];

    /// Starts a scan. Calls through `connect` have all permissions.
    fn start(&self, connect: Connect) -> io::Result<Box<dyn ProblemScan>>;
}

/// A series of rounds that find the problems of applications. Dropping it frees its memory and its connections.
pub trait ProblemScan: Send {
    /// Runs one round. Must not compute on the calling thread.
    fn round(&mut self) -> BoxFuture<'_, io::Result<Findings>>;
}

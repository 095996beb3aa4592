//! The latest result of the leader's scan of applications.

use std::sync::Arc;
use std::time::Instant;

use crate::config::problems::{Findings, Series};

/// The problems of applications, as the leader has last found them.
#[derive(Clone, Debug)]
pub struct LastScan {
    /// The result of the last round that succeeded.
    pub findings: Arc<Findings>,
    /// End of that round. Before the first, the time at which this member began to scan.
    pub at: Instant,
}

impl LastScan {
    /// Returns the series with or without names.
    pub fn series(&self, has_names: bool) -> &Series {
        if has_names { &self.findings.named } else { &self.findings.anonymous }
    }
}

//! Reports a background task that keeps failing: in a gauge, and in the log at the start and at the end.

use std::fmt::Display;
use std::time::Instant;

use crate::metrics::{Counted, FAILING_KV_TASKS};

pub struct Trouble {
    task: &'static str,
    failing: Option<(Instant, Counted)>,
}

impl Trouble {
    pub fn new(task: &'static str) -> Self {
        Self { task, failing: None }
    }

    pub fn begin(&mut self, error: impl Display) {
        if self.failing.is_none() {
            tracing::warn!(task = self.task, %error, "a task of --kv-writes fails, will retry");
            self.failing = Some((Instant::now(), FAILING_KV_TASKS.enter()));
        }
    }

    pub fn end(&mut self) {
        if let Some((since, _)) = self.failing.take() {
            tracing::info!(task = self.task, failed_for = ?since.elapsed(), "a task of --kv-writes works again");
        }
    }

    pub fn report(&mut self, result: Result<(), impl Display>) {
        match result {
            Ok(()) => self.end(),
            Err(error) => self.begin(error),
        }
    }
}

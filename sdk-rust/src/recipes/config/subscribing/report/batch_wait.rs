//! Follows the reports of a namespace while a reader waits for its slot (CF-22).

use std::sync::Arc;

use tokio::time::{Instant, sleep_until, timeout_at};

use crate::client::Client;
use crate::error::{ErrorKind, Result};
use crate::kv::Keys;
use crate::recipes::config::namespace::{READERS, key_of};
use crate::recipes::config::releases::report::Reports;
use crate::recipes::config::subscribing::decide::batches::{BatchQueue, RollingRestart};
use crate::view::{PrefixView, REREAD_PAUSE, ViewEvent};

/// The place of a reader's report.
#[derive(Clone)]
pub(crate) struct Position {
    pub namespace: String,
    pub revision: i64,
}

pub(crate) struct BatchWait {
    client: Client,
    restart: RollingRestart,
    notice: fn(&str),
    view: Option<PrefixView>,
    queue: BatchQueue,
    /// End of the random delay. A later release does not move it, so frequent releases cannot starve the reader.
    delayed_until: Option<Instant>,
    is_announced: bool,
    /// Whether the reader is still starting with earlier values, and needs a slot only afterwards.
    pub is_early: bool,
}

impl BatchWait {
    pub fn new(client: Client, restart: RollingRestart, notice: fn(&str)) -> Self {
        Self {
            client,
            restart,
            notice,
            view: None,
            queue: BatchQueue::default(),
            delayed_until: None,
            is_announced: false,
            is_early: false,
        }
    }

    /// Waits until the reader must report again, and returns whether it has a slot. `position` is `None` for a reader
    /// that cannot report. May be dropped and called again.
    pub async fn next(&mut self, position: Option<&Position>) -> bool {
        if self.is_early {
            return self.observe(position).await;
        }
        if let Some(position) = position {
            match self.follow(position).await {
                Ok(has_slot) => return has_slot,
                // A reader that may not read the reports falls back to the random delay.
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
                Err(error) => {
                    self.announce(&format!("release waits, because the reports are unreadable: {error}"));
                    tokio::time::sleep(REREAD_PAUSE).await;
                    return false;
                }
            }
        }

        let delay = self.restart.delay_max().mul_f64(rand::random());
        if !delay.is_zero() {
            self.announce(&format!(
                "reader cannot report, so it joins no batch and applies the change after a random delay; delay={delay:.1?}"
            ));
        }
        let until = *self.delayed_until.get_or_insert(Instant::now() + delay);
        sleep_until(until).await;
        true
    }

    /// Shows the first reason for this wait.
    pub fn announce(&mut self, reason: &str) {
        if !self.is_announced && !self.is_early {
            self.is_announced = true;
            (self.notice)(reason);
        }
    }

    /// Follows the reports before the reader waits, so that it knows which slots are left to new processes by then.
    /// Never returns.
    async fn observe(&mut self, position: Option<&Position>) -> bool {
        // The wait itself reports an error.
        if let Some(position) = position
            && self.open(position).await.is_ok()
        {
            while let Ok(true) = self.receive().await {}
        }
        std::future::pending().await
    }

    /// Follows the reports until the reader must report again, and returns whether it has a slot. Decides only once
    /// the view contains the reader's own report at `position`.
    async fn follow(&mut self, position: &Position) -> Result<bool> {
        self.open(position).await?;
        loop {
            let now = Instant::now();
            let has_caught_up = self
                .view
                .as_ref()
                .is_some_and(|view| !view.is_stale() && view.revision() >= position.revision);
            if has_caught_up {
                if self.queue.has_slot(position.revision, self.restart.percent, now) {
                    return Ok(true);
                }
                self.announce("new release waits for this reader's batch");
            }

            let Ok(is_open) = timeout_at(self.queue.next_deadline(now), self.receive()).await else {
                continue;
            };
            if !is_open? {
                return Ok(false);
            }
        }
    }

    /// Reads the reports and starts to watch them, unless that has been done.
    async fn open(&mut self, position: &Position) -> Result<()> {
        if self.view.is_none() {
            let prefix = key_of(&position.namespace, READERS);
            let reports = Arc::new(Reports { prefix_bytes: prefix.len() });
            let view = PrefixView::of_selection(&self.client, Keys::prefix(prefix), Some(reports)).await?;
            view.values().for_each(|kv| self.queue.put(kv));
            self.view = Some(view);
        }
        Ok(())
    }

    /// Passes the next event of the open view to the queue. Returns whether the view is still open.
    async fn receive(&mut self) -> Result<bool> {
        match self.view.as_mut().expect("the caller has opened it").next().await? {
            ViewEvent::Change(change) => {
                change.put.iter().for_each(|kv| self.queue.put(kv));
                change.gone.iter().for_each(|kv| self.queue.delete(&kv.key));
            }
            // Positions from before a restore mean nothing after it.
            ViewEvent::Reset => {
                self.view = None;
                self.queue = BatchQueue::default();
            }
            ViewEvent::Stale | ViewEvent::Fresh => {}
        }
        Ok(self.view.is_some())
    }
}

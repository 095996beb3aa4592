//! Follows the reports of a namespace while a reader waits for its turn (CF-22).

use std::sync::Arc;

use tokio::time::{Instant, sleep_until, timeout_at};

use super::turns::{Standing, TurnQueue, Turns};
use crate::client::Client;
use crate::error::{ErrorKind, Result};
use crate::kv::Keys;
use crate::recipes::config::namespace::{READERS, key_of};
use crate::recipes::config::releases::report::Reports;
use crate::recipes::config::releases::writer::{Writer, writers};
use crate::view::{PrefixView, REREAD_PAUSE, ViewEvent};

/// The place of a reader's report.
#[derive(Clone)]
pub(super) struct Position {
    pub namespace: String,
    pub revision: i64,
}

pub(super) struct TurnWait {
    client: Client,
    turns: Turns,
    notice: fn(&str),
    view: Option<PrefixView>,
    queue: TurnQueue,
    /// End of the random delay. A later release does not move it, so frequent releases cannot starve the reader.
    delayed_until: Option<Instant>,
    is_announced: bool,
}

impl TurnWait {
    pub fn new(client: Client, turns: Turns, notice: fn(&str)) -> Self {
        Self {
            client,
            turns,
            notice,
            view: None,
            queue: TurnQueue::default(),
            delayed_until: None,
            is_announced: false,
        }
    }

    /// Waits until the reader must report again, and returns the standing to report. `position` is `None` for a reader
    /// that cannot report. May be dropped and called again.
    pub async fn next(
        &mut self,
        version: &str,
        position: Option<&Position>,
        reported: &Standing,
    ) -> Standing {
        if let Some(position) = position {
            match self.follow(version, position, reported).await {
                Ok(standing) => return standing,
                // A reader that may not read the reports falls back to the random delay.
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
                Err(error) => {
                    self.announce(&format!("release waits, because the reports are unreadable: {error}"));
                    tokio::time::sleep(REREAD_PAUSE).await;
                    return reported.clone();
                }
            }
        }

        let delay = self.turns.delay_max().mul_f64(rand::random());
        if !delay.is_zero() {
            self.announce(&format!(
                "reader cannot report, so it takes no turn and applies the change after a random delay; delay={delay:.1?}"
            ));
        }
        let until = *self.delayed_until.get_or_insert(Instant::now() + delay);
        sleep_until(until).await;
        Standing::Granted
    }

    /// Shows the first reason for this wait.
    pub fn announce(&mut self, reason: &str) {
        if !self.is_announced {
            self.is_announced = true;
            (self.notice)(reason);
        }
    }

    /// Follows the reports until the reader must report again, and returns the standing to report. Decides only once
    /// the view contains the reader's own report at `position`.
    async fn follow(&mut self, version: &str, position: &Position, reported: &Standing) -> Result<Standing> {
        if self.view.is_none() {
            let prefix = key_of(&position.namespace, READERS);
            let reports = Arc::new(Reports { prefix_bytes: prefix.len() });
            let view = PrefixView::of_selection(&self.client, Keys::prefix(prefix), Some(reports)).await?;
            view.values().for_each(|kv| self.queue.put(kv));
            self.view = Some(view);
        }

        loop {
            self.judge_objections(version).await;

            let now = Instant::now();
            let has_caught_up = self
                .view
                .as_ref()
                .is_some_and(|view| !view.is_stale() && view.revision() >= position.revision);
            if has_caught_up {
                match self.queue.standing(version, position.revision, self.turns.percent, now) {
                    // A stopped reader has left the queue, so it must report as waiting before it gets a turn.
                    Standing::Granted if *reported != Standing::Waiting => return Ok(Standing::Waiting),
                    standing if standing != *reported => return Ok(standing),
                    Standing::Waiting => self.announce("new release waits for this reader's turn"),
                    _ => {}
                }
            }

            let view = self.view.as_mut().expect("was opened above");
            let Ok(event) = timeout_at(self.queue.next_deadline(now), view.next()).await else { continue };
            match event? {
                ViewEvent::Change(change) => {
                    change.put.iter().for_each(|kv| self.queue.put(kv));
                    change.gone.iter().for_each(|kv| self.queue.delete(&kv.key));
                }
                // Positions from before a restore mean nothing after it.
                ViewEvent::Reset => {
                    self.view = None;
                    self.queue = TurnQueue::default();
                    return Ok(Standing::Waiting);
                }
                ViewEvent::Stale | ViewEvent::Fresh => {}
            }
        }
    }

    /// Decides on each report that rejects `version`. A rejection stops the release, unless the store shows that its
    /// user has lost the right to report (CF-18).
    async fn judge_objections(&mut self, version: &str) {
        while let Some((key, revision)) = self.queue.objection(version) {
            match writers(&self.client, &[(key.clone(), revision)]).await.as_deref() {
                Ok([Writer::User { is_revoked: true, .. }]) => self.queue.dismiss(&key),
                _ => self.queue.uphold(&key),
            }
        }
    }
}

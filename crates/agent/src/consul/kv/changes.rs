//! Follows the changes below `--kv-prefix` without keeping values, to wake blocking queries.

use std::time::Duration;

use folkmoot_client::{Get, Keys, WatchBatch};
use futures_util::StreamExt as _;

use super::history::History;
use super::layout::{Folder, RESERVED, is_reserved};
use super::{Store, Trouble};

const FOLLOW_RETRY: Duration = Duration::from_secs(1);
/// A slow watch delays the response to a write for at most this long.
const CATCH_UP_MAX: Duration = Duration::from_millis(100);

#[derive(Default)]
pub struct Changes {
    pub keys: History,
    /// The index of the last start or end of a session.
    pub sessions: u64,
    /// Rises whenever a change may go unnoticed. Every blocking query then reads again, or fails. A holder that is cut
    /// off from the store thus does not go on trusting its lock.
    pub interruptions: u64,
    revision: i64,
}

impl Changes {
    fn restart_at(&mut self, revision: i64) {
        self.revision = revision;
        self.keys = History::starting_at(revision.unsigned_abs());
        self.sessions = revision.unsigned_abs();
        self.interruptions += 1;
    }

    fn apply(&mut self, batch: &WatchBatch) {
        self.revision = batch.revision;
        let index = batch.revision.unsigned_abs();
        for event in &batch.events {
            if !is_reserved(&event.kv.key) {
                self.keys.record(&event.kv.key_text(), index);
            } else if Folder::Sessions.name(&event.kv.key).is_some() {
                self.sessions = index;
            }
        }
    }
}

impl Store {
    /// Runs for the life of the agent.
    pub(super) async fn follow_changes(&self) {
        let mut trouble = Trouble::new("watch the keys");
        loop {
            if let Err(error) = self.watch_changes(&mut trouble).await {
                trouble.begin(error);
            }
            self.interrupt_queries();
            tokio::time::sleep(FOLLOW_RETRY).await;
        }
    }

    async fn watch_changes(&self, trouble: &mut Trouble) -> folkmoot_client::Result<()> {
        let revision = self.client.get(Get::new(RESERVED).count_only()).await?.header.revision;
        let mut watcher = self.client.watch(Keys::all()).from_revision(revision + 1).open().await?;
        self.changes.send_modify(|changes| changes.restart_at(revision));
        trouble.end();

        while let Some(batch) = watcher.next().await.transpose()? {
            self.changes.send_modify(|changes| changes.apply(&batch));
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    pub(super) fn interrupt_queries(&self) {
        self.changes.send_modify(|changes| changes.interruptions += 1);
    }

    /// Waits briefly for a write of this agent, so that the writer's next read has a new index.
    pub(super) async fn catch_up(&self, revision: i64) {
        let mut changes = self.changes.subscribe();
        let _ = tokio::time::timeout(CATCH_UP_MAX, changes.wait_for(|changes| changes.revision >= revision))
            .await;
    }
}

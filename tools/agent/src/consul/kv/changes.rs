//! Follows the changes below `--kv-prefix` without keeping values, to wake blocking queries.

use std::collections::VecDeque;
use std::time::Duration;

use folkmoot_client::{Get, Keys, WatchBatch};
use futures_util::StreamExt as _;

use super::history::History;
use super::layout::{Folder, RESERVED, is_reserved};
use super::{Store, Trouble};

const FOLLOW_RETRY: Duration = Duration::from_secs(1);
/// A slow watch delays the response to a write for at most this long.
const CATCH_UP_MAX: Duration = Duration::from_millis(100);
/// A query that falls behind by more revisions may return once without a change.
const RECENT_REVISIONS_MAX: usize = 256;

#[derive(Default)]
pub struct Changes {
    pub keys: History,
    /// The index of the last start or end of a session.
    pub sessions: u64,
    /// Rises whenever a change may go unnoticed. Every blocking query then reads again, or fails. A holder that is cut
    /// off from the store thus does not go on trusting its lock.
    pub interruptions: u64,
    /// The watch has delivered all changes up to this revision.
    pub revision: i64,
    /// The revisions of the latest changes, the oldest first.
    recent: VecDeque<i64>,
}

impl Changes {
    /// Returns whether it is certain that nothing changed after the revision `start`, up to and including `end`.
    pub fn is_quiet_between(&self, start: i64, end: i64) -> bool {
        let is_covered = self.recent.front().is_some_and(|oldest| *oldest <= start) && end <= self.revision;
        end <= start
            || (is_covered && !self.recent.iter().any(|revision| (start + 1..=end).contains(revision)))
    }

    fn restart_at(&mut self, revision: i64) {
        self.revision = revision;
        self.recent = [revision].into();
        self.keys = History::starting_at(revision.unsigned_abs());
        self.sessions = revision.unsigned_abs();
        self.interruptions += 1;
    }

    fn remember(&mut self, revision: i64) {
        if self.recent.back() != Some(&revision) {
            self.recent.push_back(revision);
        }
        if self.recent.len() > RECENT_REVISIONS_MAX {
            self.recent.pop_front();
        }
    }

    fn apply(&mut self, batch: &WatchBatch) {
        self.revision = batch.revision;
        let index = batch.revision.unsigned_abs();
        for event in &batch.events {
            self.remember(event.kv.mod_revision);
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_span_is_quiet_only_without_a_change_even_if_that_is_forgotten_or_still_on_its_way(
            revisions in prop::collection::btree_set(2..2000i64, 1..2 * RECENT_REVISIONS_MAX),
            delivered in 1..2000i64,
            start in 1..2000i64,
            length in 0..6i64,
        ) {
            let mut changes = Changes::default();
            changes.restart_at(1);
            for &revision in revisions.range(..=delivered) {
                changes.remember(revision);
                changes.revision = revision;
            }

            let end = start + length;
            let is_quiet = revisions.range(start + 1..end + 1).next().is_none();
            let is_known = end <= changes.revision && revisions.len() < RECENT_REVISIONS_MAX;
            if is_known || !is_quiet {
                prop_assert_eq!(changes.is_quiet_between(start, end), is_quiet);
            }
        }
    }
}

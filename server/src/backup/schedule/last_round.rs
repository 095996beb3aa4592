//! Saves the last changes when a member stops.
//!
//! Every member does so, after its last response to a client: when a whole cluster stops, the quorum and the leader are
//! gone before the last member is. Applied entries are committed, so they need no quorum. If two members continue the
//! same object, a restore follows the file that reaches further, as it does after a change of the leader.

use std::sync::{Arc, Weak};
use std::time::Duration;

use folkmoot_storage::Database;
use folkmoot_storage::archive::RowSource;
use parking_lot::Mutex;

use super::Schedule;
use super::round::{Captured, Round, Savable};
use crate::backup::threads::in_time;
use crate::backup::{History, Repository, Result, Target, capture};
use crate::config::Backups;
use crate::member::NodeHandle;

/// Longest delay of a stop. Docker kills a process 10 seconds after the signal.
const TIME_MAX: Duration = Duration::from_secs(5);

/// The part of a [`Schedule`] that outlives its task.
pub(crate) struct LastRound {
    repository: Arc<Repository>,
    settings: Backups,
    history: Arc<Mutex<String>>,
}

/// The member's position when the stop began.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// It has all writes, and no other member writes backups.
    OnlyVoter,
    /// It has written backups, and no other member has taken over.
    LastLeader,
    /// It may only add a change file.
    Follower,
}

impl LastRound {
    pub fn of(schedule: &Schedule) -> Self {
        Self {
            repository: Arc::clone(&schedule.repository),
            settings: schedule.settings.clone(),
            history: Arc::clone(&schedule.history),
        }
    }

    /// Calls `stop`, which must end the member's threads. Then saves the changes that the destination lacks, and logs
    /// the outcome. Waits for at most [`TIME_MAX`].
    pub fn run_after(self, node: &NodeHandle, stop: impl FnOnce()) {
        let status = node.status();
        let is_only_voter = status.sole_leader();
        let follows = status.leader().is_some_and(|leader| leader != node.member_id());
        stop();

        // A member that is corrupt, has failed, has never served or was removed saves nothing.
        let Ok(savable) = Savable::of(node) else { return };
        let has_failed = node.lifecycle().fatal_handler().failure().is_some();
        if has_failed || !status.accepts_clients() || status.is_removed() {
            return;
        }

        let history = self.history.lock().clone();
        let role = if is_only_voter {
            Role::OnlyVoter
        } else if follows || history.is_empty() {
            Role::Follower
        } else {
            Role::LastLeader
        };

        // A full backup is due only if no change file can hold the changes.
        let full_after =
            if self.settings.changes_interval.is_zero() { Duration::ZERO } else { Duration::MAX };
        let cancel_on_drop = Arc::new(());
        let round = Round {
            repository: self.repository,
            settings: self.settings,
            history,
            members: status.members(),
            member_id: node.member_id(),
            spool: node.disk().data_dir().temp_path("last-backup"),
            cancel_token: Arc::downgrade(&cancel_on_drop),
            full_after: (role != Role::Follower).then_some(full_after),
            savable,
        };

        // A thread that hangs at the destination must not keep the engine open.
        let engine = Arc::downgrade(&node.disk().engine().current());
        // No later round follows, so a failure gets a second attempt now.
        let save = move || round.save_last(&engine, role).or_else(|_| round.save_last(&engine, role));
        match in_time(TIME_MAX, save) {
            Ok(Some(revision)) => tracing::info!(revision, "saved the last changes"),
            // The destination already has this state.
            Ok(None) => {}
            Err(error) => tracing::warn!(
                %error,
                "cannot save the last changes: if no other member runs, keep the data directory, or copy it with \
                 folkmoot snapshot save --data-dir"
            ),
        }
    }
}

impl Round {
    /// Uploads a change file, or a full backup if no change file can hold the changes. Returns the saved revision, or
    /// `None` if the destination already has this member's state.
    fn save_last(&self, engine: &Weak<dyn Database>, role: Role) -> Result<Option<i64>> {
        let listing = self.repository.list()?;
        let engine = engine.upgrade().ok_or("member has stopped")?;
        let view = engine.view();
        let applied = view.applied()?;

        // `self.history` names the history of this member's last round, and is empty if it has run none.
        let is_listed =
            listing.iter().any(|history| history.name == self.history && !history.marks.is_empty());
        let history = self.own_history(&listing, &capture::marks(&*view, &self.members)?);
        let newest = history.as_ref().and_then(|history| history.objects.last().copied());
        if let Some(history) = &history
            && let Some(newest) = newest
        {
            let is_saved = newest.point.index == applied.index.0 && history.chain(Target::Newest).is_ok();
            // The only voter cannot lag: its disk was put back, and it begins a new history.
            let lags = newest.point.index > applied.index.0 && role != Role::OnlyVoter;
            if is_saved || lags {
                return Ok(None);
            }
        }

        // Only a sole voter is sure to have all writes up to now.
        let time_ms = match role {
            Role::OnlyVoter => jiff::Timestamp::now().as_millisecond(),
            Role::LastLeader | Role::Follower => {
                complete_until_ms(&*view, newest.map(|object| object.time_ms))?
            }
        };
        let candidates = history.map_or(listing, |own_history| vec![own_history]);
        let Captured { mut cursor, marks, cluster, changes, full, .. } =
            self.capture(&*view, None, candidates, time_ms)?;
        let spooled = match (changes, full) {
            (Some(changes), _) => changes,
            (None, Some(full)) => self.spool(&*view, full)?,
            (None, None) => {
                return Err(
                    "a full backup is needed, and this member was not the leader, or is damaged".into()
                );
            }
        };
        // The upload may hang, and must not keep the engine open.
        drop(view);
        drop(engine);

        // The stop may have interrupted the round that began a history. A second one would make a restore ambiguous.
        let begins_history = cursor.history.marks.is_empty();
        let has_unlisted_history = !is_listed && !self.history.is_empty();
        if begins_history && has_unlisted_history {
            cursor.history.name.clone_from(&self.history);
        }
        self.repository.mark(&mut cursor.history, &marks, cluster)?;
        let uploaded = self.repository.upload(&cursor.history, spooled)?;
        Ok(Some(uploaded.revision))
    }

    /// Returns the history that this member has written, or else the newest one of its cluster.
    fn own_history(&self, listing: &[History], marks: &[u64]) -> Option<History> {
        let own_histories = listing.iter().filter(|history| history.has_mark(marks));
        // The listing is oldest first, and `max_by_key` returns the last of equal elements.
        own_histories.max_by_key(|history| history.name == self.history).cloned()
    }
}

/// Returns the time up to which a member has all writes although it may lag. Under the current time, its file would
/// make a restore to a time miss the writes that it has not received.
fn complete_until_ms(view: &dyn RowSource, saved_until_ms: Option<i64>) -> Result<i64> {
    let Some(last_write_ms) = capture::time_of(view, view.applied()?.revision)? else {
        return Ok(jiff::Timestamp::now().as_millisecond());
    };
    let after_saved_ms = saved_until_ms.map_or(0, |saved_ms| saved_ms + 1);
    Ok(last_write_ms.max(after_saved_ms))
}

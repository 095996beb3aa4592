//! The part of a round that reads the engine: it captures the changes, and writes a full backup if one is due.

use std::fs::File;
use std::io::Seek as _;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use folkmoot_core::apply::meta::Applied;
use folkmoot_core::cluster::Member;
use folkmoot_core::mvcc::gc;
use folkmoot_core::scrub::Part;
use folkmoot_core::types::{LogIndex, MemberId};
use folkmoot_core::wal::LogPoint;
use folkmoot_storage::Database;
use folkmoot_storage::archive::{ArchiveHeader, RowSource, write_archive};
use tokio::sync::oneshot;

use super::cursor::Cursor;
use super::upload::Spooled;
use crate::backup::capture::{self, Changes};
use crate::backup::catalogue::{Point, Start};
use crate::backup::{BackupError, Cluster, History, Object, Repository, Result, envelope};
use crate::config::Backups;
use crate::limits::CopyWriter;
use crate::member::NodeHandle;

/// The backups that a member can write without passing on known damage.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Savable {
    All,
    /// Stored keys are damaged. A full backup would evict the intact ones, and any revision up to this one may lack
    /// a key.
    ChangesAfter(i64),
}

impl Savable {
    /// Fails if the member must save nothing.
    pub(super) fn of(node: &NodeHandle) -> Result<Self> {
        if node.status().corrupt() {
            return Err("member is corrupt".into());
        }
        let Some(damage) = node.disk().damage().current() else { return Ok(Self::All) };
        // Only the scrub reads the rows of users and leases in a running member.
        match damage.scrubbed_part().unwrap_or(Part::Versions) {
            Part::Versions | Part::History => Ok(Self::ChangesAfter(node.disk().damage().revision_at_start)),
            // A change file can replace these tables as a whole.
            Part::Access | Part::Leases => {
                Err("the scrub reports damage in users or leases: run 'folkmoot inspect'".into())
            }
        }
    }
}

/// The inputs of the thread that reads the engine.
pub(super) struct Round {
    pub repository: Arc<Repository>,
    pub settings: Backups,
    pub history: String,
    pub members: Arc<Vec<Member>>,
    pub member_id: MemberId,
    pub spool: PathBuf,
    pub cancel_token: Weak<()>,
    /// Age of the newest full backup at which another is due; `None` if none may begin.
    pub full_after: Option<Duration>,
    pub savable: Savable,
}

/// The result of reading the engine.
pub(super) struct Captured {
    /// Holds once `marks` and `changes` are uploaded.
    pub cursor: Cursor,
    pub marks: Vec<u64>,
    pub cluster: Cluster,
    pub changes: Option<Spooled>,
    pub time_ms: i64,
    /// The full backup that the thread goes on to write.
    pub full: Option<Object>,
}

/// A full backup that was uploaded and read back.
pub(super) struct Uploaded {
    pub path: String,
    pub object: Object,
    /// The outcome of the deletion of old backups after it.
    pub pruned: Result<()>,
}

impl Round {
    /// Captures the changes, and sends them to `captured_sender`. If a full backup is due, then writes it from the same
    /// view, uploads it, deletes expired backups, and sends the outcome to `result_sender`. A send fails only if the
    /// schedule no longer waits for it.
    pub(super) fn run(
        self,
        engine: Arc<dyn Database>,
        cursor: Option<Cursor>,
        listing: Vec<History>,
        captured_sender: oneshot::Sender<Result<Captured>>,
        result_sender: oneshot::Sender<Result<Uploaded>>,
    ) {
        folkmoot_storage::lower_thread_priority();
        let view = engine.view();
        let captured = self.capture(&*view, cursor, listing, jiff::Timestamp::now().as_millisecond());
        let full = match &captured {
            Ok(Captured { full: Some(object), cursor, .. }) => Some((*object, cursor.history.clone())),
            _ => None,
        };
        drop(captured_sender.send(captured));
        let Some((object, history)) = full else { return };

        // The full backup runs at an even lower priority.
        folkmoot_storage::thread::lower_current_thread();
        let spooled = self.spool(&*view, object);
        // The upload may hang, and must not keep the engine open.
        drop(view);
        drop(engine);

        let saved = spooled.and_then(|spooled| self.repository.upload(&history, spooled));
        let result = match saved {
            Ok(object) => {
                let pruned = self.prune(&history.name, &object);
                Ok(Uploaded { path: history.path(object), object, pruned })
            }
            Err(error) => Err(error),
        };
        drop(result_sender.send(result));
    }

    /// Spools the changes since `cursor`, and decides whether a full backup is due. Without a cursor, finds one in
    /// `listing`.
    pub(super) fn capture(
        &self,
        view: &dyn RowSource,
        cursor: Option<Cursor>,
        listing: Vec<History>,
        time_ms: i64,
    ) -> Result<Captured> {
        let applied = view.applied()?;
        let marks = capture::marks(view, &self.members)?;
        let fingerprint = |revision| capture::fingerprint(view, revision, self.repository.keys.first());
        let mut cursor = match cursor {
            Some(cursor) => cursor,
            None => Cursor::find(listing, &self.history, &self.settings, &marks, view, time_ms, fingerprint)?,
        };

        let writes_change_files = !self.settings.changes_interval.is_zero();
        let collected_revision = gc::load(&view.meta()?)?.map_or(0, |scan| scan.to);
        // Once garbage collection has passed the last saved revision, only a full backup can follow.
        let lacks_rows = cursor.last.is_some_and(|last| collected_revision > last.revision);
        if !writes_change_files || lacks_rows {
            cursor.last = None;
        }

        let point = Point { index: applied.index.0, fingerprint: fingerprint(applied.revision)? };
        let mut current_state = Object { revision: applied.revision, time_ms, bytes: 0, point, start: None };
        let mut changes = None;
        match cursor.last {
            Some(last) if last.point.index < point.index => {
                if matches!(self.savable, Savable::ChangesAfter(revision) if last.revision < revision) {
                    return Err(
                        "the scrub reports damage, which unsaved writes may have: run 'folkmoot inspect'"
                            .into(),
                    );
                }

                let first = last.revision + 1;
                let tables = capture::tables(view)?;
                let rows = Changes::new(view, first, cursor.tables.as_ref(), &tables)?;
                let object = Object { start: Some(Start { first, base: last.point }), ..current_state };
                changes = Some(self.spool(&rows, object)?);
                cursor.last = Some(current_state);
                cursor.tables = Some(tables);
            }
            // Nothing was applied since `last`. Keep its point, because a compaction may have removed the row of the
            // fingerprint meanwhile.
            Some(last) => current_state.point = last.point,
            // There is no saved state that a change file could continue.
            None => {}
        }

        let age = Duration::from_millis((time_ms - cursor.full_ms).max(0).unsigned_abs());
        let needs_base = writes_change_files && cursor.last.is_none();
        let is_due = self.full_after.is_some_and(|limit| age >= limit || needs_base);
        let cluster = Cluster::new(&applied, &self.members);
        let full = (is_due && self.savable == Savable::All).then_some(current_state);
        Ok(Captured { cursor, marks, cluster, changes, time_ms, full })
    }

    /// Writes `rows` as a sealed archive into an unlinked file. Returns the object with its size, and the rewound file.
    pub(super) fn spool(&self, rows: &dyn RowSource, object: Object) -> Result<Spooled> {
        let mut file = File::options().read(true).write(true).create_new(true).open(&self.spool)?;
        std::fs::remove_file(&self.spool)?;

        let Applied { cluster_id, revision, term, .. } = rows.applied()?;
        let applied = LogPoint { index: LogIndex(object.point.index), term };
        let header = ArchiveHeader { cluster_id, member_id: self.member_id, revision, applied };
        // The writer still checks the free space as the file grows.
        let expected_bytes = 0;
        let mut out = CopyWriter::new(&file, self.cancel_token.clone(), expected_bytes)?;
        envelope::seal(&mut out, self.repository.keys.first(), &object.to_string(), |mut content| {
            let summary = write_archive(rows, &mut content, &header)
                .map_err(|error| BackupError::of_own_rows(&error))?;
            Ok(content.write_all(&summary.sha256)?)
        })?;

        let bytes = file.stream_position()?;
        file.rewind()?;
        Ok(Spooled(Object { bytes, ..object }, file))
    }

    /// Deletes the expired objects and abandoned uploads of the history `name`, now that `verified` was read back.
    fn prune(&self, name: &str, verified: &Object) -> Result<()> {
        let listing = self.repository.list()?;
        let history = listing.into_iter().find(|history| history.name == name).unwrap_or_default();

        let destination = &self.repository.destination;
        let failed = |error| self.repository.failed("delete old backups", name, error);
        for object in history.expired(&self.settings.keep, verified) {
            destination.delete(&history.path(object)).map_err(failed)?;
        }
        destination.delete_abandoned(name).map_err(failed)
    }
}

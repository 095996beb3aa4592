//! The leader's task that writes backups.
//!
//! Each round takes one view of the engine, and uploads the changes since the round before. If a full backup is due, it
//! is written from the same view, so that the change files before and after it fit. Rounds go on during its upload.

mod audit;
mod last_round;

use std::fs::File;
use std::io::{self, Seek as _};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::{Arc, Weak, mpsc};
use std::time::{Duration, Instant};

use folkmoot_core::apply::meta::Applied;
use folkmoot_core::cluster::Member;
use folkmoot_core::env::WriteBatch;
use folkmoot_core::mvcc::gc;
use folkmoot_core::scrub::Part;
use folkmoot_core::types::{LogIndex, MemberId};
use folkmoot_core::wal::LogPoint;
use folkmoot_proto::etcdserverpb::BackupStatus;
use folkmoot_proto::folkmootpb::BackUpResponse;
use folkmoot_storage::Database;
use folkmoot_storage::archive::{ArchiveHeader, RowSource, write_archive};
use parking_lot::Mutex;
use tokio::sync::oneshot;

pub(crate) use self::last_round::LastRound;
use super::capture::{self, Changes};
use super::catalogue::{BEHIND_PREFIX, Point, Start, consent};
use super::{BackupError, Cluster, History, KeyDigest, Object, Repository, Result, Target, envelope};
use crate::config::{Backups, ConfigError};
use crate::limits::CopyWriter;
use crate::member::{BackupRequest, NodeHandle};

/// Pause between two checks for leadership, requests and due work.
const POLL: Duration = Duration::from_millis(50);
/// Time between rounds if change files are disabled.
const ROUND_INTERVAL: Duration = Duration::from_secs(10);
/// A round counts as failed each time that it lasts this long. A call to a network file system cannot be cancelled.
const ROUND_TIME_MAX: Duration = Duration::from_secs(60);
/// A backup from further in the future was written under a wrong clock, and does not postpone the next one.
const CLOCK_SKEW_MS: i64 = 60_000;
/// A failed full backup is followed by a pause of this multiple of its duration, so that futile attempts take at most a
/// fifth of the time.
const RETRY_PAUSE_FACTOR: u32 = 4;
/// The revision for `hold_garbage` that keeps no compacted rows back.
const HOLD_NOTHING: i64 = i64::MAX;

fn leads(node: &NodeHandle) -> bool {
    node.status().leader() == Some(node.member_id())
}

/// Returns the state of the backups, if this member writes them.
pub(crate) fn status(node: &NodeHandle) -> Option<BackupStatus> {
    let metrics = &node.counters().backups;
    (leads(node) && !node.settings().config.backups.to.is_empty()).then(|| BackupStatus {
        full_time_ms: metrics.full_ms.get().cast_signed(),
        current_time_ms: metrics.current_ms.get().max(metrics.full_ms.get()).cast_signed(),
        failing: metrics.failing.get() > 0,
    })
}

/// Waits for a full backup that begins after this call.
pub(crate) async fn request(node: &NodeHandle) -> std::result::Result<BackUpResponse, String> {
    if node.settings().config.backups.to.is_empty() {
        return Err("member has no destination for backups: start it with --backup-to".into());
    }

    let (sender, receiver) = oneshot::channel();
    {
        let mut requests = node.disk().backup_requests().lock();
        // Drop the requests whose callers have stopped waiting.
        requests.retain(|request| !request.is_closed());
        requests.push(sender);
    }
    receiver
        .await
        .unwrap_or_else(|_| Err("member is not the leader: repeat the request at the leader".into()))
}

/// The end of the backups at the destination, as far as this leader has listed or written them.
struct Cursor {
    /// Name and marks, without objects.
    history: History,
    /// The state that the next change file continues, unless only a full backup can follow.
    last: Option<Object>,
    /// The full backup that the change files need.
    base: Option<Object>,
    /// Leases and users in that state, if this leader has read them.
    tables: Option<WriteBatch>,
    /// The newest state that can be restored, with the last time at which it is known to have been current.
    restorable: Option<Object>,
    /// Time of the newest full backup.
    full_ms: i64,
    /// The newest history that supersedes this one.
    successor: Option<Successor>,
}

/// A full backup in progress.
struct Upload {
    result: oneshot::Receiver<Result<Uploaded>>,
    requests: Vec<BackupRequest>,
    began: Instant,
}

/// A full backup that was uploaded and read back.
struct Uploaded {
    path: String,
    object: Object,
    /// The outcome of the deletion of old backups after it.
    pruned: Result<()>,
}

/// Writes the backups while this member leads.
pub(crate) struct Schedule {
    repository: Arc<Repository>,
    settings: Backups,
    /// `None` if the next round must list the destination.
    cursor: Option<Cursor>,
    /// The state that this leader reports as restorable, unless an audit has failed since.
    reported: Option<Point>,
    next_audit_at: Instant,
    /// Name of the history of the previous round. The [`LastRound`] continues it.
    history: Arc<Mutex<String>>,
    upload: Option<Upload>,
    /// Set after a full backup has failed or a file was lost: the time of the next full backup.
    retry_at: Option<Instant>,
    /// The backups of a superseded history go on, but count as failing: no restore would select them by itself.
    is_superseded: bool,
    /// Ends the work of the threads when the server stops.
    cancel_on_drop: Arc<()>,
}

impl Schedule {
    /// Returns the schedule, if there is a destination. Reads the key, and does not access the destination.
    pub fn new(settings: &Backups) -> std::result::Result<Option<Self>, ConfigError> {
        if settings.to.is_empty() {
            return Ok(None);
        }
        let last_segment = settings.to.trim_end_matches('/').rsplit('/').next();
        if last_segment.is_some_and(History::is_name) {
            return Err(ConfigError("--backup-to names one history: remove the last part of the URL".into()));
        }

        let repository = Repository::new(&settings.to, settings.key_file.as_slice());
        let repository = repository.map_err(|error| ConfigError(error.to_string()))?;
        let repository = Arc::new(repository.with_keys(&settings.keys));
        if repository.keys.is_empty() {
            tracing::warn!(
                "backups are not encrypted, so a reader of the destination gets all values and password hashes: \
                 set --backup-key-file"
            );
        }

        Ok(Some(Self {
            repository,
            settings: settings.clone(),
            cursor: None,
            reported: None,
            next_audit_at: Instant::now(),
            history: Arc::default(),
            upload: None,
            retry_at: None,
            is_superseded: false,
            cancel_on_drop: Arc::new(()),
        }))
    }

    /// Runs until the server stops.
    pub async fn run(mut self, node: NodeHandle) {
        let mut next_round_at = Instant::now();
        let mut term = 0;
        let mut auth_revision = 0;
        // The revision up to which change files exist, while this member writes them without a failure.
        let mut saved_revision = None;
        loop {
            tokio::time::sleep(POLL).await;
            self.finish_upload(&node);
            // The member has published its disk id before it accepts clients.
            if !leads(&node) || !node.status().accepts_clients() {
                // Dropping a request reports to its caller that this member is not the leader.
                node.disk().backup_requests().lock().clear();
                if saved_revision.take().is_some() {
                    node.disk().storage().hold_garbage(HOLD_NOTHING);
                }
                continue;
            }

            let current_term = node.status().term();
            if current_term != term {
                term = current_term;
                // Another leader may have written backups meanwhile, so list the destination again.
                self.cursor = None;
                self.reported = None;
                next_round_at = Instant::now();
            }
            if let Err(error) = watched(&node, self.audit_if_due(&node)).await {
                fail(&node, &error, Vec::new());
                self.cursor = None;
                self.reported = None;
                next_round_at = Instant::now();
            }
            // Changes of users have neither revision nor time, so a file of their own records when they happened.
            let current_auth_revision = node.authenticator().load().revision();
            if current_auth_revision != auth_revision {
                auth_revision = current_auth_revision;
                next_round_at = Instant::now();
            }

            // A request needs a backup that begins after it, so it stays queued during an upload.
            let mut requests = match self.upload {
                None => std::mem::take(&mut *node.disk().backup_requests().lock()),
                Some(_) => Vec::new(),
            };
            // Compacted rows are held back until a change file has them, so a compaction starts a round early.
            let has_garbage = saved_revision
                .is_some_and(|saved_revision| node.reader().compact_revision() > saved_revision);
            if Instant::now() < next_round_at && requests.is_empty() && !has_garbage {
                continue;
            }

            next_round_at = Instant::now() + self.round_interval();
            match watched(&node, self.round(&node, &mut requests)).await {
                Ok(()) => {
                    let is_failing = self.retry_at.is_some() || self.is_superseded;
                    node.counters().backups.failing.set(is_failing.into());
                }
                Err(error) => {
                    fail(&node, &error, requests);
                    // The cause may be a lost file.
                    self.next_audit_at = Instant::now();
                }
            }

            // Keep the rows above the saved revision from garbage collection. Otherwise a compaction would end the
            // change files until the next full backup is complete.
            saved_revision = self.cursor.as_ref().and_then(|cursor| cursor.last).map(|last| last.revision);
            node.disk().storage().hold_garbage(saved_revision.unwrap_or(HOLD_NOTHING));
        }
    }

    /// Returns the task that checks the destination whether or not this member leads.
    pub fn standby(&self, node: NodeHandle) -> impl Future<Output = ()> + use<> {
        super::standby::watch(node, Arc::clone(&self.repository))
    }

    /// Identifies the key that encrypts the backups, if there is one.
    pub fn key_digest(&self) -> Option<KeyDigest> {
        self.repository.keys.first().map(KeyDigest::of)
    }

    /// Returns the time between two rounds.
    fn round_interval(&self) -> Duration {
        let Backups { interval, changes_interval, .. } = self.settings;
        let between_changes = if changes_interval.is_zero() { ROUND_INTERVAL } else { changes_interval };
        interval.min(between_changes)
    }

    /// Returns the age of the newest full backup at which a scheduled round begins another. Returns `None` during an
    /// upload, and during the pause after a failed one.
    fn scheduled_full_after(&self) -> Option<Duration> {
        if self.upload.is_some() {
            return None;
        }
        match self.retry_at {
            // The pause is over, so retry at any age.
            Some(at) if at <= Instant::now() => Some(Duration::ZERO),
            Some(_) => None,
            // Half a round early, so that the round nearest to the due time begins it.
            None => Some(self.settings.interval - self.round_interval() / 2),
        }
    }

    /// Checks that the base of `cursor` still exists, and returns no histories. Without a cursor, returns a listing.
    async fn check_destination(&self, cursor: Option<&Cursor>) -> Result<Vec<History>> {
        let repository = Arc::clone(&self.repository);
        let Some(cursor) = cursor else { return on_thread(move || repository.list()).await };

        // An upload ends with the deletion of old backups, and then with a new listing.
        if self.upload.is_none()
            && let Some(base) = cursor.base
        {
            let path = cursor.history.path(base);
            on_thread(move || repository.check_exists(&path)).await?;
        }
        Ok(Vec::new())
    }

    /// Publishes the newest state that can be restored, in the metrics and the status.
    fn report(&mut self, node: &NodeHandle, restorable: Option<Object>) {
        self.reported = restorable.map(|object| object.point);
        // A backup that was written under a wrong clock doesn't have the writes of the future.
        let now_ms = jiff::Timestamp::now().as_millisecond();
        let time_ms = restorable.map_or(0, |object| object.time_ms.min(now_ms));
        node.counters().backups.current_ms.set(time_ms.max(0).unsigned_abs());
    }

    /// Uploads a change file, and begins a full backup if one is due. That backup then takes over `requests`.
    async fn round(&mut self, node: &NodeHandle, requests: &mut Vec<BackupRequest>) -> Result<()> {
        let cursor = self.cursor.take();
        let listing = self.check_destination(cursor.as_ref()).await?;

        // A member without a quorum would save old data. The view then also includes all that the listing has.
        node.read_index().await.map_err(|error| crate::wire::status(error).message().to_owned())?;
        let savable = Savable::of(node)?;
        let engine = node.disk().storage().run(Arc::clone).await?;

        let full_after = if requests.is_empty() { self.scheduled_full_after() } else { Some(Duration::ZERO) };
        let round = Round {
            repository: Arc::clone(&self.repository),
            settings: self.settings.clone(),
            history: self.history.lock().clone(),
            members: node.status().members(),
            member_id: node.member_id(),
            spool: node.disk().data_dir().temp_path("backup"),
            cancel_token: Arc::downgrade(&self.cancel_on_drop),
            full_after,
            savable,
        };

        // The thread reports twice: the captured changes at once, and the outcome of a full backup later, which
        // `finish_upload` receives.
        let (captured_sender, captured) = oneshot::channel();
        let (result_sender, result) = oneshot::channel();
        spawn(move || round.run(engine, cursor, listing, captured_sender, result_sender))?;
        let Captured { mut cursor, marks, cluster, changes, time_ms, full } =
            captured.await.map_err(panicked)??;

        self.history.lock().clone_from(&cursor.history.name);
        self.is_superseded = cursor.successor.is_some();
        if let Some(successor) = &cursor.successor {
            node.counters().backups.failures.increment();
            tracing::warn!(
                history = cursor.history.name,
                successor = self.repository.url(&successor.name),
                successor_data = successor.summary,
                "this cluster continues a superseded history of backups, and may lack the writes of its successor: \
                 compare its keys and revision with successor_data; if this cluster has the right data, move the \
                 successor out of the destination, and run folkmoot backup now; if it was created empty by mistake, \
                 or runs on old volumes or a repeated import, stop it, and restore the successor"
            );
        }
        if full.is_some() {
            self.upload = Some(Upload { result, requests: std::mem::take(requests), began: Instant::now() });
        }

        let repository = Arc::clone(&self.repository);
        let metrics = &node.counters().backups;
        metrics.full_ms.set(cursor.full_ms.unsigned_abs());
        // A new listing may have less than was reported, and the upload that makes up for it may fail.
        let is_confirmed = cursor.restorable.is_some_and(|object| self.reported == Some(object.point));
        if !is_confirmed {
            self.report(node, cursor.restorable);
        }
        let mut cursor = on_thread(move || {
            repository.mark(&mut cursor.history, &marks, cluster)?;
            if let Some(changes) = changes {
                repository.upload(&cursor.history, changes)?;
            }
            Ok(cursor)
        })
        .await?;

        if let Some(last) = cursor.last {
            cursor.restorable = Some(Object { time_ms, ..last });
            self.report(node, cursor.restorable);
        }
        self.cursor = Some(cursor);

        if savable != Savable::All {
            return Err(
                "the scrub reports damage, so this member saves no full backup: run 'folkmoot inspect'"
                    .into(),
            );
        }
        Ok(())
    }

    /// If the upload of a full backup has ended, updates the metrics and responds to its requests. Schedules a retry
    /// after a failure.
    fn finish_upload(&mut self, node: &NodeHandle) {
        let Some(upload) = &mut self.upload else { return };
        let result = match upload.result.try_recv() {
            Ok(result) => result,
            Err(oneshot::error::TryRecvError::Empty) => return,
            Err(closed) => Err(panicked(closed)),
        };

        let Upload { requests, began, .. } = self.upload.take().expect("has a result");
        // A new listing also finds objects that have vanished.
        self.cursor = None;
        self.retry_at = None;

        match result {
            Ok(Uploaded { path: name, object, pruned }) => {
                let Object { revision, time_ms, bytes, .. } = object;
                tracing::info!(name, revision, bytes, took = ?began.elapsed(), "saved a full backup");
                let metrics = &node.counters().backups;
                metrics.full_ms.set(time_ms.unsigned_abs());
                // Rounds may have gone further during the upload.
                if self.reported.is_none() || time_ms.unsigned_abs() >= metrics.current_ms.get() {
                    self.report(node, Some(object));
                }
                metrics.failing.set(self.is_superseded.into());
                if let Err(error) = pruned {
                    fail(node, &error, Vec::new());
                }

                let response = BackUpResponse { header: node.header(revision), name, size_bytes: bytes };
                for request in requests {
                    // Fails if the client has cancelled its call.
                    let _ = request.send(Ok(response.clone()));
                }
            }
            Err(error) => {
                let pause = self.settings.interval.min(RETRY_PAUSE_FACTOR * began.elapsed());
                self.retry_at = Some(Instant::now() + pause);
                fail(node, &error, requests);
            }
        }
    }
}

/// The backups that a member can write without passing on known damage.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Savable {
    All,
    /// Stored keys are damaged. A full backup would evict the intact ones, and any revision up to this one may lack
    /// a key.
    ChangesAfter(i64),
}

impl Savable {
    /// Fails if the member must save nothing.
    fn of(node: &NodeHandle) -> Result<Self> {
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

/// A history that supersedes the cluster's own.
struct Successor {
    name: String,
    /// Its cluster and revisions, by which an operator tells which side has the right data.
    summary: String,
}

fn newest_successor(history: &History, listing: &[History]) -> Option<Successor> {
    let newest = history.successors(listing).pop()?;
    Some(Successor { name: newest.name.clone(), summary: newest.summary() })
}

/// Waits for a round, and reports a failure after each [`ROUND_TIME_MAX`] that it takes.
async fn watched(node: &NodeHandle, round: impl Future<Output = Result<()>>) -> Result<()> {
    let mut round = pin!(round);
    loop {
        if let Ok(result) = tokio::time::timeout(ROUND_TIME_MAX, &mut round).await {
            return result;
        }

        // A destination that hangs must not keep compacted rows on the disk.
        node.disk().storage().hold_garbage(HOLD_NOTHING);
        fail(
            node,
            &"destination is slow or does not respond".into(),
            std::mem::take(&mut *node.disk().backup_requests().lock()),
        );
    }
}

/// Logs and counts a failed backup, and sends the error to `requests`.
fn fail(node: &NodeHandle, error: &BackupError, requests: Vec<BackupRequest>) {
    node.disk().damage().copy_failed(error.damaged_part, error);
    tracing::warn!(%error, "backup failed");
    node.counters().backups.failing.set(1);
    node.counters().backups.failures.increment();
    for request in requests {
        // Fails if the client has cancelled its call.
        let _ = request.send(Err(error.to_string()));
    }
}

/// Starts a thread that no shutdown waits for, because the destination may hang.
fn spawn(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    std::thread::Builder::new().name("backup".into()).spawn(work).map(drop)
}

/// Runs `work` on a new thread, and waits for its result.
pub(super) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let (sender, receiver) = oneshot::channel();
    spawn(move || drop(sender.send(work())))?;
    receiver.await.map_err(panicked)?
}

/// Runs `work` on a new thread, and blocks for at most `limit`. The work may go on after a timeout.
pub(super) fn in_time<T: Send + 'static>(
    limit: Duration,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let (sender, receiver) = mpsc::channel();
    spawn(move || drop(sender.send(work())))?;
    receiver.recv_timeout(limit).map_err(|_| format!("backup did not finish in time timeout={limit:?}"))?
}

fn panicked<E>(_: E) -> BackupError {
    "thread panicked".into()
}

/// The inputs of the thread that reads the engine.
struct Round {
    repository: Arc<Repository>,
    settings: Backups,
    history: String,
    members: Arc<Vec<Member>>,
    member_id: MemberId,
    spool: PathBuf,
    cancel_token: Weak<()>,
    /// Age of the newest full backup at which another is due; `None` if none may begin.
    full_after: Option<Duration>,
    savable: Savable,
}

/// The result of reading the engine.
struct Captured {
    /// Holds once `marks` and `changes` are uploaded.
    cursor: Cursor,
    marks: Vec<u64>,
    cluster: Cluster,
    changes: Option<Spooled>,
    time_ms: i64,
    /// The full backup that the thread goes on to write.
    full: Option<Object>,
}

/// An object in an unlinked file.
struct Spooled(Object, File);

impl Round {
    /// Captures the changes, and sends them to `captured_sender`. If a full backup is due, then writes it from the same
    /// view, uploads it, deletes expired backups, and sends the outcome to `result_sender`. A send fails only if the
    /// schedule no longer waits for it.
    fn run(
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
    fn capture(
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
            None => Cursor::find(listing, self, &marks, view, time_ms, fingerprint)?,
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
    fn spool(&self, rows: &dyn RowSource, object: Object) -> Result<Spooled> {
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

impl Cursor {
    /// Finds the end of this cluster's history in a listing, or begins a new history.
    fn find(
        listing: Vec<History>,
        round: &Round,
        marks: &[u64],
        view: &dyn RowSource,
        now_ms: i64,
        fingerprint: impl Fn(i64) -> Result<u64>,
    ) -> Result<Self> {
        let applied = view.applied()?;

        // Backups are ahead of a cluster whose disks were put back to an earlier state. It must not expire them.
        let is_ahead =
            |object: &Object| object.point.index > applied.index.0 || object.revision > applied.revision;
        let candidates =
            listing.iter().filter(|history| history.has_mark(marks) && !history.objects.iter().any(is_ahead));
        // Such a cluster can catch up with other writes. It then has another row at the last saved revision.
        let has_diverged = |last: &Object| {
            let differs = |own_fingerprint| capture::rows_differ(own_fingerprint, last.point.fingerprint);
            last.revision > applied.compact_revision && fingerprint(last.revision).is_ok_and(differs)
        };
        let candidates = candidates.filter(|history| !history.objects.last().is_some_and(has_diverged));

        // A copy of a data directory has the same marks, and writes a history of its own. Its position can overtake
        // that of the original, so rank by the name of the last round's history, then content, and position last.
        let own_history = candidates.max_by_key(|history| {
            let last = history.objects.last();
            let has_last_write =
                last.is_some_and(|last| fingerprint(last.revision).ok() == Some(last.point.fingerprint));
            (history.name == round.history, has_last_write, last.map(|last| last.point.index))
        });
        let mut history = own_history.cloned().unwrap_or_else(|| History::new(now_ms, rand::random()));

        // A bump compacts the store, so all revisions since a recovery are above the compacted one.
        let first_revision = applied.compact_revision.max(0);
        // The cluster may lack the writes of other histories above `start`. After a forced start that saw no backups,
        // that is the revision before the bump, which must not hide that the member was behind.
        let start = capture::unchecked_revision(view)?.unwrap_or(first_revision);
        let others = || listing.iter().filter(|other| other.name != round.history);
        // A new history records that it may lack the writes of others, unless the operator has abandoned those.
        if own_history.is_none() && others().any(|other| other.exceeds(start)) {
            let is_abandoned =
                consent(others()).is_some_and(|value| value == round.settings.abandoned_history);
            history.behind = (!is_abandoned).then_some(start);
        }
        if own_history.is_none() && others().any(|other| other.exceeds(first_revision)) {
            tracing::warn!(
                "this cluster did not start above the revisions at --backup-to, so fencing tokens may repeat: to avoid \
                 that, restore from that URL, or with a larger --bump-revision"
            );
        }

        let successor = newest_successor(&history, &listing);
        let chain = history.chain(Target::Newest).unwrap_or_default();
        // Change files continue the chain only if this store has the same row at its end, and uses the same key.
        let last = match chain.last().copied() {
            Some(last) if fingerprint(last.revision)? == last.point.fingerprint => Some(last),
            _ => None,
        };

        let restorable = history.newest_restorable();
        let full_ms = newest_full_ms(&history, now_ms);
        history.objects = Vec::new();
        Ok(Self { history, last, base: chain.first().copied(), tables: None, restorable, full_ms, successor })
    }
}

/// Returns the time of the newest full backup; 0 for none.
fn newest_full_ms(history: &History, now_ms: i64) -> i64 {
    let times = history.objects.iter().filter(|object| object.is_full()).map(|full| full.time_ms);
    // A backup from the future was written under a wrong clock, and must not postpone the next one.
    times.filter(|time_ms| *time_ms <= now_ms + CLOCK_SKEW_MS).max().unwrap_or(0)
}

impl Repository {
    fn check_exists(&self, path: &str) -> Result<()> {
        self.destination
            .check_exists(path)
            .map_err(|error| self.failed("find the last full backup", path, error))
    }

    /// Writes the empty objects that identify the cluster, unless the history has them.
    fn mark(&self, history: &mut History, marks: &[u64], cluster: Cluster) -> Result<()> {
        let put = |path: String| {
            self.destination
                .put(&path, &mut io::empty(), 0)
                .map_err(|error| self.failed("upload a backup", &path, error))
        };

        // This comes first, because a later leader continues any history that has a mark.
        if let Some(revision) = history.behind
            && history.marks.is_empty()
        {
            put(history.path(format!("{BEHIND_PREFIX}{revision}")))?;
        }
        for &mark in marks {
            if history.marks.insert(mark) {
                put(history.mark_path(mark))?;
            }
        }
        if history.cluster.as_ref().is_none_or(|known| known.members != cluster.members) {
            put(history.path(cluster.name()))?;
            history.cluster = Some(cluster);
        }
        Ok(())
    }

    /// Uploads an object. A full backup is read back, and deleted if it is unusable, so that no restore selects it.
    fn upload(&self, history: &History, Spooled(object, mut file): Spooled) -> Result<Object> {
        let path = history.path(object);
        self.destination
            .put(&path, &mut file, object.bytes)
            .map_err(|error| self.failed("upload a backup", &path, error))?;
        drop(file);

        if object.is_full()
            && let Err(error) = self.verify(history, &object, &drop)
        {
            if !error.is_outage {
                // The caller receives the error of the verification, even if this fails too.
                let _ = self.destination.delete(&path);
            }
            return Err(error);
        }
        Ok(object)
    }
}

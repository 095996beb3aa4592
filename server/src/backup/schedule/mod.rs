//! The leader's task that writes backups.
//!
//! Each round takes one view of the engine, and uploads the changes since the round before. If a full backup is due, it
//! is written from the same view, so that the change files before and after it fit. Rounds go on during its upload.

mod audit;
mod cursor;
mod last_round;
mod round;
mod upload;

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use folkmoot_proto::etcdserverpb::BackupStatus;
use folkmoot_proto::folkmootpb::BackUpResponse;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use self::cursor::Cursor;
pub(crate) use self::last_round::LastRound;
use self::round::{Captured, Round, Savable, Uploaded};
use super::catalogue::Point;
use super::threads::{on_thread, panicked, spawn};
use super::{BackupError, History, KeyDigest, Object, Repository, Result};
use crate::config::{Backups, ConfigError};
use crate::member::{BackupRequest, NodeHandle};

/// Pause between two checks for leadership, requests and due work.
const POLL: Duration = Duration::from_millis(50);
/// Time between rounds if change files are disabled.
const ROUND_INTERVAL: Duration = Duration::from_secs(10);
/// A round counts as failed each time that it lasts this long. A call to a network file system cannot be cancelled.
const ROUND_TIME_MAX: Duration = Duration::from_secs(60);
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

/// A full backup in progress.
struct Upload {
    result: oneshot::Receiver<Result<Uploaded>>,
    requests: Vec<BackupRequest>,
    began: Instant,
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

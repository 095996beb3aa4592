//! Copies a running etcd into a member that has not started: a snapshot, then a watch, until the fence.
//!
//! The fence is an alarm `CORRUPT`. Under it, etcd changes no key and no lease, so all members import the same state.

use std::fs::File;
use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use folkmoot_client::{AlarmKind, Client, ErrorKind, EventKind, Get, KeyValue, Keys, Watcher};
use folkmoot_proto::etcdserverpb::alarm_request::AlarmAction;
use folkmoot_proto::{etcdserverpb as pb, mvccpb};
use folkmoot_server::etcd::{FENCE, Import, Lease};
use folkmoot_server::{Config, RestoreChanges, Restored, Source};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::failed;
use crate::client::ConnectOptions;
use crate::failure::Result;
use crate::output::{note, plain};
use crate::progress::Progress;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const AUTH_INTERVAL: Duration = Duration::from_secs(5);
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// The hash of a large store takes minutes.
const CALL_TIMEOUT: Duration = Duration::from_secs(300);
/// Changes that wait in memory while the snapshot is imported. Beyond this size, etcd must not compact meanwhile.
const BUFFER_BYTES: usize = 256 << 20;
const CONCURRENT_CALLS: usize = 64;

/// Makes the store reject all writes.
pub async fn fence(store: &Client) -> Result<()> {
    let action = AlarmAction::Activate.into();
    let alarm = pb::AlarmType::Corrupt.into();
    Ok(store.messages().alarm(pb::AlarmRequest { action, member_id: FENCE, alarm }).await.map(drop)?)
}

/// One member of etcd. Its list of leases is not linearizable, so all calls must go to the same one.
struct Follower {
    etcd: Client,
    endpoint: String,
    watcher: Watcher,
    has_seen_fence: bool,
}

pub async fn import(
    connect: ConnectOptions,
    config: Config,
    changes: RestoreChanges,
    fences: bool,
) -> Result<Restored> {
    folkmoot_server::check_target(&config).map_err(failed)?;
    // A script may start the member although this import has failed.
    folkmoot_server::DataDir::reserve(&config.data_dir).map_err(failed)?;
    let mut follower = Follower::connect(connect).await?;
    let file = follower.download(&config).await?;
    let runtime = tokio::runtime::Handle::current();
    let work = move || {
        let progress = Progress::of_path("Importing the snapshot", &config.data_dir);
        let mut source = Source::of_file(file).map_err(failed)?;
        if !source.has_digest || source.header.is_some() {
            return Err(failed("snapshot is incomplete, or does not have etcd's format"));
        }
        source.cluster_id = Some(follower.etcd.cluster_id());
        let restored = folkmoot_server::restore_from(source, &config, changes, |import| {
            drop(progress);
            runtime.block_on(follower.follow(import, fences)).map_err(|failure| failure.message().to_owned())
        });
        if follower.has_seen_fence {
            let undo = format!("folkmoot alarm disarm --endpoints {}", follower.endpoint);
            note(&format!(
                "etcd is fenced. To stay with etcd, delete all imported directories and run:\n  {undo}"
            ));
        }
        restored.map_err(failed)
    };
    tokio::task::spawn_blocking(work).await.map_err(failed)?
}

impl Follower {
    async fn connect(connect: ConnectOptions) -> Result<Self> {
        let store = connect.store().await?;
        for endpoint in store.endpoints()? {
            let Ok(member) = connect.member(&endpoint).await else { continue };
            if member.status(&endpoint).await.is_ok_and(|status| !status.is_learner && status.leader != 0) {
                let command_timeout = connect.command_timeout.max(CALL_TIMEOUT);
                let etcd = ConnectOptions { command_timeout, ..connect }.member(&endpoint).await?;
                // The watch begins before the snapshot, so that a compaction in between loses nothing.
                let watcher = etcd.watch(Keys::all()).buffer(1 << 20, BUFFER_BYTES).open().await?;
                return Ok(Self { etcd, endpoint, watcher, has_seen_fence: false });
            }
        }
        Err(failed(
            "no endpoint of --from reports that it is a voter with a leader; with authentication, pass --user root",
        ))
    }

    async fn download(&self, config: &Config) -> Result<File> {
        let unwritable =
            |error| failed(format!("cannot store the snapshot: {error}; dir={}", config.data_dir.display()));
        let mut file = folkmoot_server::scratch_file(&config.data_dir).map_err(unwritable)?;
        let shown = file.try_clone()?;
        let _progress = Progress::new(move || {
            format!("Downloading: {}", plain::size(shown.metadata().map_or(0, |file| file.len())))
        });
        let mut parts = self.etcd.messages().snapshot_as(&self.endpoint, true).await?;
        while let Some(part) = parts.try_next().await? {
            file.write_all(&part.blob).map_err(unwritable)?;
        }
        Ok(file)
    }

    async fn follow(&mut self, import: &mut Import<'_>, fences: bool) -> Result<()> {
        self.compare_hashes(import).await?;
        self.check_auth(import).await?;
        if !self.poll(import).await? {
            note(&format!("Caught up with etcd at revision {}, with an equal hash.", import.revision()));
            if fences {
                self.has_seen_fence = true;
                fence(&self.etcd).await?;
            } else {
                let command = format!("folkmoot import --from {} --fence", self.endpoint);
                note(&format!("Next, once each member has caught up, stop etcd's writes:\n  {command}"));
            }
        }
        let revision = Arc::new(AtomicI64::new(import.revision()));
        let shown = Arc::clone(&revision);
        let _progress = Progress::new(move || format!("Following: revision {}", shown.load(Relaxed)));
        let mut auth_checked = Instant::now();
        while !self.poll(import).await? {
            // A failure before the fence costs no pause.
            if auth_checked.elapsed() >= AUTH_INTERVAL {
                self.check_auth(import).await?;
                auth_checked = Instant::now();
            }
            revision.store(import.revision(), Relaxed);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.has_seen_fence = true;
        self.finish(import).await
    }

    /// Catches up, and returns whether etcd is fenced.
    async fn poll(&mut self, import: &mut Import<'_>) -> Result<bool> {
        let status = match tokio::time::timeout(SILENCE_MAX, self.etcd.status(&self.endpoint)).await {
            Ok(status) => status?,
            Err(_) => {
                note(&format!(
                    "etcd does not respond at {}. Do not fence it; wait, or start again.",
                    self.endpoint
                ));
                self.etcd.status(&self.endpoint).await.inspect(|_| note("etcd responds again."))?
            }
        };
        self.advance(import, status.header.revision).await?;
        // etcd appends each request for the alarms to its log.
        if !status.errors.iter().any(|error| error.contains("CORRUPT")) {
            return Ok(false);
        }
        let mut alarms = self.etcd.alarms().await?;
        alarms.retain(|alarm| alarm.kind == AlarmKind::Corrupt);
        match alarms.iter().find(|alarm| alarm.member_id != FENCE) {
            Some(alarm) => Err(failed(format!(
                "etcd reports a corrupt member, repair it first member={:x}",
                alarm.member_id
            ))),
            None => Ok(!alarms.is_empty()),
        }
    }

    /// Adds the changes up to `revision`, and no later ones.
    async fn advance(&mut self, import: &mut Import<'_>, revision: i64) -> Result<()> {
        while import.revision() < revision {
            let next = import.revision() + 1;
            let lost = |why: &str| {
                failed(format!("cannot follow etcd, start the import again: {why}; next_revision={next}"))
            };
            let batch = tokio::time::timeout(CALL_TIMEOUT, self.watcher.next()).await.ok().flatten();
            let batch =
                batch.ok_or_else(|| lost("watch is silent"))?.map_err(|error| lost(error.message()))?;
            if batch.revision > next {
                return Err(lost("watch has skipped a revision"));
            }
            for (sub, event) in (0..).zip(batch.events).filter(|_| batch.revision == next) {
                let KeyValue { key, value, create_revision, mod_revision, version, lease } = event.kv;
                let kv = mvccpb::KeyValue { key, value, create_revision, mod_revision, version, lease };
                import.add(next, sub, &kv, event.kind == EventKind::Delete).map_err(failed)?;
            }
        }
        Ok(())
    }

    async fn compare_hashes(&mut self, import: &mut Import<'_>) -> Result<()> {
        let _progress = Progress::new(|| "Comparing the hashes".into());
        let theirs = self.etcd.hash_kv(&self.endpoint, 0).await?;
        self.advance(import, theirs.header.revision).await?;
        match import.hash(theirs.compact_revision).map_err(failed)? {
            Some(ours) if ours != theirs.hash => Err(failed(format!(
                "copy differs from etcd, start again with another member revision={} hash={ours} etcd_hash={}",
                theirs.header.revision, theirs.hash
            ))),
            _ => Ok(()),
        }
    }

    /// Reads all that a watch does not deliver.
    async fn finish(&mut self, import: &mut Import<'_>) -> Result<()> {
        let all = self.etcd.get(Get::new(Keys::all()).count_only()).await?;
        let revision = all.header.revision;
        self.advance(import, revision).await?;
        (import.leases, import.compact_revision, ()) =
            tokio::try_join!(self.leases(), self.compact_revision(revision), self.check_auth(import))?;
        if !self.poll(import).await? || import.revision() != revision {
            self.has_seen_fence = false;
            return Err(failed("fence was lifted, start the import again for all members"));
        }
        if import.key_count() != all.count.unsigned_abs() {
            let counts = format!("keys={} etcd_keys={}", import.key_count(), all.count);
            return Err(failed(format!("copy differs from etcd, start again with another member {counts}")));
        }
        Ok(())
    }

    async fn leases(&self) -> Result<Vec<Lease>> {
        let leases = stream::iter(self.etcd.leases().await?).map(|id| async move {
            let lease = self
                .etcd
                .messages()
                .lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys: false })
                .await?;
            match lease.granted_ttl {
                0 => Err(failed(format!(
                    "etcd's leader lacks a lease, start again with another member lease={id:x}"
                ))),
                ttl => Ok(Lease { id, ttl, remaining_ttl: 0 }),
            }
        });
        leases.buffered(CONCURRENT_CALLS).try_collect().await
    }

    /// Searches the oldest readable revision. `HashKV` would return it, but reads the whole store.
    async fn compact_revision(&self, mut readable: i64) -> Result<i64> {
        let mut compacted = 0;
        while readable - compacted > 1 {
            let middle = compacted.midpoint(readable);
            match self.etcd.get(Get::new("\0").count_only().serializable().at_revision(middle)).await {
                Err(error) if matches!(error.kind(), ErrorKind::Compacted { .. }) => compacted = middle,
                response => readable = response.map(|_| middle)?,
            }
        }
        Ok(if compacted == 0 { -1 } else { readable })
    }

    /// Only a snapshot has the hashes of passwords, so a later change of users cannot be copied.
    async fn check_auth(&self, import: &Import<'_>) -> Result<()> {
        let is_same = match self.etcd.messages().auth_status(pb::AuthStatusRequest {}).await {
            Err(error) if error.message().starts_with("unknown method") => {
                self.has_same_rights(import).await?
            }
            status => status.map(|now| {
                (now.enabled, now.auth_revision) == (import.auth.is_enabled, import.auth.revision)
            })?,
        };
        if is_same {
            Ok(())
        } else {
            Err(failed("users or roles have changed, start the import again for all members"))
        }
    }

    /// Compares users and roles with etcd 3.4, which does not report its auth revision.
    async fn has_same_rights(&self, import: &Import<'_>) -> Result<bool> {
        let auth = self.etcd.auth();
        let messages = self.etcd.messages();
        let copy = &import.auth;
        let login = messages.authenticate(pb::AuthenticateRequest::default()).await;
        let users = auth.users().await?;
        let roles = auth.roles().await?;
        let mut is_same = copy.is_enabled
            != login.is_err_and(|error| error.message().ends_with("is not enabled"))
            && (users.len(), roles.len()) == (copy.users.len(), copy.roles.len());
        for (name, user) in users.iter().zip(&copy.users) {
            is_same &= user.name == *name && auth.user_roles(name).await? == user.roles;
        }
        for (name, role) in roles.into_iter().zip(&copy.roles) {
            is_same &= role.name == name
                && (name == "root"
                    || messages.role_get(pb::AuthRoleGetRequest { role: name }).await?.perm
                        == role.key_permission);
        }
        Ok(is_same)
    }
}

//! Keeps a copy of a running etcd up to date: from a snapshot, through a watch, until the fence.
//!
//! The fence is an alarm `CORRUPT`. Under it, etcd changes no key and no lease, so all copies end in the same state.

use std::time::{Duration, Instant};

use folkmoot_client::{
    AlarmKind, Client, ErrorKind, EventKind, Get, KeyValue, Keys, Result, WatchBatch, Watcher,
};
use folkmoot_proto::etcdserverpb::alarm_request::AlarmAction;
use folkmoot_proto::{authpb, etcdserverpb as pb, mvccpb};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::failed;

/// Least request timeout for the client of a [`Follower`]. The hash of a large store takes minutes.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const AUTH_INTERVAL: Duration = Duration::from_secs(5);
/// Time without a response to a status request, after which etcd is reported as silent.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// Changes that wait in memory while the snapshot is imported. Beyond these limits, etcd must not compact meanwhile.
const BUFFER_EVENTS: usize = 1 << 20;
const BUFFER_BYTES: usize = 256 << 20;
const CONCURRENT_CALLS: usize = 64;
/// etcd's compacted revision before its first compaction.
const NEVER_COMPACTED: i64 = -1;

/// The copy of etcd's data, which begins as a snapshot. Its errors are messages.
pub trait Replica {
    /// Returns the revision of the last change.
    fn revision(&self) -> i64;
    /// Returns the number of live keys.
    fn key_count(&self) -> u64;
    /// Returns the users and roles.
    fn auth(&self) -> ReplicaAuth<'_>;
    /// Adds the change with the number `sub` of a revision. Changes ascend.
    fn add(&mut self, revision: i64, sub: u32, kv: &mvccpb::KeyValue, kind: EventKind) -> Result<(), String>;
    /// Returns the hash as etcd's `HashKV` computes it, or `None` if it is not comparable.
    fn hash(&mut self, compact_revision: i64) -> Result<Option<u32>, String>;
}

/// The users and roles of a [`Replica`], in etcd's order.
#[derive(Debug)]
pub struct ReplicaAuth<'a> {
    /// Whether permissions are checked.
    pub is_enabled: bool,
    /// The auth revision.
    pub revision: u64,
    /// The users.
    pub users: &'a [authpb::User],
    /// The roles.
    pub roles: &'a [authpb::Role],
}

/// The state of a fenced etcd that a watch does not deliver.
#[derive(Debug)]
pub struct Remainder {
    /// All leases.
    pub leases: Vec<GrantedLease>,
    /// The compacted revision; -1 without a compaction.
    pub compact_revision: i64,
}

/// A lease of etcd.
#[derive(Debug)]
pub struct GrantedLease {
    /// The id.
    pub id: i64,
    /// The granted time, in seconds.
    pub ttl: i64,
}

/// The progress of [`Follower::follow`].
#[derive(Clone, Copy, Debug)]
pub enum Stage {
    /// etcd and the replica compute their hashes.
    ComparingHashes,
    /// No difference was found.
    HashesCompared,
    /// The replica has reached this revision, which was etcd's newest, and etcd is not fenced.
    CaughtUp(i64),
    /// The replica is at this revision, and etcd is polled for the fence.
    Following(i64),
    /// etcd does not respond.
    Silent,
    /// etcd responds again.
    Responding,
}

/// Selects the process that sets the fence.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fencing {
    /// The follower, as soon as it has caught up.
    WhenCaughtUp,
    /// Another process.
    External,
}

/// Makes the store reject all writes. `fence_id` is the member id that distinguishes the fence from real corruption.
pub async fn fence(store: &Client, fence_id: u64) -> Result<()> {
    let request = pb::AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: fence_id,
        alarm: pb::AlarmType::Corrupt.into(),
    };
    store.messages().alarm(request).await?;
    Ok(())
}

/// Returns whether the member at `endpoint` reports that it is a voter with a leader.
pub async fn can_follow(member: &Client, endpoint: &str) -> bool {
    member.status(endpoint).await.is_ok_and(|status| !status.is_learner && status.leader != 0)
}

/// Follows one member of etcd. Its list of leases is not linearizable, so all calls must go to the same one.
pub struct Follower {
    etcd: Client,
    endpoint: String,
    fence_id: u64,
    watcher: Watcher,
    has_seen_fence: bool,
}

impl Follower {
    /// Starts to buffer the changes. `etcd` must connect only to `endpoint`, and `fence_id` is as in [`fence`].
    ///
    /// Take the snapshot afterwards, so that a compaction in between loses nothing.
    pub async fn open(etcd: Client, endpoint: String, fence_id: u64) -> Result<Self> {
        let watcher = etcd.watch(Keys::all()).buffer(BUFFER_EVENTS, BUFFER_BYTES).open().await?;
        Ok(Self { etcd, endpoint, fence_id, watcher, has_seen_fence: false })
    }

    /// Returns the client of the member.
    pub fn client(&self) -> &Client {
        &self.etcd
    }

    /// Returns the endpoint of the member.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Returns whether etcd may be fenced. Also valid after an error.
    pub fn has_seen_fence(&self) -> bool {
        self.has_seen_fence
    }

    /// Adds etcd's changes to the replica until etcd is fenced.
    ///
    /// # Errors
    /// `FailedPrecondition` if the replica differs from etcd, or cannot become equal to it.
    pub async fn follow(
        &mut self,
        replica: &mut dyn Replica,
        fencing: Fencing,
        report: &mut dyn FnMut(Stage),
    ) -> Result<Remainder> {
        report(Stage::ComparingHashes);
        self.compare_hashes(replica).await?;
        report(Stage::HashesCompared);
        self.check_auth(replica).await?;

        let is_fenced = self.poll(replica, report).await?;
        if !is_fenced {
            report(Stage::CaughtUp(replica.revision()));
            if fencing == Fencing::WhenCaughtUp {
                // Set before the call, which may take effect even if it fails.
                self.has_seen_fence = true;
                fence(&self.etcd, self.fence_id).await?;
            }
        }

        self.wait_for_fence(replica, report).await?;
        self.has_seen_fence = true;
        self.finish(replica, report).await
    }

    /// Keeps the replica up to date until etcd is fenced. Fails if users or roles change meanwhile.
    async fn wait_for_fence(
        &mut self,
        replica: &mut dyn Replica,
        report: &mut dyn FnMut(Stage),
    ) -> Result<()> {
        report(Stage::Following(replica.revision()));
        let mut auth_checked = Instant::now();
        while !self.poll(replica, report).await? {
            // `finish` checks this too, but a failure there comes after the fence has stopped all writes.
            if auth_checked.elapsed() >= AUTH_INTERVAL {
                self.check_auth(replica).await?;
                auth_checked = Instant::now();
            }

            report(Stage::Following(replica.revision()));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Catches up, and returns whether etcd is fenced.
    async fn poll(&mut self, replica: &mut dyn Replica, report: &mut dyn FnMut(Stage)) -> Result<bool> {
        let status = match tokio::time::timeout(SILENCE_MAX, self.etcd.status(&self.endpoint)).await {
            Ok(status) => status?,
            Err(_) => {
                report(Stage::Silent);
                let status = self.etcd.status(&self.endpoint).await?;
                report(Stage::Responding);
                status
            }
        };
        self.advance(replica, status.header.revision).await?;

        // etcd appends each request for the alarms to its log, so request them only if the status shows one.
        if !status.errors.iter().any(|error| error.contains("CORRUPT")) {
            return Ok(false);
        }
        let mut alarms = self.etcd.alarms().await?;
        alarms.retain(|alarm| alarm.kind == AlarmKind::Corrupt);
        if let Some(alarm) = alarms.iter().find(|alarm| alarm.member_id != self.fence_id) {
            let member = alarm.member_id;
            return Err(failed(format!("etcd reports a corrupt member, repair it first member={member:x}")));
        }
        Ok(!alarms.is_empty())
    }

    /// Adds the changes up to `revision`, and no later ones.
    async fn advance(&mut self, replica: &mut dyn Replica, revision: i64) -> Result<()> {
        while replica.revision() < revision {
            let next = replica.revision() + 1;
            let batch = self.next_batch(next).await?;
            // The watch is older than the snapshot, which already contains its first revisions.
            if batch.revision < next {
                continue;
            }

            for (sub, event) in (0..).zip(batch.events) {
                let KeyValue { key, value, create_revision, mod_revision, version, lease } = event.kv;
                let kv = mvccpb::KeyValue { key, value, create_revision, mod_revision, version, lease };
                replica.add(next, sub, &kv, event.kind).map_err(failed)?;
            }
        }
        Ok(())
    }

    /// Returns the next batch of the watch. Its revision is at most `next`.
    async fn next_batch(&mut self, next: i64) -> Result<WatchBatch> {
        let lost = |why: &str| {
            failed(format!("cannot follow etcd, start the import again: {why}; next_revision={next}"))
        };
        match tokio::time::timeout(CALL_TIMEOUT, self.watcher.next()).await {
            Err(_) | Ok(None) => Err(lost("watch is silent")),
            Ok(Some(Err(error))) => Err(lost(error.message())),
            Ok(Some(Ok(batch))) if batch.revision > next => Err(lost("watch has skipped a revision")),
            Ok(Some(Ok(batch))) => Ok(batch),
        }
    }

    /// Advances the replica to etcd's newest revision, and fails if their hashes differ. Hashes that are not comparable
    /// pass.
    async fn compare_hashes(&mut self, replica: &mut dyn Replica) -> Result<()> {
        const NEWEST_REVISION: i64 = 0;

        let theirs = self.etcd.hash_kv(&self.endpoint, NEWEST_REVISION).await?;
        self.advance(replica, theirs.header.revision).await?;

        match replica.hash(theirs.compact_revision).map_err(failed)? {
            Some(ours) if ours != theirs.hash => Err(failed(format!(
                "copy differs from etcd, start again with another member revision={} hash={ours} etcd_hash={}",
                theirs.header.revision, theirs.hash
            ))),
            _ => Ok(()),
        }
    }

    /// Reads all that a watch does not deliver, and checks that the fence has held meanwhile.
    async fn finish(
        &mut self,
        replica: &mut dyn Replica,
        report: &mut dyn FnMut(Stage),
    ) -> Result<Remainder> {
        let all_keys = self.etcd.get(Get::new(Keys::all()).count_only()).await?;
        let revision = all_keys.header.revision;
        self.advance(replica, revision).await?;
        let (leases, compact_revision, ()) =
            tokio::try_join!(self.leases(), self.compact_revision(revision), self.check_auth(replica))?;

        let is_fenced = self.poll(replica, report).await?;
        if !is_fenced || replica.revision() != revision {
            self.has_seen_fence = false;
            return Err(failed("fence was lifted, start the import again for all members"));
        }
        if replica.key_count() != all_keys.count.unsigned_abs() {
            let counts = format!("keys={} etcd_keys={}", replica.key_count(), all_keys.count);
            return Err(failed(format!("copy differs from etcd, start again with another member {counts}")));
        }
        Ok(Remainder { leases, compact_revision })
    }

    async fn leases(&self) -> Result<Vec<GrantedLease>> {
        let ids = self.etcd.leases().await?;
        stream::iter(ids).map(|id| self.lease(id)).buffered(CONCURRENT_CALLS).try_collect().await
    }

    /// Returns a lease with its granted TTL. Fails if etcd's leader does not have it.
    async fn lease(&self, id: i64) -> Result<GrantedLease> {
        let request = pb::LeaseTimeToLiveRequest { id, keys: false };
        let ttl = self.etcd.messages().lease_time_to_live(request).await?.granted_ttl;
        if ttl == 0 {
            return Err(failed(format!(
                "etcd's leader lacks a lease, start again with another member lease={id:x}"
            )));
        }
        Ok(GrantedLease { id, ttl })
    }

    /// Searches the oldest readable revision. `HashKV` would return it, but reads the whole store.
    ///
    /// A binary search between 0 and the revision `readable`. Returns [`NEVER_COMPACTED`] if all of them can be read.
    async fn compact_revision(&self, mut readable: i64) -> Result<i64> {
        let mut compacted = 0;
        while readable - compacted > 1 {
            let middle = compacted.midpoint(readable);
            match self.etcd.get(Get::new("\0").count_only().serializable().at_revision(middle)).await {
                Ok(_) => readable = middle,
                Err(error) if matches!(error.kind(), ErrorKind::Compacted { .. }) => compacted = middle,
                Err(error) => return Err(error),
            }
        }
        Ok(if compacted == 0 { NEVER_COMPACTED } else { readable })
    }

    /// Fails if etcd's users or roles differ from the replica's.
    ///
    /// Only a snapshot has the hashes of passwords, so a later change of users cannot be copied.
    async fn check_auth(&self, replica: &dyn Replica) -> Result<()> {
        let copy = replica.auth();
        let is_same = match self.etcd.messages().auth_status(pb::AuthStatusRequest {}).await {
            Ok(status) => status.enabled == copy.is_enabled && status.auth_revision == copy.revision,
            // etcd 3.4 does not report its auth revision, so the users and roles themselves are compared.
            Err(error) if error.message().starts_with("unknown method") => {
                self.has_same_permissions(&copy).await?
            }
            Err(error) => return Err(error),
        };

        if !is_same {
            return Err(failed("users or roles have changed, start the import again for all members"));
        }
        Ok(())
    }

    /// Compares users and roles with etcd 3.4, which does not report its auth revision.
    async fn has_same_permissions(&self, copy: &ReplicaAuth<'_>) -> Result<bool> {
        let auth = self.etcd.auth();
        let messages = self.etcd.messages();
        // Without `AuthStatus`, only the error of an empty login shows whether authentication is enabled.
        let login = messages.authenticate(pb::AuthenticateRequest::default()).await;
        let is_enabled = !login.is_err_and(|error| error.message().ends_with("is not enabled"));
        let users = auth.users().await?;
        let roles = auth.roles().await?;

        let mut is_same = is_enabled == copy.is_enabled
            && users.len() == copy.users.len()
            && roles.len() == copy.roles.len();
        for (name, user) in users.iter().zip(copy.users) {
            is_same &= user.name == *name && auth.user_roles(name).await? == user.roles;
        }
        for (name, role) in roles.into_iter().zip(copy.roles) {
            if role.name != name {
                is_same = false;
            } else if name != "root" {
                let permissions = messages.role_get(pb::AuthRoleGetRequest { role: name }).await?.perm;
                is_same &= permissions == role.key_permission;
            }
        }
        Ok(is_same)
    }
}

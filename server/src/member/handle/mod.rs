//! [`NodeHandle`], the only interface through which higher layers reach the member.
//!
//! The handle itself has what most requests need: the settings, the published state, reads and writes. Everything else
//! is in a part for the callers that need it, such as [`Disk`] for backups and upkeep.

mod core_link;
mod disk;
mod leases;
mod lifecycle;
mod watches;
mod writes;

use std::sync::Arc;

use folkmoot_core::error::{Error, Failure};
use folkmoot_core::mvcc::Reader;
use folkmoot_core::types::{ClusterId, MemberId};
use folkmoot_proto::etcdserverpb::ResponseHeader;
use folkmoot_storage::{DamagedPart, DirIdentity};

use self::core_link::CoreLink;
pub use self::disk::{BackupRequest, Disk};
use self::leases::Leases;
pub use self::lifecycle::Lifecycle;
use self::watches::Watches;
use super::admission::Admission;
use super::damage::Unreadable;
use super::inbox::Inbox;
use super::peer::Peers;
use super::published::Published;
use super::reply_queue::ReplyQueue;
use super::tasks::spawn_task;
use super::watch::{HubHandle, WakeQueue};
use crate::auth::Authenticator;
use crate::config::{ClientLimits, Settings};
use crate::counters::{Metrics, RuntimeMetrics};
use crate::limits::{Budgets, StageTimer};
use crate::wire::CallError;

/// State shared by all handles of one member. The accessors of [`NodeHandle`] describe its parts.
pub(super) struct Shared {
    pub identity: DirIdentity,
    pub settings: Settings,
    pub published: Arc<Published>,
    pub reader: Reader,
    pub authenticator: Arc<Authenticator>,
    pub disk: Disk,
    pub metrics: Arc<Metrics>,
    pub hub: HubHandle,
    pub wake_queues: Vec<Arc<WakeQueue>>,
    pub budgets: Budgets,
    pub admission: Admission,
    pub peers: Peers,
    pub lifecycle: Lifecycle,
}

/// A per-runtime handle to the member. Cheap to clone. Use it only on its own tokio runtime, because that runtime's
/// tasks deliver the replies.
#[derive(Clone)]
pub struct NodeHandle {
    shared: Arc<Shared>,
    core: Arc<CoreLink>,
    wake_queue: Arc<WakeQueue>,
    metrics: Arc<RuntimeMetrics>,
}

impl NodeHandle {
    /// Creates the handle of one runtime: `reply_queue` delivers its replies, `wake_queue` wakes its watch streams.
    pub(super) fn new(
        shared: Arc<Shared>,
        inbox: Arc<Inbox>,
        reply_queue: Arc<ReplyQueue>,
        wake_queue: Arc<WakeQueue>,
    ) -> Self {
        let metrics = shared.metrics.add_runtime();
        let core = Arc::new(CoreLink::new(inbox, reply_queue, Arc::clone(&metrics)));
        Self { shared, core, wake_queue, metrics }
    }

    /// Spawns the tasks that serve this handle. Call it once, on the handle's runtime.
    pub fn spawn_tasks(&self) {
        let fatal = self.lifecycle().fatal_handler();
        Arc::clone(&self.core).spawn_tasks(fatal, self.settings().request_timeout);
        spawn_task("watch-wakes", fatal, Arc::clone(&self.wake_queue).deliver());
    }

    /// Returns the admission control for writes.
    pub fn admission(&self) -> &Admission {
        &self.shared.admission
    }

    /// Returns this runtime's link to the core thread.
    pub fn core(&self) -> &CoreLink {
        &self.core
    }

    /// Returns the stored data.
    pub fn disk(&self) -> &Disk {
        &self.shared.disk
    }

    /// Returns the interface for keepalives and lease queries.
    pub fn leases(&self) -> Leases<'_> {
        Leases { node: self }
    }

    /// Returns the signals that end streams and tasks.
    pub fn lifecycle(&self) -> &Lifecycle {
        &self.shared.lifecycle
    }

    /// Returns the interface to the watch hub.
    pub fn watches(&self) -> Watches<'_> {
        Watches { node: self }
    }

    /// Returns the cluster id.
    pub fn cluster_id(&self) -> ClusterId {
        self.shared.identity.cluster_id
    }

    /// Returns this member's id.
    pub fn member_id(&self) -> MemberId {
        self.shared.identity.member_id
    }

    /// Returns the settings of the server.
    pub fn settings(&self) -> &Settings {
        &self.shared.settings
    }

    /// Returns the limits for clients.
    pub fn limits(&self) -> &ClientLimits {
        &self.shared.budgets.connections.limits
    }

    /// Returns the published status of the member.
    pub fn status(&self) -> &Published {
        &self.shared.published
    }

    /// Returns a reader of the published key space.
    pub fn reader(&self) -> &Reader {
        &self.shared.reader
    }

    /// Returns the counters of this runtime.
    pub fn metrics(&self) -> &Arc<RuntimeMetrics> {
        &self.metrics
    }

    /// Returns the counters of the member.
    pub fn counters(&self) -> &Metrics {
        &self.shared.metrics
    }

    /// Returns the resources that clients share.
    pub fn budgets(&self) -> &Budgets {
        &self.shared.budgets
    }

    /// Returns the transport to the other members.
    pub fn peers(&self) -> &Peers {
        &self.shared.peers
    }

    /// Returns a response header with the cluster id, member id and current term, but no revision.
    pub fn bare_header(&self) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster_id().0,
            member_id: self.member_id().0,
            revision: 0,
            raft_term: self.status().term(),
        }
    }

    /// Returns a response header with this revision.
    pub fn header(&self, revision: i64) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision, ..self.bare_header() })
    }

    /// Returns a response header with the store's current revision.
    pub fn header_now(&self) -> Option<ResponseHeader> {
        self.header(self.reader().revision())
    }

    /// Returns the authenticator, which checks credentials and read permissions.
    pub fn authenticator(&self) -> &Authenticator {
        &self.shared.authenticator
    }

    /// Converts a failed read into an error for the client. Damage is recorded, and any other fatal failure stops the
    /// server.
    pub fn failed(&self, failure: Failure) -> CallError {
        let fatal = match failure {
            Failure::Request(error) => return error.into(),
            Failure::Fatal(fatal) => fatal,
        };
        let Some(unreadable) = Unreadable::new(DamagedPart::of(&fatal), &fatal) else {
            self.lifecycle().fatal_handler().fail("read", &fatal);
            self.core.close();
            return Error::Stopped.into();
        };

        // A read from before a quarantine may end after the repair has replaced its database.
        let is_quarantined = self.status().corrupt();
        if !is_quarantined {
            self.disk().damage().found_unreadable(&unreadable);
        }
        // Not `OutOfService`, which promises that nothing was done: this may be the response to a write.
        let others_serve = is_quarantined || self.disk().damage().refuses_clients();
        if others_serve { Error::Stopped.into() } else { Error::Corrupt.into() }
    }

    /// Waits until a read of the published state is linearizable.
    pub async fn read_index(&self) -> Result<(), CallError> {
        // A sole voter needs no ReadIndex round: nothing commits without it, and it publishes each write before
        // replying.
        if self.status().sole_leader() {
            return Ok(());
        }

        let _timer = StageTimer::start(|stages| &mut stages.quorum);
        self.core.read_index().await
    }
}

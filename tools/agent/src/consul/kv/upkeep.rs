//! The work that no request starts: keeping the node alive, ending failed sessions, and releasing their locks.
//!
//! Every agent may do it for every node, because the store confirms each step. An agent acts at once for its own node,
//! and otherwise at its next periodic sweep, so that the agents of a fleet do not all act together.

use std::convert::Infallible;
use std::time::Duration;

use folkmoot_client::recipes::registry::Health;
use folkmoot_client::unstable::{PrefixView, ViewEvent};
use rand::seq::SliceRandom as _;
use tokio::time::{Instant, sleep, timeout_at};

use super::layout::{LIVE, NODE_CHECK};
use super::live::{CAPACITY_BYTES, Live};
use super::{Caller, Store, Trouble};
use crate::error::Result;
use crate::limits::Tenant;
use crate::metrics::INVALIDATED_SESSIONS;

const SWEEP_EVERY: Duration = Duration::from_secs(1);
/// A sweep visits all sessions, so it must not run for each change.
const SWEEP_PAUSE: Duration = Duration::from_millis(20);
const FOLLOW_RETRY: Duration = Duration::from_secs(1);
const RENEWALS_PER_TTL: u32 = 5;
/// The interval at which an agent tests whether its node has got a session.
const NODE_POLL: Duration = Duration::from_millis(250);
/// A view gives each folder a quarter of its limit, and counts a record as larger. It must drop none before the
/// capacity is reached, because that is counted in the view.
const VIEW_BYTES_MAX: usize = 8 * CAPACITY_BYTES;
/// More than any record that an agent writes.
const RECORD_BYTES_MAX: usize = 32 << 10;

#[derive(Clone, Copy, PartialEq)]
enum Reach {
    OwnNode,
    AllNodes,
}

/// A session that should end.
struct Failed {
    id: String,
    name: String,
    node: String,
    revision: i64,
    /// `None` if the node is gone.
    check: Option<String>,
}

impl Store {
    /// Runs for the life of the agent.
    pub async fn maintain(&self) {
        tokio::join!(
            self.follow_changes(),
            self.probe_contact(),
            self.follow_sessions(),
            self.follow_checks(),
            self.keep_node_alive(),
            self.sweep_repeatedly(),
            self.revoke_repeatedly(),
        );
    }

    /// Returns whether a check of this agent is critical or unknown.
    pub fn has_failed(&self, check: &str) -> bool {
        !matches!(self.local.check_status(check), Some(Health::Up | Health::Degraded))
    }

    pub(super) fn own_caller(&self) -> Caller {
        self.caller(Tenant::Service(String::new()), "")
    }

    async fn follow_sessions(&self) {
        let mut trouble = Trouble::new("follow the sessions");
        loop {
            let Err(error) = self.watch_sessions(&mut trouble).await;
            trouble.begin(error);
            self.interrupt_queries();
            sleep(FOLLOW_RETRY).await;
        }
    }

    async fn watch_sessions(&self, trouble: &mut Trouble) -> folkmoot_client::Result<Infallible> {
        let client = self.client.with_view_limit(VIEW_BYTES_MAX);
        let mut view = PrefixView::open_shared(&client, LIVE, RECORD_BYTES_MAX).await?;
        let mut live = Live::default();
        live.apply(view.values(), &[]);
        *self.live.lock() = live;
        trouble.end();

        let mut is_stale = false;
        loop {
            let next = view.next();
            tokio::pin!(next);
            // Reads may work while the watch does not. Blocking queries then poll.
            let event = loop {
                tokio::select! {
                    event = &mut next => break event?,
                    () = sleep(FOLLOW_RETRY), if is_stale => self.interrupt_queries(),
                }
            };

            match event {
                ViewEvent::Change(change) => {
                    self.live.lock().apply(&change.put, &change.gone);
                    if !change.gone.is_empty() {
                        self.sweep_due.notify_one();
                    }
                }
                ViewEvent::Stale => {
                    is_stale = true;
                    trouble.begin("store unreachable");
                }
                ViewEvent::Fresh => {
                    is_stale = false;
                    trouble.end();
                }
                ViewEvent::Reset => self.interrupt_queries(),
            }
        }
    }

    /// Notes each failure of a check when it happens, because the check may recover before the next sweep.
    async fn follow_checks(&self) {
        let mut failures = self.local.check_failures();
        loop {
            // After an overflow of the channel, the sweep still finds the checks that stay critical.
            if let Ok(failed) = failures.recv().await {
                self.live.lock().mark_failed(&self.local.node, |check| check == failed);
            }
            self.sweep_due.notify_one();
        }
    }

    /// Renews the lease that the store has for this node, also one from before a restart.
    async fn keep_node_alive(&self) {
        let mut trouble = Trouble::new("keep the sessions of this node alive");
        loop {
            let lease = self.live.lock().needed_lease(&self.local.node);
            let mut pause = NODE_POLL;
            if let Some(lease) = lease {
                let renewed = self.client.lease_keep_alive_once(lease).await;
                if let Ok(lease) = &renewed {
                    pause = lease.ttl.min(self.node_ttl) / RENEWALS_PER_TTL;
                }
                trouble.report(renewed.map(drop));
            } else {
                trouble.end();
            }
            self.client.until_renewal_is_due(pause).await;
        }
    }

    async fn revoke_repeatedly(&self) {
        let mut trouble = Trouble::new("revoke the leases of ended sessions");
        loop {
            sleep(SWEEP_EVERY).await;
            trouble.report(self.revoke_unused_leases().await);
        }
    }

    async fn sweep_repeatedly(&self) {
        let mut trouble = Trouble::new("end failed sessions and release their locks");
        loop {
            let caller = self.own_caller();
            trouble.report(caller.in_time(self.sweep(&caller, Reach::AllNodes)).await);

            let next = Instant::now() + SWEEP_EVERY;
            while Instant::now() < next && timeout_at(next, self.sweep_due.notified()).await.is_ok() {
                // The next sweep of all nodes repeats and reports a failure.
                let caller = self.own_caller();
                let _ = caller.in_time(self.sweep(&caller, Reach::OwnNode)).await;
                sleep(SWEEP_PAUSE).await;
            }
        }
    }

    async fn sweep(&self, caller: &Caller, reach: Reach) -> Result<()> {
        let (mut failed, mut orphans) = self.find_work(reach);
        // Agents that sweep together then divide the work.
        failed.shuffle(&mut rand::rng());
        orphans.shuffle(&mut rand::rng());

        let invalidations = async {
            for session in failed {
                self.invalidate(caller, session).await?;
            }
            Ok(())
        };
        let (invalidated, released) = tokio::join!(invalidations, self.release_all(caller, orphans));
        released.and(invalidated)
    }

    /// Returns the sessions that should end, and the keys that ended sessions hold.
    fn find_work(&self, reach: Reach) -> (Vec<Failed>, Vec<String>) {
        let is_in_reach = |node: &str| reach == Reach::AllNodes || node == self.local.node;
        let mut live = self.live.lock();
        live.mark_failed(&self.local.node, |check| self.has_failed(check));

        let mut failed = Vec::new();
        for (id, known) in live.sessions.iter().filter(|(_, known)| is_in_reach(&known.session.node)) {
            if known.failed_check.is_some() || live.has_lost_node(known) {
                failed.push(Failed {
                    id: id.clone(),
                    name: known.session.name.clone(),
                    node: known.session.node.clone(),
                    revision: known.revision,
                    check: known.failed_check.clone(),
                });
            }
        }

        let locks = live.locks.iter().filter(|(_, lock)| is_in_reach(&lock.node));
        let orphans = locks.filter(|(_, lock)| !live.sessions.contains_key(&lock.session));
        (failed, orphans.map(|(name, _)| name.clone()).collect())
    }

    async fn invalidate(&self, caller: &Caller, failed: Failed) -> Result<()> {
        let Failed { id, name, node, revision, check } = failed;
        if check.is_none() && !self.has_left(caller, &node, revision).await? {
            return Ok(());
        }

        self.end_session(caller, &id).await?;
        INVALIDATED_SESSIONS.add(1);
        let check = check.as_deref().unwrap_or(NODE_CHECK);
        tracing::warn!(id, name, node, check, "ended a session, because its check failed");
        Ok(())
    }
}

//! The path of a write: admission, replication and the audit log.

use std::time::{Duration, Instant};

use folkmoot_core::auth::Caller;
use folkmoot_core::command::{Command, Kind};
use folkmoot_core::error::Error;
use folkmoot_core::node::{Input, Reply};
use folkmoot_core::revision_meta::RevisionMeta;

use super::NodeHandle;
use crate::auth::{Decision, Replica, revision_of};
use crate::limits::{CommitTimer, RequestContext, despite_cancellation};
use crate::member::admission::{self, Write};
use crate::member::reply_queue::WaitEnd;
use crate::member::timeout::TimedOutWrite;
use crate::member::work::Work;
use crate::wire::CallError;

/// A command up to this cost leaves the write queue when its call is cancelled. This saves an allocation per write.
const SMALL_COMMAND_BYTES: usize = 4096;
/// Placeholder keys for the commands that have none. They select a share of the write queue.
const KEY_OF_LEASE_COMMANDS: &[u8] = b"\0leases/";
const KEY_OF_OTHER_COMMANDS: &[u8] = b"\0others/";

impl NodeHandle {
    /// Replicates a command on behalf of `caller` and returns its result once it is applied on this member. Every
    /// member checks the caller's permissions when it applies the command.
    ///
    /// # Errors
    /// The command's own error; `TooManyRequests` if too much work is pending; `Stopped`. After `Timeout` or
    /// `DeadlineExceeded` the command may still take effect.
    pub async fn propose(&self, caller: &Caller, command: Command) -> Result<Reply, CallError> {
        // These commands have no key, so a placeholder selects their share of the write queue.
        let is_lease = matches!(command.kind, Kind::LeaseGrant | Kind::LeaseRevoke);
        let key = if is_lease { KEY_OF_LEASE_COMMANDS } else { KEY_OF_OTHER_COMMANDS };
        let is_revoke = command.kind == Kind::LeaseRevoke;

        let reply = self.propose_for_key(caller, key, Work::default(), command).await?;

        if is_revoke {
            self.admission().release_lease();
        }
        Ok(reply)
    }

    /// Like [`Self::propose`]. In the write queue, the command counts against the share of the prefix of `key`, with
    /// its size and its `work`.
    pub async fn propose_for_key(
        &self,
        caller: &Caller,
        key: &[u8],
        mut work: Work,
        mut command: Command,
    ) -> Result<Reply, CallError> {
        let arrived = Instant::now();
        loop {
            // A command that exceeds its allowance of work has no effect, and is proposed again with a larger one.
            let retry = work.raised().map(|work| (work, command.clone()));
            let result = self.propose_once(caller, key, work, command, arrived).await;
            match retry {
                Some((raised_work, same_command)) if exceeded_allowance(&result) => {
                    work = raised_work;
                    command = same_command;
                }
                _ => return result,
            }
        }
    }

    /// Makes one attempt at a command: admits it, replicates it, and audits the result unless another attempt follows.
    async fn propose_once(
        &self,
        caller: &Caller,
        key: &[u8],
        work: Work,
        mut command: Command,
        arrived: Instant,
    ) -> Result<Reply, CallError> {
        command.allowance_bytes = work.allowance_bytes();
        // Skip logins: `Authenticate` audits them itself, including those that fail before they are proposed.
        let is_audited = self.authenticator().audit().is_some() && !command.kind.is_about_logins();
        let decision = is_audited.then(|| Decision::of_command(&command));

        let cost_bytes = command.body.len() + work.estimated_bytes;
        let write = Write { caller, command: &command, key, cost_bytes, arrived };
        let permit = match self.admission().admit(self, &write).await {
            Ok(permit) => permit,
            Err(error) => return self.audited(caller, decision, Err(error)),
        };

        let is_small = cost_bytes <= SMALL_COMMAND_BYTES && !work.needs_allowance;
        let reserves_room = command.kind == Kind::LeaseGrant || admission::has_quotas(self, caller);
        // A small command without an audit record or a reservation leaves nothing to finish after a cancellation.
        if !is_audited && is_small && !reserves_room {
            return self.replicate(caller, command, arrived).await;
        }

        // The command takes effect even if its call is cancelled, so it must keep its permit and its room in quotas,
        // and be audited.
        let node = self.clone();
        let caller = caller.clone();
        despite_cancellation(async move {
            let _permit = permit;
            let result = node.replicate(&caller, command, arrived).await;
            let is_retried = exceeded_allowance(&result) && work.raised().is_some();
            if is_retried { result } else { node.audited(&caller, decision, result) }
        })
        .await
    }

    /// Writes the result of a command to the audit log, and returns it.
    fn audited(
        &self,
        caller: &Caller,
        decision: Option<Decision>,
        result: Result<Reply, CallError>,
    ) -> Result<Reply, CallError> {
        let Some(audit) = self.authenticator().audit() else { return result };
        let Some(decision) = decision else { return result };

        let decision = match &result {
            Ok(reply) => {
                // A transaction's reply has no revision until its values are loaded, so log the store's revision as
                // an upper bound.
                let revision = revision_of(reply).unwrap_or_else(|| self.reader().revision());
                decision.with_outcome(Ok(revision))
            }
            Err(error) => decision.with_failure(&crate::wire::status(error.clone())),
        };
        audit.record(caller, decision);
        result
    }

    /// Reserves room in the prefix quotas, passes an admitted command to the core, and waits until it is applied. The
    /// request timeout counts from `arrived`.
    async fn replicate(
        &self,
        caller: &Caller,
        command: Command,
        arrived: Instant,
    ) -> Result<Reply, CallError> {
        let _reservation = match admission::has_quotas(self, caller) {
            true => Box::pin(admission::reserve(self, caller, &command, arrived)).await?,
            false => None,
        };

        // While authentication is disabled, commands have no caller.
        let mut command = match self.authenticator().is_enabled() {
            true => command.by(caller.clone()),
            false => command,
        };
        // Every client gets an address: a deletion without one counts as the expiry of a lease.
        command.address = RequestContext::with(RequestContext::propose)
            .map(|address| address.unwrap_or(RevisionMeta::NO_IP_ADDRESS));

        let since = Instant::now();
        let _timer = CommitTimer::start(&self.shared.metrics, since);
        let counted = self.metrics.proposal(command.kind, since);
        let result = self.core.submit(arrived, |slot| Input::Propose { slot, command }).await;
        if !matches!(result, Err(WaitEnd::Expired)) {
            counted.answered(!matches!(result, Err(_) | Ok(Reply::Rejected(_))));
        }

        match result {
            Ok(Reply::Rejected(error)) => Err(CallError::Logged(error)),
            Ok(reply) => Ok(reply),
            Err(WaitEnd::Failed(error)) => Err(CallError::Request(error)),
            Err(WaitEnd::Expired) if self.status().leader().is_none() => Err(CallError::DeadlineExceeded),
            Err(WaitEnd::Expired) => Err(CallError::Request(self.timeout_of(since))),
        }
    }

    /// Returns the timeout error for a write that has waited since `since`.
    fn timeout_of(&self, since: Instant) -> Error {
        let status = self.status();
        let wait = TimedOutWrite {
            since,
            leader: status.leader(),
            leader_since: status.leader_since(),
            election: Duration::from_millis(self.settings().config.election_ms),
        };
        wait.timeout(self.member_id(), &status.members(), |id| self.shared.peers.connected(id))
    }
}

impl Replica for NodeHandle {
    fn has_started(&self) -> bool {
        self.status().accepts_clients()
    }

    async fn catch_up(&self) -> Result<(), CallError> {
        self.read_index().await
    }

    async fn commit_expiry(&self, command: Command) -> Result<(), CallError> {
        // No member could report a use while there was no leader, so their reports go first.
        const SCANS_TO_WAIT: u32 = 2;
        let reported_by =
            self.status().leader_since() + SCANS_TO_WAIT * self.authenticator().login_scan_interval();
        tokio::time::sleep_until(reported_by.into()).await;

        self.propose(&Caller::Anonymous, command).await.map(drop)
    }
}

/// Returns whether a command needed more [`Work`] than it was allowed, which the core reports as `ResponseTooLarge`.
fn exceeded_allowance(result: &Result<Reply, CallError>) -> bool {
    matches!(result, Err(CallError::Request(Error::ResponseTooLarge)))
}

//! The membership behind jobs and shards: a key `<name>/members/<lease>`, and a view of all keys below the name.
//!
//! A member claims keys with conditional transactions, but learns of its claims only from the view. So a lost response
//! or a delayed request needs no handling of its own.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::sync::watch;

use super::catalog::{self, RecipeKind};
use super::claim::Claim;
use super::claim_loop::{Source, Working};
use super::declarations::list_lease;
use super::job::{self, Job};
use super::keys::{key_of, prefix};
use super::retry::commit_with_retry;
use super::shards::Shards;
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Get, Is, KeyValue, Keys, Put, Txn};
use crate::outage::{Acceptance, RetryLog};
use crate::runtime;
use crate::session::Session;
use crate::view::PrefixView;

/// Longest wait after a claim. A compaction can hide a key that made the claim fail and is gone again.
const CLAIM_INTERVAL: Duration = Duration::from_secs(1);
/// Longest time for which a member that leaves waits for the record of its last run.
const RECORD_WAIT: Duration = Duration::from_secs(2);
/// An error shows this much of the value that another client states.
const SHOWN_CHARS_MAX: usize = 20;

/// The membership of one session.
#[derive(Debug)]
pub(super) struct Group {
    pub name: String,
    pub session: Session,
    pub view: PrefixView,
    key: Bytes,
}

impl Group {
    /// Puts the key of this member with `value`, and opens the view. With `agreed`, fails if another member has a
    /// different value; `agreed` is the name of that value in the error.
    async fn join(session: Session, name: &str, value: &str, agreed: Option<&str>) -> Result<Self> {
        let folder = format!("{name}/members");
        let key = key_of(&folder, session.lease());
        let members = Keys::prefix(prefix(&folder));
        let put = Txn::new().and_then(Put::new(&key, value).lease(session.lease()));

        loop {
            let mut txn = put.clone();
            if let Some(what) = agreed {
                let others = session.client().get_bounded(Get::new(members.clone())).await?.kvs;
                if let Some(other) = others.iter().find(|other| other.value != value) {
                    return Err(disagreement(what, name, value, other));
                }
                // Another member may join between the read and the put. The transaction then fails, and the loop reads
                // again.
                let still_agreed = if others.is_empty() {
                    Compare::absent(members.clone())
                } else {
                    Compare::value(members.clone(), Is::Equal, value)
                };
                txn = txn.when(still_agreed);
            }

            if commit_with_retry(&session, &txn).await?.succeeded {
                let view = PrefixView::open(session.client(), prefix(name)).await?;
                return Ok(Self { name: name.to_owned(), session, view, key });
            }
        }
    }

    /// Returns all members, the oldest first. Fails if the key of this one was deleted.
    pub fn members(&self) -> Result<Vec<&KeyValue>> {
        let mut members: Vec<_> =
            self.view.below(format!("{}/members/", self.name)).filter(|kv| kv.lease != 0).collect();
        members.sort_by_key(|kv| kv.create_revision);

        let is_member = members.iter().any(|kv| kv.key == self.key);
        if !is_member {
            return Err(Error::new(ErrorKind::NotHeld, "key of this member was deleted"));
        }
        Ok(members)
    }

    /// Applies the changes that have arrived.
    pub fn catch_up(&mut self) -> Result<()> {
        while let Some(event) = self.view.next().now_or_never() {
            event?;
        }
        Ok(())
    }

    /// Sends a claim, and waits for a change: its own, or the one that made it fail.
    pub async fn try_claim(&mut self, txn: Txn) -> Result<()> {
        commit_with_retry(&self.session, &txn).await?;
        self.view.next_within(CLAIM_INTERVAL).await
    }
}

/// Returns the error for a client whose setting `what` differs from the one in the key `other`.
pub(super) fn disagreement(what: &str, name: &str, own_value: &str, other: &KeyValue) -> Error {
    let theirs: String = other.value_text().chars().take(SHOWN_CHARS_MAX).collect();
    let text = format!("{what} differs from that of other clients, stop them first or choose another name");
    Error::new(
        ErrorKind::FailedPrecondition,
        format!("{text} name={name:?} own={own_value} theirs={theirs:?}"),
    )
}

#[derive(Debug)]
pub(super) enum Recipe {
    Job(Box<Job>),
    Shards(Shards),
}

impl Recipe {
    /// Records the recipe in the catalog, and joins its group. The members of a job may differ in their schedules, but
    /// those that share partitions must agree on their number.
    async fn join(&self, session: Session, name: &str) -> Result<Group> {
        match self {
            Self::Job(job) => {
                list_lease(&session, name);
                catalog::record(&session, name, RecipeKind::Job).await;
                Group::join(session, name, &job.schedule.to_string(), None).await
            }
            Self::Shards(shards) => {
                catalog::record(&session, name, RecipeKind::Shards).await;
                Group::join(session, name, &shards.count.to_string(), Some("number of partitions")).await
            }
        }
    }
}

/// A replica of a job or a member of a group, which joins again after each loss of its session.
#[derive(Debug)]
pub(super) struct Membership {
    ttl: Option<Duration>,
    recipe: Recipe,
    group: Option<Group>,
    acceptance: Acceptance,
}

impl Membership {
    pub fn source(recipe: Recipe, ttl: Option<Duration>) -> Source {
        Source::Group(Box::new(Self { ttl, recipe, group: None, acceptance: Acceptance::default() }))
    }

    /// Waits for the next claim, also through outages and losses.
    pub async fn claim(&mut self, client: &Client, name: &str, working: &Working) -> Result<Claim> {
        // A replica runs one tick at a time. Shards wait for each partition separately.
        if matches!(self.recipe, Recipe::Job(_)) {
            working.all_ended().await;
        }

        let mut backoff = Backoff::default();
        let mut retry_log = RetryLog::default();
        loop {
            let attempt = self.claim_once(client, name, working);
            let error = match runtime::within(&client.connections()?.handle, attempt).await {
                Ok(claim) => return Ok(claim),
                Err(error) => error,
            };

            // Neither a full store nor a refusal may cost the claims that are held.
            if error.kind() != ErrorKind::ResourceExhausted && !error.is_refusal() {
                self.reset();
            }
            if !self.acceptance.outlasts(&error) {
                return Err(error);
            }
            retry_log.failed(name, "wait for a tick or partition was interrupted", &error);
            backoff.wait_after(&error).await;
        }
    }

    /// Joins the group unless this is a member already, and waits for a claim. Fails when the session is over.
    async fn claim_once(&mut self, client: &Client, name: &str, working: &Working) -> Result<Claim> {
        let group = match &mut self.group {
            Some(group) => group,
            absent => {
                let session = client.session_with_ttl(self.ttl).open_or_revoke().await?;
                absent.insert(self.recipe.join(session, name).await?)
            }
        };

        self.acceptance.record();

        let session = group.session.clone();
        let claim = async {
            match &mut self.recipe {
                Recipe::Job(job) => job.claim(group).await,
                Recipe::Shards(shards) => shards.claim(group, working).await,
            }
        };
        session.unless_lost(claim).await
    }

    /// Follows whether a job has a claim in flight. Returns `None` for shards, where an unused claim costs nothing.
    pub fn watch_claiming(&self) -> Option<watch::Receiver<bool>> {
        match &self.recipe {
            Recipe::Job(job) => Some(job.is_claiming.subscribe()),
            Recipe::Shards(_) => None,
        }
    }

    /// Forgets the membership. Its session ends with the last claim.
    fn reset(&mut self) -> Option<Group> {
        if let Recipe::Shards(shards) = &mut self.recipe {
            shards.revoke_all();
        }
        self.group.take()
    }

    /// Leaves the group, which ends all claims at once. If the store is unreachable, they end after the TTL.
    pub async fn leave(&mut self) {
        if let Some(mut group) = self.reset() {
            // The record of a finished run may be in flight, so give it time before the session ends its claim.
            let handle = group.session.connections().handle.clone();
            let recorded = async { tokio::time::timeout(RECORD_WAIT, job::until_released(&mut group)).await };
            let _ = runtime::within(&handle, recorded).await;

            let closed = group.session.close().await;
            tracing::debug!(?closed, name = group.name, "left the group");
        }
    }
}

//! Partitions that the live members of a group share evenly.
//!
//! The key `<name>/partitions/<index>` belongs to the lease of its owner, and is only created while it is absent. This
//! alone excludes two owners. Each member computes the same assignment from its view, so there is no coordinator.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::Display;
use std::time::Duration;

use tokio::sync::watch;

use super::claim::{Claim, ClaimInfo, Kind};
use super::claim_loop::{Claims, Working};
use super::fence::{FencedTxn, FencingToken};
use super::membership::{Group, Membership, Recipe};
use super::state::{KeyAt, RecipeState, exactly, key_bytes};
use super::waiter::Waiter;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Get, GetResponse, Order, Put, SortBy, Txn};

const PARTITIONS_MAX: u32 = 4096;
/// Partitions in one transaction. A store allows 128 operations by default.
const BATCH: usize = 64;

/// An owned partition.
#[derive(Clone, Debug)]
pub struct Partition {
    /// Its number, from 0.
    pub index: u32,
    waiter: Waiter,
}

impl Partition {
    /// Returns the fencing token, which is greater than those of all earlier owners of this partition.
    pub fn token(&self) -> FencingToken {
        self.waiter.token()
    }

    /// Starts a transaction that is applied only while this member owns the partition.
    pub fn txn(&self) -> FencedTxn {
        FencedTxn::new(&self.waiter, ErrorKind::NotHeld)
    }
}

/// Returns the member that should own each partition. `members` are leases, the oldest first.
///
/// Owners keep partitions up to their share. The oldest members have the larger shares, so that a join raises no share
/// and a departure lowers none.
pub(super) fn assign(members: &[i64], owners: &[Option<i64>]) -> Vec<Option<i64>> {
    // Dealing the partitions out in turn gives the member at `rank` this many.
    let share = |rank| owners.len().saturating_sub(rank).div_ceil(members.len());
    let mut room: BTreeMap<_, _> =
        members.iter().enumerate().map(|(rank, member)| (*member, share(rank))).collect();

    let mut assignees = Vec::with_capacity(owners.len());
    for owner in owners {
        match owner.and_then(|owner| room.get_mut(&owner)) {
            Some(room) if *room > 0 => {
                *room -= 1;
                assignees.push(*owner);
            }
            _ => assignees.push(None),
        }
    }

    // The other partitions go to the members that still have room.
    let mut vacancies = room.into_iter().flat_map(|(member, room)| std::iter::repeat_n(member, room));
    for assignee in &mut assignees {
        if assignee.is_none() {
            *assignee = vacancies.next();
        }
    }
    assignees
}

/// A partition whose key belongs to this member.
#[derive(Debug)]
struct Owned {
    /// Create revision of the key.
    token: i64,
    /// Dropping the sender stops the work. `None` once the partition must move.
    assigned: Option<watch::Sender<()>>,
}

/// One member of a group.
#[derive(Debug)]
pub(super) struct Shards {
    pub count: u32,
    /// By index.
    owned: BTreeMap<u32, Owned>,
    undelivered: Vec<Claim>,
}

impl Shards {
    /// Signals the work of all partitions to stop, by dropping their senders, and releases the undelivered claims.
    pub fn revoke_all(&mut self) {
        self.owned.clear();
        self.undelivered.clear();
    }

    /// Waits until this member owns a partition whose work can start. Meanwhile, it claims its free partitions and
    /// stops the work of those that must move.
    pub async fn claim(&mut self, group: &mut Group, working: &Working) -> Result<Claim> {
        loop {
            if let Some(claim) = self.deliver(working) {
                return Ok(claim);
            }

            group.catch_up()?;
            let txn = self.rebalance(group)?;
            if let Some(claim) = self.deliver(working) {
                return Ok(claim);
            }
            if !txn.success.is_empty() {
                group.try_claim(txn).await?;
                continue;
            }

            // The claims that remain are held back until the work of a lost claim on the same partition has ended.
            let held_back = self.undelivered.iter().map(|claim| claim.info().index).collect();
            tokio::select! {
                event = group.view.next() => drop(event?),
                () = working.any_ended(held_back) => {}
            }
        }
    }

    /// Returns a new claim, unless the work of a lost claim on the same partition still runs.
    fn deliver(&mut self, working: &Working) -> Option<Claim> {
        // A claim leaves the list if it is no longer valid, or if its work can start.
        let may_go = |claim: &Claim| claim.check().is_err() || !working.contains(claim.info().index);
        while let Some(position) = self.undelivered.iter().rposition(may_go) {
            // A claim that is no longer valid is dropped here, which releases it.
            let claim = self.undelivered.swap_remove(position);
            if claim.check().is_ok() {
                return Some(claim);
            }
        }
        None
    }

    /// Starts and stops work to match the view. Returns a transaction that claims free partitions.
    fn rebalance(&mut self, group: &Group) -> Result<Txn> {
        let lease = group.session.lease();
        let key = |index| format!("{}/partitions/{index}", group.name);

        // A job with the same name has members too, which would never claim their shares.
        let count = self.count.to_string();
        let members: Vec<_> =
            group.members()?.iter().filter(|kv| kv.value == count).map(|kv| kv.lease).collect();
        let kvs: Vec<_> = (0..self.count).map(|index| group.view.get(key(index).as_bytes())).collect();
        let owners: Vec<_> = kvs.iter().map(|kv| kv.map(|kv| kv.lease)).collect();
        let assignees = assign(&members, &owners);

        // Forgetting a partition whose key was deleted or created again stops its work.
        self.owned
            .retain(|index, owned| kvs[*index as usize].is_some_and(|kv| kv.create_revision == owned.token));

        let mut txn = Txn::new();
        for ((index, kv), assignee) in (0..).zip(kvs).zip(assignees) {
            let is_assigned = assignee == Some(lease);
            let Some(kv) = kv else {
                if is_assigned && txn.success.len() < BATCH {
                    let put = Put::new(key(index), group.session.client().process()).lease(lease);
                    txn = txn.when(Compare::absent(key(index))).and_then(put);
                }
                continue;
            };

            // The partition has an owner. If that is this member and the key is new, queue a claim for the caller.
            let Some(waiter) = Waiter::if_own(&group.session, &group.name, kv)? else { continue };
            let owned = self.owned.entry(index).or_insert_with(|| {
                let (sender, receiver) = watch::channel(());
                let info = ClaimInfo { index, ..ClaimInfo::default() };
                self.undelivered.push(Claim::new(waiter, Kind::Partition(receiver), info));
                Owned { token: kv.create_revision, assigned: Some(sender) }
            });
            if !is_assigned {
                // Dropping the sender stops the work, and its claim then releases the key.
                owned.assigned = None;
            }
        }
        Ok(txn)
    }
}

/// The summary of a group, for the list of problems.
#[derive(Clone, Debug, Default)]
pub struct ShardsState {
    /// Number of live members.
    pub members: u64,
    /// The creation of the key of the oldest member.
    pub oldest_member: Option<KeyAt>,
    /// Number of partitions; 0 without a member, because only members state it.
    pub partitions: u32,
    /// Number of partitions that have an owner.
    pub owned: u64,
    /// The key of the oldest member, if it states no number of partitions.
    pub damage: Option<KeyAt>,
}

impl ShardsState {
    /// Returns the prefix of the keys of the members.
    pub fn members_prefix(name: &str) -> String {
        format!("{name}/members/")
    }

    /// Returns the prefix of the keys of the owned partitions. Each ends with its index.
    pub fn partitions_prefix(name: &str) -> String {
        format!("{name}/partitions/")
    }
}

impl RecipeState for ShardsState {
    fn reads(name: &str) -> Result<Vec<Get>> {
        Ok(vec![
            Get::prefix(Self::members_prefix(name)).sort(SortBy::Create, Order::Ascending).limit(1),
            Get::prefix(Self::partitions_prefix(name)).count_only(),
        ])
    }

    fn parse(_name: &str, responses: &[&GetResponse]) -> Result<Self> {
        let [members, owned] = exactly(responses)?;
        let Some(oldest) = members.first() else { return Ok(Self::default()) };
        let count =
            oldest.value_text().parse::<u32>().ok().filter(|count| (1..=PARTITIONS_MAX).contains(count));
        Ok(Self {
            members: members.count.unsigned_abs(),
            oldest_member: Some(KeyAt::created(oldest)),
            partitions: count.unwrap_or(0),
            owned: owned.count.unsigned_abs(),
            damage: count.is_none().then(|| KeyAt::modified(oldest)),
        })
    }

    fn damage(&self) -> Option<&KeyAt> {
        self.damage.as_ref()
    }

    fn heap_bytes(&self) -> usize {
        key_bytes([&self.oldest_member, &self.damage])
    }
}

impl Client {
    /// Joins a group that shares `partitions` (1 to 4,096), and runs `work` for each one that this member owns, until the
    /// future is dropped.
    ///
    /// If a partition moves or is lost, its work is dropped. Work that returns starts again after a second.
    ///
    /// # Errors
    /// [`FailedPrecondition`](ErrorKind::FailedPrecondition) if other members have another number of partitions.
    ///
    /// # Cancel safety
    /// Dropping the future drops all work, and leaves the group in the background.
    pub async fn shards<E: Display, F: Future<Output = Result<(), E>>>(
        &self,
        name: &str,
        partitions: u32,
        work: impl FnMut(Partition) -> F,
    ) -> Result<Infallible> {
        self.shards_with(name, partitions, None, work).await
    }

    /// As [`Client::shards`]. Partitions survive for `ttl` without contact with the store; 15 s by default, at least 5 s.
    pub async fn shards_with<E: Display, F: Future<Output = Result<(), E>>>(
        &self,
        name: &str,
        partitions: u32,
        ttl: Option<Duration>,
        mut work: impl FnMut(Partition) -> F,
    ) -> Result<Infallible> {
        let start = |claim: &Claim| {
            work(Partition { index: claim.info().index, waiter: claim.held.waiter().clone() })
        };
        self.partitions(name, partitions, ttl)?.serve(std::future::pending(), start).await
    }

    /// Returns the partitions of [`Client::shards`], for language bindings.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn partitions(&self, name: &str, count: u32, ttl: Option<Duration>) -> Result<Claims> {
        if !(1..=PARTITIONS_MAX).contains(&count) {
            return Err(Error::invalid(format!(
                "partitions must be between 1 and {PARTITIONS_MAX} partitions={count}"
            )));
        }

        let shards = Shards { count, owned: BTreeMap::new(), undelivered: Vec::new() };
        let grace = Duration::ZERO;
        Claims::new(self, name, Membership::source(Recipe::Shards(shards), ttl), grace)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn g_2_shares_are_even_and_only_those_of_the_changed_member_move(
            count in 1..300usize,
            changes in prop::collection::vec(1..12i64, 1..30),
        ) {
            let mut members = vec![];
            let mut owners = vec![None; count];
            for changed in changes {
                match members.contains(&changed) {
                    true => members.retain(|member| *member != changed),
                    false => members.push(changed),
                }
                let next = assign(&members, &owners);
                prop_assert!(members.is_empty() || !next.contains(&None));
                for member in &members {
                    let share = next.iter().filter(|owner| **owner == Some(*member)).count();
                    prop_assert!((count / members.len()..=count.div_ceil(members.len())).contains(&share));
                }
                for index in 0..count {
                    let old = std::mem::replace(&mut owners[index], next[index]);
                    let new = next[index];
                    prop_assert!(old == new || [old, new].contains(&Some(changed)));
                    // A move in progress does not change the goal.
                    prop_assert!(old == new || assign(&members, &owners) == next);
                }
            }
        }
    }
}

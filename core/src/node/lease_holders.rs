//! Ends the leases of a revoked API token, unless a valid login holds them too (decision 99).
//!
//! Each member remembers who has granted a lease, or last renewed it here. If that is a revoked token, the member
//! proposes a checkpoint with [`REVOKED_LEASE_TTL`]. Any keepalive clears that checkpoint, as it clears every other.
//!
//! A client's next keepalive may be minutes away. So a member that knows a valid login for such a lease renews it once, in
//! that login's name.
//!
//! Nothing here is replicated or stored. A holder that no member knows leaves its lease with the full TTL.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::lease_requests::LeaseOperation;
use super::{Node, Reply, Slot};
use crate::auth::{Call, Caller, Identity, TOKEN_USER_PREFIX};
use crate::codec;
use crate::lease::{CHECKPOINTS_PER_ENTRY_MAX, Lease};
use crate::limits::REVOKED_LEASE_TTL;
use crate::reply::HeldLease;
use crate::types::{ClientId, Instant64, LeaseId};

/// Leases that one step of a scan, or one page of a list, looks at.
const SLICE_LEASES: usize = 4096;
/// Clients whose latest login a member remembers. Beyond that, the client that logged in first is forgotten.
const CLIENTS_MAX: usize = 16_384;
/// The auth revision of a stored owner, whose login is older than any user.
const BEFORE_ALL_USERS: u64 = 1;

#[derive(Clone)]
struct Holder {
    login: Identity,
    /// End of the TTL after its last keepalive; `None` if it has only granted the lease.
    renewed_until: Option<Instant64>,
    /// Whether the lease has been shortened for the revocation of this login. If it still exists, it has another holder.
    is_replaced: bool,
}

/// Selects the leases for [`super::Input::HeldLeases`]. Only leases with keys and a TTL above [`REVOKED_LEASE_TTL`] count.
#[derive(Clone, Debug)]
pub struct HolderFilter {
    /// The holder, which also stands for the further users of an issuer's subject; `None` for any.
    pub user: Option<Arc<str>>,
    /// Whether the holder must be an existing user that may no longer renew the lease. Otherwise a lease without a known
    /// holder counts too, if `user` may renew it.
    pub only_denied: bool,
}

/// What this member knows about the holders of long leases.
#[derive(Default)]
pub struct Holders {
    by_lease: BTreeMap<LeaseId, Holder>,
    /// The latest login of each client.
    logins: BTreeMap<ClientId, Identity>,
    /// The keys of `logins`, oldest first.
    clients: VecDeque<ClientId>,
    /// Tokens that were revoked since the last scan that found nothing to do.
    revoked: BTreeSet<Arc<str>>,
    /// The running scan continues after this id.
    cursor: Option<LeaseId>,
    is_scan_due: bool,
    /// False while a scan is repeated every second, because proposals and keepalives can get lost.
    is_settled: bool,
}

impl Holders {
    /// Forgets a lease that has ended.
    pub fn lease_ended(&mut self, id: LeaseId) {
        self.by_lease.remove(&id);
    }

    /// Starts a scan for the leases of this token's user.
    pub fn token_revoked(&mut self, user: Arc<str>) {
        self.revoked.insert(user);
        self.is_scan_due = true;
    }

    /// Remembers the login of a client with a client secret.
    pub fn logged_in(&mut self, login: Identity) {
        let Some(client) = login.client else { return };
        if self.logins.insert(client, login).is_none() {
            self.clients.push_back(client);
        }
        if self.clients.len() > CLIENTS_MAX
            && let Some(oldest) = self.clients.pop_front()
        {
            self.logins.remove(&oldest);
        }
    }

    /// Repeats the scan if the last one has found something. Called once a second.
    pub fn retry(&mut self) {
        self.is_scan_due |= !self.is_settled;
    }

    /// Returns the holder of a lease. The stored owner stands in for a grant from before this member's start.
    fn of(&self, id: LeaseId, lease: &Lease) -> Option<Holder> {
        self.by_lease.get(&id).cloned().or_else(|| {
            let owner = lease.owner.as_deref()?;
            let name = owner.user.clone()?;
            let login = Identity { name, revision: BEFORE_ALL_USERS, client: Some(owner.client) };
            Some(Holder { login, renewed_until: None, is_replaced: false })
        })
    }
}

fn is_long(lease: &Lease) -> bool {
    lease.granted_ttl > REVOKED_LEASE_TTL
}

/// A periodic checkpoint always has more time left.
fn is_shortened(lease: &Lease) -> bool {
    lease.remaining_ttl == REVOKED_LEASE_TTL
}

impl Node {
    /// Records who has granted a lease.
    pub(super) fn granted_by(&mut self, id: LeaseId, caller: &Caller) {
        self.set_holder(id, caller, false);
    }

    /// Records who has sent a permitted keepalive.
    pub(super) fn renewed_by(&mut self, id: LeaseId, caller: &Caller) {
        self.set_holder(id, caller, true);
    }

    /// Shortens a lease again, if a keepalive that was on its way during the revocation of its token has succeeded.
    pub(super) fn renewal_finished(&mut self, id: LeaseId, caller: &Caller) {
        if let Caller::User(login) = caller
            && self.is_revoked(login)
            && self.lessor.holders.by_lease.get(&id).is_none_or(|holder| self.is_revoked(&holder.login))
        {
            self.renewed_by(id, caller);
            self.lessor.holders.is_scan_due = true;
        }
    }

    fn set_holder(&mut self, id: LeaseId, caller: &Caller, has_renewed: bool) {
        let Caller::User(login) = caller else { return };
        let Some(lease) = self.machine.leases().get(id).filter(|lease| is_long(lease)) else { return };

        let name = self.machine.auth().shared_name(&login.name).unwrap_or_else(|| Arc::clone(&login.name));
        let ttl = Duration::from_secs(lease.granted_ttl.unsigned_abs());
        let renewed_until = has_renewed.then(|| self.now.after(ttl));
        let holder = Holder { login: Identity { name, ..*login }, renewed_until, is_replaced: false };
        self.lessor.holders.by_lease.insert(id, holder);
    }

    /// Returns whether a login was one with an API token that no longer exists. Its name may be in use again.
    fn is_revoked(&self, login: &Identity) -> bool {
        login.name.starts_with(TOKEN_USER_PREFIX)
            && self.machine.auth().user(&login.name).is_none_or(|user| user.since > login.revision)
    }

    /// Returns whether the revocation of a holder has yet to shorten its lease.
    fn awaits_shortening(&self, holder: &Holder) -> bool {
        // A stored owner may have handed its lease over in a rotation long ago.
        let is_news = holder.login.revision != BEFORE_ALL_USERS
            || self.lessor.holders.revoked.contains(&holder.login.name);
        is_news && !holder.is_replaced && self.is_revoked(&holder.login)
    }

    fn may_renew(&self, login: &Identity, id: LeaseId) -> bool {
        self.machine.permits(&Caller::User(login.clone()), &Call::LeaseKeepAlive(id)).is_ok()
    }

    /// Moves a lease's deadline to where its newest checkpoint puts it.
    pub(super) fn follow_shortening(&mut self, id: LeaseId) {
        let now = self.lease_time();
        let Some(lease) = self.machine.leases().get(id).filter(|lease| is_long(lease)) else { return };
        if lease.remaining_ttl == 0 {
            // Another member's checkpoint may have come between a keepalive and this entry, which clears both.
            self.lessor.deadlines.undo_shortening(now, id, lease, REVOKED_LEASE_TTL);
        }
        if !is_shortened(lease) {
            return;
        }

        self.lessor.deadlines.shorten(now, id, lease, REVOKED_LEASE_TTL);
        let holder = self.lessor.holders.of(id, lease).filter(|holder| self.awaits_shortening(holder));
        if let Some(holder) = holder {
            self.lessor.holders.by_lease.insert(id, Holder { is_replaced: true, ..holder });
        }
        self.lessor.holders.is_scan_due = true;
    }

    /// Catches up with the entries that a snapshot has replaced.
    pub(super) fn holders_after_snapshot(&mut self) {
        let leases = self.machine.leases();
        self.lessor.holders.by_lease.retain(|id, _| leases.contains(*id));
        self.lessor.holders.is_scan_due = true;
    }

    /// Returns whether [`Self::scan_holders`] should run at once.
    pub(super) fn has_holders_to_scan(&self) -> bool {
        let Holders { is_scan_due, cursor, .. } = &self.lessor.holders;
        (*is_scan_due || cursor.is_some())
            && self.machine.auth().is_enabled()
            && self.raft.leader().is_some()
            && !self.is_behind()
            && !self.corruption.detected
    }

    /// Shortens the leases of revoked tokens, and renews the shortened leases of valid logins, in the next slice.
    pub(super) fn scan_holders(&mut self) {
        if !self.has_holders_to_scan() {
            return;
        }
        let holders = &mut self.lessor.holders;
        if holders.cursor.is_none() {
            holders.is_scan_due = false;
            holders.is_settled = true;
        }

        let after = holders.cursor;
        let slice = Vec::from_iter(self.machine.leases().iter_after(after).take(SLICE_LEASES));
        let mut to_shorten = Vec::new();
        let mut to_renew = Vec::new();
        let mut has_shortened = false;
        for (id, lease) in slice.iter().copied().filter(|(_, lease)| is_long(lease)) {
            let holder = self.lessor.holders.of(id, lease);
            if is_shortened(lease) {
                has_shortened = true;
                to_renew.extend(self.valid_login(id, lease, holder.as_ref()).map(|login| (id, login)));
            } else if holder.is_some_and(|holder| self.awaits_shortening(&holder)) {
                to_shorten.push((id, REVOKED_LEASE_TTL));
            }
        }

        let holders = &mut self.lessor.holders;
        holders.cursor = slice.get(SLICE_LEASES - 1).map(|(id, _)| *id);
        holders.is_settled &= !has_shortened && to_shorten.is_empty();
        if holders.cursor.is_none() && holders.is_settled && !holders.is_scan_due {
            holders.revoked.clear();
        }

        for batch in to_shorten.chunks(CHECKPOINTS_PER_ENTRY_MAX) {
            self.proposals.push_own(codec::lease::checkpoint(batch));
        }
        for (id, login) in to_renew {
            let caller = Caller::User(login);
            self.renewed_by(id, &caller);
            self.lessor.requests.push(self.now, None, id, LeaseOperation::Renew { owner: None }, caller);
        }
    }

    /// Returns a valid login that has renewed a lease within its TTL, or that belongs to the lease's client.
    fn valid_login(&self, id: LeaseId, lease: &Lease, holder: Option<&Holder>) -> Option<Identity> {
        let renewer = holder.filter(|holder| holder.renewed_until.is_some_and(|until| self.now < until));
        let clients =
            [holder.and_then(|holder| holder.login.client), lease.owner.as_ref().map(|owner| owner.client)];
        let of_clients = clients.into_iter().filter_map(|client| self.lessor.holders.logins.get(&client?));

        let mut candidates = renewer.map(|holder| &holder.login).into_iter().chain(of_clients);
        candidates.find(|login| self.may_renew(login, id)).cloned()
    }

    /// Replies with the selected leases in the slice that follows `after`.
    pub(super) fn list_held_leases(&mut self, slot: Slot, filter: &HolderFilter, after: Option<LeaseId>) {
        let slice = Vec::from_iter(self.machine.leases().iter_after(after).take(SLICE_LEASES));
        let mut leases = Vec::new();
        for (id, lease) in slice.iter().copied().filter(|(_, lease)| is_long(lease)) {
            let Some(first_key) = lease.keys().first_from(&[]).cloned() else { continue };
            let holder = self.lessor.holders.of(id, lease);
            if self.is_selected(filter, id, holder.as_ref()) {
                let holder = holder.map(|holder| holder.login.name);
                let key_count = lease.keys().len();
                leases.push(HeldLease { id, ttl: lease.granted_ttl, holder, first_key, key_count });
            }
        }

        let next = slice.get(SLICE_LEASES - 1).map(|(id, _)| *id);
        self.replies.push((slot, Ok(Reply::HeldLeases { leases, next })));
    }

    fn is_selected(&self, filter: &HolderFilter, id: LeaseId, holder: Option<&Holder>) -> bool {
        let auth = self.machine.auth();
        let may_renew =
            |user: &Arc<str>| self.may_renew(&Identity::new(Arc::clone(user), auth.revision()), id);
        let is_named = |holder: &str| {
            let suffix = holder.strip_prefix(filter.user.as_deref().unwrap_or(holder));
            suffix.is_some_and(|suffix| suffix.is_empty() || suffix.starts_with('#'))
        };

        let Some(Holder { login: Identity { name, .. }, is_replaced, .. }) = holder else {
            return !filter.only_denied && filter.user.as_ref().is_some_and(may_renew);
        };
        // The lease of a deleted user is about to end, or has passed to a successor that another member knows.
        let is_current = !is_replaced && auth.user(name).is_some();
        is_current && is_named(name) && !(filter.only_denied && may_renew(name))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::codec::lease::Grant;
    use crate::node::Input;
    use crate::node::tests::auth::{add_user, by, delete_user, grant, protect, put, result};
    use crate::node::tests::harness::TestCluster;
    use crate::node::tests::members::{SECOND, settled};

    const OLD: &str = "token:old";
    const NEW: &str = "token:new";
    const LEASE: i64 = 1;
    const CLIENT: u64 = 7;
    const SHORTENED: Duration = Duration::from_secs(REVOKED_LEASE_TTL.unsigned_abs());

    fn id() -> LeaseId {
        LeaseId::from_wire(LEASE).unwrap()
    }

    fn add_token(cluster: &mut TestCluster, at: usize, name: &str) {
        for command in [add_user(name), grant(name, "r")] {
            result(cluster, at, command.by(Caller::Member)).unwrap();
        }
    }

    /// Returns a cluster and its leader. [`OLD`] has granted a lease of an hour, and attached a key.
    fn with_lease(client: u64) -> (TestCluster, usize) {
        let (mut cluster, leader) = settled();
        protect(&mut cluster, leader);
        add_token(&mut cluster, leader, OLD);
        add_token(&mut cluster, leader, NEW);
        let old = by(&cluster, leader, OLD);
        for command in [Grant { id: LEASE, ttl: 3600, client }.command(), put("a", LEASE)] {
            result(&mut cluster, leader, command.by(old.clone())).unwrap();
        }
        (cluster, leader)
    }

    fn renew(cluster: &mut TestCluster, at: usize, user: &str) {
        let caller = by(cluster, at, user);
        cluster.submit(at, |slot| Input::LeaseRenew { slot, id: id(), caller, owner: None });
    }

    fn revoke(cluster: &mut TestCluster, at: usize, user: &str) {
        result(cluster, at, delete_user(user).by(Caller::Member)).unwrap();
    }

    fn exists_after(cluster: &mut TestCluster, time: Duration) -> bool {
        cluster.pass(time);
        cluster.hosts[cluster.leader().unwrap()].node().leases().contains(id())
    }

    #[test]
    fn a_revoked_tokens_lease_ends_after_the_shortened_ttl_although_its_name_is_used_again() {
        let (mut cluster, leader) = with_lease(0);

        revoke(&mut cluster, leader, OLD);
        add_token(&mut cluster, leader, OLD);

        assert!(exists_after(&mut cluster, SHORTENED - SECOND));
        assert!(!exists_after(&mut cluster, 2 * SECOND));
    }

    #[test]
    fn a_keepalive_that_overtakes_the_revocation_does_not_save_the_lease() {
        let (mut cluster, leader) = with_lease(0);
        let follower = (leader + 1) % 3;
        cluster.cut.push(cluster.hosts[follower].id);
        revoke(&mut cluster, leader, OLD);

        renew(&mut cluster, follower, OLD);
        cluster.cut.clear();

        assert!(!exists_after(&mut cluster, SHORTENED + 3 * SECOND));
    }

    #[test]
    fn a_stored_owner_counts_only_for_a_revocation_after_the_start() {
        for revokes_owner in [false, true] {
            let (mut cluster, leader) = with_lease(CLIENT);
            if !revokes_owner {
                renew(&mut cluster, leader, NEW);
                revoke(&mut cluster, leader, OLD);
                cluster.pass(3 * SECOND);
            }
            for host in &mut cluster.hosts {
                host.node.as_mut().unwrap().lessor.holders = Holders::default();
            }

            add_token(&mut cluster, leader, "token:other");
            revoke(&mut cluster, leader, if revokes_owner { OLD } else { "token:other" });

            assert_eq!(exists_after(&mut cluster, 2 * SHORTENED), !revokes_owner);
        }
    }

    #[test]
    fn the_deletion_of_an_ordinary_user_shortens_nothing() {
        let (mut cluster, leader) = with_lease(0);
        renew(&mut cluster, leader, "ann");

        revoke(&mut cluster, leader, "ann");

        assert!(exists_after(&mut cluster, 2 * SHORTENED));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn s_18_a_rotation_keeps_the_lease_until_the_new_token_is_revoked_too(
            old_at in prop::option::of(0..3_usize),
            new_at in 0..3_usize,
            only_logs_in: bool,
            is_before_revocation: bool,
            has_failover: bool,
        ) {
            let (mut cluster, leader) = with_lease(CLIENT);
            let take_over = |cluster: &mut TestCluster| {
                let Caller::User(login) = by(cluster, new_at, NEW) else { unreachable!() };
                if only_logs_in {
                    let login = Identity { client: ClientId::from_wire(CLIENT), ..login };
                    cluster.submit(new_at, |_| Input::LoggedIn { login });
                } else {
                    renew(cluster, new_at, NEW);
                }
            };
            if let Some(at) = old_at {
                renew(&mut cluster, at, OLD);
            }

            if is_before_revocation {
                take_over(&mut cluster);
            }
            revoke(&mut cluster, leader, OLD);
            if !is_before_revocation {
                take_over(&mut cluster);
            }
            prop_assert!(exists_after(&mut cluster, 2 * SHORTENED));

            revoke(&mut cluster, leader, NEW);
            if has_failover {
                cluster.crash(leader);
            }
            prop_assert!(!exists_after(&mut cluster, SHORTENED + 6 * SECOND));
        }
    }
}

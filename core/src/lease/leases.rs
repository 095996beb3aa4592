//! The replicated leases and the keys attached to them.
//!
//! Invariants: a lease id is never 0; `granted_ttl` is positive; `remaining_ttl` is not negative; a key is attached to
//! at most one lease ([`crate::apply`] detaches it before it attaches it elsewhere). The state is the same on every
//! member and does not depend on the clock.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::Bytes;

use crate::env::{Engine, Family, for_each_row};
use crate::error::{Error, Fatal};
use crate::limits::LEASE_TTL_MAX;
use crate::types::{ClientId, LeaseId, LogIndex};

use super::keys::LeaseKeys;
use super::rows;

/// Who granted a lease. Both the client and the user may attach keys to it and revoke it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaseOwner {
    /// The client, whichever user it logs in as later.
    pub client: ClientId,
    /// The client's user at the time of the grant; `None` if authentication was disabled.
    pub user: Option<Arc<str>>,
}

/// Replicated state of one lease.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lease {
    /// Time to live in seconds after a grant or renewal; at least 1.
    pub granted_ttl: i64,
    /// Seconds left at the last checkpoint, 0 if there is none. A new leader starts from this value.
    pub remaining_ttl: i64,
    /// Log index of the grant. Distinguishes a lease from an earlier one with the same id.
    pub grant_index: LogIndex,
    /// `None` if the grant had no client secret, as with etcd's clients.
    pub owner: Option<Box<LeaseOwner>>,
    keys: LeaseKeys,
}

impl Lease {
    /// Creates a lease without keys or an owner.
    pub fn new(granted_ttl: i64, remaining_ttl: i64, grant_index: LogIndex) -> Self {
        Self { granted_ttl, remaining_ttl, grant_index, owner: None, keys: LeaseKeys::default() }
    }

    /// Returns the attached keys, which are deleted when the lease ends.
    pub fn keys(&self) -> &LeaseKeys {
        &self.keys
    }

    /// Returns whether `client` may have granted this lease. Anyone may have granted one that was imported from etcd,
    /// which has neither an owner nor a grant in the log.
    pub fn may_belong_to(&self, client: ClientId) -> bool {
        match &self.owner {
            Some(owner) => owner.client == client,
            None => self.grant_index == LogIndex(0),
        }
    }

    /// Returns the TTL in seconds that a new leader gives the lease: the time left at the last checkpoint, or the full
    /// TTL if there is no checkpoint.
    pub fn ttl_after_promotion(&self) -> i64 {
        if self.remaining_ttl > 0 { self.remaining_ttl } else { self.granted_ttl }
    }
}

/// All leases. See the module documentation for the invariants.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Leases {
    by_id: BTreeMap<LeaseId, Lease>,
}

impl Leases {
    /// Creates an empty set of leases.
    pub fn new() -> Self {
        Self::default()
    }

    /// Loads all leases without their keys. The caller must then call [`Leases::attach`] for every live key that has
    /// a lease.
    ///
    /// # Errors
    /// Fails if the engine fails or a row is damaged.
    pub fn load(engine: &dyn Engine) -> Result<Self, Fatal> {
        let mut leases = Self::default();
        let mut failure = None;
        let mut names: BTreeSet<Arc<str>> = BTreeSet::new();
        for_each_row(engine, Family::Lease, |key, value| match rows::decode(key, value) {
            Ok((id, mut lease)) => {
                // A user's leases share one copy of its name, as they did before the restart.
                if let Some(user) = lease.owner.as_mut().and_then(|owner| owner.user.as_mut()) {
                    *user = Arc::clone(names.get(user).unwrap_or(user));
                    names.insert(Arc::clone(user));
                }
                leases.by_id.insert(id, lease);
                ControlFlow::Continue(())
            }
            Err(fatal) => {
                failure = Some(fatal);
                ControlFlow::Break(())
            }
        })?;
        failure.map_or(Ok(leases), Err)
    }

    /// Adds a lease and returns its effective time to live in seconds: `ttl_seconds`, but at least `min_ttl`.
    ///
    /// # Errors
    /// `LeaseTtlTooLarge` above [`LEASE_TTL_MAX`]; otherwise `LeaseExist` if the id is in use.
    pub fn grant(&mut self, id: LeaseId, ttl_seconds: i64, min_ttl: i64) -> Result<i64, Error> {
        if ttl_seconds > LEASE_TTL_MAX {
            return Err(Error::LeaseTtlTooLarge);
        }
        if self.by_id.contains_key(&id) {
            return Err(Error::LeaseExist);
        }
        let granted = ttl_seconds.max(min_ttl).clamp(1, LEASE_TTL_MAX);
        self.by_id.insert(id, Lease::new(granted, 0, LogIndex(0)));
        Ok(granted)
    }

    /// Sets the log index of a lease's grant, if the lease exists.
    pub fn set_grant_index(&mut self, id: LeaseId, index: LogIndex) {
        if let Some(lease) = self.by_id.get_mut(&id) {
            lease.grant_index = index;
        }
    }

    /// Sets the owner of a lease, if the lease exists.
    pub fn set_owner(&mut self, id: LeaseId, owner: LeaseOwner) {
        if let Some(lease) = self.by_id.get_mut(&id) {
            lease.owner = Some(Box::new(owner));
        }
    }

    /// Removes a lease and returns its keys in byte order. The caller must delete the keys.
    ///
    /// # Errors
    /// `LeaseNotFound`
    pub fn revoke(&mut self, id: LeaseId) -> Result<Vec<Bytes>, Error> {
        let lease = self.by_id.remove(&id).ok_or(Error::LeaseNotFound)?;
        Ok(lease.keys.into_sorted())
    }

    /// Attaches a key to a lease; has no effect if it is already attached.
    ///
    /// # Errors
    /// `LeaseNotFound`
    pub fn attach(&mut self, id: LeaseId, key: Bytes) -> Result<(), Error> {
        self.by_id.get_mut(&id).ok_or(Error::LeaseNotFound)?.keys.insert(key);
        Ok(())
    }

    /// Detaches a key from a lease. Does nothing if the lease or the key is missing. A missing lease is normal, because
    /// revocation removes the lease before it deletes the keys.
    pub fn detach(&mut self, id: LeaseId, key: &[u8]) {
        if let Some(lease) = self.by_id.get_mut(&id) {
            lease.keys.remove(key);
        }
    }

    /// Checkpoints the lease's remaining TTL, from which a new leader resumes the countdown. 0 clears the checkpoint.
    ///
    /// # Errors
    /// `LeaseNotFound`
    pub fn checkpoint(&mut self, id: LeaseId, remaining_seconds: i64) -> Result<(), Error> {
        let lease = self.by_id.get_mut(&id).ok_or(Error::LeaseNotFound)?;
        lease.remaining_ttl = remaining_seconds.clamp(0, LEASE_TTL_MAX);
        Ok(())
    }

    /// Returns the lease with this id.
    pub fn get(&self, id: LeaseId) -> Option<&Lease> {
        self.by_id.get(&id)
    }

    /// Returns whether the lease exists.
    pub fn contains(&self, id: LeaseId) -> bool {
        self.by_id.contains_key(&id)
    }

    /// Iterates over the lease ids, ascending.
    pub fn ids(&self) -> impl Iterator<Item = LeaseId> + '_ {
        self.by_id.keys().copied()
    }

    /// Iterates over the leases, ascending by id.
    pub fn iter(&self) -> impl Iterator<Item = (LeaseId, &Lease)> {
        self.by_id.iter().map(|(id, lease)| (*id, lease))
    }

    /// Iterates over the leases with ids above `after`, ascending; over all leases for `None`.
    pub(crate) fn iter_after(&self, after: Option<LeaseId>) -> impl Iterator<Item = (LeaseId, &Lease)> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.by_id.range((from, Bound::Unbounded)).map(|(id, lease)| (*id, lease))
    }

    /// Returns the number of leases.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns whether there are no leases.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::{MemoryEngine, WriteBatch};

    fn id(number: i64) -> LeaseId {
        LeaseId::from_wire(number).expect("not zero")
    }

    fn key(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    #[test]
    fn s_17_a_session_keeps_a_lease_that_was_imported_from_etcd() {
        let client = ClientId::from_wire(1).unwrap();

        assert!(Lease::new(60, 0, LogIndex(0)).may_belong_to(client));
        assert!(!Lease::new(60, 0, LogIndex(1)).may_belong_to(client));
    }

    #[test]
    fn a_short_ttl_is_raised_to_the_minimum_and_a_huge_ttl_is_refused() {
        let mut leases = Leases::new();
        assert_eq!(leases.grant(id(1), 0, 2), Ok(2));
        assert_eq!(leases.grant(id(2), -5, 2), Ok(2));
        assert_eq!(leases.grant(id(3), 60, 2), Ok(60));
        assert_eq!(leases.grant(id(4), LEASE_TTL_MAX, 2), Ok(LEASE_TTL_MAX));
        assert_eq!(leases.grant(id(5), LEASE_TTL_MAX + 1, 2), Err(Error::LeaseTtlTooLarge));
        // As in etcd, the time to live is checked before the id.
        assert_eq!(leases.grant(id(4), LEASE_TTL_MAX + 1, 2), Err(Error::LeaseTtlTooLarge));
        assert_eq!(leases.grant(id(3), 60, 2), Err(Error::LeaseExist));
        assert!(!leases.contains(id(5)));
    }

    #[test]
    fn negative_lease_ids_are_ordinary() {
        let mut leases = Leases::new();
        leases.grant(id(-7), 10, 2).unwrap();
        leases.attach(id(-7), key("a")).unwrap();
        assert_eq!(leases.revoke(id(-7)), Ok(vec![key("a")]));
        assert_eq!(leases.revoke(id(-7)), Err(Error::LeaseNotFound));
    }

    #[test]
    fn a_revoke_returns_the_keys_in_byte_order() {
        let mut leases = Leases::new();
        leases.grant(id(1), 10, 2).unwrap();
        for text in ["b", "a\u{0}", "a", "c", "b"] {
            leases.attach(id(1), key(text)).unwrap();
        }
        leases.detach(id(1), b"c");
        leases.detach(id(1), b"not there");
        leases.detach(id(9), b"a");
        assert_eq!(leases.revoke(id(1)), Ok(vec![key("a"), key("a\u{0}"), key("b")]));
        assert_eq!(leases.attach(id(1), key("a")), Err(Error::LeaseNotFound));
    }

    #[test]
    fn a_checkpoint_sets_the_ttl_after_promotion_until_cleared() {
        let mut leases = Leases::new();
        leases.grant(id(1), 600, 2).unwrap();
        assert_eq!(leases.get(id(1)).unwrap().ttl_after_promotion(), 600);
        leases.checkpoint(id(1), 200).unwrap();
        assert_eq!(leases.get(id(1)).unwrap().ttl_after_promotion(), 200);
        leases.checkpoint(id(1), 0).unwrap();
        assert_eq!(leases.get(id(1)).unwrap().ttl_after_promotion(), 600);
        assert_eq!(leases.checkpoint(id(2), 1), Err(Error::LeaseNotFound));
    }

    #[test]
    fn leases_reload_from_their_rows() {
        let engine = MemoryEngine::new();
        let mut leases = Leases::new();
        for number in [-3, 1, 99, i64::MIN, i64::MAX] {
            leases.grant(id(number), 100 + number.unsigned_abs().min(7) as i64, 2).unwrap();
        }
        leases.checkpoint(id(99), 33).unwrap();
        let mut batch = WriteBatch::new();
        for (id, lease) in leases.iter() {
            batch.put(Family::Lease, &rows::key(id), &rows::encode(lease));
        }
        engine.write(&batch).unwrap();
        assert_eq!(Leases::load(&engine), Ok(leases));

        let mut batch = WriteBatch::new();
        batch.put(Family::Lease, b"short", b"");
        engine.write(&batch).unwrap();
        assert!(matches!(Leases::load(&engine), Err(Fatal::Damaged(_))));
    }
}

//! Only the owner of a lease, or the role `root`, may attach a key to it or revoke it (decision 82).
//!
//! This applies on top of etcd's rule in [`crate::auth`], under which anyone may use a lease that has no keys.

use super::machine::Machine;
use crate::auth::{Call, Caller, Identity, ROOT};
use crate::error::Error;
use crate::lease::{Lease, LeaseOwner};
use crate::mvcc::{PutRequest, RequestOp, TxnRequest};
use crate::types::{ClientId, LeaseId};

impl Machine {
    /// Returns the owner of a lease that `client` grants as `caller`.
    pub(super) fn lease_owner(&self, client: ClientId, caller: &Caller) -> LeaseOwner {
        let user = match caller {
            Caller::User(identity) => self.auth.shared_name(&identity.name),
            Caller::Anonymous | Caller::Member => None,
        };
        LeaseOwner { client, user }
    }

    /// Rejects a call that would attach a key to, or revoke, someone else's lease. The login must already be checked.
    pub(super) fn check_lease_owners(&self, caller: &Caller, call: &Call<'_>) -> Result<(), Error> {
        let Caller::User(identity) = caller else { return Ok(()) };
        let uses_others_lease = match call {
            Call::Put(put) => self.put_uses_others_lease(identity, put),
            Call::Txn(txn) => self.txn_uses_others_lease(identity, txn),
            Call::LeaseRevoke(id) => self.others_lease(identity, *id).is_some(),
            _ => false,
        };

        let is_root = || self.auth.user(&identity.name).is_some_and(|user| user.has_role(ROOT));
        if uses_others_lease && !is_root() { Err(Error::LeaseNotOwned) } else { Ok(()) }
    }

    fn put_uses_others_lease(&self, identity: &Identity, put: &PutRequest) -> bool {
        // Editing a key that is already on the lease attaches nothing.
        let is_attached = |lease: &Lease| lease.keys().first_from(&put.key) == Some(&put.key);
        self.others_lease(identity, put.lease).is_some_and(|lease| !is_attached(lease))
    }

    /// Looks at both branches, like every permission check.
    fn txn_uses_others_lease(&self, identity: &Identity, txn: &TxnRequest) -> bool {
        txn.success.iter().chain(&txn.failure).any(|op| match op {
            RequestOp::Put(put) => self.put_uses_others_lease(identity, put),
            RequestOp::Txn(inner) => self.txn_uses_others_lease(identity, inner),
            RequestOp::Range(_) | RequestOp::DeleteRange(_) | RequestOp::Unset => false,
        })
    }

    /// Returns the lease with this wire id, if it has an owner other than `identity`.
    fn others_lease(&self, identity: &Identity, id: i64) -> Option<&Lease> {
        let lease = self.leases().get(LeaseId::from_wire(id)?)?;
        let owner = lease.owner.as_deref()?;
        let is_own = identity.client == Some(owner.client) || owner.user.as_ref() == Some(&identity.name);
        (!is_own).then_some(lease)
    }
}

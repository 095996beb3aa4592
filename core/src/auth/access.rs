//! Defines the permissions that each API call needs, and checks that the caller has them.
//!
//! All calls pass through [`needs`]: commands when they are applied, reads before they run.

use bytes::Bytes;

use super::{Auth, Caller, Identity};
use crate::error::Error;
use crate::mutant::mutant;
use crate::mvcc::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use crate::types::{KeyRange, LeaseId};

/// A method of the API, with the request fields that determine which permissions it needs.
#[derive(Clone, Copy, Debug)]
pub enum Call<'a> {
    /// `Range`, `RangeStream`
    Range(&'a RangeRequest),
    /// `Changes` and `Deletions` of the `History` service
    History(&'a [KeyRange]),
    /// Creation of a watch
    Watch(&'a KeyRange),
    /// `Put`
    Put(&'a PutRequest),
    /// `DeleteRange`
    DeleteRange(&'a DeleteRangeRequest),
    /// `Txn`
    Txn(&'a TxnRequest),
    /// `Compact`
    Compact,
    /// `LeaseGrant`
    LeaseGrant,
    /// `LeaseRevoke` of the lease with this wire id
    LeaseRevoke(i64),
    /// `LeaseKeepAlive`
    LeaseKeepAlive(LeaseId),
    /// `LeaseTimeToLive`
    LeaseTimeToLive {
        /// The lease.
        id: LeaseId,
        /// Whether the response contains the attached keys.
        keys: bool,
    },
    /// `LeaseLeases`. Each lease in the response is a [`Self::ListedLease`].
    LeaseLeases,
    /// One lease in the response to `LeaseLeases`
    ListedLease(LeaseId),
    /// `MemberList`, `MemberEvents`, `Status`, `Alarm` that lists alarms
    Inspect,
    /// `MemberAdd`, `MemberRemove`, `MemberUpdate`, `MemberPromote`, `Alarm` that changes alarms, `Defragment`,
    /// `Snapshot`, `Hash`, `HashKV`, `MoveLeader`, `Downgrade`
    Maintain,
    /// `AuthEnable`, `AuthDisable`, `UserList`, `RoleList`, and all changes of users and roles
    Administer,
    /// `UserGet` of this user
    UserGet(&'a str),
    /// `RoleGet` of this role
    RoleGet(&'a str),
    /// `Authenticate`, `AuthStatus`
    Authenticate,
}

/// A permission that a call needs. The role `root` has all of them.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Requirement<'a> {
    /// The caller must be an existing user. Every other variant implies this one.
    User,
    /// The caller must have the role `root`.
    Root,
    /// READ on a range.
    Read(KeyRange),
    /// WRITE on a range.
    Write(KeyRange),
    /// READ on each key that is attached to a lease.
    ReadAttached(LeaseId),
    /// WRITE on each key that is attached to a lease.
    WriteAttached(LeaseId),
    /// The caller must be this user.
    BeUser(&'a str),
    /// The caller must have this role.
    HaveRole(&'a str),
}

/// Returns the first key of a lease that is at or after the given key; `None` if there is no such key or lease.
pub type LeaseKeyFrom<'a> = dyn Fn(LeaseId, &[u8]) -> Option<Bytes> + 'a;

/// Returns the permissions that a call needs; a call that needs none is open to clients without credentials.
///
/// The key ranges are the same [`KeyRange`]s that the key store uses to execute the request. The decoder limits the
/// depth of nested transactions.
fn needs<'a>(call: &Call<'a>) -> Vec<Requirement<'a>> {
    match *call {
        Call::Range(range) => vec![Requirement::Read(keys(&range.key, &range.range_end))],
        Call::History(ranges) => {
            // A call without ranges still needs a user.
            let mut needs = vec![Requirement::User];
            needs.extend(ranges.iter().cloned().map(Requirement::Read));
            needs
        }
        Call::Watch(range) => vec![Requirement::Read(range.clone())],
        Call::Put(put) => {
            let mut needs = Vec::new();
            needs_of_put(put, &mut needs);
            needs
        }
        Call::DeleteRange(delete) => {
            let mut needs = Vec::new();
            needs_of_deletion(delete, &mut needs);
            needs
        }
        Call::Txn(txn) => {
            // A transaction without operations still needs a user.
            let mut needs = vec![Requirement::User];
            needs_of_txn(txn, &mut needs);
            needs
        }
        Call::LeaseRevoke(id) => {
            vec![LeaseId::from_wire(id).map_or(Requirement::User, Requirement::WriteAttached)]
        }
        Call::LeaseKeepAlive(id) => vec![Requirement::WriteAttached(id)],
        Call::LeaseTimeToLive { id, keys: true } | Call::ListedLease(id) => {
            vec![Requirement::ReadAttached(id)]
        }
        Call::LeaseTimeToLive { keys: false, .. } | Call::LeaseGrant | Call::LeaseLeases | Call::Inspect => {
            vec![Requirement::User]
        }
        Call::Compact | Call::Maintain | Call::Administer => vec![Requirement::Root],
        Call::UserGet(name) => vec![Requirement::BeUser(name)],
        Call::RoleGet(name) => vec![Requirement::HaveRole(name)],
        Call::Authenticate => vec![],
    }
}

fn keys(key: &Bytes, range_end: &Bytes) -> KeyRange {
    KeyRange::from_wire(key.clone(), range_end.clone())
}

fn needs_of_put(put: &PutRequest, needs: &mut Vec<Requirement<'_>>) {
    let key = KeyRange::One(put.key.clone());
    if put.prev_kv {
        needs.push(Requirement::Read(key.clone()));
    }
    needs.push(Requirement::Write(key));
    // Revoking a lease deletes all its keys together, so attaching a key requires the same permission as revoking the
    // lease: WRITE on every attached key.
    needs.extend(LeaseId::from_wire(put.lease).map(Requirement::WriteAttached));
}

fn needs_of_deletion(delete: &DeleteRangeRequest, needs: &mut Vec<Requirement<'_>>) {
    let keys = keys(&delete.key, &delete.range_end);
    if delete.prev_kv {
        needs.push(Requirement::Read(keys.clone()));
    }
    needs.push(Requirement::Write(keys));
}

/// Adds the permissions that both branches need, regardless of which branch runs.
fn needs_of_txn(txn: &TxnRequest, needs: &mut Vec<Requirement<'_>>) {
    needs.extend(txn.compare.iter().map(|compare| Requirement::Read(keys(&compare.key, &compare.range_end))));
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            RequestOp::Range(range) => needs.push(Requirement::Read(keys(&range.key, &range.range_end))),
            RequestOp::Put(put) => needs_of_put(put, needs),
            RequestOp::DeleteRange(delete) => needs_of_deletion(delete, needs),
            RequestOp::Txn(_) if mutant!("nested_transactions_need_no_permission") => {}
            RequestOp::Txn(inner) => needs_of_txn(inner, needs),
            // An operation that this build does not know. The key store rejects it, too.
            RequestOp::Unset => needs.push(Requirement::Root),
        }
    }
}

impl Auth {
    /// Checks whether a caller may make a call that concerns no leases. Always succeeds while authentication is
    /// disabled.
    ///
    /// # Errors
    /// `UserEmpty` without credentials; `AuthOldRevision` if the login is no longer valid, or its user was deleted;
    /// `UserNotFound` if the certificate of an administrative call names no user; otherwise `PermissionDenied`.
    pub fn check(&self, caller: &Caller, call: &Call<'_>) -> Result<(), Error> {
        // Pretend that every lease has the empty key attached. No permission covers that key, so a call that concerns a
        // lease needs the role `root` here.
        self.check_with_leases(caller, call, &|_, _| Some(Bytes::new()))
    }

    /// Checks whether a caller may make a call, like [`Self::check`]. The call may involve leases, whose attached keys
    /// are looked up through `lease_key_from`.
    pub fn check_with_leases(
        &self,
        caller: &Caller,
        call: &Call<'_>,
        lease_key_from: &LeaseKeyFrom<'_>,
    ) -> Result<(), Error> {
        if !self.enabled || *caller == Caller::Member {
            return Ok(());
        }
        let needs = needs(call);
        match caller {
            Caller::User(identity) => {
                needs.iter().try_for_each(|need| self.meets(identity, need, lease_key_from))
            }
            _ if needs.is_empty() => Ok(()),
            _ => Err(Error::UserEmpty),
        }
    }

    fn meets(
        &self,
        identity: &Identity,
        need: &Requirement<'_>,
        lease_key_from: &LeaseKeyFrom<'_>,
    ) -> Result<(), Error> {
        let account = self.accounts.get(&identity.name);
        // A missing user may have been deleted by any change since the login. The caller must learn that its login has
        // ended, because it may have another credential by now.
        let valid_since = account.map_or(self.revision, |account| self.logins_valid_since(&account.user));
        if identity.revision < valid_since {
            return Err(Error::AuthOldRevision);
        }

        let Some(account) = account else {
            let is_administrative =
                matches!(need, Requirement::Root | Requirement::BeUser(_) | Requirement::HaveRole(_));
            return Err(if is_administrative { Error::UserNotFound } else { Error::PermissionDenied });
        };

        let user = &account.user;
        let access = &account.access;
        let is_met = access.root
            || match need {
                Requirement::User => true,
                Requirement::Root => false,
                Requirement::Read(keys) => access.read.cover(keys),
                Requirement::Write(keys) => access.write.cover(keys),
                Requirement::ReadAttached(id) => access.read.cover_all(|from| lease_key_from(*id, from)),
                Requirement::WriteAttached(id) => access.write.cover_all(|from| lease_key_from(*id, from)),
                Requirement::BeUser(name) => identity.name.as_ref() == *name,
                Requirement::HaveRole(role) => user.has_role(role),
            };
        if is_met { Ok(()) } else { Err(Error::PermissionDenied) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::{Change, Permission, permission_type};
    use crate::mvcc::Compare;

    fn key(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    fn one(text: &'static str) -> KeyRange {
        KeyRange::One(key(text))
    }

    /// Returns a state with the users `root` and `ann`. `ann` may read `[a, c)` and write `[b, d)`.
    fn auth() -> Auth {
        let user = |name: &str| Change::AddUser { name: name.into(), password: None, no_password: true };
        let grant = |user: &str, role: &str| Change::GrantRole { user: user.into(), role: role.into() };
        let permit = |kind, from, to| {
            let permission = Some(Permission { kind, key: key(from), range_end: key(to) });
            Change::GrantPermission { role: "r".into(), permission }
        };
        let changes = [
            user("root"),
            grant("root", "root"),
            user("ann"),
            Change::AddRole { name: "r".into() },
            permit(permission_type::READ, "a", "c"),
            permit(permission_type::WRITE, "b", "d"),
            permit(7, "x", "z"),
            grant("ann", "r"),
            Change::Enable,
        ];
        changes.iter().fold(Auth::default(), |auth, change| auth.after(change).unwrap())
    }

    fn by(auth: &Auth, name: &str) -> Caller {
        Caller::User(Identity::new(name, auth.revision()))
    }

    fn put(text: &'static str) -> PutRequest {
        PutRequest { key: key(text), ..PutRequest::default() }
    }

    #[test]
    fn a_txn_needs_permissions_for_both_branches_at_any_depth() {
        let range = RangeRequest { key: key("k1"), range_end: key("\0"), ..RangeRequest::default() };
        let delete = DeleteRangeRequest { key: key("k2"), range_end: key("k3"), prev_kv: true };
        let compare = Compare { key: key("k4"), range_end: key("k5"), ..Compare::default() };
        let inner = TxnRequest {
            compare: vec![compare.clone()],
            success: vec![RequestOp::Put(PutRequest { prev_kv: true, lease: 7, ..put("k6") })],
            failure: vec![RequestOp::Range(range)],
        };
        let middle = TxnRequest { failure: vec![RequestOp::Txn(inner)], ..TxnRequest::default() };
        let outer = TxnRequest {
            compare: vec![Compare { range_end: Bytes::new(), ..compare }],
            success: vec![RequestOp::Unset, RequestOp::Txn(middle)],
            failure: vec![RequestOp::DeleteRange(delete)],
        };
        let expected = [
            Requirement::User,
            Requirement::Read(one("k4")),
            Requirement::Root,
            Requirement::Read(KeyRange::Span(key("k4"), key("k5"))),
            Requirement::Read(one("k6")),
            Requirement::Write(one("k6")),
            Requirement::WriteAttached(LeaseId::from_wire(7).unwrap()),
            Requirement::Read(KeyRange::From(key("k1"))),
            Requirement::Read(KeyRange::Span(key("k2"), key("k3"))),
            Requirement::Write(KeyRange::Span(key("k2"), key("k3"))),
        ];
        assert_eq!(needs(&Call::Txn(&outer)), expected);
    }

    #[test]
    fn each_call_needs_the_same_permissions_as_in_etcd() {
        let auth = auth();
        let id = LeaseId::from_wire(7).unwrap();
        let none = TxnRequest::default();
        let delete = DeleteRangeRequest { key: key("b"), ..DeleteRangeRequest::default() };
        let range = RangeRequest { key: key("a"), range_end: key("c"), ..RangeRequest::default() };
        let span = KeyRange::Span(key("a"), key("c"));
        let all = KeyRange::From(key("\0"));
        let own = put("c");
        let other = put("d");
        // The key `c` is attached to the lease: the user may write it, but not read it.
        let attached = |_: LeaseId, from: &[u8]| (from <= b"c".as_slice()).then(|| key("c"));
        let ok = Ok(());
        let denied = Err(Error::PermissionDenied);
        let cases = [
            (Call::Range(&range), ok, Error::PermissionDenied),
            (Call::Watch(&span), ok, Error::PermissionDenied),
            (Call::Watch(&all), denied, Error::PermissionDenied),
            (Call::Put(&own), ok, Error::PermissionDenied),
            (Call::Put(&other), denied, Error::PermissionDenied),
            (Call::DeleteRange(&delete), ok, Error::PermissionDenied),
            (Call::Txn(&none), ok, Error::PermissionDenied),
            (Call::Compact, denied, Error::UserNotFound),
            (Call::LeaseGrant, ok, Error::PermissionDenied),
            (Call::LeaseRevoke(7), ok, Error::PermissionDenied),
            (Call::LeaseRevoke(0), ok, Error::PermissionDenied),
            (Call::LeaseKeepAlive(id), ok, Error::PermissionDenied),
            (Call::LeaseTimeToLive { id, keys: false }, ok, Error::PermissionDenied),
            (Call::LeaseTimeToLive { id, keys: true }, denied, Error::PermissionDenied),
            (Call::LeaseLeases, ok, Error::PermissionDenied),
            (Call::ListedLease(id), denied, Error::PermissionDenied),
            (Call::Inspect, ok, Error::PermissionDenied),
            (Call::Maintain, denied, Error::UserNotFound),
            (Call::Administer, denied, Error::UserNotFound),
            (Call::UserGet("ann"), ok, Error::UserNotFound),
            (Call::UserGet("root"), denied, Error::UserNotFound),
            (Call::RoleGet("r"), ok, Error::UserNotFound),
            (Call::RoleGet("root"), denied, Error::UserNotFound),
        ];
        let deleted = auth.after(&Change::DeleteUser { name: "ann".into() }).unwrap();
        let off = Auth { enabled: false, ..auth.clone() };
        for (call, by_ann, by_unknown) in cases {
            let check = |caller: &Caller| auth.check_with_leases(caller, &call, &attached);
            assert_eq!(check(&by(&auth, "ann")), by_ann, "{call:?}");
            assert_eq!(check(&by(&auth, "bob")), Err(by_unknown), "{call:?}");
            assert_eq!(check(&by(&auth, "root")), Ok(()), "{call:?}");
            assert_eq!(check(&Caller::Member), Ok(()), "{call:?}");
            assert_eq!(check(&Caller::Anonymous), Err(Error::UserEmpty), "{call:?}");
            assert_eq!(off.check(&Caller::Anonymous, &call), Ok(()), "{call:?}");
            assert_eq!(deleted.check(&by(&auth, "ann"), &call), Err(Error::AuthOldRevision), "{call:?}");
        }
        assert_eq!(auth.check(&Caller::Anonymous, &Call::Authenticate), Ok(()));
    }

    #[test]
    fn options_of_a_put_and_a_deletion_need_their_own_permissions() {
        let auth = auth();
        let ann = by(&auth, "ann");
        // The lease has the key `a`, which the user may read but not write.
        let attached = |_: LeaseId, from: &[u8]| (from <= b"a".as_slice()).then(|| key("a"));
        let check = |call: Call<'_>| auth.check_with_leases(&ann, &call, &attached);
        let denied = Err(Error::PermissionDenied);
        assert_eq!(check(Call::Put(&put("c"))), Ok(()));
        assert_eq!(check(Call::Put(&PutRequest { prev_kv: true, ..put("c") })), denied);
        assert_eq!(check(Call::Put(&PutRequest { lease: 7, ..put("c") })), denied);
        let delete = DeleteRangeRequest { key: key("b"), range_end: key("d"), prev_kv: false };
        assert_eq!(check(Call::DeleteRange(&delete)), Ok(()));
        assert_eq!(check(Call::DeleteRange(&DeleteRangeRequest { prev_kv: true, ..delete })), denied);
        // `check` has no access to a lease's keys, so it denies a call that involves a lease.
        assert_eq!(auth.check(&ann, &Call::Put(&PutRequest { lease: 7, ..put("c") })), denied);
        assert_eq!(auth.check(&ann, &Call::Put(&put("c"))), Ok(()));
    }

    #[test]
    fn a_login_is_invalidated_by_changes_to_its_password_or_user() {
        let auth = auth();
        let ann = by(&auth, "ann");
        let check = |auth: &Auth, call: Call<'_>| auth.check(&ann, &call);
        let other = Change::AddUser { name: "bob".into(), password: None, no_password: true };
        let later = auth.after(&other).unwrap();
        assert!(later.revision() > auth.revision());
        assert_eq!(check(&later, Call::Put(&put("c"))), Ok(()));
        assert!(later.is_valid_login("ann", auth.revision()));
        let changed = Change::ChangePassword { name: "ann".into(), password: None };
        let deleted = later.after(&Change::DeleteUser { name: "ann".into() }).unwrap();
        let again = Change::AddUser { name: "ann".into(), password: None, no_password: true };
        let disabled = later.after(&Change::Disable).unwrap();
        let ended = [
            later.after(&changed).unwrap(),
            deleted.after(&again).unwrap(),
            disabled.after(&Change::Enable).unwrap(),
        ];
        for auth in ended {
            assert!(!auth.is_valid_login("ann", later.revision()));
            assert!(auth.is_valid_login("ann", auth.revision()));
            for call in [Call::Put(&put("c")), Call::Inspect, Call::Administer] {
                assert_eq!(check(&auth, call), Err(Error::AuthOldRevision), "{call:?}");
            }
        }
    }
}

//! Tests changes to users and roles: error precedence (as in etcd), the auth revision and the stored rows.

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::env::{Engine as _, MemoryEngine, WriteBatch};
use crate::error::Error;
use crate::limits::USER_NAME_BYTES_MAX;

fn password(text: &str) -> Option<PasswordHash> {
    Some(PasswordHash(Bytes::copy_from_slice(text.as_bytes())))
}

fn add_user(name: &str) -> Change {
    Change::AddUser { name: name.into(), password: password("hash"), no_password: false }
}

fn delete_user(name: &str) -> Change {
    Change::DeleteUser { name: name.into() }
}

fn grant(user: &str, role: &str) -> Change {
    Change::GrantRole { user: user.into(), role: role.into() }
}

fn revoke(user: &str, role: &str) -> Change {
    Change::RevokeRole { user: user.into(), role: role.into() }
}

fn add_role(name: &str) -> Change {
    Change::AddRole { name: name.into() }
}

fn delete_role(name: &str) -> Change {
    Change::DeleteRole { name: name.into() }
}

fn permit(role: &str, kind: i32, key: &str, range_end: &str) -> Change {
    let key = key.as_bytes().to_vec().into();
    let range_end = range_end.as_bytes().to_vec().into();
    Change::GrantPermission { role: role.into(), permission: Some(Permission { kind, key, range_end }) }
}

fn forbid(role: &str, key: &str, range_end: &str) -> Change {
    let key = key.as_bytes().to_vec().into();
    let range_end = range_end.as_bytes().to_vec().into();
    Change::RevokePermission { role: role.into(), key, range_end }
}

fn after(auth: &Auth, changes: &[Change]) -> Auth {
    changes.iter().fold(auth.clone(), |auth, change| auth.after(change).unwrap())
}

/// Returns a state with authentication enabled and two users: `root`, and `ann`, who has the role `r`.
fn enabled() -> Auth {
    let changes = [
        add_user("root"),
        grant("root", "root"),
        add_user("ann"),
        add_role("r"),
        grant("ann", "r"),
        Change::Enable,
    ];
    after(&Auth::default(), &changes)
}

#[test]
fn enabling_auth_requires_a_root_user_with_the_root_role() {
    let auth = Auth::default();
    assert_eq!(auth.after(&Change::Enable), Err(Error::RootUserNotExist));
    let auth = after(&auth, &[add_user("root")]);
    assert_eq!(auth.after(&Change::Enable), Err(Error::RootRoleNotExist));
    // The role `root` can be granted even if it was never added.
    let auth = after(&auth, &[grant("root", "root"), Change::Enable]);
    assert!(auth.is_enabled());
    assert_eq!(auth.after(&Change::Enable).unwrap(), auth);
}

#[test]
fn auth_changes_have_the_same_error_precedence_as_in_etcd() {
    let auth = enabled();
    let off = after(&auth, &[Change::Disable]);
    let no_hash = |name: &str| Change::AddUser { name: name.into(), password: None, no_password: false };
    let longest = "x".repeat(USER_NAME_BYTES_MAX);
    let cases = [
        (no_hash(""), Error::UserEmpty),
        (no_hash("ann"), Error::UserAlreadyExist),
        (no_hash("bob"), Error::NoPasswordUser),
        (add_user(&format!("{longest}x")), Error::InvalidAuthMgmt),
        (delete_user("root"), Error::InvalidAuthMgmt),
        (delete_user("bob"), Error::UserNotFound),
        (Change::ChangePassword { name: "bob".into(), password: None }, Error::UserNotFound),
        (Change::ChangePassword { name: "ann".into(), password: None }, Error::NoPasswordUser),
        (grant("bob", "none"), Error::UserNotFound),
        (grant("ann", "none"), Error::RoleNotFound),
        (revoke("root", "root"), Error::InvalidAuthMgmt),
        (revoke("bob", "none"), Error::UserNotFound),
        (revoke("ann", "none"), Error::RoleNotGranted),
        (add_role(""), Error::RoleEmpty),
        (add_role("r"), Error::RoleAlreadyExist),
        (delete_role("root"), Error::InvalidAuthMgmt),
        (delete_role("none"), Error::RoleNotFound),
        (Change::GrantPermission { role: "none".into(), permission: None }, Error::PermissionNotGiven),
        (permit("none", 0, "", ""), Error::InvalidAuthMgmt),
        (permit("none", 0, "", "\0"), Error::InvalidAuthMgmt),
        (permit("none", 0, "b", "b"), Error::InvalidAuthMgmt),
        (permit("none", 0, "b", "a"), Error::InvalidAuthMgmt),
        (permit("none", 0, "b", "c"), Error::RoleNotFound),
        (forbid("none", "b", ""), Error::RoleNotFound),
        (forbid("r", "b", ""), Error::PermissionNotGranted),
    ];
    for (change, error) in cases {
        assert_eq!(auth.after(&change), Err(error), "{change:?}");
    }
    assert_eq!(off.after(&delete_role("root")), Err(Error::RoleNotFound));
    // While authentication is disabled, even the user `root` may be deleted.
    after(&off, &[revoke("root", "root"), delete_user("root"), add_user(&longest)]);
}

#[test]
fn the_auth_revision_rises_as_in_etcd() {
    let steps = [
        (add_user("root"), 2),
        (grant("root", "root"), 3),
        (grant("root", "root"), 3),
        (Change::Disable, 3),
        (Change::Enable, 3),
        (add_role("r"), 4),
        (permit("r", permission_type::READ, "a", "b"), 5),
        (permit("r", permission_type::READ, "a", "b"), 6),
        (grant("root", "r"), 7),
        (forbid("r", "a", "b"), 8),
        (Change::ChangePassword { name: "root".into(), password: password("new") }, 9),
        (revoke("root", "r"), 10),
        (delete_role("r"), 11),
        (add_user("ann"), 12),
        (delete_user("ann"), 13),
        (Change::Disable, 14),
        (Change::Disable, 14),
    ];
    let mut auth = Auth::default();
    assert_eq!(auth.revision(), 1);
    for (change, revision) in steps {
        auth = auth.after(&change).unwrap();
        assert_eq!(auth.revision(), revision, "{change:?}");
    }
}

#[test]
fn a_permission_with_the_same_range_is_replaced_and_others_coexist() {
    let read = permission_type::READ;
    let write = permission_type::WRITE;
    let granted = [permit("r", read, "b", "c"), permit("r", read, "b", ""), permit("r", read, "a", "z")];
    let auth = after(&enabled(), &granted);
    let ranges = |auth: &Auth| -> Vec<_> {
        let permissions = auth.permissions("r").unwrap();
        permissions
            .into_iter()
            .map(|permission| (permission.kind, permission.key, permission.range_end))
            .collect()
    };
    let expected = [(read, "a", "z"), (read, "b", "c"), (read, "b", "")];
    assert_eq!(ranges(&auth), expected.map(|(kind, key, end)| (kind, key.into(), end.into())));
    let auth = after(&auth, &[permit("r", write, "b", ""), forbid("r", "a", "z")]);
    let expected = [(read, "b", "c"), (write, "b", "")];
    assert_eq!(ranges(&auth), expected.map(|(kind, key, end)| (kind, key.into(), end.into())));
}

#[test]
fn the_role_root_shows_one_permission_for_all_keys() {
    let auth = enabled();
    assert_eq!(auth.permissions("root"), Err(Error::RoleNotFound), "the role was never added");
    let auth = after(&auth, &[add_role("root"), permit("root", permission_type::READ, "a", "")]);
    let all = Permission { kind: permission_type::READ_WRITE, key: "".into(), range_end: "\0".into() };
    assert_eq!(auth.permissions("root"), Ok(vec![all]));
}

#[test]
fn logins_have_the_same_error_precedence_as_in_etcd() {
    let without = Change::AddUser { name: "bob".into(), password: None, no_password: true };
    let auth = after(&enabled(), &[without]);
    assert_eq!(Auth::default().password("ann"), Err(Error::AuthNotEnabled));
    assert_eq!(auth.password("eve"), Err(Error::AuthFailed));
    assert_eq!(auth.password("bob"), Err(Error::NoPasswordUser));
    assert_eq!(auth.password("ann").unwrap().0, "hash");
    assert!(!format!("{auth:?} {:?}", add_user("ann")).contains("hash"), "a hash is never printed");
}

fn any_change() -> impl Strategy<Value = Change> {
    let user = || prop::sample::select(vec!["root", "ann", "bob"]);
    let role = || prop::sample::select(vec!["root", "r", "s"]);
    let key = || prop::sample::select(vec!["", "a", "b", "c", "\0"]);
    prop_oneof![
        1 => Just(Change::Enable),
        1 => Just(Change::Disable),
        1 => user().prop_map(add_user),
        1 => user().prop_map(delete_user),
        1 => user().prop_map(|name| Change::ChangePassword { name: name.into(), password: password("new") }),
        4 => (user(), role()).prop_map(|(user, role)| grant(user, role)),
        1 => (user(), role()).prop_map(|(user, role)| revoke(user, role)),
        2 => role().prop_map(add_role),
        1 => role().prop_map(delete_role),
        4 => (role(), 0..4, key(), key()).prop_map(|(role, kind, from, to)| permit(role, kind, from, to)),
        2 => (role(), key(), key()).prop_map(|(role, from, to)| forbid(role, from, to)),
    ]
}

proptest! {
    #[test]
    fn users_without_their_auth_row_are_restored_only_by_dropping_them(
        changes in prop::collection::vec(any_change(), 0..60),
    ) {
        let auth = changes.iter().fold(Auth::default(), |auth, change| auth.after(change).unwrap_or(auth));
        let engine = MemoryEngine::new();
        let mut rows = WriteBatch::new();
        rows::put_changes(&Auth::default(), &auth, &mut rows);
        rows.delete(crate::env::Family::Sys, b"auth");
        engine.write(&rows).unwrap();

        let has_users_or_roles = auth.users().count() + auth.roles().count() > 0;
        prop_assert_eq!(rows::end_logins(&engine, &mut WriteBatch::new()).is_err(), has_users_or_roles);
        prop_assert!(rows::remove_all(&engine, &mut WriteBatch::new()).is_ok());
    }

    #[test]
    fn the_auth_state_reloads_from_its_rows(changes in prop::collection::vec(any_change(), 0..60)) {
        let engine = MemoryEngine::new();
        let mut auth = Auth::default();
        for change in changes {
            let Ok(next) = auth.after(&change) else { continue };
            let mut rows = WriteBatch::new();
            rows::put_changes(&auth, &next, &mut rows);
            prop_assert_eq!(rows.is_empty(), next == auth, "{:?}", change);
            engine.write(&rows).unwrap();
            auth = next;
            // Loading recomputes every user's permitted key ranges from scratch.
            prop_assert_eq!(&rows::load(&engine).unwrap(), &auth, "{:?}", change);
            prop_assert!(rows::check_complete(&engine).is_ok());
        }
        let mut rows = WriteBatch::new();
        rows::remove_all(&engine, &mut rows).unwrap();
        engine.write(&rows).unwrap();
        let left = rows::load(&engine).unwrap();
        prop_assert_eq!(left.users().count() + left.roles().count(), 0);
        prop_assert!(!left.is_enabled() && left.revision() > auth.revision());
    }
}

//! Stores the auth state in the engine's `Sys` column family, under the keys `user/<name>`, `role/<name>` and `auth`.
//!
//! ```text
//! user/…   since uv | no password u8 | password hash | count uv | role names… | active until uv, unless it is 0
//! role/…   count uv | (kind uv | key | range end)…
//! auth     enabled u8 | auth revision uv | auth revision from which on logins are valid uv
//! ```
//!
//! `uv` is an unsigned varint. Names, keys and hashes are length-prefixed byte strings. New fields are appended at the
//! end, so older rows may lack them. Decoding never panics, whatever the bytes are.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};

use super::state::{Access, Account};
use super::{Auth, PasswordHash, Permission, Role, User};
use crate::env::{Engine, Family, WriteBatch, for_each_row};
use crate::error::Fatal;
use crate::varint::{get_bytes, get_uv, put_bytes, put_uv};

const USER: &[u8] = b"user/";
const ROLE: &[u8] = b"role/";
const AUTH: &[u8] = b"auth";

/// Returns whether a row of the `Sys` family belongs to this module.
pub fn is_auth_row(key: &[u8]) -> bool {
    key.starts_with(USER) || key.starts_with(ROLE) || key == AUTH
}

/// Writes the rows in which `after` differs from `before`.
pub fn put_changes(before: &Auth, after: &Auth, rows: &mut WriteBatch) {
    for (name, user) in after.users() {
        if before.user(name) != Some(user) {
            put_user(name, user, rows);
        }
    }
    for (name, _) in before.users().filter(|(name, _)| after.user(name).is_none()) {
        rows.delete(Family::Sys, &row_key(USER, name));
    }
    for (name, role) in &after.roles {
        if before.roles.get(name) != Some(role) {
            rows.put(Family::Sys, &row_key(ROLE, name), &encode_role(role));
        }
    }
    for name in before.roles.keys().filter(|name| !after.roles.contains_key(*name)) {
        rows.delete(Family::Sys, &row_key(ROLE, name));
    }
    let head = encode_head(after);
    // An import can add users without changing the auth revision.
    if head != encode_head(before) || needs_head(after) != needs_head(before) {
        rows.put(Family::Sys, AUTH, &head);
    }
}

/// Writes the row of one user.
pub(crate) fn put_user(name: &str, user: &User, rows: &mut WriteBatch) {
    rows.put(Family::Sys, &row_key(USER, name), &encode_user(user));
}

/// Returns whether the row `auth` must exist. It is written with the first user or role.
fn needs_head(auth: &Auth) -> bool {
    !auth.accounts.is_empty() || !auth.roles.is_empty()
}

/// Returns whether `engine` has the row that says whether authentication is enabled. No change deletes that row.
///
/// # Errors
/// The engine fails.
pub fn has_head(engine: &dyn Engine) -> Result<bool, Fatal> {
    Ok(engine.get(Family::Sys, AUTH)?.is_some())
}

/// Checks that `engine` has not lost the row that enables authentication. Without it, the store would be open to
/// every client. [`load`] accepts that loss, so that the keys can still be saved.
///
/// # Errors
/// The engine fails, or the row is lost.
pub fn check_complete(engine: &dyn Engine) -> Result<(), Fatal> {
    if has_head(engine)? || !needs_head(&load(engine)?) {
        return Ok(());
    }
    Err(Fatal::Damaged(
        "users or roles exist, but the row that enables authentication is lost: replace the member or restore an \
         earlier backup; to keep the keys without the users, restore a snapshot of this data with --drop-auth"
            .into(),
    ))
}

/// Adds writes to `rows` that delete all users and roles in `engine` and disable authentication. Also increments the
/// auth revision, so that an old login is not valid for a new user with the same name.
///
/// # Errors
/// The engine fails, or a row is damaged.
pub fn remove_all(engine: &dyn Engine, rows: &mut WriteBatch) -> Result<(), Fatal> {
    let found = load(engine)?;
    let revision = found.revision + 1;
    put_changes(&found, &Auth { revision, logins_since: revision, ..Auth::default() }, rows);
    Ok(())
}

/// Adds a write to `rows` that invalidates all logins, for a cluster that is restored from the backup in `engine`. The
/// auth revision jumps ahead, because logins from after the backup have revisions that the backup has not reached.
///
/// # Errors
/// The engine fails, or a row is damaged.
pub fn end_logins(engine: &dyn Engine, rows: &mut WriteBatch) -> Result<(), Fatal> {
    const JUMP: u64 = 1_000_000_000;
    check_complete(engine)?;
    let found = load(engine)?;
    if !found.accounts.is_empty() {
        let revision = found.revision.saturating_add(JUMP);
        rows.put(Family::Sys, AUTH, &encode_head(&Auth { revision, logins_since: revision, ..found }));
    }
    Ok(())
}

/// Reads all users and roles, and computes each user's permitted key ranges.
///
/// # Errors
/// The engine fails, or a row is damaged.
pub fn load(engine: &dyn Engine) -> Result<Auth, Fatal> {
    let mut auth = Auth::default();
    let mut damaged = None;
    for_each_row(engine, Family::Sys, |key, value| {
        if read_row(key, Bytes::copy_from_slice(value), &mut auth).is_some() {
            return ControlFlow::Continue(());
        }
        damaged = Some(Fatal::Damaged(format!("row of a user or role cannot be decoded; key={key:?}")));
        ControlFlow::Break(())
    })?;
    auth.merge_ranges(|_| true);
    damaged.map_or(Ok(auth), Err)
}

fn row_key(prefix: &[u8], name: &str) -> Vec<u8> {
    [prefix, name.as_bytes()].concat()
}

fn read_row(key: &[u8], value: Bytes, auth: &mut Auth) -> Option<()> {
    let name = |name| std::str::from_utf8(name).ok().map(Arc::from);
    if let Some(rest) = key.strip_prefix(USER) {
        let account = Account { user: Arc::new(read_user(value)?), access: Arc::new(Access::default()) };
        auth.accounts.insert(name(rest)?, account);
    } else if let Some(rest) = key.strip_prefix(ROLE) {
        auth.roles.insert(name(rest)?, Arc::new(read_role(value)?));
    } else if key == AUTH {
        read_head(value, auth)?;
    }
    Some(())
}

fn encode_head(auth: &Auth) -> Vec<u8> {
    let mut value = vec![u8::from(auth.enabled)];
    put_uv(&mut value, auth.revision);
    put_uv(&mut value, auth.logins_since);
    value
}

fn read_head(mut value: Bytes, auth: &mut Auth) -> Option<()> {
    auth.enabled = get_bool(&mut value)?;
    auth.revision = get_uv(&mut value)?;
    auth.logins_since = get_uv(&mut value)?;
    Some(())
}

fn encode_user(user: &User) -> Vec<u8> {
    let mut value = Vec::new();
    put_uv(&mut value, user.since);
    value.put_u8(u8::from(user.no_password));
    put_bytes(&mut value, &user.password.0);
    put_uv(&mut value, user.roles.len() as u64);
    for role in &user.roles {
        put_bytes(&mut value, role.as_bytes());
    }
    if user.active_until != 0 {
        put_uv(&mut value, user.active_until);
    }
    value
}

fn read_user(mut value: Bytes) -> Option<User> {
    let since = get_uv(&mut value)?;
    let no_password = get_bool(&mut value)?;
    let password = PasswordHash(get_bytes(&mut value)?);
    let mut roles: Vec<Arc<str>> = Vec::new();
    for _ in 0..get_uv(&mut value)? {
        let role = get_bytes(&mut value)?;
        roles.push(std::str::from_utf8(&role).ok()?.into());
    }
    let active_until = if value.is_empty() { 0 } else { get_uv(&mut value)? };
    roles.is_sorted().then_some(User { password, no_password, roles, since, active_until })
}

fn encode_role(role: &Role) -> Vec<u8> {
    let mut value = Vec::new();
    put_uv(&mut value, role.permissions.len() as u64);
    for Permission { kind, key, range_end } in &role.permissions {
        // The kind is a raw protobuf enum value, which may be negative.
        put_uv(&mut value, u64::from(kind.cast_unsigned()));
        put_bytes(&mut value, key);
        put_bytes(&mut value, range_end);
    }
    value
}

fn read_role(mut value: Bytes) -> Option<Role> {
    let mut permissions = Vec::new();
    for _ in 0..get_uv(&mut value)? {
        let kind = u32::try_from(get_uv(&mut value)?).ok()?.cast_signed();
        let key = get_bytes(&mut value).filter(|key| !key.is_empty())?;
        permissions.push(Permission { kind, key, range_end: get_bytes(&mut value)? });
    }
    Some(Role { permissions })
}

fn get_bool(value: &mut Bytes) -> Option<bool> {
    match value.try_get_u8().ok()? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::env::MemoryEngine;

    #[test]
    fn a_truncated_row_is_refused() {
        let permission = Permission { kind: -3, key: "a".into(), range_end: "b".into() };
        let user = User {
            password: PasswordHash("hash".into()),
            no_password: false,
            roles: vec!["one".into(), "two".into()],
            since: 300,
            active_until: 0,
        };
        let role = Role { permissions: vec![permission.clone(), permission] };
        let auth = Auth { enabled: true, revision: 300, logins_since: 299, ..Auth::default() };
        let rows = [
            (b"user/ann".as_slice(), encode_user(&user)),
            (b"role/one", encode_role(&role)),
            (b"auth", encode_head(&auth)),
        ];
        for (key, value) in rows {
            let reads = |value: &[u8]| {
                let engine = MemoryEngine::new();
                let mut rows = WriteBatch::new();
                rows.put(Family::Sys, key, value);
                engine.write(&rows).unwrap();
                load(&engine)
            };
            for length in 0..value.len() {
                assert!(matches!(reads(&value[..length]), Err(Fatal::Damaged(_))), "{key:?} cut at {length}");
            }
            let with_new_field = [value.as_slice(), &[0, 9]].concat();
            assert_eq!(reads(&with_new_field).unwrap(), reads(&value).unwrap());
        }
        let user = User { active_until: 1 << 31, ..user };
        assert_eq!(read_user(encode_user(&user).into()), Some(user));
        assert_eq!(read_role(encode_role(&role).into()), Some(role));
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(value in prop::collection::vec(any::<u8>(), 0..60)) {
            for key in [b"user/a".as_slice(), b"role/a", b"auth"] {
                let _ = read_row(key, value.clone().into(), &mut Auth::default());
            }
        }
    }
}

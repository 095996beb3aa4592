//! Converts users and roles from and to the messages in etcd's database.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use folkmoot_proto::authpb;

use super::state::Account;
use super::{Auth, PasswordHash, Permission, Role, User};
use crate::limits::USER_NAME_BYTES_MAX;

/// The auth state in etcd's form. Users and roles are sorted by name. It has no `Debug`, because of the hashes.
#[derive(Clone, Default, PartialEq)]
pub struct EtcdAuth {
    /// Whether permissions are checked.
    pub is_enabled: bool,
    /// The auth revision.
    pub revision: u64,
    /// The users, with the hashes of their passwords.
    pub users: Vec<authpb::User>,
    /// The roles.
    pub roles: Vec<authpb::Role>,
}

impl From<&Auth> for EtcdAuth {
    fn from(auth: &Auth) -> Self {
        let users = auth.users().map(|(name, user)| authpb::User {
            name: name.to_string().into(),
            password: user.password.0.clone(),
            roles: user.roles.iter().map(ToString::to_string).collect(),
            options: Some(authpb::UserAddOptions { no_password: user.no_password }),
        });
        let permission =
            |Permission { kind, key, range_end }| authpb::Permission { perm_type: kind, key, range_end };
        let roles = auth.roles().map(|(name, role)| authpb::Role {
            name: name.to_string().into(),
            key_permission: role.permissions.iter().cloned().map(permission).collect(),
        });
        Self {
            is_enabled: auth.enabled,
            revision: auth.revision,
            users: users.collect(),
            roles: roles.collect(),
        }
    }
}

impl TryFrom<&EtcdAuth> for Auth {
    /// Names a user or a role that a member cannot store.
    type Error = String;

    fn try_from(etcd: &EtcdAuth) -> Result<Self, String> {
        let mut auth =
            Self { enabled: etcd.is_enabled, revision: etcd.revision.clamp(1, 1 << 62), ..Self::default() };
        for authpb::User { name, password, roles, options } in &etcd.users {
            let user = User {
                password: PasswordHash(password.clone()),
                no_password: options.is_some_and(|options| options.no_password),
                roles: BTreeSet::from_iter(roles).into_iter().map(|role| role.as_str().into()).collect(),
                since: 0,
                active_until: 0,
            };
            let account = Account { user: Arc::new(user), access: Arc::default() };
            auth.accounts.insert(checked("user", name, USER_NAME_BYTES_MAX)?, account);
        }
        for authpb::Role { name, key_permission } in &etcd.roles {
            // etcd 3.4 accepts a range from the empty key, which is never stored.
            let ranges = key_permission.iter().filter(|one| !one.key.is_empty() || !one.range_end.is_empty());
            let permissions = ranges.cloned().map(|authpb::Permission { perm_type, key, range_end }| {
                Permission { kind: perm_type, key: key.max(Bytes::from_static(b"\0")), range_end }
            });
            auth.roles.insert(
                checked("role", name, usize::MAX)?,
                Arc::new(Role { permissions: permissions.collect() }),
            );
        }
        auth.merge_ranges(|_| true);
        Ok(auth)
    }
}

fn checked(kind: &str, name: &[u8], bytes_max: usize) -> Result<Arc<str>, String> {
    let fault = match str::from_utf8(name) {
        Ok(name) if name.len() <= bytes_max => return Ok(name.into()),
        Ok(_) => format!("exceeds {bytes_max} bytes"),
        Err(_) => "is not UTF-8".to_owned(),
    };
    Err(format!(
        "name {fault}, replace the {kind} in etcd first {kind}=\"{}\"",
        name[..name.len().min(64)].escape_ascii()
    ))
}

//! Users, roles, and the permitted key ranges derived from them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::ROOT;
use super::intervals::Intervals;
use crate::error::Error;
use crate::types::KeyRange;

/// Values of [`Permission::kind`]. Other numbers permit nothing.
pub mod permission_type {
    /// Read and watch the keys.
    pub const READ: i32 = 0;
    /// Put and delete the keys.
    pub const WRITE: i32 = 1;
    /// Read, watch, put and delete the keys.
    pub const READ_WRITE: i32 = 2;
}

/// Access to one key or a range of keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Permission {
    /// One of [`permission_type`].
    pub kind: i32,
    /// First key; never empty.
    pub key: Bytes,
    /// End of the range, as it was granted; see [`KeyRange::from_wire`].
    pub range_end: Bytes,
}

impl Permission {
    /// Returns the keys that the permission covers.
    pub fn keys(&self) -> KeyRange {
        KeyRange::from_wire(self.key.clone(), self.range_end.clone())
    }
}

/// A role.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Role {
    /// Permissions, ordered by their first key.
    pub permissions: Vec<Permission>,
}

/// Hash of a password, in the format of bcrypt. Its `Debug` output does not contain the hash.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct PasswordHash(pub Bytes);

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(..)")
    }
}

/// A user.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct User {
    /// Hash of the password. If it is empty, every password is rejected.
    pub password: PasswordHash,
    /// Whether the user has no password and can use only a client certificate.
    pub no_password: bool,
    /// Names of the user's roles, ascending.
    pub roles: Vec<Arc<str>>,
    /// Auth revision at which the user was added or its password last changed. Older logins are invalid.
    pub since: u64,
    /// Time by which all logins of an issuer's subject have expired, in seconds since 1970; 0 for other users.
    pub active_until: u64,
}

impl User {
    /// Returns whether the user has this role.
    pub fn has_role(&self, role: &str) -> bool {
        self.roles.binary_search_by(|known| known.as_ref().cmp(role)).is_ok()
    }
}

/// Keys that a user may read and write, derived from its roles.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Access {
    pub root: bool,
    pub read: Intervals,
    pub write: Intervals,
}

impl Access {
    fn of(user: &User, roles: &BTreeMap<Arc<str>, Arc<Role>>) -> Self {
        let known = user.roles.iter().filter_map(|role| roles.get(role));
        let permissions: Vec<&Permission> = known.flat_map(|role| &role.permissions).collect();
        let keys = |kind: i32| {
            let counts = |permission: &&&Permission| {
                permission.kind == kind || permission.kind == permission_type::READ_WRITE
            };
            Intervals::union(permissions.iter().filter(counts).map(|permission| permission.keys()))
        };
        Self {
            root: user.has_role(ROOT),
            read: keys(permission_type::READ),
            write: keys(permission_type::WRITE),
        }
    }
}

/// A user, with the permitted key ranges derived from its roles.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Account {
    pub user: Arc<User>,
    pub access: Arc<Access>,
}

/// Snapshot of all users, roles and permissions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Auth {
    pub(super) enabled: bool,
    pub(super) revision: u64,
    /// Auth revision at which authentication was last disabled. Older logins are invalid.
    pub(super) logins_since: u64,
    pub(super) accounts: BTreeMap<Arc<str>, Account>,
    pub(super) roles: BTreeMap<Arc<str>, Arc<Role>>,
}

impl Default for Auth {
    /// Returns the state of a new cluster: no users, no roles, authentication disabled.
    fn default() -> Self {
        Self {
            enabled: false,
            revision: 1,
            logins_since: 0,
            accounts: BTreeMap::new(),
            roles: BTreeMap::new(),
        }
    }
}

impl Auth {
    /// Returns the name of an existing user, without copying its text.
    pub(crate) fn shared_name(&self, name: &str) -> Option<Arc<str>> {
        self.accounts.get_key_value(name).map(|(name, _)| Arc::clone(name))
    }

    /// Returns whether permissions are checked.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Returns the auth revision. It starts at 1, and increases each time a user, role or permission changes or
    /// authentication is turned off.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns a user.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.accounts.get(name).map(|account| account.user.as_ref())
    }

    /// Returns whether a user of this name exists, and its roles permit writes to `keys`.
    pub fn may_write(&self, name: &str, keys: &KeyRange) -> bool {
        self.accounts.get(name).is_some_and(|account| account.access.root || account.access.write.cover(keys))
    }

    /// Iterates over the users and their names, ascending by name.
    pub fn users(&self) -> impl Iterator<Item = (&Arc<str>, &User)> {
        self.accounts.iter().map(|(name, account)| (name, account.user.as_ref()))
    }

    /// Iterates over the roles and their names, ascending by name.
    pub fn roles(&self) -> impl Iterator<Item = (&Arc<str>, &Role)> {
        self.roles.iter().map(|(name, role)| (name, role.as_ref()))
    }

    /// Returns the permissions of a role. As in etcd, `root` has a single permission that covers all keys.
    ///
    /// # Errors
    /// `RoleNotFound` if the role was never added, even if it is `root`.
    pub fn permissions(&self, role: &str) -> Result<Vec<Permission>, Error> {
        let found = self.roles.get(role).ok_or(Error::RoleNotFound)?;
        if role == ROOT {
            let key = Bytes::new();
            let range_end = Bytes::from_static(&[0]);
            return Ok(vec![Permission { kind: permission_type::READ_WRITE, key, range_end }]);
        }
        Ok(found.permissions.clone())
    }

    /// Returns the password hash to check this user's login against.
    ///
    /// # Errors
    /// `AuthNotEnabled`, `AuthFailed` if there is no such user, `NoPasswordUser`.
    pub fn password(&self, user: &str) -> Result<&PasswordHash, Error> {
        if !self.enabled {
            return Err(Error::AuthNotEnabled);
        }
        let user = self.user(user).ok_or(Error::AuthFailed)?;
        if user.no_password { Err(Error::NoPasswordUser) } else { Ok(&user.password) }
    }

    /// Returns whether this user's login is still valid, given that the password was verified at auth revision
    /// `checked_at`.
    pub fn is_valid_login(&self, user: &str, checked_at: u64) -> bool {
        self.enabled && self.user(user).is_some_and(|user| checked_at >= self.logins_valid_since(user))
    }

    /// Returns the state with a later [`User::active_until`]; `None` if nothing changes. The auth revision stays.
    pub fn with_active_until(&self, name: &str, active_until: u64) -> Option<Self> {
        if active_until <= self.user(name)?.active_until {
            return None;
        }
        let mut next = self.clone();
        Arc::make_mut(&mut next.accounts.get_mut(name)?.user).active_until = active_until;
        Some(next)
    }

    /// Returns the lowest auth revision at which a login of `user` is still valid.
    pub(super) fn logins_valid_since(&self, user: &User) -> u64 {
        user.since.max(self.logins_since)
    }

    /// Recomputes one user's permitted key ranges from the user's roles. Those of all other users must be current.
    pub(super) fn merge_ranges_of(&mut self, name: &str) {
        let Some(user) = self.user(name) else { return };
        let same = self
            .accounts
            .iter()
            .find(|(other, account)| ***other != *name && account.user.roles == user.roles);
        let access = match same {
            Some((_, account)) => Arc::clone(&account.access),
            None => Arc::new(Access::of(user, &self.roles)),
        };
        self.accounts.get_mut(name).expect("found above").access = access;
    }

    /// Recomputes the permitted key ranges of all users for which `is_affected` returns true. Users with the same roles
    /// share them, so that memory does not grow with the product of users and permissions.
    pub(super) fn merge_ranges(&mut self, is_affected: impl Fn(&User) -> bool) {
        let mut merged = BTreeMap::new();
        for Account { user, access } in
            self.accounts.values_mut().filter(|account| is_affected(&account.user))
        {
            let shared = merged.entry(&user.roles).or_insert_with(|| Arc::new(Access::of(user, &self.roles)));
            *access = Arc::clone(shared);
        }
    }
}

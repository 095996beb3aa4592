//! Changes to users, roles and permissions. They are validated with the same checks as in etcd, in the same order.

use std::collections::btree_map::Entry;
use std::sync::Arc;

use bytes::Bytes;

use super::state::{Access, Account};
use super::{Auth, PasswordHash, Permission, ROOT, User};
use crate::error::Error;
use crate::limits::USER_NAME_BYTES_MAX;
use crate::mutant::mutant;

/// A change of the authentication state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// Enables authentication.
    Enable,
    /// Disables authentication. All logins become invalid.
    Disable,
    /// Adds a user without roles.
    AddUser {
        /// Name of the new user.
        name: String,
        /// Hash of the password; `None` if the request contains no valid one.
        password: Option<PasswordHash>,
        /// Whether the user has no password. If set, `password` is ignored.
        no_password: bool,
    },
    /// Deletes a user.
    DeleteUser {
        /// Name of the user.
        name: String,
    },
    /// Replaces the password of a user. Its logins become invalid.
    ChangePassword {
        /// Name of the user.
        name: String,
        /// Hash of the new password; `None` if the request contains no valid one.
        password: Option<PasswordHash>,
    },
    /// Grants a role to a user.
    GrantRole {
        /// Name of the user.
        user: String,
        /// Name of the role.
        role: String,
    },
    /// Revokes a role from a user.
    RevokeRole {
        /// Name of the user.
        user: String,
        /// Name of the role.
        role: String,
    },
    /// Adds a role without permissions.
    AddRole {
        /// Name of the new role.
        name: String,
    },
    /// Deletes a role, and revokes it from all users.
    DeleteRole {
        /// Name of the role.
        name: String,
    },
    /// Grants a permission to a role. If the role has a permission with exactly the same range, only its kind changes.
    GrantPermission {
        /// Name of the role.
        role: String,
        /// The permission; `None` if the request contains none.
        permission: Option<Permission>,
    },
    /// Revokes the permission with exactly this range from a role.
    RevokePermission {
        /// Name of the role.
        role: String,
        /// First key of the permission.
        key: Bytes,
        /// End of its range, as it was granted.
        range_end: Bytes,
    },
}

impl Auth {
    /// Returns the state after a change. It equals `self` if the change has no effect, such as granting a role for the
    /// second time.
    ///
    /// # Errors
    /// Returns the error to send to the client. The methods below list the possible errors for each kind of change.
    pub fn after(&self, change: &Change) -> Result<Self, Error> {
        let mut next = self.clone();
        let counts = match change {
            Change::Enable => next.enable(),
            Change::Disable => Ok(next.disable()),
            Change::AddUser { name, password, no_password } => {
                next.add_user(name, password.as_ref(), *no_password)
            }
            Change::DeleteUser { name } => next.delete_user(name),
            Change::ChangePassword { name, password } => next.change_password(name, password.as_ref()),
            Change::GrantRole { user, role } => next.grant_role(user, role),
            Change::RevokeRole { user, role } => next.revoke_role(user, role),
            Change::AddRole { name } => next.add_role(name),
            Change::DeleteRole { name } => next.delete_role(name),
            Change::GrantPermission { role, permission } => next.grant_permission(role, permission.as_ref()),
            Change::RevokePermission { role, key, range_end } => next.revoke_permission(role, key, range_end),
        };
        next.revision += u64::from(counts?);
        Ok(next)
    }

    // The following methods return whether to increment the auth revision. An error may leave `self` partly modified.

    /// Errors: `RootUserNotExist`, `RootRoleNotExist`.
    fn enable(&mut self) -> Result<bool, Error> {
        if !self.enabled {
            let root = self.user(ROOT).ok_or(Error::RootUserNotExist)?;
            if !root.has_role(ROOT) {
                return Err(Error::RootRoleNotExist);
            }
            self.enabled = true;
        }
        Ok(false)
    }

    fn disable(&mut self) -> bool {
        if self.enabled {
            self.logins_since = self.revision + 1;
        }
        std::mem::replace(&mut self.enabled, false)
    }

    /// Errors: `UserEmpty`, `InvalidAuthMgmt` if the name is too long, `UserAlreadyExist`, `NoPasswordUser`.
    fn add_user(
        &mut self,
        name: &str,
        password: Option<&PasswordHash>,
        no_password: bool,
    ) -> Result<bool, Error> {
        if name.is_empty() {
            return Err(Error::UserEmpty);
        }
        if name.len() > USER_NAME_BYTES_MAX {
            return Err(Error::InvalidAuthMgmt);
        }
        let Entry::Vacant(entry) = self.accounts.entry(name.into()) else {
            return Err(Error::UserAlreadyExist);
        };
        let password = match no_password {
            true => PasswordHash::default(),
            false => password.cloned().ok_or(Error::NoPasswordUser)?,
        };
        let user =
            User { password, no_password, roles: Vec::new(), since: self.revision + 1, active_until: 0 };
        entry.insert(Account { user: Arc::new(user), access: Arc::new(Access::default()) });
        Ok(true)
    }

    /// Errors: `InvalidAuthMgmt`, `UserNotFound`.
    fn delete_user(&mut self, name: &str) -> Result<bool, Error> {
        if self.enabled && name == ROOT {
            return Err(Error::InvalidAuthMgmt);
        }
        self.accounts.remove(name).map(|_| true).ok_or(Error::UserNotFound)
    }

    /// Errors: `UserNotFound`, `NoPasswordUser`.
    fn change_password(&mut self, name: &str, password: Option<&PasswordHash>) -> Result<bool, Error> {
        let since = self.revision + 1;
        let user = self.user_mut(name)?;
        // As in etcd, a passwordless user stays passwordless. The request only invalidates the user's logins.
        if !user.no_password {
            user.password = password.cloned().ok_or(Error::NoPasswordUser)?;
        }
        user.since = since;
        Ok(true)
    }

    /// Errors: `UserNotFound`, `RoleNotFound`.
    fn grant_role(&mut self, name: &str, role: &str) -> Result<bool, Error> {
        let user = self.user(name).ok_or(Error::UserNotFound)?;
        // The role `root` can be granted even if it was never added.
        if role != ROOT && !self.roles.contains_key(role) {
            return Err(Error::RoleNotFound);
        }
        let Err(at) = user.roles.binary_search_by(|known| known.as_ref().cmp(role)) else {
            return Ok(false);
        };
        self.user_mut(name)?.roles.insert(at, role.into());
        self.merge_ranges_of(name);
        Ok(true)
    }

    /// Errors: `InvalidAuthMgmt`, `UserNotFound`, `RoleNotGranted`.
    fn revoke_role(&mut self, name: &str, role: &str) -> Result<bool, Error> {
        if self.enabled && name == ROOT && role == ROOT {
            return Err(Error::InvalidAuthMgmt);
        }
        let user = self.user_mut(name)?;
        if !user.has_role(role) {
            return Err(Error::RoleNotGranted);
        }
        user.roles.retain(|known| known.as_ref() != role);
        self.merge_ranges_of(name);
        Ok(true)
    }

    /// Errors: `RoleEmpty`, `RoleAlreadyExist`.
    fn add_role(&mut self, name: &str) -> Result<bool, Error> {
        if name.is_empty() {
            return Err(Error::RoleEmpty);
        }
        let Entry::Vacant(entry) = self.roles.entry(name.into()) else {
            return Err(Error::RoleAlreadyExist);
        };
        entry.insert(Arc::default());
        Ok(true)
    }

    /// Errors: `InvalidAuthMgmt`, `RoleNotFound`.
    fn delete_role(&mut self, name: &str) -> Result<bool, Error> {
        if self.enabled && name == ROOT {
            return Err(Error::InvalidAuthMgmt);
        }
        self.roles.remove(name).ok_or(Error::RoleNotFound)?;
        let holders: Vec<Arc<str>> =
            self.users().filter(|(_, user)| user.has_role(name)).map(|(user, _)| Arc::clone(user)).collect();
        for holder in holders {
            self.user_mut(&holder)?.roles.retain(|known| known.as_ref() != name);
        }
        self.merge_ranges(|_| true);
        Ok(true)
    }

    /// Errors: `PermissionNotGiven`, `InvalidAuthMgmt` if the range can contain no key, `RoleNotFound`.
    fn grant_permission(&mut self, role: &str, permission: Option<&Permission>) -> Result<bool, Error> {
        let permission = permission.ok_or(Error::PermissionNotGiven)?;
        if permission.key.is_empty() || permission.keys().is_empty() {
            return Err(Error::InvalidAuthMgmt);
        }
        let permissions = self.permissions_mut(role)?;
        let is_same = |known: &&mut Permission| is_about(known, &permission.key, &permission.range_end);
        match permissions.iter_mut().find(is_same) {
            Some(known) => known.kind = permission.kind,
            None => {
                let at = permissions.partition_point(|known| known.key <= permission.key);
                permissions.insert(at, permission.clone());
            }
        }
        self.merge_ranges(|user| user.has_role(role));
        Ok(true)
    }

    /// Errors: `RoleNotFound`, `PermissionNotGranted`.
    fn revoke_permission(&mut self, role: &str, key: &[u8], range_end: &[u8]) -> Result<bool, Error> {
        let permissions = self.permissions_mut(role)?;
        let at = permissions
            .iter()
            .position(|known| is_about(known, key, range_end))
            .ok_or(Error::PermissionNotGranted)?;
        permissions.remove(at);
        if !mutant!("a_revoked_permission_stays_in_the_merged_ranges") {
            self.merge_ranges(|user| user.has_role(role));
        }
        Ok(true)
    }

    fn user_mut(&mut self, name: &str) -> Result<&mut User, Error> {
        let account = self.accounts.get_mut(name).ok_or(Error::UserNotFound)?;
        Ok(Arc::make_mut(&mut account.user))
    }

    fn permissions_mut(&mut self, role: &str) -> Result<&mut Vec<Permission>, Error> {
        let role = self.roles.get_mut(role).ok_or(Error::RoleNotFound)?;
        Ok(&mut Arc::make_mut(role).permissions)
    }
}

fn is_about(permission: &Permission, key: &[u8], range_end: &[u8]) -> bool {
    permission.key == key && permission.range_end == range_end
}

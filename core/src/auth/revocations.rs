//! Keeps a restore from bringing back access that was taken away after its point in time.
//!
//! Invariant: whoever may do something in the result may do it in the later state too, and in the restored one. The only
//! exception is `root`, without which nobody could administer the store.

use std::sync::Arc;

use super::intervals::Intervals;
use super::permission_type::{READ, READ_WRITE, WRITE};
use super::state::Account;
use super::{Auth, Permission, ROOT, Role, User};

impl Auth {
    /// Returns this state without the access that `later` lacks, and a description of each difference.
    pub fn with_revocations_of(&self, later: &Self) -> (Self, Vec<String>) {
        let mut next = self.clone();
        let mut applied = Vec::new();

        for (name, role) in &self.roles {
            match later.roles.get(name) {
                None if &**name == ROOT => {}
                None => {
                    next.roles.remove(name);
                    applied.push(format!("role {name:?} was deleted"));
                }
                Some(later_role) => {
                    if let Some(narrowed) = narrowed(role, later_role) {
                        next.roles.insert(Arc::clone(name), Arc::new(narrowed));
                        applied.push(format!("role {name:?} lost permissions"));
                    }
                }
            }
        }

        for (name, user) in self.users() {
            match later.user(name) {
                None if &**name == ROOT => {}
                None => {
                    next.accounts.remove(name);
                    applied.push(format!("user {name:?} was deleted"));
                }
                Some(later_user) => next.set_user(name, restricted(name, user, later_user, &mut applied)),
            }
        }

        if let Some(root) = later.user(ROOT).filter(|_| later.enabled && !self.enabled) {
            next.set_user(ROOT, User { roles: vec![ROOT.into()], since: self.revision, ..root.clone() });
            next.enabled = true;
            applied.push("authentication was enabled".to_owned());
        }
        next.merge_ranges(|_| true);
        (next, applied)
    }

    fn set_user(&mut self, name: &str, user: User) {
        self.accounts.insert(name.into(), Account { user: Arc::new(user), access: Arc::default() });
    }
}

/// Returns a user with its later password, and only the roles that it has kept. Describes the changes in `applied`.
fn restricted(name: &str, user: &User, later: &User, applied: &mut Vec<String>) -> User {
    let mut next = User { password: later.password.clone(), no_password: later.no_password, ..user.clone() };
    if next != *user {
        applied.push(format!("user {name:?} got a new password"));
    }

    next.roles.retain(|role| {
        let stays = later.has_role(role) || (name == ROOT && &**role == ROOT);
        if !stays {
            applied.push(format!("user {name:?} lost the role {role:?}"));
        }
        stays
    });
    next
}

/// Returns the permissions of both roles that the other one covers too; `None` if `later` covers all of `role`.
fn narrowed(role: &Role, later: &Role) -> Option<Role> {
    let keys = |role: &Role, kind| {
        let permissions = role.permissions.iter().filter(|one| [kind, READ_WRITE].contains(&one.kind));
        Intervals::union(permissions.map(Permission::keys))
    };
    let readable = [keys(role, READ), keys(later, READ)];
    let writable = [keys(role, WRITE), keys(later, WRITE)];
    let shared = |permission: &Permission| {
        let is_in = |sets: &[Intervals; 2]| sets.iter().all(|set| set.cover(&permission.keys()));
        let kind = match (is_in(&readable), is_in(&writable)) {
            (true, true) => READ_WRITE,
            (true, false) => READ,
            (false, true) => WRITE,
            (false, false) => return None,
        };
        Some(Permission { kind, ..permission.clone() })
    };

    let is_kept = |permission: &Permission| {
        let grants_nothing = ![READ, WRITE, READ_WRITE].contains(&permission.kind);
        grants_nothing
            || shared(permission).is_some_and(|kept| [permission.kind, READ_WRITE].contains(&kept.kind))
    };
    if role.permissions.iter().all(is_kept) {
        return None;
    }

    let mut permissions =
        Vec::from_iter(role.permissions.iter().chain(&later.permissions).filter_map(shared));
    permissions.sort_by(|one, other| (&one.key, &one.range_end).cmp(&(&other.key, &other.range_end)));
    permissions.dedup();
    Some(Role { permissions })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::auth::PasswordHash;
    use crate::types::KeyRange;

    const KEYS: [&str; 4] = ["a", "b", "c", "d"];
    const NAMES: [&str; 2] = ["x", "y"];

    fn role() -> impl Strategy<Value = Role> {
        let permission = (0..3, 0..3_usize, 1..4_usize).prop_map(|(kind, from, to)| Permission {
            kind,
            key: KEYS[from].into(),
            range_end: if to > from { KEYS[to] } else { "" }.into(),
        });
        prop::collection::vec(permission, 0..3).prop_map(|permissions| Role { permissions })
    }

    fn auth() -> impl Strategy<Value = Auth> {
        let name = || prop::sample::select(&NAMES[..]);
        let user = (name(), prop::sample::subsequence(&NAMES[..], 0..=2));
        let roles = prop::collection::btree_map(name(), role(), 0..=2);
        (prop::collection::btree_map(name(), user, 0..=2), roles).prop_map(|(users, roles)| {
            let roles = roles.into_iter().map(|(name, role)| (name.into(), Arc::new(role))).collect();
            let mut auth = Auth { roles, ..Auth::default() };
            for (name, (password, roles)) in users {
                let password = PasswordHash(password.into());
                let roles = roles.into_iter().map(Into::into).collect();
                auth.set_user(name, User { password, no_password: false, roles, since: 1, active_until: 0 });
            }
            auth.merge_ranges(|_| true);
            auth
        })
    }

    fn may(auth: &Auth, name: &str, key: &'static str) -> [bool; 2] {
        let key = KeyRange::One(key.into());
        let access = auth.accounts.get(name).map(|account| &account.access);
        access.map_or([false; 2], |access| [access.read.cover(&key), access.write.cover(&key)])
    }

    proptest! {
        #[test]
        fn nobody_gains_access_over_either_state(restored in auth(), later in auth()) {
            let (next, applied) = restored.with_revocations_of(&later);

            prop_assert_eq!(applied.is_empty(), next == restored);
            prop_assert!(restored.with_revocations_of(&restored).1.is_empty());
            for (name, user) in next.users() {
                prop_assert_eq!(Some(&user.password), later.user(name).map(|later| &later.password));
                for (key, other) in KEYS.into_iter().flat_map(|key| [(key, &restored), (key, &later)]) {
                    let mut pairs = may(&next, name, key).into_iter().zip(may(other, name, key));
                    prop_assert!(pairs.all(|(has, other_has)| other_has || !has));
                }
            }
        }
    }
}

//! Permission checks of commands, and the commands that change users, roles and permissions.

use std::sync::Arc;

use super::gate;
use super::machine::{Effect, Machine};
use crate::auth::{self, Auth, AuthReader, Call, Caller, Change, Login, LoginUpdate, Logins, TokenHash};
use crate::codec::auth::NewLogin;
use crate::command::Kind;
use crate::error::Error;
use crate::reply::Reply;

impl Machine {
    /// Returns the users, roles and permissions.
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// Returns a handle through which other threads can read the users, roles and permissions.
    pub fn auth_reader(&self) -> AuthReader {
        self.auth_reader.clone()
    }

    /// Returns a handle through which other threads can use the logins.
    pub fn logins(&self) -> Logins {
        self.logins.clone()
    }

    /// Checks whether a caller may make a call in the current state. Costs nothing while authentication is disabled.
    ///
    /// # Errors
    /// As [`Auth::check`], and `LeaseNotOwned`.
    pub fn permits(&self, caller: &Caller, call: &Call<'_>) -> Result<(), Error> {
        if !self.auth.is_enabled() {
            return Ok(());
        }
        self.auth.check_with_leases(caller, call, &|id, from| {
            self.leases().get(id).and_then(|lease| lease.keys().first_from(from)).cloned()
        })?;
        self.check_lease_owners(caller, call)
    }

    /// Checks the alarms, then the caller's permissions, as in etcd. `costs_space` is true if the command may grow the
    /// store.
    pub(super) fn admit(
        &mut self,
        kind: Kind,
        costs_space: bool,
        caller: &Caller,
        call: &Call<'_>,
    ) -> Result<(), Error> {
        gate::pass(self.alarms(), kind, costs_space)?;
        self.permits(caller, call)?;
        self.growths += u64::from(costs_space);
        Ok(())
    }

    /// Replaces the users, roles and permissions, here and for readers on other threads.
    pub(super) fn set_auth(&mut self, auth: Auth) {
        self.auth = Arc::new(auth);
        self.auth_reader.publish(Arc::clone(&self.auth));
    }

    pub(super) fn change_auth(&mut self, change: &Change, effects: &mut Vec<Effect>) -> Result<Reply, Error> {
        let next = self.auth.after(change)?;
        if next != *self.auth {
            auth::rows::put_changes(&self.auth, &next, &mut self.rows);
            self.set_auth(next);
            effects.push(Effect::AuthChanged);
        }
        if let Change::DeleteUser { name } = change
            && name.starts_with(auth::TOKEN_USER_PREFIX)
        {
            effects.push(Effect::TokenRevoked(name.as_str().into()));
        }
        Ok(Reply::Auth { revision: self.store.revision() })
    }

    /// Confirms a login whose password was checked before the command entered the log.
    pub(super) fn log_in(&mut self, new: NewLogin) -> Result<Reply, Error> {
        let NewLogin { login, token_hash, active_until, logins_max } = new;
        if !self.auth.is_valid_login(&login.user, login.checked_at) {
            return Err(Error::AuthOldRevision);
        }

        if let Some(next) = self.auth.with_active_until(&login.user, active_until) {
            let user = next.user(&login.user).expect("a valid login has a user");
            auth::rows::put_user(&login.user, user, &mut self.rows);
            self.set_auth(next);
        }

        self.logins.add(token_hash, login, logins_max, &mut self.rows);
        Ok(Reply::Auth { revision: self.store.revision() })
    }

    /// Replays a login as format 1 applied it. A row would change the state hash, but only on members that replay it.
    pub(super) fn log_in_unstored(&mut self, token_hash: TokenHash, login: Login) -> Result<Reply, Error> {
        if !self.auth.is_valid_login(&login.user, login.checked_at) {
            return Err(Error::AuthOldRevision);
        }
        self.logins.add_unstored(token_hash, Login { checked_at: self.auth.revision(), ..login });
        Ok(Reply::Auth { revision: self.store.revision() })
    }

    pub(super) fn update_logins(
        &mut self,
        updates: &[(TokenHash, LoginUpdate)],
        effects: &mut Vec<Effect>,
    ) -> Reply {
        // Each member reports a revocation, but only the first report has to wake the streams.
        let mut has_revoked = false;
        for (hash, update) in updates {
            has_revoked |= *update == LoginUpdate::Revoked && self.logins.with(hash, |_| ()).is_some();
            self.logins.update(*hash, *update, &mut self.rows);
        }
        if has_revoked {
            effects.push(Effect::AuthChanged);
        }
        Reply::Done { revision: self.store.revision() }
    }
}

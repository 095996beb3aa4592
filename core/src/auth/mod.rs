//! Users, roles and permissions: small replicated state, stored in the engine's `Sys` family.
//!
//! [`Auth`] is an immutable snapshot of this state. Applying a [`Change`] creates the next one, which [`AuthReader`]
//! publishes to other threads. [`Call`] lists the methods of the API, and one function decides which permissions each
//! of them needs, for log entries and reads alike.
//!
//! This module neither verifies passwords nor issues tokens. For each user, it stores the password hash and the lowest
//! auth revision at which a login is still valid. [`Logins`] has the hashes of the tokens.
//!
//! Invariants:
//! - Whether a command is permitted depends only on the replicated state, the command and its [`Caller`].
//! - A rejected change changes nothing.
//! - A user's permitted key ranges are computed from the user's roles, and never stored.
//!
//! # Differences from etcd
//! - A login stays valid while unrelated users, roles and permissions change. In etcd, any change invalidates all JSON
//!   Web Tokens and fails reads in progress. Here the newest permissions always apply, so no call has to fail.
//! - An existing login becomes invalid when the user's password changes, or when the user is deleted.
//!   This applies to every call, including those that need the role `root`.
//! - Even calls that are open to every user are rejected if the calling user does not exist, for example when a client
//!   certificate names an unknown user.

mod access;
mod change;
mod etcd;
mod intervals;
mod logins;
mod reader;
mod revocations;
pub mod rows;
mod state;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use crate::types::ClientId;

pub use access::{Call, LeaseKeyFrom};
pub use change::Change;
pub use etcd::EtcdAuth;
pub use logins::{KnownLogin, Login, LoginUpdate, Logins, Signature, TokenHash};
pub use reader::AuthReader;
pub use state::{Auth, PasswordHash, Permission, Role, User, permission_type};

/// Name of the user, and of the role, that may do everything.
pub const ROOT: &str = "root";
/// Begins the name of an API token's user.
pub const TOKEN_USER_PREFIX: &str = "token:";

/// The sender of a request. Permissions are checked against it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Caller {
    /// A client without credentials.
    #[default]
    Anonymous,
    /// The member itself, for example for alarms and automatic compaction. It may do everything.
    Member,
    /// A client that has logged in or has a client certificate.
    User(Identity),
}

/// A user name whose credentials were checked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// Name of the user.
    pub name: Arc<str>,
    /// Auth revision at the time of the login. With a client certificate, this is the current auth revision. Never 0.
    pub revision: u64,
    /// The client that sent the request, if the request had a client secret. It can own leases.
    pub client: Option<ClientId>,
}

impl Identity {
    /// Creates the identity of a login, without a client.
    pub fn new(name: impl Into<Arc<str>>, revision: u64) -> Self {
        Self { name: name.into(), revision, client: None }
    }
}

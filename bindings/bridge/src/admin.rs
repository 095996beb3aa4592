//! Leases, members, maintenance, users and roles.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use folkmoot_client as sdk;
use futures_util::{Stream, StreamExt as _};

use crate::client::Client;
use crate::error::BridgeError;
use crate::ffi_guard::{Result, ffi_future};
use crate::stream::{Cell, Source, stream};

type Pieces = Pin<Box<dyn Stream<Item = sdk::Result<Bytes>> + Send>>;

pub(crate) struct Snapshot(Pieces);

impl std::fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Snapshot")
    }
}

impl Source for Snapshot {
    type Item = Bytes;
    const QUICK: bool = true;

    async fn pull(&mut self) -> Option<Result<Bytes>> {
        Some(self.0.next().await?.map_err(Into::into))
    }
}

stream! {
    /// A snapshot of one member's database, in chunks. The last 32 bytes are a SHA-256 hash of the rest.
    SnapshotStream(Snapshot) -> Bytes
}

/// Leases, members and maintenance. Calls that are safe to repeat are retried; others are sent once and may return
/// `AMBIGUOUS`. If the future of a mutating call is dropped, the change may or may not be applied.
impl Client {
    /// Grants a lease that expires after `ttl` unless it is renewed. The store chooses the id unless `id` is given.
    pub async fn lease_grant(&self, ttl: Duration, id: Option<i64>) -> Result<sdk::Lease, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async {
            match id {
                Some(id) => Ok(client.lease_grant_as(id, ttl).await?),
                None => Ok(client.lease_grant(ttl).await?),
            }
        })
        .await
    }

    /// Revokes a lease and deletes its keys. Returns false if the lease did not exist.
    pub async fn lease_revoke(&self, id: i64) -> Result<bool, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.lease_revoke(id).await?) }).await
    }

    /// Returns the remaining time of a lease, or `None` if it does not exist. With `keys`, also returns its keys.
    pub async fn lease_ttl(&self, id: i64, keys: bool) -> Result<Option<sdk::LeaseTtl>, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.lease_ttl(id, keys).await?) }).await
    }

    /// Renews a lease once.
    pub async fn lease_renew(&self, id: i64) -> Result<sdk::Lease, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.lease_keep_alive_once(id).await?) }).await
    }

    /// See [`sdk::Client::configs`].
    pub async fn configs(&self) -> Result<Vec<String>, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.configs().await?) }).await
    }

    /// See [`sdk::Client::locks`].
    pub async fn locks(&self, prefix: String) -> Result<Vec<sdk::LockStatus>, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.locks(&prefix).await?) }).await
    }

    /// See [`sdk::Client::history`].
    pub async fn history(&self, key: Bytes, limit: u32) -> Result<Vec<sdk::KeyVersion>, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.history(key, limit).await?) }).await
    }

    /// See [`sdk::Client::top`].
    pub async fn top(&self, endpoint: String, duration: Duration) -> Result<sdk::Activity, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.top(&endpoint, duration).await?) }).await
    }

    /// Returns the ids of all leases.
    pub async fn leases(&self) -> Result<Vec<i64>, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.leases().await?) }).await
    }

    /// Returns all members.
    pub async fn members(&self) -> Result<Vec<sdk::Member>, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.members().await?) }).await
    }

    /// Adds a member. Start the new member afterwards.
    pub async fn member_add(
        &self,
        peer_urls: Vec<String>,
        learner: bool,
    ) -> Result<sdk::Member, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async {
            let (added, _all) = client.member_add(peer_urls, learner).await?;
            Ok(added)
        })
        .await
    }

    /// Removes a member permanently, and returns the remaining ones.
    pub async fn member_remove(&self, id: u64) -> Result<Vec<sdk::Member>, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.member_remove(id).await?) }).await
    }

    /// Sets the peer URLs of a member, and returns all members.
    pub async fn member_update(
        &self,
        id: u64,
        peer_urls: Vec<String>,
    ) -> Result<Vec<sdk::Member>, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.member_update(id, peer_urls).await?) }).await
    }

    /// Promotes a learner to a voting member, and returns all members.
    pub async fn member_promote(&self, id: u64) -> Result<Vec<sdk::Member>, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.member_promote(id).await?) }).await
    }

    /// Returns the status of the member at this endpoint.
    pub async fn status(&self, endpoint: String) -> Result<sdk::MemberStatus, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.status(&endpoint).await?) }).await
    }

    /// Returns the active alarms of all members.
    pub async fn alarms(&self) -> Result<Vec<sdk::Alarm>, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.alarms().await?) }).await
    }

    /// Disarms an alarm. Returns it, or an empty list if it was not active.
    pub async fn alarm_disarm(&self, alarm: sdk::Alarm) -> Result<Vec<sdk::Alarm>, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.alarm_disarm(alarm).await?) }).await
    }

    /// Defragments the database of the member at `endpoint`, to return unused space to the file system.
    pub async fn defragment(&self, endpoint: String) -> Result<(), BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.defragment(&endpoint).await?) }).await
    }

    /// Returns a hash of one member's keys and values up to `revision`; 0 means the latest.
    pub async fn hash_kv(&self, endpoint: String, revision: i64) -> Result<sdk::HashKv, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.hash_kv(&endpoint, revision).await?) }).await
    }

    /// Transfers the leadership to the member with the id `target`. The endpoint must be that of the current leader.
    pub async fn move_leader(&self, endpoint: String, target: u64) -> Result<(), BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.move_leader(&endpoint, target).await?) }).await
    }

    /// Starts a snapshot of the database of the member at this endpoint.
    pub async fn snapshot(&self, endpoint: String) -> Result<SnapshotStream, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async {
            let pieces: Pieces = Box::pin(client.snapshot(&endpoint).await?);
            Ok(SnapshotStream(Cell::new(Snapshot(pieces))))
        })
        .await
    }

    /// Returns a handle to manage users, roles and permissions.
    pub fn auth(&self) -> Auth {
        Auth(self.clone())
    }
}

/// Manages the users, roles and permissions of the store. The client's namespace prefix is not applied to keys here.
/// Mutating calls are not retried.
#[derive(Clone, Debug)]
pub struct Auth(Client);

macro_rules! forward {
    ($($(#[$doc:meta])* $name:ident($($arg:ident: $type:ty => $pass:expr),*) -> $output:ty;)*) => {
        $($(#[$doc])*
        pub async fn $name(&self, $($arg: $type),*) -> Result<$output, BridgeError> {
            let auth = self.0.sdk()?.auth();
            ffi_future(async { Ok(auth.$name($($pass),*).await?) }).await
        })*
    };
}

impl Auth {
    forward! {
        /// Enables authentication. Requires a user `root` with the role `root`.
        enable() -> ();
        /// Disables authentication.
        disable() -> ();
        /// Returns whether authentication is enabled.
        is_enabled() -> bool;
        /// Adds a user. Without a password, the user can authenticate only with a client certificate.
        user_add(name: String => &name, password: Option<String> => password.as_deref()) -> ();
        /// Deletes a user.
        user_delete(name: String => &name) -> ();
        /// Sets a user's password.
        user_change_password(name: String => &name, password: String => &password) -> ();
        /// Returns the roles of a user.
        user_roles(name: String => &name) -> Vec<String>;
        /// Returns the names of all users.
        users() -> Vec<String>;
        /// Grants a role to a user.
        user_grant_role(user: String => &user, role: String => &role) -> ();
        /// Revokes a role from a user.
        user_revoke_role(user: String => &user, role: String => &role) -> ();
        /// Adds a role.
        role_add(name: String => &name) -> ();
        /// Deletes a role.
        role_delete(role: String => &role) -> ();
        /// Returns the names of all roles.
        roles() -> Vec<String>;
        /// Revokes the access of a role to these keys. The range must be exactly one that was granted.
        role_revoke(role: String => &role, keys: sdk::Keys => keys) -> ();
    }

    /// Grants a role access to these keys: to read them, to write them, or both.
    pub async fn role_grant(
        &self,
        role: String,
        keys: sdk::Keys,
        read: bool,
        write: bool,
    ) -> Result<(), BridgeError> {
        let access = match (read, write) {
            (true, true) => sdk::Access::ReadWrite,
            (true, false) => sdk::Access::Read,
            (false, true) => sdk::Access::Write,
            (false, false) => {
                return Err(BridgeError::argument("read", "permission must allow reads, writes or both"));
            }
        };

        let auth = self.0.sdk()?.auth();
        ffi_future(async { Ok(auth.role_grant(&role, keys, access).await?) }).await
    }

    /// Returns the permissions of a role.
    pub async fn role_permissions(&self, role: String) -> Result<Vec<sdk::Permission>, BridgeError> {
        let auth = self.0.sdk()?.auth();
        ffi_future(async { Ok(auth.role_permissions(&role).await?) }).await
    }
}

//! Remembers an operator's drain while the instance restarts and has no record.
//!
//! The note is the key `.folkmoot/recipes/services/<namespace>/<service>/.drained.<id>`, on a lease of its own. Callers
//! of the service never read it, so it can't keep a dead instance in use.

use std::time::Duration;

use bytes::Bytes;
use serde_json::json;

use super::instance::Health;
use crate::client::Client;
use crate::error::{ErrorKind, Result};
use crate::kv::{Compare, Delete, Get, GetResponse, Is, Put, Txn};
use crate::recipes::catalog::CATALOG_PREFIX;

/// Interval at which a drained instance renews its note.
pub(super) const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);
/// A note outlasts its instance by at least five minutes.
const TTL: Duration = Duration::from_secs(6 * 60);

/// The note for one instance.
pub(super) struct DrainNote<'a> {
    client: &'a Client,
    record_key: &'a str,
    key: String,
}

fn noted(response: &GetResponse) -> Option<Health> {
    serde_json::from_slice::<Health>(&response.first()?.value).ok().filter(|health| health.is_paused())
}

impl<'a> DrainNote<'a> {
    pub fn of(client: &'a Client, record_key: &'a str) -> Self {
        let (folder, id) = record_key.rsplit_once('/').unwrap_or_default();
        Self { client, record_key, key: format!("{CATALOG_PREFIX}{folder}/.drained.{id}") }
    }

    /// Returns the noted status. A client without permission for the note finds none.
    pub async fn read(&self) -> Result<Option<Health>> {
        let response = match self.client.get(&self.key).await {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => return Ok(None),
            response => response?,
        };
        Ok(noted(&response))
    }

    /// As [`Self::read`], for several records in one request. A client that may not read all their notes finds none.
    pub async fn read_all(client: &Client, record_keys: &[Bytes]) -> Result<Vec<Option<Health>>> {
        let read = |key: &Bytes| Get::new(DrainNote::of(client, &String::from_utf8_lossy(key)).key);
        let txn = record_keys.iter().fold(Txn::new(), |txn, key| txn.and_then(read(key)));
        match client.commit_idempotent(txn).await {
            Ok(response) => Ok((0..record_keys.len()).map(|index| noted(response.get(index)?)).collect()),
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// Writes, renews or deletes the note, so that it matches the `drain` that the record had at `revision`.
    ///
    /// Returns false if it has left the note alone because the record was written again. A missing permission is only
    /// logged, because the drain itself works without the note.
    pub async fn update(&self, drain: Option<Health>, revision: i64) -> Result<bool> {
        match self.try_update(drain, revision).await {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                tracing::warn!(
                    key = self.key,
                    "a restart may undo a drain or its end, grant permission to read and write this key"
                );
                Ok(true)
            }
            outcome => outcome,
        }
    }

    async fn try_update(&self, drain: Option<Health>, revision: i64) -> Result<bool> {
        // This also holds if the record is gone.
        let is_current = Txn::new().when(Compare::mod_revision(self.record_key, Is::Less, revision + 1));
        let Some(health) = drain else {
            let txn = is_current.and_then(Delete::new(&self.key));
            return Ok(self.client.commit_idempotent(txn).await?.succeeded);
        };

        let value = json!(health).to_string();
        let stored = self.client.get(&self.key).await?;
        if let Some(kv) = stored.first().filter(|kv| kv.value == value && kv.lease != 0) {
            self.client.lease_keep_alive_once(kv.lease).await?;
            return Ok(true);
        }

        let lease = self.client.lease_grant(TTL).await?;
        let txn = is_current.and_then(Put::new(&self.key, value).lease(lease.id));
        Ok(self.client.commit_idempotent(txn).await?.succeeded)
    }
}

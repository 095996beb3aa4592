//! Asks the agent of a host to begin or end its maintenance.
//!
//! The agent alone owns that state, and keeps it on its disk. A request is a key on a short lease, which the agent
//! deletes once it has complied. So an operator learns the outcome, and no old request takes effect later.

use std::time::Duration;

use futures_util::StreamExt as _;
use serde::{Deserialize, Serialize};

use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Delete, Get, Is, Keys, Put, Txn};
use crate::recipes::catalog::CATALOG_PREFIX;

/// How long an operator waits for the agent.
const PATIENCE: Duration = Duration::from_secs(8);

/// What an operator asks for.
#[derive(Debug, Serialize, Deserialize)]
pub struct MaintenanceRequest {
    /// Whether the host is to be in maintenance.
    pub enable: bool,
    /// Shown as the reason of its instances.
    pub reason: String,
}

/// The maintenance of one host.
#[derive(Debug)]
pub struct HostMaintenance {
    client: Client,
    folder: String,
}

impl HostMaintenance {
    /// `namespace` is that of the host's instances.
    pub fn of(client: &Client, namespace: &str, host: &str) -> Self {
        Self {
            client: client.clone(),
            folder: format!("services/{namespace}.nodes/{}/", host.to_ascii_lowercase()),
        }
    }

    fn key(&self) -> String {
        format!("{CATALOG_PREFIX}{}.maintenance", self.folder)
    }

    /// Sends a request, and waits until the agent has complied.
    ///
    /// # Errors
    /// `NotFound` if the host has no agent; `FailedPrecondition` if that doesn't respond.
    pub async fn request(&self, request: &MaintenanceRequest) -> Result<()> {
        if self.client.get(format!("{}agent", self.folder)).await?.first().is_none() {
            let text = "no agent runs on this host; start it, or check the host's name and namespace";
            return Err(Error::new(ErrorKind::NotFound, format!("{text} prefix={:?}", self.folder)));
        }

        let lease = self.client.lease_grant(2 * PATIENCE).await?;
        let put = Put::new(self.key(), serde_json::json!(request).to_string()).lease(lease.id);
        let revision = self.client.commit(Txn::new().and_then(put)).await?.header.revision;
        let mut watch = self.client.watch(Keys::one(self.key())).open_at(revision + 1)?;
        let next_change = async {
            loop {
                match watch.next().await {
                    Some(Ok(batch)) if batch.events.is_empty() => {}
                    other => break other?.ok()?.events.into_iter().next(),
                }
            }
        };
        let change = tokio::time::timeout(PATIENCE, next_change).await.ok().flatten();
        self.client.lease_revoke(lease.id).await?;

        match change {
            // A deleted key has no version.
            Some(event) if event.kv.version == 0 => Ok(()),
            Some(_) => Err(Error::new(ErrorKind::Conflict, "another request for this host came in between")),
            None => {
                let text = "the host's agent hasn't confirmed the request; it may hang, be cut off, be too old, or lack \
                            the permission --register for its hosts, so read its log";
                Err(Error::new(ErrorKind::FailedPrecondition, text))
            }
        }
    }

    /// Passes each request to `comply`, and confirms it if that returns true. Returns only after a failure.
    ///
    /// # Errors
    /// Any error of the store, such as a missing permission.
    pub async fn serve<F: Future<Output = bool>>(
        &self,
        comply: impl Fn(MaintenanceRequest) -> F,
    ) -> Result<()> {
        let key = self.key();
        let mut response = self.client.get(Get::new(&key)).await?;
        let mut watch = self.client.watch(Keys::one(&key)).open_at(response.header.revision + 1)?;
        loop {
            if let Some(kv) = response.first()
                && let Ok(request) = serde_json::from_slice(&kv.value)
                && comply(request).await
            {
                let same = Compare::mod_revision(&key, Is::Equal, kv.mod_revision);
                self.client.commit_idempotent(Txn::new().when(same).and_then(Delete::new(&key))).await?;
            }
            while watch.next().await.ok_or_else(|| Error::closed("the watch"))??.events.is_empty() {}
            response = self.client.get(Get::new(&key)).await?;
        }
    }
}

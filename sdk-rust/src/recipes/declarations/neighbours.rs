//! Ends the elections and jobs of a dead process of the same service on this machine, without waiting for the TTL (S-19).

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::task::JoinSet;

use super::layout::Owner;
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::Result;
use crate::lease_keeper::calls::revoke;
use crate::lease_keeper::file::{LeaseFile, Listing};
use crate::outage::is_outage;
use crate::recipes::catalog;
use crate::session::{BindLeases, Session};

/// Interval at which the files of the neighbours are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The lease file of this process, and the task that checks the others. Dropping it ends both.
#[derive(Debug)]
pub(super) struct Neighbours {
    file: Arc<LeaseFile>,
    _task: JoinSet<()>,
}

impl Neighbours {
    /// Returns `None` if leases must last for their TTL, or if this machine has no place for the file.
    pub fn join(client: &Client, owner: &Owner) -> Option<Self> {
        #[cfg(test)]
        if crate::virtual_store::elapsed().is_some() {
            return None;
        }
        let connections = client.connections().ok()?;
        if connections.options.bind_leases == Some(BindLeases::None) {
            return None;
        }

        // Neighbours must mean the same thing by a name and a lease id.
        let endpoints = &connections.options.endpoints;
        let scope = format!("{:?}", (endpoints, client.keys().key(b"/"), &owner.namespace, &owner.service));
        let file = match LeaseFile::create(&scope) {
            Ok(file) => Arc::new(file),
            Err(error) if error.kind() == std::io::ErrorKind::Unsupported => return None,
            Err(error) => {
                tracing::info!(%error, "no lease file in /dev/shm, so a crash is noticed only after the TTL");
                return None;
            }
        };

        file.remove_stale();

        let mut task = JoinSet::new();
        task.spawn_on(check(client.clone(), Arc::downgrade(&file)), &connections.handle);
        Some(Self { file, _task: task })
    }

    /// Lets [`list_lease`] find the file for these jobs and elections.
    pub fn cover(&self, client: &Client, recipes: &[String]) -> Result<()> {
        let keys = recipes.iter().map(|name| client.keys().key(name.as_bytes()));
        let state = client.process_state()?;
        let mut files = state.lease_files.lock();
        files.retain(|_, file| file.strong_count() > 0);
        files.extend(keys.map(|key| (key, Arc::downgrade(&self.file))));
        Ok(())
    }
}

/// Lets a neighbour revoke the session of a job or election when this process dies, if a lifecycle has declared `name`.
pub(in crate::recipes) fn list_lease(session: &Session, name: &str) {
    let client = session.client();
    let Ok(state) = client.process_state() else { return };
    let key = client.keys().key(name.as_bytes());
    let Some(file) = state.lease_files.lock().get(&key).and_then(Weak::upgrade) else { return };

    if let Err(error) = file.list(name, session.lease()) {
        tracing::info!(%error, name, "lease file not written, so a crash is noticed only after the TTL");
    }
}

/// Ends the leases of each neighbour that dies, until the client is closed.
async fn check(client: Client, file: Weak<LeaseFile>) {
    let mut backoff = Backoff::default();
    while client.connections().is_ok() {
        // The task doesn't keep the file, so that a close removes it before the process exits.
        let Some(dead) = file.upgrade().map(|file| file.dead_neighbours()) else { return };
        for (path, listing) in dead {
            match end_leases(&client, &listing).await {
                Ok(()) => {
                    backoff.reset();
                    // Another neighbour may have been quicker.
                    let _ = std::fs::remove_file(path);
                }
                // The file stays for the next attempt.
                Err(error) => backoff.wait_after(&error).await,
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Fails only during an outage, or if the client is closed.
async fn end_leases(client: &Client, Listing { pid, leases }: &Listing) -> Result<()> {
    let connections = client.connections()?;
    for (name, lease) in leases {
        catalog::record_death(client, name, *lease).await?;
        match revoke(&connections, *lease, None).await {
            Ok(true) => tracing::info!(name, pid, "revoked the lease of a dead process"),
            Ok(false) => {}
            Err(error) if is_outage(&error) || client.connections().is_err() => return Err(error),
            Err(error) => tracing::warn!(%error, name, pid, "lease of a dead process stays until its TTL"),
        }
    }
    Ok(())
}

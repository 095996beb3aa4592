//! Keeps two services from sharing a job, an election or a configuration by accident (J-15, J-16).
//!
//! The lifecycles of the SDKs declare their names here. All live declarations of a name have the same service and registry
//! namespace, because one transaction checks that and writes the declaration. No recipe depends on a declaration.
//!
//! The declared jobs and elections also pass on at once if a neighbour sees their process die (S-19).

pub(super) mod layout;
mod neighbours;
mod task;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use self::layout::{Name, Owner};
use self::neighbours::Neighbours;
pub(super) use self::neighbours::list_lease;
use self::task::{Shared, Standing};
use super::keys;
use crate::client::Client;
use crate::error::{Error, Result};
use crate::runtime;

/// Longest time by which a store that does not respond delays a start or a stop.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The names that one process of a service has declared. Dropping it ends the declarations in the background.
#[derive(Debug)]
pub struct Declarations {
    shared: Arc<Shared>,
    task: Mutex<Option<JoinHandle<()>>>,
    neighbours: Mutex<Option<Neighbours>>,
}

impl Client {
    /// Returns empty declarations for a service in a registry namespace. Sends no request.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn declarations(&self, service: &str, namespace: &str) -> Declarations {
        let owner = Owner { service: service.into(), namespace: namespace.into(), process: self.process() };
        let shared = Shared {
            client: self.clone(),
            owner,
            standings: watch::Sender::default(),
            sessions: Mutex::default(),
        };
        Declarations { shared: Arc::new(shared), task: Mutex::default(), neighbours: Mutex::default() }
    }
}

impl Declarations {
    /// Adds jobs or elections, and the configuration that the service gets by default. Returns at once if none is new.
    ///
    /// If the store doesn't respond within 2 s, this succeeds, and the names are declared in the background.
    ///
    /// # Errors
    /// [`FailedPrecondition`](crate::ErrorKind::FailedPrecondition) if another service or registry namespace has one of
    /// the names. All declarations of this object have ended then.
    ///
    /// # Cancel safety
    /// If the future is dropped, the names are declared in the background.
    pub async fn declare(&self, recipes: &[String], config: Option<&str>) -> Result<()> {
        let handle = self.shared.client.connections()?.handle.clone();
        for recipe in recipes {
            keys::check_name(recipe)?;
        }
        if self.shared.client.is_passive() {
            return Ok(());
        }

        let names =
            recipes.iter().cloned().map(Name::Recipe).chain(config.map(|name| Name::Config(name.into())));
        let has_new_names = self.shared.standings.send_if_modified(|standings| {
            let count_before = standings.len();
            for name in names {
                standings.entry(name).or_insert(Standing::Pending);
            }
            standings.len() > count_before
        });
        if has_new_names {
            self.join_neighbours(recipes)?;
            self.task.lock().get_or_insert_with(|| handle.spawn(self.shared.clone().run()));
            let mut changes = self.shared.standings.subscribe();
            let decided = async { timeout(WAIT_MAX, changes.wait_for(is_decided)).await.map(drop) };
            // After a timeout, `permits` holds back the work.
            let _ = runtime::within(&handle, decided).await;
        }

        let Some(refusal) = refusal_in(&self.shared.standings.borrow()) else { return Ok(()) };
        self.close().await;
        Err(refusal)
    }

    fn join_neighbours(&self, recipes: &[String]) -> Result<()> {
        let Shared { client, owner, .. } = &*self.shared;
        let mut neighbours = self.neighbours.lock();
        if neighbours.is_none() && !recipes.is_empty() {
            *neighbours = Neighbours::join(client, owner);
        }
        neighbours.as_ref().map_or(Ok(()), |neighbours| neighbours.cover(client, recipes))
    }

    /// Returns whether a job or election may start. It may not while another service has the name, or while that is
    /// unknown because of an outage.
    pub fn permits(&self, recipe: &str) -> bool {
        let standings = self.shared.standings.borrow();
        let standing = standings.get(&Name::Recipe(recipe.into()));
        !matches!(standing, Some(Standing::Pending | Standing::Taken { .. }))
    }

    /// Ends all declarations. Waits up to 2 s for the store, after which they end with their lease.
    ///
    /// # Cancel safety
    /// If the future is dropped, the declarations may remain until their lease expires.
    pub async fn close(&self) {
        drop(self.neighbours.lock().take());
        let task = self.task.lock().take();
        if let Some(task) = task {
            task.abort();
            // The task is over in any case, and can no longer add a session.
            let _ = task.await;
        }
        self.shared.standings.send_modify(BTreeMap::clear);

        let sessions = std::mem::take(&mut *self.shared.sessions.lock());
        let Ok(handle) = self.shared.client.connections().map(|connections| connections.handle.clone())
        else {
            return;
        };
        for session in sessions {
            if session.check().is_err() {
                session.abandon_lease();
                continue;
            }
            // A task of its own keeps trying after the timeout.
            let closed = handle.spawn(session.close());
            let _ = runtime::within(&handle, async { timeout(WAIT_MAX, closed).await }).await;
        }
    }
}

impl Drop for Declarations {
    fn drop(&mut self) {
        if let Some(task) = self.task.get_mut() {
            task.abort();
        }
    }
}

fn refusal_in(standings: &BTreeMap<Name, Standing>) -> Option<Error> {
    standings.values().find_map(|standing| match standing {
        Standing::Taken { refusal, .. } => Some(refusal.clone()),
        _ => None,
    })
}

fn is_decided(standings: &BTreeMap<Name, Standing>) -> bool {
    refusal_in(standings).is_some()
        || !standings.values().any(|standing| matches!(standing, Standing::Pending))
}

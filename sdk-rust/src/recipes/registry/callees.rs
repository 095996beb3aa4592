//! The services that this process calls, which its registrations add to their records.
//!
//! A subscription or a balancer counts for the registrations of its own client. While the process has registered only one
//! service, those of its other clients count too, because an HTTP adapter often has a client of its own.

use std::collections::BTreeSet;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::limits::CALLS_MAX;
use crate::client::Client;
use crate::error::Result;
use crate::runtime;

/// Leaves room for a process that works in several environments.
const CALLEES_MAX: usize = 4 * CALLS_MAX;
/// The cluster id of a client that has started from its cache.
const UNKNOWN_CLUSTER: u64 = 0;

/// It has no lock, which a forked child could inherit while it's held.
static PROCESS: ArcSwapOption<Process> = ArcSwapOption::const_empty();

/// A service, and where to find it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Service {
    cluster_id: u64,
    /// Begins with the prefix of the environment.
    key_prefix: Bytes,
    namespace: String,
    name: String,
}

impl Service {
    fn of(client: &Client, namespace: &str, name: &str) -> Self {
        Self {
            cluster_id: client.cluster_id(),
            key_prefix: client.keys().key(b""),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }

    /// Returns how the record of `caller` names this service; `None` if it's the caller itself, or out of its sight.
    fn name_for(&self, caller: &Self) -> Option<String> {
        let is_same_cluster = [caller.cluster_id, UNKNOWN_CLUSTER].contains(&self.cluster_id);
        if !is_same_cluster || self.key_prefix != caller.key_prefix {
            return None;
        }
        if self.namespace != caller.namespace {
            return Some(format!("{}/{}", self.namespace, self.name));
        }
        (self.name != caller.name).then(|| self.name.clone())
    }
}

/// The services that one client has followed, or all clients of a process.
#[derive(Debug, Default)]
struct Callees(Mutex<BTreeSet<Service>>);

impl Callees {
    /// Returns whether the service is new.
    fn add(&self, service: &Service) -> bool {
        let mut services = self.0.lock();
        services.len() < CALLEES_MAX && services.insert(service.clone())
    }

    fn names_for(&self, caller: &Service) -> BTreeSet<String> {
        self.0.lock().iter().filter_map(|callee| callee.name_for(caller)).collect()
    }
}

#[derive(Debug, Default)]
struct Process {
    pid: u32,
    callees: Callees,
    /// The namespace and the service of each registration.
    registered: Mutex<Vec<(String, String)>>,
    changes: watch::Sender<()>,
}

impl Process {
    fn current() -> Arc<Self> {
        // The tests of one process each have a store of their own.
        #[cfg(test)]
        if crate::virtual_store::elapsed().is_some() {
            thread_local!(static OF_TEST: Arc<Process> = Arc::new(Process { pid: runtime::pid(), ..Process::default() }));
            return OF_TEST.with(Arc::clone);
        }

        let pid = runtime::pid();
        loop {
            let stored = PROCESS.load();
            if let Some(process) = stored.as_ref().filter(|process| process.pid == pid) {
                return process.clone();
            }
            PROCESS.compare_and_swap(&stored, Some(Arc::new(Self { pid, ..Self::default() })));
        }
    }
}

/// Notes that a client has begun to follow a service.
pub(super) fn note(client: &Client, namespace: &str, service: &str) -> Result<()> {
    let callee = Service::of(client, namespace, service);
    let process = Process::current();
    if client.connections()?.shared::<Callees>().add(&callee) {
        process.callees.add(&callee);
        process.changes.send_replace(());
    }
    Ok(())
}

/// A registration's view of the callees. It counts as a registered service until it's dropped.
#[derive(Debug)]
pub(super) struct Caller {
    process: Arc<Process>,
    of_client: Arc<Callees>,
    service: (String, String),
    changes: watch::Receiver<()>,
}

impl Caller {
    pub fn new(client: &Client, namespace: &str, service: &str) -> Result<Self> {
        let of_client = client.connections()?.shared();
        let process = Process::current();
        let service = (namespace.to_owned(), service.to_owned());
        process.registered.lock().push(service.clone());
        Ok(Self { changes: process.changes.subscribe(), process, of_client, service })
    }

    /// Waits until [`Self::callees`] may have grown.
    pub async fn changed(&mut self) {
        // This object keeps the sender alive.
        let _ = self.changes.changed().await;
    }

    /// Returns the names for the record. `client` is the one that has registered it.
    pub fn callees(&mut self, client: &Client) -> BTreeSet<String> {
        self.changes.mark_unchanged();
        let (namespace, name) = &self.service;
        let is_only_service = self.process.registered.lock().iter().all(|other| *other == self.service);
        let callees = if is_only_service { &self.process.callees } else { &*self.of_client };
        callees.names_for(&Service::of(client, namespace, name))
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        // A forked child may have inherited the lock in its locked state.
        if self.process.pid != runtime::pid() {
            return;
        }
        let mut registered = self.process.registered.lock();
        if let Some(at) = registered.iter().position(|other| *other == self.service) {
            registered.swap_remove(at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(cluster_id: u64, key_prefix: &'static str, namespace: &str, name: &str) -> Service {
        Service { cluster_id, key_prefix: key_prefix.into(), namespace: namespace.into(), name: name.into() }
    }

    #[test]
    fn r_28_a_record_names_only_the_services_of_its_own_cluster_and_environment() {
        let caller = service(7, "prod/", "default", "shop");
        for (callee, name) in [
            (service(7, "prod/", "default", "orders"), Some("orders")),
            (service(UNKNOWN_CLUSTER, "prod/", "default", "orders"), Some("orders")),
            (service(7, "prod/", "west", "shop"), Some("west/shop")),
            (service(7, "prod/", "default", "shop"), None),
            (service(7, "staging/", "default", "orders"), None),
            (service(8, "prod/", "default", "orders"), None),
        ] {
            assert_eq!(callee.name_for(&caller).as_deref(), name, "{callee:?}");
        }
    }
}

//! Links copy service instances into a namespace from another cluster or from Kubernetes, or out to Kubernetes.
//! They are experimental.
//!
//! A link is an ordinary client, so it works with etcd too. Its replicas elect a leader in the local store. There, a
//! reader keeps a table of the source's instances (`state`), and a writer makes the destination match it.
//!
//! Invariants:
//! - A link changes only its own copies, and a copy is never copied again.
//! - A copy is removed only because the source was read without it, or has been unreachable for the set time.
//! - A new leader inherits the lease of the copies, so it writes only those that differ.
//! - The source is untrusted: a copy has only what `trust` accepts.
//! - Whatever isn't copied is counted in the link's [`Status`], with a reason.

mod copy;
mod from_kubernetes;
mod from_registry;
mod replica;
mod services;
mod slices;
mod state;
mod status;
mod to_kubernetes;
mod to_registry;
mod trust;

use std::collections::BTreeSet;
use std::time::Duration;

use folkmoot_client::Client;
use folkmoot_client::unstable::registry::Layout;
use folkmoot_kubernetes::Api;

pub use self::copy::ORIGIN_ATTRIBUTE;
pub use self::status::{LINKS_PREFIX, Omission, Status, delete};
pub use self::trust::Trust;
use self::trust::{Reach, Screen};

/// A failure of a link, or an invalid setting.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A call to a store has failed.
    #[error(transparent)]
    Store(#[from] folkmoot_client::Error),
    /// A request to Kubernetes has failed.
    #[error(transparent)]
    Kubernetes(#[from] folkmoot_kubernetes::Error),
    /// The link can't run with its settings.
    #[error("{0}")]
    Refused(String),
    /// Anything else that a later attempt may overcome.
    #[error("{0}")]
    Failed(String),
}

/// The result of a link's work.
pub type Result<T> = std::result::Result<T, Error>;

/// A link, with all its settings.
pub struct Link {
    /// Unique in the local store. Replicas share it.
    pub name: String,
    /// The local store, which holds the election and the status.
    pub store: Client,
    /// The namespace in the local store that the link writes, or reads for [`Direction::ToKubernetes`].
    pub namespace: String,
    /// What is at the other end.
    pub direction: Direction,
    /// The services to copy. If empty, all of a cluster's, or those that have the export label in Kubernetes.
    pub services: BTreeSet<String>,
    /// The attribute that has an instance's address for outside callers, as `HOST` or `HOST:PORT`.
    pub address_attribute: Option<String>,
    /// How long copies outlast the last contact with the source.
    pub expire_after: Duration,
    /// What the copies in the local store may have, beyond what is safe from any source.
    pub trust: Trust,
}

/// The other end of a link.
pub enum Direction {
    /// A namespace of another Folkmoot or etcd cluster.
    FromCluster {
        /// Works in the source's environment, and needs only the permission to read the namespace.
        client: Client,
        /// The endpoints of `client`.
        endpoints: Vec<String>,
        /// The namespace in that cluster.
        namespace: String,
    },
    /// The Services of a Kubernetes namespace.
    FromKubernetes(Kubernetes),
    /// Services without a selector in a Kubernetes namespace.
    ToKubernetes(Kubernetes),
}

/// A namespace of a Kubernetes cluster.
pub struct Kubernetes {
    /// The client of its API server.
    pub api: Api,
    /// Texts that identify the cluster, such as its URL or its CA certificates. One match is enough.
    pub identities: Vec<String>,
    /// The Kubernetes namespace.
    pub namespace: String,
}

impl Link {
    /// Checks the settings. Sends no request.
    ///
    /// # Errors
    /// A name is invalid.
    pub fn check(&self) -> Result<()> {
        let refuse = |text: String| Err(Error::Refused(text));
        if !slices::is_label_value(&self.name) {
            return refuse(format!(
                "invalid link name, set --name to at most 63 letters, digits and inner hyphens name={:?}",
                self.name
            ));
        }

        if self.trust.gateway_prefixes.iter().any(|prefix| prefix.trim() != prefix || prefix.is_empty()) {
            return refuse("--gateway-tag-prefix must not be empty, or begin or end with a space".into());
        }
        if let Some(name) = self.trust.services().find(|name| !self.selects(name)) {
            return refuse(format!(
                "an exception is for a service that --service doesn't select name={name:?}"
            ));
        }

        let local = Layout::of(&self.namespace);
        local.check()?;
        let writes_locally = !matches!(self.direction, Direction::ToKubernetes(_));
        if writes_locally {
            copy::check_destination(&self.namespace)?;
        }

        let kubernetes = match &self.direction {
            Direction::FromCluster { namespace, .. } => return Ok(Layout::of(namespace).check()?),
            Direction::FromKubernetes(kubernetes) | Direction::ToKubernetes(kubernetes) => kubernetes,
        };
        // Otherwise anyone who can register a service could claim its name in Kubernetes.
        if !writes_locally && self.services.is_empty() {
            return refuse("--to kubernetes requires --service, the services to publish".into());
        }
        match self.services.iter().chain([&kubernetes.namespace]).find(|name| !slices::is_dns_label(name)) {
            Some(name) => refuse(format!(
                "invalid name for Kubernetes, use at most 63 lowercase letters, digits and hyphens name={name:?}"
            )),
            None => Ok(()),
        }
    }

    /// Returns whether the link copies a service, if its source has it.
    fn selects(&self, service: &str) -> bool {
        self.services.is_empty() || self.services.contains(service)
    }

    /// Returns the filter for the copies in the local store.
    fn screen(&self) -> Screen<'_> {
        let is_source_local = match &self.direction {
            Direction::FromCluster { endpoints, .. } => {
                endpoints.iter().all(|endpoint| Reach::of_address(endpoint) == Reach::Loopback)
            }
            // `kubectl proxy` is on loopback, and the pods aren't.
            Direction::FromKubernetes(_) | Direction::ToKubernetes(_) => false,
        };
        Screen { trust: &self.trust, is_source_local }
    }

    /// Runs one replica until `stop` completes, and then resigns. The copies stay for the next leader.
    ///
    /// # Errors
    /// Another link has this name, or the local store rejects the credentials at the start. Later failures are
    /// retried, logged and recorded in the status.
    pub async fn run(&self, stop: impl Future<Output = ()>) -> Result<()> {
        self.check()?;
        replica::run(self, stop).await
    }
}

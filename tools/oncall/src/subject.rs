//! The thing that a problem or an event is about.

use std::fmt;

use folkmoot_link::LINKS_PREFIX;
use serde::{Deserialize, Serialize};

/// The namespace of a service that names none.
const DEFAULT_NAMESPACE: &str = "default";
/// Appended to a namespace, it gives the one with the records of its hosts (decision 72).
const HOSTS_SUFFIX: &str = ".nodes";

/// The kind of a [`Subject`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SubjectKind {
    /// A service of the registry.
    Service,
    /// A machine and its agent, which Consul's API calls a node.
    Host,
    /// A namespace of configuration.
    Config,
    /// A scheduled job.
    Job,
    /// An election.
    Election,
    /// A lock, also a shared one.
    Lock,
    /// A group that shares partitions.
    Shards,
    /// A queue of messages.
    Queue,
    /// A link, which copies instances.
    Link,
    /// The cluster, or one of its members.
    Store,
}

impl SubjectKind {
    /// All kinds.
    pub const ALL: [Self; 10] = [
        Self::Service,
        Self::Host,
        Self::Config,
        Self::Job,
        Self::Election,
        Self::Lock,
        Self::Shards,
        Self::Queue,
        Self::Link,
        Self::Store,
    ];

    /// Returns whether the subjects of this kind belong to a namespace of the registry.
    pub fn has_namespace(self) -> bool {
        matches!(self, Self::Service | Self::Host)
    }

    /// Returns the name of the kind in texts, JSON and labels.
    pub fn name(self) -> &'static str {
        match self {
            Self::Service => "service",
            Self::Host => "host",
            Self::Config => "config",
            Self::Job => "job",
            Self::Election => "election",
            Self::Lock => "lock",
            Self::Shards => "shards",
            Self::Queue => "queue",
            Self::Link => "link",
            Self::Store => "store",
        }
    }
}

/// A service, a configuration, a recipe or a member. It is displayed as `job invoices` or `service prod/payments`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Subject {
    /// Its kind.
    pub kind: SubjectKind,
    /// Namespace of a service or a host; empty for all other kinds.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    /// Its name. It comes from the store, so it may contain any character. Empty for the cluster as a whole.
    pub name: String,
}

impl Subject {
    /// Creates a subject of any kind except a service or a host.
    pub fn new(kind: SubjectKind, name: impl Into<String>) -> Self {
        Self { kind, namespace: String::new(), name: name.into() }
    }

    /// Creates the subject of a service.
    pub fn service(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self { kind: SubjectKind::Service, namespace: namespace.into(), name: name.into() }
    }

    /// Creates the subject of a host.
    pub fn host(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self { kind: SubjectKind::Host, namespace: namespace.into(), name: name.into() }
    }

    /// Returns the service or the host whose keys lie below `services/<namespace>/<name>/`.
    pub fn in_registry(namespace: &str, name: &str) -> Self {
        match Self::namespace_of_hosts(namespace) {
            Some(namespace) => Self::host(namespace, name),
            None => Self::service(namespace, name),
        }
    }

    /// Returns the namespace whose hosts are stored in the namespace `stored`; `None` if that one has services.
    pub fn namespace_of_hosts(stored: &str) -> Option<&str> {
        stored.strip_suffix(HOSTS_SUFFIX).filter(|namespace| !namespace.is_empty())
    }

    /// Returns the name as people type it: that of a service begins with its namespace, unless that is the default.
    pub fn full_name(&self) -> String {
        match self.namespace.as_str() {
            "" | DEFAULT_NAMESPACE => self.name.clone(),
            namespace => format!("{namespace}/{}", self.name),
        }
    }

    /// Returns the prefix of the subject's keys, with its final slash; `None` for the store, which has no keys.
    pub fn prefix(&self) -> Option<String> {
        let Self { kind, namespace, name } = self;
        match kind {
            SubjectKind::Store => None,
            SubjectKind::Service => Some(format!("services/{namespace}/{name}/")),
            SubjectKind::Host => Some(format!("services/{namespace}{HOSTS_SUFFIX}/{name}/")),
            SubjectKind::Config => Some(format!("config/{name}/")),
            SubjectKind::Link => Some(format!("{LINKS_PREFIX}{name}/")),
            _ => Some(format!("{name}/")),
        }
    }

    /// Returns the selector that names this subject, and no other.
    pub fn selector(&self) -> String {
        let Self { kind, namespace, name } = self;
        let separator = if kind.has_namespace() { "/" } else { "" };
        format!("{}:{namespace}{separator}{name}", kind.name())
    }

    /// Returns whether `selector` names this subject. It is `NAME`, `NAMESPACE/NAME`, or either after `KIND:`. `KIND:`
    /// alone selects all subjects of that kind.
    pub fn is_selected_by(&self, selector: &str) -> bool {
        let is_named = |name: &str| {
            let in_namespace = name.split_once('/') == Some((&self.namespace, &self.name));
            name == self.name || (self.kind.has_namespace() && in_namespace)
        };
        let after_kind = selector.strip_prefix(self.kind.name()).and_then(|rest| rest.strip_prefix(':'));
        is_named(selector) || after_kind.is_some_and(|name| name.is_empty() || is_named(name))
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.name.is_empty() {
            return formatter.write_str(self.kind.name());
        }
        write!(formatter, "{} {}", self.kind.name(), self.full_name())
    }
}

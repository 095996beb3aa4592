//! Options of a client.

use std::time::Duration;

use super::endpoint::ConfiguredEndpoint;
use super::names::Resolver;
use super::password::Password;
use super::sockets::SocketSource;
use super::tls::Tls;
use crate::identity::InstanceId;

const CONNECT_TIMEOUT_DEFAULT: Duration = Duration::from_secs(2);
const REQUEST_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
/// Default of `FOLKMOOT_KEEP_EXPIRED_SECONDS`, and its limit.
pub const KEEP_EXPIRED_MAX: Duration = Duration::from_secs(300);
/// Default of `FOLKMOOT_MAX_VIEW_BYTES`.
const VIEW_BYTES_DEFAULT: usize = 64 << 20;

/// Selects the leases that a client binds to their connection.
///
/// A bound lease ends about a second after its process dies (S-13). With etcd, behind a proxy or NAT, and after the
/// failure of a machine, the TTL applies (S-14).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
pub enum BindLeases {
    /// Every lease lasts for its TTL.
    None,
    /// The leases of registrations. Those of a lifecycle's elections and jobs end early only if another process on the
    /// machine sees their process die (S-19).
    #[default]
    Registrations,
    /// Also those of sessions, locks, elections and claims. If a transparent proxy closes only the member's side of the
    /// connection, the next holder starts while this one still works. Fenced writes stay safe (S-15).
    All,
}

/// The options that are needed to start a client, and to start it again in a forked child.
#[derive(Clone)]
pub(crate) struct Options {
    /// The configured endpoints; never empty.
    pub endpoints: Vec<ConfiguredEndpoint>,
    pub resolver: Resolver,
    /// Name and password.
    pub credentials: Option<(String, Password)>,
    /// Proves that this client has granted a lease (S-17). A forked child inherits it.
    pub client_secret: u128,
    pub tls: Option<Tls>,
    pub connect_timeout: Duration,
    /// Timeout for ordinary requests. Does not apply to calls that are meant to block, such as waiting for a lock.
    pub request_timeout: Duration,
    /// Interval at which the member list is requested.
    pub auto_sync: Option<Duration>,
    /// Zone whose members are preferred.
    pub zone: Option<String>,
    /// Leases that are bound to their connection; `None` means the default.
    pub bind_leases: Option<BindLeases>,
    /// Most bytes that one view or list holds.
    pub view_bytes_max: usize,
    /// How long the expired instances of an empty service stay in use.
    pub keep_expired: Duration,
    /// Whether the client registers nothing, and takes no part in releases.
    pub is_passive: bool,
    /// A caller-supplied runtime to use instead of this crate's own.
    pub runtime: Option<tokio::runtime::Handle>,
    /// Replaces the connections to the one endpoint.
    pub sockets: Option<SocketSource>,
    /// Author of releases, in place of the user of this process.
    pub author: Option<String>,
    /// A forked child inherits it.
    pub instance_id: InstanceId,
}

/// The caller must add the endpoints, the client secret and the instance id.
impl Default for Options {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            resolver: Resolver::default(),
            credentials: None,
            client_secret: 0,
            tls: None,
            connect_timeout: CONNECT_TIMEOUT_DEFAULT,
            request_timeout: REQUEST_TIMEOUT_DEFAULT,
            auto_sync: None,
            zone: None,
            bind_leases: None,
            runtime: None,
            view_bytes_max: VIEW_BYTES_DEFAULT,
            keep_expired: KEEP_EXPIRED_MAX,
            is_passive: false,
            sockets: None,
            author: None,
            instance_id: InstanceId::default(),
        }
    }
}

/// Omits the credentials. Even the name may be `NAME:PASSWORD`.
impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options")
            .field("endpoints", &self.endpoints)
            .field("connect_timeout", &self.connect_timeout)
            .field("request_timeout", &self.request_timeout)
            .finish_non_exhaustive()
    }
}

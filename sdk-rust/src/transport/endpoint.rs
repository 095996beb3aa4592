//! Endpoints, and connections to members that are opened when first needed.
//!
//! Host names are resolved again for each connection, because their addresses may change.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::Uri;
use http::uri::Authority;
use hyper_util::client::legacy::connect::HttpConnector;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::transport::{Channel, Endpoint};
use tower_service::Service as _;

#[cfg(feature = "tls")]
use super::certificates::Certificates;
#[cfg(feature = "tls")]
use super::connector::{Attempts, Connector};
use super::sockets::{SocketSource, Sockets, UnixEndpoint};
use super::tls::Tls;
use super::unary_channel::{BoxError, Socket, UnaryChannel};
use crate::error::{Error, ErrorKind, Result};

/// Interval between HTTP/2 pings while any call is open, including a watch or keepalive stream. Idle connections are
/// not pinged, because servers may disconnect a client that pings while idle or more than once every 5 s.
pub(super) const PING_INTERVAL: Duration = Duration::from_secs(10);
pub(super) const PING_TIMEOUT: Duration = Duration::from_secs(5);
/// A ping timeout closes a connection without GOAWAY, which would end its bound leases. This one exceeds every TTL, so
/// the keepalive stream gives up first (S-2b).
const BOUND_PING_TIMEOUT: Duration = Duration::from_secs(2 * 24 * 60 * 60);
/// Interval between TCP keepalives, which detect dead peers and dropped connections. Unlike HTTP/2 pings, they are not
/// restricted by servers.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// HTTP/2 flow control window. With the default size, a large response would stall every 64 KiB.
pub(super) const WINDOW_BYTES: u32 = 1 << 20;
/// The window that all streams of a connection share.
pub(super) const CONNECTION_WINDOW_BYTES: u32 = 4 * WINDOW_BYTES;

pub(super) const USER_AGENT: &str = concat!("folkmoot-client/", env!("CARGO_PKG_VERSION"));

const ENCRYPTED: &str = "https://";

/// Default port for an endpoint given as a bare host. A URL without a port uses its scheme's default port instead.
const PORT: u16 = 2379;

/// An endpoint as given to the builder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ConfiguredEndpoint {
    /// URL of one member.
    Member(String),
    /// `dns:///host:port`: each address of the host is a member.
    Host { url: String, host: String, port: u16 },
    /// `dns+srv://domain`: each target of the SRV records is a member.
    Service(Service),
}

/// A service that is described by SRV records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Service {
    /// The endpoint as given, for errors and logs.
    pub name: String,
    pub scheme: &'static str,
    /// Name of the SRV records.
    pub records: String,
    pub domain: String,
}

impl ConfiguredEndpoint {
    /// Parses an endpoint in any of its formats. `tls` selects the scheme if the endpoint has none.
    pub fn parse(endpoint: &str, tls: bool) -> Result<Self> {
        let endpoint = endpoint.trim();
        match endpoint.split_once("://") {
            Some(("dns", _)) => {
                let url = normalize(endpoint, tls)?;
                let uri = parse(&url)?;
                match (uri.host(), uri.port_u16()) {
                    (Some(host), Some(port)) if uri.path() == "/" => {
                        // An IPv6 address has brackets in a URL, but the resolver expects it without them.
                        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
                        Ok(Self::Host { url, host, port })
                    }
                    _ => refuse(
                        endpoint,
                        "invalid endpoint, expected host and port as in dns:///store.example.org:2379",
                    ),
                }
            }
            Some(("dns+srv", name)) => {
                Service::parse(endpoint, name.trim_matches('/'), tls).map(Self::Service)
            }
            _ => normalize(endpoint, tls).map(Self::Member),
        }
    }

    /// Returns the endpoint for errors and logs.
    pub fn name(&self) -> String {
        match self {
            Self::Member(url) => url.clone(),
            Self::Host { url, .. } => format!("dns:///{}", without_scheme(url)),
            Self::Service(service) => service.name.clone(),
        }
    }

    /// Returns whether this is a DNS name that stands for several members.
    pub fn is_name(&self) -> bool {
        !matches!(self, Self::Member(_))
    }

    pub fn is_encrypted(&self) -> bool {
        match self {
            Self::Member(url) | Self::Host { url, .. } => is_encrypted(url),
            Self::Service(service) => is_encrypted(&format!("{}://", service.scheme)),
        }
    }

    /// Returns the target to use until the DNS lookup completes. A `dns:///` endpoint uses its host name. A
    /// `dns+srv://` endpoint uses the SRV record name, which has no address, so connections fail until the lookup
    /// succeeds.
    pub fn placeholder(&self) -> Target {
        match self {
            Self::Member(url) | Self::Host { url, .. } => Target::at(url),
            Self::Service(Service { name, scheme, records, domain }) => Target {
                name: name.clone(),
                url: format!("{scheme}://{records}:0"),
                origin: format!("{scheme}://{domain}"),
            },
        }
    }
}

impl Service {
    /// Parses `name`, the part of `endpoint` after `dns+srv://`: a domain, or the full name of SRV records.
    fn parse(endpoint: &str, name: &str, tls: bool) -> Result<Self> {
        if !HAS_SRV {
            return refuse(
                endpoint,
                "this build does not support SRV records, enable the feature `srv` of folkmoot-client",
            );
        }
        if tls && !HAS_TLS {
            return refuse(endpoint, NO_TLS);
        }
        if !name.parse::<Authority>().is_ok_and(|authority| authority.host() == name) {
            let why = "invalid endpoint, expected only a domain as in dns+srv://example.org";
            return refuse(endpoint, why);
        }

        let records;
        let domain;
        if name.starts_with('_') {
            let Some(after_protocol) = domain_of_records(name) else {
                let why =
                    "invalid endpoint, expected a full service name as in dns+srv:///_name._tcp.example.org";
                return refuse(endpoint, why);
            };
            records = name.to_owned();
            domain = after_protocol;
        } else {
            let service = if tls { "_etcd-client-ssl" } else { "_etcd-client" };
            records = format!("{service}._tcp.{name}");
            domain = name;
        }

        let domain = domain.trim_end_matches('.').to_owned();
        let scheme = if tls { "https" } else { "http" };
        Ok(Self { name: endpoint.to_owned(), scheme, records, domain })
    }
}

/// Returns the domain in a name of the form `_service._protocol.domain`.
fn domain_of_records(name: &str) -> Option<&str> {
    let (_service, rest) = name.split_once('.')?;
    let (protocol, domain) = rest.split_once('.')?;
    protocol.starts_with('_').then_some(domain)
}

/// Returns the part of a URL after `://`, or all of it if it has no scheme.
fn without_scheme(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, rest)| rest)
}

/// Address and name of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Target {
    /// For errors and logs.
    pub name: String,
    /// URL to connect to.
    pub url: String,
    /// URL as the caller gave it. Its host is used in requests and to verify the certificate, because names returned by
    /// DNS are not authenticated.
    pub origin: String,
}

impl Target {
    /// Creates the target of a member that was given by its URL.
    pub fn at(url: &str) -> Self {
        let origin = UnixEndpoint::parse(url).map_or_else(|| url.to_owned(), |unix| unix.origin());
        Self { name: url.to_owned(), url: url.to_owned(), origin }
    }

    pub fn is_tcp(&self) -> bool {
        UnixEndpoint::parse(&self.url).is_none()
    }

    fn unix_sockets(&self) -> Option<Sockets> {
        UnixEndpoint::parse(&self.url).map(|unix| Sockets::Unix(unix.path.to_owned()))
    }

    /// Creates the target of a member that was found by DNS.
    pub fn found(url: String, origin: String) -> Self {
        Self { name: url.clone(), url, origin }
    }
}

/// The connections to one member.
#[derive(Debug)]
pub(crate) struct Link {
    /// For errors and logs.
    pub name: Arc<str>,
    pub target: Target,
    /// The tonic channel, used for all calls except those on `kv_channel`.
    pub channel: Channel,
    /// A lighter channel for `Range`, `Put`, `DeleteRange` and `Txn` calls.
    pub kv_channel: UnaryChannel,
    /// TLS connection attempts for each of the two channels; `None` without TLS.
    #[cfg(feature = "tls")]
    attempts: Option<[Arc<Attempts>; 2]>,
}

/// Selects which of a member's two channels a call uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChannelKind {
    /// [`Link::channel`].
    General,
    /// [`Link::kv_channel`].
    Kv,
}

impl Link {
    /// Returns the connection attempt number to pass to [`Link::refusal_since`]. Call this before sending the request.
    #[cfg_attr(not(feature = "tls"), allow(unused_variables))]
    pub fn mark(&self, kind: ChannelKind) -> u64 {
        #[cfg(feature = "tls")]
        return self.attempts(kind).map_or(0, Attempts::mark);
        #[cfg(not(feature = "tls"))]
        0
    }

    #[cfg(feature = "tls")]
    fn attempts(&self, kind: ChannelKind) -> Option<&Attempts> {
        self.attempts.as_ref().map(|attempts| &*attempts[kind as usize])
    }

    /// Returns an error if the member has rejected the client certificate on every connection since `mark`. In that
    /// case, the member never received the call.
    #[cfg_attr(not(feature = "tls"), allow(unused_variables))]
    pub fn refusal_since(&self, kind: ChannelKind, mark: u64) -> Option<Error> {
        #[cfg(feature = "tls")]
        if let Some(alert) = self.attempts(kind).and_then(|attempts| attempts.refusal_since(mark)) {
            let text = format!("client certificate missing or rejected by the member alert={alert:?}");
            return Some(Error::new(ErrorKind::AuthFailed, text).at(&self.name));
        }
        None
    }
}

/// Whether this build supports TLS.
const HAS_TLS: bool = cfg!(feature = "tls");
const NO_TLS: &str = "this build has no TLS, enable the feature `tls` of folkmoot-client";
/// Whether this build supports SRV records.
const HAS_SRV: bool = cfg!(feature = "srv");

/// Rejects `user:password`, with or without a host, and `?password=` before any message can repeat them.
pub(crate) fn check_no_credentials(endpoint: &str) -> Result<()> {
    let endpoint = endpoint.trim();
    if UnixEndpoint::parse(endpoint).is_some() {
        return Ok(());
    }
    if endpoint.contains(['@', '?']) {
        return Err(Error::invalid(
            "endpoint contains credentials or a query, pass user and password as options instead",
        ));
    }

    let address = without_scheme(endpoint).trim_start_matches('/');
    let after_ipv6 = match address.split_once(']') {
        Some((_, rest)) if address.starts_with('[') => rest,
        _ => address,
    };
    let Some((_, after_host)) = after_ipv6.split_once(':') else { return Ok(()) };
    let port = after_host.split('/').next().unwrap_or_default();
    // A text after the colon that is not a port may be a password, so the error does not repeat it.
    if !port.is_empty() && port.parse::<u16>().is_err() {
        return Err(Error::invalid("invalid endpoint, expected host:port with a port up to 65535"));
    }
    Ok(())
}

fn refuse<T>(endpoint: &str, why: &str) -> Result<T> {
    Err(Error::invalid(format!("{why} endpoint={endpoint:?}")))
}

/// Parses a URL that was validated before.
pub(super) fn parse(url: &str) -> Result<Uri> {
    url.parse::<Uri>().map_err(|error| {
        Error::invalid(format!("invalid endpoint: {error} endpoint={url:?}")).caused_by(error)
    })
}

/// Converts `host:port`, `http://…`, `https://…`, `unix://…` or `dns:///…` to the URL of one member.
pub(crate) fn normalize(endpoint: &str, tls: bool) -> Result<String> {
    check_no_credentials(endpoint)?;
    let endpoint = endpoint.trim();
    if let Some(UnixEndpoint { path, is_encrypted }) = UnixEndpoint::parse(endpoint) {
        if path.is_empty() {
            return refuse(endpoint, "invalid endpoint, expected a path as in unix:///run/a.sock");
        }
        return match tls || is_encrypted {
            true if !HAS_TLS => refuse(endpoint, NO_TLS),
            true => Ok(format!("unixs://{path}")),
            false => Ok(format!("unix://{path}")),
        };
    }

    let scheme = if tls { "https" } else { "http" };
    let url = match endpoint.split_once("://") {
        Some(("http", rest)) if tls => {
            return refuse(
                endpoint,
                &format!("TLS is configured, but the endpoint does not use it, write https://{rest}"),
            );
        }
        Some(("http" | "https", _)) => endpoint.to_owned(),
        Some(("dns", rest)) => format!("{scheme}://{}", rest.trim_start_matches('/')),
        Some(("dns+srv", _)) => {
            return refuse(endpoint, "endpoint stands for several members, expected host and port of one");
        }
        Some(_) => {
            return refuse(
                endpoint,
                "unknown scheme, expected http://, https://, unix://, dns:/// or dns+srv://",
            );
        }
        None => match endpoint.trim_end_matches('/').parse::<Authority>() {
            Ok(host) if host.port().is_none() && !host.as_str().ends_with(':') => {
                format!("{scheme}://{host}:{PORT}")
            }
            _ => format!("{scheme}://{endpoint}"),
        },
    };

    if is_encrypted(&url) && !HAS_TLS {
        return refuse(endpoint, NO_TLS);
    }
    match url.parse::<Uri>() {
        Ok(uri) if uri.host().is_some_and(|host| !host.is_empty()) => {
            Ok(url.trim_end_matches('/').to_owned())
        }
        _ => refuse(endpoint, "invalid endpoint, expected host:port"),
    }
}

/// Creates connections to members.
#[derive(Debug)]
pub(crate) struct Dialer {
    /// Replaces all plain connections.
    pub sockets: Option<SocketSource>,
    connect_timeout: Duration,
    /// For all TLS connections; `None` if there are none.
    #[cfg(feature = "tls")]
    certificates: Option<Arc<Certificates>>,
}

impl Dialer {
    /// Creates the dialer, and reads the TLS files if `encrypted` is set.
    ///
    /// # Errors
    /// If a TLS file is missing or invalid.
    #[cfg(feature = "tls")]
    pub fn new(encrypted: bool, tls: Option<&Tls>, connect_timeout: Duration) -> Result<Self> {
        let certificates = match encrypted {
            true => Some(Arc::new(Certificates::load(tls.cloned().unwrap_or_default())?)),
            false => None,
        };
        Ok(Self { sockets: None, connect_timeout, certificates })
    }

    #[cfg(not(feature = "tls"))]
    pub fn new(_encrypted: bool, _tls: Option<&Tls>, connect_timeout: Duration) -> Result<Self> {
        Ok(Self { sockets: None, connect_timeout })
    }

    /// Returns the HTTP/2 settings for a connection to `url`, whose requests name `origin`.
    fn endpoint(&self, url: &str, origin: &str) -> Result<Endpoint> {
        let origin = parse(origin)?;
        let endpoint = Endpoint::from_shared(url.to_owned())
            .and_then(|endpoint| endpoint.user_agent(USER_AGENT))
            .map_err(|error| {
                let cause = super::status::innermost(&error);
                Error::invalid(format!("invalid endpoint: {cause} endpoint={url:?}")).caused_by(error)
            })?;

        Ok(endpoint
            .origin(origin)
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(false)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES))
    }

    /// Returns the source of a member's sockets: a Unix socket, or TCP.
    fn sockets_to(&self, target: &Target) -> Result<Sockets> {
        match target.unix_sockets() {
            Some(sockets) => Ok(sockets),
            None => Ok(Sockets::Tcp(self.tcp(), parse(&target.url)?)),
        }
    }

    /// Returns the endpoint and connector of a TLS connection, or `None` if the URL does not use TLS.
    ///
    /// The connector enforces `connect_timeout` itself, because tonic's timeout error does not reveal whether the
    /// request was sent.
    #[cfg(feature = "tls")]
    fn encrypted(&self, target: &Target, sockets: Option<Sockets>) -> Result<Option<(Endpoint, Connector)>> {
        let Some(rest) = target.origin.strip_prefix(ENCRYPTED) else { return Ok(None) };
        let certificates = self.certificates.as_ref().ok_or_else(|| {
            let url = &target.url;
            let text =
                format!("member requires TLS, but no endpoint of this client uses it endpoint={url:?}");
            Error::invalid(text)
        })?;

        let sockets = sockets.map_or_else(|| self.sockets_to(target), Ok)?;
        let connector = Connector::new(target, certificates.clone(), sockets, self.connect_timeout)?;
        // With `https`, tonic would try to encrypt the connection itself.
        Ok(Some((self.endpoint(&format!("http://{rest}"), &target.origin)?, connector)))
    }

    /// Returns the TCP connector, which TLS connections also build on.
    fn tcp(&self) -> HttpConnector {
        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_keepalive(Some(KEEPALIVE));
        tcp.set_keepalive_interval(Some(KEEPALIVE));
        // The timeout is split among the host's addresses, so that an unreachable one cannot use all of it.
        tcp.set_connect_timeout(Some(self.connect_timeout));
        tcp
    }

    /// Creates the connections to a member, which are opened when first needed. Must be called within the runtime that
    /// will drive them.
    pub fn link(&self, target: &Target) -> Result<Link> {
        let name = target.name.as_str().into();
        let origin = parse(&target.origin)?;
        #[cfg(feature = "tls")]
        if let Some((endpoint, connector)) = self.encrypted(target, None)? {
            // A second connector, so that the attempts of the two connections are recorded separately.
            let (_, kv_connector) = self.encrypted(target, None)?.expect("is encrypted as before");
            let attempts = Some([connector.attempts().clone(), kv_connector.attempts().clone()]);
            let kv_channel = UnaryChannel::new(&origin, kv_connector, origin.clone(), self.connect_timeout);
            let channel = endpoint.connect_with_connector_lazy(connector);
            return Ok(Link { name, target: target.clone(), channel, kv_channel, attempts });
        }

        let sockets = match &self.sockets {
            Some(source) => Sockets::Supplied(source.clone()),
            None => self.sockets_to(target)?,
        };
        let endpoint = self.endpoint(&target.origin, &target.origin)?;
        let channel = endpoint.connect_with_connector_lazy(sockets.clone());
        let kv_channel = UnaryChannel::new(&origin, sockets, origin.clone(), self.connect_timeout);
        Ok(Link {
            name,
            target: target.clone(),
            channel,
            kv_channel,
            #[cfg(feature = "tls")]
            attempts: None,
        })
    }

    /// Opens a TCP connection for one stream of bound leases, and returns it with its local address. The channel never
    /// reconnects, because that would change the address. Dropping it sends GOAWAY.
    pub async fn connect_bound(&self, target: &Target) -> Result<(Channel, SocketAddr), BoxError> {
        let mut tcp = self.tcp();
        std::future::poll_fn(|cx| tcp.poll_ready(cx)).await?;
        let socket = tcp.call(parse(&target.url)?).await?.into_inner();
        let address = socket.local_addr()?;

        // The source hands this socket out once, so that an attempt to reconnect fails.
        let socket = Mutex::new(Some(Box::new(socket) as Box<dyn Socket>));
        let take = move || socket.lock().take().ok_or_else(|| std::io::Error::other("connection was closed"));
        let sockets = Sockets::Supplied(SocketSource(Arc::new(take)));

        #[cfg(feature = "tls")]
        if let Some((endpoint, connector)) = self.encrypted(target, Some(sockets.clone()))? {
            let endpoint = endpoint.keep_alive_timeout(BOUND_PING_TIMEOUT);
            return Ok((endpoint.connect_with_connector_lazy(connector), address));
        }
        let endpoint = self.endpoint(&target.url, &target.origin)?.keep_alive_timeout(BOUND_PING_TIMEOUT);
        Ok((endpoint.connect_with_connector_lazy(sockets), address))
    }

    /// Opens a channel to a member now, by TLS, Unix socket or plain TCP.
    async fn connect(&self, target: &Target) -> Result<Channel> {
        let unreachable = |error: tonic::transport::Error| {
            let cause = super::status::innermost(&error).to_string();
            Error::new(ErrorKind::Unavailable, cause).at(&target.name).caused_by(error)
        };

        #[cfg(feature = "tls")]
        if let Some((endpoint, connector)) = self.encrypted(target, None)? {
            return endpoint.connect_with_connector(connector).await.map_err(unreachable);
        }
        let endpoint = self.endpoint(&target.origin, &target.origin)?;
        endpoint.connect_with_connector(self.sockets_to(target)?).await.map_err(unreachable)
    }
}

/// Connects to one member immediately, with the same settings that a client uses. Used by the CLI, which contacts
/// members one by one. Not part of the stable API.
pub async fn dial(endpoint: &str, tls: Option<&Tls>, connect_timeout: Duration) -> Result<Channel> {
    let url = normalize(endpoint, tls.is_some())?;
    Dialer::new(is_encrypted(&url), tls, connect_timeout)?.connect(&Target::at(&url)).await
}

/// Like [`dial`], but only over TCP, and without starting HTTP/2. Not part of the stable API.
pub async fn dial_socket(
    endpoint: &str,
    tls: Option<&Tls>,
    connect_timeout: Duration,
) -> Result<impl AsyncRead + AsyncWrite + Unpin + use<>, BoxError> {
    let url = normalize(endpoint, tls.is_some())?;
    let dialer = Dialer::new(is_encrypted(&url), tls, connect_timeout)?;
    let uri = parse(&url)?;

    #[cfg(feature = "tls")]
    if let Some((_, mut connector)) = dialer.encrypted(&Target::at(&url), None)? {
        std::future::poll_fn(|cx| connector.poll_ready(cx)).await?;
        return Ok(Box::new(connector.call(uri).await?.into_inner()) as Box<dyn Socket>);
    }
    let mut tcp = dialer.tcp();
    std::future::poll_fn(|cx| tcp.poll_ready(cx)).await?;
    Ok(Box::new(tcp.call(uri).await?.into_inner()) as Box<dyn Socket>)
}

fn is_encrypted(url: &str) -> bool {
    url.starts_with(ENCRYPTED) || url.starts_with("unixs://")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn c_1_endpoints_come_in_several_forms() {
        assert_eq!(normalize("n1:2379", false).unwrap(), "http://n1:2379");
        assert_eq!(normalize(" http://n1:2379/", false).unwrap(), "http://n1:2379");
        for (host, url) in [
            ("localhost", "http://localhost:2379"),
            ("10.0.0.7/", "http://10.0.0.7:2379"),
            ("[::1]", "http://[::1]:2379"),
            ("n1:80", "http://n1:80"),
            ("http://n1", "http://n1"),
        ] {
            assert_eq!(normalize(host, false).unwrap(), url);
        }
        let encrypted = [
            ("n1:2379", true, "https://n1:2379"),
            ("dns:///store:2379", true, "https://store:2379"),
            ("https://[::1]:2379", false, "https://[::1]:2379"),
        ];
        for (endpoint, tls, url) in encrypted {
            match normalize(endpoint, tls) {
                Ok(normal) => assert!(HAS_TLS && normal == url, "{normal}"),
                Err(error) => assert!(!HAS_TLS && error.to_string().contains("has no TLS"), "{error}"),
            }
        }
    }

    #[test]
    fn the_error_for_an_invalid_endpoint_names_it() {
        for (endpoint, tls) in [("", false), ("ftp://n1", false), ("http://n1:2379", true), ("a b", false)] {
            let error = normalize(endpoint, tls).expect_err("the endpoint is invalid");
            assert_eq!(error.code(), "INVALID_ARGUMENT");
            assert!(error.to_string().contains(&format!("endpoint={endpoint:?}")), "{error}");
        }
    }

    #[test]
    fn c_1_a_dns_endpoint_parses_to_host_and_port() {
        let given = |host: &str, url: &str| ConfiguredEndpoint::Host {
            url: url.into(),
            host: host.into(),
            port: 2379,
        };
        let parse = |endpoint| ConfiguredEndpoint::parse(endpoint, false).unwrap();
        assert_eq!(parse("dns:///store:2379"), given("store", "http://store:2379"));
        assert_eq!(parse(" dns://store:2379/"), given("store", "http://store:2379"));
        assert_eq!(parse("dns:///[::1]:2379"), given("::1", "http://[::1]:2379"));
        assert_eq!(parse("store:2379"), ConfiguredEndpoint::Member("http://store:2379".into()));
    }

    #[cfg(feature = "srv")]
    #[test]
    fn c_1_an_srv_endpoint_uses_the_etcd_service_name_unless_one_is_given() {
        let etcd = "_etcd-client._tcp.example.org";
        let ssl = "_etcd-client-ssl._tcp.example.org";
        let services = [
            ("dns+srv://example.org", false, etcd, "example.org"),
            ("dns+srv:///example.org./", false, "_etcd-client._tcp.example.org.", "example.org"),
            ("dns+srv://example.org", true, ssl, "example.org"),
            ("dns+srv:///_client._tcp.store.svc", true, "_client._tcp.store.svc", "store.svc"),
            ("dns+srv://_client._tcp.store.svc", false, "_client._tcp.store.svc", "store.svc"),
        ];
        for (endpoint, tls, records, domain) in services {
            match ConfiguredEndpoint::parse(endpoint, tls) {
                Ok(ConfiguredEndpoint::Service(service)) => {
                    assert_eq!((&*service.records, &*service.domain), (records, domain));
                    assert_eq!((&*service.name, service.scheme == "https"), (endpoint, tls));
                }
                Ok(other) => panic!("not a service: {other:?}"),
                Err(error) => assert!(tls && !HAS_TLS && error.to_string().contains("has no TLS"), "{error}"),
            }
        }
    }

    #[test]
    fn a_malformed_dns_endpoint_is_rejected_with_the_expected_form() {
        let host = "dns:///store.example.org:2379";
        let domain = "dns+srv://example.org";
        let service = "dns+srv:///_name._tcp.example.org";
        let wrong = [
            ("dns:///", "host:port"),
            ("dns:///store", host),
            ("dns:///store:", host),
            ("dns:///store:2379/path", host),
            ("dns+srv://", domain),
            ("dns+srv://example.org:2379", domain),
            ("dns+srv://example.org/path", domain),
            ("dns+srv://a b", domain),
            ("dns+srv:///_name", service),
            ("dns+srv:///_name.example.org", service),
            ("dns+srv:///_name._tcp", service),
        ];
        // An invalid port may be a password.
        let error = ConfiguredEndpoint::parse("dns:///store:65536", false).unwrap_err().to_string();
        assert!(error.contains("host:port") && !error.contains("65536"), "{error}");
        for (endpoint, advice) in wrong {
            let error = ConfiguredEndpoint::parse(endpoint, false).expect_err(endpoint).to_string();
            assert!(error.contains(&format!("endpoint={endpoint:?}")), "{error}");
            let is_unknown = endpoint.starts_with("dns+srv") && !HAS_SRV;
            assert!(error.contains(if is_unknown { "the feature `srv`" } else { advice }), "{error}");
        }
        let error = normalize("dns+srv://example.org", false).expect_err("not a single member").to_string();
        assert!(error.contains("host and port"), "{error}");
    }
}

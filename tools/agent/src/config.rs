//! The settings of an agent, which are also its flags.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use folkmoot_client::Session;
use folkmoot_tls::{Acceptor, TlsOptions, TlsProtocol};
use ipnet::IpNet;

use crate::catalog::{Rule, is_label, is_service_name, parse_namespace};
use crate::definition::node::{Meta, check_meta};
use crate::error::{Error, Result};
use crate::limits::Budget;

const MEMORY_BYTES_MIN: u64 = 64 << 20;
const DOMAIN_BYTES_MAX: usize = 100;
/// The limit of a name in DNS.
const NODE_BYTES_MAX: usize = 253;
/// Consul's default for `kv_max_value_size` and `txn_max_req_len`.
pub const KV_VALUE_BYTES_DEFAULT: usize = 512 << 10;
/// The agent's memory must be this many times the largest value or header. One folder of the copy of the keys gets
/// this fraction.
const MEMORY_PER_REQUEST_BYTE: u64 = 128;
const HEADER_BYTES_MIN: usize = 16 << 10;

/// The settings of an agent.
#[derive(Args, Clone, Debug)]
pub struct Config {
    /// Directory for the cache of the registry and for the registrations
    #[arg(long, value_name = "DIR", default_value = "agent.folkmoot")]
    pub data_dir: PathBuf,
    /// Namespace to export; may be repeated. The first is the default, and receives the registrations
    ///
    /// go-zero:, kratos-grpc: and kratos-http: export the instances of those frameworks, read-only. A key prefix may
    /// follow the colon, and the name to export may come first, as in shop=kratos-grpc:/shop.
    #[arg(long = "namespace", value_name = "NAMESPACE", default_value = "default")]
    pub namespaces: Vec<String>,
    /// Memory to divide among listeners, views and registrations; at least 64MiB
    #[arg(long, value_name = "BYTES", default_value_t = 512 << 20,
        value_parser = clap::value_parser!(u64).range(MEMORY_BYTES_MIN..))]
    max_memory_bytes: u64,

    /// Follow only the services that clients request; recommended for an agent on each host
    ///
    /// Requests for all services, and Envoy's wildcard for clusters, then get an error.
    #[arg(long, help_heading = "On demand")]
    pub(crate) on_demand: bool,
    /// Service to keep ready without a request, as SERVICE or NAMESPACE/SERVICE; may be repeated
    #[arg(long, help_heading = "On demand", value_name = "NAME", requires = "on_demand")]
    pub(crate) follow: Vec<String>,
    /// Time until an unused service is dropped: 30s, 1m, or seconds
    #[arg(long, help_heading = "On demand", value_name = "TTL", default_value_t = 3600, requires = "on_demand",
        value_parser = clap::value_parser!(u64).range(1..))]
    idle_ttl: u64,

    /// Namespaces to use, in order, for a service that lacks healthy instances in the default one (experimental)
    ///
    /// They are exported too. `folkmoot link` fills them with the instances of other sites.
    #[arg(long, help_heading = "Failover", value_name = "NAMESPACE,...", value_delimiter = ',')]
    #[arg(conflicts_with = "on_demand")]
    pub(crate) failover: Vec<String>,
    /// Healthy instances that a namespace needs to be preferred (experimental)
    #[arg(long, help_heading = "Failover", value_name = "N", default_value_t = 1, requires = "failover",
        value_parser = clap::value_parser!(u16).range(1..))]
    failover_min_healthy: u16,
    /// How long an earlier namespace must be healthy before calls return to it: 30s, 1m, or seconds (experimental)
    #[arg(long, help_heading = "Failover", value_name = "TTL", default_value_t = 30, requires = "failover",
        value_parser = clap::value_parser!(u64).range(0..=86_400))]
    failback_delay: u64,

    /// Address for DNS over UDP and TCP, or off
    #[arg(long, help_heading = "DNS", value_name = "IP:PORT", default_value = "127.0.0.1:8600", value_parser = listen)]
    pub(crate) dns_listen: Listen,
    /// Domain of the names, such as consul
    #[arg(long, help_heading = "DNS", value_name = "DOMAIN", default_value = "folkmoot")]
    pub dns_domain: String,
    /// Network whose queries are answered, beside loopback; may be repeated
    #[arg(long, help_heading = "DNS", value_name = "CIDR", value_parser = network)]
    pub(crate) dns_allow: Vec<IpNet>,

    /// Address for Consul's API, Prometheus' targets, metrics and health, or off
    #[arg(long, help_heading = "HTTP", value_name = "IP:PORT", default_value = "127.0.0.1:8500", value_parser = listen)]
    pub(crate) http_listen: Listen,
    /// Certificate (PEM); enables TLS
    #[arg(long, help_heading = "HTTP", value_name = "FILE", requires = "http_key_file")]
    pub(crate) http_cert_file: Option<PathBuf>,
    /// Private key (PEM) of --http-cert-file
    #[arg(long, help_heading = "HTTP", value_name = "FILE", requires = "http_cert_file")]
    http_key_file: Option<PathBuf>,
    /// File with one token per line, followed by its scopes
    ///
    /// The scopes are read, read:KEY_PREFIX, write:KEY_PREFIX, session, leave, register:SERVICE_PREFIX and
    /// node:NAME_PREFIX. A register scope also reserves the instance and check ids with its prefix, and a token's
    /// write scopes protect its sessions.
    ///
    /// A change of the file applies after about two seconds, without a signal.
    #[arg(long, help_heading = "HTTP", value_name = "FILE")]
    pub(crate) http_token_file: Option<PathBuf>,
    /// Name that requests without tokens may use, beside addresses and names without a dot; may be repeated
    #[arg(long, help_heading = "HTTP", value_name = "NAME")]
    pub(crate) http_host: Vec<String>,
    /// Listen beyond loopback without TLS or without tokens
    #[arg(long, help_heading = "HTTP")]
    http_insecure: bool,
    /// Limit of a request's URL and headers; a higher one allows fewer connections (experimental)
    #[arg(long, help_heading = "HTTP", value_name = "BYTES", default_value_t = HEADER_BYTES_MIN)]
    pub(crate) http_max_header_bytes: usize,
    /// Longest wait of a blocking query: 30s, 1m, or seconds (experimental)
    #[arg(long, help_heading = "HTTP", value_name = "TTL", default_value_t = 600,
        value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) max_query_time: u64,
    /// Serve the keys below this prefix at /v1/kv/ (experimental)
    #[arg(long, help_heading = "HTTP", value_name = "PREFIX")]
    pub kv_prefix: Option<String>,
    /// Allow writes of these keys, transactions, sessions and locks (experimental)
    ///
    /// Without --http-token-file, every client of the HTTP API may then write. Reads of keys need the store, unless
    /// they have the parameter stale.
    #[arg(long, help_heading = "HTTP")]
    pub kv_writes: bool,
    /// Limit of a value, and of a transaction's body (experimental)
    ///
    /// Use the same limit on all agents. Above 1MiB, also raise the store's --max-request-bytes.
    #[arg(long, help_heading = "HTTP", value_name = "BYTES", default_value_t = KV_VALUE_BYTES_DEFAULT)]
    pub(crate) kv_max_value_bytes: usize,
    /// Shortest TTL that a session may have: 30s, 1m, or seconds (experimental)
    #[arg(long, help_heading = "HTTP", value_name = "TTL", default_value_t = 10,
        value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) min_session_ttl: u64,
    /// Whether a request may end the agent. Only an agent with its own process allows it.
    #[arg(skip)]
    pub may_leave: bool,
    /// Add each instance's weight as a tag for Traefik, which ignores weights otherwise
    #[arg(long, help_heading = "HTTP")]
    pub(crate) traefik_weight_tags: bool,

    /// Address for Envoy and gRPC clients, or off
    #[arg(long, help_heading = "xDS", value_name = "IP:PORT", default_value = "127.0.0.1:8502", value_parser = listen)]
    pub(crate) xds_listen: Listen,
    /// Certificate (PEM); enables TLS
    #[arg(long, help_heading = "xDS", value_name = "FILE", requires = "xds_key_file")]
    xds_cert_file: Option<PathBuf>,
    /// Private key (PEM) of --xds-cert-file
    #[arg(long, help_heading = "xDS", value_name = "FILE", requires = "xds_cert_file")]
    xds_key_file: Option<PathBuf>,
    /// Require client certificates from these authorities (PEM)
    #[arg(long, help_heading = "xDS", value_name = "FILE", requires = "xds_cert_file")]
    xds_trusted_ca_file: Option<PathBuf>,
    /// Listen beyond loopback without client certificates
    #[arg(long, help_heading = "xDS")]
    xds_insecure: bool,

    /// Register the services in the *.json and *.hcl files of this directory
    #[arg(long, help_heading = "Registration", value_name = "DIR")]
    pub(crate) services_dir: Option<PathBuf>,
    /// Name of this agent, unique in the namespace [default: the host name]
    #[arg(long, help_heading = "Registration", value_name = "NAME")]
    pub(crate) node: Option<String>,
    /// Meta data of this node, such as rack:r12; may be repeated (experimental)
    #[arg(long, help_heading = "Registration", value_name = "KEY:VALUE")]
    node_meta: Vec<String>,
    /// Address of instances that state none [default: the address of the default route]
    #[arg(long, help_heading = "Registration", value_name = "HOST")]
    pub advertise_address: Option<String>,
    /// Time until the instances are removed if this agent stops: 30s, 1m, or seconds
    #[arg(long, help_heading = "Registration", value_name = "TTL", default_value_t = Session::DEFAULT_TTL.as_secs(),
        value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) ttl: u64,
    /// Network that checks from the HTTP API may connect to, beside this host; may be repeated
    #[arg(long, help_heading = "Registration", value_name = "CIDR", value_parser = network)]
    pub(crate) check_allow: Vec<IpNet>,
    /// Length at which the output of a TTL check is cut (experimental)
    #[arg(long, help_heading = "Registration", value_name = "BYTES", default_value_t = 4096)]
    pub(crate) check_max_output_bytes: usize,
}

/// The address of a listener, unless it is turned off.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Listen(pub Option<SocketAddr>);

impl Listen {
    fn is_beyond_loopback(self) -> bool {
        self.0.is_some_and(|address| !address.ip().to_canonical().is_loopback())
    }
}

fn listen(text: &str) -> std::result::Result<Listen, &'static str> {
    if text == "off" {
        return Ok(Listen(None));
    }
    match text.parse() {
        Ok(address) => Ok(Listen(Some(address))),
        Err(_) => Err("expected an IP address and a port, such as 127.0.0.1:8500, or off"),
    }
}

fn is_dns_name(name: &str, bytes_max: usize) -> bool {
    name.len() <= bytes_max && name.split('.').all(is_label)
}

fn network(text: &str) -> std::result::Result<IpNet, &'static str> {
    let network = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    network.map_err(|_| "expected a network, such as 10.0.0.0/8, or an IP address")
}

impl Config {
    /// Checks the settings without reading a file.
    ///
    /// # Errors
    /// A name is invalid, or a listener beyond loopback has no protection.
    pub fn check(&self) -> Result<()> {
        self.check_failover()?;
        let exported = self.exported_namespaces();
        let (names, layouts): (Vec<_>, Vec<_>) = exported.iter().map(|text| parse_namespace(text)).unzip();
        for layout in layouts {
            layout
                .check()
                .map_err(|error| Error::invalid(format!("invalid --namespace: {}", error.message())))?;
        }

        check_meta(&self.node_meta())
            .map_err(|error| Error::invalid(format!("invalid --node-meta: {error}")))?;
        self.check_listeners()?;
        self.check_sizes()?;
        self.check_names(&names)
    }

    /// Fails unless the namespaces of `--failover` are plain names, and differ from each other and from the default.
    fn check_failover(&self) -> Result<()> {
        let mut order = Vec::from_iter(self.namespaces.first().map(|text| parse_namespace(text).0));
        for name in &self.failover {
            let is_repeated = order.iter().any(|earlier| earlier.eq_ignore_ascii_case(name));
            if is_repeated || name.is_empty() || name.contains(['/', ':', ' ']) {
                return Err(Error::invalid(format!(
                    "--failover must list other namespaces than the default one, each once, such as west,south \
                     value={name:?}"
                )));
            }
            order.push(name);
        }
        Ok(())
    }

    /// Returns the values of `--namespace`, followed by the namespaces that only `--failover` names.
    pub(crate) fn exported_namespaces(&self) -> Vec<String> {
        let is_listed = |name: &str| {
            self.namespaces.iter().any(|text| parse_namespace(text).0.eq_ignore_ascii_case(name))
        };
        self.namespaces.iter().chain(self.failover.iter().filter(|name| !is_listed(name))).cloned().collect()
    }

    pub(crate) fn failover_rule(&self) -> Rule {
        Rule {
            healthy_min: self.failover_min_healthy.into(),
            failback_delay: Duration::from_secs(self.failback_delay),
        }
    }

    /// Fails if the limits of requests don't suit the agent's memory.
    fn check_sizes(&self) -> Result<()> {
        let bytes_max = self.max_memory_bytes / MEMORY_PER_REQUEST_BYTE;
        let sizes = [
            ("--kv-max-value-bytes", self.kv_max_value_bytes, KV_VALUE_BYTES_DEFAULT),
            ("--http-max-header-bytes", self.http_max_header_bytes, HEADER_BYTES_MIN),
        ];
        for (flag, bytes, bytes_min) in sizes {
            if bytes < bytes_min || bytes as u64 > bytes_max {
                return Err(Error::invalid(format!(
                    "{flag} must be between its default and 1/{MEMORY_PER_REQUEST_BYTE} of --max-memory-bytes \
                     min_bytes={bytes_min} max_bytes={bytes_max}"
                )));
            }
        }
        Ok(())
    }

    /// Fails if a listener beyond loopback is unprotected, and no flag allows that.
    fn check_listeners(&self) -> Result<()> {
        if self.dns_listen.is_beyond_loopback() && self.dns_allow.is_empty() {
            return Err(Error::invalid(
                "--dns-listen beyond loopback requires --dns-allow, the networks of the clients",
            ));
        }

        let guards_http = self.http_cert_file.is_some() && self.http_token_file.is_some();
        if self.http_listen.is_beyond_loopback() && !guards_http && !self.http_insecure {
            return Err(Error::invalid(
                "--http-listen beyond loopback requires --http-cert-file and --http-token-file, or --http-insecure",
            ));
        }

        let guards_xds = self.xds_trusted_ca_file.is_some();
        if self.xds_listen.is_beyond_loopback() && !guards_xds && !self.xds_insecure {
            return Err(Error::invalid(
                "--xds-listen beyond loopback requires --xds-cert-file and --xds-trusted-ca-file, or --xds-insecure",
            ));
        }
        Ok(())
    }

    /// Checks the names in the settings. `names` are the exported names of the namespaces.
    fn check_names(&self, names: &[&str]) -> Result<()> {
        let is_bad_namespace = |name: &&str| {
            let count = names.iter().filter(|other| other.eq_ignore_ascii_case(name)).count();
            name.is_empty() || name.contains('/') || count > 1
        };
        if names.is_empty() || names.iter().any(is_bad_namespace) {
            return Err(Error::invalid("--namespace must not be empty, contain a slash, or repeat a name"));
        }

        for name in &self.follow {
            let (namespace, service) = name.split_once('/').unwrap_or((names[0], name));
            if !is_service_name(service) || !names.iter().any(|known| known.eq_ignore_ascii_case(namespace)) {
                return Err(Error::invalid(format!(
                    "--follow must be SERVICE, or NAMESPACE/SERVICE with a name of --namespace value={name:?}"
                )));
            }
        }

        let domain = self.dns_domain.strip_suffix('.').unwrap_or(&self.dns_domain);
        if !is_dns_name(domain, DOMAIN_BYTES_MAX) {
            return Err(Error::invalid(
                "--dns-domain must be a domain of at most 100 characters, such as consul",
            ));
        }
        if self.node.as_ref().is_some_and(|node| !is_dns_name(node, NODE_BYTES_MAX)) {
            return Err(Error::invalid("--node must have the form of a host name"));
        }
        if self.kv_writes && self.kv_prefix.is_none() {
            return Err(Error::invalid("--kv-writes requires --kv-prefix, such as consul/"));
        }
        if self.kv_prefix.as_deref() == Some("") {
            return Err(Error::invalid("--kv-prefix must not be empty, which would publish all keys"));
        }
        Ok(())
    }

    /// Returns for how long an unused service is followed; `None` without `--on-demand`.
    pub(crate) fn idle_max(&self) -> Option<Duration> {
        self.on_demand.then(|| Duration::from_secs(self.idle_ttl))
    }

    /// Returns the entries of `--node-meta`. As in Consul, a key alone has an empty value.
    pub(crate) fn node_meta(&self) -> Meta {
        let pairs = self.node_meta.iter().map(|text| text.split_once(':').unwrap_or((text, "")));
        pairs.map(|(key, value)| (key.into(), value.into())).collect()
    }

    pub(crate) fn budget(&self) -> Budget {
        let memory_bytes = usize::try_from(self.max_memory_bytes).unwrap_or(usize::MAX);
        Budget::new(memory_bytes, self.exported_namespaces().len(), self.http_max_header_bytes)
    }

    /// Returns the acceptors of HTTP and of xDS.
    pub(crate) fn acceptors(&self) -> Result<(Acceptor, Acceptor)> {
        let http = TlsOptions {
            cert_file: self.http_cert_file.clone(),
            key_file: self.http_key_file.clone(),
            ..TlsOptions::default()
        };
        let xds = TlsOptions {
            cert_file: self.xds_cert_file.clone(),
            key_file: self.xds_key_file.clone(),
            trusted_ca_file: self.xds_trusted_ca_file.clone(),
            ..TlsOptions::default()
        };
        Ok((acceptor("HTTP", &http, b"http/1.1")?, acceptor("xDS", &xds, b"h2")?))
    }
}

fn acceptor(name: &str, options: &TlsOptions, alpn: &[u8]) -> Result<Acceptor> {
    if !options.is_on() {
        return Ok(Acceptor::plain());
    }
    Acceptor::new(options, &TlsProtocol::default(), &[alpn])
        .map_err(|error| Error::invalid(format!("invalid TLS settings for {name}: {error}")))
}

//! `gateway start` and `grpc-proxy start`, with etcd's flags. Both forward connections to members.

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use folkmoot_admin::srv_discovery::{Records, Service};
use folkmoot_server::config::{Config, LogLevel, ServiceUrl};
use folkmoot_server::log;
use folkmoot_server::proxy::{Proxy, ProxyConfig, TlsOptions, TlsProtocol};
use tokio::net::TcpListener;

use crate::failure::{Failure, Result, exit_with};
use crate::service_runtime;
use crate::signals::StopRequests;
use crate::units::parse_duration;

/// Tuning flags of etcd's gRPC proxy. They are accepted but ignored, because this proxy only forwards connections.
const IGNORED: [&str; 11] = [
    "advertise-client-url",
    "dial-keepalive-time",
    "dial-keepalive-timeout",
    "enable-pprof",
    "grpc-keepalive-interval",
    "grpc-keepalive-min-time",
    "grpc-keepalive-timeout",
    "max-concurrent-streams",
    "max-recv-bytes",
    "max-send-bytes",
    "permit-without-stream",
];
/// Unsupported flags of etcd's gRPC proxy, each with a suggested alternative. They affect keys, guarantees or
/// addresses, so they are rejected instead of ignored.
const REFUSED: [(&str, &str); 7] = [
    ("namespace", "set the namespace in the clients"),
    ("resolver-prefix", "add observers, which clients find in the member list"),
    ("resolver-ttl", "add observers, which clients find in the member list"),
    ("metrics-addr", "scrape the members"),
    ("experimental-leasing-prefix", "send serializable reads to an observer"),
    ("experimental-serializable-ordering", "list a single endpoint"),
    ("experimental-enable-grpc-logging", "start the members with --log-level debug"),
];

/// Forward client connections to members
#[derive(Parser)]
#[command(args_override_self = true)]
enum ProxyCli {
    /// Forward connections unchanged
    #[command(subcommand)]
    Gateway(Start<GatewayArgs>),
    /// Forward connections, with separate TLS towards clients and members
    #[command(subcommand)]
    GrpcProxy(Start<Box<GrpcProxyArgs>>),
}

#[derive(Subcommand)]
enum Start<T: Args> {
    /// Run until SIGINT or SIGTERM
    Start(T),
}

#[derive(Args)]
struct GatewayArgs {
    #[command(flatten)]
    route: Route,
    /// In etcd, this only verifies the members of --discovery-srv. Here the clients verify them
    #[arg(long, hide = true, conflicts_with = "discovery_srv")]
    trusted_ca_file: Option<PathBuf>,
}

#[derive(Args)]
struct Route {
    /// Address to listen on
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:23790")]
    listen_addr: String,
    /// Client addresses of the members, comma-separated
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',', default_value = "127.0.0.1:2379")]
    endpoints: Vec<String>,
    /// Find the members in the SRV records of this domain, once at the start
    #[arg(long, value_name = "DOMAIN")]
    discovery_srv: Option<String>,
    /// Suffix of the service name in the SRV records
    #[arg(long, value_name = "NAME")]
    discovery_srv_name: Option<String>,
    /// Also accept SRV records of members without TLS
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    insecure_discovery: Option<bool>,
    /// Time for which an unreachable member is tried last
    #[arg(long, value_name = "DURATION", value_parser = interval, default_value = "1m")]
    retry_delay: Duration,
}

#[derive(Args)]
#[command(args = hidden_flags())]
struct GrpcProxyArgs {
    #[command(flatten)]
    route: Route,
    /// Replace the endpoints by the member list at this interval; 0 is never
    #[arg(long, value_name = "DURATION", value_parser = interval, default_value = "0")]
    endpoints_auto_sync_interval: Duration,
    /// Verify the members with this CA bundle
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Certificate for the members; must have no Common Name
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// Key of --cert
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Do not verify the members
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    insecure_skip_tls_verify: Option<bool>,
    /// Certificate for clients
    #[arg(long, value_name = "FILE", requires = "key_file")]
    cert_file: Option<PathBuf>,
    /// Key of --cert-file
    #[arg(long, value_name = "FILE", requires = "cert_file")]
    key_file: Option<PathBuf>,
    /// Require client certificates from this CA bundle
    #[arg(long, value_name = "FILE", requires = "cert_file")]
    trusted_ca_file: Option<PathBuf>,
    /// Reject the client certificates in this revocation list
    #[arg(long, value_name = "FILE", requires = "trusted_ca_file")]
    client_crl_file: Option<PathBuf>,
    /// Generate a self-signed certificate for clients
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    auto_tls: Option<bool>,
    /// Validity of the self-signed certificate, in years
    #[arg(long, value_name = "YEARS", default_value_t = 1)]
    self_signed_cert_validity: u32,
    /// Directory for the self-signed certificate
    #[arg(long, value_name = "DIR", default_value = "default.proxy")]
    data_dir: PathBuf,
    /// Oldest TLS version for clients
    #[arg(long, value_name = "VERSION", default_value = "TLS1.2")]
    tls_min_version: String,
    /// Newest TLS version for clients
    #[arg(long, value_name = "VERSION", default_value = "TLS1.3")]
    tls_max_version: String,
    /// Cipher suites for clients, comma-separated
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    listen_cipher_suites: Vec<String>,
    /// Log at the debug level
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    debug: Option<bool>,
}

/// Returns the definitions of the flags that are ignored or refused.
fn hidden_flags() -> impl Iterator<Item = clap::Arg> {
    let refused = REFUSED.map(|(flag, _advice)| flag);
    IGNORED.into_iter().chain(refused).map(|flag| clap::Arg::new(flag).long(flag).num_args(0..=1).hide(true))
}

/// Parses a duration that may be zero.
fn interval(text: &str) -> std::result::Result<Duration, &'static str> {
    parse_duration(text).ok_or("expected a duration such as 500ms, 10s or 1h30m")
}

fn failed(error: impl ToString) -> Failure {
    Failure::new(error.to_string())
}

/// Runs a proxy until the process receives a stop signal. `words` is the command line, including the program name.
pub fn run(words: Vec<OsString>) -> Result<()> {
    let cli = ProxyCli::try_parse_from(&words).unwrap_or_else(|error| exit_with(&error));
    if let Some((flag, advice)) = REFUSED.into_iter().find(|(flag, _)| has_flag(&words, flag)) {
        return Err(Failure::usage(format!("--{flag} is not supported: {advice}")));
    }

    let debug = matches!(&cli, ProxyCli::GrpcProxy(Start::Start(args)) if args.debug == Some(true));
    let log_level = if debug { LogLevel::Debug } else { LogLevel::Info };
    log::init(&Config { log_level, ..Config::default() }).map_err(failed)?;
    for flag in IGNORED.into_iter().filter(|flag| has_flag(&words, flag)) {
        tracing::warn!(setting = format!("--{flag}"), "no effect: the proxy forwards connections");
    }

    let runtime = service_runtime::builder().build()?;
    match cli {
        ProxyCli::Gateway(Start::Start(args)) => runtime.block_on(args.serve()),
        ProxyCli::GrpcProxy(Start::Start(args)) => runtime.block_on(args.serve()),
    }
}

/// Returns whether the command line contains `--flag` or `--flag=value`.
fn has_flag(words: &[OsString], flag: &str) -> bool {
    let mut flags = words.iter().filter_map(|word| word.to_str()?.strip_prefix("--"));
    flags.any(|given| given.split('=').next() == Some(flag))
}

/// The members to which the proxy itself connects with TLS.
#[derive(Clone, Copy)]
enum Encryption {
    /// None, because the connections are forwarded unchanged.
    Never,
    /// Those with `https://`.
    OnlyHttps,
    /// All but those with `http://`.
    UnlessHttp,
}

impl GatewayArgs {
    async fn serve(self) -> Result<()> {
        let members = self.route.members(Encryption::Never).await?;
        let config = ProxyConfig { members, ..ProxyConfig::default() };
        self.route.serve(config, "ready to proxy client requests").await
    }
}

impl GrpcProxyArgs {
    async fn serve(self) -> Result<()> {
        let member_tls = TlsOptions {
            cert_file: self.cert,
            key_file: self.key,
            trusted_ca_file: self.cacert,
            // With `auto_tls` and no certificate, a connector trusts every server.
            auto_tls: self.insecure_skip_tls_verify == Some(true),
            ..TlsOptions::default()
        };
        if member_tls.auto_tls && (member_tls.has_certificate() || member_tls.trusted_ca_file.is_some()) {
            return Err(Failure::usage(
                "--insecure-skip-tls-verify cannot be combined with --cert or --cacert",
            ));
        }

        let has_tls = member_tls.is_on() || member_tls.trusted_ca_file.is_some();
        let encryption = if has_tls { Encryption::UnlessHttp } else { Encryption::OnlyHttps };
        let members = self.route.members(encryption).await?;
        if !has_tls && members.iter().any(ServiceUrl::is_secure) {
            return Err(Failure::usage("endpoints with https need --cacert"));
        }

        let protocol = TlsProtocol {
            min_version: self.tls_min_version,
            max_version: self.tls_max_version,
            cipher_suites: self.listen_cipher_suites,
            self_signed_cert_validity: self.self_signed_cert_validity,
            ..TlsProtocol::default()
        };
        let client_tls = TlsOptions {
            cert_file: self.cert_file,
            key_file: self.key_file,
            trusted_ca_file: self.trusted_ca_file,
            crl_file: self.client_crl_file,
            auto_tls: self.auto_tls == Some(true),
            ..TlsOptions::default()
        };
        let hosts = [self.route.listen_url()?.host, "localhost".into()];
        let client_tls = client_tls.with_self_signed(&self.data_dir, &hosts, &protocol).map_err(failed)?;

        let config = ProxyConfig {
            members,
            sync_interval: self.endpoints_auto_sync_interval,
            client_tls,
            member_tls,
            protocol,
            ..ProxyConfig::default()
        };
        self.route.serve(config, "started gRPC proxy").await
    }
}

impl Route {
    /// Returns `--listen-addr` as a URL. An address without a host, such as `:23790`, means `0.0.0.0`.
    fn listen_url(&self) -> Result<ServiceUrl> {
        let any = if self.listen_addr.starts_with(':') { "0.0.0.0" } else { "" };
        ServiceUrl::parse(&format!("http://{any}{}", self.listen_addr)).map_err(|_| {
            Failure::usage(format!("--listen-addr must be HOST:PORT (set to {})", self.listen_addr))
        })
    }

    /// Returns the URLs of the members to forward to.
    async fn members(&self, encryption: Encryption) -> Result<Vec<ServiceUrl>> {
        folkmoot_text::check_addresses(&self.endpoints.join(",")).map_err(Failure::usage)?;
        let endpoints = match &self.discovery_srv {
            Some(domain) => self.look_up(domain).await?,
            None => self.endpoints.clone(),
        };
        endpoints.iter().map(|endpoint| self.member_url(endpoint, encryption)).collect()
    }

    /// Returns the URL at which the proxy connects to an endpoint. Rejects the proxy's own address.
    fn member_url(&self, endpoint: &str, encryption: Encryption) -> Result<ServiceUrl> {
        let after_https = endpoint.strip_prefix("https://");
        let after_http = endpoint.strip_prefix("http://");
        let address = after_https.or(after_http).unwrap_or(endpoint);
        if address == self.listen_addr {
            return Err(Failure::usage(format!("--endpoints must not contain --listen-addr: {endpoint}")));
        }

        let is_encrypted = match encryption {
            Encryption::Never => false,
            Encryption::OnlyHttps => after_https.is_some(),
            Encryption::UnlessHttp => after_http.is_none(),
        };
        let scheme = if is_encrypted { "https" } else { "http" };
        ServiceUrl::parse(&format!("{scheme}://{address}"))
            .map_err(|_| Failure::usage(format!("--endpoints must be HOST:PORT or http(s) URLs: {endpoint}")))
    }

    /// Returns the client URLs in the SRV records of `domain`; those without TLS only with `--insecure-discovery`.
    async fn look_up(&self, domain: &str) -> Result<Vec<String>> {
        let records = Records::new(domain, self.discovery_srv_name.as_deref())?;
        let mut urls = records.urls(Service::CLIENT_TLS).await;
        if self.insecure_discovery == Some(true) {
            urls.extend(records.urls(Service::CLIENT_PLAIN).await);
        }
        if urls.is_empty() {
            return Err(failed(format!(
                "no SRV records found, and members without TLS need --insecure-discovery: domain={domain}"
            )));
        }
        Ok(urls)
    }

    /// Forwards connections until a stop request. `ready` is etcd's log message, because test frameworks wait for it.
    async fn serve(&self, config: ProxyConfig, ready: &str) -> Result<()> {
        let proxy = Proxy::new(ProxyConfig { retry_delay: self.retry_delay, ..config }).map_err(failed)?;
        let url = self.listen_url()?;
        let mut stop = StopRequests::listen()?;

        let listener = match url.bind_ip().filter(IpAddr::is_unspecified) {
            Some(wildcard) => {
                folkmoot_tls::listen::listen((wildcard, url.port).into()).and_then(TcpListener::from_std)
            }
            // Unlike a member, a proxy may listen on a host name.
            None => TcpListener::bind((url.host, url.port)).await,
        };
        let listener = listener
            .map_err(|error| failed(format!("cannot listen: {error}; address={}", self.listen_addr)))?;

        tracing::info!(address = %listener.local_addr()?, "{ready}");
        tokio::select! {
            () = proxy.serve(listener) => {}
            () = stop.next() => {}
        }
        Ok(())
    }
}

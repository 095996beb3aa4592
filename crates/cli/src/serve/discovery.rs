//! Finds the members of a new cluster, in an etcd v3 store (`--discovery-endpoints`) or in DNS (`--discovery-srv`).
//!
//! In the store, `/_etcd/registry/<token>/_config/size` is the size of the cluster. Each new member puts its name and
//! peer URLs under `/_etcd/registry/<token>/members/<id>`, and waits until that many members have registered. The first
//! ones to register form the cluster. In DNS, the cluster consists of the targets of the SRV records.

use std::collections::HashSet;
use std::fmt::Display;
use std::future;
use std::net::SocketAddr;
use std::time::Duration;

use folkmoot_client::{Client, Get};
use folkmoot_server::DataDir;
use folkmoot_server::config::{Config, Discovery, ServiceUrl, Settings};
use hickory_resolver::TokioResolver;
use hickory_resolver::proto::rr::RData;

use crate::args::{credentials, tls_options};
use crate::client::ConnectOptions;
use crate::failure::{Failure, Result};
use crate::signals::StopRequests;

const REGISTRY: &str = "/_etcd/registry";
/// Interval at which a member polls the discovery store for the other members.
const INTERVAL: Duration = Duration::from_secs(1);
/// The URL scheme and SRV service name for each kind of peer record.
const SERVICES: [(&str, &str); 2] = [("https", "etcd-server-ssl"), ("http", "etcd-server")];

/// Runs discovery, and stores the result in `config` as the initial cluster. Skipped for a member that has data.
///
/// # Errors
/// Fails if the settings are invalid or discovery can never succeed. An unreachable discovery store is retried instead.
pub fn resolve(config: &mut Config) -> Result<()> {
    if !config.discovery.is_wanted() {
        return Ok(());
    }
    let settings = config.validate().map_err(failed)?;
    let discovery = std::mem::take(&mut config.discovery);
    if DataDir::has_data(&config.data_dir).map_err(failed)? {
        tracing::info!("the member has data, so its cluster is not discovered again");
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        tokio::select! {
            found = find(&settings, &discovery, config) => found,
            stopped = stop_of_first_process() => stopped,
        }
    })
}

fn failed(error: impl Display) -> Failure {
    Failure::new(error.to_string())
}

/// Exits on SIGINT or SIGTERM if this process is PID 1, as in a container. PID 1 would otherwise ignore these signals,
/// because no handler is installed yet.
async fn stop_of_first_process() -> Result<()> {
    if std::process::id() != 1 {
        return future::pending().await;
    }
    StopRequests::listen()?.next().await;
    tracing::info!("received signal during startup");
    // The member has not opened its data yet, so there is nothing to clean up.
    std::process::exit(0)
}

async fn find(settings: &Settings, discovery: &Discovery, config: &mut Config) -> Result<()> {
    if discovery.endpoints.is_empty() {
        let members = look_up(settings, discovery).await?;
        // Advertise the URLs found in DNS, because the other members use them to identify this member.
        config.initial_advertise_peer_urls = members.own_urls;
        config.initial_cluster = members.cluster.join(",");
    } else {
        config.initial_cluster = register(settings, discovery).await?;
        config.initial_cluster_token.clone_from(&discovery.token);
    }
    tracing::info!("initial-cluster" = config.initial_cluster, "discovered the members of the cluster");
    Ok(())
}

/// Registers this member in the store, and returns the initial cluster as soon as it is complete.
async fn register(settings: &Settings, discovery: &Discovery) -> Result<String> {
    let (id, entry) = settings.registration(&discovery.token).map_err(failed)?;
    let registry = Registry {
        folder: format!("{REGISTRY}/{}", discovery.token.trim_matches('/')),
        key: format!("{REGISTRY}/{}/members/{id}", discovery.token.trim_matches('/')),
        entry,
    };
    let options = connect_options(discovery)?;
    let mut client = None;
    loop {
        let step = async {
            if client.is_none() {
                client = Some(options.store().await?);
            }
            registry.step(client.as_ref().expect("was just created")).await
        };
        match step.await {
            Ok(Some(cluster)) => return Ok(cluster),
            Ok(None) => {}
            Err(StepError::Final(reason)) => return Err(Failure::new(reason)),
            Err(StepError::Retry(failure)) if failure.is_usage() => return Err(failure),
            Err(StepError::Retry(failure)) => {
                tracing::warn!(error = failure.message(), "retry connecting to discovery service");
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

fn connect_options(discovery: &Discovery) -> Result<ConnectOptions> {
    let given = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    let is_encrypted = !discovery.insecure_transport || discovery.insecure_skip_tls_verify;
    Ok(ConnectOptions {
        endpoints: discovery.endpoints.clone(),
        dial_timeout: discovery.dial_timeout,
        command_timeout: discovery.request_timeout,
        tls: tls_options(
            discovery.cacert.clone(),
            discovery.cert.clone(),
            discovery.key.clone(),
            discovery.insecure_skip_tls_verify,
            is_encrypted,
        )?,
        credentials: credentials(given(&discovery.user), given(&discovery.password), no_password)?,
        password_file: None,
        token: None,
    })
}

/// Fails instead of prompting for a password, because a server is not interactive.
fn no_password(user: &str) -> Result<String> {
    Err(Failure::usage(format!(
        "no password given for --discovery-user, set --discovery-password; user={user}"
    )))
}

/// Reason why a step of the registration failed.
enum StepError {
    /// A retry would fail, too.
    Final(String),
    /// The store did not answer.
    Retry(Failure),
}

impl From<Failure> for StepError {
    fn from(failure: Failure) -> Self {
        Self::Retry(failure)
    }
}

impl From<folkmoot_client::Error> for StepError {
    fn from(error: folkmoot_client::Error) -> Self {
        Self::Retry(error.into())
    }
}

/// This member's registration in the discovery store.
struct Registry {
    folder: String,
    key: String,
    /// `NAME=URL`, once for each peer URL.
    entry: String,
}

impl Registry {
    /// Registers this member unless it is already registered, and returns the initial cluster once it is complete. Safe
    /// to retry.
    async fn step(&self, client: &Client) -> std::result::Result<Option<String>, StepError> {
        let size_key = format!("{}/_config/size", self.folder);
        let size = client.get(size_key.as_str()).await?;
        let size = size.first().map(|size| size.value_text().trim().parse::<usize>().unwrap_or(0));
        let size = match size {
            Some(size) if size > 0 => size,
            found => {
                let problem = if found.is_some() { "size key is bad" } else { "size key not found" };
                return Err(StepError::Final(format!(
                    "discovery: {problem}: store the number of members of the new cluster there; key={size_key}"
                )));
            }
        };
        let found = client.get_bounded(Get::prefix(format!("{}/members/", self.folder))).await?;
        let mut members: Vec<_> = found.kvs.iter().filter(|member| member.value.contains(&b'=')).collect();
        members.sort_by_key(|member| member.create_revision);
        members.truncate(size);
        let is_full = members.len() == size;
        match members.iter().any(|member| member.key == self.key.as_bytes()) {
            true if is_full => {
                let entries: Vec<_> = members.iter().map(|member| member.value_text()).collect();
                Ok(Some(entries.join(",")))
            }
            true => Ok(None),
            false if is_full => Err(StepError::Final(
                "discovery: cluster is full: the discovery token was already used, choose a new one".into(),
            )),
            false => {
                client.put(&self.key, &self.entry).await?;
                tracing::info!(key = self.key, "registered this member, waiting for the others");
                Ok(None)
            }
        }
    }
}

/// Members found in DNS.
struct Members {
    /// One `NAME=URL` entry per member.
    cluster: Vec<String>,
    /// URLs of this member.
    own_urls: Vec<String>,
}

/// Creates a resolver with the settings of the system.
pub fn resolver() -> Result<TokioResolver> {
    TokioResolver::builder_tokio().map_err(no_resolver)?.build().map_err(no_resolver)
}

fn no_resolver(error: impl Display) -> Failure {
    Failure::new(format!("cannot create a DNS resolver, check /etc/resolv.conf: {error}"))
}

/// Looks up the SRV records of the TLS and the plaintext peer service.
async fn look_up(settings: &Settings, discovery: &Discovery) -> Result<Members> {
    let resolver = resolver()?;
    let own = own_addresses(settings).await;
    let mut problems = Vec::new();
    let mut members = Members { cluster: Vec::new(), own_urls: Vec::new() };
    let suffix =
        if discovery.srv_name.is_empty() { String::new() } else { format!("-{}", discovery.srv_name) };
    for (scheme, service) in SERVICES {
        let records = format!("_{service}{suffix}._tcp.{}", discovery.srv);
        let response = match resolver.srv_lookup(records.as_str()).await {
            Ok(response) => response,
            Err(error) => {
                problems.push(format!("{records}: {error}"));
                continue;
            }
        };
        for record in response.answers() {
            let RData::SRV(srv) = &record.data else { continue };
            // An SRV record with the target `.` means that the service does not exist.
            if srv.target.is_root() {
                continue;
            }
            let host = srv.target.to_ascii().trim_end_matches('.').to_owned();
            let is_own = !own.is_disjoint(&addresses(&host, srv.port).await);
            members.add(settings, scheme, &format!("{host}:{}", srv.port), is_own);
        }
    }
    if members.cluster.is_empty() {
        return Err(Failure::new(format!(
            "no members found in DNS, check the records: {}",
            problems.join("; ")
        )));
    }
    if members.own_urls.is_empty() {
        return Err(Failure::new(format!(
            "cannot find local etcd member {:?} in SRV records: one target must have the address of \
             --initial-advertise-peer-urls",
            settings.config.name
        )));
    }
    Ok(members)
}

impl Members {
    fn add(&mut self, settings: &Settings, scheme: &str, place: &str, is_own: bool) {
        let url = format!("{scheme}://{place}");
        let has_scheme = |own: &String| own.split_once("://").is_some_and(|(own, _)| own == scheme);
        if !is_own {
            // Use the address as a placeholder name. The other members publish their real names when they start.
            self.cluster.push(format!("{place}={url}"));
        } else if settings.advertise_peer.iter().any(has_scheme) {
            self.cluster.push(format!("{}={url}", settings.config.name));
            self.own_urls.push(url);
        }
    }
}

/// Returns the addresses of the peer URLs that this member advertises.
async fn own_addresses(settings: &Settings) -> HashSet<SocketAddr> {
    let mut own = HashSet::new();
    for url in settings.advertise_peer.iter().filter_map(|url| ServiceUrl::parse(url).ok()) {
        own.extend(addresses(&url.host, url.port).await);
    }
    own
}

/// Returns the addresses of a host; none if it cannot be resolved.
async fn addresses(host: &str, port: u16) -> HashSet<SocketAddr> {
    tokio::net::lookup_host((host, port)).await.map_or_else(|_| HashSet::new(), Iterator::collect)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_discovery_the_settings_stay_as_they_are() {
        let mut config = Config { initial_cluster: "a=http://h:1".into(), ..Config::default() };
        resolve(&mut config).expect("does nothing");
        assert_eq!(config.initial_cluster, "a=http://h:1");
    }

    #[test]
    fn the_local_member_keeps_its_name_in_dns_discovery() {
        let config = Config {
            name: "infra0".into(),
            initial_advertise_peer_urls: vec!["http://10.0.0.1:2380".into()],
            ..Config::default()
        };
        let settings = config.validate().expect("is valid");
        let mut members = Members { cluster: Vec::new(), own_urls: Vec::new() };
        members.add(&settings, "https", "infra0.example.com:2380", true);
        members.add(&settings, "http", "infra0.example.com:2380", true);
        members.add(&settings, "http", "infra1.example.com:2380", false);
        assert_eq!(members.own_urls, ["http://infra0.example.com:2380"]);
        assert_eq!(
            members.cluster,
            [
                "infra0=http://infra0.example.com:2380",
                "infra1.example.com:2380=http://infra1.example.com:2380"
            ]
        );
    }

    #[test]
    fn discovery_flags_set_tls_and_credentials() {
        let mut discovery = Discovery { endpoints: vec!["a:1".into()], ..Discovery::default() };
        let options = connect_options(&discovery).expect("is valid");
        assert!(options.tls.is_none() && options.credentials.is_none());
        (discovery.user, discovery.insecure_transport) = ("kim:secret".into(), false);
        let options = connect_options(&discovery).expect("is valid");
        assert!(options.tls.is_some());
        assert_eq!(options.credentials, Some(("kim".into(), "secret".into())));
    }
}

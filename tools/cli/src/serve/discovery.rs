//! Runs the discovery of a new cluster, in an etcd v3 store (`--discovery-endpoints`) or in DNS (`--discovery-srv`).
//!
//! The client library implements both protocols.

use std::fmt::Display;
use std::future;
use std::time::Duration;

use folkmoot_admin::discovery::{Newcomer, Step};
use folkmoot_admin::srv_discovery::{LocalMember, Peers, Records, Target};
use folkmoot_client::Client;
use folkmoot_server::DataDir;
use folkmoot_server::config::{Config, Discovery, ServiceUrl, Settings};

use crate::client::{ConnectOptions, TlsFlags, credentials};
use crate::failure::{Failure, Result};
use crate::signals::StopRequests;

/// Interval at which a member polls the discovery store for the other members.
const INTERVAL: Duration = Duration::from_secs(1);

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

/// Discovers the members in the discovery store, or in DNS if there is none, and stores them in `config`.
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
    let newcomer = Newcomer::new(&discovery.token, id, entry);
    let options = connect_options(discovery)?;

    let mut store = None;
    loop {
        match step(&newcomer, &options, &mut store).await {
            Ok(Step::Complete(cluster)) => return Ok(cluster),
            Ok(Step::Refused(reason)) => return Err(Failure::new(reason)),
            Ok(Step::Registered) => {
                tracing::info!(key = newcomer.key(), "registered this member, waiting for the others");
            }
            Ok(Step::Waiting) => {}
            Err(failure) if failure.is_usage() => return Err(failure),
            Err(failure) => {
                tracing::warn!(error = failure.message(), "retry connecting to discovery service")
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Runs one step of the registration. Connects first, unless `store` has the client of an earlier step.
async fn step(newcomer: &Newcomer, options: &ConnectOptions, store: &mut Option<Client>) -> Result<Step> {
    let store = match store {
        Some(store) => store,
        None => store.insert(options.store().await?),
    };
    Ok(newcomer.step(store).await?)
}

fn connect_options(discovery: &Discovery) -> Result<ConnectOptions> {
    let given = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    let tls = TlsFlags {
        cacert: discovery.cacert.clone(),
        cert: discovery.cert.clone(),
        key: discovery.key.clone(),
        skip_verify: discovery.insecure_skip_tls_verify,
        requires_tls: !discovery.insecure_transport || discovery.insecure_skip_tls_verify,
    };

    Ok(ConnectOptions {
        endpoints: discovery.endpoints.clone(),
        dial_timeout: discovery.dial_timeout,
        command_timeout: discovery.request_timeout,
        tls: tls.into_options()?,
        credentials: credentials(given(&discovery.user), given(&discovery.password), no_password)?,
        password_origin: None,
        login: None,
        token: None,
    })
}

/// Fails instead of prompting for a password, because a server is not interactive.
fn no_password(user: &str) -> Result<String> {
    Err(Failure::usage(format!(
        "no password given for --discovery-user, set --discovery-password; user={user}"
    )))
}

/// Returns the members in DNS. Fails unless this member is among them.
async fn look_up(settings: &Settings, discovery: &Discovery) -> Result<Peers> {
    let own_urls = settings.advertise_peer.iter().filter_map(|url| ServiceUrl::parse(url).ok());
    let local = LocalMember {
        name: &settings.config.name,
        peer_urls: &settings.advertise_peer,
        targets: own_urls.map(|url| Target { host: url.host, port: url.port }).collect(),
    };

    let cluster_name = Some(discovery.srv_name.as_str()).filter(|name| !name.is_empty());
    let peers = Records::new(&discovery.srv, cluster_name)?.peers(&local).await?;
    if peers.own_urls.is_empty() {
        return Err(Failure::new(format!(
            "cannot find local etcd member {:?} in SRV records: one target must have the address of \
             --initial-advertise-peer-urls",
            local.name
        )));
    }
    Ok(peers)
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
    fn discovery_flags_set_tls_and_credentials() {
        let mut discovery = Discovery { endpoints: vec!["a:1".into()], ..Discovery::default() };
        let options = connect_options(&discovery).expect("is valid");
        assert!(options.tls.is_none() && options.credentials.is_none());
        discovery.user = "kim:secret".into();
        discovery.insecure_transport = false;
        let options = connect_options(&discovery).expect("is valid");
        assert!(options.tls.is_some());
        assert_eq!(options.credentials, Some(("kim".into(), "secret".into())));
    }
}

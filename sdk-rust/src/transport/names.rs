//! Periodically resolves DNS endpoints into lists of members.

use std::net::SocketAddr;
use std::sync::Weak;
use std::time::Duration;

use futures_util::future::join_all;

use super::connections::Connections;
use super::endpoint::{ConfiguredEndpoint, Service, Target};
use crate::error::{Error, ErrorKind, Result};

const INTERVAL: Duration = Duration::from_secs(30);
/// Timeout of a lookup. By default, the system's resolver makes two attempts of 5 s each.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);
/// Shortest pause between two lookups, however many calls fail.
const PAUSE: Duration = Duration::from_secs(1);

/// Looks up the names immediately, then at intervals and when a member fails.
pub(crate) async fn follow(connections: Weak<Connections>) {
    let mut was_failing = false;
    loop {
        let Some(strong) = connections.upgrade().filter(|connections| connections.check().is_ok()) else {
            return;
        };
        let mut closing = strong.closing();
        let trigger = strong.lookup_trigger();
        let failure = tokio::select! {
            failure = look_up(&strong) => failure,
            _ = closing.changed() => return,
        };
        // An outage triggers a lookup each second, so only a change is logged (C-15).
        match &failure {
            Some(error) if !was_failing => {
                tracing::warn!(error = error.as_field(), "DNS lookup failed, using the members found last");
            }
            None if was_failing => tracing::warn!("DNS lookup succeeds again"),
            _ => {}
        }
        was_failing = failure.is_some();

        // Do not keep the connections alive during the pause.
        drop(strong);

        // A failed member triggers the lookup early, but never before the pause has passed.
        let due = async {
            tokio::time::sleep(PAUSE).await;
            tokio::time::timeout(INTERVAL - PAUSE, trigger.notified()).await
        };
        tokio::select! {
            _ = due => {}
            _ = closing.changed() => return,
        }
    }
}

/// Looks up all names once. Returns the first failure.
pub(crate) async fn look_up(connections: &Connections) -> Option<Error> {
    let endpoints = connections.options.endpoints.iter().enumerate();
    let lookups = endpoints.filter(|(_, given)| given.is_name()).map(|(index, given)| async move {
        let lookup = connections.options.resolver.look_up(given);
        let outcome = match tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await {
            Ok(outcome) => outcome,
            Err(_) => Err(Error::new(ErrorKind::Unavailable, "DNS lookup timed out, check the DNS servers")),
        };
        (index, given, outcome)
    });

    let mut failure = None;
    for (index, given, outcome) in join_all(lookups).await {
        match outcome {
            Ok(targets) => connections.set_found(index, targets),
            Err(error) => {
                let error = error.at(&given.name());
                tracing::debug!(%error, "DNS lookup failed");
                failure = failure.or(Some(error));
            }
        }
    }
    connections.looked_up(failure.clone());
    failure
}

/// Resolves DNS names with the settings of the system, which are read again for each lookup.
#[derive(Clone, Debug, Default)]
pub(crate) struct Resolver {
    /// Overrides the system's DNS server in tests.
    #[cfg(all(test, feature = "srv"))]
    pub server: Option<SocketAddr>,
}

impl Resolver {
    /// Resolves an endpoint to a non-empty list of members.
    async fn look_up(&self, given: &ConfiguredEndpoint) -> Result<Vec<Target>> {
        let mut targets = match given {
            ConfiguredEndpoint::Member(url) => vec![Target::at(url)],
            ConfiguredEndpoint::Host { url, host, port } => {
                let scheme = url.split_once("://").map_or("http", |(scheme, _)| scheme);
                let found = |address| Target::found(format!("{scheme}://{address}"), url.clone());
                self.addresses(host, *port).await?.into_iter().map(found).collect()
            }
            ConfiguredEndpoint::Service(service) => self.targets(service).await?,
        };

        // The resolver may return an address once for each protocol.
        targets.sort_by(|one, other| one.url.cmp(&other.url));
        targets.dedup();
        match targets.is_empty() {
            true => Err(Error::new(ErrorKind::Unavailable, "DNS name has no addresses, check its records")),
            false => Ok(targets),
        }
    }

    async fn addresses(&self, host: &str, port: u16) -> Result<Vec<SocketAddr>> {
        #[cfg(all(test, feature = "srv"))]
        if self.server.is_some() {
            let found = self.client().await?.lookup_ip(host).await.map_err(lookup_error)?;
            return Ok(found.iter().map(|ip| SocketAddr::new(ip, port)).collect());
        }
        Ok(tokio::net::lookup_host((host, port)).await.map_err(lookup_error)?.collect())
    }

    #[cfg(not(feature = "srv"))]
    async fn targets(&self, _: &Service) -> Result<Vec<Target>> {
        Err(Error::internal("this build does not support SRV records"))
    }

    /// Returns the most preferred SRV targets: those with the lowest priority value.
    #[cfg(feature = "srv")]
    async fn targets(&self, service: &Service) -> Result<Vec<Target>> {
        use hickory_resolver::proto::rr::RData;

        let Service { scheme, records, domain, .. } = service;
        let response = self.client().await?.srv_lookup(records.as_str()).await.map_err(|error| {
            if error.is_no_records_found() {
                let text = format!("no SRV records found, check the domain records={records}");
                return Error::new(ErrorKind::Unavailable, text).caused_by(error);
            }
            lookup_error(error)
        })?;

        let records = response.answers().iter().filter_map(|record| match &record.data {
            // An SRV record with the target `.` means that the service does not exist.
            RData::SRV(srv) if !srv.target.is_root() => Some(srv),
            _ => None,
        });
        let best_priority = records.clone().map(|srv| srv.priority).min();

        let target = |host: &str, port: u16| {
            let url = format!("{scheme}://{}:{port}", host.trim_end_matches('.'));
            Target::found(url, format!("{scheme}://{domain}:{port}"))
        };
        let preferred = records.filter(|srv| Some(srv.priority) == best_priority);
        Ok(preferred.map(|srv| target(&srv.target.to_ascii(), srv.port)).collect())
    }

    /// Creates a resolver for one lookup, so that no answers are cached and the current settings of the system apply.
    #[cfg(feature = "srv")]
    async fn client(&self) -> Result<hickory_resolver::TokioResolver> {
        use hickory_resolver::TokioResolver;

        #[cfg(test)]
        if let Some(server) = self.server {
            return Ok(test_client(server));
        }
        // Reads files, which may block.
        tokio::task::spawn_blocking(|| TokioResolver::builder_tokio()?.build())
            .await
            .map_err(|error| Error::internal("DNS resolver task failed").caused_by(error))?
            .map_err(|error| {
                let text = format!("cannot create a DNS resolver, check /etc/resolv.conf: {error}");
                Error::new(ErrorKind::Unavailable, text).caused_by(error)
            })
    }
}

fn lookup_error(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    let text = format!("DNS lookup failed, check the name and its records: {error}");
    Error::new(ErrorKind::Unavailable, text).caused_by(error)
}

/// Creates a resolver that uses only this DNS server.
#[cfg(all(test, feature = "srv"))]
fn test_client(server: SocketAddr) -> hickory_resolver::TokioResolver {
    use hickory_resolver::TokioResolver;
    use hickory_resolver::config::{ConnectionConfig, NameServerConfig, ResolverConfig};
    use hickory_resolver::net::runtime::TokioRuntimeProvider;

    let mut udp = ConnectionConfig::udp();
    udp.port = server.port();
    let server = NameServerConfig::new(server.ip(), true, vec![udp]);
    let config = ResolverConfig::from_name_servers(vec![server]);
    TokioResolver::builder_with_config(config, TokioRuntimeProvider::default()).build().unwrap()
}

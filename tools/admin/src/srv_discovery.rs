//! Finds members in the SRV records that etcd defines: the peers of a new cluster, or the client URLs for a proxy.

use std::collections::HashSet;
use std::fmt::Display;
use std::net::SocketAddr;

use folkmoot_client::{Error, Result};
use hickory_resolver::TokioResolver;
use hickory_resolver::proto::rr::RData;

use crate::failed;

/// One kind of SRV records.
#[derive(Clone, Copy, Debug)]
pub struct Service {
    name: &'static str,
    /// The scheme of the URLs of its targets.
    scheme: &'static str,
}

impl Service {
    /// Client ports with TLS.
    pub const CLIENT_TLS: Self = Self { name: "etcd-client-ssl", scheme: "https" };
    /// Client ports without TLS.
    pub const CLIENT_PLAIN: Self = Self { name: "etcd-client", scheme: "http" };
    const PEER_TLS: Self = Self { name: "etcd-server-ssl", scheme: "https" };
    const PEER_PLAIN: Self = Self { name: "etcd-server", scheme: "http" };
}

/// A host name and a port.
#[derive(Debug)]
pub struct Target {
    /// The name or the IP address.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl Target {
    /// Returns the addresses; none if the host cannot be resolved.
    async fn addresses(&self) -> HashSet<SocketAddr> {
        match tokio::net::lookup_host((self.host.as_str(), self.port)).await {
            Ok(addresses) => addresses.collect(),
            Err(_) => HashSet::new(),
        }
    }
}

/// The member that searches for its cluster.
#[derive(Debug)]
pub struct LocalMember<'a> {
    /// Its name.
    pub name: &'a str,
    /// The peer URLs that it advertises.
    pub peer_urls: &'a [String],
    /// Hosts and ports of these URLs.
    pub targets: Vec<Target>,
}

/// The members of a new cluster.
#[derive(Debug, Default)]
pub struct Peers {
    /// One `NAME=URL` entry per member.
    pub cluster: Vec<String>,
    /// URLs of the local member; empty if no record has one of its addresses.
    pub own_urls: Vec<String>,
}

impl Peers {
    fn add_other(&mut self, scheme: &str, address: &str) {
        // Use the address as a placeholder name. The other members publish their real names when they start.
        self.cluster.push(format!("{address}={scheme}://{address}"));
    }

    /// Adds a URL of the local member, if it advertises one with this scheme.
    fn add_own(&mut self, local: &LocalMember<'_>, scheme: &str, address: &str) {
        let has_scheme =
            |url: &String| url.split_once("://").is_some_and(|(url_scheme, _)| url_scheme == scheme);
        if local.peer_urls.iter().any(has_scheme) {
            let url = format!("{scheme}://{address}");
            self.cluster.push(format!("{}={url}", local.name));
            self.own_urls.push(url);
        }
    }
}

/// The SRV records of one cluster.
pub struct Records<'a> {
    resolver: TokioResolver,
    domain: &'a str,
    /// End of the name of each service: empty, or a hyphen and the name of the cluster.
    suffix: String,
}

impl<'a> Records<'a> {
    /// Creates a resolver with the settings of the system. `cluster_name` distinguishes the clusters of a domain.
    pub fn new(domain: &'a str, cluster_name: Option<&str>) -> Result<Self> {
        let resolver = TokioResolver::builder_tokio().map_err(no_resolver)?.build().map_err(no_resolver)?;
        let suffix = cluster_name.map(|name| format!("-{name}")).unwrap_or_default();
        Ok(Self { resolver, domain, suffix })
    }

    /// Returns the URLs of a service; none if the lookup fails.
    pub async fn urls(&self, service: Service) -> Vec<String> {
        let targets = self.targets(service).await.unwrap_or_default();
        targets.iter().map(|Target { host, port }| format!("{}://{host}:{port}", service.scheme)).collect()
    }

    /// Looks up the peers, with and without TLS. The local member is recognised by its addresses.
    ///
    /// # Errors
    /// `FailedPrecondition` if no member is found.
    pub async fn peers(&self, local: &LocalMember<'_>) -> Result<Peers> {
        let mut own_addresses = HashSet::new();
        for target in &local.targets {
            own_addresses.extend(target.addresses().await);
        }

        let mut peers = Peers::default();
        let mut problems = Vec::new();
        for service in [Service::PEER_TLS, Service::PEER_PLAIN] {
            let targets = match self.targets(service).await {
                Ok(targets) => targets,
                Err(problem) => {
                    problems.push(problem);
                    continue;
                }
            };
            for target in targets {
                let address = format!("{}:{}", target.host, target.port);
                if own_addresses.is_disjoint(&target.addresses().await) {
                    peers.add_other(service.scheme, &address);
                } else {
                    peers.add_own(local, service.scheme, &address);
                }
            }
        }

        if peers.cluster.is_empty() {
            return Err(failed(format!(
                "no members found in DNS, check the records: {}",
                problems.join("; ")
            )));
        }
        Ok(peers)
    }

    /// Returns the targets of a service, or a problem that names its records.
    async fn targets(&self, service: Service) -> Result<Vec<Target>, String> {
        let records = format!("_{}{}._tcp.{}", service.name, self.suffix, self.domain);
        let lookup = self.resolver.srv_lookup(records.as_str()).await;
        let response = lookup.map_err(|error| format!("{records}: {error}"))?;

        let mut targets = Vec::new();
        for record in response.answers() {
            // An SRV record with the target `.` means that the service does not exist.
            if let RData::SRV(srv) = &record.data
                && !srv.target.is_root()
            {
                let host = srv.target.to_ascii().trim_end_matches('.').to_owned();
                targets.push(Target { host, port: srv.port });
            }
        }
        Ok(targets)
    }
}

fn no_resolver(error: impl Display) -> Error {
    failed(format!("cannot create a DNS resolver, check /etc/resolv.conf: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_local_member_keeps_its_name_in_dns_discovery() {
        let peer_urls = ["http://10.0.0.1:2380".to_owned()];
        let local = LocalMember { name: "infra0", peer_urls: &peer_urls, targets: Vec::new() };

        let mut peers = Peers::default();
        peers.add_own(&local, "https", "infra0.example.com:2380");
        peers.add_own(&local, "http", "infra0.example.com:2380");
        peers.add_other("http", "infra1.example.com:2380");

        assert_eq!(peers.own_urls, ["http://infra0.example.com:2380"]);
        assert_eq!(
            peers.cluster,
            [
                "infra0=http://infra0.example.com:2380",
                "infra1.example.com:2380=http://infra1.example.com:2380"
            ]
        );
    }
}

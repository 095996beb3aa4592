//! Members of the initial cluster, from `--initial-cluster`. The checks run in the same order as etcd's and return the
//! same error messages.
//!
//! Unlike etcd, this does not resolve host names: a member's own URLs must be the same in `--initial-cluster` and
//! `--initial-advertise-peer-urls`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::url::ServiceUrl;
use super::validate::ConfigError;
use super::{ClusterState, Config, Settings};
use crate::config::identity;

/// A member of the initial cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InitialMember {
    /// Value of its `--name`.
    pub name: String,
    /// Its peer URLs, sorted; at least one.
    pub peer_urls: Vec<String>,
}

/// The initial cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InitialCluster {
    /// The members, ordered by name; at least one.
    pub members: Vec<InitialMember>,
}

impl InitialCluster {
    /// Creates a cluster of one member.
    pub fn alone(name: &str, peer_urls: &[String]) -> Self {
        let urls = peer_urls.iter().map(|url| (name.to_owned(), url.clone()));
        Self::from_pairs(urls.collect())
    }

    /// Parses `name=url,name=url`. A repeated name adds another URL.
    pub(crate) fn parse(text: &str) -> Result<Self, ConfigError> {
        let mut pairs = Vec::new();
        for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
            let (name, url) = part.split_once('=').unwrap_or((part, ""));
            let url = ServiceUrl::parse(url)
                .map_err(|error| ConfigError(format!("error setting up initial cluster: {error}")))?;
            pairs.push((name.trim().to_owned(), url.to_string()));
        }
        Ok(Self::from_pairs(pairs))
    }

    /// Creates a cluster from names and URLs. A repeated name adds another URL.
    pub(crate) fn from_pairs(pairs: Vec<(String, String)>) -> Self {
        let mut by_name: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (name, url) in pairs {
            by_name.entry(name).or_default().push(url);
        }

        let members = by_name.into_iter().map(|(name, mut peer_urls)| {
            peer_urls.sort();
            InitialMember { name, peer_urls }
        });
        Self { members: members.collect() }
    }

    /// Returns the member with this name.
    pub fn member(&self, name: &str) -> Option<&InitialMember> {
        self.members.iter().find(|member| member.name == name)
    }

    /// Checks that the cluster contains the member `own_name` and, for a new cluster, that the member's URLs match.
    fn check(
        &self,
        own_name: &str,
        advertise_peer: &[String],
        state: ClusterState,
    ) -> Result<(), ConfigError> {
        let own_member = self.member(own_name).ok_or_else(|| {
            ConfigError(format!("couldn't find local name {own_name:?} in the initial cluster configuration"))
        })?;
        // Skip this check for a joining member, whose URLs the cluster already stores.
        if state != ClusterState::Existing {
            check_own_urls(own_member, advertise_peer)?;
        }

        let mut seen = BTreeSet::new();
        for url in self.members.iter().flat_map(|member| &member.peer_urls) {
            if !seen.insert(url) {
                return Err(ConfigError(format!("initial cluster {self} has duplicate url")));
            }
        }
        Ok(())
    }
}

impl Settings {
    /// Returns the members of the cluster that this member bootstraps or joins, including itself.
    ///
    /// Call this only for a member with no data yet. As in etcd, a member with data reads its membership from disk, so
    /// its flags are allowed to be outdated.
    ///
    /// # Errors
    /// `--initial-cluster` is invalid or does not match this member.
    pub fn initial_cluster(&self) -> Result<InitialCluster, ConfigError> {
        let Config { name, initial_cluster, discovery, .. } = &self.config;
        if discovery.is_wanted() {
            return Err(ConfigError(
                "discovery is not resolved: find the members first, and pass them as the initial cluster"
                    .into(),
            ));
        }

        let cluster = match initial_cluster.as_str() {
            "" => InitialCluster::alone(name, &self.advertise_peer),
            text => InitialCluster::parse(text)?,
        };
        cluster.check(name, &self.advertise_peer, self.cluster_state)?;
        Ok(cluster)
    }

    /// Returns the initial cluster with the ids that it has at its bootstrap.
    pub(crate) fn new_cluster(&self) -> Result<identity::NewCluster, ConfigError> {
        identity::of_new_cluster(
            &self.initial_cluster()?,
            &self.config.name,
            &self.config.initial_cluster_token,
        )
    }

    /// Returns the two values that this member registers with the discovery service under `token`: its id in
    /// hexadecimal, and its `--initial-cluster` entry.
    ///
    /// # Errors
    /// Does not fail for validated settings.
    pub fn registration(&self, token: &str) -> Result<(String, String), ConfigError> {
        let cluster_of_one = InitialCluster::alone(&self.config.name, &self.advertise_peer);
        let new = identity::of_new_cluster(&cluster_of_one, &self.config.name, token)?;
        Ok((format!("{:x}", new.identity.member_id.0), cluster_of_one.to_string()))
    }
}

/// Formats sorted pairs of name and URL.
impl fmt::Display for InitialCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs = self.members.iter().flat_map(|InitialMember { name, peer_urls }| {
            peer_urls.iter().map(move |url| format!("{name}={url}"))
        });
        let mut pairs: Vec<_> = pairs.collect();
        pairs.sort();
        f.write_str(&pairs.join(","))
    }
}

/// Fails unless this member has the same URLs in `--initial-cluster` and in `--initial-advertise-peer-urls`.
fn check_own_urls(own_member: &InitialMember, advertise_peer: &[String]) -> Result<(), ConfigError> {
    let mut advertised = advertise_peer.to_vec();
    advertised.sort();
    let listed = &own_member.peer_urls;
    if advertised == *listed {
        return Ok(());
    }

    // As in etcd, the error message shows the advertised URLs as the value of `--initial-cluster`.
    let as_advertised = InitialCluster::alone(&own_member.name, &advertised);
    let joined = advertised.join(",");
    let difference = difference(&advertised, listed);
    let message = if let Some(missing) = missing_urls(listed, &advertised, &format!("{}=", own_member.name)) {
        format!(
            "--initial-cluster has {missing} but missing from --initial-advertise-peer-urls={joined} ({difference})"
        )
    } else if let Some(missing) = missing_urls(&advertised, listed, "") {
        format!(
            "--initial-advertise-peer-urls has {missing} but missing from --initial-cluster={as_advertised}"
        )
    } else {
        // The lists differ only in how often they repeat a URL. The wording is etcd's; nothing is resolved.
        format!("failed to resolve {joined} to match --initial-cluster={as_advertised} ({difference})")
    };
    Err(ConfigError(message))
}

/// Lists the URLs that are in `from` but not in `to`, each once and after `prefix`. Returns `None` if there are none.
fn missing_urls(from: &[String], to: &[String], prefix: &str) -> Option<String> {
    let urls: BTreeSet<_> = from.iter().filter(|url| !to.contains(url)).collect();
    let texts: Vec<_> = urls.into_iter().map(|url| format!("{prefix}{url}")).collect();
    (!texts.is_empty()).then(|| texts.join(","))
}

/// Describes the first difference between two sorted lists.
fn difference(left: &[String], right: &[String]) -> String {
    if left.len() != right.len() {
        let quoted = |list: &[String]| {
            let quoted: Vec<_> = list.iter().map(|url| format!("{url:?}")).collect();
            format!("[{}]", quoted.join(" "))
        };
        return format!("len({}) != len({})", quoted(left), quoted(right));
    }
    let first_mismatch = left.iter().zip(right).find(|(left_url, right_url)| left_url != right_url);
    // The text has etcd's form. No name is resolved here, so each URL appears twice.
    first_mismatch.map_or_else(String::new, |(left_url, right_url)| {
        format!("{left_url:?}(resolved from {left_url:?}) != {right_url:?}(resolved from {right_url:?})")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const THREE: &str = "a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380";

    fn urls(list: &[&str]) -> Vec<String> {
        list.iter().map(|url| (*url).to_owned()).collect()
    }

    fn refusal(text: &str, name: &str, advertised: &[&str]) -> String {
        let cluster = InitialCluster::parse(text).expect("reads");
        cluster.check(name, &urls(advertised), ClusterState::New).expect_err("is refused").0
    }

    #[test]
    fn members_are_named_with_their_urls() {
        let cluster = InitialCluster::parse(THREE).expect("reads");
        assert_eq!(cluster.to_string(), THREE);
        assert_eq!(cluster.members.len(), 3);
        let own = urls(&["http://10.0.0.2:2380"]);
        assert_eq!(cluster.member("b").expect("there").peer_urls, own);
        cluster.check("b", &own, ClusterState::New).expect("is valid");
    }

    #[test]
    fn a_repeated_name_adds_a_url() {
        let cluster = InitialCluster::parse(" b=http://h:2, a=http://h:9,,b=http://h:1,").expect("reads");
        assert_eq!(cluster.to_string(), "a=http://h:9,b=http://h:1,b=http://h:2");
        assert_eq!(cluster.members[1].peer_urls, urls(&["http://h:1", "http://h:2"]));
        // The order of advertised URLs does not matter.
        cluster.check("b", &urls(&["http://h:2", "http://h:1"]), ClusterState::New).expect("is valid");
    }

    #[test]
    fn a_member_registers_as_in_etcd() {
        let config = Config {
            name: "a".into(),
            initial_advertise_peer_urls: urls(&["http://127.0.0.1:15380"]),
            ..Config::default()
        };
        // The expected values are those that etcd 3.7 registers.
        let (id, entry) = config.validate().expect("is valid").registration("tok").expect("is valid");
        assert_eq!((id.as_str(), entry.as_str()), ("bc1cbc6bdd6bce8e", "a=http://127.0.0.1:15380"));
    }

    #[test]
    fn an_invalid_url_is_refused() {
        let refusal = |text| InitialCluster::parse(text).expect_err("is refused").0;
        let scheme = "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: ";
        assert_eq!(refusal("a"), scheme);
        assert_eq!(refusal("a="), scheme);
        assert_eq!(refusal("a=10.0.0.1:2380"), format!("{scheme}10.0.0.1:2380"));
        assert_eq!(
            refusal("a=http://10.0.0.1:1/x"),
            "error setting up initial cluster: URL must not contain a path: http://10.0.0.1:1/x"
        );
        assert_eq!(
            refusal("a=http://10.0.0.1"),
            "error setting up initial cluster: URL address does not have the form \"host:port\": http://10.0.0.1"
        );
    }

    #[test]
    fn a_cluster_without_this_member_is_refused() {
        let absent = "couldn't find local name \"d\" in the initial cluster configuration";
        assert_eq!(refusal(THREE, "d", &["http://10.0.0.1:2380"]), absent);
        let cluster = InitialCluster::parse(THREE).expect("reads");
        assert_eq!(cluster.check("d", &[], ClusterState::Existing).expect_err("is refused").0, absent);
    }

    #[test]
    fn a_url_that_is_not_advertised_is_refused() {
        assert_eq!(
            refusal(THREE, "a", &["http://10.0.0.9:2380"]),
            "--initial-cluster has a=http://10.0.0.1:2380 but missing from \
             --initial-advertise-peer-urls=http://10.0.0.9:2380 (\"http://10.0.0.9:2380\"(resolved from \
             \"http://10.0.0.9:2380\") != \"http://10.0.0.1:2380\"(resolved from \"http://10.0.0.1:2380\"))"
        );
        assert_eq!(
            refusal("a=http://h:1,a=http://h:2,a=http://h:3", "a", &["http://h:2"]),
            "--initial-cluster has a=http://h:1,a=http://h:3 but missing from \
             --initial-advertise-peer-urls=http://h:2 (len([\"http://h:2\"]) != len([\"http://h:1\" \
             \"http://h:2\" \"http://h:3\"]))"
        );
    }

    #[test]
    fn an_advertised_url_that_the_cluster_lacks_is_refused() {
        assert_eq!(
            refusal(THREE, "a", &["http://10.0.0.9:2380", "http://10.0.0.1:2380"]),
            "--initial-advertise-peer-urls has http://10.0.0.9:2380 but missing from \
             --initial-cluster=a=http://10.0.0.1:2380,a=http://10.0.0.9:2380"
        );
    }

    #[test]
    fn a_url_advertised_twice_is_refused() {
        assert_eq!(
            refusal("a=http://h:1", "a", &["http://h:1", "http://h:1"]),
            "failed to resolve http://h:1,http://h:1 to match --initial-cluster=a=http://h:1,a=http://h:1 \
             (len([\"http://h:1\" \"http://h:1\"]) != len([\"http://h:1\"]))"
        );
    }

    #[test]
    fn a_url_shared_by_two_members_is_refused() {
        let text = "b=http://h:1,a=http://h:1";
        let duplicate = "initial cluster a=http://h:1,b=http://h:1 has duplicate url";
        assert_eq!(refusal(text, "a", &["http://h:1"]), duplicate);
        assert_eq!(
            refusal("a=http://h:1,a=http://h:1", "a", &["http://h:1", "http://h:1"]),
            "initial cluster a=http://h:1,a=http://h:1 has duplicate url"
        );
        let cluster = InitialCluster::parse(text).expect("reads");
        assert_eq!(cluster.check("a", &[], ClusterState::Existing).expect_err("is refused").0, duplicate);
    }

    #[test]
    fn a_joining_member_need_not_advertise_its_initial_cluster_url() {
        let cluster = InitialCluster::parse(THREE).expect("reads");
        let advertised = urls(&["http://localhost:2380"]);
        cluster.check("c", &advertised, ClusterState::Existing).expect("is valid");
    }
}

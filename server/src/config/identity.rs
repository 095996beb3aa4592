//! Derives member and cluster ids as etcd does.

use std::collections::BTreeSet;

use folkmoot_core::cluster::{Member, cluster_id, member_id};
use folkmoot_core::types::MemberId;
use folkmoot_storage::DirIdentity;
use sha1::{Digest as _, Sha1};

use crate::config::{ConfigError, InitialCluster};

fn sha1(bytes: &[u8]) -> [u8; 20] {
    Sha1::digest(bytes).into()
}

/// Returns the id of a member that is added to a cluster at `now`, in seconds since 1970.
pub fn of_added_member(peer_urls: &[String], now: u64) -> MemberId {
    member_id(sha1, peer_urls, &now.to_string())
}

/// A new cluster. Every member derives the same one from its settings.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewCluster {
    /// Ids of the cluster and of this member.
    pub identity: DirIdentity,
    /// All members, ordered by id. None is a learner.
    pub members: Vec<Member>,
}

/// Returns the members of a new cluster, ordered by id.
pub fn initial_members(cluster: &InitialCluster, token: &str) -> Vec<Member> {
    let mut members = Vec::from_iter(cluster.members.iter().map(|member| Member {
        id: member_id(sha1, &member.peer_urls, token),
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        ..Member::default()
    }));
    members.sort_by_key(|member| member.id);
    members
}

/// Derives the ids of a new cluster for the member named `own_name`.
///
/// # Errors
/// The member is not in the initial cluster, or two members have the same id.
pub fn of_new_cluster(
    cluster: &InitialCluster,
    own_name: &str,
    token: &str,
) -> Result<NewCluster, ConfigError> {
    let members = initial_members(cluster, token);

    let ids: Vec<_> = members.iter().map(|member| member.id).collect();
    // An id follows from the peer URLs and the token, so members with equal URLs collide.
    if ids.iter().collect::<BTreeSet<_>>().len() < ids.len() {
        return Err(ConfigError(format!("member exists with identical ID: initial cluster {cluster}")));
    }

    let own_member = members.iter().find(|member| member.name == own_name).ok_or_else(|| {
        ConfigError(format!("couldn't find local name {own_name:?} in the initial cluster configuration"))
    })?;
    let identity = DirIdentity { cluster_id: cluster_id(sha1, &ids), member_id: own_member.id };
    Ok(NewCluster { identity, members })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::InitialMember;

    fn member(name: &str, urls: &[&str]) -> InitialMember {
        let peer_urls = urls.iter().map(|url| (*url).to_owned()).collect();
        InitialMember { name: name.to_owned(), peer_urls }
    }

    #[test]
    fn ids_of_a_lone_member_are_those_that_etcd_computes() {
        let cluster = InitialCluster { members: vec![member("default", &["http://localhost:2380"])] };
        let new = of_new_cluster(&cluster, "default", "etcd-cluster").unwrap();
        // The ids that `etcd` logs when started without flags.
        assert_eq!(new.identity.member_id.to_string(), "8e9e05c52164694d");
        assert_eq!(new.identity.cluster_id.to_string(), "cdf818194e3a8c32");
    }

    #[test]
    fn ids_of_three_members_are_those_that_etcd_computes() {
        // Members and ids of etcd's Procfile.
        let urls = ["http://127.0.0.1:12380", "http://127.0.0.1:22380", "http://127.0.0.1:32380"];
        let names = ["infra1", "infra2", "infra3"];
        let members = names.iter().zip(urls).map(|(name, url)| member(name, &[url])).collect();
        let cluster = InitialCluster { members };
        let seen = names.map(|name| of_new_cluster(&cluster, name, "etcd-cluster-1").unwrap());
        let ids = seen.each_ref().map(|new| new.identity.member_id.to_string());
        assert_eq!(ids, ["8211f1d0f64f3269", "91bc3c398fb3c146", "fd422379fda50e48"]);
        for new in &seen {
            assert_eq!(new.identity.cluster_id.to_string(), "ef37ad9dc622a7c4");
            assert_eq!(new.members, seen[0].members);
            assert_eq!(new.members.iter().map(|member| member.name.as_str()).collect::<Vec<_>>(), names);
        }
    }

    #[test]
    fn duplicate_member_ids_and_a_missing_local_name_are_refused() {
        let members = vec![member("a", &["http://h:1"]), member("b", &["http://h:1"])];
        let cluster = InitialCluster { members };
        let refusal = of_new_cluster(&cluster, "a", "t").expect_err("is refused").0;
        assert_eq!(refusal, "member exists with identical ID: initial cluster a=http://h:1,b=http://h:1");
        let cluster = InitialCluster { members: vec![member("a", &["http://h:1"])] };
        let refusal = of_new_cluster(&cluster, "b", "t").expect_err("is refused").0;
        assert_eq!(refusal, "couldn't find local name \"b\" in the initial cluster configuration");
    }
}

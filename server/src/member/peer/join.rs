//! Startup queries that a member with no data sends to its peers. When joining an existing cluster, it looks up its
//! member id. When bootstrapping a new cluster, it checks that it has not already run in that cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use folkmoot_core::types::{ClusterId, MemberId};
use folkmoot_peer::{ClusterInfo, FetchError, MemberInfo, PeerTls};
use folkmoot_storage::DirIdentity;
use futures_util::future::join_all;

use crate::config::InitialCluster;

/// Timeout for each URL.
pub(super) const WITHIN: Duration = Duration::from_secs(2);

/// Reason why a member cannot join or bootstrap a cluster.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// No other member responded.
    #[error("cannot fetch cluster info from peer urls: {0}")]
    Fetch(#[from] FetchError),
    /// The number of members in `--initial-cluster` differs from the cluster's.
    #[error(
        "error validating peerURLs {given}: member count is unequal; the cluster has {expected} members: add this \
         one to it first, and name all of them in --initial-cluster"
    )]
    CountUnequal {
        /// Value of `--initial-cluster`.
        given: String,
        /// Number of members of the cluster.
        expected: usize,
    },
    /// A member of the cluster is missing from `--initial-cluster`.
    #[error(
        "error validating peerURLs {given}: PeerURLs: no match found for existing member ({id}, [{urls}])"
    )]
    NoMatch {
        /// Value of `--initial-cluster`.
        given: String,
        /// Id of the missing member.
        id: MemberId,
        /// Its peer URLs.
        urls: String,
    },
    /// The name is already used by another started member.
    #[error(
        "member name is taken: choose another --name and use it in --initial-cluster, too; \
         name={name} id={id} peer-urls={urls}"
    )]
    NameTaken {
        /// Value of `--name`.
        name: String,
        /// Id of the other member.
        id: MemberId,
        /// Its peer URLs.
        urls: String,
    },
    /// The member has been part of the cluster before, with another data directory.
    #[error(
        "member {id} has already been bootstrapped, but its data directory is empty: if the data was lost, \
         remove the member and add it again (folkmoot member remove {id}, folkmoot member add {name} \
         --peer-urls {urls}), then start with --initial-cluster-state=existing and an empty data directory; \
         to create a new cluster instead, start all its members with an unused --initial-cluster-token"
    )]
    Bootstrapped {
        /// Id of this member.
        id: MemberId,
        /// Value of `--name`.
        name: String,
        /// Its peer URLs in `--initial-cluster`.
        urls: String,
    },
    /// The member was added to an existing cluster, but its flags say to bootstrap a new one.
    #[error(
        "cluster exists already and has this member: start it with --initial-cluster-state=existing; \
         cluster={cluster} member={id}"
    )]
    Awaited {
        /// Id of the cluster.
        cluster: ClusterId,
        /// Id of this member in it.
        id: MemberId,
    },
    /// Other members have the same cluster id, but another history.
    #[error(
        "other members run a second cluster with the same id, one of the two was created from empty data \
         directories; keep all directories, and see \"Data is missing\" in the operations guide; emptied-member={id}"
    )]
    SecondCluster {
        /// A member that has a different disk in each cluster.
        id: MemberId,
    },
    /// The thread or runtime for the requests could not be started.
    #[error("cannot query the other members: {0}")]
    Runtime(#[from] std::io::Error),
}

/// Requests the cluster description from all URLs in parallel. Leaves out the processes that are not members yet.
pub fn fetch_all(
    tls: &PeerTls,
    urls: &[String],
) -> Result<Vec<Result<ClusterInfo, FetchError>>, std::io::Error> {
    let fetch = |url| folkmoot_peer::fetch_cluster(tls, url, WITHIN);
    let mut responses = block_on(join_all(urls.chunks(1).map(fetch)))?;
    responses.retain(|response| !response.as_ref().is_ok_and(ClusterInfo::is_of_newcomer));
    Ok(responses)
}

/// Runs `work`, and then ends the tasks that it has spawned. Uses its own thread, because the caller may run inside a
/// tokio runtime.
pub(super) fn block_on<T: Send>(work: impl Future<Output = T> + Send) -> Result<T, std::io::Error> {
    std::thread::scope(|scope| {
        let fetching = std::thread::Builder::new().name("join".into()).spawn_scoped(scope, || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let output = runtime.block_on(work);
            // A DNS lookup may outlast its request.
            runtime.shutdown_background();
            Ok(output)
        })?;
        fetching.join().unwrap_or_else(|_| Err(std::io::Error::other("query thread panicked")))
    })
}

/// Returns the initial cluster's URLs, excluding this member's. A URL is excluded only if it is listed under `own_name`
/// and also appears in `own_urls`. Neither test is enough alone: `own_name` may be paired with another member's URL by
/// mistake, and `own_urls` may hold the default, `http://localhost:2380`, which another member may be using.
fn urls_of_others(cluster: &InitialCluster, own_name: &str, own_urls: &[String]) -> Vec<String> {
    let is_own = |name: &str, url: &String| name == own_name && own_urls.contains(url);
    let all =
        cluster.members.iter().flat_map(|member| member.peer_urls.iter().map(|url| (&member.name, url)));
    all.filter(|(name, url)| !is_own(name, url)).map(|(_, url)| url.clone()).collect()
}

/// Finds the cluster to join, and this member's id in it.
///
/// # Errors
/// No other member responds, or `--initial-cluster` does not match the cluster's members. The error messages are
/// etcd's.
pub fn find_cluster(
    tls: &PeerTls,
    cluster: &InitialCluster,
    own_name: &str,
    own_urls: &[String],
) -> Result<(DirIdentity, ClusterInfo), JoinError> {
    choose(fetch_all(tls, &urls_of_others(cluster, own_name, own_urls))?, cluster, own_name)
}

/// Selects the response that describes the cluster to join. One response that matches `--initial-cluster` is enough: a
/// lagging peer may not list the joining member yet. The join is refused if any response shows that this member has
/// already run with another data directory.
fn choose(
    responses: Vec<Result<ClusterInfo, FetchError>>,
    cluster: &InitialCluster,
    own_name: &str,
) -> Result<(DirIdentity, ClusterInfo), JoinError> {
    let known: Vec<ClusterInfo> =
        responses.iter().filter_map(|response| response.as_ref().ok()).cloned().collect();
    check_name(&known, cluster, own_name)?;
    let (info, own) = find_own_id(responses, cluster, own_name)?;
    let has_served = |known: &ClusterInfo| {
        let served = |member: &MemberInfo| member.id == own && member.disk_id.is_some();
        known.cluster_id == info.cluster_id
            && (known.members.iter().any(served) || known.removed.contains(&own))
    };
    if known.iter().any(has_served) {
        return Err(bootstrapped(own, cluster, own_name));
    }
    Ok((DirIdentity { cluster_id: info.cluster_id, member_id: own }, info))
}

fn bootstrapped(id: MemberId, cluster: &InitialCluster, own_name: &str) -> JoinError {
    let urls = cluster.member(own_name).map_or_else(String::new, |own| own.peer_urls.join(","));
    JoinError::Bootstrapped { id, name: own_name.to_owned(), urls }
}

/// Checks that no other member has this member's name. In `--initial-cluster`, two entries with the same name are
/// merged into one member with both sets of URLs, so later checks would report a misleading error. A duplicate name is
/// allowed if `--initial-cluster` lists the other member under a different name.
fn check_name(known: &[ClusterInfo], cluster: &InitialCluster, own_name: &str) -> Result<(), JoinError> {
    let given =
        |member: &MemberInfo| cluster.members.iter().any(|one| set(&one.peer_urls) == set(&member.peer_urls));
    // A lagging peer may still list the removed member that this one replaces.
    let removed = |id| known.iter().any(|info| info.removed.contains(&id));
    let mut members = known.iter().flat_map(|info| &info.members);
    let other = members.find(|member| member.name == own_name && !given(member) && !removed(member.id));
    match other {
        Some(MemberInfo { id, peer_urls, .. }) => {
            Err(JoinError::NameTaken { name: own_name.to_owned(), id: *id, urls: peer_urls.join(",") })
        }
        None => Ok(()),
    }
}

fn set(urls: &[String]) -> BTreeSet<&String> {
    urls.iter().collect()
}

fn find_own_id(
    responses: Vec<Result<ClusterInfo, FetchError>>,
    cluster: &InitialCluster,
    own_name: &str,
) -> Result<(ClusterInfo, MemberId), JoinError> {
    let (mut mismatch, mut tried) = (None, Vec::new());
    for response in responses {
        match response {
            Ok(info) => match own_id(&info, cluster, own_name) {
                Ok(own) => return Ok((info, own)),
                // `NoMatch` is the more specific error: a different count may come from a member that lags behind.
                Err(error) if matches!(mismatch, Some(JoinError::NoMatch { .. })) => drop(error),
                Err(error) => mismatch = Some(error),
            },
            Err(error) => tried.extend(error.tried),
        }
    }
    Err(mismatch.unwrap_or(JoinError::Fetch(FetchError { tried })))
}

fn own_id(info: &ClusterInfo, cluster: &InitialCluster, own_name: &str) -> Result<MemberId, JoinError> {
    let given = || cluster.to_string();
    if info.members.len() != cluster.members.len() {
        return Err(JoinError::CountUnequal { given: given(), expected: info.members.len() });
    }
    let mut own = None;
    for member in &info.members {
        let found = cluster.members.iter().find(|one| set(&one.peer_urls) == set(&member.peer_urls));
        match found {
            Some(found) if found.name == own_name => own = Some(member.id),
            Some(_) => {}
            None => {
                return Err(JoinError::NoMatch {
                    given: given(),
                    id: member.id,
                    urls: member.peer_urls.join(","),
                });
            }
        }
    }
    own.ok_or_else(|| JoinError::CountUnequal { given: given(), expected: info.members.len() })
}

/// Checks that a member bootstrapping a new cluster from an empty data directory has not run in that cluster before. If
/// the peers report an earlier run, the member must have lost its data. Starting from scratch could then make it vote
/// twice in a term or lose entries that it acknowledged.
///
/// # Errors
/// `Bootstrapped` or `Awaited`. No error if no other member responds: the cluster may really be new. Responses of
/// members whose cluster token differs from `given` are ignored: they belong to an earlier cluster.
pub fn check_not_bootstrapped(
    tls: &PeerTls,
    cluster: &InitialCluster,
    own_name: &str,
    own_urls: &[String],
    identity: DirIdentity,
    given: Option<&str>,
) -> Result<(), JoinError> {
    let responses = fetch_all(tls, &urls_of_others(cluster, own_name, own_urls))?;
    let known = responses.into_iter().flatten().filter(|info| !is_earlier(info, given)).collect::<Vec<_>>();
    check_new(&known, cluster, own_name, identity)
}

fn is_earlier(info: &ClusterInfo, given: Option<&str>) -> bool {
    given.is_some_and(|token| !info.token.is_empty() && info.token != token)
}

/// Looks this member up by its peer URLs. If no member has these URLs, they may have been changed, so the lookup falls
/// back to the id. Ids are the second choice for two reasons: the computed cluster id depends on `--initial-cluster`,
/// which may have been edited since bootstrap, and the id of a member added later cannot be computed at all.
fn check_new(
    known: &[ClusterInfo],
    cluster: &InitialCluster,
    own_name: &str,
    identity: DirIdentity,
) -> Result<(), JoinError> {
    let own_urls = cluster.member(own_name).map_or(&[][..], |own| &own.peer_urls);
    let mut awaited = None;
    for info in known {
        let at_own_url = |member: &&MemberInfo| member.peer_urls.iter().any(|url| own_urls.contains(url));
        let has_own_id = |member: &&MemberInfo| member.id == identity.member_id;
        let own = info.members.iter().find(at_own_url).or_else(|| info.members.iter().find(has_own_id));
        match own {
            Some(own) if own.disk_id.is_some() || !own.client_urls.is_empty() => {
                return Err(bootstrapped(own.id, cluster, own_name));
            }
            Some(own) if (info.cluster_id, own.id) != (identity.cluster_id, identity.member_id) => {
                awaited = Some(JoinError::Awaited { cluster: info.cluster_id, id: own.id });
            }
            None if info.removed.contains(&identity.member_id) => {
                return Err(bootstrapped(identity.member_id, cluster, own_name));
            }
            _ => {}
        }
    }
    awaited.map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests {
    use folkmoot_core::types::ClusterId;

    use super::*;
    use crate::config::InitialMember;

    fn member(id: u64, urls: &[&str]) -> MemberInfo {
        MemberInfo {
            id: MemberId(id),
            name: String::new(),
            peer_urls: urls.iter().map(|url| (*url).to_owned()).collect(),
            client_urls: vec![],
            learner: false,
            disk_id: None,
        }
    }

    #[test]
    fn a_member_cannot_join_as_new_if_any_peer_reports_it_started_or_removed() {
        let given = cluster(&[("a", &["http://a:1"]), ("b", &["http://b:1"]), ("c", &["http://c:1"])]);
        let behind =
            info(vec![member(1, &["http://a:1"]), member(2, &["http://b:1"]), member(3, &["http://c:1"])]);
        let chosen = choose(vec![Ok(behind.clone())], &given, "c").expect("a new member");
        assert_eq!(chosen.0.member_id, MemberId(3));
        let mut ahead = behind.clone();
        ahead.members[2].disk_id = Some(5);
        let gone = ClusterInfo { removed: vec![MemberId(3)], ..behind.clone() };
        for other in [ahead, gone] {
            let refused = choose(vec![Ok(behind.clone()), Ok(other)], &given, "c");
            assert!(matches!(refused, Err(JoinError::Bootstrapped { id: MemberId(3), .. })), "{refused:?}");
        }
    }

    fn cluster(members: &[(&str, &[&str])]) -> InitialCluster {
        let members = members.iter().map(|(name, urls)| InitialMember {
            name: (*name).to_owned(),
            peer_urls: urls.iter().map(|url| (*url).to_owned()).collect(),
        });
        InitialCluster { members: members.collect() }
    }

    fn info(members: Vec<MemberInfo>) -> ClusterInfo {
        ClusterInfo {
            cluster_id: ClusterId(1),
            members,
            removed: vec![],
            leader: None,
            version: String::new(),
            token: String::new(),
            standing: Default::default(),
        }
    }

    #[test]
    fn an_earlier_cluster_is_detected_only_if_both_tokens_are_set_and_differ() {
        let of = |token: &str| ClusterInfo { token: token.into(), ..info(vec![]) };
        assert!(is_earlier(&of("old"), Some("new")));
        assert!(!is_earlier(&of("old"), None) && !is_earlier(&of("old"), Some("old")));
        assert!(!is_earlier(&of(""), Some("new")), "an older version stored no token");
    }

    #[test]
    fn a_bootstrapping_member_is_matched_by_peer_urls_before_its_id() {
        let given = cluster(&[("a", &["http://a:1"]), ("b", &["http://b:1"])]);
        let own = DirIdentity { cluster_id: ClusterId(7), member_id: MemberId(2) };
        let served = |member| MemberInfo { disk_id: Some(5), ..member };
        let check = |info| check_new(&[info], &given, "b", own);
        let message = |members| check(info(members)).expect_err("is refused").to_string();
        check(info(vec![served(member(1, &["http://a:1"]))])).expect("the member is unknown to its peers");
        // The member has other URLs now, and a new member has its old one.
        let moved = served(member(2, &["http://b:9"]));
        assert!(message(vec![moved.clone()]).starts_with("member 2 has already been bootstrapped"));
        let new = member(3, &["http://b:1"]);
        assert!(message(vec![moved.clone(), served(new.clone())]).contains("folkmoot member remove 3,"));
        assert!(message(vec![moved, new.clone()]).contains("cluster exists already"));
        // Removed and added again: it must join the existing cluster, although the cluster id equals the computed one.
        let same = ClusterInfo { cluster_id: own.cluster_id, ..info(vec![new]) };
        let again = check(ClusterInfo { removed: vec![own.member_id], ..same });
        assert!(matches!(again, Err(JoinError::Awaited { id: MemberId(3), .. })), "{again:?}");
    }

    #[test]
    fn a_name_is_free_once_the_member_that_had_it_was_removed() {
        let given = cluster(&[("a", &["http://a:1"]), ("b", &["http://b:2"])]);
        let old = MemberInfo { name: "b".into(), ..member(2, &["http://b:1"]) };
        let behind = info(vec![member(1, &["http://a:1"]), old]);
        let taken = choose(vec![Ok(behind.clone())], &given, "b");
        assert!(matches!(taken, Err(JoinError::NameTaken { id: MemberId(2), .. })), "{taken:?}");
        let ahead = info(vec![member(1, &["http://a:1"]), member(3, &["http://b:2"])]);
        let ahead = ClusterInfo { removed: vec![MemberId(2)], ..ahead };
        let chosen = choose(vec![Ok(behind), Ok(ahead)], &given, "b").expect("a new member");
        assert_eq!(chosen.0.member_id, MemberId(3));
    }

    #[test]
    fn a_duplicate_name_is_allowed_if_the_initial_cluster_lists_both_members() {
        let given = cluster(&[("a", &["http://a:1"]), ("default", &["http://b:1"])]);
        let other = MemberInfo { name: "default".into(), ..member(1, &["http://a:1"]) };
        let chosen =
            choose(vec![Ok(info(vec![other.clone(), member(2, &["http://b:1"])]))], &given, "default");
        assert_eq!(chosen.expect("a new member").0.member_id, MemberId(2));
        let as_one = cluster(&[("default", &["http://a:1", "http://b:1"])]);
        let taken = choose(vec![Ok(info(vec![other, member(2, &["http://b:1"])]))], &as_one, "default");
        assert!(matches!(taken, Err(JoinError::NameTaken { id: MemberId(1), .. })), "{taken:?}");
    }

    #[test]
    fn all_other_members_are_queried() {
        let given = cluster(&[("a", &["http://localhost:2380"]), ("b", &["http://localhost:22380"])]);
        let urls_for = |name, own: &str| urls_of_others(&given, name, &[own.to_owned()]);
        assert_eq!(urls_for("b", "http://localhost:22380"), ["http://localhost:2380"]);
        // With the default advertised URL, which belongs to the other member here.
        assert_eq!(
            urls_for("b", "http://localhost:2380"),
            ["http://localhost:2380", "http://localhost:22380"]
        );
    }

    #[test]
    fn a_member_that_joins_finds_itself_by_its_urls() {
        let given = cluster(&[("a", &["http://a:1"]), ("b", &["http://b:1", "http://b:2"])]);
        let found = info(vec![member(5, &["http://b:2", "http://b:1"]), member(6, &["http://a:1"])]);
        assert_eq!(own_id(&found, &given, "b").ok(), Some(MemberId(5)));
        assert_eq!(own_id(&found, &given, "a").ok(), Some(MemberId(6)));
    }

    #[test]
    fn a_mismatched_member_list_is_refused_with_etcds_messages() {
        let given = cluster(&[("a", &["http://a:1"]), ("b", &["http://b:1"])]);
        let text = |members| own_id(&info(members), &given, "b").unwrap_err().to_string();
        let one = text(vec![member(6, &["http://a:1"])]);
        assert!(
            one.contains("error validating peerURLs a=http://a:1,b=http://b:1: member count is unequal"),
            "{one}"
        );
        let other = text(vec![member(6, &["http://a:1"]), member(0x1f, &["http://c:1"])]);
        assert!(other.contains("PeerURLs: no match found for existing member (1f, [http://c:1])"), "{other}");
    }
}

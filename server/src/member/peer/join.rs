//! Startup queries that a member with no data sends to its peers. When joining an existing cluster, it looks up its
//! member id. When bootstrapping a new cluster, it checks that it has not already run in that cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use folkmoot_core::cluster::auto::Standing;
use folkmoot_core::types::{ClusterId, MemberId};
use folkmoot_peer::{ClusterInfo, Dialler, FetchError, MemberInfo, PeerTls};
use folkmoot_storage::DirIdentity;
use futures_util::future::join_all;

use super::Response;
use crate::config::InitialCluster;

/// Timeout for each URL.
pub(super) const WITHIN: Duration = Duration::from_secs(2);

const WITHOUT_MAJORITY: &str = "if the majority is lost for good, first restart one member that has data with \
                                --force-new-cluster, which removes all others";
const TO_START_EMPTY: &str =
    "to create an empty cluster instead, stop all old members, and empty the data directories again";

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
         --peer-urls {urls}), then start with the flags that the second command prints; \
         {WITHOUT_MAJORITY}; {TO_START_EMPTY}"
    )]
    Bootstrapped {
        /// Id of this member.
        id: MemberId,
        /// Value of `--name`.
        name: String,
        /// Its peer URLs in `--initial-cluster`.
        urls: String,
    },
    /// The member has been removed, by an operator or by a forced start of another member.
    #[error(
        "member {id} has already been bootstrapped, and was removed from the cluster: to let it return, run \
         (folkmoot member add {name} --peer-urls {urls}), then start with the flags that this command prints; \
         {TO_START_EMPTY}"
    )]
    FormerMember {
        /// Its former id.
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
    /// A member of `--initial-cluster` belongs to a cluster without this member.
    #[error(
        "another initial member has data, and its cluster does not list this member: add it there (folkmoot member \
         add {name} --peer-urls {urls}), then start with the flags that this prints, including \
         --initial-cluster-state=existing; {TO_START_EMPTY}; cluster={cluster}"
    )]
    Unlisted {
        /// Id of that cluster.
        cluster: ClusterId,
        /// Value of `--name`.
        name: String,
        /// Peer URLs of this member in `--initial-cluster`.
        urls: String,
    },
    /// A member outside `--initial-cluster` expects a member of its cluster at this peer URL.
    #[error(
        "a member of an existing cluster has connected, but this data directory is empty: mount its volume, or list \
         all members of that cluster in --initial-cluster and start again; {TO_START_EMPTY}; address={} cluster={} \
         member={}",
        .0.address, .0.cluster, .0.member
    )]
    Dialled(Dialler),
    /// The vote of this member would decide between two sets of data.
    #[error(
        "the other members have data of different clusters: stop those with the wrong data, keep their directories, \
         and start this member again; each logs its cluster-id at its start; clusters={0},{1}"
    )]
    TwoClusters(ClusterId, ClusterId),
    /// The member wrote the first rows of a new cluster while the member with the data was down.
    #[error(
        "this member was created empty, but another member has data: move this data directory away, which has no \
         keys, and start again; member-with-data={name}"
    )]
    CreatedEmpty {
        /// Name of the other member.
        name: String,
    },
    /// Other members have the same cluster id, but another history.
    #[error(
        "other members run a second cluster with the same id, one of the two was created from empty data \
         directories; keep all directories, and see docs/operations-reference.md#data-is-missing; \
         emptied-member={id}"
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
pub(super) fn fetch_all(
    tls: &PeerTls,
    urls: &[String],
) -> Result<Vec<Result<ClusterInfo, FetchError>>, std::io::Error> {
    let mut responses = fetch_each(tls, urls)?;
    responses.retain(|response| !response.as_ref().is_ok_and(ClusterInfo::is_of_newcomer));
    Ok(responses)
}

/// Requests the cluster description from all URLs in parallel. Returns one result for each URL, in their order.
pub fn fetch_each(
    tls: &PeerTls,
    urls: &[String],
) -> Result<Vec<Result<ClusterInfo, FetchError>>, std::io::Error> {
    let fetch = |url| folkmoot_peer::fetch_cluster(tls, url, WITHIN);
    block_on(join_all(urls.chunks(1).map(fetch)))
}

/// Runs `work`, and then ends the tasks that it has spawned. Uses its own thread, because the caller may run inside a
/// tokio runtime.
pub fn block_on<T: Send>(work: impl Future<Output = T> + Send) -> Result<T, std::io::Error> {
    std::thread::scope(|scope| {
        let fetching = std::thread::Builder::new().name("join".into()).spawn_scoped(scope, || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let output = runtime.block_on(work);
            // A DNS lookup may outlast its request, and dropping the runtime would wait for it.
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
    let mut urls = Vec::new();
    for member in &cluster.members {
        for url in &member.peer_urls {
            let is_own = member.name == own_name && own_urls.contains(url);
            if !is_own {
                urls.push(url.clone());
            }
        }
    }
    urls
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
    mut responses: Vec<Result<ClusterInfo, FetchError>>,
    cluster: &InitialCluster,
    own_name: &str,
) -> Result<(DirIdentity, ClusterInfo), JoinError> {
    // If any peer has data, ignore all other responses. An empty peer may describe a new cluster of its own. This
    // member must not join that one, because its vote could give the empty members a majority.
    if responses.iter().flatten().any(has_data) {
        responses.retain(|response| response.as_ref().is_ok_and(has_data));
    }

    let known: Vec<ClusterInfo> =
        responses.iter().filter_map(|response| response.as_ref().ok()).cloned().collect();
    check_one_cluster(&known)?;
    check_name(&known, cluster, own_name)?;

    let (info, own_id) = find_own_id(responses, cluster, own_name)?;
    // A member records its disk id in the member table when it first runs.
    let has_run = |member: &MemberInfo| member.id == own_id && member.disk_id.is_some();
    let shows_id_as_used = |response: &ClusterInfo| {
        response.cluster_id == info.cluster_id
            && (response.members.iter().any(has_run) || response.removed.contains(&own_id))
    };
    if known.iter().any(shows_id_as_used) {
        return Err(bootstrapped(own_id, cluster, own_name));
    }
    Ok((DirIdentity { cluster_id: info.cluster_id, member_id: own_id }, info))
}

fn bootstrapped(id: MemberId, cluster: &InitialCluster, own_name: &str) -> JoinError {
    JoinError::Bootstrapped { id, name: own_name.to_owned(), urls: listed_urls(cluster, own_name).join(",") }
}

/// Returns the peer URLs that `--initial-cluster` lists under a name.
fn listed_urls<'a>(cluster: &'a InitialCluster, name: &str) -> &'a [String] {
    match cluster.member(name) {
        Some(member) => &member.peer_urls,
        None => &[],
    }
}

/// Checks that no other member has this member's name. In `--initial-cluster`, two entries with the same name are
/// merged into one member with both sets of URLs, so later checks would report a misleading error. A duplicate name is
/// allowed if `--initial-cluster` lists the other member under a different name.
fn check_name(known: &[ClusterInfo], cluster: &InitialCluster, own_name: &str) -> Result<(), JoinError> {
    let is_listed = |member: &MemberInfo| {
        cluster.members.iter().any(|initial| same_urls(&initial.peer_urls, &member.peer_urls))
    };
    // A lagging peer may still list the removed member that this one replaces.
    let is_removed = |id| known.iter().any(|info| info.removed.contains(&id));

    let mut members = known.iter().flat_map(|info| &info.members);
    let other =
        members.find(|member| member.name == own_name && !is_listed(member) && !is_removed(member.id));
    match other {
        Some(MemberInfo { id, peer_urls, .. }) => {
            Err(JoinError::NameTaken { name: own_name.to_owned(), id: *id, urls: peer_urls.join(",") })
        }
        None => Ok(()),
    }
}

/// Returns whether two lists have the same URLs, in any order.
fn same_urls(left: &[String], right: &[String]) -> bool {
    BTreeSet::from_iter(left) == BTreeSet::from_iter(right)
}

/// Returns the first response that matches `--initial-cluster`, and this member's id in it. If none matches, the error
/// is a mismatch, or else lists the URLs that did not respond.
fn find_own_id(
    responses: Vec<Result<ClusterInfo, FetchError>>,
    cluster: &InitialCluster,
    own_name: &str,
) -> Result<(ClusterInfo, MemberId), JoinError> {
    let mut mismatch = None;
    let mut tried = Vec::new();
    for response in responses {
        match response {
            Ok(info) => match own_id(&info, cluster, own_name) {
                Ok(own_id) => return Ok((info, own_id)),
                // `NoMatch` is the more specific error: a different count may come from a member that lags behind.
                Err(error) if matches!(mismatch, Some(JoinError::NoMatch { .. })) => drop(error),
                Err(error) => mismatch = Some(error),
            },
            Err(error) => tried.extend(error.tried),
        }
    }
    Err(mismatch.unwrap_or(JoinError::Fetch(FetchError { tried })))
}

/// Matches the members of a response with those of `--initial-cluster` by their peer URLs, and returns the id of the
/// one that is listed as `own_name`.
fn own_id(info: &ClusterInfo, cluster: &InitialCluster, own_name: &str) -> Result<MemberId, JoinError> {
    let given = || cluster.to_string();
    if info.members.len() != cluster.members.len() {
        return Err(JoinError::CountUnequal { given: given(), expected: info.members.len() });
    }

    let mut own_id = None;
    for member in &info.members {
        let listed = cluster.members.iter().find(|initial| same_urls(&initial.peer_urls, &member.peer_urls));
        match listed {
            Some(listed) if listed.name == own_name => own_id = Some(member.id),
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
    own_id.ok_or_else(|| JoinError::CountUnequal { given: given(), expected: info.members.len() })
}

/// Returns whether the responding member may have data, and has a member table.
pub fn has_data(info: &ClusterInfo) -> bool {
    info.standing == Standing::Used && !info.members.is_empty()
}

/// Checks that all responding members with data belong to the same cluster.
fn check_one_cluster(known: &[ClusterInfo]) -> Result<(), JoinError> {
    let mut ids = known.iter().filter(|info| has_data(info)).map(|info| info.cluster_id);
    let Some(first) = ids.next() else { return Ok(()) };
    match ids.find(|id| *id != first) {
        Some(second) => Err(JoinError::TwoClusters(first, second)),
        None => Ok(()),
    }
}

/// The way in which an empty member enters a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Admission {
    /// It writes the first rows that follow from its flags, as the other initial members do.
    Found,
    /// It writes the same rows, after the other initial members have begun to use the cluster.
    FoundLate,
    /// It takes these ids in this cluster, and waits for a snapshot. Until then it cannot become the leader.
    Join(DirIdentity, ClusterInfo),
}

/// Decides how an empty member with the flags of a new cluster may start, given the `known` responses of the others.
/// `identity` follows from the flags, and `token` is the cluster token unless it is the default.
///
/// # Errors
/// A cluster exists, and has no unused place for this initial member. In a used place, the member could vote twice in
/// a term or lose entries that it acknowledged.
pub fn admission(
    known: &[ClusterInfo],
    cluster: &InitialCluster,
    own_name: &str,
    identity: DirIdentity,
    token: Option<&str>,
) -> Result<Admission, JoinError> {
    // `used` are the responses of members with data. `blank` are those with only the first rows of a new cluster.
    let (used, mut blank): (Vec<_>, Vec<_>) =
        known.iter().filter(|info| !info.members.is_empty()).cloned().partition(has_data);
    // `Admission::Found` means that this member founds the cluster, by writing its first rows.
    if used.is_empty() {
        blank.retain(|info| !is_earlier(info, token));
        check_new(&blank, cluster, own_name, identity)?;
        return Ok(Admission::Found);
    }

    check_one_cluster(&used)?;
    let cluster_id = used[0].cluster_id;
    let member_id = match check_new(&used, cluster, own_name, identity) {
        Ok(()) => identity.member_id,
        // The cluster has an unused place for this member, under other ids than the flags give.
        Err(JoinError::Awaited { id, .. }) => id,
        Err(error) => return Err(error),
    };

    let Some((info, own_member)) = find_member(&used, member_id) else {
        let urls = listed_urls(cluster, own_name).join(",");
        return Err(JoinError::Unlisted { cluster: cluster_id, name: own_name.to_owned(), urls });
    };
    // Only initial members have a name before their first start, so this place is for a member that was added later.
    if own_member.name.is_empty() {
        return Err(JoinError::Awaited { cluster: cluster_id, id: member_id });
    }

    // As a founder, this member could form a majority with one that has lost its data and has been created again.
    let has_emptied_founder = blank.iter().any(|other| match other.standing {
        Standing::Blank(id) => find_member(&used, id).is_some_and(|(_, member)| member.disk_id.is_some()),
        _ => false,
    });

    // Restores and imports have other ids than the flags give, and their logs do not start from an empty store.
    let place = DirIdentity { cluster_id, member_id };
    if place == identity && !has_emptied_founder {
        return Ok(Admission::FoundLate);
    }
    Ok(Admission::Join(place, info.clone()))
}

/// Returns the first response that lists a member, and the member's entry in it.
fn find_member(responses: &[ClusterInfo], id: MemberId) -> Option<(&ClusterInfo, &MemberInfo)> {
    responses.iter().find_map(|info| {
        let member = info.members.iter().find(|member| member.id == id)?;
        Some((info, member))
    })
}

/// Checks that a member that has only the first rows of a new cluster fits the members with data.
///
/// # Errors
/// `CreatedEmpty` if one of them belongs to another cluster, or does not list this member with this disk.
pub fn check_blank(
    responses: &[Response<'_>],
    own_identity: DirIdentity,
    disk_id: u64,
) -> Result<(), JoinError> {
    let is_own = |member: &MemberInfo| {
        member.id == own_identity.member_id && member.disk_id.is_none_or(|id| id == disk_id)
    };
    let fits =
        |info: &ClusterInfo| info.cluster_id == own_identity.cluster_id && info.members.iter().any(is_own);

    for (member, response) in responses {
        if response.as_ref().is_ok_and(|info| has_data(info) && !fits(info)) {
            return Err(JoinError::CreatedEmpty { name: member.name.clone() });
        }
    }
    Ok(())
}

/// Returns whether a response is from an earlier cluster: one with another token than the `given` one.
fn is_earlier(info: &ClusterInfo, given: Option<&str>) -> bool {
    given.is_some_and(|token| !info.token.is_empty() && info.token != token)
}

/// Checks that no response contradicts a first start of this member with `identity`. Fails with `Bootstrapped` if it
/// has already run, `FormerMember` if it was removed, and `Awaited` if it is listed under other ids.
///
/// Looks this member up by its peer URLs. If no member has these URLs, they may have been changed, so the lookup falls
/// back to the id. Ids are the second choice for two reasons: the computed cluster id depends on `--initial-cluster`,
/// which may have been edited since bootstrap, and the id of a member added later cannot be computed at all.
fn check_new(
    known: &[ClusterInfo],
    cluster: &InitialCluster,
    own_name: &str,
    identity: DirIdentity,
) -> Result<(), JoinError> {
    let own_urls = listed_urls(cluster, own_name);
    let mut awaited = None;
    for info in known {
        let at_own_url = |member: &&MemberInfo| member.peer_urls.iter().any(|url| own_urls.contains(url));
        let has_own_id = |member: &&MemberInfo| member.id == identity.member_id;
        let own_member =
            info.members.iter().find(at_own_url).or_else(|| info.members.iter().find(has_own_id));

        match own_member {
            Some(own_member) if own_member.disk_id.is_some() || !own_member.client_urls.is_empty() => {
                return Err(bootstrapped(own_member.id, cluster, own_name));
            }
            Some(own_member)
                if (info.cluster_id, own_member.id) != (identity.cluster_id, identity.member_id) =>
            {
                // Keep looking: a later response may show that this member has already run.
                awaited = Some(JoinError::Awaited { cluster: info.cluster_id, id: own_member.id });
            }
            None if info.removed.contains(&identity.member_id) => {
                let name = own_name.to_owned();
                return Err(JoinError::FormerMember {
                    id: identity.member_id,
                    name,
                    urls: own_urls.join(","),
                });
            }
            _ => {}
        }
    }

    match awaited {
        Some(error) => Err(error),
        None => Ok(()),
    }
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
            backups: Default::default(),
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
    fn an_empty_member_founds_beside_data_only_as_a_late_member_of_the_same_empty_start() {
        let given = cluster(&[("a", &["http://a:1"]), ("b", &["http://b:1"]), ("c", &["http://c:1"])]);
        let own = DirIdentity { cluster_id: ClusterId(1), member_id: MemberId(2) };
        let admit = |known: &[&ClusterInfo]| {
            let known = Vec::from_iter(known.iter().copied().cloned());
            admission(&known, &given, "b", own, Some("another token"))
        };
        let served = MemberInfo { disk_id: Some(5), ..member(3, &["http://c:1"]) };
        let with_place = |id| {
            let place = MemberInfo { name: "b".into(), ..member(id, &["http://b:1"]) };
            ClusterInfo { token: "token".into(), ..info(vec![place, served.clone()]) }
        };
        let same = with_place(2);
        let imported = with_place(9);
        let restored = ClusterInfo { cluster_id: ClusterId(8), ..same.clone() };
        let emptied = ClusterInfo { standing: Standing::Blank(served.id), ..same.clone() };

        assert!(matches!(admit(&[&same]), Ok(Admission::FoundLate)));
        for with_data in [&same, &imported, &restored] {
            let place = DirIdentity { cluster_id: with_data.cluster_id, member_id: with_data.members[0].id };
            assert_eq!(admit(&[&emptied, with_data]).unwrap(), Admission::Join(place, with_data.clone()));
        }
        assert!(matches!(admit(&[&imported]), Ok(Admission::Join(..))));
        assert!(matches!(admit(&[&same, &restored]), Err(JoinError::TwoClusters(..))));
        assert!(matches!(admit(&[&info(vec![served])]), Err(JoinError::Unlisted { .. })));
    }

    #[test]
    fn a_blank_member_fits_only_a_cluster_that_lists_it_without_another_disk() {
        let own = DirIdentity { cluster_id: ClusterId(1), member_id: MemberId(2) };
        let fits = |info| check_blank(&[(&Default::default(), Ok(info))], own, 5).is_ok();
        let with_disk = |disk_id| info(vec![MemberInfo { disk_id, ..member(2, &[]) }]);

        assert!(fits(with_disk(None)) && fits(with_disk(Some(5))));
        assert!(!fits(with_disk(Some(6))));
        assert!(!fits(ClusterInfo { cluster_id: ClusterId(8), ..with_disk(None) }));
        assert!(!fits(ClusterInfo { removed: vec![own.member_id], ..info(vec![member(3, &[])]) }));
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

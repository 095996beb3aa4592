//! Startup queries that a member with no data sends to its peers. It looks up its id in an existing cluster, and checks
//! that it has not already run under that id.

use std::collections::BTreeSet;
use std::time::Duration;

use folkmoot_core::cluster::auto::{self, Standing};
use folkmoot_core::types::{ClusterId, MemberId};
use folkmoot_peer::{ClusterInfo, FetchError, MemberInfo, PeerTls};
use folkmoot_storage::DirIdentity;
use futures_util::future::join_all;

use crate::config::InitialCluster;

/// Timeout for each URL.
pub(super) const WITHIN: Duration = Duration::from_secs(2);

const WITHOUT_MAJORITY: &str = "if the majority is lost for good, first restart one member that has data with \
                                --force-new-cluster, which removes all others";
const TO_START_EMPTY: &str =
    "to create an empty cluster instead, stop all old members, and empty their data directories";

/// Reason why a member cannot join or bootstrap a cluster.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// No other member responded.
    #[error("cannot fetch cluster info from peer urls: {0}")]
    Fetch(#[from] FetchError),
    /// There is no other member to ask.
    #[error(
        "the data directory is empty, and --initial-cluster lists no other member to join: mount the right volume, or \
         replace this member with `folkmoot member remove` and `folkmoot member add`"
    )]
    Alone,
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
    /// A member of `--initial-cluster` belongs to a cluster without this member.
    #[error(
        "another initial member has data, and its cluster does not list this member: add it there (folkmoot member \
         add {name} --peer-urls {urls}), then start it again; {TO_START_EMPTY}; cluster={cluster}"
    )]
    Unlisted {
        /// Id of that cluster.
        cluster: ClusterId,
        /// Value of `--name`.
        name: String,
        /// Peer URLs of this member in `--initial-cluster`.
        urls: String,
    },
    /// The vote of this member would decide between two sets of data.
    #[error(
        "the other members have data of different clusters: stop those with the wrong data, keep their directories, \
         and start this member again; each logs its cluster-id at its start; clusters={0},{1}"
    )]
    TwoClusters(ClusterId, ClusterId),
    /// Other members have the same cluster id, but another history.
    #[error(
        "other members run a second cluster with the same id, one of the two was created from empty data \
         directories; keep all directories, and see docs/reference/operations.md#data-is-missing; \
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
    check_one_cluster(known.iter())?;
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
    if responses.is_empty() {
        return Err(JoinError::Alone);
    }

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
fn check_one_cluster<'a>(known: impl Iterator<Item = &'a ClusterInfo>) -> Result<(), JoinError> {
    let mut ids = known.filter(|info| has_data(info)).map(|info| info.cluster_id);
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
    Bootstrap,
    /// It writes the same rows, after the other initial members have begun to use the cluster.
    BootstrapLate,
    /// It takes these ids in this cluster, and waits for a snapshot. Until then it cannot become the leader.
    Join(DirIdentity, ClusterInfo),
}

/// An entry in the member table of an existing cluster under which no process has run yet.
#[derive(Clone, Copy, Debug)]
pub struct Place<'a> {
    /// The response that lists it.
    info: &'a ClusterInfo,
    member: &'a MemberInfo,
}

impl Place<'_> {
    /// Returns whether it comes from `member add`, if `initial_id` follows from this member's flags.
    pub fn is_added_by_operator(&self, initial_id: MemberId) -> bool {
        auto::is_added_by_operator(self.member.id, &self.member.name, initial_id)
    }

    /// Returns how a member takes this place, if `initial` are the ids that follow from its flags.
    pub fn admission(&self, initial: DirIdentity) -> Admission {
        let identity = DirIdentity { cluster_id: self.info.cluster_id, member_id: self.member.id };
        // Under any other ids, as after a restore, the cluster did not begin with the rows that the flags give.
        if identity == initial {
            Admission::BootstrapLate
        } else {
            Admission::Join(identity, self.info.clone())
        }
    }
}

/// Finds this member's place in the responses of the members `with_data`, of which there must be at least one.
///
/// Looks the member up by its peer URLs, because the id of an added member does not follow from its flags. If no member
/// has these URLs, they may have been changed, so the lookup falls back to `initial_id`.
///
/// # Errors
/// The cluster has no unused place for this member. In a used one, it could vote twice in a term, or lose entries that
/// it has acknowledged.
pub fn find_place<'a>(
    with_data: &[&'a ClusterInfo],
    cluster: &InitialCluster,
    own_name: &str,
    initial_id: MemberId,
) -> Result<Place<'a>, JoinError> {
    check_one_cluster(with_data.iter().copied())?;
    let own_urls = listed_urls(cluster, own_name);
    let is_removed = |id| with_data.iter().any(|info| info.removed.contains(&id));

    let mut place = None;
    for &info in with_data {
        // A lagging peer may still list the removed member that this one replaces.
        let members = || info.members.iter().filter(|member| !is_removed(member.id));
        let by_url = members().find(|member| member.peer_urls.iter().any(|url| own_urls.contains(url)));
        let Some(member) = by_url.or_else(|| members().find(|member| member.id == initial_id)) else {
            continue;
        };
        if member.disk_id.is_some() || !member.client_urls.is_empty() {
            return Err(bootstrapped(member.id, cluster, own_name));
        }
        // Keep looking: a later response may show that this member has already run.
        place = Some(Place { info, member });
    }

    let name = own_name.to_owned();
    let urls = own_urls.join(",");
    match place {
        Some(place) => Ok(place),
        None if is_removed(initial_id) => Err(JoinError::FormerMember { id: initial_id, name, urls }),
        None => Err(JoinError::Unlisted { cluster: with_data[0].cluster_id, name, urls }),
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
    fn an_empty_member_is_matched_by_peer_urls_before_its_id() {
        let given = cluster(&[("a", &["http://a:1"]), ("b", &["http://b:1"])]);
        let find =
            |members| find_place(&[&info(members)], &given, "b", MemberId(2)).map(|place| place.member.id);
        let served = |member| MemberInfo { disk_id: Some(5), ..member };
        // The member has other URLs now, and a new member has its old one.
        let moved = served(member(2, &["http://b:9"]));
        let new = member(3, &["http://b:1"]);

        assert!(matches!(find(vec![member(1, &["http://a:1"])]), Err(JoinError::Unlisted { .. })));
        assert!(matches!(find(vec![moved.clone()]), Err(JoinError::Bootstrapped { id: MemberId(2), .. })));
        assert!(matches!(find(vec![moved.clone(), new.clone()]), Ok(MemberId(3))));
        assert!(matches!(
            find(vec![moved, served(new)]),
            Err(JoinError::Bootstrapped { id: MemberId(3), .. })
        ));
    }

    #[test]
    fn only_a_late_member_of_the_same_bootstrap_writes_its_own_first_rows() {
        let given = cluster(&[("a", &["http://a:1"]), ("b", &["http://b:1"])]);
        let own = DirIdentity { cluster_id: ClusterId(1), member_id: MemberId(2) };
        let admit = |known: &[&ClusterInfo]| {
            find_place(known, &given, "b", own.member_id).map(|place| place.admission(own))
        };
        let same = info(vec![member(2, &["http://b:1"])]);
        let imported = info(vec![member(9, &["http://b:1"])]);
        let restored = ClusterInfo { cluster_id: ClusterId(8), ..same.clone() };
        let added_again = ClusterInfo { removed: vec![own.member_id], ..imported.clone() };

        assert!(matches!(admit(&[&same]), Ok(Admission::BootstrapLate)));
        assert!(matches!(admit(&[&imported]), Ok(Admission::Join(..))));
        assert!(matches!(admit(&[&restored]), Ok(Admission::Join(..))));
        assert!(matches!(admit(&[&added_again, &same]), Ok(Admission::Join(..))));
        assert!(matches!(admit(&[&same, &restored]), Err(JoinError::TwoClusters(..))));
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

//! Decides whether `--force-new-cluster` acts at this start.
//!
//! The flag acts only if the previous start did not have it, and only if the cluster cannot continue without it.
//! It drops no writes of a survivor that still runs, and writes that the backups have only with `--abandon-history`.

use std::time::{Duration, Instant};

use folkmoot_core::auth::rows::{check_complete, end_logins};
use folkmoot_core::cluster::Member;
use folkmoot_core::env::{Engine, WriteBatch};
use folkmoot_core::error::Fatal;
use folkmoot_core::limits::RECOVERY_REVISION_BUMP;
use folkmoot_core::mvcc::Rows;
use folkmoot_core::node::force_new_cluster;
use folkmoot_core::types::MemberId;
use folkmoot_peer::{ClusterInfo, DialError, PeerTls, fetch_log_end, probe};
use folkmoot_storage::{CheckedStore, DirIdentity, Marker};
use futures_util::future::join_all;

use super::bootstrap::check_not_behind;
use crate::backup::{BackupError, History, bump_above, list_before_recovery, marks, unchecked_revision};
use crate::config::{Config, InitialCluster, Settings};
use crate::member::{StartError, peer};

/// Pause between two queries of the other members.
const PAUSE: Duration = Duration::from_millis(200);
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(2);

/// The changes of a forced start.
pub struct Forced {
    rows: Rows,
    /// The member's revision before the bump, if no backups were in sight to compare it with.
    unchecked_revision: Option<i64>,
}

/// Returns the rows that make this member the only one of its cluster, if the flag is set and due. `is_new` says that
/// the member has no data yet: the flag would turn each new member into a separate cluster.
///
/// # Errors
/// `Force` if the flag is refused.
pub fn plan(
    settings: &Settings,
    tls: &PeerTls,
    store: &CheckedStore,
    is_new: bool,
) -> Result<Option<Forced>, StartError> {
    let config = &settings.config;
    if !config.force_new_cluster {
        return Ok(None);
    }
    if is_new || store.dir().has_marker(Marker::Forced) {
        tracing::warn!(
            "ignored --force-new-cluster, because the member is new or its previous start had the flag, too: \
             remove it; to use it again, first start the member once without it"
        );
        return Ok(None);
    }

    // Alone, the member would have no copy to differ from, and its scrub would pass.
    crate::member::refuse_recorded_damage(store.dir())
        .map_err(|error| StartError::Force(error.to_string()))?;
    check_complete(store.engine()).map_err(|error| StartError::Force(error.to_string()))?;

    let me = store.dir().identity();
    let mut state = store.replay()?;
    check_majority_is_lost(config, tls, me, &state.members)?;
    check_no_survivor_is_ahead(tls, store, &state.members)?;

    let histories = list_before_recovery(&config.backups).unwrap_or_else(|error| {
        tracing::warn!(
            %error,
            "cannot read the revisions at --backup-to: the backups may have writes that this member lacks, and \
             fencing tokens of an earlier recovery may repeat"
        );
        Vec::new()
    });
    // A member with data needs no valid initial cluster.
    let cluster = settings
        .initial_cluster()
        .unwrap_or_else(|_| InitialCluster::alone(&config.name, &settings.advertise_peer));

    let view = store.engine().view();
    let unreadable = |error: BackupError| StartError::Force(error.to_string());
    let marks = marks(&*view, &state.members).map_err(unreadable)?;
    let earlier_unchecked_revision = unchecked_revision(&*view).map_err(unreadable)?;
    check_not_behind(config, &cluster, &histories, &marks, earlier_unchecked_revision, &state.applied)?;

    let has_backups = histories.iter().any(History::is_written);
    let unchecked_revision = (!has_backups).then_some(state.applied.revision);

    // `force_new_cluster` adds one `RECOVERY_REVISION_BUMP` itself.
    let bump = bump_above(&histories, state.applied.revision) - RECOVERY_REVISION_BUMP;
    state.applied.bump_revision(bump).ok_or_else(|| StartError::Force("revision is too large".into()))?;

    let removed = "this member was removed; to use its data, restore from folkmoot snapshot save --data-dir";
    let rows = force_new_cluster(state, me.member_id).ok_or_else(|| StartError::Force(removed.into()))?;
    Ok(Some(Forced { rows, unchecked_revision }))
}

/// Writes the rows of [`plan`] durably, and makes later backups begin a new history.
///
/// Invalidates all logins, as a restore does, because log entries that this member lacks may have revoked some of them.
pub fn write(engine: &dyn Engine, forced: &Forced) -> Result<(), Fatal> {
    crate::backup::begin_history(engine, forced.unchecked_revision)?;
    forced.rows.write_to(engine)?;

    let mut logins = WriteBatch::new();
    end_logins(engine, &mut logins)?;
    engine.write(&logins)?;
    engine.flush()?;

    tracing::warn!(
        "removed all other members and bumped the revision; start this member without --force-new-cluster from \
         now on, and add new members with empty data directories"
    );
    Ok(())
}

/// Fails if the voters that respond are a majority together with this member, or if another member leads. The second
/// test finds a majority that this member cannot reach or does not list, and a member that was forced before.
///
/// Also fails beside another cluster that has a leader and lists this member, as a restored one does.
fn check_majority_is_lost(
    config: &Config,
    tls: &PeerTls,
    me: DirIdentity,
    members: &[Member],
) -> Result<(), StartError> {
    // A follower reports a lost leader for up to two election timeouts.
    let deadline = Instant::now() + 3 * Duration::from_millis(config.election_ms);
    loop {
        let Survivors { ids, mut names, has_leader } = find_survivors(tls, me, members)?;
        if ids.is_empty() {
            return Ok(());
        }

        let voters = || members.iter().filter(|member| !member.learner);
        let running_voters = voters().filter(|voter| voter.id == me.member_id || ids.contains(&voter.id));
        let is_majority = 2 * running_voters.count() > voters().count();
        if !is_majority && !has_leader {
            tracing::warn!(
                survivors = names.join(" "),
                "other survivors may have writes that this member lacks: keep their data directories, which \
                 folkmoot snapshot save --data-dir can read"
            );
            return Ok(());
        }
        if is_majority || Instant::now() >= deadline {
            names.dedup();
            return Err(StartError::Force(format!(
                "the cluster still has a majority, whose writes would be lost: start this member without the \
                 flag, or stop the other members first; responding: {}",
                names.join(" ")
            )));
        }
        // A minority still reports a leader. Query again until that report ends or the deadline passes.
        std::thread::sleep(PAUSE);
    }
}

/// Fails if another running member has a log that Raft would prefer in an election.
fn check_no_survivor_is_ahead(
    tls: &PeerTls,
    store: &CheckedStore,
    members: &[Member],
) -> Result<(), StartError> {
    let me = store.dir().identity();
    let others = members.iter().filter(|member| member.id != me.member_id);
    let urls = others.flat_map(|member| member.peer_urls.iter().map(move |url| (member, url)));
    let requests = urls.map(async |(member, url)| {
        let identity = probe(tls, url, RESPONSE_TIME_MAX).await.ok()?;
        let is_survivor = identity.cluster_id == me.cluster_id && identity.member == member.id;
        let end = fetch_log_end(tls, url, RESPONSE_TIME_MAX).await.ok().filter(|_| is_survivor)?;
        Some((end.term, end.index, &member.name))
    });
    let ends = peer::block_on(join_all(Vec::from_iter(requests))).map_err(StartError::Thread)?;

    let own = store.recovered().last();
    match ends.into_iter().flatten().max() {
        Some((term, index, name)) if (term, index) > (own.term, own.index) => {
            Err(StartError::Force(format!(
                "{name} has log entries that this member lacks, which may be acknowledged writes: force {name} instead; \
             only if its data is unusable, stop it and repeat this start; index={} own_index={}",
                index.0, own.index.0
            )))
        }
        _ => Ok(()),
    }
}

/// The other members that run. A member appears once for each URL at which it has responded.
#[derive(Default)]
struct Survivors {
    ids: Vec<MemberId>,
    /// Their descriptions for the operator.
    names: Vec<String>,
    /// Whether one of them reports a leader other than this member.
    has_leader: bool,
}

/// Queries each URL of the other members once. Fails if another cluster there has a leader and lists this member.
fn find_survivors(tls: &PeerTls, me: DirIdentity, members: &[Member]) -> Result<Survivors, StartError> {
    let own_member = members.iter().find(|member| member.id == me.member_id);
    let is_own_url = |url: &String| own_member.is_some_and(|own_member| own_member.peer_urls.contains(url));
    let lists_me =
        |info: &ClusterInfo| info.members.iter().flat_map(|member| &member.peer_urls).any(is_own_url);

    let others = members.iter().filter(|member| member.id != me.member_id);
    let (owners, urls): (Vec<&Member>, Vec<String>) =
        others.flat_map(|member| member.peer_urls.iter().map(move |url| (member, url.clone()))).unzip();
    let responses = peer::fetch_each(tls, &urls).map_err(StartError::Thread)?;

    let mut survivors = Survivors::default();
    for (member, response) in owners.into_iter().zip(responses) {
        let name = match response {
            Ok(info) if info.is_of_newcomer() => continue,
            Ok(info) if info.cluster_id == me.cluster_id => {
                survivors.has_leader |= info.leader.is_some_and(|leader| leader != me.member_id);
                format!("{}={}", member.name, member.peer_urls.join(","))
            }
            Ok(info) if info.leader.is_some() && lists_me(&info) => {
                return Err(StartError::Force(format!(
                    "another cluster serves at the addresses of this one, as after a restore, and each may have \
                     writes that the other lacks: to keep this member's data, stop that cluster first; to join \
                     that cluster, move this member's data aside, and start it without the flag; responding: {}",
                    member.name
                )));
            }
            // Another cluster, which has no leader or does not list this member.
            Ok(_) => continue,
            // A member that rejects the connection still runs: a start by hand may lack the unit file's certificates.
            Err(error) => match error.tried.first() {
                Some((_, error @ (DialError::Tls { .. } | DialError::Refused { .. }))) => {
                    format!("{} ({error})", member.name)
                }
                _ => continue,
            },
        };
        survivors.ids.push(member.id);
        survivors.names.push(name);
    }
    Ok(survivors)
}

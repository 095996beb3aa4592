//! What a starting member checks and proposes once there is a leader, before it accepts clients.

use std::time::Duration;

use folkmoot_core::auth::Caller;
use folkmoot_core::cluster::Member;
use folkmoot_core::codec;
use folkmoot_core::command::{Command, Kind};
use folkmoot_core::error::Error;
use folkmoot_core::node::Input;

use super::auth_file::AuthFile;
use super::{OUTAGE_POLL, auto, issuer_rules};
use crate::config::ClusterState;
use crate::member::NodeHandle;
use crate::version::{CLUSTER_VERSION, major_minor};

/// Publishes this member's name, URLs and disk id to the cluster, as soon as there is a leader.
///
/// # Errors
/// The initial corruption check is enabled and found this member corrupt, or `auth_file` is refused.
pub(super) async fn announce(node: &NodeHandle, auth_file: Option<AuthFile>) -> Result<(), String> {
    if node.disk().damage().placeholder().is_some() {
        repaired(node).await;
    }
    let settings = node.settings();
    if settings.initial_corrupt_check {
        check_state(node).await?;
    }

    let member = Member {
        id: node.member_id(),
        name: settings.config.name.clone(),
        peer_urls: settings.advertise_peer.clone(),
        client_urls: settings.advertise_client.clone(),
        zone: settings.config.zone.clone(),
        ..Member::default()
    };
    propose_until_done(node, codec::cluster::publish(&member), "publish the member").await;
    tracing::info!("local-member-id" = %member.id, "published local member to cluster through raft");

    let disk = codec::cluster::member_disk(node.member_id(), node.disk().data_dir().disk_id());
    propose_until_done(node, disk, "publish the member's disk").await;
    if settings.cluster_state == ClusterState::Auto {
        // A member that reports readiness must count for the quorum: the next one may be stopped then.
        auto::become_voter(node).await;
    }

    // The first member to run a newer version raises the cluster version.
    if major_minor(&node.status().cluster_version()) < major_minor(CLUSTER_VERSION) {
        let version = Command::new(Kind::ClusterVersion, CLUSTER_VERSION);
        propose_until_done(node, version, "set the cluster version").await;
    }
    if let Some(auth_file) = auth_file {
        repaired(node).await;
        auth_file.apply(node).await?;
    }
    let commit = |command| propose_until_done(node, command, "end the logins of changed rules");
    issuer_rules::end_logins_of_changed_rules(node, commit).await;
    Ok(())
}

/// Waits until a quorum has confirmed this member's state hash, or has shown it to be wrong.
async fn check_state(node: &NodeHandle) -> Result<(), String> {
    const PAUSE: Duration = Duration::from_millis(20);
    let status = node.status();
    // A lone member has no peer to compare with.
    if status.members().len() < 2 {
        return Ok(());
    }

    let decided = async {
        while !status.confirmed() && !status.corrupt() {
            node.core().notify(Input::CompareStates);
            tokio::time::sleep(PAUSE).await;
        }
    };
    if tokio::time::timeout(node.settings().request_timeout, decided).await.is_err() {
        // As in etcd, an unreachable peer does not prevent the start.
        tracing::warn!("skipped the initial corruption check: no quorum with equal states is reachable");
        return Ok(());
    }

    if !status.corrupt() {
        tracing::info!("finished initial corruption check: no corruption found");
        return Ok(());
    }

    if !node.settings().config.auto_repair {
        return Err(format!(
            "{} found data inconsistency with peers: start it with --auto-repair to copy the leader's state",
            node.member_id()
        ));
    }

    tracing::warn!("found data inconsistency with peers; waiting for the leader's state");
    repaired(node).await;
    Ok(())
}

/// Waits while this member's state is corrupt.
async fn repaired(node: &NodeHandle) {
    while node.status().corrupt() {
        tokio::time::sleep(OUTAGE_POLL).await;
    }
}

/// Proposes a command until it succeeds. Gives up only if it needs a finalized upgrade. `what` names the action in
/// the log.
async fn propose_until_done(node: &NodeHandle, command: Command, what: &str) {
    const PAUSE: Duration = Duration::from_millis(100);
    while let Err(error) = node.propose(&Caller::Member, command.clone()).await {
        if error == Error::NotFinalized.into() {
            tracing::warn!("cannot {what}: finalize the upgrade, then restart this member");
            return;
        }
        if error != Error::OutOfService.into() {
            tracing::warn!(?error, "cannot {what}, retrying");
        }
        tokio::time::sleep(PAUSE).await;
    }
}

//! The start of a member without data; see `docs/decisions/0053-bootstrap.md`.
//!
//! A cluster is created only when every initial member has answered that it sees no backups, and that it is empty or has
//! just created this same cluster. This module gathers the answers in rounds, `rules` decides, and `advice` reports.

mod advice;
mod backups;
mod restored;
mod rules;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use folkmoot_core::cluster::auto::{Newcomer, Standing, offered_id};
use folkmoot_peer::{ClusterInfo, PeerTls};
use folkmoot_storage::{DataDir, StorageError};
use tokio::sync::watch;
use tokio::time::sleep;

pub use self::backups::check_not_behind;
pub use self::restored::check_restored;
use self::rules::{Awaited, EmptyMember, Evidence, Step};
use crate::config::{ClusterState, InitialCluster, Settings};
use crate::http::{Listener, waiting};
use crate::member::peer::{self, Admission, PeerSocket};
use crate::member::{Certificates, StartError};

/// Pause between two rounds. With `auto`, a member that misses the first election has to join as a replacement.
const PAUSE: Duration = Duration::from_millis(100);
/// A shorter wait is part of a normal start, and is not reported.
const QUIET: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// The bound ports of a process that is not a member yet.
#[derive(Clone, Copy)]
pub struct Ports<'a> {
    pub peers: &'a [PeerSocket],
    pub clients: &'a [Listener],
}

/// Waits, without a limit, until a member with an empty directory may start. Returns `None` if the directory has
/// received data meanwhile.
///
/// # Errors
/// A cluster exists that the member cannot enter, the restore failed, or a port or the directory cannot be used.
pub fn wait(
    settings: &Settings,
    ports: Ports<'_>,
    certificates: &mut Certificates,
) -> Result<Option<Admission>, StartError> {
    let config = &settings.config;
    let state = settings.cluster_state;
    let cluster = settings.initial_cluster()?;
    // A joining member cannot create a cluster, and without backups there is no evidence to wait for.
    if state == ClusterState::Existing && config.backups.to.is_empty() {
        return look_up(settings, &cluster, &certificates.peers).map(Some);
    }

    let new = settings.new_cluster()?;
    let was_used = DataDir::was_used(&config.data_dir)?;
    let newcomer = Newcomer {
        initial: new.identity.member_id,
        offered: offered_id(new.identity.member_id, rand::random()),
        cluster_exists: was_used,
    };
    let member = EmptyMember { config, state, cluster: &cluster, new: &new, newcomer };
    if was_used && member.is_replaceable() {
        tracing::warn!(
            "data directory has held a member, so it creates no cluster; delete its file LOCK to allow that"
        );
    }

    certificates.add_self_signed(settings, &config.data_dir)?;
    let directory = Directory { path: config.data_dir.clone(), was_used };
    let rounds = run_rounds(member, settings, &directory, ports, certificates);
    peer::block_on(rounds).map_err(StartError::Thread)?
}

/// Finds the place that an operator has added for this member.
pub fn look_up(
    settings: &Settings,
    cluster: &InitialCluster,
    tls: &PeerTls,
) -> Result<Admission, StartError> {
    let (identity, info) = peer::find_cluster(tls, cluster, &settings.config.name, &settings.advertise_peer)?;
    Ok(Admission::Join(identity, info))
}

/// Gathers evidence and decides, round after round, until the member may start. Returns `None` if the directory has
/// received data meanwhile.
async fn run_rounds(
    mut member: EmptyMember<'_>,
    settings: &Settings,
    directory: &Directory,
    ports: Ports<'_>,
    certificates: &Certificates,
) -> Result<Option<Admission>, StartError> {
    let new = member.new;
    let listing =
        backups::keep_listing(&member.config.backups, member.cluster).map_err(StartError::Thread)?;
    let standing = watch::Sender::new(member.standing());
    let describe = {
        let cluster_id = new.identity.cluster_id;
        let directory = directory.clone();
        let standing = standing.subscribe();
        let listing = listing.clone();
        move || {
            // The others act on the report that this directory is empty, so each report checks it again.
            let standing = if directory.has_changed() { Standing::Used } else { *standing.borrow() };
            ClusterInfo::of_newcomer(cluster_id, standing, listing.borrow().report())
        }
    };
    peer::serve_as_newcomer(ports.peers, certificates, describe)?;
    let mut reporter = Reporter::new(ports.clients, certificates);

    loop {
        let backups = listing.borrow().clone();
        let responses = peer::query_others(&new.members, new.identity.member_id, &certificates.peers).await;
        let evidence = Evidence { responses, backups };

        let step = if directory.has_changed() {
            if directory.is_complete()? {
                return Ok(None);
            }
            Step::Wait(Awaited::Directory)
        } else {
            member.decide(&evidence)?
        };
        match step {
            Step::Start(admission) => return Ok(Some(admission)),
            Step::LookUp => return look_up(settings, member.cluster, &certificates.peers).map(Some),
            Step::Restore(history) => {
                tracing::warn!(history, "all initial members are empty, restoring the newest backup");
                reporter.fail_health_checks("member is restoring the newest backup".into())?;
                backups::restore(member.config, &history).await?;
                return Ok(None);
            }
            Step::Wait(awaited) => reporter.report(&member, &awaited, &evidence)?,
        }

        standing.send_replace(member.standing());
        sleep(PAUSE).await;
    }
}

/// The empty data directory. It stays unlocked, so that a restore can fill it.
#[derive(Clone)]
struct Directory {
    path: PathBuf,
    was_used: bool,
}

impl Directory {
    /// Returns whether another process has begun to fill the directory. An unreadable directory counts as changed.
    fn has_changed(&self) -> bool {
        DataDir::has_data(&self.path).unwrap_or(true) || (!self.was_used && DataDir::looks_used(&self.path))
    }

    /// Returns whether it has data, and the process that wrote the data has released it.
    fn is_complete(&self) -> Result<bool, StorageError> {
        if matches!(DataDir::has_data(&self.path), Ok(false)) {
            return Ok(false);
        }
        // `was_used` takes the directory's lock, so it fails while the writer holds that. Its value is not needed.
        match DataDir::was_used(&self.path) {
            Err(StorageError::Locked { .. }) => Ok(false),
            _ => DataDir::has_data(&self.path),
        }
    }
}

/// Shows the wait in the log and in health checks.
struct Reporter<'a> {
    listeners: &'a [Listener],
    certificates: &'a Certificates,
    reason: watch::Sender<String>,
    began: Instant,
    logged_at: Instant,
}

impl<'a> Reporter<'a> {
    fn new(listeners: &'a [Listener], certificates: &'a Certificates) -> Self {
        let began = Instant::now();
        Self { listeners, certificates, reason: watch::Sender::default(), began, logged_at: began }
    }

    /// Logs the wait, and shows it in health checks. Does nothing within [`LOG_INTERVAL`] of the previous report, or
    /// within [`QUIET`] if the reason has changed.
    fn report(
        &mut self,
        member: &EmptyMember<'_>,
        awaited: &Awaited,
        evidence: &Evidence<'_>,
    ) -> Result<(), StartError> {
        let summary = advice::summary(member, awaited, evidence);
        let interval = if *self.reason.borrow() == summary { LOG_INTERVAL } else { QUIET };
        if self.logged_at.elapsed() < interval {
            return Ok(());
        }

        self.logged_at = Instant::now();
        advice::log(member, awaited, evidence, self.began.elapsed());
        self.fail_health_checks(summary)
    }

    /// Sets the reason that health checks report. The first call starts to answer them, and to turn clients away.
    fn fail_health_checks(&self, reason: String) -> Result<(), StartError> {
        let is_first = self.reason.send_replace(reason).is_empty();
        if is_first {
            let tls = self.certificates.client_acceptor.as_ref();
            waiting::serve(self.listeners, tls, &self.reason).map_err(StartError::Thread)?;
        }
        Ok(())
    }
}

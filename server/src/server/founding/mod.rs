//! The start of a member without data; see `docs/decisions/0053-founding.md`.
//!
//! An empty member never founds or outvotes a cluster while it can see that data exists: at a member that responds or
//! connects, or in its `backups`. This module gathers the evidence in rounds, `rules` decides, and `advice` reports.
//! Evidence never stops a member that has data or has voted, unless it is forced.

mod advice;
mod backups;
mod rules;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use folkmoot_core::cluster::auto::{Newcomer, Standing};
use folkmoot_core::cluster::rows;
use folkmoot_core::types::{ClusterId, MemberId};
use folkmoot_peer::{ClusterInfo, Dialler, PeerTls};
use folkmoot_storage::{CheckedStore, DataDir, StorageError};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;

use self::backups::Listing;
pub use self::backups::check_not_behind;
use self::rules::{Awaited, Evidence, Founder, Step, UNDECIDED};
use crate::config::{ClusterState, InitialCluster, ServiceUrl, Settings};
use crate::http::{Listener, waiting};
use crate::member::peer::{self, Admission, JoinError, PeerSocket};
use crate::member::{Certificates, NodeHandle, StartError};

/// Pause between two rounds. With `auto`, a member that misses the first election has to join as a replacement.
const PAUSE: Duration = Duration::from_millis(100);
/// Time to listen for members on this machine. They dial a closed port at least every 100 ms.
const LISTEN_LOCAL: Duration = Duration::from_millis(250);
/// Time to listen for members elsewhere. If this machine was down, an attempt takes 1 s, and the pause up to 2 s.
const LISTEN_REMOTE: Duration = Duration::from_secs(3);
/// A member that has not connected for this long has stopped.
const DIALLER_LIFETIME: Duration = Duration::from_secs(5);
/// Further diallers displace the oldest one.
const DIALLERS_MAX: usize = 64;
/// A shorter wait is part of a normal start, and is not reported.
const QUIET: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// Pause between two queries of a running member that has not voted yet.
const BLANK_PAUSE: Duration = Duration::from_millis(500);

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
    let newcomer = (state == ClusterState::Auto && new.members.len() > 1).then(|| Newcomer {
        initial: new.identity.member_id,
        offered: MemberId(rand::random::<u64>().max(1)),
        cluster_exists: was_used,
    });
    if was_used && newcomer.is_some() {
        tracing::warn!(
            "data directory has held a member, so it creates no cluster; delete its file LOCK to allow that"
        );
    }

    certificates.add_self_signed(settings, &config.data_dir)?;
    let founder =
        Founder { config, state, cluster: &cluster, new: &new, newcomer, witnesses: BTreeSet::new() };
    let directory = Directory { path: config.data_dir.clone(), was_used };
    let rounds = run_rounds(founder, settings, &directory, ports, certificates);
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
    mut founder: Founder<'_>,
    settings: &Settings,
    directory: &Directory,
    ports: Ports<'_>,
    certificates: &Certificates,
) -> Result<Option<Admission>, StartError> {
    let new = founder.new;
    let listing =
        backups::keep_listing(&founder.config.backups, founder.cluster).map_err(StartError::Thread)?;
    let port =
        PeerPort::open(new.identity.cluster_id, directory, listing.clone(), ports.peers, certificates)?;
    let mut reporter = Reporter::new(ports.clients, certificates);
    let listen_until = Instant::now() + listen_time(settings);

    loop {
        let backups = listing.borrow().clone();
        let responses = peer::query_others(&new.members, new.identity.member_id, &certificates.peers).await;
        let listen_left = listen_until.saturating_duration_since(Instant::now());
        let evidence =
            Evidence { responses, diallers: port.diallers(), backups, has_listened: listen_left.is_zero() };

        let step = if directory.has_changed() {
            if directory.is_complete()? {
                return Ok(None);
            }
            Step::Wait(Awaited::Directory)
        } else {
            founder.decide(&evidence).inspect_err(|error| directory.remember(error, &evidence))?
        };
        match step {
            Step::Start(admission) => return Ok(Some(admission)),
            Step::LookUp => return look_up(settings, founder.cluster, &certificates.peers).map(Some),
            Step::Restore(history) => {
                tracing::warn!(history, "all initial members are empty, restoring the newest backup");
                reporter.fail_health_checks("member is restoring the newest backup".into())?;
                backups::restore(founder.config, &history).await?;
                return Ok(None);
            }
            Step::Wait(awaited) => reporter.report(&founder, &awaited, &evidence)?,
        }

        *port.standing.lock() = founder.standing(&evidence);
        let pause = if evidence.has_listened { PAUSE } else { PAUSE.min(listen_left) };
        sleep(pause).await;
    }
}

/// Returns how long to wait for members with data to connect, before their absence counts as evidence.
fn listen_time(settings: &Settings) -> Duration {
    // No member table can list a port that the system has only just chosen.
    if settings.listen_peer.iter().all(|url| url.port == 0) {
        return Duration::ZERO;
    }

    let is_local = |url: &String| {
        let ip = ServiceUrl::parse(url).ok().and_then(|url| url.bind_ip());
        ip.is_some_and(|ip| ip.is_loopback() || ip.is_unspecified())
    };
    if settings.advertise_peer.iter().all(is_local) { LISTEN_LOCAL } else { LISTEN_REMOTE }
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

    /// Marks the directory as used if a refused start has shown that data exists. A supervisor repeats the start until
    /// the member with the data is down, and the evidence is then gone.
    fn remember(&self, refusal: &JoinError, evidence: &Evidence<'_>) {
        let data_exists = matches!(refusal, JoinError::Dialled(_)) || evidence.known().any(peer::has_data);
        if data_exists && let Err(error) = DataDir::reserve(&self.path) {
            tracing::warn!(%error, "cannot mark the data directory, a later start may create an empty cluster");
        }
    }
}

/// The state behind the peer ports.
struct PeerPort {
    standing: Mutex<Standing>,
    /// Each dialler with the time of its last connection, oldest first.
    dials: Mutex<Vec<(Dialler, Instant)>>,
}

impl PeerPort {
    /// Starts to answer queries on the peer ports, and to record the members that connect.
    fn open(
        cluster_id: ClusterId,
        directory: &Directory,
        listing: watch::Receiver<Listing>,
        sockets: &[PeerSocket],
        certificates: &Certificates,
    ) -> Result<Arc<Self>, StartError> {
        let port = Arc::new(Self { standing: Mutex::new(UNDECIDED), dials: Mutex::default() });
        let described = Arc::clone(&port);
        let directory = directory.clone();
        let describe = move || {
            // The others act on the report that this directory is empty, so each report checks it again.
            let standing = if directory.has_changed() { Standing::Used } else { *described.standing.lock() };
            ClusterInfo::of_newcomer(cluster_id, standing, listing.borrow().report())
        };

        let dialled = Arc::clone(&port);
        peer::serve_as_newcomer(sockets, certificates, describe, move |dialler| dialled.record(dialler))?;
        Ok(port)
    }

    /// Records a connection. If the list is full, it displaces the oldest dialler.
    fn record(&self, dialler: Dialler) {
        let mut dials = self.dials.lock();
        dials.retain(|(known, _)| *known != dialler);
        if dials.len() == DIALLERS_MAX {
            dials.remove(0);
        }
        dials.push((dialler, Instant::now()));
    }

    /// Returns the members that have connected within [`DIALLER_LIFETIME`].
    fn diallers(&self) -> Vec<Dialler> {
        let dials = self.dials.lock();
        dials.iter().filter(|(_, at)| at.elapsed() < DIALLER_LIFETIME).map(|(dialler, _)| *dialler).collect()
    }
}

/// Shows the wait in the log and in health checks.
struct Reporter<'a> {
    listeners: &'a [Listener],
    certificates: &'a Certificates,
    reason: watch::Sender<String>,
    turns_clients_away: bool,
    began: Instant,
    logged_at: Instant,
}

impl<'a> Reporter<'a> {
    fn new(listeners: &'a [Listener], certificates: &'a Certificates) -> Self {
        let began = Instant::now();
        Self {
            listeners,
            certificates,
            reason: watch::Sender::default(),
            turns_clients_away: false,
            began,
            logged_at: began,
        }
    }

    /// Logs the wait, and shows it in health checks. Does nothing within [`LOG_INTERVAL`] of the previous report, or
    /// within [`QUIET`] if the reason has changed.
    fn report(
        &mut self,
        founder: &Founder<'_>,
        awaited: &Awaited,
        evidence: &Evidence<'_>,
    ) -> Result<(), StartError> {
        let summary = advice::summary(awaited);
        let interval = if *self.reason.borrow() == summary { LOG_INTERVAL } else { QUIET };
        if self.logged_at.elapsed() < interval {
            return Ok(());
        }

        self.logged_at = Instant::now();
        advice::log(founder, awaited, evidence, self.began.elapsed());
        self.fail_health_checks(summary)?;

        // `Silence` is the short time in which every empty member listens for members with data. Early clients can wait
        // for its end.
        if *awaited != Awaited::Silence && !self.turns_clients_away {
            self.turns_clients_away = true;
            waiting::turn_clients_away(self.listeners).map_err(StartError::Thread)?;
        }
        Ok(())
    }

    /// Sets the reason that health checks report. The first call starts to answer them.
    fn fail_health_checks(&self, reason: String) -> Result<(), StartError> {
        let is_first = self.reason.send_replace(reason).is_empty();
        if is_first {
            let tls = self.certificates.client_acceptor.as_ref();
            waiting::serve(self.listeners, tls, &self.reason).map_err(StartError::Thread)?;
        }
        Ok(())
    }
}

/// Queries the others if the store has only the first rows of a new cluster: such a member is still empty.
///
/// # Errors
/// Another member has data that this one could outvote.
pub fn check_blank_store(store: &CheckedStore, tls: &PeerTls) -> Result<(), StartError> {
    let own_identity = store.dir().identity();
    let (members, _, version) = rows::load(store.engine())?;
    let term = store.recovered().hard_state.term;
    let standing =
        Standing::of_member(own_identity.member_id, term, store.applied().index, !version.is_empty());
    if standing == Standing::Used {
        return Ok(());
    }

    let members = Vec::from_iter(members.iter().cloned());
    let responses = peer::block_on(peer::query_others(&members, own_identity.member_id, tls))
        .map_err(StartError::Thread)?;
    Ok(peer::check_blank(&responses, own_identity, store.dir().disk_id())?)
}

/// Repeats [`check_blank_store`] for a running member. Never returns once that member has voted.
pub async fn watch_blank_member(node: &NodeHandle, tls: &PeerTls) -> JoinError {
    let is_blank = || peer::standing(node.member_id(), node.status()) != Standing::Used;
    let dir = node.data_dir();
    while is_blank() {
        sleep(BLANK_PAUSE).await;
        let members = node.status().members();
        let responses = peer::query_others(&members, node.member_id(), tls).await;
        if let Err(error) = peer::check_blank(&responses, dir.identity(), dir.disk_id())
            // The member may have voted during the query.
            && is_blank()
        {
            return error;
        }
    }
    std::future::pending().await
}

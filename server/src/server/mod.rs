//! Starts and stops a server.
//!
//! Start: check the settings, read the certificates, bind the ports, contact the other members if this one is new, lock
//! the data directory, open engine and log, start the threads, wait for a leader, publish this member's name and URLs,
//! and accept clients.
//!
//! Stop: hand leadership over, end watch streams and calls, then stop the core, the transport and the log. The engine
//! is last: it is flushed, so that the next start replays less of the log. Its last changes then go to the backups.
//!
//! A thread that has failed is never restarted.

mod auth_file;
mod auto;
mod bootstrap;
mod cluster_secrets;
mod declared_users;
mod disk_wait;
mod duplicate;
mod force;
mod issuer_rules;
mod next_start;
mod placeholder;
mod signals;
mod store;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use folkmoot_core::auth::Caller;
use folkmoot_core::cluster::Member;
use folkmoot_core::codec;
use folkmoot_core::command::{Command, Kind};
use folkmoot_core::error::Error;
use folkmoot_core::node::Input;
use folkmoot_tls::Acceptor;
use tokio::sync::watch;

use self::auth_file::AuthFile;
use crate::auth::issuers::Issuer;
use crate::backup::{LastRound, Schedule, record_revision};
use crate::config::{ClusterState, Config, ServiceUrl, Settings};
use crate::http::{Listener, Runtimes, Serves, Service, by_address, listener, scan_while_leading};
use crate::limits::MemoryMonitor;
use crate::member::peer::PeerSocket;
use crate::member::{
    Certificates, NodeHandle, StartError, StartedMember, Threads, Unreadable, acceptor_for, spawn_thread,
    start_member,
};
use crate::os::raise_file_limit;
use crate::upkeep;
use crate::version::{CLUSTER_VERSION, ETCD_VERSION, major_minor};

/// Interval at which a stopping server checks whether a defragmentation has ended.
const DEFRAGMENTATION_POLL: Duration = Duration::from_millis(10);
/// Interval at which a starting server checks whether it is out of service.
const OUTAGE_POLL: Duration = Duration::from_millis(50);
/// Pause before a member that already runs on a placeholder starts again.
const RESTART_PAUSE: Duration = Duration::from_millis(500);
/// Time that a removed member keeps running, to notify the other members that it has applied its removal.
const REMOVAL_GRACE: Duration = Duration::from_secs(1);

/// Reason why a server exited without being asked to.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The server could not be started.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The server failed while it ran.
    #[error("server failed: {0}")]
    Failed(String),
}

/// A server in this process. Dropping it shuts it down.
pub struct Server {
    addresses: Vec<SocketAddr>,
    metrics_addresses: Vec<SocketAddr>,
    node: NodeHandle,
    stopping: watch::Sender<bool>,
    runtimes: Option<Runtimes>,
    threads: Threads,
    last_backup: Option<LastRound>,
}

impl Server {
    /// Starts a server and returns when it accepts clients, or finds that its member has been [removed](Self::removed).
    /// If its data is unusable and other members can repair it, that includes the repair.
    ///
    /// # Errors
    /// Returns the first error encountered, after stopping everything that had already started.
    pub fn start(config: Config) -> Result<Self, StartError> {
        Self::start_or_repair(&config, None)
    }

    /// Starts the member, and starts it again on a placeholder whenever damage stops it.
    fn start_or_repair(config: &Config, mut unreadable: Option<Unreadable>) -> Result<Self, StartError> {
        loop {
            let error = match Self::start_once(config.clone(), unreadable.as_ref()) {
                Ok(server) => return Ok(server),
                Err(error) => error,
            };
            let is_placeholder_refused = unreadable.is_some() && !matches!(error, StartError::Damaged(_));
            if is_placeholder_refused || error.unreadable().is_none() || !placeholder::is_repairable(config) {
                return Err(error);
            }

            if unreadable.is_some() {
                std::thread::sleep(RESTART_PAUSE);
            }
            unreadable = error.unreadable();
        }
    }

    fn start_once(config: Config, unreadable: Option<&Unreadable>) -> Result<Self, StartError> {
        let mut settings = config.validate()?;
        log_settings(&settings);
        let auth_file = AuthFile::of(&config)?;
        let issuers =
            config.issuers_file.as_deref().map(|path| Issuer::load_all(path, &config)).transpose()?;
        let backups = Schedule::new(&config.backups)?;
        crate::backup::check_outside(&config.backups, &config.data_dir)?;
        let mut certificates = Certificates::load(&settings)?;

        let listeners = listener::bind(&settings)?;
        let peer_sockets = take_ports(&settings.listen_peer)?;
        if settings.advertise_client.is_empty() {
            settings.advertise_client = advertised(&listeners);
        }

        let ports = bootstrap::Ports { peers: &peer_sockets, clients: &listeners };
        let opened = loop {
            let opened = match unreadable {
                Some(unreadable) => placeholder::open(&config, unreadable.clone()),
                None => store::open(&settings, ports, &mut certificates),
            };
            match opened {
                Ok(opened) => break opened,
                Err(error) => {
                    disk_wait::wait(error, &config, &listeners, certificates.client_acceptor.as_ref())?
                }
            }
        };
        certificates.add_self_signed(&settings, &settings.config.data_dir)?;
        let client_acceptor = certificates.client_acceptor.clone();
        let peer_tls = certificates.peers.clone();
        let restored_revision = opened.restored_revision;
        let member = start_member(settings, opened, peer_sockets, certificates)?;
        let mut server = Self::around(member)?;

        let backup_key = backups.as_ref().and_then(Schedule::key_digest);
        next_start::watch(&server.node, backup_key).map_err(StartError::Thread)?;
        let runtimes = server.runtimes.as_ref().expect("not stopped yet");
        server.node.authenticator().trust(issuers.unwrap_or_default());
        for issuer in server.node.authenticator().issuers() {
            runtimes.spawn(Arc::clone(issuer).keep_keys_current());
        }
        if server.node.settings().cluster_state == ClusterState::Auto {
            runtimes.spawn(auto::replace_lost_members(server.node.clone(), peer_tls));
        }
        runtimes.spawn(crate::monitor::check_cluster(server.node.clone()));
        if let Some(problem_scanner) = &server.node.settings().config.problem_scanner {
            runtimes.spawn(scan_while_leading(server.node.clone(), Arc::clone(problem_scanner)));
        }
        if let Some(backups) = backups {
            server.last_backup = Some(LastRound::of(&backups));
            runtimes.spawn(backups.standby(server.node.clone()));
            runtimes.spawn(backups.run(server.node.clone()));
        }

        let (for_metrics, mut for_clients) =
            listeners.into_iter().partition(|listener: &Listener| listener.serves == Serves::Metrics);
        // Start these listeners before there is a leader, so that health checks can report its absence.
        server.accept(for_metrics, client_acceptor.as_ref())?;
        let announced = server.announce(auth_file);
        loop {
            match announced.recv_timeout(OUTAGE_POLL) {
                Ok(Ok(())) => break,
                Ok(Err(reason)) => {
                    let unreadable = server.node.lifecycle().fatal_handler().unreadable();
                    return Err(unreadable.map_or(StartError::Failed(reason), StartError::Damaged));
                }
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(StartError::Failed("first runtime ended".into()));
                }
                Err(RecvTimeoutError::Timeout) => {}
            }
            // This start may take until an operator acts. Its clients must be refused, or they would hang.
            if server.node.status().out_of_service().is_some() {
                server.accept(std::mem::take(&mut for_clients), client_acceptor.as_ref())?;
            }
        }

        // A removed member cannot catch up, so it would serve old keys, and accept old tokens.
        if !server.node.status().is_removed() {
            // Not before there is a leader: members that are still being restored would get a larger bump.
            let revision = server.node.reader().revision();
            // A start that was interrupted during the wait is repeated with the same flags and the same revision.
            let is_recovery = config.force_new_cluster || restored_revision == Some(revision);
            record_revision(&config.backups, revision, is_recovery);
            duplicate::check(&server.node)?;
            server.runtimes.as_ref().expect("not stopped yet").spawn(duplicate::watch(server.node.clone()));
            server.node.status().set_accepts_clients();
            server.accept(for_clients, client_acceptor.as_ref())?;
        }
        Ok(server)
    }

    /// Starts the runtimes and the periodic tasks of a member. No clients are accepted yet.
    fn around(member: StartedMember) -> Result<Self, StartError> {
        let StartedMember {
            threads,
            nodes,
            stopping,
            leaderless,
            hash_messages,
            scrub_messages,
            repair_messages,
        } = member;
        let node = nodes[0].clone();
        let monitor = Arc::downgrade(&node.budgets().memory);
        spawn_thread("memory", node.lifecycle().fatal_handler(), move || MemoryMonitor::run(&monitor), || {})
            .map_err(StartError::Thread)?;

        let runtimes = Runtimes::start(nodes).map_err(StartError::Thread)?;
        runtimes.spawn(upkeep::watch_for_a_leader(node.clone(), leaderless));
        runtimes.spawn(upkeep::compact_from_time_to_time(node.clone()));
        runtimes.spawn(upkeep::watch_the_quota(node.clone()));
        runtimes.spawn(upkeep::compact_near_quota(node.clone()));
        runtimes.spawn(upkeep::watch_the_disk(node.clone()));
        runtimes.spawn(upkeep::clear_space_alarms(node.clone()));
        runtimes.spawn(upkeep::check_for_corruption(node.clone(), hash_messages));
        runtimes.spawn(upkeep::scrub(node.clone(), scrub_messages));
        runtimes.spawn(upkeep::repair(node.clone(), repair_messages));
        runtimes.spawn(upkeep::maintain_logins(node.clone()));
        runtimes.spawn(upkeep::record_token_uses(node.clone()));
        runtimes.spawn(upkeep::watch_token_expiries(node.clone()));

        Ok(Self {
            addresses: Vec::new(),
            metrics_addresses: Vec::new(),
            node,
            stopping,
            runtimes: Some(runtimes),
            threads,
            last_backup: None,
        })
    }

    /// Returns the first address on which clients are served.
    ///
    /// # Panics
    /// If clients are served only on Unix sockets, or if the member was removed before it started.
    pub fn client_addr(&self) -> SocketAddr {
        self.addresses[0]
    }

    /// Returns the URLs that are published to clients, at least one.
    pub fn client_urls(&self) -> &[String] {
        &self.node.settings().advertise_client
    }

    /// Returns all addresses on which clients are served with gRPC.
    pub fn client_addrs(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Returns the addresses that serve only metrics and health checks.
    pub fn metrics_addrs(&self) -> &[SocketAddr] {
        &self.metrics_addresses
    }

    /// Returns this member's id.
    pub fn member_id(&self) -> u64 {
        self.node.member_id().0
    }

    /// Waits until this member has been removed from its cluster.
    pub async fn removed(&self) {
        removed(&self.node).await;
    }

    /// Waits until the server fails and returns the reason.
    pub async fn failed(&self) -> String {
        self.node.lifecycle().fatal_handler().failed().await
    }

    /// Ends all calls, writes all data, and stops the server.
    ///
    /// # Errors
    /// Returns the failure reason if the server had already failed, or fails during shutdown.
    pub fn shutdown(mut self) -> Result<(), String> {
        self.stop();
        self.node.lifecycle().fatal_handler().failure().map_or(Ok(()), Err)
    }

    /// Stops without handing leadership over, so that the others have to detect the loss; for tests.
    /// All acknowledged writes are kept.
    #[doc(hidden)]
    pub fn abandon(mut self) {
        self.last_backup = None;
        self.end();
    }

    /// In the background, waits for a leader, publishes name and client URLs to the cluster, and applies `auth_file`.
    fn announce(&self, auth_file: Option<AuthFile>) -> Receiver<Result<(), String>> {
        let runtimes = self.runtimes.as_ref().expect("not stopped yet");
        let (sender, receiver) = std::sync::mpsc::channel();
        let node = self.node.clone();
        runtimes.spawn(async move {
            let result = tokio::select! {
                checked = announce(&node, auth_file) => checked,
                () = removed(&node) => Ok(()),
                reason = node.lifecycle().fatal_handler().failed() => Err(reason),
            };
            // The starting thread waits for the result.
            let _ = sender.send(result);
        });
        receiver
    }

    /// Starts to serve on `listeners`, and records their addresses.
    fn accept(&mut self, listeners: Vec<Listener>, tls: Option<&Acceptor>) -> Result<(), StartError> {
        let runtimes = self.runtimes.as_ref().expect("not stopped yet");
        for listener in listeners {
            let urls = listener.urls.clone();
            let serves = listener.serves;
            let place = listener.place();
            if matches!(serves, Serves::Everything | Serves::Grpc) {
                self.addresses.extend(listener.address());
            } else if serves == Serves::Metrics {
                self.metrics_addresses.extend(listener.address());
            }

            let service = Service::new(acceptor_for(&urls, tls), serves);
            runtimes.accept(listener, service, self.node.clone()).map_err(StartError::Thread)?;
            log_serving(&urls, serves, &place);
        }
        Ok(())
    }

    /// Transfers leadership while this member is still serving, so that the others need not wait for an election
    /// timeout. Waits for at most two election timeouts.
    fn hand_over(&self) {
        let Some(runtimes) = &self.runtimes else { return };
        let has_failed = self.node.lifecycle().fatal_handler().failure().is_some();
        if has_failed || self.node.status().leader() != Some(self.node.member_id()) {
            return;
        }

        let (sender, receiver) = std::sync::mpsc::channel();
        let node = self.node.clone();
        runtimes.spawn(async move {
            if let Err(error) = node.core().step_down().await {
                tracing::warn!(?error, "cannot transfer leadership before shutdown");
            }
            // Fails if the wait has timed out.
            let _ = sender.send(());
        });

        let election = Duration::from_millis(self.node.settings().config.election_ms);
        // On a timeout, the other members elect a leader.
        let _ = receiver.recv_timeout(2 * election);
    }

    /// Transfers leadership, ends the server, and then saves the last changes to the backups, if there are any.
    fn stop(&mut self) {
        let node = self.node.clone();
        if let Some(unreadable) = node.lifecycle().fatal_handler().unreadable() {
            node.disk().damage().stopped_by(&unreadable);
        }

        let last_backup = self.last_backup.take();
        let mut stop = || {
            self.hand_over();
            self.end();
        };
        match last_backup {
            Some(last_backup) => last_backup.run_after(&node, stop),
            None => stop(),
        }
    }

    /// Ends all calls and threads. Does nothing the second time.
    fn end(&mut self) {
        let Some(runtimes) = self.runtimes.take() else { return };
        self.stopping.send_replace(true);
        self.threads.stop_watching();
        runtimes.join();
        self.threads.stop();

        // A defragmentation outlives its runtime, and must not change files after the directory is unlocked. It holds
        // `whole_store`, so cancel it until that lock is free.
        while self.node.budgets().whole_store.try_lock().is_err() {
            self.node.disk().engine().current().cancel_compaction();
            std::thread::sleep(DEFRAGMENTATION_POLL);
        }

        if let Some(traces) = &self.node.counters().traces {
            traces.stop();
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Serves until the process receives SIGINT or SIGTERM, then shuts down and re-raises the signal, so that the exit
/// status reflects it. Returns only on an error, after the member was removed, if `LLVM_PROFILE_FILE` is set, or if the
/// signal cannot kill the process (PID 1 in a container). Calls `ready` once the server accepts clients, and drops its
/// result before the server shuts down.
///
/// # Errors
/// The reason why the server did not start, or why it failed.
pub fn run<Guard>(config: Config, ready: impl FnOnce(&Server) -> Guard) -> Result<(), RunError> {
    raise_file_limit();
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(StartError::Thread)?;
    // Install the signal handlers before anything that can block, such as waiting for a quorum: PID 1 in a container
    // ignores any signal that has no handler.
    let mut signals =
        runtime.block_on(async { signals::StopSignals::listen() }).map_err(StartError::Thread)?;

    let mut server = runtime.block_on(start_unless_signalled(config.clone(), None, &mut signals))?;
    let guard = server.node.status().accepts_clients().then(|| ready(&server));
    if guard.is_some() {
        signals::notify_systemd("READY=1");
    }

    let ended = loop {
        let ended = runtime.block_on(signals.wait(server.failed(), server.removed()));
        let (signals::Ended::Failed(_), Some(unreadable)) =
            (&ended, server.node.lifecycle().fatal_handler().unreadable())
        else {
            break ended;
        };

        drop(server);
        if !placeholder::is_repairable(&config) {
            return Err(RunError::Failed(unreadable.cause));
        }
        server = runtime.block_on(start_unless_signalled(config.clone(), Some(unreadable), &mut signals))?;
    };

    signals::notify_systemd("STOPPING=1");
    drop(guard);
    match ended {
        signals::Ended::Removed => {
            std::thread::sleep(REMOVAL_GRACE);
            tracing::warn!(
                error = "the member has been permanently removed from the cluster",
                "server error"
            );
            tracing::warn!(
                advice = "after --force-new-cluster, keep a copy: it may have writes that the cluster lacks",
                "data-dir used by this member must be removed"
            );
            server.shutdown().map_err(RunError::Failed)?;
            tracing::info!("closed etcd server");
            Ok(())
        }
        signals::Ended::Failed(reason) => {
            // Ends all pending calls.
            drop(server);
            Err(RunError::Failed(reason))
        }
        signals::Ended::Signal(signal) => {
            tracing::info!(signal = signal.name(), "received signal; shutting down");
            tracing::info!("closing etcd server");
            server.shutdown().map_err(RunError::Failed)?;
            tracing::info!("closed etcd server");
            signal.die();
            Ok(())
        }
    }
}

/// Starts a server on another thread. If a signal arrives first, it ends the process.
async fn start_unless_signalled(
    config: Config,
    unreadable: Option<Unreadable>,
    signals: &mut signals::StopSignals,
) -> Result<Server, RunError> {
    let (sender, started) = tokio::sync::oneshot::channel();
    std::thread::Builder::new()
        .name("start".into())
        // The send fails only if the process is about to end.
        .spawn(move || drop(sender.send(Server::start_or_repair(&config, unreadable))))
        .map_err(StartError::Thread)?;

    tokio::select! {
        biased;
        started = started => match started {
            Ok(server) => Ok(server?),
            Err(_) => Err(RunError::Failed("startup panicked".into())),
        },
        signal = signals.next() => {
            tracing::info!(signal = signal.name(), "received signal during startup");
            signal.die();
            signals::leave()
        }
    }
}

fn log_settings(settings: &Settings) {
    let config = &settings.config;
    tracing::info!(
        "etcd-version" = ETCD_VERSION,
        "folkmoot-version" = env!("CARGO_PKG_VERSION"),
        name = config.name,
        "data-dir" = %config.data_dir.display(),
        "heartbeat-interval" = format!("{}ms", config.heartbeat_ms),
        "election-timeout" = format!("{}ms", config.election_ms),
        "snapshot-count" = config.snapshot_count,
        "snapshot-catchup-entries" = config.snapshot_catchup_entries,
        "max-txn-ops" = config.max_txn_ops,
        "max-request-bytes" = config.max_request_bytes,
        "quota-backend-bytes" = config.quota_backend_bytes,
        "listen-client-urls" = config.listen_client_urls.join(","),
        "advertise-client-urls" = settings.advertise_client.join(","),
        "initial-advertise-peer-urls" = settings.advertise_peer.join(","),
        "auto-compaction-mode" = config.auto_compaction_mode,
        "auto-compaction-retention" = config.auto_compaction_retention,
        "starting an etcd server"
    );

    if config.name == "default" && !config.is_for_development {
        tracing::warn!("member has the default name, set --name to tell members apart");
    }
    if config.unsafe_no_fsync {
        tracing::warn!("--unsafe-no-fsync is set: a power failure may lose acknowledged writes");
    }
}

/// Logs that a listener accepts connections, in etcd's words: tools wait for these lines.
fn log_serving(urls: &[ServiceUrl], serves: Serves, address: &str) {
    if serves == Serves::Metrics {
        tracing::info!(address = urls[0].to_string(), "serving metrics");
        return;
    }
    tracing::info!("ready to serve client requests");
    let traffic = serves.traffic();
    if urls.iter().any(|url| !url.is_secure()) {
        tracing::info!(traffic, address, "serving client traffic insecurely; this is strongly discouraged!");
    }
    if urls.iter().any(ServiceUrl::is_secure) {
        tracing::info!(traffic, address, "serving client traffic securely");
    }
}

/// Binds the peer ports but does not listen on them yet, so connection attempts are refused immediately. Members that
/// bootstrap a cluster together query each other at startup, and would otherwise hang on a peer that cannot respond
/// yet.
fn take_ports(urls: &[ServiceUrl]) -> Result<Vec<PeerSocket>, StartError> {
    let mut sockets = Vec::new();
    for urls in by_address(urls) {
        let url = urls[0];
        let ip = url.bind_ip().expect("checked with the settings");
        let socket = folkmoot_tls::listen::bind_tcp((ip, url.port).into())
            .map_err(|source| StartError::listen_for_peers(url, source))?;
        sockets.push(PeerSocket { urls: urls.into_iter().cloned().collect(), socket });
    }
    Ok(sockets)
}

/// Returns the default advertised client URLs: the gRPC listeners' URLs, with the ports actually bound.
fn advertised(listeners: &[Listener]) -> Vec<String> {
    let for_calls =
        listeners.iter().filter(|listener| matches!(listener.serves, Serves::Everything | Serves::Grpc));
    for_calls.flat_map(|listener| &listener.urls).map(ToString::to_string).collect()
}

/// Waits until the member has been removed.
async fn removed(node: &NodeHandle) {
    let mut removed = node.status().removed_self();
    // The sender lives as long as the node.
    let _ = removed.wait_for(|removed| *removed).await;
}

/// Publishes this member's name, URLs and disk id to the cluster, as soon as there is a leader.
///
/// # Errors
/// The initial corruption check is enabled and found this member corrupt, or `auth_file` is refused.
async fn announce(node: &NodeHandle, auth_file: Option<AuthFile>) -> Result<(), String> {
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

#[cfg(test)]
mod tests {
    use std::any::Any;

    use super::*;

    #[test]
    fn a_member_starts_again_at_once_although_a_read_outlived_its_runtime() {
        const READ_DURATION: Duration = Duration::from_millis(100);
        type Use = fn(&NodeHandle) -> Box<dyn Any + Send>;
        let uses: [Use; 3] = [
            |node| Box::new(node.reader().clone()),
            |node| Box::new(node.disk().engine().current()),
            |node| Box::new(node.clone()),
        ];
        let folder = tempfile::tempdir().unwrap();
        let config = Config::alone_in(folder.path().join("member"));

        for start_use in uses {
            let mut server = Server::start(config.clone()).unwrap();
            let engine = Arc::downgrade(&server.node.disk().engine().current());
            let held = start_use(&server.node);
            server.stop();
            std::thread::spawn(move || {
                std::thread::sleep(READ_DURATION);
                drop(held);
            });

            drop(server);
            assert_eq!(engine.strong_count(), 0, "the engine is still open");
        }
    }
}

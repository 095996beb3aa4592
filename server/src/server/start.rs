//! Starts a server, from its settings to its first client.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use folkmoot_tls::Acceptor;

use super::announce::announce;
use super::auth_file::AuthFile;
use super::{
    OUTAGE_POLL, Server, auto, bootstrap, disk_wait, duplicate, next_start, placeholder, removed, store,
};
use crate::auth::issuers::Issuer;
use crate::backup::{LastRound, Schedule, record_revision};
use crate::config::{ClusterState, Config, ServiceUrl, Settings};
use crate::http::{Listener, Runtimes, Serves, Service, by_address, listener, scan_while_leading};
use crate::limits::MemoryMonitor;
use crate::member::peer::PeerSocket;
use crate::member::{
    Certificates, StartError, StartedMember, Unreadable, acceptor_for, spawn_thread, start_member,
};
use crate::upkeep;
use crate::version::ETCD_VERSION;

/// Pause before a member that already runs on a placeholder starts again.
const RESTART_PAUSE: Duration = Duration::from_millis(500);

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
    pub(super) fn start_or_repair(
        config: &Config,
        mut unreadable: Option<Unreadable>,
    ) -> Result<Self, StartError> {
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

//! A cluster of real member processes: starts, stops, pauses and queries them.
//!
//! Several fault-injection tasks share a cluster, so every method takes `&self` and locks one member for one short
//! step. Dropping a cluster stops all processes and removes its mounts. It also deletes its files, unless `keep` was
//! called.

mod member;
mod membership;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use folkmoot_harness::{Program, Settings};
use folkmoot_proto::etcdserverpb as pb;
use tempfile::TempDir;
use tokio::time::Instant;

pub use member::{Member, State};
pub use membership::Replacement;

use crate::network::{Carrier, Network, NodeIndex};
use crate::wire;

/// Time within which a member must answer after its start.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Time within which a member must end after SIGTERM.
const TERM_TIMEOUT: Duration = Duration::from_secs(20);
/// Pause between two checks of a process or a member.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Settings of a cluster.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// The program that the members run.
    pub program: Program,
    /// Number of members.
    pub member_count: usize,
    /// How the members are connected: through network namespaces or through proxies on loopback.
    pub carrier: Carrier,
    /// Additional flags for every member.
    pub member_args: Vec<String>,
    /// Directory in which the cluster's temporary directory is created.
    pub data_root: PathBuf,
    /// Seed of the network's random numbers.
    pub seed: u64,
    /// The member whose data goes on a small in-memory file system, and that file system's size in bytes. Requires
    /// network namespaces.
    pub small_disk: Option<(NodeIndex, u64)>,
}

/// A cluster of running members.
pub struct Cluster {
    config: ClusterConfig,
    /// The network between all members and clients.
    pub network: Network,
    members: Vec<Mutex<Member>>,
    /// Id of the current member at each index; 0 while unknown.
    ids: Vec<AtomicU64>,
    root: Option<TempDir>,
}

impl Cluster {
    /// Starts a new cluster and waits until all members answer.
    pub async fn start(config: ClusterConfig) -> Result<Arc<Cluster>, String> {
        let cluster = Cluster::prepare(config).await?;
        for node in cluster.nodes() {
            cluster.start_member(node)?;
        }
        for node in cluster.nodes() {
            cluster.ready(node, START_TIMEOUT).await?;
        }
        Ok(Arc::new(cluster))
    }

    async fn prepare(config: ClusterConfig) -> Result<Cluster, String> {
        let root = tempfile::Builder::new().prefix("folkmoot-chaos-").tempdir_in(&config.data_root);
        let root =
            root.map_err(|e| format!("cannot create directory in={}: {e}", config.data_root.display()))?;
        let network = Network::open(config.carrier, config.member_count, config.seed).await?;
        let token = root.path().file_name().unwrap_or_default().to_string_lossy().into_owned();
        let settings = |node: NodeIndex| {
            let name = format!("m{}", node + 1);
            let addresses = network.addresses(node);
            let data_dir = root.path().join(&name).join(&name);
            let client = addresses.client;
            let peer = addresses.peer_listen;
            Settings {
                log: root.path().join(format!("{name}.log")),
                peer_proxy: Some(addresses.peer_advertise),
                token: token.clone(),
                flags: config.member_args.clone(),
                ..Settings::new(config.program.clone(), &name, data_dir, client, peer)
            }
        };
        let mut all: Vec<Settings> = (0..config.member_count).map(settings).collect();
        let initial_cluster = all.iter().map(Settings::entry).collect::<Vec<_>>().join(",");
        all.iter_mut().for_each(|settings| settings.initial_cluster.clone_from(&initial_cluster));
        let members = all.into_iter().enumerate().map(|(node, settings)| {
            let member = Member::new(node, settings);
            member.map(Mutex::new).map_err(|e| format!("cannot create a member's directory: {e}"))
        });
        let members = members.collect::<Result<_, String>>()?;
        let ids = (0..config.member_count).map(|_| AtomicU64::new(0)).collect();
        let cluster = Cluster { config, network, members, ids, root: Some(root) };
        if let (Some((node, bytes)), Carrier::Namespaces(isolated)) =
            (cluster.config.small_disk, cluster.config.carrier)
        {
            isolated.mount_memory(&cluster.member(node).home, bytes)?;
        }
        Ok(cluster)
    }

    /// Returns the settings of the cluster.
    pub fn config(&self) -> &ClusterConfig {
        &self.config
    }

    /// Returns the indexes of all members.
    pub fn nodes(&self) -> std::ops::Range<NodeIndex> {
        0..self.config.member_count
    }

    /// Returns the index of the network node that all clients share.
    pub fn clients(&self) -> NodeIndex {
        self.config.member_count
    }

    fn member(&self, node: NodeIndex) -> MutexGuard<'_, Member> {
        self.members[node].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns every member's client address.
    pub fn client_addresses(&self) -> Vec<SocketAddr> {
        self.nodes().map(|node| self.client_address(node)).collect()
    }

    /// Returns a member's client address.
    pub fn client_address(&self, node: NodeIndex) -> SocketAddr {
        self.network.addresses(node).client
    }

    fn peer_address(&self, node: NodeIndex) -> SocketAddr {
        self.network.addresses(node).peer_advertise
    }

    /// Returns a member's name.
    pub fn name(&self, node: NodeIndex) -> String {
        self.member(node).process.settings.name.clone()
    }

    /// Returns the id of the current member at an index; 0 while unknown.
    pub fn id(&self, node: NodeIndex) -> u64 {
        self.ids[node].load(Ordering::SeqCst)
    }

    fn set_id(&self, node: NodeIndex, id: u64) {
        self.ids[node].store(id, Ordering::SeqCst);
    }

    /// Returns the directory that holds all of the cluster's files.
    pub fn root(&self) -> &Path {
        self.root.as_ref().map_or(Path::new(""), TempDir::path)
    }

    /// Prevents the cluster's files from being deleted on drop, and returns their directory.
    pub fn keep(&mut self) -> PathBuf {
        self.root.take().map(TempDir::keep).unwrap_or_default()
    }

    /// Returns the state of a member's process.
    pub fn state(&self, node: NodeIndex) -> State {
        self.member(node).state()
    }

    /// Whether a member's process is running and not paused.
    pub fn is_running(&self, node: NodeIndex) -> bool {
        self.state(node) == State::Running
    }

    /// Starts a member on its existing data, unless it is already running. Does not wait until it answers.
    pub fn start_member(&self, node: NodeIndex) -> Result<(), String> {
        self.member(node).start(&self.network)
    }

    /// Kills a member with SIGKILL.
    pub fn kill(&self, node: NodeIndex) {
        self.member(node).kill();
    }

    /// Pauses a member with SIGSTOP.
    pub fn pause(&self, node: NodeIndex) {
        self.member(node).pause();
    }

    /// Continues a member with SIGCONT. Returns false if it was not paused.
    pub fn resume(&self, node: NodeIndex) -> bool {
        self.member(node).resume()
    }

    /// Stops a member with SIGTERM and waits until its process has ended. If that takes too long, kills the
    /// process and returns an error.
    pub async fn stop(&self, node: NodeIndex) -> Result<(), String> {
        self.signal_stop(node);
        let deadline = Instant::now() + TERM_TIMEOUT;
        let mut result = Ok(());
        while self.is_running(node) {
            if Instant::now() > deadline {
                result = Err(format!("member did not exit after SIGTERM name={}", self.name(node)));
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.kill(node);
        result
    }

    /// Sends SIGTERM to a member without waiting for it to exit.
    pub fn signal_stop(&self, node: NodeIndex) {
        self.member(node).terminate();
    }

    /// Treats an exit of this member as expected, until it is next started.
    pub fn may_end(&self, node: NodeIndex) {
        self.member(node).may_end();
    }

    /// Marks a member's disk as full or not. While it is full, exits count as expected.
    pub fn disk_full(&self, node: NodeIndex, full: bool) {
        self.member(node).disk_full(full);
    }

    /// Returns the statuses of a member's unexpected exits, such as panics.
    pub fn unwanted_ends(&self, node: NodeIndex) -> Vec<std::process::ExitStatus> {
        self.member(node).unwanted_ends()
    }

    /// Returns the directory with a member's data, which may be on a small disk of its own.
    pub fn home(&self, node: NodeIndex) -> PathBuf {
        self.member(node).home.clone()
    }

    /// Returns the last lines that a member printed.
    pub fn log_tail(&self, node: NodeIndex) -> String {
        self.member(node).process.log_tail()
    }

    /// Waits until a member answers a linearizable read. Fails at once if its process is not running.
    pub async fn ready(&self, node: NodeIndex, time_limit: Duration) -> Result<(), String> {
        let deadline = Instant::now() + time_limit;
        let address = self.client_address(node);
        loop {
            let problem = match wire::barrier(address, Duration::from_secs(1)).await {
                Ok(response) => {
                    if let Some(header) = response.header {
                        self.set_id(node, header.member_id);
                    }
                    return Ok(());
                }
                Err(status) => status.message().to_owned(),
            };
            let state = self.state(node);
            if !matches!(state, State::Running) || Instant::now() > deadline {
                return Err(format!(
                    "member is not ready name={} state={state:?}: {problem}\nits log:\n{}",
                    self.name(node),
                    self.log_tail(node)
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the status of each running member that answers.
    pub async fn statuses(&self) -> Vec<(NodeIndex, pb::StatusResponse)> {
        let send = |node| async move {
            let status = wire::status(self.client_address(node)).await.ok()?;
            Some((node, status))
        };
        let running = self.nodes().filter(|node| self.is_running(*node));
        futures_util::future::join_all(running.map(send)).await.into_iter().flatten().collect()
    }

    /// Returns the leader: of the members that consider themselves leader, the one with the highest term.
    pub async fn leader(&self) -> Option<NodeIndex> {
        let leads = |status: &pb::StatusResponse| {
            status.header.as_ref().is_some_and(|header| header.member_id == status.leader)
        };
        let leaders = self.statuses().await.into_iter().filter(|(_, status)| leads(status));
        leaders.max_by_key(|(_, status)| status.raft_term).map(|(node, _)| node)
    }

    /// Waits for a leader.
    pub async fn await_leader(&self, time_limit: Duration) -> Result<NodeIndex, String> {
        let deadline = Instant::now() + time_limit;
        loop {
            if let Some(leader) = self.leader().await {
                return Ok(leader);
            }
            if Instant::now() > deadline {
                return Err("no leader".into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until all members are running, follow the same leader, are voters, and have applied the same entries.
    pub async fn await_agreement(&self, time_limit: Duration) -> Result<(), String> {
        let deadline = Instant::now() + time_limit;
        for node in self.nodes() {
            self.ready(node, deadline.saturating_duration_since(Instant::now())).await?;
        }
        self.await_same(deadline, |status| (status.leader, status.raft_term, status.raft_applied_index))
            .await
            .map(|_| ())
    }

    /// Waits until all members follow the same leader, and returns its term.
    pub async fn await_term(&self, time_limit: Duration) -> Result<u64, String> {
        let view = |status: &pb::StatusResponse| (status.leader, status.raft_term);
        self.await_same(Instant::now() + time_limit, view).await.map(|(_, term)| term)
    }

    /// Waits until all members are voters, know a leader, and report the same `view`. Returns that view.
    async fn await_same<View: PartialEq>(
        &self,
        deadline: Instant,
        view: impl Fn(&pb::StatusResponse) -> View,
    ) -> Result<View, String> {
        loop {
            let statuses = self.statuses().await;
            let settled = statuses.iter().all(|(_, status)| status.leader != 0 && !status.is_learner);
            let mut views = statuses.iter().map(|(_, status)| view(status));
            if statuses.len() == self.config.member_count
                && settled
                && let Some(first) = views.next()
                && views.all(|other| other == first)
            {
                return Ok(first);
            }
            if Instant::now() > deadline {
                let all = |status: &pb::StatusResponse| {
                    (status.leader, status.raft_term, status.raft_applied_index, status.is_learner)
                };
                let all: Vec<_> = statuses.iter().map(|(_, status)| all(status)).collect();
                return Err(format!(
                    "members do not agree (leader, term, applied index, is learner): {all:?}"
                ));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            member.get_mut().unwrap_or_else(PoisonError::into_inner).kill();
        }
        if let (Some((node, _)), Carrier::Namespaces(isolated)) =
            (self.config.small_disk, self.config.carrier)
        {
            // If this fails, the kernel removes the mount when the program ends, and a directory remains.
            let _ = isolated.unmount(&self.member(node).home);
        }
    }
}

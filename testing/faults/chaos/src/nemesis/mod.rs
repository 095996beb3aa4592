//! The nemesis: carries out a plan of faults on a cluster and heals the cluster afterwards.
//!
//! The faults run independently and may overlap. Each one ends at its planned time, except the replacement of a member,
//! which always runs to completion. After that, [`Nemesis::heal`] brings every member back up and reports any problems.

mod plan;

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use folkmoot_checkers::history as h;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

pub use plan::{Fault, Permits, Planned, Selector, are_pauses, draw_plan, pauses};

use crate::cluster::{Cluster, Replacement, State};
use crate::load::session::Client;
use crate::network::NodeIndex;
use crate::network::links::{LinkFault, between, one_way};
use crate::timeline::Timeline;
use crate::wire;

/// Time within which the replacement of a member must succeed. It may outlast all other faults.
const REPLACE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of a leadership transfer.
const MOVE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a member may still exit because of a full disk after the space has been freed.
const END_TIMEOUT: Duration = Duration::from_millis(500);
/// Polling interval while waiting for a member with a full disk to exit.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Pause between two compactions.
const COMPACT_PAUSE: Duration = Duration::from_millis(300);
/// Bytes written at once when a disk is filled.
const FILL_BYTES: usize = 64 * 1024;

/// Sends compactions and records them in the history. It never compacts a revision that the checkers still need.
pub struct Compactor {
    /// The client that sends the compactions.
    pub session: Client,
    /// Returns the newest revision that the observer (the client that records every event) has received; compactions go
    /// no further.
    pub observed: Box<dyn Fn() -> h::Revision + Send + Sync>,
    /// Informs the other clients of a compaction.
    pub note: Box<dyn Fn(h::Revision) + Send + Sync>,
    /// Newest revision for which a compaction was requested.
    pub newest: h::Revision,
}

/// Injects faults into a cluster.
pub struct Nemesis {
    cluster: Arc<Cluster>,
    timeline: Arc<Timeline>,
    compactor: Option<tokio::sync::Mutex<Compactor>>,
    /// The member that is being replaced. No other fault stops or starts its process.
    replacing: Mutex<Option<NodeIndex>>,
    /// Problems in carrying out the faults, which [`Nemesis::heal`] reports.
    problems: Mutex<Vec<String>>,
}

impl Nemesis {
    /// Creates the nemesis of a cluster. Without a compactor, it skips compactions.
    pub fn new(cluster: Arc<Cluster>, timeline: Arc<Timeline>, compactor: Option<Compactor>) -> Nemesis {
        Nemesis {
            cluster,
            timeline,
            compactor: compactor.map(tokio::sync::Mutex::new),
            replacing: Mutex::default(),
            problems: Mutex::default(),
        }
    }

    /// Carries out a plan and waits until all faults have ended. Returns the faults that were injected.
    pub async fn run(&self, plan: &[Planned], seed: u64) -> Vec<Fault> {
        let faults = plan.iter().copied().enumerate().map(|(index, planned)| {
            let rng = ChaCha8Rng::seed_from_u64(seed.wrapping_add(index as u64));
            async move {
                tokio::time::sleep(planned.at).await;
                self.carry_out(planned, rng).await.then_some(planned.fault)
            }
        });
        futures_util::future::join_all(faults).await.into_iter().flatten().collect()
    }

    /// Resumes paused members and restarts stopped ones. The network needs no healing, because link faults remove
    /// themselves when they end.
    pub async fn heal(&self) -> Result<(), String> {
        for node in self.cluster.nodes() {
            self.cluster.resume(node);
            if !self.cluster.is_running(node) {
                self.cluster.start_member(node)?;
            }
        }
        let problems = std::mem::take(&mut *self.problems.lock().unwrap_or_else(PoisonError::into_inner));
        if problems.is_empty() { Ok(()) } else { Err(problems.join("\n")) }
    }

    /// Returns all calls of the compacting client.
    pub async fn take_operations(&self) -> Vec<h::Operation> {
        let Some(compactor) = &self.compactor else { return Vec::new() };
        std::mem::take(&mut compactor.lock().await.session.operations)
    }

    fn problem(&self, text: String) {
        self.timeline.note(&text);
        self.problems.lock().unwrap_or_else(PoisonError::into_inner).push(text);
    }

    fn is_replaced(&self, node: NodeIndex) -> bool {
        *self.replacing.lock().unwrap_or_else(PoisonError::into_inner) == Some(node)
    }

    fn names(&self, nodes: &[NodeIndex]) -> String {
        nodes.iter().map(|node| self.cluster.name(*node)).collect::<Vec<_>>().join(" ")
    }

    /// Returns the members that `selector` matches at this moment.
    async fn choose(&self, selector: Selector, rng: &mut ChaCha8Rng) -> Vec<NodeIndex> {
        let leader = self.cluster.leader().await;
        let mut all: Vec<NodeIndex> = self.cluster.nodes().collect();
        all.shuffle(rng);
        match selector {
            Selector::Leader => vec![leader.unwrap_or(all[0])],
            Selector::Follower => all.into_iter().filter(|node| Some(*node) != leader).take(1).collect(),
            Selector::Minority => {
                let count = (all.len() - 1) / 2;
                all.into_iter().take(count).collect()
            }
            Selector::All => all,
        }
    }

    /// Injects a fault and waits until it has ended. Returns false if it found no target, or was refused.
    async fn carry_out(&self, planned: Planned, mut rng: ChaCha8Rng) -> bool {
        let Planned { lasts, fault, .. } = planned;
        match fault {
            Fault::Kill(selector) => {
                let nodes = self.hit(fault, selector, &mut rng).await;
                nodes.iter().for_each(|node| self.cluster.kill(*node));
                tokio::time::sleep(lasts).await;
                self.start_again(&nodes);
                !nodes.is_empty()
            }
            Fault::Restart(selector) => {
                let nodes = self.hit(fault, selector, &mut rng).await;
                for node in &nodes {
                    if let Err(problem) = self.cluster.stop(*node).await {
                        self.problem(problem);
                    }
                }
                tokio::time::sleep(lasts / 3).await;
                self.start_again(&nodes);
                !nodes.is_empty()
            }
            Fault::Pause(selector) => {
                let nodes = self.hit(fault, selector, &mut rng).await;
                nodes.iter().for_each(|node| self.cluster.pause(*node));
                // Longer than other faults, because a short pause has no effect.
                tokio::time::sleep(lasts.mul_f64(1.4)).await;
                for node in &nodes {
                    if self.cluster.resume(*node) {
                        self.timeline.note(&format!("{} resumed", self.cluster.name(*node)));
                    }
                }
                !nodes.is_empty()
            }
            Fault::Isolate(selector) | Fault::Deaf(selector) | Fault::Mute(selector) => {
                let hit = self.choose(selector, &mut rng).await;
                let others: Vec<NodeIndex> =
                    self.cluster.nodes().filter(|node| !hit.contains(node)).collect();
                let pairs = match fault {
                    Fault::Deaf(_) => one_way(&others, &hit),
                    Fault::Mute(_) => one_way(&hit, &others),
                    _ => between(&hit, &others),
                };
                self.disturb(&format!("{fault}: {}", self.names(&hit)), pairs, LinkFault::Blocked, lasts)
                    .await
            }
            Fault::Halves => {
                let (left, right) = self.halves(0, &mut rng);
                let text = format!("{fault}: {} | {}", self.names(&left), self.names(&right));
                self.disturb(&text, between(&left, &right), LinkFault::Blocked, lasts).await
            }
            Fault::Bridge => {
                let (left, right) = self.halves(1, &mut rng);
                let text = format!("{fault}: {} | {}", self.names(&left), self.names(&right));
                self.disturb(&text, between(&left, &right), LinkFault::Blocked, lasts).await
            }
            Fault::Slow { delay_ms, jitter_ms } => {
                let ms = Duration::from_millis;
                let link_fault = LinkFault::Delay { base: ms(delay_ms), jitter: ms(jitter_ms) };
                self.disturb(&fault.to_string(), self.all_links(), link_fault, lasts).await
            }
            Fault::Lossy { percent } => {
                let link_fault = LinkFault::Loss(f64::from(percent) / 100.0);
                self.disturb(&fault.to_string(), self.all_links(), link_fault, lasts).await
            }
            Fault::Narrow { bytes_per_second } => {
                let link_fault = LinkFault::Rate(bytes_per_second);
                self.disturb(&fault.to_string(), self.all_links(), link_fault, lasts).await
            }
            Fault::FullDisk { killed } => self.fill_disk(killed, lasts).await,
            Fault::MoveLeader => self.move_leader(&mut rng).await,
            Fault::Replace { dead, learner } => self.replace(Replacement { dead, learner }, &mut rng).await,
            Fault::Compact => self.compact(lasts, &mut rng).await,
        }
    }

    /// Chooses the targets of a fault and logs them in the timeline. A member that is being replaced is never a target.
    async fn hit(&self, fault: Fault, selector: Selector, rng: &mut ChaCha8Rng) -> Vec<NodeIndex> {
        let mut nodes = self.choose(selector, rng).await;
        nodes.retain(|node| !self.is_replaced(*node));
        self.timeline.note(&format!("{fault}: {}", self.names(&nodes)));
        nodes
    }

    fn start_again(&self, nodes: &[NodeIndex]) {
        for node in nodes.iter().filter(|node| !self.is_replaced(**node)) {
            if self.cluster.state(*node) == State::Stopped {
                self.timeline.note(&format!("{} restarted", self.cluster.name(*node)));
                if let Err(problem) = self.cluster.start_member(*node) {
                    self.problem(problem);
                }
            }
        }
    }

    async fn disturb(
        &self,
        text: &str,
        pairs: Vec<(NodeIndex, NodeIndex)>,
        link_fault: LinkFault,
        lasts: Duration,
    ) -> bool {
        self.timeline.note(text);
        let has_links = !pairs.is_empty();
        let hold = self.cluster.network.links.impose(pairs, link_fault);
        tokio::time::sleep(lasts).await;
        drop(hold);
        self.timeline.note(&format!("ended: {text}"));
        has_links
    }

    fn all_links(&self) -> Vec<(NodeIndex, NodeIndex)> {
        let all: Vec<NodeIndex> = self.cluster.nodes().collect();
        one_way(&all, &all)
    }

    /// Returns two random groups of about equal size. `without` is the number of members left out of both.
    fn halves(&self, without: usize, rng: &mut ChaCha8Rng) -> (Vec<NodeIndex>, Vec<NodeIndex>) {
        let mut all: Vec<NodeIndex> = self.cluster.nodes().collect();
        all.shuffle(rng);
        all.truncate(all.len() - without);
        let right = all.split_off(all.len() / 2);
        (all, right)
    }

    async fn fill_disk(&self, killed: bool, lasts: Duration) -> bool {
        let Some((node, _)) = self.cluster.config().small_disk else { return false };
        let filler = self.cluster.home(node).join("filler");
        self.cluster.disk_full(node, true);
        let bytes = fill(filler.clone()).await;
        self.timeline.note(&format!("FullDisk: {} after {bytes} more bytes", self.cluster.name(node)));
        if killed && !self.is_replaced(node) {
            self.cluster.kill(node);
            self.start_again(&[node]);
        }
        tokio::time::sleep(lasts).await;
        if let Err(e) = std::fs::remove_file(&filler) {
            self.problem(format!("cannot free the disk path={}: {e}", filler.display()));
        }
        // Gives the member time to stop because of the full disk. A later exit would count as a bug.
        let ended = || matches!(self.cluster.state(node), State::Ended(_));
        let deadline = tokio::time::Instant::now() + END_TIMEOUT;
        while !ended() && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let ended = ended();
        self.cluster.disk_full(node, false);
        let text = if ended { "exited, restarted" } else { "still running" };
        self.timeline.note(&format!("ended: FullDisk: {} {text}", self.cluster.name(node)));
        if ended
            && !self.is_replaced(node)
            && let Err(problem) = self.cluster.start_member(node)
        {
            self.problem(problem);
        }
        true
    }

    async fn move_leader(&self, rng: &mut ChaCha8Rng) -> bool {
        let Some(leader) = self.cluster.leader().await else {
            self.timeline.note("MoveLeader: no leader");
            return false;
        };
        let others: Vec<NodeIndex> = self.cluster.nodes().filter(|node| *node != leader).collect();
        let to = others[rng.random_range(0..others.len())];
        let id = self.cluster.id(to);
        let result = wire::move_leader(self.cluster.client_address(leader), id, MOVE_TIMEOUT).await;
        let has_moved = result.is_ok();
        let outcome = result.map_or_else(|status| status.message().to_owned(), |()| "done".into());
        let from = self.cluster.name(leader);
        let to = self.cluster.name(to);
        self.timeline.note(&format!("MoveLeader: {from} to {to}: {outcome}"));
        has_moved
    }

    async fn replace(&self, how: Replacement, rng: &mut ChaCha8Rng) -> bool {
        let selector = if rng.random_bool(0.3) { Selector::Leader } else { Selector::Follower };
        let Some(node) = self.choose(selector, rng).await.first().copied() else { return false };
        *self.replacing.lock().unwrap_or_else(PoisonError::into_inner) = Some(node);
        self.timeline.note(&format!("{how:?}: {}", self.cluster.name(node)));
        let note = |text: &str| self.timeline.note(text);
        if let Err(problem) = self.cluster.replace(node, how, REPLACE_TIMEOUT, note).await {
            self.problem(problem);
        }
        *self.replacing.lock().unwrap_or_else(PoisonError::into_inner) = None;
        true
    }

    /// Compacts repeatedly, but never beyond the newest revision that the observer has received.
    async fn compact(&self, lasts: Duration, rng: &mut ChaCha8Rng) -> bool {
        let Some(compactor) = &self.compactor else { return false };
        let ends = tokio::time::Instant::now() + lasts;
        while tokio::time::Instant::now() < ends {
            self.compact_once(&mut *compactor.lock().await, rng).await;
            tokio::time::sleep(COMPACT_PAUSE).await;
        }
        true
    }

    async fn compact_once(&self, compactor: &mut Compactor, rng: &mut ChaCha8Rng) {
        let oldest = compactor.newest + 1;
        let newest = (compactor.observed)();
        if oldest > newest {
            return;
        }
        // Half the time, compact as far as possible, to race with watches that are at, or just behind, the newest
        // revision.
        let revision = match rng.random_bool(0.5) {
            true => newest,
            false => rng.random_range(oldest..=newest),
        };
        compactor.newest = revision;
        let answered = compactor.session.call(h::Request::Compact { revision }).await.is_some();
        if answered {
            (compactor.note)(revision);
        }
        self.timeline.note(&format!("Compact: {revision}{}", if answered { "" } else { ", no response" }));
    }
}

/// Fills a disk with one file. Returns its size in bytes.
async fn fill(path: PathBuf) -> usize {
    let fill = move || {
        let Ok(mut file) = File::create(path) else { return 0 };
        let chunk = vec![0; FILL_BYTES];
        let mut bytes = 0;
        let mut step = FILL_BYTES;
        while step > 0 {
            match file.write(&chunk[..step]) {
                Ok(written) if written > 0 => bytes += written,
                _ => step /= 2,
            }
        }
        bytes
    };
    // This fails only if the program is shutting down.
    tokio::task::spawn_blocking(fill).await.unwrap_or_default()
}

//! A member as a process on a machine: its disk, and the state of the process while it runs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use folkmoot_core::apply::meta::Applied;
use folkmoot_core::cluster::Member;
use folkmoot_core::env::{Engine, EngineError};
use folkmoot_core::error::Fatal;
use folkmoot_core::limits;
use folkmoot_core::mvcc::{GcState, gc};
use folkmoot_core::node::{Bootstrap, Input, MemberSpace, Node, NodeConfig, SnapshotId, bootstrap};
use folkmoot_core::types::{Instant64, LogIndex, MemberId};
use folkmoot_core::wal::Identity;
use folkmoot_core::watch::{Hub, HubConfig};

use super::disks::{LogBusy, LogJob, StorageBusy, StorageJob};
use super::hub::HubInput;
use super::snapshots::EngineCopy;
use super::{CLUSTER, Epoch, SimEvent, World};
use crate::disk::{LogWriter, Rows, SimDisk, SimEngine};
use crate::ledger::{LogChange, LogView, Stamp};
use crate::network::HostIndex;
use crate::random::Random;
use crate::sometimes::Situation;
use crate::time::{Clock, MS, Nanos, SEC, US};

/// How a process ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stop {
    /// SIGKILL: unsynced writes survive in the page cache.
    Kill,
    /// The machine loses power, and with it the writes that were not synced.
    PowerCut,
}

/// Faults of a member's disk.
#[derive(Clone, Default, Debug)]
pub struct DiskFaults {
    /// Factor by which all disk operations are slower.
    pub slow: u64,
    /// Syncs do not return before this time.
    pub stuck_until: Nanos,
    /// The next write of the log fails.
    pub fail_write: bool,
    /// The next sync of the log fails.
    pub fail_sync: bool,
    /// The next write of the engine fails.
    pub fail_store: bool,
}

/// A member's machine and process.
pub struct Host {
    pub id: MemberId,
    pub clock: Clock,
    pub disk: SimDisk,
    pub engine: Arc<SimEngine>,
    pub generation: u64,
    pub epoch: Epoch,
    pub running: Option<Box<Running>>,
    /// When the process last ended.
    pub ended_at: Nanos,
    /// The process is paused until this time.
    pub paused_until: Nanos,
    /// Delay before each iteration of the core thread's loop.
    pub sluggish: Nanos,
    pub disk_faults: DiskFaults,
    /// If set, the process crashes partway through handling the core's next batch of outputs.
    pub crash_mid_outputs: Option<Stop>,
    /// If set, the power is cut during the next log sync and stays off for this long.
    pub cut_in_sync: Option<Nanos>,
    /// Why the process stopped by itself or refused to start.
    pub fatal: Option<String>,
    /// A bit was flipped in its log, so it may refuse to start or be missing entries.
    pub flipped: bool,
    /// Its database was replaced by an older one, so it may refuse to start.
    pub has_old_database: bool,
    /// The member does not start again, because it was removed or its machine is lost.
    pub gone: bool,
    /// Its log can no longer be read.
    pub damaged: bool,
    /// A fault has corrupted its state, which now differs from the other members'.
    pub corrupted: bool,
    /// Index of the last snapshot that it installed. Its log has no earlier entries.
    pub installed: LogIndex,
    /// It has lost its disk and restarted under its old id.
    pub wiped: bool,
    /// Id of its disk.
    pub disk_id: u64,
    /// The part of the log that is certainly on the disk.
    pub durable: LogView,
    /// The durable logs on the disks that this member has lost. An entry that a majority had on disk stays committed
    /// after such a loss.
    pub lost: Vec<LogView>,
}

/// State of a running process.
pub struct Running {
    pub node: Node,
    pub hub: Hub,
    pub inbox: Vec<Input>,
    pub step_at: Nanos,
    pub wakeup: Instant64,
    /// The log as written by the core, synced or not.
    pub written: LogView,
    pub log: LogWriter,
    pub log_jobs: Vec<LogJob>,
    pub log_busy: Option<LogBusy>,
    /// Log changes that are written and not synced.
    pub unsynced: Vec<LogChange>,
    pub storage_jobs: VecDeque<StorageJob>,
    pub storage_busy: Option<StorageBusy>,
    pub stored: (LogIndex, i64),
    pub gc_state: Option<GcState>,
    pub compact_revision: i64,
    pub garbage_planned: bool,
    pub hub_inputs: Vec<HubInput>,
    pub hub_at: Nanos,
    /// Calls that wait for the core's answer.
    pub waiting: BTreeSet<u64>,
    /// Copies of the engine's rows, made as snapshots for other members.
    pub copies: BTreeMap<SnapshotId, EngineCopy>,
    /// Received snapshots that are not installed yet.
    pub staged: BTreeMap<SnapshotId, Rows>,
    /// The node's state at the previous invariant check.
    pub previous: PreviousCheck,
}

/// A node's state at the previous invariant check, kept to detect changes.
#[derive(Default)]
pub struct PreviousCheck {
    pub committed: LogIndex,
    pub leads: bool,
    /// Since when it has led with a hanging disk, although the others can commit without it.
    pub replaceable_since: Option<Nanos>,
    pub voters: Vec<MemberId>,
    /// The applied index when these voters took effect.
    pub voters_since: LogIndex,
    pub earlier_voters: Vec<MemberId>,
    pub state: (LogIndex, u64),
    pub corrupt: bool,
    /// Index of the newest snapshot received.
    pub snapshot: LogIndex,
}

impl Host {
    /// Returns the applied index that the member reports, or 0 if it is down.
    pub fn applied(&self) -> LogIndex {
        self.running.as_ref().map_or(LogIndex(0), |running| running.node.status().applied)
    }

    /// Whether the member's current voter set would survive a restart. It would if the durable commit index covers the
    /// last membership change, or if no log writes are pending.
    pub fn remembers_voters(&self) -> bool {
        self.running.as_ref().is_some_and(|running| {
            let written = running.log_busy.is_none() && running.log_jobs.is_empty();
            written || running.previous.voters_since.0 <= self.durable.commit()
        })
    }

    /// Returns the member list as the member reports it.
    pub fn status_members(&self) -> Arc<Vec<Member>> {
        self.running.as_ref().map(|running| Arc::clone(&running.node.status().members)).unwrap_or_default()
    }

    /// Whether the member has the entry on disk, or had it on a disk that is lost.
    pub fn held(&self, index: u64, stamp: Stamp) -> bool {
        self.durable.holds(index, stamp) || self.lost.iter().any(|lost| lost.holds(index, stamp))
    }

    /// Whether the member considers itself the leader.
    pub fn leads(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.node.status().leader == Some(self.id))
    }
}

impl World {
    /// Creates the initial members and starts them.
    pub(super) fn create_cluster(&mut self) {
        if self.plan.auto {
            return self.create_pods();
        }
        for id in 1..=self.plan.members as u64 {
            let at = self.add_host(MemberId(id), self.first_database());
            self.start(at);
        }
    }

    /// Returns a database with the rows that each initial member starts with.
    pub fn first_database(&self) -> Arc<SimEngine> {
        let members = (1..=self.plan.members as u64).map(|id| member(MemberId(id), false)).collect();
        let engine = Arc::new(SimEngine::default());
        bootstrap(engine.as_ref(), &Bootstrap { cluster_id: CLUSTER, members })
            .expect("the model's engine does not fail");
        engine.flush().expect("the model's engine does not fail");
        engine
    }

    /// Creates a machine for a member without starting it. Returns its index.
    pub fn add_host(&mut self, id: MemberId, engine: Arc<SimEngine>) -> HostIndex {
        let local = self.member_random.between(SEC, 1_000_000 * SEC);
        self.hosts.push(Host {
            id,
            clock: Clock::new(local),
            disk: SimDisk::new(),
            engine,
            generation: 0,
            epoch: 0,
            running: None,
            ended_at: 0,
            paused_until: 0,
            sluggish: 0,
            disk_faults: DiskFaults { slow: 1, ..DiskFaults::default() },
            crash_mid_outputs: None,
            cut_in_sync: None,
            fatal: None,
            flipped: false,
            has_old_database: false,
            gone: false,
            damaged: false,
            corrupted: false,
            installed: LogIndex(0),
            wiped: false,
            disk_id: id.0 * 1000 + 7,
            durable: LogView::default(),
            lost: Vec::new(),
        });
        self.hosts.len() - 1
    }

    /// Starts a member's process from its disk.
    pub fn start(&mut self, at: HostIndex) {
        let seed = self.plan.seed;
        self.hosts[at].epoch += 1;
        if self.start_pod(at) {
            return;
        }
        let host = &mut self.hosts[at];
        host.generation += 1;
        host.fatal = None;
        let nonces = Random::new(seed, "nonce", host.id.0 << 32 | host.generation);
        let applied = match Applied::load(host.engine.as_ref()) {
            Ok(Some(applied)) => applied,
            other => return self.start_refused(at, format!("the engine has no applied position: {other:?}")),
        };
        let identity = Identity { cluster_id: CLUSTER, member_id: host.id };
        let kept = limits::tail_entries_for_lagging(self.plan.kept_entries) as u64;
        let discard = LogIndex(applied.index.0.saturating_sub(kept));
        let opened = LogWriter::open(&mut host.disk, identity, discard, self.plan.segment_bytes, nonces);
        let opened = match opened {
            Ok(opened) => opened,
            Err(error) => return self.start_refused(at, error),
        };
        let view = LogView::recovered(
            opened.recovered.start,
            &opened.recovered.entries,
            opened.recovered.hard_state.commit,
        );
        let lost = (!host.flipped && !host.wiped).then(|| missing(&host.durable, &view)).flatten();
        let replayed = view.last() > applied.index.0;
        host.durable = view.clone();
        let mut config = NodeConfig::new(CLUSTER, host.id, host.generation, seed);
        self.plan.tune(&mut config);
        let engine: Arc<dyn Engine> = host.engine.clone();
        let node = match Node::new(config, engine, opened.recovered) {
            Ok(node) => node,
            Err(fatal) => return self.start_refused(at, fatal.to_string()),
        };
        let previous = PreviousCheck {
            committed: node.status().committed,
            voters: node.conf_state().voters.clone(),
            ..PreviousCheck::default()
        };
        let hub_config = HubConfig {
            ring_bytes: self.plan.ring_bytes,
            outbox_bytes: self.plan.outbox_bytes,
            catch_up_revisions: 100,
            piece_bytes: self.plan.piece_bytes,
            progress_interval: std::time::Duration::from_secs(2),
            ..HubConfig::default()
        };
        let hub = Hub::new(hub_config, Arc::new(node.reader()), applied.revision, applied.compact_revision);
        let gc_state = gc::load(host.engine.as_ref())
            .ok()
            .and_then(|state| gc::plan(state, applied.compact_revision, applied.revision));
        host.running = Some(Box::new(Running {
            node,
            hub,
            inbox: Vec::new(),
            step_at: Nanos::MAX,
            wakeup: Instant64(0),
            written: view,
            log: opened.writer,
            log_jobs: Vec::new(),
            log_busy: None,
            unsynced: Vec::new(),
            storage_jobs: VecDeque::new(),
            storage_busy: None,
            stored: (applied.index, applied.revision),
            gc_state,
            compact_revision: applied.compact_revision,
            garbage_planned: false,
            hub_inputs: Vec::new(),
            hub_at: Nanos::MAX,
            waiting: BTreeSet::new(),
            copies: BTreeMap::new(),
            staged: BTreeMap::new(),
            previous,
        }));
        for (met, situation) in [
            (opened.torn, Situation::TornTail),
            (opened.rewritten, Situation::TailRewritten),
            (replayed, Situation::ReplayedAfterCrash),
        ] {
            if met {
                self.met(situation);
            }
        }
        if let Some(text) = lost {
            self.fail("durability", text);
        }
        let id = self.hosts[at].id;
        let generation = self.hosts[at].generation;
        self.note(|| format!("member {id} starts, boot {generation}, applied {}", applied.index));
        self.schedule_step(at, self.now + 10 * US);
        if self.plan.members_report {
            self.give(at, Input::Space(MemberSpace { is_full: false, capacity_bytes: u64::MAX }));
        }
        self.plan_garbage(at);
        let epoch = self.hosts[at].epoch;
        self.queue.push(self.now + 100 * MS, SimEvent::Announce(at, epoch));
    }

    /// Records that a member refused to start. This fails the run unless a fault damaged the member's files.
    fn start_refused(&mut self, at: HostIndex, error: String) {
        let host = &mut self.hosts[at];
        let id = host.id;
        host.fatal = Some(error.clone());
        let is_damaged = host.flipped || host.has_old_database;
        self.note(|| format!("member {id} refuses to start: {error}"));
        if is_damaged {
            self.met(Situation::DamageRefused);
        } else {
            self.fail("start", format!("member {id} refuses to start: {error}"));
        }
    }

    /// Ends a member's process.
    pub fn crash(&mut self, at: HostIndex, stop: Stop) {
        self.end_newcomer(at);
        let Some(running) = self.hosts[at].running.take() else { return };
        self.counts.crashes += 1;
        self.last_crash = self.now;
        self.stable_term = None;
        let host = &mut self.hosts[at];
        host.epoch += 1;
        host.ended_at = self.now;
        host.crash_mid_outputs = None;
        host.cut_in_sync = None;
        host.paused_until = 0;
        let leads = running.node.status().leader == Some(host.id);
        let mut met = Vec::new();
        if !running.copies.is_empty() || !running.staged.is_empty() {
            met.push(Situation::SnapshotInterrupted);
        }
        if leads && !running.waiting.is_empty() {
            met.push(Situation::LeaderCrashedWithWaiters);
        }
        if running.log_busy.is_some() {
            met.push(Situation::CrashBeforeSync);
        }
        if running.gc_state.is_some() {
            met.push(Situation::CrashDuringGarbage);
        }
        if stop == Stop::PowerCut && host.disk.cut_power(&mut self.member_random) > 0 {
            met.push(Situation::SectorsLost);
        }
        let unflushed = host.engine.unflushed();
        let kept = self.member_random.below(unflushed as u64 + 1) as usize;
        if kept < unflushed {
            met.push(Situation::EngineRolledBack);
        }
        host.engine.crash(kept);
        let id = host.id;
        for situation in met {
            self.met(situation);
        }
        self.note(|| format!("member {id} ends: {stop:?}, {kept} of {unflushed} engine batches kept"));
        if self.hosts.iter().all(|host| host.running.is_none()) {
            self.met(Situation::AllDown);
        } else if self.hosts.iter().filter(|host| host.running.is_some()).count() * 2 <= self.hosts.len() {
            self.met(Situation::MinorityUp);
        }
        self.network.forget_held(at);
        if stop == Stop::Kill && self.plan.ends_are_noticed {
            self.close_connections(at);
        }
        self.drop_connections(at, running.waiting);
    }

    /// Closes the connections of a process that ended; the other members notice that after the network latency.
    fn close_connections(&mut self, of: HostIndex) {
        for to in (0..self.hosts.len()).filter(|to| *to != of) {
            if let Some(arrival) = self.network.close(self.now, of, to) {
                let epoch = self.hosts[to].epoch;
                self.queue.push(arrival, SimEvent::Ended(to, epoch, of));
                if self.plan.evidence {
                    self.plan_evidence(to, of, arrival);
                }
            }
        }
    }

    /// Reports a lost connection to the core of a member.
    pub(super) fn end_is_noticed(&mut self, at: HostIndex, epoch: Epoch, other: HostIndex) {
        if self.hosts[at].epoch == epoch && self.hosts[at].running.is_some() {
            self.met(Situation::EndNoticed);
            self.give(at, Input::PeerLost { peer: self.hosts[other].id });
        }
    }

    /// Ends a member's process after an internal fatal error. This fails the run, since no injected fault explains the
    /// error.
    pub fn stops(&mut self, at: HostIndex, what: &str, fatal: &Fatal) {
        self.ends_by_itself(at, what, fatal, false);
    }

    /// Ends a member's process because of an injected disk fault.
    pub(super) fn disk_fails(&mut self, at: HostIndex, thread: &str, what: &str) {
        let fatal = Fatal::Engine(EngineError(what.to_owned()));
        self.ends_by_itself(at, thread, &fatal, true);
    }

    fn ends_by_itself(&mut self, at: HostIndex, what: &str, fatal: &Fatal, excused: bool) {
        let host = &mut self.hosts[at];
        // A member that restarts with a wiped disk and its old id is expected to stop.
        let excused = excused || host.wiped;
        if host.wiped {
            self.sometimes.met(Situation::LostLogRefused);
        }
        let id = host.id;
        host.fatal = Some(format!("{what}: {fatal}"));
        self.note(|| format!("member {id} stops: {what}: {fatal}"));
        self.crash(at, Stop::Kill);
        if !excused {
            self.fail("fatal", format!("member {id} stops without an injected fault: {what}: {fatal}"));
        }
    }

    /// Ends a member's process and starts it again after `down`.
    pub fn restart(&mut self, at: HostIndex, stop: Stop, down: Nanos) {
        self.crash(at, stop);
        let epoch = self.hosts[at].epoch;
        self.queue.push(self.now + down, SimEvent::Start(at, epoch));
    }

    /// Removes all faults of a member and starts it if it is down.
    pub(super) fn repair_host(&mut self, at: HostIndex) {
        let host = &mut self.hosts[at];
        host.disk_faults = DiskFaults { slow: 1, ..DiskFaults::default() };
        host.disk.capacity = usize::MAX;
        host.sluggish = 0;
        host.crash_mid_outputs = None;
        host.cut_in_sync = None;
        host.paused_until = host.paused_until.min(self.now);
        let gone = host.gone;
        let epoch = host.epoch;
        let down = host.running.is_none();
        if down && !gone {
            self.queue.push(self.now + 10 * MS, SimEvent::Start(at, epoch));
        }
    }
}

/// Compares the log recovered after a restart (`found`) with what had been synced before it (`durable`). Returns an
/// error message if a synced entry is missing.
fn missing(durable: &LogView, found: &LogView) -> Option<String> {
    let last = durable.last();
    let stamp = durable.get(last)?;
    // A later leader may have overwritten the entry, perhaps leaving a shorter log. Such a write may survive a crash
    // although it was not synced and nothing was acknowledged.
    let replaced = found.get(found.last()).is_some_and(|other| other.term > stamp.term);
    (!found.holds(last, stamp) && !replaced).then(|| {
        format!("a synced log entry is missing after a restart; index={last} found_last={}", found.last())
    })
}

/// Builds a `Member` whose name and peer URL are derived from its id.
pub fn member(id: MemberId, learner: bool) -> Member {
    Member {
        id,
        name: format!("m{}", id.0),
        peer_urls: vec![format!("http://m{}:2380", id.0)],
        client_urls: Vec::new(),
        learner,
        observer: false,
        zone: String::new(),
        disk_id: 0,
    }
}

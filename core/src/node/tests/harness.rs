//! Test harness that runs a whole cluster on one thread. A crash loses unsynced log writes and unflushed rows, and the
//! test controls which messages arrive.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use folkmoot_proto::etcdserverpb as pb;
use prost::Message as _;

use crate::apply::meta::Applied;
use crate::auth::Caller;
use crate::cluster::Member;
use crate::command::{Command, Kind};
use crate::env::{Engine, MemoryEngine, WriteBatch};
use crate::mvcc::RangeRequest;
use crate::node::*;
use crate::types::ClusterId;
use crate::types::LeaseId;
use crate::wal::{HardState, LogEntry, LogPoint, Record, WalBatch, records};

pub const CLUSTER: ClusterId = ClusterId(0xc1);

/// The durable part of a member's log: the records that have been synced.
#[derive(Clone, Default)]
pub struct Log {
    pub entries: Vec<LogEntry>,
    pub hard_state: HardState,
    pub start: LogPoint,
}

impl Log {
    pub fn append(&mut self, batch: &WalBatch) {
        for record in records(&batch.bytes) {
            match record.unwrap() {
                Record::Entry { point, kind, data } => {
                    self.entries.retain(|entry| entry.index < point.index);
                    self.entries.push(LogEntry {
                        index: point.index,
                        term: point.term,
                        kind,
                        data: Bytes::copy_from_slice(data),
                    });
                }
                Record::HardState(state) => self.hard_state = state,
                Record::Reset(point) => {
                    self.start = point;
                    self.entries.clear();
                }
            }
        }
    }

    pub fn purge(&mut self, up_to: LogIndex) {
        if let Some(last) = self.entries.iter().rfind(|entry| entry.index <= up_to) {
            self.start = LogPoint { index: last.index, term: last.term };
        }
        self.entries.retain(|entry| entry.index > up_to);
    }

    pub fn recovered(&self) -> Recovered {
        Recovered {
            start: self.start,
            entries: self.entries.clone(),
            hard_state: self.hard_state,
            tail: None,
            chain: crate::wal::Chain::default(),
        }
    }
}

pub struct TestMember {
    pub id: MemberId,
    pub node: Option<Node>,
    pub engine: Arc<MemoryEngine>,
    pub log: Log,
    pub generation: u64,
    /// Log writes that are not durable yet.
    pub unsynced: Vec<WalWrite>,
    pub last_stored: LogIndex,
    pub replies: BTreeMap<Slot, Result<Reply, Error>>,
    pub events: Vec<i64>,
    pub auth_changes: usize,
    pub outbox: Vec<(MemberId, Bytes)>,
    /// Engine copies made for other members.
    pub copies: BTreeMap<SnapshotId, MemoryEngine>,
    /// Snapshots that arrived and are not installed.
    pub staged: BTreeMap<SnapshotId, MemoryEngine>,
    pub installed: u64,
    pub removed: bool,
    pub fatal: Option<Fatal>,
    /// Whether snapshots sent by this member arrive.
    pub snapshots_arrive: bool,
    /// Snapshots in transit: `(receiver, raft message, snapshot id, snapshot contents)`.
    pub transfers: Vec<(MemberId, Bytes, SnapshotId, MemoryEngine)>,
}

impl TestMember {
    fn new(id: MemberId, engine: Arc<MemoryEngine>) -> Self {
        Self {
            id,
            node: None,
            engine,
            log: Log::default(),
            generation: 0,
            unsynced: vec![],
            last_stored: LogIndex(0),
            replies: BTreeMap::new(),
            events: vec![],
            auth_changes: 0,
            outbox: vec![],
            copies: BTreeMap::new(),
            staged: BTreeMap::new(),
            installed: 0,
            removed: false,
            fatal: None,
            snapshots_arrive: true,
            transfers: vec![],
        }
    }

    pub fn node(&self) -> &Node {
        self.node.as_ref().expect("the member is running")
    }
}

/// Cluster whose members exchange messages unless they are cut off.
pub struct TestCluster {
    pub hosts: Vec<TestMember>,
    pub now: Instant64,
    pub next_slot: u64,
    pub hold_log: bool,
    pub cut: Vec<MemberId>,
    /// Members that send messages but receive none.
    pub inbound_cut: Vec<MemberId>,
    /// Two members that cannot reach each other.
    pub cut_pair: Option<(MemberId, MemberId)>,
    /// If set, snapshots stay in transit and are not delivered.
    pub hold_transfers: bool,
    /// Members whose log writes do not become durable.
    pub stuck: Vec<MemberId>,
    /// Changes the configuration of each member that starts.
    pub tune: fn(&mut NodeConfig),
}

impl TestCluster {
    pub fn new(count: u64) -> Self {
        let members: Vec<Member> = (1..=count)
            .map(|id| Member {
                id: MemberId(id),
                name: String::new(),
                peer_urls: vec![format!("http://m{id}:2380")],
                client_urls: vec![],
                learner: false,
                observer: false,
                zone: String::new(),
                disk_id: 0,
            })
            .collect();
        let hosts = (1..=count)
            .map(|id| {
                let engine = Arc::new(MemoryEngine::new());
                bootstrap(engine.as_ref(), &Bootstrap { cluster_id: CLUSTER, members: members.clone() })
                    .unwrap();
                engine.flush().unwrap();
                TestMember::new(MemberId(id), engine)
            })
            .collect();
        let mut cluster = Self {
            hosts,
            now: Instant64(1),
            next_slot: 0,
            hold_log: false,
            cut: vec![],
            inbound_cut: vec![],
            cut_pair: None,
            hold_transfers: false,
            stuck: vec![],
            tune: |_| {},
        };
        for id in 0..count as usize {
            cluster.start(id);
        }
        cluster
    }

    /// Simulates a power cut: unsynced log writes and unflushed rows are lost.
    pub fn crash(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        host.node = None;
        host.unsynced.clear();
        host.outbox.clear();
        host.engine.crash();
    }

    pub fn start(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        host.generation += 1;
        let mut config = NodeConfig::new(CLUSTER, host.id, host.generation, 42);
        (self.tune)(&mut config);
        let node = Node::new(config, host.engine.clone() as Arc<dyn Engine>, host.log.recovered()).unwrap();
        host.last_stored = node.applied_index();
        host.node = Some(node);
        self.run();
    }

    /// Carries out outputs and delivers messages until there are none left.
    pub fn run(&mut self) {
        loop {
            let mut moved = false;
            for at in 0..self.hosts.len() {
                moved |= self.drain(at);
            }
            let mut messages = Vec::new();
            for host in &mut self.hosts {
                let from = host.id;
                messages.extend(host.outbox.drain(..).map(|(to, message)| (from, to, message)));
            }
            for (from, to, message) in messages {
                if self.cut_pair.is_some_and(|(a, b)| (a, b) == (from, to) || (b, a) == (from, to)) {
                    continue;
                }
                if self.cut.contains(&from) || self.cut.contains(&to) || self.inbound_cut.contains(&to) {
                    continue;
                }
                let Some(host) = self.hosts.get_mut(to.0 as usize - 1) else { continue };
                if let Some(node) = &mut host.node {
                    node.step(self.now, Input::Peer { from, message });
                    moved = true;
                }
            }
            for at in 0..self.hosts.len() {
                moved |= self.deliver_transfers(at);
            }
            if !moved {
                return;
            }
        }
    }

    pub fn drain(&mut self, at: usize) -> bool {
        let host = &mut self.hosts[at];
        let now = self.now;
        let hold_log = self.hold_log || self.stuck.contains(&host.id);
        let Some(node) = &mut host.node else { return false };
        let mut out = Vec::new();
        node.drain(now, &mut out);
        let moved = !out.is_empty();
        for output in out {
            match output {
                Output::Wal(write) if hold_log => host.unsynced.push(write),
                Output::Wal(write) => {
                    host.log.append(&write.batch);
                    node.step(now, Input::WalDone { number: write.number });
                }
                Output::Store(store) => {
                    store.batch.write_to(&*host.engine).unwrap();
                    host.last_stored = store.index;
                    node.step(now, Input::Stored { index: store.index, revision: store.revision });
                }
                Output::Flush => {
                    host.engine.flush().unwrap();
                    node.step(now, Input::Flushed { index: host.last_stored });
                }
                Output::PurgeLog { up_to } => host.log.purge(up_to),
                Output::Reply { slot, result } => {
                    assert!(host.replies.insert(slot, result).is_none(), "answered twice: {slot:?}");
                }
                Output::Events(batch) => host.events.push(batch.revision),
                Output::Send { to, message } => host.outbox.push((to, message)),
                Output::Compacted { .. } | Output::Status(_) | Output::Restored { .. } => {}
                Output::AuthChanged => host.auth_changes += 1,
                Output::MakeSnapshot { id } => {
                    let copy = host.engine.copy();
                    let position = Applied::load(&copy).unwrap().unwrap();
                    host.copies.insert(id, copy);
                    node.step(now, Input::SnapshotMade { id, position });
                }
                Output::SendSnapshot { to, id, message } => {
                    host.transfers.push((to, message, id, host.copies[&id].copy()));
                }
                Output::DropSnapshot { id } => assert!(host.copies.remove(&id).is_some()),
                Output::InstallSnapshot { staged, index } => {
                    let rows = host.staged.remove(&staged).unwrap();
                    let mut mark = WriteBatch::new();
                    mark_installed(&mut mark, index);
                    rows.write(&mark).unwrap();
                    host.engine.replace_with(&rows);
                    host.last_stored = index;
                    host.installed += 1;
                    node.step(now, Input::SnapshotInstalled { staged });
                }
                Output::DiscardSnapshot { staged } => assert!(host.staged.remove(&staged).is_some()),
                Output::Removed => host.removed = true,
                Output::Fatal(fatal) => host.fatal = Some(fatal),
            }
        }
        moved
    }

    /// Delivers the snapshots that a member has sent.
    fn deliver_transfers(&mut self, at: usize) -> bool {
        if self.hold_transfers {
            return false;
        }
        let transfers = std::mem::take(&mut self.hosts[at].transfers);
        let moved = !transfers.is_empty();
        for (to, message, id, copy) in transfers {
            let host = &self.hosts[at];
            let from = host.id;
            let position = Applied::load(&copy).unwrap().unwrap();
            let arrives = host.snapshots_arrive && !self.cut.contains(&from) && !self.cut.contains(&to);
            let receiver = &mut self.hosts[to.0 as usize - 1];
            let ok = arrives && receiver.node.is_some();
            if ok {
                let staged = SnapshotId(receiver.staged.len() as u64 + 1000 * receiver.installed + 7);
                receiver.staged.insert(staged, copy);
                let input = Input::SnapshotArrived { from, message, staged, position };
                receiver.node.as_mut().unwrap().step(self.now, input);
            }
            let now = self.now;
            if let Some(node) = &mut self.hosts[at].node {
                node.step(now, Input::SnapshotSent { to, id, ok });
            }
        }
        moved
    }

    /// Starts a member with an empty disk. It must have been added to the cluster with this id.
    pub fn join(&mut self, id: u64) -> usize {
        assert_eq!(self.hosts.len() as u64 + 1, id, "hosts are found by their id");
        let engine = Arc::new(MemoryEngine::new());
        bootstrap(engine.as_ref(), &Bootstrap { cluster_id: CLUSTER, members: vec![] }).unwrap();
        engine.flush().unwrap();
        self.hosts.push(TestMember::new(MemberId(id), engine));
        self.start(id as usize - 1);
        id as usize - 1
    }

    /// Calls [`Self::sync`] if the member is running.
    pub fn sync_if_running(&mut self, at: usize) {
        if self.hosts[at].node.is_some() {
            self.sync(at);
        }
    }

    /// Makes the outstanding log writes of a member durable.
    pub fn sync(&mut self, at: usize) {
        self.finish_log_writes(at);
        self.run();
    }

    /// Like [`Self::sync`], but carries out no outputs and delivers no messages.
    pub fn finish_log_writes(&mut self, at: usize) {
        let now = self.now;
        let host = &mut self.hosts[at];
        for write in std::mem::take(&mut host.unsynced) {
            host.log.append(&write.batch);
            host.node.as_mut().unwrap().step(now, Input::WalDone { number: write.number });
        }
    }

    pub fn pass(&mut self, time: Duration) {
        let end = self.now.after(time);
        while self.now < end {
            self.now = self.now.after(Duration::from_millis(20)).min(end);
            for host in &mut self.hosts {
                if let Some(node) = &mut host.node {
                    node.step(self.now, Input::Tick);
                }
            }
            self.run();
        }
    }

    pub fn submit(&mut self, at: usize, input: impl FnOnce(Slot) -> Input) -> Slot {
        self.next_slot += 1;
        let slot = Slot(self.next_slot);
        self.hosts[at].node.as_mut().unwrap().step(self.now, input(slot));
        self.run();
        slot
    }

    pub fn command(&mut self, at: usize, command: Command) -> Slot {
        self.submit(at, |slot| Input::Propose { slot, command })
    }

    /// Renews a lease, and returns what a bound stream records.
    pub fn renew(&mut self, at: usize, id: i64) -> (LeaseId, Renewal) {
        let id = LeaseId::from_wire(id).unwrap();
        let slot =
            self.submit(at, |slot| Input::LeaseRenew { slot, id, caller: Caller::Member, owner: None });
        match self.reply(at, slot) {
            Some(Ok(Reply::LeaseRenewed { renewal, .. })) => (id, *renewal),
            other => panic!("{other:?}"),
        }
    }

    pub fn reply(&self, at: usize, slot: Slot) -> Option<&Result<Reply, Error>> {
        self.hosts[at].replies.get(&slot)
    }

    pub fn put(&mut self, at: usize, key: &str, value: &str, lease: i64) -> Slot {
        let body = pb::PutRequest {
            key: Bytes::copy_from_slice(key.as_bytes()),
            value: Bytes::copy_from_slice(value.as_bytes()),
            lease,
            ..pb::PutRequest::default()
        };
        self.command(at, Command::new(Kind::Put, body.encode_to_vec()))
    }

    pub fn get(&self, at: usize, key: &str) -> Option<String> {
        let reader = self.hosts[at].node.as_ref().unwrap().reader();
        let request = RangeRequest { key: Bytes::copy_from_slice(key.as_bytes()), ..RangeRequest::default() };
        let kvs = reader.range(&request).unwrap().kvs;
        kvs.first().map(|kv| String::from_utf8(kv.value.to_vec()).unwrap())
    }

    pub fn leader(&self) -> Option<usize> {
        let leads = |host: &TestMember| {
            let status = host.node.as_ref()?.status();
            (status.leader == Some(host.id)).then_some(status.term)
        };
        (0..self.hosts.len())
            .filter(|at| !self.cut.contains(&self.hosts[*at].id))
            .filter_map(|at| leads(&self.hosts[at]).map(|term| (term, at)))
            .max()
            .map(|(_, at)| at)
    }

    pub fn elect(&mut self) -> usize {
        for _ in 0..200 {
            self.pass(Duration::from_millis(100));
            if let Some(leader) = self.leader() {
                return leader;
            }
        }
        panic!("no leader within twenty seconds");
    }
}

/// Returns the revision in the reply to a put.
pub fn revision(reply: Option<&Result<Reply, Error>>) -> i64 {
    match reply {
        Some(Ok(Reply::Put(response))) => response.revision,
        other => panic!("expected a put reply: {other:?}"),
    }
}

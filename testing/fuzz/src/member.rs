//! The replicated state machine on an in-memory engine, shared by the `txn`, `watch` and `lease` targets.

use std::sync::Arc;

use folkmoot_core::apply::{Effect, Machine};
use folkmoot_core::codec;
use folkmoot_core::command::{Command, EntryBuilder};
use folkmoot_core::env::{Engine as _, MemoryEngine};
use folkmoot_core::error::Error;
use folkmoot_core::event::EventBatch;
use folkmoot_core::mvcc::{Options, RangeRequest, gc};
use folkmoot_core::node::{Bootstrap, Reply, bootstrap};
use folkmoot_core::raft::CommittedEntry;
use folkmoot_core::types::{ClusterId, KeyValue, LogIndex, MemberId, Term};
use folkmoot_proto::etcdserverpb as pb;

/// Maximum number of steps per input. Longer inputs are slow and add little coverage.
pub const STEPS_MAX: usize = 64;
/// The cache is small, so that most stored values are read from the engine.
const OPTIONS: Options = Options { value_cache_bytes: 256 };

pub struct Member {
    engine: Arc<MemoryEngine>,
    pub machine: Machine,
    /// Term of the next entries.
    pub term: Term,
    /// Whether a client waits for the responses at this member.
    pub has_client: bool,
    /// Events of all revisions so far.
    pub history: Vec<Arc<EventBatch>>,
}

impl Member {
    pub fn new() -> Self {
        let engine = Arc::new(MemoryEngine::new());
        bootstrap(&*engine, &Bootstrap { cluster_id: ClusterId(1), members: Vec::new() }).unwrap();
        let machine = Machine::load(engine.clone(), OPTIONS).unwrap();
        Self { engine, machine, term: Term(1), has_client: true, history: Vec::new() }
    }

    /// Applies a command as the next log entry, and returns its response.
    pub fn apply(&mut self, command: &Command) -> Result<Reply, Error> {
        let mut data = EntryBuilder::new(MemberId(1), 1);
        data.push(1, command);
        let index = LogIndex(self.machine.applied().index.0 + 1);
        let entry = CommittedEntry { index, term: self.term, conf_change: false, data: data.finish().into() };
        let mut effects = Vec::new();
        self.machine
            .apply(entry, &|_, _, _| self.has_client, &mut effects)
            .expect("no request stops a member");
        for effect in effects {
            match effect {
                Effect::Events(batch) => self.history.push(batch),
                Effect::Reply { result, .. } => return result,
                _ => {}
            }
        }
        panic!("command without a response");
    }

    /// Compacts the history. Returns false if the revision is rejected.
    pub fn compact(&mut self, revision: i64) -> bool {
        self.apply(&codec::kv::compact(&pb::CompactionRequest { revision, physical: false })).is_ok()
    }

    /// Writes all rows to the engine, and removes the compacted ones.
    pub fn store(&mut self) {
        self.machine.take_rows().write_to(&*self.engine).unwrap();
        let revision = self.revision();
        self.machine.store_mut().stored(revision);
        let mut scan = gc::plan(gc::load(&*self.engine).unwrap(), self.compact_revision(), revision);
        while let Some(state) = scan {
            let step = gc::step(&*self.engine, state, 3, usize::MAX).unwrap();
            self.engine.write(&step.batch).unwrap();
            scan = step.next;
        }
    }

    /// Loads the state from the engine, and checks that it is unchanged.
    pub fn restart(&mut self) {
        let keys = self.keys_at(0);
        self.store();
        let before =
            std::mem::replace(&mut self.machine, Machine::load(self.engine.clone(), OPTIONS).unwrap());
        assert_eq!(self.machine.applied(), before.applied());
        assert_eq!(self.machine.leases(), before.leases());
        assert_eq!(self.keys_at(0), keys);
    }

    pub fn revision(&self) -> i64 {
        self.machine.store().revision()
    }

    pub fn compact_revision(&self) -> i64 {
        self.machine.store().compact_revision()
    }

    /// Returns all keys at a revision; 0 is the current one.
    pub fn keys_at(&self, revision: i64) -> Vec<KeyValue> {
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..Default::default() };
        self.machine.store().reader().range(&all).unwrap().kvs
    }
}

//! Applies generated entries that cause far more rows than their size. The twin is a machine that defers nothing.

use std::collections::VecDeque;

use folkmoot_proto::etcdserverpb as pb;
use pb::request_op::Request;
use prost::Message as _;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::harness::{CLUSTER, TestCluster};
use super::members::{SECOND, add, named, same_everywhere, settled};
use crate::apply::Effect;
use crate::command::{Command, EntryBuilder, Kind};
use crate::env::{Family, MemoryEngine, ScanStep};
use crate::event::{Event, History as _};
use crate::mvcc::{RangeRequest, Rows, gc};
use crate::node::*;
use crate::raft::CommittedEntry;
use crate::types::Term;
use crate::{codec, limits};

const KEYS: u8 = 6;
const VALUE_BYTES: usize = 500;

fn key(number: u8) -> Bytes {
    vec![number; 1 + 40 * usize::from(number)].into()
}

fn txn(requests: impl Iterator<Item = Request>) -> pb::TxnRequest {
    let success = requests.map(|request| pb::RequestOp { request: Some(request) }).collect();
    pb::TxnRequest { success, ..Default::default() }
}

fn command(rng: &mut ChaCha8Rng, revision: i64) -> Command {
    let first = rng.random_range(0..KEYS);
    let lease = rng.random_range(0..2);
    let put = |number| pb::PutRequest { key: key(number), lease, ..Default::default() };
    let inner = match rng.random_range(0..24) {
        0..2 => return codec::lease::grant(1, 60),
        2 => return codec::lease::revoke(1),
        3 => return codec::kv::compact(&pb::CompactionRequest { revision, physical: false }),
        4 => {
            let delete =
                pb::DeleteRangeRequest { key: key(first), range_end: key(KEYS), ..Default::default() };
            return Command::new(Kind::DeleteRange, delete.encode_to_vec());
        }
        5..8 => txn((first..KEYS).map(|number| {
            Request::RequestPut(pb::PutRequest {
                value: vec![rng.random(); VALUE_BYTES].into(),
                ..put(number)
            })
        })),
        _ => txn((first..KEYS)
            .map(|number| Request::RequestPut(pb::PutRequest { ignore_value: true, ..put(number) }))),
    };
    Command::new(Kind::Txn, txn(std::iter::once(Request::RequestTxn(inner))).encode_to_vec())
}

type Row = (Family, Vec<u8>, Vec<u8>);

/// Collects the rows that `scan` visits, without the mark of early rows.
fn collect_rows(scan: impl Fn(Family, &mut dyn FnMut(&[u8], &[u8]) -> ScanStep)) -> Vec<Row> {
    let mut all = Vec::new();
    for family in Family::ALL {
        scan(family, &mut |key, value| {
            all.extend((key != b"early").then(|| (family, key.to_vec(), value.to_vec())));
            ScanStep::Next
        });
    }
    all
}

fn previewed(rows: &Rows, engine: &MemoryEngine) -> Vec<Row> {
    collect_rows(|family, visit| rows.preview(engine, family, visit).unwrap())
}

fn stored_rows(engine: &MemoryEngine) -> Vec<Row> {
    collect_rows(|family, visit| engine.scan(family, &[], None, visit).unwrap())
}

/// A machine with a lagging engine and no value cache.
struct Replica {
    engine: Arc<MemoryEngine>,
    machine: Machine,
    queue: VecDeque<Rows>,
}

impl Replica {
    fn new(piece_bytes: usize) -> Self {
        let engine = Arc::new(MemoryEngine::new());
        bootstrap(&*engine, &Bootstrap { cluster_id: CLUSTER, members: Vec::new() }).unwrap();
        Self::load(engine, piece_bytes)
    }

    fn load(engine: Arc<MemoryEngine>, piece_bytes: usize) -> Self {
        let mut machine = Machine::load(engine.clone(), mvcc::Options { value_cache_bytes: 0 }).unwrap();
        machine.store_mut().set_piece_bytes(piece_bytes);
        Self { engine, machine, queue: VecDeque::new() }
    }

    /// Applies the entries that the machine lacks, and returns the events of the last one.
    fn apply(&mut self, log: &[CommittedEntry]) -> Vec<Event> {
        let applied = self.machine.applied().index;
        let mut effects = Vec::new();
        for entry in log.iter().filter(|entry| entry.index > applied) {
            effects.clear();
            self.machine.apply(entry.clone(), &|_, _, _| false, &mut effects).unwrap();
            self.queue.push_back(self.machine.take_rows());
        }
        let events =
            |effect| if let Effect::Events(batch) = effect { batch.events.clone() } else { Vec::new() };
        effects.into_iter().flat_map(events).collect()
    }

    /// Removes the compacted rows, and returns the stored revision.
    fn collect_garbage(&self) -> i64 {
        let engine = &*self.engine;
        let stored = Applied::load(engine).unwrap().unwrap();
        if let Some(scan) = gc::plan(gc::load(engine).unwrap(), stored.compact_revision, stored.revision) {
            engine.write(&gc::step(engine, scan, usize::MAX, usize::MAX).unwrap().batch).unwrap();
        }
        stored.revision
    }
}

#[test]
fn pieces_are_bounded_and_change_neither_state_nor_hash_across_crashes() {
    let mut omitted = 0;
    let mut torn = 0;
    for seed in 0..40 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let piece_bytes = rng.random_range(0..3) * 700;
        let mut twin = Replica::new(usize::MAX);
        let mut replica = Replica::new(piece_bytes);
        let mut log = Vec::new();
        for _ in 0..50 {
            let Applied { index, revision, .. } = *twin.machine.applied();
            let mut entry = EntryBuilder::new(MemberId(1), 1);
            for request in 0..rng.random_range(1..8) {
                entry.push(request, &command(&mut rng, revision));
            }
            let mut payload = entry.finish();
            crate::command::add_time(&mut payload, index.0);
            let index = LogIndex(index.0 + 1);
            let data = payload.into();
            log.push(CommittedEntry { index, term: Term(1), conf_change: false, data });
            let expected = twin.apply(&log);
            let events = replica.apply(&log);
            assert_eq!(replica.machine.applied(), twin.machine.applied(), "seed={seed}");
            let [reader, model] = [&replica, &twin].map(|one| one.machine.store().reader());
            for (event, expected) in events.iter().zip(&expected) {
                omitted += usize::from(event.omitted_bytes > 0);
                assert_eq!(reader.value(event), Ok(Some(expected.kv.value.clone())), "seed={seed}");
                assert_eq!(reader.prev_kv(event), model.prev_kv(expected), "seed={seed}");
            }
            for revision in [0, revision, revision + 1] {
                let all = RangeRequest { key: key(0), range_end: key(KEYS), revision, ..Default::default() };
                assert_eq!(reader.range(&all), model.range(&all), "seed={seed}");
            }
            assert_eq!(reader.hash_kv(0), model.hash_kv(0), "seed={seed}");
            while rng.random_bool(0.7)
                && let Some(rows) = replica.queue.pop_front()
            {
                let expected = previewed(&rows, &replica.engine);
                let written = rows.for_each_piece(&*replica.engine, |piece| {
                    assert!(piece.size_bytes() < piece_bytes + 3 * VALUE_BYTES, "seed={seed}");
                    replica.engine.write(piece)?;
                    Ok(rng.random_bool(0.97))
                });
                assert!(written != Ok(true) || stored_rows(&replica.engine) == expected, "seed={seed}");
                let stored = replica.collect_garbage();
                if !written.unwrap() {
                    torn += usize::from(mvcc::early_revision(&*replica.engine).unwrap() > stored);
                    if seed % 2 == 0 {
                        mvcc::remove_early_rows(&*replica.engine, stored).unwrap();
                    }
                    replica = Replica::load(replica.engine, piece_bytes);
                } else if rng.random_bool(0.7) {
                    replica.machine.store_mut().stored(stored);
                }
            }
        }
        let [rows, expected] = [replica, twin].map(|mut one| {
            one.apply(&log);
            one.queue.iter().for_each(|rows| rows.write_to(&*one.engine).unwrap());
            one.collect_garbage();
            one.machine.store().reader().hash_all()
        });
        assert_eq!(rows, expected, "seed={seed}");
    }
    assert!(omitted > 500 && torn > 20, "omitted={omitted} torn={torn}");
}

#[test]
fn a_replay_waits_for_the_engine_and_for_the_watch_hub() {
    let mut cluster = TestCluster::new(1);
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    for _ in 0..300 {
        cluster.command(0, command(&mut rng, 1));
    }
    let revision = cluster.hosts[0].node().chain_hash().0;
    for engine_lags in [true, false] {
        cluster.crash(0);
        let host = &cluster.hosts[0];
        let now = cluster.now;
        let config = NodeConfig {
            piece_bytes: 1_000,
            backlog_bytes_max: 10_000,
            ..NodeConfig::new(CLUSTER, host.id, 2, 0)
        };
        let mut node = Node::new(config, host.engine.clone(), host.log.recovered()).unwrap();
        let mut rows = Vec::new();
        let mut events_bytes = 0;
        let mut out = Vec::new();
        for round in 1..2_000 {
            node.set_watch_backlog(events_bytes);
            node.drain(now, &mut out);
            for output in out.drain(..) {
                match output {
                    Output::Wal(write) => node.step(now, Input::WalDone { number: write.number }),
                    Output::Store(write) => rows.push(write),
                    Output::Events(batch) => events_bytes += batch.size_bytes(),
                    _ => {}
                }
            }
            let sizes = rows.iter().map(|write| write.batch.size_bytes());
            let rows_bytes = sizes.clone().sum::<usize>() - sizes.max().unwrap_or(0);
            assert!(rows_bytes.max(events_bytes) < 20_000, "rows={rows_bytes} events={events_bytes}");
            if engine_lags || round % 10 == 0 {
                events_bytes = 0;
            }
            if !engine_lags || round % 10 == 0 {
                for StoreWrite { index, revision, batch } in rows.drain(..) {
                    batch.write_to(&*host.engine).unwrap();
                    node.step(now, Input::Stored { index, revision });
                }
            }
        }
        assert_eq!(node.chain_hash().0, revision);
    }
}

#[test]
fn an_entry_has_few_puts_that_read_previous_values() {
    for (prev_kv, count) in [(false, limits::ENTRY_COMMANDS_MAX), (true, limits::ENTRY_PREV_KVS_MAX)] {
        let put = pb::PutRequest { key: key(0), value: key(1), lease: 4, prev_kv, ..Default::default() };
        let put = Command::new(Kind::Put, put.encode_to_vec());
        let mut entry = EntryBuilder::new(MemberId(1), 1);
        while !entry.is_full(&put) {
            entry.push(1, &put);
        }
        assert_eq!(entry.count(), count);
    }
}

#[test]
fn only_the_largest_unstored_batch_is_left_out_of_the_backlog() {
    let mut upkeep = Upkeep::new(LogIndex(1), 1);
    for (index, bytes) in [(2, 1), (3, 4000), (4, 20), (5, 300)] {
        upkeep.handed_out(LogIndex(index), bytes);
    }
    for (stored, backlog_bytes) in [(1, 321), (2, 320), (3, 20), (4, 0), (5, 0)] {
        upkeep.stored(LogIndex(stored));
        assert_eq!(upkeep.backlog_bytes(), backlog_bytes);
    }
}

#[test]
fn many_rows_make_a_flush_due_although_the_log_is_short() {
    let mut upkeep = Upkeep::new(LogIndex(1), 1);
    let mut out = Vec::new();
    upkeep.handed_out(LogIndex(2), 1 << 30);
    upkeep.plan(Instant64(1), &NodeConfig::new(CLUSTER, MemberId(1), 1, 0), LogIndex(1), &mut out);
    assert!(matches!(out[..], [Output::Flush]));
}

#[test]
fn a_recovery_writes_pieces_and_an_interrupted_one_leaves_no_rows() {
    let mut cluster = TestCluster::new(1);
    // The keys are long, so that removing their rows takes several pieces, too.
    let keys = ["a", "b", "c"].map(|key| key.repeat(100_000));
    let value = "v".repeat(100_000);
    for key in &keys {
        cluster.put(0, key, &value, 0);
    }
    let engine = Arc::new(cluster.hosts[0].engine.copy());
    for key in keys.iter().cycle().take(36) {
        let put = pb::PutRequest { key: key.clone().into(), ignore_value: true, ..Default::default() };
        cluster.command(0, Command::new(Kind::Put, put.encode_to_vec()));
    }
    let host = &cluster.hosts[0];
    let before = stored_rows(&engine);
    let state = replay(engine.clone(), &host.log.recovered()).unwrap();
    assert!(previewed(&state.rows, &engine) == stored_rows(&host.engine));
    let rows = force_new_cluster(state, host.id).unwrap();
    let mut pieces = Vec::new();
    let collected = rows.for_each_piece(&*engine, |piece| {
        pieces.push(piece.clone());
        Ok(true)
    });
    assert!(collected.unwrap() && pieces.iter().all(|piece| piece.size_bytes() < 3 << 20));
    pieces[..pieces.len() - 1].iter().for_each(|piece| engine.write(piece).unwrap());
    mvcc::remove_early_rows(&*engine, 4).unwrap();
    assert!(stored_rows(&engine) == before);
    rows.write_to(&*engine).unwrap();
    let [forced, expected] = [&engine, &host.engine]
        .map(|engine| stored_rows(engine).into_iter().filter(|row| row.0 <= Family::Idx));
    assert!(forced.eq(expected));
}

#[test]
fn a_deletion_keeps_one_small_record_for_each_key() {
    let mut replica = Replica::new(0);
    let mut batch = crate::env::WriteBatch::new();
    let store = replica.machine.store_mut();
    for number in 0..600 {
        let put = mvcc::PutRequest { key: format!("k{number}").into(), ..Default::default() };
        store.apply_put(put, &|_| true, &mut batch).unwrap();
    }
    let all = mvcc::DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    let changes = store.apply_delete_range(&all, &mut batch, false).unwrap().1.unwrap();
    assert_eq!(changes.events.len(), 600);
    assert!(changes.events.capacity() * size_of::<Event>() <= 600 * 210, "see docs/reference/limits.md");
    assert!(changes.events.iter().all(|event| event.kv.key.is_unique()));
}

fn pause_applying(cluster: &mut TestCluster, at: usize, paused: bool) {
    cluster.hosts[at].node.as_mut().unwrap().set_watch_backlog(if paused { 1 << 30 } else { 0 });
}

#[test]
fn a_lone_leader_ends_its_read_shortcut_while_a_new_member_waits_to_be_applied() {
    for (command, keeps_shortcut) in [(codec::lease::grant(1, 60), true), (add(2, false), false)] {
        let mut cluster = TestCluster::new(1);
        named(&mut cluster, 0);
        cluster.pass(6 * SECOND);
        pause_applying(&mut cluster, 0, true);
        cluster.command(0, command);
        let status = cluster.hosts[0].node().status();
        assert!(status.applied < status.committed);
        assert_eq!(status.sole_leader, keeps_shortcut);
    }
}

#[test]
fn a_snapshot_replaces_the_entries_that_wait_to_be_applied() {
    let (mut cluster, leader) = settled();
    let behind = (leader + 1) % 3;
    pause_applying(&mut cluster, behind, true);
    cluster.put(leader, "waiting", "v", 0);
    cluster.pass(SECOND);
    assert!(!cluster.hosts[behind].node().ready.committed.is_empty());
    cluster.cut = vec![cluster.hosts[behind].id];
    for number in 0..100 {
        cluster.put(leader, &format!("k{number}"), "v", 0);
    }
    cluster.pass(3 * SECOND);
    cluster.cut.clear();
    cluster.pass(3 * SECOND);
    assert_eq!(cluster.hosts[behind].installed, 1);
    pause_applying(&mut cluster, behind, false);
    cluster.put(leader, "after", "v", 0);
    cluster.pass(SECOND);
    same_everywhere(&cluster);
    assert_eq!(cluster.get(behind, "waiting").as_deref(), Some("v"));
}

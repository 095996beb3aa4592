//! Compares the hub with a model under random load. Each watcher must get exactly the history of its keys from its
//! start revision on: every revision once, complete and in order. Progress must never overtake an event.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::checker::{CATCH_UP_REVISIONS, Client, Watch};
use super::model::{Change, Faults, Store};
use crate::types::{Instant64, LeaseId};
use crate::watch::{CreateRequest, Hub, HubConfig, StreamId};

fn config() -> HubConfig {
    HubConfig {
        ring_bytes: 3_000,
        outbox_bytes: 1_500,
        outboxes_bytes: 4_000,
        catch_up_revisions: CATCH_UP_REVISIONS,
        fragment_bytes: 400,
        progress_interval: Duration::from_secs(10),
        hash_seed: 5,
        ..HubConfig::default()
    }
}

struct HubFixture {
    rng: ChaCha8Rng,
    store: Arc<Store>,
    hub: Hub,
    now: Instant64,
    clients: BTreeMap<StreamId, Client>,
    next_stream: u64,
    /// Streams that the hub reported as ready, or that had frames left.
    ready: BTreeSet<StreamId>,
    in_flight: Vec<(StreamId, usize)>,
    /// True until the hub is notified of the latest compaction.
    compaction_unreported: bool,
    /// Whether some published events omit their values.
    omits_values: bool,
    /// All frames that clients received.
    trace: Vec<String>,
}

impl HubFixture {
    fn new(seed: u64, faults: Faults) -> Self {
        let store = Arc::new(Store::default());
        let mut hub = Hub::new(config(), store.clone(), 1, -1);
        hub.faults = faults;
        Self {
            rng: ChaCha8Rng::seed_from_u64(seed),
            store,
            hub,
            now: Instant64(0),
            clients: BTreeMap::new(),
            next_stream: 0,
            ready: BTreeSet::new(),
            in_flight: Vec::new(),
            compaction_unreported: false,
            omits_values: false,
            trace: Vec::new(),
        }
    }

    fn key(&mut self) -> Bytes {
        let keys: [&[u8]; 10] =
            [b"a", b"a/", b"a/1", b"a/2", b"a/2/x", b"b", b"b\0", b"c", b"\xff", b"\xff\xff"];
        Bytes::from_static(keys[self.rng.random_range(0..keys.len())])
    }

    fn changes(&mut self) -> Vec<Change> {
        let mut keys = BTreeSet::new();
        for _ in 0..self.rng.random_range(1..5) {
            keys.insert(self.key());
        }
        let mut changes = Vec::new();
        for key in keys {
            changes.push(if self.rng.random_bool(0.3) {
                Change::Delete(key)
            } else {
                let bytes = if self.rng.random_bool(0.1) { 600 } else { self.rng.random_range(0..60) };
                let lease = LeaseId::from_wire(self.rng.random_range(-1..2));
                Change::Put(key, Bytes::from(vec![self.rng.random(); bytes]), lease)
            });
        }
        changes
    }

    fn request(&mut self) -> CreateRequest {
        let (key, range_end) = match self.rng.random_range(0..6) {
            0 | 1 => (self.key(), Bytes::new()),
            2 => (Bytes::from_static(b"a/"), Bytes::from_static(b"a0")),
            3 => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
            4 => (self.key(), Bytes::from_static(b"\0")),
            _ => (self.key(), self.key()),
        };
        let revision = self.hub.revision();
        let start_revision = match self.rng.random_range(0..10) {
            0..4 => 0,
            4..8 => self.rng.random_range(1.max(revision - 40)..=revision),
            8 => revision + self.rng.random_range(1..6),
            _ => self.rng.random_range(-1..=revision),
        };
        let filters = match self.rng.random_range(0..8) {
            0 => vec![0],
            1 => vec![1],
            2 => vec![7, 1, 0],
            3 => vec![9],
            _ => vec![],
        };
        CreateRequest {
            key,
            range_end,
            start_revision,
            watch_id: if self.rng.random_bool(0.2) { self.rng.random_range(1..6) } else { 0 },
            prev_kv: self.rng.random_bool(0.5),
            progress_notify: self.rng.random_bool(0.5),
            fragment: self.rng.random_bool(0.5),
            filters,
        }
    }

    fn some_stream(&mut self) -> Option<StreamId> {
        let count = self.clients.len();
        if count == 0 {
            return None;
        }
        self.clients.keys().nth(self.rng.random_range(0..count)).copied()
    }

    fn transport(&mut self, id: StreamId) -> Result<(), String> {
        let bytes_max = self.rng.random_range(1..3000);
        let frames = self.hub.next_frames(id, bytes_max);
        if !self.hub.has_frames(id) {
            self.ready.remove(&id);
        }
        for frame in frames {
            self.trace.push(format!("{id:?} {frame:?}"));
            if let Some(client) = self.clients.get_mut(&id) {
                client.receive(&frame, &self.store)?;
            }
            self.in_flight.push((id, frame.size_bytes()));
        }
        Ok(())
    }

    fn report_compaction(&mut self) {
        if std::mem::take(&mut self.compaction_unreported) {
            self.hub.compacted(self.store.compact_revision());
        }
    }

    fn step(&mut self) -> Result<(), String> {
        match self.rng.random_range(0..100) {
            0..35 => {
                let changes = self.changes();
                let evicted = self.rng.random_bool(0.5);
                if let Some(mut batch) = self.store.apply(changes, evicted) {
                    if evicted && self.omits_values {
                        for event in &mut Arc::make_mut(&mut batch).events {
                            event.omitted_bytes = std::mem::take(&mut event.kv.value).len() as u32;
                        }
                    }
                    self.hub.publish(batch).map_err(|fatal| fatal.to_string())?;
                }
            }
            35..42 => {
                let stored = self.rng.random_range(self.store.stored()..=self.store.revision());
                self.store.set_stored(stored);
                self.hub.stored(stored);
            }
            42..45 if self.clients.len() < 8 => {
                let id = StreamId(self.next_stream);
                self.next_stream += 1;
                self.hub.open_stream(id, id.0, self.now);
                let slow = self.rng.random_bool(0.5);
                self.clients.insert(id, Client { slow, ..Client::default() });
            }
            45 => {
                if let Some(id) = self.some_stream() {
                    self.hub.close_stream(id);
                    self.clients.remove(&id);
                    self.in_flight.retain(|(of, _)| *of != id);
                }
            }
            46..54 => {
                let request = self.request();
                if let Some(id) = self.some_stream() {
                    let client = self.clients.get_mut(&id).expect("an open stream");
                    if client.ids.len() < 12 && self.hub.accepts_requests(id) {
                        client.create(request.clone());
                        self.hub.create(id, request, None);
                    }
                }
            }
            54..57 => {
                let watch_id = self.rng.random_range(0..10);
                if let Some(id) = self.some_stream() {
                    let client = self.clients.get_mut(&id).expect("an open stream");
                    if client.ids.remove(&watch_id) {
                        client.cancels.push_back(watch_id);
                    }
                    self.hub.cancel(id, watch_id);
                }
            }
            57..63 => {
                if let Some(id) = self.some_stream() {
                    self.hub.progress_request(id);
                }
            }
            63..65 => {
                self.now = self.now.after(Duration::from_secs(self.rng.random_range(1..12)));
                self.hub.tick(self.now);
            }
            65..67 => {
                let compact = self.store.compact_revision();
                if compact < self.store.revision() {
                    let back = self.rng.random_range(0..20);
                    self.store.compact((self.store.revision() - back).max(compact + 1));
                    self.compaction_unreported = true;
                }
            }
            67..70 => self.report_compaction(),
            70 => {
                // A snapshot is installed, with revisions that were never published.
                for _ in 0..self.rng.random_range(0..12) {
                    let changes = self.changes();
                    self.store.apply(changes, true);
                }
                self.store.set_stored(self.store.revision());
                self.compaction_unreported = false;
                self.hub.reset(self.store.revision(), self.store.compact_revision());
            }
            71..78 => {
                self.hub.work(self.rng.random_range(1..4000)).map_err(|fatal| fatal.to_string())?;
            }
            78..90 => {
                self.ready.extend(self.hub.take_ready_streams());
                for id in self.ready.clone() {
                    let slow = self.clients.get(&id).is_some_and(|client| client.slow);
                    if self.rng.random_bool(if slow { 0.05 } else { 0.8 }) {
                        self.transport(id)?;
                    }
                }
            }
            _ => {
                for (id, bytes) in std::mem::take(&mut self.in_flight) {
                    self.hub.sent(id, bytes);
                }
            }
        }
        let stats = self.hub.stats();
        // Each stream may exceed the limit by one response, and by the responses to its requests.
        let outboxes_max = config().outboxes_bytes + self.clients.len() * 6_000;
        if stats.outbox_bytes > outboxes_max {
            return Err(format!("outboxes hold {} bytes", stats.outbox_bytes));
        }
        Ok(())
    }

    /// Lets all clients read until nothing is left, polling only the streams that the hub has reported as ready.
    fn settle(&mut self) -> Result<(), String> {
        self.report_compaction();
        for round in 0.. {
            if round > 10_000 {
                return Err("the hub never becomes idle".to_owned());
            }
            let more = self.hub.work(2_000).map_err(|fatal| fatal.to_string())?;
            self.ready.extend(self.hub.take_ready_streams());
            if !more && self.ready.is_empty() && self.in_flight.is_empty() {
                break;
            }
            for id in self.ready.clone() {
                self.transport(id)?;
            }
            for (id, bytes) in std::mem::take(&mut self.in_flight) {
                self.hub.sent(id, bytes);
            }
        }
        let stats = self.hub.stats();
        if stats.cursor_count > 0 || stats.outbox_bytes > 0 {
            return Err(format!("lost: a cursor was forgotten {stats:?}"));
        }
        for client in self.clients.values() {
            client.finish(&self.store, self.hub.revision())?;
        }
        Ok(())
    }

    /// Checks that a stream without pending events gets progress if all its watchers are in sync
    /// and have reached their start revision.
    fn progress_after_rest(&mut self) -> Result<(), String> {
        let expected: Vec<_> = self
            .clients
            .iter()
            .map(|(id, client)| {
                let in_sync =
                    |watch: &Watch| !watch.compacted && watch.request.start_revision <= self.hub.revision();
                let answered = !client.watches.is_empty() && client.watches.values().all(in_sync);
                (*id, client.progress_count + usize::from(answered))
            })
            .collect();
        for (id, _) in &expected {
            self.hub.progress_request(*id);
        }
        self.settle()?;
        for (id, expected) in expected {
            if self.clients[&id].progress_count != expected {
                return Err(format!("wrong response to a progress request stream={id:?}"));
            }
        }
        Ok(())
    }
}

/// Runs one random test. Returns all frames, or the error that the checker found.
fn run(seed: u64, faults: Faults) -> Result<Vec<String>, String> {
    run_fixture(HubFixture::new(seed, faults))
}

fn run_fixture(mut fixture: HubFixture) -> Result<Vec<String>, String> {
    for part in 0..4 {
        for _ in 0..300 {
            fixture.step()?;
        }
        fixture.settle()?;
        if part == 3 {
            fixture.progress_after_rest()?;
        }
    }
    for id in fixture.clients.keys().copied().collect::<Vec<_>>() {
        fixture.hub.close_stream(id);
    }
    let stats = fixture.hub.stats();
    if stats.watcher_count + stats.group_count + stats.cursor_count + stats.outbox_bytes > 0 {
        return Err(format!("closed streams leaked state {stats:?}"));
    }
    Ok(fixture.trace)
}

#[test]
fn every_watcher_gets_exactly_the_history_of_its_keys() {
    let mut trace = Vec::new();
    for seed in 0..150 {
        match run(seed, Faults::default()) {
            Ok(frames) => trace.extend(frames),
            Err(error) => panic!("seed={seed} {error}"),
        }
    }
    // The random load must have covered all these cases.
    for (sign, at_least) in [
        ("fragment: true", 100),
        ("compact_revision: 0,", 10_000),
        ("cancel_reason: \"mvcc: duplicate", 10),
        ("cancel_reason: \"mvcc: watcher range is empty", 10),
        ("cancel_reason: \"etcdserver: mvcc: required revision has been compacted", 3),
        ("revision: 0, created: false, canceled: true", 100),
        ("watch_id: -1, revision: ", 100),
        ("events: None", 1_000),
    ] {
        let count = trace.iter().filter(|frame| frame.contains(sign)).count();
        assert!(count >= at_least, "{sign} was seen only {count} times");
    }
}

#[test]
fn small_pieces_and_omitted_values_keep_the_guarantees() {
    for seed in 0..150 {
        let mut fixture = HubFixture::new(seed, Faults::default());
        fixture.hub.config.piece_bytes = [1, 300, 1_000][seed as usize % 3];
        fixture.omits_values = true;
        run_fixture(fixture).unwrap_or_else(|error| panic!("seed={seed} {error}"));
    }
}

#[test]
fn a_large_revision_is_read_as_the_client_receives_it() {
    for case in 0..16 {
        let [fragment, resumes, deletes, fits] = [1, 2, 4, 8].map(|bit| case & bit != 0);
        let store = Arc::new(Store::default());
        let stream = StreamId(0);
        let count = if fits { 20u8 } else { 200 };
        let keys = || (1..=count).map(|key| Bytes::from(vec![key]));
        let put = |key| Change::Put(key, vec![7; 500].into(), None);
        store.apply(keys().map(put).collect(), true);
        let change = |key| if deletes { Change::Delete(key) } else { put(key) };
        let batch = store.apply(keys().map(change).collect(), true).unwrap();
        store.set_stored(3);
        let config = HubConfig { piece_bytes: 2_000, ..config() };
        let mut hub = Hub::new(config, store, 2 + i64::from(resumes), -1);
        hub.open_stream(stream, 0, Instant64(0));
        let all = CreateRequest { range_end: "\0".into(), ..CreateRequest::default() };
        hub.create(stream, CreateRequest { start_revision: 3, prev_kv: true, fragment, ..all }, None);
        if !resumes {
            hub.publish(batch).unwrap();
        }
        let mut frames = Vec::new();
        while hub.work(usize::MAX).unwrap() || hub.has_frames(stream) {
            let bytes = hub.stats().outbox_bytes;
            assert!(bytes < if fragment { 5_000 } else { 32_000 }, "case={case} bytes={bytes}");
            frames.extend(hub.next_frames(stream, usize::MAX));
            hub.sent(stream, bytes);
        }
        let received =
            frames.iter().flat_map(|frame| frame.events()).map(|(_, prev)| prev.unwrap().key.clone());
        if fragment || fits {
            assert!(received.eq(keys()), "case={case}");
        } else {
            let cancel = (frames[1].compact_revision, frames[1].cancel_reason.as_str());
            assert_eq!((received.count(), cancel), (0, (4, crate::watch::catch_up::TOO_LARGE)));
        }
    }
}

#[test]
fn a_revision_with_too_many_matches_reaches_every_watcher() {
    let store = Arc::new(Store::default());
    let stream = StreamId(0);
    let mut hub = Hub::new(HubConfig::default(), store.clone(), 1, -1);
    hub.open_stream(stream, 0, Instant64(0));
    let keys = |prefix: &'static str| (0..1_100).map(move |number| Bytes::from(format!("{prefix}{number}")));
    for range_end in keys("z") {
        hub.create(stream, CreateRequest { range_end, ..CreateRequest::default() }, None);
    }
    let puts = keys("k").map(|key| Change::Put(key, Bytes::new(), None));
    hub.publish(store.apply(puts.collect(), false).unwrap()).unwrap();
    assert_eq!(hub.stats().cursor_count, 1_100);
    let mut events = 0;
    while hub.work(usize::MAX).unwrap() || hub.has_frames(stream) {
        events += hub.next_frames(stream, usize::MAX).iter().map(|frame| frame.event_count()).sum::<usize>();
        hub.sent(stream, usize::MAX);
    }
    assert_eq!(events, 1_100 * 1_100);
}

#[test]
fn the_same_seed_gives_the_same_frames() {
    let trace = |seed| {
        let mut fixture = HubFixture::new(seed, Faults::default());
        for _ in 0..600 {
            fixture.step().unwrap();
        }
        fixture.trace
    };
    let first = trace(3);
    assert!(first.len() > 100, "frames={}", first.len());
    assert_eq!(first, trace(3));
}

/// Injects a bug and tries random seeds until the checker detects it.
fn seen(faults: Faults, signs: &[&str]) {
    let mut found = Vec::new();
    for seed in 0..60 {
        if let Err(error) = run(seed, faults) {
            if signs.iter().any(|sign| error.starts_with(sign)) {
                return;
            }
            found.push(error);
        }
    }
    panic!("the checker missed {faults:?}; it reported {found:?}");
}

#[test]
fn the_checker_sees_a_cursor_that_skips_compacted_revisions() {
    seen(Faults { cursor_skips_compacted: true, ..Faults::default() }, &["lost"]);
}

#[test]
fn the_checker_sees_progress_that_overtakes_events() {
    seen(Faults { progress_overtakes: true, ..Faults::default() }, &["progress overtook"]);
}

#[test]
fn the_checker_sees_a_watch_that_goes_back_after_a_snapshot() {
    seen(Faults { reset_goes_back: true, ..Faults::default() }, &["went back", "cancelled though"]);
}

#[test]
fn the_checker_sees_events_before_the_start_of_a_watch() {
    seen(Faults { future_gets_events: true, ..Faults::default() }, &["went back"]);
}

#[test]
fn the_checker_sees_events_dropped_by_a_full_outbox() {
    seen(Faults { full_drops_events: true, ..Faults::default() }, &["lost"]);
}

#[test]
fn the_checker_sees_duplicate_events() {
    seen(Faults { cursor_repeats: true, ..Faults::default() }, &["went back"]);
}

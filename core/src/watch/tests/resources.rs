//! Tests the hub's resource use: event sharing, memory bounds and fairness between streams.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::model::{Change, Store};
use crate::event::{Event, EventBatch, EventKind, PrevVersion};
use crate::types::{Instant64, KeyValue, Revision};
use crate::watch::{CreateRequest, Hub, HubConfig, StreamId, WatchFrame};

struct Bench {
    store: Arc<Store>,
    hub: Hub,
}

impl Bench {
    fn new(config: HubConfig) -> Self {
        let store = Arc::new(Store::default());
        let hub = Hub::new(config, store.clone(), 1, -1);
        Self { store, hub }
    }

    fn open(&mut self, stream: u64) {
        self.hub.open_stream(StreamId(stream), stream, Instant64(0));
    }

    fn watch(&mut self, stream: u64, key: &str, start_revision: i64) {
        let request =
            CreateRequest { key: Bytes::from(key.to_owned()), start_revision, ..CreateRequest::default() };
        self.hub.create(StreamId(stream), request, None);
    }

    fn put(&mut self, key: &str, value_bytes: usize) {
        let change = Change::Put(Bytes::from(key.to_owned()), Bytes::from(vec![b'v'; value_bytes]), None);
        let batch = self.store.apply(vec![change], false).expect("a put changes something");
        self.hub.publish(batch).unwrap();
    }

    fn take(&mut self, stream: u64) -> Vec<WatchFrame> {
        self.hub.next_frames(StreamId(stream), usize::MAX)
    }

    fn drain(&mut self, stream: u64) -> Vec<WatchFrame> {
        let mut all = Vec::new();
        loop {
            while self.hub.work(1 << 20).unwrap() {}
            let frames = self.take(stream);
            if frames.is_empty() {
                return all;
            }
            self.hub.sent(StreamId(stream), frames.iter().map(WatchFrame::size_bytes).sum());
            all.extend(frames);
        }
    }
}

#[test]
fn watchers_of_the_same_keys_share_their_events_and_the_encoded_bytes() {
    let mut bench = Bench::new(HubConfig::default());
    for stream in 0..3 {
        bench.open(stream);
        bench.watch(stream, "a", 0);
        bench.drain(stream);
    }
    assert_eq!(bench.hub.stats().group_count, 1);
    bench.put("a", 10);
    let mut encodings = 0;
    let mut sets = Vec::new();
    for stream in 0..3 {
        let frames = bench.take(stream);
        let [frame] = &frames[..] else { panic!("one frame, not {frames:?}") };
        let set = frame.events.clone().expect("an event");
        let bytes = set.encoded(|set| {
            encodings += 1;
            Bytes::from(vec![0; set.wire_bytes()])
        });
        assert_eq!(bytes.len(), set.wire_bytes());
        sets.push(set);
    }
    assert_eq!(encodings, 1);
    assert!(sets.iter().all(|set| Arc::ptr_eq(set, &sets[0])));
}

#[test]
fn cursors_at_the_same_revision_share_their_events() {
    let mut bench = Bench::new(HubConfig::default());
    for _ in 0..50 {
        bench.put("a", 10);
    }
    let mut sets = Vec::new();
    for stream in 0..40 {
        bench.open(stream);
        bench.watch(stream, "a", 20);
    }
    for stream in 0..40 {
        sets.extend(bench.drain(stream).into_iter().filter_map(|frame| frame.events));
    }
    assert_eq!(sets.len(), 40);
    assert!(sets.iter().all(|set| Arc::ptr_eq(set, &sets[0])));
}

#[test]
fn a_stalled_stream_holds_no_more_than_its_outbox_and_the_ring_is_bounded() {
    let config = HubConfig { outbox_bytes: 10_000, ring_bytes: 50_000, ..HubConfig::default() };
    let mut bench = Bench::new(config);
    bench.open(1);
    bench.watch(1, "a", 0);
    for _ in 0..2_000 {
        bench.put("a", 1_000);
        bench.store.set_stored(bench.store.revision());
        bench.hub.stored(bench.store.revision());
        bench.hub.work(1 << 20).unwrap();
        let stats = bench.hub.stats();
        assert!(stats.outbox_bytes < 10_000 + 1_200 && stats.ring_bytes <= 50_000, "{stats:?}");
    }
    let revisions: Vec<_> = bench
        .drain(1)
        .iter()
        .flat_map(|frame| frame.events().map(|(event, _)| event.kv.mod_revision).collect::<Vec<_>>())
        .collect();
    assert!(revisions.into_iter().eq(2..=2_001));
}

#[test]
fn all_outboxes_together_are_bounded() {
    let config = HubConfig { outbox_bytes: 10_000, outboxes_bytes: 50_000, ..HubConfig::default() };
    let mut bench = Bench::new(config);
    for stream in 0..100 {
        bench.open(stream);
        bench.watch(stream, "a", 0);
    }
    for _ in 0..50 {
        bench.put("a", 1_000);
    }
    // Allow the global outbox limit plus one response per stream, because an empty outbox always accepts a response.
    assert!(bench.hub.stats().outbox_bytes <= 50_000 + 100 * 1_300);
    for stream in 0..100 {
        let events: usize = bench.drain(stream).iter().map(|frame| frame.events().count()).sum();
        assert_eq!(events, 50);
    }
    assert_eq!(bench.hub.stats().cursor_count, 0);
}

#[test]
fn the_ring_grows_with_the_watchers_and_is_full_while_one_lags() {
    let fill = |bench: &mut Bench| {
        for _ in 0..200 {
            bench.put("a", 20_000);
            bench.store.set_stored(bench.store.revision());
            bench.hub.stored(bench.store.revision());
        }
        bench.hub.stats().ring_bytes.div_ceil(512 << 10)
    };
    let mut bench = Bench::new(HubConfig { ring_bytes: 3 << 20, ..HubConfig::default() });
    assert_eq!(fill(&mut bench), 1);
    bench.open(1);
    bench.watch(1, "b", 0);
    bench.drain(1);
    assert_eq!(fill(&mut bench), 2);
    bench.watch(1, "a", 2);
    assert_eq!(fill(&mut bench), 6);
    assert_eq!(bench.drain(1).iter().map(|frame| frame.events().count()).sum::<usize>(), 600);
    bench.hub.stored(bench.store.revision());
    assert!(bench.hub.stats().ring_bytes <= 3 * (512 << 10));
}

#[test]
fn events_that_the_engine_has_not_stored_stay_in_the_ring() {
    let mut bench = Bench::new(HubConfig { ring_bytes: 1_000, ..HubConfig::default() });
    for _ in 0..20 {
        bench.put("a", 500);
    }
    assert!(bench.hub.stats().ring_bytes > 10_000);
    bench.open(1);
    // The model panics on a read of revisions that are not stored.
    bench.watch(1, "a", 2);
    assert_eq!(bench.drain(1).iter().map(|frame| frame.events().count()).sum::<usize>(), 20);
    bench.store.set_stored(21);
    bench.hub.stored(21);
    assert!(bench.hub.stats().ring_bytes <= 1_000);
}

#[test]
fn streams_catch_up_side_by_side() {
    let mut bench = Bench::new(HubConfig { outbox_bytes: 4_000_000, ..HubConfig::default() });
    for _ in 0..300 {
        bench.put("a", 1_000);
        bench.put("b", 10);
    }
    bench.open(1);
    bench.open(2);
    for _ in 0..20 {
        bench.watch(1, "a", 2);
    }
    bench.watch(2, "b", 2);
    // Stream 1 reads everything twenty times. Stream 2 must get its events within a few turns.
    let mut budget = 0;
    while bench.take(2).iter().all(|frame| frame.events.is_none()) {
        assert!(budget < 1_500_000, "stream 2 waits for stream 1");
        bench.hub.work(50_000).unwrap();
        budget += 50_000;
    }
}

#[test]
fn a_stream_stops_accepting_requests_while_its_outbox_is_full() {
    let mut bench = Bench::new(HubConfig { outbox_bytes: 2_000, ..HubConfig::default() });
    bench.open(1);
    let mut attempts = 0;
    while bench.hub.accepts_requests(StreamId(1)) {
        bench.watch(1, "a", -1);
        attempts += 1;
        assert!(attempts < 100);
    }
    bench.drain(1);
    assert!(bench.hub.accepts_requests(StreamId(1)));
    assert!(!bench.hub.accepts_requests(StreamId(2)));
}

#[test]
fn cancelled_cursors_do_not_pile_up_in_a_stalled_stream() {
    let mut bench = Bench::new(HubConfig { outbox_bytes: 1_000, ..HubConfig::default() });
    bench.put("a", 10);
    bench.open(1);
    for watch_id in 0..1_000 {
        bench.watch(1, "a", 2);
        bench.hub.cancel(StreamId(1), watch_id);
    }
    let stream = bench.hub.streams.find(StreamId(1)).expect("open");
    assert!(bench.hub.streams.get(stream).lagging.len() < 50);
    assert_eq!(bench.hub.stats().cursor_count + bench.hub.stats().group_count, 0);
}

#[test]
fn prev_kv_is_never_a_version_from_the_same_revision() {
    let mut bench = Bench::new(HubConfig::default());
    bench.open(1);
    let key = Bytes::from_static(b"a");
    let request = CreateRequest { key: key.clone(), prev_kv: true, ..CreateRequest::default() };
    bench.hub.create(StreamId(1), request, None);
    bench.drain(1);
    // One command puts the key and deletes it again. The key did not exist before the command.
    let kv = KeyValue { key, create_revision: 2, mod_revision: 2, version: 1, ..KeyValue::default() };
    let deleted = KeyValue { create_revision: 0, version: 0, ..kv.clone() };
    let prev = PrevVersion {
        revision: Revision { main: 2, sub: 0 },
        create_revision: 2,
        version: 1,
        lease: None,
        value: Some(Bytes::new()),
    };
    let events = vec![
        Event { kind: EventKind::Put, sub: 0, kv, omitted_bytes: 0, prev: None },
        Event { kind: EventKind::Delete, sub: 1, kv: deleted, omitted_bytes: 0, prev: Some(prev) },
    ];
    bench.hub.publish(Arc::new(EventBatch { revision: 2, events, revision_meta: None })).unwrap();
    let frames = bench.drain(1);
    assert_eq!(frames.len(), 1);
    assert!(frames[0].events().all(|(_, prev)| prev.is_none()));
    assert_eq!(frames[0].events().count(), 2);
}

#[test]
fn progress_is_spread_over_a_tenth_of_its_interval() {
    let interval = Duration::from_secs(600);
    let mut due = Vec::new();
    for stream in 0..50 {
        let mut bench = Bench::new(HubConfig::default());
        bench.open(stream);
        due.push(bench.hub.next_tick().expect("a stream is open").since(Instant64(0)));
    }
    assert!(due.iter().all(|due| *due >= interval && *due <= interval * 11 / 10));
    due.sort_unstable();
    due.dedup();
    assert!(due.len() > 20);
}

#[test]
fn a_stream_is_reported_ready_when_it_gets_frames() {
    let mut bench = Bench::new(HubConfig::default());
    bench.open(1);
    bench.open(2);
    bench.watch(2, "a", 0);
    assert_eq!(bench.hub.take_ready_streams(), [StreamId(2)]);
    assert!(bench.hub.take_ready_streams().is_empty());
    assert!(bench.hub.has_frames(StreamId(2)));
    bench.put("a", 1);
    bench.put("a", 2);
    assert_eq!(bench.hub.take_ready_streams(), [StreamId(2)]);
    assert_eq!(bench.hub.next_frames(StreamId(2), 1).len(), 1, "at least one frame, however large");
    assert_eq!(bench.take(2).len(), 2);
    assert!(!bench.hub.has_frames(StreamId(2)));
}

/// Returns a hub in which revision 2 has 3 MB of events, and which has room for one such response.
fn with_large_revision() -> Bench {
    let mut bench = Bench::new(HubConfig { outboxes_bytes: 4 << 20, ..HubConfig::default() });
    let value = Bytes::from(vec![7; 100_000]);
    let puts = (0..30).map(|number| Change::Put(format!("k{number}").into(), value.clone(), None));
    bench.hub.publish(bench.store.apply(puts.collect(), false).unwrap()).unwrap();
    bench
}

fn watch_large_revision(bench: &mut Bench, stream: u64) {
    bench.open(stream);
    let request =
        CreateRequest { key: "k".into(), range_end: "l".into(), start_revision: 2, ..Default::default() };
    bench.hub.create(StreamId(stream), request, None);
    assert_eq!(bench.take(stream).len(), 1);
    bench.hub.sent(StreamId(stream), usize::MAX);
}

#[test]
fn full_outboxes_of_others_do_not_delay_a_large_response() {
    let mut bench = with_large_revision();
    for stream in 1..10 {
        bench.open(stream);
        bench.watch(stream, "a", 0);
    }
    bench.put("a", 1 << 20);
    assert!(bench.hub.streams.are_full());
    watch_large_revision(&mut bench, 0);
    assert_eq!(bench.drain(0).iter().map(WatchFrame::event_count).sum::<usize>(), 30);
}

#[test]
fn unread_large_responses_yield_to_waiting_watchers_in_order() {
    // A connection that sends enough gets the time for its response, but no more.
    for (bytes_per_second, turn_seconds) in [(0, 4), (100_000, 4), (300_000, 13), (1 << 30, 13)] {
        for reader in 1..5 {
            let mut bench = with_large_revision();
            (0..=reader).for_each(|stream| watch_large_revision(&mut bench, stream));
            let mut closed = Vec::new();
            for second in 0..reader * turn_seconds {
                assert!(bench.drain(reader).is_empty());
                assert!(bench.hub.stats().outbox_bytes < 4 << 20);
                let now = Instant64(0).after(Duration::from_secs(second));
                closed.extend(bench.hub.close_stalled(now, |_| second * bytes_per_second));
                watch_large_revision(&mut bench, 100 + second);
            }
            assert_eq!(closed, (0..reader).map(StreamId).collect::<Vec<_>>());
            assert_eq!(bench.drain(reader).iter().map(WatchFrame::event_count).sum::<usize>(), 30);
        }
    }
}

#[test]
fn an_unread_large_response_stays_while_no_watcher_waits() {
    let mut bench = with_large_revision();
    (0..2).for_each(|stream| watch_large_revision(&mut bench, stream));
    assert!(bench.drain(1).is_empty() && bench.hub.is_contended());
    bench.hub.close_stream(StreamId(1));
    for second in 0..100 {
        assert_eq!(bench.hub.close_stalled(Instant64(0).after(Duration::from_secs(second)), |_| 0), []);
    }
}

/// Number of watchers of the stream that must not delay others.
const CROWD: usize = 2_000;

/// Opens stream 1 with watchers of the keys that start with `k`, in this number of distinct ranges.
fn watch_as_crowd(bench: &mut Bench, ranges: usize, request: &CreateRequest) {
    bench.open(1);
    for number in 0..CROWD {
        let range_end = format!("l{}", number % ranges).into();
        bench.hub.create(StreamId(1), CreateRequest { key: "k".into(), range_end, ..request.clone() }, None);
    }
    bench.take(1);
    bench.hub.sent(StreamId(1), usize::MAX);
}

#[test]
fn publishing_does_not_keep_visiting_watchers_that_get_nothing() {
    // In the last two cases, the stream stalls.
    let cases =
        [(vec![0], 0, 0), (vec![0, 1], 0, 0), (vec![], 1_000, 0), (vec![], 0, CROWD), (vec![1], 50, CROWD)];
    for (filters, start_revision, cursors) in cases {
        let request = CreateRequest { filters, start_revision, ..Default::default() };
        for ranges in [1, 40, CROWD] {
            let mut bench = Bench::new(HubConfig { outbox_bytes: 1_000, ..HubConfig::default() });
            watch_as_crowd(&mut bench, ranges, &request);
            bench.open(2);
            bench.watch(2, "k", 0);
            bench.drain(2);
            for _ in 0..200 {
                bench.put("k", 1);
                assert_eq!(bench.drain(2).len(), 1);
            }
            let steps = bench.hub.steps.get();
            // At most, a range becomes dormant before its start, is matched, stalls, and becomes dormant again.
            assert!(steps < 5 * CROWD, "steps={steps} ranges={ranges} {request:?}");
            assert_eq!(bench.hub.stats().cursor_count, cursors);
            bench.hub.close_stream(StreamId(1));
            assert_eq!(bench.hub.stats().group_count, 1);
        }
    }
}

#[test]
fn publishing_does_not_read_a_large_revision_for_every_range() {
    let mut bench = Bench::new(HubConfig { piece_bytes: 30_000, ..HubConfig::default() });
    watch_as_crowd(&mut bench, CROWD, &CreateRequest::default());
    let puts = (0..30).map(|number| Change::Put(format!("k{number}").into(), vec![7; 2_000].into(), None));
    bench.hub.publish(bench.store.apply(puts.collect(), false).unwrap()).unwrap();
    // Each range takes 30 steps to match, and would take 15 to read.
    assert!(bench.hub.steps.get() < 32 * CROWD, "steps={}", bench.hub.steps.get());
    assert_eq!(bench.drain(1).iter().map(WatchFrame::event_count).sum::<usize>(), 30 * CROWD);
}

#[test]
fn cursors_without_output_do_not_delay_another_stream() {
    const REVISIONS: usize = 10_000;
    for (filters, start_revision) in [(vec![0], 2), (vec![], 2), (vec![], i64::MAX)] {
        let mut bench = Bench::new(HubConfig::default());
        (0..REVISIONS).for_each(|_| bench.put("k", 1));
        bench.put("z", 1);
        let request = CreateRequest { filters, start_revision, ..Default::default() };
        watch_as_crowd(&mut bench, CROWD, &request);
        // These ranges make every table too large, so cursors must scan.
        for number in 0..300 {
            let range_end = format!("m{number}").into();
            bench.hub.create(StreamId(1), CreateRequest { range_end, ..Default::default() }, None);
        }
        bench.open(2);
        bench.watch(2, "z", 2);
        while bench.take(2).iter().all(|frame| frame.events.is_none()) {
            bench.hub.work(64 << 10).unwrap();
            assert!(bench.hub.steps.get() < 20 * REVISIONS, "{request:?}");
        }
    }
}

#[test]
fn a_resumed_watcher_scans_no_events_of_other_keys() {
    let mut bench = Bench::new(HubConfig::default());
    bench.put("quiet", 1);
    (0..100).for_each(|_| bench.put("busy", 1));

    bench.open(1);
    bench.watch(1, "quiet", 2);
    assert_eq!(bench.drain(1).iter().map(WatchFrame::event_count).sum::<usize>(), 1);
    assert!(bench.hub.steps.get() < 10, "steps={}", bench.hub.steps.get());

    bench.put("quiet", 1);
    assert_eq!(bench.drain(1).iter().map(WatchFrame::event_count).sum::<usize>(), 1);
}

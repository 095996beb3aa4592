//! Fuzzes the watch hub, which dispatches events to watchers, against a real store's history.

use std::sync::Arc;

use folkmoot_core::codec;
use folkmoot_core::event::{Event, EventKind};
use folkmoot_core::types::{Instant64, KeyRange};
use folkmoot_core::watch::{CreateRequest, Hub, HubConfig, StreamId, WatchFrame};

use crate::input::Input;
use crate::member::{Member, STEPS_MAX};
use crate::txn::{delete, put};

const STREAMS: [StreamId; 2] = [StreamId(1), StreamId(2)];

/// Checks that each watcher receives every event in its range exactly once, in order and in whole revisions, no matter
/// how slowly its client reads. A progress notification must never overtake an event. A watcher may be cancelled only
/// by its client or by a compaction.
pub fn watch(data: &[u8]) {
    let mut input = Input(data);
    let member = Member::new();
    let config = HubConfig {
        ring_bytes: 8 * input.piece_bytes(),
        outbox_bytes: 8 * input.piece_bytes(),
        outboxes_bytes: 16 * input.piece_bytes(),
        fragment_bytes: 2 * input.piece_bytes(),
        catch_up_revisions: i64::from(input.byte() % 8) + 1,
        ..HubConfig::default()
    };
    let mut hub = Hub::new(config, Arc::new(member.machine.store().reader()), member.revision(), -1);
    STREAMS.into_iter().for_each(|stream| hub.open_stream(stream, 0, Instant64(0)));
    let mut run = WatchRun { member, hub, watchers: Vec::new() };
    for _ in 0..STEPS_MAX {
        if !input.is_empty() {
            run.step(&mut input);
        }
    }
    run.finish();
}

struct WatchRun {
    member: Member,
    hub: Hub,
    /// Indexed by watch id minus 1.
    watchers: Vec<Watcher>,
}

/// A watcher as its client sees it.
struct Watcher {
    stream: StreamId,
    request: CreateRequest,
    first_revision: i64,
    /// Number of events received.
    received: usize,
    /// True between the frames `created` and `canceled`.
    is_open: bool,
    cancel_sent: bool,
}

impl Watcher {
    /// Returns the event that the watcher must receive next.
    fn next<'a>(&self, member: &'a Member) -> Option<&'a Event> {
        let range = KeyRange::from_wire(self.request.key.clone(), self.request.range_end.clone());
        let batches = member.history.iter().filter(|batch| batch.revision >= self.first_revision);
        batches
            .flat_map(|batch| &batch.events)
            .filter(|event| range.contains(&event.kv.key))
            .filter(|event| !self.request.filters.contains(&i32::from(event.kind == EventKind::Delete)))
            .nth(self.received)
    }

    #[track_caller]
    fn assert_complete(&self, member: &Member, revision: i64) {
        assert_eq!(
            self.next(member).filter(|event| event.kv.mod_revision <= revision),
            None,
            "missing event"
        );
    }

    fn receive(&mut self, member: &Member, frame: &WatchFrame) {
        // As in etcd, a cancel gets a response even after a compaction has ended the watcher.
        assert!(self.is_open != frame.created || (frame.canceled && self.cancel_sent), "{frame:?}");
        self.is_open = !frame.canceled;
        if frame.canceled {
            let is_compacted = self.first_revision < frame.compact_revision
                && frame.compact_revision <= member.compact_revision();
            assert!(self.cancel_sent || is_compacted, "{frame:?}");
        }
        if frame.created || frame.canceled {
            return;
        }
        let mut revision = frame.revision;
        for (event, prev) in frame.events() {
            assert_eq!(Some((event.kind, &event.kv)), self.next(member).map(|next| (next.kind, &next.kv)));
            self.received += 1;
            revision = event.kv.mod_revision;
            if !self.request.prev_kv {
                assert_eq!(prev, None);
            } else if revision > member.compact_revision() {
                assert_eq!(prev, member.keys_at(revision - 1).iter().find(|kv| kv.key == event.kv.key));
            }
        }
        if !(frame.fragment && self.request.fragment) {
            self.assert_complete(member, revision);
        }
    }
}

impl WatchRun {
    fn step(&mut self, input: &mut Input<'_>) {
        let choice = input.byte();
        let stream = STREAMS[usize::from(choice >> 7)];
        let Self { member, hub, watchers } = self;
        match choice % 16 {
            0..3 => _ = member.apply(&codec::kv::put(&put(input))),
            3 => _ = member.apply(&codec::kv::delete_range(&delete(input))),
            4 | 5 => self.publish(),
            6 | 7 => self.create(stream, input),
            8 => _ = self.read(stream, 8 * input.piece_bytes()),
            9 => _ = hub.work(8 * input.piece_bytes()).unwrap(),
            10 => hub.progress_request(stream),
            11 => hub.tick(hub.next_tick().unwrap()),
            12 => {
                if let Some(watcher) = watchers.get_mut(usize::from(input.byte() % 8)) {
                    watcher.cancel_sent = true;
                    hub.cancel(watcher.stream, watcher.request.watch_id);
                }
            }
            13 => {
                member.store();
                hub.stored(hub.revision());
            }
            14 => {
                member.compact(input.number(16));
                self.publish();
                self.hub.compacted(self.member.compact_revision());
            }
            // Simulate installing a snapshot that contains the revisions the hub has not seen yet.
            _ => {
                member.store();
                hub.reset(member.revision(), member.compact_revision());
            }
        }
    }

    fn publish(&mut self) {
        let published = self.hub.revision();
        for batch in self.member.history.iter().filter(|batch| batch.revision > published) {
            self.hub.publish(batch.clone()).unwrap();
        }
    }

    fn create(&mut self, stream: StreamId, input: &mut Input<'_>) {
        let request = CreateRequest {
            key: input.key(),
            range_end: input.range_end(),
            start_revision: input.number(16),
            watch_id: self.watchers.len() as i64 + 1,
            prev_kv: input.flag(),
            progress_notify: input.flag(),
            fragment: input.flag(),
            filters: (0..input.byte() % 3).map(|_| input.number(3) as i32).collect(),
        };
        self.hub.create(stream, request.clone(), None);
        let first_revision = match request.start_revision {
            0 => self.hub.revision() + 1,
            revision => revision,
        };
        self.watchers.push(Watcher {
            stream,
            request,
            first_revision,
            received: 0,
            is_open: false,
            cancel_sent: false,
        });
    }

    /// Delivers frames to the client. Returns false if there were none.
    fn read(&mut self, stream: StreamId, bytes_max: usize) -> bool {
        let frames = self.hub.next_frames(stream, bytes_max);
        for frame in &frames {
            self.hub.sent(stream, frame.size_bytes());
            if frame.watch_id > 0 {
                let watcher = &mut self.watchers[frame.watch_id as usize - 1];
                assert_eq!(watcher.stream, stream);
                watcher.receive(&self.member, frame);
            } else if !frame.canceled {
                for watcher in
                    self.watchers.iter().filter(|watcher| watcher.is_open && watcher.stream == stream)
                {
                    watcher.assert_complete(&self.member, frame.revision);
                }
            }
        }
        !frames.is_empty()
    }

    fn finish(mut self) {
        self.publish();
        while self.hub.work(1 << 20).unwrap() || STREAMS.iter().any(|stream| self.read(*stream, usize::MAX)) {
        }
        for watcher in self.watchers.iter().filter(|watcher| watcher.is_open) {
            watcher.assert_complete(&self.member, i64::MAX);
        }
        STREAMS.into_iter().for_each(|stream| self.hub.close_stream(stream));
        let left = self.hub.stats();
        assert_eq!([left.watcher_count, left.cursor_count, left.group_count, left.outbox_bytes], [0; 4]);
    }
}

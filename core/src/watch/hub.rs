//! The watch hub turns store events into responses (frames) and queues them in each stream's outbox. A watcher is
//! either *live* (caught up) or a *cursor* (still reading older revisions).

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::error::{Error, Fatal};
use crate::event::{EventBatch, History};
use crate::mutant::mutant;
use crate::types::{Instant64, KeyRange};

use super::catch_up::Chunks;
use super::frame::{EventSet, WatchFrame};
use super::groups::{GroupIndex, Groups};
use super::ring::Ring;
use super::select::{SelectError, Selection};
use super::streams::{StreamIndex, Streams};
use super::watchers::{State, Variant, Watcher, WatcherIndex, WatcherRef, Watchers};
use super::{CreateRequest, HubConfig, StreamId};

/// Watch id of responses that do not belong to a single watcher.
const NO_WATCH_ID: i64 = -1;
/// Wire numbers of the event filters.
const FILTER_NO_PUT: i32 = 0;
const FILTER_NO_DELETE: i32 = 1;
/// Minimum progress interval, as in etcd. Shorter ones are raised to it.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// A revision may match watched ranges this many times, plus twice for each event and each range. Beyond that, all
/// watchers read it as cursors, one after the other.
const MATCHES_MAX: usize = 1 << 20;
/// Publishing a revision may discard this many selections that exceed a piece. Its other watchers become cursors.
const DISCARDS_MAX: usize = 64;

/// Distributes the events of the store to watchers; see the module [`watch`](super).
pub struct Hub {
    pub(super) config: HubConfig,
    pub(super) history: Arc<dyn History>,
    /// The last revision published.
    pub(super) revision: i64,
    /// The smallest revision that can be read.
    pub(super) compact_revision: i64,
    pub(super) ring: Ring,
    pub(super) groups: Groups,
    pub(super) watchers: Watchers,
    pub(super) streams: Streams,
    pub(super) chunks: Chunks,
    /// Number of watchers in state [`State::Cursor`].
    pub(super) cursor_count: usize,
    /// Cursors whose history read failed because of a compaction or snapshot install that the hub has not been notified
    /// of yet. While parked, they are not in their stream's queue.
    pub(super) parked: Vec<WatcherRef>,
    /// Cursors without fragments whose next response is larger than a piece. They wait here, and not in their stream's
    /// queue, until there is room for it.
    pub(super) oversized: VecDeque<WatcherRef>,
    /// Watchers in state [`State::Future`], by start revision.
    future: BTreeSet<(i64, WatcherIndex)>,
    /// Number of groups, watchers and events visited.
    #[cfg(test)]
    pub(super) steps: std::cell::Cell<usize>,
    #[cfg(test)]
    pub(super) faults: super::tests::model::Faults,
}

/// Numbers for metrics and tests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HubStats {
    /// Number of open streams.
    pub stream_count: usize,
    /// Number of watchers of all streams.
    pub watcher_count: usize,
    /// Number of watchers that still have to read older revisions (etcd: slow or unsynced watchers).
    pub cursor_count: usize,
    /// Number of distinct pairs of a watched key range and filters.
    pub group_count: usize,
    /// Recent events in memory, in bytes.
    pub ring_bytes: usize,
    /// Frames queued or in flight, in bytes.
    pub outbox_bytes: usize,
}

impl Hub {
    /// Creates a hub without streams for a store at `revision`. The engine must hold all changes up to it.
    /// `compact_revision` is the smallest revision that can be read, -1 or 0 if nothing was compacted.
    pub fn new(config: HubConfig, history: Arc<dyn History>, revision: i64, compact_revision: i64) -> Self {
        Self {
            history,
            revision,
            compact_revision,
            ring: Ring::new(config.ring_bytes, revision),
            groups: Groups::new(config.hash_seed),
            watchers: Watchers::default(),
            streams: Streams::new(config.outbox_bytes, config.outboxes_bytes),
            chunks: Chunks::default(),
            cursor_count: 0,
            parked: Vec::new(),
            oversized: VecDeque::new(),
            future: BTreeSet::new(),
            #[cfg(test)]
            steps: std::cell::Cell::new(0),
            #[cfg(test)]
            faults: super::tests::model::Faults::default(),
            config,
        }
    }

    /// Adds a stream that a client opened. `seed` sets its jitter, so that streams do not all send progress
    /// notifications at once.
    pub fn open_stream(&mut self, id: StreamId, seed: u64, now: Instant64) {
        let interval = self.config.progress_interval.max(PROGRESS_INTERVAL_MIN);
        let per_mille = (xxh3_64(&seed.to_le_bytes()) % 101) as u32;
        let jitter = interval / 1000 * per_mille;
        self.streams.open(id, now, interval + jitter);
    }

    /// Removes a stream with its watchers and frames. This method and those below ignore unknown streams, because the
    /// client may already have disconnected.
    pub fn close_stream(&mut self, id: StreamId) {
        for at in self.streams.close(id) {
            self.forget(at);
        }
    }

    /// Creates a watcher. If the request failed its permission check, pass the reason in `denied`.
    ///
    /// Queues a `created` frame, or the rejection that etcd sends.
    pub fn create(&mut self, stream: StreamId, request: CreateRequest, denied: Option<String>) {
        let Some(stream) = self.streams.find(stream) else { return };
        let start_revision = request.start_revision;
        let key = if request.key.is_empty() { Bytes::from_static(b"\0") } else { request.key };
        let range = KeyRange::from_wire(key, request.range_end);
        let taken =
            request.watch_id != 0 && self.streams.get(stream).watchers.contains_key(&request.watch_id);
        // etcd checks in this order.
        let rejection = if start_revision < 0 {
            Some(Error::Compacted.to_string())
        } else if denied.is_some() {
            denied
        } else if range.is_empty() {
            Some("mvcc: watcher range is empty".to_owned())
        } else if taken {
            Some("mvcc: duplicate watch ID provided on the WatchStream".to_owned())
        } else {
            None
        };
        if let Some(cancel_reason) = rejection {
            let frame = WatchFrame {
                watch_id: NO_WATCH_ID,
                revision: self.revision,
                created: true,
                canceled: true,
                cancel_reason,
                ..WatchFrame::default()
            };
            self.streams.push(stream, frame);
            return;
        }
        let id = match request.watch_id {
            0 => self.streams.get_mut(stream).allocate_watch_id(),
            chosen => chosen,
        };
        let starts_early = mutant!("a_watch_of_the_future_gets_events");
        #[cfg(test)]
        let starts_early = starts_early || self.faults.future_gets_events;
        let next = if starts_early && start_revision > self.revision { 0 } else { start_revision };
        let variant = Variant {
            no_put: request.filters.contains(&FILTER_NO_PUT),
            no_delete: request.filters.contains(&FILTER_NO_DELETE),
            prev_kv: request.prev_kv,
        };
        let at = self.watchers.insert(Watcher {
            id,
            next,
            stream,
            group: self.groups.join(range, variant),
            state: if next > self.revision { State::Future } else { State::Cursor },
            variant,
            fragment: request.fragment,
            progress_notify: request.progress_notify,
            active: false,
            is_new: true,
        });
        let owner = self.streams.get_mut(stream);
        owner.watchers.insert(id, at);
        owner.unsynced_count += 1;
        let created =
            WatchFrame { watch_id: id, revision: self.revision, created: true, ..WatchFrame::default() };
        self.streams.push(stream, created);
        if next > self.revision {
            self.future.insert((next, at));
            return;
        }
        self.cursor_count += 1;
        if next == 0 {
            self.make_live(at);
        } else {
            self.queue_cursor(at);
        }
    }

    /// Cancels a watcher. Unknown ids are ignored, as in etcd.
    pub fn cancel(&mut self, stream: StreamId, watch_id: i64) {
        let Some(stream) = self.streams.find(stream) else { return };
        let owner = self.streams.get_mut(stream);
        let Some(at) = owner.watchers.remove(&watch_id) else { return };
        if !matches!(self.watchers.get(at).state, State::Live(_)) {
            owner.unsynced_count -= 1;
        }
        self.forget(at);
        if self.streams.get(stream).partial.as_ref().is_some_and(|partial| partial.watcher == at) {
            self.streams.end_partial(stream);
        }
        // Prune references to cancelled cursors. They would otherwise pile up in a stream that never gets to catch up.
        let owner = self.streams.get_mut(stream);
        if owner.lagging.len() > 2 * owner.watchers.len() + 16 {
            owner.lagging.retain(|reference| self.watchers.resolve(*reference).is_some());
        }
        let frame = WatchFrame { watch_id, revision: self.revision, canceled: true, ..WatchFrame::default() };
        self.streams.push(stream, frame);
    }

    /// Queues a progress notification that a client requested. As in etcd, there is none unless all watchers of the
    /// stream are live and have reached their start revision. The request is also dropped if the stream's outbox is
    /// full.
    pub fn progress_request(&mut self, stream: StreamId) {
        let Some(stream) = self.streams.find(stream) else { return };
        let frame = WatchFrame { watch_id: NO_WATCH_ID, revision: self.revision, ..WatchFrame::default() };
        let overtakes = mutant!("progress_overtakes_events");
        #[cfg(test)]
        let overtakes = overtakes || self.faults.progress_overtakes;
        if overtakes && !self.streams.get(stream).watchers.is_empty() {
            self.streams.push_before_events(stream, frame);
            return;
        }
        let owner = self.streams.get(stream);
        let in_sync = !owner.watchers.is_empty() && owner.unsynced_count == 0;
        if in_sync && self.streams.has_capacity(stream) {
            self.streams.push(stream, frame);
        }
    }

    /// Distributes the events of a new revision. Revisions must follow each other without a gap.
    ///
    /// # Errors
    /// The engine failed while reading the record that an event superseded.
    pub fn publish(&mut self, batch: Arc<EventBatch>) -> Result<(), Fatal> {
        assert_eq!(batch.revision, self.revision + 1, "revisions are published in order");
        self.revision = batch.revision;
        self.start_future_watchers();
        let mut matches: Vec<(GroupIndex, u32)> = Vec::new();
        let mut found = Vec::new();
        if self.watchers.count() > self.cursor_count {
            let matches_max = MATCHES_MAX + 2 * (batch.events.len() + self.groups.count());
            for (index, event) in batch.events.iter().enumerate() {
                self.groups.watching(&event.kv.key, event.kind, usize::MAX, &mut found);
                #[cfg(test)]
                self.steps.update(|steps| steps + found.len());
                found.retain(|group| !self.groups.update_dormant(*group));
                matches.extend(found.drain(..).map(|group| (group, index as u32)));
                if matches.len() > matches_max {
                    matches.clear();
                    for at in self.watchers.indexes() {
                        let watcher = self.watchers.get(at);
                        if matches!(watcher.state, State::Live(_)) && watcher.next <= batch.revision {
                            self.make_cursor(at, batch.revision);
                        }
                    }
                    break;
                }
            }
            // Sorts by group. The events of each group stay in order.
            matches.sort_unstable();
        }
        let mut discards = 0;
        for of_group in matches.chunk_by(|a, b| a.0 == b.0) {
            self.deliver(of_group[0].0, &batch, of_group, &mut discards)?;
        }
        self.ring.push(batch);
        Ok(())
    }

    /// Queues the events of a new revision for the live watchers of a group.
    fn deliver(
        &mut self,
        group: GroupIndex,
        batch: &EventBatch,
        matches: &[(GroupIndex, u32)],
        discards: &mut usize,
    ) -> Result<(), Fatal> {
        let events = || matches.iter().map(|(_, index)| &batch.events[*index as usize]);
        // `Some(None)` if the events are more than a piece, or cannot be read now. Cursors handle both cases.
        let mut sets: [Option<Option<Arc<EventSet>>>; 2] = Default::default();
        let mut position = 0;
        while let Some(at) = self.groups.get(group).live.get(position).copied() {
            position += 1;
            let watcher = self.watchers.get(at);
            let variant = watcher.variant;
            let stream = watcher.stream;
            #[cfg(test)]
            self.steps.update(|steps| steps + 1);
            // Possible only after a reset to an older revision.
            if batch.revision < watcher.next {
                continue;
            }
            if self.streams.accepts_response(stream) {
                let set = match &mut sets[usize::from(variant.prev_kv)] {
                    Some(known) => known,
                    unknown if *discards >= DISCARDS_MAX => unknown.insert(None),
                    unknown => unknown.insert(match self.select(events(), variant, self.piece_bytes()) {
                        Ok(Selection { set, rest: None, .. }) => set,
                        Ok(_) | Err(SelectError::Busy) => {
                            *discards += 1;
                            None
                        }
                        Err(SelectError::Fatal(fatal)) => return Err(fatal),
                    }),
                };
                if let Some(set) = set {
                    self.push_events(at, set, batch.revision, false);
                    continue;
                }
            }
            let drops = mutant!("a_full_outbox_drops_events");
            #[cfg(test)]
            let drops = drops || self.faults.full_drops_events;
            if drops {
                continue;
            }
            self.make_cursor(at, batch.revision);
            // Another watcher has moved to this position in the group.
            position -= 1;
        }
        Ok(())
    }

    /// Queues events for a watcher, in fragments if the client requested them. `continues` says that the response
    /// has further events.
    pub(super) fn push_events(
        &mut self,
        at: WatcherIndex,
        set: &Arc<EventSet>,
        revision: i64,
        continues: bool,
    ) {
        let watcher = self.watchers.get_mut(at);
        watcher.active = true;
        let watch_id = watcher.id;
        let stream = watcher.stream;
        let limit_bytes = self.config.fragment_bytes;
        let whole = std::slice::from_ref(set);
        let pieces =
            if watcher.fragment && set.is_split(limit_bytes) { set.fragments(limit_bytes) } else { whole };
        for (number, piece) in pieces.iter().enumerate() {
            let frame = WatchFrame {
                watch_id,
                revision,
                fragment: continues || number + 1 < pieces.len(),
                events: Some(piece.clone()),
                ..WatchFrame::default()
            };
            self.streams.push_now(stream, frame);
        }
    }

    /// Records that the store was compacted at `revision`, the smallest one that can be read from now on.
    pub fn compacted(&mut self, revision: i64) {
        self.compact_revision = self.compact_revision.max(revision);
        self.chunks.clear();
        self.parked.extend(self.oversized.drain(..));
        self.unpark();
    }

    /// Records that the engine holds all changes up to `revision`. They can now be dropped from the in-memory ring.
    pub fn stored(&mut self, revision: i64) {
        // Live watchers never read the ring. It saves reads of the engine when they reconnect, so its use grows with
        // their number.
        let useful_bytes = match self.cursor_count {
            0 => crate::limits::WATCH_RING_BYTES_PER_WATCHER.saturating_mul(self.watchers.count() + 1),
            _ => usize::MAX,
        };
        self.ring.stored(revision, useful_bytes.min(self.config.ring_bytes));
    }

    /// Resets the hub after a snapshot at `revision` has been fully installed. Each watcher resumes where it left off.
    ///
    /// The revision goes backwards only when a corrupt state is repaired, in which case the streams have already been
    /// closed.
    pub fn reset(&mut self, revision: i64, compact_revision: i64) {
        let next = self.revision + 1;
        self.revision = revision;
        self.start_future_watchers();
        self.ring = Ring::new(self.config.ring_bytes, revision);
        for at in self.watchers.indexes() {
            let watcher = self.watchers.get(at);
            if !matches!(watcher.state, State::Live(_)) {
                continue;
            }
            let next = next.max(watcher.next);
            let goes_back = mutant!("a_snapshot_rewinds_watches");
            #[cfg(test)]
            let goes_back = goes_back || self.faults.reset_goes_back;
            let next = if goes_back { watcher.next } else { next };
            let next = if mutant!("a_snapshot_makes_watches_skip_events") { revision + 1 } else { next };
            if next <= revision {
                self.make_cursor(at, next);
            }
        }
        self.compacted(compact_revision);
    }

    /// Queues the periodic progress notifications. A watcher gets one if the client requested it, the watcher is live
    /// and has reached its start revision, and it received no events during the last progress interval.
    pub fn tick(&mut self, now: Instant64) {
        self.unpark();
        while let Some(stream) = self.streams.next_progress_due(now) {
            let watchers: Vec<_> = self.streams.get(stream).watchers.values().copied().collect();
            for at in watchers {
                let watcher = self.watchers.get_mut(at);
                if !watcher.progress_notify || std::mem::take(&mut watcher.active) {
                    continue;
                }
                let in_sync = matches!(watcher.state, State::Live(_));
                let watch_id = watcher.id;
                if in_sync && self.streams.accepts_response(stream) {
                    let frame = WatchFrame { watch_id, revision: self.revision, ..WatchFrame::default() };
                    self.streams.push(stream, frame);
                }
            }
        }
    }

    /// Returns the time at which [`Hub::tick`] is due; `None` without streams.
    pub fn next_tick(&self) -> Option<Instant64> {
        self.streams.next_progress_at()
    }

    /// Returns the streams that got frames since the last call. A stream is returned again only when it gets more
    /// frames. A caller that leaves frames in an outbox must therefore come back for them by itself.
    pub fn take_ready_streams(&mut self) -> Vec<StreamId> {
        self.streams.take_ready()
    }

    /// Takes frames for the transport, oldest first, up to `bytes_max` in total, but at least one if there is any.
    /// They count towards the stream's outbox until [`Hub::sent`].
    pub fn next_frames(&mut self, stream: StreamId, bytes_max: usize) -> Vec<WatchFrame> {
        let Some(stream) = self.streams.find(stream) else { return Vec::new() };
        self.streams.take_frames(stream, bytes_max)
    }

    /// Returns whether frames wait in the stream's outbox.
    pub fn has_frames(&self, stream: StreamId) -> bool {
        self.streams.find(stream).is_some_and(|stream| self.streams.has_frames(stream))
    }

    /// Records that the transport has sent frames of `bytes` in total ([`WatchFrame::size_bytes`]). Cursors of the
    /// stream may now continue: call [`Hub::work`].
    pub fn sent(&mut self, stream: StreamId, bytes: usize) {
        if let Some(stream) = self.streams.find(stream) {
            self.streams.sent(stream, bytes);
        }
    }

    /// Returns whether the stream's owner should read further requests from the client. Responses to requests are
    /// queued even if the outbox is full, so a client that sends requests but reads no responses must be stopped here.
    pub fn accepts_requests(&self, stream: StreamId) -> bool {
        self.streams
            .find(stream)
            .is_some_and(|stream| self.streams.bytes_of(stream) < self.config.outbox_bytes)
    }

    /// Returns the last revision published.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the numbers for metrics.
    pub fn stats(&self) -> HubStats {
        HubStats {
            stream_count: self.streams.count(),
            watcher_count: self.watchers.count(),
            cursor_count: self.cursor_count,
            group_count: self.groups.count(),
            ring_bytes: self.ring.bytes(),
            outbox_bytes: self.streams.bytes(),
        }
    }

    /// Makes the future watchers live whose start revision the hub has reached.
    fn start_future_watchers(&mut self) {
        while let Some((start, at)) = self.future.first().copied()
            && start <= self.revision
        {
            self.future.pop_first();
            self.make_live(at);
        }
    }

    /// Makes a cursor or a future watcher live. All its events up to the hub's revision must be queued.
    pub(super) fn make_live(&mut self, at: WatcherIndex) {
        let watcher = self.watchers.get_mut(at);
        let live = &mut self.groups.get_mut(watcher.group).live;
        self.cursor_count -= usize::from(watcher.state == State::Cursor);
        watcher.state = State::Live(live.len() as u32);
        live.push(at);
        self.streams.get_mut(watcher.stream).unsynced_count -= 1;
        self.groups.update_dormant(watcher.group);
    }

    /// Turns a live watcher into a cursor, which continues from `next` when its stream's outbox has free space.
    fn make_cursor(&mut self, at: WatcherIndex, next: i64) {
        self.leave_live(at);
        let watcher = self.watchers.get_mut(at);
        watcher.state = State::Cursor;
        watcher.next = next;
        self.streams.get_mut(watcher.stream).unsynced_count += 1;
        self.cursor_count += 1;
        self.queue_cursor(at);
    }

    pub(super) fn queue_cursor(&mut self, at: WatcherIndex) {
        let stream: StreamIndex = self.watchers.get(at).stream;
        let reference = self.watchers.reference(at);
        self.streams.get_mut(stream).lagging.push_back(reference);
        self.streams.schedule(stream);
    }

    fn leave_live(&mut self, at: WatcherIndex) {
        let watcher = self.watchers.get(at);
        let State::Live(place) = watcher.state else { return };
        let live = &mut self.groups.get_mut(watcher.group).live;
        live.swap_remove(place as usize);
        if let Some(moved) = live.get(place as usize).copied() {
            self.watchers.get_mut(moved).state = State::Live(place);
        }
    }

    /// Removes a watcher that is no longer in its stream's table.
    fn forget(&mut self, at: WatcherIndex) {
        self.leave_live(at);
        let watcher = self.watchers.remove(at);
        if self.oversized.len() > 2 * self.cursor_count {
            self.oversized.retain(|reference| self.watchers.resolve(*reference).is_some());
        }
        match watcher.state {
            State::Live(_) => self.groups.leave(watcher.group),
            State::Cursor => {
                self.cursor_count -= 1;
                self.groups.leave(watcher.group);
            }
            State::Future => {
                self.future.remove(&(watcher.next, at));
                self.groups.leave(watcher.group);
            }
            State::Compacted => {}
        }
    }

    fn unpark(&mut self) {
        for reference in std::mem::take(&mut self.parked) {
            if let Some(at) = self.watchers.resolve(reference) {
                self.queue_cursor(at);
            }
        }
    }
}

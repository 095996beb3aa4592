//! Per-stream watch state: the watch ids, an outbox of unsent responses (frames), and the lagging watchers (cursors)
//! that are waiting for room in the outbox.
//!
//! A stream with waiting cursors is in the run queue if its outbox has free space. A stream without free space always
//! has frames left to send, because an empty outbox never counts as full. Once they are sent, [`Streams::sent`] puts
//! the stream back into the run queue, so it cannot get stuck.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::types::Instant64;

use super::StreamId;
use super::frame::WatchFrame;
use super::large::LargeResponses;
use super::watchers::{WatcherIndex, WatcherRef};

/// Index of a stream; reused after the stream is closed.
pub(super) type StreamIndex = u32;

/// A response whose last fragment is not queued yet. Clients join consecutive fragments, so the rest of the stream
/// waits.
pub(super) struct Partial {
    pub(super) watcher: WatcherIndex,
    /// Sub revision at which the next fragment starts, within the watcher's next revision.
    pub(super) sub: u32,
    /// Responses to requests that arrived meanwhile.
    pub(super) frames: Vec<WatchFrame>,
    /// Other cursors whose turn came meanwhile.
    pub(super) cursors: Vec<WatcherRef>,
}

pub(super) struct Stream {
    id: StreamId,
    /// Watchers by watch id.
    pub(super) watchers: BTreeMap<i64, WatcherIndex>,
    /// The first candidate for the next automatic watch id. Never decreases.
    next_watch_id: i64,
    /// Number of watchers that are not live: cursors, future watchers, and those cancelled by compaction.
    pub(super) unsynced_count: usize,
    outbox: VecDeque<WatchFrame>,
    queued_bytes: usize,
    /// Bytes of the frames returned by [`Streams::take_frames`] and not yet reported as sent.
    in_flight_bytes: usize,
    /// Cursors in the order in which they are served. May contain watchers that were removed.
    pub(super) lagging: VecDeque<WatcherRef>,
    pub(super) partial: Option<Box<Partial>>,
    /// Whether the stream is in the list of streams with frames.
    listed: bool,
    running: bool,
    progress_interval: Duration,
    next_progress: Instant64,
}

impl Stream {
    fn bytes(&self) -> usize {
        self.queued_bytes + self.in_flight_bytes
    }

    /// Returns the id for a watcher whose client did not choose one.
    pub(super) fn allocate_watch_id(&mut self) -> i64 {
        while self.watchers.contains_key(&self.next_watch_id) {
            self.next_watch_id += 1;
        }
        let id = self.next_watch_id;
        self.next_watch_id += 1;
        id
    }
}

/// All open watch streams; see the module.
pub(super) struct Streams {
    slots: Vec<Option<Stream>>,
    free: Vec<StreamIndex>,
    by_id: BTreeMap<StreamId, StreamIndex>,
    /// Streams that got frames since the last call of [`Streams::take_ready`]. Both this list and `run` may contain
    /// closed streams.
    ready: Vec<StreamId>,
    run: VecDeque<StreamId>,
    progress_due: BTreeSet<(Instant64, StreamIndex)>,
    pub(super) large: LargeResponses,
    bytes: usize,
    outbox_bytes_max: usize,
    bytes_max: usize,
}

impl Streams {
    pub(super) fn new(outbox_bytes_max: usize, bytes_max: usize) -> Self {
        Self {
            slots: Vec::new(),
            free: Vec::new(),
            by_id: BTreeMap::new(),
            ready: Vec::new(),
            run: VecDeque::new(),
            progress_due: BTreeSet::new(),
            large: LargeResponses::default(),
            bytes: 0,
            outbox_bytes_max,
            bytes_max,
        }
    }

    pub(super) fn open(&mut self, id: StreamId, now: Instant64, progress_interval: Duration) {
        assert!(!self.by_id.contains_key(&id), "a watch stream was opened twice stream={}", id.0);
        let next_progress = now.after(progress_interval);
        let stream = Stream {
            id,
            watchers: BTreeMap::new(),
            next_watch_id: 0,
            unsynced_count: 0,
            outbox: VecDeque::new(),
            queued_bytes: 0,
            in_flight_bytes: 0,
            lagging: VecDeque::new(),
            partial: None,
            listed: false,
            running: false,
            progress_interval,
            next_progress,
        };
        let at = match self.free.pop() {
            Some(at) => {
                self.slots[at as usize] = Some(stream);
                at
            }
            None => {
                self.slots.push(Some(stream));
                (self.slots.len() - 1) as StreamIndex
            }
        };
        self.by_id.insert(id, at);
        self.progress_due.insert((next_progress, at));
    }

    /// Removes a stream with its frames. Returns its watchers.
    pub(super) fn close(&mut self, id: StreamId) -> Vec<WatcherIndex> {
        let Some(at) = self.by_id.remove(&id) else { return Vec::new() };
        let stream = self.slots[at as usize].take().expect("named by its id");
        self.free.push(at);
        self.progress_due.remove(&(stream.next_progress, at));
        self.bytes -= stream.bytes();
        self.large.sent(id, usize::MAX);
        stream.watchers.into_values().collect()
    }

    pub(super) fn find(&self, id: StreamId) -> Option<StreamIndex> {
        self.by_id.get(&id).copied()
    }

    pub(super) fn get(&self, at: StreamIndex) -> &Stream {
        self.slots[at as usize].as_ref().expect("a stream outlives its watchers")
    }

    pub(super) fn get_mut(&mut self, at: StreamIndex) -> &mut Stream {
        self.slots[at as usize].as_mut().expect("a stream outlives its watchers")
    }

    pub(super) fn count(&self) -> usize {
        self.by_id.len()
    }

    /// Returns the size of all outboxes together, frames in flight included, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the size of one outbox, frames in flight included, in bytes.
    pub(super) fn bytes_of(&self, at: StreamIndex) -> usize {
        self.get(at).bytes()
    }

    /// Returns whether events may be queued for the stream.
    pub(super) fn has_capacity(&self, at: StreamIndex) -> bool {
        let bytes = self.get(at).bytes();
        bytes == 0 || (bytes < self.outbox_bytes_max && !self.are_full() && !self.has_large(at))
    }

    /// Returns whether the stream has an unsent response that is larger than a piece.
    pub(super) fn has_large(&self, at: StreamIndex) -> bool {
        self.large.contains(self.get(at).id)
    }

    /// Records that the stream's newest frame is larger than a piece.
    pub(super) fn mark_large(&mut self, at: StreamIndex, memory_bytes: usize) {
        self.large.insert(self.get(at).id, memory_bytes, self.bytes_of(at));
    }

    /// Returns whether all outboxes together have reached their limit.
    pub(super) fn are_full(&self) -> bool {
        self.bytes >= self.bytes_max.max(1)
    }

    /// Returns whether a new response with events or progress may be queued for the stream.
    pub(super) fn accepts_response(&self, at: StreamIndex) -> bool {
        self.has_capacity(at) && self.get(at).partial.is_none()
    }

    /// Ends the partial response, if there is one, and releases the frames and cursors that waited for it.
    pub(super) fn end_partial(&mut self, at: StreamIndex) {
        let Some(partial) = self.get_mut(at).partial.take() else { return };
        self.get_mut(at).lagging.extend(partial.cursors);
        for frame in partial.frames {
            self.push_now(at, frame);
        }
        self.schedule(at);
    }

    /// Queues a frame, after the end of the partial response if there is one.
    pub(super) fn push(&mut self, at: StreamIndex, frame: WatchFrame) {
        match &mut self.get_mut(at).partial {
            Some(partial) => partial.frames.push(frame),
            None => self.push_now(at, frame),
        }
    }

    /// Queues a frame, even during a partial response.
    pub(super) fn push_now(&mut self, at: StreamIndex, frame: WatchFrame) {
        let bytes = frame.size_bytes();
        self.bytes += bytes;
        let stream = self.get_mut(at);
        stream.queued_bytes += bytes;
        stream.outbox.push_back(frame);
        let id = stream.id;
        if !std::mem::replace(&mut stream.listed, true) {
            self.ready.push(id);
        }
    }

    /// Queues a frame before the events in the outbox. This is a deliberate bug, which tests must detect.
    pub(super) fn push_before_events(&mut self, at: StreamIndex, frame: WatchFrame) {
        self.push_now(at, frame);
        let outbox = &mut self.get_mut(at).outbox;
        outbox.rotate_right(1);
    }

    /// Returns the streams that got frames since the last call and still have some.
    pub(super) fn take_ready(&mut self) -> Vec<StreamId> {
        let mut ready = std::mem::take(&mut self.ready);
        ready.retain(|id| {
            let Some(at) = self.find(*id) else { return false };
            let stream = self.get_mut(at);
            std::mem::replace(&mut stream.listed, false) && !stream.outbox.is_empty()
        });
        ready
    }

    pub(super) fn has_frames(&self, at: StreamIndex) -> bool {
        !self.get(at).outbox.is_empty()
    }

    /// Takes frames from the front of an outbox, up to `bytes_max` in total, but at least one if there is any.
    pub(super) fn take_frames(&mut self, at: StreamIndex, bytes_max: usize) -> Vec<WatchFrame> {
        let stream = self.get_mut(at);
        let mut taken = 0;
        let mut frames = Vec::new();
        while let Some(frame) = stream.outbox.front() {
            let bytes = frame.size_bytes();
            if !frames.is_empty() && taken + bytes > bytes_max {
                break;
            }
            taken += bytes;
            frames.extend(stream.outbox.pop_front());
        }
        if stream.outbox.is_empty() {
            // An idle stream keeps no buffer.
            stream.outbox = VecDeque::new();
        }
        stream.queued_bytes -= taken;
        stream.in_flight_bytes += taken;
        frames
    }

    /// Records that the transport has sent frames of this size. Schedules the stream if its outbox
    /// is at most half full.
    pub(super) fn sent(&mut self, at: StreamIndex, bytes: usize) {
        let outbox_bytes_max = self.outbox_bytes_max;
        let stream = self.get_mut(at);
        let bytes = bytes.min(stream.in_flight_bytes);
        stream.in_flight_bytes -= bytes;
        let low = stream.bytes() <= outbox_bytes_max / 2;
        self.bytes -= bytes;
        self.large.sent(self.get(at).id, bytes);
        if low {
            self.schedule(at);
        }
    }

    /// Puts a stream with cursors into the run queue if its outbox has free space.
    pub(super) fn schedule(&mut self, at: StreamIndex) {
        let has_capacity = self.has_capacity(at);
        let stream = self.get_mut(at);
        if has_capacity && !stream.running && !stream.lagging.is_empty() {
            stream.running = true;
            let id = stream.id;
            self.run.push_back(id);
        }
    }

    /// Returns the next stream of the run queue. The caller must schedule it again if it has cursors left.
    pub(super) fn next_running(&mut self) -> Option<StreamIndex> {
        while let Some(id) = self.run.pop_front() {
            if let Some(at) = self.find(id)
                && std::mem::replace(&mut self.get_mut(at).running, false)
            {
                return Some(at);
            }
        }
        None
    }

    pub(super) fn has_running(&self) -> bool {
        !self.run.is_empty()
    }

    /// Returns a stream whose progress interval has ended, and starts the next interval.
    pub(super) fn next_progress_due(&mut self, now: Instant64) -> Option<StreamIndex> {
        let (due, at) = self.progress_due.first().copied()?;
        if due > now {
            return None;
        }
        self.progress_due.remove(&(due, at));
        let stream = self.get_mut(at);
        stream.next_progress = now.after(stream.progress_interval);
        let next = stream.next_progress;
        self.progress_due.insert((next, at));
        Some(at)
    }

    /// Returns the time at which the next progress interval ends.
    pub(super) fn next_progress_at(&self) -> Option<Instant64> {
        self.progress_due.first().map(|(due, _)| *due)
    }
}

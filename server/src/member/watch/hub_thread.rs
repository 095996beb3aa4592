//! The thread that owns the watch hub, which matches events to watchers.
//!
//! Its queue receives applied events from the core thread, the stored revision from the storage thread, and requests
//! from watch streams. Publishing never blocks. While there are no watchers, publishing does not even wake the thread:
//! events stay queued until there are many, or until another input arrives.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use folkmoot_core::error::Fatal;
use folkmoot_core::event::EventBatch;
use folkmoot_core::types::Instant64;
use folkmoot_core::watch::{CreateRequest, Hub, HubStats, StreamId};
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::frame_queue::FrameQueue;
use crate::limits::{Limit, limited_for};
use crate::member::{FatalHandler, clock};

/// With no watchers, the thread is woken once this many inputs are queued.
const UNWATCHED_BATCHES_MAX: usize = 1024;
/// With no watchers, the thread is woken once this many bytes of events are queued.
const UNWATCHED_BYTES_MAX: usize = 8 << 20;
/// The thread reads this many bytes of events for lagging watchers before it checks its queue again.
const WORK_BYTES: usize = 1 << 20;
/// Sleep of the thread while a watcher waits for other clients to read.
const CONTENDED_POLL: Duration = Duration::from_millis(100);
/// Longest sleep of the thread.
const IDLE_MAX: Duration = Duration::from_secs(3600);

enum Input {
    Publish(Arc<EventBatch>),
    Compacted(i64),
    Restored { revision: i64, compact_revision: i64 },
    EndAll,
    Open(StreamId, Arc<FrameQueue>),
    Close(StreamId),
    Create(StreamId, CreateRequest, Option<String>),
    Cancel(StreamId, i64),
    Progress(StreamId),
    Sent(StreamId, usize),
}

/// The time at which a report of sent frames wakes the hub thread.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wake {
    Now,
    /// Only if a watcher lags, because that watcher may be waiting for space in the stream's outbox (its buffer of
    /// unsent frames).
    IfLagging,
}

/// Sends inputs to the hub thread. Cheap to clone.
#[derive(Clone)]
pub struct HubHandle {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    filled: Condvar,
    watcher_count: AtomicUsize,
    lagging: AtomicBool,
    /// Bytes of queued events.
    backlog_bytes: AtomicUsize,
    last_stream: AtomicU64,
    stats: Mutex<HubStats>,
}

#[derive(Default)]
struct Queue {
    inputs: Vec<Input>,
    stored: i64,
    /// Whether the thread must process the inputs now.
    urgent: bool,
    closed: bool,
}

impl HubHandle {
    /// Queues the events of applied revisions, in order. Drains `batches`.
    pub fn publish(&self, batches: &mut Vec<Arc<EventBatch>>) {
        let bytes: usize = batches.iter().map(|batch| batch.size_bytes()).sum();
        let mut queue = self.shared.queue.lock();
        queue.inputs.extend(batches.drain(..).map(Input::Publish));
        let backlog_bytes = self.shared.backlog_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;

        // Without watchers, no client waits for the events, so the thread is woken only to bound the queue.
        let is_watched = self.shared.watcher_count.load(Ordering::Acquire) > 0;
        let is_long = queue.inputs.len() >= UNWATCHED_BATCHES_MAX || backlog_bytes >= UNWATCHED_BYTES_MAX;
        if is_watched || is_long {
            self.wake_thread(queue);
        }
    }

    /// Returns the bytes of queued events.
    pub fn backlog_bytes(&self) -> usize {
        self.shared.backlog_bytes.load(Ordering::Relaxed)
    }

    /// Returns the hub's statistics, as of the last iteration of its loop.
    pub fn stats(&self) -> HubStats {
        *self.shared.stats.lock()
    }

    /// Reports the new compacted revision.
    pub fn compacted(&self, revision: i64) {
        self.push(Input::Compacted(revision));
    }

    /// Reports that a snapshot replaced the store.
    pub fn restored(&self, revision: i64, compact_revision: i64) {
        let mut queue = self.shared.queue.lock();
        queue.inputs.push(Input::Restored { revision, compact_revision });
        queue.stored = revision;
        self.wake_thread(queue);
    }

    /// Ends all streams, because this member is out of service.
    pub fn end_all(&self) {
        self.push(Input::EndAll);
    }

    /// Reports that the engine holds everything up to this revision.
    pub fn stored(&self, revision: i64) {
        // No need to wake the thread: it uses this revision only to free memory.
        self.shared.queue.lock().stored = revision;
    }

    /// Opens a stream whose frames go to `frame_queue`.
    pub fn open(&self, frame_queue: Arc<FrameQueue>) -> StreamId {
        let id = StreamId(self.shared.last_stream.fetch_add(1, Ordering::Relaxed) + 1);
        let mut queue = self.shared.queue.lock();
        if queue.closed {
            drop(queue);
            frame_queue.end();
            return id;
        }

        queue.inputs.push(Input::Open(id, frame_queue));
        self.wake_thread(queue);
        id
    }

    /// Closes a stream.
    pub fn close(&self, stream: StreamId) {
        self.push(Input::Close(stream));
    }

    /// Creates a watcher. If the client lacks permission, `denied` holds the reason.
    pub fn create(&self, stream: StreamId, request: CreateRequest, denied: Option<String>) {
        self.push(Input::Create(stream, request, denied));
    }

    /// Cancels a watcher.
    pub fn cancel(&self, stream: StreamId, watch_id: i64) {
        self.push(Input::Cancel(stream, watch_id));
    }

    /// Requests a progress notification for the stream.
    pub fn progress(&self, stream: StreamId) {
        self.push(Input::Progress(stream));
    }

    /// Reports that the stream took `bytes` of frames.
    pub(super) fn sent(&self, stream: StreamId, bytes: usize, wake: Wake) {
        let mut queue = self.shared.queue.lock();
        queue.inputs.push(Input::Sent(stream, bytes));
        if wake == Wake::Now || self.shared.lagging.load(Ordering::Acquire) {
            self.wake_thread(queue);
        }
    }

    /// Ends the thread and all streams.
    pub fn stop(&self) {
        self.shared.queue.lock().closed = true;
        self.shared.filled.notify_all();
    }

    fn push(&self, input: Input) {
        let mut queue = self.shared.queue.lock();
        queue.inputs.push(input);
        self.wake_thread(queue);
    }

    /// Marks the queued inputs as urgent, unlocks the queue, and wakes the thread.
    fn wake_thread(&self, mut queue: MutexGuard<'_, Queue>) {
        queue.urgent = true;
        drop(queue);
        self.shared.filled.notify_one();
    }

    /// Sets whether publishers and streams must wake the thread.
    fn set_needs(&self, watcher_count: usize, lagging: bool) {
        let was_watched = self.shared.watcher_count.swap(watcher_count, Ordering::AcqRel) > 0;
        let was_lagging = self.shared.lagging.swap(lagging, Ordering::AcqRel);
        if (watcher_count > 0 && !was_watched) || (lagging && !was_lagging) {
            // Inputs queued just before this update did not wake the thread, so mark them urgent now.
            self.shared.queue.lock().urgent = true;
        }
    }

    /// Waits for urgent input or the deadline `until`, then takes all queued inputs. Sets `stored` to the last revision
    /// in the engine. Returns `false` once stopped.
    fn take(&self, until: Instant, inputs: &mut Vec<Input>, stored: &mut i64) -> bool {
        let mut queue = self.shared.queue.lock();
        while !queue.closed && !queue.urgent {
            if self.shared.filled.wait_until(&mut queue, until).timed_out() {
                break;
            }
        }

        queue.urgent = false;
        std::mem::swap(&mut queue.inputs, inputs);
        *stored = queue.stored;
        !queue.closed
    }

    fn has_urgent(&self) -> bool {
        let queue = self.shared.queue.lock();
        queue.urgent || queue.closed
    }
}

/// Creates the handle and the thread's state.
pub fn hub_thread() -> (HubHandle, HubThread) {
    let handle = HubHandle { shared: Arc::default() };
    (handle.clone(), HubThread { handle })
}

/// State of the hub thread.
pub struct HubThread {
    handle: HubHandle,
}

impl HubThread {
    /// Runs until stopped. If the engine fails, the server stops.
    pub fn run(self, mut hub: Hub, fatal_handler: &FatalHandler) {
        let mut frame_queues = HashMap::new();
        if let Err(fatal) = self.work(&mut hub, &mut frame_queues) {
            fatal_handler.fail_on_data("watch", &fatal);
        }
        for frame_queue in frame_queues.values() {
            frame_queue.end();
        }

        // Also end the streams whose `Open` is still queued: they are not in `frame_queues`.
        let mut inputs = Vec::new();
        let mut stored = 0;
        self.handle.stop();
        self.handle.take(Instant::now(), &mut inputs, &mut stored);
        for input in inputs {
            if let Input::Open(_, frame_queue) = input {
                frame_queue.end();
            }
        }
    }

    /// Feeds inputs to the hub and delivers its frames, until the thread is stopped.
    fn work(
        &self,
        hub: &mut Hub,
        frame_queues: &mut HashMap<StreamId, Arc<FrameQueue>>,
    ) -> Result<(), Fatal> {
        let mut inputs = Vec::new();
        let mut stored = 0;
        // Whether lagging watchers have more to read; queued inputs come first.
        let mut has_more_work = false;

        loop {
            let until = if has_more_work { Instant::now() } else { next_wakeup(hub) };
            has_more_work = false;
            // Also sets `stored` to the last revision in the engine.
            let is_running = self.handle.take(until, &mut inputs, &mut stored);
            if !is_running {
                return Ok(());
            }

            let mut published_bytes = 0;
            for input in inputs.drain(..) {
                if let Input::Publish(batch) = &input {
                    published_bytes += batch.size_bytes();
                }
                follow(hub, frame_queues, input)?;
            }
            hub.stored(stored);
            self.handle.shared.backlog_bytes.fetch_sub(published_bytes, Ordering::Relaxed);

            let now = clock::now();
            hub.tick(now);
            close_stalled(hub, frame_queues, now);
            deliver(hub, frame_queues);

            // Read events for lagging watchers, until they need no more or an urgent input arrives.
            while hub.work(WORK_BYTES)? {
                deliver(hub, frame_queues);
                if self.handle.has_urgent() {
                    has_more_work = true;
                    break;
                }
            }
            deliver(hub, frame_queues);

            let stats = hub.stats();
            *self.handle.shared.stats.lock() = stats;
            self.handle.set_needs(stats.watcher_count, stats.cursor_count > 0);
        }
    }
}

/// Returns the time at which the hub has work without any input.
fn next_wakeup(hub: &Hub) -> Instant {
    if hub.is_contended() {
        return Instant::now() + CONTENDED_POLL;
    }
    match hub.next_tick() {
        Some(tick) => clock::to_instant(tick),
        None => Instant::now() + IDLE_MAX,
    }
}

/// Passes one input to the hub. A client's request is also acknowledged to its stream, which limits the unseen ones.
fn follow(
    hub: &mut Hub,
    frame_queues: &mut HashMap<StreamId, Arc<FrameQueue>>,
    input: Input,
) -> Result<(), Fatal> {
    let seen = |stream| {
        if let Some(frame_queue) = frame_queues.get(&stream) {
            frame_queue.request_seen();
        }
    };

    match input {
        Input::Publish(batch) => hub.publish(batch)?,
        Input::Compacted(revision) => hub.compacted(revision),
        Input::Restored { revision, compact_revision } => hub.reset(revision, compact_revision),
        Input::EndAll => {
            for (stream, frame_queue) in frame_queues.drain() {
                hub.close_stream(stream);
                frame_queue.end();
            }
        }
        Input::Open(stream, frame_queue) => {
            hub.open_stream(stream, stream.0, clock::now());
            frame_queues.insert(stream, frame_queue);
        }
        Input::Close(stream) => {
            hub.close_stream(stream);
            frame_queues.remove(&stream);
        }
        Input::Create(stream, request, denied) => {
            hub.create(stream, request, denied);
            seen(stream);
        }
        Input::Cancel(stream, watch_id) => {
            hub.cancel(stream, watch_id);
            seen(stream);
        }
        Input::Progress(stream) => {
            hub.progress_request(stream);
            seen(stream);
        }
        Input::Sent(stream, bytes) => hub.sent(stream, bytes),
    }
    Ok(())
}

/// Closes the connections whose unread responses delay other watchers. Ending only the stream would not free the bytes
/// that the transport has taken.
fn close_stalled(hub: &mut Hub, frame_queues: &mut HashMap<StreamId, Arc<FrameQueue>>, now: Instant64) {
    let sent_bytes = |stream| {
        frame_queues.get(&stream).map_or(0, |queue| queue.usage().sent_bytes.load(Ordering::Relaxed))
    };

    for stream in hub.close_stalled(now, sent_bytes) {
        let Some(frame_queue) = frame_queues.remove(&stream) else { continue };
        limited_for(Limit::WatchBuffers, frame_queue.usage().peer);
        frame_queue.usage().close();
        frame_queue.end();
    }
}

/// Moves ready frames from the hub to each stream's queue. They still count against the stream's outbox limit until the
/// stream reports them sent, so memory stays bounded.
fn deliver(hub: &mut Hub, frame_queues: &HashMap<StreamId, Arc<FrameQueue>>) {
    for stream in hub.take_ready_streams() {
        let frames = hub.next_frames(stream, usize::MAX);
        if let Some(frame_queue) = frame_queues.get(&stream)
            && !frames.is_empty()
        {
            frame_queue.put(frames);
        }
    }
}

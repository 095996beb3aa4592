//! Simulates a member's watch hub, which matches events to watchers, and its streams to watch clients.

use std::collections::VecDeque;
use std::sync::Arc;

use folkmoot_core::event::EventBatch;
use folkmoot_core::watch::{CreateRequest, StreamId, WatchFrame};

use super::{Epoch, SimEvent, World};
use crate::network::HostIndex;
use crate::sometimes::Situation;
use crate::time::{MS, Nanos, US};

/// The hub reads this many bytes of events for lagging watchers before it checks its input queue again.
const WORK_BYTES: usize = 16 << 10;

/// An input of the hub.
#[derive(Clone, Debug)]
pub enum HubInput {
    /// A revision was applied.
    Publish(Arc<EventBatch>),
    /// History was compacted up to this revision.
    Compacted(i64),
    /// The engine has stored everything up to this revision.
    Stored(i64),
    /// A snapshot replaced the store. Carries the snapshot's revision and compacted revision.
    Restored(i64, i64),
    /// A client opens a stream.
    Open(u64),
    /// A client creates a watcher.
    Create(u64, CreateRequest),
    /// A client requests a progress notification.
    Progress(u64),
    /// The transport has sent this many bytes of the stream's frames.
    Sent(u64, usize),
    /// A client closed a stream.
    Close(u64),
}

/// A watch stream from one process of a member to one client.
pub struct Stream {
    /// The member.
    pub host: HostIndex,
    /// Identifies the run of the member's process that the stream was opened on.
    pub epoch: Epoch,
    /// The client.
    pub client: usize,
    frame_queue: VecDeque<WatchFrame>,
    pumping: bool,
    /// The client reads nothing until this time.
    pub stalled_until: Nanos,
    last_arrival: Nanos,
    lagged: bool,
}

impl World {
    /// Opens a stream from a client to a member. The hub receives the request after the network latency.
    pub fn open_stream(&mut self, client: usize, host: HostIndex) -> u64 {
        self.next_stream += 1;
        let stream = self.next_stream;
        let epoch = self.hosts[host].epoch;
        self.streams.insert(
            stream,
            Stream {
                host,
                epoch,
                client,
                frame_queue: VecDeque::new(),
                pumping: false,
                stalled_until: 0,
                last_arrival: 0,
                lagged: false,
            },
        );
        self.send_watch_request(stream, HubInput::Open(stream));
        stream
    }

    /// Sends a request on a watch stream.
    pub fn send_watch_request(&mut self, stream: u64, input: HubInput) {
        let (low, high) = self.plan.client_latency;
        let latency = self.client_random.spread(low, high);
        let Some(known) = self.streams.get_mut(&stream) else { return };
        // A connection delivers in order.
        known.last_arrival = known.last_arrival.max(self.now + latency) + 1;
        self.queue.push(known.last_arrival, SimEvent::WatchRequest(stream, Box::new(input)));
    }

    pub(super) fn watch_request_arrives(&mut self, stream: u64, input: HubInput) {
        let Some(known) = self.streams.get(&stream) else { return };
        let at = known.host;
        let epoch = known.epoch;
        let host = &mut self.hosts[at];
        match &mut host.running {
            Some(running) if host.epoch == epoch => running.hub_inputs.push(input),
            _ => return self.stream_lost_soon(stream),
        }
        self.schedule_hub(at);
    }

    /// Reports the loss of a stream to its client after a moment.
    pub(super) fn stream_lost_soon(&mut self, stream: u64) {
        let (low, high) = self.plan.client_latency;
        let when = self.now + self.client_random.spread(low, 100 * high);
        self.queue.push(when, SimEvent::StreamLost(stream));
    }

    pub(super) fn stream_lost(&mut self, stream: u64) {
        let Some(stream_gone) = self.streams.remove(&stream) else { return };
        self.watch_stream_lost(stream_gone.client, stream);
    }

    /// Closes a stream on behalf of its client.
    pub fn close_stream(&mut self, stream: u64) {
        let Some(known) = self.streams.remove(&stream) else { return };
        let host = &mut self.hosts[known.host];
        if let Some(running) = &mut host.running
            && host.epoch == known.epoch
        {
            running.hub_inputs.push(HubInput::Close(stream));
            self.schedule_hub(known.host);
        }
    }

    pub(super) fn schedule_hub(&mut self, at: HostIndex) {
        let pause = self.member_random.spread(5 * US, 500 * US);
        let host = &mut self.hosts[at];
        let Some(running) = &mut host.running else { return };
        let when = self.now + pause;
        if when < running.hub_at {
            running.hub_at = when;
            self.queue.push(when, SimEvent::HubStep(at, host.epoch));
        }
    }

    pub(super) fn hub_step(&mut self, at: HostIndex, epoch: Epoch) {
        let now = self.now;
        let host = &mut self.hosts[at];
        if host.epoch != epoch {
            return;
        }
        let Some(running) = &mut host.running else { return };
        if running.hub_at != now {
            return;
        }
        running.hub_at = Nanos::MAX;
        if host.paused_until > now {
            running.hub_at = host.paused_until;
            self.queue.push(host.paused_until, SimEvent::HubStep(at, epoch));
            return;
        }
        let local = host.clock.local(now);
        let hub = &mut running.hub;
        let mut result = Ok(());
        for input in running.hub_inputs.drain(..) {
            match input {
                HubInput::Publish(batch) => result = result.and(hub.publish(batch)),
                HubInput::Compacted(revision) => hub.compacted(revision),
                HubInput::Stored(revision) => hub.stored(revision),
                HubInput::Restored(revision, compact_revision) => {
                    if hub.stats().cursor_count > 0 {
                        self.sometimes.met(Situation::SnapshotInstalledWhileLagging);
                    }
                    hub.reset(revision, compact_revision);
                }
                HubInput::Open(stream) => hub.open_stream(StreamId(stream), stream, local),
                HubInput::Create(stream, request) => hub.create(StreamId(stream), request, None),
                HubInput::Progress(stream) => hub.progress_request(StreamId(stream)),
                HubInput::Sent(stream, bytes) => hub.sent(StreamId(stream), bytes),
                HubInput::Close(stream) => hub.close_stream(StreamId(stream)),
            }
        }
        hub.tick(local);
        let more = hub.work(WORK_BYTES);
        let more = result.and(more);
        let mut filled = Vec::new();
        for stream in hub.take_ready_streams() {
            let frames = hub.next_frames(stream, usize::MAX);
            if let Some(known) = self.streams.get_mut(&stream.0) {
                known.frame_queue.extend(frames);
                filled.push(stream.0);
            }
        }
        let lagging = hub.stats().cursor_count > 0;
        let next_tick = hub.next_tick().map(|tick| host.clock.when(tick).max(now + MS));
        for stream in filled {
            self.start_pump(stream);
        }
        for stream in self.streams.values_mut().filter(|stream| stream.host == at && stream.epoch == epoch) {
            if lagging {
                stream.lagged = true;
            } else if std::mem::take(&mut stream.lagged) {
                self.sometimes.met(Situation::WatchLagged);
            }
        }
        match more {
            Ok(true) => self.schedule_hub(at),
            Ok(false) => {
                if let Some(next) = next_tick
                    && let Some(running) = &mut self.hosts[at].running
                    && next < running.hub_at
                {
                    running.hub_at = next;
                    self.queue.push(next, SimEvent::HubStep(at, epoch));
                }
            }
            Err(fatal) => self.stops(at, "watch", &fatal),
        }
    }

    fn start_pump(&mut self, stream: u64) {
        let pause = self.client_random.spread(10 * US, 200 * US);
        let Some(known) = self.streams.get_mut(&stream) else { return };
        if !known.pumping && !known.frame_queue.is_empty() {
            known.pumping = true;
            self.queue.push((self.now + pause).max(known.stalled_until), SimEvent::Pump(stream));
        }
    }

    /// Takes all queued frames of a stream and delivers them to the client.
    pub(super) fn pump(&mut self, stream: u64) {
        let (low, high) = self.plan.client_latency;
        let latency = self.client_random.spread(low, high);
        let Some(known) = self.streams.get_mut(&stream) else { return };
        known.pumping = false;
        let at = known.host;
        let epoch = known.epoch;
        let host = &mut self.hosts[at];
        if host.epoch != epoch {
            return self.stream_lost_soon(stream);
        }
        let paused_until = host.paused_until.max(known.stalled_until);
        if paused_until > self.now {
            known.pumping = true;
            return self.queue.push(paused_until, SimEvent::Pump(stream));
        }
        let frames: Vec<WatchFrame> = known.frame_queue.drain(..).collect();
        let bytes = frames.iter().map(WatchFrame::size_bytes).sum();
        known.last_arrival = known.last_arrival.max(self.now + latency) + 1;
        self.queue.push(known.last_arrival, SimEvent::Frames(stream, frames));
        if let Some(running) = &mut host.running {
            running.hub_inputs.push(HubInput::Sent(stream, bytes));
            self.schedule_hub(at);
        }
    }

    pub(super) fn frames_arrive(&mut self, stream: u64, frames: Vec<WatchFrame>) {
        let Some(known) = self.streams.get(&stream) else { return };
        let client = known.client;
        for frame in frames {
            self.watch_frame(client, stream, frame);
        }
    }
}

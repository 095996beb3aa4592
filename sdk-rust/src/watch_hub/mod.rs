//! Multiplexes watches onto gRPC streams. A stream carries up to 200 watches, and ends when it has none.
//!
//! A slow consumer pauses its watch, which later resumes where it stopped.

mod bookmark;
mod cursor;
mod lag;
mod progress;
pub(crate) mod queue;
mod stream;
mod witness;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use self::cursor::Cursor;
use self::queue::Queue;
use crate::outage::Acceptance;
use crate::transport::Connections;

const WATCHES_MAX: usize = 200;

/// Parameters of a watch. Its keys include the namespace prefix.
#[derive(Debug)]
pub(crate) struct Spec {
    pub key: Bytes,
    pub end: Bytes,
    /// Includes the previous key and value in each event.
    pub prev: bool,
    pub no_puts: bool,
    pub no_deletes: bool,
    /// Also queues progress notifications.
    pub progress: bool,
    /// Ends the watch if its queue is full, instead of pausing it.
    pub fail_when_full: bool,
    /// A revision with more bytes of events ends the watch as compacted.
    pub revision_bytes_max: usize,
    /// Recorded once the store has let this client read or watch the keys.
    pub acceptance: Acceptance,
}

/// The stream's side of a watch.
#[derive(Debug)]
pub(crate) struct Entry {
    pub spec: Spec,
    pub cursor: Cursor,
    pub queue: Arc<Queue>,
}

pub(crate) enum Command {
    Open(u64, Entry),
    /// The consumer is gone.
    Close(u64),
    /// The consumer has drained enough of the queue for the watch to resume.
    Resume(u64),
}

#[derive(Debug)]
struct StreamHandle {
    id: u64,
    commands: mpsc::UnboundedSender<Command>,
    count: usize,
}

/// All watch streams of a client.
#[derive(Debug)]
pub(crate) struct Hub {
    connections: Arc<Connections>,
    streams: Mutex<Vec<StreamHandle>>,
    ids: AtomicU64,
    watch_count_max: AtomicUsize,
}

/// The consumer's side of a watch. Dropping it ends the watch.
#[derive(Debug)]
pub(crate) struct Subscription {
    id: u64,
    stream: u64,
    commands: mpsc::UnboundedSender<Command>,
    pub queue: Arc<Queue>,
    hub: Arc<Hub>,
}

impl Subscription {
    pub fn resume(&self) {
        // Sending fails only if the stream has ended, in which case its error is already in the queue.
        let _ = self.commands.send(Command::Resume(self.id));
    }

    pub fn is_forked(&self) -> bool {
        self.hub.connections.is_forked()
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        // In a forked child, the stream belongs to the parent.
        if self.is_forked() {
            return;
        }
        self.hub.release(self.stream);
        // Sending fails only if the stream has ended, and the watch with it.
        let _ = self.commands.send(Command::Close(self.id));
    }
}

impl Hub {
    pub fn new(connections: Arc<Connections>) -> Arc<Self> {
        Arc::new(Self {
            connections,
            streams: Mutex::default(),
            ids: AtomicU64::new(0),
            watch_count_max: AtomicUsize::new(0),
        })
    }

    /// Starts a watch at revision `next`, on a stream that has room for it.
    pub fn subscribe(self: &Arc<Self>, spec: Spec, next: i64, queue: Queue) -> Subscription {
        let id = self.ids.fetch_add(1, Ordering::Relaxed);
        let queue = Arc::new(queue);
        let entry = Entry { spec, cursor: Cursor::new(next), queue: queue.clone() };

        let mut streams = self.streams.lock();
        let others: usize = streams.iter().map(|handle| handle.count).sum();
        self.watch_count_max.fetch_max(others + 1, Ordering::Relaxed);

        let handle = match streams.iter().position(|handle| handle.count < WATCHES_MAX) {
            Some(position) => &mut streams[position],
            None => {
                let (commands, command_receiver) = mpsc::unbounded_channel();
                self.connections.handle.spawn(stream::run(
                    self.clone(),
                    id,
                    command_receiver,
                    self.connections.seen.epochs(),
                    self.connections.closing(),
                ));
                streams.push(StreamHandle { id, commands, count: 0 });
                streams.last_mut().expect("was just added")
            }
        };

        handle.count += 1;
        // Send while holding the lock. A stream checks for commands under this lock before it exits, so it cannot miss this
        // command.
        let _ = handle.commands.send(Command::Open(id, entry));
        Subscription { id, stream: handle.id, commands: handle.commands.clone(), queue, hub: self.clone() }
    }

    /// Frees the room of one watch on a stream.
    fn release(&self, stream: u64) {
        if let Some(handle) = self.streams.lock().iter_mut().find(|handle| handle.id == stream) {
            handle.count -= 1;
        }
    }

    /// Removes the stream. If another command has arrived, keeps the stream and returns that command instead.
    pub fn try_end(&self, stream: u64, commands: &mut mpsc::UnboundedReceiver<Command>) -> Option<Command> {
        let mut streams = self.streams.lock();
        if let Ok(command) = commands.try_recv() {
            return Some(command);
        }
        streams.retain(|handle| handle.id != stream);
        None
    }

    /// Returns the most watches that were open at once. Unlike their number, it stays while a compaction ends them.
    pub fn watch_count_max(&self) -> usize {
        self.watch_count_max.load(Ordering::Relaxed)
    }

    /// Returns the number of open streams.
    pub fn stream_count(&self) -> usize {
        self.streams.lock().len()
    }
}

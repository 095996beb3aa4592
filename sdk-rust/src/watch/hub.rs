//! Multiplexes watches onto gRPC streams. A stream carries up to 200 watches, and ends when it has none.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::cursor::Cursor;
use super::queue::Queue;
use super::{WatchOptions, stream};
use crate::transport::Connections;

const WATCHES_MAX: usize = 200;

/// Parameters of a watch. Its keys include the namespace prefix.
#[derive(Clone, Debug)]
pub(crate) struct Spec {
    pub key: Bytes,
    pub end: Bytes,
    pub options: WatchOptions,
    /// A revision with more bytes of events ends the watch as compacted.
    pub revision_bytes_max: usize,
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
#[derive(Debug, Default)]
pub(crate) struct Hub {
    streams: Mutex<Vec<StreamHandle>>,
    ids: AtomicU64,
}

/// The consumer's side of a watch. Dropping it ends the watch.
#[derive(Debug)]
pub(crate) struct Subscription {
    id: u64,
    stream: u64,
    commands: mpsc::UnboundedSender<Command>,
    pub queue: Arc<Queue>,
    connections: Arc<Connections>,
}

impl Subscription {
    pub fn resume(&self) {
        // Sending fails only if the stream has ended, in which case its error is already in the queue.
        let _ = self.commands.send(Command::Resume(self.id));
    }

    pub fn is_foreign(&self) -> bool {
        self.connections.is_foreign()
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        if self.connections.is_foreign() {
            return;
        }
        self.connections.hub.release(self.stream);
        let _ = self.commands.send(Command::Close(self.id));
    }
}

impl Hub {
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

    /// Returns the number of open streams.
    pub fn stream_count(&self) -> usize {
        self.streams.lock().len()
    }
}

/// Starts a watch at revision `next`, on a stream that has room for it.
pub(crate) fn subscribe(connections: &Arc<Connections>, spec: Spec, next: i64, queue: Queue) -> Subscription {
    let hub = &connections.hub;
    let id = hub.ids.fetch_add(1, Ordering::Relaxed);
    let queue = Arc::new(queue);
    let entry = Entry { spec, cursor: Cursor::new(next), queue: queue.clone() };
    let mut streams = hub.streams.lock();
    let handle = match streams.iter_mut().position(|handle| handle.count < WATCHES_MAX) {
        Some(found) => &mut streams[found],
        None => {
            let (commands, orders) = mpsc::unbounded_channel();
            connections.handle.spawn(stream::run(
                connections.clone(),
                id,
                orders,
                connections.seen.epochs(),
                connections.closing(),
            ));
            streams.push(StreamHandle { id, commands, count: 0 });
            streams.last_mut().expect("was just added")
        }
    };
    handle.count += 1;
    // Send while holding the lock. A stream checks for commands under this lock before it exits, so it cannot miss this
    // command.
    let _ = handle.commands.send(Command::Open(id, entry));
    Subscription {
        id,
        stream: handle.id,
        commands: handle.commands.clone(),
        queue,
        connections: connections.clone(),
    }
}

//! Watches: the watchers of all clients, and the events that they have yet to receive.
//!
//! A [`Hub`] is a plain struct with one owner (a thread in the server, the simulator in tests). The owner passes in
//! the applied events in revision order, the requests of watch streams, and the number of bytes that the transport
//! has sent. It takes [`WatchFrame`]s out. One frame becomes one `WatchResponse`.
//!
//! A watcher is *live* once all its events up to the hub's revision have been queued in its stream's outbox. Otherwise
//! it is a *cursor*: it only stores the next revision that it has to read. When the outbox has free space, the cursor
//! resumes at that revision, reading either the in-memory ring of recent events or the stored
//! [`History`](crate::event::History). A full outbox turns a live watcher into a cursor. So no event is dropped, and
//! applying never waits for a slow client.
//!
//! Invariants:
//! - every frame of a stream goes through its one outbox, in order: `created`, events, progress, cancels. Progress is
//!   queued only for live watchers, so it never overtakes an event;
//! - a watcher receives a matching event if and only if its revision is at least the watcher's `next`;
//! - a cursor below the compacted revision is cancelled; it never skips revisions;
//! - all events of one revision that a watcher wants are in one frame, or in consecutive fragments
//!   if the client requested them;
//! - memory is bounded. The ring has a byte limit, exceeded only by events that the engine has not stored yet. Outboxes
//!   have both a per-stream and a total byte limit. Each watcher has a small fixed size. Values are read in pieces,
//!   as the client receives them. A watcher without fragments is cancelled if one revision is too large for it;
//! - publishing visits a watcher only to queue a frame or to make it a cursor, so the outboxes limit that work too.
//!   Scanning counts towards a cursor's turn, even without output;
//! - a client that does not read delays others only with a response above one piece, until [`Hub::close_stalled`].
//!
//! The module does not check permissions and does not build wire messages. It gets the time as an argument.

mod catch_up;
mod frame;
mod groups;
mod hub;
mod intervals;
mod large;
mod ring;
mod select;
mod streams;
#[cfg(test)]
mod tests;
mod watchers;

use std::time::Duration;

use bytes::Bytes;

use crate::limits;

pub use frame::{EventSet, WatchFrame};
pub use hub::{Hub, HubStats};

/// Id of a client's watch stream, assigned by the hub's owner. Not reused while the stream is open.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct StreamId(pub u64);

/// Configuration of the hub.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HubConfig {
    /// Recent events kept in memory, in bytes. Events that the engine has not stored yet are kept beyond this limit.
    pub ring_bytes: usize,
    /// Maximum size of the unsent frames of one stream, in bytes. One response may exceed it.
    pub outbox_bytes: usize,
    /// Maximum size of the unsent frames of all streams together, in bytes. Above it, a stream gets new events only
    /// after all its frames were sent.
    pub outboxes_bytes: usize,
    /// Maximum number of revisions in one catch-up response.
    pub catch_up_revisions: i64,
    /// Responses of at least this many bytes are split, if the client requested fragments.
    pub fragment_bytes: usize,
    /// Memory for the events that are read for a watcher at once, in bytes. One event may exceed it.
    pub piece_bytes: usize,
    /// Time between progress notifications. Each stream adds up to 10% of jitter, to spread the notifications.
    pub progress_interval: Duration,
    /// Random seed that keeps clients from choosing keys that collide in the hub's tables. Does not
    /// change which events are delivered.
    pub hash_seed: u64,
}

impl Default for HubConfig {
    fn default() -> Self {
        Self {
            ring_bytes: limits::WATCH_RING_BYTES,
            outbox_bytes: limits::WATCH_OUTBOX_BYTES,
            outboxes_bytes: 256 << 20,
            catch_up_revisions: limits::WATCH_CATCH_UP_REVISIONS,
            fragment_bytes: limits::REQUEST_BYTES_MAX_DEFAULT + limits::REQUEST_OVERHEAD_BYTES,
            piece_bytes: limits::PIECE_BYTES,
            progress_interval: Duration::from_secs(600),
            hash_seed: 0,
        }
    }
}

/// A client's request for a watcher, with the fields of the wire message.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CreateRequest {
    /// First key; empty means the smallest key, one zero byte.
    pub key: Bytes,
    /// End of the range as for a range read; empty for one key.
    pub range_end: Bytes,
    /// First revision to send; 0 for the events after the creation of the watcher.
    pub start_revision: i64,
    /// Watch id chosen by the client; 0 to get one assigned.
    pub watch_id: i64,
    /// Send the record that each event superseded.
    pub prev_kv: bool,
    /// Send periodic progress notifications while there are no events.
    pub progress_notify: bool,
    /// Split large responses into fragments.
    pub fragment: bool,
    /// Wire numbers of the event types to leave out: 0 for puts, 1 for deletes. Others are ignored.
    pub filters: Vec<i32>,
}

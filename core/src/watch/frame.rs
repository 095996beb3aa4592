//! Frames for clients: one frame is one `WatchResponse`.
//!
//! Watchers of the same keys share their events. An [`EventSet`] is built once for each combination of revision, key
//! range and watch options. It also caches its encoded bytes.

use std::fmt;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::event::{Event, EventKind};
use crate::types::{KeyValue, LeaseId};

/// Fixed per-frame cost in bytes, counted against the stream's outbox limit on top of the frame's events.
const FRAME_OVERHEAD_BYTES: usize = 96;
/// Wire size of a response without its events, in bytes: the header with four numbers, the watch id and the flags.
const RESPONSE_OVERHEAD_BYTES: usize = 64;

/// One response, without the header fields that the hub does not have (cluster, member, term).
#[derive(Clone, Debug, Default)]
pub struct WatchFrame {
    /// Id of the watcher; -1 for rejected creates and for the progress of a whole stream.
    pub watch_id: i64,
    /// `header.revision`. A response with events completes all revisions up to this one. As in etcd, it is 0 when
    /// the watcher is cancelled because of compaction.
    pub revision: i64,
    /// Whether this is the response to a create request.
    pub created: bool,
    /// Whether the watcher was cancelled or its create was rejected.
    pub canceled: bool,
    /// The smallest revision that can still be read, if compaction cancelled the watcher; otherwise 0.
    pub compact_revision: i64,
    /// Reason why a create was rejected, or why the hub cancelled the watcher.
    pub cancel_reason: String,
    /// Whether another fragment of the same response follows.
    pub fragment: bool,
    /// The events; `None` in control and progress frames.
    pub events: Option<Arc<EventSet>>,
}

impl WatchFrame {
    /// Returns the size that counts against the outbox limit. After sending frames, report their total size to
    /// [`Hub::sent`](super::Hub::sent).
    pub fn size_bytes(&self) -> usize {
        FRAME_OVERHEAD_BYTES
            + self.cancel_reason.len()
            + self.events.as_ref().map_or(0, |events| events.wire_bytes())
    }

    /// Returns the approximate memory that the frame keeps alive. Other frames may share it.
    pub fn memory_bytes(&self) -> usize {
        self.size_bytes() + self.event_count() * size_of::<SelectedEvent>()
    }

    /// Returns the number of events.
    pub fn event_count(&self) -> usize {
        self.events.as_ref().map_or(0, |events| events.len())
    }

    /// Returns the events, each with the record that it superseded.
    pub fn events(&self) -> impl Iterator<Item = (&Event, Option<&KeyValue>)> {
        self.events.iter().flat_map(|events| events.iter())
    }
}

/// Events of one or more revisions, in order. Shared by all watchers that get the same events.
pub struct EventSet {
    picks: Vec<SelectedEvent>,
    wire_bytes: usize,
    encoded: OnceLock<Bytes>,
    fragments: OnceLock<Vec<Arc<EventSet>>>,
}

/// One event, with the record that it superseded if that was requested and still exists. It does not refer to its
/// batch: a small frame would keep a large revision in memory.
#[derive(Clone, Debug)]
pub(super) struct SelectedEvent {
    /// The event with its value, and without `prev`.
    pub(super) event: Event,
    pub(super) prev: Option<Box<KeyValue>>,
}

impl SelectedEvent {
    fn wire_bytes(&self) -> usize {
        event_wire_bytes(&self.event, self.prev.as_deref())
    }

    /// Returns the approximate size in memory.
    pub(super) fn size_bytes(&self) -> usize {
        size_of::<Self>() + self.wire_bytes()
    }
}

impl EventSet {
    pub(super) fn new(picks: Vec<SelectedEvent>) -> Self {
        let wire_bytes = picks.iter().map(SelectedEvent::wire_bytes).sum();
        Self { picks, wire_bytes, encoded: OnceLock::new(), fragments: OnceLock::new() }
    }

    /// Returns the number of events; at least one.
    pub fn len(&self) -> usize {
        self.picks.len()
    }

    /// Returns whether there are no events, which is never the case.
    pub fn is_empty(&self) -> bool {
        self.picks.is_empty()
    }

    /// Returns the events in order, each with the record that it superseded.
    pub fn iter(&self) -> impl Iterator<Item = (&Event, Option<&KeyValue>)> {
        self.picks.iter().map(|pick| (&pick.event, pick.prev.as_deref()))
    }

    /// Returns the size of the response's `events` field on the wire, in bytes.
    pub fn wire_bytes(&self) -> usize {
        self.wire_bytes
    }

    /// Returns the encoded `events` field. The first call encodes it; later calls share the bytes.
    pub fn encoded(&self, encode: impl FnOnce(&Self) -> Bytes) -> &Bytes {
        self.encoded.get_or_init(|| encode(self))
    }

    /// Splits the set into fragments, keeping each response below `limit_bytes`. As in etcd, a single event is never
    /// split, however large.
    pub(super) fn fragments(&self, limit_bytes: usize) -> &[Arc<Self>] {
        self.fragments.get_or_init(|| {
            let mut fragments = Vec::new();
            let mut picks: Vec<SelectedEvent> = Vec::new();
            let mut bytes = RESPONSE_OVERHEAD_BYTES;
            for pick in &self.picks {
                let more = pick.wire_bytes();
                if !picks.is_empty() && bytes + more >= limit_bytes {
                    fragments.push(Arc::new(Self::new(std::mem::take(&mut picks))));
                    bytes = RESPONSE_OVERHEAD_BYTES;
                }
                bytes += more;
                picks.push(pick.clone());
            }
            fragments.push(Arc::new(Self::new(picks)));
            fragments
        })
    }

    /// Returns whether this set must be split for a client that enabled fragmentation.
    pub(super) fn is_split(&self, limit_bytes: usize) -> bool {
        self.picks.len() > 1 && self.wire_bytes + RESPONSE_OVERHEAD_BYTES >= limit_bytes
    }
}

impl fmt::Debug for EventSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(self.iter().map(|(event, _)| (event.kind, &event.kv.key, event.kv.mod_revision)))
            .finish()
    }
}

fn varint_bytes(value: u64) -> usize {
    (64 - (value | 1).leading_zeros() as usize).div_ceil(7)
}

/// Returns the size of a length-delimited field with a tag of one byte.
fn block_bytes(length: usize) -> usize {
    1 + varint_bytes(length as u64) + length
}

fn number_bytes(value: i64) -> usize {
    if value == 0 { 0 } else { 1 + varint_bytes(value as u64) }
}

/// Returns the size of a `mvccpb.KeyValue`.
fn kv_wire_bytes(kv: &KeyValue) -> usize {
    let text = |bytes: &Bytes| if bytes.is_empty() { 0 } else { block_bytes(bytes.len()) };
    text(&kv.key)
        + text(&kv.value)
        + number_bytes(kv.create_revision)
        + number_bytes(kv.mod_revision)
        + number_bytes(kv.version)
        + number_bytes(LeaseId::to_wire(kv.lease))
}

/// Returns the size of one `mvccpb.Event` in a repeated field.
fn event_wire_bytes(event: &Event, prev: Option<&KeyValue>) -> usize {
    let kind = match event.kind {
        EventKind::Put => 0,
        EventKind::Delete => 2,
    };
    block_bytes(
        kind + block_bytes(kv_wire_bytes(&event.kv)) + prev.map_or(0, |kv| block_bytes(kv_wire_bytes(kv))),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(value_bytes: usize) -> Event {
        let kv = KeyValue {
            key: Bytes::from_static(b"k"),
            value: Bytes::from(vec![b'v'; value_bytes]),
            create_revision: 2,
            mod_revision: 300,
            version: 1,
            lease: None,
        };
        Event { kind: EventKind::Put, sub: 0, kv, omitted_bytes: 0, prev: None }
    }

    fn set(sizes: &[usize]) -> EventSet {
        EventSet::new(sizes.iter().map(|bytes| SelectedEvent { event: put(*bytes), prev: None }).collect())
    }

    #[test]
    fn the_wire_size_counts_tags_lengths_and_numbers() {
        // The KeyValue takes 22 bytes: key 3, create 2, mod 3, version 2, value 2 + 10. Wrapping it in an Event adds 2,
        // and wrapping that in the response adds 2 more.
        assert_eq!(event_wire_bytes(&put(10), None), 26);
        // Absent fields cost nothing: a delete has key and mod_revision only.
        let kv = KeyValue { key: Bytes::from_static(b"k"), mod_revision: 300, ..KeyValue::default() };
        let delete = Event { kind: EventKind::Delete, sub: 0, kv, omitted_bytes: 0, prev: None };
        assert_eq!(event_wire_bytes(&delete, None), 2 + 2 + 2 + 6);
        // A negative lease takes ten bytes.
        let mut leased = put(10);
        leased.kv.lease = LeaseId::from_wire(-1);
        assert_eq!(event_wire_bytes(&leased, None), 26 + 11);
    }

    #[test]
    fn fragments_stay_below_the_limit_except_for_one_huge_event() {
        let set = set(&[100, 100, 100, 5000, 100]);
        assert!(set.is_split(500));
        let lengths: Vec<_> = set.fragments(500).iter().map(|set| set.len()).collect();
        assert_eq!(lengths, [3, 1, 1]);
        for fragment in set.fragments(500) {
            assert!(fragment.len() == 1 || fragment.wire_bytes() + RESPONSE_OVERHEAD_BYTES < 500);
        }
    }

    #[test]
    fn one_event_is_never_split() {
        assert!(!set(&[5000]).is_split(500));
    }
}

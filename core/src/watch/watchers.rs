//! The watchers of all streams, in one table.

use super::groups::GroupIndex;
use super::streams::StreamIndex;
use crate::event::{Event, EventKind};

/// Index of a watcher; reused after the watcher is removed.
pub(super) type WatcherIndex = u32;

/// Reference to a watcher that may have been removed since.
#[derive(Clone, Copy)]
pub(super) struct WatcherRef {
    pub(super) at: WatcherIndex,
    generation: u32,
}

/// Delivery state of a watcher.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum State {
    /// All events up to the hub's revision are queued. The number is the watcher's position in its group.
    Live(u32),
    /// The watcher still has to read the revisions from `next` on. It waits in its stream's queue.
    Cursor,
    /// The store has not reached the start revision. The watcher waits in the hub's set of future watchers.
    Future,
    /// Cancelled by compaction. The watcher gets no more events. As in etcd, its id stays taken until the client
    /// cancels it, and its stream does not count as in sync.
    Compacted,
}

/// One watcher. Kept small, because there may be a million.
pub(super) struct Watcher {
    pub(super) id: i64,
    /// The first revision that may be delivered. It is not updated while the watcher is live: the effective value is
    /// then the larger of this field and the hub's next revision.
    pub(super) next: i64,
    pub(super) stream: StreamIndex,
    pub(super) group: GroupIndex,
    pub(super) state: State,
    pub(super) variant: Variant,
    pub(super) fragment: bool,
    pub(super) progress_notify: bool,
    /// Whether the watcher got events since the last progress interval.
    pub(super) active: bool,
    /// Whether the watcher has yet to get its first turn as a cursor.
    pub(super) is_new: bool,
}

/// The options that change which events a watcher gets and what is in them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Variant {
    pub(super) no_put: bool,
    pub(super) no_delete: bool,
    pub(super) prev_kv: bool,
}

impl Variant {
    /// Returns whether an event passes the filters.
    pub(super) fn wants(self, event: &Event) -> bool {
        match event.kind {
            EventKind::Put => !self.no_put,
            EventKind::Delete => !self.no_delete,
        }
    }

    /// Returns the number of the combination of filters, below 4.
    pub(super) fn filters(self) -> u8 {
        u8::from(self.no_put) | u8::from(self.no_delete) << 1
    }

    /// Returns the values of [`Variant::filters`] that let events of this kind pass.
    pub(super) fn filters_passing(kind: EventKind) -> [u8; 2] {
        match kind {
            EventKind::Put => [0, 2],
            EventKind::Delete => [0, 1],
        }
    }

    /// Returns the number of the variant, below 8.
    pub(super) fn number(self) -> usize {
        usize::from(self.filters()) | usize::from(self.prev_kv) << 2
    }
}

/// Table of the watchers of all streams.
#[derive(Default)]
pub(super) struct Watchers {
    slots: Vec<Slot>,
    free: Vec<WatcherIndex>,
}

struct Slot {
    generation: u32,
    watcher: Option<Watcher>,
}

impl Watchers {
    pub(super) fn insert(&mut self, watcher: Watcher) -> WatcherIndex {
        match self.free.pop() {
            Some(at) => {
                self.slots[at as usize].watcher = Some(watcher);
                at
            }
            None => {
                self.slots.push(Slot { generation: 0, watcher: Some(watcher) });
                (self.slots.len() - 1) as WatcherIndex
            }
        }
    }

    pub(super) fn remove(&mut self, at: WatcherIndex) -> Watcher {
        let slot = &mut self.slots[at as usize];
        slot.generation = slot.generation.wrapping_add(1);
        self.free.push(at);
        slot.watcher.take().expect("a stream and its watchers know each other")
    }

    pub(super) fn get(&self, at: WatcherIndex) -> &Watcher {
        self.slots[at as usize].watcher.as_ref().expect("a stream and its watchers know each other")
    }

    pub(super) fn get_mut(&mut self, at: WatcherIndex) -> &mut Watcher {
        self.slots[at as usize].watcher.as_mut().expect("a stream and its watchers know each other")
    }

    pub(super) fn reference(&self, at: WatcherIndex) -> WatcherRef {
        WatcherRef { at, generation: self.slots[at as usize].generation }
    }

    /// Returns the index of the referenced watcher, or `None` if it has been removed.
    pub(super) fn resolve(&self, reference: WatcherRef) -> Option<WatcherIndex> {
        let slot = &self.slots[reference.at as usize];
        (slot.generation == reference.generation && slot.watcher.is_some()).then_some(reference.at)
    }

    pub(super) fn count(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Returns the indexes of all watchers.
    pub(super) fn indexes(&self) -> Vec<WatcherIndex> {
        (0..self.slots.len() as WatcherIndex)
            .filter(|at| self.slots[*at as usize].watcher.is_some())
            .collect()
    }
}

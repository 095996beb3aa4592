//! Catch-up for lagging watchers, called *cursors*. A cursor reads the history piece by piece until it reaches the
//! current revision and becomes live.
//!
//! A piece of history (a *chunk*) is read once and serves every cursor whose next revision is in it. Watchers of the
//! same key range and filters form a *group*. After many cursors have scanned a chunk, its events are matched against
//! all groups in one pass, instead of once per cursor. That pass may cost only as much as the scans before it.
//!
//! A new cursor first tries to look up the events of its own keys. After the loss of a member, thousands of watchers
//! resume at different revisions with hardly any events, and their scans would not keep up with the writes.
//!
//! Streams whose outbox has free space are served round-robin; each *turn* is limited to a number of bytes. Within a
//! stream, the cursors are served round-robin, too.
//!
//! A revision that is larger than a piece takes several turns if the client accepts fragments. Otherwise it waits for
//! room among the [large responses](super::large).

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::error::{Error, Failure, Fatal};
use crate::event::{Event, EventBatch};
use crate::mutant::mutant;
use crate::types::Revision;

use super::frame::{EventSet, WatchFrame};
use super::groups::Group;
use super::hub::Hub;
use super::select::{SelectError, Selection};
use super::streams::{Partial, StreamIndex};
use super::watchers::{State, WatcherIndex};

/// Bytes that one stream may get before the next stream is served.
const STREAM_SHARE_BYTES: usize = 64 * 1024;
/// Fixed cost in bytes that is charged each time a cursor is served, in addition to the events that it reads.
const CURSOR_COST_BYTES: usize = 256;
/// Maximum number of ordinary chunks kept. Enough for a few clusters of cursors at different revisions.
const CHUNKS_MAX: usize = 4;
/// Cost in bytes of each event that a cursor scans, even if it selects none.
const SCAN_COST_BYTES: usize = 16;
/// A new cursor that lags by this many revisions tries to look up the events of its keys.
const LOOKUP_LAG_MIN: i64 = if cfg!(test) { 2 } else { 64 };
/// Cost in bytes of that attempt.
const LOOKUP_COST_BYTES: usize = 8 * 1024;
/// After this many scans, a chunk is matched against all groups in one pass.
const TABLE_SCANS_MIN: usize = if cfg!(test) { 1 } else { 16 };
/// Maximum number of matches in a chunk's [`Table`]. If many overlapping groups produce more, the table is discarded.
const TABLE_MATCHES_MAX: usize = 200_000;
/// Maximum number of event sets that a chunk keeps for other cursors.
const SHARED_SETS_MAX: usize = 1_024;
/// Size of all chunks except the newest, in pieces. Reading a large revision again for each fragment would be slow.
const CHUNKS_PIECES_MAX: usize = 16;
/// Size of the event sets of all chunks, in pieces.
const SETS_PIECES_MAX: usize = 8;
/// A response without fragments may have this many pieces, or twice the total limit of the outboxes if that is more.
const RESPONSE_PIECES_MIN: usize = 16;
/// Cancel reason for a larger response.
pub(super) const TOO_LARGE: &str =
    "folkmoot: the events of one revision are too large for one response, watch with the option fragment";

/// Position of an event in a chunk: index of the batch, index of the event in it.
type Position = (u32, u32);

/// A contiguous piece of history in memory.
struct Chunk {
    from: i64,
    /// The first revision after the chunk.
    to: i64,
    batches: Vec<Arc<EventBatch>>,
    table: Option<Table>,
    /// Number of events that cursors have scanned.
    scanned: Cell<usize>,
    /// Value of `scanned` at which the next attempt to build the table is due.
    table_due: usize,
    /// Size of the batches.
    bytes: usize,
    /// Cached event sets, keyed by group serial number, watch options (variant), first position and size limit.
    sets: BTreeMap<(u64, usize, Revision, usize), Selection>,
}

/// The events of a chunk that belong to each group.
struct Table {
    /// The table covers only groups with a serial number below this. Later groups were created after it was built.
    serials_end: u64,
    by_group: BTreeMap<u64, Vec<Position>>,
}

impl Table {
    /// Matches the events with all groups. Returns `None` if there are more than `matches_max` matches.
    fn new(batches: &[Arc<EventBatch>], hub: &Hub, matches_max: usize) -> Option<Self> {
        let groups = &hub.groups;
        let mut by_group: BTreeMap<u64, Vec<Position>> = BTreeMap::new();
        let mut found = Vec::new();
        let mut count = 0;
        for (batch_at, batch) in batches.iter().enumerate() {
            for (event_at, event) in batch.events.iter().enumerate() {
                groups.watching(&event.kv.key, event.kind, matches_max, &mut found);
                groups.dormant(&event.kv.key, event.kind, matches_max, &mut found);
                #[cfg(test)]
                hub.steps.update(|steps| steps + found.len());
                count += found.len();
                if count > matches_max {
                    return None;
                }
                for group in found.drain(..) {
                    let serial = groups.get(group).serial;
                    by_group.entry(serial).or_default().push((batch_at as u32, event_at as u32));
                }
            }
        }
        Some(Self { serials_end: groups.next_serial(), by_group })
    }
}

impl Chunk {
    fn new(from: i64, to: i64, batches: Vec<Arc<EventBatch>>) -> Self {
        let event_count: usize = batches.iter().map(|batch| batch.events.len()).sum();
        Self {
            from,
            to,
            table: None,
            scanned: Cell::new(0),
            table_due: TABLE_SCANS_MIN * event_count,
            bytes: batches.iter().map(|batch| batch.size_bytes()).sum(),
            batches,
            sets: BTreeMap::new(),
        }
    }

    /// Returns a group's events, starting at `from`.
    fn events<'a>(&'a self, group: &'a Group, from: Revision) -> Box<dyn Iterator<Item = &'a Event> + 'a> {
        let is_before = move |event: &Event| (event.kv.mod_revision, event.sub) < (from.main, from.sub);
        match &self.table {
            Some(table) if group.serial < table.serials_end => {
                let event = |at: &Position| &self.batches[at.0 as usize].events[at.1 as usize];
                let all = table.by_group.get(&group.serial).map_or(&[][..], Vec::as_slice);
                Box::new(all[all.partition_point(|at| is_before(event(at)))..].iter().map(event))
            }
            _ => {
                let first = self.batches.partition_point(|batch| batch.revision < from.main);
                let batches = self.batches[first..].iter();
                let all =
                    batches.flat_map(move |batch| &batch.events[batch.events.partition_point(is_before)..]);
                let all = all.inspect(|_| self.scanned.update(|count| count + 1));
                Box::new(all.filter(|event| group.range.contains(&event.kv.key)))
            }
        }
    }
}

/// The most recently used chunks.
#[derive(Default)]
pub(super) struct Chunks {
    /// The chunks, newest last.
    recent: Vec<Chunk>,
    /// Upper bound for the size of their event sets.
    sets_bytes: usize,
}

impl Chunks {
    /// Drops all chunks, because a compaction changes which old records may be sent.
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Removes and returns a chunk that has this revision.
    fn take(&mut self, revision: i64) -> Option<Chunk> {
        let position = self.recent.iter().position(|chunk| (chunk.from..chunk.to).contains(&revision))?;
        Some(self.recent.remove(position))
    }

    /// Drops the oldest chunks until the others are within the limit.
    fn trim(&mut self, piece_bytes: usize) {
        while self.recent.iter().map(|chunk| chunk.bytes).sum::<usize>() > CHUNKS_PIECES_MAX * piece_bytes {
            self.recent.remove(0);
        }
    }

    /// Adds a chunk, and drops the chunks and event sets that exceed the limits.
    fn keep(&mut self, chunk: Chunk, piece_bytes: usize) {
        let is_ordinary = |chunk: &Chunk| chunk.bytes < piece_bytes;
        if self.recent.iter().filter(|chunk| is_ordinary(chunk)).count() >= CHUNKS_MAX
            && let Some(oldest) = self.recent.iter().position(is_ordinary)
        {
            self.recent.remove(oldest);
        }
        self.trim(piece_bytes);
        self.recent.push(chunk);
        if self.sets_bytes > SETS_PIECES_MAX * piece_bytes {
            self.recent.iter_mut().for_each(|chunk| chunk.sets.clear());
            self.sets_bytes = 0;
        }
    }
}

/// Result of a read of the history.
enum Read {
    Chunk(Vec<Arc<EventBatch>>, i64),
    /// The history cannot be read at the moment.
    Later,
}

impl Hub {
    /// Lets cursors catch up, for about `budget_bytes` of events. Returns whether more can be done now. Call it again
    /// after [`Hub::sent`], [`Hub::create`], [`Hub::compacted`], [`Hub::reset`] and [`Hub::tick`].
    ///
    /// # Errors
    /// The engine failed, or the history has a gap.
    pub fn work(&mut self, budget_bytes: usize) -> Result<bool, Fatal> {
        let mut left = budget_bytes.max(1);
        while left > 0 {
            // Waiting cursors come first, so that no other cursor takes the room.
            if self.admits_oversized() {
                left = left.saturating_sub(self.advance_oversized()?);
                continue;
            }
            let Some(stream) = self.streams.next_running() else { break };
            let spent = self.catch_up_stream(stream, left.min(STREAM_SHARE_BYTES))?;
            self.streams.schedule(stream);
            left = left.saturating_sub(spent);
        }
        if self.cursor_count == 0 {
            self.chunks.trim(self.config.piece_bytes);
        }
        Ok(self.streams.has_running() || self.admits_oversized())
    }

    fn admits_oversized(&self) -> bool {
        !self.oversized.is_empty() && self.has_room_for_large()
    }

    /// Serves the cursor that has waited longest for room. Returns the cost in bytes.
    fn advance_oversized(&mut self) -> Result<usize, Fatal> {
        let Some(at) = self.oversized.pop_front().and_then(|cursor| self.watchers.resolve(cursor)) else {
            return Ok(0);
        };
        let stream = self.watchers.get(at).stream;
        // A full outbox is no obstacle: a busy stream would lose its turn again and again.
        if self.streams.has_large(stream) || self.streams.get(stream).partial.is_some() {
            self.queue_cursor(at);
            return Ok(0);
        }
        let spent = self.advance(at)?;
        self.streams.schedule(stream);
        Ok(CURSOR_COST_BYTES + spent)
    }

    /// Serves the cursors of one stream, for about `share_bytes`. Returns the cost in bytes.
    fn catch_up_stream(&mut self, stream: StreamIndex, share_bytes: usize) -> Result<usize, Fatal> {
        let mut spent = 0;
        while spent < share_bytes && self.streams.has_capacity(stream) {
            let Some(reference) = self.streams.get_mut(stream).lagging.pop_front() else { break };
            let Some(at) = self.watchers.resolve(reference) else { continue };
            match &mut self.streams.get_mut(stream).partial {
                Some(partial) if partial.watcher != at => partial.cursors.push(reference),
                _ => spent += CURSOR_COST_BYTES + self.advance(at)?,
            }
        }
        Ok(spent)
    }

    /// Advances one cursor through the history. Returns the cost in bytes.
    fn advance(&mut self, at: WatcherIndex) -> Result<usize, Fatal> {
        let watcher = self.watchers.get(at);
        let next = watcher.next;
        let stream = watcher.stream;
        if next < self.compact_revision {
            let skips = mutant!("a_slow_watch_skips_what_was_compacted");
            #[cfg(test)]
            let skips = skips || self.faults.cursor_skips_compacted;
            if skips {
                self.watchers.get_mut(at).next = self.compact_revision;
                self.queue_cursor(at);
                return Ok(0);
            }
            self.cancel_compacted(at, self.compact_revision, "");
            return Ok(0);
        }
        if next > self.revision {
            self.make_live(at);
            return Ok(0);
        }

        let mut spent = 0;
        let mut own_chunk = None;
        let watcher = self.watchers.get_mut(at);
        if std::mem::take(&mut watcher.is_new) && self.revision - next >= LOOKUP_LAG_MIN {
            spent += LOOKUP_COST_BYTES;
            own_chunk = self.look_up(at);
        }
        // Such a chunk lacks the events of other cursors.
        let is_shared = own_chunk.is_none();

        let mut chunk = match own_chunk.or_else(|| self.chunks.take(next)) {
            Some(chunk) => chunk,
            None => match self.read(next)? {
                Read::Chunk(batches, to) => {
                    let chunk = Chunk::new(next, to, batches);
                    spent += chunk.bytes;
                    chunk
                }
                Read::Later => {
                    self.parked.push(self.watchers.reference(at));
                    return Ok(0);
                }
            },
        };
        let scanned = chunk.scanned.get();
        if chunk.table.is_none() && scanned >= chunk.table_due {
            chunk.table = Table::new(&chunk.batches, self, scanned.min(TABLE_MATCHES_MAX));
            chunk.table_due = 2 * scanned;
        }
        let sub = self.streams.get(stream).partial.as_ref().map_or(0, |partial| partial.sub);
        let selected = self.next_response(at, &mut chunk, Revision { main: next, sub });
        spent += SCAN_COST_BYTES * (chunk.scanned.get() - scanned);
        #[cfg(test)]
        self.steps.update(|steps| steps + 1 + chunk.scanned.get() - scanned);
        let Selection { set, rest, bytes } = match selected {
            Ok(selection) => selection,
            Err(SelectError::Fatal(fatal)) => return Err(fatal),
            Err(SelectError::Busy) => {
                self.parked.push(self.watchers.reference(at));
                return Ok(0);
            }
        };
        let to = rest.unwrap_or(Revision::start_of(chunk.to));
        if is_shared {
            self.chunks.keep(chunk, self.config.piece_bytes);
        }
        spent += set.as_ref().map_or(0, |set| set.wire_bytes());
        match set {
            Some(set) if to.sub > 0 => {
                self.stop_within_revision(at, &set, to);
                return Ok(spent);
            }
            Some(set) => {
                // Clients such as APISIX resume after the header's revision, so it must cover no event that is still to
                // come. etcd sends its current revision instead.
                self.push_events(at, &set, to.main - 1, false);
                if bytes > self.config.piece_bytes
                    && !self.watchers.get(at).fragment
                    && self.has_room_for_large()
                {
                    self.streams.mark_large(stream, bytes);
                }
            }
            // A compaction at this revision has removed the events of the last fragment.
            None if sub > 0 => {
                self.cancel_compacted(at, next + 1, "");
                return Ok(spent);
            }
            None => {}
        }
        self.streams.end_partial(stream);
        let to = to.main;
        let repeats = mutant!("a_watch_that_catches_up_repeats_events");
        #[cfg(test)]
        let repeats = repeats || self.faults.cursor_repeats;
        let to = if repeats { (to - 1).max(next + 1) } else { to };
        self.watchers.get_mut(at).next = to;
        if to > self.revision {
            self.make_live(at);
        } else {
            assert!(matches!(self.watchers.get(at).state, State::Cursor));
            self.streams.get_mut(stream).lagging.push_back(self.watchers.reference(at));
        }
        Ok(spent)
    }

    /// Returns a chunk with all the events that a cursor lacks and no others, if they are few.
    fn look_up(&self, at: WatcherIndex) -> Option<Chunk> {
        let watcher = self.watchers.get(at);
        let to = self.revision + 1;
        let batches = self.history.sparse_batches(&self.groups.get(watcher.group).range, watcher.next, to)?;

        let chunk = Chunk::new(watcher.next, to, batches);
        let fits =
            chunk.batches.len() as i64 <= self.config.catch_up_revisions && chunk.bytes <= self.chunk_bytes();
        fits.then_some(chunk)
    }

    /// Returns the size of the next chunk. Chunks are smaller once the total outbox limit is reached, because every
    /// stream with an empty outbox may still queue one.
    fn chunk_bytes(&self) -> usize {
        self.config.outbox_bytes.div_ceil(if self.streams.are_full() { 16 } else { 1 })
    }

    /// Selects a cursor's next piece. For a watcher without fragments, it tries to complete a larger revision.
    fn next_response(
        &mut self,
        at: WatcherIndex,
        chunk: &mut Chunk,
        from: Revision,
    ) -> Result<Selection, SelectError> {
        let piece = self.select_shared(at, chunk, from, from.sub > 0, self.piece_bytes())?;
        match piece.rest {
            Some(rest) if rest.sub > 0 && !self.watchers.get(at).fragment => {
                let bytes_max = match self.has_room_for_large() {
                    false => self.config.piece_bytes,
                    true => (RESPONSE_PIECES_MIN * self.config.piece_bytes)
                        .max(self.config.outboxes_bytes.saturating_mul(2)),
                };
                self.select_shared(at, chunk, Revision::start_of(rest.main), true, bytes_max)
            }
            _ => Ok(piece),
        }
    }

    /// Selects events of a chunk, or reuses those of another cursor.
    fn select_shared(
        &mut self,
        at: WatcherIndex,
        chunk: &mut Chunk,
        from: Revision,
        one_revision: bool,
        bytes_max: usize,
    ) -> Result<Selection, SelectError> {
        let watcher = self.watchers.get(at);
        let group = self.groups.get(watcher.group);
        let key = (group.serial, watcher.variant.number(), from, bytes_max);
        if let Some(selection) = chunk.sets.get(&key) {
            return Ok(selection.clone());
        }
        let to = if one_revision { from.main + 1 } else { chunk.to };
        let events = chunk.events(group, from).take_while(|event| event.kv.mod_revision < to);
        let mut selection = self.select(events, watcher.variant, bytes_max)?;
        selection.rest.get_or_insert(Revision::start_of(to));
        if chunk.sets.len() >= SHARED_SETS_MAX {
            chunk.sets.clear();
        }
        self.chunks.sets_bytes += selection.bytes;
        chunk.sets.insert(key, selection.clone());
        Ok(selection)
    }

    /// Handles a cursor whose selected events end at `to`, within a revision.
    fn stop_within_revision(&mut self, at: WatcherIndex, set: &Arc<EventSet>, to: Revision) {
        let reference = self.watchers.reference(at);
        let watcher = self.watchers.get_mut(at);
        watcher.next = to.main;
        if watcher.fragment {
            let stream = self.streams.get_mut(watcher.stream);
            let start = || Box::new(Partial { watcher: at, sub: 0, frames: Vec::new(), cursors: Vec::new() });
            stream.partial.get_or_insert_with(start).sub = to.sub;
            stream.lagging.push_front(reference);
            self.push_events(at, set, to.main, true);
        } else if !self.has_room_for_large() {
            self.oversized.push_back(reference);
        } else {
            // Clients reload their keys after a compaction. After any other error, they would request the revision again.
            self.cancel_compacted(at, to.main + 1, TOO_LARGE);
        }
    }

    /// Reads revisions from `next` on, from the in-memory ring of recent events if it has them.
    fn read(&mut self, next: i64) -> Result<Read, Fatal> {
        // Two huge revisions must not be in memory at once.
        self.chunks.trim(self.config.piece_bytes);
        let revisions_max = self.config.catch_up_revisions.max(1);
        let bytes_max = self.chunk_bytes();
        if next >= self.ring.first() {
            let batches = self.ring.read(next, revisions_max as usize, bytes_max);
            let to = next + batches.len() as i64;
            return Ok(Read::Chunk(batches, to));
        }
        let to = next.saturating_add(revisions_max).min(self.ring.first());
        match self.history.batches(next, to, (to - next) as usize, bytes_max) {
            Ok(batches) => {
                let to = end_of_read(next, to, &batches)?;
                Ok(Read::Chunk(batches, to))
            }
            // The hub has not been notified of the compaction yet, or a snapshot is being installed.
            Err(Failure::Request(Error::Compacted | Error::Timeout)) => Ok(Read::Later),
            Err(Failure::Request(other)) => {
                Err(Fatal::Damaged(format!("history cannot be read; from={next} to={to}: {other}")))
            }
            Err(Failure::Fatal(fatal)) => Err(fatal),
        }
    }

    fn cancel_compacted(&mut self, at: WatcherIndex, compact_revision: i64, reason: &str) {
        let watcher = self.watchers.get_mut(at);
        watcher.state = State::Compacted;
        let watch_id = watcher.id;
        let stream = watcher.stream;
        let group = watcher.group;
        self.groups.leave(group);
        self.cursor_count -= 1;
        let frame = WatchFrame {
            watch_id,
            canceled: true,
            compact_revision,
            cancel_reason: reason.to_owned(),
            ..WatchFrame::default()
        };
        self.streams.push_now(stream, frame);
        self.streams.end_partial(stream);
    }
}

/// Checks that a read of `from..to` has no gap, and returns the revision after it.
///
/// Only the first revision is allowed to be missing, because two revisions can have no stored events: the compacted
/// revision, and revision 1 (the empty store). Any other gap would make watchers miss events.
fn end_of_read(from: i64, to: i64, batches: &[Arc<EventBatch>]) -> Result<i64, Fatal> {
    let mut expected = match batches.first() {
        Some(first) if first.revision == from + 1 => from + 1,
        None if to == from + 1 => from + 1,
        _ => from,
    };
    for batch in batches {
        if batch.revision != expected {
            break;
        }
        expected += 1;
    }
    let is_whole = batches.last().map_or(expected == to, |last| last.revision + 1 == expected);
    if is_whole && expected <= to {
        Ok(expected)
    } else {
        let revisions: Vec<_> = batches.iter().take(5).map(|batch| batch.revision).collect();
        Err(Fatal::Damaged(format!(
            "history has a gap; from={from} to={to} missing={expected} first={revisions:?}"
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(from: i64, to: i64, revisions: &[i64]) -> Result<i64, Fatal> {
        let batches: Vec<_> = revisions
            .iter()
            .map(|revision| {
                Arc::new(EventBatch { revision: *revision, events: Vec::new(), revision_meta: None })
            })
            .collect();
        end_of_read(from, to, &batches)
    }

    #[test]
    fn a_hole_in_history_stops_the_member_instead_of_being_skipped() {
        assert_eq!(read(5, 8, &[5, 6, 7]), Ok(8));
        assert_eq!(read(5, 9, &[5, 6]), Ok(7), "a read may end early");
        assert_eq!(read(5, 8, &[6, 7]), Ok(8), "the compacted revision may be empty");
        assert_eq!(read(5, 6, &[]), Ok(6));
        assert!(read(5, 8, &[]).is_err());
        assert!(read(5, 8, &[5, 7]).is_err());
        assert!(read(5, 9, &[7, 8]).is_err());
        assert!(read(5, 8, &[4, 5]).is_err());
        assert!(read(5, 7, &[5, 6, 7]).is_err());
    }
}

//! Long ranges, read piece by piece.
//!
//! A listing holds on to the index records of its keys, and loads values only as each piece is read. The records are
//! shared with the live index, so the listing uses extra memory only for keys that are overwritten while it is open.
//! The drawback is that if a key is overwritten and compacted in that time, its value may be gone when the listing
//! needs it.

use std::ops::ControlFlow;
use std::vec;

use bytes::{BufMut, Bytes, BytesMut};

use super::index::Live;
use super::page_counts::Page;
use super::range::{self, View};
use super::reader::{Reader, Snapshot};
use super::request::{RangeRequest, RangeResponse, sort_target};
use super::store::Miss;
use crate::env::Engine;
use crate::error::{Error, Failure};
use crate::types::{KeyRange, KeyValue};

/// A range response whose values have not been read yet.
pub struct Listing {
    epoch: u64,
    keys_only: bool,
    source: Source,
    /// Revision of the store when the listing was made.
    pub revision: i64,
    /// Number of keys in the range, regardless of the limit.
    pub count: i64,
    /// Whether the limit truncated the result.
    pub more: bool,
}

/// The records that are still to be read.
enum Source {
    /// A snapshot, the rest of the range, and the number of keys to read from it.
    Interval(Snapshot, KeyRange, usize),
    /// Selected records, for reads at a past revision and for ranges that are filtered or not in key order.
    Records(vec::IntoIter<Live>),
}

impl Source {
    /// Returns the key of the last record, and the number of records.
    fn last_key_and_length(&self) -> Option<(&[u8], usize)> {
        match self {
            Self::Interval(snapshot, keys, left) => {
                Some((snapshot.tree().range(keys).take(*left).last()?.key(), *left))
            }
            Self::Records(records) => Some((records.as_slice().last()?.key(), records.len())),
        }
    }
}

impl Reader {
    /// Starts the listing of a range. Returns `None` if the caller must use [`Reader::range`] instead. That happens if
    /// the request is count-only, or keys-only and sorted by value, or if a compaction or a snapshot install removed
    /// rows during the call.
    ///
    /// # Errors
    /// `FutureRev`, `Compacted`.
    pub fn list(&self, request: &RangeRequest) -> Result<Option<Listing>, Failure> {
        if request.count_only || (request.keys_only && request.sort_target == sort_target::VALUE) {
            return Ok(None);
        }
        let state = self.state()?;
        let view = state.view(self.engine.as_ref());
        let at = view.resolve(request.revision)?;
        let revision = state.revision;
        let epoch = state.epoch;
        let snapshot = if at < revision { Snapshot::of_past(&view) } else { Snapshot::of(&view, at) };
        drop(state);

        let page =
            Page { epoch, revision: at, key: request.key.clone(), range_end: request.range_end.clone() };

        let (source, count, more) = if at == revision && request.is_in_key_order() {
            let keys = KeyRange::from_wire(request.key.clone(), request.range_end.clone());
            let count = snapshot.tree().count(&keys);
            let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
            (Source::Interval(snapshot, keys, count.min(limit)), count, count > limit)
        } else {
            let engine = self.engine.as_ref();
            let view = snapshot.view(engine);
            let known_count = if at < revision { self.count_of(&page, &view)? } else { None };
            let selected = view.select_counted(request, known_count);
            let selected = selected.and_then(|selected| range::arrange_by_value(engine, request, selected));
            if self.state()?.epoch != epoch {
                return Ok(None);
            }
            let selected = match selected {
                Ok(selected) => selected,
                // The caller falls back to `Reader::range`, which tries again on the newer state.
                Err(Miss::Gone) => return Ok(None),
                Err(Miss::Failure(failure)) => return Err(failure),
            };
            // Compaction may have deleted rows during the scan.
            if at < revision && at < self.state()?.compact_revision {
                return Err(Error::Compacted.into());
            }
            let (records, count, more) = selected.into_parts();
            (Source::Records(records.into_iter()), count, more)
        };

        if more
            && request.is_in_key_order()
            && let Some((last_key, listed)) = source.last_key_and_length()
        {
            self.shared.page_counts.lock().expect_after(&page, last_key, count.saturating_sub(listed));
        }

        let count = i64::try_from(count).unwrap_or(i64::MAX);
        let keys_only = request.keys_only;
        Ok(Some(Listing { epoch, keys_only, source, revision, count, more }))
    }

    /// Returns the number of keys in the range of a page, if it follows from an earlier page.
    fn count_of(&self, page: &Page, view: &View<'_>) -> Result<Option<usize>, Failure> {
        if KeyRange::from_wire(page.key.clone(), page.range_end.clone()).is_empty() {
            return Ok(None);
        }
        let Some((start, count)) = self.shared.page_counts.lock().nearest(page) else { return Ok(None) };

        let skipped = view.past(&KeyRange::Span(start, page.key.clone()), page.revision, 0, None)?;
        Ok(count.checked_sub(skipped.count))
    }
}

impl Listing {
    /// Returns whether all records were read.
    pub fn is_finished(&self) -> bool {
        match &self.source {
            Source::Interval(_, _, left) => *left == 0,
            Source::Records(records) => records.as_slice().is_empty(),
        }
    }

    /// Calls `visit` for each remaining record. The record's key and value are left empty, and the second argument
    /// gives their real sizes in bytes.
    pub fn each_record(&self, visit: &mut dyn FnMut(KeyValue, [usize; 2])) {
        let mut visit = |live: &Live| {
            let value_bytes = if self.keys_only { 0 } else { live.value_bytes as usize };
            let record = KeyValue {
                key: Bytes::new(),
                value: Bytes::new(),
                create_revision: live.create_revision,
                mod_revision: live.mod_main,
                version: live.version,
                lease: live.lease(),
            };
            visit(record, [live.key().len(), value_bytes]);
        };
        match &self.source {
            Source::Interval(snapshot, keys, left) => snapshot.tree().range(keys).take(*left).for_each(visit),
            Source::Records(records) => records.as_slice().iter().for_each(&mut visit),
        }
    }

    /// Returns the next piece of the listing, stopping once its keys and values reach `bytes_max` bytes. A piece has at
    /// least one record unless the listing is finished.
    ///
    /// # Errors
    /// `Compacted` if compaction has deleted a value, or a snapshot install has replaced the rows.
    pub fn next(&mut self, reader: &Reader, bytes_max: usize) -> Result<Vec<KeyValue>, Failure> {
        let piece = self.read_piece(reader, bytes_max);
        // If a snapshot install replaced the rows meanwhile, discard the result, whether it is a success or an error.
        if reader.state()?.epoch != self.epoch {
            return Err(Error::Compacted.into());
        }
        piece
    }

    fn read_piece(&mut self, reader: &Reader, bytes_max: usize) -> Result<Vec<KeyValue>, Failure> {
        let mut piece = Piece {
            engine: reader.engine.as_ref(),
            keys_only: self.keys_only,
            kvs: Vec::new(),
            bytes_left: bytes_max,
        };
        match &mut self.source {
            Source::Interval(snapshot, keys, left) => {
                for live in snapshot.tree().range(keys).take(*left) {
                    if piece.add(live)?.is_break() {
                        break;
                    }
                }
                *left -= piece.kvs.len();
                if let Some(last) = piece.kvs.last() {
                    *keys = after(keys, &last.key);
                }
            }
            Source::Records(records) => {
                for live in records.by_ref() {
                    if piece.add(&live)?.is_break() {
                        break;
                    }
                }
            }
        }
        Ok(piece.kvs)
    }

    /// Returns all remaining records at once.
    ///
    /// # Errors
    /// `Compacted` if compaction has deleted a value, or a snapshot install has replaced the rows.
    pub fn rest(mut self, reader: &Reader) -> Result<RangeResponse, Failure> {
        let kvs = self.next(reader, usize::MAX)?;
        Ok(RangeResponse { revision: self.revision, kvs, more: self.more, count: self.count })
    }
}

struct Piece<'a> {
    engine: &'a dyn Engine,
    keys_only: bool,
    kvs: Vec<KeyValue>,
    bytes_left: usize,
}

impl Piece<'_> {
    /// Adds a record. Returns `Break` once the piece is full.
    fn add(&mut self, live: &Live) -> Result<ControlFlow<()>, Failure> {
        let value = match self.keys_only {
            true => Bytes::new(),
            false => range::value(self.engine, live).map_err(|miss| match miss {
                Miss::Gone => Error::Compacted.into(),
                Miss::Failure(failure) => failure,
            })?,
        };
        self.bytes_left = self.bytes_left.saturating_sub(live.key().len() + value.len());
        self.kvs.push(range::key_value(live.clone(), value));
        Ok(if self.bytes_left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    }
}

/// Returns the part of the range that comes after `key`.
fn after(keys: &KeyRange, key: &[u8]) -> KeyRange {
    let mut next = BytesMut::with_capacity(key.len() + 1);
    next.put_slice(key);
    next.put_u8(0);
    match keys {
        KeyRange::One(_) => KeyRange::One(next.freeze()),
        KeyRange::Span(_, end) => KeyRange::Span(next.freeze(), end.clone()),
        KeyRange::From(_) => KeyRange::From(next.freeze()),
    }
}

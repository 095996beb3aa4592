//! Range reads, with the same results as etcd in the edge cases.
//!
//! A read has two steps. [`View::select`] picks records and can run under the store's lock. [`fill`] adds the values,
//! which may require reading from the engine, and runs without the lock.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::index::{Live, Tree};
use super::pieces::kept_value;
use super::request::{RangeRequest, RangeResponse, sort_order, sort_target};
use super::rows;
use super::store::Miss;
use super::value_sort::sort_by_value;
use crate::env::{Engine, Family};
use crate::error::{Error, Fatal};
use crate::event::EventBatch;
use crate::limits::RESPONSE_KEY_BYTES;
use crate::types::{KeyRange, KeyValue};

/// The state that one read sees.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub engine: &'a dyn Engine,
    /// The live keys, including any changes that the running command has made so far.
    pub tree: &'a Tree,
    /// The changes after `stored_revision`, without those of the running command.
    pub unstored: &'a VecDeque<Arc<EventBatch>>,
    /// The revision before the running command.
    pub revision: i64,
    pub compact_revision: i64,
    pub stored_revision: i64,
    /// Whether the running command has changed something.
    pub written: bool,
}

/// The records selected for a response. They are already in response order, unless the request sorts by value.
#[derive(Clone)]
pub(super) struct Selected {
    records: Vec<Live>,
    revision: i64,
    count: usize,
    more: bool,
}

impl Selected {
    /// Returns the estimated size of the response in memory, in bytes.
    pub fn bytes(&self, request: &RangeRequest) -> usize {
        self.records.iter().map(|live| record_bytes(request, live)).sum()
    }

    /// Returns the records, the number of keys in the range, and whether the limit truncated the result.
    pub fn into_parts(self) -> (Vec<Live>, usize, bool) {
        (self.records, self.count, self.more)
    }
}

fn record_bytes(request: &RangeRequest, live: &Live) -> usize {
    let value_bytes =
        if request.keys_only && !sorts_by_value(request) { 0 } else { live.value_bytes as usize };
    RESPONSE_KEY_BYTES + live.key().len() + value_bytes
}

impl View<'_> {
    /// Returns the revision for the header of responses.
    pub fn current(&self) -> i64 {
        self.revision + i64::from(self.written)
    }

    /// Returns the revision to read at. A `revision` of 0 or less means the current one.
    pub fn resolve(&self, revision: i64) -> Result<i64, Error> {
        let at = if revision <= 0 { self.current() } else { revision };
        if at > self.current() {
            return Err(Error::FutureRev);
        }
        if at < self.compact_revision {
            return Err(Error::Compacted);
        }
        Ok(at)
    }

    /// Reads a range.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Miss> {
        fill(self.engine, request, self.select(request)?)
    }

    /// Selects the records of a range. Reads from the engine only for past revisions.
    pub fn select(&self, request: &RangeRequest) -> Result<Selected, Miss> {
        self.select_counted(request, None)
    }

    /// Like [`Self::select`]. With the `count` of the range's keys, a past revision is read only up to the limit.
    pub fn select_counted(&self, request: &RangeRequest, count: Option<usize>) -> Result<Selected, Miss> {
        let at = self.resolve(request.revision)?;
        let wanted = keys_wanted(request);
        if request.range_end.is_empty() && at == self.current() {
            let found = self.tree.get(&request.key);
            let records = found.into_iter().take(wanted).collect();
            return Ok(self.selected(request, usize::from(found.is_some()), records));
        }
        let keys = KeyRange::from_wire(request.key.clone(), request.range_end.clone());
        if at == self.current() {
            let count = self.tree.count(&keys);
            let size = count.min(wanted);
            let mut records = Vec::with_capacity(size);
            records.extend(self.tree.range(&keys).take(size));
            Ok(self.selected(request, count, records))
        } else {
            let past = self.past(&keys, at, wanted, count)?;
            Ok(self.selected(request, past.count, past.records.iter().collect()))
        }
    }

    /// Returns the number of records that a range examines. Costs index look-ups, not a scan.
    pub fn records_examined(&self, request: &RangeRequest) -> usize {
        if request.range_end.is_empty() {
            return 1;
        }
        let count = self.tree.count(&KeyRange::from_wire(request.key.clone(), request.range_end.clone()));
        // A read at a past revision scans the whole range to count its keys, whatever the limit.
        let past = request.revision > 0 && request.revision < self.current();
        if past { count } else { count.min(keys_wanted(request)) }
    }

    /// Returns the estimated memory for a read at the current revision, in bytes. Stops counting above `enough`.
    pub fn read_bytes(&self, request: &RangeRequest, enough: usize) -> usize {
        let examined = self.records_examined(request).saturating_mul(RESPONSE_KEY_BYTES);
        if examined > enough {
            return examined;
        }
        let keys = KeyRange::from_wire(request.key.clone(), request.range_end.clone());
        let (records, _) = arrange(request, self.tree.range(&keys).take(keys_wanted(request)).collect());
        examined.max(records.into_iter().map(|live| record_bytes(request, live)).sum())
    }

    fn selected(&self, request: &RangeRequest, count: usize, records: Vec<&Live>) -> Selected {
        let (records, more) = arrange(request, records);
        let records = records.into_iter().cloned().collect();
        Selected { records, revision: self.current(), count, more }
    }

    /// Returns the value of a record, from memory or from the engine.
    pub fn value(&self, live: &Live) -> Result<Bytes, Miss> {
        value(self.engine, live)
    }

    /// Returns a record with its value.
    pub fn key_value(&self, live: &Live) -> Result<KeyValue, Miss> {
        Ok(key_value(live.clone(), self.value(live)?))
    }
}

pub(super) fn key_value(live: Live, value: Bytes) -> KeyValue {
    KeyValue {
        lease: live.lease(),
        key: live.content.into_key(),
        value,
        create_revision: live.create_revision,
        mod_revision: live.mod_main,
        version: live.version,
    }
}

pub(super) fn value(engine: &dyn Engine, live: &Live) -> Result<Bytes, Miss> {
    if let Some(value) = live.cached_value() {
        return Ok(value);
    }
    let key = rows::rev_key(live.revision());
    let Some(row) = engine.get(Family::Rev, &key)? else {
        return kept_value(engine, live.key(), live.revision(), live.value_bytes)?.ok_or(Miss::Gone);
    };
    let version = rows::decode_rev(&key, &row)?;
    if version.key != live.key() || version.tombstone {
        return Err(Fatal::Damaged(format!(
            "version row belongs to another key; revision={} sub={} key={}",
            live.mod_main,
            live.mod_sub,
            live.key().escape_ascii()
        ))
        .into());
    }
    let start = row.len() - version.value.len();
    Ok(row.slice(start..))
}

/// Returns how many records from the start of the range are needed. etcd reads one more than the limit, to learn
/// whether there are more. It reads all records if it will sort or filter them. With sort order NONE, it applies the
/// limit before sorting, even if the sort target is not the key.
pub(super) fn keys_wanted(request: &RangeRequest) -> usize {
    if request.count_only {
        return 0;
    }
    let as_the_index = request.sort_order == sort_order::NONE
        || (request.sort_target == sort_target::KEY && request.sort_order == sort_order::ASCEND);
    let filtered = request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0;
    match usize::try_from(request.limit) {
        Ok(limit) if limit > 0 && as_the_index && !filtered => limit.saturating_add(1),
        _ => usize::MAX,
    }
}

fn sorts_by_value(request: &RangeRequest) -> bool {
    request.sort_target == sort_target::VALUE
}

/// Filters and sorts records and applies the limit. Returns whether the limit cut any off. Records
/// to be sorted by value are only filtered here.
fn arrange<'a>(request: &RangeRequest, mut records: Vec<&'a Live>) -> (Vec<&'a Live>, bool) {
    // Only 0 means unbounded. A negative number is treated as a real bound.
    let at_most = |bound: i64, revision: i64| bound == 0 || revision <= bound;
    let at_least = |bound: i64, revision: i64| bound == 0 || revision >= bound;
    records.retain(|live| {
        at_most(request.max_mod_revision, live.mod_main)
            && at_least(request.min_mod_revision, live.mod_main)
            && at_most(request.max_create_revision, live.create_revision)
            && at_least(request.min_create_revision, live.create_revision)
    });
    if sorts_by_value(request) {
        return (records, false);
    }
    sort(request, &mut records, |target, a, b| match target {
        sort_target::VERSION => a.version.cmp(&b.version),
        sort_target::CREATE => a.create_revision.cmp(&b.create_revision),
        sort_target::MOD => a.mod_main.cmp(&b.mod_main),
        _ => a.key().cmp(b.key()),
    });
    let more = cut(request, &mut records);
    (records, more)
}

/// Sorts records as the request specifies. The input must be in key order, and ties keep that order (etcd leaves the
/// order of ties undefined).
fn sort<T>(request: &RangeRequest, records: &mut [T], compare: impl Fn(i32, &T, &T) -> Ordering) {
    let target = request.sort_target;
    match request.sort_order {
        sort_order::DESCEND if target == sort_target::KEY => records.reverse(),
        sort_order::DESCEND => records.sort_by(|a, b| compare(target, b, a)),
        sort_order::NONE | sort_order::ASCEND if target != sort_target::KEY => {
            records.sort_by(|a, b| compare(target, a, b));
        }
        _ => {}
    }
}

/// Truncates to the limit. Returns whether anything was cut off.
fn cut<T>(request: &RangeRequest, records: &mut Vec<T>) -> bool {
    match usize::try_from(request.limit) {
        Ok(limit) if limit > 0 && records.len() > limit => {
            records.truncate(limit);
            true
        }
        _ => false,
    }
}

/// Sorts records by value and applies the limit, if the request asks for that order.
pub(super) fn arrange_by_value(
    engine: &dyn Engine,
    request: &RangeRequest,
    mut selected: Selected,
) -> Result<Selected, Miss> {
    /// Bytes of values that one sort keeps in memory.
    const BUDGET_BYTES: usize = 8 << 20;
    if sorts_by_value(request) {
        let descending = request.sort_order == sort_order::DESCEND;
        sort_by_value(&mut selected.records, descending, BUDGET_BYTES, |live| value(engine, live))?;
        selected.more = cut(request, &mut selected.records);
    }
    Ok(selected)
}

/// Adds the values to selected records and builds the response.
pub(super) fn fill(
    engine: &dyn Engine,
    request: &RangeRequest,
    selected: Selected,
) -> Result<RangeResponse, Miss> {
    fill_arranged(engine, request, arrange_by_value(engine, request, selected)?)
}

/// Like [`fill`], for the result of [`arrange_by_value`].
pub(super) fn fill_arranged(
    engine: &dyn Engine,
    request: &RangeRequest,
    selected: Selected,
) -> Result<RangeResponse, Miss> {
    let Selected { records, revision, count, more } = selected;
    let mut kvs = Vec::with_capacity(records.len());
    for live in records {
        let value = if request.keys_only { Bytes::new() } else { value(engine, &live)? };
        kvs.push(key_value(live, value));
    }
    let count = i64::try_from(count).unwrap_or(i64::MAX);
    Ok(RangeResponse { revision, kvs, more, count })
}

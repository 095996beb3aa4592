//! Finds the operations that could have caused a change, by looking up the keys and values that they write.

use std::collections::HashMap;

use bytes::Bytes;

use crate::context::Context;
use crate::history::{
    DeleteRequest, Event, EventKind, KeyRange, OpRequest, Operation, Outcome, PutRequest, Request,
};

/// Index of write operations by the keys and values that they write.
#[derive(Debug, Default)]
pub struct Candidates<'a> {
    operations: &'a [Operation],
    /// All indexed operations.
    all: Vec<u32>,
    /// Puts by key and value.
    puts: HashMap<(&'a [u8], &'a [u8]), Vec<u32>>,
    /// Puts that keep the current value, by key.
    keeping: HashMap<&'a [u8], Vec<u32>>,
    /// Deletes of a single key.
    deletes: HashMap<&'a [u8], Vec<u32>>,
    /// Deletes of a range.
    wide: Vec<(&'a KeyRange, u32)>,
}

impl<'a> Candidates<'a> {
    /// Indexes the writes with an unknown outcome.
    pub fn unknown(context: &Context<'a>) -> Self {
        Self::of(context, |operation| operation.outcome == Outcome::Unknown)
    }

    /// Indexes the rejected writes.
    pub fn refused(context: &Context<'a>) -> Self {
        Self::of(context, |operation| matches!(operation.outcome, Outcome::Refused(_)))
    }

    fn of(context: &Context<'a>, chosen: impl Fn(&Operation) -> bool) -> Self {
        let mut candidates = Self { operations: &context.history.operations, ..Self::default() };
        for (number, operation) in context.operations() {
            let Ok(number) = u32::try_from(number) else { break };
            if !chosen(operation) {
                continue;
            }
            match &operation.request {
                Request::Put(put) => candidates.add_put(put, number),
                Request::Delete(delete) => candidates.add_delete(delete, number),
                Request::Txn(txn) => {
                    for op in txn.success.iter().chain(&txn.failure) {
                        match op {
                            OpRequest::Put(put) => candidates.add_put(put, number),
                            OpRequest::Delete(delete) => candidates.add_delete(delete, number),
                            OpRequest::Range(_) => {}
                        }
                    }
                }
                _ => continue,
            }
            candidates.all.push(number);
        }
        candidates
    }

    fn add_put(&mut self, put: &'a PutRequest, number: u32) {
        if put.ignore_value {
            self.keeping.entry(&put.key).or_default().push(number);
        } else {
            self.puts.entry((&put.key, &put.value)).or_default().push(number);
        }
    }

    fn add_delete(&mut self, delete: &'a DeleteRequest, number: u32) {
        match &delete.range {
            KeyRange::One(key) => self.deletes.entry(key).or_default().push(number),
            range => self.wide.push((range, number)),
        }
    }

    /// Returns all indexed operations, in the order of the history.
    pub fn all(&self) -> &[u32] {
        &self.all
    }

    /// Returns the operations that could have produced the first of `events` and that satisfy `fits`.
    pub fn explain(&self, events: &[Event], mut fits: impl FnMut(&Operation, usize) -> bool) -> Vec<u32> {
        let Some(event) = events.first() else { return Vec::new() };
        let key: &[u8] = &event.kv.key;
        let mut found: Vec<u32> = match event.kind {
            EventKind::Put => {
                let puts = self.puts.get(&(key, &event.kv.value[..])).into_iter().flatten();
                puts.chain(self.keeping.get(key).into_iter().flatten()).copied().collect()
            }
            EventKind::Delete => {
                let wide =
                    self.wide.iter().filter(|(range, _)| range.contains(key)).map(|(_, number)| number);
                self.deletes.get(key).into_iter().flatten().chain(wide).copied().collect()
            }
        };
        found.sort_unstable();
        found.dedup();
        found.retain(|number| fits(&self.operations[*number as usize], *number as usize));
        found
    }
}

/// Whether two lists contain the same changes in the same order. `prev_kv` is ignored.
pub fn same_changes(a: &[Event], b: &[Event]) -> bool {
    a.len() == b.len() && a.iter().zip(b).all(|(a, b)| a.kind == b.kind && a.kv == b.kv)
}

/// Returns the keys that an operation may put, and the ranges that it may delete.
pub fn writes(request: &Request) -> (Vec<Bytes>, Vec<KeyRange>) {
    let mut puts = Vec::new();
    let mut deletes = Vec::new();
    match request {
        Request::Put(put) => puts.push(put.key.clone()),
        Request::Delete(delete) => deletes.push(delete.range.clone()),
        Request::Txn(txn) => {
            for op in txn.success.iter().chain(&txn.failure) {
                match op {
                    OpRequest::Put(put) => puts.push(put.key.clone()),
                    OpRequest::Delete(delete) => deletes.push(delete.range.clone()),
                    OpRequest::Range(_) => {}
                }
            }
        }
        _ => {}
    }
    (puts, deletes)
}

/// Returns the ranges whose content determines the result of an operation.
pub fn depends_on(request: &Request) -> Vec<KeyRange> {
    let (puts, mut ranges) = writes(request);
    ranges.extend(puts.into_iter().map(KeyRange::One));
    match request {
        Request::Range(range) => ranges.push(range.range.clone()),
        Request::Txn(txn) => {
            ranges.extend(txn.compare.iter().map(|compare| compare.range.clone()));
            for op in txn.success.iter().chain(&txn.failure) {
                if let OpRequest::Range(range) = op {
                    ranges.push(range.range.clone());
                }
            }
        }
        _ => {}
    }
    ranges
}

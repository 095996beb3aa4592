//! Counts requests by key prefix, only while a client measures them.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use folkmoot_proto::folkmootpb::PrefixActivity;
use parking_lot::Mutex;

use super::call_queue::default_prefix;

const MEASUREMENTS_MAX: usize = 8;
/// Further prefixes of a measurement count as the empty one.
const PREFIXES_MAX: usize = 4096;
const PREFIX_BYTES_MAX: usize = 128;

type Table = HashMap<Bytes, PrefixActivity>;

/// The running measurements.
#[derive(Default)]
pub struct PrefixCounters {
    is_measuring: AtomicBool,
    tables: Mutex<[Option<Table>; MEASUREMENTS_MAX]>,
}

/// Counts until it is dropped.
pub struct Measurement<'a> {
    counters: &'a PrefixCounters,
    slot: usize,
}

impl PrefixCounters {
    /// Counts a write of `written_bytes`, or else a read.
    pub fn count(&self, key: &[u8], written_bytes: Option<usize>) {
        if !self.is_measuring.load(Relaxed) {
            return;
        }

        let key = &key[..key.len().min(PREFIX_BYTES_MAX)];
        let directories = default_prefix(key);
        let prefix = Bytes::copy_from_slice(if directories.is_empty() { key } else { directories });

        for table in self.tables.lock().iter_mut().flatten() {
            let fits = table.len() < PREFIXES_MAX || table.contains_key(&prefix);
            let row = table.entry(if fits { prefix.clone() } else { Bytes::new() }).or_default();
            match written_bytes {
                Some(bytes) => {
                    row.writes += 1;
                    row.written_bytes += bytes as u64;
                }
                None => row.reads += 1,
            }
        }
    }

    /// Starts a measurement; `None` if too many are running.
    pub fn measure(&self) -> Option<Measurement<'_>> {
        let mut tables = self.tables.lock();
        let slot = tables.iter().position(Option::is_none)?;
        tables[slot] = Some(Table::new());
        self.is_measuring.store(true, Relaxed);
        Some(Measurement { counters: self, slot })
    }
}

impl Measurement<'_> {
    /// Returns the `count` prefixes with the most requests.
    pub fn busiest(self, count: usize) -> Vec<PrefixActivity> {
        let table = self.counters.tables.lock()[self.slot].replace(Table::new());
        let mut rows: Vec<_> =
            table.into_iter().flatten().map(|(prefix, row)| PrefixActivity { prefix, ..row }).collect();
        rows.sort_unstable_by_key(|row| Reverse(row.reads + row.writes));
        rows.truncate(count);
        rows
    }
}

impl Drop for Measurement<'_> {
    fn drop(&mut self) {
        let mut tables = self.counters.tables.lock();
        tables[self.slot] = None;
        self.counters.is_measuring.store(tables.iter().any(Option::is_some), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn measurements_count_only_their_own_time_in_bounded_tables() {
        let counters = PrefixCounters::default();
        counters.count(b"a/b/before", None);
        let mut running: Vec<_> = std::iter::from_fn(|| counters.measure()).collect();
        assert_eq!(running.len(), MEASUREMENTS_MAX);
        counters.count(b"a/b/c/d", None);
        (0..PREFIXES_MAX + 9).for_each(|key| counters.count(key.to_string().as_bytes(), None));
        counters.count(b"a/b/e", Some(7));
        let row = |prefix: &'static str, reads, writes| PrefixActivity {
            prefix: prefix.into(),
            reads,
            writes,
            written_bytes: 7 * writes,
        };
        assert_eq!(running.remove(0).busiest(2), [row("", 10, 0), row("a/b/", 1, 1)]);
        drop(running);
        assert!(!counters.is_measuring.load(Relaxed));
    }
}

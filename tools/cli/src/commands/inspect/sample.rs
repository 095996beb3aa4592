//! Measures the space that keys use, by reading a bounded number of keys in pages.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::ops::AddAssign;

use folkmoot_client::unstable::{GetOptions, Pages};
use folkmoot_client::{Client, KeyValue, Keys};
use tokio::time::Instant;

use super::before;
use crate::failure::Result;

/// The sample ends when its prefixes take this much memory.
const PREFIXES_BYTES_MAX: usize = 64 << 20;
/// Memory of a prefix besides its name.
const PREFIX_BYTES: usize = 128;
/// Maximum number of path segments in a prefix. `/registry/pods/` has two.
const NAMES_MAX: usize = 2;

/// Limits of a sample.
#[derive(Clone, Copy)]
pub struct Limits {
    /// Largest number of keys to read.
    pub keys: u64,
    /// Time at which the sample ends with the pages that have arrived.
    pub deadline: Instant,
    /// Number of largest values to remember.
    pub largest: usize,
}

/// Size and write count of a group of keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Number of keys.
    pub keys: u64,
    /// Bytes of keys and values, without history.
    pub bytes: u64,
    /// Puts since the keys were created.
    pub puts: u64,
}

impl AddAssign for Usage {
    fn add_assign(&mut self, other: Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.puts += other.puts;
    }
}

/// Findings about the keys that were read.
#[derive(Default)]
pub struct Sample {
    /// Total number of keys under the prefix, including those that were not sampled.
    pub total: u64,
    /// Total usage of the keys that were read.
    pub read: Usage,
    /// Usage of the keys that were read, grouped by prefix.
    pub prefixes: HashMap<Vec<u8>, Usage>,
    /// Memory of `prefixes`.
    pub prefixes_bytes: usize,
    /// The largest values as pairs of value size and key, largest first.
    pub largest: Vec<(u64, Vec<u8>)>,
}

impl Sample {
    /// Returns the `count` prefixes that rank highest by `measure`.
    pub fn top(&self, count: usize, measure: impl Fn(&Usage) -> u64) -> Vec<(&[u8], Usage)> {
        let mut all: Vec<_> =
            self.prefixes.iter().map(|(prefix, usage)| (prefix.as_slice(), *usage)).collect();
        // Break ties by name, so that the result does not depend on the order of the hash map.
        all.sort_unstable_by_key(|(prefix, usage)| (Reverse(measure(usage)), *prefix));
        all.truncate(count);
        all
    }

    /// Adds `kvs`, whose keys have had the prefix `common` stripped, and remembers at most `largest` values. Keys are
    /// copied, because holding a slice would keep the whole response in memory.
    fn add(&mut self, common: &[u8], kvs: &[KeyValue], largest: usize) {
        for kv in kvs {
            let value_bytes = kv.value.len() as u64;
            let key_bytes = (common.len() + kv.key.len()) as u64;
            let usage =
                Usage { keys: 1, bytes: key_bytes + value_bytes, puts: kv.version.max(0).unsigned_abs() };
            self.read += usage;

            let prefix = [common, directory(&kv.key)].concat();
            if !self.prefixes.contains_key(&prefix) {
                self.prefixes_bytes += PREFIX_BYTES + prefix.len();
            }
            *self.prefixes.entry(prefix).or_default() += usage;

            self.largest.push((value_bytes, [common, &kv.key].concat()));
        }

        self.largest.sort_unstable_by(|(bytes, key), (other_bytes, other_key)| {
            other_bytes.cmp(bytes).then(key.cmp(other_key))
        });
        self.largest.truncate(largest);
    }
}

/// Returns the directory of `key`, at most two segments deep, with a trailing slash. Empty if there is none.
fn directory(key: &[u8]) -> &[u8] {
    let mut end = 0;
    let mut names = 0;
    for at in (0..key.len()).filter(|at| key[*at] == b'/') {
        // A leading or repeated slash does not end a segment.
        if at > end {
            names += 1;
        }
        end = at + 1;
        if names == NAMES_MAX {
            break;
        }
    }
    &key[..end]
}

/// Reads keys with this prefix in key order, as of this revision, until there are no more or a limit is reached.
pub async fn read(store: &Client, prefix: &str, revision: i64, limits: Limits) -> Result<Sample> {
    let store = store.namespace(prefix);
    // A serializable read is enough, because all members return the same data at a fixed revision.
    let options = GetOptions { revision, serializable: true, ..GetOptions::default() };
    let mut pages = Pages::new(&store, Keys::all(), options);

    let mut sample = Sample::default();
    while sample.read.keys < limits.keys && sample.prefixes_bytes < PREFIXES_BYTES_MAX {
        let mut page = match before(limits.deadline, pages.next()).await {
            Ok(Some(page)) => page,
            Ok(None) => break,
            // At the deadline, the pages that have arrived are the sample.
            Err(_) if sample.read.keys > 0 && Instant::now() >= limits.deadline => break,
            Err(failure) => return Err(failure),
        };

        if sample.read.keys == 0 {
            sample.total = page.count.max(0).unsigned_abs();
        }
        let keys_left = usize::try_from(limits.keys - sample.read.keys).unwrap_or(usize::MAX);
        page.kvs.truncate(keys_left);
        sample.add(prefix.as_bytes(), &page.kvs, limits.largest);
    }
    Ok(sample)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kv(key: &'static str, value_bytes: usize, version: i64) -> KeyValue {
        KeyValue { key: key.into(), value: vec![0; value_bytes].into(), version, ..KeyValue::default() }
    }

    #[test]
    fn a_prefix_has_at_most_two_path_segments() {
        let cases = [
            ("/registry/pods/default/a", "/registry/pods/"),
            ("config/colour", "config/"),
            ("a/b/c", "a/b/"),
            ("//a//b", "//a//"),
            ("/a", "/"),
            ("a", ""),
            ("", ""),
        ];
        for (key, prefix) in cases {
            assert_eq!(directory(key.as_bytes()), prefix.as_bytes(), "{key}");
        }
    }

    #[test]
    fn prefixes_are_ranked_by_bytes_or_by_puts() {
        let mut sample = Sample::default();
        sample.add(b"", &[kv("a/1", 10, 1), kv("a/2", 20, 1)], 2);
        sample.add(b"", &[kv("b/1", 5, 9), kv("c", 30, 1)], 2);
        let usage = |keys, bytes, puts| Usage { keys, bytes, puts };
        assert_eq!(sample.read, usage(4, 75, 12));
        assert_eq!(sample.top(1, |usage| usage.bytes), [(&b"a/"[..], usage(2, 36, 2))]);
        assert_eq!(sample.top(1, |usage| usage.puts), [(&b"b/"[..], usage(1, 8, 9))]);
        assert_eq!(sample.largest, [(30, b"c".to_vec()), (20, b"a/2".to_vec())]);
    }

    #[test]
    fn sampled_keys_include_the_common_prefix() {
        let mut sample = Sample::default();
        sample.add(b"jobs/", &[kv("a/b/c/d", 0, 1)], 1);
        assert!(sample.prefixes.contains_key(&b"jobs/a/b/"[..]));
        assert_eq!(sample.largest, [(0, b"jobs/a/b/c/d".to_vec())]);
    }
}

//! Finds the spellings under which a service is stored. In DNS and in Consul's API, names match in any case, but the
//! prefixes of keys do not.
//!
//! Each spelling is the name in lower case, or has a first capital at one of its letters. So one narrow range for each
//! letter covers them all. One wide range would not do, because etcd counts all keys of a range, whatever the limit.

use std::collections::BTreeSet;

use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Get, Keys, Txn};

/// Most spellings that a search finds.
pub const SPELLINGS_MAX: usize = 8;
/// Half of the operations that a store accepts in a transaction by default.
const BATCH_RANGES: usize = 64;
const REQUESTS_MAX: usize = 32;

/// The result of a search.
#[derive(Debug, Default)]
pub struct Spellings {
    /// Each has a key.
    pub names: BTreeSet<String>,
    /// Whether the search has ended at a limit.
    pub is_partial: bool,
}

/// Keys below the prefix of the namespace, without `end`.
struct Range {
    start: Vec<u8>,
    end: Vec<u8>,
}

/// The state of a search. Performs no I/O.
struct Search {
    /// The name in lower case, and a slash.
    folder: Vec<u8>,
    /// The ranges that remain to be read.
    ranges: Vec<Range>,
    found: BTreeSet<String>,
}

/// Returns the first key after all keys of a folder.
fn end_of(folder: &[u8]) -> Vec<u8> {
    [&folder[..folder.len() - 1], b"0"].concat()
}

impl Search {
    fn new(name: &str) -> Self {
        let folder = format!("{name}/").into_bytes();
        let mut ranges = vec![Range { start: folder.clone(), end: end_of(&folder) }];
        for at in (0..folder.len()).filter(|&at| folder[at].is_ascii_lowercase()) {
            let mut start = folder.clone();
            start[at..].make_ascii_uppercase();
            let mut end = end_of(&folder);
            end[at].make_ascii_uppercase();
            ranges.push(Range { start, end });
        }
        Self { folder, ranges, found: BTreeSet::new() }
    }

    /// Records the first key of a range, and queues the part of the range that can have further spellings.
    fn advance(&mut self, range: Range, key: &[u8]) {
        if let Some(folder) = key.get(..self.folder.len())
            && folder.eq_ignore_ascii_case(&self.folder)
        {
            self.found.insert(String::from_utf8_lossy(&folder[..folder.len() - 1]).into_owned());
        }
        if let Some(start) = self.folder_after(key).filter(|start| *start < range.end) {
            self.ranges.push(Range { start, end: range.end });
        }
    }

    /// Returns the first spelling of the folder that sorts after `key`.
    fn folder_after(&self, key: &[u8]) -> Option<Vec<u8>> {
        let shared = key.iter().zip(&self.folder).take_while(|(a, b)| a.eq_ignore_ascii_case(b)).count();
        (0..=shared).rev().find_map(|at| {
            let lower = *self.folder.get(at)?;
            let cases = [lower.to_ascii_uppercase(), lower];
            let greater = cases.into_iter().find(|byte| Some(byte) > key.get(at))?;
            Some([&key[..at], &[greater], &self.folder[at + 1..].to_ascii_uppercase()].concat())
        })
    }
}

/// Returns the spellings of `name`, which is in lower case, that have a key. Takes one request if no similar name has a
/// capital.
pub async fn search(client: &Client, prefix: &str, name: &str) -> Result<Spellings> {
    let full_key = |rest: &[u8]| [prefix.as_bytes(), rest].concat();
    let mut search = Search::new(name);

    for _ in 0..REQUESTS_MAX {
        let batch: Vec<_> = search.ranges.drain(..search.ranges.len().min(BATCH_RANGES)).collect();
        let ranges = batch.iter().map(|range| Keys::range(full_key(&range.start)..full_key(&range.end)));
        let reads = ranges.map(|keys| Get::new(keys).keys_only().limit(1));
        let response = client.commit_idempotent(reads.fold(Txn::new(), Txn::and_then)).await?;

        for (at, range) in batch.into_iter().enumerate() {
            let read = response
                .get(at)
                .ok_or_else(|| Error::new(ErrorKind::Unavailable, "response to a read is missing"))?;
            let Some(kv) = read.first() else { continue };
            if search.found.len() == SPELLINGS_MAX {
                return Ok(Spellings { names: search.found, is_partial: true });
            }
            search.advance(range, kv.key.get(prefix.len()..).unwrap_or_default());
        }
        if search.ranges.is_empty() {
            return Ok(Spellings { names: search.found, is_partial: false });
        }
    }

    Ok(Spellings { names: search.found, is_partial: true })
}

/// Fails if a registration of `service` would give it a second spelling beside the registered ones.
pub fn check_new<'a>(service: &str, registered: impl IntoIterator<Item = &'a String>) -> Result<()> {
    let registered = BTreeSet::from_iter(registered.into_iter().map(String::as_str));
    match registered.first() {
        Some(other) if !registered.contains(service) => Err(Error::new(
            ErrorKind::AlreadyRegistered,
            format!(
                "service name differs only in case from a registered one, and gateways would mix their instances: \
                 use that spelling or another name service={service:?} registered={other:?}"
            ),
        )),
        _ => Ok(()),
    }
}

/// Like [`check_new`], with the spellings in the store. Passes for a user who may not read the whole namespace.
pub(super) async fn check_in_store(client: &Client, prefix: &str, service: &str) -> Result<()> {
    match search(client, prefix, &service.to_ascii_lowercase()).await {
        Ok(found) => check_new(service, &found.names),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::btree_set;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_search_finds_the_spellings_that_a_scan_finds(
            name in "[ab_é-]{1,3}",
            keys in btree_set("[aAbB_é0-]{1,4}(/[12]?)?", 0..400),
        ) {
            let mut search = Search::new(&name);
            while let Some(range) = search.ranges.pop() {
                let bounds = &range.start[..]..&range.end[..];
                if let Some(key) = keys.iter().find(|key| bounds.contains(&key.as_bytes())) {
                    search.advance(range, key.as_bytes());
                }
            }

            let names = keys.iter().filter_map(|key| Some(key.split_once('/')?.0.to_owned()));
            let scanned: BTreeSet<_> = names.filter(|other| other.eq_ignore_ascii_case(&name)).collect();
            prop_assert_eq!(search.found, scanned);
        }
    }
}

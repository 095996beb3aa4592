//! Reads ranges of any size in pages of bounded size.

use folkmoot_client::embedding::{is_over_limit, limit_reads};
use folkmoot_client::{Client, Get, KeyValue};
use serde::Deserialize;

use crate::error::Result;
use crate::key::{Key, Range};

/// The size that a page should have, and the size at which it is refused and requested again with fewer keys.
const PAGE_BYTES: usize = 1 << 20;
const PAGE_BYTES_MAX: usize = 16 << 20;
/// The first page is short, because a store loads all values of a page, whatever their size.
const FIRST_KEYS: usize = 8;
const KEYS_MAX: usize = 4096;

/// The ranges that the caller may read, as the call `session` returned them; `None` for all keys. A store rejects a
/// range as a whole, so the browser sends them along. They grant nothing.
#[derive(Default, Deserialize)]
pub struct Readable(pub Option<Vec<Range>>);

impl Readable {
    /// Returns the readable parts of a prefix, in order.
    pub fn within(&self, prefix: &[u8]) -> Vec<Range> {
        let all = Range::prefix(prefix);
        let Some(ranges) = &self.0 else { return vec![all] };
        // The union comes first, so that a long prefix is not copied for each range.
        Range::union(ranges.clone()).iter().filter_map(|range| range.intersection(&all)).collect()
    }
}

/// A cursor over ranges. Its pages may come from different revisions.
pub struct Scan<'a> {
    client: &'a Client,
    /// The remaining ranges, the next one last.
    rest: Vec<Range>,
    has_values: bool,
    page_keys: usize,
    /// Keys and bytes that were read.
    pub keys: usize,
    pub bytes: usize,
}

impl<'a> Scan<'a> {
    pub fn new(client: &'a Client, mut ranges: Vec<Range>, has_values: bool) -> Self {
        ranges.reverse();
        Self { client, rest: ranges, has_values, page_keys: FIRST_KEYS, keys: 0, bytes: 0 }
    }

    /// Returns the key at which the next page begins; `None` at the end.
    pub fn position(&self) -> Option<&Key> {
        self.rest.last().map(|range| &range.start)
    }

    /// Skips the keys before `start`.
    pub fn seek(&mut self, start: Key) {
        let rest = Range { start, end: None };
        while let Some(range) = self.rest.pop() {
            if let Some(range) = range.intersection(&rest) {
                return self.rest.push(range);
            }
        }
    }

    /// Returns the next page, which may be empty; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<KeyValue>>> {
        let Some(range) = self.rest.last() else { return Ok(None) };
        let get = Get::new(range.keys()).limit(self.page_keys as i64);
        let get = if self.has_values { get } else { get.keys_only() };
        let page = match limit_reads(PAGE_BYTES_MAX, self.client.get(get)).await {
            Err(error) if is_over_limit(&error) && self.page_keys > 1 => {
                self.page_keys = self.page_keys.div_ceil(64);
                return Ok(Some(Vec::new()));
            }
            page => page?,
        };
        let bytes: usize = page.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
        (self.keys, self.bytes) = (self.keys + page.kvs.len(), self.bytes + bytes);
        self.page_keys =
            (page.kvs.len() * PAGE_BYTES / bytes.max(1)).clamp(1, KEYS_MAX.min(4 * self.page_keys));
        match page.kvs.last().filter(|_| page.more) {
            Some(last) => self.seek(Key::after(&last.key)),
            None => drop(self.rest.pop()),
        }
        Ok(Some(page.kvs))
    }

    /// Returns the keys and folders directly below a prefix of this length, and the position of further ones. A folder
    /// ends with a slash. Stops after `limit` of them, or after the bytes of a page.
    pub async fn children(mut self, prefix_bytes: usize, limit: usize) -> Result<(Vec<Key>, Option<Key>)> {
        let mut children = Vec::<Key>::new();
        let mut bytes = 0;
        let is_folder = |child: &&Key| child.0.len() > prefix_bytes && child.0.ends_with(b"/");
        while let Some(page) = self.next().await? {
            let before = children.len();
            for kv in page {
                let slash = memchr::memchr(b'/', &kv.key[prefix_bytes..]);
                let child = slash.map_or(&kv.key[..], |at| &kv.key[..=prefix_bytes + at]);
                if children.last().is_none_or(|last| last.0 != child) {
                    if children.len() >= limit || bytes >= PAGE_BYTES {
                        return Ok((children, Some(Key::of(child))));
                    }
                    bytes += child.len();
                    children.push(Key::of(child));
                }
            }
            if let Some(end) =
                children.last().filter(is_folder).and_then(|folder| Range::prefix(&folder.0).end)
            {
                self.seek(end);
                // Long pages are wasted on large folders.
                self.page_keys = self.page_keys.min(32 * (children.len() - before).max(1));
            }
        }
        Ok((children, None))
    }
}

//! Reads ranges of any size in pages of bounded size.

use folkmoot_client::unstable::{is_over_limit, limit_reads};
use folkmoot_client::{Client, Get, KeyValue};
use folkmoot_oncall::Scope;
use serde::Deserialize;

use crate::error::Result;
use crate::key::{Key, Range};

/// The size that a page should have, and the size at which it is refused and requested again with fewer keys.
const PAGE_BYTES: usize = 1 << 20;
const PAGE_BYTES_MAX: usize = 16 << 20;
/// The first page is short, because a store loads all values of a page, whatever their size.
const FIRST_KEYS: usize = 8;
const KEYS_MAX: usize = 4096;
/// A page has at most this many times the keys of the previous one.
const GROWTH_FACTOR: usize = 4;
/// After a refusal, the keys of a page are divided by this.
const SHRINK_DIVISOR: usize = 64;
/// After a page that ends in a folder, the next one has at most this many keys for each child that was found.
const KEYS_PER_CHILD: usize = 32;

/// The ranges that the caller may read, as the call `session` returned them; `None` for all keys. A store rejects a
/// range as a whole, so the browser sends them along. They grant nothing.
#[derive(Default, Deserialize)]
pub struct Readable(pub Option<Vec<Range>>);

impl Readable {
    /// Returns the same ranges in the form that problems and events take.
    pub fn scope(&self) -> Scope {
        Scope::from_ranges(self.within(b"").iter().map(Range::keys))
    }

    /// Returns the ranges as a client names them that adds `prefix` to all keys.
    pub fn below(&self, prefix: &str) -> Vec<Range> {
        if prefix.is_empty() {
            return self.within(b"");
        }
        let bounds = self.scope().below(prefix).within("").into_iter().map(|keys| keys.bounds());
        bounds.map(|(start, end)| Range::of_wire(&start, &end)).collect()
    }

    /// Returns the readable parts of a prefix, in order.
    pub fn within(&self, prefix: &[u8]) -> Vec<Range> {
        let all = Range::prefix(prefix);
        let Some(ranges) = &self.0 else { return vec![all] };
        // The union comes first, so that a long prefix is not copied for each range.
        Range::union(ranges.clone()).iter().filter_map(|range| range.intersection(&all)).collect()
    }
}

/// The content of the pages of a scan.
#[derive(Clone, Copy)]
pub enum Content {
    Keys,
    KeysAndValues,
}

/// A cursor over ranges. Its pages may come from different revisions.
pub struct Scan<'a> {
    client: &'a Client,
    /// The remaining ranges, the next one last.
    rest: Vec<Range>,
    content: Content,
    page_keys: usize,
    /// Keys and bytes that were read.
    pub keys: usize,
    pub bytes: usize,
}

impl<'a> Scan<'a> {
    pub fn new(client: &'a Client, mut ranges: Vec<Range>, content: Content) -> Self {
        ranges.reverse();
        Self { client, rest: ranges, content, page_keys: FIRST_KEYS, keys: 0, bytes: 0 }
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
                self.rest.push(range);
                return;
            }
        }
    }

    /// Returns the next page, which may be empty; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<KeyValue>>> {
        let Some(range) = self.rest.last() else { return Ok(None) };
        let get = Get::new(range.keys()).limit(self.page_keys as i64);
        let get = match self.content {
            Content::Keys => get.keys_only(),
            Content::KeysAndValues => get,
        };

        let page = match limit_reads(PAGE_BYTES_MAX, self.client.get(get)).await {
            Err(error) if is_over_limit(&error) && self.page_keys > 1 => {
                // The position stays, so the next call requests the same keys in a shorter page.
                self.page_keys = self.page_keys.div_ceil(SHRINK_DIVISOR);
                return Ok(Some(Vec::new()));
            }
            page => page?,
        };

        let bytes: usize = page.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
        self.keys += page.kvs.len();
        self.bytes += bytes;

        // The next page gets as many keys as fit into `PAGE_BYTES` at this page's average size, with limited growth.
        let keys_that_fit = page.kvs.len() * PAGE_BYTES / bytes.max(1);
        let keys_max = KEYS_MAX.min(GROWTH_FACTOR * self.page_keys);
        self.page_keys = keys_that_fit.clamp(1, keys_max);

        if page.more
            && let Some(last) = page.kvs.last()
        {
            self.seek(Key::after(&last.key));
        } else {
            self.rest.pop();
        }
        Ok(Some(page.kvs))
    }

    /// Returns the keys and folders directly below a prefix of this length, and the position of further ones. A folder
    /// ends with a slash. Stops after `limit` of them, or after the bytes of a page.
    pub async fn children(mut self, prefix_bytes: usize, limit: usize) -> Result<(Vec<Key>, Option<Key>)> {
        let mut children = Vec::<Key>::new();
        let mut bytes = 0;
        let is_folder = |child: &Key| child.0.len() > prefix_bytes && child.0.ends_with(b"/");

        while let Some(page) = self.next().await? {
            let earlier_children = children.len();
            for kv in page {
                let slash = memchr::memchr(b'/', &kv.key[prefix_bytes..]);
                let child = slash.map_or(&kv.key[..], |at| &kv.key[..=prefix_bytes + at]);
                if children.last().is_some_and(|last| last.0 == child) {
                    continue;
                }
                if children.len() >= limit || bytes >= PAGE_BYTES {
                    return Ok((children, Some(Key::of(child))));
                }
                bytes += child.len();
                children.push(Key::of(child));
            }

            // If the page ends in a folder, the scan skips the rest of that folder.
            if let Some(last) = children.last()
                && is_folder(last)
                && let Some(end) = Range::prefix(&last.0).end
            {
                self.seek(end);
                // Long pages are wasted on large folders.
                let new_children = children.len() - earlier_children;
                self.page_keys = self.page_keys.min(KEYS_PER_CHILD * new_children.max(1));
            }
        }
        Ok((children, None))
    }
}

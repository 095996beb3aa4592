//! The number of keys that remain in the paged lists of clients.
//!
//! Each page reports how many keys its range has, and all pages but the first read a past revision, which only the
//! engine can count. A list would thus take quadratic time. But the count of a page follows from that of an earlier
//! one, because the keys of a revision never change.

use std::collections::VecDeque;

use bytes::Bytes;

/// Number of counts that are kept, and so of the lists that can run at a time without counting again.
const PAGES_MAX: usize = 1024;
/// A range with longer bounds is counted again, so that the memory stays bounded.
const BOUNDS_BYTES_MAX: usize = 1024;

/// The range of a page, at a revision.
pub(super) struct Page {
    /// Changes when a snapshot replaces the rows, which may repair them.
    pub epoch: u64,
    pub revision: i64,
    pub key: Bytes,
    pub range_end: Bytes,
}

/// The pages after those that were read, oldest first, each with the number of keys in its range.
#[derive(Default)]
pub(super) struct PageCounts(VecDeque<(Page, usize)>);

impl PageCounts {
    /// Records the count of the page after `page`, which ends with `last_key`.
    pub fn expect_after(&mut self, page: &Page, last_key: &[u8], count: usize) {
        if last_key.len() + page.range_end.len() > BOUNDS_BYTES_MAX {
            return;
        }
        if self.0.len() == PAGES_MAX {
            self.0.pop_front();
        }

        let key = [last_key, &[0]].concat().into();
        // A slice would keep the whole request in memory.
        let range_end = Bytes::copy_from_slice(&page.range_end);
        self.0.push_back((Page { key, range_end, ..*page }, count));
    }

    /// Returns the first key and the count of this page, or of the nearest one before it. A client may have read the
    /// pages between them at other members.
    pub fn nearest(&self, page: &Page) -> Option<(Bytes, usize)> {
        let is_of_list = |other: &Page| {
            other.revision == page.revision && other.epoch == page.epoch && other.range_end == page.range_end
        };
        let earlier = self.0.iter().filter(|(other, _)| is_of_list(other) && other.key <= page.key);
        earlier.max_by_key(|(other, _)| &other.key).map(|(other, count)| (other.key.clone(), *count))
    }
}

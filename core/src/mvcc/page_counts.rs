//! The number of keys that remain in the paged lists of clients.
//!
//! Each page reports how many keys its range has, and all pages but the first read a past revision, which only the
//! engine can count. A list would thus take quadratic time. But the count of a page follows from that of the page
//! before, because the keys of a revision never change.

use std::collections::VecDeque;

use bytes::Bytes;

/// Number of lists that can run at a time without counting again.
const LISTS_MAX: usize = 1024;
/// A range with longer bounds is counted again, so that the memory stays bounded.
const BOUNDS_BYTES_MAX: usize = 1024;

/// The range of a page, at a revision.
#[derive(PartialEq, Eq)]
pub(super) struct Page {
    /// Changes when a snapshot replaces the rows, which may repair them.
    pub epoch: u64,
    pub revision: i64,
    pub key: Bytes,
    pub range_end: Bytes,
}

/// The pages that clients will request next, oldest first, each with the number of keys in its range.
#[derive(Default)]
pub(super) struct PageCounts(VecDeque<(Page, usize)>);

impl PageCounts {
    /// Records the count of the page after `page`, which ends with `last_key`.
    pub fn expect_after(&mut self, page: &Page, last_key: &[u8], count: usize) {
        if last_key.len() + page.range_end.len() > BOUNDS_BYTES_MAX {
            return;
        }
        if self.0.len() == LISTS_MAX {
            self.0.pop_front();
        }

        let key = [last_key, &[0]].concat().into();
        // A slice would keep the whole request in memory.
        let range_end = Bytes::copy_from_slice(&page.range_end);
        self.0.push_back((Page { key, range_end, ..*page }, count));
    }

    /// Removes and returns the count of a page, if it was expected.
    pub fn take(&mut self, page: &Page) -> Option<usize> {
        let position = self.0.iter().rposition(|(expected, _)| expected == page)?;
        self.0.remove(position).map(|(_, count)| count)
    }
}

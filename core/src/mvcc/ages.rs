//! Counts the live keys by the revision of their last put. This shows which parts of the history are no longer read
//! by gets and lists.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Number of consecutive main revisions that share one counter.
const BUCKET_REVISIONS: i64 = 1024;

/// The number of live keys for each bucket of revisions that has any.
#[derive(Default, PartialEq, Eq, Debug)]
pub(super) struct Ages(BTreeMap<i64, usize>);

impl Ages {
    /// Counts a key that was put at main revision `main`.
    pub fn add(&mut self, main: i64) {
        *self.0.entry(main / BUCKET_REVISIONS).or_default() += 1;
    }

    /// Stops counting a key that was put at main revision `main`.
    pub fn remove(&mut self, main: i64) {
        if let Entry::Occupied(mut bucket) = self.0.entry(main / BUCKET_REVISIONS) {
            *bucket.get_mut() -= 1;
            if *bucket.get() == 0 {
                bucket.remove();
            }
        }
    }

    /// Adds the keys of `other`.
    pub fn merge(&mut self, other: Self) {
        for (bucket, keys) in other.0 {
            *self.0.entry(bucket).or_default() += keys;
        }
    }

    /// Returns whether it is certain that at most `keys_max` live keys were put at the main revisions `first..=last`.
    /// Keys from nearby revisions may count, too. Examines at most `keys_max + 1` buckets.
    pub fn has_at_most(&self, keys_max: usize, first: i64, last: i64) -> bool {
        self.0
            .range(first / BUCKET_REVISIONS..)
            .take_while(|(bucket, _)| **bucket <= last / BUCKET_REVISIONS)
            .try_fold(keys_max, |left, (_, keys)| left.checked_sub(*keys))
            .is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_keys_of_overlapping_buckets_count() {
        let mut ages = Ages::default();
        [5, 1023, 1024, 9000].into_iter().for_each(|main| ages.add(main));
        assert!(ages.has_at_most(2, 0, 1023) && !ages.has_at_most(1, 0, 1023));
        assert!(!ages.has_at_most(2, 0, 1024));
        assert!(ages.has_at_most(0, 2048, 8191));
        ages.remove(5);
        ages.remove(1023);
        assert!(ages.has_at_most(0, 0, 1023));
        assert_eq!(ages.0.len(), 2, "empty buckets are removed");
    }
}

//! Sets of keys as sorted, disjoint intervals.

use bytes::Bytes;

use crate::types::KeyRange;

/// The keys in `[start, end)`. There is no upper bound if `end` is `None`.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Interval {
    start: Bytes,
    end: Option<Bytes>,
}

impl Interval {
    fn of(range: KeyRange) -> Self {
        match range {
            KeyRange::One(key) => {
                // No key lies between a key and the same key with a zero byte appended.
                let end = [key.as_ref(), &[0]].concat().into();
                Self { start: key, end: Some(end) }
            }
            KeyRange::Span(start, end) => Self { start, end: Some(end) },
            KeyRange::From(start) => Self { start, end: None },
        }
    }
}

/// A set of keys. Its intervals are sorted and neither overlap nor touch.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Intervals(Vec<Interval>);

impl Intervals {
    /// Returns the union of `ranges`.
    pub fn union(ranges: impl Iterator<Item = KeyRange>) -> Self {
        let mut all: Vec<Interval> = ranges.filter(|range| !range.is_empty()).map(Interval::of).collect();
        all.sort_unstable_by(|a, b| a.start.cmp(&b.start));
        let mut merged: Vec<Interval> = Vec::new();
        for next in all {
            if let Some(last) = merged.last_mut() {
                let Some(end) = &last.end else { break };
                if next.start <= *end {
                    if next.end.as_ref().is_none_or(|next_end| next_end > end) {
                        last.end = next.end;
                    }
                    continue;
                }
            }
            merged.push(next);
        }
        Self(merged)
    }

    /// Returns the interval that contains `key`.
    fn around(&self, key: &[u8]) -> Option<&Interval> {
        let after = self.0.partition_point(|interval| interval.start.as_ref() <= key);
        let interval = self.0.get(after.checked_sub(1)?)?;
        interval.end.as_ref().is_none_or(|end| key < end.as_ref()).then_some(interval)
    }

    /// Returns whether the set contains the whole range. As in etcd, an empty range counts as covered if the set
    /// contains its start key.
    pub fn cover(&self, range: &KeyRange) -> bool {
        match (self.around(range.start()), range) {
            (None, _) => false,
            (Some(Interval { end: None, .. }), _) | (Some(_), KeyRange::One(_)) => true,
            (Some(Interval { end: Some(end), .. }), KeyRange::Span(_, to)) => to <= end,
            (Some(_), KeyRange::From(_)) => false,
        }
    }

    /// Returns whether the set contains every key of a sorted collection. `first_from(key)` returns the collection's
    /// first key at or after `key`. The cost depends on the number of intervals, not on the number of keys.
    pub fn cover_all(&self, first_from: impl Fn(&[u8]) -> Option<Bytes>) -> bool {
        let mut next = first_from(&[]);
        while let Some(key) = next {
            next = match self.around(&key) {
                None => return false,
                Some(Interval { end: None, .. }) => None,
                Some(Interval { end: Some(end), .. }) => first_from(end),
            };
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns all keys of length one to three over an alphabet of four letters.
    fn keys() -> Vec<Bytes> {
        let longer = |keys: &[Vec<u8>]| -> Vec<Vec<u8>> {
            let with =
                |key: &Vec<u8>| [0, b'a', b'b', 0xff].map(|letter| [key.as_slice(), &[letter]].concat());
            keys.iter().flat_map(with).collect()
        };
        let one = longer(&[vec![]]);
        let two = longer(&one);
        let three = longer(&two);
        one.into_iter().chain(two).chain(three).map(Bytes::from).collect()
    }

    fn any_range() -> impl Strategy<Value = KeyRange> {
        let all = keys();
        let key = || prop::sample::select(all.clone());
        prop_oneof![
            3 => key().prop_map(KeyRange::One),
            5 => (key(), key()).prop_map(|(from, to)| KeyRange::Span(from, to)),
            1 => key().prop_map(KeyRange::From),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        #[test]
        fn a_range_is_covered_if_each_of_its_keys_is_in_a_permitted_range(
            permitted in prop::collection::vec(any_range(), 0..8),
            wanted in any_range(),
        ) {
            let union = Intervals::union(permitted.iter().cloned());
            let is_permitted = |key: &[u8]| permitted.iter().any(|range| range.contains(key));
            // Also try each key with 0xff bytes appended, to stand in for the longer keys that the sample omits.
            let tried = keys().into_iter().flat_map(|key| [key.to_vec(), [key.as_ref(), &[0xff; 4]].concat()]);
            let expected = is_permitted(wanted.start())
                && tried.filter(|key| wanted.contains(key)).all(|key| is_permitted(&key));
            prop_assert_eq!(union.cover(&wanted), expected);
        }

        #[test]
        fn a_key_set_is_covered_if_each_key_is_covered(
            permitted in prop::collection::vec(any_range(), 0..8),
            attached in prop::collection::btree_set(prop::sample::select(keys()), 0..9),
        ) {
            let union = Intervals::union(permitted.into_iter());
            let each = attached.iter().all(|key| union.cover(&KeyRange::One(key.clone())));
            let first_from = |from: &[u8]| attached.iter().find(|key| key.as_ref() >= from).cloned();
            prop_assert_eq!(union.cover_all(first_from), each);
        }
    }

    #[test]
    fn adjacent_ranges_merge_but_not_across_a_gap_of_one_key() {
        let key = |text: &'static str| Bytes::from_static(text.as_bytes());
        let span = |from, to| KeyRange::Span(key(from), key(to));
        let union = Intervals::union([span("b", "c"), span("a", "b"), KeyRange::One(key("c"))].into_iter());
        assert!(union.cover(&span("a", "c\0")) && !union.cover(&span("a", "c\0\0")));
        let gap = Intervals::union([span("a", "b"), span("b\0", "c")].into_iter());
        assert!(!gap.cover(&span("a", "c")));
    }
}

//! Sorts records by their values without holding all values in memory.
//!
//! Each value is compared with a pivot value. The value's sort key consists of the position where it first differs from
//! the pivot, and an *excerpt*: a few of its bytes, starting at that position. Records with equal sort keys are sorted
//! again among themselves, with a new pivot. Because the excerpt skips the prefix shared with the pivot, one pass can
//! sort values that are equal or have a long common prefix.

use std::cmp::Ordering;

use bytes::Bytes;

/// Lower bound on the excerpt size in bytes. It applies even if the excerpts then exceed the memory budget.
const EXCERPT_BYTES_MIN: usize = 16;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SortKey {
    side: Ordering,
    /// Length of the prefix shared with the pivot. It is negated for values greater than the pivot, because among
    /// those, a shorter shared prefix means a greater value.
    shared: isize,
    excerpt: Box<[u8]>,
}

impl SortKey {
    fn new(value: &[u8], pivot: &[u8], excerpt_bytes: usize) -> Self {
        let side = value.cmp(pivot);
        let shared = match side {
            Ordering::Equal => value.len(),
            _ => value.iter().zip(pivot).take_while(|(a, b)| a == b).count(),
        };
        let excerpt = value[shared..value.len().min(shared + excerpt_bytes)].into();
        Self { side, shared: shared.cast_signed() * if side.is_gt() { -1 } else { 1 }, excerpt }
    }
}

/// Sorts records by the values that `read` returns, and keeps the order of ties. The excerpts in all sort keys together
/// take about `budget_bytes` of memory.
pub(super) fn sort_by_value<T: Clone, E>(
    records: &mut [T],
    descending: bool,
    budget_bytes: usize,
    read: impl Fn(&T) -> Result<Bytes, E>,
) -> Result<(), E> {
    let mut unsorted = vec![records];
    while let Some(mut group) = unsorted.pop() {
        if group.len() < 2 {
            continue;
        }
        let pivot = read(&group[group.len() / 2])?;
        let excerpt_bytes = (budget_bytes / group.len()).max(EXCERPT_BYTES_MIN);
        let key = |record: &T| Ok((SortKey::new(&read(record)?, &pivot, excerpt_bytes), record.clone()));
        let mut keyed = group.iter().map(key).collect::<Result<Vec<_>, E>>()?;
        keyed.sort_by(|(a, _), (b, _)| if descending { b.cmp(a) } else { a.cmp(b) });
        for ties in keyed.chunk_by(|(a, _), (b, _)| a == b) {
            let (slots, rest) = group.split_at_mut(ties.len());
            group = rest;
            slots.iter_mut().zip(ties).for_each(|(slot, (_, record))| slot.clone_from(record));
            // Only ties with a full-length excerpt need another pass. A shorter excerpt extends to the end of the
            // value, so the tied values are equal.
            if ties.len() > 1 && ties[0].0.excerpt.len() == excerpt_bytes {
                unsorted.push(slots);
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn order_equals_that_of_a_stable_sort(runs in vec(vec(0..3_u8, 0..6), 0..80), descending: bool) {
            // Runs of equal bytes give many values the same excerpt.
            let values: Vec<Bytes> = runs.iter().map(|runs| runs.iter().flat_map(|byte| [*byte; 8]).collect()).collect();
            let mut sorted: Vec<usize> = (0..values.len()).collect();
            let mut expected = sorted.clone();
            expected.sort_by(|a, b| if descending { values[*b].cmp(&values[*a]) } else { values[*a].cmp(&values[*b]) });
            sort_by_value(&mut sorted, descending, 0, |index| Ok::<_, ()>(values[*index].clone())).unwrap();
            prop_assert_eq!(sorted, expected);
        }
    }
}

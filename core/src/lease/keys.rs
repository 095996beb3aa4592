//! The set of keys attached to a lease, in byte order.
//!
//! Most leases have one key, some have a hundred thousand. Sets of up to 16 keys use a sorted list, because a tree
//! costs hundreds of bytes even for one key. Larger sets use a tree.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

const LISTED_MAX: usize = 16;

/// A set of keys, ordered bytewise. Clones share a large set until it changes.
#[derive(Clone, Debug, Default)]
pub struct LeaseKeys(Repr);

#[derive(Clone, Debug)]
enum Repr {
    /// Sorted, with at most [`LISTED_MAX`] keys.
    List(Vec<Bytes>),
    Tree(Arc<BTreeSet<Bytes>>),
}

impl Default for Repr {
    fn default() -> Self {
        Self::List(Vec::new())
    }
}

impl LeaseKeys {
    /// Adds a key and returns whether it was new.
    pub(super) fn insert(&mut self, key: Bytes) -> bool {
        match &mut self.0 {
            Repr::List(list) => match list.binary_search(&key) {
                Ok(_) => false,
                Err(at) if list.len() < LISTED_MAX => {
                    if list.is_empty() {
                        list.reserve_exact(1);
                    }
                    list.insert(at, key);
                    true
                }
                Err(_) => {
                    let mut tree: BTreeSet<Bytes> = std::mem::take(list).into_iter().collect();
                    tree.insert(key);
                    self.0 = Repr::Tree(tree.into());
                    true
                }
            },
            Repr::Tree(tree) => Arc::make_mut(tree).insert(key),
        }
    }

    /// Removes a key and returns whether it was present.
    pub(super) fn remove(&mut self, key: &[u8]) -> bool {
        match &mut self.0 {
            Repr::List(list) => match list.binary_search_by(|listed| listed.as_ref().cmp(key)) {
                Ok(at) => {
                    list.remove(at);
                    true
                }
                Err(_) => false,
            },
            Repr::Tree(tree) => Arc::make_mut(tree).remove(key),
        }
    }

    /// Returns whether the key is attached to the lease.
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.0 {
            Repr::List(list) => list.binary_search_by(|listed| listed.as_ref().cmp(key)).is_ok(),
            Repr::Tree(tree) => tree.contains(key),
        }
    }

    /// Returns the first key at or after `from`.
    pub fn first_from(&self, from: &[u8]) -> Option<&Bytes> {
        match &self.0 {
            Repr::List(list) => list.get(list.partition_point(|listed| listed.as_ref() < from)),
            Repr::Tree(tree) => tree.range::<[u8], _>((Bound::Included(from), Bound::Unbounded)).next(),
        }
    }

    /// Returns the number of keys.
    pub fn len(&self) -> usize {
        match &self.0 {
            Repr::List(list) => list.len(),
            Repr::Tree(tree) => tree.len(),
        }
    }

    /// Returns whether no key is attached to the lease.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Iterates over the keys in byte order.
    pub fn iter(&self) -> impl Iterator<Item = &Bytes> {
        let (list, tree) = match &self.0 {
            Repr::List(list) => (Some(list), None),
            Repr::Tree(tree) => (None, Some(&**tree)),
        };
        list.into_iter().flatten().chain(tree.into_iter().flatten())
    }

    /// Converts the set into a list in byte order.
    pub(super) fn into_sorted(self) -> Vec<Bytes> {
        match self.0 {
            Repr::List(list) => list,
            Repr::Tree(tree) => Arc::unwrap_or_clone(tree).into_iter().collect(),
        }
    }
}

impl PartialEq for LeaseKeys {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for LeaseKeys {}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn lease_keys_behave_like_a_sorted_set_at_any_size(
            steps in prop::collection::vec((any::<bool>(), 0u8..40), 0..200)
        ) {
            let mut keys = LeaseKeys::default();
            let mut model = BTreeSet::new();
            for (add, byte) in steps {
                let key = Bytes::from(vec![byte]);
                if add {
                    prop_assert_eq!(keys.insert(key.clone()), model.insert(key));
                } else {
                    prop_assert_eq!(keys.remove(&key), model.remove(&key));
                    prop_assert!(!keys.contains(&key));
                }
                prop_assert_eq!(keys.len(), model.len());
                prop_assert!(keys.iter().eq(model.iter()));
                prop_assert_eq!(keys.first_from(&[byte]), model.range(Bytes::from(vec![byte])..).next());
            }
            prop_assert!(keys.into_sorted().into_iter().eq(model));
        }
    }
}

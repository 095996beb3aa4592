//! Replaces the secrets in the text of an item, without changing its meaning.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use folkmoot_formats::slots::{ItemText, NOT_REPLACEABLE, Replacements, Scalar, means_the_same, number_in};

use super::masking::{Leaf, Placed};

/// Replaces the `leaves` of an item by the results of `convert`.
///
/// Fails unless writing the old values into the same slots would give each kind of reader the same documents. So an
/// encryption cannot change the meaning of an item.
pub(crate) fn rewrite(
    path: &str,
    bytes: &Bytes,
    leaves: &[Leaf],
    mut convert: impl FnMut(&Leaf, &Scalar) -> Result<Scalar, String>,
) -> Result<Bytes, String> {
    if leaves.is_empty() {
        return Ok(bytes.clone());
    }
    let item = ItemText::new(path, bytes).ok_or(NOT_REPLACEABLE)?;
    let indexes = locate(&item, leaves).ok_or(NOT_REPLACEABLE)?;

    let old: Replacements = indexes.iter().map(|index| (*index, item.slots[*index].value.clone())).collect();
    if !old.values().all(Scalar::is_writable) || !means_the_same(path, bytes, &item.replace(&old)?) {
        return Err(NOT_REPLACEABLE.to_owned());
    }

    let mut new = Replacements::new();
    for (index, leaf) in BTreeMap::from_iter(indexes.into_iter().zip(leaves)) {
        new.insert(index, convert(leaf, &old[&index]).map_err(|why| leaf.error(&why))?);
    }
    item.replace(&new)
}

/// Returns the index of the slot of each leaf. YAML's aliases let several leaves share one.
fn locate(item: &ItemText<'_>, leaves: &[Leaf]) -> Option<Vec<usize>> {
    let texts: BTreeSet<_> = leaves.iter().map(|leaf| &leaf.text).collect();
    let probe = Placed::new(item.path, &item.numbered(|value| texts.contains(&value.text))?)?;

    let index_of = |leaf: &Leaf| {
        let index = number_in(probe.at(&leaf.place)?)?;
        (item.slots.get(index)?.value.text == leaf.text).then_some(index)
    };
    leaves.iter().map(index_of).collect()
}

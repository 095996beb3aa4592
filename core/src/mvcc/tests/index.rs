//! Compares the tree with the standard library's `BTreeMap`.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use crate::mvcc::content::Content;
use crate::mvcc::index::{Live, Tree, TreeBuilder};
use crate::types::KeyRange;

fn live(key: &[u8], version: i64) -> Live {
    Live {
        content: Content::new(&Bytes::copy_from_slice(key), &"value".into()),
        create_revision: 0,
        mod_main: 0,
        version,
        lease: 0,
        mod_sub: 0,
        value_bytes: 0,
    }
}

type Model = BTreeMap<Vec<u8>, i64>;

fn content(tree: &Tree) -> Vec<(Vec<u8>, i64)> {
    tree.iter().map(|live| (live.key().to_vec(), live.version)).collect()
}

fn put(tree: &mut Tree, key: &[u8], version: i64) {
    tree.upsert(key, |record| match record {
        Some(record) => {
            record.version = version;
            None
        }
        None => Some(live(key, version)),
    });
}

#[derive(Clone, Debug)]
enum Op {
    Put(Vec<u8>),
    Change(Vec<u8>),
    Remove(Vec<u8>),
    Snapshot,
    Forget,
    Range(Vec<u8>, Vec<u8>),
    /// Puts many adjacent keys, so that nodes split and merge.
    PutMany(u16, u16),
    RemoveMany(u16, u16),
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        (0u16..2000).prop_map(|n| n.to_be_bytes().to_vec()),
        prop::collection::vec(prop_oneof![Just(0u8), Just(0xff), any::<u8>()], 0..4),
        // Keys whose shared prefix is close to the maximum prefix length that a node stores.
        (32usize..45, prop::option::of(0u16..300)).prop_map(|(same, n)| {
            let rest = n.map(u16::to_be_bytes);
            [&[7; 45][..same], rest.as_ref().map_or(&[][..], |rest| rest)].concat()
        }),
    ]
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        4 => key().prop_map(Op::Put),
        2 => key().prop_map(Op::Change),
        4 => key().prop_map(Op::Remove),
        1 => Just(Op::Snapshot),
        1 => Just(Op::Forget),
        3 => (key(), key()).prop_map(|(from, to)| Op::Range(from, to)),
        2 => (0u16..2000, 0u16..400).prop_map(|(from, count)| Op::PutMany(from, count)),
        2 => (prop_oneof![Just(0), 0u16..2000], 0u16..2500).prop_map(|(from, count)| Op::RemoveMany(from, count)),
    ]
}

fn many(from: u16, count: u16) -> impl Iterator<Item = Vec<u8>> {
    // Not in key order.
    (0..count).map(move |n| (from + (u32::from(n) * 7919 % u32::from(count)) as u16).to_be_bytes().to_vec())
}

fn assert_same_range(tree: &Tree, model: &Model, from: &[u8], to: &[u8]) {
    assert_eq!(tree.get(from).map(|live| live.version), model.get(from).copied());
    let from = Bytes::copy_from_slice(from);
    let to = Bytes::copy_from_slice(to);
    // Must not panic, whether or not the keys exist.
    tree.prefetch([&from[..], &to[..]].into_iter());
    for range in [
        KeyRange::One(from.clone()),
        KeyRange::Span(from.clone(), to.clone()),
        KeyRange::From(from.clone()),
        KeyRange::From(Bytes::new()),
    ] {
        let expected: Vec<_> = model.keys().filter(|key| range.contains(key)).cloned().collect();
        assert_eq!(tree.count(&range), expected.len(), "{range:?}");
        let found: Vec<_> = tree.range(&range).map(|live| live.key().to_vec()).collect();
        assert_eq!(found, expected, "{range:?}");
    }
}

#[test]
fn a_prefetch_reaches_the_record_of_each_key() {
    let key = |number: u16| Bytes::copy_from_slice(&number.to_be_bytes());
    let mut tree = Tree::default();
    (0..5000).for_each(|number| put(&mut tree, &key(number), number.into()));
    let keys = [4999, 0, 32, 1024].map(key);
    let reached = tree.prefetch(keys.iter().map(|key| &key[..])).map(|live| live.map(|live| live.version));
    assert_eq!(reached[..5], [Some(4999), Some(0), Some(32), Some(1024), None]);
}

proptest! {
    #[test]
    fn the_tree_matches_a_sorted_map_and_its_snapshots_are_immutable(
        // Enough initial keys for the tree to have inner nodes below the root.
        start in 0u16..3000,
        with_full_nodes: bool,
        ops in prop::collection::vec(op(), 1..60),
    ) {
        let mut model: Model = (0..start).map(|n| (n.to_be_bytes().to_vec(), i64::from(n))).collect();
        let mut tree = Tree::default();
        if with_full_nodes {
            model.iter().for_each(|(key, version)| put(&mut tree, key, *version));
        } else {
            let mut builder = TreeBuilder::default();
            model.iter().for_each(|(key, version)| builder.push(live(key, *version)));
            tree = builder.finish();
        }
        tree.check();
        let mut snapshots: Vec<(Tree, Model)> = Vec::new();
        for (step, op) in ops.into_iter().enumerate() {
            let version = 10_000 + step as i64;
            match op {
                Op::Put(key) => {
                    put(&mut tree, &key, version);
                    model.insert(key, version);
                }
                Op::Change(key) => {
                    let found = tree.get_mut(&key).map(|live| live.version = version).is_some();
                    prop_assert_eq!(found, model.get_mut(&key).map(|known| *known = version).is_some());
                }
                Op::Remove(key) => {
                    prop_assert_eq!(tree.remove(&key).map(|live| live.version), model.remove(&key));
                }
                Op::Snapshot => snapshots.push((tree.clone(), model.clone())),
                Op::Forget => drop(snapshots.pop()),
                Op::Range(from, to) => assert_same_range(&tree, &model, &from, &to),
                Op::PutMany(from, count) => for key in many(from, count) {
                    put(&mut tree, &key, version);
                    model.insert(key, version);
                },
                Op::RemoveMany(from, count) => for key in many(from, count) {
                    prop_assert_eq!(tree.remove(&key).map(|live| live.version), model.remove(&key));
                },
            }
            prop_assert_eq!(tree.len(), model.len());
        }
        tree.check();
        prop_assert_eq!(content(&tree), model.clone().into_iter().collect::<Vec<_>>());
        for (tree, model) in snapshots {
            tree.check();
            prop_assert_eq!(content(&tree), model.into_iter().collect::<Vec<_>>());
        }
    }
}

#[test]
fn a_key_below_the_only_child_of_a_node_hides_no_other_key() {
    let job = |n: usize| format!("job/{n:06}").into_bytes();
    for below in ["app/config/settings", "app/zzzzzzz"] {
        // Ascending puts fill the nodes, so that the first inner node shrinks to one child before it is merged.
        let mut rest = Tree::default();
        (0..2200).for_each(|n| put(&mut rest, &job(n), 1));
        for removed in 0..1100 {
            let mut tree = rest.clone();
            put(&mut tree, below.as_bytes(), 1);
            tree.check();
            assert!((removed..2200).all(|n| tree.get(&job(n)).is_some()), "{below} {removed}");
            assert!(rest.remove(&job(removed)).is_some());
        }
    }
}

#[test]
fn a_tree_can_be_filled_and_emptied_in_any_direction() {
    let key = |n: u32| n.to_be_bytes();
    for (insert_up, remove_up) in [(true, true), (true, false), (false, true), (false, false)] {
        let order =
            |up: bool| -> Vec<u32> { if up { (0..5000).collect() } else { (0..5000).rev().collect() } };
        let mut tree = Tree::default();
        for n in order(insert_up) {
            put(&mut tree, &key(n), 1);
        }
        tree.check();
        for (gone, n) in order(remove_up).into_iter().enumerate() {
            assert!(tree.remove(&key(n)).is_some());
            assert!(tree.remove(&key(n)).is_none());
            assert_eq!(tree.len(), 4999 - gone);
            if gone % 500 == 0 {
                tree.check();
            }
        }
        tree.check();
        assert_eq!(tree.iter().count(), 0);
    }
}

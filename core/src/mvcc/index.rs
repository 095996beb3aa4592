//! In-memory index of the live keys: a copy-on-write B+tree that tracks the number of keys in each subtree.
//!
//! A [`Tree`] is a handle on a root node. Cloning it costs one reference count and gives a snapshot that never changes.
//! A write copies only those nodes on its path that are shared with a snapshot, and updates the rest in place.
//!
//! Invariants: keys ascend; all leaves have the same depth; a node other than the root is never empty; a child's `low`
//! is a lower bound on its keys, and is greater than every key of its left sibling; `count` is the number of keys in a
//! child's subtree. A node that becomes less than a quarter full is merged with a neighbour if both fit into one, which
//! keeps the depth logarithmic.

use std::hint::black_box;
use std::sync::Arc;

use bytes::Bytes;

use super::content::Content;
use super::node::{Keyed, NODE_MAX, Sorted};
use crate::types::{KeyRange, LeaseId, Revision};

const NODE_MIN: usize = NODE_MAX / 4;
/// Number of lookups that [`Tree::prefetch`] interleaves.
pub const PREFETCH_KEYS_MAX: usize = 16;

/// A live key. A store may hold millions of these, so the fields are packed: the revision is split into two numbers,
/// and the lease is a raw `i64` id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Live {
    /// The key, and the value if it is in memory. Most values of a large store are only in the engine.
    pub content: Content,
    /// Main revision of the put that created the key.
    pub create_revision: i64,
    /// Main revision of the last put.
    pub mod_main: i64,
    /// Puts since creation.
    pub version: i64,
    /// Lease id, or 0 for none.
    pub lease: i64,
    /// Sub revision of the last put.
    pub mod_sub: u32,
    /// Length of the value in bytes, even when the value is not in memory.
    pub value_bytes: u32,
}

const _: () = assert!(size_of::<Live>() <= 56);

impl Live {
    #[inline]
    pub fn key(&self) -> &[u8] {
        self.content.key()
    }

    /// Returns the value, unless it must be read from the engine.
    pub fn cached_value(&self) -> Option<Bytes> {
        self.content.value().cloned().or_else(|| (self.value_bytes == 0).then(Bytes::new))
    }

    /// Returns the revision of the last put.
    pub fn revision(&self) -> Revision {
        Revision { main: self.mod_main, sub: self.mod_sub }
    }

    pub fn lease(&self) -> Option<LeaseId> {
        LeaseId::from_wire(self.lease)
    }
}

#[derive(Clone)]
enum Node {
    Leaf(Sorted<Live>),
    Inner(Sorted<Child>),
}

#[derive(Clone)]
struct Child {
    /// A key without a value.
    low: Content,
    count: usize,
    node: Arc<Node>,
}

impl Keyed for Live {
    #[inline]
    fn key(&self) -> &[u8] {
        self.content.key()
    }
}

impl Keyed for Child {
    #[inline]
    fn key(&self) -> &[u8] {
        self.low.key()
    }
}

impl Node {
    fn len(&self) -> usize {
        match self {
            Self::Leaf(records) => records.len(),
            Self::Inner(children) => children.len(),
        }
    }

    /// Wraps this node, which must not be empty, as an entry of its parent.
    fn into_child(self) -> Child {
        let (low, count) = match &self {
            Self::Leaf(records) => (records[0].content.without_value(), records.len()),
            Self::Inner(children) => {
                (children[0].low.clone(), children.iter().map(|child| child.count).sum())
            }
        };
        Child { low, count, node: Arc::new(self) }
    }
}

/// Returns the index of the child that may hold `key`.
fn child_at(children: &Sorted<Child>, key: &[u8]) -> usize {
    match children.search(key) {
        Ok(at) => at,
        Err(at) => at.saturating_sub(1),
    }
}

/// Counted copy-on-write B+tree of the live keys; see the module.
#[derive(Clone)]
pub(super) struct Tree {
    root: Arc<Node>,
    len: usize,
}

impl Default for Tree {
    fn default() -> Self {
        Self { root: Arc::new(Node::Leaf(Sorted::default())), len: 0 }
    }
}

/// Builds a tree bottom-up, with full nodes.
#[derive(Default)]
pub(super) struct TreeBuilder {
    leaves: Vec<Child>,
    leaf: Vec<Live>,
}

impl TreeBuilder {
    /// Adds a record. Its key must be greater than all earlier ones.
    pub fn push(&mut self, record: Live) {
        self.leaf.push(record);
        if self.leaf.len() == NODE_MAX {
            self.close_leaf();
        }
    }

    /// Adds the records of `other`. Their keys must be greater than all earlier ones.
    pub fn append(&mut self, other: Self) {
        self.close_leaf();
        self.leaves.extend(other.leaves);
        self.leaf = other.leaf;
    }

    fn close_leaf(&mut self) {
        if self.leaf.is_empty() {
            return;
        }
        let records = std::mem::replace(&mut self.leaf, Vec::with_capacity(NODE_MAX));
        self.leaves.push(Node::Leaf(Sorted::from(records)).into_child());
    }

    pub fn finish(mut self) -> Tree {
        self.close_leaf();
        let mut level = self.leaves;
        while level.len() > 1 {
            level = chunks(level).map(|children| Node::Inner(Sorted::from(children)).into_child()).collect();
        }
        level.pop().map_or_else(Tree::default, |root| Tree { root: root.node, len: root.count })
    }
}

impl Tree {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn get(&self, key: &[u8]) -> Option<&Live> {
        let mut node = &self.root;
        loop {
            match node.as_ref() {
                Node::Leaf(records) => return records.find(key).map(|at| &records[at]),
                Node::Inner(children) => node = &children[child_at(children, key)].node,
            }
        }
    }

    /// Reads the memory that [`Self::get`] needs for the first [`PREFETCH_KEYS_MAX`] keys, and discards it. Returns
    /// the record that most likely has each key. Does nothing for a single key, which would gain nothing.
    ///
    /// Each step runs for all keys before the next one starts. The loads in the short loops do not depend on each
    /// other, so the CPU waits for their cache misses at the same time.
    pub fn prefetch<'k>(
        &self,
        all_keys: impl Iterator<Item = &'k [u8]>,
    ) -> [Option<&Live>; PREFETCH_KEYS_MAX] {
        let mut keys = [&[][..]; PREFETCH_KEYS_MAX];
        let count = keys.iter_mut().zip(all_keys).map(|(slot, key)| *slot = key).count();
        let keys = &keys[..count];
        let mut nodes = [&self.root; PREFETCH_KEYS_MAX];
        let mut records = [None; PREFETCH_KEYS_MAX];
        let mut is_inner = count > 1;
        while std::mem::take(&mut is_inner) {
            for node in nodes.map(|node| &**node) {
                match node {
                    Node::Leaf(records) => records.touch(),
                    Node::Inner(children) => children.touch(),
                }
            }
            for ((node, record), key) in nodes.iter_mut().zip(&mut records).zip(keys) {
                match &***node {
                    Node::Leaf(records) => *record = records.guess(key),
                    Node::Inner(children) => {
                        *node = &children[child_at(children, key)].node;
                        is_inner = true;
                    }
                }
            }
            // Load the pointers to the children here, so that the next step does not wait for each in turn.
            for node in nodes {
                black_box(Arc::as_ptr(node));
            }
        }
        // A record and a key may each span two cache lines, so read several parts of both.
        for live in records.iter().flatten() {
            black_box((live.key().len(), live.create_revision, live.value_bytes));
        }
        for live in records.iter().flatten() {
            black_box((live.key().first().copied(), live.key().last().copied()));
        }
        records
    }

    /// Returns a mutable reference to a key's record. The caller must not change the record's key.
    pub fn get_mut(&mut self, key: &[u8]) -> Option<&mut Live> {
        let mut node = &mut self.root;
        loop {
            match Arc::make_mut(node) {
                Node::Leaf(records) => return records.find(key).map(|at| &mut records[at]),
                Node::Inner(children) => {
                    let at = child_at(children, key);
                    node = &mut children[at].node;
                }
            }
        }
    }

    /// Calls `change` with a mutable reference to the record for `key`. If there is none, `change` gets `None` and may
    /// return a record to insert, which must have that key.
    pub fn upsert(&mut self, key: &[u8], change: impl FnOnce(Option<&mut Live>) -> Option<Live>) {
        let grown = upsert_in(&mut self.root, key, change);
        self.len += usize::from(grown.inserted);
        if let Some(right) = grown.split {
            let left_root = self.root.clone();
            let low = match left_root.as_ref() {
                Node::Leaf(records) => records[0].content.without_value(),
                Node::Inner(children) => children[0].low.clone(),
            };
            let left = Child { low, count: self.len - right.count, node: left_root };
            self.root = Arc::new(Node::Inner(Sorted::from(vec![left, right])));
        }
    }

    pub fn remove(&mut self, key: &[u8]) -> Option<Live> {
        let removed = remove_in(&mut self.root, key)?;
        self.len -= 1;
        while let Node::Inner(children) = self.root.as_ref() {
            match &children[..] {
                [] => self.root = Arc::new(Node::Leaf(Sorted::default())),
                [only] => self.root = only.node.clone(),
                _ => break,
            }
        }
        Some(removed)
    }

    /// Returns the number of keys below `key`.
    fn rank(&self, key: &[u8]) -> usize {
        let mut node = &self.root;
        let mut below = 0;
        loop {
            match node.as_ref() {
                Node::Leaf(records) => {
                    return below + records.search(key).unwrap_or_else(|at| at);
                }
                Node::Inner(children) => {
                    let at = child_at(children, key);
                    below += children[..at].iter().map(|child| child.count).sum::<usize>();
                    node = &children[at].node;
                }
            }
        }
    }

    /// Returns the number of keys in a range, without visiting them.
    pub fn count(&self, range: &KeyRange) -> usize {
        match range {
            KeyRange::One(key) => usize::from(self.get(key).is_some()),
            KeyRange::Span(from, to) => self.rank(to).saturating_sub(self.rank(from)),
            KeyRange::From(from) => self.len - self.rank(from),
        }
    }

    /// Returns the records of a range in key order.
    pub fn range<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = &'a Live> {
        let end: Option<&[u8]> = match range {
            KeyRange::One(key) | KeyRange::Span(_, key) => Some(key),
            KeyRange::From(_) => None,
        };
        let one = matches!(range, KeyRange::One(_));
        self.iter_from(range.start()).take_while(move |record| match end {
            Some(end) => record.key() < end || (one && record.key() == end),
            None => true,
        })
    }

    /// Returns all records in key order.
    pub fn iter(&self) -> Iter<'_> {
        self.iter_from(&[])
    }

    fn iter_from(&self, key: &[u8]) -> Iter<'_> {
        let mut iter = Iter { path: Vec::new(), leaf: [].iter() };
        let mut node = &self.root;
        loop {
            match node.as_ref() {
                Node::Leaf(records) => {
                    let start = records.search(key).unwrap_or_else(|at| at);
                    iter.leaf = records[start..].iter();
                    return iter;
                }
                Node::Inner(children) => {
                    let at = child_at(children, key);
                    iter.path.push(children[at + 1..].iter());
                    node = &children[at].node;
                }
            }
        }
    }
}

/// Splits a list into chunks of [`NODE_MAX`] items, one for each node.
fn chunks<T>(items: Vec<T>) -> impl Iterator<Item = Vec<T>> {
    let mut items = items.into_iter();
    std::iter::from_fn(move || {
        let chunk: Vec<T> = items.by_ref().take(NODE_MAX).collect();
        (!chunk.is_empty()).then_some(chunk)
    })
}

struct Insertion {
    inserted: bool,
    /// The upper half, if the node was split.
    split: Option<Child>,
}

fn upsert_in(
    node: &mut Arc<Node>,
    key: &[u8],
    change: impl FnOnce(Option<&mut Live>) -> Option<Live>,
) -> Insertion {
    match Arc::make_mut(node) {
        Node::Leaf(records) => match records.search(key) {
            Ok(at) => {
                change(Some(&mut records[at]));
                Insertion { inserted: false, split: None }
            }
            Err(at) => {
                let Some(record) = change(None) else { return Insertion { inserted: false, split: None } };
                assert_eq!(record.key(), key);
                let split = records.insert(at, record).map(|upper| Node::Leaf(upper).into_child());
                Insertion { inserted: true, split }
            }
        },
        Node::Inner(children) => {
            let at = child_at(children, key);
            let grown = upsert_in(&mut children[at].node, key, change);
            children[at].count += usize::from(grown.inserted);
            if grown.inserted && at == 0 && key < children[0].low.key() {
                let low = match children[0].node.as_ref() {
                    Node::Leaf(records) => records[0].content.without_value(),
                    Node::Inner(children) => children[0].low.clone(),
                };
                children.set_first(|child| child.low = low);
            }
            let Some(right) = grown.split else { return grown };
            children[at].count -= right.count;
            let split = children.insert(at + 1, right).map(|upper| Node::Inner(upper).into_child());
            Insertion { inserted: true, split }
        }
    }
}

fn remove_in(node: &mut Arc<Node>, key: &[u8]) -> Option<Live> {
    match Arc::make_mut(node) {
        Node::Leaf(records) => records.find(key).map(|at| records.remove(at)),
        Node::Inner(children) => {
            let at = child_at(children, key);
            let removed = remove_in(&mut children[at].node, key)?;
            children[at].count -= 1;
            if children[at].node.len() < NODE_MIN {
                merge(children, at);
            }
            Some(removed)
        }
    }
}

/// Merges the underfull child at index `at` with a neighbour if both fit into one node. An empty child with no siblings
/// is removed.
fn merge(children: &mut Sorted<Child>, at: usize) {
    if children.len() == 1 {
        if children[0].node.len() == 0 {
            children.remove(0);
        }
        return;
    }
    let left = at.saturating_sub(1);
    if children[left].node.len() + children[left + 1].node.len() > NODE_MAX {
        return;
    }
    let right = children.remove(left + 1);
    let left = &mut children[left];
    left.count += right.count;
    match (Arc::make_mut(&mut left.node), Arc::unwrap_or_clone(right.node)) {
        (Node::Leaf(records), Node::Leaf(more)) => records.append(more),
        (Node::Inner(children), Node::Inner(more)) => children.append(more),
        _ => unreachable!("all leaves have the same depth"),
    }
}

/// Iterator over records in key order.
pub(super) struct Iter<'a> {
    /// For each inner node above the current leaf, the children still to visit.
    path: Vec<std::slice::Iter<'a, Child>>,
    leaf: std::slice::Iter<'a, Live>,
}

impl<'a> Iterator for Iter<'a> {
    type Item = &'a Live;

    fn next(&mut self) -> Option<&'a Live> {
        loop {
            if let Some(record) = self.leaf.next() {
                return Some(record);
            }
            let mut node = loop {
                match self.path.last_mut()?.next() {
                    Some(child) => break &child.node,
                    None => drop(self.path.pop()),
                }
            };
            loop {
                match node.as_ref() {
                    Node::Leaf(records) => {
                        self.leaf = records.iter();
                        break;
                    }
                    Node::Inner(children) => {
                        let (first, rest) = children.split_first().expect("no inner node is empty");
                        self.path.push(rest.iter());
                        node = &first.node;
                    }
                }
            }
        }
    }
}

#[cfg(test)]
impl Tree {
    /// Checks the invariants of the module.
    pub fn check(&self) {
        fn walk(node: &Node, root: bool) -> (usize, usize) {
            assert!(root || node.len() > 0, "an empty node");
            assert!(node.len() <= NODE_MAX, "a node of {}", node.len());
            match node {
                Node::Leaf(records) => {
                    records.check();
                    (records.len(), 0)
                }
                Node::Inner(children) => {
                    children.check();
                    let mut depth = None;
                    for (at, child) in children.iter().enumerate() {
                        let (count, below) = walk(&child.node, false);
                        assert_eq!(count, child.count);
                        assert_eq!(*depth.get_or_insert(below), below);
                        let all = Tree { root: child.node.clone(), len: count };
                        let keys: Vec<_> = all.iter().map(|record| record.key()).collect();
                        assert!(child.low.key() <= keys[0] && child.low.value().is_none());
                        assert!(
                            children.get(at + 1).is_none_or(|next| *keys.last().unwrap() < next.low.key())
                        );
                    }
                    (children.iter().map(|child| child.count).sum(), depth.unwrap() + 1)
                }
            }
        }
        assert_eq!(walk(&self.root, true).0, self.len);
        assert!(self.iter().is_sorted_by(|a, b| a.key() < b.key()));
    }
}

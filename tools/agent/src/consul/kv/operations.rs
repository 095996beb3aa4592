//! Evaluates Consul's operations on a snapshot. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::Deserialize;

use super::layout::{Entry, Folder, Meta};
use super::snapshot::{Selection, Snapshot};

/// The verbs of Consul's transactions.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verb {
    Set,
    Cas,
    Lock,
    Unlock,
    Delete,
    DeleteCas,
    DeleteTree,
    Get,
    GetOrEmpty,
    GetTree,
    CheckIndex,
    CheckSession,
    CheckNotExists,
}

impl Verb {
    pub fn is_write(self) -> bool {
        use Verb::{Cas, Delete, DeleteCas, DeleteTree, Lock, Set, Unlock};
        matches!(self, Set | Cas | Lock | Unlock | Delete | DeleteCas | DeleteTree)
    }

    /// Returns whether the key of the operation is a prefix.
    pub fn is_of_tree(self) -> bool {
        matches!(self, Self::GetTree | Self::DeleteTree)
    }
}

#[derive(Clone, Debug)]
pub struct Operation {
    pub verb: Verb,
    pub key: String,
    pub value: Bytes,
    pub flags: u64,
    /// The expected `ModifyIndex`.
    pub index: u64,
    pub session: String,
}

/// The reason why an operation fails its transaction.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Refusal {
    Missing,
    Exists,
    StaleIndex,
    Held,
    NotHeld,
    Delayed,
    UnknownSession,
}

impl Refusal {
    /// Returns the text for the client. Applications match some of these words: Patroni `invalid session`, Vault
    /// `failed session check`, and Orleans `index is stale`.
    pub fn describe(self, operation: &Operation) -> String {
        let text = match self {
            _ if operation.verb == Verb::CheckSession => {
                "failed session check, the session does not hold the key"
            }
            Self::Missing => "key doesn't exist",
            Self::Exists => "key exists",
            Self::StaleIndex => "index is stale, read the key again",
            Self::Held => "lock is already held by another session",
            Self::NotHeld => "lock isn't held by this session",
            Self::Delayed => "key is in the lock delay of an ended session, retry later",
            Self::UnknownSession => "invalid session, it has ended or never existed, create a new one",
        };
        format!("{text} key={:?}", operation.key)
    }
}

/// The net change of a transaction: first the trees are deleted, and then the keys are written.
#[derive(Clone, Debug, Default)]
pub struct Effect {
    pub deleted_trees: BTreeSet<String>,
    /// `None` deletes a key.
    pub keys: BTreeMap<String, Option<Entry>>,
}

impl Effect {
    pub fn is_empty(&self) -> bool {
        self.deleted_trees.is_empty() && self.keys.is_empty()
    }

    pub fn is_in_deleted_tree(&self, name: &str) -> bool {
        self.deleted_trees.iter().any(|tree| name.starts_with(tree))
    }
}

/// The result of one operation.
#[derive(Debug)]
pub enum Row {
    Key(String, Entry),
    /// Stands for the keys with this prefix at the snapshot's revision, after the changes of earlier operations.
    Tree(String, Effect),
}

/// The result of a transaction. With a refusal, its rows and its effect are void.
#[derive(Debug, Default)]
pub struct Outcome {
    pub rows: Vec<Row>,
    /// By the position of the operation.
    pub refusals: Vec<(usize, Refusal)>,
    pub effect: Effect,
}

/// Returns the records on which the outcome of operations depends.
pub fn selection(operations: &[Operation]) -> Selection {
    let mut selection = Selection::default();
    let mut selected = BTreeSet::new();
    for Operation { verb, key, session, .. } in operations {
        match verb {
            Verb::DeleteTree | Verb::GetTree => selection.add_locks(key),
            // Only these repeat a value in the response, and so count towards the limit each time.
            Verb::Get | Verb::GetOrEmpty => selection.add_entry(key),
            _ if selected.insert(key) => selection.add_entry(key),
            _ => {}
        }
        if *verb == Verb::Lock {
            selection.keys.extend([Folder::Delays.key(key), Folder::Sessions.key(session)]);
        }
    }
    selection
}

/// The write of a transaction, which gives its rows their indexes.
pub struct Commit {
    pub index: u64,
    /// The keys that it has written although they had changed since they were read, perhaps to the same content.
    pub overwritten: BTreeSet<String>,
}

impl Commit {
    /// Stands for a write that has not been sent.
    pub const PLANNED: Self = Self { index: u64::MAX, overwritten: BTreeSet::new() };
}

/// Evaluates operations in order.
pub fn evaluate(snapshot: &Snapshot, operations: &[Operation], commit: &Commit) -> Outcome {
    let mut evaluation = Evaluation { snapshot, commit, outcome: Outcome::default() };
    for (position, operation) in operations.iter().enumerate() {
        if let Err(refusal) = evaluation.apply(operation) {
            evaluation.outcome.refusals.push((position, refusal));
        }
    }

    // As in Consul, a lock delay hides all other refusals.
    let refusals = &mut evaluation.outcome.refusals;
    let is_delay = |(_, refusal): &(usize, Refusal)| *refusal == Refusal::Delayed;
    if refusals.iter().any(is_delay) {
        refusals.retain(is_delay);
    }
    evaluation.outcome
}

fn require(condition: bool, otherwise: Refusal) -> Result<(), Refusal> {
    if condition { Ok(()) } else { Err(otherwise) }
}

struct Evaluation<'a> {
    snapshot: &'a Snapshot,
    commit: &'a Commit,
    outcome: Outcome,
}

impl Evaluation<'_> {
    /// Returns a key as the earlier operations have left it.
    fn entry(&self, name: &str) -> Option<Entry> {
        let effect = &self.outcome.effect;
        match effect.keys.get(name) {
            Some(changed) => changed.clone(),
            None if effect.is_in_deleted_tree(name) => None,
            None => self.snapshot.entry(name),
        }
    }

    fn apply(&mut self, operation: &Operation) -> Result<(), Refusal> {
        let name = &operation.key;
        let found = self.entry(name);
        let exists = found.is_some();
        let old = found.unwrap_or_default();

        // A client cannot know the index of its own transaction. A match by chance would not hold at the commit.
        let is_rewritten = exists && self.outcome.effect.keys.contains_key(name);
        let has_index = old.modify_index == operation.index && !is_rewritten;
        let is_holder = old.holder().unwrap_or_default() == operation.session;

        // As in Consul, a plain write keeps the holder, but resets `LockIndex`.
        let meta = Meta { flags: operation.flags, lock_index: 0 };
        let mut new = Entry { value: operation.value.clone(), meta, ..old.clone() };

        match operation.verb {
            Verb::Set => self.write(name, new),
            Verb::Cas => {
                require(has_index, Refusal::StaleIndex)?;
                self.write(name, new);
            }
            Verb::Lock => {
                // A record without a lease would never end, and no agent writes one.
                let delay = self.snapshot.record(Folder::Delays, name);
                require(delay.is_none_or(|record| record.lease == 0), Refusal::Delayed)?;
                let session = self.snapshot.session(&operation.session).ok_or(Refusal::UnknownSession)?;
                require(old.lock.is_none() || is_holder, Refusal::Held)?;
                new.meta.lock_index = old.meta.lock_index.saturating_add(old.lock.is_none().into());
                new.lock = Some(session.lock(&operation.session));
                self.write(name, new);
            }
            Verb::Unlock => {
                require(!operation.session.is_empty(), Refusal::UnknownSession)?;
                require(is_holder, Refusal::NotHeld)?;
                new.meta.lock_index = old.meta.lock_index;
                new.lock = None;
                self.write(name, new);
            }
            Verb::Delete | Verb::DeleteCas if !exists => {}
            Verb::Delete | Verb::DeleteCas => {
                require(operation.verb == Verb::Delete || has_index, Refusal::StaleIndex)?;
                self.outcome.effect.keys.insert(name.clone(), None);
            }
            Verb::DeleteTree => self.delete_tree(name),
            Verb::Get | Verb::GetOrEmpty => {
                require(exists || operation.verb == Verb::GetOrEmpty, Refusal::Missing)?;
                self.outcome.rows.push(Row::Key(name.clone(), old));
            }
            Verb::GetTree => self.get_tree(name),
            Verb::CheckIndex => {
                require(exists, Refusal::Missing)?;
                require(has_index, Refusal::StaleIndex)?;
                self.report_without_value(name, old);
            }
            Verb::CheckSession => {
                // In a full store, the lock of an ended session can stay.
                let has_ended = old.holder().is_some_and(|id| self.snapshot.session(id).is_none());
                require(exists && is_holder && !has_ended, Refusal::NotHeld)?;
                self.report_without_value(name, old);
            }
            Verb::CheckNotExists => require(!exists, Refusal::Exists)?,
        }
        Ok(())
    }

    /// Writes a key, unless that would change nothing. `entry` still has the old indexes.
    fn write(&mut self, name: &str, mut entry: Entry) {
        if self.entry(name).as_ref() != Some(&entry) || self.commit.overwritten.contains(name) {
            let stored = self.snapshot.record(Folder::Values, name);
            entry.create_index =
                stored.map_or(self.commit.index, |value| value.create_revision.unsigned_abs());
            entry.modify_index = self.commit.index;
            self.outcome.effect.keys.insert(name.to_owned(), Some(entry.clone()));
        }
        self.report_without_value(name, entry);
    }

    fn report_without_value(&mut self, name: &str, entry: Entry) {
        self.outcome.rows.push(Row::Key(name.to_owned(), Entry { value: Bytes::new(), ..entry }));
    }

    fn delete_tree(&mut self, tree: &str) {
        let effect = &mut self.outcome.effect;
        effect.keys.retain(|name, _| !name.starts_with(tree));
        if !effect.is_in_deleted_tree(tree) {
            effect.deleted_trees.retain(|inner| !inner.starts_with(tree));
            effect.deleted_trees.insert(tree.to_owned());
        }
    }

    fn get_tree(&mut self, tree: &str) {
        let mut earlier = self.outcome.effect.clone();
        earlier.keys.retain(|name, _| name.starts_with(tree));
        self.outcome.rows.push(Row::Tree(tree.to_owned(), earlier));
    }
}

//! The agent's copy of the sessions, locks and nodes. It finds work for the upkeep, and counts shares. Performs no I/O.

use std::collections::HashMap;

use folkmoot_client::KeyValue;
use http::StatusCode;

use super::layout::{Folder, Lock, Session, decode, has_left_since, record_bytes};
use crate::error::{Error, Result};
use crate::metrics::{LOCKS, REFUSED_SESSIONS, SESSIONS};

/// The limit of all sessions and locks of one prefix. It is fixed, because every agent must be able to follow them.
pub const CAPACITY_BYTES: usize = 8 << 20;

pub struct LiveSession {
    pub session: Session,
    pub revision: i64,
    /// A check that has been critical. The session ends even if the check has recovered.
    pub failed_check: Option<String>,
}

#[derive(Default)]
pub struct Live {
    pub sessions: HashMap<String, LiveSession>,
    pub locks: HashMap<String, Lock>,
    nodes: HashMap<String, KeyValue>,
    /// The share and the size of each session and lock, by the hash of its key.
    charges: HashMap<u64, (u64, usize)>,
    bytes_by_share: HashMap<u64, usize>,
    bytes: usize,
}

fn hash(record: &KeyValue) -> u64 {
    xxhash_rust::xxh3::xxh3_64(&record.key)
}

impl Live {
    pub fn apply<'a>(&mut self, put: impl IntoIterator<Item = &'a KeyValue>, gone: &[KeyValue]) {
        for record in gone {
            self.remove(record);
        }
        for record in put {
            self.remove(record);
            self.insert(record);
        }
        SESSIONS.set(self.sessions.len() as u64);
        LOCKS.set(self.locks.len() as u64);
    }

    fn insert(&mut self, record: &KeyValue) {
        if let Some(node) = Folder::Nodes.name(&record.key) {
            self.nodes.insert(node.into(), record.clone());
        } else if let Some(name) = Folder::Locks.name(&record.key) {
            let lock = Lock::decode(record);
            self.charge(record, lock.share);
            self.locks.insert(name.into(), lock);
        } else if let Some(id) = Folder::Sessions.name(&record.key)
            && let Some(session) = decode::<Session>(record)
        {
            self.charge(record, session.share);
            let revision = record.create_revision;
            self.sessions.insert(id.into(), LiveSession { session, revision, failed_check: None });
        }
    }

    fn charge(&mut self, record: &KeyValue, share: u64) {
        let bytes = record_bytes(record);
        self.charges.insert(hash(record), (share, bytes));
        *self.bytes_by_share.entry(share).or_default() += bytes;
        self.bytes += bytes;
    }

    fn remove(&mut self, record: &KeyValue) {
        if let Some(node) = Folder::Nodes.name(&record.key) {
            self.nodes.remove(node);
        } else if let Some(name) = Folder::Locks.name(&record.key) {
            self.locks.remove(name);
        } else if let Some(id) = Folder::Sessions.name(&record.key) {
            self.sessions.remove(id);
        }

        let Some((share, bytes)) = self.charges.remove(&hash(record)) else { return };
        self.bytes -= bytes;
        if let Some(taken) = self.bytes_by_share.remove(&share)
            && taken > bytes
        {
            self.bytes_by_share.insert(share, taken - bytes);
        }
    }

    /// Fails if a share has taken as much as is still free.
    pub fn admit(&self, share: u64) -> Result<()> {
        let taken = self.bytes_by_share.get(&share).copied().unwrap_or(0);
        let free = CAPACITY_BYTES.saturating_sub(self.bytes);
        if taken < free {
            return Ok(());
        }

        REFUSED_SESSIONS.add(1);
        let text = format!(
            "too many sessions and locks, destroy unused sessions used_bytes={taken} free_bytes={free}"
        );
        Err(Error::new(StatusCode::TOO_MANY_REQUESTS, text))
    }

    /// Returns the lease of a node while a session depends on it.
    pub fn needed_lease(&self, node: &str) -> Option<i64> {
        let record = self.nodes.get(node)?;
        let is_needed =
            self.sessions.values().any(|live| live.session.node == node && live.session.needs_node());
        is_needed.then_some(record.lease)
    }

    /// Returns whether a session depends on its node, and the record of that has expired since the session began.
    pub fn has_lost_node(&self, live: &LiveSession) -> bool {
        let record = self.nodes.get(&live.session.node);
        live.session.needs_node() && has_left_since(record, live.revision)
    }

    /// Marks the sessions of a node that have a failed check.
    pub fn mark_failed(&mut self, node: &str, has_failed: impl Fn(&str) -> bool) {
        for live in self.sessions.values_mut() {
            if live.session.node == node && live.failed_check.is_none() {
                live.failed_check = live.session.agent_checks().find(|check| has_failed(check)).cloned();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::layout::encode;
    use super::*;

    #[test]
    fn a_flood_of_sessions_leaves_room_for_others_and_gets_its_share_back() {
        const FLOODER: u64 = 1;
        let session = Session { share: FLOODER, name: "x".repeat(1000), ..Session::default() };
        let mut live = Live::default();
        let mut records = Vec::new();
        while live.admit(FLOODER).is_ok() {
            let key = Folder::Sessions.key(&records.len().to_string()).into();
            records.push(KeyValue { key, value: encode(&session).into(), ..KeyValue::default() });
            live.apply(records.last(), &[]);
        }
        assert!(live.admit(FLOODER + 1).is_ok());

        live.apply(&records, &[]);
        live.apply([], &records);
        assert_eq!(live.bytes, 0);
        assert!(live.bytes_by_share.is_empty() && live.sessions.is_empty());
    }
}

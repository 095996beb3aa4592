//! Checks the state of a server against the requests that it acknowledged.
//!
//! The ledger replays the history of the server and assigns each revision to the request that caused it. An
//! acknowledged request must appear exactly once, at the acknowledged revision and with exactly its effect. An
//! unanswered request may appear once. Nothing else may appear. History that was checked before must not change,
//! and the keys and leases must match the history. The test compacts only history that it has already checked, so no
//! revision escapes the check.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use folkmoot_proto::mvccpb::{Event, KeyValue};

use super::inspect::ServerState;
use super::load::{Action, Change, Outcome, Record};

/// Expected state of a server.
#[derive(Debug, Default)]
pub struct Ledger {
    /// Newest checked revision.
    known: i64,
    /// Last compacted revision, as acknowledged or observed.
    compacted: i64,
    /// Keys at the newest checked revision.
    keys: BTreeMap<Bytes, KeyValue>,
    /// Leases that must exist.
    leases: BTreeSet<i64>,
    /// Checked events after the compacted revision.
    history: BTreeMap<i64, Vec<Event>>,
    /// Requests since the last check.
    records: Vec<Record>,
}

impl Ledger {
    /// Returns the newest checked revision.
    pub fn known(&self) -> i64 {
        self.known
    }

    /// Returns the revisions that can be compacted without removing unchecked history.
    pub fn compactable(&self) -> Option<RangeInclusive<i64>> {
        Some(self.compacted + 1..=self.known).filter(|range| !range.is_empty() && self.known > 1)
    }

    /// Records an acknowledged compaction.
    pub fn compacted(&mut self, revision: i64) {
        self.compacted = revision;
        self.history.retain(|known, _| *known > revision);
    }

    /// Records the requests of a round.
    pub fn add(&mut self, records: Vec<Record>) {
        self.records = records;
    }

    /// Checks the state of a server and adopts it as the expected state. Returns how many unanswered requests took
    /// effect, and how many did not.
    pub fn settle(&mut self, found: &ServerState) -> Result<(u64, u64), String> {
        let records = std::mem::take(&mut self.records);
        if let Some(refused) = records.iter().find(|record| matches!(record.outcome, Outcome::Refused(_))) {
            return Err(format!("valid request rejected: {refused:?}"));
        }
        self.check_compaction(found, &records)?;
        let old: Vec<_> = found.history.range(..=self.known).collect();
        if old != self.history.iter().collect::<Vec<_>>() {
            return Err(format!("checked history has changed up to revision={}", self.known));
        }

        let mut writes: BTreeMap<i64, &Record> = BTreeMap::new();
        let mut revokes: Vec<(i64, &Record)> = Vec::new();
        let mut open: Vec<&Record> = Vec::new();
        for record in &records {
            if let Outcome::Acked(revision) | Outcome::Idle(revision) = record.outcome
                && revision > found.revision
            {
                return Err(format!(
                    "acknowledged revision is lost current_revision={}: {record:?}",
                    found.revision
                ));
            }
            match (&record.action, &record.outcome) {
                (Action::Write(_), Outcome::Acked(revision)) => {
                    if *revision <= record.floor {
                        return Err(format!("write has an old revision: {record:?}"));
                    }
                    if let Some(other) = writes.insert(*revision, record) {
                        return Err(format!("two writes have the same revision: {other:?} {record:?}"));
                    }
                }
                (Action::Revoke(_), Outcome::Acked(revision)) => revokes.push((*revision, record)),
                (_, Outcome::Open) => open.push(record),
                _ => {}
            }
        }
        let unanswered =
            open.iter().filter(|record| !matches!(record.action, Action::Compact(_))).count() as u64;
        let mut absent = unanswered;

        for revision in self.known.max(1) + 1..=found.revision {
            let write = writes.remove(&revision);
            let Some(events) = found.history.get(&revision) else {
                return Err(format!("revision is missing from the history revision={revision}: {write:?}"));
            };
            let fits = |record: &Record| self.expected(&record.action, revision) == *events;
            let record = if let Some(record) = write {
                if !fits(record) {
                    return Err(format!(
                        "acknowledged request has another effect: {record:?}\n{}",
                        format_events(events)
                    ));
                }
                record
            // A matching revision alone is not enough here. Revoking a lease that has no keys creates no revision, so
            // the response carries the revision of another request.
            } else if let Some((_, record)) =
                revokes.iter().find(|(at, record)| *at == revision && fits(record))
            {
                record
            } else if let Some(at) = open.iter().position(|record| fits(record)) {
                absent -= 1;
                open.remove(at)
            } else {
                return Err(format!(
                    "change without a request revision={revision}\n{}",
                    format_events(events)
                ));
            };
            if let Action::Revoke(id) = record.action {
                self.leases.remove(&id);
            }
            self.apply(events);
        }
        if let Some(record) = writes.values().next() {
            return Err(format!("acknowledged request is missing: {record:?}"));
        }
        if self.keys != found.keys {
            return Err(format!("keys contradict the history revision={}", found.revision));
        }
        self.check_leases(found, &records)?;
        self.known = found.revision;
        self.compacted = found.compacted.max(0);
        self.history = found.history.clone();
        Ok((unanswered - absent, absent))
    }

    /// Returns the events that a request causes at this revision, given the current keys.
    fn expected(&self, action: &Action, revision: i64) -> Vec<Event> {
        let delete = |key: &Bytes| {
            let kv = KeyValue { key: key.clone(), mod_revision: revision, ..Default::default() };
            self.keys.contains_key(key).then(|| Event { r#type: 1, kv: Some(kv), prev_kv: None })
        };
        match action {
            Action::Write(changes) => changes
                .iter()
                .filter_map(|change| match change {
                    Change::Put { key, value, lease } => {
                        let old = self.keys.get(key);
                        let kv = KeyValue {
                            key: key.clone(),
                            value: value.clone(),
                            lease: *lease,
                            create_revision: old.map_or(revision, |kv| kv.create_revision),
                            mod_revision: revision,
                            version: old.map_or(1, |kv| kv.version + 1),
                        };
                        Some(Event { r#type: 0, kv: Some(kv), prev_kv: None })
                    }
                    Change::Delete { key } => delete(key),
                })
                .collect(),
            Action::Revoke(id) => self.keys_of(*id).iter().filter_map(delete).collect(),
            Action::Grant(_) | Action::Compact(_) => Vec::new(),
        }
    }

    fn keys_of(&self, lease: i64) -> BTreeSet<Bytes> {
        self.keys.values().filter(|kv| kv.lease == lease).map(|kv| kv.key.clone()).collect()
    }

    fn apply(&mut self, events: &[Event]) {
        for event in events {
            let Some(kv) = &event.kv else { continue };
            if event.r#type == 0 {
                self.keys.insert(kv.key.clone(), kv.clone());
            } else {
                self.keys.remove(&kv.key);
            }
        }
    }

    /// Checks that no acknowledged compaction was lost. An unanswered one may have taken effect.
    fn check_compaction(&mut self, found: &ServerState, records: &[Record]) -> Result<(), String> {
        let mut possible = BTreeSet::from([self.compacted]);
        for record in records {
            if let Action::Compact(revision) = record.action {
                if record.is_acked() {
                    possible.clear();
                }
                possible.insert(revision);
            }
        }
        let compacted = found.compacted.max(0);
        if !possible.contains(&compacted) {
            return Err(format!("unexpected compacted revision compacted={compacted} expected={possible:?}"));
        }
        self.compacted(compacted);
        Ok(())
    }

    /// Checks the leases. If an unanswered request makes either outcome valid, accepts whichever the server shows.
    fn check_leases(&mut self, found: &ServerState, records: &[Record]) -> Result<(), String> {
        let mut uncertain = BTreeSet::new();
        for record in records {
            match (&record.action, record.is_acked()) {
                (Action::Grant(id), true) => {
                    self.leases.insert(*id);
                }
                (Action::Grant(id), false) => {
                    uncertain.insert(*id);
                }
                _ => {}
            }
        }
        for record in records {
            match (&record.action, record.is_acked()) {
                (Action::Revoke(id), true) => {
                    self.leases.remove(id);
                }
                // If the lease had keys, their deletion in the history shows whether it was revoked. If it had no keys,
                // either outcome is possible.
                (Action::Revoke(id), false) if self.leases.contains(id) && self.keys_of(*id).is_empty() => {
                    self.leases.remove(id);
                    uncertain.insert(*id);
                }
                _ => {}
            }
        }
        for id in &self.leases {
            let keys = found.leases.get(id).ok_or_else(|| format!("acknowledged lease is lost id={id}"))?;
            if *keys != self.keys_of(*id) {
                return Err(format!(
                    "lease has other keys id={id} keys={keys:?} expected={:?}",
                    self.keys_of(*id)
                ));
            }
        }
        let orphan = |kv: &&KeyValue| kv.lease != 0 && !found.leases.contains_key(&kv.lease);
        if let Some(kv) = self.keys.values().find(orphan) {
            return Err(format!("key without its lease key={:?} id={}", kv.key, kv.lease));
        }
        if let Some(id) = found.leases.keys().find(|id| !self.leases.contains(id) && !uncertain.contains(id))
        {
            return Err(format!("lease was not granted, or was revoked id={id}"));
        }
        self.leases = found.leases.keys().copied().collect();
        Ok(())
    }
}

fn format_events(events: &[Event]) -> String {
    events.iter().map(crate::text::event).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(value: &'static str, outcome: Outcome) -> Record {
        let change = Change::Put { key: "k".into(), value: value.into(), lease: 0 };
        Record { action: Action::Write(vec![change]), outcome, floor: 1 }
    }

    /// Returns the state of a server on which one key was set to each of these values in turn, starting at revision 2.
    fn found(values: &[&'static str]) -> ServerState {
        let mut ledger = Ledger::default();
        let mut found = ServerState { revision: 1, compacted: -1, ..ServerState::default() };
        for value in values {
            found.revision += 1;
            let events = ledger.expected(&put(value, Outcome::Open).action, found.revision);
            ledger.apply(&events);
            found.history.insert(found.revision, events);
        }
        found.keys = ledger.keys;
        found
    }

    fn check(records: Vec<Record>, found: &ServerState) -> Result<(u64, u64), String> {
        let mut ledger = Ledger::default();
        ledger.add(records);
        ledger.settle(found)
    }

    #[test]
    fn acknowledged_writes_must_survive() {
        let records = || vec![put("a", Outcome::Acked(2)), put("b", Outcome::Acked(3))];
        assert_eq!(check(records(), &found(&["a", "b"])), Ok((0, 0)));
        assert!(check(records(), &found(&["a"])).is_err());
        assert!(check(records(), &found(&["b", "a"])).is_err());
        assert!(check(records(), &found(&["a", "c"])).is_err());
        assert!(check(records(), &found(&["a", "b", "b"])).is_err());
    }

    #[test]
    fn unacknowledged_writes_are_applied_at_most_once() {
        let records = || vec![put("a", Outcome::Acked(2)), put("b", Outcome::Open)];
        assert_eq!(check(records(), &found(&["a"])), Ok((0, 1)));
        assert_eq!(check(records(), &found(&["a", "b"])), Ok((1, 0)));
        assert!(check(records(), &found(&["a", "b", "b"])).is_err());
    }

    #[test]
    fn keys_must_agree_with_the_history() {
        let mut found = found(&["a", "b"]);
        found.keys.clear();
        assert!(check(vec![put("a", Outcome::Acked(2)), put("b", Outcome::Acked(3))], &found).is_err());
    }

    #[test]
    fn checked_history_must_not_change_later() {
        let mut ledger = Ledger::default();
        ledger.add(vec![put("a", Outcome::Acked(2))]);
        assert_eq!(ledger.settle(&found(&["a"])), Ok((0, 0)));
        assert_eq!(ledger.settle(&found(&["a"])), Ok((0, 0)));
        assert!(ledger.settle(&found(&["z"])).is_err());
    }

    #[test]
    fn an_acknowledged_lease_must_survive_with_its_keys() {
        let grant = Record { action: Action::Grant(9), outcome: Outcome::Acked(1), floor: 0 };
        let empty = ServerState { revision: 1, compacted: -1, ..ServerState::default() };
        assert!(check(vec![grant.clone()], &empty).is_err());
        let mut held = empty.clone();
        held.leases.insert(9, BTreeSet::new());
        assert!(check(vec![grant.clone()], &held).is_ok());
        held.leases.insert(9, BTreeSet::from([Bytes::from("k")]));
        assert!(check(vec![grant], &held).is_err());
        assert!(check(Vec::new(), &held).is_err());
    }

    #[test]
    fn an_acknowledged_compaction_must_survive() {
        let compact = |outcome| Record { action: Action::Compact(1), outcome, floor: 0 };
        let with = |compacted| ServerState { revision: 1, compacted, ..ServerState::default() };
        assert!(check(vec![compact(Outcome::Acked(1))], &with(1)).is_ok());
        assert!(check(vec![compact(Outcome::Acked(1))], &with(-1)).is_err());
        assert!(check(vec![compact(Outcome::Open)], &with(-1)).is_ok());
        assert!(check(vec![compact(Outcome::Open)], &with(1)).is_ok());
    }
}

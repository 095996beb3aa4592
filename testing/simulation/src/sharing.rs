//! Checks semaphores and read-write locks against the committed changes.
//!
//! The checker shares no code with the rule that the clients run, and does not parse their keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use folkmoot_checkers::history::{Change, EventKind, Revision};

/// The way in which a client requests a lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    Mutex,
    Read,
    Write,
    Semaphore(usize),
}

/// A client has read the queue at `revision`, and has entered or continues to wait.
pub struct Decision {
    pub key: Bytes,
    pub revision: Revision,
    pub has_entered: bool,
}

/// The requests and decisions of all lock clients.
#[derive(Default)]
pub struct Sharing {
    /// The number of the lock and the mode, by queue key.
    pub requests: BTreeMap<Bytes, (u64, Mode)>,
    pub decisions: Vec<Decision>,
}

fn may_hold_together(modes: &[Mode]) -> bool {
    modes.iter().all(|mode| match *mode {
        Mode::Mutex | Mode::Write => modes.len() == 1,
        Mode::Semaphore(limit) => modes.len() <= limit,
        Mode::Read => true,
    })
}

impl Sharing {
    /// Checks that holders are compatible, that no client overtakes another, and that no client waits without a reason.
    pub fn check(&mut self, truth: &[Change]) -> Result<(), String> {
        self.decisions.sort_by_key(|decision| decision.revision);
        let events = truth.iter().flat_map(|change| &change.events);
        let mut events = events.filter(|event| self.requests.contains_key(&event.kv.key)).peekable();
        let mut queue = Vec::new();
        let mut holders = Vec::new();
        for Decision { key, revision, has_entered } in &self.decisions {
            while let Some(event) = events.next_if(|event| event.revision() <= *revision) {
                if event.kind == EventKind::Put {
                    queue.push(&event.kv.key);
                } else {
                    queue.retain(|key| **key != event.kv.key);
                    holders.retain(|key: &&Bytes| **key != event.kv.key);
                }
            }
            let Some(position) = queue.iter().position(|other| *other == key) else {
                return Err(format!("Missing: {key:?} was read at revision {revision}, but did not exist"));
            };
            holders.extend(has_entered.then_some(key));
            let modes = |keys: &[&Bytes]| -> Vec<Mode> {
                let requests = keys.iter().map(|other| self.requests[*other]);
                requests.filter(|(lock, _)| *lock == self.requests[key].0).map(|(_, mode)| mode).collect()
            };
            let holding = modes(&holders);
            let queued = modes(&queue[..=position]);
            let rule = match (has_entered, may_hold_together(&queued)) {
                _ if !may_hold_together(&holding) => "TooManyHolders",
                (true, false) => "Overtaking",
                (false, true) => "NeedlessWait",
                _ => continue,
            };
            return Err(format!(
                "{rule}: {key:?} at revision {revision}, with the holders {holding:?} and the queue {queued:?}"
            ));
        }
        Ok(())
    }
}

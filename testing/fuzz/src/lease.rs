//! Leases, their keys and their deadlines.

use std::collections::BTreeMap;
use std::time::Duration;

use folkmoot_core::codec;
use folkmoot_core::command::Command;
use folkmoot_core::lease::{Deadlines, RenewOutcome, SLOT_TIME};
use folkmoot_core::node::Reply;
use folkmoot_core::types::{Instant64, LeaseId};

use crate::input::Input;
use crate::member::{Member, STEPS_MAX};
use crate::txn::{delete, put};

/// With this timeout, the minimum time to live is one second.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(500);

/// Checks that a lease never expires early, expires at most one timer slot late, and cannot be renewed after its
/// deadline. The keys that a lease lists must match the stored keys that refer to it, even after a restart, and must be
/// deleted with the lease.
pub fn lease(data: &[u8]) {
    let mut input = Input(data);
    let mut run = LeaseRun {
        member: Member::new(),
        deadlines: Deadlines::new(),
        now: Instant64(0),
        expected: BTreeMap::new(),
        proposed: Vec::new(),
    };
    run.promote();
    for _ in 0..STEPS_MAX {
        if !input.is_empty() {
            run.step(&mut input);
            run.check_keys();
        }
    }
}

struct LeaseRun {
    member: Member,
    deadlines: Deadlines,
    now: Instant64,
    /// Deadline of each lease; `None` after this leader has proposed its expiry.
    expected: BTreeMap<LeaseId, Option<Instant64>>,
    /// Expiry commands that were proposed but not yet applied, including those from earlier leaders.
    proposed: Vec<Command>,
}

impl LeaseRun {
    fn step(&mut self, input: &mut Input<'_>) {
        match input.byte() % 10 {
            0 => {
                let grant = codec::lease::grant(input.number(4), input.number(8));
                if let Ok(Reply::LeaseGrant { id, ttl, .. }) = self.member.apply(&grant) {
                    self.deadlines.granted(self.now, id, ttl);
                    assert_eq!(self.expected.insert(id, Some(self.after(ttl))), None, "granted twice");
                }
            }
            1 => _ = self.member.apply(&codec::kv::put(&put(input))),
            2 => _ = self.member.apply(&codec::kv::delete_range(&delete(input))),
            3 => {
                let Some(id) = LeaseId::from_wire(input.number(4)) else { return };
                let revoked = self.member.apply(&codec::lease::revoke(id.get()));
                assert_eq!(revoked.is_ok(), self.expected.remove(&id).is_some());
                self.deadlines.revoked(id);
            }
            4 => self.renew(input),
            5 => {
                let unit = Duration::from_millis(if input.rarely() { 100_000 } else { 25 });
                self.now = self.now.after(unit * input.byte().into());
            }
            6 => self.propose_expiry(),
            7 => self.apply_expiry(),
            8 => {
                let checkpoints = self.deadlines.checkpoints(self.now, self.member.machine.leases(), 2);
                for (id, remaining) in &checkpoints {
                    assert!(self.after(*remaining) >= self.expected[id].unwrap(), "checkpoint too short");
                }
                self.member.apply(&codec::lease::checkpoint(&checkpoints)).unwrap();
            }
            _ => {
                self.deadlines.demote();
                self.member.restart();
                self.promote();
            }
        }
    }

    fn after(&self, seconds: i64) -> Instant64 {
        self.now.after(Duration::from_secs(seconds.try_into().unwrap()))
    }

    fn promote(&mut self) {
        self.member.term.0 += 1;
        self.deadlines.promote(self.now, self.member.term, ELECTION_TIMEOUT);
        for (id, lease) in self.member.machine.leases().iter() {
            let deadline = Some(match lease.remaining_ttl {
                0 => self.after(lease.granted_ttl),
                remaining => self.after(remaining).after(ELECTION_TIMEOUT),
            });
            assert!(self.expected.insert(id, deadline).unwrap() <= deadline, "new leader shortens a lease");
        }
    }

    fn renew(&mut self, input: &mut Input<'_>) {
        let Some(id) = LeaseId::from_wire(input.number(4)) else { return };
        let is_alive = self.expected.get(&id).is_some_and(|deadline| *deadline > Some(self.now));
        let outcome = self.deadlines.renew(self.now, self.member.machine.leases(), id);
        assert_eq!(matches!(outcome, RenewOutcome::Renewed { .. }), is_alive, "{outcome:?}");
        if let RenewOutcome::Renewed { ttl, clear_checkpoint } = outcome {
            self.expected.insert(id, Some(self.after(ttl)));
            if clear_checkpoint {
                self.member.apply(&codec::lease::checkpoint(&[(id, 0)])).unwrap();
            }
        }
    }

    fn propose_expiry(&mut self) {
        let leases = self.member.machine.leases();
        for id in self.deadlines.due(self.now, leases, usize::MAX) {
            let deadline = self.expected.insert(id, None).flatten().expect("a lease is due once");
            assert!(deadline <= self.now, "lease is due early");
            self.proposed
                .push(codec::lease::expire(self.member.term, &[(id, leases.get(id).unwrap().grant_index)]));
        }
        assert!(
            self.expected.values().flatten().all(|end| self.now.since(*end) <= SLOT_TIME),
            "lease is overdue"
        );
    }

    fn apply_expiry(&mut self) {
        for command in self.proposed.drain(..) {
            self.member.apply(&command).unwrap();
        }
        self.expected.retain(|id, deadline| {
            if deadline.is_none() {
                self.deadlines.revoked(*id);
            }
            deadline.is_some()
        });
    }

    fn check_keys(&self) {
        let leases = self.member.machine.leases();
        assert!(leases.ids().eq(self.expected.keys().copied()), "{leases:?} {:?}", self.expected);
        let mut attached: Vec<_> = leases
            .iter()
            .flat_map(|(id, lease)| lease.keys().iter().map(move |key| (key.clone(), id)))
            .collect();
        attached.sort();
        let stored = self.member.keys_at(0).into_iter().filter_map(|kv| Some((kv.key, kv.lease?)));
        assert_eq!(attached, stored.collect::<Vec<_>>());
    }
}

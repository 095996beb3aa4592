//! Simulated snapshots. The storage thread copies the engine, and the transport sends the copy separately from Raft
//! messages. On the receiver, the copy stays staged until the core installs or discards it.

use std::sync::Arc;

use bytes::Bytes;
use folkmoot_core::apply::meta::Applied;
use folkmoot_core::env::{Engine, WriteBatch};
use folkmoot_core::node::{Input, SnapshotId, mark_installed};
use folkmoot_core::types::{LogIndex, MemberId};

use super::{Epoch, SimEvent, World};
use crate::disk::{Rows, SimEngine};
use crate::network::HostIndex;
use crate::sometimes::Situation;
use crate::time::{MS, SEC};

/// A copy of the engine for other members.
pub struct EngineCopy {
    rows: Rows,
    position: Applied,
}

/// A snapshot on its way to another member.
pub struct SnapshotTransfer {
    from: HostIndex,
    from_epoch: Epoch,
    to: HostIndex,
    to_epoch: Epoch,
    receiver: MemberId,
    id: SnapshotId,
    message: Bytes,
    rows: Rows,
    position: Applied,
    /// Whether the sender has been informed of the outcome.
    reported: bool,
}

impl World {
    pub(super) fn make_snapshot(&mut self, at: HostIndex, id: SnapshotId) {
        let fails = self.member_random.one_in(20);
        let host = &mut self.hosts[at];
        let Some(running) = &mut host.running else { return };
        if fails || host.disk.capacity == 0 {
            return self.give(at, Input::SnapshotNotMade { id });
        }
        host.engine.flush().expect("the model's engine does not fail");
        let position = Applied::load(host.engine.as_ref());
        let position = position.ok().flatten().expect("the engine was bootstrapped");
        running.copies.insert(id, EngineCopy { rows: host.engine.copy(), position: position.clone() });
        self.met(Situation::SnapshotMade);
        self.give(at, Input::SnapshotMade { id, position });
    }

    pub(super) fn drop_snapshot(&mut self, at: HostIndex, id: SnapshotId) {
        let Some(running) = &mut self.hosts[at].running else { return };
        if running.copies.remove(&id).is_none() {
            self.fail("snapshot", format!("an unknown copy is dropped: {id:?}"));
        }
    }

    pub(super) fn send_snapshot(&mut self, from: HostIndex, to: MemberId, id: SnapshotId, message: Bytes) {
        let to_index = self.host_index(to);
        let corrupted = self.hosts[from].corrupted;
        let running = self.hosts[from].running.as_mut();
        if corrupted && running.is_some_and(|running| running.node.state_is_in_dispute()) {
            let id = self.hosts[from].id;
            return self.fail("integrity", format!("member {id} sends a disputed state as a snapshot"));
        }
        let host = &self.hosts[from];
        let Some(running) = &host.running else { return };
        let Some(copied) = running.copies.get(&id) else {
            return self.fail("snapshot", format!("an unknown copy is sent: {id:?}"));
        };
        if host.corrupted {
            // A leader whose corruption has not been detected yet would spread the corruption to the receiver, and a
            // cluster with two corrupt members out of three cannot be repaired. So the leader's machine is replaced
            // before it sends the snapshot.
            return self.replace_machine(from);
        }
        let Some(target) = to_index else {
            return self.give(from, Input::SnapshotSent { to, id, ok: false });
        };
        let transfer = SnapshotTransfer {
            from,
            from_epoch: host.epoch,
            to: target,
            to_epoch: self.hosts[target].epoch,
            receiver: to,
            id,
            message,
            rows: copied.rows.clone(),
            position: copied.position.clone(),
            reported: false,
        };
        self.supersede(&transfer);
        let index = transfer.position.index;
        let from_id = self.hosts[from].id;
        self.note(|| format!("member {from_id} sends a snapshot at {index} to member {to}"));
        let time = self.member_random.spread(MS, 3 * SEC);
        self.next_transfer += 1;
        self.transfers.insert(self.next_transfer, transfer);
        self.queue.push(self.now + time, SimEvent::SnapshotTransfer(self.next_transfer));
    }

    /// Aborts an earlier transfer to the same member, as the transport does. The aborted snapshot may still arrive.
    fn supersede(&mut self, newer: &SnapshotTransfer) {
        let route = |transfer: &SnapshotTransfer| (transfer.from, transfer.from_epoch, transfer.receiver);
        let mut open = self.transfers.iter().filter(|(_, transfer)| !transfer.reported);
        let earlier = open.find(|(_, transfer)| route(transfer) == route(newer));
        let Some(number) = earlier.map(|(number, _)| *number) else { return };
        self.met(Situation::SnapshotSuperseded);
        let arrives = self.member_random.one_in(4);
        let earlier = self.transfers.get_mut(&number).expect("it was just found");
        earlier.reported = true;
        let from = earlier.from;
        let to = earlier.receiver;
        let id = earlier.id;
        if !arrives {
            self.transfers.remove(&number);
        }
        self.give(from, Input::SnapshotSent { to, id, ok: false });
    }

    pub(super) fn transfer_ends(&mut self, number: u64) {
        let Some(transfer) = self.transfers.remove(&number) else { return };
        let SnapshotTransfer { from, to, receiver, id, .. } = transfer;
        let there = self.hosts[to].epoch == transfer.to_epoch && self.hosts[to].running.is_some();
        let cut = self.network.is_cut(from, to)
            || self.knows_another_disk(from, to)
            || self.knows_another_disk(to, from);
        let damaged = self.faults.damages_snapshots() && self.member_random.one_in(2);
        let full = self.hosts[to].disk.capacity == 0;
        if full && there && !cut {
            self.met(Situation::SnapshotNoSpace);
        }
        let arrives = there && !cut && !damaged && !full && self.hosts[from].epoch == transfer.from_epoch;
        if damaged && there && !cut {
            self.met(Situation::SnapshotDamaged);
        }
        if arrives {
            let sender = self.hosts[from].id;
            // The receiver assigns its own number to the files.
            let staged = SnapshotId(number);
            if let Some(running) = &mut self.hosts[to].running {
                running.staged.insert(staged, transfer.rows);
                running.previous.snapshot = running.previous.snapshot.max(transfer.position.index);
            }
            let message = transfer.message;
            let position = transfer.position;
            self.give(to, Input::SnapshotArrived { from: sender, message, staged, position });
        }
        // The receiver's confirmation may be lost.
        let reported = arrives && !self.network.is_cut(to, from);
        if self.hosts[from].epoch == transfer.from_epoch && !transfer.reported {
            self.give(from, Input::SnapshotSent { to: receiver, id, ok: reported });
        }
    }

    pub(super) fn install_snapshot(&mut self, at: HostIndex, staged: SnapshotId, index: LogIndex) {
        let host = &mut self.hosts[at];
        let Some(running) = &mut host.running else { return };
        let Some(rows) = running.staged.remove(&staged) else {
            return self.fail("snapshot", format!("an unknown snapshot is installed: {staged:?}"));
        };
        let new = SimEngine::holding(rows);
        let mut mark = WriteBatch::new();
        mark_installed(&mut mark, index);
        new.write(&mark).expect("the model's engine does not fail");
        host.engine.replace(new.copy());
        host.installed = index;
        let applied = Applied::load(host.engine.as_ref()).ok().flatten().expect("a snapshot has a position");
        running.stored = (applied.index, applied.revision);
        running.gc_state = None;
        running.compact_revision = applied.compact_revision;
        self.met(Situation::SnapshotInstalled);
        let id = self.hosts[at].id;
        self.note(|| format!("member {id} installs a snapshot at {index}"));
        self.give(at, Input::SnapshotInstalled { staged });
        self.plan_garbage(at);
    }
}

/// Creates the engine of a member that joins a cluster and has no data yet.
pub fn empty_engine() -> Arc<SimEngine> {
    use folkmoot_core::node::{Bootstrap, bootstrap};
    let engine = Arc::new(SimEngine::default());
    let nothing = Bootstrap { cluster_id: super::CLUSTER, members: Vec::new() };
    bootstrap(engine.as_ref(), &nothing).expect("the model's engine does not fail");
    engine.flush().expect("the model's engine does not fail");
    engine
}

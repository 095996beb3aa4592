//! Membership in the simulation: helpers for admin operations, and a model of how the server handles a member's
//! startup, removal and disk loss.

use folkmoot_core::cluster::Member;
use folkmoot_core::codec;
use folkmoot_core::command::{Entry, Kind};
use folkmoot_core::raft::membership_payload;
use folkmoot_core::types::MemberId;
use folkmoot_core::wal::{Record, records};

use super::host::member;
use super::snapshots::empty_engine;
use super::{ANNOUNCER, Admin, Epoch, SimEvent, Stop, World};
use crate::disk::SimDisk;
use crate::network::HostIndex;
use crate::sometimes::Situation;
use crate::time::{MS, Nanos, SEC};

/// Raft's entry type for membership changes.
const MEMBERSHIP_ENTRY: u8 = 1;
/// Time after which a leader treats a silent member as down.
const DEATH_NOTICED: Nanos = 3 * SEC;

impl World {
    /// Returns the member list of the running member with the highest applied index.
    pub fn members(&self) -> Vec<Member> {
        let advanced =
            self.hosts.iter().filter_map(|host| host.running.as_ref()).map(|running| &running.node);
        let advanced = advanced.max_by_key(|node| node.status().applied);
        advanced.map(|node| node.status().members.as_ref().clone()).unwrap_or_default()
    }

    /// Whether a fault may corrupt a member's state now. To decide whose state is corrupt, the cluster needs at least
    /// three voters, and no other member may be lost or corrupt.
    pub fn may_corrupt(&self) -> bool {
        let members = self.members();
        members.iter().filter(|member| !member.learner).count() >= 3
            && members.iter().all(|member| {
                self.host_index(member.id).is_some_and(|at| {
                    let host = &self.hosts[at];
                    !host.gone && !host.damaged && !host.corrupted && !host.wiped
                })
            })
    }

    /// Whether the cluster can survive one more voter losing its disk. There are three conditions. First, a majority
    /// must keep their disks, not counting members that are about to be removed. Second, no member may be corrupt,
    /// because the other members are needed to detect the corruption. Third, even after the loss, a majority must have
    /// the current voter set on disk. If only the lost member had the last membership change, the others could wait
    /// forever for a removed member's vote.
    pub fn may_lose_disk(&self) -> bool {
        if self.hosts.iter().any(|host| host.corrupted && !host.gone) {
            return false;
        }
        let voters_of = |members: &[Member]| -> Vec<MemberId> {
            members.iter().filter(|member| !member.learner).map(|member| member.id).collect()
        };
        let voters = voters_of(&self.members());
        let count = voters.len();
        let mut bad = 0;
        let mut knowing = 0;
        for voter in &voters {
            let host = self.host_index(*voter).filter(|at| !self.is_vacant(*at)).map(|at| &self.hosts[at]);
            let leaves = self.faults.jobs.values().any(|job| job.removes(*voter));
            let sound = !leaves
                && host.is_some_and(|host| !host.gone && !host.damaged && !host.corrupted && !host.wiped);
            bad += usize::from(!sound);
            let knows = host
                .is_some_and(|host| voters_of(&host.status_members()) == voters && host.remembers_voters());
            knowing += usize::from(sound && knows);
        }
        count >= 3 && (bad + 1) * 2 < count && knowing.saturating_sub(1) * 2 > count
    }

    /// Checks that a leader appends the removal of a voter only while a majority of the remaining voters is up.
    pub(super) fn check_removals(&mut self, leader: HostIndex, log: &[u8], members: &[Member]) {
        for record in records(log) {
            let Record::Entry { kind: MEMBERSHIP_ENTRY, data, .. } =
                record.expect("the core encodes records")
            else {
                continue;
            };
            let entry = membership_payload(data).and_then(|payload| Entry::decode(payload.into()));
            for (_, command) in entry.expect("the core encodes entries").commands {
                if command.kind != Kind::MemberRemove {
                    continue;
                }
                let removed = codec::cluster::decode_member_id(command.body).expect("the core encodes ids");
                let is_left = |member: &&Member| !member.learner && member.id != removed;
                let left: Vec<MemberId> = members.iter().filter(is_left).map(|member| member.id).collect();
                let was_up = |id: &&MemberId| {
                    self.host_index(**id).is_some_and(|at| {
                        let host = &self.hosts[at];
                        at == leader || host.running.is_some() || self.now < host.ended_at + DEATH_NOTICED
                    })
                };
                let up = left.iter().filter(was_up).count();
                self.met(Situation::RemovalChecked);
                if up * 2 <= left.len() {
                    let text = format!(
                        "the removal of member {removed} leaves no quorum up; voters={left:?} up={up}"
                    );
                    self.fail("membership", text);
                }
            }
        }
    }

    /// Creates and starts the machine of a member that was added.
    pub fn join(&mut self, id: MemberId) -> HostIndex {
        if let Some(at) = self.host_index(id) {
            return at;
        }
        self.note(|| format!("member {id} joins"));
        let at = self.add_host(id, empty_engine());
        self.start(at);
        at
    }

    /// Returns the id for the next new member.
    pub fn next_member_id(&self) -> MemberId {
        MemberId(self.hosts.len() as u64 + 1 + self.unused_ids)
    }

    /// Destroys a member's machine with all its data.
    pub fn lose_machine(&mut self, at: HostIndex) {
        self.crash(at, Stop::PowerCut);
        let host = &mut self.hosts[at];
        host.gone = true;
        host.lost.push(std::mem::take(&mut host.durable));
        // Bumping the epoch cancels any scheduled restart.
        host.epoch += 1;
        host.disk = SimDisk::new();
        host.engine = empty_engine();
        let id = host.id;
        self.note(|| format!("member {id} loses its machine and disk"));
    }

    /// Stops a removed member after a moment, as the server does when it learns of the removal.
    pub(super) fn member_removed(&mut self, at: HostIndex) {
        if self.plan.auto {
            return self.pod_member_removed(at);
        }
        let host = &mut self.hosts[at];
        if host.gone {
            return;
        }
        host.gone = true;
        let id = host.id;
        let epoch = host.epoch;
        self.met(Situation::MemberRemoved);
        self.note(|| format!("member {id} was removed"));
        let pause = self.member_random.spread(MS, SEC);
        self.queue.push(self.now + pause, SimEvent::Stops(at, epoch));
    }

    pub(super) fn removed_stops(&mut self, at: HostIndex, epoch: Epoch) {
        if self.hosts[at].epoch == epoch {
            self.crash(at, Stop::Kill);
        }
    }

    /// Publishes the member's name and the id of its disk, one after the other, until both are in the member list.
    pub(super) fn announce(&mut self, at: HostIndex, epoch: Epoch) {
        let host = &self.hosts[at];
        let Some(running) = &host.running else { return };
        if host.epoch != epoch || host.gone {
            return;
        }
        let known = running.node.status().members.iter().find(|member| member.id == host.id).cloned();
        let command = match known {
            Some(known) if known.name.is_empty() => codec::cluster::publish(&member(host.id, known.learner)),
            Some(known) if known.disk_id == 0 => codec::cluster::member_disk(host.id, host.disk_id),
            Some(_) => return,
            // The member is not in its own member list yet.
            None => return self.queue.push(self.now + 500 * MS, SimEvent::Announce(at, epoch)),
        };
        self.call_admin(ANNOUNCER, at, Admin::Command(command), SEC);
        self.queue.push(self.now + SEC, SimEvent::Announce(at, epoch));
    }
}

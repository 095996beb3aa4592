//! Injects each kind of fault into the simulation, and undoes it when the fault ends.

use std::collections::BTreeSet;

use bytes::Bytes;
use folkmoot_core::node::Input;

use super::FaultKind;
use crate::network::{HostIndex, NetFault};
use crate::random::Random;
use crate::sometimes::Situation;
use crate::time::{MS, Nanos, SEC, seconds};
use crate::world::{ADMINISTRATOR, Admin, SimEvent, Stop, World};

impl World {
    /// Starts a planned fault.
    pub fn fault_begins(&mut self, at: usize) {
        let episode = self.plan.episodes[at].clone();
        self.counts.faults += 1;
        self.faults.active.insert(at, episode.kind);
        let classes: BTreeSet<_> = self.faults.active.values().map(|kind| kind.class()).collect();
        if classes.len() >= 3 {
            self.faults.overlapped = true;
            self.met(Situation::ThreeFaults);
        }
        let mut random = Random::new(episode.seed, "episode", 0);
        self.note(|| {
            format!("FAULT #{} {} for {} s", episode.number, episode.kind.name(), seconds(episode.lasts))
        });
        self.inject(at, episode.kind, &mut random, episode.lasts);
        self.sample();
        self.queue.push(self.now + episode.lasts, SimEvent::End(at));
    }

    fn pause(&mut self, victim: HostIndex, lasts: Nanos) {
        if self.hosts[victim].leads() {
            self.met(Situation::LeaderPaused);
        }
        self.met(Situation::Paused);
        let id = self.hosts[victim].id;
        self.note(|| format!("member {id} is paused"));
        // Events that fall due during a pause are postponed to its end, so the pause must not outlast the fault
        // phase.
        let until = (self.now + lasts).min(self.plan.fault_time);
        self.record_pause(victim, until);
        let host = &mut self.hosts[victim];
        host.paused_until = host.paused_until.max(until);
    }

    fn one(&self, random: &mut Random) -> HostIndex {
        let there: Vec<HostIndex> = (0..self.hosts.len()).filter(|at| !self.hosts[*at].gone).collect();
        // Most bugs show only when the leader fails, so target it more often.
        match self.leader() {
            Some(leader) if random.one_in(3) => leader,
            _ => *random.pick(&there),
        }
    }

    fn inject(&mut self, at: usize, kind: FaultKind, random: &mut Random, lasts: u64) {
        let count = self.hosts.len();
        match kind {
            FaultKind::Loss => self.network.begin(at, NetFault::Loss(random.between(1, 30) as f64 / 100.0)),
            FaultKind::Duplicate => {
                self.network.begin(at, NetFault::Duplicate(random.between(1, 30) as f64 / 100.0));
            }
            FaultKind::Reorder => self.network.begin(at, NetFault::Reorder),
            FaultKind::Replay => {
                let late = random.spread(100 * MS, 30 * SEC);
                self.network.begin(at, NetFault::Replay(late));
            }
            FaultKind::Delay => {
                let more = random.spread(10 * MS, 2 * SEC);
                self.network.begin(at, NetFault::Delay(more));
            }
            FaultKind::SlowLink => {
                let from = self.one(random);
                let to = random.below(count as u64) as usize;
                let more = random.spread(20 * MS, 3 * SEC);
                self.network.begin(at, NetFault::SlowLink(from, to, more));
            }
            FaultKind::SlowFollower => {
                let Some(leader) = self.leader() else { return };
                let follower = (leader + random.between(1, count as u64 - 1) as usize) % count;
                // The follower repeats its lease requests after 500 ms.
                let more = random.between(600 * MS, 1500 * MS);
                self.network.begin(at, NetFault::SlowLink(follower, leader, more));
            }
            FaultKind::Partition => {
                let mut places: Vec<HostIndex> = (0..count).collect();
                random.shuffle(&mut places);
                let cut = random.between(1, count as u64 - 1) as usize;
                let groups =
                    vec![places[..cut].iter().copied().collect(), places[cut..].iter().copied().collect()];
                self.begin_cut(at, NetFault::Groups(groups));
            }
            FaultKind::IsolateLeader => {
                let alone = self.leader().unwrap_or_else(|| self.one(random));
                let others = (0..count).filter(|other| *other != alone).collect();
                self.begin_cut(at, NetFault::Groups(vec![[alone].into(), others]));
            }
            FaultKind::OneWay => {
                let victim = self.one(random);
                let outward = random.one_in(2);
                let one = random.one_in(2).then(|| random.below(count as u64) as usize);
                let cut = (0..count)
                    .filter(|other| *other != victim && one.is_none_or(|one| one == *other))
                    .map(|other| if outward { (victim, other) } else { (other, victim) })
                    .collect();
                self.met(Situation::OneWayCut);
                self.begin_cut(at, NetFault::Cut(cut));
            }
            FaultKind::Bridge => {
                // Two halves are cut off from each other, and one member stays connected to both.
                let bridge = self.one(random);
                let mut others: Vec<HostIndex> = (0..count).filter(|other| *other != bridge).collect();
                random.shuffle(&mut others);
                let (left, right) = others.split_at(others.len() / 2);
                let pairs = left.iter().flat_map(|a| right.iter().flat_map(move |b| [(*a, *b), (*b, *a)]));
                self.begin_cut(at, NetFault::Cut(pairs.collect()));
            }
            FaultKind::Flap => {
                let victim = self.one(random);
                self.faults.victims.insert(at, vec![victim]);
                self.queue.push(self.now, SimEvent::Step(at));
            }
            FaultKind::BrokenLink => self.break_links(at, false, random, lasts),
            FaultKind::BrokenLinks => self.break_links(at, true, random, lasts),
            FaultKind::KillLeader => self.plan_kill(at, random, lasts),
            FaultKind::ProxyDown => self.proxy_dies(at),
            FaultKind::Garbage => self.deliver_garbage(random),
            FaultKind::ClientCut => {
                let victim = self.one(random);
                let cut = (0..self.clients.len()).filter(|_| random.one_in(2)).map(|client| (client, victim));
                self.faults.client_cuts.insert(at, cut.collect());
            }
            FaultKind::Kill | FaultKind::PowerCut => {
                let victim = self.one(random);
                if kind == FaultKind::PowerCut && self.plan.learners_stay && random.one_in(2) {
                    // Cuts the power twice. The log cannot sync in between, so nothing that the process writes between
                    // the cuts is durable.
                    self.restart(victim, Stop::PowerCut, lasts / 4);
                    self.hosts[victim].disk_faults.stuck_until = self.now + lasts;
                    self.faults.victims.insert(at, vec![victim]);
                    self.queue.push(self.now + lasts / 4 * 3, SimEvent::Step(at));
                } else if kind == FaultKind::PowerCut && random.one_in(2) {
                    self.hosts[victim].cut_in_sync = Some(lasts);
                } else {
                    let stop = if kind == FaultKind::Kill { Stop::Kill } else { Stop::PowerCut };
                    self.restart(victim, stop, lasts);
                }
            }
            FaultKind::CrashMidOutputs => {
                let victim = self.one(random);
                self.hosts[victim].crash_mid_outputs =
                    Some(if random.one_in(2) { Stop::Kill } else { Stop::PowerCut });
            }
            FaultKind::CrashLoop => {
                let victim = self.one(random);
                self.faults.victims.insert(at, vec![victim]);
                self.queue.push(self.now, SimEvent::Step(at));
            }
            FaultKind::AllDown => {
                for victim in 0..count {
                    let stop = if random.one_in(2) { Stop::Kill } else { Stop::PowerCut };
                    if !self.hosts[victim].gone {
                        self.restart(victim, stop, random.between(MS, lasts.min(5 * SEC)));
                    }
                }
            }
            FaultKind::Pause => {
                let victim = self.one(random);
                self.pause(victim, lasts);
            }
            FaultKind::PauseMajority => {
                let first = self.one(random);
                let victims = random.between(count as u64 / 2 + 1, count as u64) as usize;
                for victim in first..first + victims {
                    self.pause(victim % count, lasts);
                }
                self.bound.record_stall(self.now..(self.now + lasts).min(self.plan.fault_time));
            }
            FaultKind::Sluggish => {
                let victim = self.one(random);
                self.hosts[victim].sluggish = random.spread(MS, 300 * MS);
                self.faults.victims.insert(at, vec![victim]);
            }
            FaultKind::Rolling => {
                self.met(Situation::RollingRestart);
                let mut when = 0;
                for victim in 0..count {
                    when += random.between(500 * MS, 3 * SEC);
                    self.faults.victims.entry(at).or_default().push(victim);
                    self.queue.push(self.now + when, SimEvent::Step(at));
                }
            }
            FaultKind::SlowDisk => {
                let victim = self.one(random);
                self.hosts[victim].disk_faults.slow = random.spread(3, 300);
                self.faults.victims.insert(at, vec![victim]);
            }
            FaultKind::StuckSync => {
                let victim = self.one(random);
                self.hosts[victim].disk_faults.stuck_until = self.now + lasts;
            }
            FaultKind::StuckSyncs => {
                self.hosts.iter_mut().for_each(|host| host.disk_faults.stuck_until = self.now + lasts);
            }
            FaultKind::SyncError => {
                let victim = self.one(random);
                self.hosts[victim].disk_faults.fail_sync = true;
                self.faults.victims.insert(at, vec![victim]);
            }
            FaultKind::WriteError => {
                let victim = self.one(random);
                let disk_faults = &mut self.hosts[victim].disk_faults;
                if random.one_in(2) {
                    disk_faults.fail_store = true;
                } else {
                    disk_faults.fail_write = true;
                }
                self.faults.victims.insert(at, vec![victim]);
            }
            FaultKind::DiskFull => {
                let victim = self.one(random);
                self.hosts[victim].disk.capacity = 0;
                self.faults.victims.insert(at, vec![victim]);
            }
            FaultKind::Drift => {
                let victim = self.one(random);
                let drift = random.spread(10, 40_000) as i64;
                let drift = if random.one_in(2) { drift } else { -drift };
                self.drift(victim, drift);
                self.faults.victims.insert(at, vec![victim]);
            }
            FaultKind::Jump => {
                let victim = self.one(random);
                self.met(Situation::ClockJumped);
                let by = random.spread(MS, 300 * MS);
                self.hosts[victim].clock.jump(self.now, by);
                self.schedule_step(victim, self.now + MS);
            }
            FaultKind::MoveLeader => {
                let asked = self.one(random);
                let target = random.below(count as u64) as usize;
                let target = self.hosts[target].id;
                self.call_admin(ADMINISTRATOR, asked, Admin::MoveLeader(target), 5 * SEC);
            }
            FaultKind::StepDown
            | FaultKind::AddLearner
            | FaultKind::AddVoter
            | FaultKind::RemoveMember
            | FaultKind::ReplaceMember
            | FaultKind::UpdateMember
            | FaultKind::NoSpaceAlarm => {
                let random = Random::new(random.number(), "job", 0);
                self.begin_job(at, kind, random);
            }
            FaultKind::CarelessOperator => self.careless_operator(at, random),
            FaultKind::BitFlipSnapshot => {}
            FaultKind::WipedMember => self.wipe_member(at, random),
            FaultKind::OldDatabase => self.start_with_old_database(random),
            FaultKind::EmptyVolume => self.empty_volume(self.one(random), lasts / 10),
            FaultKind::DetachedVolumes => self.detach_volumes(random, lasts),
            FaultKind::BitFlipLog => self.flip_log_bit(at, random),
            FaultKind::SpoiledState => self.corrupt_state(at, random),
        }
    }

    /// Starts a member with its log, but with the first rows of the cluster as its database. The member must rebuild
    /// its state from the log, or refuse. After a refusal, the operator puts the database back.
    fn start_with_old_database(&mut self, random: &mut Random) {
        let victim = self.one(random);
        if self.hosts[victim].running.is_none() {
            return;
        }
        self.crash(victim, Stop::Kill);
        let old = self.first_database();
        let host = &mut self.hosts[victim];
        let current = std::mem::replace(&mut host.engine, old);
        let id = host.id;
        host.has_old_database = true;
        self.note(|| format!("member {id} gets an old database"));
        self.start(victim);
        let host = &mut self.hosts[victim];
        host.has_old_database = false;
        if host.running.is_none() {
            host.engine = current;
            self.start(victim);
        }
    }

    /// Flips a bit of a member's log while the member is down. The bit lies in a part of the log that is confirmed as
    /// synced by later frames. Anywhere else, recovery would mistake the damage for an interrupted write.
    fn flip_log_bit(&mut self, at: usize, random: &mut Random) {
        let victim = self.one(random);
        if !self.may_lose_disk() || self.hosts[victim].running.is_none() {
            return;
        }
        let proven = self.hosts[victim].running.as_ref().and_then(|running| running.log.proven());
        let Some((name, within)) = proven else { return };
        self.crash(victim, Stop::Kill);
        let host = &mut self.hosts[victim];
        let Some(byte) = host.disk.flip_bit(&name, within, random) else { return };
        host.flipped = true;
        let id = host.id;
        self.met(Situation::BitFlipped);
        self.note(|| format!("a bit flips in {name} of member {id} at byte {byte}"));
        self.start(victim);
        let host = &mut self.hosts[victim];
        if host.running.is_none() {
            host.damaged = true;
            host.gone = true;
            let random = Random::new(random.number(), "job", 1);
            self.repair_job(at, id, random);
        } else {
            host.flipped = false;
        }
    }

    /// Restarts a member with an empty disk under its old id, as an operator might do by mistake. The other members
    /// remember the id of its old disk and refuse its messages. An administrator replaces it later.
    fn wipe_member(&mut self, at: usize, random: &mut Random) {
        let victim = self.one(random);
        let id = self.hosts[victim].id;
        let known = self.members().iter().any(|member| member.id == id && member.disk_id != 0);
        let everywhere = self.hosts.iter().filter_map(|host| host.running.as_ref()).all(|running| {
            let members = &running.node.status().members;
            members.iter().any(|member| member.id == id && member.disk_id != 0)
        });
        if !known || !everywhere || self.hosts.iter().any(|host| !host.gone && host.running.is_none()) {
            return;
        }
        if !self.may_lose_disk() {
            return;
        }
        self.lose_machine(victim);
        self.hosts[victim].gone = false;
        self.hosts[victim].wiped = true;
        self.hosts[victim].disk_id += 1;
        self.note(|| format!("member {id} restarts with an empty disk"));
        self.start(victim);
        let random = Random::new(random.number(), "job", 3);
        self.repair_job(at, id, random);
    }

    /// Flips a bit of a member's state in memory.
    fn corrupt_state(&mut self, at: usize, random: &mut Random) {
        let victim = match self.leader() {
            Some(leader) if random.one_in(2) => leader,
            _ => self.one(random),
        };
        if !self.may_corrupt() {
            return;
        }
        // Keep another member down long enough to need a snapshot, to check that it is not sent the corrupt state.
        if random.one_in(2) {
            let others: Vec<HostIndex> =
                (0..self.hosts.len()).filter(|at| *at != victim && !self.hosts[*at].gone).collect();
            let away = *random.pick(&others);
            self.restart(away, Stop::Kill, random.between(8 * SEC, 25 * SEC));
        }
        let host = &mut self.hosts[victim];
        if let Some(running) = &mut host.running {
            running.node.corrupt_state();
            host.corrupted = true;
            let id = host.id;
            self.met(Situation::StateSpoiled);
            self.note(|| format!("the state of member {id} is corrupted"));
            let random = Random::new(random.number(), "job", 2);
            self.consent_job(at, id, random);
        }
    }

    fn drift(&mut self, at: HostIndex, drift: i64) {
        self.hosts[at].clock.set_drift(self.now, drift);
        // Wakeups were computed from the old clock rate.
        self.schedule_step(at, self.now + MS);
    }

    fn begin_cut(&mut self, at: usize, fault: NetFault) {
        self.note(|| format!("cut: {fault:?}"));
        self.network.begin(at, fault);
        if let Some(leader) = self.leader() {
            let reached = (0..self.hosts.len())
                .filter(|other| !self.network.is_cut(leader, *other) && !self.network.is_cut(*other, leader))
                .count();
            if reached * 2 <= self.hosts.len() {
                self.met(Situation::PartitionedLeader);
            }
        }
    }

    /// Delivers random bytes as if they were messages from a member.
    fn deliver_garbage(&mut self, random: &mut Random) {
        let from = self.one(random);
        let to = random.below(self.hosts.len() as u64) as usize;
        if from == to {
            return;
        }
        self.met(Situation::GarbageRefused);
        let from = self.hosts[from].id;
        for _ in 0..random.between(1, 20) {
            let bytes: Vec<u8> = (0..random.below(60)).map(|_| random.below(256) as u8).collect();
            self.give(to, Input::Peer { from, message: Bytes::from(bytes) });
        }
    }

    /// Runs the next step of a multi-step fault.
    pub fn fault_goes_on(&mut self, at: usize) {
        let Some(kind) = self.faults.active.get(&at).copied() else { return };
        let Some(victim) = self.faults.victims.get(&at).and_then(|victim| victim.last()).copied() else {
            return;
        };
        match kind {
            FaultKind::Flap => {
                if self.network.is_cut(victim, (victim + 1) % self.hosts.len()) {
                    self.end_network_fault(at);
                } else {
                    let others = (0..self.hosts.len()).filter(|other| *other != victim).collect();
                    self.begin_cut(at, NetFault::Groups(vec![[victim].into(), others]));
                }
                let pause = self.faults.random.spread(20 * MS, 2 * SEC);
                self.queue.push(self.now + pause, SimEvent::Step(at));
            }
            FaultKind::CrashLoop => {
                if self.hosts[victim].running.is_some() {
                    let stop = if self.faults.random.one_in(2) { Stop::Kill } else { Stop::PowerCut };
                    let down = self.faults.random.spread(MS, 500 * MS);
                    self.restart(victim, stop, down);
                }
                let pause = self.faults.random.spread(MS, SEC);
                self.queue.push(self.now + pause, SimEvent::Step(at));
            }
            FaultKind::CarelessOperator => {
                let down = self.faults.random.spread(10 * MS, 500 * MS);
                self.restart(victim, Stop::Kill, down);
            }
            FaultKind::PowerCut => {
                self.hosts[victim].disk_faults.stuck_until = self.now;
                if self.hosts[victim].running.is_some() {
                    self.restart(victim, Stop::PowerCut, 50 * MS);
                }
            }
            FaultKind::Rolling => {
                self.faults.victims.entry(at).or_default().pop();
                if self.hosts[victim].running.is_some() {
                    let down = self.faults.random.between(100 * MS, SEC);
                    self.restart(victim, Stop::Kill, down);
                }
            }
            _ => {}
        }
    }

    /// Ends a fault and restores the members it has hit.
    pub fn fault_ends(&mut self, at: usize) {
        let Some(kind) = self.faults.active.remove(&at) else { return };
        self.note(|| format!("end of #{} {}", self.plan.episodes[at].number, kind.name()));
        if kind == FaultKind::DetachedVolumes {
            self.attach_volumes();
        }
        self.faults.client_cuts.remove(&at);
        self.end_network_fault(at);
        for victim in self.faults.victims.remove(&at).unwrap_or_default() {
            let host = &mut self.hosts[victim];
            match kind {
                FaultKind::Sluggish => host.sluggish = 0,
                FaultKind::SlowDisk => host.disk_faults.slow = 1,
                FaultKind::SyncError => {
                    host.disk_faults.fail_sync = false;
                    self.start_after_disk_error(victim);
                }
                FaultKind::WriteError => {
                    host.disk_faults.fail_write = false;
                    host.disk_faults.fail_store = false;
                    self.start_after_disk_error(victim);
                }
                FaultKind::DiskFull => {
                    host.disk.capacity = usize::MAX;
                    self.start_after_disk_error(victim);
                }
                FaultKind::Drift => self.drift(victim, 0),
                _ => {}
            }
        }
    }

    /// Restarts a member that a disk error had stopped, now that its disk works again.
    fn start_after_disk_error(&mut self, at: HostIndex) {
        let host = &mut self.hosts[at];
        if host.running.is_none() && host.fatal.is_some() {
            let epoch = host.epoch;
            self.queue.push(self.now + 10 * MS, SimEvent::Start(at, epoch));
        }
    }

    fn end_network_fault(&mut self, at: usize) {
        for (from, to, message) in self.network.end(at) {
            self.met(Situation::HeldDelivered);
            let to_epoch = self.hosts[to].epoch;
            self.queue.push(self.now + MS, SimEvent::Message { from, to, to_epoch, late: false, message });
        }
    }

    /// Ends all faults and admin jobs.
    pub fn end_all_faults(&mut self) {
        for at in self.faults.active.keys().copied().collect::<Vec<_>>() {
            self.fault_ends(at);
        }
        self.finish_jobs();
    }
}

//! Takes a damaged member out of service, and permits its repair. See `docs/decisions/0079-repair.md`.
//!
//! A member records its damage, and claims the repair, before it asks the others. Of two members that ask at once, at
//! least one therefore sees the other's damage and claim.

mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use folkmoot_core::format::newest_entry_format;
use folkmoot_core::node::Input;
use folkmoot_core::types::MemberId;
use folkmoot_core::wal::LogPoint;
use folkmoot_diagnosis::text::describe_repair;
use folkmoot_proto::etcdserverpb::damage_status::Repair;
use folkmoot_storage::{DamagedPart, StorageError, store};
use tokio::sync::mpsc::{self, Receiver};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::limits::{WorkLength, in_background};
use crate::member::peer::{PeerHealth, RepairMessage};
use crate::member::{Damage, NodeHandle, Repairs, Unreadable, saved_peers};
use rules::Round;

/// Shortest pause between two rounds. It is random, so that two claims don't collide for ever.
const PAUSE: Duration = Duration::from_millis(250);
/// Interval at which unsaved records are written.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// Shortest time between two transfers of leadership, because one that fails stalls the writes.
const HAND_OVER_INTERVAL: Duration = Duration::from_secs(60);
/// Damage within a day of a repair waits for an operator.
const REPEAT_WINDOW_MS: i64 = 24 * 3600 * 1000;
/// Capacity of the queue of replies. A full queue drops them, and the round is repeated.
const REPLIES_MAX: usize = 256;

type Messages = Receiver<(MemberId, RepairMessage)>;

/// Repairs this member whenever it is damaged, and answers the other members. Ends when the member stops.
pub async fn repair(node: NodeHandle, mut messages: Messages) {
    let claim = AtomicBool::new(false);
    let (sender, replies) = mpsc::channel(REPLIES_MAX);
    let answer = async {
        while let Some((from, mut message)) = messages.recv().await {
            if message.health.is_some() {
                let _ = sender.try_send((from, message));
            } else {
                message.health = Some(health(&node, &claim));
                node.peers().send(from, message.to_bytes());
            }
        }
    };

    let repairer = Repairer {
        node: &node,
        claim: &claim,
        replies,
        previous: None,
        handed_over_at: None,
        permitted_for: None,
    };
    tokio::select! {
        () = answer => {}
        () = repairer.run() => {}
        () = keep_records_saved(&node) => {}
    }
}

fn health(node: &NodeHandle, claim: &AtomicBool) -> PeerHealth {
    let position = node.status().raft_position();
    let members = node.status().members();
    let has_log = node.disk().damage().placeholder() != Some(DamagedPart::Log);
    PeerHealth {
        release: format!("{}/{}", env!("CARGO_PKG_VERSION"), newest_entry_format()),
        is_intact: !members.is_empty()
            && !node.status().corrupt()
            && node.disk().damage().current().is_none(),
        claims_repair: claim.load(Ordering::Relaxed),
        term: has_log.then_some(position.term.0),
        leader_log_end: position.leader_log_end.map(|index| index.0),
        applied: position.applied,
        voters: members.iter().filter(|member| !member.learner).map(|member| member.id.0).collect(),
    }
}

/// Saves each new member table, and repeats the writes that a full or read-only disk has refused.
async fn keep_records_saved(node: &NodeHandle) {
    let mut saved_members = Arc::default();
    loop {
        let members = node.status().members();
        if !Arc::ptr_eq(&members, &saved_members) || node.disk().damage().needs_saving() {
            let save = |node: &NodeHandle| {
                node.disk().damage().save()?;
                saved_peers::write(node.disk().data_dir(), &node.status().members())
            };
            if on_disk(node, save).await.is_ok() {
                saved_members = members;
            }
        }
        sleep(SAVE_INTERVAL).await;
    }
}

/// Runs work that may wait for the disk.
async fn on_disk<T: Send + 'static>(
    node: &NodeHandle,
    work: impl FnOnce(&NodeHandle) -> T + Send + 'static,
) -> T {
    let node = node.clone();
    in_background(WorkLength::Short, move || work(&node)).await
}

struct Repairer<'a> {
    node: &'a NodeHandle,
    /// See [`PeerHealth::claims_repair`].
    claim: &'a AtomicBool,
    replies: Messages,
    previous: Option<Round>,
    handed_over_at: Option<Instant>,
    /// The [`Damage::since_ms`] of the repair that the core may run.
    permitted_for: Option<i64>,
}

impl Repairer<'_> {
    async fn run(mut self) {
        let tracker = self.node.disk().damage();
        while self.node.lifecycle().fatal_handler().failure().is_none() {
            let Some(damage) = tracker.current() else {
                self.claim.store(false, Ordering::Relaxed);
                tracker.next_finding().await;
                continue;
            };

            let repair = self.step(&damage).await;
            self.claim.store(repair == Repair::Running, Ordering::Relaxed);
            if tracker.swap_repair(repair) != repair {
                tracing::warn!("{}", describe_repair(repair));
            }
            // A timeout is the usual end of this pause.
            let _ = timeout(rand::random_range(PAUSE..2 * PAUSE), tracker.next_finding()).await;
        }
    }

    /// Asks the other members once, acts on their replies, and returns the state of the repair.
    async fn step(&mut self, damage: &Damage) -> Repair {
        if damage.is_disputed {
            return Repair::NoMajority;
        }

        let own_obstacle = self.own_obstacle(damage).await;
        self.claim.store(own_obstacle.is_none(), Ordering::Relaxed);
        // A starting member has no connections yet, so silence is no evidence.
        let has_started = self.node.status().accepts_clients();
        let round = self.ask_others(damage).await;

        if !damage.is_quarantined {
            if round.has_intact_majority() {
                on_disk(self.node, |node| node.disk().damage().quarantine()).await;
            } else if has_started && !round.lacks_reply {
                self.node.disk().damage().keep_serving();
                self.hand_over(&round).await;
            }
        }

        let is_running = self.permitted_for == Some(damage.since_ms) && !round.has_mixed_versions();
        let obstacle = match round.obstacle() {
            _ if is_running => None,
            Some(Repair::NoMajority) => Some(Repair::NoMajority),
            of_others => own_obstacle.or(of_others),
        };
        let repair = match obstacle {
            Some(obstacle) => {
                self.permit(None);
                obstacle
            }
            None if self.node.disk().damage().placeholder() == Some(DamagedPart::Log) => {
                self.repair_log(damage.since_ms, &round).await
            }
            None => {
                self.permit(Some(damage.since_ms));
                Repair::Running
            }
        };
        self.previous = Some(round);
        repair
    }

    /// Hands leadership to an intact voter, which can send snapshots and save backups.
    async fn hand_over(&mut self, round: &Round) {
        let leads = self.node.status().leader() == Some(round.own_id);
        let is_due = self.handed_over_at.is_none_or(|at| at.elapsed() >= HAND_OVER_INTERVAL);
        let Some(successor) = round.intact_voters().next().filter(|_| leads && is_due) else { return };

        self.handed_over_at = Some(Instant::now());
        if let Err(error) = self.node.core().transfer_leader(successor).await {
            tracing::warn!(?error, "cannot transfer leadership to an intact member");
        }
    }

    /// Returns why the repair must wait, whatever the other members reply.
    async fn own_obstacle(&self, damage: &Damage) -> Option<Repair> {
        if !self.node.settings().config.auto_repair {
            return Some(Repair::Disabled);
        }
        let leader = self.node.status().leader();
        if leader.is_some_and(|leader| self.node.disk().damage().other_outvoted.lock().contains(&leader)) {
            return Some(Repair::Queued);
        }

        let repairs = on_disk(self.node, |node| Repairs::read(node.disk().data_dir())).await;
        let is_repeated =
            repairs.count > 0 && damage.since_ms.saturating_sub(repairs.time_ms) < REPEAT_WINDOW_MS;
        is_repeated.then_some(Repair::Repeated)
    }

    fn permit(&mut self, damage_since_ms: Option<i64>) {
        if self.permitted_for != damage_since_ms {
            self.permitted_for = damage_since_ms;
            self.node.core().notify(Input::PermitRepair { is_permitted: damage_since_ms.is_some() });
        }
    }

    /// Replaces the log if that is safe now, and restarts the member on the new one.
    async fn repair_log(&self, found_ms: i64, round: &Round) -> Repair {
        let safe_start = self.previous.as_ref().and_then(|earlier| round.start_of_new_log(earlier));
        let Some((start, leader)) = safe_start else { return Repair::NeedsAllVoters };

        match on_disk(self.node, move |node| replace_log(node, start, leader, found_ms)).await {
            Ok(()) => {
                let cause = "the member must restart to use its new write-ahead log".into();
                self.node
                    .lifecycle()
                    .fatal_handler()
                    .stop_for_repair(Unreadable { part: DamagedPart::Database, cause });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot replace the damaged write-ahead log, retrying");
                sleep(SAVE_INTERVAL).await;
            }
        }
        Repair::Running
    }

    /// Requests the health of all connected members, and waits for at most the request timeout.
    async fn ask_others(&mut self, damage: &Damage) -> Round {
        let node = self.node;
        let mut awaited: BTreeSet<_> = node.status().members().iter().map(|member| member.id).collect();
        awaited.extend(self.previous.iter().flat_map(Round::voters));
        awaited.retain(|id| *id != node.member_id() && node.peers().connected(*id).is_some());

        let request = RepairMessage { id: rand::random(), health: None };
        let own = health(node, self.claim);
        let mut round = Round {
            own_id: node.member_id(),
            own,
            replies: BTreeMap::new(),
            lacks_reply: !awaited.is_empty(),
        };
        // A hanging member must not delay the quarantine.
        let is_open =
            |round: &Round| round.lacks_reply && (damage.is_quarantined || !round.has_intact_majority());

        let deadline = Instant::now() + node.settings().request_timeout;
        while is_open(&round) && Instant::now() < deadline {
            // A reply is lost if the other member's own connection is not open yet.
            awaited.iter().for_each(|id| node.peers().send(*id, request.to_bytes()));
            let repeat_at = Instant::now() + PAUSE;
            while is_open(&round)
                && let Ok(Some((from, reply))) = timeout_at(repeat_at, self.replies.recv()).await
            {
                if let Some(health) = reply.health.filter(|_| reply.id == request.id) {
                    awaited.remove(&from);
                    round.replies.insert(from, health);
                    round.lacks_reply = !awaited.is_empty();
                }
            }
        }
        round
    }
}

fn replace_log(
    node: &NodeHandle,
    start: LogPoint,
    leader: MemberId,
    found_ms: i64,
) -> Result<(), StorageError> {
    // After a crash in between, half a log could pass for a whole one.
    node.disk().damage().set_log_lost(true)?;
    let old_files = store::replace_log(node.disk().data_dir(), start, leader, found_ms)?;
    node.disk().damage().set_log_lost(false)?;

    tracing::warn!(
        path = %old_files.display(),
        index = start.index.0,
        term = start.term.0,
        "set aside the damaged write-ahead log, and started a new one"
    );
    Ok(())
}

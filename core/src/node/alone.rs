//! Implements `--force-new-cluster`: turns a surviving member into a single-member cluster after quorum is permanently
//! lost.
//!
//! The member keeps its whole log, removes all other members and bumps the revision. The result is one set of rows,
//! marked as installed like a snapshot, so the next [`super::Node::new`] resets the log. Any write that never reached
//! this member is lost.

use super::Replayed;
use crate::apply::meta::mark_installed;
use crate::cluster::{Member, rows};
use crate::env::WriteBatch;
use crate::limits::RECOVERY_REVISION_BUMP;
use crate::mvcc::Rows;
use crate::raft::ConfState;
use crate::types::{LogIndex, MemberId, Term};

/// Returns the rows that make `me` the only member. The caller must write them to the engine at once, and flush it.
/// `None` if `me` is not a member, or if the revision would overflow.
pub fn force_new_cluster(state: Replayed, me: MemberId) -> Option<Rows> {
    let Replayed { rows: mut replayed, mut applied, members, alarms, term } = state;
    let mut batch = WriteBatch::new();
    let own = members.iter().find(|member| member.id == me)?;
    rows::put_member(&mut batch, &Member { learner: false, observer: false, ..own.clone() });
    for other in members.iter().filter(|member| member.id != me) {
        rows::remove_member(&mut batch, other.id);
    }
    for alarm in alarms.into_iter().filter(|alarm| alarm.member != me) {
        rows::remove_alarm(&mut batch, alarm);
    }
    applied.bump_revision(RECOVERY_REVISION_BUMP)?;
    applied.index = LogIndex(applied.index.0 + 1);
    applied.term = Term(term.0 + 1);
    applied.conf_state = ConfState { voters: vec![me], learners: Vec::new() };
    mark_installed(&mut batch, applied.index);
    applied.write(&mut batch);
    replayed.append(batch.into());
    Some(replayed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::Engine as _;
    use crate::node::replay;
    use crate::node::tests::harness::TestCluster;
    use crate::node::tests::members::{SECOND, add, ok, settled};

    /// Restarts a member as the only member of its cluster.
    fn force(cluster: &mut TestCluster, at: usize) {
        let host = &mut cluster.hosts[at];
        let state = replay(host.engine.clone(), &host.log.recovered()).unwrap();
        force_new_cluster(state, host.id).unwrap().write_to(&*host.engine).unwrap();
        host.engine.flush().unwrap();
        cluster.start(at);
        cluster.pass(3 * SECOND);
    }

    fn is_alone(cluster: &TestCluster, at: usize) {
        let only = ConfState { voters: vec![cluster.hosts[at].id], learners: vec![] };
        assert_eq!(*cluster.hosts[at].node().conf_state(), only);
    }

    #[test]
    fn force_new_cluster_keeps_every_entry_in_the_log() {
        let (mut cluster, leader) = settled();
        let left = (leader + 1) % 3;
        let slot = cluster.put(leader, "a", "1", 0);
        ok(cluster.reply(leader, slot));
        // This entry is in the remaining member's log, but not yet recorded there as committed.
        let slot = cluster.put(leader, "a", "2", 0);
        ok(cluster.reply(leader, slot));
        (0..3).for_each(|at| cluster.crash(at));
        force(&mut cluster, left);
        is_alone(&cluster, left);
        assert_eq!(cluster.get(left, "a").as_deref(), Some("2"));
        let slot = cluster.put(left, "a", "3", 0);
        ok(cluster.reply(left, slot));
        // A second forced start loses nothing. Members can then be added as usual.
        cluster.crash(left);
        force(&mut cluster, left);
        assert_eq!(cluster.get(left, "a").as_deref(), Some("3"));
        let slot = cluster.command(left, add(4, true));
        ok(cluster.reply(left, slot));
        let new = cluster.join(4);
        cluster.pass(3 * SECOND);
        assert_eq!(cluster.get(new, "a").as_deref(), Some("3"));
    }

    #[test]
    fn force_new_cluster_makes_a_learner_the_only_voter() {
        let (mut cluster, leader) = settled();
        let slot = cluster.command(leader, add(4, true));
        cluster.pass(SECOND);
        ok(cluster.reply(leader, slot));
        let learner = cluster.join(4);
        cluster.pass(3 * SECOND);
        (0..4).for_each(|at| cluster.crash(at));
        force(&mut cluster, learner);
        is_alone(&cluster, learner);
        let slot = cluster.put(learner, "a", "1", 0);
        ok(cluster.reply(learner, slot));
    }
}

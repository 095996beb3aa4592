//! Agrees on the format of log entries, and writes them in it. See [`crate::command`].
//!
//! Once a second, each member that can read a newer format reports it to the leader. The switch ends the way back to
//! the previous release, so the leader proposes it only with the reports of all members, and only for a short time after
//! an operator's request or the bootstrap of the cluster. The reports stop once that proposal is applied.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Node;
use super::message::Message;
use crate::auth::Caller;
use crate::codec;
use crate::command::{Command, add_time};
use crate::error::{Error, Fatal};
use crate::format::{ENTRY_FORMAT_MIN, WRITE_ID_FORMAT};
use crate::limits::USER_NAME_BYTES_MAX;
use crate::raft::Role;
use crate::types::{Instant64, MemberId};

/// Time for which a member's report stays valid. Reports expire because the member may restart with an older build.
const REPORT_VALID_FOR: Duration = Duration::from_millis(2500);
/// Time in which all members must report after a request to finalize. A request that has failed must not take effect
/// later, when the operator may be rolling back.
pub const FINALIZE_WITHIN: Duration = Duration::from_secs(3);
/// Time in which all initial members must start, for a new cluster to begin with the newest format.
const BOOTSTRAP_WITHIN: Duration = Duration::from_secs(600);

/// The agreement on this build's entry format.
#[derive(Default)]
pub struct EntryFormats {
    /// Members that can read it, each with the time at which it reported that to this leader.
    reported: BTreeMap<MemberId, Instant64>,
    /// Time until which this member may propose it.
    permitted_until: Option<Instant64>,
}

/// Returns the oldest entry format that can represent this command.
fn format_of(command: &Command) -> u64 {
    match command {
        #[cfg(test)]
        _ if *command == tests::newer_command() => tests::NEWER_FORMAT,
        Command { id: Some(_), .. } => WRITE_ID_FORMAT,
        _ => ENTRY_FORMAT_MIN,
    }
}

impl Node {
    /// Handles an operator's request to switch to this build's format.
    pub(super) fn finalize(&mut self) {
        // A member may have been rolled back since its last report.
        self.entry_formats.reported.clear();
        self.entry_formats.permitted_until = Some(self.now.after(FINALIZE_WITHIN));
        self.agree_on_entry_format();
    }

    /// Permits the switch for a cluster that this process has just created.
    pub(super) fn finalize_new_cluster(&mut self) {
        self.entry_formats.permitted_until = Some(self.now.after(BOOTSTRAP_WITHIN));
    }

    /// Withdraws the permission to switch.
    pub(super) fn cancel_finalize(&mut self) {
        self.entry_formats.permitted_until = None;
    }

    /// Stops a member that was rolled back before it had applied the switch to a newer format.
    pub(super) fn check_entry_format(&self) -> Result<(), Fatal> {
        let format = self.machine.entry_format();
        if format > self.config.newest_entry_format {
            return Err(Fatal::NewerFormat { format });
        }
        Ok(())
    }

    /// Reports this build's format to the leader. If this member is the leader and may switch, proposes the format once
    /// all members can read it. Called once a second, and at the start of a term.
    pub(super) fn agree_on_entry_format(&mut self) {
        let newest = self.config.newest_entry_format;
        if self.machine.entry_format() >= newest {
            return;
        }

        if self.raft.role() == Role::Leader {
            let me = self.config.member_id;
            let now = self.now;
            let reported = &self.entry_formats.reported;
            let can_read =
                |id| id == me || reported.get(&id).is_some_and(|at| now.since(*at) < REPORT_VALID_FOR);
            let is_permitted = self.entry_formats.permitted_until.is_some_and(|until| now < until);
            if is_permitted && self.machine.members().iter().all(|member| can_read(member.id)) {
                self.proposals.push_own(codec::cluster::entry_format(newest));
            }
        } else if let Some(leader) = self.raft.leader() {
            self.notices.push((leader, Message::EntryFormat { newest }.encode()));
        }
    }

    /// Handles the report of another member.
    pub(super) fn entry_format_reported(&mut self, from: MemberId, newest: u64) {
        if newest >= self.config.newest_entry_format {
            self.entry_formats.reported.insert(from, self.now);
            if self.raft.role() == Role::Leader {
                self.agree_on_entry_format();
            }
        }
    }

    /// Sets the time of day, in milliseconds since 1970, for the entries that this member appends as the leader. No
    /// decision depends on it, so it may jump. Call it before each group of steps.
    pub fn set_wall_clock(&mut self, time_ms: u64) {
        self.wall_clock_ms = time_ms;
    }

    /// Appends entries with commands to the leader's log, all of them or none.
    pub(super) fn append(&mut self, mut payloads: Vec<Vec<u8>>) -> bool {
        for payload in &mut payloads {
            add_time(payload, self.wall_clock_ms);
        }
        self.raft.propose(payloads)
    }

    /// Prepares a command for the log. Checks that all members can read its format, and strips the caller if
    /// authentication is disabled.
    ///
    /// # Errors
    /// `NotFinalized` if the cluster has not agreed on the format of the command. `PermissionDenied` if the caller's name
    /// exceeds the maximum user name length.
    pub(super) fn in_agreed_format(&self, command: Command) -> Result<Command, Error> {
        if format_of(&command) > self.machine.entry_format() {
            return Err(Error::NotFinalized);
        }

        // A corrupt member may be wrong about authentication, and the others would then deny its alarm.
        if !self.machine.auth().is_enabled() && !self.corruption.detected {
            return Ok(command.by(Caller::Anonymous));
        }
        match &command.caller {
            Caller::User(identity) if identity.name.len() > USER_NAME_BYTES_MAX => {
                Err(Error::PermissionDenied)
            }
            _ => Ok(command),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::{Input, NodeConfig, Reply};
    use super::*;
    use crate::cluster::rows::put_entry_format;
    use crate::command::Kind;
    use crate::env::{Engine, WriteBatch};
    use crate::format::ENTRY_FORMAT;
    use crate::node::tests::harness::{CLUSTER, TestCluster};
    use crate::node::tests::members::{SECOND, same_everywhere};
    use crate::revision_meta::RevisionMeta;

    /// A format that exists only in these tests. It adds [`newer_command`].
    pub const NEWER_FORMAT: u64 = ENTRY_FORMAT + 1;

    pub fn newer_command() -> Command {
        Command::new(Kind::Put, &b"\x0a\x0cnewer format"[..])
    }

    fn put() -> Command {
        Command::new(Kind::Put, &b"\x0a\x01k"[..])
    }

    fn upgrade(cluster: &mut TestCluster, at: usize) {
        cluster.tune = |config| config.newest_entry_format = NEWER_FORMAT;
        cluster.crash(at);
        cluster.start(at);
    }

    fn roll_back(cluster: &mut TestCluster, at: usize) {
        cluster.tune = |_| {};
        cluster.crash(at);
        cluster.start(at);
    }

    fn result(cluster: &mut TestCluster, at: usize, command: Command) -> Result<Reply, Error> {
        let slot = cluster.command(at, command);
        cluster.pass(SECOND / 10);
        cluster.reply(at, slot).cloned().expect("answered within a tenth of a second")
    }

    fn agreed_formats(cluster: &TestCluster) -> Vec<u64> {
        cluster.hosts.iter().map(|host| host.node().machine.entry_format()).collect()
    }

    /// Sends the request to the leader, and waits until it has succeeded or expired.
    fn finalize(cluster: &mut TestCluster, leader: usize) {
        cluster.submit(leader, |_| Input::Finalize);
        cluster.pass(FINALIZE_WITHIN);
    }

    /// Returns three upgraded members whose reports have arrived, and the leader.
    fn upgraded_cluster() -> (TestCluster, usize) {
        let mut cluster = TestCluster::new(3);
        for at in 0..3 {
            upgrade(&mut cluster, at);
        }
        let leader = cluster.elect();
        cluster.pass(5 * SECOND);
        (cluster, leader)
    }

    #[test]
    fn commands_of_a_newer_format_are_refused_until_the_upgrade_is_finalized() {
        let (mut cluster, leader) = upgraded_cluster();
        assert_eq!(agreed_formats(&cluster), [ENTRY_FORMAT_MIN; 3]);
        assert_eq!(result(&mut cluster, 0, newer_command()), Err(Error::NotFinalized));
        result(&mut cluster, 0, put()).unwrap();

        finalize(&mut cluster, leader);
        assert_eq!(agreed_formats(&cluster), [NEWER_FORMAT; 3]);
        result(&mut cluster, 0, newer_command()).unwrap();
        cluster.pass(SECOND);
        same_everywhere(&cluster);
    }

    #[test]
    fn a_request_fails_for_good_if_a_member_has_just_been_rolled_back_or_stopped() {
        for withdraw in [roll_back, TestCluster::crash] {
            let (mut cluster, leader) = upgraded_cluster();
            let follower = (leader + 1) % 3;
            withdraw(&mut cluster, follower);
            finalize(&mut cluster, leader);

            upgrade(&mut cluster, follower);
            cluster.pass(5 * SECOND);
            assert_eq!(agreed_formats(&cluster), [ENTRY_FORMAT_MIN; 3]);
        }
    }

    #[test]
    fn a_member_that_is_rolled_back_too_late_stops_and_continues_with_the_new_release() {
        let (mut cluster, leader) = upgraded_cluster();
        let follower = (leader + 1) % 3;
        finalize(&mut cluster, leader);

        roll_back(&mut cluster, follower);
        cluster.pass(SECOND);
        assert_eq!(cluster.hosts[follower].fatal.take(), Some(Fatal::NewerFormat { format: NEWER_FORMAT }));

        upgrade(&mut cluster, follower);
        cluster.pass(2 * SECOND);
        same_everywhere(&cluster);
    }

    #[test]
    fn a_new_cluster_starts_finalized_if_all_initial_members_start_in_time() {
        for (delay, format) in [(SECOND, NEWER_FORMAT), (BOOTSTRAP_WITHIN, ENTRY_FORMAT_MIN)] {
            let mut cluster = TestCluster::new(3);
            cluster.tune = |config| {
                config.newest_entry_format = NEWER_FORMAT;
                config.has_bootstrapped = true;
            };
            (0..3).for_each(|at| cluster.crash(at));
            (0..2).for_each(|at| cluster.start(at));
            cluster.elect();

            cluster.pass(delay);
            cluster.start(2);
            cluster.pass(5 * SECOND);
            assert_eq!(agreed_formats(&cluster), [format; 3]);
        }
    }

    #[test]
    fn revisions_get_the_time_of_the_leader_before_all_initial_members_have_started() {
        let mut cluster = TestCluster::new(3);
        cluster.crash(2);
        let leader = cluster.elect();
        cluster.hosts[leader].node.as_mut().unwrap().set_wall_clock(77);
        let address = Some([10, 0, 0, 7].into());
        result(&mut cluster, 1 - leader, Command { address, ..put() }).unwrap();

        cluster.start(2);
        cluster.pass(5 * SECOND);
        for host in &cluster.hosts {
            let (versions, _) = host.node().machine.store().reader().versions(b"k", 2, 9, 9).unwrap();
            let revision_metas: Vec<_> = versions.into_iter().map(|version| version.revision_meta).collect();
            assert_eq!(revision_metas, [Some(RevisionMeta { time_ms: 77, address, user: None })]);
        }
    }

    #[test]
    fn a_member_refuses_to_start_with_an_older_format() {
        let mut cluster = TestCluster::new(3);
        cluster.crash(0);
        let host = &cluster.hosts[0];
        let format = ENTRY_FORMAT_MIN - 1;
        let mut rows = WriteBatch::new();
        put_entry_format(&mut rows, format);
        host.engine.write(&rows).unwrap();

        let config = NodeConfig::new(CLUSTER, host.id, 2, 0);
        let refused = Node::new(config, host.engine.clone() as Arc<dyn Engine>, host.log.recovered());
        assert_eq!(refused.err(), Some(Fatal::OlderFormat { format }));
    }
}

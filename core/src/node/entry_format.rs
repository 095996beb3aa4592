//! Agrees on the format of log entries, and writes them in it. See [`crate::command`].
//!
//! Once a second, each member reports to the leader which format it can read. The leader proposes that format once all
//! members have reported it. The reports stop once that proposal is applied.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Node;
use super::message::Message;
use crate::auth::Caller;
use crate::codec;
use crate::command::{Command, ENTRY_FORMAT_MIN, add_time};
use crate::error::Error;
use crate::limits::USER_NAME_BYTES_MAX;
use crate::raft::Role;
use crate::types::{Instant64, MemberId};

/// Time for which a member's report stays valid. Reports expire because the member may restart with an older build.
const REPORT_VALID_FOR: Duration = Duration::from_millis(2500);

/// Members that can read this build's entry format, each with the time at which it reported that to this leader.
#[derive(Default)]
pub struct EntryFormats {
    reported: BTreeMap<MemberId, Instant64>,
}

/// Returns the oldest entry format that can represent this command.
fn format_of(command: &Command) -> u64 {
    match command {
        #[cfg(test)]
        _ if *command == tests::newer_command() => tests::NEWER_FORMAT,
        _ => ENTRY_FORMAT_MIN,
    }
}

impl Node {
    /// Reports this build's format to the leader. If this member is the leader, proposes the format once all members
    /// can read it. Called once a second, and at the start of a term.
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
            if self.machine.members().iter().all(|member| can_read(member.id)) {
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
    /// `NotCapable` if the cluster has not agreed on the format of the command. `PermissionDenied` if the caller's name
    /// exceeds the maximum user name length.
    pub(super) fn in_agreed_format(&self, command: Command) -> Result<Command, Error> {
        if format_of(&command) > self.machine.entry_format() {
            return Err(Error::NotCapable);
        }

        if !self.machine.auth().is_enabled() {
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

    use super::super::cluster_tests::{SECOND, same_everywhere};
    use super::super::test_cluster::{CLUSTER, TestCluster};
    use super::super::{NodeConfig, Reply};
    use super::*;
    use crate::cluster::rows::put_entry_format;
    use crate::command::{ENTRY_FORMAT, Kind};
    use crate::env::{Engine, WriteBatch};
    use crate::error::Fatal;
    use crate::stamp::Stamp;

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

    #[test]
    fn commands_of_a_newer_format_are_refused_until_all_members_can_read_them() {
        let mut cluster = TestCluster::new(3);
        upgrade(&mut cluster, 0);
        upgrade(&mut cluster, 1);
        cluster.elect();
        cluster.pass(5 * SECOND);
        assert_eq!(agreed_formats(&cluster), [ENTRY_FORMAT; 3]);
        assert_eq!(result(&mut cluster, 0, newer_command()), Err(Error::NotCapable));
        result(&mut cluster, 0, put()).unwrap();

        upgrade(&mut cluster, 2);
        cluster.pass(10 * SECOND);
        assert_eq!(agreed_formats(&cluster), [NEWER_FORMAT; 3]);
        result(&mut cluster, 0, newer_command()).unwrap();
        cluster.pass(SECOND);
        same_everywhere(&cluster);
    }

    #[test]
    fn the_report_of_a_member_that_was_rolled_back_expires() {
        let mut cluster = TestCluster::new(3);
        for at in 0..3 {
            upgrade(&mut cluster, at);
        }
        cluster.crash(2);
        let leader = cluster.elect();
        cluster.pass(2 * SECOND);

        roll_back(&mut cluster, 1 - leader);
        cluster.pass(REPORT_VALID_FOR);
        upgrade(&mut cluster, 2);
        cluster.pass(5 * SECOND);
        assert_eq!(agreed_formats(&cluster), [ENTRY_FORMAT; 3]);
    }

    #[test]
    fn revisions_get_the_time_of_the_leader_before_all_founders_have_started() {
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
            let stamps: Vec<_> = versions.into_iter().map(|version| version.stamp).collect();
            assert_eq!(stamps, [Some(Stamp { time_ms: 77, address, user: None })]);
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

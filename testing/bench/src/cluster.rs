//! Clusters under measurement: one or more members on this machine, all running the same program.
//!
//! The members communicate over the loopback interface. They share the disk and the CPUs with each other and with
//! the load generator, equally on both sides of a comparison.

mod member;
mod security;

use std::path::Path;
use std::time::{Duration, Instant};

use folkmoot_proto::etcdserverpb as pb;
use rustix::process::Signal;
use serde::Serialize;
use tokio::time::sleep;

pub use member::{Member, Program, ServerError};

/// Longest wait for a started member to serve a linearizable read.
const START_MAX: Duration = Duration::from_secs(600);
/// Longest wait for all members to report the same leader.
const AGREE_MAX: Duration = Duration::from_secs(30);
const AGREE_POLL: Duration = Duration::from_millis(20);
/// Interval between attempts to promote a learner; they are rejected until the learner has caught up.
const PROMOTE_POLL: Duration = Duration::from_millis(50);
/// Storage quota of 8 GiB, the maximum that etcd recommends.
const QUOTA_BYTES: u64 = 8 << 30;

/// Lets a cluster accept a new member in its first seconds.
pub const EARLY_JOIN_FLAG: &str = "--strict-reconfig-check=false";

/// The programs that are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Side {
    /// etcd, the reference.
    Etcd,
    /// Folkmoot, the program under test.
    Folkmoot,
}

impl Side {
    /// Returns the name for tables and messages.
    pub fn name(self) -> &'static str {
        match self {
            Side::Etcd => "etcd",
            Side::Folkmoot => "Folkmoot",
        }
    }
}

/// Returns the flag that sets the storage quota to `data_bytes` or 8 GiB, whichever is larger.
pub fn quota_flag(data_bytes: u64) -> String {
    format!("--quota-backend-bytes={}", QUOTA_BYTES.max(data_bytes))
}

/// Returns the first line that the program prints for `--version`.
pub fn program_version(program: &Path) -> Result<String, String> {
    let cannot =
        |error: &dyn std::fmt::Display| format!("cannot run server: {error} path={}", program.display());
    let output = std::process::Command::new(program)
        .arg("--version")
        .stdin(std::process::Stdio::null())
        .output()
        .map_err(|error| cannot(&error))?;
    let text = String::from_utf8_lossy(&output.stdout);
    match text.lines().next() {
        Some(first) if output.status.success() && !first.is_empty() => {
            Ok(first.replace("etcd Version:", "etcd"))
        }
        _ => Err(cannot(&"--version failed")),
    }
}

/// The members of one cluster.
#[derive(Debug)]
pub struct Cluster {
    program: Program,
    members: Vec<Member>,
}

impl Cluster {
    /// Creates members with empty data directories; starts no process.
    pub fn new(program: Program, size: usize) -> Result<Self, ServerError> {
        let members = (1..=size).map(|number| Member::new(&format!("m{number}"), &program));
        Ok(Self { members: members.collect::<Result<_, _>>()?, program })
    }

    /// Creates another cluster with the same program, flags and size; starts no process.
    pub fn with_same_settings(&self) -> Result<Self, ServerError> {
        Self::new(self.program.clone(), self.members.len())
    }

    /// Starts all members and returns the time until each has served a linearizable read.
    pub async fn start(&mut self) -> Result<Duration, ServerError> {
        let began = Instant::now();
        let initial_cluster = self.initial_cluster();
        for member in &mut self.members {
            member.start(&initial_cluster)?;
        }
        for member in &mut self.members {
            member.serving(START_MAX).await?;
        }
        Ok(began.elapsed())
    }

    /// Sends SIGTERM to all members and waits until their processes have ended.
    pub async fn stop(&mut self) -> Result<(), ServerError> {
        self.end(Signal::TERM).await
    }

    /// Sends SIGKILL to all members, like a crash, and waits until their processes have ended.
    pub async fn kill(&mut self) -> Result<(), ServerError> {
        self.end(Signal::KILL).await
    }

    async fn end(&mut self, signal: Signal) -> Result<(), ServerError> {
        for member in &mut self.members {
            member.signal(signal)?;
        }
        for member in &mut self.members {
            member.exited().await?;
        }
        Ok(())
    }

    /// Returns all members.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// Waits until all members report the same leader in the same term, and returns it.
    pub async fn leader(&self) -> Result<Leader, ServerError> {
        let began = Instant::now();
        loop {
            let mut statuses = Vec::new();
            for member in &self.members {
                statuses.push(member.status().await?);
            }
            if let Some(leader) = agreed(&statuses) {
                return Ok(leader);
            }
            if began.elapsed() > AGREE_MAX {
                return Err(ServerError(format!(
                    "members of {} do not agree on a leader after={AGREE_MAX:?}",
                    self.program.side.name()
                )));
            }
            sleep(AGREE_POLL).await;
        }
    }

    /// Returns all members, starting with the one at `index`.
    pub fn beginning_with(&self, index: usize) -> impl Iterator<Item = &Member> {
        self.members[index..].iter().chain(&self.members[..index])
    }

    /// Sends `MemberAdd` to the member at index `through`, and starts the new member. Does not wait until it serves
    /// requests.
    pub async fn add(&mut self, through: usize, role: Role) -> Result<NewMember, ServerError> {
        let mut member = Member::new(&format!("m{}", self.members.len() + 1), &self.program)?;
        member.process.settings.joins = true;
        let learner = role == Role::Learner;
        let peer_urls = vec![member.process.settings.peer_url()];
        let is_observer = role == Role::Observer;
        let request = pb::MemberAddRequest { peer_urls, is_learner: learner || is_observer, is_observer };
        let response: pb::MemberAddResponse =
            self.members[through].call("/etcdserverpb.Cluster/MemberAdd", &request).await?;
        let id = response.member.map_or(0, |member| member.id);
        let initial_cluster = format!("{},{}", self.initial_cluster(), member.process.settings.entry());
        let began = Instant::now();
        member.start(&initial_cluster)?;
        self.members.push(member);
        Ok(NewMember { id, began, learner, index: self.members.len() - 1 })
    }

    /// Waits until the new member serves a linearizable read, and returns the time since its process was started.
    /// A learner is promoted first.
    pub async fn wait_until_serving(
        &mut self,
        new_member: &NewMember,
        through: usize,
        wait_max: Duration,
    ) -> Result<Duration, ServerError> {
        if new_member.learner {
            self.promote(new_member, through, wait_max).await?;
        }
        self.members[new_member.index].serving(wait_max).await?;
        Ok(new_member.began.elapsed())
    }

    async fn promote(
        &self,
        new_member: &NewMember,
        through: usize,
        wait_max: Duration,
    ) -> Result<(), ServerError> {
        let request = pb::MemberPromoteRequest { id: new_member.id };
        loop {
            let response: Result<pb::MemberPromoteResponse, _> =
                self.members[through].call("/etcdserverpb.Cluster/MemberPromote", &request).await;
            match response {
                Ok(_) => return Ok(()),
                Err(error) if new_member.began.elapsed() > wait_max => return Err(error),
                Err(_) => sleep(PROMOTE_POLL).await,
            }
        }
    }

    fn initial_cluster(&self) -> String {
        self.members.iter().map(|member| member.process.settings.entry()).collect::<Vec<_>>().join(",")
    }
}

/// Role of a new member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Votes at once.
    Voter,
    /// Votes after its promotion.
    Learner,
    /// Serves requests, and never votes. Only Folkmoot has this role.
    Observer,
}

/// The leader of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leader {
    /// Index in [`Cluster::members()`].
    pub index: usize,
    /// Raft term in which it leads.
    pub term: u64,
}

/// A member that was added to a running cluster and started.
#[derive(Debug)]
pub struct NewMember {
    /// Index in [`Cluster::members()`].
    pub index: usize,
    id: u64,
    began: Instant,
    learner: bool,
}

/// Returns the leader if all statuses name the same one in the same term.
fn agreed(statuses: &[pb::StatusResponse]) -> Option<Leader> {
    let first = statuses.first()?;
    let same =
        |status: &pb::StatusResponse| status.leader == first.leader && status.raft_term == first.raft_term;
    if !statuses.iter().all(same) {
        return None;
    }
    let is_leader = |status: &pb::StatusResponse| {
        status.header.as_ref().is_some_and(|header| header.member_id == first.leader)
    };
    Some(Leader { index: statuses.iter().position(is_leader)?, term: first.raft_term })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(member_id: u64, leader: u64, raft_term: u64) -> pb::StatusResponse {
        let header = Some(pb::ResponseHeader { member_id, ..Default::default() });
        pb::StatusResponse { header, leader, raft_term, ..Default::default() }
    }

    #[test]
    fn all_members_must_report_the_same_leader_and_term() {
        let all = [status(1, 2, 5), status(2, 2, 5), status(3, 2, 5)];
        assert_eq!(agreed(&all), Some(Leader { index: 1, term: 5 }));
        assert_eq!(
            agreed(&[status(1, 2, 5), status(2, 2, 6)]),
            None,
            "one member does not report the leader yet"
        );
        assert_eq!(agreed(&[status(1, 2, 5), status(2, 1, 5)]), None);
        assert_eq!(agreed(&[status(1, 0, 5)]), None, "no leader");
        assert_eq!(agreed(&[]), None);
    }

    #[test]
    fn the_quota_grows_with_the_data() {
        assert_eq!(quota_flag(1), "--quota-backend-bytes=8589934592");
        assert_eq!(quota_flag(20 << 30), "--quota-backend-bytes=21474836480");
    }
}

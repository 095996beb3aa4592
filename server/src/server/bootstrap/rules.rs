//! Decides on one round of evidence. Performs no I/O.

use folkmoot_core::cluster::auto::{Decision, Newcomer, Report, Standing};
use folkmoot_core::types::MemberId;
use folkmoot_peer::{BackupReport, ClusterInfo};
use folkmoot_storage::{DirIdentity, StorageError};

use super::backups::{Choice, Listing};
use crate::config::identity::NewCluster;
use crate::config::{ClusterState, Config, DEFAULT_CLUSTER_TOKEN, InitialCluster};
use crate::member::StartError;
use crate::member::peer::{self, Admission, JoinError, Place, Response};

/// Standing of a process that has lost its data, and does not ask to be replaced. No member has this id, so no other
/// process counts it towards a bootstrap.
pub const LOST_DATA: Standing = Standing::Blank(MemberId(0));

/// The observations of one round.
pub struct Evidence<'a> {
    /// One for each other initial member.
    pub responses: Vec<Response<'a>>,
    /// Older than `responses`, so that a cluster that has just written its first backup is found running.
    pub backups: Listing,
}

impl Evidence<'_> {
    /// Returns the descriptions from the processes that have responded.
    pub fn known(&self) -> impl Iterator<Item = &ClusterInfo> {
        self.responses.iter().flat_map(|(_, response)| response)
    }

    /// Returns the initial id of each other member with its answer, or with `None` if it is silent.
    fn answers(&self) -> impl Iterator<Item = (MemberId, Option<&ClusterInfo>)> {
        self.responses.iter().map(|(member, response)| (member.id, response.as_ref().ok()))
    }

    /// Returns `step` if `agrees` holds for the answers of all other members, and otherwise waits for the rest.
    fn once_all(&self, agrees: impl Fn(Option<&ClusterInfo>) -> bool, step: Step) -> Step {
        let missing = Vec::from_iter(self.answers().filter(|(_, answer)| !agrees(*answer)).map(|(id, _)| id));
        if missing.is_empty() { step } else { Step::Wait(Awaited::Members(missing)) }
    }
}

/// The next step of an empty member.
#[derive(PartialEq, Eq, Debug)]
pub enum Step {
    /// Create the data directory.
    Start(Admission),
    /// Join under the id that an operator has added, with etcd's checks of `--initial-cluster`.
    LookUp,
    /// Restore the history with this name.
    Restore(String),
    /// Begin another round.
    Wait(Awaited),
}

/// The event that an empty member waits for.
#[derive(PartialEq, Eq, Debug)]
pub enum Awaited {
    /// An answer, or a different one, from these initial members.
    Members(Vec<MemberId>),
    /// A listing of the backups.
    Destination,
    /// A decision of the operator about the backups.
    Operator,
    /// The end of a restore or an import into the own directory.
    Directory,
    /// The addition of this member to its cluster.
    Addition,
}

/// The settings of an empty member. Between rounds, it remembers only whether a cluster exists.
pub struct EmptyMember<'a> {
    pub config: &'a Config,
    pub state: ClusterState,
    pub cluster: &'a InitialCluster,
    pub new: &'a NewCluster,
    pub newcomer: Newcomer,
}

impl EmptyMember<'_> {
    /// Returns whether the others may replace this member without an operator.
    pub fn is_replaceable(&self) -> bool {
        self.state == ClusterState::Auto && self.new.members.len() > 1
    }

    fn follows_etcd(&self) -> bool {
        self.config.bootstraps_like_etcd && self.state == ClusterState::New
    }

    /// Returns the standing to report to the others.
    pub fn standing(&self) -> Standing {
        if self.newcomer.cluster_exists && !self.is_replaceable() {
            LOST_DATA
        } else {
            self.newcomer.standing()
        }
    }

    /// Returns the next step after a round. Weighs the members before the backups, because their data is newer.
    ///
    /// # Errors
    /// A cluster exists, or has existed in this directory, that this member cannot enter without an operator.
    pub fn decide(&mut self, evidence: &Evidence<'_>) -> Result<Step, StartError> {
        let with_data =
            Vec::from_iter(evidence.known().filter(|info| peer::has_data(info) && !self.ignores(info)));
        if !with_data.is_empty() {
            return Ok(self.join(&with_data, evidence)?);
        }

        match &evidence.backups {
            Listing::Unknown(_) => Ok(Step::Wait(Awaited::Destination)),
            Listing::Found { choices, consent } => Ok(self.restore(choices, consent, evidence)),
            Listing::Clear => self.create(evidence),
        }
    }

    /// Returns whether a response is from a cluster that the operator is replacing, which in etcd takes only a new token.
    /// A cluster with a place for this member is never ignored: it may be an import that ran without the token.
    fn ignores(&self, info: &ClusterInfo) -> bool {
        let token = &self.config.initial_cluster_token;
        let has_new_token = token != DEFAULT_CLUSTER_TOKEN && !info.token.is_empty() && info.token != *token;
        self.follows_etcd() && has_new_token && self.find_place(&[info]).is_err()
    }

    fn find_place<'i>(&self, with_data: &[&'i ClusterInfo]) -> Result<Place<'i>, JoinError> {
        peer::find_place(with_data, self.cluster, &self.config.name, self.new.identity.member_id)
    }

    /// Returns whether a process has no data, and the same initial cluster. Another one may name a member with data.
    fn is_empty_peer(&self, info: &ClusterInfo) -> bool {
        info.standing != Standing::Used && info.cluster_id == self.new.identity.cluster_id
    }

    /// Returns the next step if this member sees neither data nor backups.
    fn create(&mut self, evidence: &Evidence<'_>) -> Result<Step, StartError> {
        // A used member without a member table is receiving a snapshot, or is being restored.
        let shows_no_data = |answer: Option<&ClusterInfo>| {
            let answer = answer.filter(|info| !self.ignores(info));
            answer.is_none_or(|info| info.standing != Standing::Used && info.backups == BackupReport::Clear)
        };
        if self.state == ClusterState::Existing {
            return Ok(evidence.once_all(shows_no_data, Step::LookUp));
        }
        if self.standing() == LOST_DATA {
            return Err(StorageError::MemberRemoved { dir: self.config.data_dir.clone() }.into());
        }
        if self.follows_etcd() {
            return Ok(evidence.once_all(shows_no_data, Step::Start(Admission::Bootstrap)));
        }

        let mut reports = Vec::new();
        let mut missing = Vec::new();
        for (id, answer) in evidence.answers() {
            let answer =
                answer.filter(|info| self.is_empty_peer(info) && info.backups == BackupReport::Clear);
            reports.push((id, answer.map(report)));
            if answer.is_none_or(|info| info.standing != Standing::Blank(id)) {
                missing.push(id);
            }
        }
        Ok(match self.newcomer.decide(&reports) {
            Decision::Bootstrap => Step::Start(Admission::Bootstrap),
            _ if self.newcomer.cluster_exists => Step::Wait(Awaited::Addition),
            _ => Step::Wait(Awaited::Members(missing)),
        })
    }

    /// Returns the next step once members with data have responded.
    fn join(&mut self, with_data: &[&ClusterInfo], evidence: &Evidence<'_>) -> Result<Step, JoinError> {
        if self.state == ClusterState::Existing {
            return Ok(Step::LookUp);
        }
        let place = self.find_place(with_data);
        let is_added = place.as_ref().is_ok_and(|place| place.is_added_by_operator(self.newcomer.initial));
        if is_added || !self.is_replaceable() {
            return Ok(Step::Start(place?.admission(self.new.identity)));
        }

        // A restored minority has no quorum to replace this member. It needs none if no member has run in that cluster
        // yet, which only all of them together can tell.
        if !evidence.known().any(has_run)
            && let Ok(join @ Admission::Join(..)) = place.map(|place| place.admission(self.new.identity))
        {
            return Ok(evidence.once_all(|answer| answer.is_some(), Step::Start(join)));
        }

        let reports = Vec::from_iter(evidence.answers().map(|(id, answer)| (id, answer.map(report))));
        let Decision::Join(at) = self.newcomer.decide(&reports) else {
            return Ok(Step::Wait(Awaited::Addition));
        };
        let (_, response) = &evidence.responses[at];
        let info = response.as_ref().expect("has given a report");
        let identity = DirIdentity { cluster_id: info.cluster_id, member_id: self.newcomer.offered };
        Ok(Step::Start(Admission::Join(identity, info.clone())))
    }

    /// Returns the next step beside backups. Only one member restores, because several could each choose another state.
    fn restore(&self, choices: &[Choice], consent: &str, evidence: &Evidence<'_>) -> Step {
        let history = match choices {
            // The cluster that wrote a foreign history may still run, and would be superseded.
            [only] if only.is_own && self.config.backups.restore_if_empty => only,
            _ => return Step::Wait(Awaited::Operator),
        };

        // The members are ordered by id, so all choose the same one.
        let restorer = self.new.members[0].id;
        let step = if restorer == self.new.identity.member_id {
            Step::Restore(history.name.clone())
        } else {
            Step::Wait(Awaited::Members(vec![restorer]))
        };

        // A silent member may have newer data. With a destination on each machine, any member may have newer backups.
        let sees_no_others = |info: &ClusterInfo| match &info.backups {
            BackupReport::Clear => true,
            BackupReport::Unlisted => false,
            BackupReport::Found(theirs) => theirs == consent,
        };
        evidence.once_all(
            |answer| answer.is_some_and(|info| self.is_empty_peer(info) && sees_no_others(info)),
            step,
        )
    }
}

/// Returns whether the cluster of a member has ever had a leader.
pub fn has_run(info: &ClusterInfo) -> bool {
    info.leader.is_some() || info.members.iter().any(|member| member.disk_id.is_some())
}

fn report(info: &ClusterInfo) -> Report {
    Report { standing: info.standing, members: info.members.iter().map(|member| member.id).collect() }
}

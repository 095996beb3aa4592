//! Decides on one round of evidence. Performs no I/O.

use std::collections::BTreeSet;

use folkmoot_core::cluster::auto::{Decision, Newcomer, Report, Standing};
use folkmoot_core::types::MemberId;
use folkmoot_peer::{BackupReport, ClusterInfo, DialError, Dialler};
use folkmoot_storage::DirIdentity;

use super::backups::{Choice, Listing};
use crate::config::identity::NewCluster;
use crate::config::{ClusterState, Config, DEFAULT_CLUSTER_TOKEN, InitialCluster};
use crate::member::peer::{self, Admission, JoinError, Response};

/// Standing of an empty process that has not ruled out existing data. No member has this id, so no other process
/// counts it towards a bootstrap.
pub const UNDECIDED: Standing = Standing::Blank(MemberId(0));

/// The observations of one round.
pub struct Evidence<'a> {
    /// One for each other initial member.
    pub responses: Vec<Response<'a>>,
    /// The members that have connected lately.
    pub diallers: Vec<Dialler>,
    /// Older than `responses`, so that a cluster that has just written its first backup is found running.
    pub backups: Listing,
    /// Whether every running member that lists this peer URL has had the time to connect.
    pub has_listened: bool,
}

impl Evidence<'_> {
    /// Returns the descriptions from the processes that have responded.
    pub fn known(&self) -> impl Iterator<Item = &ClusterInfo> {
        self.responses.iter().flat_map(|(_, response)| response)
    }

    /// Returns the name of an initial member that sees other backups than those with this consent, or may do so.
    fn member_with_other_backups(&self, consent: &str) -> Option<&str> {
        let differs = |info: &ClusterInfo| match &info.backups {
            BackupReport::Clear => false,
            BackupReport::Unlisted => true,
            BackupReport::Found(theirs) => theirs != consent,
        };
        let (member, _) = self.responses.iter().find(|(_, response)| response.as_ref().is_ok_and(differs))?;
        Some(&member.name)
    }

    /// Returns the diallers that no response describes, which may therefore have data.
    fn unknown_diallers(&self) -> impl Iterator<Item = &Dialler> {
        self.diallers.iter().filter(|dialler| {
            let of_cluster = self.known().filter(|info| info.cluster_id == dialler.cluster);
            !of_cluster.flat_map(|info| &info.members).any(|member| member.id == dialler.member)
        })
    }

    /// Returns whether an initial member connects, while the query did not reach it.
    fn has_silent_dialler(&self) -> bool {
        let is_silence =
            |error: &DialError| matches!(error, DialError::Connect { .. } | DialError::TimedOut { .. });
        self.responses.iter().any(|(member, response)| {
            let is_silent =
                response.as_ref().is_err_and(|error| error.tried.iter().all(|(_, error)| is_silence(error)));
            is_silent && self.diallers.iter().any(|dialler| dialler.member == member.id)
        })
    }
}

/// The next step of an empty member.
pub enum Step {
    /// Create the data directory.
    Start(Admission),
    /// Join under the id that an operator has added.
    LookUp,
    /// Restore the history with this name.
    Restore(String),
    /// Begin another round.
    Wait(Awaited),
}

/// The event that an empty member waits for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Awaited {
    /// The end of the time in which members with data can connect.
    Silence,
    /// A response from a member that may have data.
    Description,
    /// A listing of the backups, which has failed for this reason.
    Destination(String),
    /// The member with this name, which has found backups that this one lacks, or has not listed its destination.
    BackupsOf(String),
    /// A decision of the operator about the backups.
    Operator,
    /// A decision of the operator about backups that other members wrote.
    Adoption,
    /// A decision of the operator between competing histories.
    Choice,
    /// The automatic restore by the member with this name.
    Restorer(String),
    /// The end of a restore or an import into the own directory.
    Directory,
    /// Responses from all initial members.
    InitialMembers,
    /// Responses from all initial members, while one has restored or imported data that has never served.
    Witnesses,
    /// The addition of this member to its cluster.
    Addition,
}

/// The settings of an empty member, and its memory between rounds.
pub struct Founder<'a> {
    pub config: &'a Config,
    pub state: ClusterState,
    pub cluster: &'a InitialCluster,
    pub new: &'a NewCluster,
    /// Present with `auto` and more than one initial member.
    pub newcomer: Option<Newcomer>,
    /// The names of the members whose latest response has not ruled out backups. They stay while they are down, because
    /// an operator restarts them to add a flag.
    pub witnesses: BTreeSet<String>,
}

impl Founder<'_> {
    /// Returns the standing to report after a round. It is [`UNDECIDED`] without `auto`, and until existing data is
    /// either found or ruled out.
    pub fn standing(&self, evidence: &Evidence<'_>) -> Standing {
        let is_clear =
            evidence.has_listened && matches!(evidence.backups, Listing::Clear | Listing::Abandoned);
        match &self.newcomer {
            Some(newcomer) if newcomer.cluster_exists || is_clear => newcomer.standing(),
            _ => UNDECIDED,
        }
    }

    /// Returns the next step after a round. Weighs the members before the backups, because their data is newer.
    ///
    /// # Errors
    /// A cluster exists that this member cannot enter without an operator.
    pub fn decide(&mut self, evidence: &Evidence<'_>) -> Result<Step, JoinError> {
        self.update_witnesses(evidence);
        if evidence.known().any(peer::has_data) {
            return self.enter_existing(evidence);
        }
        // A member without a table is receiving a snapshot, or is being restored.
        if evidence.known().any(|info| info.standing == Standing::Used) || evidence.has_silent_dialler() {
            return Ok(Step::Wait(Awaited::Description));
        }
        if !evidence.has_listened {
            return Ok(Step::Wait(Awaited::Silence));
        }

        // A dialler is a member that connects to this one. An unknown one that is not an initial member belongs to an
        // existing cluster. Only with `auto`, which sets `newcomer`, can this member wait to be added to it.
        if let Some(dialler) = evidence.unknown_diallers().find(|dialler| !self.is_initial(dialler)) {
            let Some(newcomer) = &mut self.newcomer else { return Err(JoinError::Dialled(*dialler)) };
            newcomer.cluster_exists = true;
            return Ok(Step::Wait(Awaited::Addition));
        }

        match &evidence.backups {
            Listing::Unknown(reason) => Ok(Step::Wait(Awaited::Destination(reason.clone()))),
            Listing::Found { choices, consent } => Ok(match choices.as_slice() {
                [only] => self.recover(only, consent, evidence),
                _ => Step::Wait(Awaited::Choice),
            }),
            // This member sees no backups. A witness is a member whose latest response has not ruled them out.
            Listing::Clear => match self.witnesses.first() {
                Some(name) => Ok(Step::Wait(Awaited::BackupsOf(name.clone()))),
                None => self.follow_flags(evidence),
            },
            Listing::Abandoned => self.follow_flags(evidence),
        }
    }

    /// Records which members have found backups, or have not listed them yet. A member that does not respond keeps its
    /// last state.
    fn update_witnesses(&mut self, evidence: &Evidence<'_>) {
        for (member, response) in &evidence.responses {
            let Ok(info) = response else { continue };
            if info.backups == BackupReport::Clear {
                self.witnesses.remove(&member.name);
            } else {
                self.witnesses.insert(member.name.clone());
            }
        }
    }

    /// Returns whether a dialler is one of the initial members of the cluster that these settings would create.
    fn is_initial(&self, dialler: &Dialler) -> bool {
        let is_listed = self.new.members.iter().any(|member| member.id == dialler.member);
        is_listed && dialler.cluster == self.new.identity.cluster_id
    }

    /// Returns the next step once a member with data has responded.
    fn enter_existing(&mut self, evidence: &Evidence<'_>) -> Result<Step, JoinError> {
        let has_run = |info: &ClusterInfo| {
            info.leader.is_some() || info.members.iter().any(|member| member.disk_id.is_some())
        };
        // With `auto`, an empty member normally waits to be replaced, but a restored minority has no quorum for that.
        // If no member has run in that cluster yet, no replacement is needed: this one joins under its listed id.
        if self.newcomer.is_some()
            && !evidence.known().any(has_run)
            && let Ok(join @ Admission::Join(..)) = self.admission(evidence)
        {
            let have_all_responded = evidence.known().count() == evidence.responses.len();
            return Ok(if have_all_responded { Step::Start(join) } else { Step::Wait(Awaited::Witnesses) });
        }
        self.follow_flags(evidence)
    }

    /// Returns this member's next step towards a restore of `history`.
    ///
    /// Only one member restores, and the others join it. Several restores could each choose another state.
    fn recover(&self, history: &Choice, consent: &str, evidence: &Evidence<'_>) -> Step {
        // The cluster that wrote it may still run, and would be superseded.
        if !history.is_own {
            return Step::Wait(Awaited::Adoption);
        }
        if !self.config.backups.restore_if_empty {
            return Step::Wait(Awaited::Operator);
        }
        // A member that is down may have newer data than the backups.
        let empty_members = evidence.known().filter(|info| info.cluster_id == self.new.identity.cluster_id);
        if empty_members.count() < evidence.responses.len() {
            return Step::Wait(Awaited::InitialMembers);
        }

        // With a directory on each machine, the newest backups are with the last leader.
        if let Some(name) = evidence.member_with_other_backups(consent) {
            return Step::Wait(Awaited::BackupsOf(name.to_owned()));
        }

        // The members are ordered by id, so all choose the same one.
        let restorer = &self.new.members[0];
        if restorer.id == self.new.identity.member_id {
            Step::Restore(history.name.clone())
        } else {
            Step::Wait(Awaited::Restorer(restorer.name.clone()))
        }
    }

    /// Decides from the responses whether this member founds the cluster or joins it. The default token counts as none.
    fn admission(&self, evidence: &Evidence<'_>) -> Result<Admission, JoinError> {
        let known = Vec::from_iter(evidence.known().cloned());
        let token = match self.config.initial_cluster_token.as_str() {
            DEFAULT_CLUSTER_TOKEN => None,
            chosen => Some(chosen),
        };
        peer::admission(&known, self.cluster, &self.config.name, self.new.identity, token)
    }

    /// Applies the rules of `--initial-cluster-state`.
    fn follow_flags(&mut self, evidence: &Evidence<'_>) -> Result<Step, JoinError> {
        if self.state == ClusterState::Existing {
            return Ok(Step::LookUp);
        }
        // `newcomer` is set only with `auto` and several initial members. Otherwise the rules of `new` apply.
        let Some(newcomer) = &mut self.newcomer else { return self.admission(evidence).map(Step::Start) };

        // A blank member with another initial cluster does not count, because that may name a member with data.
        let counts = |info: &&ClusterInfo| {
            info.standing == Standing::Used || info.cluster_id == self.new.identity.cluster_id
        };
        let report = |info: &ClusterInfo| Report {
            standing: info.standing,
            members: info.members.iter().map(|member| member.id).collect(),
        };
        let mut reports = Vec::new();
        for (member, response) in &evidence.responses {
            let info = response.as_ref().ok().filter(counts);
            reports.push((member.id, info.map(report)));
        }

        Ok(match newcomer.decide(&reports) {
            Decision::Bootstrap => Step::Start(Admission::Found),
            Decision::Join(at) => {
                let (_, response) = &evidence.responses[at];
                let info = response.as_ref().expect("has given a report");
                let place = DirIdentity { cluster_id: info.cluster_id, member_id: newcomer.offered };
                Step::Start(Admission::Join(place, info.clone()))
            }
            Decision::Wait if newcomer.cluster_exists => Step::Wait(Awaited::Addition),
            Decision::Wait => Step::Wait(Awaited::InitialMembers),
        })
    }
}

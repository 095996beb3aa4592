//! Finds problems in the responses of the members. The checks send no requests.

mod backups;
mod certificates;
mod data;
mod quorum;
mod settings;
mod space;
#[cfg(test)]
mod tests;
mod tokens;

pub use settings::{CLUSTER_FILE, LISTED_VOTERS};

use std::time::Duration;

use folkmoot_proto::etcdserverpb::{
    AlarmMember, AlarmType, CertificateExpiry, Diagnostics, SnapshotTransfer, StatusResponse,
};

use crate::advice::{Advice, Check, FirstStep};
use crate::member::{MemberReport, Stray, UNUSABLE_SETTING};
use crate::text;

/// Default of `--expiry-warning`, as in the alert `FolkmootCertificateExpires`.
const EXPIRY_WARNING: Duration = Duration::from_secs(14 * 24 * 3600);

/// The facts that the checks evaluate.
#[derive(Debug)]
pub struct Cluster {
    /// All members of the member list.
    pub members: Vec<MemberReport>,
    /// The endpoints of the command line at which none of them responds.
    pub strays: Vec<Stray>,
    /// The first authority to expire among those that this client trusts, or the reason why it is unknown.
    pub own_authority: Result<Option<CertificateExpiry>, String>,
    /// Remaining validity below which a certificate is reported.
    pub expiry_warning: Duration,
}

impl Cluster {
    /// Returns the facts of these members alone.
    pub fn new(members: Vec<MemberReport>) -> Self {
        Self { members, strays: Vec::new(), own_authority: Ok(None), expiry_warning: EXPIRY_WARNING }
    }

    /// Runs all checks. Returns the most urgent advice first.
    pub fn advice(&self) -> Vec<Advice> {
        let checks = [
            quorum::check,
            data::check,
            space::check,
            certificates::check,
            tokens::check,
            backups::check,
            settings::check,
            settings::initial_cluster,
            next_start,
            issuer_keys,
            unfinalized,
            without_diagnostics,
        ];
        let mut all: Vec<_> = checks.iter().flat_map(|check| check(self)).collect();
        all.sort_by_key(|advice| advice.check);

        // The other remedies have to wait until the cluster commits again.
        if let [first, others @ ..] = all.as_mut_slice()
            && first.check == Check::NoQuorum
        {
            others.iter_mut().for_each(Advice::drop_remedy);
        }
        all
    }

    /// Returns the highest revision that every responding member has reached. Members that are far behind don't count,
    /// because the others may have compacted their revision.
    pub fn revision(&self) -> i64 {
        let revisions = self.statuses().filter_map(|(member, status)| {
            Some((self.is_behind(member) || member.is_quarantined(), status.header?.revision))
        });
        // If all are behind, they all count.
        revisions.min().map_or(0, |(_, revision)| revision)
    }

    /// Returns whether a member lagged far behind, was receiving a snapshot or was out of service when the statuses
    /// were taken.
    pub fn is_behind(&self, member: &MemberReport) -> bool {
        let is_out_of_service =
            member.diagnostics().is_some_and(|diagnostics| !diagnostics.out_of_service.is_empty());
        is_out_of_service
            || quorum::excessive_lag(self, member).is_some()
            || self.snapshot_to(member).is_some()
    }

    /// Returns the snapshot that a member is receiving. The sender reports it too, which matters because a member
    /// that is starting answers no client until it has caught up.
    pub fn snapshot_to(&self, member: &MemberReport) -> Option<&SnapshotTransfer> {
        let transfers = self.diagnostics().flat_map(|(_, diagnostics)| &diagnostics.snapshots);
        // The sender also counts the bytes that are still on the network.
        transfers
            .filter(|transfer| transfer.receiver == member.member.id)
            .min_by_key(|transfer| transfer.bytes)
    }

    /// Returns whether there is evidence that a member is running, even if it doesn't respond here. No advice may treat
    /// such a member as lost.
    fn is_running(&self, member: &MemberReport) -> bool {
        let sees_member =
            |diagnostics: &Diagnostics| !diagnostics.disconnected_peers.contains(&member.member.id);
        // Only the leader is sure to know all members, and nobody reports an unknown one as disconnected.
        let is_connected = match self.leader() {
            Some(leader) => leader.diagnostics().is_some_and(sees_member),
            None => self.diagnostics().any(|(_, diagnostics)| sees_member(diagnostics)),
        };
        member.status().is_ok() || member.is_waiting || is_connected || self.snapshot_to(member).is_some()
    }

    /// Returns whether a majority of the voters meets `condition`.
    pub(crate) fn has_majority(&self, condition: impl Fn(&MemberReport) -> bool) -> bool {
        let voters = || self.members.iter().filter(|member| member.is_voter());
        voters().filter(|voter| condition(voter)).count() > voters().count() / 2
    }

    /// Returns the highest Raft log index that any member reports.
    pub fn last_index(&self) -> u64 {
        self.statuses().map(|(_, status)| status.raft_index).max().unwrap_or(0)
    }

    /// Returns the alarms that any member reports.
    pub fn alarms(&self) -> Vec<AlarmMember> {
        active_alarms(self.statuses().map(|(_, status)| status))
    }

    /// Returns the responding member that leads in the latest term.
    pub fn leader(&self) -> Option<&MemberReport> {
        let leaders = self.statuses().filter(|(member, status)| status.leader == member.member.id);
        leaders.max_by_key(|(_, status)| status.raft_term).map(|(member, _)| member)
    }

    fn statuses(&self) -> impl Iterator<Item = (&MemberReport, &StatusResponse)> {
        self.members.iter().filter_map(|member| Some((member, member.status().ok()?)))
    }

    pub(crate) fn diagnostics(&self) -> impl Iterator<Item = (&MemberReport, &Diagnostics)> {
        self.members.iter().filter_map(|member| Some((member, member.diagnostics()?)))
    }

    /// Returns the step that shows the status of all members. Names the endpoints, because `--cluster` needs a quorum.
    fn status_of_all(&self) -> FirstStep {
        let endpoints =
            self.members.iter().map(MemberReport::endpoint).filter(|endpoint| !endpoint.is_empty());
        FirstStep::Status(Vec::from_iter(endpoints).join(","))
    }
}

/// Returns the names of the members, separated by commas; `None` without members.
fn labels<'a>(members: impl Iterator<Item = &'a MemberReport>) -> Option<String> {
    let labels: Vec<_> = members.map(MemberReport::label).collect();
    (!labels.is_empty()).then(|| labels.join(", "))
}

/// Reports each setting with which a running member could not start again.
fn next_start(cluster: &Cluster) -> Vec<Advice> {
    let mut all = Vec::new();
    for (member, status) in cluster.statuses() {
        for setting in status.errors.iter().filter_map(|error| error.strip_prefix(UNUSABLE_SETTING)) {
            let problem = format!(
                "{} could not start again with its {setting}: keep it running, and repair that file or address; \
                 its log has the reason",
                member.label()
            );
            all.push(
                Advice::new(Check::NextStart, problem, FirstStep::Snapshot(member.endpoint()))
                    .about(member)
                    .with_item(setting),
            );
        }
    }
    all
}

/// Reports each issuer whose keys a member cannot refresh.
fn issuer_keys(cluster: &Cluster) -> Vec<Advice> {
    let mut all = Vec::new();
    for (member, diagnostics) in cluster.diagnostics() {
        for issuer in diagnostics.issuers.iter().filter(|issuer| issuer.failing_since_ms != 0) {
            let effect = if issuer.keys == 0 { "refuses its tokens" } else { "uses the last known keys" };
            let problem = format!(
                "{} cannot refresh the keys of the issuer {} since {}, and {effect}: {}",
                member.label(),
                text::printable(&issuer.name),
                text::time(issuer.failing_since_ms),
                text::printable(&issuer.error)
            );
            all.push(
                Advice::new(Check::IssuerKeys, problem, FirstStep::Inspect)
                    .about(member)
                    .with_item(&issuer.name),
            );
        }
    }
    all
}

/// Reminds the operator of a format that all members read, and that the cluster does not use yet.
fn unfinalized(cluster: &Cluster) -> Vec<Advice> {
    let waits = |member: &MemberReport| {
        member.diagnostics().is_some_and(|diagnostics| diagnostics.format < diagnostics.newest_format)
    };
    if !cluster.members.iter().all(waits) {
        return Vec::new();
    }

    let problem = "the upgrade is not finalized: members can return to the previous release, and features that need \
                   the new format are off, such as the retries of writes";
    let advice = Advice::new(Check::Unfinalized, problem, FirstStep::UpgradeStatus);
    vec![advice.with_remedy("Once you no longer need the way back", "folkmoot upgrade finalize")]
}

/// Reports the responding members that send no diagnostics, which only Folkmoot has.
fn without_diagnostics(cluster: &Cluster) -> Vec<Advice> {
    let lacking =
        cluster.statuses().map(|(member, _)| member).filter(|member| member.diagnostics().is_none());
    let Some(names) = labels(lacking) else { return Vec::new() };
    let problem = format!(
        "disks, limits, certificates and backups of {names} were not checked: etcd and older builds of Folkmoot \
         do not report them"
    );
    vec![Advice::new(Check::Unchecked, problem, cluster.status_of_all())]
}

/// Parses `memberID:1 alarm:NOSPACE`.
fn alarm_of(error: &str) -> Option<AlarmMember> {
    let field = |name| error.split_whitespace().find_map(|word| word.strip_prefix(name));
    let alarm = AlarmType::from_str_name(field("alarm:")?)?.into();
    let member_id = field("memberID:").unwrap_or("0").parse().ok()?;
    Some(AlarmMember { member_id, alarm })
}

/// Returns each alarm that one of the statuses reports. Unlike the call for the alarms, the status needs no quorum.
fn active_alarms<'a>(statuses: impl Iterator<Item = &'a StatusResponse>) -> Vec<AlarmMember> {
    let errors = statuses.flat_map(|status| &status.errors);
    let mut alarms = Vec::from_iter(errors.filter_map(|error| alarm_of(error)));

    alarms.sort_by_key(|alarm| (alarm.member_id, alarm.alarm));
    alarms.dedup();
    alarms
}

//! The result of a check: a problem, its weight, and the commands to type.

use folkmoot_proto::etcdserverpb::ClusterProblem;
use folkmoot_text::shell_word;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::member::MemberReport;

/// The state of a cluster, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// All checks have passed.
    Sound,
    /// The cluster serves, but an outage or a missing backup lies ahead, or cannot be ruled out.
    Degraded,
    /// The cluster rejects writes, or its members return different data.
    Failed,
}

impl Verdict {
    /// Returns the worst verdict among the problems.
    pub fn of(all: &[Advice]) -> Self {
        all.iter().map(|advice| advice.check.verdict()).max().unwrap_or(Self::Sound)
    }

    /// Returns the exit code. A failed cluster shares its code with a command that could not run.
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Sound => 0,
            Self::Failed => 1,
            Self::Degraded => 3,
        }
    }
}

/// The states that the checks detect, the most urgent first. `docs/reference/alerts.md` explains each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[allow(missing_docs, reason = "a test compares them with the guide")]
pub enum Check {
    NoQuorum,
    Alarm,
    NoSpace,
    DataDiffers,
    MemoryFull,
    OtherCluster,
    Damaged,
    Quarantined,
    DiskFull,
    DiskStalled,
    MemberWaiting,
    MemberDown,
    MemberStalled,
    CatchingUp,
    PeersDisconnected,
    DataMissing,
    NextStart,
    Disk,
    Quota,
    Limit,
    Expiry,
    TokenExpiry,
    TlsFiles,
    IssuerKeys,
    Clocks,
    BackupFails,
    BackupOld,
    BackupSettings,
    BackupStandby,
    Learner,
    TwoVoters,
    Versions,
    Settings,
    ScrubOverdue,
    Repaired,
    Unchecked,
    InitialCluster,
    ShortLivedToken,
    Unfinalized,
    Fragmentation,
    History,
}

impl Check {
    /// Returns the name of the check in texts, JSON and labels.
    pub fn name(self) -> &'static str {
        match self {
            Self::NoQuorum => "no-quorum",
            Self::Alarm => "alarm",
            Self::NoSpace => "no-space",
            Self::DataDiffers => "data-differs",
            Self::MemoryFull => "memory-full",
            Self::OtherCluster => "other-cluster",
            Self::Damaged => "damaged",
            Self::Quarantined => "quarantined",
            Self::DiskFull => "disk-full",
            Self::DiskStalled => "disk-stalled",
            Self::MemberWaiting => "member-waiting",
            Self::MemberDown => "member-down",
            Self::MemberStalled => "member-stalled",
            Self::CatchingUp => "catching-up",
            Self::PeersDisconnected => "peers-disconnected",
            Self::DataMissing => "data-missing",
            Self::NextStart => "next-start",
            Self::Disk => "disk",
            Self::Quota => "quota",
            Self::Limit => "limit",
            Self::Expiry => "expiry",
            Self::TokenExpiry => "token-expiry",
            Self::TlsFiles => "tls-files",
            Self::IssuerKeys => "issuer-keys",
            Self::Clocks => "clocks",
            Self::BackupFails => "backup-fails",
            Self::BackupOld => "backup-old",
            Self::BackupSettings => "backup-settings",
            Self::BackupStandby => "backup-standby",
            Self::Learner => "learner",
            Self::TwoVoters => "two-voters",
            Self::Versions => "versions",
            Self::Settings => "settings",
            Self::ScrubOverdue => "scrub-overdue",
            Self::Repaired => "repaired",
            Self::Unchecked => "unchecked",
            Self::InitialCluster => "initial-cluster",
            Self::ShortLivedToken => "short-lived-token",
            Self::Unfinalized => "unfinalized",
            Self::Fragmentation => "fragmentation",
            Self::History => "history",
        }
    }

    /// Returns the check that has found a problem. One that only a later release knows counts as [`Self::Unchecked`].
    pub fn of(problem: &ClusterProblem) -> Self {
        serde_json::from_value(json!(problem.check)).unwrap_or(Self::Unchecked)
    }

    /// Returns whether this state needs a person at once, as the severity of its alert says.
    pub fn is_critical(self) -> bool {
        self.verdict() == Verdict::Failed
            || matches!(
                self,
                Self::Quarantined
                    | Self::DiskFull
                    | Self::DiskStalled
                    | Self::MemberWaiting
                    | Self::MemberDown
                    | Self::DataMissing
                    | Self::BackupOld
            )
    }

    /// Returns the verdict on a cluster in this state.
    pub fn verdict(self) -> Verdict {
        match self {
            Self::NoQuorum
            | Self::Alarm
            | Self::NoSpace
            | Self::DataDiffers
            | Self::MemoryFull
            | Self::OtherCluster
            | Self::Damaged => Verdict::Failed,
            // These only take space, which other checks cover.
            Self::Fragmentation | Self::History => Verdict::Sound,
            // An operator may keep the way back open for days.
            Self::Unfinalized => Verdict::Sound,
            // The member stops as soon as another one reaches it, and kubeadm sets up every cluster this way.
            Self::InitialCluster => Verdict::Sound,
            // It was created to expire soon.
            Self::ShortLivedToken => Verdict::Sound,
            _ => Verdict::Degraded,
        }
    }
}

/// The commands that advice may begin with. Each is harmless even if the diagnosis is wrong.
#[derive(Debug)]
pub enum FirstStep {
    /// Shows the status at these endpoints, which are separated by commas.
    Status(String),
    /// Sends a linearizable read to these endpoints.
    Health(String),
    /// Compares the hashes at a revision.
    Hashes(i64),
    /// Saves a snapshot from this endpoint.
    Snapshot(String),
    /// Lists the members.
    MemberList,
    /// Lists the alarms.
    AlarmList,
    /// Saves a backup.
    BackUp,
    /// Shows the busiest clients.
    Top,
    /// Lists the API tokens.
    TokenList,
    /// Shows the state of an upgrade.
    UpgradeStatus,
    /// Repeats the checks, after a repair that no command of Folkmoot makes.
    Inspect,
    /// Repeats the checks with more time.
    InspectLonger,
}

impl FirstStep {
    fn command(&self) -> String {
        let arguments = match self {
            // A member that has never started has no client URL.
            Self::Status(endpoints) | Self::Health(endpoints) if endpoints.is_empty() => {
                return Self::MemberList.command();
            }
            Self::Status(endpoints) => {
                format!("endpoint status --endpoints {}", shell_word(endpoints))
            }
            Self::Health(endpoints) => format!("endpoint health --endpoints {}", shell_word(endpoints)),
            Self::Hashes(revision) => format!("endpoint hashkv --cluster --rev {revision}"),
            Self::Snapshot(endpoint) => {
                format!("snapshot save rescue-$(date +%s).folkmoot --endpoints {}", shell_word(endpoint))
            }
            Self::MemberList => "member list --consistency s".into(),
            Self::AlarmList => "alarm list".into(),
            Self::BackUp => "backup now".into(),
            Self::Top => "top".into(),
            Self::TokenList => "token list".into(),
            Self::UpgradeStatus => "upgrade status".into(),
            Self::Inspect => "inspect".into(),
            Self::InspectLonger => "inspect --command-timeout 5m".into(),
        };
        format!("folkmoot {arguments}")
    }
}

/// A command that changes the cluster, and the condition that a person must check before it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Remedy {
    /// What to check first.
    pub condition: String,
    /// The command.
    pub command: String,
}

/// A problem, and the commands that help to diagnose and to solve it.
#[derive(Debug)]
pub struct Advice {
    /// The check that has found it.
    pub check: Check,
    member: String,
    item: String,
    problem: String,
    first_step: FirstStep,
    remedy: Option<Remedy>,
}

impl Advice {
    /// Returns advice without a remedy. `problem` states the fact, and then what to do.
    pub fn new(check: Check, problem: impl Into<String>, first_step: FirstStep) -> Self {
        Self {
            check,
            member: String::new(),
            item: String::new(),
            problem: problem.into(),
            first_step,
            remedy: None,
        }
    }

    /// Names the member that has the problem.
    pub(crate) fn about(self, member: &MemberReport) -> Self {
        Self { member: member.label(), ..self }
    }

    /// Tells the problem apart from others of the same check and member, so that each has its own start.
    pub(crate) fn with_item(self, item: impl Into<String>) -> Self {
        Self { item: item.into(), ..self }
    }

    /// Adds a command that changes the cluster. It is shown after the first step, and below its condition.
    pub fn with_remedy(self, condition: impl Into<String>, command: impl Into<String>) -> Self {
        Self { remedy: Some(Remedy { condition: condition.into(), command: command.into() }), ..self }
    }

    /// Removes the command that changes the cluster.
    pub fn drop_remedy(&mut self) {
        self.remedy = None;
    }

    /// Returns whether the cluster is sound despite this advice.
    pub fn is_hint(&self) -> bool {
        self.check.verdict() == Verdict::Sound
    }

    /// Returns the lines for a terminal. Control characters in the texts of members are replaced.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = vec![format!("- {}", self.problem), format!("    {}", self.first_step.command())];
        if let Some(Remedy { condition, command }) = &self.remedy {
            lines.extend([format!("  {condition}:"), format!("    {command}")]);
        }
        lines.iter().map(|line| line.replace(char::is_control, " ")).collect()
    }

    /// Returns the advice as an open problem whose start is unknown.
    pub fn to_problem(&self) -> ClusterProblem {
        let remedy = self.remedy.clone().unwrap_or_default();
        ClusterProblem {
            check: self.check.name().to_owned(),
            member: self.member.clone(),
            item: self.item.clone(),
            cause: self.problem.clone(),
            command: self.first_step.command(),
            since_ms: 0,
            seen_ms: 0,
            open: true,
            remedy: remedy.command,
            remedy_condition: remedy.condition,
        }
    }

    /// Returns the advice as JSON, for scripts.
    pub fn document(&self) -> Value {
        json!({
            "check": self.check,
            "verdict": self.check.verdict(),
            "problem": self.problem,
            "command": self.first_step.command(),
            "remedy": self.remedy,
        })
    }
}

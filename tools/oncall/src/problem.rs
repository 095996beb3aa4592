//! The kinds of problems, with their thresholds and their advice. `docs/reference/problems.md` explains each.

use std::time::Duration;

use folkmoot_client::unstable::decode::Process;
use folkmoot_diagnosis::{Check, Remedy};
use folkmoot_proto::etcdserverpb::ClusterProblem;
use folkmoot_text::shell_word;
use serde::{Deserialize, Serialize};

use crate::subject::{Subject, SubjectKind};

/// Longest cause, in characters.
const CAUSE_CHARS_MAX: usize = 300;
const MINUTE: Duration = Duration::from_secs(60);
/// Time in which a supervisor replaces a process, or a successor takes over.
const GRACE: Duration = Duration::from_secs(10);

/// How urgent a problem is. The alerts follow it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// It needs attention.
    Warning,
    /// The subject is not doing its work.
    Critical,
}

impl Severity {
    /// Returns the name in JSON and labels.
    pub fn name(self) -> &'static str {
        match self {
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// A kind of problem. The order is that of the list: outages come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProblemKind {
    /// The agent of a host is gone, or a declared host fails a check.
    HostDown,
    /// The last instance of a service has crashed, or a declared service has vanished.
    ServiceLost,
    /// A service has instances, but no healthy one.
    ServiceDown,
    /// An election has no candidate since its leader has crashed.
    ElectionWithoutCandidate,
    /// The event loop of an election's leader is blocked.
    LeaderStalled,
    /// Partitions of a group have no owner.
    PartitionsUnowned,
    /// No replica of a link reports.
    LinkDown,
    /// The copies of a link are far behind their source.
    LinkLags,
    /// A service has fewer healthy instances than declared.
    ServiceBelowMinimum,
    /// Instances of a service fail again and again. The threshold is the time in which the failures are counted.
    ServiceFlapping,
    /// Leaders of an election fail again and again. The threshold is the time in which the failures are counted.
    ElectionFlapping,
    /// The last run of a job has failed.
    JobFailed,
    /// A tick of a job has not started.
    JobOverdue,
    /// No process runs a job.
    JobWithoutReplica,
    /// A run of a job has not ended.
    JobRunsLong,
    /// The runs of a job keep taking so long that ticks are skipped.
    JobSkipsTicks,
    /// A reader has rejected a release.
    ReleaseRejected,
    /// A configuration has secrets of an earlier build, which no reader accepts.
    SecretsUnbound,
    /// Readers do not run the release that is meant for them.
    ReadersLag,
    /// A lock is held long while others wait.
    LockHeldLong,
    /// Many wait for a lock.
    LockQueueLong,
    /// The oldest message of a queue is old.
    QueueOldMessage,
    /// A queue has dead letters.
    QueueDeadLetters,
    /// A rollout was neither promoted nor aborted.
    RolloutForgotten,
    /// A role may report the use of a configuration, but not record a failed release.
    RoleIncomplete,
    /// A link leaves out instances that it can't copy.
    LinkIncomplete,
    /// A record or a note cannot be decoded.
    DamagedRecord,
    /// A part of the store could not be read, or a bound was reached. So the list may lack problems.
    Unchecked,
    /// A problem of the cluster itself. These are listed before all others, in the order of their checks.
    #[serde(untagged)]
    Cluster(Check),
}

impl ProblemKind {
    /// All kinds that applications can have, in their order.
    pub const ALL: [Self; 28] = [
        Self::HostDown,
        Self::ServiceLost,
        Self::ServiceDown,
        Self::ElectionWithoutCandidate,
        Self::LeaderStalled,
        Self::PartitionsUnowned,
        Self::LinkDown,
        Self::LinkLags,
        Self::ServiceBelowMinimum,
        Self::ServiceFlapping,
        Self::ElectionFlapping,
        Self::JobFailed,
        Self::JobOverdue,
        Self::JobWithoutReplica,
        Self::JobRunsLong,
        Self::JobSkipsTicks,
        Self::ReleaseRejected,
        Self::SecretsUnbound,
        Self::ReadersLag,
        Self::LockHeldLong,
        Self::LockQueueLong,
        Self::QueueOldMessage,
        Self::QueueDeadLetters,
        Self::RolloutForgotten,
        Self::RoleIncomplete,
        Self::LinkIncomplete,
        Self::DamagedRecord,
        Self::Unchecked,
    ];

    /// Returns the name of the kind in texts, JSON, labels and the keys of notes.
    pub fn name(self) -> &'static str {
        match self {
            Self::HostDown => "host-down",
            Self::ServiceLost => "service-lost",
            Self::ServiceDown => "service-down",
            Self::ElectionWithoutCandidate => "election-without-candidate",
            Self::LeaderStalled => "leader-stalled",
            Self::PartitionsUnowned => "partitions-unowned",
            Self::ServiceBelowMinimum => "service-below-minimum",
            Self::ServiceFlapping => "service-flapping",
            Self::ElectionFlapping => "election-flapping",
            Self::JobFailed => "job-failed",
            Self::JobOverdue => "job-overdue",
            Self::JobWithoutReplica => "job-without-replica",
            Self::JobRunsLong => "job-runs-long",
            Self::JobSkipsTicks => "job-skips-ticks",
            Self::ReleaseRejected => "release-rejected",
            Self::ReadersLag => "readers-lag",
            Self::LockHeldLong => "lock-held-long",
            Self::LockQueueLong => "lock-queue-long",
            Self::QueueOldMessage => "queue-old-message",
            Self::QueueDeadLetters => "queue-dead-letters",
            Self::RolloutForgotten => "rollout-forgotten",
            Self::SecretsUnbound => "secrets-unbound",
            Self::RoleIncomplete => "role-incomplete",
            Self::LinkDown => "link-down",
            Self::LinkLags => "link-lags",
            Self::LinkIncomplete => "link-incomplete",
            Self::DamagedRecord => "damaged-record",
            Self::Unchecked => "unchecked",
            Self::Cluster(check) => check.name(),
        }
    }

    /// Returns the kind with this [name](Self::name).
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// Returns the time for which a state must last to become a problem, unless a note sets another.
    pub fn default_threshold(self) -> Duration {
        match self {
            Self::ServiceLost | Self::ServiceDown | Self::ServiceBelowMinimum => GRACE,
            Self::HostDown | Self::ElectionWithoutCandidate | Self::LeaderStalled | Self::LockQueueLong => {
                GRACE
            }
            Self::PartitionsUnowned | Self::JobOverdue | Self::JobWithoutReplica | Self::JobSkipsTicks => {
                MINUTE
            }
            Self::ServiceFlapping | Self::ElectionFlapping | Self::ReadersLag => 5 * MINUTE,
            Self::LinkDown | Self::LinkLags | Self::LinkIncomplete => MINUTE,
            Self::LockHeldLong | Self::QueueOldMessage => 15 * MINUTE,
            // The least limit: it grows with the period of the job's schedule.
            Self::JobRunsLong => MINUTE,
            Self::RolloutForgotten => 24 * 60 * MINUTE,
            Self::JobFailed | Self::ReleaseRejected | Self::QueueDeadLetters => Duration::ZERO,
            Self::SecretsUnbound | Self::RoleIncomplete => Duration::ZERO,
            Self::DamagedRecord | Self::Unchecked | Self::Cluster(_) => Duration::ZERO,
        }
    }

    /// Returns the least severity of this kind. A flapping service is critical if it has no steady instance.
    pub fn severity(self) -> Severity {
        match self {
            Self::Cluster(check) if check.is_critical() => Severity::Critical,
            Self::HostDown
            | Self::ServiceLost
            | Self::ServiceDown
            | Self::ElectionWithoutCandidate
            | Self::ElectionFlapping
            | Self::LeaderStalled
            | Self::PartitionsUnowned
            | Self::LinkDown
            | Self::LinkLags => Severity::Critical,
            _ => Severity::Warning,
        }
    }

    /// Returns the kinds that replace each other during one incident, including this one.
    pub(crate) fn symptoms(&self) -> &[Self] {
        use ProblemKind::*;
        const GROUPS: [&[ProblemKind]; 2] = [
            &[ServiceLost, ServiceDown, ServiceBelowMinimum, ServiceFlapping],
            &[ElectionWithoutCandidate, ElectionFlapping, LeaderStalled],
        ];
        GROUPS.into_iter().find(|group| group.contains(self)).unwrap_or(std::slice::from_ref(self))
    }

    /// Returns whether an operator can set a threshold for this kind.
    pub fn has_threshold(self) -> bool {
        let needs_migration = matches!(self, Self::SecretsUnbound | Self::RoleIncomplete);
        !needs_migration && self.subject_kind().is_some_and(|kind| kind != SubjectKind::Store)
    }

    /// Returns whether this kind counts the failures within its threshold, instead of the duration of a state.
    pub(crate) fn is_flapping(self) -> bool {
        matches!(self, Self::ServiceFlapping | Self::ElectionFlapping)
    }

    /// Returns the kind of the subjects that can have this problem; `None` if all can.
    pub fn subject_kind(self) -> Option<SubjectKind> {
        Some(match self {
            Self::ServiceLost | Self::ServiceDown | Self::ServiceBelowMinimum | Self::ServiceFlapping => {
                SubjectKind::Service
            }
            Self::JobFailed
            | Self::JobOverdue
            | Self::JobWithoutReplica
            | Self::JobRunsLong
            | Self::JobSkipsTicks => SubjectKind::Job,
            Self::ReleaseRejected | Self::ReadersLag | Self::RolloutForgotten => SubjectKind::Config,
            Self::SecretsUnbound | Self::RoleIncomplete => SubjectKind::Config,
            Self::QueueOldMessage | Self::QueueDeadLetters => SubjectKind::Queue,
            Self::ElectionWithoutCandidate | Self::LeaderStalled | Self::ElectionFlapping => {
                SubjectKind::Election
            }
            Self::LinkDown | Self::LinkLags | Self::LinkIncomplete => SubjectKind::Link,
            Self::HostDown => SubjectKind::Host,
            Self::PartitionsUnowned => SubjectKind::Shards,
            Self::LockHeldLong | Self::LockQueueLong => SubjectKind::Lock,
            Self::DamagedRecord | Self::Unchecked => return None,
            Self::Cluster(_) => SubjectKind::Store,
        })
    }

    pub(crate) fn next_step(self) -> &'static str {
        match self {
            Self::HostDown => {
                "Check the host and its network, and start its agent. The services may still be running."
            }
            Self::ServiceLost => "Read the log of the instance that ended last, and start the service again.",
            Self::ServiceDown => {
                "See why their health checks fail, and roll back if a release came just before."
            }
            Self::ElectionWithoutCandidate => "Read the last leader's log, and start a candidate.",
            Self::LeaderStalled => {
                "Restart the leader, and give it a health check so that it resigns by itself."
            }
            Self::PartitionsUnowned => "Start a member of the group, or read the logs of those that run.",
            Self::ServiceBelowMinimum => "Start more instances, or see why those that run are unhealthy.",
            Self::ServiceFlapping => "Read an instance's log from just before it failed.",
            Self::ElectionFlapping => "Read a leader's log from just before it failed.",
            Self::JobFailed => {
                "The next tick runs as usual. To make up for the failed one, request an extra run."
            }
            Self::JobOverdue => "Read the logs of the job's replicas, and compare their clocks.",
            Self::JobWithoutReplica => "Start a replica, or pause or delete the job.",
            Self::JobRunsLong => "Stop the runner if it hangs, or else raise the threshold.",
            Self::JobSkipsTicks => "Make the work faster, or schedule the job less often.",
            Self::ReleaseRejected => "Publish a corrected release, or roll this one back.",
            Self::ReadersLag => "Read the logs of the readers that run an older release.",
            Self::LockHeldLong => "Stop the holder if it hangs, or else raise the threshold.",
            Self::LockQueueLong => "Hold the lock for less time, or split it into several.",
            Self::QueueOldMessage => "Start more consumers, or read the logs of those that run.",
            Self::QueueDeadLetters => {
                "Each dead letter shows its last error. They stay until you retry or delete them."
            }
            Self::RolloutForgotten => "Promote or abort the rollout.",
            Self::SecretsUnbound => "Encrypt them again: set the same recipients once more, with your key.",
            Self::RoleIncomplete => "Update the role by repeating its role permit with --config-report.",
            Self::LinkDown => "Start a replica of the link, or delete the link if it's no longer needed.",
            Self::LinkLags => "Check the source and the network, and read the log of the link's leader.",
            Self::LinkIncomplete => {
                "The link's log lists what it leaves out. Change those instances, or the link's flags."
            }
            Self::DamagedRecord => {
                "The key's history shows who wrote it. Undo that change, or delete the key."
            }
            Self::Unchecked => "There may be more problems than this list shows.",
            Self::Cluster(_) => "Start with this command, or run folkmoot inspect for a full check.",
        }
    }

    /// Returns the command that shows more about a problem of this kind. It changes nothing.
    fn command(self, subject: &Subject) -> String {
        let name = argument(&subject.name);
        let is_in_default_namespace = subject.full_name() == subject.name;
        let arguments = match self {
            Self::HostDown
            | Self::ServiceLost
            | Self::ServiceFlapping
            | Self::ElectionWithoutCandidate
            | Self::ElectionFlapping => {
                let selector = format!("{}:{}", subject.kind.name(), subject.full_name());
                format!("events --since 1d {}", argument(&selector))
            }
            Self::ServiceDown | Self::ServiceBelowMinimum if is_in_default_namespace => {
                format!("service show {name}")
            }
            Self::ServiceDown | Self::ServiceBelowMinimum => {
                format!("service show --namespace={} {name}", shell_word(&subject.namespace))
            }
            Self::JobFailed | Self::JobRunsLong | Self::JobSkipsTicks => format!("job runs {name}"),
            Self::JobOverdue | Self::JobWithoutReplica => format!("job list {name}"),
            Self::ReleaseRejected | Self::ReadersLag => format!("config readers {name}"),
            Self::RolloutForgotten => format!("config history {name}"),
            Self::SecretsUnbound => format!("config recipients get {name}"),
            Self::RoleIncomplete => "role list".to_owned(),
            // `leader` and `locks` take a name such as `release` for a subcommand.
            Self::LeaderStalled => format!("leader -- {}", shell_word(&subject.name)),
            Self::LockHeldLong | Self::LockQueueLong | Self::PartitionsUnowned => {
                format!("locks -- {}", shell_word(&subject.name))
            }
            Self::QueueOldMessage | Self::QueueDeadLetters => format!("queue show {name}"),
            Self::LinkDown | Self::LinkLags | Self::LinkIncomplete => "link list".to_owned(),
            Self::DamagedRecord => {
                let prefix =
                    subject.prefix().unwrap_or_else(|| folkmoot_client::unstable::CATALOG_PREFIX.to_owned());
                format!("get --prefix --keys-only {}", argument(&prefix))
            }
            Self::Unchecked => "problems --command-timeout 1m".to_owned(),
            Self::Cluster(_) => "inspect".to_owned(),
        };
        format!("folkmoot {arguments}")
    }
}

/// A state of the cluster or an application that needs the attention of a person.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// Its kind.
    pub kind: ProblemKind,
    /// How urgent it is.
    pub severity: Severity,
    /// The service, configuration or recipe that has it.
    pub subject: Subject,
    /// The environment of the subject; empty outside environments, and for the cluster's own problems.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub environment: String,
    /// The instance whose log to read first. For a service or a configuration, this is its id there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
    /// Start of the state, in milliseconds since 1970; `None` if the store has no time for it.
    pub since_ms: Option<i64>,
    /// The facts, on one short line. Parts of it come from clients.
    pub cause: String,
    /// A sentence that says what to do.
    pub next_step: String,
    /// A command that shows more and changes nothing, quoted for a shell.
    pub command: String,
    /// A command that changes the cluster, for some problems.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remedy: Option<Remedy>,
    /// Revision by which the state had begun, or 0 if it is unknown. A dismissal at or after it hides the problem.
    pub revision: i64,
    /// Whether an operator has dismissed it.
    pub is_dismissed: bool,
    /// The problems that this one has caused. They appear nowhere else in the list.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub effects: Vec<Problem>,
    /// The host whose loss has caused it.
    #[serde(skip)]
    pub caused_by: Option<Subject>,
    /// The details of `service-below-minimum`.
    #[serde(skip)]
    pub shortage: Option<Shortage>,
}

/// How far a service is below its minimum, and since when it has been that far below.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortage {
    pub(crate) missing: usize,
    pub(crate) revision: i64,
    pub(crate) time_ms: Option<i64>,
}

impl Problem {
    /// Creates a problem with the advice for its kind. Shortens the cause, and replaces its control characters.
    pub fn new(
        kind: ProblemKind,
        subject: Subject,
        revision: i64,
        since_ms: Option<i64>,
        cause: impl AsRef<str>,
    ) -> Self {
        Self {
            kind,
            severity: kind.severity(),
            command: kind.command(&subject),
            remedy: None,
            instance: None,
            subject,
            environment: String::new(),
            since_ms,
            cause: one_short_line(cause.as_ref()),
            next_step: kind.next_step().to_owned(),
            revision,
            is_dismissed: false,
            effects: Vec::new(),
            caused_by: None,
            shortage: None,
        }
    }

    /// Moves a problem and its effects into an environment, and makes their commands select it. The empty name changes
    /// nothing.
    #[must_use]
    pub fn in_environment(mut self, name: &str) -> Self {
        if name.is_empty() {
            return self;
        }

        let program = format!("folkmoot --environment={}", shell_word(name));
        self.command = self.command.replacen("folkmoot", &program, 1);
        if let Some(remedy) = &mut self.remedy {
            remedy.command = match self.kind {
                ProblemKind::SecretsUnbound => rebind_command(&program, &self.subject),
                _ => remedy.command.replacen("folkmoot", &program, 1),
            };
        }
        self.effects = self.effects.into_iter().map(|effect| effect.in_environment(name)).collect();
        Self { environment: name.to_owned(), ..self }
    }

    /// Returns the subject with its environment, such as `job invoices in environment prod`.
    pub fn full_subject(&self) -> String {
        match self.environment.as_str() {
            "" => self.subject.to_string(),
            name => format!("{} in environment {name}", self.subject),
        }
    }

    /// Names the instance, if it is known.
    pub(crate) fn about_instance(self, id: Option<&str>) -> Self {
        Self { instance: id.map(one_short_line), ..self }
    }

    /// Names the instance of a process, if that is known.
    pub(crate) fn about_process(self, process: Option<&Process>) -> Self {
        self.about_instance(process.map(|process| process.instance.as_str()))
    }

    /// Appends a sentence to the cause.
    pub(crate) fn add_to_cause(&mut self, sentence: &str) {
        self.cause = one_short_line(&format!("{} {sentence}", self.cause));
    }

    /// Converts a problem of the cluster. Its cause ends with advice, and so is not shortened.
    pub fn of_cluster(found: &ClusterProblem) -> Self {
        let kind = match Check::of(found) {
            Check::Unchecked => ProblemKind::Unchecked,
            check => ProblemKind::Cluster(check),
        };
        let subject = Subject::new(SubjectKind::Store, found.member.as_str());
        let since_ms = (found.since_ms != 0).then_some(found.since_ms);

        let one_line = |text: &str| text.replace(char::is_control, " ");
        let remedy =
            Remedy { condition: one_line(&found.remedy_condition), command: one_line(&found.remedy) };
        Self {
            cause: one_line(&found.cause),
            command: one_line(&found.command),
            remedy: (!found.remedy.is_empty()).then_some(remedy),
            ..Self::new(kind, subject, 0, since_ms, "")
        }
    }

    /// Replaces the command by one that lists `key`, which lies outside the keys of the subject.
    pub(crate) fn about_key(self, key: &str) -> Self {
        Self { command: format!("folkmoot get --keys-only {}", argument(key)), ..self }
    }

    /// Replaces the advice if an expired API token is the cause, because a restart wouldn't help.
    pub(crate) fn with_expired_token(self, name: Option<&str>) -> Self {
        let Some(name) = name else { return self };
        let next_step =
            one_short_line(&format!("Give the application a new API token, and then revoke {name}."));
        Self { next_step, command: "folkmoot token list".to_owned(), ..self }
    }

    /// Creates the problem that a part of the list is missing.
    pub fn unchecked(cause: impl AsRef<str>) -> Self {
        Self::new(ProblemKind::Unchecked, Subject::new(SubjectKind::Store, ""), 0, None, cause)
    }
}

/// Returns the command that encrypts the secrets of a configuration again. It runs `program` twice.
pub(crate) fn rebind_command(program: &str, config: &Subject) -> String {
    let name = argument(&config.name);
    format!("{program} config recipients set {name} $({program} config recipients get {name})")
}

pub(crate) fn one_short_line(text: &str) -> String {
    let mut characters = text.chars().map(|character| if character.is_control() { ' ' } else { character });
    let mut line: String = characters.by_ref().take(CAUSE_CHARS_MAX).collect();
    if characters.next().is_some() {
        line.push('…');
    }
    line
}

/// Quotes the last argument of a command, and keeps it from being read as a flag.
pub(crate) fn argument(text: &str) -> String {
    let escape = if text.starts_with('-') { "-- " } else { "" };
    format!("{escape}{}", shell_word(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_has_one_name_and_is_in_the_reference() {
        let page = include_str!("../../../docs/reference/problems.md");
        assert!(ProblemKind::ALL.is_sorted());
        for kind in ProblemKind::ALL {
            assert_eq!(serde_json::json!(kind), kind.name());
            assert_eq!(ProblemKind::from_name(kind.name()), Some(kind));
            assert!(page.contains(&format!("| `{}` |", kind.name())), "{kind:?}");
        }
    }

    #[test]
    fn a_name_from_the_store_stays_one_argument() {
        let command = |name| ProblemKind::JobFailed.command(&Subject::new(SubjectKind::Job, name));
        assert_eq!(command("billing/invoices"), "folkmoot job runs billing/invoices");
        assert_eq!(command("a'; rm $HOME"), r#"folkmoot job runs "a'; rm "'$HOME'"#);
        assert_eq!(command("--endpoints"), "folkmoot job runs -- --endpoints");
    }

    #[test]
    fn every_command_of_a_problem_selects_its_environment() {
        for kind in ProblemKind::ALL {
            let subject = Subject::new(kind.subject_kind().unwrap_or(SubjectKind::Job), "a");
            let mut problem = Problem::new(kind, subject.clone(), 0, None, "");
            problem.effects.push(problem.clone());
            if kind == ProblemKind::SecretsUnbound {
                let command = rebind_command("folkmoot", &subject);
                problem.remedy = Some(Remedy { condition: String::new(), command });
            }

            let json = serde_json::json!(problem.in_environment("prod")).to_string();

            assert_eq!(
                json.matches("folkmoot").count(),
                json.matches("folkmoot --environment=prod ").count()
            );
            assert_eq!(json.matches(r#""environment":"prod""#).count(), 2);
        }
    }

    #[test]
    fn a_cause_is_one_short_line() {
        assert_eq!(Problem::unchecked("a\n\x1b[2Jb").cause, "a  [2Jb");
        assert_eq!(Problem::unchecked("ä".repeat(5000)).cause.chars().count(), CAUSE_CHARS_MAX + 1);
    }
}

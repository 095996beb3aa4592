//! One event of the timeline.

use folkmoot_client::unstable::KeyChange;
use serde::{Serialize, Serializer};

use crate::subject::{Subject, SubjectKind};

/// Length of a name, of an author, and of a sentence.
const TEXT_CHARS_MAX: usize = 1024;
/// Length of a message or a reason within a sentence.
const DETAIL_CHARS_MAX: usize = 500;

/// Defines [`EventKind`] with its names, so that no kind can be missing from the list.
macro_rules! event_kinds {
    ($($(#[$doc:meta])* $kind:ident = $name:literal,)*) => {
        /// The kind of an [`Event`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum EventKind {
            $($(#[$doc])* $kind,)*
        }

        impl EventKind {
            /// All kinds.
            pub const ALL: &[Self] = &[$(Self::$kind,)*];

            /// Returns the name of the kind in JSON and in variables.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }
        }
    };
}

event_kinds! {
    /// An instance appeared, or a new process took over its id.
    InstanceRegistered = "instance-registered",
    /// The health of an instance changed.
    InstanceHealthChanged = "instance-health-changed",
    /// The address, the version or the weight of an instance changed.
    InstanceUpdated = "instance-updated",
    /// An instance ended in order.
    InstanceDeregistered = "instance-deregistered",
    /// An instance crashed, its lease expired, or it ended while it was down.
    InstanceLost = "instance-lost",
    /// A host appeared.
    HostJoined = "host-joined",
    /// The health of a host changed, or its agent stopped or restarted.
    HostChanged = "host-changed",
    /// A host was removed in order.
    HostLeft = "host-left",
    /// The lease of a host's agent expired.
    HostLost = "host-lost",
    /// A release for all readers, also of a schema alone.
    ReleasePublished = "release-published",
    /// A release that restores an earlier one.
    ReleaseRolledBack = "release-rolled-back",
    /// A reader rejected a configuration.
    ReleaseRejected = "release-rejected",
    /// A release for some readers.
    RolloutStarted = "rollout-started",
    /// A rollout went to all readers.
    RolloutPromoted = "rollout-promoted",
    /// A rollout was taken back.
    RolloutAborted = "rollout-aborted",
    /// Items were written or deleted without a release.
    ItemsChanged = "items-changed",
    /// A namespace of configuration was deleted.
    ConfigDeleted = "config-deleted",
    /// An election has a new leader.
    LeaderElected = "leader-elected",
    /// A leader ended in order.
    LeaderResigned = "leader-resigned",
    /// The lease of a leader expired.
    LeaderLost = "leader-lost",
    /// The event loop of a leader is blocked.
    LeaderStalled = "leader-stalled",
    /// The event loop of a stalled leader runs again.
    LeaderRecovered = "leader-recovered",
    /// The first replica of a job started.
    JobCreated = "job-created",
    /// A job was deleted.
    JobDeleted = "job-deleted",
    /// A job was paused.
    JobPaused = "job-paused",
    /// A job was resumed.
    JobResumed = "job-resumed",
    /// An operator requested a run.
    RunRequested = "run-requested",
    /// A run succeeded.
    RunSucceeded = "run-succeeded",
    /// A run failed.
    RunFailed = "run-failed",
    /// A run lost its claim before it recorded a result.
    RunInterrupted = "run-interrupted",
    /// Ticks were skipped before the run that has just started.
    TicksSkipped = "ticks-skipped",
    /// A message used up its attempts.
    DeadLetterAdded = "dead-letter-added",
    /// A dead letter was retried or deleted.
    DeadLetterRemoved = "dead-letter-removed",
    /// An operator set or removed a minimum, a dismissal or a threshold.
    NoteChanged = "note-changed",
    /// A key received a value that cannot be decoded.
    RecordDamaged = "record-damaged",
    /// A member started.
    MemberStarted = "member-started",
    /// A member became the leader of the cluster.
    MemberElected = "member-elected",
    /// The cluster lost its leader.
    MemberLeaderLost = "member-leader-lost",
    /// A member was added.
    MemberAdded = "member-added",
    /// A learner became a voter.
    MemberPromoted = "member-promoted",
    /// A member was removed.
    MemberRemoved = "member-removed",
    /// A member became unreachable for another one.
    MemberUnreachable = "member-unreachable",
    /// A member became reachable again.
    MemberReachable = "member-reachable",
    /// A member found damage in its data.
    MemberDamaged = "member-damaged",
    /// A member replaced its damaged data.
    MemberRepaired = "member-repaired",
    /// A member began to send its clients to the others.
    MemberOutOfService = "member-out-of-service",
    /// A member serves clients again.
    MemberBackInService = "member-back-in-service",
    /// Another event of a member, from a newer version.
    MemberChanged = "member-changed",
    /// An alarm was raised.
    AlarmRaised = "alarm-raised",
    /// An alarm was cleared.
    AlarmCleared = "alarm-cleared",
    /// Events are missing here. Only a [`Follower`](super::Follower) reports this as an event.
    Gap = "gap",
}

impl EventKind {
    /// Returns whether the event changes what the readers of a configuration get.
    pub fn is_release(self) -> bool {
        use EventKind::*;
        matches!(
            self,
            ReleasePublished
                | ReleaseRolledBack
                | RolloutStarted
                | RolloutPromoted
                | RolloutAborted
                | ItemsChanged
        )
    }
}

impl Serialize for EventKind {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// Something that has happened to a subject. All its texts are bounded, and contain no control characters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Event {
    /// Time on the leader of the cluster, in milliseconds since 1970; `None` if the store has recorded none.
    pub time_ms: Option<i64>,
    /// Revision of the change; 0 for an event of a member, and for a gap.
    pub revision: i64,
    /// Its kind.
    pub kind: EventKind,
    /// The service, configuration, recipe or member.
    pub subject: Subject,
    /// The instance, reader, replica, leader or message within the subject.
    pub instance: Option<String>,
    /// For the failure of a registration, the instance id of the client that had registered it.
    #[serde(skip)]
    pub registered_by: Option<String>,
    /// The event as a whole sentence.
    pub text: String,
    /// The author of the change, such as `kim@10.0.0.7`; empty if there is none.
    pub author: String,
    /// Whether the event is a failure or a loss.
    pub is_bad: bool,
}

impl Event {
    /// Creates an event without a time, a revision and an author. Adds a missing full stop to `text`.
    pub(super) fn new(kind: EventKind, subject: &Subject, text: &str) -> Self {
        let mut text = clean(text, TEXT_CHARS_MAX);
        if !text.ends_with(['.', '!', '?']) {
            text.push('.');
        }
        let subject = Subject {
            kind: subject.kind,
            namespace: clean(&subject.namespace, TEXT_CHARS_MAX),
            name: clean(&subject.name, TEXT_CHARS_MAX),
        };
        Self {
            time_ms: None,
            revision: 0,
            kind,
            subject,
            instance: None,
            registered_by: None,
            text,
            author: String::new(),
            is_bad: false,
        }
    }

    /// Creates the event of a change.
    pub(super) fn of(change: &KeyChange, kind: EventKind, subject: &Subject, text: &str) -> Self {
        let event = Self::new(kind, subject, text).by(&change.revision_meta.author());
        Self { time_ms: change.revision_meta.time_ms, revision: change.revision, ..event }
    }

    /// Creates the event of a value that cannot be decoded. It never repeats the value.
    pub(super) fn damaged(change: &KeyChange, subject: &Subject) -> Self {
        let key = detail(&String::from_utf8_lossy(&change.key));
        let text = format!("Key {key} of {subject} received a value that is damaged or too large");
        Self::of(change, EventKind::RecordDamaged, subject, &text).bad()
    }

    /// Creates the report of missing events.
    pub(super) fn gap(text: &str) -> Self {
        let event = Self::new(EventKind::Gap, &Subject::new(SubjectKind::Store, ""), text).bad();
        Self { time_ms: Some(now_ms()), ..event }
    }

    pub(super) fn about(self, instance: &str) -> Self {
        Self { instance: Some(clean(instance, TEXT_CHARS_MAX)), ..self }
    }

    pub(super) fn by(self, author: &str) -> Self {
        Self { author: clean(author, TEXT_CHARS_MAX), ..self }
    }

    pub(super) fn bad(self) -> Self {
        Self { is_bad: true, ..self }
    }
}

pub(super) fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

/// Shortens a text from the store, so that the rest of its sentence remains.
pub(super) fn detail(text: &str) -> String {
    clean(text.trim(), DETAIL_CHARS_MAX)
}

/// Appends a reason or a message to a sentence, unless it is empty.
pub(super) fn with_detail(sentence: String, text: &str) -> String {
    if text.trim().is_empty() { sentence } else { format!("{sentence}: {}", detail(text)) }
}

/// Cuts a text, and replaces the characters that could forge a line, steer a terminal or reverse the text.
fn clean(text: &str, chars_max: usize) -> String {
    let is_unsafe =
        |c: char| c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    let mut characters = text.chars().map(|character| if is_unsafe(character) { ' ' } else { character });

    let mut cleaned = String::with_capacity(text.len().min(chars_max));
    cleaned.extend(characters.by_ref().take(chars_max));
    if characters.next().is_some() {
        cleaned.push_str("...");
    }
    cleaned
}

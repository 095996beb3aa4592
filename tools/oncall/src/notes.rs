//! The notes of operators: expected instances, dismissed problems and thresholds.
//!
//! A note lies in the index of recipes, at `.folkmoot/recipes/<prefix of the subject><note>`, so one grant covers all
//! notes of a subject. Its value is a decimal number:
//!
//! | note | number |
//! |---|---|
//! | `.expected` | least number of healthy instances |
//! | `.dismissed.<kind>` | time of the dismissal, in milliseconds since 1970 |
//! | `.threshold.<kind>` | milliseconds |
//!
//! The thresholds for all subjects lie below [`SHARED_PREFIX`].

use std::collections::BTreeMap;
use std::time::Duration;

use folkmoot_admin::permissions::SHARED_PREFIX;
use folkmoot_client::unstable::registry::Layout;
use folkmoot_client::unstable::state::KeyAt;
use folkmoot_client::unstable::{CATALOG_PREFIX, KeyChange};
use folkmoot_client::{Client, Delete, Error, KeyValue, Put, Result, Txn};
use jiff::Timestamp;

use crate::problem::{Problem, ProblemKind, Severity};
use crate::subject::{Subject, SubjectKind};

/// The longest threshold of the kinds that count failures. A scan reads and holds that much history.
pub const FLAPPING_THRESHOLD_MAX: Duration = Duration::from_secs(60 * 60);
/// Time for which a dismissal holds if one occurrence of the problem cannot be told from the next.
const BLIND_DISMISSAL_MS: i64 = 24 * 60 * 60 * 1000;
/// Memory of a note, without its prefix.
const NOTE_BYTES: usize = 128;

/// The subject matter of a note.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    Expected,
    Dismissed(ProblemKind),
    Threshold(ProblemKind),
}

impl Topic {
    /// Returns the key of this note for the subject with this prefix.
    fn key(self, prefix: &str) -> String {
        match self {
            Self::Expected => format!("{CATALOG_PREFIX}{prefix}.expected"),
            Self::Dismissed(kind) => format!("{CATALOG_PREFIX}{prefix}.dismissed.{}", kind.name()),
            Self::Threshold(kind) => format!("{CATALOG_PREFIX}{prefix}.threshold.{}", kind.name()),
        }
    }

    /// Returns the prefix of the subject and the topic. `None` for other keys, also for the notes of later versions.
    fn of_key(key: &[u8]) -> Option<(&str, Self)> {
        let path = std::str::from_utf8(key).ok()?.strip_prefix(CATALOG_PREFIX)?;
        let (prefix, name) = path.split_at(path.rfind('/')? + 1);
        let topic = match name.rsplit_once('.')? {
            ("", "expected") => Self::Expected,
            (".dismissed", kind) => Self::Dismissed(ProblemKind::from_name(kind)?),
            (".threshold", kind) => Self::Threshold(ProblemKind::from_name(kind)?),
            _ => return None,
        };
        Some((prefix, topic))
    }
}

#[derive(Clone, Copy, Debug)]
struct Note {
    /// Never negative.
    number: i64,
    revision: i64,
}

impl Note {
    /// Decodes the value of a note; `None` if it is damaged.
    fn parse(value: &[u8], revision: i64) -> Option<Self> {
        let number: i64 = str::from_utf8(value).ok()?.trim().parse().ok()?;
        (number >= 0).then_some(Self { number, revision })
    }

    fn duration(self) -> Duration {
        Duration::from_millis(self.number.unsigned_abs())
    }
}

/// A note whose value is no number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DamagedNote {
    pub key: String,
    /// The prefix of its subject.
    pub prefix: String,
    pub revision: i64,
}

/// The notes that a scan has read.
#[derive(Clone, Debug, Default)]
pub struct Notes {
    /// By topic, and by the prefix of the subject.
    notes: BTreeMap<Topic, BTreeMap<String, Note>>,
    damaged: Vec<DamagedNote>,
}

impl Notes {
    /// Adds a key of the index, if it is a note.
    pub(crate) fn add(&mut self, kv: &KeyValue) {
        let Some((prefix, topic)) = Topic::of_key(&kv.key) else { return };
        let prefix = prefix.to_owned();
        let revision = kv.mod_revision;

        match Note::parse(&kv.value, revision) {
            Some(note) => _ = self.notes.entry(topic).or_default().insert(prefix, note),
            None => self.damaged.push(DamagedNote { key: topic.key(&prefix), prefix, revision }),
        }
    }

    fn get(&self, topic: Topic, prefix: &str) -> Option<Note> {
        self.notes.get(&topic)?.get(prefix).copied()
    }

    fn all(&self, topic: Topic) -> impl Iterator<Item = (&String, &Note)> {
        self.notes.get(&topic).into_iter().flatten()
    }

    /// Returns the threshold of a kind: that of the subject, or else that for all subjects, or else the default.
    pub fn threshold(&self, subject: &Subject, kind: ProblemKind) -> Duration {
        self.custom_threshold(subject, kind).unwrap_or(kind.default_threshold())
    }

    /// As [`Notes::threshold`], but `None` if no operator has set one.
    pub fn custom_threshold(&self, subject: &Subject, kind: ProblemKind) -> Option<Duration> {
        let topic = Topic::Threshold(kind);
        let own = self.notes.get(&topic).and_then(|notes| notes.get(&subject.prefix()?).copied());
        let note = own.or_else(|| self.get(topic, SHARED_PREFIX));
        note.map(Note::duration)
    }

    /// Returns a duration that no threshold of this kind exceeds.
    pub(crate) fn longest_threshold(&self, kind: ProblemKind) -> Duration {
        let notes = self.all(Topic::Threshold(kind));
        let thresholds = notes.map(|(_, note)| note.duration());
        thresholds.fold(kind.default_threshold(), Duration::max)
    }

    /// Returns the declared services, each with its least number of healthy instances.
    pub fn expected(&self) -> BTreeMap<Subject, usize> {
        let declared = self.all(Topic::Expected).filter(|(_, note)| note.number > 0);
        let with_subject = declared.filter_map(|(prefix, note)| {
            Some((service_of(prefix)?, usize::try_from(note.number).unwrap_or(usize::MAX)))
        });
        with_subject.collect()
    }

    /// Returns the change that has declared the minimum of a service.
    pub(crate) fn declaration(&self, service: &Subject) -> Option<KeyAt> {
        let prefix = service.prefix()?;
        let note = self.get(Topic::Expected, &prefix)?;
        Some(KeyAt { key: Topic::Expected.key(&prefix).into_bytes(), revision: note.revision })
    }

    /// Returns the time at which an operator has last dismissed any occurrence of a problem.
    pub(crate) fn dismissed_ms(&self, problem: &Problem) -> Option<i64> {
        self.dismissal(problem).map(|note| note.number)
    }

    fn dismissal(&self, problem: &Problem) -> Option<Note> {
        let prefix = problem.subject.prefix()?;
        let declared = self.get(Topic::Expected, &prefix).map_or(0, |note| note.revision);
        let applicable = covering_kinds(problem).filter_map(|kind| {
            let note = self.get(Topic::Dismissed(kind), &prefix)?;
            // Only a known start shows that another symptom was part of this incident, and a new minimum begins one.
            let is_same_incident = problem.since_ms.is_some() && note.revision > declared;
            (kind == dismissed_kind(problem) || is_same_incident).then_some(note)
        });
        applicable.max_by_key(|note| note.revision)
    }

    /// Returns whether an operator has dismissed this occurrence of a problem.
    pub(crate) fn is_dismissed(&self, problem: &Problem, now_ms: i64) -> bool {
        let Some(Note { number: dismissed_ms, revision }) = self.dismissal(problem) else { return false };
        let is_after_start = revision >= problem.revision;
        let is_recent = now_ms.saturating_sub(dismissed_ms) < BLIND_DISMISSAL_MS;

        // An operator who accepts one missing instance hasn't accepted a second.
        if let Some(shortage) = problem.shortage
            && shortage.missing > 1
            && shortage.revision > revision
            && shortage.time_ms.is_none_or(|time_ms| time_ms >= dismissed_ms)
        {
            return false;
        }

        match problem.kind {
            // The waiters change, so nothing tells one occurrence from the next.
            ProblemKind::LockQueueLong => is_recent,
            ProblemKind::HostDown
            | ProblemKind::ServiceLost
            | ProblemKind::ServiceDown
            | ProblemKind::ServiceBelowMinimum => {
                match problem.since_ms {
                    // A new reason rewrites the record of an instance, but leaves the start of its state.
                    Some(since_ms) => is_after_start || since_ms < dismissed_ms,
                    // Without a history, an old dismissal must not hide each later outage.
                    None => is_after_start && is_recent,
                }
            }
            _ => is_after_start,
        }
    }

    pub(crate) fn damaged(&self) -> &[DamagedNote] {
        &self.damaged
    }

    pub(crate) fn bytes_held(&self) -> usize {
        let prefixes = self.notes.values().flat_map(BTreeMap::keys).map(String::len);
        let damaged = self.damaged.iter().map(|note| note.key.len() + note.prefix.len());
        prefixes.chain(damaged).map(|bytes| NOTE_BYTES + bytes).sum()
    }
}

/// Returns the kind under which the dismissal of a problem is stored. It has the problem's severity.
fn dismissed_kind(problem: &Problem) -> ProblemKind {
    match (problem.kind, problem.severity) {
        (ProblemKind::ServiceFlapping, Severity::Critical) => ProblemKind::ServiceDown,
        (kind, _) => kind,
    }
}

/// Returns the kinds whose dismissal can hide a problem. That of a warning never hides an outage.
fn covering_kinds(problem: &Problem) -> impl Iterator<Item = ProblemKind> {
    problem.kind.symptoms().iter().copied().filter(move |kind| kind.severity() >= problem.severity)
}

/// Returns the service or the host whose keys have this prefix.
pub(crate) fn service_of(prefix: &str) -> Option<Subject> {
    let (namespace, name) = prefix.strip_prefix("services/")?.strip_suffix('/')?.split_once('/')?;
    let is_valid = !namespace.is_empty() && !name.is_empty() && !name.contains('/');
    is_valid.then(|| Subject::in_registry(namespace, name))
}

/// Returns the subject and a sentence for the timeline, if `change` is that of a note.
pub(crate) fn describe(change: &KeyChange) -> Option<(Subject, String)> {
    let (prefix, topic) = Topic::of_key(&change.key)?;
    let name = prefix.strip_suffix('/')?;
    let recipe_kind = match topic {
        Topic::Expected => None,
        Topic::Dismissed(kind) | Topic::Threshold(kind) => kind.subject_kind(),
    };
    let subject = match (service_of(prefix), name.strip_prefix("config/")) {
        _ if prefix == SHARED_PREFIX => Subject::new(SubjectKind::Store, ""),
        (Some(service), _) => service,
        (None, Some(namespace)) => Subject::new(SubjectKind::Config, namespace),
        // The note of a problem that any recipe can have does not reveal the kind of its recipe.
        (None, None) => Subject::new(recipe_kind.unwrap_or(SubjectKind::Store), name),
    };

    let target = match subject.kind {
        SubjectKind::Store if prefix == SHARED_PREFIX => "all subjects".to_owned(),
        SubjectKind::Store => name.to_owned(),
        _ => subject.to_string(),
    };

    Some((subject, sentence(topic, &target, change)))
}

/// Describes the change of a note on `target`.
fn sentence(topic: Topic, target: &str, change: &KeyChange) -> String {
    let Some(value) = &change.value else {
        return match topic {
            Topic::Expected => format!("The minimum of healthy instances of {target} was removed"),
            Topic::Dismissed(kind) => format!("Problem {} of {target} is no longer dismissed", kind.name()),
            Topic::Threshold(kind) => format!("The threshold of {} for {target} was removed", kind.name()),
        };
    };
    let Some(note) = Note::parse(value, change.revision) else {
        return format!("A note on {target} received a value that is no number");
    };

    match topic {
        Topic::Expected => format!("The minimum of healthy instances of {target} was set to {}", note.number),
        Topic::Dismissed(kind) => format!("Problem {} of {target} was dismissed", kind.name()),
        Topic::Threshold(kind) => {
            format!("The threshold of {} for {target} was set to {:?}", kind.name(), note.duration())
        }
    }
}

/// Returns the prefix of a subject that can have notes.
fn prefix_of(subject: &Subject) -> Result<String> {
    let Some(prefix) = subject.prefix() else {
        return Err(Error::invalid("a problem of the store has no notes, fix its cause"));
    };

    let Subject { namespace, name, .. } = subject;
    if subject.kind.has_namespace() && service_of(&prefix).as_ref() != Some(subject) {
        let text = "namespace and service must not be empty or contain a slash";
        return Err(Error::invalid(format!("{text} namespace={namespace:?} service={name:?}")));
    }
    if name.is_empty() || name.ends_with('/') {
        return Err(Error::invalid(format!("name must not be empty or end with a slash name={name:?}")));
    }
    Ok(prefix)
}

/// Declares the least number of healthy instances of a service. `None` or 0 removes the declaration.
///
/// # Errors
/// `InvalidArgument` if the subject is no service of Folkmoot's own registry; `PermissionDenied` without permission to
/// write its notes.
pub async fn expect(client: &Client, service: &Subject, minimum: Option<u32>) -> Result<()> {
    let is_of_framework = Layout::of(&service.namespace).is_of_framework();
    if !service.kind.has_namespace() || is_of_framework {
        let text = "only a service below services/ can have a minimum";
        return Err(Error::invalid(format!("{text} subject={:?}", service.to_string())));
    }

    let prefix = prefix_of(service)?;
    let key = Topic::Expected.key(&prefix);
    let change = match minimum.filter(|minimum| *minimum > 0) {
        Some(minimum) => Txn::new().and_then(Put::new(key, minimum.to_string())),
        None => Txn::new().and_then(Delete::new(key)),
    };

    // A shortage that was dismissed under the former minimum says nothing about this one.
    let dismissal = Topic::Dismissed(ProblemKind::ServiceBelowMinimum).key(&prefix);
    client.commit(change.and_then(Delete::new(dismissal))).await.map(drop)
}

/// Hides a problem from all users until it occurs again.
///
/// # Errors
/// `InvalidArgument` for a problem of the store; `PermissionDenied` without permission to write the subject's notes.
pub async fn dismiss(client: &Client, problem: &Problem) -> Result<()> {
    let key = Topic::Dismissed(dismissed_kind(problem)).key(&prefix_of(&problem.subject)?);
    client.put(key, Timestamp::now().as_millisecond().to_string()).await.map(drop)
}

/// Shows a dismissed problem again.
///
/// # Errors
/// As for [`dismiss`].
pub async fn restore(client: &Client, problem: &Problem) -> Result<()> {
    let prefix = prefix_of(&problem.subject)?;
    let mut deletions = Txn::new();
    for kind in covering_kinds(problem) {
        deletions = deletions.and_then(Delete::new(Topic::Dismissed(kind).key(&prefix)));
    }
    client.commit(deletions).await.map(drop)
}

/// Sets the threshold of a kind for one subject, or with `None` for all. The threshold `None` removes that note.
///
/// # Errors
/// `InvalidArgument` if the kind has no threshold or does not apply to the subject, or above
/// [`FLAPPING_THRESHOLD_MAX`] for that kind; `PermissionDenied` without permission to write the note.
pub async fn set_threshold(
    client: &Client,
    subject: Option<&Subject>,
    kind: ProblemKind,
    threshold: Option<Duration>,
) -> Result<()> {
    check_threshold(subject, kind, threshold)?;
    let prefix = subject.map_or_else(|| Ok(SHARED_PREFIX.to_owned()), prefix_of)?;
    let key = Topic::Threshold(kind).key(&prefix);

    let Some(threshold) = threshold else { return client.delete(key).await.map(drop) };
    let millis = i64::try_from(threshold.as_millis()).unwrap_or(i64::MAX);
    client.put(key, millis.to_string()).await.map(drop)
}

fn check_threshold(subject: Option<&Subject>, kind: ProblemKind, threshold: Option<Duration>) -> Result<()> {
    let refuse = |text: &str| Err(Error::invalid(format!("{text} kind={}", kind.name())));
    if !kind.has_threshold() {
        return refuse("this kind of problem appears at once and has no threshold");
    }
    if subject.is_some_and(|subject| Some(subject.kind) != kind.subject_kind()) {
        return refuse("this kind of problem does not apply to the subject");
    }
    if kind.is_flapping() && threshold > Some(FLAPPING_THRESHOLD_MAX) {
        return refuse("threshold must be at most 1h");
    }
    Ok(())
}

#[cfg(test)]
impl Notes {
    /// Adds a note as the store returns it. `path` is its key within the index.
    pub(crate) fn with(mut self, path: &str, value: &str, revision: i64) -> Self {
        self.add(&KeyValue {
            key: format!("{CATALOG_PREFIX}{path}").into(),
            value: value.to_owned().into(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: 0,
        });
        self
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn job(name: &str) -> Subject {
        Subject::new(SubjectKind::Job, name)
    }

    proptest! {
        #[test]
        fn each_note_is_found_under_its_key(
            prefix in "[a./]{1,8}/",
            kind in prop::sample::select(&ProblemKind::ALL[..]),
        ) {
            for topic in [Topic::Expected, Topic::Dismissed(kind), Topic::Threshold(kind)] {
                let key = topic.key(&prefix);
                prop_assert_eq!(Topic::of_key(key.as_bytes()), Some((prefix.as_str(), topic)));
            }
        }
    }

    #[test]
    fn the_threshold_of_a_subject_precedes_the_shared_one_and_the_default() {
        let kind = ProblemKind::JobRunsLong;
        let own = Notes::default().with("a/.threshold.job-runs-long", "1000", 5);
        assert_eq!(own.threshold(&job("b"), kind), kind.default_threshold());

        let both = own.with(".all/.threshold.job-runs-long", "2000", 6);
        assert_eq!(both.threshold(&job("a"), kind), Duration::from_secs(1));
        assert_eq!(both.threshold(&job("b"), kind), Duration::from_secs(2));
    }

    #[test]
    fn a_note_without_a_number_is_damaged_and_other_keys_are_ignored() {
        let notes = Notes::default()
            .with("services/default/api/.expected", "-1", 5)
            .with("services/default/web/.expected", "2\n", 6)
            .with("a/.dismissed.kind-of-a-later-version", "x", 7)
            .with("a/job", "", 8);
        assert_eq!(notes.expected(), BTreeMap::from([(Subject::service("default", "web"), 2)]));
        assert_eq!(Vec::from_iter(notes.damaged().iter().map(|note| note.revision)), [5]);
    }

    #[test]
    fn a_dismissal_hides_only_the_occurrence_that_it_has_seen() {
        let notes = Notes::default().with("a/.dismissed.job-failed", "1000", 10);
        let is_dismissed = |kind, name, revision| {
            notes.is_dismissed(&Problem::new(kind, job(name), revision, Some(500), "cause"), i64::MAX)
        };
        assert!(is_dismissed(ProblemKind::JobFailed, "a", 10));
        assert!(!is_dismissed(ProblemKind::JobFailed, "a", 11));
        assert!(!is_dismissed(ProblemKind::JobFailed, "b", 10));
        assert!(!is_dismissed(ProblemKind::JobOverdue, "a", 10));
    }

    #[test]
    fn a_dismissal_of_a_service_follows_the_start_or_else_lasts_a_day() {
        let notes = Notes::default().with("services/n/a/.dismissed.service-down", "1000", 10).with(
            "services/n/a/.dismissed.service-flapping",
            "1000",
            10,
        );
        let later_ms = 1000 + BLIND_DISMISSAL_MS;
        for (kind, revision, since_ms, now_ms, wanted) in [
            (ProblemKind::ServiceDown, 20, Some(900), later_ms, true),
            (ProblemKind::ServiceDown, 20, Some(1100), 2000, false),
            (ProblemKind::ServiceDown, 0, None, 2000, true),
            (ProblemKind::ServiceDown, 0, None, later_ms, false),
            (ProblemKind::ServiceFlapping, 20, Some(1100), 2000, false),
            (ProblemKind::ServiceFlapping, 9, Some(900), later_ms, true),
        ] {
            let problem = Problem::new(kind, Subject::service("n", "a"), revision, since_ms, "cause");
            assert_eq!(notes.is_dismissed(&problem, now_ms), wanted, "{problem:?} at {now_ms}");
        }
    }

    #[test]
    fn a_dismissal_covers_each_symptom_of_its_incident_that_is_no_worse() {
        let problem = |kind: &ProblemKind| Problem::new(*kind, Subject::service("n", "a"), 5, Some(500), "");
        let mut symptoms = Vec::from_iter(ProblemKind::ServiceLost.symptoms().iter().map(problem));
        symptoms.push(Problem { severity: Severity::Critical, ..problem(&ProblemKind::ServiceFlapping) });

        for dismissed in &symptoms {
            let path = format!("services/n/a/.dismissed.{}", dismissed_kind(dismissed).name());
            let notes = Notes::default().with(&path, "1000", 10);
            for later in &symptoms {
                assert_eq!(notes.is_dismissed(later, 2000), later.severity <= dismissed.severity);
                let next_incident = Problem { revision: 11, since_ms: Some(1100), ..later.clone() };
                assert!(!notes.is_dismissed(&next_incident, 2000));
            }
        }
    }

    #[test]
    fn a_subject_whose_note_would_lie_elsewhere_is_refused() {
        let store = Subject::new(SubjectKind::Store, "");
        for subject in [store, job(""), job("a/"), Subject::service("", "a"), Subject::service("n", "a/b")] {
            assert!(prefix_of(&subject).is_err(), "{subject:?}");
        }
    }
}

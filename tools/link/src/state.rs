//! What a leader's reader, writer and reporter share. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::{Duration, SystemTime};

use folkmoot_client::recipes::registry::Instance;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::status::Status;

/// A shorter failure of the source, such as an election, changes no copy.
const GRACE: Duration = Duration::from_secs(5);
/// Limit of the instances that a reader holds. About 300,000 ordinary ones fit.
pub(crate) const SOURCE_BYTES_MAX: usize = 256 << 20;
/// Limit of a text in the status. Parts of it come from the source.
const TEXT_CHARS_MAX: usize = 500;
/// Number of entries of each kind that the log names, of those that are left out at one time.
const LOGGED_MAX: usize = 100;

/// An instance of the source, or the reason why it can't be copied.
pub(crate) type Original = Result<Box<Instance>, &'static str>;
/// By `<service>/<id>`.
pub(crate) type Originals = BTreeMap<String, Original>;

/// What the link was asked to copy and can't find, by name, with the reason.
pub(crate) type Missing = BTreeMap<String, &'static str>;

/// Why an original has no complete copy.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum LeftOut {
    Instance(String),
    /// Its copy lacks a tag or another field.
    Part(String),
}

/// The reasons for what a writer leaves out, by the names of the originals.
#[derive(Default)]
pub(crate) struct Omitted {
    pub instances: BTreeMap<String, String>,
    parts: BTreeMap<String, String>,
}

impl Omitted {
    pub fn set(&mut self, name: &str, left_out: Option<LeftOut>) {
        self.instances.remove(name);
        self.parts.remove(name);
        match left_out {
            Some(LeftOut::Instance(reason)) => _ = self.instances.insert(name.to_owned(), reason),
            Some(LeftOut::Part(reason)) => _ = self.parts.insert(name.to_owned(), reason),
            None => {}
        }
    }
}

pub(crate) fn now_ms() -> i64 {
    let since_1970 = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    i64::try_from(since_1970.as_millis()).unwrap_or(i64::MAX)
}

pub(crate) fn shortened(text: impl ToString) -> String {
    text.to_string().chars().take(TEXT_CHARS_MAX).collect()
}

/// What the writer may conclude from the table of originals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Knowledge {
    /// This leader hasn't read the source yet, so the copies stay as they are.
    Unread,
    /// The table is the source's content.
    Current { is_drained: bool },
    /// The source is failing, and the copies may be out of date.
    Unreachable,
    /// It has been failing for too long.
    Expired,
}

/// The reader's side.
pub(crate) struct Source {
    originals: Originals,
    /// The names whose original has changed since the writer last looked.
    changed: BTreeSet<String>,
    is_read: bool,
    pub is_drained: bool,
    /// Whether valid instances are missing for lack of room.
    pub is_partial: bool,
    pub missing: Missing,
    /// The table has all changes that the source had at this time.
    pub read_ms: i64,
    failure: Option<(Instant, String)>,
    expire_after: Duration,
}

/// The writer's side.
#[derive(Clone, Debug, Default)]
pub(crate) struct Destination {
    /// The destination has all changes that the table had at this time.
    pub written_ms: i64,
    pub instances: usize,
    /// The number of services and instances that are left out in whole or in part, and examples with their reasons.
    pub omitted: Option<(usize, String)>,
    /// The omissions of the last round that the log has.
    logged: BTreeSet<String>,
    pub failure: Option<String>,
}

pub(crate) struct State {
    pub source: Mutex<Source>,
    pub destination: Mutex<Destination>,
    /// Wakes the writer after a change of the originals.
    pub has_changed: Notify,
}

impl State {
    /// Continues from the status that the last leader has left.
    pub fn new(status: &Status, expire_after: Duration) -> Self {
        let source = Source {
            originals: Originals::new(),
            changed: BTreeSet::new(),
            is_read: false,
            is_drained: false,
            is_partial: false,
            missing: Missing::new(),
            read_ms: status.read_ms,
            failure: None,
            expire_after,
        };
        let destination = Destination {
            written_ms: status.synced_ms,
            instances: status.instances,
            omitted: status.omission.as_ref().map(|omission| (omission.count, omission.example.clone())),
            logged: BTreeSet::new(),
            failure: None,
        };
        Self { source: Mutex::new(source), destination: Mutex::new(destination), has_changed: Notify::new() }
    }

    /// Changes the reader's side, and wakes the writer.
    pub fn update(&self, change: impl FnOnce(&mut Source)) {
        change(&mut self.source.lock());
        self.has_changed.notify_one();
    }
}

impl Source {
    pub fn get(&self, name: &str) -> Option<&Original> {
        self.originals.get(name)
    }

    /// Returns the originals whose name begins with `prefix`.
    pub fn below<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a String, &'a Original)> {
        let from_prefix = self.originals.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from_prefix.take_while(move |(name, _)| name.starts_with(prefix))
    }

    pub fn len(&self) -> usize {
        self.originals.len()
    }

    /// Puts or removes one original.
    pub fn set(&mut self, name: String, original: Option<Original>) {
        if self.originals.get(&name) == original.as_ref() {
            return;
        }
        self.changed.insert(name.clone());
        match original {
            Some(original) => self.originals.insert(name, original),
            None => self.originals.remove(&name),
        };
    }

    /// Replaces the originals whose name begins with `prefix`.
    pub fn replace(&mut self, prefix: &str, originals: Originals) {
        let names = self.below(prefix).map(|(name, _)| name);
        let gone: Vec<_> = names.filter(|name| !originals.contains_key(*name)).cloned().collect();
        for name in gone {
            self.set(name, None);
        }
        for (name, original) in originals {
            self.set(name, Some(original));
        }
    }

    /// Takes the whole content that the source had at `read_ms`.
    pub fn load(&mut self, originals: Originals, read_ms: i64) {
        self.replace("", originals);
        self.is_read = true;
        self.read_ms = read_ms;
        self.note_contact();
    }

    pub fn take_changed(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.changed)
    }

    /// Ends a failure.
    pub fn note_contact(&mut self) {
        if self.failure.take().is_some_and(|(since, _)| since.elapsed() >= GRACE) {
            tracing::info!("link reads its source again");
        }
    }

    /// Records the failure of an attempt that began at `start`.
    pub fn note_failure(&mut self, start: Instant, error: impl ToString) {
        let error = shortened(error);
        let since = match self.failure {
            Some((since, _)) => since,
            None => {
                tracing::warn!(error, "link cannot read its source, will retry");
                start
            }
        };
        self.failure = Some((since, error));
    }

    /// Returns the failure, once it has lasted long enough to matter.
    pub fn lasting_failure(&self) -> Option<&str> {
        let (since, error) = self.failure.as_ref()?;
        (since.elapsed() >= GRACE).then_some(error)
    }

    pub fn knowledge(&self, now_ms: i64) -> Knowledge {
        let age = Duration::from_millis(now_ms.saturating_sub(self.read_ms).max(0).unsigned_abs());
        match self.lasting_failure() {
            Some(_) if age >= self.expire_after => Knowledge::Expired,
            Some(_) => Knowledge::Unreachable,
            None if self.is_read => Knowledge::Current { is_drained: self.is_drained },
            None => Knowledge::Unread,
        }
    }
}

impl Destination {
    /// Records the outcome of the writer's last round, and logs the start and the end of a failure.
    pub fn note_outcome(&mut self, outcome: &crate::Result<()>) {
        match outcome {
            Ok(()) if self.failure.is_some() => tracing::info!("link writes its copies again"),
            Err(error) if self.failure.is_none() => {
                tracing::warn!(error = shortened(error), "link cannot write its copies, will retry");
            }
            _ => {}
        }
        self.failure = outcome.as_ref().err().map(shortened);
    }

    /// Records a round that has written all changes up to `written_ms`, and logs what it newly leaves out.
    pub fn note_round(&mut self, written_ms: i64, source: &Source, omitted: &Omitted) {
        self.written_ms = written_ms;
        self.instances = source.len().saturating_sub(omitted.instances.len());

        let services = describe(&source.missing, "");
        let instances = describe(&omitted.instances, "");
        let parts = describe(&omitted.parts, "copied in part, ");
        // One kind must not hide the others, and a missing service matters most.
        let all_services = Some(services.join("; ")).filter(|text| !text.is_empty()).map(shortened);
        let examples = all_services.iter().chain(instances.first()).chain(parts.first());
        let example = Vec::from_iter(examples.map(String::as_str)).join("; ");
        let count = source.missing.len() + omitted.instances.len() + omitted.parts.len();
        self.omitted = (count > 0).then_some((count, example));

        let current = BTreeSet::from_iter([services, instances, parts].concat());
        for what in current.difference(&self.logged) {
            tracing::warn!(what, "link leaves something out");
        }
        self.logged = current;
    }
}

/// Returns the first entries as lines. The source has chosen their names.
fn describe(reasons: &BTreeMap<String, impl AsRef<str>>, prefix: &str) -> Vec<String> {
    let first = reasons.iter().take(LOGGED_MAX);
    first
        .map(|(name, reason)| shortened(format!("{}: {prefix}{}", name.escape_debug(), reason.as_ref())))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn source() -> Source {
        State::new(&Status::default(), MINUTE).source.into_inner()
    }

    #[test]
    fn only_a_lasting_failure_degrades_or_removes_copies() {
        // A new leader may take over long after the last read.
        let mut source = source();
        let after_a_day = 86_400_000;
        assert_eq!(source.knowledge(after_a_day), Knowledge::Unread);
        source.note_failure(Instant::now(), "refused");
        assert_eq!(source.knowledge(after_a_day), Knowledge::Unread);

        source.load(Originals::new(), 1000);
        assert_eq!(source.knowledge(after_a_day), Knowledge::Current { is_drained: false });

        // A later attempt doesn't move the start of the failure.
        source.note_failure(Instant::now() - GRACE, "refused");
        source.note_failure(Instant::now(), "refused");
        assert_eq!(source.knowledge(60_999), Knowledge::Unreachable);
        assert_eq!(source.knowledge(61_000), Knowledge::Expired);
    }

    #[test]
    fn a_report_counts_all_omissions_and_names_each_kind() {
        let mut source = source();
        source.load(Originals::from_iter(["a/1", "a/2", "a/3"].map(|name| (name.to_owned(), Err("")))), 0);
        source.missing = Missing::from([("x".to_owned(), "absent"), ("y\n".to_owned(), "absent")]);
        let mut omitted = Omitted::default();
        omitted.set("a/1", Some(LeftOut::Instance("earlier".into())));
        omitted.set("a/1", Some(LeftOut::Part("tag".into())));
        omitted.set("a/2", Some(LeftOut::Instance("address".into())));

        let mut destination = Destination::default();
        destination.note_round(0, &source, &omitted);

        let example = r"x: absent; y\n: absent; a/2: address; a/1: copied in part, tag";
        assert_eq!((destination.instances, destination.omitted), (2, Some((4, example.to_owned()))));
    }

    #[test]
    fn a_replacement_marks_exactly_the_differences_below_its_prefix() {
        let originals = |entries: &[(&str, &'static str)]| -> Originals {
            entries.iter().map(|(name, reason)| ((*name).to_owned(), Err(*reason))).collect()
        };
        let mut source = source();
        source.load(originals(&[("a/1", "x"), ("a/2", "x"), ("a/3", "x"), ("ab/1", "x")]), 0);
        source.take_changed();

        source.replace("a/", originals(&[("a/1", "x"), ("a/2", "y"), ("a/4", "x")]));

        assert_eq!(Vec::from_iter(source.take_changed()), ["a/2", "a/3", "a/4"]);
        assert_eq!(source.len(), 4);
    }
}

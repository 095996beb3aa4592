//! Services that are lost, down, flapping or below their minimum.
//!
//! The first round reads all instances, the last deletion of each service, and the history of a few minutes. Later
//! rounds read only the changes since. On etcd, which has no history, they read all again if a key has changed.

use std::collections::BTreeMap;
use std::time::Duration;

use folkmoot_client::kv::GetOptions;
use folkmoot_client::recipes::registry;
use folkmoot_client::{ChangeCursor, KeyChange, Keys, Pages, Result};

use super::index::{Fingerprint, too_large};
use super::tracked::time_of;
use super::{Problem, ProblemKind, Round, is_remembered, millis};
use crate::notes::FLAPPING_THRESHOLD_MAX;
use crate::subject::Subject;

mod facts;
mod judge;
#[cfg(test)]
mod tests;

use facts::Service;
use judge::Case;

const ROOT: &str = "services/";
/// Most memory of all facts.
const BYTES_MAX: usize = 48 << 20;
/// The longest key and the largest record that the registry reads.
const KEY_BYTES_MAX: usize = 1 << 10;
const RECORD_BYTES_MAX: u32 = 64 << 10;

/// The source of the problems of services.
#[derive(Default)]
pub(super) struct Services {
    /// `None` before the first round, and after one that has failed.
    registry: Option<Registry>,
    /// The times of the declarations that have never been met, by revision.
    declaration_times: BTreeMap<i64, Option<i64>>,
}

/// The facts about all readable services.
struct Registry {
    services: BTreeMap<Subject, Service>,
    update: Update,
    /// Length of the history that the services hold.
    window: Duration,
    /// Time from which the history is held, if the earlier part could not be read.
    history_begins_ms: Option<i64>,
}

/// The way to bring a [`Registry`] up to date.
enum Update {
    /// The store has never had an instance. Reading again is cheaper than a search among the writes of other programs.
    Reload,
    /// Read the changes from here.
    Follow(ChangeCursor),
    /// The store has no history.
    Compare(Vec<Fingerprint>),
}

impl Services {
    /// Updates the cached state, and adds the problems of services to `found`.
    pub(super) async fn survey(&mut self, round: &Round<'_>, found: &mut Vec<Problem>) -> Result<()> {
        let expected = round.notes.expected();
        // A cancelled update must leave no half of its changes behind.
        let mut registry = match self.registry.take() {
            Some(registry) if round.is_unchanged => registry,
            former => Registry::current(former, round, &expected).await?,
        };

        let window_begins_ms = round.now_ms.saturating_sub(millis(registry.window));
        registry.forget_old_facts(round, &expected, window_begins_ms);
        // A declared service is judged even if it has no key.
        for subject in expected.keys().filter(|subject| is_readable(subject, round)) {
            registry.services.entry(subject.clone()).or_default();
        }

        for (subject, service) in &registry.services {
            let minimum = expected.get(subject).copied().unwrap_or(0);
            let case = Case { subject, service, minimum, notes: round.notes, now_ms: round.now_ms };
            found.extend(case.judge());
        }

        for problem in &mut *found {
            // The record of an unhealthy instance does not show for how long the healthy ones have been gone.
            let is_shortage =
                matches!(problem.kind, ProblemKind::ServiceDown | ProblemKind::ServiceBelowMinimum);
            if is_shortage && !round.has_history_of(problem.revision) {
                problem.since_ms = None;
            }
        }
        if registry.history_begins_ms.is_some_and(|begins_ms| begins_ms > window_begins_ms) {
            found.push(Problem::unchecked(
                "Cannot check whether services flap: their recent history was not read in time.",
            ));
        }

        self.registry = Some(registry);
        self.date_by_declarations(round, found).await
    }

    /// Adds the start of each shortage that began with the declaration of its minimum, and not with a loss.
    async fn date_by_declarations(&mut self, round: &Round<'_>, found: &mut [Problem]) -> Result<()> {
        let Some(registry) = &self.registry else { return Ok(()) };
        let mut times = BTreeMap::new();
        for problem in found {
            if matches!(problem.kind, ProblemKind::ServiceLost | ProblemKind::ServiceBelowMinimum)
                && problem.since_ms.is_none()
                && let Some(declaration) = round.notes.declaration(&problem.subject)
                && round.has_history_of(declaration.revision)
                && let Some(service) = registry.services.get(&problem.subject)
                && service.is_at_its_best_since(declaration.revision)
            {
                problem.since_ms = match self.declaration_times.get(&declaration.revision) {
                    Some(time_ms) => *time_ms,
                    None => time_of(round.client, Some(&declaration)).await?,
                };
                times.insert(declaration.revision, problem.since_ms);
            }
        }
        self.declaration_times = times;
        Ok(())
    }

    pub(super) fn bytes_held(&self) -> usize {
        self.registry.as_ref().map_or(0, Registry::bytes_held)
    }
}

/// Returns whether the caller may read all instances of a service. A part of them would give a wrong verdict.
fn is_readable(subject: &Subject, round: &Round<'_>) -> bool {
    subject.prefix().is_some_and(|prefix| round.scope.covers(&prefix))
}

/// Returns the service and the id of an instance's key. Other programs keep other keys below [`ROOT`], too.
fn parse_key(key: &[u8]) -> Option<(Subject, &str)> {
    let path = std::str::from_utf8(key).ok()?.strip_prefix(ROOT)?;
    let (namespace, rest) = path.split_once('/')?;
    let (service, id) = rest.split_once('/')?;
    let is_valid = key.len() <= KEY_BYTES_MAX && !namespace.is_empty() && !service.is_empty();
    is_valid.then(|| (Subject::service(namespace, service), id))
}

impl Registry {
    /// Brings `former` up to date, or else reads all again.
    async fn current(
        former: Option<Self>,
        round: &Round<'_>,
        expected: &BTreeMap<Subject, usize>,
    ) -> Result<Self> {
        let ranges = round.scope.within(ROOT);
        let window = round.notes.longest_threshold(ProblemKind::ServiceFlapping).min(FLAPPING_THRESHOLD_MAX);
        if let Some(mut registry) = former.filter(|registry| registry.window == window)
            && registry.catch_up(round, &ranges).await?
        {
            return Ok(registry);
        }

        let mut registry =
            Self { services: BTreeMap::new(), update: Update::Reload, window, history_begins_ms: None };
        let fingerprints = registry.read_instances(round, &ranges).await?;
        let has_deletions = match registry.read_departures(round, &ranges, expected).await {
            Err(error) if error.is_unsupported_by_store() => {
                registry.update = Update::Compare(fingerprints);
                return Ok(registry);
            }
            outcome => outcome?,
        };
        // The store has no trace of an instance, so the update stays `Update::Reload`.
        if !has_deletions && fingerprints.iter().all(|range| range.count == 0) {
            return Ok(registry);
        }

        match tokio::time::timeout(round.time_for_history(), registry.read_window(round, &ranges)).await {
            Ok(outcome) => outcome?,
            Err(_) => {
                // The steps of a service must reach the present without a gap, so a part of them is useless.
                registry.services.values_mut().for_each(|service| service.forget_steps_before(i64::MAX));
                registry.history_begins_ms = Some(round.now_ms);
            }
        }
        registry.update = Update::Follow((round.revision + 1).into());
        Ok(registry)
    }

    /// Drops the steps before the window, and the services that can no longer have a problem.
    fn forget_old_facts(
        &mut self,
        round: &Round<'_>,
        expected: &BTreeMap<Subject, usize>,
        window_begins_ms: i64,
    ) {
        self.services.retain(|subject, service| {
            service.forget_steps_before(window_begins_ms);
            // The absence of a declared service stays a problem, however old it is.
            if expected.contains_key(subject) {
                return true;
            }

            service.departure.take_if(|departure| !round.has_history_of(departure.at.revision));
            !service.is_vacant() || is_remembered(service.departure_ms(), round.now_ms)
        });
    }

    /// Returns the facts of the service that a key belongs to, and the id of the instance.
    fn service_of<'a>(&mut self, key: &'a [u8], round: &Round<'_>) -> Option<(&mut Service, &'a str)> {
        let (subject, id) = parse_key(key)?;
        let is_wanted = self.services.contains_key(&subject) || is_readable(&subject, round);
        is_wanted.then(|| (self.services.entry(subject).or_default(), id))
    }

    /// Reads the instances at the revision of the round.
    async fn read_instances(&mut self, round: &Round<'_>, ranges: &[Keys]) -> Result<Vec<Fingerprint>> {
        let options = GetOptions { revision: round.revision, ..GetOptions::default() };
        let mut fingerprints = Vec::new();
        for keys in ranges {
            let mut pages = Pages::new(round.client, keys.clone(), options);
            let mut count = 0;
            while let Some(page) = pages.next().await? {
                for kv in &page.kvs {
                    if let Some((service, id)) = self.service_of(&kv.key, round) {
                        service.set(id, kv.mod_revision, registry::read(kv));
                    }
                    count += 1;
                }
                self.check_size()?;
            }
            fingerprints.push(Fingerprint { keys: keys.clone(), revision: round.revision, count });
        }
        Ok(fingerprints)
    }

    /// Reads the last deletion of each service. Returns whether the ranges have any deleted key.
    async fn read_departures(
        &mut self,
        round: &Round<'_>,
        ranges: &[Keys],
        expected: &BTreeMap<Subject, usize>,
    ) -> Result<bool> {
        let is_wanted = |deletion: &KeyChange| {
            is_remembered(deletion.stamp.time_ms, round.now_ms)
                || parse_key(&deletion.key).is_some_and(|(subject, _)| expected.contains_key(&subject))
        };
        let first_revision = 1;
        let newest_per_folder = true;

        let mut has_deletions = false;
        for keys in ranges {
            let mut resume = None;
            loop {
                let page = round.client.deletions(keys, first_revision, newest_per_folder, resume).await?;
                has_deletions |= !page.deletions.is_empty();
                for deletion in &page.deletions {
                    if is_wanted(deletion)
                        && let Some((service, id)) = self.service_of(&deletion.key, round)
                    {
                        service.add_departure(id, deletion);
                    }
                }
                self.check_size()?;

                resume = page.resume;
                if resume.is_none() {
                    break;
                }
            }
        }
        Ok(has_deletions)
    }

    /// Reads the changes that have led to the instances of this round.
    async fn read_window(&mut self, round: &Round<'_>, ranges: &[Keys]) -> Result<()> {
        let Some(keys) = ranges.first() else { return Ok(()) };
        let begins_ms = round.now_ms.saturating_sub(millis(self.window));
        let mut cursor = ChangeCursor::from(round.client.revision_since(keys, begins_ms).await?);

        while cursor.revision <= round.revision {
            let page = round.client.changes(ranges, cursor, RECORD_BYTES_MAX).await?;
            for change in page.changes.iter().filter(|change| change.revision <= round.revision) {
                if let Some((service, id)) = self.service_of(&change.key, round) {
                    service.remember(id, change);
                }
            }
            self.check_size()?;

            if !page.more {
                break;
            }
            cursor = page.next;
        }
        Ok(())
    }

    /// Applies the changes since the last round. Returns false if all must be read again.
    async fn catch_up(&mut self, round: &Round<'_>, ranges: &[Keys]) -> Result<bool> {
        let mut cursor = match &self.update {
            Update::Reload => return Ok(false),
            Update::Compare(fingerprints) => return Fingerprint::all_hold(fingerprints, round.client).await,
            Update::Follow(cursor) => *cursor,
        };

        while cursor.revision <= round.revision {
            let page = round.client.changes(ranges, cursor, RECORD_BYTES_MAX).await?;
            // A compaction has removed unread changes, or the records that they replaced.
            if page.compact_revision >= cursor.revision {
                return Ok(false);
            }
            for change in &page.changes {
                if let Some((service, id)) = self.service_of(&change.key, round) {
                    service.apply(id, change);
                }
            }
            if !page.changes.is_empty() {
                self.check_size()?;
            }

            cursor = page.next;
            if !page.more {
                break;
            }
        }
        self.update = Update::Follow(cursor);
        Ok(true)
    }

    fn check_size(&self) -> Result<()> {
        if self.bytes_held() > BYTES_MAX { Err(too_large(BYTES_MAX)) } else { Ok(()) }
    }

    fn bytes_held(&self) -> usize {
        let bytes = |(subject, service): (&Subject, &Service)| {
            subject.namespace.len() + subject.name.len() + service.bytes_held()
        };
        self.services.iter().map(bytes).sum()
    }
}

//! Services that are lost, down, flapping or below their minimum, and hosts that are down.
//!
//! The first round reads all instances, the last deletion of each service, and the history of a few minutes. Later
//! rounds read only the changes since. On etcd, which has no history, they read all again if a key has changed.
//! In a large registry, the first read takes several rounds.

use std::collections::BTreeMap;
use std::time::Duration;

use folkmoot_client::unstable::registry::HealthCounts;
use folkmoot_client::{Keys, Result};
use tokio::time::Instant;

use super::incidents::Incidents;
use super::tracked::time_of;
use super::{Problem, ProblemKind, Round, millis};
use crate::notes::{FLAPPING_THRESHOLD_MAX, Notes};
use crate::subject::{Subject, SubjectKind};

mod evaluate;
mod facts;
mod hosts;
mod registry;
#[cfg(test)]
mod tests;

use evaluate::Case;
use facts::Service;
pub(super) use hosts::{REPLACED_AFTER, fold_effects};
use registry::Registry;

const ROOT: &str = "services/";
/// The longest key that the registry reads.
const KEY_BYTES_MAX: usize = 1 << 10;
/// A slower read of all instances is repeated only after [`REST_FACTOR`] times its duration.
const QUICK_READ_MAX: Duration = Duration::from_secs(2);
const REST_FACTOR: u32 = 20;

/// The source of the problems of services. It keeps their facts between rounds.
#[derive(Default)]
pub struct Services {
    /// `None` before the first round.
    registry: Option<Registry>,
    /// Revision of the last update.
    revision: i64,
    /// Whether the last update has succeeded.
    is_current: bool,
    /// The pages of the registry at the start of an update that has not ended.
    pages_before: Option<u64>,
    /// End of the last update.
    updated_at: Option<Instant>,
    /// The times of the declarations that have never been met, by revision.
    declaration_times: BTreeMap<i64, Option<i64>>,
    incidents: Incidents,
}

impl std::fmt::Debug for Services {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Services").field("revision", &self.revision).finish_non_exhaustive()
    }
}

impl Services {
    /// Returns whether the facts cover all services.
    pub fn is_current(&self) -> bool {
        self.is_current
    }

    /// Returns whether the last round has made progress until its deadline. The next round continues there.
    pub fn is_reading(&self) -> bool {
        self.registry
            .as_ref()
            .zip(self.pages_before)
            .is_some_and(|(registry, before)| registry.pages > before)
    }

    /// Returns the services in order, each with the numbers of its instances and of its damaged records.
    pub fn counts(&self) -> impl Iterator<Item = (&Subject, HealthCounts, usize)> {
        let services = self.registry.iter().flat_map(|registry| &registry.services);
        let services = services.filter(|(subject, _)| subject.kind == SubjectKind::Service);
        services.map(|(subject, service)| (subject, service.health(), service.damaged.len()))
    }

    /// Updates the cached state, and adds the problems of services to `found`.
    pub(super) async fn scan(&mut self, round: &Round<'_>, found: &mut Vec<Problem>) -> Result<()> {
        let expected = round.notes.expected();
        let window = round.notes.longest_threshold(ProblemKind::ServiceFlapping).min(FLAPPING_THRESHOLD_MAX);
        let is_restored = round.revision < self.revision;
        if is_restored || self.registry.as_ref().is_some_and(|registry| registry.window != window) {
            *self = Self::default();
        }
        let registry = self.registry.get_or_insert_with(|| Registry::new(round, window));

        let is_costly = registry.cannot_follow() && registry.read_time > QUICK_READ_MAX;
        let age = self.updated_at.map_or(Duration::MAX, |time| time.elapsed());
        if self.is_current && round.is_quiet_since(self.revision) {
            // The facts are only evaluated again.
            self.revision = round.revision;
            registry.skip_to(round.revision);
        } else if is_costly && age < registry.read_time * REST_FACTOR {
            registry.check_size()?;
            let seconds = age.as_secs();
            found.push(Problem::unchecked(format!(
                "Services were last read {seconds} s ago: they are many, and the store has no history."
            )));
        } else {
            self.revision = round.revision;
            self.is_current = false;
            self.pages_before = Some(registry.pages);
            let outcome = registry.update(round, &expected).await;

            self.pages_before = None;
            self.updated_at = Some(Instant::now());
            outcome?;
            self.is_current = true;
        }

        let window_begins_ms = round.now_ms.saturating_sub(millis(registry.window));
        registry.forget_old_facts(round, &expected, window_begins_ms);
        // A declared service is evaluated even if it has no key.
        for subject in expected.keys().filter(|subject| is_readable(subject, round)) {
            registry.services.entry(subject.clone()).or_default();
        }

        found.extend(evaluate_all(&registry.services, round.notes, round.now_ms));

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
                "Cannot check whether services flap: their recent history takes too much time or memory.",
            ));
        }

        let history_of = |problem: &Problem| {
            let is_symptom = problem.kind.subject_kind() == Some(SubjectKind::Service);
            let service = registry.services.get(&problem.subject).filter(|_| is_symptom)?;
            let last_change = service.steps.back().map_or(0, |step| step.at.revision);
            Some((Keys::prefix(problem.subject.prefix()?), last_change))
        };
        self.incidents.date(round, found, history_of, facts::incident_change).await?;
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

    /// Returns the problems at a later time, if nothing changes until then.
    pub(super) fn foresee(&self, notes: &Notes, time_ms: i64) -> Vec<Problem> {
        let services = self.registry.as_ref().map(|registry| &registry.services);
        services.map(|services| evaluate_all(services, notes, time_ms)).unwrap_or_default()
    }

    /// Returns the services and hosts that have an instance or a declaration, or have recently had one.
    pub(super) fn subjects(&self) -> impl Iterator<Item = &Subject> {
        self.registry.iter().flat_map(|registry| registry.services.keys())
    }

    pub(super) fn bytes_held(&self) -> usize {
        self.registry.as_ref().map_or(0, Registry::bytes_held) + self.incidents.bytes_held()
    }
}

/// Returns the problems of all services and hosts.
fn evaluate_all(registry: &BTreeMap<Subject, Service>, notes: &Notes, now_ms: i64) -> Vec<Problem> {
    let expected = notes.expected();
    let mut found = Vec::new();
    for (subject, service) in registry.iter().filter(|(subject, _)| subject.kind == SubjectKind::Service) {
        let minimum = expected.get(subject).copied().unwrap_or(0);
        found.extend(Case { subject, service, minimum, notes, now_ms }.evaluate());
    }
    hosts::evaluate(registry, notes, now_ms, &mut found);
    found
}

/// Returns whether the caller may read all instances of a service. A part of them would give a wrong verdict.
fn is_readable(subject: &Subject, round: &Round<'_>) -> bool {
    subject.prefix().is_some_and(|prefix| round.scope.covers(&prefix))
}

/// Returns the service or host and the id of an instance's key. Other applications keep other keys below [`ROOT`], too.
fn parse_key(key: &[u8]) -> Option<(Subject, &str)> {
    let path = std::str::from_utf8(key).ok()?.strip_prefix(ROOT)?;
    let (namespace, rest) = path.split_once('/')?;
    let (service, id) = rest.split_once('/')?;
    let is_valid = key.len() <= KEY_BYTES_MAX && !namespace.is_empty() && !service.is_empty();
    is_valid.then(|| (Subject::in_registry(namespace, service), id))
}

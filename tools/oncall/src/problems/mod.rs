//! The list of problems.
//!
//! A [`ProblemScan`] runs in rounds. Each round reads the index of recipes, and then lets each source read its keys and
//! evaluate them. A source keeps its facts between rounds, and evaluates them without I/O. A [`StoreScan`] has one such
//! scan for each environment.
//!
//! Invariants:
//! - A round at an unchanged revision sends a few requests, and looks up only what has newly passed a threshold.
//! - A source that fails or hangs becomes a problem of the kind `unchecked`, and hides no other source.
//! - A round may be cancelled at any point. The next one then continues, or reads again.
//! - An outage of the store is a problem, never an empty list.

use std::collections::BTreeMap;
use std::time::Duration;

use folkmoot_client::unstable::CATALOG_PREFIX;
use folkmoot_client::{Client, Error, ErrorKind, Get, Keys, RecipeKind, Result};
use jiff::Timestamp;
use tokio::time::Instant;

use crate::notes::Notes;
use crate::scope::Scope;
use crate::subject::{Subject, SubjectKind};

mod cluster;
mod elections;
mod horizon;
mod incidents;
mod index;
mod jobs;
mod leaders;
mod links;
mod locks;
mod open;
mod queues;
mod releases;
mod roles;
mod services;
mod shards;
mod store;
mod tracked;

pub use crate::problem::{Problem, ProblemKind, Severity, Shortage};
pub use cluster::{or_unchecked, with_cluster};
pub use queues::QueueDepth;
pub use services::Services;
pub use store::{Coverage, StoreScan, merge};

/// The prefixes that a scan begins with.
pub const ROOTS: [&str; 4] = [CATALOG_PREFIX, folkmoot_link::LINKS_PREFIX, "config/", "services/"];
/// Longest round of [`StoreScan::problems`].
const ROUND_TIME_MAX: Duration = Duration::from_secs(20);
/// Part of a round's remaining time that a source may spend on the recent history.
const HISTORY_TIME_SHARE: f64 = 0.6;
/// Most problems of one kind in a list.
const PROBLEMS_PER_KIND_MAX: usize = 1000;
/// Time after which a crash is forgotten, unless the service is declared.
const CRASH_MEMORY: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// A start that lies further in the future comes from a wrong clock.
const CLOCK_SKEW_MS_MAX: i64 = 60_000;

/// The facts that all sources of one round share.
struct Round<'a> {
    client: &'a Client,
    scope: &'a Scope,
    notes: &'a Notes,
    /// Time on this machine, in milliseconds since 1970.
    now_ms: i64,
    /// Time at which the sources that have not finished are cancelled.
    deadline: Instant,
    /// Revision of the store at the start of the round.
    revision: i64,
    /// The history before this revision is gone; 0 if it is complete, and on etcd. See [`horizon`].
    compact_revision: i64,
    /// Whether the previous round was complete, and no key has changed since. A source then evaluates its facts again,
    /// and reads nothing.
    is_unchanged: bool,
    /// No key of the scan has changed after this revision, up to that of the round.
    quiet_since: i64,
    /// Time for the recent history, if `deadline` only ends a slice of the round.
    history_time: Option<Duration>,
    /// The recipes of the index whose keys the caller may read.
    recipes: &'a [(String, RecipeKind)],
}

/// What the scans of all environments would otherwise request one by one.
#[derive(Clone, Copy)]
struct Head {
    revision: i64,
    compact_revision: i64,
    /// As [`Round::quiet_since`].
    quiet_since: i64,
    /// As [`Round::history_time`].
    history_time: Duration,
}

impl Round<'_> {
    /// Returns whether facts that were read at `revision` still hold.
    fn is_quiet_since(&self, revision: i64) -> bool {
        (self.quiet_since..=self.revision).contains(&revision)
    }

    /// Returns whether the change at `revision` is not compacted. A scan forgets a crash that is, and then relies on
    /// its [note](open), so that all scans agree.
    fn has_history_of(&self, revision: i64) -> bool {
        revision >= self.compact_revision
    }

    /// Returns the name of the election that a key of the index records, if the caller may read its keys.
    fn election_of(&self, key: &[u8]) -> Option<String> {
        let (name, kind) = index::recipe_of(key)?;
        (kind == RecipeKind::Election && self.scope.covers(&format!("{name}/"))).then_some(name)
    }

    /// Returns the longest time for reading the recent history, whose cost grows with all writes of the store. The rest
    /// of the round ensures that the source reports its other problems.
    fn time_for_history(&self) -> Duration {
        let time_left = self.deadline.saturating_duration_since(Instant::now());
        self.history_time.unwrap_or(time_left.mul_f64(HISTORY_TIME_SHARE))
    }
}

/// Finds the problems in the environment of its client. It keeps what it has read, so that a repeated call costs little.
pub struct ProblemScan {
    client: Client,
    scope: Scope,
    /// The part of `scope` whose services are checked.
    service_scope: Scope,
    services: Services,
    cache: Cache,
    /// Whether it keeps the notes of the open problems.
    writes_notes: bool,
}

#[derive(Default)]
struct Cache {
    /// Revision of the last round.
    revision: i64,
    /// Whether all sources have finished that round.
    is_complete: bool,
    horizon: horizon::Horizon,
    index: index::Index,
    elections: elections::Elections,
    jobs: jobs::Jobs,
    releases: releases::Releases,
    locks: locks::Locks,
    shards: shards::Shards,
    queues: queues::Queues,
    links: links::Links,
}

impl ProblemScan {
    /// Creates a scan of the keys in `scope`. Sends no request.
    pub fn new(client: Client, scope: Scope) -> Self {
        Self {
            client,
            service_scope: scope.clone(),
            scope,
            services: Services::default(),
            cache: Cache::default(),
            writes_notes: false,
        }
    }

    /// Notes the open problems in the store, so that they outlast a compaction. Only one scan of all keys may do that.
    #[must_use]
    pub fn writing_notes(self) -> Self {
        Self { writes_notes: true, ..self }
    }

    /// Returns whether the store shows any trace of a subject that `selector` names. Call it after a round.
    ///
    /// # Errors
    /// Fails if the store is unreachable.
    pub async fn knows(&self, selector: &str) -> Result<bool> {
        let kind_and_name = SubjectKind::ALL
            .into_iter()
            .find_map(|kind| Some((kind, selector.strip_prefix(kind.name())?.strip_prefix(':')?)));
        let name = kind_and_name.map_or(selector, |(_, name)| name);
        if name.is_empty() || self.services.subjects().any(|subject| subject.is_selected_by(selector)) {
            return Ok(true);
        }

        for kind in SubjectKind::ALL {
            if kind.has_namespace() || kind_and_name.is_some_and(|(named, _)| named != kind) {
                continue;
            }
            let Some(prefix) = Subject::new(kind, name).prefix() else {
                let members = self.client.members().await.unwrap_or_default();
                if members.iter().any(|member| member.name == name) {
                    return Ok(true);
                }
                continue;
            };
            let of_index = self.scope.within(&format!("{CATALOG_PREFIX}{prefix}"));
            for keys in self.scope.within(&prefix).into_iter().chain(of_index) {
                if !self.client.get(Get::new(keys).keys_only().limit(1)).await?.kvs.is_empty() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Checks no services except these, so that a large registry is not read.
    #[must_use]
    pub fn only_services(mut self, services: &[Subject]) -> Self {
        let prefixes = services.iter().filter_map(Subject::prefix);
        self.service_scope = Scope::from_ranges(prefixes.flat_map(|prefix| self.scope.within(&prefix)));
        self
    }

    /// See [`Services::is_reading`].
    pub fn is_reading(&self) -> bool {
        self.services.is_reading()
    }

    /// Returns the problems, the most urgent first, and the dismissed ones last. There are at most 1,000 of each kind.
    ///
    /// A source that has not finished at `deadline` becomes a problem of the kind [`ProblemKind::Unchecked`].
    ///
    /// # Errors
    /// Fails only if the store is unreachable, or rejects the login.
    pub async fn problems_until(&mut self, deadline: Instant) -> Result<Vec<Problem>> {
        self.problems_at(None, deadline).await
    }

    async fn problems_at(&mut self, head: Option<Head>, deadline: Instant) -> Result<Vec<Problem>> {
        let mut services = std::mem::take(&mut self.services);
        let outcome = self.list(&mut services, head, deadline).await;
        self.services = services;
        outcome
    }

    /// As [`ProblemScan::problems_until`], with facts that outlive this scan. All their scans must cover the same
    /// services.
    ///
    /// # Errors
    /// As [`ProblemScan::problems_until`].
    pub async fn problems_with(
        &mut self,
        services: &mut Services,
        deadline: Instant,
    ) -> Result<Vec<Problem>> {
        self.list(services, None, deadline).await
    }

    async fn list(
        &mut self,
        services: &mut Services,
        head: Option<Head>,
        deadline: Instant,
    ) -> Result<Vec<Problem>> {
        let outcome = self.run_round(services, head, deadline).await;
        if outcome.as_ref().is_err_and(|error| error.kind() == ErrorKind::ClusterReset) {
            self.cache = Cache::default();
            *services = Services::default();
        }
        Ok(outcome?.into_iter().map(|problem| problem.in_environment(self.environment())).collect())
    }

    /// Returns the environment that it checks; empty for the keys outside environments.
    pub fn environment(&self) -> &str {
        self.client.environment().unwrap_or_default()
    }

    /// Frees all that it has read.
    fn forget(&mut self) {
        self.cache = Cache::default();
        self.services = Services::default();
    }

    /// Returns the queues that the last round has read, sorted by name.
    pub fn queue_depths(&mut self) -> Vec<QueueDepth> {
        self.cache.queues.depths(Timestamp::now().as_millisecond())
    }

    /// Returns how many ticks each job of the last round has ever skipped.
    pub fn skipped_ticks(&mut self) -> BTreeMap<String, u64> {
        self.cache.jobs.skipped_ticks()
    }

    /// Returns how far each link of the last round is behind its source.
    pub fn link_lags(&self) -> BTreeMap<String, Duration> {
        self.cache.links.lags(Timestamp::now().as_millisecond())
    }

    /// Estimates the memory that the scan holds between rounds.
    pub fn bytes_held(&self) -> usize {
        let Cache { horizon, index, elections, jobs, releases, locks, shards, queues, links, .. } =
            &self.cache;
        let parts = [
            horizon.bytes_held(),
            index.bytes_held(),
            self.services.bytes_held(),
            elections.bytes_held(),
            jobs.bytes_held(),
            releases.bytes_held(),
            locks.bytes_held(),
            shards.bytes_held(),
            queues.bytes_held(),
            links.bytes_held(),
        ];
        parts.iter().sum()
    }

    async fn run_round(
        &mut self,
        registry: &mut Services,
        head: Option<Head>,
        deadline: Instant,
    ) -> Result<Vec<Problem>> {
        let Self { client, scope, service_scope, cache, writes_notes, .. } = self;
        let Some(key) = scope.any_key().filter(|_| has_subjects(scope)) else {
            let mut problem =
                Problem::unchecked("Applications were not checked: this user may read none of them.");
            "Log in as another user, or grant this one a recipe.".clone_into(&mut problem.next_step);
            "folkmoot role permit --help".clone_into(&mut problem.command);
            return Ok(vec![problem]);
        };
        let revision = match head {
            Some(head) => Ok(head.revision),
            None => current_revision(client, &key, deadline).await,
        };
        let revision = match revision {
            // On etcd, the scope of a certificate or a token is a guess.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                let cause = format!("Applications were not checked: {}", error.message());
                return Ok(vec![Problem::unchecked(cause)]);
            }
            revision => revision?,
        };

        // A restore has taken the store back.
        if revision < cache.revision {
            *cache = Cache::default();
        }
        let quiet_since = head.map_or(revision, |head| head.quiet_since);
        let is_unchanged = cache.is_complete && cache.revision >= quiet_since;
        cache.revision = revision;
        // It stays false if this round is cancelled.
        cache.is_complete = false;

        // A compaction leaves the revision unchanged, so each round reads the horizon.
        let mut failures = Vec::new();
        let horizon = cache.horizon.refresh(client, &key, head.map(|head| head.compact_revision));
        failures.extend(attempt("the history", deadline, horizon).await?);
        if !is_unchanged {
            failures
                .extend(attempt("the index of recipes", deadline, cache.index.refresh(client, scope)).await?);
        }

        let now_ms = Timestamp::now().as_millisecond();
        let notes = cache.index.notes();
        let recipes = cache.index.recipes();
        let compact_revision = cache.horizon.revision();
        let round = Round {
            client,
            scope,
            notes,
            now_ms,
            deadline,
            revision,
            compact_revision,
            is_unchanged,
            quiet_since,
            history_time: head.map(|head| head.history_time),
            recipes,
        };
        let service_round = Round { scope: service_scope, ..round };

        // The sources overlap, so that a slow one takes no time from the others.
        let mut lists: [Vec<Problem>; 8] = Default::default();
        let [services, elections, jobs, releases, locks, shards, queues, links] = &mut lists;
        let mut outcomes = tokio::try_join!(
            attempt("services", deadline, registry.scan(&service_round, services)),
            attempt("elections", deadline, cache.elections.scan(&round, elections)),
            attempt("jobs", deadline, cache.jobs.scan(&round, jobs)),
            attempt("configurations", deadline, cache.releases.scan(&round, releases)),
            attempt("locks", deadline, cache.locks.scan(&round, locks)),
            attempt("shards", deadline, cache.shards.scan(&round, shards)),
            attempt("queues", deadline, cache.queues.scan(&round, queues)),
            attempt("links", deadline, cache.links.scan(&round, links)),
        )?;
        if registry.is_reading() {
            outcomes.0 = Some(Problem::unchecked(
                "Cannot check services yet: the registry is large, and only a part is read.",
            ));
        }
        failures.extend(<[Option<Problem>; 8]>::from(outcomes).into_iter().flatten());
        let mut found: Vec<_> = lists.into_iter().flatten().chain(cache.index.damaged_notes()).collect();
        found.extend(cache.index.stalled_leaders(now_ms));

        let restore = cache.index.open.restore(&round, &service_round, &mut found);
        failures.extend(attempt("the problems from before the last compaction", deadline, restore).await?);
        cache.is_complete = failures.is_empty();
        cache.horizon.apply(&mut found, notes, now_ms);

        if *writes_notes {
            let soon_ms = now_ms + millis(open::LEAD);
            let open =
                [found.clone(), registry.foresee(notes, soon_ms), cache.elections.evaluate(notes, soon_ms)];
            let open = open.concat();
            let update = cache.index.open.update(client, &open, revision, cache.is_complete);
            // A full store refuses the notes, and is a problem by itself. The next round tries again.
            let _ = tokio::time::timeout_at(deadline, update).await;
        }

        found.extend(failures);
        Ok(arrange(found, notes, now_ms))
    }
}

/// Returns whether a user with this scope may read any application.
fn has_subjects(scope: &Scope) -> bool {
    ROOTS.iter().any(|root| !scope.within(root).is_empty())
}

/// Requests the revision of the store, with a read of `key`.
async fn current_revision(client: &Client, key: &Keys, deadline: Instant) -> Result<i64> {
    let read = client.get(Get::new(key.clone()).count_only());
    match tokio::time::timeout_at(deadline, read).await {
        Ok(response) => Ok(response?.header.revision),
        Err(_) => Err(Error::new(ErrorKind::DeadlineExceeded, "no response from the store in time")),
    }
}

/// Runs the work of one source until `deadline`. Returns a problem if it has not finished.
///
/// # Errors
/// Fails if the store is unreachable. The restart of a member is no problem of an application.
async fn attempt(
    source: &str,
    deadline: Instant,
    work: impl Future<Output = Result<()>>,
) -> Result<Option<Problem>> {
    let reason = match tokio::time::timeout_at(deadline, work).await {
        Ok(Ok(())) => return Ok(None),
        Ok(Err(error)) if is_outage(&error) => return Err(error),
        Ok(Err(error)) => error.message().to_owned(),
        Err(_) => "no response in time".to_owned(),
    };
    Ok(Some(Problem::unchecked(format!("Cannot check {source}: {reason}"))))
}

/// Returns whether an error concerns the whole store. A timeout does not: one source may have too many keys.
pub(crate) fn is_outage(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Unavailable
            | ErrorKind::Ambiguous
            | ErrorKind::Cancelled
            | ErrorKind::StaleRead
            | ErrorKind::ClusterReset
            | ErrorKind::AuthFailed
            | ErrorKind::Closed
    )
}

/// Marks the dismissed problems, sorts and bounds the list, and moves effects below their cause.
fn arrange(mut found: Vec<Problem>, notes: &Notes, now_ms: i64) -> Vec<Problem> {
    for problem in &mut found {
        problem.is_dismissed = notes.is_dismissed(problem, now_ms);
    }
    // The limit of a kind then cuts its dismissed problems first.
    found.sort_by(|one, other| (one.is_dismissed, &one.subject).cmp(&(other.is_dismissed, &other.subject)));

    let mut list = Vec::new();
    for kind in ProblemKind::ALL {
        let mut of_kind = found.extract_if(.., |problem| problem.kind == kind);
        list.extend(of_kind.by_ref().take(PROBLEMS_PER_KIND_MAX));

        let omitted = of_kind.count();
        if omitted > 0 {
            list.push(not_listed(omitted, kind));
        }
    }

    // The sort is stable, so the subjects of one kind stay in order.
    list.sort_by_key(|problem| (problem.is_dismissed, problem.kind));
    services::fold_effects(list)
}

fn not_listed(count: usize, kind: ProblemKind) -> Problem {
    Problem::unchecked(format!("{count} more problems of the kind {} are not listed.", kind.name()))
}

/// Returns a duration in milliseconds.
fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

/// Returns whether a state has lasted for `threshold`. A start that is unknown or far in the future counts as long
/// ago, so that a wrong clock hides no problem.
fn has_lasted(since_ms: Option<i64>, threshold: Duration, now_ms: i64) -> bool {
    since_ms.is_none_or(|since_ms| {
        let age_ms = now_ms.saturating_sub(since_ms);
        age_ms.max(0) >= millis(threshold) || age_ms < -CLOCK_SKEW_MS_MAX
    })
}

/// Returns whether a crash at this time is still reported. The store has no time for an imported deletion.
fn is_remembered(time_ms: Option<i64>, now_ms: i64) -> bool {
    time_ms.is_some_and(|time_ms| now_ms.saturating_sub(time_ms) < millis(CRASH_MEMORY))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(kind: ProblemKind, name: &str) -> Problem {
        Problem::new(kind, Subject::new(SubjectKind::Job, name), 5, None, "cause")
    }

    #[test]
    fn a_flood_of_one_kind_is_cut_visibly_and_hides_no_other_kind() {
        let names = (0..PROBLEMS_PER_KIND_MAX + 7).map(|number| format!("job-{number}"));
        let mut found: Vec<_> = names.map(|name| problem(ProblemKind::JobFailed, &name)).collect();
        found.push(problem(ProblemKind::JobOverdue, "late"));

        let list = arrange(found, &Notes::default(), 0);
        let [late, cut] = &list[PROBLEMS_PER_KIND_MAX..] else { panic!("{} problems", list.len()) };
        assert_eq!(late.subject.name, "late");
        assert_eq!(cut.cause, "7 more problems of the kind job-failed are not listed.");
    }

    #[test]
    fn dismissed_problems_come_last() {
        let notes = Notes::default().with("a/.dismissed.job-failed", "0", 9);
        let found = vec![problem(ProblemKind::JobFailed, "a"), problem(ProblemKind::JobOverdue, "b")];
        let list = arrange(found, &notes, 0);
        let order: Vec<_> =
            list.iter().map(|problem| (problem.subject.name.as_str(), problem.is_dismissed)).collect();
        assert_eq!(order, [("b", false), ("a", true)]);
    }

    #[test]
    fn a_wrong_clock_hides_no_problem() {
        let is_due = |since_ms| has_lasted(since_ms, Duration::from_secs(10), 100_000);
        assert!(is_due(Some(90_000)) && is_due(None) && is_due(Some(i64::MAX)) && is_due(Some(i64::MIN)));
        assert!(!is_due(Some(90_001)) && !is_due(Some(101_000)));
    }

    #[tokio::test]
    async fn only_an_outage_ends_the_round() {
        let later = Instant::now() + ROUND_TIME_MAX;
        let failing = |kind| std::future::ready(Err(Error::new(kind, "no")));

        let denied = attempt("jobs", later, failing(ErrorKind::PermissionDenied)).await;
        assert_eq!(denied.ok().flatten(), Some(Problem::unchecked("Cannot check jobs: no")));
        let hanging = attempt("jobs", Instant::now(), std::future::pending()).await;
        assert!(matches!(hanging, Ok(Some(_))));
        assert!(attempt("jobs", later, failing(ErrorKind::Unavailable)).await.is_err());
    }
}

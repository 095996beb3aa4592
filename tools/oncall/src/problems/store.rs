//! The problems of a whole store: one [`ProblemScan`] for the keys outside environments, and one for each environment.
//!
//! Invariants:
//! - No environment hides another. They share the time, the memory and the length of the list, and whatever one of
//!   them doesn't get becomes a problem of the kind `unchecked`.
//! - One search of the history shows which environments have changed. The others are evaluated from their facts.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use folkmoot_admin::history;
use folkmoot_client::unstable::ChangeCursor;
use folkmoot_client::unstable::environments::{PREFIX, split};
use folkmoot_client::{Client, ErrorKind, Keys, Result};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use jiff::Timestamp;
use tokio::time::{Instant, timeout_at};

use super::horizon::compact_revision;
use super::tracked::{changed_keys, counted};
use super::{
    HISTORY_TIME_SHARE, Head, PROBLEMS_PER_KIND_MAX, Problem, ProblemKind, ProblemScan, ROUND_TIME_MAX,
    attempt, current_revision, has_subjects, is_outage, millis, not_listed,
};
use crate::environments::{ENVIRONMENTS_MAX, Environments, prefix_of};
use crate::scope::Scope;
use crate::subject::Subject;

/// Most memory of all environments, apart from those that are being read.
const BYTES_MAX: usize = 128 << 20;
/// Most memory of a problem with its texts, roughly.
const PROBLEM_BYTES: usize = 1024;
/// The problems that an evicted environment keeps. Those of all environments fit into [`BYTES_MAX`].
const EVICTED_PROBLEMS_MAX: usize = 100;
const CONCURRENT_SCANS: usize = 4;
/// With less time, a scan would give up the recent history of a small environment.
const SLICE_MIN: Duration = Duration::from_secs(1);
/// The history shows new environments at once. Only a new list drops those that have gone.
const LIST_AGE_MAX: Duration = Duration::from_secs(600);
/// Part of a round's time after which the list of environments is cut.
const LIST_TIME_SHARE: f64 = 0.5;

/// What a [`StoreScan`] checks if its client has no environment. With one, it checks only that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// The keys outside environments, and every environment.
    All,
    /// Only the keys outside environments.
    Own,
    /// Only the environments.
    Environments,
}

/// Finds the problems in all environments. It keeps what it has read, so that a repeated call costs little.
pub struct StoreScan {
    plan: Plan,
    coverage: Coverage,
    /// The scan of the client's own keys, from the first round on.
    own: Option<ProblemScan>,
    others: Others,
}

/// What all scans have in common.
struct Plan {
    store: Client,
    scope: Scope,
    key_prefix: String,
    services: Option<Vec<Subject>>,
    writes_notes: bool,
}

/// The scans of the environments, for a client that has none.
#[derive(Default)]
struct Others {
    list: Environments,
    /// `None` unless `list` was complete at `revision`.
    listed_at: Option<Instant>,
    revision: i64,
    parts: BTreeMap<String, Part>,
    round: u64,
    /// Whether the last round has checked new environments, and had too little time for some.
    is_behind: bool,
}

/// One environment.
struct Part {
    scan: ProblemScan,
    /// The result of its last scan.
    problems: Vec<Problem>,
    bytes: usize,
    /// The round of its last scan; 0 before the first.
    round: u64,
    /// Whether that scan has run out of time.
    is_slow: bool,
    is_evicted: bool,
    /// None of its keys has changed after this revision, up to that of the list.
    quiet_since: i64,
}

impl StoreScan {
    /// Creates a scan of the keys in `scope`. `store` must have no key prefix. Sends no request.
    pub fn new(store: Client, scope: Scope, coverage: Coverage) -> Self {
        let coverage = if store.environment().is_some() { Coverage::Own } else { coverage };
        let plan = Plan { store, scope, key_prefix: String::new(), services: None, writes_notes: false };
        Self { plan, coverage, own: None, others: Others::default() }
    }

    /// Checks the applications that add this prefix to their keys, within each environment.
    #[must_use]
    pub fn with_key_prefix(mut self, prefix: &str) -> Self {
        prefix.clone_into(&mut self.plan.key_prefix);
        self
    }

    /// See [`ProblemScan::only_services`].
    #[must_use]
    pub fn only_services(mut self, services: Vec<Subject>) -> Self {
        self.plan.services = Some(services);
        self
    }

    /// See [`ProblemScan::writing_notes`].
    #[must_use]
    pub fn writing_notes(mut self) -> Self {
        self.plan.writes_notes = true;
        self
    }

    /// As [`StoreScan::problems_until`], within 20 s.
    pub async fn problems(&mut self) -> Result<Vec<Problem>> {
        self.problems_until(Instant::now() + ROUND_TIME_MAX).await
    }

    /// As [`ProblemScan::problems_until`], for all that it covers.
    ///
    /// # Errors
    /// Fails only if the store is unreachable, or rejects the login.
    pub async fn problems_until(&mut self, deadline: Instant) -> Result<Vec<Problem>> {
        let outcome = self.run_round(deadline).await;
        if outcome.as_ref().is_err_and(|error| error.kind() == ErrorKind::ClusterReset) {
            self.own = None;
            self.others = Others::default();
        }
        outcome
    }

    async fn run_round(&mut self, deadline: Instant) -> Result<Vec<Problem>> {
        let Self { plan, coverage, own, others } = self;
        let plan = &*plan;
        let coverage = *coverage;
        if own.is_none() && coverage != Coverage::Environments {
            *own = Some(plan.scan(&plan.store, &plan.scope));
        }

        let of_own = async {
            match own.as_mut() {
                Some(scan) => Box::pin(scan.problems_until(deadline)).await,
                None => Ok(Vec::new()),
            }
        };
        let of_others = async {
            match coverage {
                Coverage::Own => Ok(Vec::new()),
                _ => Box::pin(others.check(plan, deadline)).await,
            }
        };
        let (mut problems, gaps) = tokio::try_join!(of_own, of_others)?;

        // A user of environments needn't be told that it may read nothing outside them.
        let reads_environments = !others.parts.is_empty() || plan.scope.covers(PREFIX);
        if coverage == Coverage::All
            && reads_environments
            && own.as_ref().is_some_and(|scan| !has_subjects(&scan.scope))
        {
            problems.clear();
        }
        if others.parts.is_empty() && gaps.is_empty() {
            return Ok(problems);
        }
        let parts = others.parts.values().flat_map(|part| &part.problems);
        Ok(merge(gaps.iter().chain(&problems).chain(parts)))
    }

    /// Returns whether the last round has made progress until its deadline. The next round continues there.
    pub fn is_reading(&self) -> bool {
        self.others.is_behind || self.scans().any(ProblemScan::is_reading)
    }

    /// As [`ProblemScan::knows`], in any environment that it covers.
    ///
    /// # Errors
    /// Fails if the store is unreachable.
    pub async fn knows(&self, selector: &str) -> Result<bool> {
        for scan in self.scans() {
            if scan.knows(selector).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn scans(&self) -> impl Iterator<Item = &ProblemScan> {
        self.own.iter().chain(self.others.parts.values().map(|part| &part.scan))
    }

    /// Returns the scans of the last round.
    pub fn scans_mut(&mut self) -> impl Iterator<Item = &mut ProblemScan> {
        self.own.iter_mut().chain(self.others.parts.values_mut().map(|part| &mut part.scan))
    }

    /// Estimates the memory that the scan holds between rounds.
    pub fn bytes_held(&self) -> usize {
        let others: usize = self.others.parts.values().map(|part| size_of::<Part>() + part.bytes).sum();
        others + self.own.as_ref().map_or(0, ProblemScan::bytes_held)
    }
}

impl Plan {
    fn scan(&self, client: &Client, scope: &Scope) -> ProblemScan {
        let mut scan = ProblemScan::new(client.namespace(&self.key_prefix), scope.below(&self.key_prefix));
        if let Some(services) = &self.services {
            scan = scan.only_services(services);
        }
        if self.writes_notes { scan.writing_notes() } else { scan }
    }
}

impl Others {
    /// Updates the problems of all parts. Returns a problem for each reason that an environment wasn't checked.
    async fn check(&mut self, plan: &Plan, deadline: Instant) -> Result<Vec<Problem>> {
        self.round += 1;
        self.is_behind = false;
        let time = deadline.saturating_duration_since(Instant::now());

        let mut head = None;
        let find = async {
            head = self.find(plan, deadline).await?;
            Ok(())
        };
        let mut gaps = Vec::from_iter(attempt("the environments", deadline, find).await?);
        if self.list.is_partial {
            gaps.push(Problem::unchecked(format!(
                "Only {} were found: the list is cut at {ENVIRONMENTS_MAX}, or when it takes too long.",
                counted(self.list.names.len() as u64, "environment")
            )));
        }
        let Some(head) = head else { return Ok(gaps) };

        // The slow ones get what time is left once all others have had their share.
        let round = self.round;
        let new_before = self.parts.values().filter(|part| part.round == 0).count();
        let last_start = deadline - SLICE_MIN.min(time / 4);
        self.run_scans(head, last_start, deadline, |part| part.round < round).await?;
        self.run_scans(head, last_start, deadline, |part| part.is_slow && !part.is_evicted).await?;

        let new_after = self.parts.values().filter(|part| part.round == 0).count();
        let missed = Vec::from_iter(self.parts.iter().filter(|(_, part)| part.round < round));
        if let Some((name, _)) = missed.first() {
            let count = counted(missed.len() as u64, "environment");
            gaps.push(Problem::unchecked(format!("Cannot check {count} in time, such as {name}.")));
        }
        let has_more = !missed.is_empty() || self.parts.values().any(|part| part.is_slow);
        self.is_behind = has_more && new_after < new_before;
        Ok(gaps)
    }

    /// Makes the parts match the environments, and marks those that have changed. Returns `None` if there is none.
    async fn find(&mut self, plan: &Plan, deadline: Instant) -> Result<Option<Head>> {
        let Plan { store, scope, .. } = plan;
        let ranges = scope.within(PREFIX);
        let Some(first) = ranges.first() else { return Ok(None) };
        let start = Instant::now();
        let time = deadline.saturating_duration_since(start);
        let list_deadline = start + time.mul_f64(LIST_TIME_SHARE);
        let revision = current_revision(store, &Keys::one(first.bounds().0), deadline).await?;
        let changed = changed_keys(store, &ranges, self.revision, revision).await?;

        let listed_at = self.listed_at.take().filter(|time| time.elapsed() < LIST_AGE_MAX);
        if let (Some(keys), Some(listed_at)) = (&changed, listed_at) {
            keys.iter().for_each(|key| self.list.add(key));
            self.listed_at = Some(listed_at);
        } else {
            let mut list = Environments::list(store, scope, list_deadline).await?;
            list.add_vanished(store, scope, list_deadline).await?;

            // A list that has run out of time says nothing about the environments that were known.
            let is_late = list.is_partial && list.names.len() < ENVIRONMENTS_MAX;
            if is_late {
                self.list.names.iter().for_each(|name| list.add(prefix_of(name).as_bytes()));
            }
            self.list = list;
            self.listed_at = (!is_late).then_some(start);
        }

        self.match_list(plan, revision)?;
        let changed: Option<BTreeSet<_>> =
            changed.as_ref().map(|keys| keys.iter().filter_map(|key| Some(split(key)?.0)).collect());
        for (name, part) in &mut self.parts {
            if changed.as_ref().is_none_or(|names| names.contains(name.as_str())) {
                part.quiet_since = revision;
            }
        }
        let is_first = std::mem::replace(&mut self.revision, revision) == 0;
        if self.parts.is_empty() {
            return Ok(None);
        }

        if is_first && self.parts.len() > 1 {
            // Without it, each environment searches for itself.
            let _ = timeout_at(list_deadline, self.find_last_changes(store, &ranges)).await;
        }
        let compact_revision = compact_revision(store).await?;
        let history_time = time.mul_f64(HISTORY_TIME_SHARE);
        Ok(Some(Head { revision, compact_revision, quiet_since: revision, history_time }))
    }

    /// Searches the recent history once for all parts, so that each can end its own search at its last change.
    async fn find_last_changes(&mut self, store: &Client, ranges: &[Keys]) -> Result<()> {
        // The scans begin their windows later, so these lie within this one.
        let window = ProblemKind::ServiceFlapping.default_threshold();
        let begins_ms = Timestamp::now().as_millisecond() - millis(window);
        let first = history::revision_since(store, &ranges[0], begins_ms).await?;
        // The revision 0 stands for facts that were never read.
        let before = (first - 1).max(1);
        let mut last_changes = BTreeMap::from_iter(self.parts.keys().map(|name| (name.clone(), before)));

        let value_bytes_max = 1;
        let mut cursor = ChangeCursor::from(first);
        while cursor.revision <= self.revision {
            let page = store.changes(ranges, cursor, value_bytes_max).await?;
            if page.compact_revision > cursor.revision {
                return Ok(());
            }
            for change in &page.changes {
                if let Some(last) = split(&change.key).and_then(|(name, _)| last_changes.get_mut(name)) {
                    *last = change.revision;
                }
            }
            cursor = page.next;
            if !page.more {
                break;
            }
        }

        for (part, last) in self.parts.values_mut().zip(last_changes.into_values()) {
            part.quiet_since = last.min(self.revision);
        }
        Ok(())
    }

    /// Keeps one part for each listed environment in which the user may read an application.
    fn match_list(&mut self, plan: &Plan, revision: i64) -> Result<()> {
        self.parts.retain(|name, _| self.list.names.contains(name));
        for name in &self.list.names {
            if self.parts.contains_key(name) {
                continue;
            }
            let scan = plan.scan(&plan.store.in_environment(name)?, &plan.scope.below(&prefix_of(name)));
            if has_subjects(&scan.scope) {
                self.parts.insert(name.clone(), Part::new(scan, revision));
            }
        }
        Ok(())
    }

    /// Scans the parts that are due, a few at a time, each within its share of the remaining time.
    async fn run_scans(
        &mut self,
        head: Head,
        last_start: Instant,
        deadline: Instant,
        is_due: impl Fn(&Part) -> bool,
    ) -> Result<()> {
        let (mut due, mut resting): (Vec<_>, Vec<_>) = self.parts.values_mut().partition(|part| is_due(part));
        due.sort_by_key(|part| (part.is_slow, part.round));
        let mut waiting = VecDeque::from(due);
        let mut running = FuturesUnordered::new();

        loop {
            while running.len() < CONCURRENT_SCANS
                && Instant::now() < last_start
                && let Some(part) = waiting.pop_front()
            {
                let batches = (waiting.len() + running.len() + 1).div_ceil(CONCURRENT_SCANS);
                let share = deadline.saturating_duration_since(Instant::now()) / batches as u32;
                let end = deadline.min(Instant::now() + share.max(SLICE_MIN));
                running.push(part.check(head, self.round, end));
            }

            let Some(part) = running.next().await else { return Ok(()) };
            resting.push(part?);
            evict_largest(
                resting.iter_mut().chain(&mut waiting).map(|part| &mut **part).collect(),
                BYTES_MAX,
            );
        }
    }
}

impl Part {
    fn new(scan: ProblemScan, quiet_since: i64) -> Self {
        Self {
            scan,
            problems: Vec::new(),
            bytes: 0,
            round: 0,
            is_slow: false,
            is_evicted: false,
            quiet_since,
        }
    }

    async fn check(&mut self, head: Head, round: u64, deadline: Instant) -> Result<&mut Self> {
        let quiet_since = self.quiet_since;
        self.problems = match self.scan.problems_at(Some(Head { quiet_since, ..head }), deadline).await {
            Ok(problems) => problems,
            Err(error) if is_outage(&error) => return Err(error),
            Err(error) => {
                vec![self.unchecked(&format!("Cannot check this environment: {}", error.message()))]
            }
        };

        self.round = round;
        self.is_slow = Instant::now() >= deadline;
        self.is_evicted = false;
        self.count_bytes();
        Ok(self)
    }

    fn unchecked(&self, cause: &str) -> Problem {
        Problem::unchecked(cause).in_environment(self.scan.environment())
    }

    fn count_bytes(&mut self) {
        let problems: usize = self.problems.iter().map(|problem| 1 + problem.effects.len()).sum();
        self.bytes = self.scan.bytes_held() + problems * PROBLEM_BYTES;
    }

    /// Keeps only the most urgent problems. Its next scan reads all again.
    fn evict(&mut self) {
        self.scan.forget();
        self.problems.truncate(EVICTED_PROBLEMS_MAX);
        self.problems.iter_mut().for_each(|problem| problem.effects = Vec::new());
        self.problems
            .push(self.unchecked("This environment is too large to be checked together with the others."));
        self.problems.shrink_to_fit();
        self.is_evicted = true;
        self.count_bytes();
    }
}

/// Evicts parts, the largest first, until all fit into `bytes_max`.
fn evict_largest(mut parts: Vec<&mut Part>, bytes_max: usize) {
    while parts.iter().map(|part| part.bytes).sum::<usize>() > bytes_max
        && let Some(largest) = parts.iter_mut().filter(|part| !part.is_evicted).max_by_key(|part| part.bytes)
    {
        largest.evict();
    }
}

/// Joins the lists of several environments. Where a kind exceeds its limit, each of them gets an equal share.
pub fn merge<'a>(problems: impl IntoIterator<Item = &'a Problem>) -> Vec<Problem> {
    let mut counts = BTreeMap::<(&str, ProblemKind), usize>::new();
    let mut by_kind = BTreeMap::<ProblemKind, Vec<(usize, &Problem)>>::new();
    for problem in problems {
        let rank = counts.entry((&problem.environment, problem.kind)).or_default();
        by_kind.entry(problem.kind).or_default().push((*rank, problem));
        *rank += 1;
    }

    let mut list = Vec::new();
    for (kind, mut ranked) in by_kind {
        ranked.sort_by_key(|(rank, problem)| (problem.is_dismissed, *rank));
        list.extend(ranked.iter().take(PROBLEMS_PER_KIND_MAX).map(|(_, problem)| (*problem).clone()));
        if ranked.len() > PROBLEMS_PER_KIND_MAX {
            list.push(not_listed(ranked.len() - PROBLEMS_PER_KIND_MAX, kind));
        }
    }

    // The sort is stable, so the subjects of one environment stay in order.
    list.sort_by_cached_key(|problem| (problem.is_dismissed, problem.kind, problem.environment.clone()));
    list
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::subject::SubjectKind;

    fn failures(environment: &str, count: usize) -> Vec<Problem> {
        let job = |number: usize| Subject::new(SubjectKind::Job, number.to_string());
        let failure = |number| Problem::new(ProblemKind::JobFailed, job(number), 1, None, "");
        (0..count).map(|number| failure(number).in_environment(environment)).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn a_flood_in_one_environment_hides_no_problem_of_a_calm_one(
            counts in prop::collection::vec(prop_oneof![0..5_usize, Just(PROBLEMS_PER_KIND_MAX)], 1..6),
        ) {
            let lists = counts.iter().enumerate().map(|(number, count)| failures(&format!("e{number}"), *count));
            let all = Vec::from_iter(lists.flatten());

            let list = merge(&all);

            let is_cut = all.len() > PROBLEMS_PER_KIND_MAX;
            prop_assert_eq!(list.len(), all.len().min(PROBLEMS_PER_KIND_MAX) + usize::from(is_cut));
            for (number, count) in counts.iter().enumerate() {
                let name = format!("e{number}");
                let listed = list.iter().filter(|problem| problem.environment == name).count();
                prop_assert!(listed >= (*count).min(PROBLEMS_PER_KIND_MAX / counts.len()));
            }
        }
    }

    #[tokio::test]
    async fn only_the_largest_environment_loses_its_memory_and_says_so() {
        let builder = Client::builder().ignore_environment().on_current_runtime();
        let store = builder.endpoints(["127.0.0.1:1"]).connect_lazy().unwrap();
        let mut parts = [("a", 200), ("huge", 1000), ("z", 1)].map(|(name, count)| {
            let mut part = Part::new(ProblemScan::new(store.in_environment(name).unwrap(), Scope::all()), 1);
            part.problems = failures(name, count);
            part.count_bytes();
            part
        });

        evict_largest(parts.iter_mut().collect(), 500 * PROBLEM_BYTES);

        assert_eq!(parts.each_ref().map(|part| part.problems.len()), [200, EVICTED_PROBLEMS_MAX + 1, 1]);
        let notice = parts[1].problems.last().unwrap();
        assert_eq!((notice.kind, notice.environment.as_str()), (ProblemKind::Unchecked, "huge"));
        const { assert!(ENVIRONMENTS_MAX * (EVICTED_PROBLEMS_MAX + 1) * PROBLEM_BYTES < BYTES_MAX) };
    }
}

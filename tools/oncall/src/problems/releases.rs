//! Releases that were rejected, readers that lag, and rollouts that were forgotten.

use std::collections::BTreeSet;
use std::time::Duration;

use folkmoot_client::unstable::state::{ConfigState, ReleaseFailure};
use folkmoot_client::unstable::{KeyChange, Pages, limit_reads};
use folkmoot_client::{Client, Get, Keys, Result};
use folkmoot_diagnosis::Remedy;

use super::roles::Roles;
use super::tracked::{
    Entry, SUBJECTS_MAX, Stopwatch, Tracked, changed_keys, counted, has_elapsed, run_lookups, time_of,
    visit_deletions,
};
use super::{Problem, ProblemKind, Round};
use crate::problem::rebind_command;
use crate::subject::{Subject, SubjectKind};

const CONFIG_PREFIX: &str = "config/";
/// Keys in one page of the list of namespaces, its most bytes, and the most pages.
const PAGE_KEYS: usize = 256;
const PAGE_BYTES_MAX: usize = 8 << 20;
const PAGES_MAX: usize = SUBJECTS_MAX;
/// A longer folder is no namespace.
const NAME_BYTES_MAX: usize = 1024;

/// The source of the problems of configurations.
#[derive(Default)]
pub(super) struct Releases {
    names: BTreeSet<String>,
    /// `names` includes the changes up to this revision.
    listed_revision: i64,
    namespaces: Tracked<ConfigState, History>,
    roles: Roles,
}

#[derive(Clone, Debug, Default)]
struct History {
    /// The stored failure or the first rejection of a live reader, or else the failure of the last one that has ended.
    failure: Option<ReleaseFailure>,
    failed_ms: Option<i64>,
    lag_start_ms: Option<i64>,
    rollout_changed_ms: Option<i64>,
    has_unbound_secrets: bool,
}

#[derive(Clone, Copy, Debug)]
struct Thresholds {
    rejected: Duration,
    lag: Duration,
    rollout: Duration,
}

impl Releases {
    /// Updates the cached state, and adds the problems of configurations to `found`.
    pub(super) async fn scan(&mut self, round: &Round<'_>, found: &mut Vec<Problem>) -> Result<()> {
        self.list(round).await?;
        self.namespaces.refresh(round, SubjectKind::Config, self.names.clone(), found).await?;

        let mut lookups = Vec::new();
        for entry in self.namespaces.readable() {
            entry.stopwatch.observe(entry.state.lag_start.as_ref().map(|start| start.revision), round.now_ms);
            // Without a live reader that rejects, a failure is known only from the history. Drop it once that is
            // compacted, or the metric would count a problem that no user can list or dismiss.
            if entry.state.rejection.is_none()
                && let Some(history) = &mut entry.history
            {
                history.failure.take_if(|failure| !round.has_history_of(failure.report.revision));
            }
            if entry.history.is_none() {
                lookups.push(look_up(round.client, entry));
            }
        }
        run_lookups(lookups).await?;

        for Entry { subject, state, history, stopwatch, .. } in self.namespaces.readable() {
            let Some(history) = history else { continue };
            let thresholds = Thresholds {
                rejected: round.notes.threshold(subject, ProblemKind::ReleaseRejected),
                lag: round.notes.threshold(subject, ProblemKind::ReadersLag),
                rollout: round.notes.threshold(subject, ProblemKind::RolloutForgotten),
            };
            found.extend(evaluate(subject, state, history, stopwatch, thresholds, round.now_ms));
        }
        self.namespaces.report_faults(found);
        self.roles.scan(round, &self.names, found).await
    }

    pub(super) fn bytes_held(&self) -> usize {
        let name_bytes: usize = self.names.iter().map(|name| size_of::<String>() + name.len()).sum();
        name_bytes + self.namespaces.bytes_held()
    }

    /// Lists the namespaces that the caller may read, unless no key of a configuration has changed.
    async fn list(&mut self, round: &Round<'_>) -> Result<()> {
        let ranges = round.scope.within(CONFIG_PREFIX);
        let is_current = if round.is_quiet_since(self.listed_revision) {
            true
        } else if self.names.is_empty() {
            // A read of an empty range costs less than a search in the history.
            false
        } else {
            let changed = changed_keys(round.client, &ranges, self.listed_revision, round.revision).await?;
            changed.is_some_and(|keys| keys.is_empty())
        };

        if !is_current {
            let mut names = BTreeSet::new();
            for keys in ranges {
                add_namespaces(round, keys, &mut names).await?;
            }
            self.names = names;
        }
        self.listed_revision = round.revision;
        Ok(())
    }
}

/// Returns the namespace of a key below [`CONFIG_PREFIX`], as bytes.
fn folder_of(key: &[u8]) -> Option<&[u8]> {
    let rest = key.strip_prefix(CONFIG_PREFIX.as_bytes())?;
    Some(&rest[..rest.iter().position(|byte| *byte == b'/')?])
}

/// Adds the namespaces with a key in `keys`. Each page begins behind the last namespace of the previous one.
async fn add_namespaces(round: &Round<'_>, keys: Keys, names: &mut BTreeSet<String>) -> Result<()> {
    let mut pages = Pages::of_keys(round.client, keys, 0, PAGE_KEYS);
    for _ in 0..PAGES_MAX {
        let Some(page) = limit_reads(PAGE_BYTES_MAX, pages.next()).await? else { break };

        for name in page.kvs.iter().filter_map(|kv| std::str::from_utf8(folder_of(&kv.key)?).ok()) {
            let is_valid = !name.is_empty() && !name.starts_with('.') && name.len() <= NAME_BYTES_MAX;
            if is_valid && !names.contains(name) && round.scope.covers(&format!("{CONFIG_PREFIX}{name}/")) {
                names.insert(name.to_owned());
            }
        }

        // One name beyond the limit makes the cache report that limit.
        if names.len() > SUBJECTS_MAX {
            break;
        }
        if let Some(folder) = page.kvs.last().and_then(|last| folder_of(&last.key)) {
            pages.skip_prefix(&[CONFIG_PREFIX.as_bytes(), folder, b"/"].concat());
        }
        pages.unpin();
    }
    Ok(())
}

async fn look_up(client: &Client, entry: &mut Entry<ConfigState, History>) -> Result<()> {
    let outcome = read_history(client, &entry.subject.name, &entry.state).await;
    entry.set_history(outcome)
}

/// Finds the times of the conditions that a namespace has. A healthy one with a reader costs no request.
async fn read_history(client: &Client, name: &str, config: &ConfigState) -> Result<History> {
    let mut history = History { failure: config.rejection.clone(), ..History::default() };
    if config.rejection.is_none() && !config.is_accepted && config.newest.is_some() {
        history.failure = failure_of_ended(client, name, config).await?;
    }
    history.failed_ms = time_of(client, history.failure.as_ref().map(|failure| &failure.report)).await?;
    history.lag_start_ms = time_of(client, config.lag_start.as_ref()).await?;

    if let Some(mark) = config.mark_of_unbound_secrets() {
        let items = client.get_bounded(Get::prefix(format!("{CONFIG_PREFIX}{name}/items/"))).await?;
        history.has_unbound_secrets = items.kvs.iter().any(|kv| kv.value_text().contains(&mark));
    }

    if let Some((release, _)) = config.rollout() {
        history.rollout_changed_ms = match time_of(client, config.rollout_changed.as_ref()).await? {
            Some(time_ms) => Some(time_ms),
            // etcd records no times, so the time that the publisher has stated takes its place.
            None => client.config(name).stated_time_ms(release).await?,
        };
    }
    Ok(history)
}

/// Returns the failure of the last reader that has responded to the newest release and ended.
///
/// A release that ends all its readers leaves no report. It stays a problem until a reader runs it, or it is replaced.
async fn failure_of_ended(
    client: &Client,
    name: &str,
    config: &ConfigState,
) -> Result<Option<ReleaseFailure>> {
    let mut newest_revision = 0;
    let mut failure = None;
    let visit = |deletion: KeyChange| {
        if deletion.revision > newest_revision
            && let Some(verdict) = config.verdict_of_ended(name, &deletion)
        {
            newest_revision = deletion.revision;
            failure = verdict.err();
        }
    };

    let reports = Keys::prefix(ConfigState::reports_prefix(name));
    let only_newest = false;
    visit_deletions(client, reports, config.revision(), only_newest, visit).await?;
    Ok(failure)
}

/// Returns the text of the problem for a release that a reader could not use.
fn describe(config: &ConfigState, ReleaseFailure { reader, release, reason, .. }: &ReleaseFailure) -> String {
    let release = match release {
        0 => "the newest configuration".to_owned(),
        number => format!("release {number}"),
    };
    let Some(reason) = reason.as_deref().map(crate::rejection::describe_rejection) else {
        return format!("Reader {reader} died while trying {release}, and no reader runs that.");
    };

    match config.rejecting {
        0 if !config.is_accepted => format!("Reader {reader} rejected {release} and has ended: {reason}"),
        0 | 1 => format!("Reader {reader} rejected {release}: {reason}"),
        rejecting => {
            format!("{rejecting} of {} readers rejected {release}, first {reader}: {reason}", config.readers)
        }
    }
}

/// Returns the problems of one namespace.
fn evaluate(
    subject: &Subject,
    config: &ConfigState,
    history: &History,
    stopwatch: &Stopwatch,
    thresholds: Thresholds,
    now_ms: i64,
) -> Vec<Problem> {
    let mut found = Vec::new();
    let mut report = |kind, revision, since_ms, cause: String, reader: Option<&str>| {
        found.push(Problem::new(kind, subject.clone(), revision, since_ms, cause).about_instance(reader));
    };

    if let Some(failure) = &history.failure
        && history.failed_ms.is_none_or(|failed_ms| has_elapsed(failed_ms, now_ms, thresholds.rejected))
    {
        let cause = describe(config, failure);
        // A dismissal holds for this release, however often its readers restart.
        report(
            ProblemKind::ReleaseRejected,
            config.revision(),
            history.failed_ms,
            cause,
            Some(&failure.reader),
        );
    }

    if let Some(start) = &config.lag_start
        && has_elapsed(history.lag_start_ms.unwrap_or(stopwatch.first_seen_ms), now_ms, thresholds.lag)
    {
        let cause = format!(
            "No response to the newest configuration from {} of {}, for the longest time from {}.",
            config.lagging,
            counted(config.readers as u64, "reader"),
            config.lagging_reader,
        );
        let since_ms = history.lag_start_ms.or(stopwatch.start_ms());
        report(ProblemKind::ReadersLag, start.revision, since_ms, cause, Some(&config.lagging_reader));
    }

    if let Some((release, readers)) = config.rollout()
        && let Some(changed) = &config.rollout_changed
        && history.rollout_changed_ms.is_some_and(|time_ms| has_elapsed(time_ms, now_ms, thresholds.rollout))
    {
        let cause = format!("Release {release} still reaches only some readers: {readers}.");
        report(ProblemKind::RolloutForgotten, changed.revision, history.rollout_changed_ms, cause, None);
    }

    if history.has_unbound_secrets {
        found.push(unbound_secrets(subject, config));
    }
    found
}

fn unbound_secrets(subject: &Subject, config: &ConfigState) -> Problem {
    let condition = match config.rollout() {
        Some(_) => "After config abort, with the readers' key in FOLKMOOT_AGE_KEY_FILE",
        None => "With the readers' key in FOLKMOOT_AGE_KEY_FILE",
    };
    let command = rebind_command("folkmoot", subject);

    let cause = "Readers refuse its secrets, which are from an earlier build, until `config recipients set`.";
    let problem = Problem::new(ProblemKind::SecretsUnbound, subject.clone(), config.revision(), None, cause);
    Problem { remedy: Some(Remedy { condition: condition.into(), command }), ..problem }
}

#[cfg(test)]
mod tests {
    use folkmoot_client::unstable::RevisionMeta;
    use folkmoot_client::unstable::state::RecipeState as _;
    use folkmoot_client::{GetResponse, KeyValue};

    use super::ProblemKind::{ReadersLag, ReleaseRejected, RolloutForgotten};
    use super::*;

    const PUBLISHED: i64 = 10;
    const STABLE: &str = r#"{"release":2,"oldest":1}"#;
    const CANARY: &str = r#"{"release":1,"oldest":1,"rollout":{"release":2,"labels":{"id":"canary"}}}"#;

    fn report(id: &str, revision: i64, more: &str) -> String {
        format!(r#"{{"id":"{id}","labels":{{}},"process":"h:1","release":1,"revision":{revision}{more}}}"#)
    }

    fn summary(head: &str, reports: &[String]) -> ConfigState {
        let stored = |value: &str, mod_revision| KeyValue {
            value: value.to_owned().into(),
            mod_revision,
            lease: 1,
            ..KeyValue::default()
        };
        let head = GetResponse { kvs: vec![stored(head, PUBLISHED)], ..GetResponse::default() };
        let kvs = reports.iter().map(|report| stored(report, PUBLISHED + 1)).collect();
        let reports = GetResponse { kvs, ..GetResponse::default() };
        let none = GetResponse::default();
        ConfigState::parse("shop", &[&head, &head, &reports, &none, &none]).unwrap()
    }

    #[test]
    fn a_failed_release_is_a_problem_without_any_report() {
        let stored = |value: &'static str| {
            let kv = KeyValue { value: value.into(), mod_revision: PUBLISHED, ..KeyValue::default() };
            GetResponse { kvs: vec![kv], ..GetResponse::default() }
        };
        let head = stored(r#"{"release":2,"oldest":1,"stable":1,"items":"digest"}"#);
        let none = GetResponse::default();

        for (state, expected) in [("{}", vec![]), (r#"{"failure":{"reader":"a"}}"#, vec![ReleaseRejected])] {
            let config = ConfigState::parse("shop", &[&head, &head, &none, &stored(state), &none]).unwrap();
            assert_eq!(kinds(&config, 0), expected);
        }
    }

    /// Evaluates a namespace whose conditions began at the time 0. A lag may last 100 ms, and a rollout 200 ms.
    fn kinds(config: &ConfigState, now_ms: i64) -> Vec<ProblemKind> {
        let history = History {
            failure: config.rejection.clone(),
            failed_ms: Some(0),
            lag_start_ms: Some(0),
            rollout_changed_ms: Some(0),
            has_unbound_secrets: false,
        };
        let thresholds = Thresholds {
            rejected: Duration::ZERO,
            lag: Duration::from_millis(100),
            rollout: Duration::from_millis(200),
        };
        let subject = Subject::new(SubjectKind::Config, "shop");
        let found = evaluate(&subject, config, &history, &Stopwatch::default(), thresholds, now_ms);
        found.iter().map(|problem| problem.kind).collect()
    }

    #[test]
    fn each_condition_of_a_namespace_appears_at_its_own_threshold() {
        let reports = [report("canary", PUBLISHED, r#","rejection":"no""#), report("slow", 3, "")];
        let config = summary(CANARY, &reports);
        assert_eq!(kinds(&config, 99), [ReleaseRejected]);
        assert_eq!(kinds(&config, 199), [ReleaseRejected, ReadersLag]);
        assert_eq!(kinds(&config, 200), [ReleaseRejected, ReadersLag, RolloutForgotten]);
        assert_eq!(kinds(&summary(STABLE, &[report("a", PUBLISHED, "")]), 200), []);
    }

    #[test]
    fn a_damaged_report_or_head_hides_no_rejection() {
        let rejection = report("a", PUBLISHED, r#","rejection":"no""#);
        for config in [summary(STABLE, &["{".to_owned(), rejection.clone()]), summary("{", &[rejection])] {
            assert!(config.damage().is_some());
            assert_eq!(kinds(&config, 0), [ReleaseRejected]);
        }
    }

    #[test]
    fn an_ended_reader_is_evidence_only_if_it_has_responded_or_has_died_in_its_health_check_period() {
        let checking = r#","phase":"checking""#;
        let cases = [
            (report("canary", PUBLISHED, ""), false, Some(true)),
            (report("canary", PUBLISHED, r#","rejection":"no""#), false, Some(false)),
            (report("canary", 0, checking), true, Some(false)),
            (report("canary", 0, checking), false, None),
            (report("canary", 3, ""), true, None),
            (report("other", PUBLISHED, ""), false, None),
        ];
        for (report, is_expiry, has_run_it) in cases {
            let deletion = KeyChange {
                revision: 20,
                lease: 1,
                previous: Some(report.clone().into()),
                revision_meta: RevisionMeta { is_expiry, ..RevisionMeta::default() },
                ..KeyChange::default()
            };
            let verdict = summary(CANARY, &[]).verdict_of_ended("shop", &deletion);
            assert_eq!(verdict.map(|verdict| verdict.is_ok()), has_run_it, "{report} {is_expiry}");
        }
    }
}

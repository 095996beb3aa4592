//! The problems of the cluster and its applications: `problem list`, `dismiss`, `restore` and `threshold`.

use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use folkmoot_client::{Client, Error, ErrorKind};
use folkmoot_diagnosis::{Cluster, Verdict};
use folkmoot_oncall::problems::{
    Coverage, Problem, ProblemKind, Severity, StoreScan, or_unchecked, with_cluster,
};
use folkmoot_oncall::{Scope, Subject, SubjectKind, notes};
use serde_json::json;
use similar::{Algorithm, capture_diff_slices, diff_ratio};
use tokio::time::Instant;

use crate::context::Context;
use crate::failure::{Failure, Result};
use crate::output::list::Cell;
use crate::output::style::{Styled, Tone};
use crate::output::{Printer, list, note, plain};
use crate::units::parse_duration;

const TITLES: [&str; 6] = ["ENVIRONMENT", "SUBJECT", "PROBLEM", "SINCE", "CAUSE", "COMMAND"];
/// Similarity, from 0 to 1, at which a word is taken for a misspelled kind. `clock` stays below it.
const MISSPELLING_SIMILARITY: f32 = 0.9;
/// Most rounds for the read of a large registry. Each takes up to `--command-timeout`.
const ROUNDS_MAX: usize = 24;

/// List and dismiss problems of the cluster and its applications
///
/// Finds dead members, full disks, lost services, failing jobs, rejected releases and more.
/// `folkmoot problems` is short for `problem list`.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot problems
  folkmoot problems dismiss payments
  folkmoot problems threshold job-runs-long 3h invoices")]
pub struct ProblemArgs {
    #[command(subcommand)]
    command: ProblemCommand,
    /// Prefix that the applications' clients add to all keys
    #[arg(long, global = true, value_name = "PREFIX", default_value = "", hide_default_value = true)]
    key_prefix: String,
}

#[derive(Subcommand)]
enum ProblemCommand {
    /// List the problems, the most urgent first, each with a command that shows more
    ///
    /// Covers all environments that you may read, unless you select one. Exits with 3 if it lists a problem that is not dismissed.
    #[command(after_help = "\
Examples:
  folkmoot problems
  folkmoot problems --environment prod             of prod, and of the cluster
  folkmoot problems payments                       of one service
  folkmoot problems host:                          of all hosts
  folkmoot problems job: --all                     of all jobs
  folkmoot problems -w json | jq -r '.[].next_step'")]
    List {
        /// Only this subject: NAME, NAMESPACE/SERVICE, or either after service:, job:, config: and so on
        #[arg(value_parser = selector)]
        subject: Option<String>,
        /// Include the dismissed problems
        #[arg(long)]
        all: bool,
    },
    /// Hide the problems of a subject from all users, until they occur again
    #[command(after_help = "\
Examples:
  folkmoot problems dismiss payments
  folkmoot problems dismiss job:invoices job-failed")]
    Dismiss(Selection),
    /// Show the dismissed problems of a subject again
    #[command(after_help = "Examples:\n  folkmoot problems restore payments")]
    Restore(Selection),
    Threshold(ThresholdArgs),
}

#[derive(Args)]
struct Selection {
    /// Subject: NAME, NAMESPACE/SERVICE, or either after service:, job:, config: and so on
    #[arg(value_parser = selector)]
    subject: String,
    /// Only problems of this kind
    #[arg(value_parser = kind())]
    kind: Option<ProblemKind>,
}

/// Set the time for which a state must last to become a problem
///
/// The threshold of a subject precedes the one for all subjects. Each environment has its own. For
/// service-flapping, it is the time in which failures are counted.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot problems threshold service-down 30s     for all services
  folkmoot problems threshold job-runs-long 3h invoices
  folkmoot problems threshold job-runs-long default invoices")]
struct ThresholdArgs {
    /// Kind of problem
    #[arg(value_parser = kind())]
    kind: ProblemKind,
    /// Duration such as 30s or 2h; `default` removes the threshold that was set
    #[arg(value_name = "DURATION|default", value_parser = threshold)]
    threshold: Threshold,
    /// Only for this subject: NAME or NAMESPACE/SERVICE [default: all subjects]
    #[arg(value_parser = selector)]
    subject: Option<String>,
}

/// A threshold, or `None` for the default.
#[derive(Clone, Copy)]
struct Threshold(Option<Duration>);

fn kind() -> impl TypedValueParser<Value = ProblemKind> {
    let names = PossibleValuesParser::new(ProblemKind::ALL.map(ProblemKind::name));
    names.try_map(|name| ProblemKind::from_name(&name).ok_or("unknown kind of problem"))
}

/// Parses the selector of a subject, and refuses a typo that would select nothing. Any name is accepted after its kind.
pub(super) fn selector(text: &str) -> std::result::Result<String, String> {
    if text.trim().is_empty() {
        return Err("expected a name such as payments, or a kind such as job:".to_owned());
    }
    let kinds = SubjectKind::ALL.map(SubjectKind::name);
    let Some((word, name)) = text.split_once(':').filter(|(word, _)| !kinds.contains(word)) else {
        return Ok(text.to_owned());
    };

    // A name may contain a colon, so the word is refused only if it resembles a kind, or if no name follows.
    let word = word.to_lowercase();
    let same_stem = kinds.into_iter().find(|kind| kind.trim_end_matches('s') == word.trim_end_matches('s'));
    let misspelled = kinds.into_iter().find(|kind| {
        let changes = capture_diff_slices(Algorithm::Myers, kind.as_bytes(), word.as_bytes());
        diff_ratio(&changes, kind.len(), word.len()) >= MISSPELLING_SIMILARITY
    });
    let advice = match same_stem.or(misspelled) {
        Some(kind) => format!("write {kind}:{name}"),
        None if name.is_empty() => format!("expected one of {}", kinds.join(", ")),
        None => return Ok(text.to_owned()),
    };
    Err(format!("unknown kind of subject, {advice}; if the colon is part of the name, write KIND:{text}"))
}

fn threshold(text: &str) -> std::result::Result<Threshold, &'static str> {
    if text == "default" {
        return Ok(Threshold(None));
    }
    let duration =
        parse_duration(text).ok_or("expected a duration such as 30s or 2h, or the word default")?;
    Ok(Threshold(Some(duration)))
}

impl ProblemArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let store = match (context.try_login().await?, &self.command) {
            (Err(error), ProblemCommand::List { .. }) => {
                let problems =
                    or_unchecked("Cannot log in, which needs a majority of the members", Err(error))?;
                return print_list(context, problems, None, false, "");
            }
            (store, _) => store?,
        };
        let own_keys = store.namespace(&self.key_prefix);
        let search = |coverage| Search { context, store: &store, key_prefix: &self.key_prefix, coverage };

        match self.command {
            ProblemCommand::List { subject, all } => {
                let (problems, extent) = search(Coverage::All).with_cluster(subject.as_deref()).await?;
                print_list(context, problems, subject.as_deref(), all, &extent)
            }
            ProblemCommand::Dismiss(selection) => {
                let (problems, _) = search(Coverage::Own).run(Some(&selection.subject)).await?;
                for problem in selection.select(problems)? {
                    notes::dismiss(&own_keys, &problem).await?;
                    print_change(context, &Problem { is_dismissed: true, ..problem })?;
                }
                Ok(())
            }
            ProblemCommand::Restore(selection) => {
                let (problems, _) = search(Coverage::Own).run(Some(&selection.subject)).await?;
                for problem in selection.select(problems)? {
                    notes::restore(&own_keys, &problem).await?;
                    print_change(context, &Problem { is_dismissed: false, ..problem })?;
                }
                Ok(())
            }
            ProblemCommand::Threshold(args) => args.run(context, &own_keys).await,
        }
    }
}

/// Returns whether `store` works in an environment that is known to be empty, as one with a mistyped name is.
async fn is_empty_environment(store: &Client, deadline: Instant) -> bool {
    let first_key = store.get(folkmoot_client::Get::prefix("").keys_only().limit(1));
    store.environment().is_some()
        && matches!(tokio::time::timeout_at(deadline, first_key).await, Ok(Ok(found)) if found.kvs.is_empty())
}

/// Returns the problems that the user may see, also the dismissed ones. Ends at `deadline`.
pub(super) async fn scan_problems(store: &Client, deadline: Instant) -> Result<Vec<Problem>> {
    let scope = scope_until(store, deadline).await?;
    Ok(StoreScan::new(store.clone(), scope, Coverage::All).problems_until(deadline).await?)
}

/// Requests the keys that the user may read. Ends at `deadline`.
pub(super) async fn scope_until(store: &Client, deadline: Instant) -> folkmoot_client::Result<Scope> {
    let scope = tokio::time::timeout_at(deadline, Scope::of(store)).await;
    scope.map_err(|_| Error::new(ErrorKind::DeadlineExceeded, "no response from the store in time"))?
}

/// Returns ` in environment NAME`, or nothing if the client has none.
pub(super) fn in_environment(store: &Client) -> String {
    store.environment().map(|name| format!(" in environment {name}")).unwrap_or_default()
}

/// The place in which a command looks for problems.
pub(super) struct Search<'a> {
    pub context: &'a Context,
    pub store: &'a Client,
    pub key_prefix: &'a str,
    pub coverage: Coverage,
}

impl Search<'_> {
    /// Returns the problems of the cluster and its applications, and the words that end a sentence about their absence.
    pub async fn with_cluster(self, selector: Option<&str>) -> Result<(Vec<Problem>, String)> {
        let Self { context, store, key_prefix, .. } = self;
        let deadline = Instant::now() + context.connect.command_timeout;
        let query_members = async {
            let members = super::inspect::all_members(context).await;
            members.map(Cluster::new).map_err(|failure| failure.describe())
        };
        let mut is_limited = false;
        let applications = Box::pin(async {
            let (problems, scope) = self.run(selector).await?;
            is_limited = scope.below(key_prefix) != Scope::all();
            Ok(problems)
        });
        let problems = with_cluster(store, deadline, query_members, applications).await?;
        if problems.is_empty() && is_empty_environment(store, deadline).await {
            return Err(Failure::new(
                "the environment has no keys, check its name with `folkmoot environment list`",
            ));
        }

        let limit = if is_limited { ", among the applications that this user may read" } else { "" };
        Ok((problems, format!("{}{limit}", in_environment(store))))
    }

    /// As [`scan_problems`], but continues while a long read makes progress, and also returns the user's scope. The
    /// problems of other subjects than `selector` may be missing.
    async fn run(self, selector: Option<&str>) -> folkmoot_client::Result<(Vec<Problem>, Scope)> {
        let Self { context, store, key_prefix, coverage } = self;
        let next_deadline = || Instant::now() + context.connect.command_timeout;
        let deadline = next_deadline();
        let scope = scope_until(store, deadline).await?;
        let mut scan = StoreScan::new(store.clone(), scope.clone(), coverage).with_key_prefix(key_prefix);
        if let Some(services) = selector.and_then(selected_services) {
            scan = scan.only_services(services);
        }

        let mut problems = scan.problems_until(deadline).await?;
        if scan.is_reading() {
            note(
                "still reading a large registry or many environments; folkmoot problems NAMESPACE/SERVICE reads only one service",
            );
        }
        for _ in 1..ROUNDS_MAX {
            if !scan.is_reading() {
                break;
            }
            problems = scan.problems_until(next_deadline()).await?;
        }

        // Someone who asks about a service gets its outage, even if a host has caused it.
        if let Some(selector) = selector {
            let others = problems.iter_mut().filter(|problem| !problem.subject.is_selected_by(selector));
            let effects: Vec<_> = others.flat_map(|problem| std::mem::take(&mut problem.effects)).collect();
            problems.extend(effects);
            problems.sort_by_key(|problem| (problem.is_dismissed, problem.kind));

            let may_be_meant = |problem: &Problem| {
                problem.kind == ProblemKind::Unchecked || problem.subject.is_selected_by(selector)
            };
            if !problems.iter().any(may_be_meant) && !scan.knows(selector).await? {
                let text = match coverage {
                    Coverage::Own if store.environment().is_none() => {
                        "no such subject outside environments, or this user may not read it; select its environment with --environment"
                    }
                    _ => {
                        "no such subject, or this user may not read it; folkmoot problems lists those of all subjects"
                    }
                };
                let environment = store.environment_field();
                return Err(Error::new(
                    ErrorKind::NotFound,
                    format!("{text} subject={selector:?}{environment}"),
                ));
            }
        }
        Ok((problems, scope))
    }
}

/// Returns the services and hosts that a selector names; `None` if they may be in any namespace.
fn selected_services(selector: &str) -> Option<Vec<Subject>> {
    let after = |kind: SubjectKind| selector.strip_prefix(kind.name())?.strip_prefix(':');
    let name = match after(SubjectKind::Service) {
        Some(name) => name,
        // Any service may have had an instance on the host.
        None if after(SubjectKind::Host).is_some() => return None,
        None if SubjectKind::ALL.into_iter().any(|kind| after(kind).is_some()) => return Some(Vec::new()),
        None => selector,
    };
    let (namespace, name) = name.split_once('/')?;
    Some(vec![Subject::service(namespace, name), Subject::host(namespace, name)])
}

/// Prints the list. `extent` ends the sentence that says that it is empty.
fn print_list(
    context: &Context,
    mut problems: Vec<Problem>,
    selector: Option<&str>,
    all: bool,
    extent: &str,
) -> Result<()> {
    // The part that could not be checked may contain the selected subject.
    problems.retain(|problem| {
        problem.kind == ProblemKind::Unchecked
            || selector.is_none_or(|text| problem.subject.is_selected_by(text))
    });
    let hidden = problems.extract_if(.., |problem| problem.is_dismissed && !all).count();

    if hidden > 0 {
        note(&format!("dismissed problems are hidden, --all shows them count={hidden}"));
    } else if problems.is_empty() {
        let subjects = selector.map(|text| format!(" of {text:?}")).unwrap_or_default();
        note(&format!("no problems{subjects}{extent}"));
    }

    context.printer.print_styled(|| table(context.printer, &problems), || json!(problems))?;

    if problems.iter().any(|problem| !problem.is_dismissed) {
        return Err(Failure::silent(Verdict::Degraded.exit_code()));
    }
    Ok(())
}

pub(super) fn tone(problem: &Problem) -> Tone {
    match problem.severity {
        _ if problem.is_dismissed => Tone::Plain,
        Severity::Critical => Tone::Bad,
        Severity::Warning => Tone::Warning,
    }
}

pub(super) fn table(printer: Printer, problems: &[Problem]) -> Styled {
    let row = |problem: &Problem| {
        let mark = if problem.is_dismissed { " (dismissed)" } else { "" };
        [
            problem.environment.clone().into(),
            problem.subject.to_string().into(),
            Cell { tone: tone(problem), ..format!("{}{mark}", problem.kind.name()).into() },
            list::time(problem.since_ms).into(),
            problem.cause.clone().into(),
            Cell { is_whole: true, ..problem.command.clone().into() },
        ]
    };
    let rows = problems.iter().map(row);
    if problems.iter().any(|problem| !problem.environment.is_empty()) {
        return printer.table(TITLES, rows);
    }
    let [_, titles @ ..] = TITLES;
    printer.table(titles, rows.map(|[_, cells @ ..]: [Cell; 6]| cells))
}

fn print_change(context: &Context, problem: &Problem) -> Result<()> {
    let change = if problem.is_dismissed { "dismissed" } else { "restored" };
    let line = format!("Problem {} of {} {change}", problem.kind.name(), problem.full_subject());
    context.printer.print(|| plain::lines([list::printable(&line)]), || json!(problem))
}

impl Selection {
    /// Returns the selected problems, or fails if there is none.
    fn select(&self, problems: Vec<Problem>) -> Result<Vec<Problem>> {
        let is_complete = problems.iter().all(|problem| problem.kind != ProblemKind::Unchecked);
        let is_selected = |problem: &Problem| {
            problem.subject.is_selected_by(&self.subject) && self.kind.is_none_or(|kind| kind == problem.kind)
        };

        let selected: Vec<_> = problems.into_iter().filter(is_selected).collect();
        if selected.is_empty() {
            let fact = if is_complete {
                "subject has no such problem that can be dismissed"
            } else {
                "list of problems is incomplete"
            };
            return Err(Failure::new(format!(
                "{fact}, see folkmoot problems --all subject={:?}",
                self.subject
            )));
        }
        Ok(selected)
    }
}

impl ThresholdArgs {
    async fn run(self, context: &Context, store: &Client) -> Result<()> {
        let Self { kind, threshold: Threshold(threshold), subject } = self;
        // The call below refuses a kind without subjects of its own.
        let subject = subject.zip(kind.subject_kind()).map(|(text, kind)| parse_subject(kind, &text));
        notes::set_threshold(store, subject.as_ref(), kind, threshold).await?;

        let target = subject.as_ref().map_or_else(|| "all subjects".to_owned(), Subject::to_string);
        let change = if threshold.is_some() { "set" } else { "removed" };
        let line = format!("Threshold of {} for {target}{} {change}", kind.name(), in_environment(store));
        let threshold_ms =
            threshold.map(|threshold| u64::try_from(threshold.as_millis()).unwrap_or(u64::MAX));
        let document = || json!({ "kind": kind, "subject": subject, "threshold_ms": threshold_ms });
        context.printer.print(|| plain::lines([line]), document)
    }
}

/// Returns the subject of this kind that a selector names. It need not exist yet.
fn parse_subject(kind: SubjectKind, selector: &str) -> Subject {
    let name = selector.strip_prefix(&format!("{}:", kind.name())).unwrap_or(selector);
    if !kind.has_namespace() {
        return Subject::new(kind, name);
    }
    let (namespace, name) = name.split_once('/').unwrap_or(("default", name));
    Subject { kind, namespace: namespace.to_owned(), name: name.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_typo_in_a_selector_is_refused_and_every_name_can_be_selected() {
        for (typo, advice) in [
            ("", "expected a name"),
            ("jobs:x", "write job:x"),
            ("Job:", "write job:"),
            ("shard:x", "write shards:x"),
            ("servce:x", "write service:x"),
            ("svc:", "expected one of service, "),
        ] {
            assert!(selector(typo).unwrap_err().contains(advice), "{typo}");
        }
        for text in ["jobs", "billing:eu", "clock:x", "job:jobs:x", "job:svc:"] {
            assert_eq!(selector(text).as_deref(), Ok(text));
        }
        assert!(Subject::new(SubjectKind::Job, "jobs:x").is_selected_by("job:jobs:x"));
    }

    #[test]
    fn the_subject_of_a_threshold_is_the_one_that_its_selector_selects() {
        for (kind, selector, prefix) in [
            (SubjectKind::Service, "api", "services/default/api/"),
            (SubjectKind::Service, "service:prod/api", "services/prod/api/"),
            (SubjectKind::Job, "job:billing/invoices", "billing/invoices/"),
            (SubjectKind::Host, "host:prod/n1", "services/prod.nodes/n1/"),
            (SubjectKind::Config, "shop", "config/shop/"),
        ] {
            let subject = parse_subject(kind, selector);
            assert_eq!(subject.prefix().as_deref(), Some(prefix));
            assert!(subject.is_selected_by(selector), "{selector}");
        }
    }
}

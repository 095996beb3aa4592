//! Runs the conformance scenarios with the SDKs as actors and reports which ones passed.
//!
//! Each SDK provides an actor: a small program that executes single operations ([`adapter`]). Sequencing, timeouts,
//! fault injection and assertions are implemented here, once for all languages ([`scenario_run`]).

mod adapter;
mod control;
mod pattern;
mod scenario;
mod scenario_run;
mod scope;
mod series;

use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Instant;

use clap::Parser;
use futures_util::StreamExt as _;
use serde_json::{Value, json};

use crate::adapter::Language;
use crate::control::Testd;
use crate::scenario::Scenario;
use crate::scenario_run::{ActorLanguages, Failed, ScenarioRun};
use crate::series::Cancels;

const REASON_MAX: usize = 4000;

#[derive(Parser)]
#[command(version, about = "Run the conformance scenarios with the SDKs as actors")]
struct Flags {
    /// Directory with schema.yaml, scopes.yaml, scenarios/ and must-fail/.
    #[arg(long, default_value = "testing/conformance")]
    folder: PathBuf,
    /// Language and command of its actors, e.g. python="python3 conformance/actor.py"; may be repeated,
    /// then the actors of a scenario use the languages in turn.
    #[arg(long, required = true, value_parser = Language::parse)]
    adapter: Vec<Language>,
    /// Run each scenario in only one of the languages, which this number and its id select.
    #[arg(long)]
    seed: Option<usize>,
    /// Foreign client for interop scenarios [default: folkmoot-conformance-etcdctl beside this binary]
    #[arg(long, value_parser = Language::parse)]
    foreign: Option<Language>,
    /// Path of folkmoot-testd, the store with fault injection.
    #[arg(long, default_value = "folkmoot-testd")]
    testd: String,
    /// Store to test: embedded, etcd, folkmoot, etcd=PATH or folkmoot=PATH.
    #[arg(long, default_value = "embedded")]
    store: String,
    /// File for the report.
    #[arg(long)]
    report: Option<PathBuf>,
    /// Number of concurrent scenarios.
    #[arg(long, default_value_t = 4)]
    jobs: usize,
    /// Number of runs of each scenario.
    #[arg(long, default_value_t = 1)]
    times: usize,
    #[command(flatten)]
    cancels: Cancels,
    /// Run only scenarios whose id contains one of these texts.
    filter: Vec<String>,
}

/// Result of a scenario.
enum Verdict {
    Passed,
    Skipped(String),
    Failed(Failed),
}

async fn play(
    testd: &Arc<Testd>,
    languages: &ActorLanguages,
    scenario: &Scenario,
    cancels: Cancels,
) -> Verdict {
    match ScenarioRun::execute(testd, languages, scenario, cancels).await {
        Ok(None) => Verdict::Passed,
        Ok(Some(reason)) => Verdict::Skipped(reason),
        Err(failed) => Verdict::Failed(failed),
    }
}

/// Inverts the verdict of a scenario that is expected to fail: one from `must-fail/`, or one marked `unsolved`.
fn invert_if_expected_to_fail(scenario: &Scenario, result: Verdict) -> Verdict {
    if let Some(why) = &scenario.unsolved {
        return match result {
            Verdict::Failed(_) => Verdict::Skipped(format!("unsolved: {why}")),
            Verdict::Passed => {
                let why = "the scenario passes now: remove `unsolved`".into();
                Verdict::Failed(Failed { at: "end".into(), why })
            }
            skipped => skipped,
        };
    }
    let Some(wanted) = &scenario.fails_at else { return result };
    match result {
        Verdict::Failed(failed) if failed.at == *wanted => Verdict::Passed,
        Verdict::Failed(Failed { at, why }) => {
            let why = format!("expected a failure at step {wanted}, but step {at} failed: {why}");
            Verdict::Failed(Failed { at, why })
        }
        _ => Verdict::Failed(Failed {
            at: wanted.clone(),
            why: "expected a failure at this step, but it passed".into(),
        }),
    }
}

async fn run(flags: &Flags) -> Result<bool, String> {
    let schema = scenario::schema(&flags.folder.join("schema.yaml"))?;
    let mut scenarios = scenario::load(&flags.folder.join("scenarios"), &schema)?;
    scenarios.extend(scenario::load(&flags.folder.join("must-fail"), &schema)?);
    let scopes = scope::load(&flags.folder.join("scopes.yaml"), &scenarios)?;
    let mut adapters = flags.adapter.clone();
    for language in &mut adapters {
        language.scope = scopes.get(&language.name).cloned().unwrap_or_default();
    }

    let wanted = |scenario: &Scenario| {
        flags.filter.is_empty() || flags.filter.iter().any(|part| scenario.id.contains(part))
    };
    scenarios.retain(wanted);
    if scenarios.is_empty() {
        return Err(format!("no scenario matches the filter {:?}", flags.filter));
    }
    let testd = Arc::new(Testd::start(&flags.testd, &flags.store).await?);
    let about = testd.request("GET", "/", &serde_json::Map::new()).await?;
    let foreign = match &flags.foreign {
        Some(foreign) => foreign.clone(),
        None => Language::built_in("etcdctl")?,
    };
    let mut lines: Vec<(String, Option<String>, Value)> = Vec::new();
    let mut failed = 0;
    let all = (0..flags.times).flat_map(|_| &scenarios);
    let mut playing = futures_util::stream::iter(all)
        .map(|scenario| {
            let selected = if scenario.needs_folkmoot && flags.store.starts_with("etcd") {
                Err("etcd lacks this feature".to_owned())
            } else {
                scope::select(&adapters, &scenario.id, flags.seed)
            };
            let testd = &testd;
            let foreign = foreign.clone();
            async move {
                let begun = Instant::now();
                let tested = match selected {
                    Ok(tested) => tested,
                    Err(reason) => {
                        return (scenario, String::new(), Verdict::Skipped(reason), begun.elapsed());
                    }
                };
                let shown = if flags.seed.is_some() { tested[0].name.clone() } else { String::new() };

                let languages = ActorLanguages { tested, foreign };
                let result = play(testd, &languages, scenario, flags.cancels).await;
                (scenario, shown, invert_if_expected_to_fail(scenario, result), begun.elapsed())
            }
        })
        .buffer_unordered(flags.jobs.max(1));
    while let Some((scenario, language, result, took)) = playing.next().await {
        let (word, reason) = match result {
            Verdict::Passed => ("passed", None),
            Verdict::Skipped(reason) => ("skipped", Some(reason)),
            Verdict::Failed(Failed { at, why }) => {
                failed += 1;
                ("failed", Some(format!("step {at}: {}", short(&why))))
            }
        };
        let text = reason.as_deref().map(|reason| format!("  {reason}")).unwrap_or_default();
        say(&format!("{word:8}{language:7}{:55}{:6.1} s{text}", scenario.id, took.as_secs_f64()));
        let mut line = json!({ "id": scenario.id, "result": word });
        if let Some(reason) = &reason {
            line["reason"] = json!(reason);
        }
        if scope::select(&adapters, &scenario.id, None).is_err() {
            line["out_of_scope"] = json!(true);
        }
        lines.push((scenario.id.clone(), scenario.fails_at.clone(), line));
    }
    drop(playing);
    lines.sort_by(|one, other| one.0.cmp(&other.0));
    let pick = |must_fail: bool| -> Vec<&Value> {
        lines.iter().filter(|line| line.1.is_some() == must_fail).map(|line| &line.2).collect()
    };
    let languages: Vec<_> = flags.adapter.iter().map(|language| &language.name).collect();
    let report = json!({
        "format": 1, "languages": languages, "store": about["store"],
        "scenarios": pick(false), "must_fail": pick(true),
    });
    if let Some(path) = &flags.report {
        let text = serde_json::to_string_pretty(&report).map_err(|error| error.to_string())?;
        std::fs::write(path, text + "\n").map_err(|error| format!("{error} file={}", path.display()))?;
    }
    say(&format!(
        "{} scenarios run, {failed} failed; store {}, actors {languages:?}",
        lines.len(),
        about["store"]
    ));
    Ok(failed == 0)
}

/// Shortens a reason to 4000 characters, because it may contain very long values.
fn short(why: &str) -> String {
    match why.char_indices().nth(REASON_MAX) {
        Some((end, _)) => format!("{}… ({} bytes)", &why[..end], why.len()),
        None => why.to_owned(),
    }
}

fn say(line: &str) {
    // Write errors, such as a closed pipe, are ignored.
    let _ = writeln!(std::io::stdout(), "{line}");
}

#[tokio::main]
async fn main() -> ExitCode {
    match run(&Flags::parse()).await {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "{error}");
            ExitCode::from(2)
        }
    }
}

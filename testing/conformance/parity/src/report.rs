//! Reads the reports of conformance runs and compares them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::Deserialize;

use crate::page::Scenario;

#[derive(Clone, Debug, Deserialize)]
pub struct ScenarioResult {
    pub id: String,
    pub result: String,
    pub reason: Option<String>,
    /// Whether `scopes.yaml` excludes the scenario for all languages of the run.
    #[serde(default)]
    pub out_of_scope: bool,
}

/// Report of one conformance run.
#[derive(Clone, Debug, Deserialize)]
pub struct Report {
    pub format: u32,
    pub languages: Vec<String>,
    pub store: String,
    pub scenarios: Vec<ScenarioResult>,
    pub must_fail: Vec<ScenarioResult>,
}

impl Report {
    pub fn load(path: &Path) -> Result<Self, String> {
        let place = |error: &dyn std::fmt::Display| format!("{error} file={}", path.display());
        let text = std::fs::read_to_string(path).map_err(|error| place(&error))?;
        let report: Self = serde_json::from_str(&text).map_err(|error| place(&error))?;
        if report.format == 1 { Ok(report) } else { Err(place(&format!("format={}", report.format))) }
    }

    pub fn actors(&self) -> String {
        self.languages.join("+")
    }

    fn excludes(&self, id: &str) -> bool {
        self.scenarios.iter().any(|line| line.id == id && line.out_of_scope)
    }

    fn with(&self, result: &str) -> BTreeSet<&str> {
        self.scenarios.iter().filter(|line| line.result == result).map(|line| line.id.as_str()).collect()
    }
}

/// Returns all problems of the reports: failures, skips without a reason, languages that passed different scenarios
/// on the same store, and languages without a report.
pub fn compare(reports: &[Report], there: &BTreeMap<&str, bool>) -> Vec<String> {
    let mut wrong = Vec::new();
    for report in reports {
        let place = format!("{} on {}", report.actors(), report.store);
        for line in report.scenarios.iter().chain(&report.must_fail) {
            let reason = line.reason.as_deref().unwrap_or_default().trim();
            match line.result.as_str() {
                "passed" => {}
                "skipped" if !reason.is_empty() => {}
                "skipped" => wrong.push(format!("{place}: skipped without a reason: {}", line.id)),
                _ => wrong.push(format!("{place}: {}: {} {reason}", line.result, line.id)),
            }
        }
        if report.must_fail.is_empty() {
            wrong.push(format!("{place}: no must_fail scenarios in the report"));
        }
    }
    let stores: BTreeSet<_> = reports.iter().map(|report| report.store.as_str()).collect();
    for store in &stores {
        let mut on_it = reports.iter().filter(|report| report.store == *store);
        let Some(first) = on_it.next() else { continue };
        for other in on_it {
            for id in first.with("passed").symmetric_difference(&other.with("passed")) {
                if first.excludes(id) || other.excludes(id) {
                    continue;
                }
                let one = first.actors();
                let two = other.actors();
                wrong.push(format!("{store}: passed with only one of {one} and {two}: {id}"));
            }
        }
        for (language, _) in there.iter().filter(|(_, is_there)| **is_there) {
            let has = reports.iter().any(|report| report.store == *store && report.languages == [*language]);
            if !has {
                wrong.push(format!("{store}: no report of {language}"));
            }
        }
    }
    if stores.is_empty() {
        wrong.push("no report given: scenarios not compared".into());
    }
    wrong
}

/// Returns scenarios that a report lacks, and reported scenarios that do not exist.
pub fn complete(reports: &[Report], scenarios: &[Scenario]) -> Vec<String> {
    let all: BTreeSet<_> = scenarios.iter().map(|scenario| scenario.id.as_str()).collect();
    let mut wrong = Vec::new();
    for report in reports {
        let played: BTreeSet<_> = report.scenarios.iter().map(|line| line.id.as_str()).collect();
        let difference = all.symmetric_difference(&played);
        wrong.extend(
            difference.map(|id| {
                format!("{} on {}: missing or unknown scenario: {id}", report.actors(), report.store)
            }),
        );
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(language: &str, lines: &[(&str, &str, Option<&str>)]) -> Report {
        let line = |(id, result, reason): &(&str, &str, Option<&str>)| ScenarioResult {
            id: (*id).into(),
            result: (*result).into(),
            reason: reason.map(Into::into),
            out_of_scope: false,
        };
        Report {
            format: 1,
            languages: vec![language.into()],
            store: "embedded".into(),
            scenarios: lines.iter().map(line).collect(),
            must_fail: vec![line(&("must/x", "passed", None))],
        }
    }

    fn there(names: &[&'static str]) -> BTreeMap<&'static str, bool> {
        ["rust", "python", "node"].into_iter().map(|name| (name, names.contains(&name))).collect()
    }

    #[test]
    fn all_languages_must_pass_the_same_scenarios() {
        let rust = report("rust", &[("a/b", "passed", None), ("a/c", "skipped", Some("no users"))]);
        let python = report("python", &[("a/b", "passed", None), ("a/c", "skipped", Some("no users"))]);
        assert_eq!(compare(&[rust.clone(), python], &there(&["rust", "python"])), Vec::<String>::new());
        let python =
            report("python", &[("a/b", "skipped", Some("not yet")), ("a/c", "skipped", Some("no users"))]);
        let wrong = compare(&[rust.clone(), python], &there(&["rust", "python"]));
        assert_eq!(wrong, ["embedded: passed with only one of rust and python: a/b"]);
        let wrong = compare(&[rust], &there(&["rust", "node"]));
        assert_eq!(wrong, ["embedded: no report of node"]);
    }

    #[test]
    fn a_language_need_not_pass_a_scenario_outside_its_scope() {
        let rust = report("rust", &[("a/b", "passed", None)]);
        let mut ruby = report("ruby", &[("a/b", "skipped", Some("fixes only"))]);
        ruby.scenarios[0].out_of_scope = true;
        assert_eq!(compare(&[rust, ruby], &there(&["rust"])), Vec::<String>::new());
    }

    #[test]
    fn failures_and_skips_without_a_reason_are_reported() {
        let rust = report("rust", &[("a/b", "skipped", Some(" ")), ("a/c", "failed", Some("step 1"))]);
        let wrong = compare(&[rust], &there(&["rust"]));
        assert_eq!(
            wrong,
            ["rust on embedded: skipped without a reason: a/b", "rust on embedded: failed: a/c step 1"]
        );
    }

    #[test]
    fn a_missing_or_empty_report_is_an_error() {
        assert_eq!(compare(&[], &there(&["rust"])).len(), 1);
        let mut mute = report("rust", &[]);
        mute.must_fail.clear();
        assert_eq!(compare(&[mute], &there(&["rust"])).len(), 1);
    }

    #[test]
    fn a_scenario_missing_from_a_report_is_an_error() {
        let scenario =
            |id: &str| Scenario { id: id.into(), about: String::new(), clauses: Vec::new(), ops: Vec::new() };
        let wrong =
            complete(&[report("rust", &[("a/b", "passed", None)])], &[scenario("a/b"), scenario("a/c")]);
        assert_eq!(wrong, ["rust on embedded: missing or unknown scenario: a/c"]);
    }
}

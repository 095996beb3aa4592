//! Generates the page `docs/parity.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::manifest::{Language, Manifest, Operation};
use crate::report::Report;

/// Heading of the last section, the only one that depends on the reports.
pub const SCENARIOS: &str = "\n## Scenarios\n";

/// A scenario, with the fields that the page needs.
#[derive(Debug)]
pub struct Scenario {
    pub id: String,
    pub about: String,
    pub clauses: Vec<String>,
    pub ops: Vec<String>,
}

/// Parses YAML 1.2, in which `no`, `on` and `y` are strings.
fn read_yaml(text: &str) -> Result<Value, serde_saphyr::Error> {
    serde_saphyr::from_str_with_options(text, serde_saphyr::options! { strict_booleans: true })
}

fn files(dir: &Path, found: &mut Vec<PathBuf>) -> Result<(), String> {
    let entries = std::fs::read_dir(dir).map_err(|error| format!("{error} folder={}", dir.display()))?;
    for entry in entries {
        let path = entry.map_err(|error| error.to_string())?.path();
        if path.is_dir() {
            files(&path, found)?;
        } else if path.extension().is_some_and(|extension| extension == "yaml") {
            found.push(path);
        }
    }
    Ok(())
}

fn ops(value: &Value, found: &mut Vec<String>) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| ops(item, found)),
        Value::Object(fields) => {
            found.extend(fields.get("op").and_then(Value::as_str).map(str::to_owned));
            if fields.contains_key("collect") {
                found.push("stream.next".into());
            }
            fields.values().for_each(|value| ops(value, found));
        }
        _ => {}
    }
}

/// Reads all scenarios, in the order of their ids.
pub fn load_scenarios(folder: &Path) -> Result<Vec<Scenario>, String> {
    let mut paths = Vec::new();
    files(folder, &mut paths)?;
    let mut scenarios = Vec::new();
    for path in paths {
        let place = |error: &dyn std::fmt::Display| format!("{error} file={}", path.display());
        let text = std::fs::read_to_string(&path).map_err(|error| place(&error))?;
        let value: Value = read_yaml(&text).map_err(|error| place(&error))?;
        let field = |name: &str| value[name].as_str().unwrap_or_default().to_owned();
        let clauses = value["clauses"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let mut found = Vec::new();
        ops(&value["steps"], &mut found);
        let clauses = clauses.map(str::to_owned).collect();
        scenarios.push(Scenario { id: field("id"), about: field("about"), clauses, ops: found });
    }
    scenarios.sort_by(|one, other| one.id.cmp(&other.id));
    Ok(scenarios)
}

fn signature(operation: &Operation) -> String {
    let arg = |arg: &crate::manifest::Arg| match &arg.default {
        None => format!("{}: {}", arg.name, arg.r#type),
        Some(default) => format!("{}: {} = {default}", arg.name, arg.r#type),
    };
    let args: Vec<_> = operation.args.iter().map(arg).collect();
    let result = operation.result.as_ref().map(|result| format!(" → {result}")).unwrap_or_default();
    format!("({}){result}", args.join(", "))
}

/// Renders the page. The output is deterministic.
pub fn page(
    manifest: &Manifest,
    there: &BTreeMap<&str, bool>,
    unplayed: &[String],
    reports: &[Report],
    scenarios: &[Scenario],
) -> String {
    let mut page = String::from(
        "# SDK parity\n\nWritten by `folkmoot-parity check --write` from `testing/conformance/api.toml`, the public \
         surfaces of the\nSDKs and the reports of `make parity`. Do not edit it.\n",
    );
    let is_there = |language: Language| there.get(language.name()).copied().unwrap_or_default();
    page.push_str("\n## Languages\n\n| language | SDK |\n|---|---|\n");
    for language in Language::ALL {
        let word = match (is_there(language), unplayed.iter().any(|one| one == language.name())) {
            (false, _) => "**absent**",
            (true, false) => "matches the manifest, and plays the scenarios",
            (true, true) => "matches the manifest; **does not play the scenarios yet**",
        };
        let _ = writeln!(page, "| {} | {word} |", language.name());
    }
    page.push_str("\n## Operations\n\nThe last column is the number of scenarios that use the operation.\n");
    let mut group = "";
    for operation in &manifest.operations {
        let (head, _) = operation.id.split_once('.').unwrap_or((&operation.id, ""));
        if head != group {
            group = head;
            let _ = writeln!(
                page,
                "\n### {group}\n\n| operation | description | {} | scenarios |",
                Language::ALL.map(Language::name).join(" | ")
            );
            let _ = writeln!(page, "|---|---|---|{}", "---|".repeat(Language::ALL.len()));
        }
        let mut row = format!("| `{}` {} | {}", operation.id, signature(operation), operation.about);
        for language in Language::ALL {
            let cell = match manifest.symbol(operation, language) {
                Err(reason) => format!("– {reason}"),
                Ok(_) if !is_there(language) => "absent".into(),
                Ok(names) => format!("`{}`", names.join("` `")),
            };
            let _ = write!(row, " | {cell}");
        }
        let count = scenarios.iter().filter(|scenario| scenario.ops.contains(&operation.id)).count();
        let count = if count == 0 { "–".into() } else { count.to_string() };
        let _ = writeln!(page, "{row} | {count} |");
    }
    page.push_str("\n## Errors\n\n| code | meaning | retryable | maybe applied |\n|---|---|---|---|\n");
    for error in &manifest.errors {
        let word = |yes: bool| if yes { "yes" } else { "no" };
        let again = word(error.retryable);
        let maybe = word(error.maybe_applied);
        let _ = writeln!(page, "| `{}` | {} | {again} | {maybe} |", error.code, error.about);
    }
    let columns: BTreeSet<_> = reports.iter().map(|report| (report.actors(), report.store.clone())).collect();
    let heads: Vec<_> = columns.iter().map(|(actors, store)| format!("{actors}, {store}")).collect();
    let _ = writeln!(page, "{SCENARIOS}\n| scenario | description | clauses | {} |", heads.join(" | "));
    let _ = writeln!(page, "|---|---|---|{}", "---|".repeat(heads.len()));
    let mut reasons: Vec<&str> = Vec::new();
    for scenario in scenarios {
        let mut row = format!("| `{}` | {} | {}", scenario.id, scenario.about, scenario.clauses.join(" "));
        for (actors, store) in &columns {
            let of = reports.iter().find(|report| report.actors() == *actors && report.store == *store);
            let line = of.and_then(|report| report.scenarios.iter().find(|line| line.id == scenario.id));
            let cell =
                match line.map(|line| (line.result.as_str(), line.reason.as_deref().unwrap_or_default())) {
                    Some(("passed", _)) => "passed".into(),
                    Some(("skipped", reason)) => {
                        let number = reasons.iter().position(|one| *one == reason).unwrap_or_else(|| {
                            reasons.push(reason);
                            reasons.len() - 1
                        });
                        format!("skipped ({})", number + 1)
                    }
                    Some((result, _)) => format!("**{result}**"),
                    None => "**not played**".into(),
                };
            let _ = write!(row, " | {cell}");
        }
        let _ = writeln!(page, "{row} |");
    }
    if !reasons.is_empty() {
        page.push_str("\nReasons for skipped scenarios:\n\n");
        for (number, reason) in reasons.iter().enumerate() {
            let _ = writeln!(page, "{}. {reason}", number + 1);
        }
    }
    page
}

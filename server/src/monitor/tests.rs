//! Checks that the exported metrics stay consistent with etcd's metric names, the dashboard, the alerts and the
//! runbook.

use std::path::Path;

use serde_json::Value;

use super::table::{METRICS, Metric};

/// etcd 3.7.4's metrics, recorded from `/metrics`: name, type, labels. Metrics that appear only in multi-member
/// clusters were taken from etcd's source code.
const ETCD_METRICS: &str = include_str!("etcd-3.7.txt");
/// The page with one section for each alert.
const RUNBOOK: &str = "docs/reference/alerts.md";
/// The page and the heading of the table that lists which etcd metrics Folkmoot lacks, and why.
const REFERENCE: &str = "docs/reference/operations.md";
const MISSING_HEADING: &str = "### Metrics of etcd that are missing";
/// The files that name the agent's metrics, without their prefix. The server doesn't depend on that crate.
const AGENT_METRICS: [&str; 2] = ["tools/agent/src/metrics.rs", "tools/agent/src/consul/http/metrics.rs"];
/// Labels that Prometheus adds to every metric.
const TARGET_LABELS: [&str; 2] = ["job", "instance"];

fn read(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn find(name: &str) -> Option<&'static Metric> {
    METRICS.iter().find(|metric| metric.name == name)
}

/// Returns the missing metrics that the reference lists. A trailing `*` matches any suffix.
fn listed_as_missing() -> Vec<String> {
    let reference = read(REFERENCE);
    let (_, section) = reference.split_once(MISSING_HEADING).expect("the reference lists missing metrics");
    let section = section.split("\n#").next().expect("has a part");
    let names = section.lines().filter_map(|line| line.strip_prefix("| `")?.split("` |").next());
    names.flat_map(|names| names.split("`, `").map(str::to_owned).collect::<Vec<_>>()).collect()
}

fn covers(pattern: &str, name: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == name, |start| name.starts_with(start))
}

#[test]
fn every_etcd_metric_is_exported_alike_or_listed_as_missing() {
    let missing = listed_as_missing();
    let mut covering = vec![false; missing.len()];
    for line in ETCD_METRICS.lines() {
        let words: Vec<&str> = line.split(' ').collect();
        let [name, metric_type, labels @ ..] = &words[..] else {
            panic!("{line:?} has no type");
        };
        let patterns: Vec<usize> =
            (0..missing.len()).filter(|index| covers(&missing[*index], name)).collect();
        match find(name) {
            Some(metric) => {
                assert_eq!((metric.metric_type.name(), metric.labels), (*metric_type, labels), "{name}");
                assert!(patterns.is_empty(), "{name} exists, and the reference lists it as missing");
            }
            None => assert!(!patterns.is_empty(), "{name} is missing, and the reference does not say why"),
        }
        patterns.into_iter().for_each(|index| covering[index] = true);
    }
    for (pattern, covers) in missing.iter().zip(covering) {
        assert!(covers, "{pattern} matches no etcd metric");
    }
}

#[test]
fn metrics_and_their_labels_are_in_alphabetical_order() {
    assert!(METRICS.is_sorted_by(|a, b| a.name < b.name));
    for metric in METRICS {
        assert!(metric.labels.is_sorted_by(|a, b| a < b), "{}", metric.name);
        assert!(metric.help.ends_with('.') && !metric.help.contains(['\n', '\\']), "{}", metric.name);
    }
}

/// Returns the metrics in a query, each with the labels that select its series. Label values must not contain commas.
fn selections(query: &str) -> Vec<(&str, Vec<&str>)> {
    const PREFIXES: [&str; 6] = ["etcd_", "folkmoot_", "grpc_", "process_", "os_fd_", "promhttp_"];
    let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let is_label = |name: &str| METRICS.iter().any(|metric| metric.labels.contains(&name));
    let mut found = Vec::new();
    let mut rest = query;
    while let Some(start) = rest.find(is_part) {
        let word = &rest[start..];
        let (name, after) = word.split_at(word.find(|c| !is_part(c)).unwrap_or(word.len()));
        let selector = after.strip_prefix('{').and_then(|after| after.split_once('}'));
        rest = selector.map_or(after, |(_, rest)| rest);
        let is_metric = PREFIXES.iter().any(|prefix| name.starts_with(prefix)) && !is_label(name);
        if selector.is_some() || is_metric {
            let labels = selector.map_or("", |(labels, _)| labels).split(',');
            let names = labels.filter_map(|label| label.split(['=', '!']).next());
            found.push((name, names.filter(|name| !name.is_empty()).collect()));
        }
    }
    found
}

fn check_query(query: &str) {
    let selections = selections(query);
    assert!(!selections.is_empty(), "no metric in {query:?}");
    for (name, labels) in selections {
        // Prometheus generates `up` itself.
        if name == "up" {
            continue;
        }
        if let Some(name) = name.strip_prefix("folkmoot_agent_") {
            let is_defined = AGENT_METRICS.iter().any(|path| read(path).contains(&format!("\"{name}\"")));
            assert!(is_defined, "the agent has no metric {name}: {query:?}");
            assert!(labels.iter().all(|label| TARGET_LABELS.contains(label)), "{query:?}");
            continue;
        }
        let base = ["_bucket", "_sum", "_count"].iter().find_map(|suffix| find(name.strip_suffix(suffix)?));
        let metric = find(name).or(base).unwrap_or_else(|| panic!("{name} does not exist: {query:?}"));
        for label in labels {
            let is_known = metric.labels.contains(&label) || TARGET_LABELS.contains(&label);
            assert!(is_known, "{name} has no label {label}: {query:?}");
        }
    }
}

#[test]
fn metric_names_are_extracted_from_queries() {
    let query = "sum by (grpc_code) (rate(a_b{job=\"etcd_no\",k!=\"y\"}[5m])) / etcd_yes > folkmoot_z{}";
    assert_eq!(selections(query), [("a_b", vec!["job", "k"]), ("etcd_yes", vec![]), ("folkmoot_z", vec![])]);
}

fn collect_queries(value: &Value, queries: &mut Vec<String>) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                match value.as_str().filter(|_| name == "expr" || name == "query") {
                    Some(query) => queries.push(query.to_owned()),
                    None => collect_queries(value, queries),
                }
            }
        }
        Value::Array(values) => values.iter().for_each(|value| collect_queries(value, queries)),
        _ => {}
    }
}

#[test]
fn the_dashboard_shows_only_metrics_that_exist() {
    let dashboard: Value = serde_json::from_str(&read("deploy/grafana-dashboard.json")).expect("is JSON");
    let mut queries = Vec::new();
    collect_queries(&dashboard, &mut queries);
    // Skip Grafana's data source variable, whose "query" is a data source type rather than PromQL.
    queries.retain(|query| query != "prometheus");
    assert!(queries.len() > 40, "{} queries", queries.len());
    queries.iter().for_each(|query| check_query(query));
}

#[test]
fn every_alert_uses_existing_metrics_and_links_to_its_runbook_section() {
    let alerts = read("deploy/alerts.yaml");
    let runbook = read(RUNBOOK);
    let mut names = Vec::new();
    for alert in alerts.split("- alert: ").skip(1) {
        let name = alert.lines().next().expect("has a name");
        let (_, query) = alert.split_once("expr: >-\n").expect("has a query");
        check_query(query.lines().next().expect("has a line"));
        let link = format!("{RUNBOOK}#{}", name.to_lowercase());
        assert!(alert.lines().any(|line| line.contains("runbook_url: ") && line.ends_with(&link)), "{name}");
        assert!(runbook.contains(&format!("\n### {name}\n")), "{name} has no runbook section");
        names.push(name);
    }
    let paragraphs = runbook.lines().filter_map(|line| line.strip_prefix("### Folkmoot"));
    assert_eq!(paragraphs.count(), names.len(), "a runbook section has no alert");
}

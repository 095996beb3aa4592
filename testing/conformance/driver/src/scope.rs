//! Reads `scopes.yaml`, which describes the SDKs that offer only a part of the contract, and selects the languages
//! for a scenario.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Deserialize;

use crate::adapter::Language;
use crate::scenario::{Scenario, read_yaml};

/// The parts of the contract that an SDK leaves out. The default leaves out nothing.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scope {
    /// Operations that the Rust actor executes in place of this SDK's actor.
    pub delegated: Vec<String>,
    /// Reasons why scenarios do not apply, by id or by a folder such as `queue/`.
    excluded: BTreeMap<String, String>,
}

impl Scope {
    fn exclusion(&self, id: &str) -> Option<&String> {
        self.excluded.iter().find(|(entry, _)| covers(entry, id)).map(|(_, reason)| reason)
    }
}

fn covers(entry: &str, id: &str) -> bool {
    if entry.ends_with('/') { id.starts_with(entry) } else { id == entry }
}

/// Reads the scopes by language. Fails if an exclusion matches none of the scenarios.
pub fn load(path: &Path, scenarios: &[Scenario]) -> Result<BTreeMap<String, Scope>, String> {
    let place = |error: &dyn std::fmt::Display| format!("{error} file={}", path.display());
    let text = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        read => read.map_err(|error| place(&error))?,
    };
    let value = read_yaml(&text).map_err(|error| place(&error))?;
    let scopes: BTreeMap<String, Scope> = serde_json::from_value(value).map_err(|error| place(&error))?;

    for entry in scopes.values().flat_map(|scope| scope.excluded.keys()) {
        if !scenarios.iter().any(|scenario| covers(entry, &scenario.id)) {
            return Err(place(&format!("exclusion matches no scenario, remove it entry={entry}")));
        }
    }
    Ok(scopes)
}

/// Returns the languages to which a scenario applies, or with a seed one of them. If it applies to none, the error is
/// the reason for skipping it.
pub fn select(languages: &[Language], id: &str, seed: Option<usize>) -> Result<Vec<Language>, String> {
    let mut applicable = Vec::new();
    let mut reasons = Vec::new();
    for language in languages {
        match language.scope.exclusion(id) {
            Some(reason) => reasons.push(reason.as_str()),
            None => applicable.push(language.clone()),
        }
    }
    if applicable.is_empty() {
        return Err(format!("out of scope: {}", reasons.join("; ")));
    }

    let Some(seed) = seed else { return Ok(applicable) };
    // Only the seed and the id select the language, so that a new scenario does not change that of the others.
    let sum: usize = id.bytes().map(usize::from).sum();
    let index = seed.wrapping_add(sum) % applicable.len();
    Ok(vec![applicable.swap_remove(index)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scenario_is_skipped_only_if_it_applies_to_no_language() {
        let mut go = Language::parse("go=actor").unwrap();
        go.scope.excluded.insert("queue/".into(), "no queues".into());
        go.scope.excluded.insert("mutex/shared".into(), "no shared locks".into());
        let languages = [go, Language::parse("rust=actor").unwrap()];
        let names = |id, seed| -> Vec<String> {
            select(&languages, id, seed).unwrap().into_iter().map(|language| language.name).collect()
        };

        for seed in [None, Some(0), Some(1)] {
            assert_eq!(names("queue/order", seed), ["rust"]);
            assert_eq!(names("mutex/shared", seed), ["rust"]);
            assert_eq!(select(&languages[..1], "queue/order", seed).unwrap_err(), "out of scope: no queues");
        }
        assert_eq!(names("mutex/shared-queue", None), ["go", "rust"]);
        assert_ne!(names("mutex/order", Some(0)), names("mutex/order", Some(1)));
    }
}

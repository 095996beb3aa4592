//! The public surface of an SDK: names such as `Client` and `Client.put`, with the names of their parameters.

pub mod node;
pub mod python;
pub mod rust;

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

/// Public names, each with the names of its parameters. The sets are empty for Rust, where options are methods of
/// builders and thus public names themselves.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Surface {
    pub names: BTreeMap<String, BTreeSet<String>>,
    /// Base types of each type. Filled only by the parsers that do not resolve inheritance themselves.
    parents: BTreeMap<String, Vec<String>>,
}

impl Surface {
    /// Runs a program that prints the names, each with its parameters, as a JSON object.
    pub fn printed_by(command: &mut Command) -> Result<Self, String> {
        let output = command.output().map_err(|error| format!("cannot run {command:?}: {error}"))?;
        let names = serde_json::from_slice(&output.stdout)
            .map_err(|_| format!("{command:?} failed: {}", String::from_utf8_lossy(&output.stderr)))?;
        Ok(Self { names, ..Self::default() })
    }

    pub fn has(&self, name: &str) -> bool {
        self.names.contains_key(name)
    }

    /// Combines two surfaces. Types in `self` replace those of the same name in `below`.
    pub fn over(mut self, below: Self) -> Self {
        let here: BTreeSet<String> = self.names.keys().filter(|name| !name.contains('.')).cloned().collect();
        let kept = below.names.into_iter().filter(|(name, _)| {
            let of = name.split('.').next().unwrap_or_default();
            !here.contains(of)
        });
        self.names.extend(kept.collect::<Vec<_>>());
        self
    }

    /// Adds the members of all ancestors to each type.
    fn inherit(&mut self) {
        for name in self.parents.keys().cloned().collect::<Vec<_>>() {
            let mut next = vec![name.clone()];
            let mut seen = BTreeSet::new();
            while let Some(of) = next.pop() {
                if !seen.insert(of.clone()) {
                    continue;
                }
                next.extend(self.parents.get(&of).into_iter().flatten().cloned());
                let prefix = format!("{of}.");
                let inside = self.names.iter().filter_map(|(member, parameters)| {
                    Some((member.strip_prefix(&prefix)?.to_owned(), parameters.clone()))
                });
                for (member, parameters) in inside.collect::<Vec<_>>() {
                    self.add(format!("{name}.{member}"), parameters);
                }
            }
        }
    }

    fn add(&mut self, name: impl Into<String>, parameters: impl IntoIterator<Item = String>) {
        self.names.entry(name.into()).or_default().extend(parameters);
    }
}

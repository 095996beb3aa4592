//! Turns the items of a configuration into single values. It parses them, so it runs only in a worker.

use std::collections::{BTreeSet, HashSet};

use folkmoot_client::recipes::config::{Lookup, Secrets};
use serde::Serialize;
use serde_json::Value;

use super::config::{MASK, hidden_text};
use super::short;

const VALUES_MAX: usize = 10_000;

#[derive(Debug, Default, Serialize)]
struct Row {
    /// The place in the tree, such as `limits.retries[0]`.
    name: String,
    text: String,
    item: String,
    /// Number of the document within the item, from 1.
    document: usize,
    /// Selects that document; `None` if the item has only one.
    profile: Option<String>,
    is_staged: bool,
    /// Whether the rollout removes it.
    is_removed: bool,
    /// Whether the row shows a single value exactly, so that a text field can edit it.
    is_editable: bool,
}

/// The table of all values of a namespace.
#[derive(Default, Serialize)]
pub struct Table {
    values: Vec<Row>,
    is_partial: bool,
    /// Item, document, name and text of each row. A rollout adds only the values that it changes.
    #[serde(skip)]
    listed: HashSet<(String, usize, String, String)>,
    /// Item, document and name of each value in the items that a rollout changes.
    #[serde(skip)]
    staged: HashSet<(String, usize, String)>,
}

impl Table {
    /// Adds the values of an item, and hides what its text would hide. Without `secrets`, all values are shown.
    pub fn add(&mut self, path: &str, value: &[u8], secrets: Option<&Secrets>, is_staged: bool) {
        let is_masked =
            secrets.is_some_and(|secrets| hidden_text(secrets, path, value).as_deref() == Some(MASK));
        let documents =
            if is_masked { None } else { secrets.unwrap_or(&Secrets::default()).documents(path, value) };
        let Some(documents) = documents else {
            let text = if is_masked { MASK } else { "(cannot be parsed)" };
            let item = short(path.as_bytes());
            return self.push(Row {
                name: item.clone(),
                text: text.into(),
                item,
                document: 1,
                is_staged,
                ..Row::default()
            });
        };

        let profiles = if documents.len() > 1 { Lookup::profiles(path, value) } else { Vec::new() };
        for (index, tree) in documents.iter().enumerate() {
            let profile = profiles.get(index).map(|text| short(text.as_bytes()));
            self.add_document(path, index + 1, profile, tree, is_staged);
        }
    }

    /// Adds a row for each leaf of `tree`, until the table is full. An empty map or list is a leaf.
    fn add_document(
        &mut self,
        path: &str,
        document: usize,
        profile: Option<String>,
        tree: &Value,
        is_staged: bool,
    ) {
        let mut pending = vec![(String::new(), tree)];
        while !self.is_partial
            && let Some((name, value)) = pending.pop()
        {
            // The stack is taken from its end, so the children go onto it in reverse.
            let text = match value {
                Value::Object(map) if !map.is_empty() => {
                    let dot = if name.is_empty() { "" } else { "." };
                    pending.extend(map.iter().rev().map(|(key, inner)| (format!("{name}{dot}{key}"), inner)));
                    continue;
                }
                Value::Array(list) if !list.is_empty() => {
                    let children = list.iter().enumerate().rev();
                    pending.extend(children.map(|(index, inner)| (format!("{name}[{index}]"), inner)));
                    continue;
                }
                Value::String(text) => short(text.as_bytes()),
                other => other.to_string(),
            };
            let is_editable = is_editable(value, &text);
            let name = short(name.as_bytes());
            let item = short(path.as_bytes());
            let profile = profile.clone();
            self.push(Row { name, text, item, document, profile, is_staged, is_removed: false, is_editable });
        }
    }

    /// Marks the values of the `changed` items that the rollout no longer has.
    pub fn mark_removals(&mut self, changed: &BTreeSet<String>) {
        for row in self.values.iter_mut().filter(|row| changed.contains(&row.item) && !self.is_partial) {
            row.is_removed = !self.staged.contains(&(row.item.clone(), row.document, row.name.clone()));
            row.is_editable &= !row.is_removed;
        }
    }

    fn push(&mut self, row: Row) {
        if row.is_staged {
            self.staged.insert((row.item.clone(), row.document, row.name.clone()));
        }
        if self.values.len() >= VALUES_MAX {
            self.is_partial = true;
            return;
        }
        let is_new = self.listed.insert((row.item.clone(), row.document, row.name.clone(), row.text.clone()));
        if is_new || !row.is_staged {
            self.values.push(row);
        }
    }
}

fn is_editable(value: &Value, shown: &str) -> bool {
    match value {
        Value::String(text) => {
            let is_secret = text == MASK || Secrets::is_encrypted("value", text.as_bytes());
            text == shown && !is_secret && !text.contains(char::is_control)
        }
        Value::Array(_) | Value::Object(_) => false,
        Value::Null | Value::Bool(_) | Value::Number(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(table: &Table) -> Vec<String> {
        let line =
            |row: &Row| format!("{}={}{}", row.name, row.text, if row.is_staged { " staged" } else { "" });
        table.values.iter().map(line).collect()
    }

    #[test]
    fn each_leaf_is_a_row_and_a_rollout_adds_only_its_changes() {
        let mut table = Table::default();
        table.add("limits.yaml", b"burst: 5\nwaits: [1, 2]", None, false);
        table.add("limits.yaml", b"burst: 5\nwaits: [1, 3]", None, true);
        let expected =
            ["limits.burst=5", "limits.waits[0]=1", "limits.waits[1]=2", "limits.waits[1]=3 staged"];
        assert_eq!(lines(&table), expected);
    }

    #[test]
    fn an_item_that_looks_like_a_secret_is_hidden_as_a_whole() {
        let mut table = Table::default();
        table.add("env.json", br#"{"name":"DB_PASSWORD","value":"x"}"#, Some(&Secrets::default()), false);
        assert_eq!(lines(&table), ["env.json=***"]);
    }
}

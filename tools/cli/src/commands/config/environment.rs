//! The environment of the command of `config exec`.
//!
//! Variables such as `BASH_ENV` make a program run code, and no list of them is complete. The command line therefore
//! bounds the names that a publisher can set.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};

use clap::{ArgGroup, Args};
use serde_json::Value;

use crate::child::{CredentialArgs, Running};
use crate::failure::{Failure, Result};
use crate::output::note;

/// Linux starts no program with a longer variable.
const VARIABLE_BYTES_MAX: usize = (128 << 10) - 2;
/// Half of the limit of macOS. The rest is left to the inherited environment.
const ENVIRONMENT_BYTES_MAX: usize = 512 << 10;
/// A pointer, the equals sign and the final zero.
const VARIABLE_OVERHEAD_BYTES: usize = 10;
/// Most bytes in the paths of all values, passed or not.
const PATHS_BYTES_MAX: usize = 16 << 20;
/// Most names in one warning.
const NOTED_NAMES_MAX: usize = 20;
/// Most characters of a name or a path in a message.
const SHOWN_CHARS_MAX: usize = 200;

/// Selects the variables that a command receives.
#[derive(Args, Clone, Default)]
#[command(group = ArgGroup::new("names").required(true).multiple(true))]
pub(super) struct EnvironmentArgs {
    /// Begin the name of each variable with this text, such as SHOP_
    #[arg(long, group = "names", value_parser = variable_name)]
    prefix: Option<String>,
    /// Pass only the variables with these full names; may be repeated
    #[arg(long, group = "names", value_name = "NAME,...", value_delimiter = ',', value_parser = variable_name)]
    only: Vec<String>,
    /// Pass variables of any name, which lets a publisher run code on this host (experimental)
    #[arg(long, group = "names", conflicts_with_all = ["prefix", "only"])]
    allow_any_name: bool,
    #[command(flatten)]
    pub credentials: CredentialArgs,
}

/// Values by the names of their variables.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Variables(BTreeMap<String, String>);

/// Returns whether a shell passes on a variable of this name. dash drops the others without a message.
fn is_portable(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_')
}

fn variable_name(text: &str) -> std::result::Result<String, &'static str> {
    if !is_portable(text) {
        return Err("expected a letter or _, followed by letters, digits and _");
    }
    Ok(text.to_owned())
}

/// Shortens a name or a path for a message.
fn shown(name: &str) -> String {
    name.chars().take(SHOWN_CHARS_MAX).collect()
}

/// Calls `visit` with the path of each value that has no values below it, until it fails.
fn for_each_leaf<'a>(
    tree: &'a Value,
    path: &mut Vec<&'a str>,
    visit: &mut impl FnMut(String, &Value) -> std::result::Result<(), String>,
) -> std::result::Result<(), String> {
    for (name, value) in tree.as_object().into_iter().flatten() {
        path.push(name);
        match value {
            Value::Object(map) if !map.is_empty() => for_each_leaf(value, path, visit)?,
            _ => visit(path.join("/"), value)?,
        }
        path.pop();
    }
    Ok(())
}

impl EnvironmentArgs {
    /// Returns the name of the variable for a path: `limits/rps` becomes `LIMITS_RPS`, after the prefix.
    fn name_of(&self, path: &str) -> String {
        let is_separator = |letter: char| letter.is_ascii() && !letter.is_ascii_alphanumeric();
        let prefix = self.prefix.as_deref().unwrap_or_default();
        format!("{prefix}{}", path.replace(is_separator, "_").to_ascii_uppercase())
    }

    /// Returns whether `--only` admits the variable. Without that flag, all are admitted.
    fn is_passed(&self, name: &String) -> bool {
        self.only.is_empty() || self.only.contains(name)
    }

    /// Returns the variables for a configuration.
    ///
    /// # Errors
    /// Fails if a value cannot arrive unchanged under a name of its own. The message contains no value.
    pub fn variables(&self, tree: &Value) -> std::result::Result<Variables, String> {
        let mut variables = BTreeMap::new();
        let mut paths = BTreeMap::new();
        let mut environment_bytes = 0;
        let mut path_bytes = 0;

        for_each_leaf(tree, &mut Vec::new(), &mut |path, value| {
            let refuse = |why: &str| Err(format!("{why} path={:?}", shown(&path)));
            // Bounds the time of this walk: a long name is repeated in each path below it. So the paths of values that
            // get no variable count too.
            path_bytes += path.len();
            if path_bytes > PATHS_BYTES_MAX {
                return refuse("names are too long for the environment, shorten them");
            }

            let name = self.name_of(&path);
            if value.is_null() || !self.is_passed(&name) {
                return Ok(());
            }
            if !is_portable(&name) {
                return refuse(
                    "name of a variable must be ASCII and not begin with a digit, rename the item",
                );
            }
            if let Some(other) = paths.insert(name.clone(), shown(&path)) {
                let why = "two values have the same variable, rename one";
                return refuse(&format!("{why} variable={} other={other:?}", shown(&name)));
            }

            let text = super::literals::text_of(value);
            let bytes = name.len() + text.len();
            environment_bytes += bytes + VARIABLE_OVERHEAD_BYTES;
            if text.contains('\0') {
                return refuse("a variable cannot hold a zero byte, encode the value");
            }
            if bytes > VARIABLE_BYTES_MAX || environment_bytes > ENVIRONMENT_BYTES_MAX {
                return refuse("values are too large for the environment, write them to a file with render");
            }

            variables.insert(name, text);
            Ok(())
        })?;
        Ok(Variables(variables))
    }

    /// Warns of the values that get no variable, and of the listed names that get no value.
    pub fn note_omitted(&self, tree: &Value) {
        let mut unlisted = Vec::new();
        let mut null = Vec::new();
        let mut missing = self.only.clone();

        // The visitor never fails.
        let _ = for_each_leaf(tree, &mut Vec::new(), &mut |path, value| {
            let name = self.name_of(&path);
            missing.retain(|listed| *listed != name);
            if !self.is_passed(&name) {
                unlisted.push(shown(&name));
            } else if value.is_null() {
                null.push(shown(&name));
            }
            Ok(())
        });

        note_names("variables not passed, because --only does not list them", &unlisted);
        note_names("variables not passed, because their values are null", &null);
        note_names("--only lists variables that the configuration lacks", &missing);
    }

    /// Starts the command with the variables for a configuration.
    ///
    /// # Errors
    /// As [`Self::variables`] and [`Running::start`].
    pub fn start(&self, command: &[OsString], tree: &Value) -> Result<Running> {
        let Variables(variables) = self.variables(tree).map_err(Failure::new)?;
        let variables = variables.iter().map(|(name, value)| (name.as_str(), OsStr::new(value)));
        Running::start_withholding(command, variables, self.credentials)
    }
}

fn note_names(fact: &str, names: &[String]) {
    if !names.is_empty() {
        let first = &names[..names.len().min(NOTED_NAMES_MAX)];
        note(&format!("{fact}; count={} names={first:?}", names.len()));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_value_has_a_variable_of_its_own_that_a_program_can_start_with() {
        let prefixed = EnvironmentArgs { prefix: Some("X_".into()), ..Default::default() };
        let tree = json!({ "a": { "b-c": 1, "d": null }, "path": ["x"], "e": "01", "1": {} });
        let expected = json!({ "X_A_B_C": "1", "X_E": "01", "X_PATH": r#"["x"]"#, "X_1": "{}" });
        assert_eq!(json!(prefixed.variables(&tree).unwrap().0), expected);

        let unbounded = EnvironmentArgs { allow_any_name: true, ..Default::default() };
        for (tree, reason) in [
            (json!({ "a": { "b": 1 }, "a_b": 2 }), r#"variable=A_B other="a/b" path="a_b""#),
            (json!({ "1a": 1 }), "digit"),
            (json!({ "é": 1 }), "ASCII"),
            (json!({ "a": "\0" }), "zero byte"),
            (json!({ "a": "x".repeat(VARIABLE_BYTES_MAX) }), "too large"),
        ] {
            let error = unbounded.variables(&tree).err().expect("is refused");
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn a_value_that_is_not_listed_is_neither_passed_nor_checked() {
        let listed = EnvironmentArgs { only: vec!["RPS".into()], ..Default::default() };
        let tree = json!({ "rps": 1, "bash_env": "$(id)", "é": "\0" });
        assert_eq!(json!(listed.variables(&tree).unwrap().0), json!({ "RPS": "1" }));
    }
}

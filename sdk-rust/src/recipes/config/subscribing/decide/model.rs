//! Converts the tree of a configuration to the caller's type, and runs the caller's validator.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use folkmoot_formats::scalars::{OCTAL_ADVICE, is_ambiguous_octal};
use folkmoot_formats::tree;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::task::JoinHandle;

use super::loaded::Loaded;
use crate::error::{Error, ErrorKind, Result};
use crate::recipes::config::releases::report::{UNUSED_NAMES_MAX, Unused};

const VALIDATE_MAX: Duration = Duration::from_secs(5);
/// Time for trying other readings. Each attempt may fix a single value, and converts all of them.
const READINGS_TIME_MAX: Duration = Duration::from_secs(10);
/// Most lines of a refusal that an error repeats.
pub(crate) const FAULTS_MAX: usize = 10;
pub(crate) const PATH_MARK: &str = " path=\"";
pub(crate) const MISFIT: &str = "invalid configuration";
pub(crate) const REJECTED: &str = "configuration rejected by the validator";

/// Why the callback of a language binding rejected a configuration. That callback both builds the typed value and
/// validates it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The configuration does not fit the type. A line that ends with ` path="a/b"` names a value at fault: if that
    /// value can also be read as a text or as a number, the callback is called again with that reading (CF-11).
    Misfit(String),
    /// The configuration fits the type, but the validator rejected it.
    Rejected(String),
}

impl Refusal {
    /// Wraps a validator's error message.
    pub fn rejected(why: impl std::fmt::Display) -> Self {
        Self::Rejected(why.to_string())
    }
}

/// What a reader knows about its model.
#[derive(Clone)]
pub(crate) struct OwnModel {
    /// The JSON Schema.
    pub schema: String,
    pub profiles: Vec<String>,
}

/// Starts the validation of a new configuration. Takes the previous configuration, if any, and the new one. A language
/// binding returns the paths for which its own model has no field.
pub(crate) type Validate<T> =
    Arc<dyn Fn(Option<Arc<T>>, Arc<T>) -> JoinHandle<Result<Vec<String>, Refusal>> + Send + Sync>;

/// Returns the typed value of `tree`. Values that the type rejects are replaced by those of `alternative`.
pub(crate) async fn accept<T: DeserializeOwned>(
    tree: &mut Value,
    alternative: &Value,
    old: Option<&Loaded<T>>,
    validate: Option<&Validate<T>>,
) -> Result<(Arc<T>, Unused)> {
    let start = tokio::time::Instant::now();
    let mut first_faults = FirstFaults::default();
    loop {
        let why = match attempt(tree, old.map(|old| old.value.clone()), validate).await {
            Ok(value) => return Ok(value),
            Err(Refusal::Misfit(why)) => why,
            Err(Refusal::Rejected(why)) => {
                let text = format!("{REJECTED}: {why}");
                return Err(Error::new(ErrorKind::Rejected, text));
            }
        };

        // Try again with the alternative reading of the values at fault. Give up if that changes none of them.
        let is_late = start.elapsed() > READINGS_TIME_MAX;
        if is_late || !first_faults.switch_readings(&why, tree, alternative) {
            let faults = why.lines().take(FAULTS_MAX).map(|line| first_faults.explain(line, tree));
            let text = format!("{MISFIT}: {}", faults.collect::<Vec<_>>().join("; "));
            return Err(Error::new(ErrorKind::InvalidConfig, text));
        }

        // This thread also renews leases.
        tokio::task::yield_now().await;
    }
}

/// Why the model rejected the first reading of each value that now has its second, by path.
#[derive(Default)]
struct FirstFaults(BTreeMap<String, Vec<String>>);

impl FirstFaults {
    /// Gives the values that `why` names their reading in `alternative`. Returns whether that changed `tree`.
    fn switch_readings(&mut self, why: &str, tree: &mut Value, alternative: &Value) -> bool {
        let mut faults = BTreeMap::<String, Vec<String>>::new();
        for (fault, path) in why.lines().filter_map(split_path) {
            faults.entry(path.to_owned()).or_default().push(fault.to_owned());
        }

        faults.retain(|path, _| tree::copy_value(tree, alternative, path));
        let has_changed = !faults.is_empty();
        self.0.extend(faults);
        has_changed
    }

    /// Adds to a line of the last refusal why the value's other reading was no way out. Either may be the true cause.
    fn explain(&self, line: &str, tree: &Value) -> String {
        let Some((fault, path)) = split_path(line) else { return line.to_owned() };
        let kind = match tree.pointer(&tree::pointer_of(path)) {
            Some(Value::String(text)) if is_ambiguous_octal(text) => {
                return format!("{fault}; {OCTAL_ADVICE}{PATH_MARK}{path}\"");
            }
            Some(Value::String(_)) => "a string",
            Some(Value::Bool(_)) => "a boolean",
            _ => "a number",
        };

        match self.0.get(path) {
            Some(first) if *first != [fault] => {
                let first = first[..first.len().min(FAULTS_MAX)].join(", ");
                format!("{first} (or, as {kind}: {fault}){PATH_MARK}{path}\"")
            }
            _ => line.to_owned(),
        }
    }
}

/// Splits a line of the form `fault path="a/b"` into the fault and the path; `None` if it names no path.
fn split_path(line: &str) -> Option<(&str, &str)> {
    line.strip_suffix('"')?.rsplit_once(PATH_MARK)
}

/// Converts `tree` to its type once, and runs the validator. Warns of values for which the type has no field.
async fn attempt<T: DeserializeOwned>(
    tree: &Value,
    old: Option<Arc<T>>,
    validate: Option<&Validate<T>>,
) -> Result<(Arc<T>, Unused), Refusal> {
    let mut unused = Vec::new();
    // `serde_ignored` prints the level of an `Option` as `?`.
    let mut ignore = |path: serde_ignored::Path<'_>| unused.push(path.to_string().replace("?.", ""));
    let value = serde_path_to_error::deserialize(serde_ignored::Deserializer::new(tree, &mut ignore))
        .map(Arc::<T>::new)
        .map_err(|error| {
            Refusal::Misfit(format!("{}{PATH_MARK}{}\"", error.inner(), place_of(error.path())))
        })?;

    unused.truncate(UNUSED_NAMES_MAX);
    if !unused.is_empty() {
        tracing::warn!(
            unused = unused.join(","),
            "the model has no field for these items; to put a file at the root, name it _ as in _.yaml"
        );
    }

    let Some(validate) = validate else { return Ok((value, Unused::new(unused))) };
    let mut check = validate(old, value.clone());
    match tokio::time::timeout(VALIDATE_MAX, &mut check).await {
        Ok(Ok(verdict)) => Ok((value, Unused::new(unused.into_iter().chain(verdict?)))),
        Ok(Err(_)) => Err(Refusal::rejected("validator panicked")),
        Err(_) => {
            check.abort();
            Err(Refusal::rejected("validator timed out after 5 s"))
        }
    }
}

/// Formats the location of a deserialization error as a slash-separated path, such as `limits/rps`.
fn place_of(path: &serde_path_to_error::Path) -> String {
    use serde_path_to_error::Segment;
    let name = |segment: &Segment| match segment {
        Segment::Map { key } => Some(key.clone()),
        Segment::Seq { index } => Some(index.to_string()),
        Segment::Enum { .. } | Segment::Unknown => None,
    };
    path.iter().filter_map(name).collect::<Vec<_>>().join("/")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    async fn error_of(first: Value, second: Value) -> String {
        let mut tree = json!({ "n": first });
        let outcome = accept::<BTreeMap<String, u8>>(&mut tree, &json!({ "n": second }), None, None).await;
        outcome.map(drop).unwrap_err().to_string()
    }

    #[tokio::test]
    async fn cf_11_an_error_has_the_true_cause_whichever_reading_shows_it() {
        assert!(error_of(json!(5000), json!("5000")).await.contains("integer `5000`, expected u8"));
        assert!(error_of(json!("+5000"), json!(5000)).await.contains("integer `5000`, expected u8"));
        assert!(error_of(json!("010"), json!(10)).await.contains(OCTAL_ADVICE));
    }
}

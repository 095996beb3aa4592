//! Converts the tree of a configuration to the caller's type, and runs the caller's validator.

use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::task::JoinHandle;

use super::reader::Loaded;
use crate::error::{Error, ErrorKind, Result};
use crate::recipes::config::formats::tree;
use crate::recipes::config::secrets::redact::SeenValues;

const VALIDATE_MAX: Duration = Duration::from_secs(5);
/// Time for trying other readings. Each attempt may mend a single value, and converts all of them.
const READINGS_TIME_MAX: Duration = Duration::from_secs(10);
const UNUSED_NAMES_MAX: usize = 100;
/// Most lines of a refusal that an error repeats.
const FAULTS_MAX: usize = 10;
const PATH_MARK: &str = " path=\"";

/// Why the callback of a language binding rejected a configuration. That callback both builds the typed value and
/// validates it.
#[doc(hidden)]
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

/// Starts the validation of a new configuration. Takes the previous configuration, if any, and the new one.
pub(super) type Validate<T> =
    Arc<dyn Fn(Option<Arc<T>>, Arc<T>) -> JoinHandle<Result<(), Refusal>> + Send + Sync>;

/// Returns the typed value of `tree`. Values that the type rejects are replaced by those of `alternative`.
pub(super) async fn accept<T: DeserializeOwned>(
    tree: &mut Value,
    alternative: &Value,
    old: Option<&Loaded<T>>,
    validate: Option<&Validate<T>>,
    seen: &SeenValues,
) -> Result<Arc<T>> {
    let old_tree = old.map_or(&Value::Null, |old| &old.tree);
    let hide = |why: &str, tree: &Value| seen.redact(why, &[tree, alternative, old_tree]);

    let start = tokio::time::Instant::now();
    loop {
        let why = match attempt(tree, old.map(|old| old.value.clone()), validate).await {
            Ok(value) => return Ok(value),
            Err(Refusal::Misfit(why)) => why,
            Err(Refusal::Rejected(why)) => {
                let text = format!("configuration rejected by the validator: {}", hide(&why, tree));
                return Err(Error::new(ErrorKind::Rejected, text));
            }
        };

        // Try again with the alternative reading of the values at fault. Give up if that changes none of them.
        let paths = why.lines().filter_map(split_path).map(|(_, path)| path);
        let is_late = start.elapsed() > READINGS_TIME_MAX;
        if is_late || !tree::copy_values(tree, alternative, paths) {
            let faults = why.lines().take(FAULTS_MAX).map(|line| match split_path(line) {
                Some((fault, path)) => format!("{} path={path:?}", hide(fault, tree)),
                None => hide(line, tree),
            });
            let text =
                format!("configuration does not fit its type: {}", faults.collect::<Vec<_>>().join("; "));
            return Err(Error::new(ErrorKind::InvalidConfig, text));
        }

        // This thread also renews leases.
        tokio::task::yield_now().await;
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
) -> Result<Arc<T>, Refusal> {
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

    let Some(validate) = validate else { return Ok(value) };
    let mut check = validate(old, value.clone());
    match tokio::time::timeout(VALIDATE_MAX, &mut check).await {
        Ok(Ok(verdict)) => verdict.map(|()| value),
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

//! Checks items against a JSON Schema. No error repeats a value (C-11).

use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};

use bytes::Bytes;
use jsonschema::error::ValidationErrorKind as Kind;
use jsonschema::{PatternOptions, ValidationError, Validator};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use super::formats::Reading;
use super::limits::expanded_bytes;
use super::tree::{self, Items, Parsed};
use crate::error::{Error, ErrorKind, Result};

const SCHEMA_BYTES_MAX: usize = 256 << 10;
/// Most pairs of a subschema and a value in one [`Walk`].
const STEPS_MAX: usize = 500_000;
const DEPTH_MAX: usize = 256;
const BACKTRACKS_MAX: usize = 100_000;
const TIME_MAX: Duration = Duration::from_secs(5);
/// The library follows chains of references by recursion.
const STACK_BYTES: usize = 256 << 20;
const FAULTS_MAX: usize = 20;
const FAULT_CHARS_MAX: usize = 300;
/// Memory of all compiled patterns of a schema, and of one.
const PATTERNS_BYTES_MAX: usize = 64 << 20;
const PATTERN_BYTES_MAX: usize = 8 << 20;
/// Most patterns in a schema. One with several counted repetitions counts once for each.
const PATTERNS_MAX: usize = 2000;
/// Memory that the library may take for a list of faults, and that it takes for one without its details.
const FAULTS_BYTES_MAX: usize = 128 << 20;
const FAULT_BYTES: usize = 256;

fn too_slow() -> Error {
    Error::invalid("schema takes too long to evaluate, simplify its references and patterns")
}

/// Parses a schema whose references a [`Walk`] can follow.
pub(super) fn parse(text: &[u8]) -> Result<Value> {
    if text.len() > SCHEMA_BYTES_MAX {
        return Err(Error::invalid(format!("schema exceeds {SCHEMA_BYTES_MAX} bytes bytes={}", text.len())));
    }
    let schema: Value = serde_json::from_slice(text)
        .map_err(|error| Error::invalid(format!("schema is not JSON: {error}")))?;
    let mut pending = vec![&schema];
    while let Some(value) = pending.pop() {
        pending.extend(value.as_array().into_iter().flatten());
        for (keyword, inner) in value.as_object().into_iter().flatten() {
            let is_local = match (&**keyword, inner.as_str()) {
                ("$ref", Some(to)) => resolve(&schema, to).is_some(),
                ("$id", Some(id)) => std::ptr::eq(value, &schema) || id.starts_with('#'),
                ("$dynamicRef" | "$recursiveRef", Some(_)) => false,
                _ => true,
            };
            if !is_local {
                let text = "schema may refer only to its own parts, as in #/$defs/name";
                return Err(Error::invalid(format!("{text} {keyword}={inner}")));
            }
            pending.push(inner);
        }
    }
    if count_patterns(&schema) > PATTERNS_MAX {
        return Err(too_slow());
    }
    Ok(schema)
}

/// Counts the patterns of a schema. Each counted repetition, as in `.{5000}`, may be compiled on its own.
fn count_patterns(schema: &Value) -> usize {
    let names = schema["patternProperties"].as_object().into_iter().flat_map(|patterns| patterns.keys());
    let own = names.map(String::as_str).chain(schema["pattern"].as_str());
    let own: usize = own.map(|pattern| pattern.matches('{').count().max(1)).sum();

    let fields = schema.as_object().into_iter().flat_map(|fields| fields.values());
    let inner = fields.chain(schema.as_array().into_iter().flatten());
    own + inner.map(count_patterns).sum::<usize>()
}

/// Returns the memory that each pattern of a schema may take.
fn pattern_bytes_max(schema: &Value) -> usize {
    PATTERN_BYTES_MAX.min(PATTERNS_BYTES_MAX / count_patterns(schema).max(1))
}

/// Returns about the memory of the faults of one subschema, if the value at `at` violates all of it.
fn fault_bytes(schema: &Value, at: &str) -> usize {
    // Each fault has a copy of its rule, and each missing name is a fault.
    let copied = ["enum", "const", "not", "pattern", "required", "dependentRequired", "dependencies"];
    let rules = copied.iter().filter_map(|keyword| schema.get(keyword));
    rules.map(|rule| expanded_bytes(rule, at.len())).fold(FAULT_BYTES + at.len(), usize::saturating_add)
}

fn resolve<'a>(root: &'a Value, reference: &str) -> Option<&'a Value> {
    root.pointer(&percent_decode_str(reference.strip_prefix('#')?).decode_utf8_lossy())
}

fn compile(schema: &Value, pattern_bytes_max: usize) -> Result<Validator> {
    let patterns = PatternOptions::fancy_regex()
        .backtrack_limit(BACKTRACKS_MAX)
        .size_limit(pattern_bytes_max)
        .dfa_size_limit(pattern_bytes_max);
    let built = jsonschema::options().offline().with_pattern_options(patterns).build(schema);
    built.map_err(|error| {
        // The library reports a pattern that is too large as one that is invalid.
        let hint = match error.kind() {
            Kind::Format { format } if format == "regex" => {
                "; if it is one, use fewer or smaller repetitions"
            }
            _ => "",
        };
        Error::invalid(format!("invalid schema: {}{hint}", describe(&error)))
    })
}

/// Checks that the schema is valid, and that each of `states` matches it.
pub(super) async fn check(schema: Bytes, states: Vec<Items>) -> Result<()> {
    let (result, receiver) = tokio::sync::oneshot::channel();
    // The library cannot be interrupted. The bounds of the walk and of patterns end the thread after a timeout.
    let thread = std::thread::Builder::new().name("folkmoot-schema".into()).stack_size(STACK_BYTES);
    let started = thread.spawn(move || result.send(check_now(&schema, &states)));
    started.map_err(|error| Error::internal(format!("no thread for the schema: {error}")))?;
    let received = tokio::time::timeout(TIME_MAX, receiver).await.map_err(|_| too_slow())?;
    received.map_err(|_| Error::internal("evaluation of the schema panicked"))?
}

fn check_now(schema: &[u8], states: &[Items]) -> Result<()> {
    let schema = parse(schema)?;
    Walk::default().secrets(&schema, &json!({}))?;
    let validator = compile(&schema, pattern_bytes_max(&schema))?;
    let start = Instant::now();
    for items in states {
        let parsed = Parsed::new(items, Reading::Default)?;
        let alternative = Parsed::new(items, Reading::Alternative)?;
        parsed.check_profiles(|named| {
            check_tree(&schema, &validator, parsed.tree(named, None)?, &alternative.tree(named, None)?, start)
        })?;
    }
    Ok(())
}

fn check_tree(
    schema: &Value,
    validator: &Validator,
    mut tree: Value,
    alternative: &Value,
    start: Instant,
) -> Result<()> {
    let mut walk = Walk::default();
    let secrets = walk.secrets(schema, &tree)?;
    if walk.fault_bytes > FAULTS_BYTES_MAX && !validator.is_valid(&tree) {
        let text =
            "configuration violates the schema, and is too large to list its faults; validate it locally";
        return Err(Error::new(ErrorKind::InvalidConfig, text));
    }
    loop {
        if start.elapsed() > TIME_MAX {
            return Err(too_slow());
        }
        let mut faults = BTreeSet::new();
        let mut mistyped = Vec::new();
        validator.iter_errors(&tree).for_each(|error| collect(&error, &secrets, &mut faults, &mut mistyped));
        if faults.is_empty() {
            return Ok(());
        }
        // As for the model of a reader, `123` may be a text and `0.50` a number (CF-11).
        if mistyped.iter().filter(|path| tree::copy_value(&mut tree, alternative, path)).count() == 0 {
            let more = (faults.len() > FAULTS_MAX).then(|| format!("and {} more", faults.len() - FAULTS_MAX));
            let faults: Vec<_> = faults.into_iter().take(FAULTS_MAX).chain(more).collect();
            let text = format!("configuration violates the schema: {}", faults.join("; "));
            return Err(Error::new(ErrorKind::InvalidConfig, text));
        }
    }
}

fn path_of(error: &ValidationError<'_>) -> String {
    error.instance_path().as_str().trim_start_matches('/').replace("~0", "~")
}

fn describe(error: &ValidationError<'_>) -> String {
    let fault = match error.kind() {
        // The library would list the elements.
        Kind::UnevaluatedItems { .. } | Kind::AdditionalItems { .. } => {
            "list has further elements".to_owned()
        }
        Kind::BacktrackLimitExceeded { .. } => "pattern takes too long to evaluate".to_owned(),
        _ => error.masked().to_string().chars().take(FAULT_CHARS_MAX).collect(),
    };
    format!("{fault} path={:?}", path_of(error))
}

/// Adds the innermost faults of an error, and the paths of the values that may fit in their other reading.
fn collect(
    error: &ValidationError<'_>,
    secrets: &BTreeSet<String>,
    faults: &mut BTreeSet<String>,
    mistyped: &mut Vec<String>,
) {
    if let Kind::AnyOf { context } | Kind::OneOfNotValid { context } = error.kind() {
        // An optional value is a choice between its type and null. Only the branch of its type says what is wrong.
        let is_other_type = |inner: &ValidationError<'_>| {
            matches!(inner.kind(), Kind::Type { .. }) && inner.instance_path() == error.instance_path()
        };
        if let Some(nearest) = context
            .iter()
            .filter(|branch| !branch.is_empty())
            .min_by_key(|branch| (branch.iter().any(is_other_type), branch.len()))
        {
            return nearest.iter().for_each(|inner| collect(inner, secrets, faults, mistyped));
        }
    }
    let is_other_type = |choice: &Value| choice.is_string() != error.instance().is_string();
    let may_fit = match error.kind() {
        Kind::Type { .. } => true,
        Kind::Constant { expected_value } => is_other_type(expected_value),
        Kind::Enum { options } => options.as_array().is_some_and(|options| options.iter().any(is_other_type)),
        _ => false,
    };
    mistyped.extend(may_fit.then(|| path_of(error)));
    // The names within a secret are secret too, as in a map of tokens.
    let at =
        format!("{}{}", error.instance_path().as_str(), if error.instance().is_object() { "/" } else { "" });
    let secret = at.match_indices('/').map(|(end, _)| &at[..end]).find(|parent| secrets.contains(*parent));
    faults.insert(match secret {
        Some(secret) => format!("a part of the secret is invalid path={:?}", secret.trim_start_matches('/')),
        None => describe(error),
    });
}

/// Returns whether a subschema marks its value as a secret.
pub(super) fn is_secret(schema: &Value) -> bool {
    schema["format"] == "password"
        || ["writeOnly", "secret", "x-secret"].iter().any(|name| schema[name] == true)
}

/// Visits each value with each subschema that may apply to it, in all branches. So it finds the secrets of invalid
/// values too, and its steps bound the work of a validation.
#[derive(Debug, Default)]
pub(super) struct Walk {
    steps: usize,
    /// Estimate of the memory of a validation in which everything fails.
    fault_bytes: usize,
    patterns: HashMap<String, Option<Validator>>,
    found: BTreeSet<String>,
}

impl Walk {
    /// Returns the JSON pointers of the secrets in `tree`. Fails once all calls together have taken too many steps.
    pub fn secrets(&mut self, schema: &Value, tree: &Value) -> Result<BTreeSet<String>> {
        self.visit(schema, schema, tree, "", 0)?;
        Ok(std::mem::take(&mut self.found))
    }

    fn step(&mut self) -> Result<()> {
        self.steps += 1;
        if self.steps > STEPS_MAX { Err(too_slow()) } else { Ok(()) }
    }

    fn visit(&mut self, root: &Value, schema: &Value, value: &Value, at: &str, depth: usize) -> Result<()> {
        self.step()?;
        if depth > DEPTH_MAX {
            return Err(too_slow());
        }
        if self.fault_bytes <= FAULTS_BYTES_MAX {
            self.fault_bytes = self.fault_bytes.saturating_add(fault_bytes(schema, at));
        }
        if is_secret(schema) {
            self.found.insert(at.to_owned());
        }
        // A validator evaluates the subschemas again to find the unevaluated values.
        let passes = 1 + ["unevaluatedProperties", "unevaluatedItems"]
            .iter()
            .filter_map(|name| schema.get(name))
            .count();
        for (keyword, inner) in std::iter::repeat_n(schema.as_object(), passes).flatten().flatten() {
            let in_place = match (&**keyword, inner) {
                ("$ref", Value::String(to)) => Vec::from_iter(resolve(root, to)),
                ("allOf" | "anyOf" | "oneOf", Value::Array(branches)) => branches.iter().collect(),
                ("dependentSchemas" | "dependencies", Value::Object(branches)) => branches.values().collect(),
                ("if" | "then" | "else" | "not", _) => vec![inner],
                _ => Vec::new(),
            };
            in_place.into_iter().try_for_each(|inner| self.visit(root, inner, value, at, depth + 1))?;
        }
        for (name, value) in value.as_object().into_iter().flatten() {
            self.step()?;
            let mut inner = Vec::from_iter(schema["properties"].get(name));
            for (pattern, matching) in schema["patternProperties"].as_object().into_iter().flatten() {
                self.step()?;
                let pattern = self
                    .patterns
                    .entry(pattern.clone())
                    .or_insert_with(|| compile(&json!({ "pattern": pattern }), pattern_bytes_max(root)).ok());
                inner.extend(
                    pattern.as_ref().is_none_or(|pattern| pattern.is_valid(&json!(name))).then_some(matching),
                );
            }
            if inner.is_empty() {
                inner.extend(
                    ["additionalProperties", "unevaluatedProperties"]
                        .iter()
                        .filter_map(|name| schema.get(name)),
                );
            }
            for inner in inner.into_iter().chain(schema.get("propertyNames")) {
                self.visit(root, inner, value, &pointer(at, name), depth + 1)?;
            }
        }
        for (index, value) in value.as_array().into_iter().flatten().enumerate() {
            self.step()?;
            let rest = || {
                ["items", "additionalItems", "unevaluatedItems"]
                    .iter()
                    .map(|name| &schema[name])
                    .find(|inner| inner.is_object())
            };
            let inner = schema["prefixItems"].get(index).or(schema["items"].get(index)).or_else(rest);
            for inner in inner.into_iter().chain(schema.get("contains")) {
                self.visit(root, inner, value, &format!("{at}/{index}"), depth + 1)?;
            }
        }
        Ok(())
    }
}

/// Appends a name to a JSON pointer.
pub(super) fn pointer(parent: &str, name: &str) -> String {
    format!("{parent}/{}", name.replace('~', "~0").replace('/', "~1"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fault(schema: &Value, items: &[(&str, &str)]) -> String {
        let items =
            items.iter().map(|(path, text)| ((*path).to_owned(), Bytes::from((*text).to_owned()))).collect();
        check_now(schema.to_string().as_bytes(), &[items])
            .err()
            .map_or_else(String::new, |error| error.message().into())
    }

    #[test]
    fn cf_15_each_fault_has_its_path_and_either_reading_may_fit() {
        let database = json!({ "properties": { "pin": { "type": "string" }, "share": { "type": "number", "maximum": 1 } } });
        let schema = json!({
            "$defs": { "db": database },
            "properties": { "db": { "anyOf": [{ "type": "null" }, { "$ref": "#/$defs/db" }] }, "v": { "enum": ["1"] } },
        });
        assert_eq!(fault(&schema, &[("db/pin", "1234"), ("db/share", "0.50"), ("v", "1")]), "");
        let text = fault(&schema, &[("db/share", "77.50"), ("v", "hunter2")]);
        assert!(text.contains(r#"maximum of 1 path="db/share""#) && text.contains(r#"path="v""#), "{text}");
        assert!(!text.contains("77") && !text.contains("hunter2"), "{text}");
    }

    #[test]
    fn cf_16_a_fault_names_nothing_within_a_secret() {
        for rule in [json!(false), json!({ "type": "integer" })] {
            let schema =
                json!({ "properties": { "db": { "writeOnly": true, "additionalProperties": rule } } });
            let text = fault(&schema, &[("db.json", r#"{"hunter2": "x"}"#)]);
            assert!(text.contains(r#"path="db""#) && !text.contains("hunter2"), "{text}");
        }
    }

    #[test]
    fn cf_15_patterns_and_faults_have_a_limit_of_memory() {
        let patterns = |count: usize| json!({ "allOf": vec![json!({ "pattern": ".{2000}" }); count] });
        assert_eq!(fault(&patterns(1), &[]), "");
        assert!(fault(&patterns(1000), &[]).contains("invalid schema"));
        assert!(fault(&patterns(3000), &[]).contains("takes too long"));

        let schema = json!({ "properties": { "a": { "items": { "enum": [1, "x".repeat(200_000)] } } } });
        let list = |element: u8| json!(vec![element; 1000]).to_string();
        assert_eq!(fault(&schema, &[("a.json", &list(1))]), "");
        assert!(fault(&schema, &[("a.json", &list(2))]).contains("too large to list"));
    }

    #[test]
    fn cf_15_other_documents_and_endless_work_are_refused() {
        for to in ["http://127.0.0.1:1/s.json", "file:///etc/passwd", "other.json", "#/missing"] {
            assert!(fault(&json!({ "items": { "$ref": to } }), &[]).contains("only to its own parts"));
        }
        let twice =
            |level: usize| json!({ "allOf": vec![json!({ "$ref": format!("#/levels/{}", level + 1) }); 2] });
        let levels: Vec<_> = (0..60).map(twice).chain([json!({})]).collect();
        for schema in [
            json!({ "$ref": "#" }),
            json!({ "levels": levels, "properties": { "a": { "$ref": "#/levels/0" } } }),
        ] {
            assert!(fault(&schema, &[("a", "1")]).contains("takes too long"));
        }
    }
}

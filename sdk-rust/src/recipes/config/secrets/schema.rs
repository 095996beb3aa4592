//! Checks items against a JSON Schema. No error repeats a value (C-11).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::mem::discriminant;
use std::time::{Duration, Instant};

use bytes::Bytes;
use folkmoot_formats::item::Reading;
use folkmoot_formats::limits::expanded_bytes;
use folkmoot_formats::scalars::{OCTAL_ADVICE, is_ambiguous_octal};
use folkmoot_formats::tree::{self, Items, Parsed};
use folkmoot_formats::{pointers, slots};
use jsonschema::error::{TypeKind, ValidationErrorKind as Kind};
use jsonschema::{JsonType, PatternOptions, ValidationError, Validator};
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use super::cipher::is_ciphertext;
use super::string_formats;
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
pub(crate) fn parse(text: &[u8]) -> Result<Value> {
    if text.len() > SCHEMA_BYTES_MAX {
        return Err(Error::invalid(format!("schema exceeds {SCHEMA_BYTES_MAX} bytes bytes={}", text.len())));
    }
    let schema: Value = serde_json::from_slice(text)
        .map_err(|error| Error::invalid(format!("schema is not JSON: {error}")))?;

    let mut pending = vec![&schema];
    while let Some(value) = pending.pop() {
        pending.extend(value.as_array().into_iter().flatten());
        for (keyword, inner) in value.as_object().into_iter().flatten() {
            if !is_local(&schema, value, keyword, inner) {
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

/// Returns whether a keyword of `subschema`, with its `argument`, refers to nothing outside of `root`.
fn is_local(root: &Value, subschema: &Value, keyword: &str, argument: &Value) -> bool {
    match (keyword, argument.as_str()) {
        ("$ref", Some(to)) => resolve(root, to).is_some(),
        ("$id", Some(id)) => std::ptr::eq(subschema, root) || id.starts_with('#'),
        ("$dynamicRef" | "$recursiveRef", Some(_)) => false,
        _ => true,
    }
}

/// Counts the patterns of a schema. Each counted repetition, as in `.{5000}`, may be compiled on its own.
fn count_patterns(schema: &Value) -> usize {
    let names = schema["patternProperties"].as_object().into_iter().flat_map(|patterns| patterns.keys());
    let patterns = names.map(String::as_str).chain(schema["pattern"].as_str());
    let own_count: usize = patterns.map(|pattern| pattern.matches('{').count().max(1)).sum();

    let fields = schema.as_object().into_iter().flat_map(|fields| fields.values());
    let inner = fields.chain(schema.as_array().into_iter().flatten());
    own_count + inner.map(count_patterns).sum::<usize>()
}

/// Returns the memory that each pattern of a schema may take.
fn pattern_bytes_max(schema: &Value) -> usize {
    let share = PATTERNS_BYTES_MAX / count_patterns(schema).max(1);
    share.min(PATTERN_BYTES_MAX)
}

/// Returns about the memory of the faults of one subschema, if the value at `at` violates all of it.
fn fault_bytes(schema: &Value, at: &str) -> usize {
    // Each fault has a copy of its rule, and each missing name is a fault.
    let copied = ["enum", "const", "not", "pattern", "required", "dependentRequired", "dependencies"];
    let rules = copied.iter().filter_map(|keyword| schema.get(keyword));
    rules.map(|rule| expanded_bytes(rule, at.len())).fold(FAULT_BYTES + at.len(), usize::saturating_add)
}

/// Returns the part of `root` that a reference such as `#/$defs/name` names; `None` if there is none.
fn resolve<'a>(root: &'a Value, reference: &str) -> Option<&'a Value> {
    root.pointer(&percent_decode_str(reference.strip_prefix('#')?).decode_utf8_lossy())
}

/// Calls `edit` with the schema, and then with each subschema that remains in it.
pub(crate) fn edit_subschemas(schema: &mut Value, edit: &impl Fn(&mut Value)) {
    if schema.is_object() {
        edit(schema);
    }
    for inner in schema.as_array_mut().into_iter().flatten() {
        edit_subschemas(inner, edit);
    }

    for (keyword, argument) in schema.as_object_mut().into_iter().flatten() {
        match (keyword.as_str(), argument) {
            ("const" | "enum" | "default" | "examples", _) => {}
            // The keys of these are names, not keywords.
            (
                "properties" | "patternProperties" | "$defs" | "definitions" | "dependentSchemas"
                | "dependencies",
                Value::Object(by_name),
            ) => by_name.values_mut().for_each(|inner| edit_subschemas(inner, edit)),
            (_, inner) => edit_subschemas(inner, edit),
        }
    }
}

fn compile(schema: &Value, pattern_bytes_max: usize) -> Result<Validator> {
    let patterns = PatternOptions::fancy_regex()
        .backtrack_limit(BACKTRACKS_MAX)
        .size_limit(pattern_bytes_max)
        .dfa_size_limit(pattern_bytes_max);
    let options =
        jsonschema::options().offline().with_pattern_options(patterns).should_validate_formats(true);
    let options = string_formats::CHECKS
        .iter()
        .fold(options, |options, (name, check)| options.with_format(*name, *check));
    options.build(schema).map_err(|error| {
        // The library reports a pattern that is too large as one that is invalid.
        let hint = match error.kind() {
            Kind::Format { format } if format == "regex" => {
                "; if it is one, use fewer or smaller repetitions"
            }
            _ => "",
        };
        Error::invalid(format!("invalid schema: {}{hint}", Fault::of(&error)))
    })
}

/// Runs work that evaluates schemas on a thread with a large stack, and gives up after the time limit.
pub(crate) async fn on_own_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let (result, receiver) = tokio::sync::oneshot::channel();
    // The library cannot be interrupted. The bounds of the walk and of patterns end the thread after a timeout.
    let thread = std::thread::Builder::new().name("folkmoot-schema".into()).stack_size(STACK_BYTES);
    let started = thread.spawn(move || drop(result.send(work())));
    started.map_err(|error| Error::internal(format!("no thread for the schema: {error}")))?;

    let received = tokio::time::timeout(TIME_MAX, receiver).await.map_err(|_| too_slow())?;
    received.map_err(|_| Error::internal("evaluation of the schema panicked"))?
}

/// Checks that the schema is valid, and that each of `states` matches it.
pub(crate) async fn check(schema: Bytes, states: Vec<Items>) -> Result<()> {
    on_own_thread(move || check_now(&schema, &states)).await
}

/// Does the work of [`check`] on the current thread, for each set of profiles that the items distinguish.
fn check_now(schema: &[u8], states: &[Items]) -> Result<()> {
    let checker = Checker::new(parse(schema)?)?;
    for items in states {
        let parsed = Parsed::new(items, Reading::Default).map_err(Error::parsing)?;
        let alternative = Parsed::new(items, Reading::Alternative).map_err(Error::parsing)?;
        let check = |named: &BTreeSet<String>| {
            let tree = |parsed: &Parsed<'_>| parsed.tree(named, None).map_err(Error::parsing);
            let faults = checker.faults(tree(&parsed)?, &tree(&alternative)?, |_, _| Vec::new())?;
            if faults.is_empty() {
                return Ok(());
            }

            let mut texts: Vec<_> = faults.iter().take(FAULTS_MAX).map(Fault::to_string).collect();
            if faults.len() > FAULTS_MAX {
                texts.push(format!("and {} more", faults.len() - FAULTS_MAX));
            }
            let text = format!("configuration violates the schema: {}", texts.join("; "));
            Err(Error::new(ErrorKind::InvalidConfig, text))
        };
        for (named, field) in parsed.profile_choices().map_err(Error::parsing)? {
            check(&named).map_err(|error| Error::new(error.kind(), error.message().to_owned() + &field))?;
        }
    }
    Ok(())
}

/// A compiled schema. Its time limit counts from its creation.
pub(crate) struct Checker {
    schema: Value,
    validator: Validator,
    start: Instant,
}

impl Checker {
    /// Compiles a schema from [`parse`].
    pub fn new(mut schema: Value) -> Result<Self> {
        // The walk fails for a schema that is too expensive, before the library compiles it.
        Walk::default().marked(&schema, &json!({}))?;
        edit_subschemas(&mut schema, &string_formats::allow_seconds);
        let validator = compile(&schema, pattern_bytes_max(&schema))?;
        Ok(Self { schema, validator, start: Instant::now() })
    }

    /// Validates one tree. A value of the wrong type is tried again with its reading in `alternative`, and then with
    /// each that `convert` returns for its JSON pointer and its first reading.
    pub fn faults(
        &self,
        mut tree: Value,
        alternative: &Value,
        convert: impl Fn(&str, &Value) -> Vec<Value>,
    ) -> Result<BTreeSet<Fault>> {
        let mut walk = Walk::default();
        let secrets = walk.marked(&self.schema, &tree)?;
        if walk.fault_bytes > FAULTS_BYTES_MAX && !self.validator.is_valid(&tree) {
            let text =
                "configuration violates the schema, and is too large to list its faults; validate it locally";
            return Err(Error::new(ErrorKind::InvalidConfig, text));
        }

        let mut untried = BTreeMap::new();
        loop {
            if self.start.elapsed() > TIME_MAX {
                return Err(too_slow());
            }

            let mut faults = BTreeSet::new();
            let mut mistyped = BTreeSet::new();
            for error in self.validator.iter_errors(&tree) {
                collect(&error, &secrets, &mut faults, &mut mistyped);
            }

            let mut has_new_reading = false;
            for path in mistyped {
                let pointer = tree::pointer_of(&path);
                let Some(first) = tree.pointer(&pointer) else { continue };
                let is_first_reading = !untried.contains_key(&path);
                let conversions =
                    untried.entry(path.clone()).or_insert_with(|| convert(&pointer, first).into_iter());

                // As for the model of a reader, `123` may be a text and `0.50` a number (CF-11).
                if is_first_reading && tree::copy_value(&mut tree, alternative, &path) {
                    has_new_reading = true;
                } else if let Some((value, next)) = tree.pointer_mut(&pointer).zip(conversions.next()) {
                    *value = next;
                    has_new_reading = true;
                }
            }
            if !has_new_reading {
                return Ok(faults);
            }
        }
    }
}

/// A violation of a schema, without the value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Fault {
    pub text: String,
    /// The place of the value, such as `limits/rps`.
    pub path: String,
    pub kind: FaultKind,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FaultKind {
    /// The object lacks this key.
    Missing(String),
    /// The object has keys that it must not have.
    Surplus,
    /// A text stands in place of a list or an object.
    NoDocument,
    Other,
}

impl Fault {
    fn of(error: &ValidationError<'_>) -> Self {
        let needs =
            |wanted| matches!(error.kind(), Kind::Type { kind: TypeKind::Single(only) } if *only == wanted);
        let kind = match error.kind() {
            Kind::Required { property } => FaultKind::Missing(slots::written_text(property)),
            Kind::AdditionalProperties { .. } => FaultKind::Surplus,
            _ if error.instance().is_string() && (needs(JsonType::Array) || needs(JsonType::Object)) => {
                FaultKind::NoDocument
            }
            _ => FaultKind::Other,
        };
        Self { text: describe(error), path: path_of(error), kind }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} path={:?}", self.text, self.path)
    }
}

/// Returns the path of the faulty value, in the form that [`tree::copy_value`] takes.
fn path_of(error: &ValidationError<'_>) -> String {
    error.instance_path().as_str().trim_start_matches('/').replace("~0", "~")
}

/// Describes a fault without the value.
fn describe(error: &ValidationError<'_>) -> String {
    let fault = match error.kind() {
        // The library would list the elements.
        Kind::UnevaluatedItems { .. } | Kind::AdditionalItems { .. } => {
            "list has further elements".to_owned()
        }
        Kind::BacktrackLimitExceeded { .. } => "pattern takes too long to evaluate".to_owned(),
        _ => error.masked().to_string().chars().take(FAULT_CHARS_MAX).collect(),
    };

    let may_need_number =
        matches!(error.kind(), Kind::Type { .. } | Kind::Constant { .. } | Kind::Enum { .. });
    if may_need_number && error.instance().as_str().is_some_and(is_ambiguous_octal) {
        return format!("{fault}; {OCTAL_ADVICE}");
    }
    fault
}

/// Returns whether a ciphertext is the cause of a fault. Its value was checked before the encryption.
fn is_about_ciphertext(error: &ValidationError<'_>) -> bool {
    let is_encrypted = |value: &Value| value.as_str().is_some_and(is_ciphertext);
    match error.kind() {
        // No value is allowed at this place.
        Kind::FalseSchema => false,
        Kind::AnyOf { context } | Kind::OneOfNotValid { context } => {
            context.iter().any(|branch| !branch.is_empty() && branch.iter().all(is_about_ciphertext))
        }
        Kind::Contains => error.instance().as_array().is_some_and(|list| list.iter().any(is_encrypted)),
        _ => is_encrypted(error.instance()),
    }
}

/// Adds the innermost faults of an error, and the paths of the values that may fit in their other reading.
fn collect(
    error: &ValidationError<'_>,
    secrets: &BTreeSet<String>,
    faults: &mut BTreeSet<Fault>,
    mistyped: &mut BTreeSet<String>,
) {
    if is_about_ciphertext(error) {
        return;
    }

    if let Kind::AnyOf { context } | Kind::OneOfNotValid { context } = error.kind() {
        // An optional value is a choice between its type and null. Only the branch of its type says what is wrong.
        let is_other_type = |inner: &ValidationError<'_>| {
            matches!(inner.kind(), Kind::Type { .. }) && inner.instance_path() == error.instance_path()
        };
        let failed = context.iter().filter(|branch| !branch.is_empty());
        // In a tagged union, the tag selects the branch.
        let is_other_tag = |inner: &ValidationError<'_>| {
            matches!(inner.kind(), Kind::Constant { .. }) && inner.instance_path() != error.instance_path()
        };
        let nearest = failed.min_by_key(|branch| {
            (branch.iter().any(is_other_type), branch.iter().any(is_other_tag), branch.len())
        });
        if let Some(nearest) = nearest {
            for inner in nearest {
                collect(inner, secrets, faults, mistyped);
            }
            return;
        }
    }

    // Another reading gives the value another type, so it fixes only a mismatch of that kind.
    let is_other_type = |choice: &Value| discriminant(choice) != discriminant(error.instance().as_ref());
    let may_fit = match error.kind() {
        Kind::Type { .. } => true,
        Kind::Constant { expected_value } => is_other_type(expected_value),
        Kind::Enum { options } => options.as_array().is_some_and(|options| options.iter().any(is_other_type)),
        _ => false,
    };
    if may_fit {
        mistyped.insert(path_of(error));
    }

    // The names within a secret are secret too, as in a map of tokens.
    let mut at = error.instance_path().as_str().to_owned();
    if error.instance().is_object() {
        // The fault of an object may name its keys, so the object counts among its own parents.
        at.push('/');
    }
    let mut parents = at.match_indices('/').map(|(end, _)| &at[..end]);
    let fault = match parents.find(|parent| secrets.contains(*parent)) {
        Some(secret) => Fault {
            text: "a part of the secret is invalid".to_owned(),
            path: secret.trim_start_matches('/').to_owned(),
            kind: FaultKind::Other,
        },
        None => Fault::of(error),
    };
    faults.insert(fault);
}

/// Returns whether a subschema marks its value as a secret.
pub(crate) fn is_secret(schema: &Value) -> bool {
    schema["format"] == "password"
        || ["writeOnly", "secret", "x-secret"].iter().any(|name| schema[name] == true)
}

/// Visits each value with each subschema that may apply to it, in all branches. So it finds the secrets of invalid
/// values too, and its steps bound the work of a validation.
#[derive(Debug)]
pub(crate) struct Walk {
    /// Selects the subschemas whose values are collected.
    is_marked: fn(&Value) -> bool,
    steps: usize,
    /// Estimate of the memory of a validation in which everything fails.
    fault_bytes: usize,
    patterns: HashMap<String, Option<Validator>>,
    found: BTreeSet<String>,
}

impl Default for Walk {
    fn default() -> Self {
        Self::marking(is_secret)
    }
}

impl Walk {
    /// Returns a walk that looks for another mark than that of secrets.
    pub fn marking(is_marked: fn(&Value) -> bool) -> Self {
        Self { is_marked, steps: 0, fault_bytes: 0, patterns: HashMap::new(), found: BTreeSet::new() }
    }

    /// Returns the JSON pointers of the marked values in `tree`. Fails once all calls together have taken too many steps.
    pub fn marked(&mut self, schema: &Value, tree: &Value) -> Result<BTreeSet<String>> {
        self.visit(schema, schema, tree, "", 0)?;
        Ok(std::mem::take(&mut self.found))
    }

    pub fn step(&mut self) -> Result<()> {
        self.steps += 1;
        if self.steps > STEPS_MAX { Err(too_slow()) } else { Ok(()) }
    }

    /// Visits `value`, which lies at the JSON pointer `at`, with the subschema `schema` of `root`, and then all values
    /// within it. Collects the secrets and the estimated memory of faults.
    fn visit(&mut self, root: &Value, schema: &Value, value: &Value, at: &str, depth: usize) -> Result<()> {
        self.step()?;
        if depth > DEPTH_MAX {
            return Err(too_slow());
        }

        if self.fault_bytes <= FAULTS_BYTES_MAX {
            self.fault_bytes = self.fault_bytes.saturating_add(fault_bytes(schema, at));
        }
        if (self.is_marked)(schema) {
            self.found.insert(at.to_owned());
        }

        // A validator evaluates the subschemas again to find the unevaluated values.
        let passes = 1 + present(schema, &["unevaluatedProperties", "unevaluatedItems"]).count();
        for _ in 0..passes {
            for (keyword, argument) in schema.as_object().into_iter().flatten() {
                for inner in subschemas_in_place(root, keyword, argument) {
                    self.visit(root, inner, value, at, depth + 1)?;
                }
            }
        }

        for (name, value) in value.as_object().into_iter().flatten() {
            self.step()?;
            for inner in self.subschemas_of_property(root, schema, name)? {
                self.visit(root, inner, value, &pointers::join(at, name), depth + 1)?;
            }
        }

        for (index, value) in value.as_array().into_iter().flatten().enumerate() {
            self.step()?;
            for inner in subschemas_of_element(schema, index) {
                self.visit(root, inner, value, &format!("{at}/{index}"), depth + 1)?;
            }
        }
        Ok(())
    }

    /// Returns the subschemas that may apply to the property `name` of an object.
    pub fn subschemas_of_property<'a>(
        &mut self,
        root: &Value,
        schema: &'a Value,
        name: &str,
    ) -> Result<Vec<&'a Value>> {
        let mut subschemas = Vec::from_iter(schema["properties"].get(name));
        for (pattern, subschema) in schema["patternProperties"].as_object().into_iter().flatten() {
            self.step()?;
            if self.may_match(root, pattern, name) {
                subschemas.push(subschema);
            }
        }

        if subschemas.is_empty() {
            subschemas.extend(present(schema, &["additionalProperties", "unevaluatedProperties"]));
        }
        subschemas.extend(schema.get("propertyNames"));
        Ok(subschemas)
    }

    /// Returns whether `name` matches a pattern of the schema `root`. A pattern that cannot be compiled may match any
    /// name.
    fn may_match(&mut self, root: &Value, pattern: &str, name: &str) -> bool {
        let compile = || compile(&json!({ "pattern": pattern }), pattern_bytes_max(root)).ok();
        let compiled = self.patterns.entry(pattern.to_owned()).or_insert_with(compile);
        compiled.as_ref().is_none_or(|compiled| compiled.is_valid(&json!(name)))
    }
}

/// Returns the arguments of those `keywords` that the schema has.
fn present<'a>(schema: &'a Value, keywords: &'static [&'static str]) -> impl Iterator<Item = &'a Value> {
    keywords.iter().filter_map(|keyword| schema.get(keyword))
}

/// Returns the subschemas of a keyword that apply to the same value as the keyword's schema.
pub(crate) fn subschemas_in_place<'a>(root: &'a Value, keyword: &str, argument: &'a Value) -> Vec<&'a Value> {
    match (keyword, argument) {
        ("$ref", Value::String(to)) => Vec::from_iter(resolve(root, to)),
        ("allOf" | "anyOf" | "oneOf", Value::Array(branches)) => branches.iter().collect(),
        ("dependentSchemas" | "dependencies", Value::Object(branches)) => branches.values().collect(),
        ("if" | "then" | "else" | "not", _) => vec![argument],
        _ => Vec::new(),
    }
}

/// Returns the subschemas that may apply to the element at `index` of a list.
pub(crate) fn subschemas_of_element(schema: &Value, index: usize) -> impl Iterator<Item = &Value> {
    let by_position = schema["prefixItems"].get(index).or(schema["items"].get(index));
    let for_the_rest =
        || present(schema, &["items", "additionalItems", "unevaluatedItems"]).find(|inner| inner.is_object());
    by_position.or_else(for_the_rest).into_iter().chain(schema.get("contains"))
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
    fn cf_11_a_number_is_refused_if_octal_and_decimal_differ() {
        for number in 0..0o100 {
            let padded = format!("0{number:o}");
            let is_ambiguous = padded.parse() != Ok(number);
            let as_number = json!({ "properties": { "k": { "const": number } } });
            let as_text = json!({ "properties": { "k": { "const": padded } } });

            for (path, key) in [("k", ""), ("_.yaml", "k: "), ("_.properties", "k="), ("_.env", "k=")] {
                let check = |schema, text: &str| fault(schema, &[(path, &format!("{key}{text}"))]);
                assert_eq!(check(&as_text, &padded), "");
                assert_eq!(check(&as_number, &format!("{number:#o}")), "");

                let refusal = check(&as_number, &padded);
                assert_eq!(refusal.is_empty(), !is_ambiguous, "{path} {padded}");
                assert_eq!(refusal.contains("0o400"), is_ambiguous, "{refusal}");
            }
        }
    }

    #[test]
    fn cf_15_each_draft_checks_formats_and_refuses_nothing_that_a_model_accepts() {
        let formats: [(&str, &[&str], &[&str]); 8] = [
            ("uri", &["https://bücher.example/a b", "redis://:p@h"], &["not a url", "example.com/a:b"]),
            ("duration", &["30", "0.50", "PT1M", "-P1D", "01:30:00", "30s"], &["soon"]),
            ("timedelta", &["30", "PT1M", "1 day, 01:30:00", "2d"], &["30s", "d"]),
            (
                "date-time",
                &["2027-01-10", "2027-01-10 08:00", "1800000000"],
                &["2027-13-01T00:00:00Z", "now"],
            ),
            ("time", &["08:00", "08:00:01.5Z", "3600"], &["25:00", "8am"]),
            (
                "uuid",
                &["urn:uuid:00000000-0000-0000-0000-00000000000a", "0123456789abcdef0123456789ABCDEF"],
                &["0-1"],
            ),
            ("ipv4", &["10.0.0.1"], &["10.0.0"]),
            ("email", &["Kim <kim@example.com>"], &["kim"]),
        ];
        for draft in
            ["https://json-schema.org/draft/2020-12/schema", "http://json-schema.org/draft-07/schema#"]
        {
            for (format, valid, invalid) in formats {
                let schema = json!({ "$schema": draft, "properties": { "k": { "type": "string", "format": format } } });
                valid.iter().for_each(|text| assert_eq!(fault(&schema, &[("k", text)]), "", "{text}"));
                invalid
                    .iter()
                    .for_each(|text| assert!(fault(&schema, &[("k", text)]).contains(format), "{text}"));
            }
        }

        let timeout = json!({ "properties": { "k": { "type": "string", "format": "duration" } } });
        assert_eq!(fault(&timeout, &[("k.json", "30")]), "");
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

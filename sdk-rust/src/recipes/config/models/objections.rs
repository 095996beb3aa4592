//! Decides what the models of the readers have against a change. In doubt, a model accepts it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use folkmoot_formats::item::Reading;
use folkmoot_formats::tree::{self, Items};
use folkmoot_formats::{edit, pointers};
use serde_json::{Value, json};

use super::model::{Model, trees};
use super::outline::{self, describing, name_of};
use super::{CONVERTS, UNCHECKED, conversions};
use crate::error::Result;
use crate::recipes::config::secrets::schema::{self, Checker, Fault, FaultKind, Walk};

/// Number of the faults, names or readers that one sentence lists.
const LISTED_MAX: usize = 10;
/// A model's further unknown names are ignored.
const UNKNOWN_MAX: usize = 100;
const NAME_BYTES_MAX: usize = 100;
/// From 0 to 1. Two swapped letters among three reach it.
const SIMILARITY_MIN: f64 = 0.6;

/// A change, as the readers with one model would receive it.
pub(crate) struct Trial {
    pub model: Arc<Model>,
    pub readers: BTreeSet<String>,
    /// The items of the namespaces that they extend; `None` if those cannot be read.
    pub bases: Option<Arc<[Items]>>,
    pub before: Items,
    pub after: Items,
}

/// The readers that a change reaches.
#[derive(Default)]
pub(crate) struct Audience {
    pub trials: Vec<Trial>,
    /// Whether one of them has no model, and so may use any name.
    pub has_untyped: bool,
    /// Whether one has a model that isn't available, and so may accept anything.
    pub has_undecided: bool,
}

/// What the models have against a change, in whole sentences. They repeat no value.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Objections {
    /// Those that all models share.
    pub unanimous: Vec<String>,
    pub others: Vec<String>,
}

/// What one model has against a change.
struct Verdict {
    faults: Vec<Fault>,
    /// The JSON pointers that it has no field for, each with a hint.
    unknown: BTreeMap<String, String>,
}

impl Verdict {
    fn ignores(&self, pointer: &str) -> bool {
        self.unknown.keys().any(|unknown| is_within(pointer, unknown))
    }
}

fn is_within(pointer: &str, parent: &str) -> bool {
    pointer.strip_prefix(parent).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn listed(texts: impl IntoIterator<Item = String>, separator: &str) -> String {
    let mut texts = Vec::from_iter(BTreeSet::from_iter(texts));
    if let Some(more @ 1..) = texts.len().checked_sub(LISTED_MAX) {
        texts.truncate(LISTED_MAX);
        texts.push(format!("and {more} more"));
    }
    texts.join(separator)
}

impl Audience {
    /// Asks each model. This needs the stack of [`schema::on_own_thread`].
    pub fn objections(&self) -> Objections {
        let mut is_decided = !self.has_undecided;
        let mut verdicts = Vec::new();
        for trial in &self.trials {
            match trial.verdict() {
                Ok(verdict) => verdicts.extend(verdict.map(|verdict| (verdict, &trial.readers))),
                Err(error) => {
                    tracing::debug!(%error, "model of a reader cannot be evaluated");
                    is_decided = false;
                }
            }
        }

        let mut objections = Objections::default();
        let mut names = BTreeMap::new();
        for (pointer, hint) in verdicts.iter().flat_map(|(verdict, _)| &verdict.unknown) {
            if is_decided && verdicts.iter().all(|(verdict, _)| verdict.ignores(pointer)) {
                let best: &mut &String = names.entry(name_of(pointer)).or_insert(hint);
                *best = hint.max(*best);
            }
        }
        let has_names = !names.is_empty();
        let names = listed(names.into_iter().map(|(name, hint)| name + hint), ", ");
        if has_names && self.has_untyped {
            objections.others.push(format!("only a reader without a model may use the setting {names}"));
        } else if has_names {
            objections.unanimous.push(format!("no running reader has the setting {names}"));
        }

        let rejecting = Vec::from_iter(verdicts.iter().filter(|(verdict, _)| !verdict.faults.is_empty()));
        // A model that forbids unknown names would repeat them.
        let is_news = |fault: &&Fault| fault.kind != FaultKind::Surplus || objections.unanimous.is_empty();
        let faults = rejecting.iter().flat_map(|(verdict, _)| &verdict.faults).filter(is_news);
        let faults = listed(faults.map(sentence), "; ");
        if faults.is_empty() {
            return objections;
        }

        if is_decided && rejecting.len() == verdicts.len() {
            objections.unanimous.push(format!("the running readers would reject this: {faults}"));
        } else {
            let readers = listed(rejecting.iter().flat_map(|(_, readers)| *readers).cloned(), ", ");
            objections.others.push(format!("some readers ({readers}) would reject this: {faults}"));
        }
        objections
    }
}

fn pointer_of(fault: &Fault) -> String {
    if fault.path.is_empty() { String::new() } else { tree::pointer_of(&fault.path) }
}

fn sentence(fault: &Fault) -> String {
    let pointer = pointer_of(fault);
    let name = name_of(&pointer);
    match (&fault.kind, fault.text.strip_prefix("value ")) {
        (FaultKind::Missing(key), _) => format!("{} is required", name_of(&pointers::join(&pointer, key))),
        (FaultKind::NoDocument, _) => {
            format!("{name} must be a list or a map, so set the item {}.json", fault.path)
        }
        _ if name.is_empty() => fault.text.clone(),
        (_, Some(rest)) => format!("{name} {rest}"),
        (_, None) => format!("{name}: {}", fault.text),
    }
}

impl Trial {
    /// Returns `None` if the change makes no difference to these readers.
    fn verdict(&self) -> Result<Option<Verdict>> {
        let bases = self.bases.as_deref().unwrap_or_default();
        let trees_of = |items| trees(Reading::Default, &self.model.profiles, bases, items);
        let after = trees_of(&self.after)?;
        let before = trees_of(&self.before).unwrap_or_else(|_| (json!({}), json!({})));
        if before == after {
            return Ok(None);
        }

        let checker = Checker::new(checked_part(&self.model.schema))?;
        let faults_of = |(tree, alternative): &(Value, Value)| {
            let lenient = Walk::marking(|inner| inner[CONVERTS] == true).marked(&self.model.schema, tree)?;
            let convert = |pointer: &str, value: &Value| {
                let is_lenient = lenient.iter().any(|parent| is_within(pointer, parent));
                if is_lenient { conversions::of(value) } else { Vec::new() }
            };
            checker.faults(tree.clone(), alternative, convert)
        };

        // A change may leave a fault as it is, or else two of them could only be repaired together.
        let earlier = faults_of(&before)?;
        let is_new = |fault: &Fault| {
            let [old, new] = [&before.0, &after.0].map(|tree| tree.pointer(&pointer_of(fault)));
            !earlier.contains(fault) || (old != new && new.is_some_and(edit::is_single))
        };
        let is_certain = |fault: &Fault| self.bases.is_some() || !matches!(fault.kind, FaultKind::Missing(_));
        let faults =
            faults_of(&after)?.into_iter().filter(|fault| is_new(fault) && is_certain(fault)).collect();

        let root = &self.model.schema;
        let mut search = NameSearch { root, walk: Walk::default(), unknown: Vec::new() };
        search.visit(vec![root], &after.0, Some(&before.0), "")?;
        let known = Vec::from_iter(outline::settings(root)?.into_iter().map(|setting| setting.pointer));
        let with_hint = |(pointer, value): (String, &Value)| (pointer.clone(), hint(&pointer, value, &known));
        Ok(Some(Verdict { faults, unknown: search.unknown.into_iter().map(with_hint).collect() }))
    }
}

/// Returns the schema without the parts that don't tell what the reader accepts.
fn checked_part(schema: &Value) -> Value {
    let mut schema = schema.clone();
    schema::edit_subschemas(&mut schema, &|inner| {
        if inner[UNCHECKED] == true {
            *inner = json!({});
        }
        // A reader takes the first choice that fits, even if others do too.
        if let Some(keywords) = inner.as_object_mut()
            && let Some(choices) = keywords.remove("oneOf")
        {
            keywords.entry("anyOf").or_insert(choices);
        }
    });
    schema
}

/// Finds the new and changed values for which a model has no field.
struct NameSearch<'a, 'v> {
    root: &'a Value,
    walk: Walk,
    unknown: Vec<(String, &'v Value)>,
}

impl<'a, 'v> NameSearch<'a, 'v> {
    fn visit(
        &mut self,
        start: Vec<&'a Value>,
        value: &'v Value,
        before: Option<&Value>,
        at: &str,
    ) -> Result<()> {
        if before == Some(value) || edit::is_single(value) {
            return Ok(());
        }
        let all = describing(&mut self.walk, self.root, start)?;
        let takes_anything = |inner: &&Value| {
            let is_free_map =
                inner["type"] == "object" && inner.as_object().is_some_and(|rules| rules.len() == 1);
            is_free_map || inner[UNCHECKED] == true || **inner == json!({})
        };
        if all.iter().any(takes_anything) {
            return Ok(());
        }

        for (index, inner) in value.as_array().into_iter().flatten().enumerate() {
            let start = all.iter().flat_map(|outer| schema::subschemas_of_element(outer, index)).collect();
            self.visit(start, inner, before.and_then(|list| list.get(index)), &format!("{at}/{index}"))?;
        }

        let has_fields = all.iter().any(|inner| inner.get("properties").is_some());
        for (key, inner) in value.as_object().into_iter().flatten() {
            let old = before.and_then(|map| map.get(key));
            // Folkmoot itself reads the settings of profiles.
            let is_for_profiles = at.is_empty() && key.split('.').next() == Some("spring");
            if old == Some(inner) || is_for_profiles {
                continue;
            }

            let mut start = Vec::new();
            for outer in &all {
                self.walk.step()?;
                start.extend(self.walk.subschemas_of_property(self.root, outer, key)?);
            }
            start.retain(|inner| **inner != false);
            if !start.is_empty() {
                self.visit(start, inner, old, &pointers::join(at, key))?;
            } else if has_fields && self.unknown.len() < UNKNOWN_MAX && adds_values(old, inner) {
                self.unknown.push((pointers::join(at, key), inner));
            }
        }
        Ok(())
    }
}

/// Returns whether `new` has a value that `old` lacks. The removal of an unknown value is always welcome.
fn adds_values(old: Option<&Value>, new: &Value) -> bool {
    match (old, new) {
        (Some(old), Value::Object(map)) => map.iter().any(|(key, inner)| adds_values(old.get(key), inner)),
        _ => old != Some(new),
    }
}

/// Returns what may have been meant by an unknown name, in parentheses; empty if nothing is near.
fn hint(pointer: &str, value: &Value, known: &[String]) -> String {
    let last_key = |pointer: &str| pointers::keys(pointer).last().unwrap_or_default();
    let is_at_root = |key: &String| known.iter().any(|setting| is_within(setting, &pointers::join("", key)));
    if pointers::keys(pointer).count() == 1 && value.as_object().is_some_and(|map| map.keys().any(is_at_root))
    {
        return " (to put a file at the root, name it _ as in _.yaml)".to_owned();
    }
    let nested = pointer.replace('.', "/");
    if known.contains(&nested) {
        return format!(" (that's one key with dots; to nest it, set {})", &nested[1..]);
    }
    if pointer.len() > NAME_BYTES_MAX {
        return String::new();
    }

    // The groups of settings are candidates too.
    let parents =
        known.iter().flat_map(|setting| setting.match_indices('/').skip(1).map(|(end, _)| &setting[..end]));
    let candidates = BTreeSet::from_iter(known.iter().map(String::as_str).chain(parents));
    let [name, key] = [name_of(pointer), last_key(pointer)].map(|text| text.to_lowercase());
    let similarity = |candidate: &str| {
        let whole = strsim::normalized_damerau_levenshtein(&name, &name_of(candidate).to_lowercase());
        // The name may be right, but in the wrong group.
        if last_key(candidate).to_lowercase() == key { whole.max(SIMILARITY_MIN) } else { whole }
    };

    let candidates =
        candidates.into_iter().filter(|other| other.len() <= NAME_BYTES_MAX && !is_within(pointer, other));
    let best =
        candidates.map(|other| (similarity(other), other)).max_by(|one, other| one.0.total_cmp(&other.0));
    match best {
        Some((score, other)) if score >= SIMILARITY_MIN => format!(" (did you mean {}?)", name_of(other)),
        _ => String::new(),
    }
}

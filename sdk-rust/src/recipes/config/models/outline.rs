//! Lists the settings that a JSON Schema declares.

use std::collections::HashSet;

use folkmoot_formats::pointers;
use folkmoot_formats::slots::written_text;
use serde::Serialize;
use serde_json::{Value, json};

use crate::error::Result;
use crate::recipes::config::secrets::schema::{self, Walk};

pub(crate) const SETTINGS_MAX: usize = 2000;
/// A deeper object is one setting.
const DEPTH_MAX: usize = 16;
const CHOICES_MAX: usize = 100;
const TEXT_CHARS_MAX: usize = 500;
/// zod gives this bound to every integer.
const SAFE_INTEGER_MAX: f64 = 9_007_199_254_740_991.0;

/// The kind of control that edits a setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs)]
pub enum SettingKind {
    #[default]
    Text,
    Integer,
    Number,
    Boolean,
    Choice,
    /// A list or a map.
    Document,
}

/// A single value, a list or a map that a schema names.
#[derive(Clone, Debug, Default)]
pub(crate) struct Declared {
    /// Its JSON pointer in the tree.
    pub pointer: String,
    pub kind: SettingKind,
    /// Describes its values, as in `integer, 1 to 100`.
    pub type_name: String,
    pub choices: Vec<String>,
    pub description: String,
    /// The pointers of its other names, from the keyword `x-aliases`.
    pub aliases: Vec<String>,
    /// Its default for each level at which the tree may end. A model that has `db = Db(host="a")` uses that only while
    /// nothing below `db` is set, and else the defaults of the fields.
    pub defaults: Vec<Option<Value>>,
    pub is_required: bool,
}

impl Declared {
    /// Puts `value` at the place of this setting.
    pub fn insert_into(&self, tree: &mut Value, value: Value) {
        let place = pointers::keys(&self.pointer).fold(tree, |parent, key| {
            if !parent.is_object() {
                *parent = json!({});
            }
            &mut parent[key]
        });
        *place = value;
    }
}

/// Returns the dotted path of a JSON pointer, in the form that `config set` takes.
pub(crate) fn name_of(pointer: &str) -> String {
    let level =
        |key: String| if key.contains(['.', '/', '[']) { format!("[{key}]") } else { format!(".{key}") };
    String::from_iter(pointers::keys(pointer).map(level)).trim_start_matches('.').to_owned()
}

/// Returns `start`, and all subschemas that describe the same value through references and choices.
pub(super) fn describing<'a>(
    walk: &mut Walk,
    root: &'a Value,
    start: Vec<&'a Value>,
) -> Result<Vec<&'a Value>> {
    let mut seen = HashSet::new();
    let mut all = start;
    let mut next = 0;
    while let Some(&current) = all.get(next) {
        next += 1;
        for (keyword, argument) in current.as_object().into_iter().flatten() {
            walk.step()?;
            if !matches!(keyword.as_str(), "if" | "not") {
                let inner = schema::subschemas_in_place(root, keyword, argument);
                all.extend(inner.into_iter().filter(|inner| seen.insert(std::ptr::from_ref(*inner))));
            }
        }
    }
    Ok(all)
}

/// Returns the first [`SETTINGS_MAX`] settings of a schema, in its order.
pub(crate) fn settings(root: &Value) -> Result<Vec<Declared>> {
    let mut outline = Outline { root, walk: Walk::default(), groups: Vec::new(), found: Vec::new() };
    let is_in_all_choices = true;
    outline.visit(vec![root], is_in_all_choices, Declared { is_required: true, ..Declared::default() })?;
    Ok(outline.found)
}

struct Outline<'a> {
    root: &'a Value,
    walk: Walk,
    /// The subschemas of the objects around the current value. One that repeats is a recursive type.
    groups: Vec<&'a Value>,
    found: Vec<Declared>,
}

impl<'a> Outline<'a> {
    /// Adds the settings at or below `place`, which has the defaults of its parent. A field that only some choices of a
    /// union have gets no default of its own.
    fn visit(&mut self, start: Vec<&'a Value>, is_in_all_choices: bool, mut place: Declared) -> Result<()> {
        let all = describing(&mut self.walk, self.root, start)?;
        if !place.pointer.is_empty() {
            let own = all.iter().find_map(|inner| inner.get("default")).filter(|_| is_in_all_choices);
            let key = pointers::keys(&place.pointer).last().unwrap_or_default();
            let within = |parent: &Option<Value>| parent.as_ref()?.as_object()?.get(&key).or(own).cloned();
            place.defaults = place.defaults.iter().map(within).chain([own.cloned()]).collect();
            place.is_required &= own.is_none();
        }

        let has_fields =
            |inner: &&Value| inner["properties"].as_object().is_some_and(|fields| !fields.is_empty());
        let groups = Vec::from_iter(all.iter().copied().filter(has_fields));
        let is_recursive =
            groups.iter().any(|group| self.groups.iter().any(|outer| std::ptr::eq(*outer, *group)));
        if groups.is_empty() || is_recursive || self.groups.len() >= DEPTH_MAX {
            if !place.pointer.is_empty() {
                self.found.push(describe(&all, place));
            }
            return Ok(());
        }

        self.groups.push(groups[0]);
        let mut seen = HashSet::new();
        for (name, _) in groups.iter().filter_map(|group| group["properties"].as_object()).flatten() {
            if self.found.len() >= SETTINGS_MAX || !seen.insert(name) {
                continue;
            }
            groups.iter().try_for_each(|_| self.walk.step())?;

            let requires =
                |group: &&Value| group["required"].as_array().into_iter().flatten().any(|one| one == name);
            let field = Declared {
                pointer: pointers::join(&place.pointer, name),
                defaults: place.defaults.clone(),
                is_required: place.is_required && groups.iter().all(requires),
                ..Declared::default()
            };
            let start = Vec::from_iter(groups.iter().filter_map(|group| group["properties"].get(name)));
            let is_in_all_choices = start.len() == groups.len();
            self.visit(start, is_in_all_choices, field)?;
        }
        self.groups.pop();
        Ok(())
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

/// Completes a setting from all the subschemas that describe it.
fn describe(all: &[&Value], place: Declared) -> Declared {
    let mut choices = Vec::new();
    let mut types: Vec<(String, SettingKind)> = Vec::new();
    for inner in all {
        let listed = inner["enum"].as_array().into_iter().flatten().chain(inner.get("const"));
        let mut listed = listed.filter(|choice| !choice.is_null()).peekable();
        if listed.peek().is_some() {
            choices.extend(
                listed.take(CHOICES_MAX - choices.len()).map(|choice| shortened(&written_text(choice))),
            );
            continue;
        }

        let names = inner["type"].as_array().into_iter().flatten().chain([&inner["type"]]);
        for described in names.filter_map(|name| type_of(name.as_str()?, inner)) {
            if types.len() < CHOICES_MAX && !types.contains(&described) {
                types.push(described);
            }
        }
    }

    let kind = match &types[..] {
        [] if !choices.is_empty() && choices.len() < CHOICES_MAX => SettingKind::Choice,
        [(_, kind)] if choices.is_empty() => *kind,
        _ => SettingKind::Text,
    };
    let alternatives = Vec::from_iter(types.into_iter().map(|(name, _)| name).chain(choices.iter().cloned()));
    let type_name =
        if alternatives.is_empty() { "any".to_owned() } else { shortened(&alternatives.join(" | ")) };
    let description =
        all.iter().find_map(|inner| inner["description"].as_str()).map(shortened).unwrap_or_default();

    let (parent, _) = place.pointer.rsplit_once('/').unwrap_or_default();
    let names = all.iter().filter_map(|inner| inner["x-aliases"].as_array()).flatten().take(CHOICES_MAX);
    let aliases = names.filter_map(|name| Some(pointers::join(parent, name.as_str()?))).collect();
    Declared { kind, type_name, choices, description, aliases, ..place }
}

/// Describes one type of a subschema; `None` for null.
fn type_of(name: &str, schema: &Value) -> Option<(String, SettingKind)> {
    let (text, kind) = match (name, schema["format"].as_str()) {
        ("null", _) => return None,
        ("integer", _) => return Some((format!("integer{}", range_of(schema)), SettingKind::Integer)),
        ("number", _) => return Some((format!("number{}", range_of(schema)), SettingKind::Number)),
        ("boolean", _) => ("boolean", SettingKind::Boolean),
        ("array", _) => ("list", SettingKind::Document),
        ("object", _) => ("map", SettingKind::Document),
        (_, Some("uri" | "multi-host-uri")) => ("URL", SettingKind::Text),
        (_, Some("timedelta")) => ("duration", SettingKind::Text),
        (_, None | Some("password")) => ("string", SettingKind::Text),
        (_, Some(format)) => (format, SettingKind::Text),
    };
    Some((shortened(text), kind))
}

fn range_of(schema: &Value) -> String {
    let bound = |keyword: &str| schema[keyword].as_f64().filter(|bound| bound.abs() < SAFE_INTEGER_MAX);
    if let Some((least, most)) = bound("minimum").zip(bound("maximum")) {
        return format!(", {least} to {most}");
    }
    let signs = [("minimum", ">="), ("exclusiveMinimum", ">"), ("maximum", "<="), ("exclusiveMaximum", "<")];
    signs.iter().filter_map(|(keyword, sign)| Some(format!(", {sign} {}", bound(keyword)?))).collect()
}

//! Spring's names of properties, and its rule for a document that overrides another.

use std::collections::{HashMap, HashSet};

use serde_json::{Map, Value};

/// Most spellings of one property that are kept when it is overridden. Each gets a copy of the new value.
const SPELLINGS_MAX: usize = 4;

/// One level in the name of a property.
#[derive(Clone, Copy)]
pub struct Segment<'a> {
    /// The name or the index, without brackets.
    pub text: &'a str,
    /// Whether it stands in brackets.
    pub is_bracketed: bool,
}

impl Segment<'_> {
    /// Returns the position in a list that a segment such as `[2]` names; `None` for any other, also `[02]`.
    pub fn index(self) -> Option<usize> {
        let index: usize = self.text.parse().ok()?;
        let is_index = self.is_bracketed && index.to_string() == self.text;
        is_index.then_some(index)
    }
}

/// Splits a name such as `a.b[0][c.d]`. A bracket that is never closed is a part of the last segment.
pub fn segments(name: &str) -> impl Iterator<Item = Segment<'_>> {
    let mut pending = Some(name);
    std::iter::from_fn(move || {
        let name = pending?;
        let (text, rest) = match name.strip_prefix('[') {
            Some(inner) => inner.split_once(']').unwrap_or((name, "")),
            None => name.split_at(name.find(['.', '[']).unwrap_or(name.len())),
        };
        pending = (!rest.is_empty()).then(|| rest.strip_prefix('.').unwrap_or(rest));
        Some(Segment { text, is_bracketed: name.starts_with('[') })
    })
}

/// Appends a key to a name.
pub fn join(parent: &str, key: &str) -> String {
    let dot = if parent.is_empty() || key.starts_with('[') { "" } else { "." };
    format!("{parent}{dot}{key}")
}

/// Returns the form in which all spellings of a name are equal: `a.max-size[0]` becomes `a/maxsize/0/`.
pub fn uniform(name: &str) -> String {
    let mut form = String::new();
    for Segment { text, is_bracketed } in segments(name) {
        let text =
            if is_bracketed { text.to_owned() } else { text.replace(['-', '_'], "").to_ascii_lowercase() };
        // Escape as in a JSON pointer, so that a slash only ever ends a segment.
        form += &text.replace('~', "~0").replace('/', "~1");
        form.push('/');
    }
    form
}

/// Returns a key of a format that Spring does not read. Outside brackets, Spring would drop its special characters.
pub fn protect(key: &str) -> String {
    let is_safe = |next: char| next.is_ascii_alphanumeric() || "-._".contains(next);
    let mut before_brackets = key.chars().take_while(|next| *next != '[');
    if before_brackets.all(is_safe) { key.to_owned() } else { format!("[{key}]") }
}

/// Adds the values of a tree as texts, with names such as `a.b[0]`. `spell` converts each key.
pub fn flatten(name: &str, value: &Value, spell: fn(&str) -> String, properties: &mut Map<String, Value>) {
    let text = match value {
        Value::Object(map) => {
            for (key, value) in map {
                flatten(&join(name, &spell(key)), value, spell, properties);
            }
            return;
        }
        Value::Array(list) if !list.is_empty() => {
            for (index, value) in list.iter().enumerate() {
                flatten(&format!("{name}[{index}]"), value, spell, properties);
            }
            return;
        }
        Value::Array(_) | Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) => value.to_string(),
    };
    properties.insert(name.to_owned(), text.into());
}

/// Passes each value other than an object to `keep`, with its name. Also removes the objects that this empties.
pub fn retain(map: &mut Map<String, Value>, parent: &str, keep: &mut impl FnMut(&str, &mut Value) -> bool) {
    map.retain(|key, value| match value {
        Value::Object(inner) if inner.is_empty() => true,
        Value::Object(inner) => {
            retain(inner, &join(parent, key), keep);
            !inner.is_empty()
        }
        _ => keep(&join(parent, key), value),
    });
}

/// Returns the uniform name of the outermost list in a name, and the index in it: `a/` and 2 for `a[2].b[0]`. Brackets
/// that hold no number, as in `a[key]`, are skipped.
fn list_of(name: &str) -> Option<(String, usize)> {
    name.match_indices('[').find_map(|(start, _)| {
        let rest = &name[start + 1..];
        let (digits, _) = rest.split_once(|next: char| !next.is_ascii_digit())?;
        if !rest[digits.len()..].starts_with(']') {
            return None;
        }
        let index = digits.parse().ok()?;
        Some((uniform(&name[..start]), index))
    })
}

/// Returns the uniform names of the lists that are written element by element. Without `a[0]`, `a[404]` is a map.
fn indexed_lists(map: &mut Map<String, Value>) -> HashSet<String> {
    let mut lists = HashSet::new();
    // `retain` only visits the names here: the closure keeps every value.
    retain(map, "", &mut |name, _| {
        if let Some((list, 0)) = list_of(name) {
            lists.insert(list);
        }
        true
    });
    lists
}

/// The new value of a property.
struct Replacement {
    value: Value,
    /// Number of spellings that have received it.
    uses: usize,
}

/// Sets the values of `base` that `over` has under any spelling, and removes the lists that `over` replaces. Returns the
/// names in `over` whose values were used.
fn update(base: &mut Map<String, Value>, over: &mut Map<String, Value>) -> HashSet<String> {
    let old_lists = indexed_lists(base);
    let new_lists = indexed_lists(over);

    // Index `over`, without removing anything: its values by name, and the first spelling of each uniform name.
    let mut values = HashMap::new();
    let mut spellings = HashMap::new();
    retain(over, "", &mut |name, value| {
        values.insert(name.to_owned(), Replacement { value: value.clone(), uses: 0 });
        spellings.entry(uniform(name)).or_insert_with(|| name.to_owned());
        true
    });

    retain(base, "", &mut |name, value| {
        // A list is replaced as a whole, so its old elements go.
        if let Some((list, _)) = list_of(name)
            && old_lists.contains(&list)
            && (new_lists.contains(&list) || spellings.contains_key(&list))
        {
            return false;
        }

        let form = uniform(name);
        // A value that `over` does not set stays, unless a list replaces it.
        let Some(first) = spellings.get(&form) else { return !new_lists.contains(&form) };
        let spelling = if values.contains_key(name) { name } else { first };
        let replacement = values.get_mut(spelling).expect("each spelling has a value");
        // Each spelling in `base` gets a copy of the value, so those beyond the limit are removed instead.
        if replacement.uses == SPELLINGS_MAX {
            return false;
        }
        replacement.uses += 1;
        value.clone_from(&replacement.value);
        true
    });

    values.into_iter().filter(|(_, replacement)| replacement.uses > 0).map(|(name, _)| name).collect()
}

/// Overrides flat properties. Both spellings of a name remain, because a placeholder may need the exact one.
pub fn override_properties(base: &mut Map<String, Value>, mut over: Map<String, Value>) {
    if !base.is_empty() {
        update(base, &mut over);
    }
    base.extend(over);
}

/// Overrides a tree. A value keeps the place and the spelling that it has in `base`.
pub fn override_tree(base: &mut Map<String, Value>, mut over: Map<String, Value>) {
    if !base.is_empty() {
        let used = update(base, &mut over);
        retain(&mut over, "", &mut |name, _| !used.contains(name));
    }
    add_all(base, over);
}

fn add_all(map: &mut Map<String, Value>, new: Map<String, Value>) {
    for (key, value) in new {
        add(map, key, value);
    }
}

/// Adds a value without discarding another. If `a` has both a value and the key `b` below it, that key becomes `a.b`.
fn add(map: &mut Map<String, Value>, key: String, value: Value) {
    let displaced = match (map.entry(key.clone()).or_insert(Value::Null), value) {
        (Value::Object(old), Value::Object(new)) => return add_all(old, new),
        (Value::Object(_), Value::Null) => return,
        // The old value keeps the key, so the new object has no place.
        (old, new @ Value::Object(_)) if !old.is_null() => new,
        (old, new) => std::mem::replace(old, new),
    };

    // The entries of a displaced object move up, under joined names. Any other displaced value is overridden.
    if let Value::Object(below) = displaced {
        for (inner, value) in below {
            add(map, join(&key, &inner), value);
        }
    }
}

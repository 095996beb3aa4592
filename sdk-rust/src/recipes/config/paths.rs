//! Decides whether a name is an item or a dotted path, and finds the value that a path addresses (CF-27).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use bytes::Bytes;
use folkmoot_formats::edit::{self, Position};
use folkmoot_formats::item::{self, Item, Reading};
use folkmoot_formats::slots::written_text;
use folkmoot_formats::tree::{Changes, Items};
use folkmoot_formats::{pointers, spring};
use serde_json::Value;

use crate::error::{Error, ErrorKind, Result};

/// The suffixes of the formats that can hold several values.
pub const DOCUMENT_SUFFIXES: [&str; 6] = ["json", "toml", "yaml", "yml", "properties", "env"];

/// What a name such as `app.env` refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameKind {
    /// A whole item.
    Item,
    /// A single value by its dotted path, wherever it is stored.
    Path,
}

impl FromStr for NameKind {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        match text {
            "item" => Ok(Self::Item),
            "path" => Ok(Self::Path),
            _ => Err(Error::invalid(format!("kind must be item or path kind={text:?}"))),
        }
    }
}

/// Chooses among the meanings of a name. The default refuses a name that has several.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lookup {
    /// By default, a name is an item if it ends in a format's suffix, has a slash or exists. Any other is a path.
    pub kind: Option<NameKind>,
    /// Selects the document with this `on-profile`, or with an empty text the one that has none. Only for paths.
    pub profile: Option<String>,
}

/// An item, or a single value within one.
#[derive(Clone)]
pub struct Found {
    /// Name of the item.
    pub item: String,
    /// The whole item, or the text of the value without its quotes. An encrypted secret is its ciphertext.
    pub value: Bytes,
    /// The whole item.
    pub(crate) stored: Bytes,
    /// JSON pointer of the value in the namespace's tree; `None` for a whole item.
    pub(crate) pointer: Option<String>,
}

/// Omits the value, which may be a secret.
impl std::fmt::Debug for Found {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Found").field("item", &self.item).finish_non_exhaustive()
    }
}

/// A stored value that a path may address.
struct Match {
    item: String,
    /// JSON pointer of the item in the namespace's tree.
    place: String,
    position: Position,
    on_profile: String,
    /// `None` for a list or an object.
    value: Option<Value>,
    /// Whether its keys are spelled as in the path. For Spring, `poolSize` is also `pool-size`.
    is_exact: bool,
}

impl Match {
    fn is_null(&self) -> bool {
        self.value == Some(Value::Null)
    }
}

enum Target {
    /// An item, which need not exist.
    Item(String),
    /// A single value within a document.
    Value(Match),
    /// A path without a value.
    Missing,
}

fn is_document(name: &str) -> bool {
    DOCUMENT_SUFFIXES.contains(&&*item::suffix(name))
}

fn has_format(name: &str) -> bool {
    is_document(name) || item::suffix(name) == "txt"
}

fn refuse(why: &str, path: &str, item: &str) -> Error {
    Error::new(ErrorKind::InvalidConfig, format!("{why} path={path:?} item={item:?}"))
}

impl Lookup {
    /// Returns the profile that selects each document of an item; none if the item cannot be parsed.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn profiles(name: &str, bytes: &[u8]) -> Vec<String> {
        let Ok(item) = item::parse(name, bytes, Reading::Written) else { return Vec::new() };
        item.settings().map(|settings| settings.on_profile.clone()).collect()
    }

    /// Returns the item or the value that `name` addresses among the `items` of a namespace.
    ///
    /// # Errors
    /// [`InvalidArgument`](ErrorKind::InvalidArgument) if this lookup must choose among several meanings;
    /// [`InvalidConfig`](ErrorKind::InvalidConfig) if a path does not lead to one single value.
    pub fn find(&self, items: &[(String, Bytes)], name: &str) -> Result<Option<Found>> {
        let items = Items::from_iter(items.iter().cloned());
        Ok(match self.target_among(&items, name)? {
            Target::Missing => None,
            Target::Item(item) => {
                let stored = items.get(&item).cloned();
                stored.map(|stored| Found { item, value: stored.clone(), stored, pointer: None })
            }
            Target::Value(Match { item, place, position, value, .. }) => Some(Found {
                value: written_text(&value.unwrap_or_default()).into(),
                stored: items[&item].clone(),
                pointer: Some(place + &position.pointer),
                item,
            }),
        })
    }

    /// Returns a note for the user, if setting `name` may not do what they expect.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn note(&self, items: &[(String, Bytes)], name: &str) -> Option<String> {
        let items = Items::from_iter(items.iter().cloned());
        match self.target_among(&items, name).ok()? {
            Target::Missing if self.flat_place(&items, &mut BTreeMap::new(), name).is_some() => None,
            Target::Missing => {
                let item = self.new_item(name).ok().filter(|item| item != name)?;
                Some(format!("no value has this path yet, so it becomes a new item; item={item:?}"))
            }
            Target::Value(Match { on_profile, .. }) if self.profile.is_none() && !on_profile.is_empty() => {
                Some(format!("only readers with this profile receive the value; profile={on_profile:?}"))
            }
            Target::Item(_) | Target::Value(_) => None,
        }
    }

    fn target_among(&self, items: &Items, name: &str) -> Result<Target> {
        let matches = self.search(items, &[name])?.pop().unwrap_or_default();
        let target = self.target(items, name, matches)?;
        if matches!(target, Target::Missing) {
            check_readable(items, name)?;
        }
        Ok(target)
    }

    pub(crate) fn is_always_path(&self) -> bool {
        self.kind == Some(NameKind::Path) || self.profile.is_some()
    }

    /// Returns whether `name` is an item, whatever the namespace holds.
    pub(crate) fn is_always_item(&self, name: &str) -> bool {
        let has_slash = spring::segments(name).any(|level| !level.is_bracketed && level.text.contains('/'));
        !self.is_always_path() && (self.kind == Some(NameKind::Item) || has_slash || name.is_empty())
    }

    /// Returns the matches of each name. Holds one parsed item at a time, and skips invalid ones so that they can be fixed.
    fn search(&self, items: &Items, names: &[&str]) -> Result<Vec<Vec<Match>>> {
        if self.kind == Some(NameKind::Item) && self.profile.is_some() {
            return Err(Error::invalid("a profile selects a value, not a whole item; omit the profile"));
        }

        let mut matches = Vec::from_iter(names.iter().map(|_| Vec::new()));
        let paths = Vec::from_iter(names.iter().filter(|name| !self.is_always_item(name)));
        for (item_name, bytes) in
            items.iter().filter(|(item, _)| paths.iter().any(|path| may_hold(item, path)))
        {
            let Ok(item) = item::parse(item_name, bytes, Reading::Written) else { continue };
            for (name, matches) in names.iter().zip(&mut matches) {
                matches.extend(matches_in(item_name, &item, name));
            }
        }
        Ok(matches)
    }

    /// Decides what `name` addresses. `matches` are the values that it would address as a path.
    fn target(&self, items: &Items, name: &str, matches: Vec<Match>) -> Result<Target> {
        if self.is_always_item(name) {
            return Ok(Target::Item(name.to_owned()));
        }
        let looks_like_item = has_format(name) || items.contains_key(name);
        if self.is_always_path() || !looks_like_item {
            return self.choose(name, matches);
        }

        let is_other_value = |found: &&Match| {
            let is_the_item = found.item == name && found.position.pointer.is_empty();
            found.is_exact && found.value.is_some() && !found.is_null() && !is_the_item
        };
        match matches.iter().find(is_other_value) {
            None => Ok(Target::Item(name.to_owned())),
            Some(found) => Err(Error::invalid(format!(
                "name is both an item and the path of a value; choose with --kind item or --kind path, or the option \
                 kind of an SDK name={name:?} value_in={:?}",
                found.item
            ))),
        }
    }

    /// Picks the one value that a path addresses.
    fn choose(&self, path: &str, mut matches: Vec<Match>) -> Result<Target> {
        // An item that is named like the path is only the last resort, because the caller has asked for the path.
        if matches.iter().any(|found| found.is_exact && found.item != path && !found.is_null()) {
            matches.retain(|found| found.item != path);
        }
        // Another item may fill an empty value.
        let filled = matches.iter().find(|found| found.is_exact && !found.is_null());
        if let Some(item) = filled.map(|found| found.item.clone()) {
            matches.retain(|found| !found.is_null() || found.item == item);
        }

        let Some(first) = matches.first() else { return Ok(Target::Missing) };
        let exact_items = matches.iter().filter(|found| found.is_exact).map(|found| found.item.clone());
        let exact_items = BTreeSet::from_iter(exact_items);
        if exact_items.is_empty() {
            let why =
                "the stored key differs in case, dashes or underscores; spell the path as the item does";
            return Err(refuse(why, path, &first.item));
        }
        // Another spelling overrides a value only within its item.
        matches.retain(|found| exact_items.contains(&found.item));

        let profiles = BTreeSet::from_iter(matches.iter().map(|found| found.on_profile.clone()));
        let problem = match &self.profile {
            None if profiles.len() > 1 => Some("several profiles have this value"),
            Some(profile) if !profiles.contains(profile) => Some("only other profiles have this value"),
            _ => None,
        };
        if let Some(problem) = problem {
            return Err(Error::invalid(format!(
                "{problem}; choose one with --profile, or the option profile of an SDK, where \"\" is the document \
                 without a profile path={path:?} profiles={:?}",
                Vec::from_iter(profiles)
            )));
        }
        matches.retain(|found| self.profile.as_ref().is_none_or(|profile| *profile == found.on_profile));

        let Some(found) = matches.pop() else { return Ok(Target::Missing) };
        if found.value.is_none() {
            let why = "path leads to a list or an object; name one value in it, as in a.b or a[0], or use the whole item";
            return Err(refuse(why, path, &found.item));
        }
        if let Some(other) = matches.first() {
            let why = format!("value is stored more than once, remove one copy other={:?}", other.item);
            return Err(refuse(&why, path, &found.item));
        }
        Ok(if is_document(&found.item) { Target::Value(found) } else { Target::Item(found.item) })
    }

    /// Returns the name of the item that stores a new value: `a/b` for `a.b`.
    fn new_item(&self, path: &str) -> Result<String> {
        let is_name = |level: spring::Segment<'_>| {
            !level.text.is_empty() && !level.text.contains(['/', '[', ']']) && level.index().is_none()
        };
        let name = Vec::from_iter(spring::segments(path).map(|level| level.text)).join("/");
        let has_profile = self.profile.as_ref().is_some_and(|profile| !profile.is_empty());
        if has_profile || has_format(&name) || path.ends_with('.') || !spring::segments(path).all(is_name) {
            return Err(Error::invalid(format!(
                "path has no value, and a new one cannot have a profile, an index, a stray bracket, a slash or an \
                 empty name; add it to its file, or create an item with --kind item path={path:?}"
            )));
        }
        Ok(name)
    }

    /// Returns the item and the position of a new value that an item of its own would put elsewhere in the tree. That is
    /// so if its nearest map has flat keys such as `com.acme.a`, or lies below one. `parsed` keeps the items for the
    /// next path.
    fn flat_place<'a>(
        &self,
        items: &'a Items,
        parsed: &mut BTreeMap<&'a str, Option<Item>>,
        path: &str,
    ) -> Option<(String, Position)> {
        let segments = Vec::from_iter(spring::segments(path));
        let levels = Vec::from_iter(segments.iter().map(|level| level.text));
        let profile = self.profile.as_deref().unwrap_or_default();
        if levels.len() < 2 {
            return None;
        }

        // The nearest map in any item: the number of the levels below it, and the flat place that it offers.
        let mut nearest = (levels.len(), None);
        for (name, bytes) in items {
            // Another item may create a map by its place alone.
            let names = name.split('/').zip(&levels).take_while(|(name, level)| name == *level).count();
            let is_folder = names < name.split('/').count() && names < levels.len();
            if is_folder && levels.len() - names < nearest.0 {
                nearest = (levels.len() - names, None);
            }
            // The keys of the other formats nest at their dots.
            let has_flat_keys = matches!(&*item::suffix(name), "yaml" | "yml" | "json" | "toml");
            if !may_hold(name, path) {
                continue;
            }
            let item = parsed.entry(name).or_insert_with(|| item::parse(name, bytes, Reading::Written).ok());
            let Some(item) = item else { continue };
            let whole_path = Rest { levels: &levels, is_exact: true };
            let Some(rest) = item.names().into_iter().try_fold(whole_path, Rest::below) else { continue };

            let documents = item.documents.iter().enumerate();
            for (index, document) in documents.filter(|(_, document)| document.settings.on_profile == profile)
            {
                let Some((pointer, below)) = nearest_map(&document.value, rest) else { continue };
                // At the root, flat keys such as `server.port` say nothing about other names.
                let stem = if below.len() == levels.len() { format!("{}.", below[0]) } else { String::new() };
                let is_flat_entry = |(key, value): (&String, &Value)| {
                    key.contains('.') && key.starts_with(&stem) && edit::is_single(value)
                };
                let mut in_all_documents =
                    item.documents.iter().filter_map(|any| any.value.pointer(&pointer)?.as_object());
                let has_flat = below.len() > 1 && in_all_documents.any(|map| map.iter().any(is_flat_entry));
                let is_flat =
                    has_flat_keys && (has_flat || pointers::keys(&pointer).any(|key| key.contains('.')));
                let position =
                    Position { document: index, pointer: pointers::join(&pointer, &below.join(".")) };
                if below.len() < nearest.0 || (below.len() == nearest.0 && is_flat) {
                    nearest = (below.len(), is_flat.then(|| (name.clone(), position)));
                }
            }
        }

        let is_plain = |level: &spring::Segment<'_>| !level.text.is_empty() && !level.is_bracketed;
        nearest
            .1
            .filter(|_| !path.ends_with('.') && segments[levels.len() - nearest.0..].iter().all(is_plain))
    }

    /// Resolves the names of a publication against the `stored` items. `whole` are its changes that are always items.
    pub(crate) fn resolve(&self, stored: &Items, named: &Changes, whole: &Changes) -> Result<Resolved> {
        // A publication may move a value out of an item that it removes or replaces.
        let is_replaced =
            |item: &String| whole.contains_key(item) || (!self.is_always_path() && named.contains_key(item));

        let names = Vec::from_iter(named.keys().map(String::as_str));
        let mut resolved = Resolved { changes: whole.clone(), edits: Vec::new() };
        let mut kept = stored.clone();
        kept.retain(|item, _| !is_replaced(item));
        let mut unchecked = kept.clone();
        let mut parsed = BTreeMap::new();
        for ((name, value), mut matches) in named.iter().zip(self.search(stored, &names)?) {
            matches.retain(|found| found.item == *name || !is_replaced(&found.item));
            let target = self.target(stored, name, matches)?;
            if matches!(target, Target::Missing) {
                check_readable(&unchecked, name)?;
                unchecked.retain(|item, _| !may_hold(item, name));
            }

            match target {
                Target::Item(item) => resolved.add_change(item, value)?,
                Target::Missing if value.is_none() => {}
                Target::Missing => match self.flat_place(&kept, &mut parsed, name) {
                    Some((item, position)) => {
                        let stored = stored[&item].clone();
                        let path = name.clone();
                        let value = value.clone();
                        resolved.add_edit(Edit { path, item, stored, position, value, is_new: true })?;
                    }
                    None => resolved.add_change(self.new_item(name)?, value)?,
                },
                Target::Value(found) if found.position.pointer.is_empty() && value.is_none() => {
                    resolved.add_change(found.item, value)?;
                }
                Target::Value(Match { item, position, .. }) => {
                    let stored = stored[&item].clone();
                    resolved.add_edit(Edit {
                        path: name.clone(),
                        item,
                        stored,
                        position,
                        value: value.clone(),
                        is_new: false,
                    })?;
                }
            }
        }
        Ok(resolved)
    }
}

/// The part of a path that is left after some keys.
#[derive(Clone, Copy)]
struct Rest<'a> {
    levels: &'a [&'a str],
    /// Whether those keys were spelled as in the path.
    is_exact: bool,
}

impl Rest<'_> {
    /// Returns what is left below `key`; `None` if the path leads elsewhere. A key such as `a.b` may span several levels.
    fn below(mut self, key: &str) -> Option<Self> {
        if self.levels.first() == Some(&key) {
            return Some(Self { levels: &self.levels[1..], ..self });
        }

        for segment in spring::segments(key) {
            let (level, levels) = self.levels.split_first()?;
            if !letters(level).eq(letters(segment.text)) {
                return None;
            }
            self = Self { levels, is_exact: self.is_exact && *level == segment.text };
        }
        Some(self)
    }
}

/// Returns what all spellings of a key have in common.
fn letters(key: &str) -> impl Iterator<Item = u8> {
    key.bytes().filter(|byte| !b"-_".contains(byte)).map(|byte| byte.to_ascii_lowercase())
}

/// Returns whether `path` leads to an item's place in the tree, or below it.
fn may_hold(item_name: &str, path: &str) -> bool {
    let place =
        item_name.rsplit_once('.').filter(|_| has_format(item_name)).map_or(item_name, |(place, _)| place);
    let levels = Vec::from_iter(spring::segments(path).map(|level| level.text));
    let whole_path = Rest { levels: &levels, is_exact: true };
    item::names(place).into_iter().try_fold(whole_path, Rest::below).is_some()
}

/// Fails if `path` may only seem to be missing, because its item is invalid.
fn check_readable(items: &Items, path: &str) -> Result<()> {
    for (name, bytes) in items.iter().filter(|(name, _)| may_hold(name, path)) {
        item::parse(name, bytes, Reading::Written).map_err(|error| {
            let why = "an item that may hold the value is invalid, fix it first";
            let error = Error::parsing(error);
            Error::new(error.kind(), format!("{why}: {}", error.message()))
        })?;
    }
    Ok(())
}

/// Returns the values at `path` in all documents of an item.
fn matches_in(item_name: &str, item: &Item, path: &str) -> Vec<Match> {
    let levels = Vec::from_iter(spring::segments(path).map(|level| level.text));
    let whole_path = Rest { levels: &levels, is_exact: true };
    let within_item = item.names().into_iter().try_fold(whole_path, Rest::below);
    let Some(within_item) = within_item else { return Vec::new() };
    let place = item.names().into_iter().fold(String::new(), |parent, name| pointers::join(&parent, name));

    let mut matches = Vec::new();
    for (index, document) in item.documents.iter().enumerate() {
        for (pointer, value, is_exact) in values_at(&document.value, within_item) {
            matches.push(Match {
                item: item_name.to_owned(),
                place: place.clone(),
                position: Position { document: index, pointer },
                on_profile: document.settings.on_profile.clone(),
                value: edit::is_single(value).then(|| value.clone()),
                is_exact,
            });
        }
    }
    matches
}

/// Returns the values at `path` in one document, each with its pointer and whether it is spelled as in the path. Other
/// spellings count only if none is.
fn values_at<'a>(document: &'a Value, path: Rest<'_>) -> Vec<(String, &'a Value, bool)> {
    /// Two values are enough to refuse a path.
    const VALUES_MAX: usize = 2;

    let mut values = Vec::new();
    let mut pending = vec![(String::new(), document, path)];
    while let Some((pointer, value, rest)) = pending.pop() {
        let Some((level, levels)) = rest.levels.split_first() else {
            values.push((pointer, value, rest.is_exact));
            continue;
        };

        if let Ok(index) = level.parse::<usize>()
            && let Some(element) = value.get(index)
        {
            pending.push((format!("{pointer}/{index}"), element, Rest { levels, ..rest }));
        }
        for (key, inner) in value.as_object().into_iter().flatten() {
            pending.extend(rest.below(key).map(|rest| (pointers::join(&pointer, key), inner, rest)));
        }
    }

    if values.iter().any(|(_, _, is_exact)| *is_exact) {
        values.retain(|(_, _, is_exact)| *is_exact);
    }
    values.truncate(VALUES_MAX);
    values
}

/// Returns the pointer of the deepest map of a document on the way of `path`, and the levels below it.
fn nearest_map<'p>(document: &Value, path: Rest<'p>) -> Option<(String, &'p [&'p str])> {
    let mut nearest: Option<(String, &[&str])> = None;
    let mut pending = vec![(String::new(), document, path)];
    while let Some((pointer, value, rest)) = pending.pop() {
        let Some((level, levels)) = rest.levels.split_first().filter(|_| rest.is_exact) else { continue };
        if let Some(element) = level.parse::<usize>().ok().and_then(|index| value.get(index)) {
            pending.push((format!("{pointer}/{level}"), element, Rest { levels, ..rest }));
        }

        let Some(map) = value.as_object() else { continue };
        for (key, inner) in map {
            pending.extend(rest.below(key).map(|rest| (pointers::join(&pointer, key), inner, rest)));
        }
        if nearest.as_ref().is_none_or(|(_, below)| rest.levels.len() < below.len()) {
            nearest = Some((pointer, rest.levels));
        }
    }
    nearest
}

/// A change of one value within a document.
struct Edit {
    path: String,
    item: String,
    /// The item before the publication.
    stored: Bytes,
    position: Position,
    /// `None` removes the value.
    value: Option<Bytes>,
    /// Whether its key has yet to be inserted.
    is_new: bool,
}

impl Edit {
    fn apply(&self, bytes: &[u8]) -> Result<Bytes> {
        let refuse = |why| refuse(why, &self.path, &self.item);
        let edited = match &self.value {
            None => edit::remove(&self.item, bytes, &self.position),
            Some(value) => {
                let text = str::from_utf8(value).map_err(|_| refuse("value is not UTF-8, convert it"))?;
                let write = if self.is_new { edit::insert } else { edit::set };
                write(&self.item, bytes, &self.position, item::without_padding(text))
            }
        };
        edited.ok_or_else(|| {
            refuse(
                "edit would make the item invalid or change other values too, as through a YAML anchor; publish the \
                 whole item",
            )
        })
    }
}

/// The changes of a publication, after its names were resolved.
pub(crate) struct Resolved {
    changes: Changes,
    edits: Vec<Edit>,
}

fn changed_twice(path: &str) -> Error {
    Error::invalid(format!("publication changes a value twice, keep one change path={path:?}"))
}

impl Resolved {
    fn add_change(&mut self, item: String, value: &Option<Bytes>) -> Result<()> {
        if self.changes.contains_key(&item) || self.edits.iter().any(|edit| edit.item == item) {
            return Err(changed_twice(&item));
        }
        self.changes.insert(item, value.clone());
        Ok(())
    }

    fn add_edit(&mut self, edit: Edit) -> Result<()> {
        let is_same = |other: &Edit| other.item == edit.item && other.position == edit.position;
        if self.changes.contains_key(&edit.item) || self.edits.iter().any(is_same) {
            return Err(changed_twice(&edit.path));
        }
        self.edits.push(edit);
        Ok(())
    }

    pub fn has_edits(&self) -> bool {
        !self.edits.is_empty()
    }

    /// Returns the changes of whole items. Each edit parses its item several times.
    pub fn into_changes(mut self) -> Result<Changes> {
        // A removal shifts the later elements and documents, so those go first. A longer index is a later one. An
        // insertion shifts nothing, and needs the entries beside it.
        self.edits.sort_by_cached_key(|edit| {
            let keys = pointers::keys(&edit.position.pointer).map(|key| (key.len(), key));
            Reverse((edit.is_new, edit.position.document, Vec::from_iter(keys)))
        });

        for edit in self.edits {
            let current = self.changes.get(&edit.item).and_then(Option::as_ref).unwrap_or(&edit.stored);
            let edited = edit.apply(current)?;
            self.changes.insert(edit.item, Some(edited));
        }
        Ok(self.changes)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the changed items, each as `name=text`, or only as its name if it is removed.
    fn publish(lookup: &Lookup, items: &[(&str, &str)], named: &[(&str, Option<&str>)]) -> Result<String> {
        let bytes = |text: &str| Bytes::from(text.to_owned());
        let items = items.iter().map(|(name, text)| (name.to_string(), bytes(text))).collect();
        let named = named.iter().map(|(name, text)| (name.to_string(), text.map(bytes))).collect();

        let changes = lookup.resolve(&items, &named, &Changes::new())?.into_changes()?;
        let shown = changes.into_iter().map(|(name, value)| match value {
            Some(value) => format!("{name}={}", String::from_utf8_lossy(&value)),
            None => name,
        });
        Ok(Vec::from_iter(shown).join(" "))
    }

    fn edit(item: &str, text: &str, path: &str, value: Option<&str>) -> Result<String> {
        let changed = publish(&Lookup::default(), &[(item, text)], &[(path, value)])?;
        Ok(changed.strip_prefix(&format!("{item}=")).unwrap_or(&changed).to_owned())
    }

    #[test]
    fn cf_27_an_edit_keeps_the_style_and_the_meaning() {
        let cases = [
            ("_.yaml", "a: {b: 1} # c", "a.b", Some("0.50\n"), "a: {b: 0.50} # c"),
            ("_.yaml", "a.b: 'x'", "a.b", Some("2"), "a.b: '2'"),
            ("_.yaml", "a: se", "a", Some("no"), "a: \"no\""),
            ("_.yaml", "a: \"folkmoot-age-literal:x\"", "a", Some("2"), "a: 2"),
            ("_.yaml", "a: |- # c\n  x # y\nb: 1", "a", Some("z"), "a: \"z\" # c\nb: 1"),
            ("_.yaml", "a: on", "a", Some("off"), "a: off"),
            ("_.yaml", "a: x", "a", Some("1\nb: 2"), "a: \"1\\u000ab: 2\""),
            ("_.yaml", "a: # c\nb:", "a", Some("1"), "a: 1 # c\nb:"),
            ("_.yaml", "a:\n  b: 1\nc: 1", "a.b", None, "a:\n  {}\nc: 1"),
            ("_.yaml", "a:\n- 1\n", "a[0]", None, "a:\n  []\n"),
            ("_.yaml", "a:\n- b: 1\n  c: 1", "a[0].b", None, "a:\n- c: 1"),
            ("a.json", r#"{"/b": "1"}"#, "a[/b]", Some("2"), r#"{"/b": "2"}"#),
            ("a.json", "[1, 1]", "a[1]", Some("2"), "[1, 2]"),
            ("a.json", "{\n \"b\": 1,\n \"c\": 1\n}", "a.c", None, "{\n \"b\": 1\n}"),
            ("a.json", "1", "a", None, "a.json"),
            ("_.toml", "a.b = 1\nc = 1", "a.b", None, "c = 1"),
            ("_.toml", "a = {b = 1}", "a.b", None, "a = {}"),
            ("_.toml", "a = 2020-01-01", "a", Some("2021-01-01"), "a = 2021-01-01"),
            ("_.properties", "a=1\na.b=1", "a.b", Some("x,y"), "a=1\na.b=x,y"),
            ("_.properties", "a[]=x,y", "a[0]", None, "a[]=y"),
            ("_.properties", "a=1\n#---\nb=1", "a", None, "#---\nb=1"),
            ("_.env", "A= 1  # c", "A", Some("2"), "A= 2  # c"),
            ("a/b.txt", "x", "a.b", Some("y\n"), "y\n"),
            ("_.yaml", "a: {b: 1}", "a.c", Some("2"), "a/c=2"),
            ("_.yaml", "a: {b: 1}", "a.c", None, ""),
        ];
        for (item, text, path, value, expected) in cases {
            let edited = edit(item, text, path, value).unwrap_or_else(|error| error.to_string());
            assert_eq!(edited, expected, "{text}");
        }
    }

    #[test]
    fn cf_27_a_new_value_beside_flat_keys_is_flat() {
        let cases = [
            ("_.yaml", "l:\n  c.a: info # x\nz: 1\n", "l.c.b", "l:\n  c.a: info # x\n  c.b: \"off\"\nz: 1\n"),
            (
                "_.yaml",
                "l:\r\n  c.a: |\r\n    i\r\n",
                "l.d.b",
                "l:\r\n  c.a: |\r\n    i\r\n  d.b: \"off\"\r\n",
            ),
            ("_.yaml", "l: {c.a: 1}", "l.c.b", "l: {c.a: 1, c.b: \"off\"}"),
            ("_.yaml", "l:\n- c.a: 1", "l[0].c.b", "l:\n- c.a: 1\n  c.b: \"off\""),
            ("_.yaml", "l.c:\n  a: 1", "l.c.b", "l.c:\n  a: 1\n  b: \"off\""),
            ("l.json", "{\n \"c.a\": 1\n}", "l.c.b", "{\n \"c.a\": 1,\n \"c.b\": \"off\"\n}"),
            ("_.toml", "[l]\n\"c.a\" = 1\n", "l.c.b", "[l]\n\"c.a\" = 1\n\"c.b\" = \"off\"\n"),
            (
                "_.yaml",
                "l: {a: 1}\n---\nl: {c.a: 1}\nspring.config.activate.on-profile: p",
                "l.c.b",
                "l: {a: 1, c.b: \"off\"}\n---\nl: {c.a: 1}\nspring.config.activate.on-profile: p",
            ),
            // An item of its own gives the expected tree.
            ("_.yaml", "l: {c.a: 1}", "l.root", "l/root=off"),
            ("_.yaml", "l: {c.a: 1}", "l[c.b]", "l/c.b=off"),
            ("_.yaml", "c.a: 1\nl: {a: 1}", "l.c.b", "l/c/b=off"),
            ("_.yaml", "server.port: 80", "c.b", "c/b=off"),
            ("_.properties", "c=1\nc.a=1", "d.b", "d/b=off"),
        ];
        for (item, text, path, expected) in cases {
            let edited = edit(item, text, path, Some("off")).unwrap_or_else(|error| error.to_string());
            assert_eq!(edited, expected, "{text}");
        }

        let change = |items: &[_], named: &[_]| publish(&Lookup::default(), items, named).unwrap();
        assert_eq!(change(&[("_.yaml", "c.a: 1")], &[("c.a", None), ("c.b", Some("2"))]), "_.yaml=c.b: 2");
        assert_eq!(change(&[("_.yaml", "c.a: 1"), ("d/a", "1")], &[("d.b", Some("2"))]), "d/b=2");
    }

    #[test]
    fn cf_27_anything_but_one_value_is_refused() {
        let cases = [
            ("a: &x 1\nb: *x", "a", Some("hunter2"), "other values"),
            ("a: &x 1\nb: *x", "b", Some("hunter2"), "other values"),
            ("a: &x {k: 1}\nb: {<<: *x, k: 2}", "b.k", None, "other values"),
            ("a: [1]", "a", Some("hunter2"), "a list or an object"),
            ("a: [1]", "a[1]", Some("hunter2"), "has no value"),
            ("a: {b: 1}\na.b: 2", "a.b", Some("hunter2"), "more than once"),
            ("a-b: 1\n---\naB: 2", "a-b", Some("hunter2"), "more than once"),
            ("a-b: 1", "a_b", Some("hunter2"), "spell the path"),
            ("a: 1\nb: [", "a", Some("hunter2"), "fix it first"),
            ("a: 1", "b[c", Some("hunter2"), "has no value"),
            ("app: {env: dev}", "app.env", Some("hunter2"), "--kind"),
        ];
        for (text, path, value, expected) in cases {
            let error = edit("_.yaml", text, path, value).unwrap_err().to_string();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{text}: {error}");
        }
    }

    #[test]
    fn cf_27_a_lookup_chooses_among_meanings() {
        let items = [("_.yaml", "a: {b: 1}"), ("a.b", "2")];
        let set = |kind| publish(&Lookup { kind, profile: None }, &items, &[("a.b", Some("3"))]);
        assert!(set(None).unwrap_err().message().contains("--kind"));
        assert_eq!(set(Some(NameKind::Item)).unwrap(), "a.b=3");
        assert_eq!(set(Some(NameKind::Path)).unwrap(), "_.yaml=a: {b: 3}");

        let text = "a-b: 1\n---\nspring.config.activate.on-profile: prod\naB: 2";
        let set = |profile: Option<&str>| {
            let lookup = Lookup { kind: None, profile: profile.map(str::to_owned) };
            publish(&lookup, &[("_.yaml", text)], &[("a-b", Some("3"))])
        };
        assert!(set(None).unwrap_err().message().contains("--profile"));
        assert!(set(Some("dev")).unwrap_err().message().contains("--profile"));
        assert!(set(Some("")).unwrap().ends_with(&text.replace('1', "3")));
        assert!(set(Some("prod")).unwrap().ends_with(&text.replace('2', "3")));
    }

    #[test]
    fn cf_27_all_paths_of_a_publication_refer_to_the_items_before_it() {
        let items = [("_.yaml", "a: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10]\nb: 1")];
        let change = |named: &[_]| publish(&Lookup::default(), &items, named);

        let shifted = change(&[("a[0]", None), ("a[2]", None), ("a[10]", Some("x"))]);
        assert_eq!(shifted.unwrap(), "_.yaml=a: [1, 3, 4, 5, 6, 7, 8, 9, x]\nb: 1");
        assert_eq!(change(&[("_.yaml", None), ("b", Some("2"))]).unwrap(), "_.yaml b=2");
        assert!(change(&[("a[0]", None), ("a.0", None)]).unwrap_err().message().contains("twice"));
    }

    /// A way to write the object `db`. In an entry, `K` stands for the key and `V` for the value.
    #[derive(Clone, Debug)]
    struct Layout {
        item: &'static str,
        head: &'static str,
        entry: &'static str,
        separator: &'static str,
        tail: &'static str,
        values: &'static [&'static str],
    }

    fn layouts() -> Vec<Layout> {
        let layout = |item, [head, entry, separator, tail]: [_; 4], values| Layout {
            item,
            head,
            entry,
            separator,
            tail,
            values,
        };
        let json: &[_] = &["1", "0.50", "true", "null", "\"\"", "\"é, \\\"1\\\"\""];
        let yaml: &[_] = &["1", "0.50", "on", "~", "''", "é x", "'it''s'", "\"a # b\""];
        let blocks: &[_] = &["1", "|\n    x\n    y", ">-\n    x", "x\n    y"];
        let toml: &[_] = &["1", "1_000", "true", "''", "\"é\"", "'''\nx'''", "2020-01-01"];
        let properties: &[_] = &["1", "", "é # x", "a,\\\n  b"];
        let dotenv: &[_] = &["1", "", "é x", "'a # b'", "\"x\ny\""];
        vec![
            layout("_.json", ["{\"db\": {", "\"K\": V", ", ", "}, \"k0\": 1}"], json),
            layout("db.json", ["{\n", "  \"K\" : V", ",\n", "\n}\n"], json),
            layout("db.json", ["[", "V", ",", "]"], json),
            layout("_.yaml", ["# é,\ndb:\n", "  K:  V  # 1,\n", "", "\n# end\nk0: 1"], yaml),
            layout("_.yaml", ["k0: 1\n---\ndb: { ", "'K': V", ", ", " } # end"], yaml),
            layout("_.yaml", ["db:\n", "- V # 1\n", "", "k0:\n"], yaml),
            layout("_.yml", ["", "db.K: V\n", "", "# end\n"], blocks),
            layout("_.toml", ["k0 = 1\n[db] # é\n", "K = V # 1\n", "", "\n[other]\n"], toml),
            layout("_.toml", ["", "db.\"K\"=V\n", "", "# end"], toml),
            layout("_.toml", ["db = { ", "K = V", ", ", " }"], toml),
            layout("_.properties", ["k0=1\n#---\n", "db.K = V\n", "", "! end"], properties),
            layout("db.env", ["# é\n", "export K=V  # 1\n", "", "\n"], dotenv),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(500))]

        #[test]
        fn cf_27_an_edit_changes_one_value_and_no_other_byte(
            layout in prop::sample::select(layouts()),
            values in prop::collection::vec(any::<prop::sample::Index>(), 2..6),
            chosen: prop::sample::Index,
            start in "\u{feff}?",
            line_break in "\r?\n",
            new in r#"[-0-9.e]{1,4}|true|null|no|[ -~é\t\x00\u{2028}]{0,6}|[ "'\\#:,=\[{n]{1,4}|a\n[ -~]{1,4}"#,
        ) {
            const HOLE: &str = "\0";
            let chosen = chosen.index(values.len());
            let path = if layout.entry.contains('K') { format!("db.k{chosen}") } else { format!("db[{chosen}]") };
            let write = |chosen_value: Option<&str>| {
                let entries = values.iter().enumerate().filter_map(|(index, value)| {
                    let value = if index == chosen { chosen_value? } else { value.get(layout.values) };
                    Some(layout.entry.replace('K', &format!("k{index}")).replace('V', value))
                });
                let entries = Vec::from_iter(entries).join(layout.separator);
                format!("{start}{}{entries}{}", layout.head, layout.tail).replace('\n', &line_break)
            };
            let text = write(Some(*values[chosen].get(layout.values)));

            let edited = edit(layout.item, &text, &path, Some(&new))?;
            let template = write(Some(HOLE));
            let (before, after) = template.split_once(HOLE).unwrap();
            prop_assert!(edited.strip_prefix(before).is_some_and(|rest| rest.ends_with(after)), "{:?}", edited);
            let found = Lookup::default().find(&[(layout.item.to_owned(), edited.into())], &path)?;
            prop_assert_eq!(found.unwrap().value, new.clone());

            prop_assert_eq!(edit(layout.item, &text, &path, None)?, write(None));

            if layout.entry.starts_with("db.K:") {
                let inserted = edit(layout.item, &text, "db.new", Some(&new))?;
                let found = Lookup::default().find(&[(layout.item.to_owned(), inserted.clone().into())], "[db.new]")?;
                prop_assert_eq!(found.unwrap().value, new);
                prop_assert_eq!(edit(layout.item, &inserted, "db.new", None)?, text);
            }
        }
    }
}

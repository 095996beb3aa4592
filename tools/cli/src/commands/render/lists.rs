//! Jinja's filters that select, order or combine the items of a list. Each item must have the attribute that they read.

use std::sync::Arc;

use minijinja::value::{Enumerator, Object, ObjectRepr, ValueKind};
use minijinja::{Error, State, Value};

use super::errors::refusal;
use super::filters::Call;
use super::operators::{Computed, NOT_A_NUMBER, check_text_order, item, items, number, spells_number, text};
use super::predicates::TRUTH;
use super::rewrite::PREFIX;
use super::values::{check_defined, defined, meaning};

/// Returns the value at a dotted path in an item, or the item itself without a path.
fn attribute(of: &Value, path: Option<&str>, default: Option<&Value>) -> Computed {
    let mut value = defined(of)?.clone();
    for name in path.into_iter().flat_map(|path| path.split('.')) {
        value = item(&value, &name.into())?;
        if value.is_undefined() {
            let why =
                "an item lacks the attribute: check its name, or apply selectattr(NAME, \"defined\") first";
            return default.cloned().ok_or_else(|| refusal(why));
        }
    }
    Ok(value)
}

/// `select`, `reject`, `selectattr`, `rejectattr` and `map`, which call the test or the filter that they're given.
pub fn apply_by_name(state: &mut State, mut call: Call) -> Computed {
    call.convert(0, items)?;
    let position = if call.name.ends_with("attr") { 2 } else { 1 };
    if call.name != "map" && call.positional.len() == position {
        call.positional.push(TRUTH.into());
    }
    call.convert(position, |name| Ok(format!("{PREFIX}{}", text(name)?).into()))?;
    call.apply(state)
}

/// `join` and `sum`.
pub fn combine(state: &mut State, mut call: Call) -> Computed {
    let is_join = call.name == "join";
    let path = call.take("attribute", if is_join { 2 } else { 1 });
    let path = path.as_ref().map(text).transpose()?;
    let convert = if is_join { text } else { number };

    call.convert(0, |list| {
        let values = items(list)?
            .try_iter()?
            .map(|item| attribute(&item, path.as_ref().and_then(Value::as_str), None));
        // With a list as its start, `sum` joins lists.
        let convert = |value: Value| match value.kind() {
            ValueKind::Seq if !is_join => Ok(value),
            _ => convert(&value),
        };
        values.map(|value| convert(value?)).collect::<Result<Vec<_>, _>>().map(Value::from)
    })?;
    if is_join {
        call.convert(
            1,
            |separator| if separator.is_none() { Ok(separator.clone()) } else { text(separator) },
        )?;
    }
    call.apply(state)
}

/// `dictsort`, as a `sort` of the map's pairs.
pub fn sort_pairs(state: &mut State, mut call: Call) -> Computed {
    let is_by_value = call.take("by", usize::MAX).is_some_and(|by| by.as_str() == Some("value"));
    call.convert(0, |map| state.apply_filter("items", &[items(map)?]))?;
    call.named.push(("attribute".into(), usize::from(is_by_value).into()));
    order(state, Call { name: "sort", ..call })
}

/// `sort`, `min`, `max`, `unique` and `groupby`. The engine gets each item in a row with the meanings of its keys.
pub fn order(state: &mut State, mut call: Call) -> Computed {
    let name = call.name;
    let paths = call.take("attribute", if name == "groupby" { 1 } else { usize::MAX });
    let paths = paths.as_ref().map(text).transpose()?;
    let paths: Vec<_> = match paths.as_ref().and_then(Value::as_str) {
        Some(paths) if name == "sort" => paths.split(',').map(|path| Some(path.trim())).collect(),
        path => vec![path],
    };
    let default = if name == "groupby" { call.take("default", usize::MAX) } else { None };
    let key = |item: &Value, path| attribute(item, path, default.as_ref());

    call.convert(0, |list| {
        let mut rows = Vec::from_iter(items(list)?.try_iter()?.map(|item| vec![item]));
        for path in &paths {
            let keys = rows.iter().map(|row| comparable(&key(&row[0], *path)?));
            let keys = keys.collect::<Result<Vec<_>, _>>()?;
            check_order(name, &keys)?;
            rows.iter_mut().zip(keys).for_each(|(row, key)| row.push(key));
        }
        Ok(Vec::from_iter(rows.into_iter().map(Value::from)).into())
    })?;
    let columns = Vec::from_iter((1..=paths.len()).map(|column| column.to_string()));
    call.named.push(("attribute".into(), columns.join(",").into()));

    let result = call.apply(state)?;
    let item_of = |row: Value| row.get_item_by_index(0);
    let items_of = |rows: Value| rows.try_iter()?.map(item_of).collect::<Result<Vec<_>, _>>();
    match name {
        "min" | "max" if result.is_undefined() => Ok(result),
        "min" | "max" => item_of(result),
        "groupby" => {
            let group = |group: Value| {
                let list = items_of(group.get_item_by_index(1)?)?;
                Ok(Value::from_object(Group { grouper: key(&list[0], paths[0])?, list: list.into() }))
            };
            result.try_iter()?.map(group).collect::<Result<Vec<_>, Error>>().map(Value::from)
        }
        _ => items_of(result).map(Value::from),
    }
}

/// Replaces the literals in a key by their meanings.
fn comparable(key: &Value) -> Computed {
    check_defined(key)?;
    match key.kind() {
        ValueKind::Seq | ValueKind::Iterable => key.try_iter()?.map(|part| comparable(&part)).collect(),
        ValueKind::Map => {
            let pair = |name| Ok::<_, Error>((text(&name)?, comparable(&key.get_item(&name)?)?));
            key.try_iter()?.map(pair).collect::<Result<Vec<_>, _>>().map(Value::from_pairs)
        }
        _ => Ok(meaning(key)),
    }
}

/// Fails for keys that the filter `name` would order by their types, or for the extreme of numbers that are texts.
fn check_order(name: &str, keys: &[Value]) -> Result<(), Error> {
    let is_mixed = keys.windows(2).any(|pair| pair[0].kind() != pair[1].kind());
    match name {
        "sort" | "min" | "max" if is_mixed => Err(refusal(
            "values of different types would be ordered, apply map(\"float\") or map(\"string\") first",
        )),
        "min" | "max" if !keys.is_empty() && keys.iter().all(spells_number) => Err(refusal(NOT_A_NUMBER)),
        "min" | "max" => keys.windows(2).try_for_each(|pair| check_text_order(&pair[0], &pair[1])),
        _ => Ok(()),
    }
}

/// A result of `groupby`: a pair whose parts also have names.
#[derive(Debug)]
struct Group {
    grouper: Value,
    list: Value,
}

impl Object for Group {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Seq
    }

    fn get_value(self: &Arc<Self>, key: &Value) -> Option<Value> {
        match &*key.to_string() {
            "0" | "grouper" => Some(self.grouper.clone()),
            "1" | "list" => Some(self.list.clone()),
            _ => None,
        }
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Seq(2)
    }
}

//! The value language of scenario files: expands references and generated values, and matches results against patterns.

use serde_json::{Map, Value, json};

/// Expands placeholders: `$name.field` becomes a saved result, `{$text: n}` becomes a string of `n` letters, and
/// `{$fields: n}` becomes an object with `n` fields.
pub fn resolve(value: &Value, saved: &dyn Fn(&str) -> Option<Value>) -> Result<Value, String> {
    if let Some(value) = value.as_object().and_then(long) {
        return Ok(value);
    }
    Ok(match value {
        Value::String(text) if text.starts_with('$') => {
            let mut path = text[1..].split('.');
            let first = path.next().unwrap_or_default();
            let found = saved(first).and_then(|value| {
                path.try_fold(value, |value, field| match value {
                    Value::Array(items) => items.get(field.parse::<usize>().ok()?).cloned(),
                    value => value.get(field).cloned(),
                })
            });
            found.ok_or_else(|| format!("unknown saved result {text}"))?
        }
        Value::Array(items) => items.iter().map(|item| resolve(item, saved)).collect::<Result<_, _>>()?,
        Value::Object(map) => {
            let resolve = |(key, value)| Ok((String::clone(key), resolve(value, saved)?));
            Value::Object(map.iter().map(resolve).collect::<Result<_, String>>()?)
        }
        other => other.clone(),
    })
}

fn long(map: &Map<String, Value>) -> Option<Value> {
    let (kind, count) = map.iter().next().filter(|_| map.len() == 1)?;
    let count = count.as_u64()? as usize;
    match kind.as_str() {
        "$text" => Some("x".repeat(count).into()),
        "$fields" => Some((0..count).map(|n| (format!("f{n}"), json!(n.to_string()))).collect()),
        _ => None,
    }
}

/// Returns why a value does not match the pattern, or `None` if it matches.
pub fn mismatch(pattern: &Value, value: &Value) -> Option<String> {
    let no = |why: &str| Some(format!("{why}: wanted {pattern}, got {value}"));
    match (pattern, value) {
        (Value::Object(map), _) if map.len() == 1 && map.keys().all(|key| key.starts_with('$')) => {
            let (how, with) = map.iter().next()?;
            if special(how, with, value)? { None } else { no(how) }
        }
        (Value::Object(map), Value::Object(fields)) => map.iter().find_map(|(key, pattern)| {
            let found = fields.get(key).unwrap_or(&Value::Null);
            mismatch(pattern, found).map(|why| format!("{key}: {why}"))
        }),
        (Value::Array(patterns), Value::Array(items)) => {
            if patterns.len() != items.len() {
                return no("the lengths differ");
            }
            patterns.iter().zip(items).find_map(|(pattern, item)| mismatch(pattern, item))
        }
        (pattern, value) if pattern == value => None,
        _ => no("differs"),
    }
}

/// Applies an operator such as `$gt` to a value. An unknown operator matches nothing.
fn special(how: &str, with: &Value, value: &Value) -> Option<bool> {
    let items = value.as_array();
    let has = |pattern: &Value| {
        items.is_some_and(|items| items.iter().any(|item| mismatch(pattern, item).is_none()))
    };
    let numbers = || Some((value.as_i64()?, with.as_i64()?));
    Some(match how {
        "$any" => !value.is_null(),
        "$not" => mismatch(with, value).is_some(),
        "$gt" => numbers().is_some_and(|(value, with)| value > with),
        "$lt" => numbers().is_some_and(|(value, with)| value < with),
        "$len" => items.map(Vec::len) == with.as_u64().map(|len| len as usize),
        "$has" => {
            has(with) || value.as_str().zip(with.as_str()).is_some_and(|(text, part)| text.contains(part))
        }
        "$has_all" => with.as_array().is_some_and(|all| all.iter().all(has)),
        "$in" => with.as_array().is_some_and(|any| any.iter().any(|one| mismatch(one, value).is_none())),
        "$prefix" => value.as_str().zip(with.as_str()).is_some_and(|(value, with)| value.starts_with(with)),
        _ => return Some(false),
    })
}

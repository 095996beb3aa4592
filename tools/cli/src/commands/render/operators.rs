//! The rules of operators, conditions and loops: a literal computes with its meaning, and a text never passes for a
//! number, a boolean or a list. [`super::rewrite`] makes a template call them.

use std::cmp::Ordering;

use minijinja::value::{Rest, ValueKind};
use minijinja::{Environment, Error, State, Value, functions};

use super::errors::refusal;
use super::limit::counted;
use super::rewrite::PREFIX;
use super::values::{defined, meaning, spelled, to_text, written};

/// The advice for each text that is used as a number.
pub const NOT_A_NUMBER: &str = "a text is used as a number, apply int or float first";

/// The result of a rule or a filter.
pub type Computed = Result<Value, Error>;

/// Adds the rules as filters.
pub fn install(environment: &mut Environment<'static>) {
    for (name, rule) in [
        ("number", number as fn(&Value) -> Computed),
        ("factor", factor),
        ("condition", condition),
        ("items", items),
        ("sequence", sequence),
    ] {
        environment.add_filter(format!("{PREFIX}{name}_operand"), rule);
    }
    // The engine refuses an undefined operand, but accepts the result of an `if` without an `else`.
    environment.add_filter(format!("{PREFIX}text_operand"), |state: &State, value: &Value| {
        if value.is_undefined() { Ok(value.clone()) } else { counted(state, text(value)?) }
    });
    environment.add_filter(format!("{PREFIX}add"), add);
    environment.add_filter(format!("{PREFIX}item"), item);
    environment.add_filter(format!("{PREFIX}compare"), compare_all);

    environment.add_function("range", |state: &mut State, bounds: Rest<Value>| {
        let bounds = bounds.iter().map(number).collect::<Result<Vec<_>, _>>()?;
        Value::from_function(functions::range).call(state, &bounds)
    });
}

fn is_list(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable)
}

/// Returns whether a value is a number or a boolean without a spelling.
fn is_numeric(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Number | ValueKind::Bool)
}

/// Returns whether a value is a text that spells a number.
pub fn spells_number(value: &Value) -> bool {
    value.as_str().and_then(spelled).is_some_and(|meaning| meaning.is_number())
}

/// Returns a value as a number.
pub fn number(value: &Value) -> Computed {
    let value = meaning(defined(value)?);
    match value.kind() {
        ValueKind::Number | ValueKind::Bool => Ok(value),
        ValueKind::String => Err(refusal(NOT_A_NUMBER)),
        ValueKind::None => Err(refusal("value is null, supply a number with default(NUMBER, true)")),
        _ => Err(refusal("a list or a map is used as a number, select one of its values")),
    }
}

/// Returns the text that a value prints as.
pub fn text(value: &Value) -> Computed {
    if value.as_str().is_some() { Ok(value.clone()) } else { to_text(value).map(Value::from) }
}

/// Returns an operand of `*`, which also repeats a list, or a text such as an indentation.
fn factor(value: &Value) -> Computed {
    let is_filler = |text: &str| !text.is_empty() && !text.contains(char::is_alphanumeric);
    if is_list(value) || value.as_str().is_some_and(is_filler) { Ok(value.clone()) } else { number(value) }
}

/// Returns a value whose truth is clear. In Jinja, the texts `false` and `0` are true.
pub fn condition(value: &Value) -> Computed {
    if value.as_str().and_then(spelled).is_some_and(|meaning| !meaning.is_true()) {
        return Err(refusal(
            "a text that spells false or 0 is used as a condition, apply bool, or compare it with \"\"",
        ));
    }
    Ok(value.clone())
}

/// Returns a list or a map. In Jinja, a null is empty, and a text is a list of characters.
pub fn items(value: &Value) -> Computed {
    match defined(value)?.kind() {
        ValueKind::Seq | ValueKind::Iterable | ValueKind::Map => Ok(value.clone()),
        ValueKind::None => Err(refusal("a null is used as a list, write [] or apply default([], true)")),
        _ => Err(refusal("a single value is used as a list, put it in brackets, or apply split")),
    }
}

/// Returns a list, a map, or the characters of a single value.
pub fn sequence(value: &Value) -> Computed {
    if is_numeric(&meaning(value)) || value.as_str().is_some() { text(value) } else { items(value) }
}

/// The operator `+`.
fn add(state: &mut State, left: &Value, right: &Value) -> Computed {
    if let (Some(start), Some(end)) = (left.as_str(), right.as_str()) {
        // A dot at the joint is a separator, as in a version.
        if spells_number(left) && spells_number(right) && !start.ends_with('.') && !end.starts_with('.') {
            return Err(refusal("texts are added, apply int or float first, or join them with ~"));
        }
        return counted(state, [start, end].concat());
    }
    if is_list(left) && is_list(right) {
        return Ok(Vec::from_iter(left.try_iter()?.chain(right.try_iter()?)).into());
    }
    if defined(left)?.as_str().or(defined(right)?.as_str()).is_some() {
        return Err(refusal(
            "a text is added to another value, apply int or float first, or join them with ~",
        ));
    }
    state.apply_filter("sum", &[vec![number(right)?].into(), Value::from(()), number(left)?])
}

/// The operator `[]`. A stored map has texts as keys, so the number 80 and the text `80` find each other.
pub fn item(container: &Value, key: &Value) -> Computed {
    let found = defined(container)?.get_item(&meaning(defined(key)?))?;
    if !found.is_undefined() {
        return Ok(found);
    }

    match key.as_str() {
        Some(text) => match spelled(text) {
            Some(other) if to_text(&other)? == text => container.get_item(&other),
            _ => Ok(found),
        },
        None if is_numeric(&meaning(key)) && container.kind() == ValueKind::Map => {
            let as_written = container.get_item(&text(key)?)?;
            if as_written.is_undefined() { container.get_item(&text(&meaning(key))?) } else { Ok(as_written) }
        }
        None => Ok(found),
    }
}

/// A chain of comparisons. In `rest`, each operator is followed by its right operand.
fn compare_all(state: &State, first: &Value, rest: Rest<Value>) -> Result<bool, Error> {
    let mut left = first;
    for [operator, right] in rest.as_chunks().0 {
        if !compare(state, left, operator.as_str().unwrap_or_default(), right)? {
            return Ok(false);
        }
        left = right;
    }
    Ok(true)
}

/// Applies one operator of comparison.
pub fn compare(state: &State, left: &Value, operator: &str, right: &Value) -> Result<bool, Error> {
    Ok(match operator {
        "==" => equals(left, right)?,
        "!=" => !equals(left, right)?,
        "<" => order(left, right)?.is_lt(),
        "<=" => order(left, right)?.is_le(),
        ">" => order(left, right)?.is_gt(),
        ">=" => order(left, right)?.is_ge(),
        "in" => contains(state, right, left)?,
        _ => !contains(state, right, left)?,
    })
}

/// A text equals a number or a boolean that is written alike. If only their meanings are equal, the answer is a guess.
pub fn equals(left: &Value, right: &Value) -> Result<bool, Error> {
    for (text, other) in [(defined(left)?, defined(right)?), (right, left)] {
        if let Some(text) = text.as_str()
            && is_numeric(&meaning(other))
        {
            let is_alike = to_text(other)? == text;
            if !is_alike && spelled(text).is_some_and(|spelled| spelled == meaning(other)) {
                return Err(refusal(
                    "a text is compared with another spelling of its value, apply int, float, bool or string first",
                ));
            }
            return Ok(is_alike);
        }
    }

    let pairs: Vec<_> = if is_list(left) && is_list(right) {
        if left.try_iter()?.count() != right.try_iter()?.count() {
            return Ok(false);
        }
        left.try_iter()?.zip(right.try_iter()?).collect()
    } else if left.kind() == ValueKind::Map && right.kind() == ValueKind::Map && left.len() == right.len() {
        let pair = |key| Ok::<_, Error>((left.get_item(&key)?, item(right, &key)?));
        left.try_iter()?.map(pair).collect::<Result<_, _>>()?
    } else {
        return Ok(meaning(left) == meaning(right));
    };

    for (left, right) in &pairs {
        if right.is_undefined() || !equals(left, right)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Orders two numbers, two texts or two lists.
fn order(left: &Value, right: &Value) -> Result<Ordering, Error> {
    if is_list(left) && is_list(right) {
        for (left, right) in left.try_iter()?.zip(right.try_iter()?) {
            let order = order(&left, &right)?;
            if order.is_ne() {
                return Ok(order);
            }
        }
        return Ok(left.try_iter()?.count().cmp(&right.try_iter()?.count()));
    }

    let are_texts = left.as_str().is_some() && right.as_str().is_some();
    if are_texts && !(spells_number(left) && spells_number(right)) {
        check_text_order(left, right)?;
        return Ok(left.cmp(right));
    }
    Ok(number(left)?.cmp(&number(right)?))
}

/// Fails for two texts such as `5s` and `10s`, whose characters are in another order than their meanings. Dates pass,
/// because their digits are in the same places.
pub fn check_text_order(left: &Value, right: &Value) -> Result<(), Error> {
    let shape = |value: &Value| {
        let text = value.as_str()?;
        let text = text.strip_prefix(['v', 'V']).unwrap_or(text);
        let text = Some(text).filter(|text| text.starts_with(|first: char| first.is_ascii_digit()))?;
        Some(text.replace(|digit: char| digit.is_ascii_digit(), "0"))
    };
    match (shape(left), shape(right)) {
        (Some(one), Some(other)) if one != other => Err(refusal(
            "texts with units or versions are ordered, convert them to numbers first, as with split and map(\"int\")",
        )),
        _ => Ok(()),
    }
}

/// The operator `in`.
fn contains(state: &State, container: &Value, value: &Value) -> Result<bool, Error> {
    if let Some(whole) = written(container) {
        let part = written(defined(value)?)
            .ok_or_else(|| refusal("in searches a text, apply split or string first"))?;
        return Ok(whole.contains(part));
    }
    if items(container)?.kind() == ValueKind::Map {
        return Ok(!item(container, value)?.is_undefined());
    }

    defined(value)?;
    // A clear match counts wherever it is.
    let mut result = Ok(false);
    for candidate in container.try_iter()? {
        state.consume_fuel(1)?;
        match equals(&candidate, value) {
            Ok(true) => return Ok(true),
            other => result = result.and(other),
        }
    }
    result
}

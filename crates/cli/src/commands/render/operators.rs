//! The spelling of a value does not change the result of an operator: `0.50` acts like `0.5`, or the template fails.
//!
//! The engine alone would rank each text above each number, and append `false` as `False`.

use std::cmp::Ordering;

use minijinja::value::{Rest, Serde, ValueKind};
use minijinja::{Environment, Error, State, Value, tests};

use super::errors::refusal;
use super::values::{check_defined, is_literal, to_text, written};
use crate::commands::config::literals;

#[derive(Clone, Copy)]
enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Comparison {
    /// Reads an operator that [`super::rewrite`] has quoted.
    fn of(symbol: &str) -> Self {
        match symbol {
            "==" => Self::Equal,
            "!=" => Self::NotEqual,
            "<" => Self::Less,
            "<=" => Self::LessOrEqual,
            ">" => Self::Greater,
            _ => Self::GreaterOrEqual,
        }
    }
}

/// Adds the functions that [`super::rewrite`] inserts, and the tests of type, equality and order.
pub fn install(environment: &mut Environment<'static>) {
    environment.add_function("_compare", compare_chain);
    environment.add_function("_condition", condition);
    environment.add_function("_number", |value: &Value| operand(value).map(number));
    environment.add_function("_spelling", spelling);
    environment.add_function("_text", text);
    environment.add_function("_typed", |value: &Value| operand(value).map(typed));
    environment.add_filter("_text", text);

    // A literal still passes the test `string`, or `a if a is string else a | join(",")` would split it.
    for (name, test) in [
        ("true", tests::is_true as fn(&Value) -> bool),
        ("false", tests::is_false),
        ("boolean", tests::is_boolean),
        ("number", tests::is_number),
        ("integer", tests::is_integer),
        ("int", tests::is_integer),
        ("float", tests::is_float),
    ] {
        environment.add_test(name, move |value: &Value| test(&typed(value)));
    }

    for name in ["==", "eq", "equalto"] {
        environment.add_test(name, is_same_value);
    }
    for name in ["!=", "ne"] {
        environment
            .add_test(name, |left: &Value, right: &Value| is_same_value(left, right).map(|is_same| !is_same));
    }
    environment.add_test("in", is_element);
    environment
        .add_test("sameas", |left: &Value, right: &Value| tests::is_sameas(&typed(left), &typed(right)));

    let orders: [(Comparison, &[&str]); 4] = [
        (Comparison::Less, &["<", "lt", "lessthan"]),
        (Comparison::LessOrEqual, &["<=", "le"]),
        (Comparison::Greater, &[">", "gt", "greaterthan"]),
        (Comparison::GreaterOrEqual, &[">=", "ge"]),
    ];
    for (comparison, names) in orders {
        for &name in names {
            environment.add_test(name, move |left: &Value, right: &Value| compare(left, comparison, right));
        }
    }
}

/// Returns `value`, or if it is undefined an error that names it. The engine would only report an invalid operation.
fn operand(value: &Value) -> Result<&Value, Error> {
    if value.is_undefined() {
        check_defined(value)?;
    }
    Ok(value)
}

/// Returns the number or the boolean that a text spells, or else the value itself.
pub fn meaning(value: &Value) -> Value {
    match written(value).and_then(literals::meaning) {
        Some(meaning) => Serde(meaning).into(),
        None => value.clone(),
    }
}

/// Returns the number that a text spells, or else the value itself.
pub fn number(value: &Value) -> Value {
    let meaning = meaning(value);
    if meaning.is_number() { meaning } else { value.clone() }
}

/// Returns the meaning of a literal. Other texts stay, because `+` also joins texts.
pub fn typed(value: &Value) -> Value {
    if is_literal(value) { meaning(value) } else { value.clone() }
}

/// Returns a boolean or a number as the text that it prints as, and any other value unchanged.
fn spelling(value: &Value) -> Result<Value, Error> {
    match value.kind() {
        ValueKind::Bool | ValueKind::Number | ValueKind::Plain => text(value),
        _ => Ok(value.clone()),
    }
}

/// Returns the text that a value prints as. An undefined one is left to the engine, which names it.
pub fn text(value: &Value) -> Result<Value, Error> {
    match value.kind() {
        ValueKind::Undefined | ValueKind::String if !is_literal(value) => Ok(value.clone()),
        _ => to_text(value).map(Value::from),
    }
}

/// Returns the value that a condition tests. A literal such as `0.00` counts as false. A text that spells false or zero
/// is an error, because the engine takes each text but the empty one as true.
fn condition(value: &Value) -> Result<Value, Error> {
    if value.as_str().is_none_or(str::is_empty) || meaning(value).is_true() {
        return Ok(value.clone());
    }
    if is_literal(value) {
        return Ok(meaning(value));
    }
    Err(refusal("text may mean false but would count as true, apply the filter bool or compare it with \"\""))
}

/// Evaluates operands with operators between them, such as `1 < a <= 3`.
fn compare_chain(chain: Rest<Value>) -> Result<bool, Error> {
    // Each link is an operand, an operator, and the operand that also begins the next link.
    for link in chain.windows(3).step_by(2) {
        let comparison = Comparison::of(link[1].as_str().unwrap_or_default());
        if !compare(&link[0], comparison, &link[2])? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn compare(left: &Value, comparison: Comparison, right: &Value) -> Result<bool, Error> {
    check_defined(left)?;
    check_defined(right)?;

    Ok(match comparison {
        Comparison::Equal => is_equal(left, right),
        Comparison::NotEqual => !is_equal(left, right),
        Comparison::Less => order(left, right)?.is_lt(),
        Comparison::LessOrEqual => order(left, right)?.is_le(),
        Comparison::Greater => order(left, right)?.is_gt(),
        Comparison::GreaterOrEqual => order(left, right)?.is_ge(),
    })
}

/// Compares two texts, or a text and a literal, by their spelling. Compares all other pairs by their meaning.
fn is_equal(left: &Value, right: &Value) -> bool {
    match (written(left), written(right)) {
        (Some(left_text), Some(right_text)) if !is_literal(left) || !is_literal(right) => {
            left_text == right_text
        }
        _ => meaning(left) == meaning(right),
    }
}

/// The test `eq`. As with `==`, a text on the right matches only its spelling: "1.10" must not select 1.1.
fn is_same_value(left: &Value, right: &Value) -> Result<bool, Error> {
    check_defined(left)?;
    check_defined(right)?;

    Ok(match written(right) {
        Some(text) if !is_literal(right) => spelling(left).is_ok_and(|left| written(&left) == Some(text)),
        _ => is_equal(left, right),
    })
}

/// The test `in`, which compares the elements of a list and the keys of a map as `eq` does.
fn is_element(state: &State<'_, '_>, value: &Value, container: &Value) -> Result<bool, Error> {
    check_defined(value)?;
    match operand(container)?.kind() {
        ValueKind::String => tests::is_in(state, value, container),
        ValueKind::Seq | ValueKind::Iterable | ValueKind::Map => {
            // An undefined element is an error also after a match.
            let mut is_found = false;
            for element in container.try_iter()? {
                is_found |= is_same_value(value, &element)?;
            }
            Ok(is_found)
        }
        _ => Err(refusal("test in needs a list, a map or a text, replace a null with default([], true)")),
    }
}

/// Orders two values as numbers if both are or spell numbers. Other values have an order only within one type.
fn order(left: &Value, right: &Value) -> Result<Ordering, Error> {
    match (number(left), number(right)) {
        (left_number, right_number) if left_number.is_number() && right_number.is_number() => {
            Ok(left_number.cmp(&right_number))
        }
        _ if left.kind() == right.kind() => Ok(left.cmp(right)),
        _ => Err(refusal("values of different types have no order, convert one with float or string")),
    }
}

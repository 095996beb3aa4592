//! Consul's filter expressions, evaluated on the rows of a response. Performs no I/O, and reads no clock.
//!
//! Invariants:
//! - An expression is checked against a [`Shape`], so its validity does not depend on the rows.
//! - The work for one response is bounded. Beyond the bound, the result is an error, and never a shorter list.

mod literal;
mod parser;
mod pattern;
pub mod shape;
#[cfg(test)]
mod tests;

use std::cell::Cell;

use serde::Serialize;
use serde_json::Value;

use self::pattern::Pattern;
use self::shape::{Shape, Step};
use crate::error::{Error, Result};

/// Work for one response. The unit is one compared byte, for a regular expression in each of its states.
const WORK_MAX: usize = 1 << 27;
/// Work for reaching one value of a row.
const VISIT_WORK: usize = 8;

/// A valid expression, and the work that it may still do. Each response needs its own.
pub struct Filter {
    /// `None` accepts every row.
    expression: Option<Expression>,
    /// `None` once the limit is exceeded.
    work_left: Cell<Option<usize>>,
}

enum Expression {
    Any(Vec<Expression>),
    All(Vec<Expression>),
    Not(Box<Expression>),
    Comparison(Vec<Step>, Condition),
}

struct Condition {
    test: Test,
    /// Applies to each selected value. So for a list, `a != b` differs from `not a == b`.
    is_negated: bool,
}

enum Test {
    Text(String),
    Integer(i64),
    Boolean(bool),
    Empty,
    Substring(String),
    /// An element of a list, or a key of a map.
    Contains(String),
    Matches(Box<Pattern>),
}

impl Filter {
    /// Parses an expression about rows of this shape. An empty text accepts every row.
    pub fn parse(text: &str, shape: &'static Shape) -> Result<Self> {
        let expression = if text.is_empty() { None } else { Some(parser::parse(text, shape)?) };
        Ok(Self { expression, work_left: Cell::new(Some(WORK_MAX)) })
    }

    /// Passes the predicate to `select`, and returns its result. Fails if the rows have taken too much work.
    pub fn apply<T>(self, select: impl FnOnce(Predicate) -> T) -> Result<T> {
        let selected = select(Predicate(&self));
        match self.work_left.get() {
            Some(_) => Ok(selected),
            None => Err(Error::invalid(
                "the filter takes too long for this result, use fewer comparisons or shorter patterns",
            )),
        }
    }

    /// Deducts work, and returns whether it may be done.
    fn spend(&self, work: usize) -> bool {
        let left = self.work_left.get().and_then(|left| left.checked_sub(work));
        self.work_left.set(left);
        left.is_some()
    }

    fn evaluate(&self, expression: &Expression, row: &Value) -> bool {
        if !self.spend(VISIT_WORK) {
            return false;
        }
        match expression {
            Expression::Any(terms) => terms.iter().any(|term| self.evaluate(term, row)),
            Expression::All(terms) => terms.iter().all(|term| self.evaluate(term, row)),
            Expression::Not(term) => !self.evaluate(term, row),
            Expression::Comparison(path, condition) => self.compare(path, condition, row),
        }
    }

    /// Returns whether a value at the end of `path` meets the condition.
    fn compare(&self, path: &[Step], condition: &Condition, value: &Value) -> bool {
        if !self.spend(VISIT_WORK) {
            return false;
        }
        match path.split_first() {
            None => self.passes(&condition.test, value) != condition.is_negated,
            Some((Step::Field(name), rest)) => self.compare(rest, condition, &value[name]),
            Some((Step::Key(key), rest)) => match value.get(key) {
                Some(entry) => self.compare(rest, condition, entry),
                // In Consul, both `matches` and `not matches` are true for a missing key.
                None => condition.is_negated || matches!(condition.test, Test::Matches(_)),
            },
            Some((Step::AnyElement, rest)) => {
                value.as_array().into_iter().flatten().any(|element| self.compare(rest, condition, element))
            }
        }
    }

    /// Tests one value. A field that the JSON omits has the zero value of its type.
    fn passes(&self, test: &Test, value: &Value) -> bool {
        let text = value.as_str().unwrap_or_default();
        match (test, value) {
            (Test::Text(wanted), _) => self.spend(wanted.len()) && text == wanted,
            (Test::Integer(wanted), _) => value.as_i64().unwrap_or_default() == *wanted,
            (Test::Boolean(wanted), _) => value.as_bool().unwrap_or_default() == *wanted,
            (Test::Empty, Value::Array(list)) => list.is_empty(),
            (Test::Empty, _) => value.as_object().is_none_or(|map| map.is_empty()),
            (Test::Contains(wanted), Value::Array(list)) => {
                list.iter().any(|element| self.spend(VISIT_WORK + wanted.len()) && element == wanted)
            }
            (Test::Contains(key), _) => self.spend(key.len()) && value.get(key).is_some(),
            (Test::Substring(part), _) => self.spend(text.len() + part.len()) && text.contains(part),
            (Test::Matches(pattern), _) => self.spend(pattern.work(text)) && pattern.is_match(text),
        }
    }
}

/// Tests rows. It exists only within [`Filter::apply`], which discards the result if the work was exceeded.
#[derive(Clone, Copy)]
pub struct Predicate<'a>(&'a Filter);

impl Predicate<'_> {
    /// Returns whether there is no expression.
    pub fn accepts_all(self) -> bool {
        self.0.expression.is_none()
    }

    /// Returns whether the JSON of a row meets the expression.
    pub fn accepts(self, row: &impl Serialize) -> bool {
        let Self(filter) = self;
        filter.expression.as_ref().is_none_or(|expression| {
            filter.spend(VISIT_WORK) && filter.evaluate(expression, &serde_json::json!(row))
        })
    }
}

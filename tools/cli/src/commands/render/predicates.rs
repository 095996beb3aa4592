//! Jinja's tests, as in `port is odd`. They follow the rules of the operators, and only two accept an undefined value.

use minijinja::value::Rest;
use minijinja::{Environment, Error, State, Value, tests};

use super::operators::{Computed, compare, condition, equals, number, text};
use super::rewrite::PREFIX;
use super::values::{defined, meaning};

/// The test that `select` and its relatives apply if they are given none.
pub const TRUTH: &str = "truthy";

const COMPARISONS: [(&str, &[&str]); 7] = [
    ("==", &["eq", "equalto"]),
    ("!=", &["ne"]),
    ("<", &["lt", "lessthan"]),
    ("<=", &["le"]),
    (">", &["gt", "greaterthan"]),
    (">=", &["ge"]),
    ("in", &[]),
];
const OF_NUMBERS: [&str; 3] = ["odd", "even", "divisibleby"];
const OF_TEXTS: [&str; 6] = ["startingwith", "endingwith", "lower", "upper", "filter", "test"];
const OF_TYPES: [&str; 13] = [
    "none", "boolean", "number", "integer", "int", "float", "string", "sequence", "iterable", "mapping",
    "sameas", "safe", "escaped",
];

/// Adds each test under the name that a rewritten template calls.
pub fn install(environment: &mut Environment<'static>) {
    let prefixed = |name: &str| format!("{PREFIX}{name}");
    environment.add_test(prefixed("defined"), tests::is_defined);
    environment.add_test(prefixed("undefined"), tests::is_undefined);
    environment
        .add_test(prefixed(TRUTH), |value: &Value| Ok::<_, Error>(condition(defined(value)?)?.is_true()));
    for flag in [true, false] {
        environment.add_test(prefixed(&flag.to_string()), move |value: &Value| {
            Ok::<_, Error>(!meaning(value).is_number() && equals(value, &flag.into())?)
        });
    }

    for (operator, aliases) in COMPARISONS {
        for name in aliases.iter().chain([&operator]) {
            environment.add_test(prefixed(name), move |state: &State, left: &Value, right: &Value| {
                compare(state, left, operator, right)
            });
        }
    }

    let any: fn(&Value) -> Computed = |value| defined(value).map(meaning);
    for (names, convert) in [(&OF_TYPES[..], any), (&OF_NUMBERS, number), (&OF_TEXTS, text)] {
        for &name in names {
            environment.add_test(prefixed(name), move |state: &mut State, arguments: Rest<Value>| {
                state.perform_test(name, &arguments.iter().map(convert).collect::<Result<Vec<_>, _>>()?)
            });
        }
    }
}

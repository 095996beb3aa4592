//! The filters that templates have beyond those of Jinja.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use folkmoot_client::recipes::config::{OCTAL_ADVICE, is_ambiguous_octal, parse_as_written};
use minijinja::value::{Rest, Serde, ValueKind, ValueOrKwargs};
use minijinja::{AutoEscape, Environment, Error, State, Value, filters, tests};

use super::errors::refusal;
use super::values::{
    check_defined, from_bytes, from_tree, is_literal, to_text, to_yaml, with_marks, written,
};
use crate::commands::config::literals::{self, unmark_json};
use crate::values::boolean;

/// Converting this many bytes counts as one instruction.
const BYTES_PER_FUEL: usize = 4;
/// Parsing one byte counts as this many instructions, because a tree is much larger than its text.
const FUEL_PER_PARSED_BYTE: u64 = 2;

type Filtered = Result<Value, Error>;

/// Adds the filters, and makes the engine print values as they were written.
pub fn install(environment: &mut Environment<'static>) {
    environment.set_formatter(|out, state, value| match value.kind() {
        // In such a block, the engine marks captured texts as safe, which would turn "12" into a number.
        _ if !matches!(state.auto_escape(), AutoEscape::None) => {
            Err(refusal("autoescape is not supported, apply the filter escape or tojson to each value"))
        }
        // Only an `if` without an `else` arrives here as undefined.
        ValueKind::Undefined => Ok(()),
        _ => Ok(out.write_str(&to_text(value)?)?),
    });

    environment.add_filter("string", |state: &State, value: &Value| charged(state, to_text(value)?));
    environment.add_filter("toyaml", |state: &State, value: &Value| charged(state, to_yaml(value)?));
    environment.add_filter("fromjson", |state: &State, value: &Value| parse(state, "json", value));
    environment.add_filter("fromyaml", |state: &State, value: &Value| parse(state, "yaml", value));
    environment.add_filter("b64encode", b64encode);
    environment.add_filter("b64decode", b64decode);
    environment.add_filter("bool", to_bool);

    environment.add_filter("tojson", to_json);
    environment.add_filter("format", format);
    environment.add_filter("int", to_int);

    prepare_input(environment, "join", Value::from_function(filters::join), items_as_text);
    prepare_input(environment, "float", Value::from_function(filters::float), number);
    prepare_input(environment, "min", Value::from_function(filters::min), sortable);
    prepare_input(environment, "max", Value::from_function(filters::max), sortable);
    prepare_input(environment, "sort", Value::from_function(filters::sort), sortable);
    for (name, filter) in [
        ("trim", Value::from_function(filters::trim)),
        ("upper", Value::from_function(filters::upper)),
        ("lower", Value::from_function(filters::lower)),
        ("split", Value::from_function(filters::split)),
        ("escape", Value::from_function(filters::escape)),
        ("e", Value::from_function(filters::escape)),
    ] {
        prepare_input(environment, name, filter, text);
    }

    install_strict_tests(environment);
}

/// Makes the tests that compare refuse undefined values, or a mistyped name in `selectattr` would select nothing.
fn install_strict_tests(environment: &mut Environment<'static>) {
    for (names, test) in [
        (&["==", "eq", "equalto"][..], tests::is_eq as fn(&Value, &Value) -> bool),
        (&["!=", "ne"], tests::is_ne),
        (&["<", "lt", "lessthan"], tests::is_lt),
        (&["<=", "le"], tests::is_le),
        (&[">", "gt", "greaterthan"], tests::is_gt),
        (&[">=", "ge"], tests::is_ge),
    ] {
        for &name in names {
            environment.add_test(name, move |left: &Value, right: &Value| -> Result<bool, Error> {
                check_defined(left)?;
                check_defined(right)?;
                Ok(test(left, right))
            });
        }
    }

    environment.add_test("in", |state: &State, value: &Value, container: &Value| {
        check_defined(value)?;
        check_defined(container)?;
        if container.is_none() {
            return Err(refusal(
                "test in needs a list, a map or a text, replace a null with default([], true)",
            ));
        }
        tests::is_in(state, value, container)
    });
}

/// The filter `tojson`. Marks carry the literals through the engine's serializer, so that they print without quotes.
fn to_json(state: &mut State, value: &Value, options: Rest<ValueOrKwargs>) -> Filtered {
    check_defined(value)?;
    let mut arguments = options.into_values();
    arguments.insert(0, with_marks(value)?);
    let json = Value::from_function(filters::tojson).call(state, &arguments)?;
    charged(state, unmark_json(&json.to_string()))
}

/// The filter `format`. Booleans and none become text first: Jinja's own filter would print `False` and `None`.
fn format(state: &mut State, arguments: Rest<ValueOrKwargs>) -> Filtered {
    let mut arguments = arguments.into_values();
    for argument in &mut arguments {
        check_defined(argument)?;
        if matches!(argument.kind(), ValueKind::Bool | ValueKind::None) {
            *argument = text(argument)?;
        }
    }
    Value::from_function(filters::format).call(state, &arguments)
}

/// Refuses a list whose numbers the engine would order as texts.
fn sortable(list: &Value) -> Filtered {
    let items: Vec<_> = list.try_iter()?.collect();
    // A literal is a number or a boolean of a document that is kept as text, such as the version `1.10`.
    let has_number = items.iter().any(|item| item.is_number() || is_literal(item));
    if has_number && items.iter().any(|item| item.as_str().is_some()) {
        return Err(refusal(
            "numbers would be ordered as texts, apply map(\"float\") or map(\"string\") first",
        ));
    }
    Ok(items.into())
}

/// Replaces a filter of Jinja by one that refuses undefined values, and converts its input first.
fn prepare_input(
    environment: &mut Environment<'static>,
    name: &'static str,
    filter: Value,
    convert: fn(&Value) -> Filtered,
) {
    environment.add_filter(name, move |state: &mut State, arguments: Rest<ValueOrKwargs>| {
        let mut arguments = arguments.into_values();
        arguments.iter().try_for_each(check_defined)?;
        if let Some(input) = arguments.first_mut() {
            *input = convert(input)?;
        }

        let output = filter.call(state, &arguments)?;
        let output_bytes = output.as_str().map_or(0, str::len);
        state.consume_fuel((output_bytes / BYTES_PER_FUEL) as u64)?;
        Ok(output)
    });
}

fn items_as_text(list: &Value) -> Filtered {
    let convert = |item: Value| match item.kind() {
        // `join` may select an attribute of each item.
        ValueKind::Map | ValueKind::Seq => Ok(item),
        _ => to_text(&item).map(Value::from),
    };
    list.try_iter()?.map(convert).collect()
}

/// Returns the text that a value prints as.
fn text(value: &Value) -> Filtered {
    if value.as_str().is_some() && !is_literal(value) {
        Ok(value.clone())
    } else {
        to_text(value).map(Value::from)
    }
}

/// Returns the number or the boolean that a text spells, or else the value itself.
fn meaning(value: &Value) -> Value {
    match written(value).and_then(literals::meaning) {
        Some(meaning) => Serde(meaning).into(),
        None => value.clone(),
    }
}

/// Returns the number that a text spells, or else the value itself. Refuses a text such as `0400`.
fn number(value: &Value) -> Filtered {
    if value.as_str().is_some_and(is_ambiguous_octal) {
        return Err(refusal(format!("{OCTAL_ADVICE}, or apply int(base=8) or int(base=10)")));
    }
    let meaning = meaning(value);
    Ok(if meaning.is_number() || is_literal(value) { meaning } else { value.clone() })
}

/// The filter `int(default, base)`. Without a base, it reads each spelling of a number, such as `0x1F`.
fn to_int(state: &mut State, value: &Value, options: Rest<ValueOrKwargs>) -> Filtered {
    check_defined(value)?;
    let mut arguments = options.into_values();
    let names_base = |option: &Value| option.get_attr("base").is_ok_and(|base| !base.is_undefined());
    let has_base = arguments.len() > 1 || arguments.iter().any(names_base);

    arguments.insert(0, if has_base { value.clone() } else { number(value)? });
    Value::from_function(filters::int).call(state, &arguments)
}

/// Counts a text towards the limit of instructions, and returns it.
fn charged(state: &State, text: String) -> Filtered {
    state.consume_fuel((text.len() / BYTES_PER_FUEL) as u64)?;
    Ok(text.into())
}

/// The filters `fromjson` and `fromyaml`. The size of the document counts towards the limit of instructions.
fn parse(state: &State, format: &str, value: &Value) -> Filtered {
    let text = to_text(value)?;
    let tree = parse_as_written(format, &text)
        .map_err(|error| refusal(format!("invalid {format}: {}", error.message())))?;

    // The aliases of YAML make a tree larger than its text.
    let bytes = text.len().max(tree.to_string().len());
    state.consume_fuel(bytes as u64 * FUEL_PER_PARSED_BYTE)?;
    Ok(from_tree(&tree))
}

fn b64encode(state: &State, value: &Value) -> Filtered {
    charged(state, STANDARD.encode(to_text(value)?))
}

fn b64decode(state: &State, value: &Value) -> Filtered {
    // The program `base64` breaks its output into lines.
    let text: String = to_text(value)?.split_ascii_whitespace().collect();
    let bytes =
        STANDARD_NO_PAD.decode(text.trim_end_matches('=')).map_err(|_| refusal("value is not base64"))?;
    charged(state, to_text(&from_bytes(&bytes))?)
}

/// The filter `bool`, which parses a text. Keys and variables are texts, and Jinja's own filter would make `"false"`
/// true.
fn to_bool(value: &Value) -> Result<bool, Error> {
    check_defined(value)?;
    let value = meaning(value);
    match value.as_str() {
        Some(text) => boolean(text).map_err(refusal),
        None => Ok(value.is_true()),
    }
}

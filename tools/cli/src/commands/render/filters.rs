//! The filters of templates: those of Jinja, with their arguments converted by the rules of the operators, and our own.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use folkmoot_client::unstable::config::{OCTAL_ADVICE, is_ambiguous_octal, parse_as_written};
use minijinja::value::{Kwargs, Rest, ValueOrKwargs};
use minijinja::{AutoEscape, Environment, Error, State, Value};

use super::errors::refusal;
use super::limit::{count, counted};
use super::lists;
use super::operators::{Computed, items, number, sequence, text};
use super::rewrite::PREFIX;
use super::values::{
    check_defined, defined, from_bytes, from_tree, meaning, spelled, to_text, to_yaml, with_marks, written,
};
use crate::commands::config::literals::unmark_json;
use crate::values::boolean;

/// Parsing one byte counts as this many instructions, because a tree is much larger than its text.
const FUEL_PER_PARSED_BYTE: u64 = 2;

type Wrapper = fn(&mut State, Call) -> Computed;

/// Jinja's filters, with the functions that call them. A template can't reach one that is missing here.
const WRAPPERS: [(&[&str], Wrapper); 17] = [
    (&["upper", "lower", "title", "capitalize", "escape", "e", "safe", "lines", "indent"], |state, call| {
        call.apply_to(state, 1, text)
    }),
    (&["urlencode"], |state, call| call.apply_to(state, 1, text_or_query)),
    (&["trim", "split"], |state, call| call.apply_to(state, 2, text)),
    (&["replace"], |state, call| call.apply_to(state, 3, text)),
    (&["abs", "round"], |state, call| call.apply_to(state, 1, number)),
    (&["length", "count", "reverse"], |state, call| call.apply_to(state, 1, sequence)),
    (&["first", "last", "list", "items", "batch", "slice"], |state, call| call.apply_to(state, 1, items)),
    (&["chain", "zip"], |state, call| call.apply_to(state, usize::MAX, items)),
    (&["default", "d"], |state, call| call.apply(state)),
    (&["pprint"], |state, call| {
        call.apply_to(state, 1, |value| check_defined(value).map(|()| value.clone()))
    }),
    (&["select", "reject", "selectattr", "rejectattr", "map"], lists::apply_by_name),
    (&["join", "sum"], lists::combine),
    (&["sort", "min", "max", "unique", "groupby"], lists::order),
    (&["dictsort"], lists::sort_pairs),
    (&["int", "float"], to_number),
    (&["tojson"], to_json),
    (&["format"], format),
];

/// Returns a text, or the parameters of a query as a map of texts.
fn text_or_query(value: &Value) -> Computed {
    if value.kind() != minijinja::value::ValueKind::Map {
        return text(value);
    }
    let pairs = value.try_iter()?.map(|name| Ok((text(&name)?, text(&value.get_item(&name)?)?)));
    Ok(Value::from_pairs(pairs.collect::<Result<Vec<_>, Error>>()?))
}

/// A call of one of Jinja's filters.
pub struct Call {
    /// The filter.
    pub name: &'static str,
    /// Its input, and then the arguments without names.
    pub positional: Vec<Value>,
    /// The other arguments.
    pub named: Vec<(String, Value)>,
}

impl Call {
    fn new(name: &'static str, mut positional: Vec<Value>) -> Result<Self, Error> {
        let mut named = Vec::new();
        if let Some(last) = positional.pop_if(|last| last.is_kwargs()) {
            let arguments = Kwargs::try_from(last)?;
            for name in arguments.args() {
                named.push((name.to_owned(), arguments.peek(name)?));
            }
        }
        Ok(Self { name, positional, named })
    }

    /// Removes an argument, which has a name or a position.
    pub fn take(&mut self, name: &str, position: usize) -> Option<Value> {
        let argument = match self.named.iter().position(|(other, _)| other == name) {
            Some(index) => self.named.remove(index).1,
            None => std::mem::replace(self.positional.get_mut(position)?, Value::from(())),
        };
        Some(argument).filter(|argument| !argument.is_none())
    }

    /// Converts a positional argument, if it's present.
    pub fn convert(
        &mut self,
        position: usize,
        convert: impl FnOnce(&Value) -> Computed,
    ) -> Result<(), Error> {
        if let Some(argument) = self.positional.get_mut(position) {
            *argument = convert(argument)?;
        }
        Ok(())
    }

    /// Calls the filter, and counts the text that it returns.
    pub fn apply(self, state: &mut State) -> Computed {
        let Self { name, mut positional, named } = self;
        if !named.is_empty() {
            positional.push(Kwargs::from_iter(named).into());
        }
        let result = state.apply_filter(name, &positional)?;
        // Some filters pass their input on, which takes no more memory.
        let address = |value: &Value| value.as_str().map(str::as_ptr);
        if positional.first().and_then(address) == address(&result) {
            Ok(result)
        } else {
            counted(state, result)
        }
    }

    /// Converts the first `count` arguments, and calls the filter. All others are options, such as a width.
    fn apply_to(mut self, state: &mut State, count: usize, convert: fn(&Value) -> Computed) -> Computed {
        let arguments = self.positional.iter_mut().chain(self.named.iter_mut().map(|(_, value)| value));
        for (position, argument) in arguments.enumerate() {
            // A null selects the default of an optional argument, as in `split(none, 1)`.
            let is_option = position >= count || (position > 0 && self.name == "split" && argument.is_none());
            *argument = if is_option { meaning(defined(argument)?) } else { convert(argument)? };
        }
        self.apply(state)
    }
}

/// Adds each filter under the name that a rewritten template calls, and makes the engine print values as written.
pub fn install(environment: &mut Environment<'static>) {
    environment.set_formatter(|out, state, value| {
        if !matches!(state.auto_escape(), AutoEscape::None) {
            return Err(refusal(
                "autoescape is not supported, apply the filter escape or tojson to each value",
            ));
        }
        // Only an `if` without an `else` arrives here as undefined.
        let text = if value.is_undefined() { String::new() } else { to_text(value)? };
        count(state, text.len())?;
        Ok(out.write_str(&text)?)
    });

    for (names, wrapper) in WRAPPERS {
        for &name in names {
            environment.add_filter(
                format!("{PREFIX}{name}"),
                move |state: &mut State, all: Rest<ValueOrKwargs>| {
                    wrapper(state, Call::new(name, all.into_values())?)
                },
            );
        }
    }

    for (name, filter) in [
        ("string", (|state, value| counted(state, to_text(value)?)) as fn(&State, &Value) -> Computed),
        ("toyaml", |state, value| counted(state, to_yaml(value)?)),
        ("fromjson", |state, value| parse(state, "json", value)),
        ("fromyaml", |state, value| parse(state, "yaml", value)),
        ("b64encode", b64encode),
        ("b64decode", b64decode),
        ("bool", |_, value| to_bool(value).map(Value::from)),
    ] {
        environment.add_filter(format!("{PREFIX}{name}"), filter);
    }
    environment.add_filter(format!("{PREFIX}attr"), super::operators::item);
}

/// The filter `tojson`. Marks carry the literals through the engine's serializer, so that they print without quotes.
fn to_json(state: &mut State, call: Call) -> Computed {
    let json = call.apply_to(state, 1, |value| check_defined(value).and_then(|()| with_marks(value)))?;
    Ok(unmark_json(&json.to_string()).into())
}

/// The filter `format`. `%s` prints a value as written, and all other conversions take a number.
fn format(state: &mut State, mut call: Call) -> Computed {
    call.convert(0, text)?;
    let pattern = call.positional[0].to_string().replace("%%", "");
    // With names, as in `%(port)s`, the only argument is a map.
    let conversions = pattern.split('%').skip(1).take_while(|conversion| !conversion.starts_with('('));
    for (conversion, position) in conversions.zip(1..) {
        let letter = conversion.chars().find(char::is_ascii_alphabetic);
        call.convert(position, if matches!(letter, Some('s' | 'c')) { text } else { number })?;
    }
    call.positional.iter().try_for_each(check_defined)?;
    call.apply(state)
}

/// The filters `int(default, base)` and `float(default)`. Without a base, they read each spelling, such as `0x1F`.
fn to_number(state: &mut State, mut call: Call) -> Computed {
    let has = |name, position| {
        call.positional.len() > position || call.named.iter().any(|(other, _)| other == name)
    };
    let has_default = has("default", 1);
    let has_base = has("base", 2);

    call.convert(0, |value| match written(defined(value)?) {
        Some(text) if has_base => Ok(text.into()),
        Some(text) if is_ambiguous_octal(text) => {
            Err(refusal(format!("{OCTAL_ADVICE}, or apply int(base=8) or int(base=10)")))
        }
        Some(text) => Ok(spelled(text).filter(Value::is_number).unwrap_or_else(|| meaning(value))),
        // Jinja would make a null 0.
        None if has_default => Ok(value.clone()),
        None => number(value),
    })?;
    call.apply(state)
}

/// The filters `fromjson` and `fromyaml`. The size of the document counts towards the limit of instructions.
fn parse(state: &State, format: &str, value: &Value) -> Computed {
    let text = to_text(value)?;
    let tree = parse_as_written(format, &text)
        .map_err(|error| refusal(format!("invalid {format}: {}", error.message())))?;

    // The aliases of YAML make a tree larger than its text.
    let bytes = text.len().max(tree.to_string().len());
    state.consume_fuel(bytes as u64 * FUEL_PER_PARSED_BYTE)?;
    Ok(from_tree(&tree))
}

fn b64encode(state: &State, value: &Value) -> Computed {
    counted(state, STANDARD.encode(to_text(value)?))
}

fn b64decode(state: &State, value: &Value) -> Computed {
    // The program `base64` breaks its output into lines.
    let text: String = to_text(value)?.split_ascii_whitespace().collect();
    let bytes =
        STANDARD_NO_PAD.decode(text.trim_end_matches('=')).map_err(|_| refusal("value is not base64"))?;
    counted(state, to_text(&from_bytes(&bytes))?)
}

/// The filter `bool`, which parses a text. Keys and variables are texts, and Jinja's own filter would make `"false"`
/// true.
fn to_bool(value: &Value) -> Result<bool, Error> {
    match defined(value)?.as_str() {
        Some(text) => {
            spelled(text).map_or_else(|| boolean(text).map_err(refusal), |meaning| Ok(meaning.is_true()))
        }
        None => Ok(value.is_true()),
    }
}

//! Bounds the time and the memory of one pass over a template.

use minijinja::{Environment, Error, State, Value};

use super::rewrite::PREFIX;

const STEPS_MAX: u64 = 20_000_000;
/// Printing or building this much text counts as one step. The engine's own rate would allow more than a gigabyte.
const BYTES_PER_STEP: u64 = 4;

/// Sets the limit, and adds the function with which a template counts its own text.
pub fn install(environment: &mut Environment<'static>) {
    environment.set_fuel(Some(STEPS_MAX));
    environment.add_function(format!("{PREFIX}count"), count);
}

/// Counts text towards the limit.
pub fn count(state: &State, bytes: usize) -> Result<(), Error> {
    state.consume_fuel(bytes as u64 / BYTES_PER_STEP)
}

/// Counts a value if it's a text, and returns it.
pub fn counted(state: &State, value: impl Into<Value>) -> Result<Value, Error> {
    let value = value.into();
    count(state, value.as_str().map_or(0, str::len))?;
    Ok(value)
}

/// Describes the limit to someone who has exceeded it.
pub fn explanation() -> String {
    let megabytes = STEPS_MAX * BYTES_PER_STEP / 1_000_000;
    format!(
        "it exceeds the limit of {STEPS_MAX} steps or {megabytes} MB of text, check its loops or split it"
    )
}

//! The conversions of a lenient model, such as pydantic's or zod's `coerce`.

use folkmoot_formats::scalars::{is_ambiguous_octal, yaml_1_2};
use serde_json::Value;

/// Returns the other values that such a model may take `value` for.
pub(super) fn of(value: &Value) -> Vec<Value> {
    match value {
        // Readers refuse it as a number (CF-11).
        Value::String(text) if is_ambiguous_octal(text) => Vec::new(),
        Value::String(text) => number(text.trim()).into_iter().chain(boolean(text)).collect(),
        Value::Number(number) => Vec::from_iter(boolean(number.to_string().trim_end_matches(".0"))),
        Value::Bool(truth) => vec![u8::from(*truth).into()],
        _ => Vec::new(),
    }
}

fn number(text: &str) -> Option<Value> {
    yaml_1_2(text).ok().filter(Value::is_number).or_else(|| {
        // JSON has neither an infinity nor a NaN.
        let float: f64 = text.replace('_', "").parse().ok()?;
        Some(if float.is_nan() { 0.0 } else { float.clamp(f64::MIN, f64::MAX) }.into())
    })
}

fn boolean(text: &str) -> Option<Value> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "on" | "t" | "true" | "y" | "yes" => Some(true.into()),
        "0" | "off" | "f" | "false" | "n" | "no" => Some(false.into()),
        _ => None,
    }
}

//! The meanings of an unquoted value.

use serde_json::{Number, Value};

use crate::reading::Reading;

/// Converting such an integer to a float would silently lose precision.
pub(crate) const TOO_LARGE: &str = "integer exceeds 64 bits; to store it as a string, put it in quotes";
pub(crate) const NOT_FINITE: &str = "number is not finite; to store it as a string, put it in quotes";
/// What to do about a value for which [`is_ambiguous_octal`] holds. It has examples, because the value may be a secret.
pub const OCTAL_ADVICE: &str =
    "a number with a leading zero could be octal or decimal, so write it like 0o400 or 400";

/// Returns whether a text such as `0400` is one number in octal, and another in decimal. `007` and `089` are not.
pub fn is_ambiguous_octal(text: &str) -> bool {
    let digits = split_sign(text.trim()).1.replace('_', "");
    digits.starts_with('0') && has_only_digits(&digits, 8) && digits.trim_start_matches('0').len() > 1
}

fn is_octal(text: &str) -> bool {
    split_sign(text).1.strip_prefix("0o").is_some_and(|digits| has_only_digits(digits, 8))
}

/// Reads a value without a format. By default it is a text, unless a boolean or a number prints the same.
pub fn plain(text: &str, reading: Reading) -> Value {
    let typed = match text.trim() {
        "true" => Some(true.into()),
        "false" => Some(false.into()),
        number if is_integer(number) => integer(number, 10).ok(),
        number if is_octal(number) => integer(&number.replace("0o", ""), 8).ok(),
        number => float(number).ok(),
    };
    let Some(typed) = typed else { return text.into() };

    match reading {
        Reading::Default if prints_as(&typed, text) => typed,
        // The opposite of the default, for a field whose type rejects that: `0.50` is a number, and `123` a text.
        Reading::Alternative if !prints_as(&typed, text) => typed,
        Reading::Written => as_written(typed, text),
        _ => text.into(),
    }
}

fn prints_as(value: &Value, text: &str) -> bool {
    let printed = value.to_string();
    printed == text
}

/// Returns a number or a boolean if it prints as it was written, and otherwise the written text.
pub fn as_written(value: Value, written: &str) -> Value {
    // Printers differ in when and how they write an exponent.
    let has_exponent = value.is_number() && written.contains('e');
    if prints_as(&value, written) && !has_exponent { value } else { written.into() }
}

/// Returns the sign, which may be empty, and the text after it.
fn split_sign(text: &str) -> (&str, &str) {
    text.split_at(usize::from(text.starts_with(['-', '+'])))
}

fn has_only_digits(text: &str, radix: u32) -> bool {
    !text.is_empty() && text.chars().all(|digit| digit.is_digit(radix))
}

/// Returns whether a number is written as a decimal integer.
pub fn is_integer(text: &str) -> bool {
    has_only_digits(split_sign(text).1, 10)
}

/// Returns the value of digits with an optional sign. Fails if it needs more than 64 bits.
pub fn integer(text: &str, radix: u32) -> Result<Value, &'static str> {
    let signed = i64::from_str_radix(text, radix).map(Value::from);
    signed.or_else(|_| u64::from_str_radix(text, radix).map(Value::from)).map_err(|_| TOO_LARGE)
}

pub(crate) fn float(text: &str) -> Result<Value, &'static str> {
    text.parse().ok().and_then(Number::from_f64).map(Value::from).ok_or(NOT_FINITE)
}

/// Reads an unquoted YAML value. A value that fails does so in every reading.
///
/// A number or a boolean can also mean its text. The default reading takes the typed value, and the alternative one the
/// text. For an integer with a leading zero, it is the other way round.
pub fn yaml(text: &str, reading: Reading) -> Result<Value, &'static str> {
    let typed = yaml_1_2(text)?;
    if reading == Reading::Spring {
        return Ok(yaml_1_1(text).unwrap_or_else(|| text.to_owned()).into());
    }
    if typed.is_string() || typed.is_null() {
        return Ok(typed);
    }

    // `0123` is 83 in YAML 1.1, 123 in YAML 1.2, and often a PIN.
    let is_padded = is_integer(text) && matches!(split_sign(text).1.as_bytes(), [b'0', _, ..]);
    Ok(match reading {
        Reading::Default if !is_padded => typed,
        Reading::Alternative if is_padded => typed,
        Reading::Written => as_written(typed, text),
        _ => text.into(),
    })
}

/// Returns the value in the core schema of YAML 1.2. Like most parsers, it also accepts `1_000` and `0b1`.
pub fn yaml_1_2(text: &str) -> Result<Value, &'static str> {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return Ok(Value::Null),
        "true" | "True" | "TRUE" => return Ok(true.into()),
        "false" | "False" | "FALSE" => return Ok(false.into()),
        _ => {}
    }

    let (sign, unsigned) = split_sign(text);
    if matches!(unsigned, ".inf" | ".Inf" | ".INF" | ".nan" | ".NaN" | ".NAN") {
        return Err(NOT_FINITE);
    }

    let (radix, digits) = split_radix(unsigned);
    // `1_000` is a number, but a decimal with a leading zero, such as `0_1`, is a text.
    let may_be_grouped = !digits.starts_with('0') || radix != 10;
    let has_only_groups = digits.split('_').all(|group| has_only_digits(group, radix));
    if has_only_groups && (may_be_grouped || !digits.contains('_')) {
        return integer(&format!("{sign}{}", digits.replace('_', "")), radix);
    }
    if starts_as_number(unsigned) && text.parse::<f64>().is_ok() {
        return float(text);
    }
    Ok(text.into())
}

fn starts_as_number(unsigned: &str) -> bool {
    unsigned.starts_with(|first: char| first.is_ascii_digit() || first == '.')
}

/// Returns the radix that a prefix such as `0x` selects, and the digits after it.
fn split_radix(unsigned: &str) -> (u32, &str) {
    match unsigned.split_at_checked(2) {
        Some(("0x", digits)) => (16, digits),
        Some(("0o", digits)) => (8, digits),
        Some(("0b", digits)) => (2, digits),
        _ => (10, unsigned),
    }
}

/// Returns the property that Spring makes of a null, a boolean or a number of YAML 1.1; `None` for a text.
pub fn yaml_1_1(text: &str) -> Option<String> {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return Some(String::new()),
        "true" | "True" | "TRUE" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => return Some("true".into()),
        "false" | "False" | "FALSE" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => {
            return Some("false".into());
        }
        _ => {}
    }

    let (sign, unsigned) = split_sign(text);
    if !starts_as_number(unsigned) || unsigned.starts_with("0o") {
        return None;
    }
    if unsigned.contains(':') {
        return base_60(sign, unsigned);
    }

    let (radix, digits) = match split_radix(unsigned) {
        // In YAML 1.1, a leading zero means octal.
        (10, digits) if digits.len() > 1 && digits.starts_with('0') => (8, &digits[1..]),
        other => other,
    };

    let digits = digits.replace('_', "");
    if has_only_digits(&digits, radix) {
        return Some(i128::from_str_radix(&format!("{sign}{digits}"), radix).ok()?.to_string());
    }

    // It is no integer. A float needs a point or an exponent, so `089` is a text.
    let (mantissa, exponent) = unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
    if !mantissa.contains('.') && exponent.is_empty() {
        return None;
    }
    let number = format!("{sign}{}{exponent}", mantissa.replace('_', ""));
    number.parse().ok().map(java_double)
}

/// Reads a number in base 60, such as `1:30`, and returns it in decimal: `90`. Returns `None` for a text. That
/// includes an integer with a leading zero, such as `01:30`, and a float with an exponent.
fn base_60(sign: &str, unsigned: &str) -> Option<String> {
    const BASE: i32 = 60;
    let (whole, fraction) = unsigned.split_at(unsigned.find('.').unwrap_or(unsigned.len()));
    let (first, rest) = whole.split_once(':')?;

    let mut value: i32 = first.replace('_', "").parse().ok()?;
    for part in rest.split(':') {
        let digit: i32 = part.parse().ok()?;
        if digit >= BASE || part.len() > 2 || !has_only_digits(part, 10) {
            return None;
        }
        // Spring's parser computes with Java's `int`.
        value = value.wrapping_mul(BASE).wrapping_add(digit);
    }

    if fraction.is_empty() {
        let signed = if sign == "-" { value.wrapping_neg() } else { value };
        return (!first.starts_with('0')).then(|| signed.to_string());
    }
    if fraction.contains(['e', 'E']) {
        return None;
    }
    let number = format!("{sign}{value}{}", fraction.replace('_', ""));
    number.parse().ok().map(java_double)
}

/// Prints a number as Java's `Double.toString` does.
fn java_double(value: f64) -> String {
    const WITHOUT_EXPONENT: std::ops::Range<f64> = 1e-3..1e7;
    if value == 0.0 || WITHOUT_EXPONENT.contains(&value.abs()) {
        return format!("{value:?}");
    }
    let text = format!("{value:E}").replace("inf", "Infinity");
    if text.contains('.') { text } else { text.replace('E', ".0E") }
}

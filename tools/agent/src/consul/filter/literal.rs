//! Strings, integers and booleans in the notation of Go, which Consul uses for the values of a filter.

/// Replaces the escapes of a text from between double quotes. Returns `None` if one is invalid, or yields no UTF-8.
pub fn unescape(mut text: &str) -> Option<String> {
    if text.contains('\n') {
        return None;
    }

    let mut bytes = Vec::new();
    while let Some((plain, escape)) = text.split_once('\\') {
        bytes.extend(plain.bytes());
        let letter = escape.chars().next()?;
        let length = match letter {
            'x' | '0'..='7' => "x00".len(),
            'u' => "u0000".len(),
            'U' => "U00000000".len(),
            _ => 1,
        };
        let (code, rest) = escape.split_at_checked(length)?;

        match letter {
            '0'..='7' => bytes.push(digits(code, 8)?),
            'x' => bytes.push(digits(&code[1..], 16)?),
            'u' | 'U' => bytes.extend(char::from_u32(digits(&code[1..], 16)?)?.to_string().bytes()),
            _ => bytes.push(b"\x07\x08\x0c\n\r\t\x0b\\"["abfnrtv\\".find(letter)?]),
        }
        text = rest;
    }
    bytes.extend(text.bytes());
    String::from_utf8(bytes).ok()
}

/// Parses an integer, which may have a sign, underscores, and a prefix for its base.
pub fn integer(text: &str) -> Option<i64> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text).to_ascii_lowercase();
    if unsigned.split('_').any(str::is_empty) {
        return None;
    }

    let (number, radix) = match unsigned.split_at_checked(2) {
        Some(("0x", rest)) => (rest, 16),
        Some(("0o", rest)) => (rest, 8),
        Some(("0b", rest)) => (rest, 2),
        _ if unsigned.starts_with('0') => (unsigned.as_str(), 8),
        _ => (unsigned.as_str(), 10),
    };
    let magnitude: i128 = digits(&number.replace('_', ""), radix)?;
    let signed = if text.starts_with('-') { -magnitude } else { magnitude };
    signed.try_into().ok()
}

pub fn boolean(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

/// Returns whether a text is a decimal number without a sign, a fraction or a leading zero.
pub fn is_natural(text: &str) -> bool {
    is_digits(text) && (text == "0" || !text.starts_with('0'))
}

pub fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn digits<T: TryFrom<u64>>(text: &str, radix: u32) -> Option<T> {
    if text.starts_with('+') {
        return None;
    }
    u64::from_str_radix(text, radix).ok()?.try_into().ok()
}

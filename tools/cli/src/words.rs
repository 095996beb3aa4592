//! Splits a line into words at whitespace. A quoted word may contain whitespace.
//!
//! Double quotes support backslash escapes, among them `\xff` for any byte and `\u00e9` for a character. Single
//! quotes take every character literally.

type Result<T> = std::result::Result<T, &'static str>;

const BLANKS: &[u8] = b" \t";
const OCTAL: u32 = 8;
const HEXADECIMAL: u32 = 16;

/// Returns the words of a line. As in etcdctl, a quote is special only at the beginning of a word or of a flag's
/// value.
pub fn split(line: &[u8]) -> Result<Vec<Vec<u8>>> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();
    while let Some(&first) = rest.first() {
        let (word, after) = match first {
            b'"' => quoted(rest)?.expect("begins with a double quote"),
            b'\'' => single_quoted(&rest[1..])?,
            _ => unquoted(rest)?,
        };
        words.push(word);
        rest = after.trim_ascii_start();
    }
    Ok(words)
}

/// Returns the word up to the closing single quote, and the text after that quote.
fn single_quoted(text: &[u8]) -> Result<(Vec<u8>, &[u8])> {
    let end = find(text, b"'").ok_or("unclosed single quote")?;
    Ok((text[..end].to_vec(), &text[end + 1..]))
}

/// Returns the word up to the next blank, and the text after it.
///
/// A quote within a word is part of it, as in `{"a":1}`, unless it starts the value of a flag.
fn unquoted(text: &[u8]) -> Result<(Vec<u8>, &[u8])> {
    let blank_or_quote = find(text, b" \t\"").unwrap_or(text.len());
    let (start, rest) = text.split_at(blank_or_quote);
    let is_flag = start.starts_with(b"--") && start.ends_with(b"=");
    if is_flag && let Some((value, after)) = quoted(rest)? {
        return Ok(([start, &value].concat(), after));
    }

    let end = find(text, BLANKS).unwrap_or(text.len());
    Ok((text[..end].to_vec(), &text[end..]))
}

fn find(text: &[u8], any_of: &[u8]) -> Option<usize> {
    text.iter().position(|byte| any_of.contains(byte))
}

/// Returns the content of the double-quoted string at the beginning of `text`, and the text after it; `None` if
/// `text` does not begin with a double quote.
pub fn quoted(text: &[u8]) -> Result<Option<(Vec<u8>, &[u8])>> {
    let Some(mut rest) = text.strip_prefix(b"\"") else {
        return Ok(None);
    };

    let mut out = Vec::new();
    loop {
        match rest {
            [] => return Err("unclosed double quote"),
            [b'"', after @ ..] => return Ok(Some((out, after))),
            [b'\\', escape @ ..] => rest = unescape(escape, &mut out)?,
            [byte, after @ ..] => {
                out.push(*byte);
                rest = after;
            }
        }
    }
}

/// Returns `text` in double quotes, with escapes for control characters and invalid UTF-8. This matches how etcdctl
/// quotes the keys and values that it passes to other programs.
pub fn quote(text: &[u8]) -> String {
    let mut out = String::from("\"");
    for chunk in text.utf8_chunks() {
        for character in chunk.valid().chars() {
            push_escaped(&mut out, character);
        }
        for byte in chunk.invalid() {
            out.push_str(&format!("\\x{byte:02x}"));
        }
    }
    out.push('"');
    out
}

fn push_escaped(out: &mut String, character: char) {
    let code = u32::from(character);
    match character {
        '"' | '\\' => out.extend(['\\', character]),
        '\x07' => out.push_str("\\a"),
        '\x08' => out.push_str("\\b"),
        '\t' => out.push_str("\\t"),
        '\n' => out.push_str("\\n"),
        '\x0b' => out.push_str("\\v"),
        '\x0c' => out.push_str("\\f"),
        '\r' => out.push_str("\\r"),
        ' ' => out.push(' '),
        _ if character.is_ascii_control() => out.push_str(&format!("\\x{code:02x}")),
        // The code points of all control and whitespace characters fit in four hex digits.
        _ if character.is_control() || character.is_whitespace() => out.push_str(&format!("\\u{code:04x}")),
        _ => out.push(character),
    }
}

/// Decodes one escape sequence into `out`, and returns the remaining text. `escape` starts just after the backslash.
fn unescape<'a>(escape: &'a [u8], out: &mut Vec<u8>) -> Result<&'a [u8]> {
    let (&kind, rest) = escape.split_first().ok_or("backslash at the end of the line")?;
    let plain = match kind {
        b'a' => 0x07,
        b'b' => 0x08,
        b't' => b'\t',
        b'n' => b'\n',
        b'v' => 0x0b,
        b'f' => 0x0c,
        b'r' => b'\r',
        b'\\' | b'"' | b'\'' => kind,
        b'x' => return byte(rest, 2, HEXADECIMAL, out),
        b'0'..=b'7' => return byte(escape, 3, OCTAL, out),
        b'u' => return character(rest, 4, out),
        b'U' => return character(rest, 8, out),
        _ => return Err("unknown escape sequence"),
    };
    out.push(plain);
    Ok(rest)
}

/// Returns the number that the first `count` digits form, and the text after them.
fn digits(text: &[u8], count: usize, radix: u32) -> Result<(u32, &[u8])> {
    let bad = "escape sequence with missing or invalid digits";
    let (digits, rest) = text.split_at_checked(count).ok_or(bad)?;

    let mut number = 0u32;
    for &digit in digits {
        let digit = char::from(digit).to_digit(radix).ok_or(bad)?;
        // The radix is a power of two, so `|` adds the digit. At most eight hexadecimal digits, so the number fits into
        // 32 bits.
        number = number.wrapping_mul(radix) | digit;
    }
    Ok((number, rest))
}

/// Decodes `count` digits into one byte of `out`, and returns the remaining text.
fn byte<'a>(text: &'a [u8], count: usize, radix: u32, out: &mut Vec<u8>) -> Result<&'a [u8]> {
    let (number, rest) = digits(text, count, radix)?;
    out.push(u8::try_from(number).map_err(|_| "escape sequence larger than a byte")?);
    Ok(rest)
}

/// Decodes `count` hexadecimal digits into one character of `out`, and returns the remaining text.
fn character<'a>(text: &'a [u8], count: usize, out: &mut Vec<u8>) -> Result<&'a [u8]> {
    let (number, rest) = digits(text, count, HEXADECIMAL)?;
    let character = char::from_u32(number).ok_or("escape sequence is not a Unicode character")?;
    out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
    Ok(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        let words = split(line.as_bytes()).expect(line);
        (words.into_iter().map(|word| String::from_utf8(word).expect("is text"))).collect()
    }

    #[test]
    fn blanks_separate_words() {
        assert_eq!(words("  put  a\tb "), ["put", "a", "b"]);
        assert!(words("").is_empty());
    }

    #[test]
    fn quoted_words_may_contain_blanks() {
        assert_eq!(words(r#"put "a b" 'c "d"'"#), ["put", "a b", "c \"d\""]);
        assert_eq!(words(r#"put "" ''"#), ["put", "", ""]);
        assert_eq!(words(r#"put {"a":1} it's a"b"c"#), ["put", r#"{"a":1}"#, "it's", r#"a"b"c"#]);
    }

    #[test]
    fn a_flag_takes_a_quoted_value() {
        assert_eq!(words(r#"get --x="a b" k"#), ["get", "--x=a b", "k"]);
    }

    #[test]
    fn double_quotes_support_escapes() {
        let (text, rest) = quoted(br#""\n\t\\\"\x41\101\u00e9" rest"#).unwrap().unwrap();
        assert_eq!(text, "\n\t\\\"AA\u{e9}".as_bytes());
        assert_eq!(rest, b" rest");
        assert_eq!(quoted(br#""\xff\377""#).unwrap().unwrap().0, [0xff, 0xff]);
        assert_eq!(quoted(br#""\U0001f511""#).unwrap().unwrap().0, "\u{1f511}".as_bytes());
    }

    #[test]
    fn quoted_text_round_trips() {
        assert_eq!(quote(b"a\"b\n\x01\xc3\xa9\xff"), r#""a\"b\n\x01é\xff""#);
        let all: Vec<u8> = (0..=255).chain("\u{a0}\u{2028}\u{1f511}\\ ".bytes()).collect();
        assert_eq!(quoted(quote(&all).as_bytes()), Ok(Some((all, &b""[..]))));
    }

    #[test]
    fn single_quotes_support_no_escapes() {
        assert_eq!(words(r"put 'a\nb'"), ["put", r"a\nb"]);
    }

    #[test]
    fn invalid_quotes_and_escapes_are_rejected() {
        let lines: [&[u8]; 10] = [
            br#"""#,
            b"'",
            br#""\"#,
            br#""\q""#,
            br#""\x4""#,
            br#""\xzz""#,
            br#""\400""#,
            br#""\ud800""#,
            br#""\Uffffffff""#,
            br#""\08""#,
        ];
        for line in lines {
            assert!(split(line).is_err(), "{}", line.escape_ascii());
        }
    }
}

//! Finds the end of a JSON value in chunked input, and rejects invalid syntax with etcd's error messages.
//!
//! A request body can hold several values, one after the other, without a separator. The decoder assumes that this
//! module has validated the syntax.

use memchr::memchr2;

/// Deepest nesting of arrays and objects, as in etcd.
const DEPTH_MAX: usize = 10_000;

const IN_STRING: &str = "in string literal";
const IN_NUMBER: &str = "in numeric literal";
const NO_VALUE: &str = "looking for beginning of value";
const NO_KEY: &str = "looking for beginning of object key string";

/// Position within a value.
#[derive(Clone, Copy, Default)]
enum Position {
    /// Before a value.
    #[default]
    Value,
    /// After `[`.
    FirstElement,
    /// After `{`.
    FirstKey,
    /// After a comma in an object.
    Key,
    /// After a value within an array or object, or after a key.
    Separator,
    /// In a string.
    Text,
    /// After a backslash in a string.
    Escape,
    /// In a `\u` escape, with this many hex digits still to come.
    Hex(u8),
    /// In `true`, `false` or `null`, with the number of bytes read.
    Word(&'static str, usize),
    /// In a number.
    Number(Digits),
}

/// Position within a number.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Digits {
    Minus,
    Zero,
    Integer,
    Point,
    Fraction,
    ExponentSign,
    FirstExponentDigit,
    Exponent,
}

impl Digits {
    /// Returns whether a number may end here.
    fn complete(self) -> bool {
        matches!(self, Self::Zero | Self::Integer | Self::Fraction | Self::Exponent)
    }

    /// Returns the position after another byte; `None` if the number ended before it.
    fn after(self, byte: u8) -> Result<Option<Self>, &'static str> {
        Ok(Some(match (self, byte) {
            (Self::Minus, b'0') => Self::Zero,
            (Self::Minus, b'1'..=b'9') | (Self::Integer, b'0'..=b'9') => Self::Integer,
            (Self::Zero | Self::Integer, b'.') => Self::Point,
            (Self::Point | Self::Fraction, b'0'..=b'9') => Self::Fraction,
            (Self::Zero | Self::Integer | Self::Fraction, b'e' | b'E') => Self::ExponentSign,
            (Self::ExponentSign, b'+' | b'-') => Self::FirstExponentDigit,
            (Self::ExponentSign | Self::FirstExponentDigit | Self::Exponent, b'0'..=b'9') => Self::Exponent,
            (Self::Minus, _) => return Err(IN_NUMBER),
            (Self::Point, _) => return Err("after decimal point in numeric literal"),
            (Self::ExponentSign | Self::FirstExponentDigit, _) => {
                return Err("in exponent of numeric literal");
            }
            _ => return Ok(None),
        }))
    }
}

/// An array or object that is not closed yet.
#[derive(Clone, Copy)]
enum Container {
    Array,
    /// An object, before the colon of a member.
    Key,
    /// An object, after the colon of a member.
    Member,
}

/// Incremental scanner state. The default state is the start of a value.
#[derive(Default)]
pub struct Scanner {
    place: Position,
    open: Vec<Container>,
}

impl Scanner {
    /// Scans the next chunk. If the value ends within `text`, returns its end offset and resets the scanner. Otherwise
    /// returns `None`.
    ///
    /// # Errors
    /// The description of the first invalid character.
    pub fn scan(&mut self, text: &[u8]) -> Result<Option<usize>, String> {
        let mut at = 0;
        while let Some(&byte) = text.get(at) {
            if let Position::Text = self.place {
                let rest = &text[at..];
                let length = memchr2(b'"', b'\\', rest).unwrap_or(rest.len());
                if let Some(control) = control_character(&rest[..length]) {
                    return Err(invalid(control, IN_STRING));
                }

                at += length;
                match text.get(at) {
                    None => break,
                    Some(b'"') => self.place = Position::Separator,
                    Some(_) => self.place = Position::Escape,
                }
                at += 1;
            } else {
                let is_consumed = self.step(byte).map_err(|place| invalid(byte, &place))?;
                if is_consumed {
                    at += 1;
                }
            }

            if self.open.is_empty() && matches!(self.place, Position::Separator) {
                self.place = Position::Value;
                return Ok(Some(at));
            }
        }
        Ok(None)
    }

    /// Returns whether the value is complete if the input ends here. Only numbers need this, because they have no
    /// terminator.
    pub fn ends_here(&self) -> bool {
        self.open.is_empty() && matches!(self.place, Position::Number(digits) if digits.complete())
    }

    /// Consumes one byte, except for ordinary string characters, which `scan` skips in bulk. Returns false if the byte
    /// only terminated a number and must be processed again.
    fn step(&mut self, byte: u8) -> Result<bool, String> {
        let blank = matches!(byte, b' ' | b'\t' | b'\r' | b'\n');
        match self.place {
            Position::Value
            | Position::FirstElement
            | Position::FirstKey
            | Position::Key
            | Position::Separator
                if blank => {}
            Position::FirstElement if byte == b']' => self.close(),
            Position::Value | Position::FirstElement => self.begin_value(byte)?,
            Position::FirstKey if byte == b'}' => self.close(),
            Position::FirstKey | Position::Key if byte == b'"' => self.place = Position::Text,
            Position::FirstKey | Position::Key => return Err(NO_KEY.into()),
            Position::Separator => self.separate(byte)?,
            Position::Text => unreachable!("the caller reads the text of strings"),
            Position::Escape => match byte {
                b'u' => self.place = Position::Hex(4),
                b'b' | b'f' | b'n' | b'r' | b't' | b'\\' | b'/' | b'"' => self.place = Position::Text,
                _ => return Err("in string escape code".into()),
            },
            Position::Hex(left) if byte.is_ascii_hexdigit() => {
                self.place = if left == 1 { Position::Text } else { Position::Hex(left - 1) };
            }
            Position::Hex(_) => return Err("in \\u hexadecimal character escape".into()),
            Position::Word(word, read) => {
                if byte != word.as_bytes()[read] {
                    return Err(format!("in literal {word} (expecting '{}')", &word[read..=read]));
                }
                let is_complete = read + 1 == word.len();
                self.place = if is_complete { Position::Separator } else { Position::Word(word, read + 1) };
            }
            Position::Number(digits) => match digits.after(byte)? {
                Some(digits) => self.place = Position::Number(digits),
                None => {
                    self.place = Position::Separator;
                    return Ok(false);
                }
            },
        }
        Ok(true)
    }

    fn begin_value(&mut self, byte: u8) -> Result<(), &'static str> {
        self.place = match byte {
            b'{' => Position::FirstKey,
            b'[' => Position::FirstElement,
            b'"' => Position::Text,
            b't' => Position::Word("true", 1),
            b'f' => Position::Word("false", 1),
            b'n' => Position::Word("null", 1),
            b'-' => Position::Number(Digits::Minus),
            b'0' => Position::Number(Digits::Zero),
            b'1'..=b'9' => Position::Number(Digits::Integer),
            _ => return Err(NO_VALUE),
        };

        match byte {
            b'{' => self.open.push(Container::Key),
            b'[' => self.open.push(Container::Array),
            _ => {}
        }
        if self.open.len() > DEPTH_MAX { Err("exceeded max depth") } else { Ok(()) }
    }

    fn separate(&mut self, byte: u8) -> Result<(), &'static str> {
        let Some(open) = self.open.last_mut() else { return Err("after top-level value") };
        match (*open, byte) {
            (Container::Key, b':') => {
                *open = Container::Member;
                self.place = Position::Value;
            }
            (Container::Member, b',') => {
                *open = Container::Key;
                self.place = Position::Key;
            }
            (Container::Array, b',') => self.place = Position::Value,
            (Container::Member, b'}') | (Container::Array, b']') => self.close(),
            (Container::Key, _) => return Err("after object key"),
            (Container::Member, _) => return Err("after object key:value pair"),
            (Container::Array, _) => return Err("after array element"),
        }
        Ok(())
    }

    fn close(&mut self) {
        self.open.pop();
        self.place = Position::Separator;
    }
}

fn control_character(text: &[u8]) -> Option<u8> {
    // `fold` has no early exit, which lets the compiler vectorize the loop.
    let any = text.iter().fold(false, |any, byte| any | (*byte < b' '));
    if any { text.iter().copied().find(|byte| *byte < b' ') } else { None }
}

/// Describes an invalid byte. Like etcd, prints it as the character with that code point.
fn invalid(byte: u8, place: &str) -> String {
    let shown = match byte {
        b'\'' | b'\\' | b'\t' | b'\n' | b'\r' => byte.escape_ascii().to_string(),
        0x07 => "\\a".into(),
        0x08 => "\\b".into(),
        0x0b => "\\v".into(),
        0x0c => "\\f".into(),
        0..0x20 | 0x7f => format!("\\x{byte:02x}"),
        0x80..=0xa0 | 0xad => format!("\\u{byte:04x}"),
        _ => char::from(byte).to_string(),
    };
    format!("invalid character '{shown}' {place}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the lengths of the values, or the error, for text that arrives in parts of `part_bytes`.
    fn lengths(text: &str, part_bytes: usize) -> Result<Vec<usize>, String> {
        let mut scanner = Scanner::default();
        let mut lengths = Vec::new();
        let mut length = 0;
        for mut part in text.as_bytes().chunks(part_bytes) {
            while !part.is_empty() {
                match scanner.scan(part)? {
                    Some(end) => {
                        lengths.push(length + end);
                        part = &part[end..];
                        length = 0;
                    }
                    None => {
                        length += part.len();
                        break;
                    }
                }
            }
        }
        if scanner.ends_here() {
            lengths.push(length);
        }
        Ok(lengths)
    }

    #[test]
    fn value_boundaries_are_found_however_the_input_is_split() {
        let text = r#"{"a":[1,-2.5e+3,"\"]\u00e9",{}],"b":null} [] {}true"x"0.5"#;
        for part_bytes in 1..=text.len() {
            assert_eq!(lengths(text, part_bytes), Ok(vec![41, 3, 3, 4, 3, 3]), "{part_bytes}");
        }
    }

    #[test]
    fn syntax_errors_have_etcds_messages() {
        let cases = [
            ("hello", "invalid character 'h' looking for beginning of value"),
            (r#"{"a":1,}"#, "invalid character '}' looking for beginning of object key string"),
            (r#"{a:1}"#, "invalid character 'a' looking for beginning of object key string"),
            (r#"{"a" 1}"#, "invalid character '1' after object key"),
            (r#"{"a":1 "b"}"#, "invalid character '\"' after object key:value pair"),
            ("[1 2]", "invalid character '2' after array element"),
            ("[01]", "invalid character '1' after array element"),
            ("[-]", "invalid character ']' in numeric literal"),
            ("[1.]", "invalid character ']' after decimal point in numeric literal"),
            ("[1e]", "invalid character ']' in exponent of numeric literal"),
            ("[nul]", "invalid character ']' in literal null (expecting 'l')"),
            ("[\"a\nb\"]", "invalid character '\\n' in string literal"),
            (r#"["\x"]"#, "invalid character 'x' in string escape code"),
            (r#"["\u00g0"]"#, "invalid character 'g' in \\u hexadecimal character escape"),
            ("é", "invalid character 'Ã' looking for beginning of value"),
        ];
        for (text, error) in cases {
            for part_bytes in [1, 100] {
                assert_eq!(lengths(text, part_bytes), Err(error.into()), "{text}");
            }
        }
        assert_eq!(
            lengths(&"[".repeat(10_001), 5000),
            Err("invalid character '[' exceeded max depth".into())
        );
    }
}

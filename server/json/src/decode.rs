//! Converts requests directly from JSON to protobuf, with no intermediate tree. Rules and error messages are etcd's.
//!
//! The mapping is proto3 JSON with etcd's relaxations: unknown fields and unknown enum names are ignored, and quoted
//! numbers can have an exponent. The input has already been syntax-checked by [`super::scan`].

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;
use folkmoot_proto::framing::{self, PREFIX_BYTES};
use memchr::memchr2;
use prost::encoding::{WireType, encode_key, encode_varint};
use tonic::Status;

use super::base64;
use super::scan::Scanner;
use super::schema::{Field, Kind, MessageId};

/// Deepest nesting of messages, as in prost. Only transactions can be nested.
const DEPTH_MAX: usize = 100;

/// Converts a request to a length-prefixed gRPC message. `text` is one JSON value with no surrounding whitespace.
///
/// # Errors
/// The status that etcd returns if the value does not match the message type.
pub fn decode(message: MessageId, text: &[u8]) -> Result<Bytes, Status> {
    // Most of a request is base64, which decodes to three quarters of its length.
    let mut out = Vec::with_capacity(PREFIX_BYTES + text.len() * 3 / 4);
    out.resize(PREFIX_BYTES, 0);

    let mut decoder = Decoder { text, at: 0, out };
    decoder.message(message, 0)?;

    let mut out = decoder.out;
    let prefix = framing::prefix(out.len() - PREFIX_BYTES);
    out[..PREFIX_BYTES].copy_from_slice(&prefix);
    Ok(out.into())
}

struct Decoder<'a> {
    text: &'a [u8],
    /// Position in `text`.
    at: usize,
    out: Vec<u8>,
}

impl<'a> Decoder<'a> {
    fn message(&mut self, message: MessageId, depth: usize) -> Result<(), Status> {
        if depth == DEPTH_MAX {
            return Err(Status::invalid_argument("etcdserver: too many operations in txn request"));
        }

        self.open(b'{')?;
        // Bit sets, indexed by field and by oneof.
        let mut seen = 0_u64;
        let mut seen_oneofs = 0_u64;

        while self.has_more(b'}') {
            let name_at = self.at;
            let name = self.string()?;
            self.skip_colon();
            let Some((index, field)) = message.get().field_named(&name) else {
                self.skip_value()?;
                continue;
            };

            if seen & (1 << index) != 0 {
                return Err(self.error(name_at, &format!("duplicate field {}", self.token(name_at))));
            }
            seen |= 1 << index;

            if self.peek() == b'n' {
                self.at += "null".len();
                continue;
            }

            if let Some(oneof) = &field.oneof {
                if seen_oneofs & (1 << oneof.index) != 0 {
                    let name = self.token(name_at);
                    let text = format!("error parsing {name}, oneof {} is already set", oneof.name);
                    return Err(self.error(name_at, &text));
                }
                seen_oneofs |= 1 << oneof.index;
            }

            match field.repeated {
                true => self.list(field, depth)?,
                false => self.value(field, depth)?,
            }
        }
        Ok(())
    }

    fn list(&mut self, field: &Field, depth: usize) -> Result<(), Status> {
        self.open(b'[')?;
        if !field.kind.is_number() {
            while self.has_more(b']') {
                self.value(field, depth)?;
            }
            return Ok(());
        }

        self.delimited(field.number, |decoder| {
            while decoder.has_more(b']') {
                if let Some(number) = decoder.number(field)? {
                    encode_varint(number, &mut decoder.out);
                }
            }
            Ok(())
        })
    }

    fn value(&mut self, field: &Field, depth: usize) -> Result<(), Status> {
        let quoted = self.peek() == b'"';
        // Repeated and oneof fields are always encoded. Other fields are omitted if they have their default value.
        let explicit = field.repeated || field.oneof.is_some();

        match field.kind {
            Kind::Message(message) => {
                return self.delimited(field.number, |decoder| decoder.message(message, depth + 1));
            }
            Kind::String if quoted => {
                let text = self.string()?;
                if explicit || !text.is_empty() {
                    self.put_length(field.number, text.len());
                    self.out.extend_from_slice(text.as_bytes());
                }
            }
            Kind::Bytes if quoted => {
                let value_at = self.at;
                let start = self.out.len();
                let text = self.string()?;
                let Some(length) = self.base64(field.number, &text) else {
                    return Err(self.invalid(value_at, field));
                };
                if length == 0 && !explicit {
                    self.out.truncate(start);
                }
            }
            Kind::String | Kind::Bytes => return Err(self.invalid(self.at, field)),
            _ => {
                if let Some(number) = self.number(field)?
                    && (explicit || number != 0)
                {
                    encode_key(field.number, WireType::Varint, &mut self.out);
                    encode_varint(number, &mut self.out);
                }
            }
        }
        Ok(())
    }

    /// Reads a number, boolean or enum and returns its protobuf varint value; `None` for an unknown enum name.
    fn number(&mut self, field: &Field) -> Result<Option<u64>, Status> {
        let quoted = self.peek() == b'"';
        let value_at = self.at;
        let text = if quoted { self.string()? } else { self.word() };

        let signed = |value: i64| value.cast_unsigned();
        let number = match field.kind {
            Kind::Enum(values) if quoted => return Ok(values.number_of(&text).map(|n| signed(n.into()))),
            Kind::Bool if quoted => None,
            Kind::Bool => match &*text {
                "true" => Some(1),
                "false" => Some(0),
                _ => None,
            },
            _ if quoted && !is_number(&text) => None,
            Kind::Int32 | Kind::Enum(_) => integer::<i32>(&text).map(|value| signed(value.into())),
            Kind::Int64 => integer::<i64>(&text).map(signed),
            Kind::Uint32 => integer::<u32>(&text).map(u64::from),
            _ => integer::<u64>(&text),
        };
        if number.is_none() {
            return Err(self.invalid(value_at, field));
        }
        Ok(number)
    }

    /// Decodes `text` into a `bytes` field, and returns the decoded length; `None` if `text` is not base64.
    fn base64(&mut self, number: u32, text: &str) -> Option<usize> {
        // As in etcd, line breaks count toward this length.
        let is_padded = text.len().is_multiple_of(4);
        let text = match memchr2(b'\r', b'\n', text.as_bytes()) {
            Some(_) => Cow::Owned(text.replace(['\r', '\n'], "")),
            None => Cow::Borrowed(text),
        };

        let length = text.trim_end_matches('=').len() * 3 / 4;
        self.put_length(number, length);

        let start = self.out.len();
        base64::decode(&text, is_padded, &mut self.out)?;
        (self.out.len() - start == length).then_some(length)
    }

    fn put_length(&mut self, number: u32, length: usize) {
        encode_key(number, WireType::LengthDelimited, &mut self.out);
        encode_varint(length as u64, &mut self.out);
    }

    /// Writes a length-delimited field, filling in the length after `write` has produced the content.
    fn delimited(
        &mut self,
        number: u32,
        write: impl FnOnce(&mut Self) -> Result<(), Status>,
    ) -> Result<(), Status> {
        encode_key(number, WireType::LengthDelimited, &mut self.out);
        let start = self.out.len();
        write(self)?;

        let end = self.out.len();
        encode_varint((end - start) as u64, &mut self.out);
        let length_bytes = self.out.len() - end;
        self.out[start..].rotate_right(length_bytes);
        Ok(())
    }

    /// Skips whitespace and returns the next byte; 0 at the end.
    fn peek(&mut self) -> u8 {
        while let Some(byte) = self.text.get(self.at) {
            if !matches!(byte, b' ' | b'\t' | b'\r' | b'\n') {
                return *byte;
            }
            self.at += 1;
        }
        0
    }

    fn skip_colon(&mut self) {
        self.peek();
        self.at += 1;
    }

    fn open(&mut self, bracket: u8) -> Result<(), Status> {
        if self.peek() != bracket {
            let text = format!("unexpected token {}", self.token(self.at));
            return Err(self.syntax_error(self.at, &text));
        }
        self.at += 1;
        Ok(())
    }

    /// Moves to the next member or element. Returns false after the closing bracket.
    fn has_more(&mut self, bracket: u8) -> bool {
        if self.peek() == b',' {
            self.at += 1;
        }
        if self.peek() == bracket {
            self.at += 1;
            return false;
        }
        true
    }

    /// Skips the value of an unknown field.
    fn skip_value(&mut self) -> Result<(), Status> {
        let mut depth = 0;
        loop {
            match self.peek() {
                b'"' => drop(self.string()?),
                b'{' | b'[' => {
                    depth += 1;
                    self.at += 1;
                }
                b'}' | b']' => {
                    depth -= 1;
                    self.at += 1;
                }
                b',' | b':' => self.at += 1,
                0 => return Ok(()),
                _ => drop(self.word()),
            }
            if depth == 0 {
                return Ok(());
            }
        }
    }

    /// Reads a number, `true`, `false` or `null`. Empty if there is none.
    fn word(&mut self) -> Cow<'a, str> {
        let range = self.word_at(self.at);
        self.at = range.end;
        String::from_utf8_lossy(&self.text[range])
    }

    fn word_at(&self, at: usize) -> Range<usize> {
        let belongs = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'+' | b'.');
        let length = self.text[at..].iter().take_while(|byte| belongs(byte)).count();
        at..at + length
    }

    fn string(&mut self) -> Result<Cow<'a, str>, Status> {
        let start = self.at;
        let (range, escaped) = self.string_at(start);
        self.at = range.end;

        let Ok(text) = std::str::from_utf8(&self.text[range]) else {
            return Err(self.syntax_error(start, "invalid UTF-8 in string"));
        };
        if !escaped {
            return Ok(Cow::Borrowed(&text[1..text.len() - 1]));
        }

        // The syntax is already checked, so only an unpaired surrogate can fail here.
        let unescaped = serde_json::from_str(text).map(Cow::Owned);
        unescaped.map_err(|_| self.syntax_error(start, &format!("invalid escape code {text} in string")))
    }

    /// Returns the byte range of a string, including its quotes, and whether it contains escape sequences.
    fn string_at(&self, start: usize) -> (Range<usize>, bool) {
        let mut at = start + 1;
        let mut escaped = false;
        while let Some(next) = memchr2(b'"', b'\\', &self.text[at..]) {
            if self.text[at + next] == b'"' {
                return (start..at + next + 1, escaped);
            }
            // Skip the backslash and the character that it escapes.
            at += next + 2;
            escaped = true;
        }
        (start..self.text.len(), escaped)
    }

    /// Returns the text of a token for use in an error message.
    fn token(&self, at: usize) -> Cow<'a, str> {
        let range = match self.text.get(at) {
            Some(b'"') => self.string_at(at).0,
            Some(b'{' | b'[' | b'}' | b']') => at..at + 1,
            _ => self.word_at(at),
        };
        String::from_utf8_lossy(&self.text[range])
    }

    fn invalid(&self, at: usize, field: &Field) -> Status {
        let kind = field.kind.name();
        let name = &field.json_name;
        let token = self.token(at);
        let token = if name.to_lowercase().ends_with("password") { "(hidden)".into() } else { token };
        self.error(at, &format!("invalid value for {kind} field {name}: {token}"))
    }

    fn syntax_error(&self, at: usize, text: &str) -> Status {
        Status::invalid_argument(format!("proto: syntax error ({}): {text}", self.position(at)))
    }

    fn error(&self, at: usize, text: &str) -> Status {
        Status::invalid_argument(format!("proto: ({}): {text}", self.position(at)))
    }

    fn position(&self, at: usize) -> String {
        let before = String::from_utf8_lossy(&self.text[..at]);
        let line = before.matches('\n').count() + 1;
        let last_line = before.rsplit('\n').next().unwrap_or("");
        let column = last_line.chars().count() + 1;
        format!("line {line}:{column}")
    }
}

/// Returns whether the content of a string is a JSON number.
fn is_number(text: &str) -> bool {
    let mut scanner = Scanner::default();
    scanner.scan(text.as_bytes()) == Ok(None) && scanner.ends_here()
}

/// Returns the value of a number in any form, such as `15`, `1.5e1` or `150e-1`; `None` if it is not an integer in the
/// range of the type.
fn integer<T: TryFrom<i128>>(text: &str) -> Option<T> {
    let value = match text.parse::<i128>() {
        Ok(value) => value,
        Err(_) => integer_of_decimal(text)?,
    };
    T::try_from(value).ok()
}

/// Returns the value of a number with a fraction or an exponent; `None` if it is not an integer.
fn integer_of_decimal(text: &str) -> Option<i128> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let fraction = fraction.trim_end_matches('0');

    // The value is `digits` times ten to the power of `zeros`.
    let digits: i128 = format!("{whole}{fraction}").parse().ok()?;
    let exponent: i64 = exponent.parse().ok()?;
    let zeros = exponent.checked_sub(i64::try_from(fraction.len()).ok()?)?;

    let power = 10_i128.checked_pow(u32::try_from(zeros.unsigned_abs()).ok()?)?;
    if zeros >= 0 {
        digits.checked_mul(power)
    } else if digits % power == 0 {
        Some(digits / power)
    } else {
        None
    }
}

//! Converts responses directly from protobuf to JSON, one field at a time, with no intermediate tree.
//!
//! The output matches etcd's: field names come from the `.proto` file, 64-bit numbers are strings, and default values
//! are omitted. The elements of a repeated field are assumed to be contiguous on the wire, which holds because this
//! server encoded the message.

use std::io::Write as _;

use bytes::{Buf as _, Bytes};
use prost::encoding::{WireType, decode_key, decode_varint};
use tonic::Status;

use super::base64;
use super::schema::{Field, Kind, Message, MessageId};

/// State of a message that is being converted.
pub struct Encoder {
    /// Stack of the nested messages that enclose the next field, outermost first.
    levels: Vec<Level>,
    /// Bytes of the message that have been converted.
    at: usize,
}

struct Level {
    message: &'static Message,
    /// Where the message ends, in bytes from the start of the outermost one.
    end: usize,
    /// Whether a field has been written.
    written: bool,
    /// Field number of the repeated field whose JSON array is still open.
    list: Option<u32>,
}

/// Result of [`Encoder::step`].
#[derive(PartialEq, Eq, Debug)]
pub enum Step {
    /// More of the message can be converted.
    Continue,
    /// The next field has not arrived completely.
    Incomplete,
    /// The message is complete.
    Ended,
}

impl Encoder {
    /// Starts a message of `length` bytes, and writes its opening bracket.
    pub fn begin(message: MessageId, length: usize, out: &mut Vec<u8>) -> Self {
        let mut encoder = Self { levels: Vec::with_capacity(4), at: 0 };
        encoder.enter(message, length, out);
        encoder
    }

    fn enter(&mut self, message: MessageId, length: usize, out: &mut Vec<u8>) {
        out.push(b'{');
        let end = self.at + length;
        self.levels.push(Level { message: message.get(), end, written: false, list: None });
    }

    /// Converts the next field, and removes it from `wire`.
    ///
    /// # Errors
    /// `INTERNAL` if the message does not match its schema.
    pub fn step(&mut self, wire: &mut Bytes, out: &mut Vec<u8>) -> Result<Step, Status> {
        let Some(level) = self.levels.last_mut() else { return Ok(Step::Ended) };
        if self.at == level.end {
            out.extend_from_slice(if level.list.is_some() { b"]}" } else { b"}" });
            self.levels.pop();
            return Ok(if self.levels.is_empty() { Step::Ended } else { Step::Continue });
        }

        let mut rest: &[u8] = wire;
        let Some((number, wire_type, value)) = read_field(&mut rest) else {
            return if wire.len() < level.end - self.at { Ok(Step::Incomplete) } else { Err(malformed()) };
        };

        let field = level.message.field_numbered(number).ok_or_else(malformed)?;
        let length = usize::try_from(value).map_err(|_| malformed())?;
        let header_bytes = wire.len() - rest.len();
        let left_in_message = level.end.saturating_sub(self.at + header_bytes);
        if wire_type == WireType::LengthDelimited && length > left_in_message {
            return Err(malformed());
        }

        let content_bytes = match (field.kind, wire_type) {
            (Kind::Message(_), WireType::LengthDelimited) => 0,
            (_, WireType::LengthDelimited) => length,
            (kind, WireType::Varint) if kind.is_number() => 0,
            _ => return Err(malformed()),
        };
        let Some(content) = rest.get(..content_bytes) else { return Ok(Step::Incomplete) };

        level.begin_value(field, out);
        match (field.kind, wire_type) {
            (Kind::Message(_), _) => {}
            (Kind::Bytes, _) => put_base64(content, out),
            (Kind::String, _) => {
                let text = std::str::from_utf8(content).map_err(|_| malformed())?;
                // This cannot fail, because writing to a `Vec` always succeeds.
                serde_json::to_writer(&mut *out, text).map_err(|_| malformed())?;
            }
            (_, WireType::Varint) => put_number(field.kind, value, out),
            (..) => put_packed(field.kind, content, out)?,
        }

        wire.advance(header_bytes + content_bytes);
        self.at += header_bytes + content_bytes;
        if let Kind::Message(message) = field.kind {
            self.enter(message, length, out);
        }
        Ok(Step::Continue)
    }
}

impl Level {
    /// Writes what precedes a value: the name of the field, or a comma in a list.
    fn begin_value(&mut self, field: &Field, out: &mut Vec<u8>) {
        if self.list == Some(field.number) {
            out.push(b',');
            return;
        }

        if self.list.take().is_some() {
            out.push(b']');
        }
        if self.written {
            out.push(b',');
        }
        self.written = true;

        out.push(b'"');
        out.extend_from_slice(field.name.as_bytes());
        out.extend_from_slice(b"\":");
        if field.repeated {
            out.push(b'[');
            self.list = Some(field.number);
        }
    }
}

/// Reads a field's number, its wire type, and its varint value or length; `None` if the input is incomplete.
fn read_field(wire: &mut &[u8]) -> Option<(u32, WireType, u64)> {
    let (number, wire_type) = decode_key(wire).ok()?;
    Some((number, wire_type, decode_varint(wire).ok()?))
}

fn put_number(kind: Kind, value: u64, out: &mut Vec<u8>) {
    let signed = value.cast_signed();
    // Protobuf sign-extends an `int32` to 64 bits.
    let short = signed as i32;

    let written = match kind {
        Kind::Int64 => write!(out, "\"{signed}\""),
        Kind::Uint64 => write!(out, "\"{value}\""),
        Kind::Bool => write!(out, "{}", value != 0),
        Kind::Enum(values) => match values.name_of(short) {
            Some(name) => write!(out, "\"{name}\""),
            None => write!(out, "{short}"),
        },
        Kind::Uint32 => write!(out, "{}", value as u32),
        _ => write!(out, "{short}"),
    };
    written.expect("writing to a vector succeeds");
}

/// Writes the elements of a packed repeated field.
fn put_packed(kind: Kind, mut content: &[u8], out: &mut Vec<u8>) -> Result<(), Status> {
    while !content.is_empty() {
        let value = decode_varint(&mut content).map_err(|_| malformed())?;
        put_number(kind, value, out);
        if !content.is_empty() {
            out.push(b',');
        }
    }
    Ok(())
}

fn put_base64(content: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    base64::encode(content, out);
    out.push(b'"');
}

fn malformed() -> Status {
    Status::internal("folkmoot: cannot convert the response to JSON")
}

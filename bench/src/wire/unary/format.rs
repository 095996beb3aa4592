//! The parts of HTTP/2 that this client uses: frames (RFC 9113) and header blocks (RFC 7541).

use bytes::{Buf, BufMut, Bytes, BytesMut};

pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub const HEAD_BYTES: usize = 9;
/// Initial maximum frame size of HTTP/2. This client never raises it, so it rejects larger frames.
pub const FRAME_MAX: usize = 16_384;
pub const WINDOW_MAX: u32 = (1 << 31) - 1;
pub const WINDOW_AT_FIRST: i64 = 65_535;
/// Initial size of HPACK's dynamic table; the headers of this client fit into it.
pub const TABLE_BYTES: u64 = 4096;

pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub const RST_STREAM: u8 = 3;
pub const SETTINGS: u8 = 4;
pub const PUSH_PROMISE: u8 = 5;
pub const PING: u8 = 6;
pub const GOAWAY: u8 = 7;
pub const WINDOW_UPDATE: u8 = 8;
pub const CONTINUATION: u8 = 9;

pub const END_STREAM: u8 = 0x1;
pub const ACK: u8 = 0x1;
pub const END_HEADERS: u8 = 0x4;
pub const PADDED: u8 = 0x8;
pub const PRIORITY: u8 = 0x20;

/// Header block of every request after the first: `POST`, `http`, and the five fields of the first request by their
/// index in the dynamic table, where 62 is the newest.
pub const LATER_BLOCK: [u8; 7] = [0x83, 0x86, 0x80 | 66, 0x80 | 65, 0x80 | 64, 0x80 | 63, 0x80 | 62];

/// Returns the header block of the first request. The server stores all fields except method and scheme in its
/// dynamic table.
pub fn first_block(path: &str, authority: &str) -> Vec<u8> {
    let mut block = vec![0x83, 0x86];
    let mut field = |name: Result<u8, &str>, value: &str| {
        match name {
            Ok(index) => block.push(0x40 | index),
            Err(name) => {
                block.push(0x40);
                text(&mut block, name);
            }
        }
        text(&mut block, value);
    };
    field(Ok(4), path);
    field(Ok(1), authority);
    field(Err("te"), "trailers");
    field(Ok(31), "application/grpc");
    field(Ok(58), "folkmoot-bench");
    block
}

/// Appends a string literal without Huffman coding.
fn text(block: &mut Vec<u8>, text: &str) {
    let length = u8::try_from(text.len()).ok().filter(|length| *length < 127);
    block.push(length.expect("paths and endpoints are shorter than 127 bytes"));
    block.extend_from_slice(text.as_bytes());
}

pub fn head(out: &mut BytesMut, length: usize, kind: u8, flags: u8, stream: u32) {
    out.put_uint(length as u64, 3);
    out.put_u8(kind);
    out.put_u8(flags);
    out.put_u32(stream);
}

pub fn window_update(out: &mut BytesMut, more: u32) {
    head(out, 4, WINDOW_UPDATE, 0, 0);
    out.put_u32(more);
}

pub fn number(body: &[u8]) -> u32 {
    body.first_chunk::<4>().map_or(0, |bytes| u32::from_be_bytes(*bytes) & WINDOW_MAX)
}

pub fn skip(body: &mut Bytes, count: usize) -> Result<(), String> {
    if body.len() < count {
        return Err("the server sent a frame that is too short".into());
    }
    body.advance(count);
    Ok(())
}

pub fn unpad(body: &mut Bytes) -> Result<(), String> {
    let padding = usize::from(*body.first().ok_or("the server sent a frame that is too short")?);
    body.advance(1);
    let kept = body.len().checked_sub(padding).ok_or("the server sent a frame that is too short")?;
    body.truncate(kept);
    Ok(())
}

//! Variable-length integers and length-prefixed byte strings, for entries, rows and messages.

use bytes::{Buf, BufMut, Bytes};

/// Appends a length-prefixed byte string.
pub fn put_bytes(buf: &mut impl BufMut, bytes: &[u8]) {
    put_uv(buf, bytes.len() as u64);
    buf.put_slice(bytes);
}

/// Reads a length-prefixed byte string as a slice of `buf`; `None` if it is truncated.
pub fn get_bytes(buf: &mut Bytes) -> Option<Bytes> {
    let length = usize::try_from(get_uv(buf)?).ok().filter(|length| *length <= buf.len())?;
    Some(buf.split_to(length))
}

/// Appends an unsigned LEB128 integer.
pub fn put_uv(buf: &mut impl BufMut, mut value: u64) {
    while value >= 0x80 {
        buf.put_u8((value as u8) | 0x80);
        value >>= 7;
    }
    buf.put_u8(value as u8);
}

/// Reads an unsigned LEB128 integer of at most ten bytes; `None` if it is truncated or exceeds 64 bits.
pub fn get_uv(buf: &mut impl Buf) -> Option<u64> {
    let mut value = 0u64;
    for shift in (0..64).step_by(7) {
        if !buf.has_remaining() {
            return None;
        }
        let byte = buf.get_u8();
        let bits = u64::from(byte & 0x7f);
        if shift == 63 && bits > 1 {
            return None;
        }
        value |= bits << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

//! The prefix before each gRPC message ("Length-Prefixed-Message" in gRPC over HTTP/2).
//!
//! This is for code that bypasses tonic. Buffering is left to the callers, which bound and charge memory differently.

use prost::Message;

/// Size of a prefix: one byte for the flag and four for the length.
pub const PREFIX_BYTES: usize = 5;
/// The flag of a plain message.
pub const UNCOMPRESSED: u8 = 0;
/// The flag of a message that is compressed as the `grpc-encoding` header says.
pub const COMPRESSED: u8 = 1;

/// A received prefix. The sender chose both fields, so check them before use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prefix {
    /// [`UNCOMPRESSED`], [`COMPRESSED`] or an invalid value.
    pub flag: u8,
    /// Size of the message in bytes, without the prefix.
    pub length: usize,
}

impl Prefix {
    /// Reads the prefix at the start of `bytes`. Returns `None` if it is incomplete.
    #[inline]
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let [flag, length @ ..] = *bytes.first_chunk::<PREFIX_BYTES>()?;
        Some(Self { flag, length: u32::from_be_bytes(length) as usize })
    }
}

/// Returns the prefix for an uncompressed message of `length` bytes. The length saturates at 4 GiB, so the receiver
/// rejects a larger message instead of misreading it.
#[inline]
pub fn prefix(length: usize) -> [u8; PREFIX_BYTES] {
    let [a, b, c, d] = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
    [UNCOMPRESSED, a, b, c, d]
}

/// Encodes a message with its prefix. The result has no spare capacity, so it converts to `Bytes` without allocating.
pub fn frame(message: &impl Message) -> Vec<u8> {
    let length = message.encoded_len();
    let mut framed = Vec::with_capacity(PREFIX_BYTES + length);
    framed.extend_from_slice(&prefix(length));
    message.encode(&mut framed).expect("a vector grows as needed");
    framed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::HealthCheckRequest;

    #[test]
    fn a_message_follows_its_flag_and_big_endian_length() {
        assert_eq!(frame(&HealthCheckRequest { service: "a".into() }), b"\0\0\0\0\x03\x0a\x01a");
        assert_eq!(Prefix::parse(&[1, 0, 0, 1, 2, 9]), Some(Prefix { flag: COMPRESSED, length: 258 }));
        assert_eq!(Prefix::parse(&[0; PREFIX_BYTES - 1]), None);
    }
}

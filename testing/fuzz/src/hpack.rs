//! Fuzzes `AnyAuthority`, the shim that rewrites invalid HTTP/2 `:authority` values, against an independent HPACK
//! decoder.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use folkmoot_server::http::AnyAuthority;
use http::uri::Authority;
use loona_hpack::Decoder;
use tokio::io::{AsyncRead, ReadBuf};

use crate::input::Input;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEADER_BYTES: usize = 9;
const HEADERS: u8 = 1;

/// Checks that the shim's output does not depend on how the input is split into chunks. Only invalid `:authority`
/// values may change, and their length must stay the same. The first request must end up with a valid value.
pub fn hpack_shim(data: &[u8]) {
    let mut input = Input(data);
    let piece_bytes = input.piece_bytes();
    let read_bytes = input.piece_bytes();
    let preface_bytes = if input.rarely() { input.below(PREFACE.len()) } else { PREFACE.len() };
    let mut sent = PREFACE[..preface_bytes].to_vec();
    for _ in 0..input.byte() % 8 {
        let kind = input.byte() % 10;
        let flags = input.byte();
        let payload = input.bytes();
        sent.extend([0, 0, payload.len() as u8, kind, flags, 0, 0, 0, 1]);
        sent.extend(payload);
    }
    sent.extend(input.0);

    let received = pass(&sent, usize::MAX, 4096);
    assert_eq!(pass(&sent, piece_bytes, read_bytes), received);
    let Some(mut sent) = sent.strip_prefix(PREFACE) else { return assert_eq!(received, sent) };
    let mut received = received.strip_prefix(PREFACE).unwrap();
    let mut requests = Vec::new();
    while let Some(before) = next_frame(&mut sent) {
        let after = next_frame(&mut received).expect("no frame is lost");
        assert_eq!(before[3..HEADER_BYTES], after[3..HEADER_BYTES]);
        match before[3] {
            HEADERS => requests.push((before, after)),
            _ => assert_eq!(before, after),
        }
    }
    assert_eq!(received, sent, "an incomplete frame is passed on");
    compare_fields(&requests);
}

fn compare_fields(requests: &[(&[u8], &[u8])]) {
    let mut client = Decoder::new();
    let mut server = Decoder::new();
    client.set_max_allowed_table_size(4096);
    let is_valid = |value: &[u8]| value.is_empty() || Authority::try_from(value).is_ok();
    for (number, (sent, received)) in requests.iter().enumerate() {
        // An invalid block ends the connection.
        let Some(before) = field_block(sent).and_then(|block| client.decode(block).ok()) else { return };
        let after = server.decode(field_block(received).unwrap()).unwrap();
        assert_eq!(before.len(), after.len());
        for ((name, old), (new_name, new)) in before.iter().zip(&after) {
            assert_eq!((name, old.len()), (new_name, new.len()));
            assert!(old == new || (name == b":authority" && !is_valid(old) && is_valid(new)));
        }
        // Skip header blocks with zero-padded HPACK integers, which the shim forwards unchanged.
        if number == 0 && !sent.windows(2).any(|pair| pair == [0x80, 0]) {
            let authority = after.iter().find(|(name, _)| name == b":authority");
            assert!(authority.is_none_or(|(_, value)| is_valid(value)), "{authority:?}");
        }
    }
}

fn next_frame<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let [a, b, c] = *bytes.first_chunk()?;
    bytes.split_off(..HEADER_BYTES + u32::from_be_bytes([0, a, b, c]) as usize)
}

/// Returns the payload of a HEADERS frame without padding and priority (RFC 9113, section 6.2).
fn field_block(frame: &[u8]) -> Option<&[u8]> {
    let flags = frame[4];
    let mut payload = &frame[HEADER_BYTES..];
    let padding = if flags & 0x8 == 0 { 0 } else { *payload.split_off_first()? };
    let priority = if flags & 0x20 == 0 { 0 } else { 5 };
    payload.get(priority..payload.len().checked_sub(padding.into())?)
}

/// Returns the bytes that a reader receives through the shim.
fn pass(bytes: &[u8], piece_bytes: usize, read_bytes: usize) -> Vec<u8> {
    let mut shim = AnyAuthority::new(Pieces { bytes, piece_bytes });
    let mut space = vec![0; read_bytes];
    let mut received = Vec::new();
    loop {
        let mut buffer = ReadBuf::new(&mut space);
        let read = Pin::new(&mut shim).poll_read(&mut Context::from_waker(Waker::noop()), &mut buffer);
        assert!(matches!(read, Poll::Ready(Ok(()))));
        if buffer.filled().is_empty() {
            return received;
        }
        received.extend(buffer.filled());
    }
}

struct Pieces<'a> {
    bytes: &'a [u8],
    piece_bytes: usize,
}

impl AsyncRead for Pieces<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let count = self.bytes.len().min(self.piece_bytes).min(buffer.remaining());
        buffer.put_slice(self.bytes.split_off(..count).unwrap());
        Poll::Ready(Ok(()))
    }
}

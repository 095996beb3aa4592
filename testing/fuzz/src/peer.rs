//! The wire format between members.

use std::fmt::Debug;

use bytes::BytesMut;
use crc32c::{crc32c, crc32c_append};
use folkmoot_peer::fuzzing::{
    Block, Decoder, Encoder, Frame, FrameError, Hello, Kind, Salt, Versions, Welcome,
};
use folkmoot_peer::{BlockError, ClusterInfo, Malformed, ProbeResponse, Refusal};

use crate::input::Input;

const PAYLOAD_BYTES_MAX: usize = 6000;

/// Checks that frames decode identically no matter how the stream is split into chunks, and re-encode to the same
/// bytes. A frame that was modified, or encoded for the opposite direction, must never be delivered.
pub fn peer_frame(data: &[u8]) {
    let mut input = Input(data);
    let piece_bytes = input.piece_bytes();
    let mut fault = Input(input.bytes());
    let (salt, other_salt) = Salt::of_handshake(1, 2);
    // Extract the salt, which seeds all checksums: it equals the checksum of an empty payload.
    let seed = u32::from_le_bytes(Encoder::new(salt).header(Kind::Ping, &[])[16..20].try_into().unwrap());
    let mut encoder = Encoder::new(salt);
    let mut wire = Vec::new();
    let mut ends = Vec::new();
    let mut is_valid = true;
    for _ in 0..=input.byte() % 8 {
        let payload = input.bytes().repeat(if input.rarely() { 32 } else { 1 });
        let mut header = encoder.header(Kind::Message, &payload);
        is_valid &= payload.len() <= PAYLOAD_BYTES_MAX;
        if input.flag() {
            input.damage(&mut header[..20]);
            let crc = crc32c_append(seed, &header[..20]);
            header[20..].copy_from_slice(&crc.to_le_bytes());
            is_valid = false;
        }
        wire.extend([&header[..], &payload].concat());
        ends.push(wire.len());
    }

    let whole = decode_frames(salt, &wire, usize::MAX);
    assert_eq!(decode_frames(salt, &wire, piece_bytes), whole);
    let (frames, error) = whole;
    assert!(!is_valid || frames.len() == ends.len(), "valid frame rejected: {error:?}");
    let mut encoder = Encoder::new(salt);
    let mut rest = &wire[..];
    for Frame { kind, payload } in &frames {
        assert!(payload.len() <= PAYLOAD_BYTES_MAX);
        let encoded = [&encoder.header(*kind, payload)[..], payload].concat();
        rest = rest.strip_prefix(&encoded[..]).expect("a frame encodes to the received bytes");
    }
    assert_eq!(decode_frames(other_salt, &wire, usize::MAX).0, []);
    if is_valid {
        let at = fault.damage(&mut wire);
        let (delivered, error) = decode_frames(salt, &wire, usize::MAX);
        assert_eq!(delivered, frames[..ends.partition_point(|end| *end <= at)]);
        assert!(error.is_some(), "damage not reported");
    }
}

fn decode_frames(salt: Salt, wire: &[u8], piece_bytes: usize) -> (Vec<Frame>, Option<FrameError>) {
    let mut decoder = Decoder::new(salt, PAYLOAD_BYTES_MAX);
    let mut buffer = BytesMut::new();
    let mut frames = Vec::new();
    for piece in wire.chunks(piece_bytes) {
        buffer.extend_from_slice(piece);
        while let Some(frame) = decoder.decode(&mut buffer).transpose() {
            match frame {
                Ok(frame) => frames.push(frame),
                Err(error) => return (frames, Some(error)),
            }
        }
        assert!((1..=PAYLOAD_BYTES_MAX).contains(&decoder.missing(buffer.len())));
    }
    (frames, None)
}

/// Checks that a handshake decodes identically no matter how it is split into chunks, and that a modified one is
/// rejected. Each body that decodes survives a round trip.
pub fn peer_handshake(data: &[u8]) {
    let mut input = Input(data);
    let piece_bytes = input.piece_bytes();
    let mut fault = Input(input.bytes());
    let versions_and_kind: [u8; 4] = std::array::from_fn(|_| input.byte());
    let body = input.0;
    let mut wire = [*b"FKMP", versions_and_kind, (body.len() as u32).to_le_bytes()].concat();
    wire.extend(crc32c_append(crc32c(&wire), body).to_le_bytes());
    wire.extend(body);

    let whole = decode_block(&wire, usize::MAX).expect("the block is complete");
    assert_eq!(decode_block(&wire, piece_bytes).as_ref(), Some(&whole));
    if let Ok(block) = whole {
        assert_eq!(block.body, body);
        let (encoded, crc) = Block::encode(Versions::only(block.version), block.kind, body);
        assert_eq!(decode_block(&encoded, usize::MAX), Some(Ok(Block { crc, ..block })));
    }
    fault.damage(&mut wire);
    assert!(!matches!(decode_block(&wire, piece_bytes), Some(Ok(_))), "changed block accepted");

    round_trip(body, Hello::decode, Hello::encode);
    round_trip(body, Welcome::decode, Welcome::encode);
    round_trip(body, Refusal::decode, Refusal::encode);
    round_trip(body, ProbeResponse::decode, ProbeResponse::encode);
    round_trip(body, ClusterInfo::decode, |info| info.encode().unwrap());
}

fn decode_block(wire: &[u8], piece_bytes: usize) -> Option<Result<Block, BlockError>> {
    let mut buffer = BytesMut::new();
    wire.chunks(piece_bytes).find_map(|piece| {
        buffer.extend_from_slice(piece);
        Block::decode(&mut buffer, PAYLOAD_BYTES_MAX).transpose()
    })
}

fn round_trip<T: PartialEq + Debug>(
    body: &[u8],
    decode: fn(&[u8]) -> Result<T, Malformed>,
    encode: fn(&T) -> Vec<u8>,
) {
    if let Ok(value) = decode(body) {
        assert_eq!(decode(&encode(&value)), Ok(value));
    }
}

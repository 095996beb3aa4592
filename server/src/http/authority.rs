//! Accepts requests with an invalid `:authority`.
//!
//! An HTTP/2 request names its server in `:authority`. etcd ignores the value, and some etcd clients send one that is
//! invalid by RFC 3986: `etcdctl endpoint status` of 3.4 sends the endpoint's URL (`http://127.0.0.1:2379`), clients
//! of 3.5.0 send `#initially=[127.0.0.1:2379]`. The h2 crate resets such a request as malformed. [`AnyAuthority`]
//! sits between the socket and h2 and replaces an invalid value by a valid one.
//!
//! Nearly all clients send a valid `:authority` in their first HEADERS frame. Parsing then stops, and the rest of the
//! connection passes through at no cost. If the value is invalid, parsing continues for the whole connection, because
//! the client resends the value whenever it has been evicted from the HPACK dynamic table.
//!
//! Everything else is passed on unchanged for h2 to handle: HTTP/1.1, a broken frame, a frame above the size limit,
//! an empty value, a value that continues in a CONTINUATION frame.
//!
//! A replacement always has the same length as the original. That keeps the client's and server's dynamic tables in
//! sync (RFC 7541, section 4.1), so this module needs no table of its own. It never buffers more than one HEADERS
//! frame.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use http::uri::Authority;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::hpack::{find_authority, put_string};

/// The connection preface of an HTTP/2 client (RFC 9113, section 3.4).
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Bytes of a frame header: length (3), type, flags, stream id (4).
pub(super) const FRAME_HEADER_BYTES: usize = 9;
/// Positions of the type and of the flags in a frame header.
pub(super) const TYPE_AT: usize = 3;
pub(super) const FLAGS_AT: usize = 4;
/// Largest payload that a client may send: HTTP/2's initial value, which the server does not change.
const FRAME_PAYLOAD_BYTES_MAX: usize = 16 << 10;
/// Frame type of HEADERS. The two flags below change where its field block starts.
pub(super) const HEADERS: u8 = 1;
const FLAG_PADDED: u8 = 0x8;
const FLAG_PRIORITY: u8 = 0x20;
/// Bytes of the priority fields in a HEADERS frame: stream dependency and weight.
const PRIORITY_BYTES: usize = 5;

/// An accepted connection. Replaces an invalid `:authority` in its requests.
#[derive(Debug)]
pub struct AnyAuthority<S> {
    stream: S,
    incoming: Incoming,
    /// Whether anything has been written.
    written: bool,
}

impl<S> AnyAuthority<S> {
    /// Wraps a connection from which nothing has been read yet.
    pub fn new(stream: S) -> Self {
        Self { stream, incoming: Incoming::default(), written: false }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AnyAuthority<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, incoming, .. } = self.get_mut();
        loop {
            let has_returned_bytes = incoming.give(buf);
            if has_returned_bytes || buf.remaining() == 0 {
                return Poll::Ready(Ok(()));
            }

            let before = buf.filled().len();
            ready!(Pin::new(&mut *stream).poll_read(cx, buf))?;
            // Once the inspection has ended, the new bytes stay in `buf` as they are.
            if incoming.passes() {
                return Poll::Ready(Ok(()));
            }

            // An empty read is the end of the stream.
            let new = &buf.filled()[before..];
            if new.is_empty() {
                incoming.end();
                incoming.give(buf);
                return Poll::Ready(Ok(()));
            }

            // Take the new bytes back from the reader. The next iteration returns those that are ready.
            incoming.take(new);
            buf.set_filled(before);
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AnyAuthority<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.written = true;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.written = true;
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    /// Reports no vectored write support until the first write, so that h2 batches more small responses. When it sets
    /// up the connection, h2 calls this method to decide which payloads to copy into its write buffer. It copies
    /// payloads under 1,024 bytes if vectored writes are unsupported, but only those under 256 bytes otherwise. Later
    /// calls get the real answer, so that h2 can send a large payload and its frame header in one write.
    fn is_write_vectored(&self) -> bool {
        self.written && self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Position in the client's byte stream.
#[derive(Clone, Copy, Debug)]
enum Position {
    /// In the preface, of which this many bytes have arrived.
    Preface(usize),
    /// At the start of a frame, or partway through its header.
    Frame,
    /// In the payload of a HEADERS frame, which is buffered.
    HeadersPayload,
    /// In a frame that is passed on, with this many bytes left.
    Payload(usize),
    /// The rest of the connection is passed on without parsing.
    Passing,
}

/// Bytes from the client on their way to h2.
#[derive(Debug, Default)]
struct Incoming {
    position: Position,
    /// Whether the client has sent an invalid `:authority`.
    has_repaired: bool,
    /// The buffered part of the current frame. A HEADERS frame is buffered in full; for other frames, only the header
    /// is.
    held: Vec<u8>,
    /// Bytes to pass on. The first `given` have been passed on already.
    ready: Vec<u8>,
    given: usize,
}

impl Default for Position {
    fn default() -> Self {
        Self::Preface(0)
    }
}

impl Incoming {
    /// Returns whether new bytes may go to the reader directly.
    fn passes(&self) -> bool {
        matches!(self.position, Position::Passing) && self.ready.is_empty()
    }

    /// Moves ready bytes to the reader. Returns false if there were none.
    fn give(&mut self, buf: &mut ReadBuf<'_>) -> bool {
        if self.ready.is_empty() {
            return false;
        }

        let waiting = &self.ready[self.given..];
        let count = waiting.len().min(buf.remaining());
        buf.put_slice(&waiting[..count]);
        self.given += count;

        if self.given == self.ready.len() {
            self.given = 0;
            self.ready.clear();
            if self.passes() {
                // The buffers are not needed again, so free their memory.
                self.ready = Vec::new();
                self.held = Vec::new();
            }
        }
        true
    }

    /// Handles the end of the stream: releases what is held back.
    fn end(&mut self) {
        self.ready.append(&mut self.held);
        self.position = Position::Passing;
    }

    /// Processes the next bytes from the client. Holds a frame header, and a HEADERS frame under inspection, until it
    /// is complete. Appends all other bytes to `ready` unchanged.
    fn take(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let pass_count = match self.position {
                Position::Preface(seen) => {
                    let matching_bytes =
                        PREFACE[seen..].iter().zip(bytes).take_while(|(a, b)| a == b).count();
                    self.position = match seen + matching_bytes {
                        count if count == PREFACE.len() => Position::Frame,
                        count if matching_bytes == bytes.len() => Position::Preface(count),
                        // The connection is not HTTP/2.
                        _ => Position::Passing,
                    };
                    matching_bytes
                }
                Position::Frame => {
                    bytes = self.hold(bytes, FRAME_HEADER_BYTES);
                    if self.held.len() == FRAME_HEADER_BYTES {
                        self.begin_payload();
                    }
                    continue;
                }
                Position::HeadersPayload => {
                    let frame_bytes = FRAME_HEADER_BYTES + payload_length(&self.held);
                    bytes = self.hold(bytes, frame_bytes);
                    if self.held.len() == frame_bytes {
                        self.repair_and_release();
                    }
                    continue;
                }
                Position::Payload(left) => {
                    let count = left.min(bytes.len());
                    self.position =
                        if count == left { Position::Frame } else { Position::Payload(left - count) };
                    count
                }
                Position::Passing => bytes.len(),
            };

            let (passing, rest) = bytes.split_at(pass_count);
            self.ready.extend_from_slice(passing);
            bytes = rest;
        }
    }

    /// Buffers bytes until `held` has `total_bytes`. Returns the remaining bytes.
    fn hold<'a>(&mut self, bytes: &'a [u8], total_bytes: usize) -> &'a [u8] {
        let missing_bytes = total_bytes - self.held.len();
        let (taken, rest) = bytes.split_at(bytes.len().min(missing_bytes));
        self.held.extend_from_slice(taken);
        rest
    }

    /// Decides by the complete frame header in `held` whether the frame is buffered or passed on.
    fn begin_payload(&mut self) {
        let length = payload_length(&self.held);
        if self.held[TYPE_AT] == HEADERS && (1..=FRAME_PAYLOAD_BYTES_MAX).contains(&length) {
            self.position = Position::HeadersPayload;
            return;
        }

        self.ready.append(&mut self.held);
        self.position = if length == 0 { Position::Frame } else { Position::Payload(length) };
    }

    /// Passes on the complete HEADERS frame in `held`, after replacing an invalid `:authority`.
    fn repair_and_release(&mut self) {
        if let Some(repaired) = repaired(&self.held) {
            self.held = repaired;
            self.has_repaired = true;
        }
        self.ready.append(&mut self.held);

        // A client that has sent an invalid value may send it again. For any other, parsing ends here.
        self.position = if self.has_repaired { Position::Frame } else { Position::Passing };
    }
}

/// Returns the payload length of a frame. `frame` must contain the complete header.
pub(super) fn payload_length(frame: &[u8]) -> usize {
    usize::from(frame[0]) << 16 | usize::from(frame[1]) << 8 | usize::from(frame[2])
}

/// Returns a HEADERS frame with its invalid `:authority` replaced; `None` if the value is valid or cannot be found.
fn repaired(frame: &[u8]) -> Option<Vec<u8>> {
    let fields = fields_of(frame)?;
    let (range, name) = find_authority(&frame[fields.clone()])?;
    if name.is_empty() || Authority::try_from(name.as_slice()).is_ok() {
        return None;
    }

    let mut repaired = frame[..fields.start + range.start].to_vec();
    put_string(&mut repaired, &stand_in(name));
    repaired.extend_from_slice(&frame[fields.start + range.end..]);

    let length = repaired.len() - FRAME_HEADER_BYTES;
    if length > FRAME_PAYLOAD_BYTES_MAX {
        return None;
    }
    // The frame header begins with the length of the payload, in 24 bits.
    repaired[..3].copy_from_slice(&[(length >> 16) as u8, (length >> 8) as u8, length as u8]);
    Some(repaired)
}

/// Returns the position of the fields in a HEADERS frame; `None` if the frame is too short for its flags.
fn fields_of(frame: &[u8]) -> Option<Range<usize>> {
    let flags = frame[FLAGS_AT];
    let mut start = FRAME_HEADER_BYTES;
    let mut end = frame.len();

    if flags & FLAG_PADDED != 0 {
        let padding_bytes = usize::from(*frame.get(start)?);
        end = end.checked_sub(padding_bytes)?;
        start += 1;
    }
    if flags & FLAG_PRIORITY != 0 {
        start += PRIORITY_BYTES;
    }
    (start <= end).then_some(start..end)
}

/// Returns a valid value of the same length, such as `http---127.0.0.1-2379`.
fn stand_in(mut name: Vec<u8>) -> Vec<u8> {
    for byte in &mut name {
        if !byte.is_ascii_alphanumeric() && *byte != b'.' {
            *byte = b'-';
        }
    }
    name
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex, split};

    use super::super::hpack::tests::huffman;
    use super::*;

    const SETTINGS: u8 = 4;
    const DATA: u8 = 0;
    const END_STREAM_AND_HEADERS: u8 = 0x5;
    /// `:method: POST`, `:scheme: http`, `:path: /a`, none of them added to the dynamic table.
    const CALL: &[u8] = b"\x83\x86\x04\x02/a";
    const URL: &[u8] = b"http://127.0.0.1:2379";

    fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
        let length = (payload.len() as u32).to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, stream], payload].concat()
    }

    fn connection(frames: &[Vec<u8>]) -> Vec<u8> {
        [PREFACE, &frame(SETTINGS, 0, 0, b""), &frames.concat()].concat()
    }

    fn call(stream: u8, fields: &[&[u8]]) -> Vec<u8> {
        frame(HEADERS, END_STREAM_AND_HEADERS, stream, &fields.concat())
    }

    fn string(text: &[u8]) -> Vec<u8> {
        let mut written = Vec::new();
        put_string(&mut written, text);
        written
    }

    /// Encodes an `:authority` field with an indexed name, and has it added to the dynamic table.
    fn named(name: &[u8]) -> Vec<u8> {
        [&[0x41], string(name).as_slice()].concat()
    }

    /// Returns the bytes that h2 reads when a client sends these pieces.
    fn read(pieces: &[&[u8]]) -> (Vec<u8>, Incoming) {
        let mut incoming = Incoming::default();
        let mut read = Vec::new();
        let mut some = |incoming: &mut Incoming| {
            let mut space = [0; 7];
            let mut buf = ReadBuf::new(&mut space);
            while incoming.give(&mut buf) {
                read.extend_from_slice(buf.filled());
                buf.clear();
            }
        };
        for piece in pieces {
            incoming.take(piece);
            some(&mut incoming);
        }
        let before_end = Incoming { held: incoming.held.clone(), ready: Vec::new(), ..incoming };
        incoming.end();
        some(&mut incoming);
        (read, before_end)
    }

    /// Sends `sent` through a pipe with a capacity of `pipe_bytes`, and returns the `:authority` of each call that h2
    /// accepts.
    async fn names_served(sent: &[u8], pipe_bytes: usize) -> Vec<String> {
        let (client, server) = duplex(pipe_bytes);
        served(sent, client, AnyAuthority::new(server)).await
    }

    async fn served<S>(sent: &[u8], client: impl AsyncRead + AsyncWrite, server: S) -> Vec<String>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let (mut responses, mut requests) = split(client);
        // If the client disconnected first, h2 would drop any calls not yet accepted. So send a final call that makes
        // the server close. Ignore I/O errors, because a malformed frame makes it close earlier.
        let last = call(127, &[CALL, b"\x01\x04last"]);
        let send = async {
            let _ = requests.write_all(&[sent, &last].concat()).await;
        };
        let receive = async {
            let _ = responses.read_to_end(&mut Vec::new()).await;
        };
        let serve = async {
            let mut names = Vec::new();
            let mut connection = h2::server::handshake(server).await.expect("the preface and SETTINGS came");
            while let Some(Ok((request, _))) = connection.accept().await {
                match request.uri().authority().map(Authority::as_str) {
                    Some("last") => break,
                    name => names.push(name.unwrap_or_default().to_owned()),
                }
            }
            names
        };
        tokio::join!(send, receive, serve).2
    }

    #[tokio::test]
    async fn etcdctl_3_4_may_send_a_url_as_authority() {
        // As sent by etcdctl 3.4.23: Huffman-coded, path and authority added to the dynamic table.
        let fields = [
            b"\x83\x86\x45\x97\x60\xa9\x24\x88\x2d\x9d\xcb\x65\x71\xaf\xa0\x66\xa9\x25\xa8\x75\x10\xac\x6e\x48\xd3\x6a\x3f"
                .as_slice(),
            b"\x41\x90\x9d\x29\xae\xe3\x0c\x04\x4e\xae\x05\xc0\xb8\x6e\x32\xcb\xed\x87",
        ];
        let sent = connection(&[call(1, &fields), call(3, &[b"\x83\x86\xbf\xbe"])]);
        assert_eq!(names_served(&sent, 1 << 16).await, ["http---127.0.0.1-33951"; 2]);
    }

    #[tokio::test]
    async fn plain_h2_rejects_a_url_as_authority() {
        let (client, server) = duplex(1 << 16);
        let sent = connection(&[call(1, &[CALL, &named(URL)]), call(3, &[CALL, &named(b"localhost")])]);
        assert_eq!(
            served(&sent, client, server).await,
            ["localhost"],
            "if h2 serves both calls, this module is obsolete"
        );
    }

    #[tokio::test]
    async fn the_authority_is_rewritten_in_every_hpack_encoding() {
        let name = b"#initially=[127.0.0.1:2379]";
        let literal = [&[0x40], string(b":authority").as_slice(), &string(name)].concat();
        let huffman_literal = [&[0x10], huffman(b":authority").as_slice(), &huffman(name)].concat();
        for field in [
            named(name),
            [&[0x41], huffman(name).as_slice()].concat(),
            [&[0x01], string(name).as_slice()].concat(),
            [&[0x11], huffman(name).as_slice()].concat(),
            literal,
            huffman_literal,
        ] {
            // The block starts by resizing the dynamic table to 4000 bytes.
            let sent = connection(&[call(1, &[b"\x3f\x81\x1f", CALL, &field])]);
            assert_eq!(names_served(&sent, 1 << 16).await, ["-initially--127.0.0.1-2379-"], "{field:x?}");
        }
    }

    #[tokio::test]
    async fn padding_and_priority_are_preserved() {
        let fields = [CALL, &named(URL)].concat();
        let padded = [b"\x03\0\0\0\0\x09".as_slice(), fields.as_slice(), &[0, 0, 0]].concat();
        let flags = END_STREAM_AND_HEADERS | FLAG_PADDED | FLAG_PRIORITY;
        let sent = connection(&[frame(HEADERS, flags, 1, &padded), call(3, &[CALL, b"\xbe"])]);
        assert_eq!(names_served(&sent, 1 << 16).await, ["http---127.0.0.1-2379"; 2]);
    }

    #[tokio::test]
    async fn an_authority_evicted_from_the_dynamic_table_is_rewritten_again() {
        // A filler field either fills the rest of the dynamic table, or is large enough to evict the authority.
        let filler = |bytes| [&[0x40, 1, b'x'], string(&vec![b'x'; bytes]).as_slice()].concat();
        let beside_the_name = 4096 - (32 + 10 + URL.len()) - (32 + 1);
        let sent = connection(&[
            call(1, &[CALL, &named(URL), &filler(beside_the_name)]),
            call(3, &[CALL, b"\xbf", &filler(4000)]),
            call(5, &[CALL, &named(URL)]),
            call(7, &[CALL, b"\xbe"]),
        ]);
        assert_eq!(names_served(&sent, 1 << 16).await, ["http---127.0.0.1-2379"; 4]);
    }

    #[test]
    fn a_valid_authority_switches_the_connection_to_pass_through() {
        for field in [named(b"127.0.0.1:2379"), named(b"[::1]:2379"), b"\x7f\x01x\x01x".to_vec(), Vec::new()]
        {
            let sent = connection(&[call(1, &[CALL, &field])]);
            let (read, incoming) = read(&[&sent]);
            assert_eq!(read, sent);
            assert!(incoming.passes(), "{incoming:?}");
        }
        assert!(read(&[b"GET"]).1.passes());
        assert!(read(&[b"PRI * HTTP/1"]).1.passes());
        assert!(!read(&[b"PRI * HTTP/2"]).1.passes());
    }

    #[test]
    fn frames_that_cannot_be_rewritten_pass_through_unchanged() {
        let bad = [CALL, &named(URL)].concat();
        let full = [bad.as_slice(), &[0x40, 1, b'x'], &string(&[b'x'; 16_349])].concat();
        assert_eq!(full.len(), FRAME_PAYLOAD_BYTES_MAX);
        let coded = [CALL, &[0x41], &huffman(URL), &full[bad.len()..]].concat();
        for frame in [
            call(1, &[CALL, &named(b"")]),
            // The replacement is not Huffman-coded, which would make the frame too long.
            frame(HEADERS, END_STREAM_AND_HEADERS, 1, &[coded.as_slice(), b"\x00\x01y\x01y"].concat()),
            frame(HEADERS, END_STREAM_AND_HEADERS, 1, &[full.as_slice(), b"x"].concat()),
            frame(HEADERS, END_STREAM_AND_HEADERS | FLAG_PADDED, 1, &[&[250], bad.as_slice()].concat()),
            frame(HEADERS, END_STREAM_AND_HEADERS | FLAG_PRIORITY, 1, b"\0\0"),
            frame(HEADERS, END_STREAM_AND_HEADERS, 1, b""),
            // An authority that continues in the next frame; Huffman code with a whole byte of padding;
            // an endless integer.
            frame(HEADERS, 1, 1, &bad[..bad.len() - 1]),
            call(1, &[CALL, b"\x41\x82\x9d\xff"]),
            call(1, &[CALL, b"\x41\x7f\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff"]),
        ] {
            let sent = connection(&[frame]);
            assert_eq!(read(&[&sent]).0, sent);
        }
    }

    #[tokio::test]
    async fn a_partial_frame_is_delivered_when_the_client_disconnects() {
        let sent = connection(&[call(1, &[CALL, &named(URL)])]);
        for length in 0..=sent.len() {
            let mut read = Vec::new();
            AnyAuthority::new(&sent[..length]).read_to_end(&mut read).await.expect("memory can be read");
            assert_eq!(read == sent[..length], length < sent.len());
        }
    }

    /// Frames as a client might send them, including valid and invalid HEADERS.
    fn frames() -> impl Strategy<Value = Vec<Vec<u8>>> {
        let any_bytes = || prop::collection::vec(any::<u8>(), 0..80);
        let field = prop_oneof![
            any_bytes().prop_map(|name| named(&name)),
            any_bytes().prop_map(|name| [&[0x01], huffman(&name).as_slice()].concat()),
            any_bytes(),
            Just(CALL.to_vec()),
        ];
        let headers = (any::<u8>(), prop::collection::vec(field, 0..4));
        let one = prop_oneof![
            headers.prop_map(|(flags, fields)| frame(HEADERS, flags, 1, &fields.concat())),
            (any::<u8>(), any_bytes()).prop_map(|(kind, payload)| frame(kind, 0, 1, &payload)),
            any_bytes().prop_map(|payload| frame(DATA, 0, 1, &payload)),
        ];
        prop::collection::vec(one, 0..8)
    }

    proptest! {
        #[test]
        fn output_is_independent_of_how_the_input_is_split(
            frames in frames(),
            lengths in prop::collection::vec(1_usize..40, 1..20),
        ) {
            let sent = connection(&frames);
            let mut pieces = Vec::new();
            let mut rest = sent.as_slice();
            for length in lengths.iter().cycle() {
                if rest.is_empty() {
                    break;
                }
                let (piece, after) = rest.split_at(rest.len().min(*length));
                pieces.push(piece);
                rest = after;
            }
            prop_assert_eq!(read(&pieces).0, read(&[&sent]).0);
        }

        #[test]
        fn input_without_a_headers_frame_is_unchanged(
            mut frames in frames(),
            other in prop::collection::vec(any::<u8>(), 0..200),
        ) {
            frames.retain(|frame| frame[3] != HEADERS);
            let sent = connection(&frames);
            prop_assert_eq!(read(&[&sent]).0, sent);
            prop_assert_eq!(read(&[&other]).0, other);
        }

        #[test]
        fn arbitrary_bytes_after_the_preface_never_panic(bytes in prop::collection::vec(0_u8..8, 0..400)) {
            read(&[PREFACE, &bytes]);
        }

        #[test]
        fn a_call_with_any_authority_is_served(
            names in prop::collection::vec(prop::collection::vec(any::<u8>(), 1..200), 1..4),
            in_code in any::<bool>(),
            pipe_bytes in 1_usize..100,
        ) {
            let mut frames = vec![call(1, &[CALL, &named(URL)])];
            for (name, stream) in names.iter().zip([3, 7, 11]) {
                let field = if in_code { [&[0x41], huffman(name).as_slice()].concat() } else { named(name) };
                frames.push(call(stream, &[CALL, &field]));
                frames.push(call(stream + 2, &[CALL, b"\xbe"]));
            }
            let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
            let served = runtime.block_on(names_served(&connection(&frames), pipe_bytes));
            prop_assert_eq!(served.len(), frames.len());
            for (name, pair) in names.iter().zip(served[1..].chunks(2)) {
                let expected = match Authority::try_from(name.as_slice()) {
                    Ok(proper) => proper.to_string(),
                    Err(_) => String::from_utf8(stand_in(name.clone())).expect("plain text"),
                };
                prop_assert_eq!(&pair[0], &expected);
                prop_assert_eq!(&pair[1], &expected);
            }
        }
    }
}

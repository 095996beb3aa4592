//! Decodes a fuzzer's input bytes into choices. Changing this file changes the meaning of all checked-in inputs.

use bytes::Bytes;

/// The unread part of a fuzzer input. Reading past the end yields zeros.
pub struct Input<'a>(pub &'a [u8]);

impl<'a> Input<'a> {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn byte(&mut self) -> u8 {
        self.0.split_off_first().copied().unwrap_or(0)
    }

    pub fn flag(&mut self) -> bool {
        self.byte() % 2 == 1
    }

    /// Consumes one byte and returns true with probability 1/8.
    pub fn rarely(&mut self) -> bool {
        self.byte() % 8 == 7
    }

    /// Returns a number below `end` and below 65,536.
    pub fn below(&mut self, end: usize) -> usize {
        usize::from(u16::from_le_bytes([self.byte(), self.byte()])) % end
    }

    /// Returns a number below `end` in most cases, and otherwise an extreme or arbitrary one.
    pub fn number(&mut self, end: u8) -> i64 {
        match self.byte() {
            255 => -1,
            254 => i64::MAX,
            253 => i64::MIN,
            252 => i64::from_le_bytes(std::array::from_fn(|_| self.byte())),
            small => i64::from(small % end),
        }
    }

    /// Returns up to 255 bytes.
    pub fn bytes(&mut self) -> &'a [u8] {
        let length = usize::from(self.byte()).min(self.0.len());
        self.0.split_off(..length).unwrap()
    }

    /// Returns one of a few keys, so that requests overlap.
    pub fn key(&mut self) -> Bytes {
        const KEYS: [&[u8]; 8] = [b"a", b"\0", b"a\0", b"aa", b"b", b"c", b"\xff", b"\xff\xff"];
        Bytes::from_static(KEYS[usize::from(self.byte()) % KEYS.len()])
    }

    pub fn range_end(&mut self) -> Bytes {
        if self.flag() { self.key() } else { Bytes::new() }
    }

    pub fn value(&mut self) -> Bytes {
        let byte = self.byte();
        vec![byte; usize::from(byte)].into()
    }

    /// Returns a chunk size, from 1 to 256, for splitting up a byte stream.
    pub fn piece_bytes(&mut self) -> usize {
        usize::from(self.byte()) + 1
    }

    /// Changes one byte, and returns its position.
    pub fn damage(&mut self, bytes: &mut [u8]) -> usize {
        let at = self.below(bytes.len());
        bytes[at] ^= self.byte().max(1);
        at
    }
}

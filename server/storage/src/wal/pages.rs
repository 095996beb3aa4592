//! Memory for direct I/O, which requires that the address, the length and the file offset of a write are aligned.

/// The log is written in whole pages of this size. It is a multiple of the block size of all common disks.
pub(super) const PAGE_BYTES: usize = 4096;

/// A byte buffer whose content starts at a page boundary in memory.
#[derive(Default)]
pub(super) struct Pages {
    /// Padding up to `start`, then the content.
    bytes: Vec<u8>,
    start: usize,
}

impl Pages {
    /// Returns a buffer with `length` zeros.
    pub fn zeroed(length: usize) -> Self {
        let mut pages = Self::default();
        pages.fill(length, |_| {});
        pages
    }

    /// Replaces the content by the bytes that `append` adds to the vector, and pads it with zeros to `length` bytes.
    /// `append` must not add more than that: the vector could move, and lose its alignment.
    pub fn fill(&mut self, length: usize, append: impl FnOnce(&mut Vec<u8>)) {
        if self.bytes.capacity() < length + PAGE_BYTES {
            // A new vector, because growing this one would copy its old content. Half of `length` is headroom for later
            // calls, and the extra page allows an aligned start.
            self.bytes = Vec::with_capacity(length + length / 2 + PAGE_BYTES);
        }

        let address = self.bytes.as_ptr().addr();
        self.start = address.next_multiple_of(PAGE_BYTES) - address;
        self.bytes.resize(self.start, 0);

        append(&mut self.bytes);
        assert!(self.bytes.len() <= self.start + length, "content exceeds its length; length={length}");
        self.bytes.resize(self.start + length, 0);
    }

    pub fn as_slice(&self) -> &[u8] {
        &self.bytes[self.start..]
    }

    /// Returns the allocated memory in bytes.
    pub fn capacity(&self) -> usize {
        self.bytes.capacity()
    }
}

/// Returns whether `bytes` can be written at `offset` with direct I/O.
pub(super) fn is_aligned(bytes: &[u8], offset: u64) -> bool {
    offset.is_multiple_of(PAGE_BYTES as u64)
        && bytes.len().is_multiple_of(PAGE_BYTES)
        && bytes.as_ptr().addr().is_multiple_of(PAGE_BYTES)
}

/// Returns the bytes after the last page boundary of `bytes`, which must start at a page boundary of their file.
pub(super) fn partial_page(bytes: &[u8]) -> &[u8] {
    &bytes[bytes.len() - bytes.len() % PAGE_BYTES..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reused_buffer_is_aligned_and_keeps_no_old_content() {
        let mut pages = Pages::default();
        for (length, content) in [(PAGE_BYTES, PAGE_BYTES), (64 * PAGE_BYTES, 9000), (2 * PAGE_BYTES, 1)] {
            pages.fill(length, |bytes| bytes.extend(std::iter::repeat_n(7, content)));
            assert!(is_aligned(pages.as_slice(), 0), "length={length}");
            assert_eq!(pages.as_slice(), [vec![7; content], vec![0; length - content]].concat());
        }
    }
}

//! Bounded reads of standard input.

use std::io::{self, BufRead as _, Read as _};

/// The largest request that any member accepts.
const BYTES_MAX: usize = 32 << 20;

fn explain(error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot read standard input: {error}"))
}

/// Reads a value, byte for byte.
pub fn bytes() -> io::Result<Vec<u8>> {
    folkmoot_text::read_bytes(io::stdin(), BYTES_MAX).map_err(explain)
}

/// Reads a text.
pub fn text() -> io::Result<String> {
    folkmoot_text::read(io::stdin(), BYTES_MAX).map_err(explain)
}

/// Reads a line with its line break. It's empty at the end of the input.
pub fn line() -> io::Result<String> {
    let mut line = Vec::new();
    io::stdin().lock().take(BYTES_MAX as u64 + 1).read_until(b'\n', &mut line)?;
    folkmoot_text::read(&line[..], BYTES_MAX).map_err(explain)
}

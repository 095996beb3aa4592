//! Turns a file into text: UTF-8, or UTF-16 if it begins with a byte order mark.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use encoding_rs::UTF_8;

const MEBIBYTE: usize = 1 << 20;

/// Returns the text in `bytes`, without a byte order mark.
///
/// # Errors
/// [`ErrorKind::InvalidData`] with the line, for another encoding. UTF-16 without a mark shows by its zero bytes.
pub fn decode(bytes: &[u8]) -> io::Result<Cow<'_, str>> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    let Some(at) = text.find(|next| next == '\0' || (is_malformed && next == char::REPLACEMENT_CHARACTER))
    else {
        return Ok(text);
    };

    let line = text[..at].split('\n').count();
    let why = format!("line {line} is not UTF-8 or has a zero byte, save the file as UTF-8");
    Err(io::Error::new(ErrorKind::InvalidData, why))
}

/// Like [`decode`], but replaces invalid bytes. For formats in which they spoil only their own line.
pub fn decode_lossy(bytes: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(bytes).0
}

/// Reads `input` to its end.
///
/// # Errors
/// [`ErrorKind::FileTooLarge`] as soon as it exceeds `bytes_max`.
pub fn read_bytes(input: impl Read, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if input.take(bytes_max as u64 + 1).read_to_end(&mut bytes)? > bytes_max {
        let limit = match bytes_max % MEBIBYTE {
            0 => format!("{} MiB", bytes_max / MEBIBYTE),
            _ => format!("{bytes_max} bytes"),
        };
        return Err(io::Error::new(ErrorKind::FileTooLarge, format!("too large, it exceeds {limit}")));
    }
    Ok(bytes)
}

/// Reads `input` to its end, and decodes it.
///
/// # Errors
/// Those of [`read_bytes`] and [`decode`].
pub fn read(input: impl Read, bytes_max: usize) -> io::Result<String> {
    decode(&read_bytes(input, bytes_max)?).map(Cow::into_owned)
}

/// Reads a text file.
///
/// # Errors
/// It can't be opened, or as for [`read`].
pub fn read_file(path: impl AsRef<Path>, bytes_max: usize) -> io::Result<String> {
    read(File::open(path)?, bytes_max)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_text_is_the_same_in_each_encoding_with_a_mark(text in "[^\0\u{feff}]*") {
            let marked = format!("\u{feff}{text}");
            let wide = |unit: fn(u16) -> [u8; 2]| Vec::from_iter(marked.encode_utf16().flat_map(unit));
            for bytes in [text.clone().into(), marked.clone().into(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)] {
                prop_assert_eq!(&read(&bytes[..], bytes.len())?, &text);
            }
        }
    }

    #[test]
    fn another_encoding_is_refused_with_its_line() {
        for bytes in [&b"a\nZ\xfcrich"[..], b"\n\0a\0", b"\xff\xfe\n\0a"] {
            assert!(decode(bytes).unwrap_err().to_string().starts_with("line 2 is not UTF-8"));
        }
    }

    #[test]
    fn endless_input_is_refused_at_the_limit() {
        assert_eq!(read(io::repeat(b'a'), 10).unwrap_err().to_string(), "too large, it exceeds 10 bytes");
    }
}

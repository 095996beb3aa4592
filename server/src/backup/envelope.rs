//! Compression and encryption. Without a key, an object is a gzip file. With a key, that file is encrypted:
//!
//! ```text
//! header   magic 8 | salt 32 | key check 8
//! chunk    65,536 bytes, or fewer in the last chunk | AES-256-GCM tag 16
//! ```
//!
//! HKDF-SHA256 derives the key check (info `check`) and the object's key (info `key` and the object's name) from the
//! key file and the random salt. The nonce is the chunk's number, big-endian. The last chunk is never full, so a
//! truncation at any byte is detected.

use std::fs::File;
use std::io::{self, Cursor, Read, Write};
use std::path::Path;

use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce};
use ring::hkdf::{HKDF_SHA256, Salt};
use zeroize::Zeroizing;

use super::Result;

/// The first bytes of an encrypted object.
pub(crate) const MAGIC: &[u8; 8] = b"FOLKENC1";
pub(super) const CHUNK_BYTES: usize = 64 << 10;
const TAG_BYTES: usize = 16;
const SALT_BYTES: usize = 32;
const CHECK_BYTES: usize = 8;
const HEADER_BYTES: usize = MAGIC.len() + SALT_BYTES + CHECK_BYTES;
const KEY_BYTES_MIN: usize = 32;
const KEY_FILE_BYTES_MAX: usize = 1024;

/// The content of a key file.
pub(super) struct Key(pub Zeroizing<Vec<u8>>);

impl Key {
    /// Reads a key file, and checks its size.
    pub fn load(path: &Path) -> Result<Self> {
        // The buffer has spare room, because growing it would leave a copy of the key that is never zeroed.
        let mut bytes = Zeroizing::new(Vec::with_capacity(2 * KEY_FILE_BYTES_MAX));
        let read = File::open(path)
            .and_then(|file| file.take(KEY_FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
        read.map_err(|error| format!("cannot read --backup-key-file: {error}; file={}", path.display()))?;

        // Editors and secret stores add and remove the end of a line.
        let key = if bytes.is_ascii() { bytes.trim_ascii() } else { &bytes };
        if key.len() < KEY_BYTES_MIN || bytes.len() > KEY_FILE_BYTES_MAX {
            let advice = "create it with: head -c 32 /dev/urandom | base64";
            return Err(format!(
                "--backup-key-file must have {KEY_BYTES_MIN} to {KEY_FILE_BYTES_MAX} bytes, {advice}; file={}",
                path.display()
            )
            .into());
        }
        Ok(Self(key.to_vec().into()))
    }

    /// Returns the key check and the cipher of an object.
    fn derive(&self, salt: &[u8], name: &str) -> ([u8; CHECK_BYTES], Cipher) {
        let secret = Salt::new(HKDF_SHA256, salt).extract(&self.0);
        let mut check = [0; 32];
        secret.expand(&[b"check"], HKDF_SHA256).and_then(|bytes| bytes.fill(&mut check)).expect("one block");
        let check = *check.first_chunk().expect("is longer");

        let key = secret.expand(&[b"key", name.as_bytes()], &AES_256_GCM).expect("one block").into();
        (check, Cipher { key: LessSafeKey::new(key), chunks: 0 })
    }
}

struct Cipher {
    key: LessSafeKey,
    chunks: u128,
}

impl Cipher {
    fn next_nonce(&mut self) -> Nonce {
        let number = self.chunks.to_be_bytes();
        self.chunks += 1;
        Nonce::assume_unique_for_key(*number.last_chunk().expect("is longer"))
    }
}

/// Writes the object `name` to `out`, with the content that `fill` writes.
pub(super) fn seal(
    out: &mut dyn Write,
    key: Option<&Key>,
    name: &str,
    fill: impl FnOnce(&mut dyn Write) -> Result<()>,
) -> Result<()> {
    let mut chunks = ChunkWriter { out, cipher: None, chunk: Vec::new() };
    if let Some(key) = key {
        let salt: [u8; SALT_BYTES] = rand::random();
        let (check, cipher) = key.derive(&salt, name);
        chunks.out.write_all(&[&MAGIC[..], &salt, &check].concat())?;
        chunks.cipher = Some(cipher);
    }

    let mut content = GzEncoder::new(chunks, Compression::fast());
    fill(&mut content)?;
    Ok(content.finish()?.end_chunk()?)
}

struct ChunkWriter<'a> {
    out: &'a mut dyn Write,
    cipher: Option<Cipher>,
    chunk: Vec<u8>,
}

impl ChunkWriter<'_> {
    /// Writes the buffered chunk, encrypted if there is a cipher.
    fn end_chunk(&mut self) -> io::Result<()> {
        if let Some(cipher) = &mut self.cipher {
            let nonce = cipher.next_nonce();
            cipher
                .key
                .seal_in_place_append_tag(nonce, Aad::empty(), &mut self.chunk)
                .expect("a chunk is short");
        }
        let written = self.out.write_all(&self.chunk);
        self.chunk.clear();
        written
    }
}

impl Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = bytes.len().min(CHUNK_BYTES - self.chunk.len());
        self.chunk.extend_from_slice(&bytes[..count]);
        if self.chunk.len() == CHUNK_BYTES {
            self.end_chunk()?;
        }
        Ok(count)
    }

    /// Does nothing: only the last chunk may be short, and [`seal`] writes that.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the content of the object `name`. With `keys`, it must be encrypted with one of them: any writer at the
/// destination could have made a plain one.
pub(super) fn open<'a>(mut object: impl Read + 'a, keys: &[Key], name: &str) -> Result<Box<dyn Read + 'a>> {
    let mut header = Vec::new();
    object.by_ref().take(HEADER_BYTES as u64).read_to_end(&mut header)?;
    let fields = header.strip_prefix(MAGIC).and_then(|rest| rest.split_at_checked(SALT_BYTES));
    let Some((salt, check)) = fields else {
        if keys.is_empty() {
            return Ok(Box::new(MultiGzDecoder::new(Cursor::new(header).chain(object))));
        }
        let text = "backup is damaged or not encrypted: if it is older than the key, omit --backup-key-file";
        return Err(text.into());
    };

    if keys.is_empty() {
        return Err("backup is encrypted: pass its key with --backup-key-file, or --cluster-file".into());
    }
    let Some((_, cipher)) =
        keys.iter().map(|key| key.derive(salt, name)).find(|(key_check, _)| key_check == check)
    else {
        return Err(
            "wrong key: pass the --backup-key-file or the --cluster-file with which this backup was written"
                .into(),
        );
    };

    let chunks = ChunkReader { object, cipher, chunk: Cursor::default(), is_last: false };
    Ok(Box::new(MultiGzDecoder::new(chunks)))
}

struct ChunkReader<R> {
    object: R,
    cipher: Cipher,
    chunk: Cursor<Vec<u8>>,
    is_last: bool,
}

impl<R: Read> Read for ChunkReader<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let is_consumed = self.chunk.position() == self.chunk.get_ref().len() as u64;
        if is_consumed && !self.is_last {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES + TAG_BYTES);
            self.object.by_ref().take((CHUNK_BYTES + TAG_BYTES) as u64).read_to_end(&mut chunk)?;

            let nonce = self.cipher.next_nonce();
            let Ok(plain) = self.cipher.key.open_in_place(nonce, Aad::empty(), &mut chunk) else {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "object is damaged, cut short or renamed",
                ));
            };

            let length = plain.len();
            chunk.truncate(length);
            self.chunk = Cursor::new(chunk);
            // Only the last chunk is not full.
            self.is_last = length < CHUNK_BYTES;
        }
        self.chunk.read(bytes)
    }
}

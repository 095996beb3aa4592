//! The hash behind digests, fingerprints and the names of cache files.

use sha2::{Digest as _, Sha256};

/// Returns the SHA-256 hash in hexadecimal digits.
pub(super) fn sha256_hex(bytes: &[u8]) -> String {
    base16ct::lower::encode_string(&Sha256::digest(bytes))
}

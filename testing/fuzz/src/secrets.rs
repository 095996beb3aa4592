//! Items of a configuration with encrypted secrets.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folkmoot_client::unstable::config::{check_round_trip, generate_key};

/// Each value of an item named `secret` is a secret, and in the others the value of that key.
const PATHS: [&str; 9] = [
    "_.yaml",
    "secret.yaml",
    "secret.json",
    "secret.toml",
    "_.properties",
    "secret.properties",
    "secret.env",
    "secret.txt",
    "secret",
];

static KEY: LazyLock<(String, String)> = LazyLock::new(|| generate_key(false));

/// An item is refused, or it has no secret in the clear and keeps its meaning. A made-up age file is refused.
pub fn encrypted_item(data: &[u8]) {
    let Some((selector, item)) = data.split_first() else { return };
    let (private, public) = &*KEY;
    let key_file = tempfile::NamedTempFile::new().expect("temporary file");
    std::fs::write(&key_file, private).expect("temporary file");

    let path = PATHS[usize::from(*selector) % PATHS.len()];
    // The function asserts the properties of an item that it accepts.
    let _ = check_round_trip(path, item, key_file.path(), public);

    let forged = format!("folkmoot-age:0:{}", STANDARD.encode(item));
    assert!(check_round_trip("secret", forged.as_bytes(), key_file.path(), public).is_err());
}

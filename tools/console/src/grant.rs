//! The refresh token of a login at an issuer, as the browser keeps it (decision 66).
//!
//! It is encrypted in a cookie that scripts cannot read, and the page stores the key. Neither part renews a login alone.

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use folkmoot_client::ErrorKind;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};

/// Browsers silently drop a cookie of more than 4096 bytes. This leaves room for Base64, the name and the attributes.
const SEALED_BYTES_MAX: usize = 3000;

/// Everything that a renewal needs.
#[derive(Serialize, Deserialize)]
pub struct Grant {
    pub issuer: String,
    /// The refresh token goes only to this provider and client, even if the cluster later names others.
    pub issuer_url: String,
    pub client_id: String,
    /// `None` if the token didn't fit into the cookie.
    pub refresh_token: Option<String>,
    /// Counts the requests to the issuer. A browser that repeats a number has missed a response.
    pub attempt: u64,
    /// Time of the next renewal, in milliseconds since 1970.
    pub due_ms: i64,
    pub user: String,
    /// The store's value at the first login. Any logout of this user changes it.
    pub logins_since: u64,
}

/// The key of one login's grant.
#[derive(Serialize, Deserialize)]
pub struct GrantKey(String);

impl GrantKey {
    pub fn generate() -> Result<Self> {
        Ok(Self(BASE64_URL_SAFE_NO_PAD.encode(random::<SHA256_OUTPUT_LEN>()?)))
    }

    /// Encrypts a grant for its cookie.
    pub fn seal(&self, mut grant: Grant) -> Result<Vec<u8>> {
        let mut sealed = serde_json::to_vec(&grant)?;
        if sealed.len() + CHACHA20_POLY1305.tag_len() + NONCE_LEN > SEALED_BYTES_MAX {
            // The login still works, and the page reports why it won't be renewed.
            grant.refresh_token = None;
            sealed = serde_json::to_vec(&grant)?;
        }

        let nonce = random::<NONCE_LEN>()?;
        self.cipher()
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut sealed)
            .map_err(|_| Error::new(ErrorKind::Internal, "cannot encrypt the refresh token"))?;
        sealed.extend(nonce);
        Ok(sealed)
    }

    /// Decrypts a grant; `None` if it has been changed, or has another key.
    pub fn open(&self, mut sealed: Vec<u8>) -> Option<Grant> {
        if sealed.len() > SEALED_BYTES_MAX {
            return None;
        }

        let (ciphertext, nonce) = sealed.split_last_chunk_mut::<NONCE_LEN>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let json = self.cipher().open_in_place(nonce, Aad::empty(), ciphertext).ok()?;
        serde_json::from_slice(json).ok()
    }

    fn cipher(&self) -> LessSafeKey {
        let bytes = digest(&SHA256, self.0.as_bytes());
        LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, bytes.as_ref()).expect("both have 256 bits"))
    }
}

fn random<const LENGTH: usize>() -> Result<[u8; LENGTH]> {
    let mut bytes = [0; LENGTH];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| Error::new(ErrorKind::Internal, "cannot read random numbers from the system"))?;
    Ok(bytes)
}

//! Reads certificates and private keys from PEM.
//!
//! The parser of rustls is not sufficient: it skips unknown labels, and derives the encoding of a key from its label.

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id};
use rustls::sign::{CertifiedKey, SigningKey, public_key_to_spki};
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate};
use x509_parser::public_key::{PublicKey, RSAPublicKey};

use crate::KeyError;
use crate::chain::parse;

/// Begins a CA file that is encoded in base64, and given in place of its path.
pub const INLINE_PREFIX: &str = "base64:";
/// Accepted sizes of a public RSA key.
const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;

/// Returns the contents of the blocks with a wanted label. As in Go, headers and damaged blocks are skipped.
fn blocks(text: &[u8], is_wanted: fn(&[u8]) -> bool) -> Vec<Vec<u8>> {
    let mut blocks = Vec::new();
    let mut label = None;
    let mut content = Vec::new();

    // In a bundle that was joined from several files, each may have brought its byte order mark.
    for line in folkmoot_text::decode_lossy(text).split(['\r', '\n', '\u{feff}']).map(str::as_bytes) {
        let marker = |start: &[u8]| line.trim_ascii_end().strip_prefix(start)?.strip_suffix(b"-----");
        if let Some(begin) = marker(b"-----BEGIN ") {
            label = Some(begin);
            content.clear();
        } else if let Some(end) = marker(b"-----END ") {
            let ends_block = label.take() == Some(end);
            if ends_block
                && is_wanted(end)
                && let Ok(block) = BASE64_STANDARD.decode(&content)
            {
                blocks.push(block);
            }
        } else if !line.contains(&b':') {
            content.extend(line.iter().copied().filter(|byte| !byte.is_ascii_whitespace()));
        }
    }
    blocks
}

/// Returns the certificates of a certificate file, without parsing them.
pub fn certificates(text: &[u8]) -> Vec<CertificateDer<'static>> {
    blocks(text, |label| label == b"CERTIFICATE").into_iter().map(Into::into).collect()
}

/// Like [`certificates`], for a CA file or the result of [`inline_authorities`]. In a CA file, etcd also accepts labels
/// such as `X509 CERTIFICATE`.
pub fn authorities(text: &[u8]) -> Vec<CertificateDer<'static>> {
    let encoded = text.strip_prefix(INLINE_PREFIX.as_bytes());
    let decoded = encoded.and_then(|encoded| BASE64_STANDARD.decode(encoded.trim_ascii()).ok());
    let blocks = blocks(decoded.as_deref().unwrap_or(text), |label| label.ends_with(b"CERTIFICATE"));
    blocks.into_iter().map(Into::into).collect()
}

/// Returns the certificates of a CA file as PEM. Leaves out all else, such as a key.
pub fn authorities_as_pem(text: &[u8]) -> String {
    /// These take one line of 64 characters.
    const LINE_BYTES: usize = 48;
    let block = |der: CertificateDer<'_>| {
        let lines = Vec::from_iter(der.chunks(LINE_BYTES).map(|line| BASE64_STANDARD.encode(line)));
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
    };
    authorities(text).into_iter().map(block).collect()
}

/// Returns [`authorities_as_pem`] as one word, for a variable.
pub fn inline_authorities(text: &[u8]) -> String {
    format!("{INLINE_PREFIX}{}", BASE64_STANDARD.encode(authorities_as_pem(text)))
}

/// Combines a chain with the first private key in `text`. The key may be PKCS#8, PKCS#1 or SEC 1, under any label that
/// ends in `PRIVATE KEY`.
///
/// # Errors
/// There is no usable key, or it does not belong to the first certificate.
pub fn identity(
    chain: Vec<CertificateDer<'static>>,
    text: &[u8],
    provider: &CryptoProvider,
) -> Result<CertifiedKey, KeyError> {
    let keys = blocks(text, |label| label.ends_with(b"PRIVATE KEY"));
    let der = keys.first().ok_or(KeyError::Missing)?.as_slice();
    let key = load_key(der, provider).ok_or(KeyError::Unsupported)?;

    if !chain.first().is_some_and(|leaf| has_key(leaf, key.as_ref())) {
        return Err(KeyError::Mismatch);
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Returns whether a certificate is well-formed and has the public part of `key`.
fn has_key(certificate: &CertificateDer<'_>, key: &dyn SigningKey) -> bool {
    let Ok(certificate) = parse(certificate) else { return false };
    // A program's own provider may not expose the public key.
    key.public_key().is_none_or(|public| public.as_ref() == certificate.public_key().raw)
}

fn load_key(der: &[u8], provider: &CryptoProvider) -> Option<Arc<dyn SigningKey>> {
    let encodings =
        [PrivateKeyDer::Pkcs8(der.into()), PrivateKeyDer::Pkcs1(der.into()), PrivateKeyDer::Sec1(der.into())];
    let key = encodings.iter().find_map(|key| provider.key_provider.load_private_key(key.clone_key()).ok());
    #[cfg(feature = "extra-ecdsa")]
    let key = key.or_else(|| crate::ecdsa::load_key(der, provider));
    key
}

/// Returns the first usable private key in `text`, whatever its label, as etcd reads the keys of tokens.
pub fn private_key(text: &[u8], provider: &CryptoProvider) -> Option<Arc<dyn SigningKey>> {
    blocks(text, |_| true).iter().find_map(|der| load_key(der, provider))
}

/// Returns the first public key in `text`, whatever its label: a plain one, one in PKCS#1, or that of a certificate.
/// The certificate is not verified. Returns `None` for an RSA key that does not have 2048 to 8192 bits.
pub fn public_key(text: &[u8]) -> Option<SubjectPublicKeyInfoDer<'static>> {
    let key: SubjectPublicKeyInfoDer<'static> = blocks(text, |_| true).into_iter().find_map(|der| {
        if let Ok((_, certificate)) = X509Certificate::from_der(&der) {
            Some(certificate.public_key().raw.to_vec().into())
        } else if SubjectPublicKeyInfo::from_der(&der).is_ok() {
            Some(der.clone().into())
        } else {
            RSAPublicKey::from_der(&der).ok().map(|_| public_key_to_spki(&alg_id::RSA_ENCRYPTION, &der))
        }
    })?;

    let (_, info) = SubjectPublicKeyInfo::from_der(&key).ok()?;
    let is_usable = match info.parsed().ok()? {
        PublicKey::RSA(rsa) => RSA_BITS.contains(&rsa.key_size()),
        _ => true,
    };
    is_usable.then_some(key)
}

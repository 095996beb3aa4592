//! The public keys of an issuer, from a JSON Web Key Set (RFC 7517).
//!
//! The type of a key decides which algorithms it verifies. There is no type for shared secrets, so a token cannot select
//! an HMAC.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{self, RsaParameters, RsaPublicKeyComponents};
use serde::Deserialize;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::refusal::Refusal;
use crate::auth::jwt::Algorithm;

const KEYS_MAX: usize = 256;
/// Most signature checks for one token. Several keys fit a token without a key id.
const CANDIDATES_MAX: usize = 4;
/// Sizes of an RSA modulus: 2048 to 8192 bits.
const MODULUS_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;
/// Begins a point with both coordinates (SEC 1, section 2.3.3).
const UNCOMPRESSED_POINT: u8 = 4;

/// A hash of a public key. It stays the same if the issuer changes the key's `kid` or encoding.
pub type KeyId = [u8; 16];

/// The keys of a set that can verify signatures.
#[derive(Default, PartialEq, Eq)]
pub struct KeySet {
    keys: Vec<Key>,
    /// The `kid` of each other key, to explain why its tokens are refused.
    skipped: Vec<String>,
}

#[derive(PartialEq, Eq)]
struct Key {
    id: KeyId,
    kid: Option<String>,
    /// The only algorithm that the issuer permits for this key.
    algorithm: Option<Algorithm>,
    material: Material,
}

#[derive(PartialEq, Eq)]
enum Material {
    Rsa {
        modulus: Vec<u8>,
        exponent: Vec<u8>,
    },
    /// Each curve has one algorithm.
    Curve {
        algorithm: Algorithm,
        point: Vec<u8>,
    },
}

#[derive(Deserialize)]
struct WrittenSet {
    keys: Vec<Value>,
}

/// The fields of RFC 7517 and RFC 7518.
#[derive(Deserialize)]
struct WrittenKey {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    r#use: Option<String>,
    key_ops: Option<Vec<String>>,
    crv: Option<String>,
    n: Option<String>,
    e: Option<String>,
    x: Option<String>,
    y: Option<String>,
}

/// Returns the algorithm with this name in a token's header or in a key, unless it uses a shared secret.
pub(super) fn parse_algorithm(name: &str) -> Option<Algorithm> {
    // RFC 9864 names this algorithm after its curve.
    let name = if name == "Ed25519" { "EdDSA" } else { name };
    Algorithm::parse(name).filter(|known| known.of_secret().is_none())
}

impl KeySet {
    /// Parses a set. Keys of other types or purposes are skipped, as the RFC requires, so the result may be empty.
    ///
    /// # Errors
    /// The text is no key set, or has too many keys.
    pub fn parse(json: &[u8]) -> Result<Self, String> {
        let WrittenSet { keys } =
            serde_json::from_slice(json).map_err(|_| r#"expected a JSON Web Key Set: {"keys": [...]}"#)?;
        if keys.len() > KEYS_MAX {
            return Err(format!("the key set has more than {KEYS_MAX} keys"));
        }

        let mut set = Self::default();
        for json in &keys {
            match Key::parse(json) {
                Some(key) => set.keys.push(key),
                None => set.skipped.extend(json["kid"].as_str().map(String::from)),
            }
        }
        Ok(set)
    }

    /// Returns whether this key is among the usable ones.
    pub fn contains(&self, id: &KeyId) -> bool {
        self.keys.iter().any(|key| key.id == *id)
    }

    /// Returns the number of usable keys.
    pub(super) fn count(&self) -> usize {
        self.keys.len()
    }

    /// Checks the signature of a token whose header names `algorithm` and `kid`, and returns the key that made it.
    pub(super) fn verify(
        &self,
        algorithm: Algorithm,
        kid: Option<&str>,
        message: &[u8],
        signature: &[u8],
    ) -> Result<KeyId, Refusal> {
        let is_named = |key: &&Key| kid.is_none() || key.kid.as_deref() == kid;
        let mut named = self.keys.iter().filter(is_named).peekable();
        if named.peek().is_none() {
            let was_skipped = self.skipped.iter().any(|skipped| Some(skipped.as_str()) == kid);
            return Err(if was_skipped { Refusal::UnusableKey } else { Refusal::UnknownKey });
        }

        let mut candidates = named.filter(|key| key.fits(algorithm));
        let signer =
            candidates.by_ref().take(CANDIDATES_MAX).find(|key| key.verifies(algorithm, message, signature));
        match signer {
            Some(key) => Ok(key.id),
            None if kid.is_some() => Err(Refusal::Signature),
            None if candidates.next().is_some() => Err(Refusal::AmbiguousKey),
            // Without a `kid`, a forgery looks like the signature of a new key.
            None => Err(Refusal::UnknownKey),
        }
    }
}

impl Material {
    fn id(&self) -> KeyId {
        let (Self::Rsa { modulus: bytes, .. } | Self::Curve { point: bytes, .. }) = self;
        let hash = Sha256::digest(bytes);
        std::array::from_fn(|index| hash[index])
    }
}

impl Key {
    fn parse(json: &Value) -> Option<Self> {
        let written = WrittenKey::deserialize(json).ok()?;
        let is_for_signatures = written.r#use.as_ref().is_none_or(|purpose| purpose == "sig");
        let may_verify = written.key_ops.as_ref().is_none_or(|all| all.iter().any(|one| one == "verify"));
        if !is_for_signatures || !may_verify {
            return None;
        }

        let algorithm = match &written.alg {
            Some(name) => Some(parse_algorithm(name)?),
            None => None,
        };
        let material = written.material()?;
        Some(Self { id: material.id(), kid: written.kid, algorithm, material })
    }

    /// Returns whether this key may verify a signature of this algorithm.
    fn fits(&self, claimed: Algorithm) -> bool {
        let has_right_type = match &self.material {
            Material::Rsa { .. } => rsa_parameters(claimed).is_some(),
            Material::Curve { algorithm, .. } => *algorithm == claimed,
        };
        has_right_type && self.algorithm.is_none_or(|permitted| permitted == claimed)
    }

    /// Checks a signature of an algorithm that [fits](Self::fits).
    fn verifies(&self, claimed: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        match &self.material {
            Material::Rsa { modulus, exponent } => {
                let key = RsaPublicKeyComponents { n: modulus, e: exponent };
                rsa_parameters(claimed).is_some_and(|padding| key.verify(padding, message, signature).is_ok())
            }
            Material::Curve { algorithm, point } => algorithm.verifies_with_point(point, message, signature),
        }
    }
}

impl WrittenKey {
    fn material(&self) -> Option<Material> {
        let on_curve = |algorithm: Algorithm| {
            let mut point = vec![UNCOMPRESSED_POINT];
            for coordinate in [&self.x, &self.y] {
                // The RFC requires a fixed length, but some providers add a sign byte or drop leading zeros.
                let number = decode_number(coordinate)?;
                let zeros = algorithm.curve_bytes()?.checked_sub(number.len())?;
                point.resize(point.len() + zeros, 0);
                point.extend(number);
            }
            Some(Material::Curve { algorithm, point })
        };

        match (self.kty.as_str(), self.crv.as_deref()) {
            ("RSA", _) => {
                let modulus = decode_number(&self.n).filter(|bytes| MODULUS_BYTES.contains(&bytes.len()))?;
                Some(Material::Rsa { modulus, exponent: decode_number(&self.e)? })
            }
            ("EC", Some("P-256")) => on_curve(Algorithm::Es256),
            ("EC", Some("P-384")) => on_curve(Algorithm::Es384),
            ("EC", Some("P-521")) => on_curve(Algorithm::Es512),
            ("OKP", Some("Ed25519")) => {
                Some(Material::Curve { algorithm: Algorithm::EdDsa, point: decode(&self.x)? })
            }
            _ => None,
        }
    }
}

/// Decodes a field. Some providers pad it or use the standard alphabet, against the RFC.
fn decode(field: &Option<String>) -> Option<Vec<u8>> {
    let text = field.as_ref()?.trim_end_matches('=').replace('+', "-").replace('/', "_");
    URL_SAFE_NO_PAD.decode(text).ok()
}

/// Decodes a number without the leading zero that providers in Java add.
fn decode_number(field: &Option<String>) -> Option<Vec<u8>> {
    Some(decode(field)?.into_iter().skip_while(|byte| *byte == 0).collect())
}

fn rsa_parameters(algorithm: Algorithm) -> Option<&'static RsaParameters> {
    match algorithm {
        Algorithm::Rs256 => Some(&signature::RSA_PKCS1_2048_8192_SHA256),
        Algorithm::Rs384 => Some(&signature::RSA_PKCS1_2048_8192_SHA384),
        Algorithm::Rs512 => Some(&signature::RSA_PKCS1_2048_8192_SHA512),
        Algorithm::Ps256 => Some(&signature::RSA_PSS_2048_8192_SHA256),
        Algorithm::Ps384 => Some(&signature::RSA_PSS_2048_8192_SHA384),
        Algorithm::Ps512 => Some(&signature::RSA_PSS_2048_8192_SHA512),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::STANDARD;
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn id_of(kid: &str, x: &str, y: &str) -> Option<KeyId> {
        Key::parse(&json!({ "kty": "EC", "crv": "P-256", "kid": kid, "x": x, "y": y })).map(|key| key.id)
    }

    proptest! {
        #[test]
        fn a_key_keeps_its_id_in_every_encoding(mut x: [u8; 32], y: [u8; 32], zeros in 0..3usize) {
            x[..zeros].fill(0);
            let y_after = |first: u8| STANDARD.encode([&[first][..], &y[..]].concat());
            let short_x = STANDARD.encode(&x[zeros..]);

            let id = id_of("a", &URL_SAFE_NO_PAD.encode(x), &URL_SAFE_NO_PAD.encode(y)).unwrap();

            prop_assert_eq!(id_of("b", &short_x, &y_after(0)), Some(id));
            prop_assert_ne!(id_of("a", &y_after(0), &short_x), Some(id));
            prop_assert_eq!(id_of("a", &short_x, &y_after(1)), None);
        }
    }
}

//! The public keys of an issuer, from a JSON Web Key Set (RFC 7517).
//!
//! The type of a key decides which algorithms it verifies. There is no type for shared secrets, so a token cannot select
//! an HMAC.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{self, RsaParameters, RsaPublicKeyComponents};
use serde::Deserialize;
use serde_json::Value;

use super::token::Refusal;
use crate::auth::jwt::Algorithm;

const KEYS_MAX: usize = 256;
/// Most signature checks for one token. Several keys fit a token without a key id.
const CANDIDATES_MAX: usize = 4;
/// Sizes of an RSA modulus: 2048 to 8192 bits.
const MODULUS_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;
/// Begins a point with both coordinates (SEC 1, section 2.3.3).
const UNCOMPRESSED_POINT: u8 = 4;

/// The keys of a set that can verify signatures.
#[derive(Default, PartialEq, Eq)]
pub struct KeySet(Vec<Key>);

#[derive(PartialEq, Eq)]
struct Key {
    id: Option<String>,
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
        Ok(Self(keys.into_iter().filter_map(Key::parse).collect()))
    }

    /// Returns the number of usable keys.
    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    /// Checks the signature of a token whose header names `algorithm` and `key_id`.
    pub(super) fn verify(
        &self,
        algorithm: Algorithm,
        key_id: Option<&str>,
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), Refusal> {
        let is_named = |key: &&Key| key_id.is_none() || key.id.as_deref() == key_id;
        let mut candidates = self.0.iter().filter(is_named).take(CANDIDATES_MAX).peekable();
        if candidates.peek().is_none() {
            return Err(Refusal::UnknownKey);
        }

        if candidates.any(|key| key.verifies(algorithm, message, signature)) {
            return Ok(());
        }
        // Without an id, a forgery looks like the signature of a new key.
        Err(if key_id.is_some() { Refusal::Signature } else { Refusal::UnknownKey })
    }
}

impl Key {
    fn parse(json: Value) -> Option<Self> {
        let written: WrittenKey = serde_json::from_value(json).ok()?;
        let is_for_signatures = written.r#use.as_ref().is_none_or(|purpose| purpose == "sig");
        let may_verify = written.key_ops.as_ref().is_none_or(|all| all.iter().any(|one| one == "verify"));
        if !is_for_signatures || !may_verify {
            return None;
        }

        let algorithm = match &written.alg {
            Some(name) => Some(Algorithm::parse(name)?),
            None => None,
        };
        Some(Self { material: written.material()?, id: written.kid, algorithm })
    }

    fn verifies(&self, claimed: Algorithm, message: &[u8], signature: &[u8]) -> bool {
        if self.algorithm.is_some_and(|permitted| permitted != claimed) {
            return false;
        }
        match &self.material {
            Material::Rsa { modulus, exponent } => {
                let key = RsaPublicKeyComponents { n: modulus, e: exponent };
                rsa_parameters(claimed).is_some_and(|padding| key.verify(padding, message, signature).is_ok())
            }
            Material::Curve { algorithm, point } => {
                *algorithm == claimed && algorithm.verifies_with_point(point, message, signature)
            }
        }
    }
}

impl WrittenKey {
    fn material(&self) -> Option<Material> {
        let on_curve = |algorithm| {
            let point = [vec![UNCOMPRESSED_POINT], decode(&self.x)?, decode(&self.y)?].concat();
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

/// Decodes a field. Some providers pad it, against the RFC.
fn decode(field: &Option<String>) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(field.as_ref()?.trim_end_matches('=')).ok()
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

//! The parts of ECDSA that ring lacks, from RustCrypto: P-521, SHA-512, and private keys without their public key.

use std::sync::Arc;

use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::signature::hazmat::PrehashVerifier as _;
use p521::pkcs8::EncodePrivateKey as _;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer, alg_id,
};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};
use sha2::{Digest as _, Sha256, Sha384, Sha512};

pub(crate) static ALGORITHMS: WebPkiSupportedAlgorithms = WebPkiSupportedAlgorithms {
    all: &[&P256_SHA512, &P384_SHA512, &P521_SHA256, &P521_SHA384, &P521_SHA512],
    // TLS 1.3 uses only the first algorithm of a scheme, and the provider's come before these.
    mapping: &[
        (SignatureScheme::ECDSA_NISTP521_SHA512, &[&P521_SHA512, &P384_SHA512, &P256_SHA512]),
        (SignatureScheme::ECDSA_NISTP384_SHA384, &[&P521_SHA384]),
        (SignatureScheme::ECDSA_NISTP256_SHA256, &[&P521_SHA256]),
    ],
};

/// Verifies ECDSA signatures with P-521 and SHA-512.
pub static ECDSA_P521_SHA512: &dyn SignatureVerificationAlgorithm = &P521_SHA512;

macro_rules! algorithm {
    ($name:ident, $curve:ident, $curve_id:ident, $hash:ident, $hash_id:ident) => {
        static $name: Ecdsa = Ecdsa {
            curve: alg_id::$curve_id,
            hash: alg_id::$hash_id,
            verify: |key, message, signature| {
                let signature = $curve::ecdsa::Signature::from_der(signature)?;
                let key = $curve::ecdsa::VerifyingKey::from_sec1_bytes(key)?;
                key.verify_prehash(&$hash::digest(message), &signature)
            },
        };
    };
}

algorithm!(P256_SHA512, p256, ECDSA_P256, Sha512, ECDSA_SHA512);
algorithm!(P384_SHA512, p384, ECDSA_P384, Sha512, ECDSA_SHA512);
algorithm!(P521_SHA256, p521, ECDSA_P521, Sha256, ECDSA_SHA256);
algorithm!(P521_SHA384, p521, ECDSA_P521, Sha384, ECDSA_SHA384);
algorithm!(P521_SHA512, p521, ECDSA_P521, Sha512, ECDSA_SHA512);

type Verify = fn(key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), p521::ecdsa::Error>;

#[derive(Debug)]
struct Ecdsa {
    curve: AlgorithmIdentifier,
    hash: AlgorithmIdentifier,
    verify: Verify,
}

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        (self.verify)(key, message, signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.curve
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.hash
    }
}

/// Loads a key in PKCS#8 or SEC 1 that the provider has rejected.
pub(crate) fn load_key(der: &[u8], provider: &CryptoProvider) -> Option<Arc<dyn SigningKey>> {
    if provider.fips() {
        return None;
    }

    // Java omits the public key, which ring requires. Encoding the key again adds it.
    let complete = if let Ok(key) = p256::SecretKey::from_der(der) {
        key.to_pkcs8_der().ok()?
    } else if let Ok(key) = p384::SecretKey::from_der(der) {
        key.to_pkcs8_der().ok()?
    } else {
        let key = p521::SecretKey::from_der(der).ok()?;
        return Some(Arc::new(P521Key(key.into())));
    };

    let key = PrivateKeyDer::Pkcs8(complete.as_bytes().to_vec().into());
    provider.key_provider.load_private_key(key).ok()
}

#[derive(Clone, Debug)]
struct P521Key(p521::ecdsa::SigningKey);

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&self.scheme()).then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(public_key_to_spki(&alg_id::ECDSA_P521, self.0.verifying_key().to_sec1_point(false)))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: p521::ecdsa::Signature =
            self.0.try_sign(message).map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}

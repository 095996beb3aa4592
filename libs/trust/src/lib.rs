//! Decides which certificates and keys are accepted, for members, proxies and clients alike. Performs no I/O.
//!
//! The rules are those of etcd, and so of Go's `crypto/x509`. [`Trust::verify`] applies them, and [`Verifier`] connects
//! it to rustls.
//!
//! Invariant: validity period, usage, constraints and revocation apply to each certificate of the verified chain,
//! whether the other side sent it or the CA file contains it.

mod chain;
#[cfg(feature = "extra-ecdsa")]
mod ecdsa;
mod error;
mod names;
mod pem;
mod signature;
mod verifier;

pub use chain::{CertificateId, Presented, Trust};
#[cfg(feature = "extra-ecdsa")]
pub use ecdsa::ECDSA_P521_SHA512;
pub use error::{KeyError, explain};
pub use names::{common_name, covers, hosts};
pub use pem::{
    INLINE_PREFIX, authorities, authorities_as_pem, certificates, identity, inline_authorities, private_key,
    public_key,
};
pub use verifier::Verifier;

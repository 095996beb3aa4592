//! Schemas, and the secrets that they mark: how those are found, hidden and encrypted. Sends no request.
//!
//! A secret is encrypted for exactly the recipients, and decrypts only in its config namespace and environment.

pub(crate) mod cipher;
pub(crate) mod encryption;
pub(super) mod keys;
pub(super) mod masking;
pub(super) mod misplaced;
pub(crate) mod promotion;
mod rewrite;
pub(super) mod schema;
mod spellings;
mod string_formats;

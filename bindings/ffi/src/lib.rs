//! The native library of the SDKs for Kotlin, Java and Ruby: `folkmoot-bridge`, exported through UniFFI.
//!
//! A method that waits takes a call id as its first argument, and returns at once. The SDK chooses the id, and later
//! receives one `Completion` with that id from `next_completions`. `cancel_call` cancels the call. Health checks,
//! configuration checks and log records arrive as completions too, so this library never calls into another language.
//! `docs/decisions/0016-completion-queue.md` explains why UniFFI's futures and callbacks are not used.
//!
//! Methods behave like those of the same name in `folkmoot-bridge`, which documents them. Records are those of
//! `folkmoot-client`.

// This crate has no Rust tests, but `cargo test --lib` would compile it again.
#![cfg(not(test))]

mod admin;
mod client;
mod completions;
mod config;
mod error;
mod metrics;
mod recipes;
mod registry;
mod reply;
mod session;
mod stream;

use folkmoot_bridge::Bytes;

uniffi::setup_scaffolding!("folkmoot_calls");
uniffi::use_remote_type!(folkmoot_client::Bytes);

/// Returns the version of this library as a static C string.
///
/// The SDKs compare it with their own before they bind any other function. It is plain C, so that it works across
/// versions of UniFFI.
#[unsafe(no_mangle)]
pub extern "C" fn folkmoot_version() -> *const std::ffi::c_char {
    concat!(env!("CARGO_PKG_VERSION"), "\0").as_ptr().cast()
}

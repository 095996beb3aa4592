//! Fuzz targets: functions that take any bytes, and panic if a property does not hold.
//!
//! `make suite NAME=fuzz` runs them under libFuzzer (`libfuzzer/`). `make test` replays the inputs in `inputs/`.
//!
//! Targets compute valid checksums and signatures themselves, so that fuzzed inputs get past those checks.

// The files included from `cli` have unit tests that compile only there.
#![cfg(not(test))]

mod agent;
mod archive;
mod cli;
mod etcd;
mod filter;
mod gateway;
mod hpack;
mod input;
mod issuer;
mod lease;
mod log;
mod member;
mod oidc;
mod peer;
mod secrets;
mod settings;
mod token;
mod trust;
mod txn;
mod watch;

use cli::{conventions, failure, globals, units};

/// A fuzz target.
pub type Target = fn(&[u8]);

macro_rules! targets {
    ($($module:ident::$name:ident,)*) => {
        $(pub use $module::$name;)*

        /// All targets, with their names.
        pub const TARGETS: &[(&str, Target)] = &[$((stringify!($name), $name),)*];
    };
}

targets! {
    agent::agent_registration,
    agent::dns_query,
    archive::snapshot_archive,
    archive::snapshot_container,
    etcd::etcd_files,
    filter::agent_filter,
    gateway::gateway_json,
    hpack::hpack_shim,
    issuer::issuer_token,
    lease::lease,
    log::log_record,
    log::log_recovery,
    oidc::oidc_response,
    peer::peer_frame,
    peer::peer_handshake,
    secrets::encrypted_item,
    settings::config_file,
    settings::flags,
    token::auth_token,
    trust::certificate_chain,
    txn::txn,
    watch::watch,
}

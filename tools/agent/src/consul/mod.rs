//! Consul's HTTP API: the adapter beside `dns` and `xds`, with the features that exist only for Consul's clients.
//!
//! A slow client gets only the newest state.

pub mod filter;
pub mod import;

pub(crate) mod http;

mod kv;
mod nesting;
mod outside;

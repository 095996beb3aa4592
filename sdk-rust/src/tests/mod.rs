//! Tests of a whole client.

#[cfg(feature = "srv")]
mod dns;
mod virtual_time;

//! Conversion between the wire messages of the etcd API and the types of this crate, and decoding of command bodies.
//! No other module uses the wire messages.
//!
//! The conversion does not validate: unset fields and unknown enum numbers are kept, and the code that uses them
//! decides what they mean.

pub mod auth;
pub mod cluster;
pub mod event;
pub mod kv;
pub mod lease;

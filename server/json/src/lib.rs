//! Converts the messages of the etcd v3 API between JSON and protobuf, with the forms and errors of etcd's gateway.
//!
//! [`Scanner`] finds the end of a JSON value, [`decode()`] converts the value to protobuf, and [`Encoder`] converts
//! protobuf to JSON in steps. None of them builds a tree of the message, or performs I/O.

mod base64;
mod decode;
mod encode;
mod scan;
mod schema;
#[cfg(test)]
mod tests;

pub use decode::decode;
pub use encode::{Encoder, Step};
pub use scan::Scanner;
pub use schema::{MessageId, Signature};

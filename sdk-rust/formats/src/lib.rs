//! The formats of configuration items: JSON, YAML, TOML, properties, `.env` and plain text. Performs no I/O.
//!
//! [`item`] parses one item, [`tree`] merges the items of a namespace, and [`edit`] changes one value in an item's text.
//! An edit is parsed again, and refused unless only its value has changed.
//!
//! This crate is a part of `folkmoot-client`, and has no stable API of its own.

pub mod edit;
mod error;
pub mod invisible;
pub mod item;
pub mod limits;
pub mod marks;
pub mod pointers;
mod profiles;
mod properties;
mod reading;
pub mod scalars;
pub mod slots;
pub mod spring;
#[cfg(test)]
mod tests;
pub mod tree;
mod values;
pub mod yaml;

pub use error::{Error, ErrorKind, Result};

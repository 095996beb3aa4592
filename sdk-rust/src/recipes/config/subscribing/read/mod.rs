//! Reads the items and the release states of a reader, from the store and from the disk cache.

pub(crate) mod cache;
mod debounce;
pub(crate) mod feed;
mod layer;
pub(crate) mod status;

//! Builds a typed configuration from items, and decides whether and when a reader may use it.

pub(crate) mod batches;
pub(crate) mod fallbacks;
pub(crate) mod loaded;
pub(crate) mod model;
pub(crate) mod reason;
pub(crate) mod renames;
pub(crate) mod task;

//! Follows a configuration, and decides which release the application receives.
//!
//! Only an accepted configuration is cached or reported, and never a decrypted item. A failure is stored before the
//! next reader restarts.

mod batch_wait;
pub(super) mod batches;
pub(super) mod builder;
mod cache;
mod debounce;
mod delivery;
mod fallbacks;
mod feed;
mod layer;
pub(super) mod model;
mod model_keeper;
pub(super) mod reader;
mod reason;
mod recorder;
mod renames;
mod reporter;
mod start;
mod status;
mod task;

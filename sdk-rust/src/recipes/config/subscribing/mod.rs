//! Follows a configuration, and decides which release the application receives.

pub(super) mod builder;
mod cache;
mod delivery;
mod fallback;
mod feed;
mod layer;
pub(super) mod model;
pub(super) mod reader;
mod reporter;
mod start_turn;
mod task;
mod turn_wait;
pub(super) mod turns;

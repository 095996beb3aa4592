//! Hands configurations to the application, and follows what it makes of them.

pub(crate) mod delivery;
mod follower;
pub(crate) mod reader;
mod start;

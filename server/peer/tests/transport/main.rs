//! The transport between members, over loopback sockets.

mod common;
mod messages;
mod refusals;
mod security;
mod snapshots;

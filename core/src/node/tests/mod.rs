//! Tests of whole members, which `harness` runs as a cluster on one thread.

pub(super) mod auth;
mod basics;
mod failover;
pub(super) mod harness;
pub(super) mod members;
mod pieces;
mod repair;
mod repeats;
mod roles;
mod snapshots;
mod transitions;

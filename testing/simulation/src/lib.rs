//! Deterministic simulation of a whole cluster in one thread: members, disks, network, clocks, clients and
//! administrators, with injected faults and checkers that run at every step.
//!
//! Members run the real [`folkmoot_core::node::Node`]; everything around it is a model that is at least as hostile as
//! production. A run depends on its seed alone: there are no threads, no wall clock, no other randomness and no
//! dependence on hash table order. Checkers report only definite violations, and a single command replays a failing
//! seed.
//!
//! - [`disk`], log sectors and engine rows, and how a crash loses some of them.
//! - [`network`], links between members.
//! - [`world`], members as processes, and the event loop.
//! - [`client`], simulated clients and the history of their calls.
//! - [`faults`], kinds of fault, their schedule and their effects.
//! - [`ledger`], Raft invariants, checked between members.
//! - [`permissions`], users and their permissions, checked with a model.
//! - [`sharing`], semaphores and read-write locks, whose clients run the SDK's rule, [`admission`].
//! - [`bound_leases`], leases that end early because their connection has closed.
//! - [`run`], one seed from start to verdict.

#[path = "../../../sdk-rust/src/recipes/admission.rs"]
mod admission;
pub mod batch;
mod bound_leases;
mod client;
mod disk;
pub mod faults;
mod ledger;
pub mod mutants;
mod network;
mod permissions;
pub mod plan;
mod queue;
mod random;
pub mod report;
pub mod run;
mod sharing;
pub mod shrink;
pub mod sometimes;
pub mod time;
mod trace;
mod world;

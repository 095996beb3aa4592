//! Clusters of several servers in this process, through the client API: start, loss and transfer of the leader,
//! membership changes, and rejected requests.
//!
//! Each test has its own cluster. Tests do not wait for a fixed time: they poll until the expected state appears.

mod alarms;
mod bootstrap;
mod damage;
mod leader;
mod learners;
mod leases;
mod members;
mod quorum;
mod removal;
mod security;
mod start_errors;
pub mod support;
mod watches;

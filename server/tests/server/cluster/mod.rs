//! Tests in-process clusters through the client API: startup, leader failure, leadership transfer, membership changes
//! and rejected requests.
//!
//! Each test has its own cluster. Tests do not wait for a fixed time: they poll until the expected state appears.

mod alarms;
mod bootstrap;
mod damage;
mod engines;
mod leader;
mod learners;
mod leases;
mod members;
mod missing;
mod observers;
mod quorum;
mod removal;
mod scrub;
mod security;
mod start_errors;
pub mod support;
mod watches;

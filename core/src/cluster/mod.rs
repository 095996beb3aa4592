//! Cluster membership, alarms and cluster version: small replicated state, stored in the engine's `Sys` family.
//!
//! The `raft` module compares its own configuration with this state. The id of a removed member is never reused.
//! Every change updates both the rows and the state in memory.

mod alarm;
pub mod auto;
mod member;
pub mod reconfig;
pub mod rows;

pub use alarm::{Alarm, AlarmKind, Alarms};
pub use member::{Member, Members, cluster_id, member_id};

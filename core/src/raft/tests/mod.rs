//! Tests of one Raft member, with hand-written messages from the others.

pub(crate) mod driver;
pub(crate) mod read_index;

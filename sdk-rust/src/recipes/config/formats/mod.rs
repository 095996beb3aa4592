//! Parses items, and builds one tree from them. Performs no I/O.
//!
//! An edit is parsed again, and refused unless only its value has changed.

pub(super) mod edit;
pub(super) mod invisible;
pub(super) mod item;
pub(super) mod limits;
pub(super) mod marks;
pub(super) mod paths;
pub(super) mod pointers;
mod profiles;
mod properties;
pub(super) mod scalars;
pub(super) mod slots;
pub(super) mod spring;
pub(super) mod tree;
pub(super) mod yaml;

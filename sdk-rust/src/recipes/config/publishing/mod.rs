//! Writes and deletes releases, and waits for their readers.
//!
//! A wait succeeds only on confirmations. A full quota never deletes the running release, the stable one or the target
//! of a rollback.

pub(crate) mod advice;
mod arguments;
mod commit;
pub(crate) mod copy;
mod plan;
mod prepare;
pub(super) mod preview;
pub(crate) mod publish;
pub(super) mod purge;
mod recipients;
mod removal;
pub(super) mod responses;
mod retry;
mod rollouts;
mod unused;
pub(super) mod wait;
mod write;

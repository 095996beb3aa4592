//! Typed configuration: watched, validated before use, and cached on disk.
//!
//! # Guarantees
//! - Changes published together become visible together: [`Publish`] is one transaction.
//! - Each publication is a numbered [`Release`], and is checked against the [schema](Config::set_schema) first.
//! - A configuration that cannot be parsed, does not fit its type or is rejected by the validator is never used. The
//!   last valid one stays in use, and readers receive a [`ConfigEvent::Rejected`].
//! - Readers do not miss changes: after a gap in the watch, the whole configuration is read again.
//! - With a cache, a process can start while the store is unavailable. [`ConfigChange::source`] then shows that the
//!   configuration is from the disk.
//! - In a namespace with [recipients](Publish::recipients), secrets are encrypted before they leave the publisher.
//!
//! # Limits
//! Processes apply a change at slightly different times. A cached configuration may be older than the version in the
//! store.
//!
//! # Keys
//! Each configuration item is stored under the key `config/<namespace>/items/<path>`, and any client may write it. See
//! [`typed`](Config::typed) for how items are combined into a typed value. `docs/decisions/0037-releases.md` lists the
//! other keys.

#[cfg(test)]
mod go_vectors;
pub(crate) mod models;
mod namespace;
pub(crate) mod paths;
pub(crate) mod publishing;
pub(crate) mod releases;
mod rules;
pub(crate) mod secrets;
pub(crate) mod subscribing;

pub use namespace::Config;
pub use paths::{Found, Lookup, NameKind};
pub use publishing::preview::Preview;
pub use publishing::publish::{Publish, ReleaseAction};
pub use publishing::purge::Purge;
pub use publishing::responses::WaitProgress;
pub use publishing::wait::Wait;
pub use releases::history::Release;
pub use releases::ledger::ReleaseKind;
pub use releases::readers::{ReaderState, ReaderStatus};
pub use rules::ReleaseState;
pub use secrets::masking::ItemChange;
pub use secrets::masking::Secrets;
pub use subscribing::builder::ConfigBuilder;
pub use subscribing::decide::batches::RollingRestart;
pub use subscribing::deliver::reader::ConfigWatch;
pub use subscribing::events::{ConfigChange, ConfigEvent, Rejection, Source};

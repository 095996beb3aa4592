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
mod models;
mod namespace;
mod paths;
mod publishing;
pub(super) mod releases;
mod rules;
mod secrets;
mod subscribing;

#[doc(hidden)]
pub use folkmoot_formats::item::{Reading, parse_as_written};
#[doc(hidden)]
pub use folkmoot_formats::marks::Marked;
#[doc(hidden)]
pub use paths::DOCUMENT_SUFFIXES;
pub use paths::{Found, Lookup, NameKind};
#[doc(hidden)]
pub use folkmoot_formats::scalars::{OCTAL_ADVICE, is_ambiguous_octal};
#[doc(hidden)]
pub use models::outline::SettingKind;
pub use namespace::Config;
#[doc(hidden)]
pub use publishing::advice::ModelCheck;
#[doc(hidden)]
pub use publishing::copy::{CopyOptions, CopyPlan};
pub use publishing::preview::Preview;
#[doc(hidden)]
pub use publishing::publish::PublishOptions;
pub use publishing::publish::{Publish, ReleaseAction};
pub use publishing::purge::Purge;
pub use publishing::responses::WaitProgress;
pub use publishing::wait::Wait;
pub use releases::history::Release;
#[doc(hidden)]
pub use releases::in_use::Staged;
pub use releases::ledger::ReleaseKind;
#[doc(hidden)]
pub use releases::readers::ReaderCounts;
pub use releases::readers::{ReaderState, ReaderStatus};
#[doc(hidden)]
pub use releases::settings::{RunningValue, Setting, Settings};
pub use rules::ReleaseState;
#[doc(hidden)]
pub use secrets::cipher::generate_key;
#[doc(hidden)]
pub use secrets::encryption::check_round_trip;
pub use secrets::masking::ItemChange;
pub use secrets::masking::Secrets;
#[doc(hidden)]
pub use secrets::promotion::CopiedSecrets;
pub use subscribing::builder::ConfigBuilder;
#[doc(hidden)]
pub use subscribing::builder::ConfigOptions;
pub use subscribing::decide::batches::RollingRestart;
#[doc(hidden)]
pub use subscribing::decide::model::Refusal;
pub use subscribing::deliver::reader::ConfigWatch;
pub use subscribing::events::{ConfigChange, ConfigEvent, Rejection, Source};

//! The two questions of a person on call: what is wrong ([`problems`]), and what has happened ([`timeline`]).
//!
//! Both are derived from the keys of the recipes and from their history, through a client of the store. So the command
//! line, the console and the metric of the members agree, and each user sees only what that user may read.
//!
//! Invariants:
//! - Reading changes nothing. An operator's command writes a [note](notes) or retires a [`service`], and the Raft
//!   leader's scan notes what is open.
//! - Only the index of recipes, `services/`, `config/` and the keys that the index names are read. The view
//!   of an [`instance`] also searches the names of all keys for locks. The same goes within each of the
//!   [`environments`].
//! - All records are untrusted. A damaged one becomes a problem or an event, and never ends the list.

mod ending;
pub mod environments;
pub mod instance;
pub mod notes;
mod problem;
pub mod problems;
mod rejection;
mod scope;
mod search;
pub mod service;
mod subject;
pub mod timeline;

pub use rejection::describe_rejection;
pub use scope::Scope;
pub use subject::{Subject, SubjectKind};

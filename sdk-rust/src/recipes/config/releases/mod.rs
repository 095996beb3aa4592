//! What the store holds about releases and their readers, and the calls that read it.

pub(crate) mod decode;
pub(super) mod history;
pub(crate) mod in_use;
pub(super) mod ledger;
pub(super) mod live_models;
pub(crate) mod readers;
pub(super) mod report;
mod running;
pub(crate) mod settings;
pub(super) mod states;
pub(crate) mod summary;
pub(super) mod writer;

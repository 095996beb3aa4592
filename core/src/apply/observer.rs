//! Reports of applied commands, for metrics.

use crate::command::Kind;
use crate::error::Error;
use crate::reply::Reply;
use crate::types::LogIndex;

/// Receives a report of each applied log entry and its commands. The methods return nothing, so an observer cannot
/// influence the state.
pub trait ApplyObserver: Send {
    /// A log entry is about to be applied.
    fn begins(&mut self);
    /// A command of the current entry was executed, with this result.
    fn executed(&mut self, kind: Kind, result: &Result<Reply, Error>);
    /// The current entry, with this index, is applied.
    fn applied(&mut self, index: LogIndex);
}

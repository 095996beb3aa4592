//! Builds `raft`'s initial log from the engine's state and the recovered write-ahead log.

use raft::Storage as _;
use raft::eraftpb;

use super::driver::ConfState;
use super::tail::LogTail;
use super::wire;
use crate::error::Fatal;
use crate::mutant::mutant;
use crate::types::{LogIndex, MemberId};
use crate::wal::{LogEntry, LogPoint, Recovered};

/// State of the engine at startup.
#[derive(Clone, Debug)]
pub struct StartPoint {
    /// The last entry whose effects are in the engine.
    pub applied: LogPoint,
    /// Voters and learners after that entry.
    pub conf_state: ConfState,
    /// Log index of the last installed snapshot, or of the cluster's bootstrap state. The log does not need to contain
    /// entries up to this index.
    pub installed: LogIndex,
}

impl StartPoint {
    /// Returns whether the log is behind the engine and must be reset to the engine's applied position. This happens if
    /// the machine stopped after a snapshot's rows were installed, but before the log was reset.
    ///
    /// # Errors
    /// `LogLost` if the log lacks entries that must have existed according to the engine. `Damaged` if the engine lacks
    /// the effects of entries that the log no longer has.
    pub fn replaces(&self, recovered: &Recovered) -> Result<bool, Fatal> {
        let applied = self.applied;
        let known_term = if recovered.start.index == applied.index {
            Some(recovered.start.term)
        } else {
            recovered.entries.iter().find(|entry| entry.index == applied.index).map(|entry| entry.term)
        };
        // A snapshot includes all committed entries. If the log has later ones, the engine is an old copy.
        let covers_log = recovered.start.index.max(recovered.hard_state.commit) <= applied.index
            || mutant!("an_old_database_resets_the_log");
        let is_installed = applied.index.0 > 0 && self.installed == applied.index;
        let replaces = is_installed && covers_log && known_term != Some(applied.term);
        if !replaces {
            check(applied, recovered.last().index, recovered.start.index)?;
        }
        Ok(replaces)
    }
}

/// Builds the in-memory log. If the on-disk log must be reset, also returns the position to reset it to.
///
/// # Errors
/// `LogLost` if the log lacks entries that must have existed according to the engine, `Entry` if the type of an
/// entry is unknown.
pub fn recovered_tail(
    start: &StartPoint,
    recovered: Recovered,
) -> Result<(LogTail, Option<LogPoint>), Fatal> {
    let applied = start.applied;
    let last = recovered.last().index;
    let replaced = start.replaces(&recovered)?;
    // A log write that only updates the commit index is not synced, so the engine may have applied entries beyond the
    // logged commit index.
    let known = recovered.hard_state;
    let last = if replaced { applied.index } else { last.max(applied.index) };
    let hard_state = eraftpb::HardState {
        term: known.term.0.max(applied.term.0),
        // A vote is valid only in its own term.
        vote: if known.term < applied.term { 0 } else { known.vote },
        commit: known.commit.max(applied.index).min(last).0,
        ..eraftpb::HardState::default()
    };
    let ids = |members: &[MemberId]| members.iter().map(|id| id.0).collect::<Vec<_>>();
    let conf_state = eraftpb::ConfState {
        voters: ids(&start.conf_state.voters),
        learners: ids(&start.conf_state.learners),
        ..eraftpb::ConfState::default()
    };
    if replaced {
        let tail = LogTail::new(applied.index.0, applied.term.0, hard_state, conf_state);
        return Ok((tail, Some(applied)));
    }
    let begin = if recovered.start.index == applied.index { applied } else { recovered.start };
    let mut tail = LogTail::new(begin.index.0, begin.term.0, hard_state, conf_state);
    let entries = recovered.entries.into_iter().map(|LogEntry { index, term, kind, data }| {
        wire::Entry { entry_type: kind.into(), index: index.0, term: term.0, data }.into_raft().ok_or_else(|| {
            Fatal::Entry(format!(
                "unknown entry type, possibly written by a newer version of folkmoot; type={kind} index={index}"
            ))
        })
    });
    tail.append(entries.collect::<Result<_, _>>()?);
    assert_eq!(tail.last_index().ok(), Some(last.0));
    Ok((tail, None))
}

fn check(applied: LogPoint, last: LogIndex, log_start: LogIndex) -> Result<(), Fatal> {
    let applied = applied.index;
    let fresh = applied.0 == 0 && last.0 == 0;
    if !fresh && last < applied {
        return Err(Fatal::LogLost(format!(
            "log ends before the applied index, it was lost or replaced: restore the member from a \
             backup, or remove it from the cluster and add it again; last_log_index={last} applied={applied}"
        )));
    }
    if log_start > applied {
        return Err(Fatal::Damaged(format!(
            "log starts after the applied index, the database is an old copy or log segments are missing: put the \
             files back, restore a backup, or remove the member and add it again; \
             log_start={log_start} applied={applied}"
        )));
    }
    Ok(())
}

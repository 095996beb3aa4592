//! Computes the state at the end of a stopped member's log, without an election and without writing anything.
//!
//! The whole log counts, not only the part up to the stored commit index. A write is acknowledged before that index
//! reaches any disk, so after a crash an acknowledged entry looks like one whose client got no response.

use std::sync::Arc;

use super::start_point;
use crate::apply::Machine;
use crate::apply::meta::{Applied, load_installed};
use crate::cluster::{Alarm, Member};
use crate::command::{Entry, Kind};
use crate::env::Engine;
use crate::error::Fatal;
use crate::mvcc::{self, Rows};
use crate::raft::CommittedEntry;
use crate::types::Term;
use crate::wal::{LogEntry, Recovered};

/// Raft's entry type for membership changes.
const MEMBERSHIP_ENTRY: u8 = 1;

/// The state after the last entry of a log.
pub struct Replayed {
    /// Changes that turn the engine's rows into this state.
    pub rows: Rows,
    /// Position of the last entry.
    pub applied: Applied,
    /// The members.
    pub members: Vec<Member>,
    pub(super) alarms: Vec<Alarm>,
    /// Highest term that the member has stored.
    pub(super) term: Term,
}

/// Applies all entries that the engine lacks, in memory. Beyond one piece, stored values stay in the engine.
///
/// # Errors
/// `Damaged` if engine and log do not match; `Entry` if a log entry cannot be decoded.
pub fn replay(engine: Arc<dyn Engine>, log: &Recovered) -> Result<Replayed, Fatal> {
    let mut machine = apply_log(engine, log)?;
    Ok(Replayed {
        rows: machine.take_rows(),
        applied: machine.applied().clone(),
        members: machine.members().list(),
        alarms: machine.alarms().list(None),
        term: log.hard_state.term.max(machine.applied().term),
    })
}

/// Returns the members at the end of the log if an entry that the engine lacks may change a peer URL, and else none.
/// Such an entry may need a leader to be applied, while the election needs its URLs.
///
/// # Errors
/// As [`replay`].
pub fn moved_members(engine: Arc<dyn Engine>, log: &Recovered) -> Result<Vec<Member>, Fatal> {
    let moves = unapplied(&*engine, log)?
        .iter()
        .filter(|entry| entry.kind != MEMBERSHIP_ENTRY)
        .filter_map(|entry| Entry::decode(entry.data.clone()).ok())
        .any(|entry| entry.commands.iter().any(|(_, command)| command.kind == Kind::MemberUpdate));
    // Only a replay shows whether the update is valid, and whether its caller has the permission.
    Ok(if moves { apply_log(engine, log)?.members().list() } else { Vec::new() })
}

fn apply_log(engine: Arc<dyn Engine>, log: &Recovered) -> Result<Machine, Fatal> {
    let entries = unapplied(&*engine, log)?;
    let mut machine = Machine::load(engine, mvcc::Options::default())?;
    for LogEntry { index, term, kind, data } in entries.iter().cloned() {
        let entry = CommittedEntry { index, term, conf_change: kind == MEMBERSHIP_ENTRY, data };
        machine.apply(entry, &|_, _, _| false, &mut Vec::new())?;
    }
    Ok(machine)
}

fn unapplied<'a>(engine: &dyn Engine, log: &'a Recovered) -> Result<&'a [LogEntry], Fatal> {
    let Some(applied) = Applied::load(engine)? else { return Ok(&[]) };
    if start_point(&applied, load_installed(engine)?).replaces(log)? {
        return Ok(&[]);
    }
    Ok(&log.entries[log.entries.partition_point(|entry| entry.index <= applied.index)..])
}

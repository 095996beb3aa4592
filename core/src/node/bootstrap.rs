//! Writes a member's initial rows, when it bootstraps a new cluster or joins an existing one.
//!
//! A new cluster starts as if a snapshot at log index 1 had been installed on every initial member. A member that joins
//! later with an empty disk therefore needs a real snapshot: the log alone does not record the initial membership.
//!
//! These rows have the oldest entry format, so that they are equal even if the initial members run different releases.
//! They then agree on the newest one.

use crate::apply::meta::{Applied, load_installed, mark_installed};
use crate::auth::rows::is_auth_row;
use crate::cluster::{Member, rows};
use crate::env::{Engine, WriteBatch};
use crate::error::Fatal;
use crate::format::ENTRY_FORMAT_MIN;
use crate::raft::ConfState;
use crate::types::{ClusterId, LogIndex, Term};
use crate::wal::{LogPoint, Recovered};

/// Initial cluster configuration. It is the same on every initial member.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    /// Id of the cluster.
    pub cluster_id: ClusterId,
    /// The initial members. Empty when joining an existing cluster, in which case a snapshot supplies the member list.
    pub members: Vec<Member>,
}

/// Log index and term at which a new cluster starts.
const GENESIS: (LogIndex, Term) = (LogIndex(1), Term(1));

/// Writes the first rows. The caller must flush the engine before it starts a [`super::Node`] on it.
pub fn bootstrap(engine: &dyn Engine, cluster: &Bootstrap) -> Result<(), Fatal> {
    let (index, term) = if cluster.members.is_empty() { (LogIndex(0), Term(0)) } else { GENESIS };
    write_empty_state(engine, cluster, LogPoint { index, term })
}

/// Writes the rows for [`super::Condition::Placeholder`]: the members and no keys, at the start of `log`.
pub fn bootstrap_placeholder(engine: &dyn Engine, cluster: &Bootstrap, log: &Recovered) -> Result<(), Fatal> {
    write_empty_state(engine, cluster, log.start)
}

fn write_empty_state(engine: &dyn Engine, cluster: &Bootstrap, position: LogPoint) -> Result<(), Fatal> {
    let mut batch = WriteBatch::new();
    let mut conf_state = ConfState::default();
    for member in &cluster.members {
        rows::put_member(&mut batch, member);
        let ids = if member.learner { &mut conf_state.learners } else { &mut conf_state.voters };
        ids.push(member.id);
    }
    if !cluster.members.is_empty() {
        rows::put_entry_format(&mut batch, ENTRY_FORMAT_MIN);
    }
    let applied = Applied {
        index: position.index,
        term: position.term,
        // An empty store is at revision 1, so the first write gets revision 2.
        revision: 1,
        compact_revision: -1,
        chain_hash: 0,
        cluster_id: cluster.cluster_id,
        conf_state,
    };
    write_first_position(&mut batch, applied);
    Ok(engine.write(&batch)?)
}

/// Writes the applied position of a bootstrapped or restored store. Marks the state as installed, like a snapshot, so
/// that the log does not need the entries up to that position.
fn write_first_position(batch: &mut WriteBatch, mut applied: Applied) {
    applied.conf_state.voters.sort_unstable();
    applied.conf_state.learners.sort_unstable();
    mark_installed(batch, applied.index);
    applied.write(batch);
}

/// Returns whether a restore keeps the row of the family `sys` with this key. Users, roles and the format belong to the
/// data. The other rows describe the original cluster.
pub fn is_restored_row(key: &[u8]) -> bool {
    is_auth_row(key) || rows::is_entry_format_row(key)
}

/// Writes the membership of a new cluster that is restored from an old cluster's data. `found` is the applied position
/// stored in that data, and `entry_format` the result of [`rows::restored_entry_format`].
pub fn bootstrap_restored(batch: &mut WriteBatch, found: Applied, entry_format: u64, cluster: &Bootstrap) {
    let mut conf_state = ConfState::default();
    for member in &cluster.members {
        rows::put_member(batch, member);
        conf_state.voters.push(member.id);
    }
    rows::put_entry_format(batch, entry_format);
    let (index, term) = GENESIS;
    write_first_position(batch, Applied { index, term, cluster_id: cluster.cluster_id, conf_state, ..found });
}

/// Checks that the log continues the engine, which is at the position `applied`. [`super::Node::new`] makes the same
/// check, but needs a store that is open for writing.
///
/// # Errors
/// `Damaged` if entries are missing between the two.
pub fn check_log(engine: &dyn Engine, applied: &Applied, recovered: &Recovered) -> Result<(), Fatal> {
    super::start_point(applied, load_installed(engine)?).replaces(recovered).map(drop)
}

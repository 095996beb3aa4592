//! Stops a member that has created a second cluster beside its real one (decision 53).
//!
//! A member that lists only itself derives the same ids again after it has lost its volume. So its former peers call it,
//! although its new cluster has never had another member. A restored cluster has another id, and a forced one remembers
//! the members that it has removed.

use folkmoot_storage::{DataDir, Marker};

use crate::member::{NodeHandle, StartError};

fn refusal(dir: &DataDir) -> StartError {
    StartError::Duplicate { marker: dir.marker_path(Marker::Duplicate) }
}

/// Fails if an earlier process has found the cluster in `dir` to be a duplicate.
pub fn refuse_recorded(dir: &DataDir) -> Result<(), StartError> {
    if dir.has_marker(Marker::Duplicate) { Err(refusal(dir)) } else { Ok(()) }
}

/// Fails if a former peer has called, and records that for later starts. The member must have applied its whole log.
pub fn check(node: &NodeHandle) -> Result<(), StartError> {
    // A joining member takes its id from the table, so the table is read after the call.
    let Some(caller) = *node.peers().unknown_members().borrow() else { return Ok(()) };
    if node.status().members().len() > 1 || !node.status().removed().is_empty() {
        return Ok(());
    }
    // An imported member keeps the id of its cluster, but has no derived id. Its caller is the duplicate.
    let dir = node.disk().data_dir();
    if !node.settings().new_cluster().is_ok_and(|new| new.identity.member_id == dir.identity().member_id) {
        return Ok(());
    }

    tracing::error!("remote-peer-id" = %caller, "called by a member that this cluster has never had");
    if let Err(error) = dir.set_marker(Marker::Duplicate, true) {
        tracing::error!(%error, "cannot record the second cluster, so do not start this member again");
    }
    Err(refusal(dir))
}

/// Stops the server when [`check`] fails.
pub async fn watch(node: NodeHandle) {
    let mut callers = node.peers().unknown_members();
    loop {
        if let Err(duplicate) = check(&node) {
            return node.lifecycle().fatal_handler().fail("peers", &duplicate);
        }
        if callers.changed().await.is_err() {
            return;
        }
    }
}

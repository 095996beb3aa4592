//! Builds the index of the live keys from the `idx` rows, at a start and after a snapshot was installed.
//!
//! The engine divides the rows into parts and may read them on several threads. The result does not depend on that.

use std::ops::ControlFlow;

use bytes::Bytes;
use parking_lot::Mutex;

use super::ages::Ages;
use super::index::{Tree, TreeBuilder};
use super::{past, pieces, rows};
use crate::env::{Engine, Family};
use crate::error::Fatal;
use crate::types::KeyRange;

/// The index, and the numbers that are derived from it.
pub(super) struct Loaded {
    pub tree: Tree,
    /// Bytes of all live keys.
    pub key_bytes: usize,
    pub ages: Ages,
}

/// The live keys of one key range.
#[derive(Default)]
struct Part {
    tree: TreeBuilder,
    key_bytes: usize,
    ages: Ages,
}

/// Loads the live keys.
///
/// # Errors
/// The engine fails, a row is damaged or newer than `revision`, or `compact_revision` is above `revision`.
pub(super) fn load(engine: &dyn Engine, revision: i64, compact_revision: i64) -> Result<Loaded, Fatal> {
    if compact_revision > revision {
        return Err(Fatal::Damaged(format!(
            "compacted revision exceeds the current one; compact_revision={compact_revision} revision={revision}"
        )));
    }
    // A crash can leave rows that were written early. The replay writes them again.
    let newest = if pieces::early_revision(engine)? > revision { revision } else { i64::MAX };
    let starts = part_starts(engine);
    let parts: Vec<_> = starts.iter().map(|_| Mutex::new(None)).collect();
    engine.run_tasks(starts.len(), &|at| {
        *parts[at].lock() = Some(load_part(engine, &starts[at], starts.get(at + 1), revision, newest));
    });
    let mut all = Part::default();
    for part in parts {
        let part = part.into_inner().expect("the engine runs every task")?;
        all.tree.append(part.tree);
        all.key_bytes += part.key_bytes;
        all.ages.merge(part.ages);
    }
    Ok(Loaded { tree: all.tree.finish(), key_bytes: all.key_bytes, ages: all.ages })
}

/// Returns the first key of each part, ascending. The rows of one key are never divided.
fn part_starts(engine: &dyn Engine) -> Vec<Bytes> {
    // A damaged row key is skipped here, and reported when its part is read.
    let mut starts: Vec<Bytes> =
        engine.split_points(Family::Idx).iter().filter_map(|row_key| rows::key_of_idx_key(row_key)).collect();
    starts.push(Bytes::new());
    starts.sort_unstable();
    starts.dedup();
    starts
}

fn load_part(
    engine: &dyn Engine,
    start: &Bytes,
    end: Option<&Bytes>,
    revision: i64,
    newest: i64,
) -> Result<Part, Fatal> {
    let mut part = Part::default();
    let mut too_new = None;
    // The scan has no upper bound, so that the engine does not cache its rows.
    rows::newest_versions(engine, &KeyRange::From(start.clone()), newest, &mut |key, row| {
        if end.is_some_and(|end| key >= &end[..]) {
            return ControlFlow::Break(());
        }
        if row.revision.main > revision {
            too_new = Some(row.revision.main);
            return ControlFlow::Break(());
        }
        if !row.tombstone {
            part.key_bytes += key.len();
            part.ages.add(row.revision.main);
            part.tree.push(past::stored(key, row));
        }
        ControlFlow::Continue(())
    })?;
    match too_new {
        Some(row) => Err(Fatal::Damaged(format!(
            "row is newer than the current revision; row_revision={row} revision={revision}"
        ))),
        None => Ok(part),
    }
}

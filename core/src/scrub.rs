//! Reads the stored rows in small slices, so that a member can check them and compare them with those of others.
//!
//! Each key version has two rows, so one member alone detects the loss of either. The loss of both, a changed value and
//! a lost user or lease show only in the [`Digest`] of a slice. See `docs/decisions/0063-scrub.md`.
//!
//! Invariants:
//! - The digest of key versions depends only on the [`Slice`] and on the applied entries. It depends neither on later
//!   writes, nor on the rows that physical compaction has already deleted.
//! - No view of the engine outlives a slice.

use xxhash_rust::xxh3::Xxh3;

use crate::auth::rows::is_auth_row;
use crate::env::{Engine, Family, ScanStep};
use crate::error::Fatal;
use crate::mvcc::Reader;
use crate::mvcc::scrub::{Budget, Checked, Window};
pub use crate::mvcc::scrub::{Damage, End};

/// A slice ends at either limit. Members of different releases compare slices, so both are part of the peer protocol.
const SLICE: Budget = Budget { rows: 128, bytes: 256 << 10 };

/// The parts of a pass, in their order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Part {
    /// Users, roles, and whether authentication is enabled.
    #[default]
    Access = 0,
    /// Leases.
    Leases = 1,
    /// The readable versions by key, each with its value.
    Versions = 2,
    /// The versions by revision. Only checks that each is in the index, so members have nothing to compare.
    History = 3,
}

impl Part {
    /// Returns the part with this number, which files and messages contain.
    pub fn from_number(number: u32) -> Option<Self> {
        let all = [Self::Access, Self::Leases, Self::Versions, Self::History];
        all.into_iter().find(|part| *part as u32 == number)
    }

    /// Returns whether writes replace the rows. Intact members then have different digests while a write is in flight.
    pub fn changes_in_place(self) -> bool {
        matches!(self, Self::Access | Self::Leases)
    }
}

/// Consecutive rows of one part.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Slice {
    /// The part.
    pub part: Part,
    /// Row key at which the slice starts; empty for the first one.
    pub start: Vec<u8>,
    /// The place at which it ends at the latest.
    pub end: End,
    /// Versions that a compaction at this revision removes are left out.
    pub compact_revision: i64,
    /// Versions that are newer than this and than `compact_revision` are left out, so that a pass ends under writes.
    pub revision: i64,
}

/// The result of an intact slice.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Digest {
    /// Hash of the rows and of `next`.
    pub hash: u64,
    /// Start of the next slice; `None` at the end of the part.
    pub next: Option<Vec<u8>>,
}

/// Reads and checks a slice. Returns `None` if this member has not stored its revisions yet, has compacted them, or
/// installs a snapshot.
pub fn read(reader: &Reader, slice: &Slice) -> Option<Result<Digest, Damage>> {
    let window = Window { compact_revision: slice.compact_revision, revision: slice.revision };
    let mut hasher = Xxh3::new();
    let checked = reader.with_rows(window, |engine| match slice.part {
        Part::Access => hash_table(engine, Family::Sys, is_auth_row, &slice.start, &mut hasher),
        Part::Leases => hash_table(engine, Family::Lease, |_| true, &slice.start, &mut hasher),
        Part::Versions => window.check_versions(engine, &slice.start, &slice.end, SLICE, &mut hasher),
        Part::History => window.check_history(engine, &slice.start, SLICE),
    })?;

    Some(checked.map(|next| {
        // A member that has lost the row after a full slice continues at another one.
        hasher.update(next.as_deref().unwrap_or_default());
        Digest { hash: hasher.digest(), next }
    }))
}

/// Hashes the selected rows of a family that has no history.
fn hash_table(
    engine: &dyn Engine,
    family: Family,
    is_selected: fn(&[u8]) -> bool,
    start: &[u8],
    hasher: &mut Xxh3,
) -> Checked {
    let mut budget = SLICE;
    let mut next = None;
    let scanned = engine.scan(family, start, None, &mut |key, value| {
        if !is_selected(key) {
            return ScanStep::Next;
        }
        if !budget.take(key.len() + value.len()) {
            next = Some(key.to_vec());
            return ScanStep::Stop;
        }
        hasher.update(key);
        hasher.update(value);
        ScanStep::Next
    });
    scanned.map_err(Fatal::from)?;
    Ok(next)
}

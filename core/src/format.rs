//! The entry format number, which lets members of different releases run in one cluster.
//!
//! [`ENTRY_FORMAT`] increases when any commit extends the format, or changes the rows that a command
//! writes. A member halts at a command that it cannot read, so members reject the commands of a newer format with
//! `NotFinalized` until the cluster has agreed on that format (`Kind::EntryFormat`). An operator starts that agreement
//! by finalizing the upgrade. Until then, a release must write nothing that the previous one cannot read: no entry, no
//! row, no file and no backup. See `docs/decisions/0062-finalize.md`.

use std::sync::atomic::{AtomicU64, Ordering};

/// Newest entry format that this build can read.
pub const ENTRY_FORMAT: u64 = 7;
/// Oldest entry format that this build can read. Logs with lower numbers predate the promise that stored data opens.
pub const ENTRY_FORMAT_MIN: u64 = 6;
/// The format in which commands can have a [`crate::write_id::WriteId`].
pub const WRITE_ID_FORMAT: u64 = 7;

static NEWEST_ENTRY_FORMAT: AtomicU64 = AtomicU64::new(ENTRY_FORMAT);

/// Returns the newest entry format that this process accepts. Outside tests of upgrades, that is [`ENTRY_FORMAT`].
pub fn newest_entry_format() -> u64 {
    NEWEST_ENTRY_FORMAT.load(Ordering::Relaxed)
}

/// Makes this process act as a later release, whose format differs only in its number. Call it before a store is opened.
#[doc(hidden)]
pub fn pretend_next_format() {
    NEWEST_ENTRY_FORMAT.store(ENTRY_FORMAT + 1, Ordering::Relaxed);
}

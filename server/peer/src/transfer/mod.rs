//! Snapshots: directories of files, sent on connections of their own.
//!
//! ```text
//! sender                              receiver
//! Offer    message, names, sizes ──►  checks names, limits, free space
//!                                ◄──  Resume   durable bytes of each file
//! Chunk    a piece of a file     ──►  appends it
//! FileEnd  checksum of the file  ──►  syncs the file, reads it back and compares
//! Done     checksum of all       ──►  compares, syncs the directories, passes them to the event
//!                                     callback, which checks the content of the files
//!                                ◄──  Accepted, or at any time Refused with the reason
//! ```
//!
//! Each frame has a crc32c checksum; each file and the whole snapshot have a 128-bit xxh3 hash. After a lost connection
//! the sender reconnects and resumes from the last byte that the receiver has synced. The receiver keeps at most one
//! partial snapshot per sender, and discards it if that sender offers a different one. Only regular files are sent:
//! empty directories and permissions are not.
//!
//! Invariants:
//! - A snapshot is passed to the callback at most once for each `send`: complete, verified and synced.
//! - The receiver reports only synced bytes as received.
//! - File names cannot point outside the staging directory.
//! - Each `send` emits exactly one `SnapshotSent` event, even if the transport stops meanwhile. It reports success only
//!   if the
//!   receiver's callback accepted the files.

mod receive;
mod send;
mod throttle;

pub(crate) use receive::receive;
pub(crate) use send::send;

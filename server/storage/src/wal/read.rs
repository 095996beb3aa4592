//! Reads and checks a log without changing its files.

use std::collections::BTreeMap;
use std::path::Path;

use folkmoot_core::wal::{Identity, Recovered, Recovery, SegmentHeader};

use super::mark::Mark;
use super::{
    Disk, FIRST_SEQUENCE, FIRST_SUFFIX, RealDisk, SEGMENT_SUFFIX, Segment, Segments, WalOptions,
    first_segment_name, segment_name,
};
use crate::error::{IoContext, StorageError};

/// A log that was read, and is not open for writing yet.
pub(crate) struct ReadLog<D: Disk = RealDisk> {
    pub recovered: Recovered,
    pub(super) disk: D,
    pub(super) identity: Identity,
    pub(super) options: WalOptions,
    pub(super) files: Vec<(String, u64)>,
    pub(super) segments: Segments,
    /// Number of the segment that the log starts with. Older ones are obsolete.
    pub(super) first_sequence: u64,
    /// The nonce of each segment of the log, by number.
    pub(super) nonces: BTreeMap<u64, u64>,
    /// Content of the newest segment.
    pub(super) newest: Vec<u8>,
}

impl ReadLog {
    /// Reads the log in `dir`.
    pub fn in_dir(dir: &Path, identity: Identity, options: WalOptions) -> Result<Self, StorageError> {
        let disk = if options.direct_io { RealDisk::direct(dir) } else { RealDisk::new(dir) };
        Self::on(disk, identity, options)
    }
}

impl<D: Disk> ReadLog<D> {
    /// Reads and checks all segments from the start of the log on. Keeps only the content of the newest.
    pub(super) fn on(disk: D, identity: Identity, options: WalOptions) -> Result<Self, StorageError> {
        let dir = disk.path("");
        let files = disk.list().context("list the log's directory", &dir)?;
        let (segments, first_sequence) = list_segments(&dir, &files)?;

        let mut recovery =
            Recovery::new(identity).starting_with(first_sequence).discard_through(options.discard_through);
        let log_error = |source| StorageError::Log { dir: dir.clone(), source };
        let mut newest = Vec::new();
        let mut nonces = BTreeMap::new();
        for (number, Segment { name, .. }) in segments.range(first_sequence..) {
            // Keep only one segment at a time in memory.
            drop(std::mem::take(&mut newest));
            newest = disk.read(name).context("read a log segment", &disk.path(name))?;
            recovery.segment(name, &newest).map_err(log_error)?;

            let header = SegmentHeader::decode(name, &newest).map_err(log_error)?;
            if header.sequence != *number {
                let path = disk.path(&segment_name(header.sequence));
                return Err(StorageError::Missing { part: "segment of the write-ahead log", path });
            }
            nonces.insert(*number, header.nonce);
        }

        let recovered = recovery.finish().map_err(log_error)?;
        Ok(Self { recovered, disk, identity, options, files, segments, first_sequence, nonces, newest })
    }

    /// Fails unless the log reaches the mark in the file `path`. Without a readable mark, any log passes.
    pub fn check_mark(&self, path: &Path) -> Result<(), StorageError> {
        let Ok(mark) = Mark::read(path) else {
            tracing::warn!(path = %path.display(), "no valid log mark, cannot check that the log is complete");
            return Ok(());
        };

        let has_frame = self.recovered.tail.is_some_and(|tail| tail.next_frame > mark.frame);
        let has_segment = self.nonces.get(&mark.segment) == Some(&mark.nonce);
        if has_frame && has_segment {
            return Ok(());
        }

        let segment = self.disk.path(&segment_name(mark.segment));
        Err(StorageError::LogIncomplete { segment, mark: path.to_owned() })
    }
}

/// Returns the segments among `files`, and the number of the one that the log starts with.
fn list_segments(dir: &Path, files: &[(String, u64)]) -> Result<(Segments, u64), StorageError> {
    let mut segments = Segments::new();
    let mut first = FIRST_SEQUENCE;
    for (name, bytes) in files {
        let Some(stem) = name.strip_suffix(SEGMENT_SUFFIX) else { continue };
        let digits = stem.strip_suffix(FIRST_SUFFIX).unwrap_or(stem);
        let Ok(number) = u64::from_str_radix(digits, 16) else { continue };
        let is_first = *name == first_segment_name(number);
        if !is_first && *name != segment_name(number) {
            continue;
        }

        if is_first {
            first = first.max(number);
        }
        if segments.insert(number, Segment { name: name.clone(), bytes: *bytes }).is_some() {
            return Err(StorageError::DuplicateSegment { segment: dir.join(name) });
        }
    }
    Ok((segments, first))
}

//! The write-ahead log's files. [`folkmoot_core::wal`] defines the format; this module creates and syncs the files, and
//! maintains the chain of segments.
//!
//! The directory contains segments (`<number>.wal`), preallocated spares that can become segments (`<number>.spare`),
//! and unfinished spares (`<number>.new`). Numbers are hexadecimal. A segment named `<number>.first.wal` marks the
//! start of the log, and any older segments are obsolete.
//!
//! Invariants:
//! - [`Wal::append`] with `sync` returns `Ok` only after `fdatasync`.
//! - A spare is renamed to `.wal` only after its header and all earlier segments are durable. Frames are written to it
//!   only after the rename is durable.
//! - Old segments are removed only after the new first segment has durably been renamed to `.first.wal`.
//! - After a failed write or sync every call fails with the same error: the OS may already have dropped the data, so a
//!   retry could falsely succeed.
//! - Recovered frames that might exist only in the page cache are rewritten and synced before [`Wal::open`] returns.
//!
//! Frames are written as whole pages, with direct I/O where the file system supports it. The log is read only at a
//! start, so the page cache would cost a copy of each entry and displace the engine's files for no benefit.
//!
//! The log assumes that the disk writes each 512-byte sector atomically. It also assumes that only one process uses it,
//! which the data directory's lock ensures.

mod disk;
mod mark;
mod pages;
mod read;
#[cfg(test)]
mod sim_disk;
mod spare;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};

use folkmoot_core::limits::WAL_SEGMENT_BYTES;
use folkmoot_core::types::LogIndex;
use folkmoot_core::wal::{
    BatchBuilder, Chain, FRAME_PAYLOAD_BYTES_MAX, Identity, Recovered, SEGMENT_HEADER_BYTES, Salt,
    SegmentHeader, Tail, WalBatch, encode_frame, frame_bytes, records,
};

use self::mark::Mark;
use self::pages::{PAGE_BYTES, Pages, partial_page};
use self::spare::{Spare, SparePool, SpareThread};
use crate::error::{IoContext, StorageError};

pub use self::disk::{Disk, RealDisk, WalFile};
pub(crate) use self::read::ReadLog;

/// Batches are merged into one frame up to about this size.
const FRAME_BYTES_TARGET: usize = 16 << 20;
/// The write buffer is freed after use if it has grown beyond this capacity.
const BUFFER_BYTES_KEPT: usize = 4 << 20;
/// Size of a new segment while the disk has no space for a full-sized one. The segment is made larger if its first
/// frame would not fit.
const SMALL_SEGMENT_BYTES: u64 = 1 << 20;
/// Number of a log's first segment.
const FIRST_SEQUENCE: u64 = 1;
/// Number of a log's first frame.
const FIRST_FRAME: u64 = 1;
const SEGMENT_SUFFIX: &str = ".wal";
const FIRST_SUFFIX: &str = ".first";

/// Options for opening a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WalOptions {
    /// Size of a segment in bytes; a multiple of 4096.
    pub segment_bytes: u64,
    /// Size of the very first segment, small so that a new member starts at once.
    pub first_segment_bytes: u64,
    /// Entries up to this index are left out of [`Recovered`], because the engine has already persisted their effects.
    pub discard_through: LogIndex,
    /// Whether to bypass the page cache, if the file system supports that. Each write then waits for the disk, even
    /// without a sync.
    pub direct_io: bool,
}

impl Default for WalOptions {
    fn default() -> Self {
        Self {
            segment_bytes: WAL_SEGMENT_BYTES as u64,
            first_segment_bytes: 1 << 20,
            discard_through: LogIndex(0),
            direct_io: true,
        }
    }
}

/// The write-ahead log of one member. No call waits for another thread.
pub struct Wal<D: Disk = RealDisk> {
    disk: D,
    identity: Identity,
    chain: Chain,
    segments: Segments,
    current: ActiveSegment<D>,
    next_frame: u64,
    /// Number of the last frame that is known to be durable.
    synced: u64,
    buffer: Pages,
    spares: SparePool<D>,
    spare_bytes: u64,
    spare_thread: Option<SpareThread>,
    /// File of the log mark. It stays open, so that a moved directory does not change the mark of its successor.
    mark: Option<(File, PathBuf)>,
    failed: Option<StorageError>,
}

/// The segments of the chain by number.
type Segments = BTreeMap<u64, Segment>;

#[derive(Clone, PartialEq, Eq, Debug)]
struct Segment {
    name: String,
    bytes: u64,
}

/// The segment that frames are written to.
struct ActiveSegment<D: Disk> {
    file: D::File,
    path: PathBuf,
    bytes: u64,
    offset: u64,
    /// The bytes from the last page boundary up to `offset`. The next write starts with them.
    partial_page: Vec<u8>,
    salt: Salt,
    nonce: u64,
}

impl<D: Disk> ActiveSegment<D> {
    /// Opens the newest segment of a recovered log, and makes its end durable. `content` is the whole file.
    fn reopen(disk: &D, name: &str, tail: &Tail, content: &[u8], nonce: u64) -> Result<Self, StorageError> {
        let path = disk.path(name);
        let file = disk.open(name).context("open a log segment", &path)?;
        if tail.is_torn() {
            tracing::info!(
                path = %path.display(), offset = tail.offset,
                "dropped an incomplete write at the end of the log"
            );
        }

        make_tail_durable::<D>(&file, tail, content).context("write a log segment", &path)?;
        // A crash may have happened between a rename and its sync.
        sync_dir(disk)?;

        let end = usize::try_from(tail.offset).expect("the segment is in memory");
        let partial_page = partial_page(&content[..end]).to_vec();
        Ok(Self {
            file,
            path,
            bytes: tail.segment_bytes,
            offset: tail.offset,
            partial_page,
            salt: tail.salt,
            nonce,
        })
    }
}

impl Wal {
    /// Opens the log in `dir`, which must exist, or creates one. Starts a thread that prepares spare segments.
    pub fn open(dir: &Path, identity: Identity) -> Result<(Self, Recovered), StorageError> {
        Self::open_with(dir, identity, WalOptions::default())
    }

    /// Opens the log as [`Self::open`] does, with options.
    pub fn open_with(
        dir: &Path,
        identity: Identity,
        options: WalOptions,
    ) -> Result<(Self, Recovered), StorageError> {
        Self::resume(ReadLog::in_dir(dir, identity, options)?)
    }

    /// Opens a log that was read for writing. Starts a thread that prepares spare segments.
    pub(crate) fn resume(log: ReadLog) -> Result<(Self, Recovered), StorageError> {
        let (mut wal, recovered) = Self::from_read(log)?;
        let thread = SpareThread::spawn(wal.spares.clone()).context("start a thread", &wal.current.path)?;
        wal.spare_thread = Some(thread);
        Ok((wal, recovered))
    }
}

impl<D: Disk> Wal<D> {
    /// Opens a log on any [`Disk`]. No background thread is started, so the caller must prepare spare segments itself
    /// with [`Self::prepare_spare`].
    pub fn open_on(
        disk: D,
        identity: Identity,
        options: WalOptions,
    ) -> Result<(Self, Recovered), StorageError> {
        Self::from_read(ReadLog::on(disk, identity, options)?)
    }

    /// Makes a log that was read ready for appends: continues its newest segment, or creates the first one.
    fn from_read(log: ReadLog<D>) -> Result<(Self, Recovered), StorageError> {
        let ReadLog {
            recovered,
            disk,
            identity,
            options,
            files,
            mut segments,
            first_sequence,
            nonces,
            newest,
        } = log;
        let spares = SparePool::open(disk.clone(), options.segment_bytes, &files)?;
        // An interrupted purge leaves obsolete segments.
        remove_segments_before(&disk, &mut segments, &spares, first_sequence)?;

        let mut chain = recovered.chain.clone();
        let (current, next_frame) = match (recovered.tail, segments.values().next_back()) {
            (Some(tail), Some(Segment { name, .. })) => {
                let current = ActiveSegment::reopen(&disk, name, &tail, &newest, nonces[&tail.sequence])?;
                (current, tail.next_frame)
            }
            _ => {
                let first_bytes = options.first_segment_bytes.min(options.segment_bytes);
                let spare = spares.make(first_bytes)?.expect("not closed yet");
                let current = start_segment(&disk, identity, &mut chain, &mut segments, spare, FIRST_FRAME)?;
                (current, FIRST_FRAME)
            }
        };

        let wal = Self {
            disk,
            identity,
            chain,
            segments,
            current,
            next_frame,
            synced: next_frame - 1,
            buffer: Pages::default(),
            spares,
            spare_bytes: options.segment_bytes,
            spare_thread: None,
            mark: None,
            failed: None,
        };
        Ok((wal, recovered))
    }

    /// Appends the batches as one frame in a single write, or as several frames if they exceed 16 MiB. With `sync`, the
    /// batches and all earlier writes are durable once this returns `Ok`. Without `sync`, a power failure may lose
    /// them, so skip the sync only for records that no response depends on, such as a commit index update.
    ///
    /// To sync earlier writes only, pass no batches and set `sync`.
    pub fn append<'a>(
        &mut self,
        batches: impl IntoIterator<Item = &'a WalBatch>,
        sync: bool,
    ) -> Result<(), StorageError> {
        self.guarded(|wal| wal.append_all(&mut batches.into_iter(), sync))
    }

    /// Allocates the disk space for an append of `batches`. Returns `false` if the disk is full. Unlike a failed append,
    /// that leaves the log usable, so the caller can try again.
    pub fn reserve(&self, batches: &[WalBatch]) -> Result<bool, StorageError> {
        let bytes: u64 = batches.iter().map(|batch| frame_bytes(batch.bytes.len()) as u64).sum();
        if self.current.offset + bytes <= self.current.bytes {
            return Ok(true);
        }

        let was_full = !self.disk.has_space(bytes);
        match self.take_spare(bytes) {
            Ok(spare) => self.spares.add(spare),
            // A lack of inodes or a user's quota stays an error: the member can't see it, and would keep its clients.
            Err(StorageError::NoSpace { .. }) if was_full || !self.disk.has_space(bytes) => return Ok(false),
            Err(error) => return Err(error),
        }
        Ok(true)
    }

    /// Keeps the log mark in the file `path` from now on.
    pub(crate) fn keep_mark_in(&mut self, path: &Path) -> Result<(), StorageError> {
        // This frame changes no state. It moves the mark beyond every copy of the log from before this start.
        let mut batch = BatchBuilder::new();
        batch.push_hard_state(self.chain.hard_state);
        self.mark = Some((mark::open(path)?, path.to_owned()));
        self.append([&batch.finish()], false)?;
        self.guarded(Self::advance_mark)
    }

    /// Syncs the log and records its end, so that the next start detects the loss of any entry.
    pub fn close(mut self) -> Result<(), StorageError> {
        self.guarded(Self::advance_mark)
    }

    /// Syncs the log, and writes its end to the log mark, if it keeps one.
    fn advance_mark(&mut self) -> Result<(), StorageError> {
        self.sync()?;
        let Some((file, path)) = &self.mark else { return Ok(()) };
        self.durable_end().write_durably(file).context("write the log mark", path)
    }

    fn durable_end(&self) -> Mark {
        let segment = self.chain.newest().expect("an open log has a segment");
        Mark { segment, nonce: self.current.nonce, frame: self.synced }
    }

    /// Removes segments that contain only entries up to `up_to`. The engine must already have persisted their effects.
    pub fn purge(&mut self, up_to: LogIndex) -> Result<(), StorageError> {
        self.guarded(|wal| match wal.chain.first_needed(up_to) {
            Some(first) => wal.start_with(first),
            None => Ok(()),
        })
    }

    /// Prepares a spare segment if none is ready, and returns whether it did. This takes as long as writing a whole
    /// segment. Needed only for logs opened with [`Self::open_on`]; other logs do this on a background thread.
    pub fn prepare_spare(&self) -> Result<bool, StorageError> {
        self.spares.prepare()
    }

    /// Returns the log's start, last entry and hard state.
    pub fn chain(&self) -> &Chain {
        &self.chain
    }

    /// Returns the total size of all segments, without spares.
    pub fn size_bytes(&self) -> u64 {
        self.segments.values().map(|segment| segment.bytes).sum()
    }

    /// Runs `step`. After a failure, every later call returns the same error.
    fn guarded<T>(
        &mut self,
        step: impl FnOnce(&mut Self) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        step(self).inspect_err(|error| self.failed = Some(error.clone()))
    }

    /// Merges the batches into frames of up to about [`FRAME_BYTES_TARGET`], writes them, and syncs if requested.
    fn append_all(
        &mut self,
        batches: &mut dyn Iterator<Item = &WalBatch>,
        sync: bool,
    ) -> Result<(), StorageError> {
        let mut parts: Vec<&[u8]> = Vec::new();
        let mut payload_bytes = 0;
        for batch in batches.filter(|batch| !batch.is_empty()) {
            let bytes = batch.bytes.len();
            if bytes > FRAME_PAYLOAD_BYTES_MAX {
                return Err(StorageError::LogBatch { reason: "batch is too large", bytes });
            }
            if payload_bytes > 0 && payload_bytes + bytes > FRAME_BYTES_TARGET {
                self.write_frame(&parts, payload_bytes)?;
                parts.clear();
                payload_bytes = 0;
            }
            parts.push(&batch.bytes);
            payload_bytes += bytes;
        }

        if payload_bytes > 0 {
            self.write_frame(&parts, payload_bytes)?;
        }
        if sync { self.sync() } else { Ok(()) }
    }

    /// Writes `parts` as one frame, without a sync. Starts a new segment first if the frame does not fit.
    fn write_frame(&mut self, parts: &[&[u8]], payload_bytes: usize) -> Result<(), StorageError> {
        let frame = frame_bytes(payload_bytes) as u64;
        if self.current.offset + frame > self.current.bytes {
            self.rotate(frame)?;
        }
        self.observe_records(parts)?;

        // Direct I/O needs whole pages. So the write repeats the start of the last page, and is padded with zeros.
        let current = &mut self.current;
        let start = current.offset - current.partial_page.len() as u64;
        let end = current.offset + frame;
        let length = |end: u64| usize::try_from(end - start).expect("a frame fits into memory");
        let page_end = end.next_multiple_of(PAGE_BYTES as u64).min(current.bytes);
        self.buffer.fill(length(page_end), |bytes| {
            bytes.extend_from_slice(&current.partial_page);
            encode_frame(bytes, current.salt, self.next_frame, self.synced, parts);
        });

        let pages = self.buffer.as_slice();
        current.file.write_at(pages, start).context("write to the log", &current.path)?;
        current.offset = end;
        partial_page(&pages[..length(end)]).clone_into(&mut current.partial_page);
        self.next_frame += 1;

        if self.buffer.capacity() > BUFFER_BYTES_KEPT {
            self.buffer = Pages::default();
        }

        self.spares.frame_written(payload_bytes);
        self.request_spare_if_due();
        Ok(())
    }

    /// Adds the records of a frame to the chain, which rejects a log that recovery would reject.
    fn observe_records(&mut self, parts: &[&[u8]]) -> Result<(), StorageError> {
        for part in parts {
            for record in records(part) {
                let Ok(record) = record else {
                    let reason = "batch has invalid records";
                    return Err(StorageError::LogBatch { reason, bytes: part.len() });
                };
                self.chain.observe(&record)?;
            }
        }
        Ok(())
    }

    /// Requests a spare segment once the current one is half full: early enough to have it ready in time, and late
    /// enough that a mostly idle member never prepares one.
    fn request_spare_if_due(&self) {
        if self.current.offset > self.current.bytes / 2
            && let Some(thread) = &self.spare_thread
            && self.spares.is_empty()
        {
            thread.request();
        }
    }

    /// Makes all written frames durable. Does nothing if they already are.
    fn sync(&mut self) -> Result<(), StorageError> {
        let has_unsynced_frames = self.synced + 1 < self.next_frame;
        if has_unsynced_frames {
            self.current.file.sync_data().context("sync the log", &self.current.path)?;
            self.synced = self.next_frame - 1;

            if let Some((file, _)) = &self.mark {
                // A full copy-on-write disk may refuse this. The older mark stays true, and the frames are durable.
                let _ = self.durable_end().write(file);
            }
        }
        Ok(())
    }

    /// Takes a spare with room for `bytes` of frames, or creates one.
    fn take_spare(&self, bytes: u64) -> Result<Spare, StorageError> {
        let needed = (SEGMENT_HEADER_BYTES as u64 + bytes).next_multiple_of(PAGE_BYTES as u64);
        if let Some(spare) = self.spares.take(needed) {
            return Ok(spare);
        }

        // On a nearly full disk the log grows in small segments.
        let wanted = match self.disk.has_space(self.spare_bytes) {
            true => self.spare_bytes,
            false => self.spare_bytes.min(SMALL_SEGMENT_BYTES),
        };
        self.spares.reserve(wanted.max(needed))
    }

    /// Switches to a new segment with room for a frame of `frame` bytes.
    fn rotate(&mut self, frame: u64) -> Result<(), StorageError> {
        self.sync()?;

        let spare = self.take_spare(frame)?;
        self.current = start_segment(
            &self.disk,
            self.identity,
            &mut self.chain,
            &mut self.segments,
            spare,
            self.next_frame,
        )?;
        self.advance_mark()
    }

    /// Removes the segments before segment `first`.
    ///
    /// The removal takes several steps, and a crash between them could leave the log beginning with a segment that
    /// recovery cannot start from. So the new start is marked first, with a single rename; from then on older segments
    /// are obsolete.
    fn start_with(&mut self, first: u64) -> Result<(), StorageError> {
        let segment = self.segments.get_mut(&first).expect("the chain lists the same segments");
        let name = first_segment_name(first);
        let path = self.disk.path(&name);
        self.disk.rename(&segment.name, &name).context("rename a log segment", &path)?;
        sync_dir(&self.disk)?;
        segment.name = name;

        if self.chain.newest() == Some(first) {
            self.current.path = path;
        }

        remove_segments_before(&self.disk, &mut self.segments, &self.spares, first)?;
        self.chain.remove_before(first);
        Ok(())
    }
}

fn sync_dir(disk: &impl Disk) -> Result<(), StorageError> {
    disk.sync_dir().context("sync the log's directory", &disk.path(""))
}

/// Removes the segments before segment `first`, oldest first.
fn remove_segments_before<D: Disk>(
    disk: &D,
    segments: &mut Segments,
    spares: &SparePool<D>,
    first: u64,
) -> Result<(), StorageError> {
    while let Some(oldest) = segments.first_entry()
        && *oldest.key() < first
    {
        remove_segment(disk, spares, oldest.get())?;
        oldest.remove();
    }
    Ok(())
}

/// Recycles an obsolete segment as a spare, or deletes it. The change is synced, so the file is then safe to overwrite.
fn remove_segment<D: Disk>(disk: &D, spares: &SparePool<D>, segment: &Segment) -> Result<(), StorageError> {
    let path = disk.path(&segment.name);
    if !spares.wants(segment.bytes) {
        disk.remove(&segment.name).context("remove a log segment", &path)?;
        return sync_dir(disk);
    }

    let spare = Spare { name: spares.new_name(), bytes: segment.bytes };
    disk.rename(&segment.name, &spare.name).context("remove a log segment", &path)?;
    sync_dir(disk)?;
    spares.add(spare);
    Ok(())
}

/// Turns a spare into the next segment of the chain.
fn start_segment<D: Disk>(
    disk: &D,
    identity: Identity,
    chain: &mut Chain,
    segments: &mut Segments,
    spare: Spare,
    first_frame: u64,
) -> Result<ActiveSegment<D>, StorageError> {
    let sequence = chain.newest().map_or(FIRST_SEQUENCE, |newest| newest + 1);
    let header = SegmentHeader {
        identity,
        sequence,
        nonce: disk.nonce(),
        segment_bytes: spare.bytes,
        first_frame,
        hard_state: chain.hard_state,
        last: chain.last,
    };

    let spare_path = disk.path(&spare.name);
    let partial_page = header.encode().to_vec();
    let mut page = Pages::default();
    let page_bytes = PAGE_BYTES.min(usize::try_from(spare.bytes).unwrap_or(PAGE_BYTES));
    page.fill(page_bytes, |bytes| bytes.extend_from_slice(&partial_page));

    let file = disk.open(&spare.name).context("open a log segment", &spare_path)?;
    file.write_at(page.as_slice(), 0).context("write a log segment", &spare_path)?;
    file.sync_data().context("sync a log segment", &spare_path)?;

    let name = segment_name(sequence);
    let path = disk.path(&name);
    disk.rename(&spare.name, &name).context("rename a log segment", &path)?;
    sync_dir(disk)?;

    chain.open_segment(sequence);
    segments.insert(sequence, Segment { name, bytes: spare.bytes });
    let offset = SEGMENT_HEADER_BYTES as u64;
    Ok(ActiveSegment {
        file,
        path,
        bytes: spare.bytes,
        offset,
        partial_page,
        salt: header.salt(),
        nonce: header.nonce,
    })
}

/// Rewrites the frames that may exist only in the page cache, and zeroes the remains of an interrupted write after the
/// end of the log.
///
/// Syncing alone would not be enough. After a failed sync, the OS may mark pages clean without having written them, so
/// the data reads back correctly but a new sync skips it.
fn make_tail_durable<D: Disk>(file: &D::File, tail: &Tail, bytes: &[u8]) -> std::io::Result<()> {
    let at = |offset: u64| usize::try_from(offset).unwrap_or(usize::MAX).min(bytes.len());
    let unproven = bytes.get(at(tail.unproven_from)..at(tail.offset)).unwrap_or_default();
    if !unproven.is_empty() {
        file.write_at(unproven, tail.unproven_from)?;
    }

    if tail.is_torn() {
        file.write_at(&vec![0; at(tail.zero_until) - at(tail.offset)], tail.offset)?;
    }
    file.sync_data()
}

fn segment_name(sequence: u64) -> String {
    format!("{sequence:016x}{SEGMENT_SUFFIX}")
}

/// Returns the name that marks a segment as the start of the log.
fn first_segment_name(sequence: u64) -> String {
    format!("{sequence:016x}{FIRST_SUFFIX}{SEGMENT_SUFFIX}")
}

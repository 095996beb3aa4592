//! Spare segments, prepared before they are needed.
//!
//! Overwriting already-written blocks changes no file metadata, so a sync is about a third faster than after writing to
//! new or `fallocate`d space. Spares are therefore filled with zeros, and obsolete segments are recycled as spares.
//! Filling is slow, so it runs on a separate thread. If no spare is ready, the log falls back to an `fallocate`d file.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use super::disk::{Disk, WalFile};
use super::pages::Pages;
use crate::error::{IoContext, StorageError};
use crate::thread::lower_current_thread;

/// Largest number of spare segments kept; further obsolete segments are removed.
const SPARES_KEPT: usize = 2;
/// Bounds of the zeros to write between syncs. Each piece delays a sync of the log. A single writer notices the length of
/// that delay, and a busy log the number of pieces, so a piece is [`FILL_FRAMES`] times as large as the log's last frame.
const FILL_BYTES_MIN: usize = 128 << 10;
const FILL_BYTES_MAX: usize = 1 << 20;
const FILL_FRAMES: usize = 128;

const SPARE_SUFFIX: &str = ".spare";
const UNFINISHED_SUFFIX: &str = ".new";

/// A file that can become a segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Spare {
    pub name: String,
    pub bytes: u64,
}

/// The outcome of filling a spare with zeros.
enum Fill {
    Complete,
    /// The log is being closed.
    Cancelled,
}

/// The spares of a log. Clones share them.
#[derive(Clone)]
pub(super) struct SparePool<D> {
    disk: D,
    segment_bytes: u64,
    state: Arc<Mutex<State>>,
    closed: Arc<AtomicBool>,
}

#[derive(Default)]
struct State {
    ready: Vec<Spare>,
    preparing: bool,
    next_number: u64,
    /// See [`FILL_FRAMES`].
    frame_bytes: usize,
}

impl<D: Disk> SparePool<D> {
    /// Takes over the spares among `files`, and removes unfinished and superfluous ones.
    pub fn open(disk: D, segment_bytes: u64, files: &[(String, u64)]) -> Result<Self, StorageError> {
        let mut state = State { next_number: 1, ..State::default() };
        for (name, bytes) in files {
            let number =
                |suffix| name.strip_suffix(suffix).and_then(|number| u64::from_str_radix(number, 16).ok());
            let Some(number) = number(SPARE_SUFFIX).or_else(|| number(UNFINISHED_SUFFIX)) else { continue };
            state.next_number = state.next_number.max(number.saturating_add(1));

            let is_usable = name.ends_with(SPARE_SUFFIX) && *bytes == segment_bytes;
            if is_usable && state.ready.len() < SPARES_KEPT {
                state.ready.push(Spare { name: name.clone(), bytes: *bytes });
            } else {
                disk.remove(name).context("remove a spare log segment", &disk.path(name))?;
            }
        }
        Ok(Self { disk, segment_bytes, state: Arc::new(Mutex::new(state)), closed: Arc::default() })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Ignore poisoning: the state is plain data that is valid after every step.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a spare of at least this size, if there is one.
    pub fn take(&self, bytes: u64) -> Option<Spare> {
        let mut state = self.lock();
        let at = state.ready.iter().position(|spare| spare.bytes >= bytes)?;
        Some(state.ready.swap_remove(at))
    }

    /// Records the size of the log's last frame.
    pub fn frame_written(&self, bytes: usize) {
        self.lock().frame_bytes = bytes;
    }

    pub fn is_empty(&self) -> bool {
        self.lock().ready.is_empty()
    }

    /// Returns whether an obsolete segment of this size should become a spare.
    pub fn wants(&self, bytes: u64) -> bool {
        bytes == self.segment_bytes && self.lock().ready.len() < SPARES_KEPT && self.disk.has_space(0)
    }

    pub fn new_name(&self) -> String {
        Self::name(self.new_number(), SPARE_SUFFIX)
    }

    pub fn add(&self, spare: Spare) {
        self.lock().ready.push(spare);
    }

    fn new_number(&self) -> u64 {
        let mut state = self.lock();
        let number = state.next_number;
        state.next_number += 1;
        number
    }

    fn name(number: u64, suffix: &str) -> String {
        format!("{number:016x}{suffix}")
    }

    /// Prepares a spare if there is none and the disk has space. Returns whether it did.
    pub fn prepare(&self) -> Result<bool, StorageError> {
        if !self.disk.has_space(self.segment_bytes) {
            return Ok(false);
        }

        {
            let mut state = self.lock();
            if state.preparing || !state.ready.is_empty() {
                return Ok(false);
            }
            state.preparing = true;
        }

        let made = self.make(self.segment_bytes);
        let mut state = self.lock();
        state.preparing = false;
        match made? {
            Some(spare) => {
                state.ready.push(spare);
                Ok(true)
            }
            None => Ok(false),
        }
    }

    /// Creates a spare of this size, filled with zeros. Returns `None` if the log is being closed.
    pub fn make(&self, bytes: u64) -> Result<Option<Spare>, StorageError> {
        let number = self.new_number();
        let unfinished = Self::name(number, UNFINISHED_SUFFIX);
        let path = self.disk.path(&unfinished);
        let file = self.disk.create(&unfinished).context("create a log segment", &path)?;

        let filled = self.fill(&file, bytes);
        if !matches!(filled, Ok(Fill::Complete)) {
            drop(file);
            // Errors are ignored: the next start removes the file.
            let _ = self.disk.remove(&unfinished);
            filled.context("write a log segment", &path)?;
            return Ok(None);
        }

        let name = Self::name(number, SPARE_SUFFIX);
        self.disk.rename(&unfinished, &name).context("rename a log segment", &path)?;
        Ok(Some(Spare { name, bytes }))
    }

    /// Writes `bytes` zeros, with a sync after each piece. Stops early if the log is being closed.
    fn fill(&self, file: &D::File, bytes: u64) -> std::io::Result<Fill> {
        let zeros = Pages::zeroed(FILL_BYTES_MAX.min(usize::try_from(bytes).unwrap_or(FILL_BYTES_MAX)));
        let zeros = zeros.as_slice();

        let mut offset = 0;
        while offset < bytes {
            if self.closed.load(Ordering::Relaxed) {
                return Ok(Fill::Cancelled);
            }
            let count = (bytes - offset).min(self.piece_bytes());
            file.write_at(&zeros[..usize::try_from(count).expect("at most a buffer")], offset)?;
            file.sync_data()?;
            offset += count;
        }
        Ok(Fill::Complete)
    }

    /// Returns the number of zeros to write before the next sync; see [`FILL_FRAMES`].
    fn piece_bytes(&self) -> u64 {
        let frame_bytes = self.lock().frame_bytes;
        let piece = frame_bytes.saturating_mul(FILL_FRAMES).clamp(FILL_BYTES_MIN, FILL_BYTES_MAX);
        // Direct I/O needs whole pages.
        piece.next_power_of_two() as u64
    }

    /// Creates a file of this size quickly: its space is reserved, but not written.
    pub fn reserve(&self, bytes: u64) -> Result<Spare, StorageError> {
        let name = self.new_name();
        let path = self.disk.path(&name);
        let file = self.disk.create(&name).context("create a log segment", &path)?;

        let reserved = file.reserve(bytes).and_then(|()| file.sync_data());
        if let Err(error) = reserved {
            // The caller needs the first error, not that of the removal.
            let _ = self.disk.remove(&name);
            return Err(StorageError::io("reserve space for a log segment", &path, error));
        }
        Ok(Spare { name, bytes })
    }

    /// Makes a running [`Self::prepare`] stop early.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
    }
}

/// The thread that prepares spares.
pub(super) struct SpareThread {
    wanted: Option<SyncSender<()>>,
    thread: Option<JoinHandle<()>>,
    close: Box<dyn Fn() + Send>,
}

impl SpareThread {
    /// Starts a thread of low priority that calls [`SparePool::prepare`] for each request. At most one request waits.
    pub fn spawn<D: Disk>(pool: SparePool<D>) -> std::io::Result<Self> {
        let (wanted, requests) = sync_channel(1);
        let closing = pool.clone();
        let thread = std::thread::Builder::new().name("wal-spare".to_owned()).spawn(move || {
            lower_current_thread();
            for () in requests {
                if let Err(error) = pool.prepare() {
                    // Not fatal: without spares, the log falls back to `fallocate`d segments.
                    tracing::warn!(%error, "cannot prepare a spare log segment");
                }
            }
        })?;
        let close = Box::new(move || closing.close());
        Ok(Self { wanted: Some(wanted), thread: Some(thread), close })
    }

    /// Requests a spare, without waiting for it.
    pub fn request(&self) {
        if let Some(wanted) = &self.wanted {
            // This fails if an earlier request is still pending, or if the thread has panicked. After a panic, the log
            // continues without spare segments.
            let _ = wanted.try_send(());
        }
    }
}

impl Drop for SpareThread {
    fn drop(&mut self) {
        (self.close)();
        // Dropping the sender ends the loop of the thread.
        self.wanted = None;
        if let Some(thread) = self.thread.take() {
            // If the thread panicked, the panic has already been reported.
            let _ = thread.join();
        }
    }
}

//! Writes notes and warnings to standard error.
//!
//! A child can fill a pipe that it shares with this process. A blocked write would then stop the keepalives of a
//! long-running command, so these commands write on a thread of their own.

use std::io::{self, Write as _};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// Further lines are dropped, and counted.
const QUEUED_BYTES_MAX: usize = 1 << 20;
/// A caller waits this long for its line, which thus normally keeps its place among the other output.
const LINE_WAIT: Duration = Duration::from_millis(50);
const EXIT_WAIT: Duration = Duration::from_secs(1);

struct Queue {
    bytes: Vec<u8>,
    dropped_lines: u64,
    /// Set until the thread has written all lines.
    is_busy: bool,
}

static HAS_THREAD: AtomicBool = AtomicBool::new(false);
static QUEUE: Mutex<Queue> = Mutex::new(Queue { bytes: Vec::new(), dropped_lines: 0, is_busy: false });
static CHANGED: Condvar = Condvar::new();

/// Keeps all later writes from blocking. Call it once.
pub fn start_thread() -> io::Result<()> {
    std::thread::Builder::new().name("stderr".into()).spawn(write_queued)?;
    HAS_THREAD.store(true, Relaxed);
    Ok(())
}

/// Writes a line, which includes its line end.
pub fn write(line: &[u8]) {
    if !HAS_THREAD.load(Relaxed) {
        return write_now(line);
    }

    let mut queue = QUEUE.lock();
    if queue.bytes.len() < QUEUED_BYTES_MAX {
        queue.bytes.extend(line);
    } else {
        queue.dropped_lines += 1;
    }

    if !queue.is_busy {
        queue.is_busy = true;
        CHANGED.notify_all();
        CHANGED.wait_while_for(&mut queue, |queue| queue.is_busy, LINE_WAIT);
    }
}

/// Waits until all lines are written.
pub fn flush() {
    CHANGED.wait_while(&mut QUEUE.lock(), |queue| queue.is_busy);
}

/// Gives the queued lines a last moment before the process exits.
pub fn flush_briefly() {
    CHANGED.wait_while_for(&mut QUEUE.lock(), |queue| queue.is_busy, EXIT_WAIT);
}

fn write_queued() {
    loop {
        let mut queue = QUEUE.lock();
        while queue.bytes.is_empty() {
            queue.is_busy = false;
            CHANGED.notify_all();
            CHANGED.wait(&mut queue);
        }
        let bytes = std::mem::take(&mut queue.bytes);
        let dropped = std::mem::take(&mut queue.dropped_lines);
        drop(queue);

        bytes.split_inclusive(|byte| *byte == b'\n').for_each(write_now);
        if dropped > 0 {
            write_now(
                format!("standard error was blocked, lines were dropped; count={dropped}\n").as_bytes(),
            );
        }
    }
}

fn write_now(line: &[u8]) {
    // If standard error is closed, there is nowhere to report that.
    let _ = io::stderr().write_all(line);
}

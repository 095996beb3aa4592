//! One line on a terminal that shows the progress of a long command.

use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::output::plain;

const INTERVAL: Duration = Duration::from_millis(250);
const CLEAR_LINE: &str = "\r\x1b[K";

/// Shows the line until it is dropped. Shows nothing if standard error is not a terminal.
pub struct Progress(Option<(mpsc::Sender<()>, JoinHandle<()>)>);

impl Progress {
    /// Shows the result of `describe`, and the elapsed time.
    pub fn new(describe: impl Fn() -> String + Send + 'static) -> Self {
        if !io::stderr().is_terminal() {
            return Self(None);
        }

        // Dropping the sender ends the thread.
        let (sender, receiver) = mpsc::channel();
        let start = Instant::now();
        // The command continues if the terminal is gone.
        let show = move || {
            let mut is_shown = false;
            while receiver.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let _ = write!(io::stderr(), "{CLEAR_LINE}{}, {} s", describe(), start.elapsed().as_secs());
                is_shown = true;
            }
            if is_shown {
                let _ = write!(io::stderr(), "{CLEAR_LINE}");
            }
        };
        Self(Some((sender, std::thread::spawn(show))))
    }

    /// Shows by how much the file or directory at `path` has grown.
    pub fn of_path(action: &'static str, path: &Path) -> Self {
        let before = size(path);
        let path = path.to_owned();
        Self::new(move || format!("{action}: {} written", plain::size(size(&path).saturating_sub(before))))
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.0.take() {
            // This ends the thread, which clears the line before the caller prints anything else.
            drop(sender);
            let _ = thread.join();
        }
    }
}

/// Returns the bytes in a file or below a directory. An unreadable entry counts as empty.
fn size(path: &Path) -> u64 {
    let Ok(metadata) = path.symlink_metadata() else { return 0 };
    if !metadata.is_dir() {
        return metadata.len();
    }
    let Ok(entries) = path.read_dir() else { return 0 };
    entries.flatten().map(|entry| size(&entry.path())).sum()
}

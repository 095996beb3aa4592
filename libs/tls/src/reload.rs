//! Values that are loaded from files and reloaded when the files change.
//!
//! A separate thread polls the files, so that a hanging disk delays no connection.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::RwLock;

use crate::error::TlsError;

/// Interval at which the files are checked for changes.
const CHECK_INTERVAL: Duration = if cfg!(test) { Duration::from_millis(10) } else { Duration::from_secs(1) };

/// A value that is reloaded when its files change.
pub(crate) struct Reloaded<T> {
    current: Arc<RwLock<Arc<T>>>,
    is_stale: Arc<AtomicBool>,
    /// Dropping this sender stops the polling thread.
    _alive: Option<mpsc::Sender<()>>,
}

/// The properties of a file that reveal a change.
#[derive(PartialEq, Eq)]
struct Stamp {
    device: u64,
    inode: u64,
    bytes: u64,
    /// Unlike the modification time, this one also changes with `cp -p` and `chmod`.
    changed_seconds: i64,
    changed_nanos: i64,
}

/// One stamp for each file; `None` for a file that cannot be found.
type Stamps = Vec<Option<Stamp>>;

fn stamps(files: &[PathBuf]) -> Stamps {
    let stamp = |file: &PathBuf| {
        let found = fs::metadata(file).ok()?;
        Some(Stamp {
            device: found.dev(),
            inode: found.ino(),
            bytes: found.size(),
            changed_seconds: found.ctime(),
            changed_nanos: found.ctime_nsec(),
        })
    };
    files.iter().map(stamp).collect()
}

impl<T: Send + Sync + 'static> Reloaded<T> {
    /// Builds the value with `make`, and rebuilds it whenever one of the files has changed. `changed` is called with
    /// each new value after the first one.
    ///
    /// # Errors
    /// Fails if the initial value cannot be built. Errors during a reload are logged, and the previous value stays in
    /// use.
    pub fn start(
        files: Vec<PathBuf>,
        make: impl Fn() -> Result<T, TlsError> + Send + 'static,
        changed: impl Fn(&T) + Send + 'static,
    ) -> Result<Self, TlsError> {
        // Take the stamps before reading the files, so that a change during the read is noticed.
        let seen = stamps(&files);
        let current = Arc::new(RwLock::new(Arc::new(make()?)));
        let is_stale = Arc::new(AtomicBool::new(false));
        if files.is_empty() {
            return Ok(Self { current, is_stale, _alive: None });
        }

        let mut watcher = Watcher {
            files,
            seen,
            failure: None,
            make,
            changed,
            current: Arc::downgrade(&current),
            is_stale: Arc::clone(&is_stale),
        };
        let (alive, ended) = mpsc::channel::<()>();
        let work = move || {
            while let Err(RecvTimeoutError::Timeout) = ended.recv_timeout(CHECK_INTERVAL) {
                watcher.check();
            }
        };

        let thread = std::thread::Builder::new().name("tls-files".into()).spawn(work);
        thread.map_err(|error| {
            TlsError(format!("cannot start a thread that watches the TLS files: {error}"))
        })?;
        Ok(Self { current, is_stale, _alive: Some(alive) })
    }

    /// Returns whether the files have changed and cannot be used.
    pub fn is_stale(&self) -> bool {
        self.is_stale.load(Ordering::Relaxed)
    }

    /// Returns the value made from the last valid files.
    pub fn current(&self) -> Arc<T> {
        Arc::clone(&self.current.read())
    }
}

struct Watcher<T, M, C> {
    files: Vec<PathBuf>,
    seen: Stamps,
    /// Why the files could not be used at the last poll.
    failure: Option<TlsError>,
    make: M,
    changed: C,
    current: Weak<RwLock<Arc<T>>>,
    is_stale: Arc<AtomicBool>,
}

impl<T, M: Fn() -> Result<T, TlsError>, C: Fn(&T)> Watcher<T, M, C> {
    fn check(&mut self) {
        let found = stamps(&self.files);
        if found == self.seen {
            return;
        }

        match (self.make)() {
            Ok(value) => {
                let Some(current) = self.current.upgrade() else { return };
                let value = Arc::new(value);
                *current.write() = Arc::clone(&value);
                self.is_stale.store(false, Ordering::Relaxed);
                (self.changed)(&value);

                self.seen = found;
                self.failure = None;
                tracing::info!("loaded changed TLS files");
            }
            // A poll can land between the updates of two related files, so log an error only if it recurs at the next
            // poll.
            Err(error) if self.failure.as_ref() != Some(&error) => self.failure = Some(error),
            Err(error) => {
                tracing::warn!(%error, "changed TLS files cannot be used, the last valid ones stay in use");
                self.is_stale.store(true, Ordering::Relaxed);
                self.seen = found;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[test]
    fn a_value_is_reloaded_on_change_and_kept_if_its_file_is_unusable() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("number");
        fs::write(&file, "1").unwrap();
        let attempts = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&attempts);
        let path = file.clone();
        let make = move || {
            counted.fetch_add(1, Ordering::Relaxed);
            let text = fs::read_to_string(&path).map_err(|error| TlsError(error.to_string()))?;
            text.parse::<u32>().map_err(|error| TlsError(error.to_string()))
        };
        let (sender, changes) = mpsc::channel();
        let number =
            Reloaded::start(vec![file.clone()], make, move |new| sender.send(*new).unwrap()).unwrap();
        assert_eq!(*number.current(), 1);
        fs::write(&file, "20").unwrap();
        assert_eq!(changes.recv().unwrap(), 20);
        assert_eq!(*number.current(), 20);

        let before = attempts.load(Ordering::Relaxed);
        fs::remove_file(&file).unwrap();
        // The first failure is only recorded and the second is logged. There is no further attempt until the file
        // changes.
        while attempts.load(Ordering::Relaxed) < before + 2 {
            std::thread::yield_now();
        }
        assert_eq!(*number.current(), 20);
        fs::write(&file, "3").unwrap();
        assert_eq!(changes.recv().unwrap(), 3);

        drop(number);
        assert!(changes.recv().is_err(), "dropping the value stops the thread");
    }

    #[test]
    fn a_value_without_files_is_made_once() {
        let number = Reloaded::start(Vec::new(), || Ok(7), |_| ()).unwrap();
        assert_eq!(*number.current(), 7);
        let refused = Reloaded::<()>::start(Vec::new(), || Err(TlsError("no".into())), |_| ());
        assert_eq!(refused.err(), Some(TlsError("no".into())));
    }
}

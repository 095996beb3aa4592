//! A log file with size-based rotation.
//!
//! On rotation, `etcd.log` is renamed to a name like `etcd-2026-08-20T10-11-12.123.log`. A background thread then
//! compresses old files and removes those beyond the retention limits, so that logging never waits for this work.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, SystemTime};

use flate2::Compression;
use flate2::write::GzEncoder;
use parking_lot::Mutex;

use super::timestamp;
use crate::config::LogRotation;

const COMPRESSED: &str = ".gz";
/// The form of the time in the name of an old file. Each `0` stands for a digit.
const TIME_FORM: &str = "0000-00-00T00-00-00.000";
/// Mode of new files. As in etcd, only their owner can read them.
const MODE: u32 = 0o600;

/// Receives the path of a log and its expired files, oldest first, before they are removed.
pub type OnExpiry = fn(&Path, &[PathBuf]);

/// An open log file and its rotation settings.
pub struct RotatedFile {
    path: PathBuf,
    rotation: LogRotation,
    current: Mutex<ActiveFile>,
    /// Wakes the thread that compresses and removes old files.
    rotated: SyncSender<()>,
}

struct ActiveFile {
    file: File,
    bytes: u64,
}

impl RotatedFile {
    /// Opens the file, or creates it, and starts the thread that compresses and removes old files.
    ///
    /// # Errors
    /// The file cannot be opened, or the thread cannot be spawned.
    pub fn open(path: &Path, rotation: LogRotation) -> io::Result<Self> {
        Self::open_with(path, rotation, |_, _| {})
    }

    /// Like [`Self::open`]. The thread calls `on_expiry` before it removes files.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_with(path: &Path, rotation: LogRotation, on_expiry: OnExpiry) -> io::Result<Self> {
        let current = Mutex::new(ActiveFile::open(path)?);

        let (rotated, wake) = sync_channel(1);
        let log_path = path.to_owned();
        let rules = rotation.clone();
        std::thread::Builder::new().name("log-files".into()).spawn(move || {
            for () in wake {
                // Ignore errors: the cleanup runs again after the next rotation.
                let _ = clean_up(&log_path, &rules, on_expiry);
            }
        })?;

        let file = Self { path: path.to_owned(), rotation, current, rotated };
        // Clean up the files of earlier runs, too.
        file.wake();
        Ok(file)
    }

    /// Appends a line, rotating the file first if it would become too large.
    ///
    /// # Errors
    /// The line cannot be written.
    pub fn write(&self, line: &[u8]) -> io::Result<()> {
        let mut current = self.current.lock();
        let bytes = line.len() as u64;
        if current.bytes > 0 && current.bytes + bytes > self.rotation.max_bytes {
            // If rotation fails, keep writing: an oversized log is better than none.
            if let Ok(fresh) = self.rotate() {
                *current = fresh;
                self.wake();
            }
        }

        current.file.write_all(line)?;
        current.bytes += bytes;
        Ok(())
    }

    /// Renames the file to an unused name with the current time, and opens a new one.
    fn rotate(&self) -> io::Result<ActiveFile> {
        let mut now = SystemTime::now();
        let mut old = old_path(&self.path, now, self.rotation.local_time);
        while old.exists() {
            now += Duration::from_millis(1);
            old = old_path(&self.path, now, self.rotation.local_time);
        }

        fs::rename(&self.path, old)?;
        ActiveFile::open(&self.path)
    }

    fn wake(&self) {
        // A full channel means that a wake-up is already pending, which covers this rotation too.
        let _ = self.rotated.try_send(());
    }
}

impl ActiveFile {
    fn open(path: &Path) -> io::Result<Self> {
        let file = File::options().create(true).append(true).mode(MODE).open(path)?;
        let bytes = file.metadata()?.len();
        Ok(Self { file, bytes })
    }
}

/// Splits the file name into stem and extension, so that the timestamp can go between them.
fn stem_and_suffix(path: &Path) -> (String, String) {
    let text =
        |part: Option<&OsStr>| part.map_or_else(String::new, |part| part.to_string_lossy().into_owned());
    let suffix = path.extension().map(|suffix| format!(".{}", suffix.to_string_lossy()));
    (text(path.file_stem()), suffix.unwrap_or_default())
}

/// Returns the name for a file that is rotated at `now`.
fn old_path(path: &Path, now: SystemTime, local_time: bool) -> PathBuf {
    let offset = if local_time { local_offset(now) } else { 0 };
    let shift = Duration::from_secs(offset.unsigned_abs());
    let shown = if offset < 0 { now - shift } else { now + shift };

    // Truncate the timestamp to milliseconds.
    let time = timestamp(shown)[..TIME_FORM.len()].replace(':', "-");
    let (stem, suffix) = stem_and_suffix(path);
    path.with_file_name(format!("{stem}-{time}{suffix}"))
}

/// Returns the offset of local time from UTC, in seconds.
fn local_offset(now: SystemTime) -> i64 {
    let seconds = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs() as libc::time_t;
    // SAFETY: zeros are a valid `tm`, and both pointers are valid during the call.
    unsafe {
        let mut time: libc::tm = std::mem::zeroed();
        libc::localtime_r(&seconds, &mut time);
        time.tm_gmtoff
    }
}

/// Returns the old files, the newest first.
fn old_files(path: &Path) -> io::Result<Vec<PathBuf>> {
    let (stem, suffix) = stem_and_suffix(path);
    let is_old = |name: &str| {
        let name = name.strip_suffix(COMPRESSED).unwrap_or(name);
        let time = name.strip_suffix(&suffix).and_then(|name| name.strip_prefix(&stem)?.strip_prefix('-'));
        time.is_some_and(is_time)
    };

    let dir = match path.parent() {
        Some(dir) if dir != Path::new("") => dir,
        _ => Path::new("."),
    };
    let names = fs::read_dir(dir)?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let mut names: Vec<_> = names.filter(|name| is_old(name)).collect();
    // The names differ in their times, so descending order puts the newest first.
    names.sort_unstable_by(|left, right| right.cmp(left));
    Ok(names.into_iter().map(|name| dir.join(name)).collect())
}

/// Returns whether `text` is a timestamp in the format of [`old_path`]. Files without one are never removed.
fn is_time(text: &str) -> bool {
    let fits = |(byte, form): (u8, u8)| if form == b'0' { byte.is_ascii_digit() } else { byte == form };
    text.len() == TIME_FORM.len() && text.bytes().zip(TIME_FORM.bytes()).all(fits)
}

/// Removes old files beyond the limits, and compresses the others if compression is enabled.
fn clean_up(path: &Path, rotation: &LogRotation, on_expiry: OnExpiry) -> io::Result<()> {
    let mut expired = Vec::new();
    let mut uncompressed = Vec::new();
    let kept = rotation.max_backups.unwrap_or(usize::MAX);
    for (index, file) in old_files(path)?.into_iter().enumerate() {
        let is_too_old = rotation.max_age.is_some_and(|max| age_of(&file).is_some_and(|age| age > max));
        if index >= kept || is_too_old {
            expired.push(file);
        } else if rotation.compress && file.extension() != Some(OsStr::new("gz")) {
            uncompressed.push(file);
        }
    }

    if !expired.is_empty() {
        expired.reverse();
        on_expiry(path, &expired);
    }
    expired.iter().try_for_each(fs::remove_file)?;
    uncompressed.iter().try_for_each(|file| compress(file))
}

fn age_of(file: &Path) -> Option<Duration> {
    let modified = file.metadata().ok()?.modified().ok()?;
    modified.elapsed().ok()
}

/// Replaces a file by a gzip file with the suffix `.gz`.
fn compress(path: &Path) -> io::Result<()> {
    let mut name = path.as_os_str().to_owned();
    name.push(COMPRESSED);
    // Overwrite any partial file left by an earlier attempt.
    let packed = File::options().create(true).write(true).truncate(true).mode(MODE).open(name)?;
    let mut packed = GzEncoder::new(packed, Compression::default());
    io::copy(&mut File::open(path)?, &mut packed)?;
    packed.finish()?;
    fs::remove_file(path)
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use flate2::read::GzDecoder;

    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir).expect("is there");
        let mut names: Vec<_> = entries
            .map(|entry| entry.expect("is there").file_name().into_string().expect("is text"))
            .collect();
        names.sort();
        names
    }

    #[test]
    fn a_full_file_is_renamed_and_no_line_is_lost() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("etcd.log");
        fs::write(&path, "before\n").expect("is written");
        let file =
            RotatedFile::open(&path, LogRotation { max_bytes: 16, ..LogRotation::default() }).expect("opens");
        for line in ["one\n", "two\n", "three\n", "a line that is longer than the limit\n", "four\n"] {
            file.write(line.as_bytes()).expect("is written");
        }
        let old = old_files(&path).expect("is there");
        let texts = old.iter().rev().chain([&path]).map(|path| fs::read_to_string(path).expect("is there"));
        assert_eq!(
            texts.collect::<Vec<_>>(),
            ["before\none\ntwo\n", "three\n", "a line that is longer than the limit\n", "four\n"]
        );
        assert!(names(dir.path())[0].starts_with("etcd-20"), "{:?}", names(dir.path()));
    }

    #[test]
    fn old_files_are_removed_beyond_the_limit_and_compressed() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("etcd.log");
        let old =
            |day: u64| old_path(&path, SystemTime::UNIX_EPOCH + Duration::from_secs(day * 86_400), false);
        for day in 0..3 {
            fs::write(old(day), format!("day {day}")).expect("is written");
        }
        // An unrelated file with a similar name, which must be left alone.
        fs::write(dir.path().join("etcd-errors.log"), "").expect("is written");
        let rotation = LogRotation { max_backups: Some(2), compress: true, ..LogRotation::default() };
        clean_up(&path, &rotation, |_, _| {}).expect("is done");
        let packed = ["etcd-1970-01-02T00-00-00.000.log.gz", "etcd-1970-01-03T00-00-00.000.log.gz"];
        assert_eq!(names(dir.path()), [packed[0], packed[1], "etcd-errors.log"]);
        let mut text = String::new();
        let packed = File::open(dir.path().join(packed[1])).expect("is there");
        GzDecoder::new(packed).read_to_string(&mut text).expect("is complete");
        assert_eq!(text, "day 2");
        let rotation = LogRotation { max_age: Some(Duration::ZERO), ..rotation };
        clean_up(&path, &rotation, |_, _| {}).expect("is done");
        assert_eq!(names(dir.path()), ["etcd-errors.log"]);
    }

    #[test]
    fn a_file_without_an_extension_is_rotated_without_one() {
        let path = old_path(Path::new("/var/log/etcd"), SystemTime::UNIX_EPOCH, false);
        assert_eq!(path, Path::new("/var/log/etcd-1970-01-01T00-00-00.000"));
    }
}

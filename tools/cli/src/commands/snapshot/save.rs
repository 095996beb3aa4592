//! `snapshot save`: writes a snapshot of a running or a stopped member to a file.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{BufWriter, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use base16ct::lower::encode_string as hex;
use clap::ValueEnum;
use folkmoot_proto::etcdserverpb::SnapshotResponse;
use futures_util::{Stream, TryStreamExt as _};
use serde_json::json as value;
use sha2::{Digest as _, Sha256};

use super::source::reject_url;
use crate::context::Context;
use crate::failure::{Failure, Result};
use crate::output::plain;
use crate::progress::Progress;

/// Size of the SHA-256 checksum at the end of every snapshot.
const HASH_BYTES: usize = 32;
/// Mode of a file that only its owner may read and write.
const OWNER_ONLY: u32 = 0o600;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    Folkmoot,
    Etcd,
}

/// The member that `snapshot save` reads.
pub(super) enum Origin<'a> {
    /// The one of `--endpoints`, which sends this format.
    Running(Format),
    Stopped {
        data_dir: &'a Path,
        salvage: bool,
    },
}

struct Saved {
    size_bytes: u64,
    version: String,
    hash: [u8; HASH_BYTES],
}

/// Writes a snapshot to `FILE.part`, and renames it to `file` once it is complete.
pub(super) async fn save(context: &Context, file: &Path, origin: Origin<'_>) -> Result<()> {
    if let Origin::Stopped { data_dir, .. } = origin
        && is_within(file, data_dir)
    {
        return Err(Failure::usage(
            "snapshot would replace a file in the data directory: choose another path",
        ));
    }
    reject_url(file)?;
    reject_special_file(file)?;

    let part_file = part_path(file);
    // The lock lasts until the file has its final name.
    let locked = create_locked(&part_file)?;
    let progress = Progress::of_path("Saving", &part_file);
    let written = match origin {
        Origin::Stopped { data_dir, salvage } => write_stopped_member(data_dir, salvage, &locked, &part_file),
        Origin::Running(format) => write_running_member(context, format, &locked, &part_file).await,
    };
    drop(progress);

    if written.is_err() {
        // Delete the incomplete snapshot. Ignore any error in doing so, because the original failure is the one to
        // report.
        let _ = fs::remove_file(&part_file);
    }
    let saved = written?;
    fs::rename(&part_file, file).map_err(|error| file_error(file, &error))?;
    sync_parent(file)?;

    print_saved(context, file, &saved)
}

/// Returns whether `file` exists below `dir`.
fn is_within(file: &Path, dir: &Path) -> bool {
    match (file.canonicalize(), dir.canonicalize()) {
        (Ok(file), Ok(dir)) => file.starts_with(dir),
        _ => false,
    }
}

fn print_saved(context: &Context, file: &Path, saved: &Saved) -> Result<()> {
    let mut lines = vec![format!("Snapshot saved at {}", file.display())];
    if !saved.version.is_empty() {
        lines.push(format!("Server version {}", saved.version));
    }

    context.printer.print(
        || plain::lines(lines),
        || {
            value!({
                "file": file.display().to_string(),
                "size": saved.size_bytes,
                "version": saved.version,
                "sha256": hex(&saved.hash),
            })
        },
    )
}

/// Creates a file that only its owner can read, as in etcd: a backup contains every key and the password hashes.
///
/// Replaces the remains of an interrupted command, but fails while another one is writing the file.
fn create_locked(path: &Path) -> Result<File> {
    let failed = |error| file_error(path, &error);
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(OWNER_ONLY)
        .open(path)
        .map_err(failed)?;

    // A file system without locks must not prevent a backup.
    let is_locked = matches!(file.try_lock(), Err(fs::TryLockError::WouldBlock));
    // The other command may have finished between the two calls.
    let inode = file.metadata().map_err(failed)?.ino();
    let is_renamed = !fs::metadata(path).is_ok_and(|named| named.ino() == inode);
    if is_locked || is_renamed {
        return Err(Failure::new(format!(
            "another command is saving this snapshot: wait for it, or choose another path; file={}",
            path.display()
        )));
    }

    file.set_len(0).map_err(failed)?;
    Ok(file)
}

/// Downloads a member's snapshot to a file, and syncs the file.
async fn write_running_member(context: &Context, format: Format, file: &File, path: &Path) -> Result<Saved> {
    let [endpoint] = context.connect.endpoints.as_slice() else {
        return Err(Failure::usage(
            "snapshots are taken from a single member: pass one address in --endpoints",
        ));
    };

    // No timeout, because a large snapshot can take a long time. If the member dies, the connection fails.
    let member = context.member(endpoint).await?.messages();
    let parts = member.snapshot_as(endpoint, format == Format::Etcd).await?;
    write_parts(parts, file, path).await
}

/// Writes a snapshot of a data directory and its checksum to a file, and syncs the file.
fn write_stopped_member(data_dir: &Path, salvage: bool, mut file: &File, path: &Path) -> Result<Saved> {
    let summary = folkmoot_server::back_up(data_dir, salvage, &mut file)
        .map_err(|error| Failure::new(error.to_string()))?;
    let hash = summary.sha256;
    file.write_all(&hash).and_then(|()| file.sync_all()).map_err(|error| file_error(path, &error))?;
    Ok(Saved { size_bytes: summary.bytes + HASH_BYTES as u64, version: String::new(), hash })
}

/// Writes the snapshot stream to a file, verifies its trailing checksum, and syncs the file.
async fn write_parts(
    mut parts: impl Stream<Item = folkmoot_client::Result<SnapshotResponse>> + Unpin,
    file: &File,
    path: &Path,
) -> Result<Saved> {
    let mut file = BufWriter::new(file);
    let mut check = Trailer::default();
    let mut size_bytes = 0;
    let mut version = String::new();

    while let Some(part) = parts.try_next().await? {
        check.add(&part.blob);
        size_bytes += part.blob.len() as u64;
        if !part.version.is_empty() {
            version = part.version;
        }
        file.write_all(&part.blob).map_err(|error| file_error(path, &error))?;
    }

    let hash = check.finish()?;
    let file = file.into_inner().map_err(|error| file_error(path, error.error()))?;
    file.sync_all().map_err(|error| file_error(path, &error))?;
    Ok(Saved { size_bytes, version, hash })
}

/// Verifies a stream whose last 32 bytes are the SHA-256 of everything before them. Any chunk could be the last, so the
/// most recent 32 bytes are always kept out of the hash.
#[derive(Default)]
struct Trailer {
    hash: Sha256,
    /// The last bytes received, at most 32.
    last: Vec<u8>,
}

impl Trailer {
    fn add(&mut self, bytes: &[u8]) {
        self.last.extend_from_slice(bytes);
        let settled = self.last.len().saturating_sub(HASH_BYTES);
        self.hash.update(&self.last[..settled]);
        self.last.drain(..settled);
    }

    /// Returns the checksum of the stream, or fails if the last 32 bytes differ from it.
    fn finish(self) -> Result<[u8; HASH_BYTES]> {
        let expected: [u8; HASH_BYTES] = self.last.try_into().map_err(|_| {
            Failure::new("snapshot incomplete: the server sent fewer bytes than the checksum has")
        })?;

        let computed: [u8; HASH_BYTES] = self.hash.finalize().into();
        if computed != expected {
            return Err(Failure::new(format!(
                "snapshot corrupt or incomplete: expected sha256 {}, got {}",
                hex(&expected),
                hex(&computed)
            )));
        }
        Ok(computed)
    }
}

/// Rejects an existing target that is not a regular file, such as a device or a pipe: the finished snapshot would
/// replace it.
fn reject_special_file(file: &Path) -> Result<()> {
    match fs::metadata(file) {
        Ok(target) if !target.is_file() => Err(Failure::new(format!(
            "target exists and is not a regular file: choose another name; file={}",
            file.display()
        ))),
        _ => Ok(()),
    }
}

fn part_path(file: &Path) -> PathBuf {
    let mut name: OsString = file.as_os_str().to_owned();
    name.push(".part");
    name.into()
}

/// Syncs the parent directory, so that the new name survives a crash of the machine.
fn sync_parent(file: &Path) -> Result<()> {
    let parent = match file.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    File::open(parent).and_then(|folder| folder.sync_all()).map_err(|error| file_error(parent, &error))
}

fn file_error(path: &Path, error: &std::io::Error) -> Failure {
    Failure::new(format!("{error}; file={}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_trailer(content: &[u8]) -> Vec<u8> {
        let hash: [u8; HASH_BYTES] = Sha256::digest(content).into();
        [content, &hash].concat()
    }

    fn check(stream: &[u8], part_bytes: usize) -> Result<[u8; HASH_BYTES]> {
        let mut trailer = Trailer::default();
        stream.chunks(part_bytes).for_each(|part| trailer.add(part));
        trailer.finish()
    }

    #[test]
    fn a_complete_snapshot_is_valid_in_parts_of_any_size() {
        let stream = with_trailer(&[7; 1000]);
        for part_bytes in [1, 31, 32, 33, 500, 2000] {
            check(&stream, part_bytes).expect("is complete");
        }
        check(&with_trailer(b""), 32).expect("an empty store is valid, too");
    }

    #[test]
    fn a_truncated_or_corrupt_snapshot_is_rejected() {
        let mut stream = with_trailer(&[7; 1000]);
        check(&stream[..stream.len() - 1], 100).expect_err("the last byte is missing");
        check(&stream[1..], 100).expect_err("the first byte is missing");
        check(&stream[..31], 100).expect_err("is shorter than a checksum");
        stream[500] ^= 1;
        let failure = check(&stream, 100).expect_err("one bit is flipped");
        assert!(failure.message().contains("expected sha256"));
    }

    #[test]
    fn an_incomplete_snapshot_has_the_suffix_part() {
        assert_eq!(part_path(Path::new("/b/x.db")), Path::new("/b/x.db.part"));
    }

    #[test]
    fn a_partial_file_is_replaced_only_after_its_writer_has_ended() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x.db.part");
        let mut first = create_locked(&path).unwrap();
        first.write_all(b"half").unwrap();

        assert!(create_locked(&path).is_err());
        assert_eq!(fs::read(&path).unwrap(), b"half");

        drop(first);
        create_locked(&path).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"");
    }
}

//! Backups: `snapshot save`, `status` and `restore`.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{BufWriter, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, ValueEnum};
use folkmoot_proto::etcdserverpb::SnapshotResponse;
use folkmoot_server::backup::Provenance;
use folkmoot_server::config::{Config, DEFAULT_CLUSTER_TOKEN};
use folkmoot_server::{RECOVERY_REVISION_BUMP, RestoreChanges, Restored, Source};
use futures_util::{Stream, TryStreamExt as _};
use serde_json::json as value;
use sha2::{Digest as _, Sha256};

use crate::context::Context;
use crate::conventions::conventions;
use crate::failure::{EtcdExit, Failure, Result};
use crate::output::fields::Fields;
use crate::output::{note, plain, table};
use crate::progress::Progress;

/// Size of the SHA-256 checksum at the end of every snapshot.
const HASH_BYTES: usize = 32;
/// Largest `--bump-revision`. It leaves room for all later revisions.
const REVISION_BUMP_MAX: u64 = 1 << 60;
/// Mode of a file that only its owner may read and write.
const OWNER_ONLY: u32 = 0o600;
const STATUS_TITLES: [&str; 5] = ["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"];

/// Save, check and restore backups
#[derive(Args)]
pub struct SnapshotArgs {
    #[command(subcommand)]
    command: SnapshotCommand,
}

#[derive(Subcommand)]
enum SnapshotCommand {
    /// Save a snapshot of one member to a file
    ///
    /// The file appears under its name only when it is complete, verified and synced to disk.
    #[command(after_help = "\
Examples:
  folkmoot snapshot save backup.db
  folkmoot snapshot save backup.db --endpoints 10.0.0.5:2379
  folkmoot snapshot save backup.db -w json         with size and checksum
  folkmoot snapshot save backup.db --format etcd   for etcdutl
  folkmoot snapshot save backup.db --data-dir d    from a stopped member")]
    Save {
        /// File to write
        file: PathBuf,
        /// Read the data directory of a stopped member, with its whole log, instead of connecting to a member
        #[arg(long, value_name = "DIR")]
        data_dir: Option<PathBuf>,
        /// With --data-dir: accept a damaged or missing log, and damage that the scrub reports; data may be lost
        /// (experimental)
        #[arg(long, requires = "data_dir")]
        salvage: bool,
        /// etcd can restore the format etcd, which lacks times and authors [default: folkmoot; as etcdctl: etcd]
        #[arg(long, conflicts_with = "data_dir")]
        format: Option<Format>,
    },
    /// Verify a snapshot, and print its revision, keys, size, checksum and origin
    #[command(after_help = "\
Examples:
  folkmoot snapshot status backup.db
  folkmoot snapshot status backup.db -w json")]
    Status {
        /// Snapshot file, also in zip, tar, gzip, zstd or xz; it is unpacked in TMPDIR
        file: PathBuf,
    },
    /// Create the data directory of a new member from a snapshot of Folkmoot or etcd
    ///
    /// Restores keys, leases, users and roles. The revision continues 1000000000 above the snapshot's, and the
    /// history is compacted there, so that fencing tokens keep growing and watchers reload. From scheduled backups, it
    /// continues above all histories at the destination. For a file whose cluster was already recovered since, choose
    /// a larger --bump-revision. Under the names etcdutl and etcdctl, the revision is kept by default.
    ///
    /// The member forms a cluster of its own, unless --initial-cluster lists others: restore each of them from
    /// the same file with the same options, or they reject each other.
    #[command(after_help = "\
Examples:
  folkmoot snapshot restore backup.db --data-dir /var/lib/folkmoot \\
    --initial-cluster-token second
  folkmoot snapshot restore backup.db --name a     into a.folkmoot
  folkmoot snapshot restore backup.db \\
    --bump-revision 2000000000                     for the second time
  folkmoot backup restore s3://backups/folkmoot    from scheduled backups
  folkmoot serve --data-dir /var/lib/folkmoot      then starts the member")]
    Restore(Box<RestoreArgs>),
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    Folkmoot,
    Etcd,
}

/// The member that `snapshot save` reads.
enum Origin<'a> {
    /// The one of `--endpoints`, which sends this format.
    Running(Format),
    Stopped {
        data_dir: &'a Path,
        salvage: bool,
    },
}

#[derive(Args)]
pub(super) struct RestoreArgs {
    /// Snapshot file, also in zip, tar, gzip, zstd or xz, or the URL of serve --backup-to
    file: PathBuf,
    #[command(flatten)]
    point: super::backup::PointArgs,
    #[command(flatten)]
    target: TargetArgs,
}

/// The options that `snapshot restore` and `import` share.
#[derive(Args)]
pub(super) struct TargetArgs {
    /// Data directory to create; an existing one must have no member [default: <name>.folkmoot]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Directory for the write-ahead log, as in serve [default: the data directory]
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// Storage engine of the new member: rocksdb, btree or memory (experimental) [default: rocksdb]
    #[arg(long, value_name = "ENGINE")]
    storage_engine: Option<folkmoot_server::EngineKind>,
    /// Cluster file, which supplies the members, the backup keys and the defaults of these options
    #[arg(long, value_name = "FILE")]
    cluster_file: Option<String>,
    /// Name of the new member
    #[arg(long, default_value = "default")]
    name: String,
    /// Peer URLs to advertise to the other members [default: http://localhost:2380]
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    initial_advertise_peer_urls: Vec<String>,
    /// All members of the new cluster [default: only this member]
    #[arg(long, value_name = "NAME=URL,...", default_value = "", hide_default_value = true)]
    initial_cluster: String,
    /// Token of the new cluster; distinguishes clusters with the same members
    #[arg(long, value_name = "TEXT", default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// Remove all users and roles and disable authentication, after the password of root was lost
    #[arg(long)]
    drop_auth: bool,
    /// Add this number to the revision, so that clients never see it decrease [default: 1000000000; import: 0]
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u64).range(..=REVISION_BUMP_MAX))]
    bump_revision: Option<u64>,
    /// Compact the history at the new revision; every bump does so, and only etcdutl requires this flag
    #[arg(long)]
    mark_compacted: bool,
    /// Keep the revision and the history of the snapshot; later revisions and fencing tokens are used again
    #[arg(long)]
    keep_revision: bool,
    /// Ignored; accepted for compatibility with etcdutl: no engine maps its files into memory
    #[arg(long, value_name = "BYTES", hide = true)]
    initial_memory_map_size: Option<u64>,
    /// Accept a database of etcd without a checksum at its end, such as a copy of member/snap/db
    #[arg(long)]
    skip_hash_check: bool,
}

impl SnapshotArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        match self.command {
            SnapshotCommand::Save { file, data_dir, salvage, format } => {
                let default = if conventions().saves_etcd_format { Format::Etcd } else { Format::Folkmoot };
                let origin = match &data_dir {
                    Some(data_dir) => Origin::Stopped { data_dir, salvage },
                    None => Origin::Running(format.unwrap_or(default)),
                };
                let saved = save(context, &file, origin).await;
                saved.map_err(|failure| failure.with_etcd_exit(EtcdExit::Interrupted))
            }
            SnapshotCommand::Status { file } => status(context, &file),
            SnapshotCommand::Restore(args) => restore(context, *args),
        }
    }
}

fn status(context: &Context, path: &Path) -> Result<()> {
    reject_url(path)?;
    let summary = Source::open(path, &std::env::temp_dir())
        .map_err(|error| Failure::new(format!("{error}; file={}", path.display())))?;
    if let Some(fault) = &summary.auth_fault {
        return Err(Failure::new(format!("{fault}; file={}", path.display())));
    }
    note_warnings(&summary.warnings);

    context.printer.print_response(
        || status_text(context, &summary),
        || status_fields(&summary),
        || status_document(&summary),
    )
}

fn note_warnings(warnings: &[String]) {
    for warning in warnings {
        note(&format!("Warning: {warning}"));
    }
}

fn status_text(context: &Context, summary: &Source) -> Vec<u8> {
    let Source { revision, key_count, hash, bytes, .. } = summary;
    let cells = [
        format!("{hash:x}"),
        revision.to_string(),
        key_count.to_string(),
        plain::size(*bytes),
        summary.version.clone(),
    ];
    if context.printer.is_table() && conventions().has_etcd_lists {
        return table::draw(&STATUS_TITLES, &[cells.to_vec()]);
    }
    if context.printer.is_table() {
        return context.printer.draw(STATUS_TITLES, [cells]);
    }
    if conventions().snapshot_status_has_columns {
        return plain::lines([cells.join(", ")]);
    }

    let checked = if summary.has_digest { "valid" } else { "valid, without a checksum" };
    let sha256 = hex(&summary.sha256);
    plain::lines([
        format!("{checked}: revision {revision}, {key_count} keys, {bytes} bytes, sha256 {sha256}"),
        format!("Data of {}", summary.provenance),
    ])
}

fn status_fields(summary: &Source) -> Fields {
    Fields::default()
        .value("Hash", summary.hash)
        .value("Revision", summary.revision)
        .value("Keys", summary.key_count)
        .value("Size", summary.bytes)
        .value("Version", &summary.version)
}

fn status_document(summary: &Source) -> serde_json::Value {
    value!({
        // The first five fields are named as in etcdutl.
        "hash": summary.hash,
        "revision": summary.revision,
        "totalKey": summary.key_count,
        "totalSize": summary.bytes,
        "version": summary.version,
        "sha256": hex(&summary.sha256),
        "hasChecksum": summary.has_digest,
        "cluster_id": summary.header.map(|header| header.cluster_id.0),
        "member_id": summary.header.map(|header| header.member_id.0),
        "source": source_document(&summary.provenance),
        "format": if summary.header.is_some() { "folkmoot" } else { "etcd" },
    })
}

fn source_document(provenance: &Provenance) -> serde_json::Value {
    value!({
        "cluster_id": provenance.cluster_id,
        "members": provenance.members,
        "revision": provenance.revision,
        "as_of_ms": provenance.as_of_ms,
        "last_write_ms": provenance.last_write_ms,
        "file_modified_ms": provenance.file_modified_ms,
    })
}

impl TargetArgs {
    /// Returns whether the flags describe a member to create, by its directory, name or cluster.
    pub fn names_a_member(&self) -> bool {
        self.data_dir.is_some()
            || self.cluster_file.is_some()
            || self.name != "default"
            || !self.initial_cluster.is_empty()
    }

    /// Returns the changes that a restore makes to the data. `default_bump` applies unless a flag or the name of this
    /// binary decides the bump. Fails if the flags contradict each other.
    pub fn changes(&self, default_bump: u64) -> Result<RestoreChanges> {
        let as_etcdutl = conventions().restore_keeps_revision;
        let bump = match self.bump_revision {
            Some(bump) => bump,
            None if as_etcdutl || self.keep_revision => 0,
            None => default_bump,
        };
        if self.keep_revision && bump > 0 {
            return Err(Failure::usage("--keep-revision and --bump-revision exclude each other"));
        }

        let lacks_bump = self.mark_compacted && bump == 0;
        let lacks_mark = as_etcdutl && bump > 0 && !self.mark_compacted;
        if lacks_bump || lacks_mark {
            return Err(Failure::usage(
                "--mark-compacted and a --bump-revision above 0 must be given together",
            ));
        }
        Ok(RestoreChanges { drop_auth: self.drop_auth, revision_bump: bump })
    }

    /// Returns the configuration of the member to create.
    pub fn config(&self) -> Result<Config> {
        let Some(path) = &self.cluster_file else { return Ok(self.config_of_flags()) };

        let text_of = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let unless = |value: &str, default: &str| (value != default).then(|| value.to_owned());
        let flags = [
            ("cluster-file", Some(path.clone())),
            ("name", unless(&self.name, "default")),
            ("data-dir", text_of(&self.data_dir)),
            ("wal-dir", text_of(&self.wal_dir)),
            ("storage-engine", self.storage_engine.map(|engine| engine.name().to_owned())),
            ("initial-advertise-peer-urls", unless(&self.initial_advertise_peer_urls.join(","), "")),
            ("initial-cluster", unless(&self.initial_cluster, "")),
            ("initial-cluster-token", unless(&self.initial_cluster_token, DEFAULT_CLUSTER_TOKEN)),
        ];
        crate::settings::config_of(flags.into_iter().filter_map(|(flag, value)| Some((flag, value?))))
            .map_err(Failure::new)
    }

    fn config_of_flags(&self) -> Config {
        Config {
            name: self.name.clone(),
            storage_engine: self.storage_engine,
            data_dir: self.data_dir.clone().unwrap_or_else(|| conventions().default_data_dir(&self.name)),
            wal_dir: self.wal_dir.clone(),
            initial_advertise_peer_urls: self.initial_advertise_peer_urls.clone(),
            initial_cluster: self.initial_cluster.clone(),
            initial_cluster_token: self.initial_cluster_token.clone(),
            ..Config::default()
        }
    }

    /// Opens a snapshot. An archive needs no checksum at its end, because each of its blocks has one.
    pub fn open(&self, file: &Path) -> Result<Source> {
        reject_url(file)?;
        let source =
            Source::open(file, &self.config()?.data_dir).map_err(|error| Failure::new(error.to_string()))?;

        let has_etcd_format = source.header.is_none();
        if has_etcd_format && !source.has_digest && !self.skip_hash_check {
            let text = "snapshot has no checksum at its end; if it is a copy of member/snap/db, pass --skip-hash-check";
            return Err(Failure::new(format!("{text}; file={}", file.display())));
        }
        Ok(source)
    }
}

pub(super) fn restore(context: &Context, args: RestoreArgs) -> Result<()> {
    let config = args.target.config()?;
    if let Some(file) = &config.cluster_file {
        super::cluster::note_if_outdated(&file.path);
    }
    let changes = args.target.changes(RECOVERY_REVISION_BUMP)?;

    let progress = Progress::of_path("Restoring", &config.data_dir);
    let source = super::backup::without_file_scheme(&args.file);
    let is_bump_given = args.target.bump_revision.is_some();
    let restored = match args.point.restore(source, &config, changes, is_bump_given)? {
        Some(restored) => restored,
        None => folkmoot_server::restore_from(args.target.open(source)?, &config, changes, |_| Ok(()))
            .map_err(|error| Failure::new(error.to_string()))?,
    };
    drop(progress);

    if changes.revision_bump == 0 && !args.target.keep_revision {
        note(&format!(
            "Warning: the revision goes back to the snapshot's, so fencing tokens repeat and watchers miss \
              changes: restore with --bump-revision {RECOVERY_REVISION_BUMP} --mark-compacted"
        ));
    }
    print_restored(context, "Snapshot restored to", &config, &restored)
}

pub(super) fn print_restored(
    context: &Context,
    action: &str,
    config: &Config,
    restored: &Restored,
) -> Result<()> {
    note_warnings(&restored.warnings);

    let data_dir = config.data_dir.display();
    let mut lines = vec![
        format!("{action} {data_dir} at revision {}", restored.revision),
        format!("Data of {}", restored.provenance),
    ];
    if !restored.left_behind.is_empty() {
        lines.push(format!("Left behind: {}", restored.left_behind.join("; ")));
    }

    context.printer.confirm(
        || plain::lines(lines),
        || {
            value!({
                "dataDir": data_dir.to_string(),
                "revision": restored.revision,
                "cluster_id": restored.cluster_id,
                "member_id": restored.member_id,
                "source": source_document(&restored.provenance),
                "left_behind": restored.left_behind,
                "warnings": restored.warnings,
            })
        },
    )
}

struct Saved {
    size_bytes: u64,
    version: String,
    hash: [u8; HASH_BYTES],
}

/// Writes a snapshot to `FILE.part`, and renames it to `file` once it is complete.
async fn save(context: &Context, file: &Path, origin: Origin<'_>) -> Result<()> {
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

/// Fails if `file` is a URL. The error for a missing file would repeat any credentials in the URL.
fn reject_url(file: &Path) -> Result<()> {
    match file.to_string_lossy().split_once(":/") {
        Some((scheme, _)) if !scheme.contains('/') => {
            Err(Failure::usage("expected a file; only snapshot restore and backup read s3://… and file:///…"))
        }
        _ => Ok(()),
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

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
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

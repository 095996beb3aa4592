//! Scheduled backups: `backup list`, `now`, `verify` and `restore`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use clap::{Arg, Args, Subcommand};
use folkmoot_server::backup::{BackupError, History, Object, Plan, Range, Replay, Repository, Target};
use folkmoot_server::config::Secret;
use folkmoot_server::{Config, RECOVERY_REVISION_BUMP, RestoreChanges, Restored};
use serde_json::{Value, json};

use super::snapshot::{RestoreArgs, restore};
use crate::context::Context;
use crate::failure::{Failure, Result};
use crate::output::{Printer, list, note, plain};
use crate::progress::Progress;
use crate::settings::cluster_file::ClusterFile;

/// Maximum number of problems in the error of `verify`. A wrong key fails every object.
const PROBLEMS_MAX: usize = 10;

/// List, start and verify the backups of serve --backup-to
#[derive(Args)]
pub struct BackupArgs {
    #[command(subcommand)]
    command: BackupCommand,
}

#[derive(Subcommand)]
enum BackupCommand {
    /// List the clusters and full backups at a destination, and the revisions and times that can be restored
    #[command(after_help = "\
Examples:
  folkmoot backup list file:///var/backups/folkmoot
  folkmoot backup list s3://backups/folkmoot -w json")]
    List {
        /// Destination: file:///DIRECTORY or s3://BUCKET/PREFIX
        url: String,
    },
    /// Make the Raft leader save a full backup, and wait until it is verified
    #[command(after_help = "\
Examples:
  folkmoot backup now
  folkmoot backup now --endpoints 10.0.0.5:2379    any member")]
    Now,
    /// Read all backups at a destination, and check that a restore would accept each of them
    #[command(after_help = "\
Examples:
  folkmoot backup verify file:///var/backups/folkmoot
  folkmoot backup verify s3://backups/folkmoot --backup-key-file backup.key
  folkmoot backup verify s3://backups/folkmoot --cluster-file cluster.yaml")]
    Verify {
        /// Destination, or one history or file in it
        url: String,
        /// Key of encrypted backups; may be repeated
        #[arg(long, value_name = "FILE")]
        backup_key_file: Vec<PathBuf>,
        /// Cluster file that has the keys
        #[arg(long, value_name = "FILE")]
        cluster_file: Option<PathBuf>,
    },
    /// Create the data directory of a new member from the backups at a destination
    ///
    /// Restores the newest state, or that of --at or --rev. The revision continues above all histories at the
    /// destination, so that fencing tokens keep growing and watchers reload. Under the name etcdctl, the
    /// revision is kept by default. Users, tokens and permissions that were revoked later stay revoked.
    ///
    /// The member forms a cluster of its own, unless --initial-cluster lists others: restore each of them to
    /// the same state with the same options, or they reject each other.
    #[command(mut_args(source_as_url))]
    #[command(after_help = "\
Examples:
  folkmoot backup restore s3://backups/folkmoot --data-dir /var/lib/folkmoot
  folkmoot backup restore s3://backups/folkmoot --at '2026-12-24 17:59'
  folkmoot backup restore s3://backups/folkmoot --cluster-file cluster.yaml
  folkmoot backup restore file:///var/backups/folkmoot --rev 4100")]
    Restore(Box<RestoreArgs>),
}

/// Describes the argument of `snapshot restore` as that of `backup restore`. Both commands accept both sources.
fn source_as_url(arg: Arg) -> Arg {
    match arg.get_id().as_str() {
        "file" => {
            arg.value_name("URL").help("Destination, or one history or file in it; also a snapshot file")
        }
        _ => arg,
    }
}

/// The options of a restore from a destination.
#[derive(Args)]
pub(super) struct PointArgs {
    /// With a URL: restore the state at this time, such as '2026-12-24 18:00' [default: the newest state]
    #[arg(long, value_name = "TIME", value_parser = super::history::time)]
    at: Option<i64>,
    /// With a URL: restore the state at this revision
    #[arg(long, value_name = "N", conflicts_with = "at")]
    rev: Option<i64>,
    /// With a URL: key of encrypted backups; may be repeated
    #[arg(long, value_name = "FILE")]
    backup_key_file: Vec<PathBuf>,
    /// With a URL: also bring back the users, passwords and permissions that were revoked after that state
    #[arg(long)]
    undo_revocations: bool,
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        Self::new(error.to_string())
    }
}

impl PointArgs {
    /// Restores from `source` if it names scheduled backups. Returns `None` for a snapshot file.
    pub fn restore(
        &self,
        source: &Path,
        config: &Config,
        mut changes: RestoreChanges,
        is_bump_given: bool,
    ) -> Result<Option<Restored>> {
        let target = match (self.at, self.rev) {
            (Some(time), _) => Some(Target::Time(time)),
            (None, Some(revision)) => Some(Target::Revision(revision)),
            (None, None) => None,
        };
        let Some(url) = url_of(source) else {
            if target.is_none() && self.backup_key_file.is_empty() {
                return Ok(None);
            }
            return Err(Failure::usage(
                "--at, --rev and --backup-key-file need the URL of --backup-to, or one of its files \
                  under its original name",
            ));
        };

        off_runtime(|| {
            let repository = Repository::new(&url, &self.backup_key_file)?.with_keys(&config.backups.keys);
            let mut plan = repository.plan(target.unwrap_or(Target::Newest))?;
            if !self.undo_revocations && !changes.drop_auth {
                plan.apply_later_revocations()?;
            }
            let warning = settle_bump(&plan, &mut changes.revision_bump, is_bump_given)?;
            let mut restored = folkmoot_server::restore_plan(&plan, config, changes)
                .map_err(|error| Failure::new(error.to_string()))?;
            restored.warnings.extend(warning);
            Ok(Some(restored))
        })
    }
}

/// Settles the revision bump of a restore, and returns a warning for the user if one is due. The default bump is raised
/// above the revisions of all histories at the destination. A bump that the user has given (`is_given`) stays: a member
/// that is restored after the others have started needs theirs.
fn settle_bump(plan: &Plan, bump: &mut u64, is_given: bool) -> Result<Option<String>> {
    // Without a bump, the restore is meant to keep the revision.
    if *bump == 0 {
        return Ok(None);
    }

    let needed = plan.revision_bump();
    if is_given {
        return Ok(match needed {
            Ok(needed) if needed > *bump => Some(format!(
                "fencing tokens may repeat: a new cluster needs --bump-revision {needed} to pass all histories"
            )),
            _ => None,
        });
    }

    *bump = needed.map_err(|error| {
        Failure::new(format!(
            "cannot find the highest revision of all histories, retry or pass --bump-revision: {error}"
        ))
    })?;
    if *bump <= RECOVERY_REVISION_BUMP {
        return Ok(None);
    }
    Ok(Some(format!(
        "the destination has later revisions, so this restore used --bump-revision {bump}; all members need the \
          same bump, so if others already run, restore this one with theirs"
    )))
}

/// Returns `source` as a URL if it names scheduled backups: it is a URL, or the path of a destination, a history or an
/// object. Returns `None` for any other path, such as that of a snapshot file.
fn url_of(source: &Path) -> Option<String> {
    let text = source.to_str()?;
    if text.contains("://") {
        return Some(text.into());
    }

    let path = source.canonicalize().ok()?;
    let url = format!("file://{}", path.to_str()?);
    let is_scheduled = if path.is_dir() {
        let histories = off_runtime(|| Repository::new(&url, &[])?.histories()).ok()?;
        !histories.is_empty()
    } else {
        Object::is_name(path.file_name()?.to_str()?)
    };
    is_scheduled.then_some(url)
}

/// Returns the path in a `file://` URL of a single file. Returns any other `source` as it is.
pub(super) fn without_file_scheme(source: &Path) -> &Path {
    let path = source.to_str().and_then(|text| text.strip_prefix("file://")).map(Path::new);
    path.filter(|path| path.is_file()).unwrap_or(source)
}

/// Opens the argument of `list` and `verify`.
fn open(source: &str, key_files: &[PathBuf]) -> Result<Repository> {
    let path = without_file_scheme(Path::new(source));
    match url_of(path) {
        None if path.is_file() => Err(Failure::new(
            "file does not have the name of a scheduled backup: check it with folkmoot snapshot status",
        )),
        url => Ok(Repository::new(url.as_deref().unwrap_or(source), key_files)?),
    }
}

/// Runs the blocking calls of a [`Repository`] on a thread outside the async runtime, and waits for the result.
fn off_runtime<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(work).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

impl BackupArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        match self.command {
            BackupCommand::Restore(args) => restore(context, *args),
            BackupCommand::Now => now(context).await,
            BackupCommand::List { url } => print_histories(context, &url),
            BackupCommand::Verify { url, backup_key_file, cluster_file } => {
                let file =
                    cluster_file.as_deref().map(ClusterFile::read).transpose().map_err(Failure::new)?;
                let keys = Vec::from_iter(
                    file.into_iter().flat_map(|file| file.secrets.backup_keys).map(Secret::new),
                );
                let (count, bytes) = off_runtime(|| verify(&open(&url, &backup_key_file)?.with_keys(&keys)))?;
                context.printer.print(
                    || plain::lines([format!("valid: {count} objects, {}", plain::size(bytes))]),
                    || json!({ "objects": count, "bytes": bytes }),
                )
            }
        }
    }
}

fn print_histories(context: &Context, url: &str) -> Result<()> {
    let key_files = &[];
    let repository = open(url, key_files)?;
    let histories = off_runtime(|| repository.histories())?;
    if histories.is_empty() {
        note(&repository.no_backups().to_string());
    }

    let texts =
        || Vec::from_iter(histories.iter().map(|history| text(context.printer, &repository, history)));
    let documents = || Vec::from_iter(histories.iter().map(|history| document(&repository, history)));
    context.printer.print(|| texts().join(&b'\n'), || json!({ "histories": documents() }))
}

/// Runs `backup now`: makes the leader save a full backup.
async fn now(context: &Context) -> Result<()> {
    let (endpoint, client) = super::inspect::leader(context).await?;
    let progress = Progress::new(|| "Saving and verifying a full backup".into());
    let saved = client.messages().back_up(&endpoint).await?;
    // Clears the progress line before the result is printed.
    drop(progress);

    let name = saved.name;
    let bytes = saved.size_bytes;
    let revision = saved.header.map_or(0, |header| header.revision);
    context.printer.print(
        || plain::lines([format!("Backup of revision {revision} saved as {name}, {}", plain::size(bytes))]),
        || json!({ "name": name, "revision": revision, "bytes": bytes }),
    )
}

/// Returns one history as text: its full backups, the number of change files, and the ranges that can be restored.
fn text(printer: Printer, repository: &Repository, history: &History) -> Vec<u8> {
    let (fulls, changes): (Vec<&Object>, Vec<_>) =
        history.objects.iter().partition(|object| object.is_full());
    let row = |full: &Object| {
        [list::time(Some(full.time_ms)), full.revision.to_string(), plain::size(full.bytes), full.to_string()]
    };
    let size = plain::size(changes.iter().map(|object| object.bytes).sum());

    [
        plain::lines([format!("History {}", repository.url(&history.name))]),
        plain::lines(history.cluster.iter().map(|cluster| format!("Written by {cluster}"))),
        printer.draw(["TIME", "REVISION", "SIZE", "NAME"], fulls.into_iter().map(row)),
        plain::lines([format!("Change files: {}, {size}", changes.len())]),
        plain::lines(history.ranges().iter().map(|range| format!("Restorable: {range}"))),
    ]
    .concat()
}

fn document(repository: &Repository, history: &History) -> Value {
    let describe = |object: &Object| {
        let Object { revision, time_ms, bytes, .. } = object;
        json!({ "name": object.to_string(), "revision": revision, "time_ms": time_ms, "bytes": bytes })
    };
    let objects = |is_full| {
        Vec::from_iter(history.objects.iter().filter(|object| object.is_full() == is_full).map(describe))
    };
    let range = |Range { first, last }| json!({ "first": describe(&first), "last": describe(&last) });

    json!({
        "url": repository.url(&history.name),
        "cluster_id": history.cluster.as_ref().map(|cluster| cluster.id),
        "members": history.cluster.as_ref().map(|cluster| Vec::from_iter(cluster.members.split(','))),
        "full": objects(true),
        "changes": objects(false),
        "restorable": Vec::from_iter(history.ranges().into_iter().map(range)),
    })
}

/// Checks all backups of a repository, and returns the number of objects and their size in bytes.
fn verify(repository: &Repository) -> Result<(usize, u64)> {
    let histories = repository.histories()?;
    if histories.is_empty() {
        return Err(repository.no_backups().into());
    }
    let objects = || histories.iter().flat_map(|history| &history.objects);
    let total_bytes = objects().map(|object| object.bytes).sum();

    let read = Arc::new(AtomicU64::new(0));
    let shown_bytes = Arc::clone(&read);
    let _progress = Progress::new(move || {
        format!("Verifying: {} of {}", plain::size(shown_bytes.load(Relaxed)), plain::size(total_bytes))
    });

    let mut problems = find_problems(repository, &histories, &read)?;
    if !problems.is_empty() {
        problems.truncate(PROBLEMS_MAX);
        return Err(Failure::new(problems.join("\n")));
    }
    Ok((objects().count(), total_bytes))
}

/// Returns a message for each damaged or missing object. Counts the bytes in `read`.
fn find_problems(repository: &Repository, histories: &[History], read: &AtomicU64) -> Result<Vec<String>> {
    let count = |bytes| {
        read.fetch_add(bytes, Relaxed);
    };
    let is_listed =
        |listing: &[History], object: &Object| listing.iter().any(|history| history.objects.contains(object));

    let mut problems = Vec::new();
    let mut listing = histories.to_vec();
    for history in histories {
        let mut replay = Replay::new(repository, history);
        for object in &history.objects {
            if problems.len() >= PROBLEMS_MAX {
                break;
            }
            let Err(error) = replay.verify(object, &count) else { continue };

            // The leader may delete old objects meanwhile, so a failure counts only if a new listing has the object.
            // An object that the last listing already lacks needs no new one.
            let may_still_exist = is_listed(&listing, object);
            if may_still_exist {
                listing = repository.histories()?;
            }
            if is_listed(&listing, object) {
                problems.push(error.to_string());
            }
        }
    }

    for history in &listing {
        for object in history.gaps() {
            let url = repository.url(&history.path(object));
            problems.push(format!("the object before this change file is missing; url={url}"));
        }
    }
    Ok(problems)
}

//! Scheduled backups: `backup list`, `now` and `verify`, and the restore from a destination.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use clap::{Args, Subcommand};
use folkmoot_server::backup::{BackupError, History, Object, Range, Repository, Target};
use folkmoot_server::{Config, RestoreChanges, Restored};
use serde_json::{Value, json};

use super::Context;
use crate::failure::{Failure, Result};
use crate::output::{list, plain};
use crate::progress::Progress;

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
    /// List the full backups at a destination, and the revisions and times that can be restored
    #[command(after_help = "\
Examples:
  folkmoot backup list file:///var/backups/folkmoot
  folkmoot backup list s3://backups/folkmoot -w json")]
    List {
        /// Destination: file:///DIRECTORY or s3://BUCKET/PREFIX
        url: String,
    },
    /// Make the leader save a full backup, and wait until it is verified
    #[command(after_help = "\
Examples:
  folkmoot backup now
  folkmoot backup now --endpoints 10.0.0.5:2379    any member")]
    Now,
    /// Read all backups at a destination, and check that none is damaged or missing
    #[command(after_help = "\
Examples:
  folkmoot backup verify file:///var/backups/folkmoot
  folkmoot backup verify s3://backups/folkmoot --backup-key-file backup.key")]
    Verify {
        /// Destination, or one history in it
        url: String,
        /// Key of encrypted backups; may be repeated
        #[arg(long, value_name = "FILE")]
        backup_key_file: Vec<PathBuf>,
    },
}

/// The options of `snapshot restore` for a destination.
#[derive(Args)]
pub(super) struct PointArgs {
    /// With a URL: restore the state at this time, such as '2026-12-24 18:00' [default: the newest state]
    #[arg(long, value_name = "TIME", value_parser = super::history::time)]
    to_time: Option<i64>,
    /// With a URL: restore the state at this revision
    #[arg(long, value_name = "N", conflicts_with = "to_time")]
    to_revision: Option<i64>,
    /// With a URL: key of encrypted backups; may be repeated
    #[arg(long, value_name = "FILE")]
    backup_key_file: Vec<PathBuf>,
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        Self::new(error.to_string())
    }
}

impl PointArgs {
    /// Restores from `source` if it is a URL. Returns `None` for a file.
    pub fn restore(
        &self,
        source: &Path,
        config: &Config,
        changes: RestoreChanges,
    ) -> Result<Option<Restored>> {
        let target = self.to_time.map(Target::Time).or(self.to_revision.map(Target::Revision));
        let Some(url) = source.to_str().filter(|text| text.contains("://")) else {
            let text =
                "--to-time, --to-revision and --backup-key-file need the URL of --backup-to, not a file";
            return if target.is_none() && self.backup_key_file.is_empty() {
                Ok(None)
            } else {
                Err(Failure::usage(text))
            };
        };
        off_runtime(|| {
            let plan = Repository::new(url, &self.backup_key_file)?.plan(target.unwrap_or(Target::Newest))?;
            folkmoot_server::restore_plan(&plan, config, changes)
                .map(Some)
                .map_err(|error| Failure::new(error.to_string()))
        })
    }
}

/// Runs the blocking calls of a [`Repository`].
fn off_runtime<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(work).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

impl BackupArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        match self.command {
            BackupCommand::Now => now(context).await,
            BackupCommand::List { url } => {
                let repository = Repository::new(&url, &[])?;
                let all = off_runtime(|| repository.histories())?;
                if all.is_empty() {
                    crate::output::note(&format!("no backups found; url={url}"));
                }
                context.printer.print(
                    || Vec::from_iter(all.iter().map(|history| text(&repository, history))).join(&b'\n'),
                    || json!({ "histories": Vec::from_iter(all.iter().map(|history| document(&repository, history))) }),
                )
            }
            BackupCommand::Verify { url, backup_key_file } => {
                let (count, bytes) = off_runtime(|| verify(&Repository::new(&url, &backup_key_file)?))?;
                context.printer.print(
                    || plain::lines([format!("valid: {count} objects, {}", plain::size(bytes))]),
                    || json!({ "objects": count, "bytes": bytes }),
                )
            }
        }
    }
}

async fn now(context: &Context) -> Result<()> {
    let (endpoint, client) = super::inspect::leader(context).await?;
    let progress = Progress::new(|| "Saving and verifying a full backup".into());
    let saved = client.messages().back_up(&endpoint).await?;
    drop(progress);
    let (name, bytes, revision) =
        (saved.name, saved.size_bytes, saved.header.map_or(0, |header| header.revision));
    context.printer.print(
        || plain::lines([format!("Backup of revision {revision} saved as {name}, {}", plain::size(bytes))]),
        || json!({ "name": name, "revision": revision, "bytes": bytes }),
    )
}

fn text(repository: &Repository, history: &History) -> Vec<u8> {
    let (fulls, changes): (Vec<&Object>, Vec<_>) =
        history.objects.iter().partition(|object| object.is_full());
    let row = |full: &Object| {
        [list::time(Some(full.time_ms)), full.revision.to_string(), plain::size(full.bytes), full.to_string()]
    };
    let size = plain::size(changes.iter().map(|object| object.bytes).sum());
    [
        plain::lines([format!("History {}", repository.url(&history.name))]),
        list::draw(["TIME", "REVISION", "SIZE", "NAME"], fulls.into_iter().map(row)),
        plain::lines([format!("Change files: {}, {size}", changes.len())]),
        plain::lines(history.ranges().iter().map(|range| format!("Restorable: {range}"))),
    ]
    .concat()
}

fn document(repository: &Repository, history: &History) -> Value {
    let object = |one: &Object| {
        let Object { revision, time_ms, bytes, .. } = one;
        json!({ "name": one.to_string(), "revision": revision, "time_ms": time_ms, "bytes": bytes })
    };
    let objects =
        |is_full| Vec::from_iter(history.objects.iter().filter(|one| one.is_full() == is_full).map(object));
    let range = |Range { first, last }| json!({ "first": object(&first), "last": object(&last) });
    json!({
        "url": repository.url(&history.name),
        "full": objects(true),
        "changes": objects(false),
        "restorable": Vec::from_iter(history.ranges().into_iter().map(range)),
    })
}

/// Returns the number and size of the objects.
fn verify(repository: &Repository) -> Result<(usize, u64)> {
    let histories = repository.histories()?;
    let objects =
        || histories.iter().flat_map(|history| history.objects.iter().map(move |object| (history, object)));
    if histories.is_empty() {
        return Err(Failure::new(format!("no backups found; url={}", repository.url(""))));
    }
    let (total, read) = (objects().map(|(_, object)| object.bytes).sum(), Arc::new(AtomicU64::new(0)));
    let shown = Arc::clone(&read);
    let _progress = Progress::new(move || {
        format!("Verifying: {} of {}", plain::size(shown.load(Relaxed)), plain::size(total))
    });
    let count = |bytes| _ = read.fetch_add(bytes, Relaxed);
    let (mut problems, mut current) = (Vec::new(), histories.clone());
    let has = |all: &[History], object: &Object| all.iter().any(|history| history.objects.contains(object));
    for (history, object) in objects() {
        // The leader may delete old objects meanwhile.
        if problems.len() < PROBLEMS_MAX
            && let Err(error) = repository.verify(history, object, &count)
            && has(&current, object)
        {
            current = repository.histories()?;
            problems.extend(has(&current, object).then(|| error.to_string()));
        }
    }
    for history in &current {
        let gap = |object| {
            format!(
                "the object before this change file is missing; url={}",
                repository.url(&history.path(object))
            )
        };
        problems.extend(history.gaps().map(gap));
    }
    problems.truncate(PROBLEMS_MAX);
    if problems.is_empty() { Ok((objects().count(), total)) } else { Err(Failure::new(problems.join("\n"))) }
}

//! The backups of an empty member, as evidence that its cluster had data.

use std::io;
use std::time::Duration;

use sha2::{Digest as _, Sha256};
use tokio::sync::{oneshot, watch};

use crate::backup::{BackupError, History, Repository, Target};
use crate::config::{Backups, Config, InitialCluster};
use crate::member::StartError;
use crate::offline::restore::{RestoreChanges, RestoreError, restore_plan};

/// Pause between two listings of the destination.
const LIST_INTERVAL: Duration = Duration::from_secs(2);
/// Further competing histories are not offered.
const CHOICES_MAX: usize = 8;

/// The content of the destination.
#[derive(Clone, Debug)]
pub enum Listing {
    /// The destination has not been listed, for this reason.
    Unknown(String),
    /// There is no destination, it has no backup, or its backups are abandoned.
    Clear,
    /// There are backups.
    Found {
        /// The history with the newest backup, followed by those that supersede it.
        choices: Vec<Choice>,
        /// The value of `--abandon-history` that covers exactly these backups.
        consent: String,
    },
}

/// A history that may have the current data.
#[derive(Clone, Debug)]
pub struct Choice {
    pub name: String,
    pub summary: String,
}

/// Lists the destination until the receiver is dropped. Uses a thread of its own, because the destination may hang.
pub fn keep_listing(settings: &Backups) -> io::Result<watch::Receiver<Listing>> {
    if settings.to.is_empty() {
        return Ok(watch::channel(Listing::Clear).1);
    }
    let (sender, receiver) = watch::channel(Listing::Unknown("no response yet".into()));
    let settings = settings.clone();
    std::thread::Builder::new().name("backup".into()).spawn(move || {
        while !sender.is_closed() {
            sender.send_replace(list(&settings).unwrap_or_else(|error| Listing::Unknown(error.to_string())));
            std::thread::sleep(LIST_INTERVAL);
        }
    })?;
    Ok(receiver)
}

fn list(settings: &Backups) -> Result<Listing, BackupError> {
    let mut histories = Repository::new(&settings.to, &[])?.histories()?;
    // Members write only into folders.
    histories.retain(|history| !history.name.is_empty());

    let last_written = |history: &History| history.objects.iter().map(|object| object.time_ms).max();
    let Some(newest) = histories.iter().max_by_key(|history| last_written(history)) else {
        return Ok(Listing::Clear);
    };
    let consent = format!("{}-{:08x}", newest.name, digest(&histories));
    if consent == settings.abandoned_history {
        return Ok(Listing::Clear);
    }

    let competing = std::iter::once(newest).chain(newest.successors(&histories).into_iter().rev());
    let choices = competing.map(|history| Choice { name: history.name.clone(), summary: history.summary() });
    Ok(Listing::Found { choices: choices.take(CHOICES_MAX).collect(), consent })
}

/// Returns a number that changes with each backup in any history, whatever the clock of its writer.
fn digest(histories: &[History]) -> u32 {
    let mut hash = Sha256::new();
    for history in histories {
        history.objects.iter().for_each(|object| hash.update(history.path(object)));
    }
    u32::from_be_bytes(*hash.finalize().first_chunk().expect("has 32 bytes"))
}

fn url_of(settings: &Backups, history: &str) -> String {
    format!("{}/{history}", settings.to.trim_end_matches('/'))
}

/// Fills the data directory with the newest state of `history`, as [`restore_command`] does.
pub async fn restore(config: &Config, history: &str) -> Result<(), StartError> {
    let config = config.clone();
    let url = url_of(&config.backups, history);
    let work = move || -> Result<(), RestoreError> {
        let plan = Repository::new(&url, config.backups.key_file.as_slice())?.plan(Target::Newest)?;
        let changes = RestoreChanges { revision_bump: plan.revision_bump()?, ..RestoreChanges::default() };
        let restored = restore_plan(&plan, &config, changes)?;
        tracing::warn!(url, data = %restored.provenance, revision = restored.revision, "restored the newest backup, later writes are lost");
        restored.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        Ok(())
    };

    let (sender, receiver) = oneshot::channel();
    let thread = std::thread::Builder::new().name("restore".into());
    thread.spawn(move || drop(sender.send(work()))).map_err(StartError::Thread)?;
    let result = receiver.await.map_err(|_| StartError::Restore("thread panicked".into()))?;
    result.map_err(|error| StartError::Restore(error.to_string()))
}

/// Returns the shell command that restores `history` for this member. It works in any working directory.
pub fn restore_command(config: &Config, cluster: &InitialCluster, history: &str) -> String {
    let absolute = |path: &std::path::Path| {
        std::path::absolute(path).unwrap_or_else(|_| path.to_owned()).display().to_string()
    };
    let flags = [
        ("data-dir", Some(absolute(&config.data_dir))),
        ("wal-dir", config.wal_dir.as_deref().map(absolute)),
        ("storage-engine", config.storage_engine.map(|engine| engine.name().to_owned())),
        ("backup-key-file", config.backups.key_file.as_deref().map(absolute)),
        ("name", Some(config.name.clone())),
        ("initial-advertise-peer-urls", cluster.member(&config.name).map(|own| own.peer_urls.join(","))),
        ("initial-cluster", Some(cluster.to_string())),
        ("initial-cluster-token", Some(config.initial_cluster_token.clone())),
    ];

    let mut command = format!("folkmoot snapshot restore {}", quoted(&url_of(&config.backups, history)));
    for (flag, value) in flags {
        command.extend(value.map(|value| format!(" --{flag} {}", quoted(&value))));
    }
    command
}

fn quoted(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:=,".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

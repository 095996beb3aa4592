//! The backups, as evidence of data that an empty or a forced member lacks.

use std::io;
use std::time::Duration;

use folkmoot_core::apply::meta::Applied;
use folkmoot_peer::BackupReport;
use folkmoot_text::shell_word;
use tokio::sync::{oneshot, watch};

use crate::backup::{History, Repository, Target, consent};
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
    /// There is no destination, it has no backup, or `--abandon-history` covers its backups.
    Clear,
    /// There are backups.
    Found {
        /// See [`competing`].
        choices: Vec<Choice>,
        /// The value of `--abandon-history` that covers exactly these backups.
        consent: String,
    },
}

impl Listing {
    /// Returns the report for the other members, which may lack the destination, as when it is not mounted.
    pub fn report(&self) -> BackupReport {
        match self {
            Self::Unknown(_) => BackupReport::Unlisted,
            Self::Clear => BackupReport::Clear,
            Self::Found { consent, .. } => BackupReport::Found(consent.clone()),
        }
    }
}

/// A history that may have the current data.
#[derive(Clone, Debug)]
pub struct Choice {
    pub name: String,
    pub summary: String,
    /// Whether the initial members were a majority of its cluster.
    pub is_own: bool,
}

/// Lists the destination until the receiver is dropped. Uses a thread of its own, because the destination may hang.
pub fn keep_listing(settings: &Backups, cluster: &InitialCluster) -> io::Result<watch::Receiver<Listing>> {
    if settings.to.is_empty() {
        let (_, receiver) = watch::channel(Listing::Clear);
        return Ok(receiver);
    }

    let (sender, receiver) = watch::channel(Listing::Unknown("no response yet".into()));
    let settings = settings.clone();
    let cluster = cluster.clone();
    std::thread::Builder::new().name("backup".into()).spawn(move || {
        while !sender.is_closed() {
            sender.send_replace(list(&settings, &cluster));
            std::thread::sleep(LIST_INTERVAL);
        }
    })?;
    Ok(receiver)
}

/// Lists the destination once. Blocks.
fn list(settings: &Backups, cluster: &InitialCluster) -> Listing {
    let histories = match Repository::new(&settings.to, &[]).and_then(|repository| repository.histories()) {
        Ok(histories) => histories,
        Err(error) => return Listing::Unknown(error.to_string()),
    };
    if !histories.iter().any(History::is_written) {
        return Listing::Clear;
    }
    let Some(consent) = missing_consent(settings, &histories) else { return Listing::Clear };

    let choices = competing(&histories, cluster).into_iter().map(|history| Choice {
        name: history.name.clone(),
        summary: history.summary(),
        is_own: history.shares_majority(cluster),
    });
    Listing::Found { choices: choices.collect(), consent }
}

/// Returns the value for `--abandon-history`, unless it is given or there are no backups.
pub(super) fn missing_consent(settings: &Backups, histories: &[History]) -> Option<String> {
    consent(histories.iter()).filter(|value| *value != settings.abandoned_history)
}

/// Returns the history with the newest backup, those that supersede it, and the newest one of the initial members.
pub(super) fn competing<'a>(histories: &'a [History], cluster: &InitialCluster) -> Vec<&'a History> {
    let mut by_time = Vec::from_iter(histories.iter().filter(|history| history.is_written()));
    by_time.sort_by_key(|history| history.last_written_ms());
    let Some(&newest) = by_time.last() else { return Vec::new() };

    let mut competitors = vec![newest];
    competitors.extend(newest.successors(histories).into_iter().rev());
    competitors.truncate(CHOICES_MAX);
    if !competitors.iter().any(|history| history.shares_member(cluster)) {
        competitors.extend(by_time.into_iter().rfind(|history| history.shares_member(cluster)));
    }
    competitors
}

/// Checks that a forced start at `applied` drops no write that the backups have. `marks` identify the member's history.
/// `unchecked_revision` is that of an earlier forced start that saw no backups.
///
/// # Errors
/// `Force`. It advises a restore only if the backups contain the member's data. Otherwise it describes both sides.
pub fn check_not_behind(
    config: &Config,
    cluster: &InitialCluster,
    histories: &[History],
    marks: &[u64],
    unchecked_revision: Option<i64>,
    applied: &Applied,
) -> Result<(), StartError> {
    // `consent` is the value for `--abandon-history`. There is none if it is given already, or there are no backups.
    let Some(consent) = missing_consent(&config.backups, histories) else { return Ok(()) };
    let own_histories =
        Vec::from_iter(histories.iter().filter(|history| history.is_written() && history.has_mark(marks)));

    // The bump of an earlier recovery must not hide the writes that it has skipped: those of other histories above the
    // revision `skipped_after`.
    let last_own = own_histories.last();
    let skipped_after = last_own.map_or(unchecked_revision, |own| own.behind);
    let was_skipped = |history: &History| {
        let is_other = last_own.is_none_or(|own| own.name != history.name);
        is_other && skipped_after.is_some_and(|revision| history.exceeds(revision))
    };

    let mut newer = competing(histories, cluster);
    newer.retain(|history| history.is_ahead_of(applied) || was_skipped(history));
    if newer.is_empty() {
        return Ok(());
    }

    let position = format!("log index {}, revision {}", applied.index.0, applied.revision);
    let restore = restore_advice(config, cluster, &newer);

    // Positions compare only within one history: a recovery bumps the revision, and a copied disk repeats it.
    let is_contained = matches!((&own_histories[..], &newer[..]), ([own], [newer]) if own.name == newer.name);
    if is_contained {
        return Err(StartError::Force(format!(
            "the backups have log entries after this member's {position}: {restore}; to drop their writes instead, add \
             --abandon-history={consent}"
        )));
    }

    let state = match own_histories[..] {
        _ if newer.iter().any(|history| was_skipped(history)) => {
            "an earlier recovery has skipped writes of the backups".into()
        }
        [own] if own.is_ahead_of(applied) => format!("it lacks writes of its own backups in {}", own.name),
        // No backup in its own history has reached the member's revision.
        [own] if !own.exceeds(applied.revision - 1) => "it has writes that its own backups lack".into(),
        _ => "the other cluster may have begun from an older state".into(),
    };
    Err(StartError::Force(format!(
        "this member and the backups have diverged, so either choice can drop acknowledged writes: the backups \
         continue another cluster, as after a restore; this member is at {position}, and {state}; to keep its \
         data and drop the writes of the other cluster, add --abandon-history={consent}, which deletes no backup \
         and changes with each new one; to keep the other cluster's data and drop this member's, start that \
         cluster and join it with an empty directory, or, only if all its members are lost, {restore}"
    )))
}

/// Returns the steps that replace this member's data by one of `histories`.
pub(super) fn restore_advice(config: &Config, cluster: &InitialCluster, histories: &[&History]) -> String {
    let directories = if config.wal_dir.is_some() { "--data-dir and --wal-dir" } else { "--data-dir" };
    let commands = Vec::from_iter(histories.iter().map(|history| {
        format!("`{}` for {}", restore_command(config, cluster, &history.name), history.summary())
    }));
    // A member that is restored after the others have started would get a larger bump.
    let when = if cluster.members.len() > 1 { " once all members are restored" } else { "" };
    format!("move its {directories} aside, run {}, and repeat this start{when}", commands.join(" or "))
}

fn url_of(settings: &Backups, history: &str) -> String {
    format!("{}/{history}", settings.to.trim_end_matches('/'))
}

/// Fills the data directory with the newest state of `history`, as [`restore_command`] does.
pub async fn restore(config: &Config, history: &str) -> Result<(), StartError> {
    let config = config.clone();
    let url = url_of(&config.backups, history);
    let work = move || -> Result<(), RestoreError> {
        let repository =
            Repository::new(&url, config.backups.key_file.as_slice())?.with_keys(&config.backups.keys);
        let plan = repository.plan(Target::Newest)?;
        let changes = RestoreChanges { revision_bump: plan.revision_bump()?, ..RestoreChanges::default() };
        let restored = restore_plan(&plan, &config, changes)?;

        tracing::warn!(
            url,
            data = %restored.provenance,
            revision = restored.revision,
            "restored the newest backup, later writes are lost"
        );
        for warning in &restored.warnings {
            tracing::warn!("{warning}");
        }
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
        ("cluster-file", config.cluster_file.as_ref().map(|file| absolute(&file.path))),
        ("name", Some(config.name.clone())),
        (
            "initial-advertise-peer-urls",
            cluster.member(&config.name).map(|member| member.peer_urls.join(",")),
        ),
        ("initial-cluster", Some(cluster.to_string())),
        ("initial-cluster-token", Some(config.initial_cluster_token.clone())),
    ];

    let mut command = format!("folkmoot backup restore {}", shell_word(&url_of(&config.backups, history)));
    for (flag, value) in flags {
        if let Some(value) = value {
            command.push_str(&format!(" --{flag} {}", shell_word(&value)));
        }
    }
    command
}

//! `import --follow`: creates a member from a snapshot of a running etcd, and from its changes until the fence.

use std::fs::File;
use std::io::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use folkmoot_admin::live_import::{self, Fencing, Follower, GrantedLease, Replica, ReplicaAuth, Stage};
use folkmoot_client::EventKind;
use folkmoot_proto::mvccpb::KeyValue;
use folkmoot_server::etcd::{FENCE, Import, Lease};
use folkmoot_server::{Config, RestoreChanges, Restored, Source};
use folkmoot_text::shell_word;
use futures_util::TryStreamExt as _;
use tokio::runtime::Handle;

use super::failed;
use crate::client::ConnectOptions;
use crate::failure::Result;
use crate::output::{note, plain};
use crate::progress::Progress;

/// Creates a member from a snapshot of the etcd at `connect`, and applies its changes until it is fenced.
pub async fn import(
    connect: ConnectOptions,
    config: Config,
    changes: RestoreChanges,
    fencing: Fencing,
) -> Result<Restored> {
    folkmoot_server::check_target(&config).map_err(failed)?;
    // A script may start the member although this import has failed. The mark keeps it from forming an empty cluster.
    folkmoot_server::DataDir::reserve(&config.data_dir).map_err(failed)?;

    let follower = open_follower(connect).await?;
    let snapshot = download(&follower, &config).await?;
    let runtime = Handle::current();
    let work = move || restore(follower, snapshot, &config, changes, fencing, &runtime);
    tokio::task::spawn_blocking(work).await.map_err(failed)?
}

/// Returns a follower of the first endpoint that is a voter with a leader. Skips unreachable endpoints.
async fn open_follower(connect: ConnectOptions) -> Result<Follower> {
    let store = connect.store().await?;
    for endpoint in store.endpoints()? {
        let Ok(member) = connect.member(&endpoint).await else { continue };
        if live_import::can_follow(&member, &endpoint).await {
            let command_timeout = connect.command_timeout.max(live_import::CALL_TIMEOUT);
            let etcd = ConnectOptions { command_timeout, ..connect }.member(&endpoint).await?;
            return Ok(Follower::open(etcd, endpoint, FENCE).await?);
        }
    }
    Err(failed(
        "no endpoint of --from reports that it is a voter with a leader; with authentication, pass --user root",
    ))
}

/// Downloads a snapshot in etcd's format into a scratch file.
async fn download(follower: &Follower, config: &Config) -> Result<File> {
    let unwritable =
        |error| failed(format!("cannot store the snapshot: {error}; dir={}", config.data_dir.display()));
    let mut file = folkmoot_server::scratch_file(&config.data_dir).map_err(unwritable)?;

    let file_for_progress = file.try_clone()?;
    let _progress = Progress::new(move || {
        format!("Downloading: {}", plain::size(file_for_progress.metadata().map_or(0, |file| file.len())))
    });

    let for_etcd = true;
    let mut parts = follower.client().messages().snapshot_as(follower.endpoint(), for_etcd).await?;
    while let Some(part) = parts.try_next().await? {
        file.write_all(&part.blob).map_err(unwritable)?;
    }
    Ok(file)
}

/// Creates the member. Blocks until etcd is fenced.
fn restore(
    mut follower: Follower,
    snapshot: File,
    config: &Config,
    changes: RestoreChanges,
    fencing: Fencing,
    runtime: &Handle,
) -> Result<Restored> {
    let progress = Progress::of_path("Importing the snapshot", &config.data_dir);
    let mut source = Source::of_file(snapshot).map_err(failed)?;
    // Only Folkmoot's format has a header.
    if !source.has_digest || source.header.is_some() {
        return Err(failed("snapshot is incomplete, or does not have etcd's format"));
    }
    source.cluster_id = Some(follower.client().cluster_id());

    let restored = folkmoot_server::restore_from(source, config, changes, |import| {
        // The snapshot is imported, and `follow` shows its own progress.
        drop(progress);
        let followed = runtime.block_on(follow(&mut follower, import, fencing));
        followed.map_err(|failure| failure.message().to_owned())
    });

    if follower.has_seen_fence() {
        let undo = format!("folkmoot alarm disarm --endpoints {}", shell_word(follower.endpoint()));
        note(&format!(
            "etcd is fenced. To stay with etcd, delete all imported directories and run:\n  {undo}"
        ));
    }
    restored.map_err(failed)
}

/// Applies etcd's changes to `import` until the fence, and then adds etcd's leases and compacted revision.
async fn follow(follower: &mut Follower, import: &mut Import<'_>, fencing: Fencing) -> Result<()> {
    let mut reporter = Reporter {
        endpoint: follower.endpoint().to_owned(),
        fencing,
        progress: None,
        revision: Arc::default(),
    };
    let mut report = |stage| reporter.show(stage);
    let remainder = follower.follow(&mut NewMember(import), fencing, &mut report).await?;

    let lease = |GrantedLease { id, ttl }| Lease { id, ttl, remaining_ttl: 0 };
    import.leases = remainder.leases.into_iter().map(lease).collect();
    import.compact_revision = remainder.compact_revision;
    Ok(())
}

/// Shows the stages of an import on standard error.
struct Reporter {
    endpoint: String,
    fencing: Fencing,
    progress: Option<Progress>,
    /// The revision that `progress` shows.
    revision: Arc<AtomicI64>,
}

impl Reporter {
    fn show(&mut self, stage: Stage) {
        let endpoint = &self.endpoint;
        match stage {
            Stage::ComparingHashes => self.progress = Some(Progress::new(|| "Comparing the hashes".into())),
            Stage::HashesCompared => self.progress = None,
            Stage::CaughtUp(revision) => {
                note(&format!("Caught up with etcd at revision {revision}, with an equal hash."));
                if self.fencing == Fencing::External {
                    let command = format!("folkmoot import --from {} --fence", shell_word(endpoint));
                    note(&format!("Next, once each member has caught up, stop etcd's writes:\n  {command}"));
                }
            }
            Stage::Following(revision) => {
                self.revision.store(revision, Relaxed);
                if self.progress.is_none() {
                    let shown = Arc::clone(&self.revision);
                    let describe = move || format!("Following: revision {}", shown.load(Relaxed));
                    self.progress = Some(Progress::new(describe));
                }
            }
            Stage::Silent => {
                note(&format!("etcd does not respond at {endpoint}. Do not fence it; wait, or start again."));
            }
            Stage::Responding => note("etcd responds again."),
        }
    }
}

/// The database of the new member, while it is imported.
struct NewMember<'a, 'engine>(&'a mut Import<'engine>);

impl Replica for NewMember<'_, '_> {
    fn revision(&self) -> i64 {
        self.0.revision()
    }

    fn key_count(&self) -> u64 {
        self.0.key_count()
    }

    fn auth(&self) -> ReplicaAuth<'_> {
        let auth = &self.0.auth;
        ReplicaAuth {
            is_enabled: auth.is_enabled,
            revision: auth.revision,
            users: &auth.users,
            roles: &auth.roles,
        }
    }

    fn add(
        &mut self,
        revision: i64,
        sub: u32,
        kv: &KeyValue,
        kind: EventKind,
    ) -> std::result::Result<(), String> {
        self.0.add(revision, sub, kv, kind == EventKind::Delete).map_err(|error| error.to_string())
    }

    fn hash(&mut self, compact_revision: i64) -> std::result::Result<Option<u32>, String> {
        self.0.hash(compact_revision).map_err(|error| error.to_string())
    }
}

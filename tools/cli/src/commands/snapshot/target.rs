//! The member that `snapshot restore` and `import` create.

use std::path::{Path, PathBuf};

use clap::Args;
use folkmoot_server::config::{Config, DEFAULT_CLUSTER_TOKEN};
use folkmoot_server::{RestoreChanges, Source};

use super::source::reject_url;
use crate::conventions::conventions;
use crate::failure::{Failure, Result};

/// Largest `--bump-revision`. It leaves room for all later revisions.
const REVISION_BUMP_MAX: u64 = 1 << 60;

/// The options that `snapshot restore` and `import` share.
#[derive(Args)]
pub struct TargetArgs {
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
    pub(super) bump_revision: Option<u64>,
    /// Compact the history at the new revision; every bump does so, and only etcdutl requires this flag
    #[arg(long)]
    mark_compacted: bool,
    /// Keep the revision and the history of the snapshot; later revisions and fencing tokens are used again
    #[arg(long)]
    pub(super) keep_revision: bool,
    /// Ignored; accepted for compatibility with etcdutl: no engine maps its files into memory
    #[arg(long, value_name = "BYTES", hide = true)]
    initial_memory_map_size: Option<u64>,
    /// Accept a database of etcd without a checksum at its end, such as a copy of member/snap/db
    #[arg(long)]
    skip_hash_check: bool,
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

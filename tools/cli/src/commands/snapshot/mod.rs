//! Backups: `snapshot save`, `status` and `restore`.

mod restore;
mod save;
mod source;
mod status;
mod target;

use std::path::PathBuf;

use clap::{Args, Subcommand};

pub(super) use self::restore::{RestoreArgs, print_restored, restore};
use self::save::{Format, Origin, save};
use self::status::status;
pub(super) use self::target::TargetArgs;
use crate::context::Context;
use crate::conventions::conventions;
use crate::failure::{EtcdExit, Result};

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

//! `import`: creates a member from the data of etcd, or copies the keys of Consul.

use std::path::PathBuf;

use clap::{ArgGroup, Args};
use folkmoot_admin::live_import::{self, Fencing};
use folkmoot_server::etcd::FENCE;
use folkmoot_server::{Config, RestoreChanges, Restored, Source};

use self::beside_etcd::Receipt;
use super::snapshot::{TargetArgs, print_restored};
use crate::client::{ConnectOptions, split_endpoints};
use crate::context::Context;
use crate::failure::{Failure, Result};
use crate::output::{note, plain};
use crate::progress::Progress;

pub mod beside_etcd;
mod consul;
mod follow;

/// Bring data over from etcd or Consul
///
/// From etcd, creates the data directory of a new member, and keeps revisions, history, leases and users.
///
/// Reads a snapshot, the data directory of a stopped etcd, or a running etcd. Import the same data for each
/// member. An interrupted import can be repeated. To recover from an older backup, use snapshot restore, which
/// raises the revision.
///
/// From Consul, copies the keys and their flags into a running store, except those that a session holds. It first
/// lists what will stay behind, and writes nothing unless all keys fit.
#[derive(Args)]
#[command(group(ArgGroup::new("live").args(["follow", "fence"]).multiple(true).requires("from").conflicts_with("source")))]
#[command(after_help = "\
Examples:
  folkmoot import etcd.db --data-dir /var/lib/folkmoot
  folkmoot import /var/lib/etcd --data-dir /var/lib/folkmoot
  folkmoot import --from 10.0.0.5:2379 --follow    copies until the fence
  folkmoot import --from 10.0.0.5:2379 --fence     stops etcd's writes
  folkmoot import --from-consul 10.0.0.9:8500 --dry-run
  folkmoot import --from-consul https://10.0.0.9:8501 --prefix vault/

docs/guides/from-etcd.md and docs/guides/from-consul.md have all steps, and
the way back.")]
pub struct ImportArgs {
    /// Snapshot file, also in zip, tar, gzip, zstd or xz, or data directory of a stopped etcd
    #[arg(value_name = "FILE|DIR", required_unless_present_any = ["from", "from_consul"])]
    source: Option<PathBuf>,
    /// Client addresses of a running etcd; the client options apply to it
    #[arg(long, value_name = "HOST:PORT,...", requires = "live", conflicts_with_all = ["source", "cluster_id", "ignore_log_tail"])]
    from: Option<String>,
    /// Copy etcd's data and all further changes, until etcd is fenced
    #[arg(long)]
    follow: bool,
    /// Make etcd reject all writes, until alarm disarm; with --follow, once the copy has caught up
    #[arg(long)]
    fence: bool,
    /// etcd's cluster ID, in decimal or with 0x; clients then keep their locks. A snapshot does not contain it
    #[arg(long, value_name = "ID", value_parser = cluster_id)]
    cluster_id: Option<u64>,
    /// Accept a data directory whose log has writes that its database lacks; they are lost (experimental)
    #[arg(long)]
    ignore_log_tail: bool,
    /// Succeed without a change if the data directory has a member, as an init container must at a restart
    /// (experimental)
    #[arg(long, requires = "data_dir")]
    skip_existing: bool,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    consul: consul::ConsulArgs,
}

/// Parses an id other than 0, in decimal or with `0x`.
fn cluster_id(text: &str) -> std::result::Result<u64, &'static str> {
    let id = match text.strip_prefix("0x") {
        Some(digits) => u64::from_str_radix(digits, 16),
        None => text.parse(),
    };
    id.ok().filter(|id| *id != 0).ok_or("expected the ClusterID that endpoint status -w fields prints")
}

fn failed(error: impl ToString) -> Failure {
    Failure::new(error.to_string())
}

/// Returns the client options, applied to the endpoints of `--from`.
fn connect_to(context: &Context, from: &str) -> ConnectOptions {
    ConnectOptions { endpoints: split_endpoints(from), ..context.connect.clone() }
}

impl ImportArgs {
    /// Returns whether the source is etcd, in which case the client options apply to the source.
    pub fn is_from_etcd(&self) -> bool {
        self.consul.from_consul.is_none()
    }

    pub(super) async fn run(self, context: &Context) -> Result<()> {
        if let Some(address) = &self.consul.from_consul {
            return Box::pin(self.consul.run(context, address)).await;
        }

        let config = self.target.config()?;
        let default_bump = 0;
        let changes = self.target.changes(default_bump)?;
        if self.skip_existing && folkmoot_server::DataDir::has_data(&config.data_dir).map_err(failed)? {
            note("The data directory already has a member: nothing is imported.");
            return Ok(());
        }

        let restored = match &self.from {
            None => self.import_files(&config, changes)?,
            Some(from) if !self.follow => return self.fence_only(context, from).await,
            Some(from) => {
                let fencing = if self.fence { Fencing::WhenCaughtUp } else { Fencing::External };
                follow::import(connect_to(context, from), config.clone(), changes, fencing).await?
            }
        };
        print_restored(context, "Imported into", &config, &restored)?;

        let mut flags = format!("--name {} --data-dir {}", config.name, config.data_dir.display());
        if let Some(file) = &config.cluster_file {
            flags += &format!(" --cluster-file {}", file.path.display());
        }
        if let Some(dir) = &config.wal_dir {
            flags += &format!(" --wal-dir {}", dir.display());
        }
        note(&format!(
            "Next, once each member is imported: stop all members of etcd. Then start, with etcd's other flags:\n  \
             folkmoot serve {flags}"
        ));
        Ok(())
    }

    /// Runs `--fence` without `--follow`: makes the etcd at `from` reject writes, and imports nothing.
    async fn fence_only(&self, context: &Context, from: &str) -> Result<()> {
        if self.target.names_a_member() {
            return Err(Failure::usage(
                "--fence alone imports nothing: add --follow, or remove the member's options",
            ));
        }

        let store = connect_to(context, from).store().await?;
        live_import::fence(&store, FENCE).await?;

        let text = format!(
            "The store is fenced. Keep it running until each import has ended.\n\
             To accept writes again: folkmoot alarm disarm --endpoints {from}"
        );
        context.printer.confirm(|| plain::lines([text]), || serde_json::json!({ "fenced": true }))
    }

    /// Creates the member from a snapshot file, or from the data directory of a stopped etcd.
    fn import_files(&self, config: &Config, changes: RestoreChanges) -> Result<Restored> {
        let path = self.source.as_deref().expect("is required without --from");
        let _progress = Progress::of_path("Importing", &config.data_dir);

        let mut source = if path.is_dir() {
            Source::open_etcd_dir(path, self.ignore_log_tail).map_err(failed)?
        } else {
            self.target.open(path)?
        };
        let receipt = Receipt::for_import(path, &source, &config.data_dir).map_err(failed)?;
        let has_etcd_format = source.header.is_none();
        if has_etcd_format && !source.is_fenced {
            source.warnings.push(
                "etcd was not fenced, so any writes that this copy had not received are missing".into(),
            );
        }
        source.cluster_id = self.cluster_id.or(source.cluster_id);

        let restored = folkmoot_server::restore_from(source, config, changes, |_| Ok(())).map_err(failed)?;
        if let Some(receipt) = receipt {
            receipt.save(&config.data_dir)?;
        }
        Ok(restored)
    }
}

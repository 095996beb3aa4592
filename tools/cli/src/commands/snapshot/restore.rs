//! `snapshot restore`: creates a data directory from a file or from scheduled backups.

use std::path::PathBuf;

use clap::Args;
use folkmoot_server::config::Config;
use folkmoot_server::{RECOVERY_REVISION_BUMP, Restored};
use serde_json::json as value;

use super::source::{note_warnings, source_document};
use super::target::TargetArgs;
use crate::commands::{backup, cluster};
use crate::context::Context;
use crate::failure::{Failure, Result};
use crate::output::{note, plain};
use crate::progress::Progress;

#[derive(Args)]
pub struct RestoreArgs {
    /// Snapshot file, also in zip, tar, gzip, zstd or xz, or the URL of serve --backup-to
    file: PathBuf,
    #[command(flatten)]
    point: backup::PointArgs,
    #[command(flatten)]
    target: TargetArgs,
}

pub fn restore(context: &Context, args: RestoreArgs) -> Result<()> {
    let config = args.target.config()?;
    if let Some(file) = &config.cluster_file {
        cluster::note_if_outdated(&file.path);
    }
    let changes = args.target.changes(RECOVERY_REVISION_BUMP)?;

    let progress = Progress::of_path("Restoring", &config.data_dir);
    let source = backup::without_file_scheme(&args.file);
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

pub fn print_restored(context: &Context, action: &str, config: &Config, restored: &Restored) -> Result<()> {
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

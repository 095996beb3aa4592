//! `cluster rotate`: replaces a secret in the file. The members take it over as they restart.

use std::sync::Arc;

use clap::{Args, Subcommand};
use folkmoot_server::config::ca_fingerprint;
use folkmoot_tls::{CaTexts, ClusterCa, TlsError};
use serde_json::json;

use super::{Invocation, secrets_of_member};
use crate::failure::{Failure, Result};
use crate::output::plain;
use crate::settings::cluster_file::{ClusterFile, Secrets};

/// Replace the CA, root's password or the key of the backups
///
/// This changes only the file. Copy it to every member, and restart them one at a time.
#[derive(Args)]
pub struct RotateArgs {
    #[command(subcommand)]
    secret: Rotated,
    /// Don't ask the cluster whether this copy of the file is current, as when it's down or root's password is lost
    ///
    /// `ca --finish` always asks, because it could cut a member off.
    #[arg(long, global = true)]
    force: bool,
}

#[derive(Subcommand)]
enum Rotated {
    /// Replace the CA, in two steps without downtime
    ///
    /// After the first step, members use the new CA and still trust the old one, and clients with either keep working.
    /// Once all members have restarted and all clients have the new CA, --finish drops the old one.
    #[command(after_help = "\
Examples:
  folkmoot cluster rotate ca
  folkmoot cluster rotate ca --finish")]
    Ca {
        /// Stop trusting the old CA; all members must be running with the new one
        #[arg(long)]
        finish: bool,
    },
    /// Give root a new password, which takes effect when the first member restarts
    #[command(after_help = "Examples:\n  folkmoot cluster rotate password")]
    Password,
    /// Encrypt backups with a new key; the file keeps the earlier ones for restores
    #[command(after_help = "Examples:\n  folkmoot cluster rotate backup-key")]
    BackupKey,
}

impl RotateArgs {
    pub(super) async fn run(self, invocation: &Invocation<'_>) -> Result<()> {
        let mut editor = invocation.edit()?;
        let mut secrets = editor.file().secrets.clone();
        secrets.replaces = secrets.lineage();
        let is_rotating = secrets.ca.texts().previous.is_some();
        let checked = |ca: std::result::Result<ClusterCa, TlsError>| {
            ca.map(Arc::new).map_err(|error| Failure::new(error.to_string()))
        };

        let (done, afterwards) = match self.secret {
            Rotated::Ca { finish: false } if is_rotating => {
                return Err(Failure::new(
                    "the file already has a new CA: restart the members with it, and run `folkmoot cluster rotate ca \
                     --finish`",
                ));
            }
            Rotated::Ca { finish: false } => {
                secrets.ca = checked(ClusterCa::generate(Some(&secrets.ca)))?;
                (
                    "New CA added",
                    "Give every client both CAs, from `folkmoot cluster export ca` or `ca-variable`. Then run \
                     `folkmoot cluster rotate ca --finish`.",
                )
            }
            Rotated::Ca { finish: true } if !is_rotating => {
                return Err(Failure::new(
                    "the file has only one CA: begin with `folkmoot cluster rotate ca`",
                ));
            }
            Rotated::Ca { finish: true } => {
                check_all_use_ca(invocation, editor.file()).await?;
                secrets.ca =
                    checked(ClusterCa::load(CaTexts { previous: None, ..secrets.ca.texts().clone() }))?;
                (
                    "Old CA removed",
                    "From the first restart on, clients that have only the old CA are refused.",
                )
            }
            Rotated::Password => {
                secrets.root_password = Secrets::random_text();
                ("New password of root written", "After the first restart, run `folkmoot cluster login`.")
            }
            Rotated::BackupKey => {
                secrets.backup_keys.insert(0, Secrets::random_text());
                ("New backup key added", "Then run `folkmoot backup now`.")
            }
        };
        if !self.force {
            invocation.confirm_is_current(editor.file()).await?;
        }
        editor.set_secrets(&secrets).map_err(Failure::new)?;
        invocation.save(editor)?;

        let path = &invocation.path;
        let next = format!(
            "Copy {} to every member and to its safe place, and restart the members one at a time.",
            path.display()
        );
        invocation.printer.print(|| plain::lines([done, "", &next, afterwards]), || json!({ "file": path }))
    }
}

/// Fails unless each member runs with the file's CAs. One with only the old CA would be cut off from the others.
async fn check_all_use_ca(invocation: &Invocation<'_>, file: &ClusterFile) -> Result<()> {
    // A member with other CAs may also be ahead of the file.
    invocation.connect_if_current(file).await?;
    let connection = invocation.connection(file)?;
    let expected = ca_fingerprint(&file.secrets.ca);

    for (name, address) in file.members() {
        let reported = secrets_of_member(&connection, &address.client_url()).await.map_err(|failure| {
            Failure::new(format!(
                "cannot check the CA of {name}, start or remove it first: {}",
                failure.message()
            ))
        })?;
        if !reported.starts_with(&expected) {
            return Err(Failure::new(format!(
                "{name} doesn't use the new CA yet: give it this file, and restart it"
            )));
        }
    }
    Ok(())
}

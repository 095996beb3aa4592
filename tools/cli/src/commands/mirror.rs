//! `make-mirror`: copies the keys of one store to another.

use std::path::PathBuf;

use clap::Args;
use folkmoot_admin::mirror::{Copied, Mirror, MirrorOptions};
use folkmoot_client::{Client, Keys};
use serde_json::json as value;
use tokio::sync::Mutex;

use super::environment_guard::{self, GuardArgs};
use crate::client::{ConnectOptions, TlsFlags, credentials, split_endpoints};
use crate::context::Context;
use crate::conventions::conventions;
use crate::failure::{Failure, Result};
use crate::output::plain;
use crate::signals::StopRequests;
use crate::values::boolean;
use crate::{environment, password};

/// Copy keys to another store, and keep them current until Ctrl-C
///
/// Applies all changes of a revision in one transaction, unless they exceed the destination's limits.
/// Leases are not copied: a key is deleted in the destination when it is deleted in the source. At the end,
/// prints the revision up to which the mirror is complete; --rev with the next one continues from there.
#[derive(Args)]
#[command(after_help = "\
Examples:
  Migrate from etcd without stopping its clients:
    folkmoot make-mirror --endpoints etcd:2379 127.0.0.1:2379
  folkmoot make-mirror dr:2379 --prefix myshop/    only keys with this prefix
  folkmoot make-mirror dr:2379 --prefix myshop/ --dest-prefix site-a/myshop/
                                                   with another prefix
  folkmoot make-mirror dr:2379 --rev 1201          continues after 1200")]
pub struct MakeMirrorArgs {
    /// Client addresses of the destination, comma-separated
    #[arg(value_name = "HOST:PORT,...")]
    destination: String,
    /// Copy only keys with this prefix
    #[arg(long)]
    prefix: Option<String>,
    /// Replace --prefix with this prefix in the destination
    #[arg(long, value_name = "PREFIX")]
    dest_prefix: Option<String>,
    /// Remove --prefix from the keys in the destination
    #[arg(long, conflicts_with = "dest_prefix")]
    no_dest_prefix: bool,
    /// Skip the initial copy, and copy only changes from this revision on
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    #[arg(value_parser = clap::value_parser!(i64).range(0..))]
    rev: i64,
    /// Delete keys of the destination that are not in the source (experimental)
    #[arg(long, conflicts_with = "rev")]
    delete: bool,
    #[command(flatten)]
    guard: GuardArgs,
    /// Environment in the destination; '' for none [default: that of the source]
    #[arg(long, value_name = "NAME", value_parser = environment::parse, hide = !conventions().has_environments)]
    dest_environment: Option<String>,
    /// Maximum number of operations per transaction in the destination
    #[arg(long, value_name = "N", default_value_t = 128)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    max_txn_ops: u32,
    /// Like --cacert, for the destination
    #[arg(long, value_name = "FILE")]
    dest_cacert: Option<PathBuf>,
    /// Like --cert, for the destination
    #[arg(long, value_name = "FILE")]
    dest_cert: Option<PathBuf>,
    /// Like --key, for the destination
    #[arg(long, value_name = "FILE")]
    dest_key: Option<PathBuf>,
    /// Like --insecure-transport, for the destination
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = boolean)]
    dest_insecure_transport: Option<bool>,
    /// Like --user, for the destination
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    dest_user: Option<String>,
    /// Like --password, for the destination
    #[arg(long, value_name = "PASSWORD")]
    dest_password: Option<String>,
}

impl MakeMirrorArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        self.refuse_empty_prefix()?;
        // This may prompt for a password. Do it before installing the signal handlers, so that Ctrl-C can abort the
        // prompt.
        let destination = self.destination(context)?;
        if self.delete {
            let surplus = self.guard.unconfirmed(&Keys::prefix(self.options().destination_prefix));
            environment_guard::confirm(&self.connect(&destination).await?, surplus).await?;
        }
        let mut stop_requests = StopRequests::listen()?;

        // The last source revision that has been fully copied to the destination; negative before the initial copy.
        let mut reached = self.rev - 1;
        // A stop waits for the changes in flight, so that the destination is exactly at the reported revision.
        let writing = Mutex::new(());
        let stop = async {
            stop_requests.next().await;
            tokio::select! {
                biased;
                _ = writing.lock() => return Ok(()),
                () = tokio::time::sleep(context.connect.command_timeout) => {}
                () = stop_requests.next() => {}
            }
            Err(Failure::new("interrupted during a write, later changes may be mirrored in part"))
        };
        let end = tokio::select! {
            end = self.mirror(context, &destination, &writing, &mut reached) => end,
            end = stop => end,
        };

        if reached < 0 {
            return end.and(Err(Failure::new("interrupted during the initial copy")));
        }
        match end {
            Ok(()) => context.printer.print(
                || plain::lines([format!("complete up to revision {reached}")]),
                || value!({ "revision": reached }),
            ),
            Err(failure) if failure.is_usage() => Err(failure),
            Err(failure) => {
                Err(Failure::new(format!("{}; mirror complete up to revision={reached}", failure.message())))
            }
        }
    }

    fn source_prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or_default()
    }

    /// With an unset variable in place of a prefix, `--delete` would apply to the whole destination.
    fn refuse_empty_prefix(&self) -> Result<()> {
        if self.delete && self.prefix.iter().chain(&self.dest_prefix).any(String::is_empty) {
            return Err(Failure::usage(
                "a prefix is empty, which selects all keys, and --delete is set: check that its variable \
                 is set; to mean all keys, leave out --prefix or use --no-dest-prefix",
            ));
        }
        Ok(())
    }

    /// Returns the connection options of the destination. Only the timeouts are those of the source.
    fn destination(&self, context: &Context) -> Result<ConnectOptions> {
        let prompt_for = |user: &str| {
            password::prompt_for("Destination Password: ")?.ok_or_else(|| {
                Failure::usage(format!(
                    "password missing: use --dest-user {user}:PASSWORD or --dest-password"
                ))
            })
        };
        let tls = TlsFlags {
            cacert: self.dest_cacert.clone(),
            cert: self.dest_cert.clone(),
            key: self.dest_key.clone(),
            skip_verify: false,
            requires_tls: self.dest_insecure_transport == Some(false),
        };

        Ok(ConnectOptions {
            endpoints: split_endpoints(&self.destination),
            tls: tls.into_options()?,
            credentials: credentials(self.dest_user.clone(), self.dest_password.clone(), prompt_for)?,
            password_origin: None,
            login: None,
            token: None,
            ..context.connect.clone()
        })
    }

    async fn connect(&self, destination: &ConnectOptions) -> Result<Client> {
        let name = self.dest_environment.as_deref().unwrap_or(environment::name());
        Ok(destination.store().await?.in_environment(name)?)
    }

    /// Copies the keys unless `--rev` is given, and then follows their changes. Keeps the last revision that is
    /// completely mirrored in `reached`, and holds `writing` while changes are in flight.
    async fn mirror(
        &self,
        context: &Context,
        destination: &ConnectOptions,
        writing: &Mutex<()>,
        reached: &mut i64,
    ) -> Result<()> {
        let source = context.store().await?;
        let destination = self.connect(destination).await?;
        let mirror = Mirror::open(&source, &destination, self.options()).await?;

        if self.rev == 0 {
            let Copied { keys, revision } = mirror.copy().await?;
            *reached = revision;
            context.printer.print(
                || plain::lines([format!("copied {keys} keys of revision {revision}")]),
                || value!({ "copied": keys, "revision": revision }),
            )?;
        } else {
            let present = mirror.source_revision().await?;
            if self.rev > present + 1 {
                return Err(Failure::usage(format!(
                    "--rev is a future revision: if the source was restored from a backup, start again without \
                     --rev; rev={} current_revision={present}",
                    self.rev
                )));
            }
        }

        Ok(mirror.follow(reached, writing).await?)
    }

    fn options(&self) -> MirrorOptions<'_> {
        let destination_prefix = match &self.dest_prefix {
            Some(prefix) => prefix,
            None if self.no_dest_prefix => "",
            None => self.source_prefix(),
        };
        MirrorOptions {
            source_prefix: self.source_prefix(),
            destination_prefix,
            deletes_surplus: self.delete,
            txn_ops_max: self.max_txn_ops as usize,
        }
    }
}

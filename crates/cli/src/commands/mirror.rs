//! `make-mirror`: copies the keys of one store to another.

use std::collections::HashSet;
use std::ops::Bound;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use folkmoot_client::kv::GetOptions;
use folkmoot_client::{Client, Delete, Event, EventKind, Get, KeyValue, Keys, Op, Pages, Put, Txn};
use futures_util::StreamExt as _;
use serde_json::json as value;
use tokio::sync::Mutex;

use super::Context;
use crate::args::{boolean, credentials, tls_options};
use crate::client::{ConnectOptions, split_endpoints};
use crate::failure::{Failure, Result};
use crate::output::plain;
use crate::password;
use crate::signals::StopRequests;

/// Maximum total size of the keys and values in one transaction. Members reject requests of more than 1.5 MiB, and a
/// single key-value pair may come close to that by itself.
const TXN_BYTES_MAX: usize = 1 << 20;

/// Copy keys to another store, and keep them up to date until Ctrl-C
///
/// Applies all changes of a revision in one transaction, unless they exceed the destination's limits.
/// Leases are not copied: a key is deleted in the destination when it is deleted in the source. At the end,
/// prints the revision up to which the mirror is complete; --rev with the next one continues from there.
#[derive(Args)]
#[command(after_help = "\
Examples:
  Migrate from etcd without stopping its clients:
    folkmoot make-mirror --endpoints etcd:2379 127.0.0.1:2379
  folkmoot make-mirror dr:2379 --prefix config/    only keys with this prefix
  folkmoot make-mirror dr:2379 --prefix config/ --dest-prefix site-a/config/
                                                   with another prefix
  folkmoot make-mirror dr:2379 --rev 1201          continues after 1200")]
pub struct MakeMirrorArgs {
    /// Client addresses of the destination, comma-separated
    #[arg(value_name = "HOST:PORT,...")]
    destination: String,
    /// Copy only keys with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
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
    /// Delete keys of the destination that are not in the source
    #[arg(long, conflicts_with = "rev")]
    delete: bool,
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
        // This may prompt for a password. Do it before installing the signal handlers, so that Ctrl-C can abort the
        // prompt.
        let destination = self.destination(context)?;
        let mut stop_requests = StopRequests::listen()?;
        // The last source revision that has been fully copied to the destination.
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

    fn destination(&self, context: &Context) -> Result<ConnectOptions> {
        let prompt_for = |user: &str| {
            password::prompt_for("Destination Password: ")?.ok_or_else(|| {
                Failure::usage(format!(
                    "password missing: use --dest-user {user}:PASSWORD or --dest-password"
                ))
            })
        };
        Ok(ConnectOptions {
            endpoints: split_endpoints(&self.destination),
            tls: tls_options(
                self.dest_cacert.clone(),
                self.dest_cert.clone(),
                self.dest_key.clone(),
                false,
                self.dest_insecure_transport == Some(false),
            )?,
            credentials: credentials(self.dest_user.clone(), self.dest_password.clone(), prompt_for)?,
            password_file: None,
            token: None,
            ..context.connect.clone()
        })
    }

    async fn mirror(
        &self,
        context: &Context,
        destination: &ConnectOptions,
        writing: &Mutex<()>,
        reached: &mut i64,
    ) -> Result<()> {
        let source = context.store().await?;
        let destination = destination.store().await?;
        let there = match (&self.dest_prefix, self.no_dest_prefix) {
            (Some(prefix), _) => prefix,
            (None, true) => "",
            (None, false) => &self.prefix,
        };
        if (there.starts_with(&self.prefix) || self.prefix.starts_with(there))
            && is_same_store(&source, &destination).await?
        {
            return Err(Failure::usage(
                "source and destination are the same store, and their prefixes overlap",
            ));
        }
        let source = source.namespace(&self.prefix);
        let destination = destination.namespace(there);
        if self.rev == 0 {
            let (copied, revision) = self.copy(&source, &destination).await?;
            *reached = revision;
            context.printer.print(
                || plain::lines([format!("copied {copied} keys of revision {revision}")]),
                || value!({ "copied": copied, "revision": revision }),
            )?;
        } else {
            let present = source.get(Get::new(Keys::all()).keys_only().limit(1)).await?.header.revision;
            if self.rev > present + 1 {
                return Err(Failure::usage(format!(
                    "--rev is a future revision: if the source was restored from a backup, start again without \
                     --rev; rev={} current_revision={present}",
                    self.rev
                )));
            }
        }
        let mut watcher = source.watch(Keys::all()).from_revision(*reached + 1).progress().open().await?;
        while let Some(batch) = watcher.next().await {
            let batch = batch?;
            let _writing = writing.lock().await;
            self.write(&destination, batch.events.into_iter().map(change).collect()).await?;
            *reached = batch.revision;
        }
        Err(Failure::new("the watch ended"))
    }

    /// Copies all keys as of one revision. Returns the key count and that revision.
    async fn copy(&self, source: &Client, destination: &Client) -> Result<(usize, i64)> {
        let mut pages = Pages::new(source, Keys::all(), GetOptions::default());
        let mut from = Bound::Unbounded;
        let mut copied = 0;
        while let Some(page) = pages.next().await? {
            let last = page.kvs.last().map(|kv| kv.key.clone()).filter(|_| page.more);
            if self.delete {
                let to = last.clone().map_or(Bound::Unbounded, Bound::Included);
                self.delete_surplus(destination, Keys::range((from, to)), &page.kvs).await?;
            }
            from = last.map_or(Bound::Unbounded, Bound::Excluded);

            copied += page.kvs.len();
            self.write(destination, page.kvs.into_iter().map(Change::Put).collect()).await?;
        }
        Ok((copied, pages.revision()))
    }

    /// Deletes the keys of a range that are not among the `wanted` ones.
    async fn delete_surplus(&self, destination: &Client, keys: Keys, wanted: &[KeyValue]) -> Result<()> {
        let wanted: HashSet<&Bytes> = wanted.iter().map(|kv| &kv.key).collect();
        let mut pages =
            Pages::new(destination, keys, GetOptions { keys_only: true, ..GetOptions::default() });
        while let Some(page) = pages.next().await? {
            pages.unpin();
            let surplus = page.kvs.into_iter().filter(|kv| !wanted.contains(&kv.key));
            let deletions = surplus.map(|kv| Change::Delete(kv.key)).collect();
            self.write(destination, deletions).await?;
        }
        Ok(())
    }

    /// Writes the changes in as few transactions as the destination allows.
    async fn write(&self, destination: &Client, changes: Vec<Change>) -> Result<()> {
        for step in steps(changes, self.max_txn_ops as usize) {
            let txn = step.into_iter().fold(Txn::new(), |txn, change| txn.and_then(Op::from(change)));
            loop {
                match destination.commit(txn.clone()).await {
                    Ok(_) => break,
                    // Retry only if the transaction was certainly not applied. Otherwise it may still be in flight,
                    // and could take effect after later changes.
                    Err(error) if error.is_retryable() && !error.maybe_applied() => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }
}

/// Whether two clients are connected to the same store: grants a lease through one and looks it up through the other.
/// Comparing cluster ids would not work, because all stores started with default settings have the same cluster id.
async fn is_same_store(one: &Client, other: &Client) -> Result<bool> {
    let lease = other.lease_grant(Duration::from_secs(10)).await?;
    let known = one.lease_ttl(lease.id, false).await;
    other.lease_revoke(lease.id).await?;
    Ok(known?.is_some())
}

/// A change of one key.
#[derive(Debug, PartialEq)]
enum Change {
    Put(KeyValue),
    Delete(Bytes),
}

impl Change {
    fn bytes(&self) -> usize {
        match self {
            Self::Put(kv) => kv.key.len() + kv.value.len(),
            Self::Delete(key) => key.len(),
        }
    }
}

impl From<Change> for Op {
    fn from(change: Change) -> Self {
        match change {
            Change::Put(kv) => Put::new(kv.key, kv.value).into(),
            Change::Delete(key) => Delete::new(key).into(),
        }
    }
}

fn change(event: Event) -> Change {
    match event.kind {
        EventKind::Put => Change::Put(event.kv),
        EventKind::Delete => Change::Delete(event.kv.key),
    }
}

/// Groups changes, in order, into transactions of at most `changes_max` operations and `TXN_BYTES_MAX` bytes. A change
/// that is too large by itself gets its own transaction.
fn steps(changes: Vec<Change>, changes_max: usize) -> Vec<Vec<Change>> {
    let mut steps: Vec<Vec<Change>> = Vec::new();
    let mut bytes = 0;
    for change in changes {
        bytes += change.bytes();
        match steps.last_mut().filter(|step| step.len() < changes_max && bytes <= TXN_BYTES_MAX) {
            Some(step) => step.push(change),
            None => {
                bytes = change.bytes();
                steps.push(vec![change]);
            }
        }
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_split_to_fit_transaction_limits() {
        let put =
            |bytes: usize| Change::Put(KeyValue { value: vec![0; bytes].into(), ..KeyValue::default() });
        let sizes = |changes, max| steps(changes, max).iter().map(Vec::len).collect::<Vec<_>>();
        assert!(steps(Vec::new(), 2).is_empty());
        assert_eq!(sizes((0..5).map(|_| put(1)).collect(), 2), [2, 2, 1]);
        let large = [TXN_BYTES_MAX, 1, TXN_BYTES_MAX - 1, 1, 2 * TXN_BYTES_MAX, 1];
        assert_eq!(sizes(large.map(put).into(), 100), [1, 2, 1, 1, 1]);
    }
}

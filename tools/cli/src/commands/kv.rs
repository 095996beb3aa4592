//! Keys: `get`, `put`, `del` and `compact`.

use std::ffi::OsString;
use std::io::{self, IsTerminal as _};
use std::os::unix::ffi::OsStrExt as _;

use clap::{Args, ValueEnum};
use folkmoot_client::unstable::{GetOptions, PutOptions};
use folkmoot_client::{Delete, Get, Keys, Put, SortBy as SortField};
use rustix::fs::FileType;

use super::environment_guard::{self, GuardArgs};
use super::history;
use crate::context::Context;
use crate::conventions::conventions;
use crate::failure::{Failure, Result};
use crate::input;
use crate::output::plain::Show;
use crate::output::{fields, json, note, plain};
use crate::values::lease_id;

/// The key or the range of keys that a command refers to.
#[derive(Args)]
pub struct IntervalArgs {
    /// Key; the prefix with --prefix, the first key with --from-key
    pub(super) key: OsString,
    /// End of the range, exclusive
    range_end: Option<OsString>,
    /// Match all keys that begin with KEY
    #[arg(long, conflicts_with = "from_key")]
    prefix: bool,
    /// Match KEY and all keys after it, in byte order
    #[arg(long)]
    from_key: bool,
}

impl IntervalArgs {
    /// Returns the keys that the arguments select.
    ///
    /// # Errors
    /// Returns a usage error if a range end is combined with a flag that implies one.
    pub fn keys(&self) -> Result<Keys> {
        self.keys_before(self.range_end.as_ref())
    }

    fn keys_before(&self, range_end: Option<&OsString>) -> Result<Keys> {
        let key = self.key.as_bytes();
        Ok(match range_end {
            Some(_) if self.prefix || self.from_key => {
                return Err(Failure::usage("a range end cannot be combined with --prefix or --from-key"));
            }
            Some(end) => Keys::range(key..end.as_bytes()),
            None if self.prefix => Keys::prefix(key),
            // The API rejects an empty key.
            None if self.from_key && key.is_empty() => Keys::all(),
            None if self.from_key => Keys::range(key..),
            None => Keys::one(key),
        })
    }
}

/// The consent that a command needs before an empty key may delete or grant the whole store.
#[derive(Args)]
pub struct AllKeysArgs {
    /// Let an empty KEY select all keys, with --prefix or --from-key
    #[arg(long, hide = !conventions().refuses_empty_arguments)]
    all_keys: bool,
}

impl AllKeysArgs {
    /// Returns a usage error if an empty key begins a range, without the consent.
    pub fn check(&self, interval: &IntervalArgs) -> Result<()> {
        let is_range = interval.prefix || interval.from_key || interval.range_end.is_some();
        if interval.key.is_empty() && is_range && !self.all_keys && conventions().refuses_empty_arguments {
            return Err(Failure::usage(
                "the key is empty, which selects all keys: check that its variable is set, or add --all-keys",
            ));
        }
        Ok(())
    }
}

/// Consistency of a read.
#[derive(Clone, Copy, ValueEnum)]
pub enum Consistency {
    // Linearizable: the state that the cluster agrees on.
    L,
    // Serializable: the state of this member, possibly stale.
    S,
}

impl Consistency {
    pub fn is_linearizable(self) -> bool {
        matches!(self, Self::L)
    }
}

#[derive(Clone, Copy, ValueEnum)]
enum Order {
    Ascend,
    Descend,
}

#[derive(Clone, Copy, ValueEnum)]
enum SortBy {
    Key,
    Version,
    Create,
    Modify,
    Value,
}

/// Read a key or a range of keys
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot get myshop/version                      key and value, one per line
  folkmoot get myshop/ --prefix                    all keys with this prefix
  folkmoot get myshop/version --print-value-only   only the value
  folkmoot get jobs/ --prefix --sort-by create --limit 1
                                                   the oldest job
  folkmoot get myshop/ --prefix --min-mod-rev 41   keys changed since 41
  folkmoot get myshop/version --at '10m ago'       as it was then
  folkmoot get myshop/version --rev 41 -w json     at revision 41, as JSON")]
pub struct GetArgs {
    #[command(flatten)]
    interval: IntervalArgs,
    /// Maximum number of keys; 0 for no limit
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    limit: i64,
    /// Read at this revision; 0 for the latest
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    rev: i64,
    /// Read at this time, such as '10m ago', '2026-12-24 18:00' or 2026-12-24T17:00Z; not on etcd
    #[arg(long, value_name = "TIME", conflicts_with = "rev", value_parser = history::time)]
    at: Option<i64>,
    /// Sort order [default: ascend]
    #[arg(long, ignore_case = true)]
    order: Option<Order>,
    /// Sort by this field [default: key]
    #[arg(long, ignore_case = true)]
    sort_by: Option<SortBy>,
    /// Only keys that were last modified at or after this revision
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    min_mod_rev: i64,
    /// Only keys that were last modified at or before this revision
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    max_mod_rev: i64,
    /// Only keys that were created at or after this revision
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    min_create_rev: i64,
    /// Only keys that were created at or before this revision
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    max_create_rev: i64,
    /// Print only the keys
    #[arg(long)]
    keys_only: bool,
    /// Print only the number of keys
    #[arg(long)]
    count_only: bool,
    /// Print only the values
    #[arg(long)]
    print_value_only: bool,
    /// Consistency: l for linearizable; s for serializable, possibly stale
    #[arg(long, default_value = "l")]
    consistency: Consistency,
    /// Ignored; accepted for compatibility with etcdctl: the server sends every large response incrementally
    #[arg(long, hide = true)]
    stream: bool,
}

impl GetArgs {
    /// Returns the request that the flags describe.
    pub fn request(&self) -> Result<Get> {
        if self.at.is_some() {
            return Err(Failure::usage("--at is not available in a transaction, use --rev"));
        }

        let sort = match self.sort_by {
            // Request a sort by key only if `--order` is given: the store already returns keys in ascending order.
            None | Some(SortBy::Key) => self.order.map(|_| SortField::Key),
            Some(SortBy::Version) => Some(SortField::Version),
            Some(SortBy::Create) => Some(SortField::Create),
            Some(SortBy::Modify) => Some(SortField::Mod),
            Some(SortBy::Value) => Some(SortField::Value),
        };

        Ok(Get::new(self.interval.keys()?).options(GetOptions {
            limit: self.limit,
            revision: self.rev,
            sort,
            descending: matches!(self.order, Some(Order::Descend)),
            serializable: !self.consistency.is_linearizable(),
            keys_only: self.keys_only,
            count_only: self.count_only,
            min_mod_revision: self.min_mod_rev,
            max_mod_revision: self.max_mod_rev,
            min_create_revision: self.min_create_rev,
            max_create_revision: self.max_create_rev,
        }))
    }

    pub(super) async fn run(mut self, context: &Context) -> Result<()> {
        if self.print_value_only && (context.printer.is_json() || context.printer.is_fields()) {
            return Err(Failure::usage("--print-value-only is for --write-out=simple only"));
        }
        if self.print_value_only && self.keys_only && !conventions().keys_only_has_empty_values {
            return Err(Failure::usage("--print-value-only cannot be combined with --keys-only"));
        }

        if let Some(time) = self.at.take() {
            self.rev = history::revision_at(&context.store().await?, &self.interval.keys()?, time).await?;
        }
        let request = self.request()?;
        let response = context.store().await?.get(request).await?;

        let show = if self.print_value_only {
            Show::Value
        } else if self.keys_only && !conventions().keys_only_has_empty_values {
            Show::Key
        } else {
            Show::Both
        };
        let text = || {
            if self.count_only {
                return plain::lines([response.count.to_string()]);
            }
            plain::range(&response, show, context.printer.is_hex())
        };
        context.printer.print_response(text, || fields::range(&response), || json::range(&response))
    }
}

/// Set the value of a key
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot put myshop/version 42
  folkmoot put myshop/text < text.txt              value from standard input
  folkmoot put -- myshop/flags --fast              no flags after --
  folkmoot put workers/a up --lease 694d77aa9e38260f
                                                   deleted with the lease
  folkmoot put myshop/version 43 --prev-kv         prints the old value")]
pub struct PutArgs {
    /// Key
    key: OsString,
    /// Value [default: read from standard input]
    #[arg(conflicts_with = "ignore_value", allow_negative_numbers = true)]
    value: Option<OsString>,
    /// Attach the key to the lease with this ID, in hexadecimal
    #[arg(long, value_parser = lease_id, default_value = "0", hide_default_value = true,
        allow_negative_numbers = true)]
    lease: i64,
    /// Print the previous key and value
    #[arg(long)]
    prev_kv: bool,
    /// Keep the current value of the key
    #[arg(long)]
    ignore_value: bool,
    /// Keep the current lease of the key
    #[arg(long)]
    ignore_lease: bool,
}

impl PutArgs {
    /// Returns the request that the flags describe. Calls `missing_value` if no value was given.
    pub fn request(&self, missing_value: impl FnOnce() -> Result<Vec<u8>>) -> Result<Put> {
        let value = match &self.value {
            Some(value) => value.as_bytes().to_vec(),
            None if self.ignore_value => Vec::new(),
            None => missing_value()?,
        };
        Ok(Put::new(self.key.as_bytes(), value).options(PutOptions {
            lease: self.lease,
            prev: self.prev_kv,
            keep_value: self.ignore_value,
            keep_lease: self.ignore_lease,
        }))
    }

    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let request = self.request(|| value_from_stdin("as the second argument or on standard input"))?;
        let response = context.store().await?.put_with(request).await?;
        context.printer.print_response(
            || plain::put(&response, context.printer.is_hex()),
            || fields::put(&response),
            || json::put(&response),
        )
    }
}

/// Reads a value from standard input. Empty input is rejected, because it usually means that the value was forgotten or
/// that an earlier command in the pipeline failed. `alternatives` lists all ways to pass a value, for the error
/// message.
pub fn value_from_stdin(alternatives: &str) -> Result<Vec<u8>> {
    if io::stdin().is_terminal() && conventions().accepts_guesses {
        note("reading the value from the terminal; end it with Ctrl-D, or cancel with Ctrl-C");
    }

    let value = if stdin_is_null()? { Vec::new() } else { input::bytes()? };
    if value.is_empty() {
        return Err(Failure::usage(format!("value missing: pass it {alternatives}; an empty value is ''")));
    }
    Ok(value)
}

/// Whether standard input is a device such as /dev/null, which is typical of background processes. A terminal does not
/// count, because the user can type there.
fn stdin_is_null() -> Result<bool> {
    let stat = rustix::fs::fstat(io::stdin()).map_err(io::Error::from)?;
    let is_device = FileType::from_raw_mode(stat.st_mode) == FileType::CharacterDevice;
    Ok(is_device && !io::stdin().is_terminal())
}

/// Delete a key or a range of keys, and print their number
///
/// Takes one key. Only the spelling `del`, as in etcdctl, takes a second argument: the end of a range.
#[derive(Args)]
#[command(mut_arg("range_end", |end| end.hide(conventions().accepts_guesses)))]
#[command(after_help = "\
Examples:
  folkmoot delete myshop/text
  folkmoot delete jobs/ --prefix                   all keys with this prefix
  folkmoot delete jobs/100 --range-end jobs/200    from 100 on, before 200
  folkmoot delete myshop/text --prev-kv            prints the old value
  folkmoot delete '' --prefix --all-keys           every key of the environment")]
pub struct DelArgs {
    #[command(flatten)]
    interval: IntervalArgs,
    #[command(flatten)]
    consent: AllKeysArgs,
    #[command(flatten)]
    guard: GuardArgs,
    /// Delete all keys from KEY on, and before END
    #[arg(long = "range-end", value_name = "END", conflicts_with = "range_end")]
    end: Option<OsString>,
    /// Print the deleted keys and values
    #[arg(long)]
    prev_kv: bool,
    /// Ignored; accepted for compatibility with etcdctl: a range end needs no confirmation
    #[arg(long, hide = true)]
    range: bool,
}

impl DelArgs {
    /// Returns the request that the flags describe.
    pub fn request(&self) -> Result<Delete> {
        self.consent.check(&self.interval)?;
        let delete = Delete::new(self.keys()?);
        Ok(if self.prev_kv { delete.prev() } else { delete })
    }

    fn keys(&self) -> Result<Keys> {
        self.interval.keys_before(self.end.as_ref().or(self.interval.range_end.as_ref()))
    }

    /// Returns the keys whose deletion needs [`environment_guard::confirm`].
    pub fn unconfirmed(&self) -> Option<Keys> {
        self.guard.unconfirmed(&self.keys().ok()?)
    }

    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let request = self.request()?;
        let end = self.interval.range_end.as_ref().filter(|end| !end.is_empty());
        if let Some(end) = end.filter(|_| conventions().accepts_guesses) {
            let first = self.interval.key.display();
            let end = end.display();
            note(&format!("deleting a range, not two keys: from '{first}' up to '{end}', which is kept"));
        }

        let store = context.store().await?;
        environment_guard::confirm(&store, self.unconfirmed()).await?;
        let response = store.delete(request).await?;
        context.printer.print_response(
            || plain::delete(&response, context.printer.is_hex()),
            || fields::delete(&response),
            || json::delete(&response),
        )
    }
}

/// Compact the history before a revision
///
/// Current values remain. Earlier revisions can no longer be read or watched.
#[derive(Args)]
#[command(
    visible_alias = "compaction",
    after_help = "\
Examples:
  folkmoot compact 1200                            1200 and later stay readable
  folkmoot compact 1200 --physical                 waits for the disk space"
)]
pub struct CompactArgs {
    /// Oldest revision that remains readable
    #[arg(allow_negative_numbers = true)]
    revision: i64,
    /// Wait until the compacted revisions are physically removed
    #[arg(long)]
    physical: bool,
}

impl CompactArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let header = context.store().await?.compact(self.revision, self.physical).await?;
        context.printer.print(
            || plain::lines([format!("compacted revision {}", self.revision)]),
            || json::header_only(header),
        )
    }
}

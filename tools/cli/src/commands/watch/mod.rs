//! Watching: `watch`.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;

use clap::{Arg, Args};
use folkmoot_client::{Client, ErrorKind, Event, EventKind, Header, WatchBatch, Watcher};
use futures_util::StreamExt as _;

use super::kv::IntervalArgs;
use crate::child::{ChildArgs, CredentialArgs, Running, outcome};
use crate::command_line::vocabulary::resembles_subcommand;
use crate::context::Context;
use crate::conventions::conventions;
use crate::failure::{EtcdExit, Failure, Result};
use crate::output::{fields, json, note, plain};
use crate::signals::StopRequests;
use crate::words::quote;

mod interactive;

/// Largest value passed in an environment variable; Linux accepts slightly more.
const VARIABLE_BYTES_MAX: usize = 100 << 10;

/// Print every change of a key or a range of keys until Ctrl-C
///
/// If a member fails, the watch continues at another one, without gaps or duplicates.
///
/// With a command: runs it for each event, one at a time and in order. The command receives the value on
/// standard input, and key, event type (PUT or DELETE) and revision in FOLKMOOT_WATCH_KEY,
/// FOLKMOOT_WATCH_EVENT_TYPE and FOLKMOOT_WATCH_REVISION. If it fails, the watch ends with its exit code.
#[derive(Args)]
#[command(mut_args(without_key))]
#[command(after_help = "\
Each event is printed as PUT or DELETE, the key, and the value, one per line.

Examples:
  folkmoot watch myshop/version                    from now on
  folkmoot watch myshop/ --prefix --prev-kv        with the previous value
  folkmoot watch myshop/ --prefix --rev 41         from revision 41 on
  folkmoot watch jobs/ --prefix -w json            as JSON, one per line
  folkmoot watch proxy.conf -- sh -c 'cat > proxy.conf && ./reload'
                                                   runs at each change
  folkmoot watch -i                                several at once: type
                                                   watch myshop/ --prefix")]
pub struct WatchArgs {
    #[command(flatten)]
    interval: Option<IntervalArgs>,
    /// Read watch commands from standard input, one per line, until end of file
    #[arg(short, long, conflicts_with = "key")]
    interactive: bool,
    /// Command to run for each event, with its arguments, after --
    #[arg(last = true)]
    command: Vec<OsString>,
    /// First revision to watch; 0 for new changes only
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    rev: i64,
    /// Print the previous key and value, too
    #[arg(long)]
    prev_kv: bool,
    /// Print progress notifications while there are no changes
    #[arg(long)]
    progress_notify: bool,
    #[command(flatten)]
    child: ChildArgs,
}

/// Makes the key optional with `--interactive`. Applied through clap's `mut_args`, because `mut_arg` would reorder the
/// arguments.
fn without_key(arg: Arg) -> Arg {
    match arg.get_id().as_str() {
        "key" => arg.required(false).required_unless_present("interactive"),
        _ => arg,
    }
}

impl WatchArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        if self.interactive { interactive::run(context).await } else { self.follow(context).await }
    }

    /// Prints the changes until the process receives a stop request.
    async fn follow(self, context: &Context) -> Result<()> {
        // A watch prints nothing before the first change, so a guessed subcommand would seem to hang.
        if let Some(IntervalArgs { key, .. }) = &self.interval
            && conventions().accepts_guesses
            && resembles_subcommand(key)
        {
            note(&format!("watch has no subcommands, watching this key until Ctrl-C; key={}", key.display()));
        }

        let mut stop_requests = StopRequests::listen_to_all()?;
        let (store, mut watcher) = tokio::select! {
            opened = self.open(context) => opened?,
            () = stop_requests.next() => return Ok(()),
        };

        let child_failed = |failure: Failure| failure.with_etcd_exit(EtcdExit::Error);
        loop {
            let batch = tokio::select! {
                batch = watcher.next() => batch.ok_or_else(|| Failure::new("the watch ended"))?,
                () = stop_requests.next() => return Ok(()),
            };
            let batch = match batch {
                Ok(batch) => batch,
                Err(error) => {
                    return Err(ended(context, &store, error)?.with_etcd_exit(EtcdExit::Interrupted));
                }
            };

            context.printer.print_response(
                || text(&batch, context.printer.is_hex()),
                || fields::watch(&batch),
                || json::watch(&batch, None),
            )?;

            if self.command.is_empty() {
                continue;
            }
            for event in batch.events {
                let mut running = self.start(event)?;
                tokio::select! {
                    biased;
                    () = stop_requests.next() => {
                        running.stop(self.child.kill_after).await?;
                        return Ok(());
                    }
                    status = running.wait() => outcome(status?).map_err(child_failed)?,
                }
            }
        }
    }

    async fn open(&self, context: &Context) -> Result<(Client, Watcher)> {
        let interval = self.interval.as_ref().ok_or_else(|| Failure::usage("key missing"))?;
        let keys = interval.keys()?;
        let store = context.store().await?;

        let mut watch = store.watch(keys);
        if self.rev != 0 {
            watch = watch.from_revision(self.rev);
        }
        if self.prev_kv {
            watch = watch.prev();
        }
        if self.progress_notify {
            watch = watch.progress();
        }

        let watcher =
            watch.open().await.map_err(|error| Failure::from(error).with_etcd_exit(EtcdExit::Interrupted))?;
        Ok((store, watcher))
    }

    /// Starts the command for an event. For existing scripts, also sets etcdctl's environment variables, quoting the
    /// text values as etcdctl does.
    fn start(&self, Event { kind, kv, .. }: Event) -> Result<Running> {
        let kind = match kind {
            EventKind::Put => "PUT",
            EventKind::Delete => "DELETE",
        };
        let revision = kv.mod_revision.to_string();

        let texts = [
            ("FOLKMOOT_WATCH_REVISION", revision.clone()),
            ("FOLKMOOT_WATCH_EVENT_TYPE", kind.to_owned()),
            ("ETCD_WATCH_REVISION", revision),
            ("ETCD_WATCH_EVENT_TYPE", format!("\"{kind}\"")),
            ("ETCD_WATCH_KEY", quote(&kv.key)),
            ("ETCD_WATCH_VALUE", quote(&kv.value)),
        ];

        let mut variables: Vec<_> = texts.iter().map(|(name, text)| (*name, OsStr::new(text))).collect();
        variables.push(("FOLKMOOT_WATCH_KEY", OsStr::from_bytes(&kv.key)));
        variables.retain(|(_, text)| fits_in_variable(text));
        Running::start_with_input(&self.command, variables, CredentialArgs::PASSED, kv.value)
    }
}

/// Returns whether the system can pass `text` in an environment variable.
fn fits_in_variable(text: &OsStr) -> bool {
    text.len() <= VARIABLE_BYTES_MAX && !text.as_bytes().contains(&0)
}
/// Returns the failure that ends the watch. If the watched revision was compacted, also prints a final JSON response
/// that reports this, as etcdctl does.
fn ended(context: &Context, store: &Client, error: folkmoot_client::Error) -> Result<Failure> {
    let ErrorKind::Compacted { compact_revision } = error.kind() else {
        return Ok(error.into());
    };

    let header = Header { cluster_id: store.cluster_id(), ..Header::default() };
    let end = WatchBatch { header, revision: 0, events: Vec::new() };
    context.printer.print(Vec::new, || json::watch(&end, Some(compact_revision)))?;
    Ok(Failure::new(format!(
        "the watch was canceled: etcdserver: mvcc: required revision has been compacted; \
         compact_revision={compact_revision}"
    )))
}

/// Returns the events as text. A batch without events is a progress notification.
fn text(batch: &WatchBatch, hex: bool) -> Vec<u8> {
    if batch.events.is_empty() {
        return plain::lines([format!("progress notify: {}", batch.revision)]);
    }
    batch.events.iter().flat_map(|event| plain::event(event, hex)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_without_events_is_a_progress_notification() {
        let batch = WatchBatch { header: Header::default(), revision: 9, events: Vec::new() };
        assert_eq!(text(&batch, false), b"progress notify: 9\n");
    }
}

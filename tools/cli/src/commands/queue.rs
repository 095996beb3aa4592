//! The operator's view of queues and their dead letters: `queue`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use clap::{Args, Subcommand};
use folkmoot_admin::queues::{self, MessageState, MessageStatus, QueueStatus};
use folkmoot_client::{Client, ErrorKind, RecipeKind};
use serde_json::{Value, json};

use super::catalog::recipe_names;
use super::kv::value_from_stdin;
use crate::context::Context;
use crate::environment;
use crate::failure::{Failure, Result};
use crate::output::{list, note, note_with_environment, plain};

const MESSAGE_TITLES: [&str; 7] = ["ID", "STATE", "BYTES", "ATTEMPTS", "SINCE", "NEXT", "ERROR"];

/// Inspect queues; add, retry or delete messages (experimental)
///
/// A message that fails is delivered again after a growing delay. After its last attempt it becomes a dead
/// letter, and stays until it is retried or deleted.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot queue list
  folkmoot queue show mail                         with attempts and errors
  folkmoot queue retry mail --dead                 after you fix the cause")]
pub struct QueueArgs {
    #[command(subcommand)]
    command: QueueCommand,
    /// Prefix that the queue's clients add to all keys
    #[arg(long, global = true, value_name = "PREFIX", default_value = "", hide_default_value = true)]
    key_prefix: String,
}

#[derive(Subcommand)]
enum QueueCommand {
    /// List the queues with their numbers of messages and dead letters
    #[command(after_help = "Examples:\n  folkmoot queue list\n  folkmoot queue list mail -w json")]
    List {
        /// Only names with this prefix
        #[arg(default_value = "", hide_default_value = true)]
        prefix: String,
    },
    Show(ShowArgs),
    /// Append a message to a queue, and print its id
    #[command(
        after_help = "Examples:\n  folkmoot queue enqueue mail welcome:ann\n  folkmoot queue enqueue mail < task.json"
    )]
    Enqueue {
        /// Name of the queue
        name: String,
        /// Content of the message [default: standard input]
        value: Option<OsString>,
    },
    /// Deliver failed messages again now, with all their attempts; a dead letter gets a new id
    #[command(after_help = "Examples:\n  folkmoot queue retry mail --dead\n  folkmoot queue retry mail ID")]
    #[command(mut_arg("ids", |ids| ids.required_unless_present("dead")))]
    Retry(Selection),
    /// Delete messages or dead letters for good, or with only a name, an empty queue
    #[command(after_help = "\
Examples:
  folkmoot queue delete mail --dead
  folkmoot queue delete mail ID
  folkmoot queue delete mail                       the queue itself")]
    Delete(Selection),
    /// Delete all messages of a queue except its dead letters; work that has begun goes on
    #[command(after_help = "Examples:\n  folkmoot queue purge mail")]
    Purge {
        /// Name of the queue
        name: String,
    },
}

/// List the oldest dead letters and messages of a queue, or print the value of one
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot queue show mail
  folkmoot queue show mail ID > message.bin        the value, unchanged")]
struct ShowArgs {
    /// Name of the queue
    name: String,
    /// Id of the message whose value to print; with -w json, in base64
    id: Option<String>,
    /// Most dead letters, and most messages; 0 for all
    #[arg(long, value_name = "N", default_value_t = 50, conflicts_with = "id")]
    limit: u32,
}

#[derive(Args)]
struct Selection {
    /// Name of the queue
    name: String,
    /// Ids, as printed by `queue show`
    #[arg(conflicts_with = "dead")]
    ids: Vec<String>,
    /// Select all dead letters
    #[arg(long)]
    dead: bool,
}

impl QueueArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let store = &context.store().await?.namespace(&self.key_prefix);
        match &self.command {
            QueueCommand::List { prefix } => print_queues(context, store, prefix).await,
            QueueCommand::Show(args) => args.print(context, store).await,
            QueueCommand::Retry(selection) => {
                let retry =
                    |id: Bytes| async move { queues::retry_message(store, &selection.name, &id).await };
                selection.change(context, store, "retried", retry).await
            }
            QueueCommand::Enqueue { name, value } => {
                let value = match value {
                    Some(value) => value.clone().into_vec(),
                    None => value_from_stdin("after the name or on standard input")?,
                };
                let id = store.enqueue(name, value).await?;
                context.printer.print(|| plain::lines([&id]), || json!({ "id": id }))
            }
            QueueCommand::Purge { name } => {
                let count = queues::purge(store, name).await?;
                context
                    .printer
                    .print(|| plain::lines([format!("{count} deleted")]), || json!({ "deleted": count }))
            }
            QueueCommand::Delete(Selection { name, ids, dead: false }) if ids.is_empty() => {
                queues::delete(store, name).await?;
                context
                    .printer
                    .print(|| plain::lines([format!("Queue {name} deleted")]), || json!({ "queue": name }))
            }
            QueueCommand::Delete(selection) => {
                let delete =
                    |id: Bytes| async move { queues::delete_message(store, &selection.name, &id).await };
                selection.change(context, store, "deleted", delete).await
            }
        }
    }
}

impl Selection {
    /// Changes each selected message on its own, and prints their number.
    async fn change<F: Future<Output = folkmoot_client::Result<()>>>(
        &self,
        context: &Context,
        store: &Client,
        verb: &str,
        change: impl Fn(Bytes) -> F,
    ) -> Result<()> {
        let mut ids: Vec<Bytes> = self.ids.iter().cloned().map(Bytes::from).collect();
        // A mistyped id must change nothing.
        for id in &ids {
            queues::message_status(store, &self.name, id).await?;
        }
        if self.dead {
            let no_limit = 0;
            ids = queues::dead_letter_ids(store, &self.name, no_limit).await?;
        }

        let count = ids.len();
        for (done, id) in ids.into_iter().enumerate() {
            if let Err(error) = change(id).await {
                return Err(Failure::new(format!(
                    "{}; {verb}={done} selected={count}",
                    Failure::from(error).message()
                )));
            }
        }
        context.printer.print(|| plain::lines([format!("{count} {verb}")]), || json!({ verb: count }))
    }
}

impl ShowArgs {
    /// Prints the value of the message `id`, or without an id a table of the oldest dead letters and messages.
    async fn print(&self, context: &Context, store: &Client) -> Result<()> {
        let name = &self.name;
        if let Some(id) = &self.id {
            let message = queues::message_status(store, name, id.as_bytes()).await?;
            if context.printer.is_table() {
                return context.printer.print_list(
                    MESSAGE_TITLES,
                    [message_row(id, &message)],
                    Value::default,
                );
            }
            let mut document = message_document(id, &message);
            document["value"] = BASE64.encode(&message.value).into();
            return context.printer.print(|| message.value.to_vec(), || document);
        }

        let mut ids = queues::dead_letter_ids(store, name, self.limit).await?;
        ids.extend(queues::message_ids(store, name, self.limit).await?);
        let QueueStatus { messages, dead, .. } = queues::status(store, name).await?;
        if ids.is_empty() {
            note_with_environment(&format!(
                "queue is empty, `folkmoot queue list{}` shows all queues; name={name:?}",
                environment::flag()
            ));
        } else if self.limit > 0 && messages.max(dead) > u64::from(self.limit) {
            note(&format!(
                "only the oldest are shown, raise --limit for more; messages={messages} dead={dead}"
            ));
        }

        let mut rows = Vec::new();
        let mut documents = Vec::new();
        for id in ids {
            let message = match queues::message_status(store, name, &id).await {
                // It was acknowledged meanwhile.
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                message => message?,
            };
            let id = String::from_utf8_lossy(&id);
            rows.push(message_row(&id, &message));
            documents.push(message_document(&id, &message));
        }

        context.printer.print_list(MESSAGE_TITLES, rows, || documents.into())
    }
}

async fn print_queues(context: &Context, store: &Client, prefix: &str) -> Result<()> {
    let mut rows = Vec::new();
    let mut documents = Vec::new();
    for name in recipe_names(store, prefix, RecipeKind::Queue).await? {
        let QueueStatus { messages, held, retrying, dead } = match queues::status(store, &name).await {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                note(&format!("queue is not listed: {}; name={name:?}", error.message()));
                continue;
            }
            status => status?,
        };
        documents.push(
            json!({ "name": name, "messages": messages, "held": held, "retrying": retrying, "dead": dead }),
        );
        rows.push([name, messages.to_string(), held.to_string(), retrying.to_string(), dead.to_string()]);
    }

    if rows.is_empty() {
        note_with_environment("no queue found; check --environment, and --key-prefix for a client with one");
    }

    let titles = ["NAME", "MESSAGES", "HELD", "RETRYING", "DEAD"];
    context.printer.print_list(titles, rows, || documents.into())
}

fn state(message: &MessageStatus) -> &'static str {
    match message.state {
        MessageState::Ready => "ready",
        MessageState::Held => "held",
        MessageState::Retrying => "retrying",
        MessageState::Dead => "dead",
    }
}

fn message_row(id: &str, message: &MessageStatus) -> [String; 7] {
    [
        id.to_owned(),
        state(message).to_owned(),
        message.value.len().to_string(),
        message.attempts.to_string(),
        list::time(message.since_ms),
        list::time(message.due_ms),
        message.error.clone().unwrap_or_default(),
    ]
}

fn message_document(id: &str, message: &MessageStatus) -> Value {
    json!({
        "id": id, "state": state(message), "bytes": message.value.len(), "attempts": message.attempts,
        "since_ms": message.since_ms, "due_ms": message.due_ms, "error": message.error,
    })
}

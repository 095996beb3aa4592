//! Queues, their oldest messages, and their dead letters.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use folkmoot_admin::queues::{self, MessageState, MessageStatus, QueueStatus};
use folkmoot_client::unstable::{is_over_limit, limit_reads};
use folkmoot_client::{ErrorKind, RecipeKind};
use serde::Deserialize;
use serde_json::{Value, json};

use super::states::{Filter, Names, States};
use super::{READ_BYTES_MAX, short};
use crate::caller::Caller;
use crate::error::{Error, Result};
use crate::key::Key;
use crate::secret::is_secret;

/// The web page shows this many dead letters, and as many other messages. One call changes at most as many.
const MESSAGES_MAX: u32 = 50;
/// This start of a value is searched for a secret. It is much longer than the part that is shown.
const SEARCHED_BYTES: usize = 2048;

fn counts(QueueStatus { messages, held, retrying, dead }: QueueStatus) -> Value {
    json!({ "messages": messages, "held": held, "retrying": retrying, "dead": dead })
}

/// Returns the queues, each with its message counts.
pub async fn list(caller: &Caller, filter: Filter) -> Result<States> {
    let store = &caller.store()?;
    let read = |name: String| async move { queues::status(store, &name).await.map(counts) };
    Names::of_recipes(store, &filter, RecipeKind::Queue).await?.states(read).await
}

fn describe(queue: &str, id: &[u8], message: &MessageStatus) -> Value {
    let state = match message.state {
        MessageState::Ready => "ready",
        MessageState::Held => "held",
        MessageState::Retrying => "retrying",
        MessageState::Dead => "dead",
    };
    let start = &message.value[..message.value.len().min(SEARCHED_BYTES)];
    let excerpt = (!is_secret(queue.as_bytes(), start)).then(|| short(start));

    json!({
        "id": Key::of(id), "state": state, "size_bytes": message.value.len(), "excerpt": excerpt,
        "attempts": message.attempts, "since_ms": message.since_ms, "error": message.error,
    })
}

#[derive(Deserialize)]
pub struct Get {
    name: String,
}

/// Returns a queue's message counts, and its oldest dead letters and messages, up to the read limit of one call.
pub async fn get(caller: &Caller, Get { name }: Get) -> Result<Value> {
    let store = caller.store()?;
    let status = queues::status(&store, &name).await?;
    let mut ids = queues::dead_letter_ids(&store, &name, MESSAGES_MAX).await?;
    ids.extend(queues::message_ids(&store, &name, MESSAGES_MAX).await?);

    let mut oldest = Vec::new();
    for id in ids {
        match queues::message_status(&store, &name, &id).await {
            Ok(message) => oldest.push(describe(&name, &id, &message)),
            // A receiver has acknowledged it meanwhile.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            // A partial list is no error: the web page compares its length with `counts`, and shows both.
            Err(error) if is_over_limit(&error) => break,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(json!({ "counts": counts(status), "oldest": oldest }))
}

#[derive(Deserialize)]
pub struct Message {
    name: String,
    id: Key,
    reveal: bool,
}

/// Returns a whole message, with its value in Base64. One that looks like a secret has no value unless `reveal` is set.
pub async fn message(caller: &Caller, Message { name, id, reveal }: Message) -> Result<Value> {
    let message = queues::message_status(&caller.store()?, &name, &id.0).await?;
    let is_shown = reveal || !is_secret(name.as_bytes(), &message.value);
    let mut document = describe(&name, &id.0, &message);
    document["value"] = json!(is_shown.then(|| BASE64_STANDARD.encode(&message.value)));
    Ok(document)
}

#[derive(Deserialize)]
pub struct Change {
    name: String,
    action: Action,
    ids: Vec<Key>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    Retry,
    Delete,
}

/// Retries or deletes messages, one after the other. An error says how many were changed before it.
pub async fn change(caller: &Caller, Change { name, action, ids }: Change) -> Result<()> {
    let selected = ids.len();
    if selected > MESSAGES_MAX as usize {
        return Err(Error::invalid(format!("too many messages, use folkmoot queue max={MESSAGES_MAX}")));
    }

    let store = caller.store()?;
    for (changed, Key(id)) in ids.into_iter().enumerate() {
        // Only one message is in memory at a time, so each gets the whole limit.
        let result = match action {
            Action::Retry => limit_reads(READ_BYTES_MAX, queues::retry_message(&store, &name, &id)).await,
            Action::Delete => limit_reads(READ_BYTES_MAX, queues::delete_message(&store, &name, &id)).await,
        };
        if let Err(error) = result {
            let message = format!("{}; changed={changed} selected={selected}", error.message());
            return Err(Error { message, ..error.into() });
        }
    }
    Ok(())
}

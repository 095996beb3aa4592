//! Inspects or deletes a queue, and retries or deletes its messages.

use bytes::Bytes;
use folkmoot_client::unstable::queues::{Attempts, Folder, QueueKeys, new_id};
use folkmoot_client::{
    Client, Compare, Delete, Error, ErrorKind, Is, KeyValue, Order, Put, RecipeKind, Result, SortBy, Txn,
};

/// The numbers of messages in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueStatus {
    /// Messages that are neither acknowledged nor dead.
    pub messages: u64,
    /// Those of them that a receiver holds.
    pub held: u64,
    /// Those of them that have failed, and wait for another delivery.
    pub retrying: u64,
    /// Dead letters.
    pub dead: u64,
}

/// The state of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageState {
    /// It has not been delivered yet.
    Ready,
    /// A receiver holds it.
    Held,
    /// It has failed, and will be delivered again.
    Retrying,
    /// It has used up its attempts, and waits for an operator.
    Dead,
}

/// One message or dead letter. Times are in milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageStatus {
    /// Its content.
    pub value: Bytes,
    /// Its state.
    pub state: MessageState,
    /// Number of its deliveries.
    pub attempts: u32,
    /// Time of the first delivery.
    pub since_ms: Option<i64>,
    /// Earliest time of the next delivery, while it is retrying.
    pub due_ms: Option<i64>,
    /// Why its last attempt has failed.
    pub error: Option<String>,
}

/// The keys of one message or dead letter, at one revision.
struct Stored {
    item: KeyValue,
    attempts_key: Bytes,
    attempts: Option<KeyValue>,
    state: MessageState,
}

impl Stored {
    /// Starts a transaction that applies only if the message has not changed, and has not been delivered meanwhile.
    fn if_unchanged(&self) -> Txn {
        let attempted = self.attempts.as_ref().map_or(0, |kv| kv.mod_revision);
        Txn::new()
            .when(Compare::mod_revision(self.item.key.clone(), Is::Equal, self.item.mod_revision))
            .when(Compare::mod_revision(self.attempts_key.clone(), Is::Equal, attempted))
    }

    fn delete(&self) -> Txn {
        self.if_unchanged()
            .and_then(Delete::new(self.item.key.clone()))
            .and_then(Delete::new(self.attempts_key.clone()))
    }
}

fn error_about(kind: ErrorKind, text: &str, name: &str, id: &[u8]) -> Error {
    Error::new(kind, format!("{text} name={name:?} id={}", id.escape_ascii()))
}

/// Counts the messages of a queue.
pub async fn status(client: &Client, name: &str) -> Result<QueueStatus> {
    let keys = QueueKeys::of(name)?;
    let reads = [keys.items, keys.claims, keys.attempts, keys.dead].map(|folder| folder.all().count_only());
    let [messages, held, attempted, dead] =
        client.get_together(reads).await?.map(|range| range.count.unsigned_abs());
    // A held message has attempts too. Attempts can outlive a message that another client has deleted.
    let retrying = attempted.min(messages).saturating_sub(held);
    Ok(QueueStatus { messages, held, retrying, dead })
}

/// Returns the ids of the oldest messages of a queue, without dead letters. A `limit` of 0 means all.
pub async fn message_ids(client: &Client, name: &str, limit: u32) -> Result<Vec<Bytes>> {
    oldest_ids(client, &QueueKeys::of(name)?.items, limit).await
}

/// Returns the ids of the oldest dead letters of a queue. A `limit` of 0 means all.
pub async fn dead_letter_ids(client: &Client, name: &str, limit: u32) -> Result<Vec<Bytes>> {
    oldest_ids(client, &QueueKeys::of(name)?.dead, limit).await
}

/// Reads a message or dead letter, without delivering it.
///
/// # Errors
/// [`NotFound`](ErrorKind::NotFound) if the queue has none with this id.
pub async fn message_status(client: &Client, name: &str, id: &[u8]) -> Result<MessageStatus> {
    let Stored { item, attempts, state, .. } = stored_message(client, &QueueKeys::of(name)?, id).await?;
    let attempts = attempts.as_ref().map(Attempts::parse).unwrap_or_default();
    let attempts = if state == MessageState::Held { attempts } else { attempts.without_claim() };
    // A consumer that stops gives its message back without a delay.
    let state =
        if state == MessageState::Retrying && attempts.due_ms == 0 { MessageState::Ready } else { state };
    Ok(MessageStatus {
        value: item.value,
        state,
        attempts: attempts.count,
        since_ms: (attempts.count > 0).then_some(attempts.since_ms),
        due_ms: (state == MessageState::Retrying).then_some(attempts.due_ms),
        error: attempts.error,
    })
}

/// Gives a failed message all its attempts again, and makes it due. A dead letter joins the end of the queue, with
/// a new id.
///
/// # Errors
/// As for [`delete_message`].
pub async fn retry_message(client: &Client, name: &str, id: &[u8]) -> Result<()> {
    let keys = QueueKeys::of(name)?;
    let retry = |message: &Stored| match message.state {
        MessageState::Dead => {
            let KeyValue { value, lease, .. } = &message.item;
            message.delete().and_then(Put::new(keys.items.key(new_id().as_bytes()), value).lease(*lease))
        }
        _ => message.if_unchanged().and_then(Delete::new(message.attempts_key.clone())),
    };
    change_message(client, &keys, id, retry).await
}

/// Deletes a message or dead letter.
///
/// # Errors
/// [`NotFound`](ErrorKind::NotFound) if the queue has none with this id; [`Conflict`](ErrorKind::Conflict) if a
/// receiver holds it, or it has changed during the call.
pub async fn delete_message(client: &Client, name: &str, id: &[u8]) -> Result<()> {
    change_message(client, &QueueKeys::of(name)?, id, Stored::delete).await
}

/// Deletes all messages of a queue except its dead letters, and returns their number. Work that has begun goes on.
///
/// # Errors
/// [`NotFound`](ErrorKind::NotFound) if there is no such queue.
pub async fn purge(client: &Client, name: &str) -> Result<u64> {
    let keys = QueueKeys::of(name)?;
    let deletion = Txn::new()
        .and_then(keys.items.all().count_only())
        .and_then(Delete::new(keys.items.range()))
        .and_then(Delete::new(keys.attempts.range()));
    let deleted = client.commit(deletion).await?.get(0).map_or(0, |items| items.count.unsigned_abs());
    if deleted == 0 {
        check_exists(client, name).await?;
    }
    Ok(deleted)
}

/// Deletes an empty queue from [`Client::recipes`].
///
/// # Errors
/// [`NotFound`](ErrorKind::NotFound) if there is no such queue;
/// [`FailedPrecondition`](ErrorKind::FailedPrecondition) if it has a message or a dead letter.
pub async fn delete(client: &Client, name: &str) -> Result<()> {
    let keys = QueueKeys::of(name)?;
    let deletion = Txn::new()
        .when(Compare::absent(keys.items.range()))
        .when(Compare::absent(keys.dead.range()))
        .and_then(Delete::new(keys.attempts.range()))
        .and_then(Delete::new(keys.dead_attempts.range()));
    if !client.commit(deletion).await?.succeeded {
        let QueueStatus { messages, dead, .. } = status(client, name).await?;
        let text = "queue is not empty, purge it and delete its dead letters first";
        let text = format!("{text} name={name:?} messages={messages} dead={dead}");
        return Err(Error::new(ErrorKind::FailedPrecondition, text));
    }

    check_exists(client, name).await?;
    client.delete(Delete::new(RecipeKind::Queue.key(name))).await.map(drop)
}

async fn check_exists(client: &Client, name: &str) -> Result<()> {
    if client.get(RecipeKind::Queue.key(name)).await?.count == 0 {
        let text = format!("queue not found, check its name name={name:?}");
        return Err(Error::new(ErrorKind::NotFound, text));
    }
    Ok(())
}

/// Reads a message, and commits the transaction that `change` builds for it. Fails with `Conflict` if a receiver
/// holds the message, or the transaction's conditions fail.
async fn change_message(
    client: &Client,
    keys: &QueueKeys,
    id: &[u8],
    change: impl FnOnce(&Stored) -> Txn,
) -> Result<()> {
    let message = stored_message(client, keys, id).await?;
    if message.state != MessageState::Held && client.commit(change(&message)).await?.succeeded {
        return Ok(());
    }

    let text = "message is in use by another client, try again later";
    Err(error_about(ErrorKind::Conflict, text, &keys.name, id))
}

async fn oldest_ids(client: &Client, folder: &Folder, limit: u32) -> Result<Vec<Bytes>> {
    let oldest = folder.all().keys_only().sort(SortBy::Mod, Order::Ascending).limit(limit.into());
    Ok(client.get_bounded(oldest).await?.kvs.iter().map(|kv| folder.id(kv)).collect())
}

/// Reads all keys of a message at one revision, and derives its state. A dead letter with this id takes precedence.
async fn stored_message(client: &Client, keys: &QueueKeys, id: &[u8]) -> Result<Stored> {
    let folders = [&keys.items, &keys.claims, &keys.attempts, &keys.dead, &keys.dead_attempts];
    let ranges = client.get_together(folders.map(|folder| folder.get(id))).await?;
    let [item, claim, attempts, dead, dead_attempts] = ranges.map(|mut range| range.kvs.pop());

    if let Some(item) = dead {
        let attempts_key = keys.dead_attempts.key(id);
        return Ok(Stored { item, attempts_key, attempts: dead_attempts, state: MessageState::Dead });
    }

    let item = item
        .ok_or_else(|| error_about(ErrorKind::NotFound, "message not found, check its id", &keys.name, id))?;
    let state = match (&claim, &attempts) {
        (Some(_), _) => MessageState::Held,
        (None, Some(_)) => MessageState::Retrying,
        (None, None) => MessageState::Ready,
    };
    Ok(Stored { item, attempts_key: keys.attempts.key(id), attempts, state })
}

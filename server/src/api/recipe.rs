//! Common part of the `Lock` and `Election` services: a queue of keys under a prefix, ordered by creation.
//!
//! Both use ordinary keys and calls, so they interoperate with client-side locks and elections. As in etcd, errors from
//! the underlying calls are returned with the code `UNKNOWN`.

use std::sync::Arc;

use bytes::Bytes;
use folkmoot_core::auth::{Auth, Call, Caller};
use folkmoot_core::error::Error;
use folkmoot_core::event::EventKind;
use folkmoot_core::mvcc::DeleteRangeRequest;
use folkmoot_core::types::KeyRange;
use folkmoot_core::watch::CreateRequest;
use folkmoot_proto::{etcdserverpb as pb, mvccpb};
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request as Op;
use tokio::task::JoinHandle;
use tonic::{Request, Status};

use super::checks::caller_of;
use super::kv::Kv;
use crate::limits::{Client, call_of_stream, despite_cancellation};
use crate::member::NodeHandle;
use crate::wire::{Received, prefix_end, without_code};

/// Wire number of the watch filter that drops put events.
const FILTER_NO_PUT: i32 = 0;
/// The create revision that a comparison sees for a missing key.
const NOT_CREATED: i64 = 0;

/// The building blocks of locks and elections: KV, lease and watch calls made on this member on behalf of one caller.
#[derive(Clone)]
pub struct Recipe {
    node: NodeHandle,
    kv: Arc<Kv>,
    caller: Caller,
}

impl Recipe {
    /// Creates a `Recipe` that acts as an anonymous caller.
    pub fn new(node: NodeHandle) -> Self {
        Self { kv: Arc::new(Kv::new(node.clone())), node, caller: Caller::Anonymous }
    }

    /// Returns a copy that acts as the caller of `request`.
    pub fn of<T>(&self, request: &Request<T>) -> Self {
        Self { caller: caller_of(request), ..self.clone() }
    }

    /// Returns a closure that checks whether a caller is allowed to read the keys under `prefix`.
    pub fn read_check(prefix: &Bytes) -> impl Fn(&Auth, &Caller) -> Result<(), Error> + use<> {
        let range = KeyRange::from_wire(prefix.clone(), prefix_end(prefix));
        move |state, caller| state.check(caller, &Call::Watch(&range))
    }

    /// Returns the handle of the member.
    pub fn node(&self) -> &NodeHandle {
        &self.node
    }

    /// Runs a transaction that executes `then` if the key's create revision equals `revision`, and `otherwise` if not.
    /// A `revision` of 0 matches a missing key.
    pub async fn if_created_at(
        &self,
        key: &Bytes,
        revision: i64,
        then: Vec<Op>,
        otherwise: Vec<Op>,
    ) -> Result<pb::TxnResponse, Status> {
        let compare = pb::Compare {
            result: CompareResult::Equal as i32,
            target: CompareTarget::Create as i32,
            key: key.clone(),
            target_union: Some(TargetUnion::CreateRevision(revision)),
            range_end: Bytes::new(),
        };
        let ops = |ops: Vec<Op>| ops.into_iter().map(|op| pb::RequestOp { request: Some(op) }).collect();
        let request = pb::TxnRequest { compare: vec![compare], success: ops(then), failure: ops(otherwise) };
        self.kv.txn(&self.caller, Received::from_message(request)).await.map_err(code_lost)
    }

    /// Runs `then`, which must create `key`, if the key is missing, and `otherwise` if it exists. Returns the response,
    /// and a guard if the key is new. If this future is dropped, a proposed transaction still completes, and any key
    /// that it created is then deleted.
    pub async fn join_queue(
        &self,
        key: &Bytes,
        then: Vec<Op>,
        otherwise: Vec<Op>,
    ) -> Result<(pb::TxnResponse, Option<QueueEntry>), Status> {
        let recipe = self.clone();
        let key = key.clone();
        let join = async move {
            let joined = recipe.if_created_at(&key, NOT_CREATED, then, otherwise).await?;
            let entry = joined.succeeded.then(|| QueueEntry::new(recipe, key, revision_of(&joined)));
            Ok((joined, entry))
        };
        call_of_stream(Client::current(), async { despite_cancellation(join).await }).await
    }

    /// Reads a range, linearizably.
    pub async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        // Hold a concurrency permit only during the read, so that calls waiting in the queue do not use up the permits.
        call_of_stream(Client::current(), self.kv.range(&self.caller, request)).await.map_err(code_lost)
    }

    /// Deletes a key.
    pub async fn delete(&self, key: Bytes) -> Result<pb::DeleteRangeResponse, Status> {
        let request = pb::DeleteRangeRequest { key, ..pb::DeleteRangeRequest::default() };
        self.kv.delete_range(&self.caller, Received::from_message(request)).await.map_err(code_lost)
    }

    /// Checks that the caller may still read and delete its queue key.
    fn check_own_key(&self, auth: &Auth, key: &Bytes) -> Result<(), Error> {
        let read_and_delete = DeleteRangeRequest { key: key.clone(), range_end: Bytes::new(), prev_kv: true };
        auth.check(&self.caller, &Call::DeleteRange(&read_and_delete))
    }

    /// Deletes the queue key of a call that has ended early, unless the key has been created again.
    async fn leave_queue(&self, key: Bytes, created: i64) -> Result<(), Status> {
        let deletion = pb::DeleteRangeRequest { key: key.clone(), ..pb::DeleteRangeRequest::default() };
        let ops = vec![Op::RequestDeleteRange(deletion)];
        let Err(error) = self.if_created_at(&key, created, ops.clone(), vec![]).await else { return Ok(()) };

        if self.check_own_key(&self.node.authenticator().load(), &key).is_ok() {
            return Err(error);
        }

        // The caller could write this key when it joined, and has lost its login or its permission since. If the key
        // stayed, it would become the holder and block everyone behind it.
        let member = Self { caller: Caller::Member, ..self.clone() };
        member.if_created_at(&key, created, ops, vec![]).await.map(drop)
    }

    /// Returns the lease for a key: the client's, or a new 60-second lease if the client gave none.
    pub async fn lease(&self, lease: i64) -> Result<i64, Status> {
        const TTL_SECONDS: i64 = 60;
        if lease != 0 {
            return Ok(lease);
        }
        let granted = super::lease::grant(&self.node, &self.caller, None, 0, TTL_SECONDS)
            .await
            .map_err(without_code)?;
        Ok(granted.id.get())
    }

    /// Waits until no key under the prefix is older than `created`. Watches only the caller's immediate predecessor, so
    /// that a release wakes one waiter.
    async fn wait_until_first(&self, prefix: &Bytes, key: &Bytes, created: i64) -> Result<(), Status> {
        loop {
            let last_before = pb::RangeRequest {
                limit: 1,
                sort_order: SortOrder::Descend as i32,
                sort_target: SortTarget::Create as i32,
                max_create_revision: created - 1,
                ..under(prefix)
            };
            let response = self.range(last_before).await?;
            let Some(predecessor) = response.kvs.into_iter().next() else { return Ok(()) };

            let revision = response.header.map_or(0, |header| header.revision);
            let may_read = Self::read_check(prefix);
            // A waiter that can only read would become a holder that can't unlock.
            let may_wait = |auth: &Auth| may_read(auth, &self.caller).and(self.check_own_key(auth, key));
            tokio::select! {
                deleted = self.wait_deleted(predecessor.key, revision) => deleted?,
                error = self.node.authenticator().until_denied(may_wait) => {
                    return Err(without_code(error));
                }
            }
        }
    }

    /// Waits until a key is deleted, at this revision or later.
    async fn wait_deleted(&self, key: Bytes, revision: i64) -> Result<(), Status> {
        let mut stream = self.node.watches().open();
        let request = CreateRequest {
            key,
            start_revision: revision,
            filters: vec![FILTER_NO_PUT],
            ..CreateRequest::default()
        };
        // No permission check is needed: the range request that found the key has passed one.
        stream.create(request, None);

        loop {
            let frame = stream.next().await.ok_or_else(|| without_code(Error::Stopped))?;
            if frame.events().any(|(event, _)| event.kind == EventKind::Delete) {
                return Ok(());
            }
            if frame.canceled {
                return Err(without_code(Error::Compacted));
            }
        }
    }
}

/// Replaces the status code of an error by `UNKNOWN`, as etcd does.
fn code_lost(status: Status) -> Status {
    match status.code() {
        tonic::Code::DeadlineExceeded => status,
        // Limits that etcd does not have keep their code.
        tonic::Code::ResourceExhausted if status.message().starts_with("folkmoot:") => status,
        _ => Status::unknown(status.message()),
    }
}

/// Returns a range request for all keys under a prefix.
pub fn under(prefix: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest { key: prefix.clone(), range_end: prefix_end(prefix), ..pb::RangeRequest::default() }
}

/// Returns a range request for the oldest key under a prefix.
pub fn first_under(prefix: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        limit: 1,
        sort_order: SortOrder::Ascend as i32,
        sort_target: SortTarget::Create as i32,
        ..under(prefix)
    }
}

/// Returns the key prefix of the queue with this name.
pub fn queue_prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Returns a lease's queue key: the prefix followed by the lease id in signed, unpadded hex.
pub fn queue_key(prefix: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    [prefix, format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
}

/// Returns the first key-value pair in the response to the transaction's operation number `index`; `None` if that
/// operation is not a range, or has matched no key.
pub fn first_of(response: &pb::TxnResponse, index: usize) -> Option<mvccpb::KeyValue> {
    match response.responses.get(index)?.response.as_ref()? {
        pb::response_op::Response::ResponseRange(range) => range.kvs.first().cloned(),
        _ => None,
    }
}

/// Returns the revision in the header of a transaction's response.
pub fn revision_of(response: &pb::TxnResponse) -> i64 {
    response.header.as_ref().map_or(0, |header| header.revision)
}

/// A key in a queue. Dropping it deletes the key, so that a call that ends early leaves the queue.
pub struct QueueEntry {
    recipe: Recipe,
    key: Bytes,
    /// Create revision of the key.
    created: i64,
    deletes_on_drop: bool,
}

impl QueueEntry {
    /// Creates a guard for a key that has been in the queue since the revision `created`.
    pub fn new(recipe: Recipe, key: Bytes, created: i64) -> Self {
        Self { recipe, key, created, deletes_on_drop: true }
    }

    /// Keeps the key in the queue.
    pub fn keep(mut self) {
        self.deletes_on_drop = false;
    }

    /// Waits until the key is the oldest under `prefix`, and returns a read of it. Returns `None` if the key was deleted
    /// meanwhile, for example because its lease expired. If the wait fails, the key leaves the queue.
    pub async fn wait(self, prefix: &Bytes) -> Result<Option<pb::RangeResponse>, Status> {
        let result = self.read_when_first(prefix).await;
        let deletion = result.is_err().then(|| self.start_deletion());
        self.keep();

        // A client that retries at once must not find the old key, and then lose it to this deletion.
        if let Some(deletion) = deletion {
            let _ = deletion.await;
        }
        result
    }

    async fn read_when_first(&self, prefix: &Bytes) -> Result<Option<pb::RangeResponse>, Status> {
        self.recipe.wait_until_first(prefix, &self.key, self.created).await?;

        let own_key =
            pb::RangeRequest { key: self.key.clone(), keys_only: true, ..pb::RangeRequest::default() };
        let response = self.recipe.range(own_key).await?;
        let is_queued = response.kvs.first().is_some_and(|kv| kv.create_revision == self.created);
        Ok(is_queued.then_some(response))
    }

    /// Deletes the key in a task that outlives the call.
    fn start_deletion(&self) -> JoinHandle<()> {
        let recipe = self.recipe.clone();
        let key = self.key.clone();
        let created = self.created;
        let delete = async move {
            if let Err(error) = recipe.leave_queue(key, created).await {
                tracing::warn!(%error, "cannot delete a queue key, it stays until its lease expires");
            }
        };
        tokio::spawn(call_of_stream(Client::current(), delete))
    }
}

impl Drop for QueueEntry {
    fn drop(&mut self) {
        if self.deletes_on_drop {
            self.start_deletion();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_keys_contain_the_lease_in_hex() {
        assert_eq!(&queue_key(b"jobs/", 0x1f)[..], b"jobs/1f");
        assert_eq!(&queue_key(b"jobs/", -0x1f)[..], b"jobs/-1f");
    }
}

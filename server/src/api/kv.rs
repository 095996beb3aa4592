//! The `KV` service.

use bytes::Bytes;
use folkmoot_core::auth::{Auth, Call, Caller};
use folkmoot_core::codec;
use folkmoot_core::command::{Command, Kind};
use folkmoot_core::error::{Error, Failure};
use folkmoot_core::limits::{RESPONSE_BYTES_LIGHT, RESPONSE_BYTES_MAX, TXN_DEPTH_MAX};
use folkmoot_core::mvcc::{
    self, LazyDeleteRange, LazyResponse, LazyTxn, RangeRequest, RequestOp, TxnRequest, TxnResponse, validate,
};
use folkmoot_core::node::Reply;
use folkmoot_proto::etcdserverpb as pb;
use tonic::Status;

use super::checks::check_quota;
use super::response_stream::while_permitted;
use crate::counters::Operation;
use crate::limits::{
    Limit, RequestContext, WorkLength, exceeded, in_background, limited, read_in_background,
};
use crate::member::{NodeHandle, Work};
use crate::read::{self, RangeOutput};
use crate::wire::{CallError, Received, ResponseStream, status};

/// The `KV` service.
pub struct Kv {
    node: NodeHandle,
}

impl Kv {
    /// Creates the service on this member.
    pub fn new(node: NodeHandle) -> Self {
        Self { node }
    }

    /// Reads a range.
    pub async fn range(
        &self,
        caller: &Caller,
        request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        let request = self.checked_range(request).await?;

        let read = |request| read::range(&self.node, request);
        let authenticator = self.node.authenticator();
        let reading = authenticator.read("Range", caller, request, |range| Call::Range(range), read);
        let response = reading.await.map_err(status)?;
        Ok(codec::kv::range_to_wire(response, self.node.bare_header()))
    }

    /// Reads a range. A large response is returned as a stream of encoded chunks (`Pieces`) of one message.
    pub async fn range_or_pieces(
        &self,
        caller: &Caller,
        request: pb::RangeRequest,
    ) -> Result<RangeOutput<pb::RangeResponse>, Status> {
        let measured = self.node.metrics().read(Operation::Range);
        let request = self.checked_range(request).await?;
        if self.node.limits().range_bytes > 0 {
            let success = vec![RequestOp::Range(request.clone())];
            self.check_range_bytes(caller, &TxnRequest { success, ..TxnRequest::default() }).await?;
        }

        // Pieces are sent after this call returns, so their stream checks the permission again.
        let may_read = read_check(request.clone());
        let read = |request| read::range_or_pieces(&self.node, request);
        let authenticator = self.node.authenticator();
        let response = authenticator.read("Range", caller, request, |range| Call::Range(range), read).await?;
        measured.succeeded();

        Ok(match response {
            RangeOutput::Whole(response) => {
                RangeOutput::Whole(codec::kv::range_to_wire(response, self.node.bare_header()))
            }
            RangeOutput::Pieces(pieces) => {
                RangeOutput::Pieces(while_permitted(&self.node, caller, pieces, may_read))
            }
        })
    }

    /// Reads a range and streams the result as several messages.
    pub async fn range_stream(
        &self,
        caller: &Caller,
        request: pb::RangeRequest,
    ) -> Result<ResponseStream<pb::RangeStreamResponse>, Status> {
        let request = self.checked_range(request).await?;

        let may_read = read_check(request.clone());
        let read = |request| read::range_stream(self.node.clone(), request);
        let authenticator = self.node.authenticator();
        let stream =
            authenticator.read("RangeStream", caller, request, |range| Call::Range(range), read).await?;
        Ok(while_permitted(&self.node, caller, stream, may_read))
    }

    /// Validates a range request, and waits until this member can serve it at the requested consistency.
    async fn checked_range(&self, request: pb::RangeRequest) -> Result<RangeRequest, Status> {
        let request = codec::kv::range_from_wire(request);
        validate::check_range(&request).map_err(status)?;

        self.node.budgets().prefixes.count(&request.key, None);
        self.start_read(request.serializable).await.map_err(status)?;
        Ok(request)
    }

    /// Writes a key.
    pub async fn put(
        &self,
        caller: &Caller,
        request: Received<pb::PutRequest>,
    ) -> Result<pb::PutResponse, Status> {
        let put = codec::kv::put_from_wire(request.message);
        check_quota(&self.node, caller, validate::quota_cost_put(&put)).await.map_err(status)?;
        validate::check_put(&put).map_err(status)?;

        self.node.budgets().prefixes.count(&put.key, Some(request.encoded.len()));
        let estimated_bytes = self.node.reader().put_work_bytes(&put);
        let work = Work { estimated_bytes, needs_allowance: put.ignore_value };
        let command = write_command(Kind::Put, request.encoded);
        match self.node.propose_for_key(caller, &put.key, work, command).await? {
            Reply::Put(response) => Ok(codec::kv::put_to_wire(response, self.node.bare_header())),
            other => unreachable!("unexpected reply to a put: {other:?}"),
        }
    }

    /// Deletes a range of keys.
    pub async fn delete_range(
        &self,
        caller: &Caller,
        request: Received<pb::DeleteRangeRequest>,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        let delete = codec::kv::delete_range_from_wire(request.message);
        validate::check_delete_range(&delete).map_err(status)?;

        self.node.budgets().prefixes.count(&delete.key, Some(request.encoded.len()));
        // The response will contain the deleted values, so reject the request now if they are too large.
        if delete.prev_kv {
            let success = vec![RequestOp::DeleteRange(delete.clone())];
            let as_txn = TxnRequest { success, ..TxnRequest::default() };
            self.check_reads(caller, &as_txn, RESPONSE_BYTES_MAX).await.map_err(status)?;
        }

        let command = write_command(Kind::DeleteRange, request.encoded);
        let reply = match self.node.propose_for_key(caller, &delete.key, Work::default(), command).await? {
            Reply::DeleteRange(reply) => reply,
            other => unreachable!("unexpected reply to a deletion: {other:?}"),
        };

        let response = self.complete(reply, LazyDeleteRange::complete).await.map_err(status)?;
        Ok(codec::kv::delete_range_to_wire(response, self.node.bare_header()))
    }

    /// Runs a transaction.
    pub async fn txn(
        &self,
        caller: &Caller,
        request: Received<pb::TxnRequest>,
    ) -> Result<pb::TxnResponse, Status> {
        let txn = codec::kv::txn_from_wire(request.message);
        check_quota(&self.node, caller, validate::quota_cost_txn(&txn)).await.map_err(status)?;
        self.check_txn(&txn).map_err(status)?;

        let read_only = validate::is_read_only(&txn);
        let has_several_ops = txn.success.len() > 1 || txn.failure.len() > 1;
        // A read-only transaction with one range has a higher limit, which `read::txn` checks.
        if !read_only || has_several_ops {
            self.check_reads(caller, &txn, RESPONSE_BYTES_MAX).await.map_err(status)?;
        }
        self.check_range_bytes(caller, &txn).await?;

        let response = if read_only {
            self.read_txn(caller, txn).await?
        } else {
            self.propose_txn(caller, txn, request.encoded).await?
        };
        Ok(codec::kv::txn_to_wire(response, self.node.bare_header()))
    }

    /// Runs a read-only transaction on this member.
    async fn read_txn(&self, caller: &Caller, txn: TxnRequest) -> Result<TxnResponse, Status> {
        let measured = self.node.metrics().read(Operation::ReadonlyTxn);
        if let Some(RequestOp::Range(first)) = txn.success.first() {
            let written_bytes = None;
            self.node.budgets().prefixes.count(&first.key, written_bytes);
        }
        self.start_read(validate::is_serializable(&txn)).await.map_err(status)?;

        let read = |txn| read::txn(&self.node, txn);
        let reading = self.node.authenticator().read("Txn", caller, txn, |txn| Call::Txn(txn), read);
        let response = reading.await.map_err(status)?;
        measured.succeeded();
        Ok(response)
    }

    /// Sends a transaction that may write through the log. `encoded` is the message that `txn` was decoded from.
    async fn propose_txn(
        &self,
        caller: &Caller,
        txn: TxnRequest,
        encoded: Bytes,
    ) -> Result<TxnResponse, Status> {
        let key = first_written_key(&txn).cloned().unwrap_or_default();
        self.node.budgets().prefixes.count(&key, Some(encoded.len()));

        let command = write_command(Kind::Txn, encoded);
        let work_bytes = self.node.reader().txn_work_bytes(&txn);
        // A transaction that will be denied does no work when it is applied.
        let does_work = work_bytes > 0 && self.node.authenticator().may_use_keys(caller, &txn);
        let estimated_bytes = if does_work { work_bytes } else { 0 };
        let work = Work { estimated_bytes, needs_allowance: mvcc::work::needs_allowance(&txn) };
        // Free the decoded transaction before waiting on Raft: it can be much larger than the encoded message.
        drop(txn);

        let reply = match self.node.propose_for_key(caller, &key, work, command).await? {
            Reply::Txn(reply) => reply,
            other => unreachable!("unexpected reply to a transaction: {other:?}"),
        };
        self.complete(reply, LazyTxn::complete).await.map_err(status)
    }

    /// Compacts the history.
    pub async fn compact(
        &self,
        caller: &Caller,
        request: pb::CompactionRequest,
    ) -> Result<pb::CompactionResponse, CallError> {
        let encoded = Received::from_message(request).encoded;
        let result = self.node.propose(caller, Command::new(Kind::Compact, encoded)).await;
        if request.physical {
            match result {
                Ok(_) => self.node.disk().storage().garbage_collected(request.revision).await?,
                // As in etcd, wait for any compaction in progress even though this request was rejected.
                Err(CallError::Request(Error::Compacted)) => {
                    self.node.disk().storage().garbage_idle().await?
                }
                // The error is returned below.
                Err(_) => {}
            }
        }

        match result? {
            Reply::Compact { revision } => Ok(pb::CompactionResponse { header: self.node.header(revision) }),
            other => unreachable!("unexpected reply to a compaction: {other:?}"),
        }
    }

    /// Waits for a read index, unless the read is serializable. A learner rejects linearizable reads.
    async fn start_read(&self, serializable: bool) -> Result<(), CallError> {
        if serializable {
            return Ok(());
        }
        if self.node.status().learner() {
            return Err(Error::NotSupportedForLearner.into());
        }
        self.node.read_index().await
    }

    /// Validates a transaction, including its depth and its number of operations. Counts a limit that it exceeds.
    fn check_txn(&self, txn: &TxnRequest) -> Result<(), Error> {
        if depth(txn) > TXN_DEPTH_MAX {
            limited(Limit::TxnDepth);
            return Err(Error::TooManyOps);
        }

        let checked = validate::check_txn(txn, self.node.settings().config.max_txn_ops);
        if checked == Err(Error::TooManyOps) {
            limited(Limit::TxnOps);
        }
        checked
    }

    /// Rejects reads larger than `--max-range-bytes`, if that is set.
    async fn check_range_bytes(&self, caller: &Caller, reads: &TxnRequest) -> Result<(), CallError> {
        let bytes_max = self.node.limits().range_bytes;
        if bytes_max == 0 {
            return Ok(());
        }

        Box::pin(self.check_reads(caller, reads, bytes_max)).await.map_err(|error| match error {
            CallError::Request(Error::ResponseTooLarge) => exceeded(Limit::RangeBytes, bytes_max),
            other => other,
        })
    }

    /// Refuses a transaction that would read more than `bytes_max`, before it is proposed.
    async fn check_reads(
        &self,
        caller: &Caller,
        request: &TxnRequest,
        bytes_max: usize,
    ) -> Result<(), CallError> {
        // Skip the check if the caller lacks permission, because a size error would leak information about the keys.
        // The transaction will be denied when it is applied.
        if !self.node.authenticator().may_use_keys(caller, request) {
            return Ok(());
        }
        // No value is larger than a request, so a few single keys cannot exceed the limit.
        if mvcc::reads_little(request, self.node.settings().config.max_request_bytes, bytes_max) {
            return Ok(());
        }

        let reader = self.node.reader();
        // Check on this thread up to a small size. Only larger reads need a blocking thread.
        let result = match reader.check_txn_reads(request, RESPONSE_BYTES_LIGHT.min(bytes_max)) {
            Err(Failure::Request(Error::ResponseTooLarge)) => {
                let request = request.clone();
                read_in_background(WorkLength::Long, reader, move |reader| {
                    reader.check_txn_reads(&request, bytes_max)
                })
                .await
            }
            result => result,
        };
        result.map_err(|failure| self.node.failed(failure))
    }

    /// Completes the response to a write by loading the values that it returns. Takes the cheapest way that fits:
    /// on this thread, on a blocking thread under a small limit, or there after waiting for a turn for large responses.
    async fn complete<P: Clone + Send + 'static, R: Send + 'static>(
        &self,
        reply: LazyResponse<P>,
        complete: fn(LazyResponse<P>) -> Result<R, Failure>,
    ) -> Result<R, CallError> {
        let failed = |failure| self.node.failed(failure);
        if reply.is_light() {
            return complete(reply).map_err(failed);
        }

        if let Some(small) = reply.within(read::LIGHT_BYTES_MAX) {
            match in_background(WorkLength::Long, move || complete(small)).await {
                // The response exceeds the small limit. Build it again below, within the budget for large ones.
                Err(Failure::Request(Error::AppliedWithoutResponse)) => {}
                result => return result.map_err(failed),
            }
        }

        self.node.budgets().large_response(RESPONSE_BYTES_MAX).await;
        in_background(WorkLength::Long, move || complete(reply)).await.map_err(failed)
    }
}

/// Returns the command for a write, with the id of the current call.
fn write_command(kind: Kind, body: Bytes) -> Command {
    let id = RequestContext::with(|call| call.write_id.take()).flatten();
    Command { id, ..Command::new(kind, body) }
}

/// Returns a closure that checks whether a caller may read `range`.
fn read_check(range: RangeRequest) -> impl Fn(&Auth, &Caller) -> Result<(), Error> {
    move |state, caller| state.check(caller, &Call::Range(&range))
}

/// Returns the key of the first put or deletion in either branch, including nested transactions.
fn first_written_key(txn: &TxnRequest) -> Option<&Bytes> {
    txn.success.iter().chain(&txn.failure).find_map(|op| match op {
        RequestOp::Put(put) => Some(&put.key),
        RequestOp::DeleteRange(delete) => Some(&delete.key),
        RequestOp::Txn(inner) => first_written_key(inner),
        RequestOp::Range(_) | RequestOp::Unset => None,
    })
}

/// Returns a transaction's nesting depth, which is 1 if nothing is nested. The decoder limits the depth, so this
/// recursion is safe.
fn depth(txn: &TxnRequest) -> usize {
    let nested = txn.success.iter().chain(&txn.failure).map(|op| match op {
        RequestOp::Txn(inner) => depth(inner),
        _ => 0,
    });
    1 + nested.max().unwrap_or(0)
}

//! Keys and values: reads, writes, transactions, compaction.

pub(crate) mod options;
mod txn;
mod types;

pub(crate) use options::GetOptions;
pub use options::{Delete, Get, Keys, Order, Put, SortBy};
pub use txn::{ClientTxn, Compare, Is, Op, OpResponse, Txn, TxnResponse};
pub use types::{DeleteResponse, Event, EventKind, GetResponse, Header, KeyValue, PutResponse};

use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::kv_client::KvClient;

use crate::client::Client;
use crate::error::Result;
use crate::transport::{CallOptions, Consistency, Method, Safety};

impl Client {
    /// Reads one key or a range of keys.
    ///
    /// The request is retried on other members until the request timeout expires.
    ///
    /// # Errors
    /// [`Compacted`](crate::ErrorKind::Compacted) if the requested revision has been compacted;
    /// [`StaleRead`](crate::ErrorKind::StaleRead) if a serializable read reaches only members whose data is older than
    /// what this client has already seen.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn get(&self, get: impl Into<Get>) -> Result<GetResponse> {
        let get = get.into();
        let consistency =
            if get.is_serializable() { Consistency::Serializable } else { Consistency::Linearizable };
        let call = CallOptions::new(Safety::Read, consistency);
        let response: pb::RangeResponse =
            self.connections()?.unary_kv(call, Method::Range, &get.wire(self.keys())).await?;
        Ok(GetResponse::from_wire(response, self.keys()))
    }

    /// Stores a value under a key. The put applies at most once, although it may be sent to several members.
    ///
    /// # Errors
    /// [`Ambiguous`](crate::ErrorKind::Ambiguous) if the outcome stays unknown: the put may have been applied.
    /// [`ResourceExhausted`](crate::ErrorKind::ResourceExhausted) if the store has reached its space quota.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<PutResponse> {
        self.put_with(Put::new(key, value)).await
    }

    /// Stores a value under a key, with options such as a lease.
    ///
    /// # Errors
    /// As for [`Client::put`]; [`LeaseNotFound`](crate::ErrorKind::LeaseNotFound) if the lease does not exist.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn put_with(&self, put: Put) -> Result<PutResponse> {
        let call = CallOptions::new(Safety::Once, Consistency::Linearizable);
        let response = self.connections()?.unary_kv(call, Method::Put, &put.wire(self.keys())).await?;
        Ok(PutResponse::from_wire(response, self.keys()))
    }

    /// Deletes one key or a range of keys.
    ///
    /// # Errors
    /// [`Ambiguous`](crate::ErrorKind::Ambiguous) if the outcome stays unknown: the keys may have been deleted.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn delete(&self, delete: impl Into<Delete>) -> Result<DeleteResponse> {
        let call = CallOptions::new(Safety::Once, Consistency::Linearizable);
        let message = delete.into().wire(self.keys());
        let response = self.connections()?.unary_kv(call, Method::DeleteRange, &message).await?;
        Ok(DeleteResponse::from_wire(response, self.keys()))
    }

    /// Starts a transaction. Nothing is sent before [`ClientTxn::commit`].
    pub fn txn(&self) -> ClientTxn {
        ClientTxn::new(self.clone())
    }

    /// Commits a transaction. It applies at most once.
    ///
    /// # Errors
    /// [`Ambiguous`](crate::ErrorKind::Ambiguous) if the outcome stays unknown: the transaction may have been applied.
    /// [`TooManyOps`](crate::ErrorKind::TooManyOps) if it has more operations than the store allows.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn commit(&self, txn: Txn) -> Result<TxnResponse> {
        let safety = if txn.is_read() { Safety::Read } else { Safety::Once };
        self.commit_as(txn, safety).await
    }

    /// Commits a transaction that is safe to retry, because its conditions make applying it twice harmless.
    pub(crate) async fn commit_idempotent(&self, txn: Txn) -> Result<TxnResponse> {
        self.commit_as(txn, Safety::Idempotent).await
    }

    async fn commit_as(&self, txn: Txn, safety: Safety) -> Result<TxnResponse> {
        let call = CallOptions::new(safety, txn.consistency());
        let response = self.connections()?.unary_kv(call, Method::Txn, &txn.wire(self.keys())).await?;
        Ok(TxnResponse::from_wire(response, self.keys()))
    }

    /// Discards the history before this revision. With `physical`, waits until the member has freed the space.
    ///
    /// # Errors
    /// [`Compacted`](crate::ErrorKind::Compacted) if the revision has been compacted already;
    /// [`InvalidArgument`](crate::ErrorKind::InvalidArgument) if it is in the future.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn compact(&self, revision: i64, physical: bool) -> Result<Header> {
        let message = pb::CompactionRequest { revision, physical };
        let rpc = |channel, request| async move { KvClient::new(channel).compact(request).await };
        let response: pb::CompactionResponse =
            self.connections()?.unary(CallOptions::once(), message, rpc).await?;
        Ok(response.header.into())
    }

    /// Returns the current revision of the store, using a read that transfers no keys.
    pub(crate) async fn revision(&self, keys: &Keys) -> Result<i64> {
        // Use the caller's own keys, because its role might not be allowed to read any others.
        Ok(self.get(Get::new(keys.clone()).limit(1).count_only()).await?.header.revision)
    }
}

//! Reads and writes of keys and values.

use folkmoot_client as sdk;

use crate::client::Client;
use crate::error::BridgeError;
use crate::ffi_guard::ffi_future;

impl Client {
    /// Reads one key or a range of keys. The request is retried at other members until the request timeout.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn get(&self, get: sdk::Get) -> Result<sdk::GetResponse, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.get(get).await?) }).await
    }

    /// Stores a value under a key. The put applies at most once; if its outcome stays unknown, the error is `AMBIGUOUS`.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied. This is true of all writes.
    pub async fn put(&self, put: sdk::Put) -> Result<sdk::PutResponse, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.put_with(put).await?) }).await
    }

    /// Deletes one key or a range of keys. The request applies at most once, like a put.
    pub async fn delete(&self, delete: sdk::Delete) -> Result<sdk::DeleteResponse, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.delete(delete).await?) }).await
    }

    /// Commits a transaction. It applies at most once, like a put.
    pub async fn commit(&self, txn: sdk::Txn) -> Result<sdk::TxnResponse, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.commit(txn).await?) }).await
    }

    /// Discards the history before this revision. With `physical`, waits until the member has freed the space.
    pub async fn compact(&self, revision: i64, physical: bool) -> Result<sdk::Header, BridgeError> {
        let client = self.sdk()?;
        ffi_future(async { Ok(client.compact(revision, physical).await?) }).await
    }
}

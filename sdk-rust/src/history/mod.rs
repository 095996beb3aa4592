//! Time and author of changes. Only Folkmoot stores them: on etcd, these calls fail with `FailedPrecondition`.

mod changes;
mod clock_check;

use bytes::Bytes;
use folkmoot_proto::folkmootpb as pb;
use folkmoot_proto::folkmootpb::history_client::HistoryClient;

use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Delete, Is, Keys, Op, Put};
use crate::transport::CallOptions;

pub(crate) use changes::ChangeFilter;
pub use changes::{ChangeCursor, ChangesPage, DeletionsPage, KeyChange, MemberEvent, RevisionMeta};

/// Message of the error that [`needs_folkmoot`] returns.
const UNSUPPORTED: &str = "member is etcd or an older Folkmoot, which records no times, authors or activity";

/// One change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct KeyVersion {
    /// Revision of the change.
    pub revision: i64,
    /// The value; `None` for a deletion.
    pub value: Option<Bytes>,
    /// Lease of the key, or of the deleted key; 0 for none.
    pub lease: i64,
    /// Time on the leader, in milliseconds since 1970; `None` if time and author were not recorded.
    pub time_ms: Option<i64>,
    /// The authenticated user; empty without authentication.
    pub user: String,
    /// IP address of the client; empty for the expiry of a lease, and for a Unix socket.
    pub address: String,
}

impl KeyVersion {
    /// Returns `user@address`, or the part of it that is known.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn author(&self) -> String {
        author(&self.user, &self.address)
    }
}

fn author(user: &str, address: &str) -> String {
    format!("{user}@{address}").trim_matches('@').to_owned()
}

/// The revision that was current at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RevisionAt {
    /// Newest revision that was written at or before the time.
    pub revision: i64,
    /// Revision at which the leader's clock stepped back, if the time may therefore be ambiguous.
    pub clock_step: Option<i64>,
}

/// Returns whether a call has failed because the store lacks Folkmoot's own services.
pub(crate) fn is_from_etcd(error: &Error) -> bool {
    error.message().starts_with("unknown service")
}

impl Error {
    /// Returns whether the store lacks the call, as etcd lacks Folkmoot's own services.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn is_unsupported_by_store(&self) -> bool {
        is_from_etcd(self) || self.message().starts_with("unknown method") || self.message() == UNSUPPORTED
    }
}

/// Explains the error of a store that lacks Folkmoot's own services.
pub(crate) fn needs_folkmoot(error: Error) -> Error {
    match error.is_unsupported_by_store() {
        true => error.with_message(UNSUPPORTED.into()),
        false => error,
    }
}

impl Client {
    /// Returns the last `limit` versions of a key, or all with 0, newest first. Compaction removes old versions.
    ///
    /// # Errors
    /// [`FailedPrecondition`](ErrorKind::FailedPrecondition) on etcd.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn history(&self, key: impl AsRef<[u8]>, limit: u32) -> Result<Vec<KeyVersion>> {
        self.history_at(key, 0, limit).await
    }

    /// As [`Client::history`], up to a revision; 0 means the latest.
    pub async fn history_at(
        &self,
        key: impl AsRef<[u8]>,
        revision: i64,
        limit: u32,
    ) -> Result<Vec<KeyVersion>> {
        self.all_versions(key.as_ref(), revision, limit, |value| value).await
    }

    /// As [`Client::history`], with all values emptied.
    pub(crate) async fn history_without_values(&self, key: &[u8], limit: u32) -> Result<Vec<KeyVersion>> {
        self.all_versions(key, 0, limit, |_| Bytes::new()).await
    }

    /// Reads up to `limit` versions of a key in pages, from `revision` backwards. With 0, there is no limit, and the
    /// read starts at the latest revision. Each value passes through `map_value` when its page arrives.
    async fn all_versions(
        &self,
        key: &[u8],
        revision: i64,
        limit: u32,
        map_value: fn(Bytes) -> Bytes,
    ) -> Result<Vec<KeyVersion>> {
        let limit = if limit == 0 { i64::MAX } else { limit.into() };
        let mut request = pb::VersionsRequest { key: self.keys().key(key), max_revision: revision, limit };
        let mut versions = Vec::new();
        loop {
            let page = self.versions_page(request.clone()).await.map_err(needs_folkmoot)?;
            request.limit -= page.versions.len() as i64;
            request.max_revision = page.versions.last().map_or(0, |last| last.revision - 1);

            versions.extend(page.versions.into_iter().map(|version| KeyVersion {
                revision: version.revision,
                value: if version.deleted { None } else { Some(map_value(version.value)) },
                lease: version.lease,
                time_ms: Some(version.time_ms).filter(|time| *time != 0),
                user: version.user,
                address: version.address,
            }));

            if !page.more || request.limit <= 0 || request.max_revision <= 0 {
                return Ok(versions);
            }
        }
    }

    /// Reads one page of versions.
    pub(crate) async fn versions_page(&self, request: pb::VersionsRequest) -> Result<pb::VersionsResponse> {
        let rpc = |channel, request| async move {
            HistoryClient::new(channel).max_decoding_message_size(usize::MAX).versions(request).await
        };
        self.connections()?.unary(CallOptions::read(), request, rpc).await
    }

    /// Returns the tenant that wrote each of `puts`, in their order. A put is a key within `keys` and its revision. The
    /// list may cover only the first puts. It is empty if the store does not offer the call, as etcd and its proxy.
    pub(crate) async fn writers(&self, keys: &Keys, puts: &[(&[u8], i64)]) -> Result<Vec<String>> {
        let (key, range_end) = keys.wire(self.keys());
        let puts =
            puts.iter().map(|&(key, revision)| pb::KeyRevision { key: self.keys().key(key), revision });
        let request = pb::WritersRequest { key, range_end, puts: puts.collect() };

        let rpc = |channel, request| async move {
            match HistoryClient::new(channel).writers(request).await {
                Err(status) if status.code() == tonic::Code::Unimplemented => {
                    Ok(tonic::Response::new(pb::WritersResponse::default()))
                }
                outcome => outcome,
            }
        };
        Ok(self.connections()?.unary(CallOptions::read(), request, rpc).await?.tenants)
    }

    /// Finds the revision at a time, in milliseconds since 1970, for a read of `keys`.
    ///
    /// # Errors
    /// [`FailedPrecondition`](ErrorKind::FailedPrecondition) if the history begins later, and on etcd.
    pub async fn revision_at(&self, keys: &Keys, time_ms: i64) -> Result<RevisionAt> {
        let (key, _range_end) = keys.wire(self.keys());
        let request = pb::RevisionAtRequest { key, time_ms };
        let rpc = |channel, request| async move { HistoryClient::new(channel).revision_at(request).await };
        let response =
            self.connections()?.unary(CallOptions::read(), request, rpc).await.map_err(needs_folkmoot)?;
        Ok(RevisionAt {
            revision: response.revision,
            clock_step: Some(response.clock_step_revision).filter(|step_revision| *step_revision != 0),
        })
    }

    /// Gives a key the value and the lease that it had at the revision `to`, or else before its last change. Deletes it
    /// if that version is a deletion. Returns the restored version.
    ///
    /// # Errors
    /// [`NotFound`](ErrorKind::NotFound) if there is no such version, or if `to` is not before the key's last change;
    /// [`LeaseNotFound`](ErrorKind::LeaseNotFound) if the version's lease has ended; [`Conflict`](ErrorKind::Conflict)
    /// if the key changes meanwhile.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn undo(&self, key: impl AsRef<[u8]>, to: Option<i64>) -> Result<KeyVersion> {
        let key = key.as_ref();
        let refuse = |kind, why: &str| Error::new(kind, format!("{why} key=\"{}\"", key.escape_ascii()));
        let missing = || refuse(ErrorKind::NotFound, "key has no such earlier version, or it is compacted");

        let last = self.history(key, 1).await?.pop().ok_or_else(missing)?;
        let to = to.unwrap_or(last.revision - 1);
        if !(1..last.revision).contains(&to) {
            return Err(missing());
        }
        let version = self.history_at(key, to, 1).await?.pop().ok_or_else(missing)?;

        let restore: Op = match &version.value {
            Some(value) => Put::new(key, value).lease(version.lease).into(),
            None => Delete::new(key).into(),
        };
        // If the last change was a deletion, the key is absent, and its mod revision compares as 0.
        let mod_revision = if last.value.is_some() { last.revision } else { 0 };
        let unchanged = Compare::mod_revision(key, Is::Equal, mod_revision);

        match self.txn().when(unchanged).and_then(restore).commit().await {
            Ok(response) if response.succeeded => Ok(version),
            Ok(_) => Err(refuse(ErrorKind::Conflict, "key has changed meanwhile, read its history again")),
            // Without its lease, the key of a lock or an instance would stay forever.
            Err(error) if error.kind() == ErrorKind::LeaseNotFound => Err(refuse(
                error.kind(),
                "the lease of this version has ended, put its value to keep it without one",
            )),
            Err(error) => Err(error),
        }
    }
}

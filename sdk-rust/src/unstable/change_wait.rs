//! Waits for a change without receiving it, for a server that calls the store on behalf of its own clients.

use std::time::Duration;

use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::watch_client::WatchClient;
use folkmoot_proto::etcdserverpb::watch_request::RequestUnion;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use tonic::Code;

use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::Keys;
use crate::transport::{CallOptions, status};

/// Larger watch responses count as a change without being received.
const EVENTS_BYTES_MAX: usize = 16 << 10;

/// Waits up to `timeout` for a change in `ranges` after the revision `after`. If `after` is 0, returns at once. Returns
/// a recent revision for the next call. Unlike a watcher, it needs no memory for the events of a large revision.
pub async fn changed(client: &Client, ranges: &[Keys], after: i64, timeout: Duration) -> Result<i64> {
    let start_revision = if after > 0 { after.saturating_add(1) } else { 0 };
    let requests = Vec::from_iter(ranges.iter().map(|keys| {
        let (key, range_end) = keys.wire(client.keys());
        let create = pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    }));

    // An endless request would keep its connection open, also after the client is dropped.
    // The sender is dropped when this function returns, which ends the request stream.
    let (_until_return, returned) = tokio::sync::oneshot::channel::<()>();
    let returned = &returned.shared();
    let rpc = |channel, mut request: tonic::Request<Vec<pb::WatchRequest>>| async move {
        request.metadata_mut().insert("hasleader", tonic::metadata::MetadataValue::from_static("true"));
        let request = request
            .map(|requests| stream::iter(requests).chain(stream::pending()).take_until(returned.clone()));
        WatchClient::new(channel).max_decoding_message_size(EVENTS_BYTES_MAX).watch(request).await
    };
    let mut responses = client.connections()?.unary(CallOptions::read(), requests, rpc).await?;

    let mut revision = after;
    let until = tokio::time::Instant::now() + timeout;
    while let Ok(Some(response)) = tokio::time::timeout_at(until, responses.next()).await {
        let response = match response {
            // The response exceeds `EVENTS_BYTES_MAX`, which counts as a change.
            Err(status) if status.code() == Code::OutOfRange => break,
            response => response.map_err(|error| status::error(error, ""))?,
        };
        // A watch that was cancelled by a compaction may have missed a change, so it counts as one below.
        if response.canceled && response.compact_revision == 0 {
            return Err(Error::new(ErrorKind::FailedPrecondition, response.cancel_reason));
        }

        revision = response.header.map_or(revision, |header| header.revision);
        // Any response but the confirmation of a watch counts as a change.
        let has_changed = !response.created;
        // After a restore, `after` may lie in the future.
        let is_restored = revision < after;
        if has_changed || after <= 0 || is_restored {
            break;
        }
    }
    Ok(revision)
}

//! The `Witness` service, and the probe with which clients confirm its reports (decision 98).

use folkmoot_core::error::Error;
use folkmoot_proto::etcdserverpb::RangeResponse;
use folkmoot_proto::folkmootpb as pb;
use futures_util::{StreamExt as _, stream};
use http::HeaderMap;
use tonic::{Request, Response, Status};

use super::Answer;
use crate::member::NodeHandle;
use crate::wire::{ResponseStream, status};

/// Marks a `Range` call that only asks whether this member can serve a linearizable read.
const PROBE_HEADER: &str = "folkmoot-probe";

/// Returns whether a `Range` call is a probe.
pub fn is_probe(metadata: &HeaderMap) -> bool {
    metadata.contains_key(PROBE_HEADER)
}

/// Answers a probe, with `needs_quorum` once a read would be linearizable. It reads no key, so it needs no user and
/// leaves no audit line.
///
/// # Errors
/// Those of a linearizable read.
pub async fn probe(node: &NodeHandle, needs_quorum: bool) -> Result<RangeResponse, Status> {
    if needs_quorum {
        node.read_index().await.map_err(status)?;
    }
    Ok(RangeResponse::default())
}

/// The `Witness` service.
pub struct Witness {
    node: NodeHandle,
}

impl Witness {
    /// Creates the service on this member.
    pub fn new(node: NodeHandle) -> Self {
        Self { node }
    }
}

#[tonic::async_trait]
impl pb::witness_server::Witness for Witness {
    type SilentMembersStream = ResponseStream<pb::SilentMember>;

    async fn silent_members(
        &self,
        _: Request<pb::SilentMembersRequest>,
    ) -> Answer<Self::SilentMembersStream> {
        let mut changes = self.node.status().silent_members();
        changes.mark_changed();
        let lists = stream::unfold(changes, |mut changes| async move {
            changes.changed().await.ok()?;
            let ids = changes.borrow_and_update().to_vec();
            Some((stream::iter(ids), changes))
        });
        let reports = lists.flatten().map(|id| Ok(pb::SilentMember { id: id.0 }));

        let mut stopping = self.node.lifecycle().stopping();
        let stopped = async move { drop(stopping.wait_for(|stopping| *stopping).await) };
        let end = stream::once(async { Err(status(Error::Stopped)) });
        Ok(Response::new(reports.take_until(stopped).chain(end).boxed()))
    }
}

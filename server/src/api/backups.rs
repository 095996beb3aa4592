//! The `Backups` service: a full backup on request.

use folkmoot_core::auth::Call;
use folkmoot_proto::folkmootpb as pb;
use tonic::{Request, Response, Status};

use super::{Answer, caller_of};
use crate::member::NodeHandle;
use crate::wire::status;

/// The `Backups` service.
pub struct Backups {
    node: NodeHandle,
}

impl Backups {
    /// Creates the service on this member.
    pub fn new(node: NodeHandle) -> Self {
        Self { node }
    }
}

#[tonic::async_trait]
impl pb::backups_server::Backups for Backups {
    async fn back_up(&self, request: Request<pb::BackUpRequest>) -> Answer<pb::BackUpResponse> {
        self.node.authenticator().check("BackUp", &caller_of(&request), &Call::Maintain).map_err(status)?;
        let response = crate::backup::request(&self.node).await.map_err(Status::failed_precondition)?;
        Ok(Response::new(response))
    }
}

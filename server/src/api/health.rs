//! The gRPC health service. It supports only the empty service name. A check fails while the member is out of service.

use folkmoot_core::error::Error;
use folkmoot_proto::health::health_check_response::ServingStatus;
use folkmoot_proto::health::{HealthCheckRequest, HealthCheckResponse, health_server};
use futures_util::{StreamExt as _, stream};
use tonic::{Request, Response, Status};

use super::Answer;
use crate::member::NodeHandle;
use crate::wire::{ResponseStream, status};

/// The gRPC health service.
pub struct Health {
    node: NodeHandle,
}

impl Health {
    /// Creates the service on this member.
    pub fn new(node: NodeHandle) -> Self {
        Self { node }
    }
}

#[tonic::async_trait]
impl health_server::Health for Health {
    async fn check(&self, request: Request<HealthCheckRequest>) -> Answer<HealthCheckResponse> {
        if !request.into_inner().service.is_empty() {
            return Err(Status::not_found("unknown service"));
        }
        let serving = match self.node.status().out_of_service() {
            Some(_) => ServingStatus::NotServing,
            None => ServingStatus::Serving,
        };
        Ok(Response::new(HealthCheckResponse { status: serving as i32 }))
    }

    type WatchStream = ResponseStream<HealthCheckResponse>;

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Answer<Self::WatchStream> {
        let is_known_service = request.into_inner().service.is_empty();
        let serving = if is_known_service { ServingStatus::Serving } else { ServingStatus::ServiceUnknown };
        let current_status = stream::once(async move { Ok(HealthCheckResponse { status: serving as i32 }) });

        let mut stopping = self.node.lifecycle().stopping();
        // The status does not change until the server stops, which ends the stream.
        let end = stream::once(async move {
            let _ = stopping.wait_for(|stopping| *stopping).await;
            Err(status(Error::Stopped))
        });
        Ok(Response::new(current_status.chain(end).boxed()))
    }
}

//! The gRPC health service. It supports only the empty service name. It is not serving while the member is out of service.

use folkmoot_core::error::Error;
use folkmoot_proto::health::health_check_response::ServingStatus;
use folkmoot_proto::health::{HealthCheckRequest, HealthCheckResponse, health_server};
use futures_util::{StreamExt as _, stream};
use tonic::{Request, Response, Status};

use super::Answer;
use crate::member::{NodeHandle, Outage};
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
        Ok(Response::new(response(self.node.status().out_of_service())))
    }

    type WatchStream = ResponseStream<HealthCheckResponse>;

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Answer<Self::WatchStream> {
        let statuses = if request.into_inner().service.is_empty() {
            let mut outages = self.node.status().outages();
            outages.mark_changed();
            let statuses = stream::unfold(outages, |mut outages| async move {
                outages.changed().await.ok()?;
                let outage = *outages.borrow_and_update();
                Some((Ok(response(outage)), outages))
            });
            statuses.boxed()
        } else {
            let unknown = HealthCheckResponse { status: ServingStatus::ServiceUnknown as i32 };
            stream::iter([Ok(unknown)]).chain(stream::pending()).boxed()
        };

        let mut stopping = self.node.lifecycle().stopping();
        let stopped = async move { drop(stopping.wait_for(|stopping| *stopping).await) };
        let end = stream::once(async { Err(status(Error::Stopped)) });
        Ok(Response::new(statuses.take_until(stopped).chain(end).boxed()))
    }
}

fn response(outage: Option<Outage>) -> HealthCheckResponse {
    let status = if outage.is_some() { ServingStatus::NotServing } else { ServingStatus::Serving };
    HealthCheckResponse { status: status as i32 }
}

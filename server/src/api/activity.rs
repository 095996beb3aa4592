//! The `Activity` service: the busiest clients and prefixes of this member.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::Duration;

use folkmoot_core::auth::Call;
use folkmoot_proto::folkmootpb as pb;
use tonic::{Request, Response, Status};

use super::{Answer, caller_of};
use crate::member::NodeHandle;
use crate::wire::status;

const DURATION_MS_MAX: u32 = 60_000;
const ROWS_MAX: u32 = 1000;

/// The `Activity` service.
pub struct Activity {
    node: NodeHandle,
}

impl Activity {
    /// Creates the service on this member.
    pub fn new(node: NodeHandle) -> Self {
        Self { node }
    }
}

#[tonic::async_trait]
impl pb::activity_server::Activity for Activity {
    async fn top(&self, request: Request<pb::TopRequest>) -> Answer<pb::TopResponse> {
        self.node.authenticator().check("Top", &caller_of(&request), &Call::Maintain).map_err(status)?;
        let pb::TopRequest { duration_ms, limit } = request.into_inner();
        if duration_ms > DURATION_MS_MAX {
            return Err(Status::invalid_argument(format!(
                "measurement must not exceed a minute duration_ms={duration_ms}"
            )));
        }

        let budgets = self.node.budgets();
        let limit = limit.min(ROWS_MAX) as usize;
        let busy = || Status::resource_exhausted("too many measurements are running, retry later");
        let measurement = budgets.prefixes.measure().ok_or_else(busy)?;

        // Without a duration, `before` stays empty, so the response has each client's totals and no prefixes.
        let mut before = HashMap::new();
        let mut prefixes = Vec::new();
        if duration_ms > 0 {
            before.extend(budgets.connections.busiest(usize::MAX));
            tokio::time::sleep(Duration::from_millis(duration_ms.into())).await;
            prefixes = measurement.busiest(limit);
        }

        let clients = budgets.connections.busiest(usize::MAX).into_iter().map(|(name, now)| {
            let before = before.get(&name).copied().unwrap_or_default();
            let (address, user) = name;
            pb::ClientActivity {
                address: address.map(|address| address.to_canonical().to_string()).unwrap_or_default(),
                user: user.as_deref().unwrap_or_default().to_owned(),
                // The counts of a connection move to another name when it logs in.
                calls: now.calls.saturating_sub(before.calls),
                received_bytes: now.received_bytes.saturating_sub(before.received_bytes),
                sent_bytes: now.sent_bytes.saturating_sub(before.sent_bytes),
                connections: now.connections as u64,
                watches: now.watches as u64,
            }
        });

        let mut clients: Vec<_> = clients.filter(|client| client.calls + client.connections > 0).collect();
        clients.sort_by_key(|client| Reverse((client.calls, client.sent_bytes)));
        clients.truncate(limit);
        Ok(Response::new(pb::TopResponse { header: self.node.header_now(), clients, prefixes }))
    }
}

//! The `Upgrade` service: the switch to a new format, at the request of an operator.

use std::time::Duration;

use folkmoot_core::auth::Call;
use folkmoot_core::error::Error;
use folkmoot_core::format::newest_entry_format;
use folkmoot_core::node::{FINALIZE_WITHIN, Input};
use folkmoot_proto::folkmootpb as pb;
use tokio::time::{Instant, sleep};
use tonic::{Request, Response, Status};

use super::{Answer, caller_of};
use crate::member::NodeHandle;
use crate::wire::status;

/// Time for the commit of a switch that was proposed at the last moment.
const COMMIT_WITHIN: Duration = Duration::from_secs(1);
/// Pause between two looks at the format.
const POLL_PAUSE: Duration = Duration::from_millis(20);

/// The `Upgrade` service.
pub struct Upgrade {
    node: NodeHandle,
}

impl Upgrade {
    /// Creates the service on this member.
    pub fn new(node: NodeHandle) -> Self {
        Self { node }
    }

    /// Requests the switch to `format`, and waits until this member has applied it.
    async fn switch_to(&self, format: u64) -> Result<(), Status> {
        let published = self.node.status();
        if published.leader() != Some(self.node.member_id()) {
            return Err(status(Error::NotLeader));
        }

        self.node.core().notify(Input::Finalize);
        let deadline = Instant::now() + FINALIZE_WITHIN + COMMIT_WITHIN;
        while published.entry_format() < format {
            if Instant::now() >= deadline {
                return Err(Status::failed_precondition(format!(
                    "not all members have confirmed the new format in time: each must run this release and reach \
                     the leader; check with 'folkmoot upgrade status' format={format}"
                )));
            }
            sleep(POLL_PAUSE).await;
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl pb::upgrade_server::Upgrade for Upgrade {
    async fn finalize(&self, request: Request<pb::FinalizeRequest>) -> Answer<pb::FinalizeResponse> {
        self.node.authenticator().check("Finalize", &caller_of(&request), &Call::Maintain).map_err(status)?;

        let previous_format = self.node.status().entry_format();
        let format = newest_entry_format();
        if previous_format < format {
            self.switch_to(format).await?;
        }
        Ok(Response::new(pb::FinalizeResponse { header: self.node.header_now(), format, previous_format }))
    }
}

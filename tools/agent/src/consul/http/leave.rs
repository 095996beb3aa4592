//! `agent/leave`: withdraws the node with its instances and sessions, and ends the agent.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::scopes::Scopes;
use super::{Api, STEP_TIME_MAX};
use crate::error::{Error, Result};

/// Time for the response to be sent before the listeners close.
const RESPONSE_TIME: Duration = Duration::from_millis(500);

/// All requests share one attempt, which goes on if their clients disconnect.
#[derive(Default)]
pub(super) struct Departure {
    requested: Notify,
    outcome: watch::Sender<Option<Result<()>>>,
}

impl Api {
    /// Starts to leave, and waits until the store has confirmed it.
    pub(super) async fn request_leave(&self, scopes: &Scopes) -> Result<()> {
        scopes.require_leave()?;
        if !self.config.may_leave {
            return Err(Error::invalid(
                "this agent shares its process with the store, stop both with Ctrl-C",
            ));
        }

        self.departure.requested.notify_one();
        let mut outcomes = self.departure.outcome.subscribe();
        let outcome = outcomes.wait_for(Option::is_some).await.ok().and_then(|outcome| outcome.clone());
        outcome.ok_or_else(|| Error::internal("the agent has stopped"))?
    }

    /// Fails once the agent leaves, because a change would not be published.
    pub(super) fn require_presence(&self) -> Result<()> {
        if self.local.has_left() {
            return Err(Error::unavailable("the agent is leaving, retry after its next start"));
        }
        Ok(())
    }

    /// Ends when the agent has left. It also ends in an outage, which must not keep a host from shutting down.
    pub async fn leave_on_request(self: Arc<Self>) {
        self.departure.requested.notified().await;
        tracing::info!("agent leaves on request");

        let withdrawal = async {
            let records = self.local.leave().await;
            if let Some(store) = &self.kv {
                Box::pin(store.leave()).await?;
            }
            records
        };
        let outcome = timeout(STEP_TIME_MAX, withdrawal).await;
        let outcome = outcome.unwrap_or_else(|_| Err(Error::internal("no response from the store")));
        let outcome = outcome.map_err(|error| {
            let text = "the agent stops, but its records and sessions may stay until they expire; end the \
                        sessions through another agent, with session/node/NODE and session/destroy/ID";
            tracing::error!(%error, "{text}");
            Error::internal(format!("{text}: {error}"))
        });

        self.departure.outcome.send_replace(Some(outcome));
        sleep(RESPONSE_TIME).await;
    }
}

//! Gives a failed release another try (CF-26).

use crate::error::{ErrorKind, Result};
use crate::kv::{Delete, Put};
use crate::recipes::config::namespace::{Config, HEAD};
use crate::recipes::config::releases::ledger::{self, Head};
use crate::recipes::config::releases::states::{Findings, Track};
use crate::recipes::config::rules::ReleaseState;

impl Config {
    /// Clears the failure of the newest release, so that all readers try it again. Returns a revision for
    /// [`Config::wait`].
    ///
    /// # Errors
    /// [`FailedPrecondition`](ErrorKind::FailedPrecondition) if it has not failed; [`NotFound`](ErrorKind::NotFound) if
    /// the namespace does not exist; [`Conflict`](ErrorKind::Conflict) if a release appeared during the call.
    ///
    /// # Cancel safety
    /// If the future is dropped, the failure may or may not be cleared.
    pub async fn retry(&self) -> Result<i64> {
        let snapshot = self.snapshot().await?;
        let mut failed = Track::ALL.to_vec();
        failed.retain(|track| snapshot.verdict(*track).failure.is_some());
        if failed.is_empty() && snapshot.ledger.0.is_empty() {
            return Err(self.not_found());
        }
        if failed.is_empty() {
            return Err(self.refusal("the newest release has not failed, so there is nothing to retry"));
        }

        let head = Head { retries: snapshot.head.retries.wrapping_add(1), ..snapshot.head.clone() };
        let mut txn =
            self.if_same_head(&snapshot)?.and_then(Put::new(self.own_key(HEAD)?, ledger::encode(&head)));
        for track in failed {
            let key = self.own_key(track.key_name())?;
            txn = match snapshot.verdict(track).state {
                ReleaseState::Failed => {
                    let needs_check = Findings::read(snapshot.state_key(track)).needs_check;
                    txn.and_then(Put::new(
                        key,
                        ledger::encode(&Findings { needs_check, ..Findings::default() }),
                    ))
                }
                ReleaseState::Pending | ReleaseState::Stable => txn.and_then(Delete::new(key)),
            };
        }

        let response = self.client.commit(txn).await?;
        if !response.succeeded {
            let text = "namespace has just received a release, check the history";
            return Err(self.refusal(text).with_kind(ErrorKind::Conflict));
        }
        Ok(response.header.revision)
    }
}

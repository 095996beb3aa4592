//! Lets a command that waits or follows outlast an outage.
//!
//! The watches and recipes of the library do that by themselves. This module covers the single requests that a command
//! sends between them.
//!
//! Under the name `etcdctl`, nothing is retried.

use folkmoot_client::unstable::{self, Backoff};
use folkmoot_client::{Error, ErrorKind};

use crate::conventions::conventions;

/// Returns whether the store is unavailable, full or replaced, or refuses a command that it has served (C-14, C-17).
pub fn is_outage(error: &Error) -> bool {
    conventions().outlasts_outages && (unstable::is_outage(error) || error.is_refusal())
}

/// Repeats `read` until it succeeds, or fails for another reason than an outage. Not for the first read of a command.
pub async fn outlast<T>(mut read: impl AsyncFnMut() -> Result<T, Error>) -> Result<T, Error> {
    let mut retries = Retries::default();
    loop {
        match read().await {
            Err(error) if is_outage(&error) => retries.pause("read failed", &error).await,
            result => return result,
        }
    }
}

/// The failed attempts of one call.
#[derive(Default)]
pub struct Retries {
    backoff: Backoff,
    last_kind: Option<ErrorKind>,
}

impl Retries {
    /// Waits until the next attempt is due. Logs `fact` first, unless the last attempt had the same kind of error.
    pub async fn pause(&mut self, fact: &str, error: &Error) {
        if self.last_kind != Some(error.kind()) {
            tracing::warn!(%error, "{fact}, retrying");
        }
        self.last_kind = Some(error.kind());
        self.backoff.wait_after(error).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the outcome of a read that has these failures, and then succeeds.
    async fn outcome_after(failures: &[ErrorKind]) -> Result<(), ErrorKind> {
        let mut failures = failures.iter();
        let read = async || failures.next().map_or(Ok(()), |kind| Err(Error::new(*kind, "on purpose")));
        outlast(read).await.map_err(|error| error.kind())
    }

    #[tokio::test]
    async fn a_read_is_repeated_only_during_an_outage() {
        assert_eq!(outcome_after(&[ErrorKind::Unavailable, ErrorKind::ClusterReset]).await, Ok(()));
        assert_eq!(outcome_after(&[ErrorKind::PermissionDenied, ErrorKind::AuthFailed]).await, Ok(()));

        let mistake = ErrorKind::InvalidArgument;
        assert_eq!(outcome_after(&[ErrorKind::DeadlineExceeded, mistake]).await, Err(mistake));
    }
}

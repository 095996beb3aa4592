//! Retries a session's requests until the store responds or the session ends.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::backoff::Backoff;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Get, GetResponse, Txn, TxnResponse};
use crate::outage::{self, RetryLog, is_outage};
use crate::pages::is_too_large;
use crate::session::{LostReason, Session};

/// Returns whether the error is temporary, so that a retry makes sense while the session lives.
pub(super) fn is_transient(error: &Error) -> bool {
    error.is_temporary() || error.kind() == ErrorKind::Ambiguous || error.kind() == ErrorKind::Cancelled
}

/// Repeats a read until the store is available.
pub(super) async fn through_outages<T, F: Future<Output = Result<T>>>(read: impl Fn() -> F) -> Result<T> {
    let mut backoff = Backoff::default();
    loop {
        match read().await {
            Err(error) if is_outage(&error) && !is_too_large(&error) => backoff.wait_after(&error).await,
            result => return result,
        }
    }
}

/// Repeats a request of the recipe `name` while the store refuses it and the session lasts. For a recipe that the store
/// has accepted (C-17).
pub(super) async fn through_refusals<T, F: Future<Output = Result<T>>>(
    session: &Session,
    name: &str,
    request: impl Fn() -> F,
) -> Result<T> {
    through_refusals_for(Duration::MAX, session, name, request).await
}

/// As [`through_refusals`], but returns the first refusal after `limit`.
pub(super) async fn through_refusals_for<T, F: Future<Output = Result<T>>>(
    limit: Duration,
    session: &Session,
    name: &str,
    request: impl Fn() -> F,
) -> Result<T> {
    let start = Instant::now();
    let mut backoff = Backoff::default();
    let mut retry_log = RetryLog::default();
    loop {
        let error = match request().await {
            Err(error) if error.is_refusal() && start.elapsed() < limit => error,
            result => return result,
        };

        outage::record();
        retry_log.failed(name, "request was refused", &error);
        tokio::select! {
            why = session.lost() => return Err(why),
            () = backoff.wait_after(&error) => {}
        }
    }
}

/// Commits a transaction, retrying until the store responds or the session ends. The transaction's conditions must make
/// it safe to apply twice.
pub(super) async fn commit_with_retry(session: &Session, txn: &Txn) -> Result<TxnResponse> {
    let mut backoff = Backoff::default();
    loop {
        session.check()?;
        match session.client().commit_idempotent(txn.clone()).await {
            Err(error) if is_transient(&error) => backoff.wait().await,
            Err(error) => return Err(or_lost(session, error)),
            Ok(response) => return Ok(response),
        }
    }
}

/// Reads a key, retrying while the store is unavailable. Gives up if the session is lost, since the session's keys are
/// deleted along with its lease.
pub(super) async fn read_key(session: &Session, key: &Bytes) -> Result<GetResponse> {
    let mut backoff = Backoff::default();
    loop {
        session.check()?;
        match session.client().get(Get::new(key.clone())).await {
            Err(error) if is_transient(&error) => backoff.wait().await,
            response => return response.map_err(|error| or_lost(session, error)),
        }
    }
}

/// If `error` shows that the lease or the whole store is gone, marks the session as lost and returns the session's
/// error. Otherwise returns `error`.
pub(super) fn or_lost(session: &Session, error: Error) -> Error {
    let reason = match error.kind() {
        ErrorKind::LeaseNotFound => LostReason::LeaseGone,
        ErrorKind::ClusterReset => LostReason::ClusterReset,
        _ => return error,
    };
    session.deadline().lose(reason);
    session.check().err().unwrap_or(error)
}

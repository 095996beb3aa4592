//! Limits the bytes that the key-value calls of one task may receive.

use std::cell::Cell;

use tonic::Status;

use crate::error::Error;

const OVER_LIMIT: &str = "data exceeds the limit of one request, select fewer keys";

tokio::task_local! {
    static BYTES_LEFT: Cell<usize>;
}

/// Runs `work`, whose key-value calls fail once their responses together exceed `bytes`. An inner limit replaces it.
pub fn limit_reads<F: Future>(bytes: usize, work: F) -> impl Future<Output = F::Output> {
    BYTES_LEFT.scope(Cell::new(bytes), work)
}

/// Returns whether a call failed because of [`limit_reads`].
pub fn is_over_limit(error: &Error) -> bool {
    error.message() == OVER_LIMIT
}

/// Returns whether the current task runs within [`limit_reads`].
pub(crate) fn has_limit() -> bool {
    BYTES_LEFT.try_with(Cell::get).is_ok()
}

/// Counts a response against the limit of the current task, if it has one.
pub(super) fn count_read(bytes: usize) -> Result<(), Status> {
    let Ok(left) = BYTES_LEFT.try_with(Cell::get) else { return Ok(()) };
    if bytes > left {
        return Err(Status::resource_exhausted(OVER_LIMIT));
    }
    BYTES_LEFT.with(|limit| limit.set(left - bytes));
    Ok(())
}

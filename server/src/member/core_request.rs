//! Requests to the core, which runs Raft and the state machine on its own thread and takes its input from an inbox.

use folkmoot_core::error::Error;
use folkmoot_core::node::{Input, Reply, Slot};

use super::inbox::{Inbox, Refused};
use super::reply_queue::{ReplyQueue, WaitEnd};
use crate::observe::metrics::{Limit, limited};

/// Sends a request to the core and waits for the reply. `wake` must cause a call of [`Inbox::wake`].
///
/// # Errors
/// The core's own error; `TooManyRequests` if the inbox is full; `Stopped`; [`WaitEnd::Expired`].
pub async fn submit(
    reply_queue: &ReplyQueue,
    inbox: &Inbox,
    wake: impl FnOnce(),
    input: impl FnOnce(Slot) -> Input,
) -> Result<Reply, WaitEnd> {
    let wait = reply_queue.wait();
    match inbox.request(input(wait.slot())) {
        Ok(()) => {
            wake();
            wait.await
        }
        Err(Refused::Full) => {
            limited(Limit::PendingRequests);
            Err(WaitEnd::Failed(Error::TooManyRequests))
        }
        Err(Refused::Closed) => Err(WaitEnd::Failed(Error::Stopped)),
    }
}

//! Commits the waiting transactions of a session together, as the nested transactions of one.
//!
//! Nothing waits for a timer: whatever arrives during one request goes into the next. Each caller gets the response or the
//! error that it would have got alone.

use futures_util::future::join_all;
use tokio::sync::{mpsc, oneshot};

use super::retry::commit_with_retry;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{OpResponse, Txn, TxnResponse};
use crate::session::Session;
use crate::trace::{self, TraceParent};

/// The store allows 128 operations by default, and counts those of one nested transaction on top of their number.
const BATCH_MAX: usize = 100;

#[derive(Debug)]
struct Request {
    /// The task has none of its own, so that it doesn't keep the session alive.
    session: Session,
    txn: Txn,
    parent: Option<TraceParent>,
    reply: oneshot::Sender<Result<TxnResponse>>,
}

/// The way to a session's task for batches, which ends with the last clone.
#[derive(Clone, Debug)]
pub(crate) struct Batcher {
    session: Session,
    /// Has at most one request for each caller.
    requests: mpsc::UnboundedSender<Request>,
}

impl Batcher {
    pub fn start(session: Session) -> Self {
        let (requests, waiting) = mpsc::unbounded_channel();
        session.connections().handle.spawn(serve(waiting));
        Self { session, requests }
    }

    pub fn session(&self) -> &Session {
        &self.session
    }

    /// As [`commit_with_retry`]. The store tests the conditions of all transactions before it applies any, so two that
    /// write the same key must exclude each other.
    ///
    /// # Cancel safety
    /// If the future is dropped, the transaction is still committed.
    pub async fn commit(&self, txn: &Txn) -> Result<TxnResponse> {
        self.session.check()?;
        let (reply, replied) = oneshot::channel();
        let request = Request {
            session: self.session.clone(),
            txn: txn.clone(),
            parent: TraceParent::current(),
            reply,
        };
        // If the task is gone, the reply's channel closes.
        let _ = self.requests.send(request);
        replied.await.unwrap_or_else(|_| Err(Error::internal("transaction ended without a result")))
    }
}

async fn serve(mut waiting: mpsc::UnboundedReceiver<Request>) {
    let mut batch_max = BATCH_MAX;
    let mut batch = Vec::new();
    while waiting.recv_many(&mut batch, batch_max).await > 0 {
        if batch.len() > 1 {
            match commit_together(&batch).await {
                Ok(responses) => {
                    batch
                        .drain(..)
                        .zip(responses)
                        .for_each(|(request, response)| request.answer(Ok(response)));
                }
                Err(error) if error.kind() == ErrorKind::TooManyOps => batch_max = batch.len() / 2,
                // One transaction may be too large or denied, and a full store still accepts those that only delete.
                Err(_) => {}
            }
        }
        join_all(batch.drain(..).map(Request::commit_alone)).await;
    }
}

/// Returns a response for each request. The request joins the trace of the first caller that has one.
async fn commit_together(batch: &[Request]) -> Result<Vec<TxnResponse>> {
    let txn = batch.iter().map(|request| request.txn.clone()).fold(Txn::new(), Txn::and_then);
    let parent = batch.iter().find_map(|request| request.parent);
    let TxnResponse { header, responses, .. } =
        trace::with_parent(parent, commit_with_retry(&batch[0].session, &txn)).await?;

    let nested = responses.into_iter().filter_map(|response| match response {
        OpResponse::Txn(nested) => Some(TxnResponse { header, ..nested }),
        _ => None,
    });
    let responses: Vec<_> = nested.collect();
    if responses.len() != batch.len() {
        return Err(Error::internal("response to a nested transaction is missing"));
    }
    Ok(responses)
}

impl Request {
    async fn commit_alone(self) {
        let result = trace::with_parent(self.parent, commit_with_retry(&self.session, &self.txn)).await;
        self.answer(result);
    }

    fn answer(self, result: Result<TxnResponse>) {
        // First, so that the caller's end of the session is not delayed by this clone.
        drop(self.session);
        let _ = self.reply.send(result);
    }
}

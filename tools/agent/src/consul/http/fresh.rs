//! Queries that read the store instead of the agent's memory: keys and sessions, with `--kv-writes`.

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, StatusCode};

use super::Api;
use super::bodies::{Encoded, Head};
use super::query::{Blocking, Params};
use super::response::Response;
use crate::consul::kv::snapshot::{Selection, Snapshot};
use crate::consul::kv::tree::COMPACTED;
use crate::consul::kv::{Changes, HOLD_TIME, Store};
use crate::error::{Error, Result};
use crate::limits::Account;

/// The last changes that the agent had received before a read. They add the deletions, which a snapshot lacks.
#[derive(Clone, Copy)]
pub struct LastChange {
    pub of_result: u64,
    /// Takes the place of `of_result` while the result has status 404.
    pub of_missing: u64,
    /// The index of a result with status 404.
    pub of_all: u64,
}

impl LastChange {
    pub fn at(index: u64) -> Self {
        Self { of_result: index, of_missing: index, of_all: index }
    }

    fn with_status(self, status: StatusCode) -> u64 {
        if status == StatusCode::NOT_FOUND { self.of_missing } else { self.of_result }
    }
}

/// A query. Equal ones must have the same debug text, because they share their reads by it.
pub trait FreshQuery: std::fmt::Debug + Clone + Send + Sync + 'static {
    /// Returns the name that selects the queue in which the query waits.
    fn subject(&self) -> &str;
    fn selection(&self) -> Selection;
    fn last_change(&self, changes: &Changes) -> LastChange;

    /// Returns the time limit for one read and its encoding.
    fn time_max(&self) -> Duration {
        HOLD_TIME
    }

    /// Returns the result at the snapshot's revision.
    fn encode_snapshot(
        &self,
        api: &Api,
        store: &Arc<Store>,
        snapshot: Snapshot,
        last_change: LastChange,
        account: &Account,
    ) -> impl Future<Output = Result<Encoded>> + Send;
}

/// Adds the headers of a result that the store's leader has just confirmed.
pub fn from_leader(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert("x-consul-lastcontact", HeaderValue::from_static("0"));
    headers.insert("x-consul-knownleader", HeaderValue::from_static("true"));
    response
}

pub fn with_index(mut response: Response, index: u64) -> Response {
    response.headers_mut().insert("x-consul-index", index.into());
    from_leader(response)
}

impl Api {
    /// Returns the store of keys and sessions. Fails without `--kv-writes`, and for another datacenter.
    pub(super) fn kv_store(&self, params: &Params) -> Result<&Arc<Store>> {
        let Some(store) = &self.kv else {
            let text = "writes of keys, transactions and sessions are off, start the agent with --kv-prefix and \
                        --kv-writes";
            return Err(Error::new(StatusCode::NOT_IMPLEMENTED, text));
        };
        match params.get("dc") {
            Some(name) if !name.eq_ignore_ascii_case(&self.catalog.default_namespace().name) => {
                Err(Error::internal(format!(
                    "no path to datacenter, only the first --namespace has keys and sessions dc={name:?}"
                )))
            }
            _ => Ok(store),
        }
    }

    /// Reads until the result differs from the client's, or the time of the query is over.
    pub(super) async fn read_fresh(
        &self,
        store: &Arc<Store>,
        query: &impl FreshQuery,
        blocking: &Blocking,
        account: &Account,
    ) -> Result<Encoded> {
        let changes = store.changes.subscribe();
        let mut known_digest = None;
        loop {
            let interruptions = changes.borrow().interruptions;
            let mut unchanged_until = changes.borrow().revision;
            let before = query.last_change(&changes.borrow());

            let caller = store.caller(account.tenant(), query.subject()).with_time_max(query.time_max());
            let read = Box::pin(self.read_current(store, query, account));
            let (head, body) = caller.in_time(self.bodies.fresh(format!("store/{query:?}"), read)).await?;
            let is_known = match known_digest {
                Some(digest) => digest == head.digest,
                None => blocking.has_seen(&(head.since..=head.index)),
            };
            if !is_known || !blocking.may_wait_at(head.index) {
                return Ok((head, body));
            }
            drop(body);

            let may_differ = |changes: &Changes| {
                let is_unchanged = changes.interruptions == interruptions
                    && query.last_change(changes).with_status(head.status) == before.with_status(head.status);
                if is_unchanged {
                    unchanged_until = changes.revision;
                }
                !is_unchanged
            };
            blocking.wait_until(&store.changes, may_differ).await;

            // A read can show a deletion under the old index, before the watch has delivered it. The result is the one
            // that the client has only if the watch has now ruled that out.
            if changes.borrow().is_quiet_between(unchanged_until, head.revision) {
                known_digest = Some(head.digest);
            }
        }
    }

    async fn read_current(
        &self,
        store: &Arc<Store>,
        query: &impl FreshQuery,
        account: &Account,
    ) -> Result<Encoded> {
        loop {
            // An index from after the read could stand for a change that the result lacks.
            let mut last_change = query.last_change(&store.changes.borrow());
            let caller = store.caller(account.tenant(), query.subject());
            let snapshot = store.read(&caller, &query.selection()).await?;

            // The watch has not begun yet, or the store was restored from a backup.
            let revision = snapshot.revision;
            if !(1..=revision.unsigned_abs()).contains(&last_change.of_all) {
                last_change = LastChange::at(revision.unsigned_abs());
            }

            match query.encode_snapshot(self, store, snapshot, last_change, account).await {
                Err(error) if error.status == COMPACTED => {}
                result => return result.map(|(head, body)| (Head { revision, ..head }, body)),
            }
        }
    }
}

//! A watch stream of one server, from the client's side.
//!
//! The items of all responses are collected in one sequence for each watcher, because a server may divide events
//! into responses as it likes. The guarantees of the watch API are checked on receipt: the events of one revision
//! are never divided between two responses unless they are marked as fragments, and the revision in the header is
//! never lower than that of the events. Responses are read only while a caller waits for one, so no lock is needed.

use std::collections::BTreeMap;
use std::time::Duration;

use folkmoot_proto::etcdserverpb as pb;
use pb::watch_request::RequestUnion;

use crate::reply::WatchItem;
use crate::transport::{Exchange, Failure, Transport, rpc, service};

/// How long to wait for an expected watch response. etcd serves lagging watchers every 100 ms, so a response that
/// misses this much longer timeout will never arrive.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Everything that the watchers of one stream received.
#[derive(Debug, Default)]
pub struct WatchLog {
    items: BTreeMap<i64, Vec<WatchItem>>,
    seen: BTreeMap<i64, WatcherSummary>,
    creations: Vec<(i64, WatchItem)>,
    progress: Vec<WatchItem>,
}

/// Summary of the items of one watcher.
#[derive(Clone, Copy, Debug, Default)]
struct WatcherSummary {
    cancels: usize,
    canceled: bool,
    newest: i64,
    fragmented: bool,
}

impl WatchLog {
    fn push(&mut self, watch_id: i64, item: WatchItem) {
        self.items.entry(watch_id).or_default().push(item);
    }

    /// Adds the content of a response to the log of its watcher.
    pub fn absorb(&mut self, response: pb::WatchResponse) {
        let id = response.watch_id;
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let mut seen = self.seen(id);
        if response.created {
            let item = if response.canceled {
                WatchItem::Rejected { revision, reason: response.cancel_reason }
            } else {
                seen = WatcherSummary { cancels: seen.cancels, ..WatcherSummary::default() };
                WatchItem::Created { revision }
            };
            self.creations.push((id, item.clone()));
            self.push(id, item);
        } else if response.canceled {
            seen.cancels += 1;
            seen.canceled = true;
            let compact_revision = response.compact_revision;
            let reason = response.cancel_reason;
            self.push(id, WatchItem::Canceled { revision, compact_revision, reason });
        } else if response.events.is_empty() {
            self.progress.push(WatchItem::Progress { revision });
            self.push(id, WatchItem::Progress { revision });
        } else {
            let of =
                |event: &folkmoot_proto::mvccpb::Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
            let first = response.events.first().map_or(0, of);
            if first == seen.newest && !seen.fragmented {
                self.push(
                    id,
                    WatchItem::Broken(format!("events of one revision in two responses revision={first}")),
                );
            }
            seen.fragmented = response.fragment;
            for event in response.events {
                let at = of(&event);
                if at > revision {
                    self.push(
                        id,
                        WatchItem::Broken(format!(
                            "event newer than its header event={at} header={revision}"
                        )),
                    );
                }
                if at < seen.newest {
                    self.push(
                        id,
                        WatchItem::Broken(format!("event out of order event={at} before={}", seen.newest)),
                    );
                }
                seen.newest = seen.newest.max(at);
                self.push(id, WatchItem::Event(event));
            }
        }
        self.seen.insert(id, seen);
    }

    fn seen(&self, watch_id: i64) -> WatcherSummary {
        self.seen.get(&watch_id).copied().unwrap_or_default()
    }

    /// Returns whether the watcher was cancelled and its id has not been reused since.
    pub fn canceled(&self, watch_id: i64) -> bool {
        self.seen(watch_id).canceled
    }

    /// Removes and returns everything received since the last call, by watcher.
    pub fn take(&mut self) -> BTreeMap<i64, Vec<WatchItem>> {
        std::mem::take(&mut self.items)
    }
}

/// An open watch stream.
pub struct WatchStream {
    exchange: Exchange<pb::WatchRequest, pb::WatchResponse>,
    /// Received items.
    pub log: WatchLog,
}

impl WatchStream {
    /// Opens a stream with a first request.
    pub async fn open(
        transport: &mut Transport,
        first: RequestUnion,
        token: Option<&str>,
    ) -> Result<WatchStream, Failure> {
        let call = rpc(service::WATCH, "Watch", "/v3/watch");
        let first = pb::WatchRequest { request_union: Some(first) };
        let exchange = transport.duplex(call, first, token).await?;
        Ok(WatchStream { exchange, log: WatchLog::default() })
    }

    /// Sends one more request on the stream.
    pub async fn send(&mut self, request: RequestUnion) -> Result<(), Failure> {
        self.exchange.send(pb::WatchRequest { request_union: Some(request) }).await
    }

    /// Reads responses until `done` holds. Returns `false` if the timeout expires or the stream ends first.
    async fn pump(&mut self, done: impl Fn(&WatchLog) -> bool) -> bool {
        let deadline = tokio::time::Instant::now() + TIMEOUT;
        while !done(&self.log) {
            match tokio::time::timeout_at(deadline, self.exchange.next()).await {
                Ok(Some(Ok(response))) => self.log.absorb(response),
                Ok(None) => {
                    self.log.push(-1, WatchItem::Broken("stream ended by the server".into()));
                    return false;
                }
                Ok(Some(Err(failure))) => {
                    self.log.push(-1, WatchItem::Broken(format!("stream failed: {}", failure.message)));
                    return false;
                }
                Err(_) => return false,
            }
        }
        true
    }

    /// Waits for the answer to a create request. Returns the id of the watcher and the answer.
    pub async fn creation(&mut self) -> Option<(i64, WatchItem)> {
        let count = self.log.creations.len();
        self.pump(|log| log.creations.len() > count).await;
        self.log.creations.get(count).cloned()
    }

    /// Waits for the answer to a cancel request.
    pub async fn cancellation(&mut self, watch_id: i64) -> Option<WatchItem> {
        let count = self.log.seen(watch_id).cancels;
        let answered = self.pump(|log| log.seen(watch_id).cancels > count).await;
        let last = self.log.items.get(&watch_id).and_then(|items| items.last());
        last.filter(|_| answered).cloned()
    }

    /// Waits for the answer to a progress request.
    pub async fn progress(&mut self) -> Option<WatchItem> {
        let count = self.log.progress.len();
        self.pump(|log| log.progress.len() > count).await;
        self.log.progress.get(count).cloned()
    }

    /// Waits until each watcher has received the given revision or was cancelled. After a timeout, adds a
    /// [`WatchItem::Broken`] to the log of each watcher that is still behind.
    pub async fn reach(&mut self, targets: &[(i64, i64)]) {
        let arrived = |log: &WatchLog, (id, revision): &(i64, i64)| {
            let seen = log.seen(*id);
            seen.canceled || seen.newest >= *revision
        };
        if self.pump(|log| targets.iter().all(|target| arrived(log, target))).await {
            return;
        }
        for target in targets {
            if !arrived(&self.log, target) {
                let (id, revision) = *target;
                self.log.push(id, WatchItem::Broken(format!("did not reach revision={revision}")));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use folkmoot_proto::mvccpb;

    fn events(header: i64, fragment: bool, revisions: &[i64]) -> pb::WatchResponse {
        pb::WatchResponse {
            header: Some(pb::ResponseHeader { revision: header, ..Default::default() }),
            watch_id: 3,
            fragment,
            events: revisions
                .iter()
                .map(|revision| mvccpb::Event {
                    kv: Some(mvccpb::KeyValue { mod_revision: *revision, ..Default::default() }),
                    ..Default::default()
                })
                .collect(),
            ..Default::default()
        }
    }

    fn broken(responses: Vec<pb::WatchResponse>) -> usize {
        let mut log = WatchLog::default();
        responses.into_iter().for_each(|response| log.absorb(response));
        log.take().into_values().flatten().filter(|item| matches!(item, WatchItem::Broken(_))).count()
    }

    #[test]
    fn a_revision_may_span_responses_only_as_fragments() {
        assert_eq!(broken(vec![events(9, false, &[5, 6]), events(9, false, &[7, 7])]), 0);
        assert_eq!(broken(vec![events(9, false, &[5, 6]), events(9, false, &[6, 7])]), 1);
        assert_eq!(broken(vec![events(9, true, &[5, 6]), events(9, false, &[6, 7])]), 0);
    }

    #[test]
    fn events_out_of_order_or_ahead_of_their_header_are_noticed() {
        assert_eq!(broken(vec![events(9, false, &[7, 6])]), 1);
        assert_eq!(broken(vec![events(9, false, &[8]), events(9, false, &[5])]), 1);
        assert_eq!(broken(vec![events(6, false, &[7])]), 1);
    }
}

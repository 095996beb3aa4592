//! Corrupts the answers of one server, to prove that the comparison would detect a real bug.

use folkmoot_proto::etcdserverpb as pb;
use pb::response_op::Response as OpResponse;

use crate::admin::AdminReply;
use crate::reply::{Reply, WatchItem};

/// One way to corrupt an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Mutation {
    /// A watch response with several events loses the last one.
    DropEvent,
    /// Two neighbouring events change places.
    SwapEvents,
    /// Events lose their previous value.
    DropPrevKv,
    /// The revision in put headers is one too high.
    Revision,
    /// Range counts are one too low when there is something to count.
    Count,
    /// A range response with several keys loses the last one.
    DropKey,
    /// `more` is never set.
    More,
    /// Versions in transaction responses are one too high.
    TxnVersion,
    /// Error messages lose their prefix.
    ErrorText,
    /// Errors come with another code.
    ErrorCode,
    /// A lease forgets one of its keys.
    LeaseKey,
    /// The hash has one bit flipped.
    Hash,
    /// The reason of a rejected watcher is missing.
    CancelReason,
    /// A user loses one of the roles.
    DropRole,
}

impl Mutation {
    /// Corrupts an answer, if the mutation applies to it.
    pub fn corrupt(self, reply: &mut Reply) {
        match (self, reply) {
            (Mutation::DropEvent, Reply::Watched(logs)) => {
                for log in logs.iter_mut().filter(|log| log.items.len() > 2) {
                    log.items.pop();
                }
            }
            (Mutation::SwapEvents, Reply::Watched(logs)) => {
                for log in logs.iter_mut().filter(|log| log.items.len() > 2) {
                    let last = log.items.len() - 1;
                    log.items.swap(last - 1, last);
                }
            }
            (Mutation::DropPrevKv, Reply::Watched(logs)) => {
                for item in logs.iter_mut().flat_map(|log| &mut log.items) {
                    if let WatchItem::Event(event) = item {
                        event.prev_kv = None;
                    }
                }
            }
            (Mutation::Revision, Reply::Put(put)) => {
                if let Some(header) = &mut put.header {
                    header.revision += 1;
                }
            }
            (Mutation::Count, Reply::Range(range)) => range.count -= range.count.signum(),
            (Mutation::DropKey, Reply::Range(range)) if range.kvs.len() > 1 => {
                range.kvs.pop();
            }
            (Mutation::More, Reply::Range(range)) => range.more = false,
            (Mutation::TxnVersion, Reply::Txn(txn)) => each_inner_range(txn, &mut |range| {
                range.kvs.iter_mut().for_each(|kv| kv.version += 1);
            }),
            (Mutation::ErrorText, Reply::Error { message, .. }) => {
                *message = message.replace("etcdserver: ", "")
            }
            (Mutation::ErrorCode, Reply::Error { code, .. }) => *code = tonic::Code::DataLoss,
            (Mutation::LeaseKey, Reply::TimeToLive(ttl)) => {
                ttl.keys.pop();
            }
            (Mutation::Hash, Reply::HashKv(hash)) => hash.hash ^= 1,
            (Mutation::DropRole, Reply::Admin(reply)) => {
                if let AdminReply::UserGet(user) = &mut **reply {
                    user.roles.pop();
                }
            }
            (Mutation::CancelReason, Reply::Watched(logs)) => {
                for item in logs.iter_mut().flat_map(|log| &mut log.items) {
                    if let WatchItem::Rejected { reason, .. } = item {
                        reason.clear();
                    }
                }
            }
            _ => {}
        }
    }
}

fn each_inner_range(txn: &mut pb::TxnResponse, visit: &mut dyn FnMut(&mut pb::RangeResponse)) {
    for response in &mut txn.responses {
        match &mut response.response {
            Some(OpResponse::ResponseRange(range)) => visit(range),
            Some(OpResponse::ResponseTxn(inner)) => each_inner_range(inner, visit),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::AdminRequest;
    use crate::compare::{Verdict, compare_replies};
    use crate::reply::WatcherLog;
    use crate::request::{Context, Request, op};
    use clap::ValueEnum;
    use folkmoot_proto::mvccpb::{Event, KeyValue};

    fn kv(key: &'static str) -> KeyValue {
        KeyValue {
            key: key.into(),
            value: "v".into(),
            create_revision: 2,
            mod_revision: 3,
            version: 2,
            lease: 0,
        }
    }

    fn event(key: &'static str) -> WatchItem {
        WatchItem::Event(Event { r#type: 0, kv: Some(kv(key)), prev_kv: Some(kv(key)) })
    }

    /// Returns requests with correct answers.
    fn truths() -> Vec<(Request, Reply)> {
        let header = Some(pb::ResponseHeader { cluster_id: 1, member_id: 2, revision: 5, raft_term: 3 });
        let range = pb::RangeResponse { header, kvs: vec![kv("a"), kv("b")], more: true, count: 3 };
        let inner = pb::ResponseOp { response: Some(OpResponse::ResponseRange(range.clone())) };
        let txn = pb::TxnResponse { header, succeeded: true, responses: vec![inner] };
        let range_response_of = pb::RangeRequest { key: "a".into(), limit: 2, ..Default::default() };
        let inner_response = op(pb::request_op::Request::RequestRange(range_response_of.clone()));
        let items = vec![WatchItem::Created { revision: 1 }, event("a"), event("b")];
        let rejected = WatchItem::Rejected { revision: 5, reason: "mvcc: watcher range is empty".into() };
        let log = |watch_id, items| WatcherLog { stream: 0, watch_id, items };
        let lease =
            pb::LeaseTimeToLiveResponse { header, id: 7, ttl: 5, granted_ttl: 9, keys: vec!["a".into()] };
        let user = pb::AuthUserGetResponse { header, roles: vec!["reader".into()] };
        let error = Reply::Error {
            code: tonic::Code::NotFound,
            message: "etcdserver: requested lease not found".into(),
        };
        vec![
            (Request::Put(Default::default()), Reply::Put(pb::PutResponse { header, prev_kv: None })),
            (Request::Range(range_response_of), Reply::Range(range)),
            (
                Request::Txn(pb::TxnRequest { success: vec![inner_response], ..Default::default() }),
                Reply::Txn(txn),
            ),
            (Request::TimeToLive(Default::default()), Reply::TimeToLive(lease)),
            (
                Request::HashKv(Default::default()),
                Reply::HashKv(pb::HashKvResponse { header, hash: 4, ..Default::default() }),
            ),
            (Request::Revoke(Default::default()), error),
            (
                Request::Admin(AdminRequest::UserGet(Default::default())),
                Reply::Admin(Box::new(AdminReply::UserGet(user))),
            ),
            (Request::Settle, Reply::Watched(vec![log(-1, vec![rejected]), log(0, items)])),
        ]
    }

    #[test]
    fn only_mutated_responses_are_different() {
        let context = Context::default();
        for (request, reply) in truths() {
            assert_eq!(
                compare_replies(&request, &context, &reply, &reply),
                Verdict::Same(Vec::new()),
                "{request:?}"
            );
        }
        for mutation in Mutation::value_variants() {
            let detected = truths().iter().any(|(request, reply)| {
                let mut mutated = reply.clone();
                mutation.corrupt(&mut mutated);
                compare_replies(request, &context, reply, &mutated) == Verdict::Different
            });
            assert!(detected, "{mutation:?}");
        }
    }
}

//! Decides whether two answers are equivalent.
//!
//! Both answers are converted to a canonical form, which omits only what may differ between two correct servers: the
//! values of cluster id, member id and term (but not whether they are set), the remaining time of leases, the order of
//! unordered lists, and the order of keys with equal sort values. Everything else is compared exactly. If the answers
//! still differ, the table of known differences is consulted. Any difference not listed there is reported.

use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::mvccpb::KeyValue;
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request as Op;
use pb::response_op::Response as OpResponse;

use crate::known;
use crate::reply::{Reply, WatchItem};
use crate::request::{Context, Request};

/// The outcome of a comparison.
#[derive(Clone, Debug, PartialEq)]
pub enum Verdict {
    /// Equivalent. Lists the known differences, if any, that had to be ignored.
    Same(Vec<&'static str>),
    /// Not equal.
    Different,
}

/// Compares the answers of two servers to the same request.
pub fn compare_replies(request: &Request, context: &Context, left: &Reply, right: &Reply) -> Verdict {
    let mut left = canonical(request, left);
    let mut right = canonical(request, right);
    if is_broken(&left) || is_broken(&right) {
        return Verdict::Different;
    }
    let mut used = Vec::new();
    for rule in known::TABLE.iter().filter(|rule| context.reference < rule.until) {
        if left == right {
            break;
        }
        let before = (left.clone(), right.clone());
        (rule.normalize)(request, context, &mut left, &mut right);
        if before != (left.clone(), right.clone()) {
            used.push(rule.name);
        }
    }
    if left == right { Verdict::Same(used) } else { Verdict::Different }
}

fn is_broken(reply: &Reply) -> bool {
    let broken = |item: &WatchItem| matches!(item, WatchItem::Broken(_));
    match reply {
        Reply::Watched(logs) => logs.iter().flat_map(|log| &log.items).any(broken),
        Reply::Control(items) => items.iter().any(broken),
        // If neither server answers, there is nothing to compare, which must not count as a match.
        Reply::Silence | Reply::Malformed(_) => true,
        _ => false,
    }
}

/// Returns the answer stripped of anything that may differ between two correct servers.
fn canonical(request: &Request, reply: &Reply) -> Reply {
    let mut reply = reply.clone();
    if let Some(header) = reply.header_mut() {
        anonymise(header);
    }
    each_range(request, &mut reply, &mut |range, response| sort_ties(range, &mut response.kvs));
    match &mut reply {
        Reply::Txn(txn) => anonymise_inner(txn),
        Reply::Grant(grant) if matches!(request, Request::Grant(r) if r.id == 0) => {
            grant.id = grant.id.signum()
        }
        Reply::TimeToLive(ttl) => {
            ttl.keys.sort();
            // The remaining time of a live lease is at least 0 and at most the granted TTL.
            if (0..=ttl.granted_ttl).contains(&ttl.ttl) {
                ttl.ttl = 0;
            }
        }
        Reply::Admin(response) => response.anonymise(),
        Reply::Leases(leases) => leases.leases.sort_by_key(|lease| lease.id),
        _ => {}
    }
    reply
}

fn anonymise(header: &mut pb::ResponseHeader) {
    header.cluster_id = header.cluster_id.min(1);
    header.member_id = header.member_id.min(1);
    header.raft_term = header.raft_term.min(1);
}

/// Normalises the headers inside a transaction. They should contain only a revision. Any id is replaced by 1 rather
/// than cleared, so the comparison still fails if only one server sets it.
fn anonymise_inner(txn: &mut pb::TxnResponse) {
    for response in &mut txn.responses {
        let header = match &mut response.response {
            Some(OpResponse::ResponseRange(r)) => r.header.as_mut(),
            Some(OpResponse::ResponsePut(r)) => r.header.as_mut(),
            Some(OpResponse::ResponseDeleteRange(r)) => r.header.as_mut(),
            Some(OpResponse::ResponseTxn(r)) => {
                anonymise_inner(r);
                r.header.as_mut()
            }
            None => None,
        };
        if let Some(header) = header {
            anonymise(header);
        }
    }
}

/// Calls `visit` for every range response and its request, including those inside transactions.
pub fn each_range(
    request: &Request,
    reply: &mut Reply,
    visit: &mut dyn FnMut(&pb::RangeRequest, &mut pb::RangeResponse),
) {
    match (request, reply) {
        (Request::Range(range) | Request::RangeStream(range), Reply::Range(response)) => {
            visit(range, response)
        }
        (Request::Txn(txn), Reply::Txn(response)) => each_range_in_txn(txn, response, visit),
        _ => {}
    }
}

fn each_range_in_txn(
    txn: &pb::TxnRequest,
    response: &mut pb::TxnResponse,
    visit: &mut dyn FnMut(&pb::RangeRequest, &mut pb::RangeResponse),
) {
    let ops = if response.succeeded { &txn.success } else { &txn.failure };
    for (op, response) in ops.iter().zip(&mut response.responses) {
        match (&op.request, &mut response.response) {
            (Some(Op::RequestRange(range)), Some(OpResponse::ResponseRange(response))) => {
                visit(range, response)
            }
            (Some(Op::RequestTxn(txn)), Some(OpResponse::ResponseTxn(response))) => {
                each_range_in_txn(txn, response, visit)
            }
            _ => {}
        }
    }
}

/// Returns whether the request sorts by a field that several keys can share.
fn sorts_with_ties(range: &pb::RangeRequest) -> bool {
    let known_order = SortOrder::try_from(range.sort_order).is_ok();
    known_order && !matches!(SortTarget::try_from(range.sort_target), Ok(SortTarget::Key) | Err(_))
}

/// Returns whether two neighbouring keys may appear in either order.
fn ties(range: &pb::RangeRequest, a: &KeyValue, b: &KeyValue) -> bool {
    match SortTarget::try_from(range.sort_target) {
        Ok(SortTarget::Version) => a.version == b.version,
        Ok(SortTarget::Create) => a.create_revision == b.create_revision,
        Ok(SortTarget::Mod) => a.mod_revision == b.mod_revision,
        // With `keys_only`, the answer does not contain the values that determine the order.
        Ok(SortTarget::Value) => range.keys_only || a.value == b.value,
        Ok(SortTarget::Key) | Err(_) => false,
    }
}

/// Sorts keys by name where the requested order does not determine their position.
fn sort_ties(range: &pb::RangeRequest, kvs: &mut [KeyValue]) {
    if sorts_with_ties(range) {
        for group in kvs.chunk_by_mut(|a, b| ties(range, a, b)) {
            group.sort_by(|a, b| a.key.cmp(&b.key));
        }
    }
}

/// If a limit truncated the response, blanks the keys that tie with the last one in the sort order: each server may
/// return a different subset of them. The blank entries remain, so their number is still compared.
pub fn blank_last_tie(range: &pb::RangeRequest, response: &mut pb::RangeResponse) {
    if !response.more || !sorts_with_ties(range) {
        return;
    }
    let Some(last) = response.kvs.last().cloned() else { return };
    for kv in &mut response.kvs {
        if ties(range, kv, &last) {
            *kv = KeyValue::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kv(key: &str, version: i64) -> KeyValue {
        KeyValue { key: key.to_owned().into(), version, ..Default::default() }
    }

    fn range(kvs: Vec<KeyValue>, more: bool) -> Reply {
        let header = Some(pb::ResponseHeader { cluster_id: 7, member_id: 8, raft_term: 9, revision: 5 });
        Reply::Range(pb::RangeResponse { header, kvs, more, count: 3 })
    }

    fn by_version() -> Request {
        Request::Range(pb::RangeRequest { sort_target: SortTarget::Version.into(), ..Default::default() })
    }

    fn same(request: &Request, left: &Reply, right: &Reply) -> bool {
        matches!(compare_replies(request, &Context::default(), left, right), Verdict::Same(_))
    }

    #[test]
    fn keys_with_equal_sort_value_may_come_in_any_order() {
        let left = range(vec![kv("a", 1), kv("b", 1), kv("c", 2)], false);
        assert!(same(&by_version(), &left, &range(vec![kv("b", 1), kv("a", 1), kv("c", 2)], false)));
        assert!(!same(&by_version(), &left, &range(vec![kv("c", 2), kv("a", 1), kv("b", 1)], false)));
        let by_key = Request::Range(pb::RangeRequest::default());
        assert!(!same(&by_key, &left, &range(vec![kv("b", 1), kv("a", 1), kv("c", 2)], false)));
    }

    #[test]
    fn a_limit_may_cut_a_group_of_equal_keys_anywhere() {
        let left = range(vec![kv("a", 1), kv("b", 2)], true);
        assert!(same(&by_version(), &left, &range(vec![kv("a", 1), kv("c", 2)], true)));
        assert!(!same(&by_version(), &left, &range(vec![kv("b", 1), kv("b", 2)], true)));
        assert!(!same(&by_version(), &left, &range(vec![kv("a", 1)], true)));
    }

    #[test]
    fn the_lease_of_a_keys_only_read_is_compared_with_versions_that_return_it() {
        let request = Request::Range(pb::RangeRequest { keys_only: true, ..Default::default() });
        let with = |lease| range(vec![KeyValue { lease, ..kv("a", 1) }], false);
        let agrees = |reference, theirs, ours| {
            let context = Context { reference, ..Context::default() };
            matches!(compare_replies(&request, &context, &with(theirs), &with(ours)), Verdict::Same(_))
        };
        assert!(agrees([3, 7, 4], 0, 7) && agrees([3, 4, 23], 7, 7));
        assert!(!agrees([3, 4, 23], 7, 0) && !agrees([3, 6, 0], 7, 8));
    }

    #[test]
    fn ids_may_differ_but_not_be_missing() {
        let with = |cluster_id, revision| {
            let header = Some(pb::ResponseHeader { cluster_id, revision, ..Default::default() });
            Reply::Put(pb::PutResponse { header, prev_kv: None })
        };
        let put = Request::Put(pb::PutRequest::default());
        assert!(same(&put, &with(1, 5), &with(2, 5)));
        assert!(!same(&put, &with(1, 5), &with(0, 5)));
        assert!(!same(&put, &with(1, 5), &with(1, 6)));
    }

    #[test]
    fn remaining_ttl_may_differ_within_the_granted_ttl() {
        let lease = |ttl, granted_ttl| {
            Reply::TimeToLive(pb::LeaseTimeToLiveResponse { ttl, granted_ttl, ..Default::default() })
        };
        let request = Request::TimeToLive(pb::LeaseTimeToLiveRequest { id: 1, keys: true });
        assert!(same(&request, &lease(59, 60), &lease(57, 60)));
        assert!(!same(&request, &lease(59, 60), &lease(-1, 60)));
        assert!(!same(&request, &lease(59, 60), &lease(61, 60)));
        assert!(!same(&request, &lease(59, 60), &lease(59, 61)));
    }
}

//! Sends writes through the Rust SDK, which repeats them under their ids. All its attempts are one call in the history,
//! so the checkers find a write that is applied twice.

use folkmoot_checkers::history as h;
use folkmoot_client::{self as sdk, Compare, ErrorKind, Is, Keys};

use crate::cluster::Cluster;

/// Creates a client with default settings that knows all members.
pub fn client(cluster: &Cluster) -> sdk::Client {
    let endpoints = cluster.client_addresses().into_iter().map(|address| address.to_string());
    let builder = sdk::Client::builder().ignore_environment().endpoints(endpoints);
    builder.connect_lazy().expect("the endpoints are valid")
}

/// Sends a write of [`super::kv`], and returns its outcome with the member that has answered, or 0. Returns `None` for a
/// read.
///
/// # Panics
/// If the SDK reports a reset of the store, which no fault causes.
pub async fn write(client: &sdk::Client, request: &h::Request) -> Option<(h::MemberId, h::Outcome)> {
    let result = match request {
        h::Request::Put(request) => {
            let response = client.put_with(put(request)).await;
            response.map(|response| (response.header, h::ReplyBody::Put(put_reply(response))))
        }
        h::Request::Delete(request) => {
            let response = client.delete(delete(request)).await;
            response.map(|response| (response.header, h::ReplyBody::Delete(delete_reply(response))))
        }
        h::Request::Txn(request) => {
            let response = client.commit(txn(request)).await;
            response.map(|response| (response.header, h::ReplyBody::Txn(txn_reply(response))))
        }
        _ => return None,
    };

    Some(match result {
        Ok((header, body)) => {
            (header.member_id, h::Outcome::Ok(h::Reply { revision: header.revision, body }))
        }
        Err(error) if error.kind() == ErrorKind::ClusterReset => panic!("{error}"),
        Err(error) if error.maybe_applied() => (0, h::Outcome::Unknown),
        Err(error) => (0, h::Outcome::Refused(h::Refusal::Other(error.to_string()))),
    })
}

fn keys(range: &h::KeyRange) -> Keys {
    match range {
        h::KeyRange::One(key) => Keys::one(key),
        h::KeyRange::Span(from, to) => Keys::range(from.clone()..to.clone()),
        h::KeyRange::From(from) => Keys::range(from.clone()..),
    }
}

fn put(request: &h::PutRequest) -> sdk::Put {
    let put = sdk::Put::new(&request.key, &request.value);
    if request.prev_kv { put.prev() } else { put }
}

fn delete(request: &h::DeleteRequest) -> sdk::Delete {
    let delete = sdk::Delete::new(keys(&request.range));
    if request.prev_kv { delete.prev() } else { delete }
}

fn txn(request: &h::TxnRequest) -> sdk::Txn {
    let txn = request.compare.iter().map(compare).fold(sdk::Txn::new(), sdk::Txn::when);
    let txn = request.success.iter().map(op).fold(txn, sdk::Txn::and_then);
    request.failure.iter().map(op).fold(txn, sdk::Txn::or_else)
}

fn compare(compare: &h::Compare) -> Compare {
    let keys = keys(&compare.range);
    let is = match compare.op {
        h::CompareOp::Equal => Is::Equal,
        h::CompareOp::NotEqual => Is::NotEqual,
        h::CompareOp::Greater => Is::Greater,
        h::CompareOp::Less => Is::Less,
    };
    match &compare.target {
        h::CompareTarget::Version(version) => Compare::version(keys, is, *version),
        h::CompareTarget::Create(revision) => Compare::create_revision(keys, is, *revision),
        h::CompareTarget::Mod(revision) => Compare::mod_revision(keys, is, *revision),
        h::CompareTarget::Value(value) => Compare::value(keys, is, value),
        h::CompareTarget::Lease(lease) => Compare::lease(keys, is, *lease),
    }
}

fn op(request: &h::OpRequest) -> sdk::Op {
    match request {
        h::OpRequest::Put(request) => put(request).into(),
        h::OpRequest::Delete(request) => delete(request).into(),
        h::OpRequest::Range(request) => sdk::Get::new(keys(&request.range)).into(),
    }
}

fn kv(kv: sdk::KeyValue) -> h::KeyValue {
    let sdk::KeyValue { key, value, create_revision, mod_revision, version, lease } = kv;
    h::KeyValue { key, value, create_revision, mod_revision, version, lease }
}

fn put_reply(response: sdk::PutResponse) -> h::PutReply {
    h::PutReply { prev_kv: response.prev.map(kv) }
}

fn delete_reply(response: sdk::DeleteResponse) -> h::DeleteReply {
    h::DeleteReply { deleted: response.deleted, prev_kvs: response.prev.into_iter().map(kv).collect() }
}

fn txn_reply(response: sdk::TxnResponse) -> h::TxnReply {
    let reply = |response| match response {
        sdk::OpResponse::Put(response) => h::OpReply::Put(put_reply(response)),
        sdk::OpResponse::Delete(response) => h::OpReply::Delete(delete_reply(response)),
        sdk::OpResponse::Get(sdk::GetResponse { kvs, count, more, .. }) => {
            h::OpReply::Range(h::RangeReply { kvs: kvs.into_iter().map(kv).collect(), count, more })
        }
        sdk::OpResponse::Txn(_) => unreachable!("no request has a nested transaction"),
    };
    h::TxnReply {
        succeeded: response.succeeded,
        responses: response.responses.into_iter().map(reply).collect(),
    }
}

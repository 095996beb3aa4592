//! The keys, leases and history of the virtual store. It supports only the requests that recipes send.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use folkmoot_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use folkmoot_proto::etcdserverpb::request_op::Request;
use folkmoot_proto::etcdserverpb::response_op::Response;
use folkmoot_proto::mvccpb::event::EventType;
use folkmoot_proto::mvccpb::{Event, KeyValue};
use tokio::time::Instant;

/// The number and the message of a gRPC status.
pub type Status = (&'static str, &'static str);

pub const NO_LEASE: Status = ("5", "etcdserver: requested lease not found");
pub const NO_SPACE: Status = ("8", "etcdserver: mvcc: database space exceeded");
pub const DENIED: Status = ("7", "etcdserver: permission denied");

#[derive(Clone, Copy)]
pub struct MemberClock {
    pub member_id: u64,
    pub set_at: Instant,
    pub set_to_ms: i64,
}

#[derive(Default)]
pub struct Model {
    /// The events of each revision from 2.
    history: Vec<Vec<Event>>,
    /// The events of the running request.
    pending: Vec<Event>,
    last_lease: i64,
    /// The TTL in seconds and the last renewal.
    pub leases: BTreeMap<i64, (i64, Instant)>,
    /// The leases of the workers whose process has exited, as their siblings can see.
    pub leases_of_exited: Vec<i64>,
    pub keys: BTreeMap<Bytes, KeyValue>,
    pub deleted: Vec<KeyValue>,
    /// Whether puts and grants are refused.
    pub is_full: bool,
    pub denies_puts: bool,
    pub denies_deletes: bool,
    /// Number of transactions with a put, whether they succeed or not.
    pub writes: usize,
    /// The time that each of them takes, one after another.
    pub write_time: Duration,
    busy_until: Option<Instant>,
    /// The version of etcd in the status. Without one, progress requests get no response.
    pub version: &'static str,
    /// A watch cannot start before this revision.
    pub compact_revision: i64,
    /// Whether new watches are cancelled, as at the limit of a member.
    pub refuses_watches: bool,
    /// Watches are denied until this many logins have passed, as etcd 3.4 does after a token has ended.
    pub outdated_logins: u32,
    /// The members that tell their time, in turn. Without any, the store tells none, like etcd.
    pub member_clocks: Vec<MemberClock>,
    pub events_sent: usize,
    /// Number of reads of more than one key. Probes are not among them.
    pub ranges_read: usize,
    /// The method of each call, in order.
    pub calls: Vec<String>,
    /// The methods of the calls that had a `traceparent`.
    pub traced_calls: Vec<String>,
    /// Replaces the record of [`crate::outage`], which all tests of the process would share.
    pub last_outage: AtomicU64,
}

fn is_in(key: &Bytes, start: &Bytes, end: &Bytes) -> bool {
    key == start || (start..end).contains(&key)
}

impl Model {
    pub fn revision(&self) -> i64 {
        self.history.len() as i64 + 1
    }

    pub fn header(&self) -> Option<pb::ResponseHeader> {
        Some(pb::ResponseHeader { cluster_id: 1, member_id: 1, revision: self.revision(), raft_term: 1 })
    }

    /// Returns each version that was ever put below `prefix`, oldest first.
    pub fn puts(&self, prefix: &str) -> Vec<KeyValue> {
        let puts = self.history.iter().flatten().filter(|event| event.r#type() == EventType::Put);
        puts.flat_map(|event| &event.kv).filter(|kv| kv.key.starts_with(prefix.as_bytes())).cloned().collect()
    }

    pub fn grant(&mut self, ttl: i64) -> Result<i64, Status> {
        if self.is_full {
            return Err(NO_SPACE);
        }
        self.last_lease += 1;
        self.leases.insert(self.last_lease, (ttl, Instant::now()));
        Ok(self.last_lease)
    }

    pub fn revoke(&mut self, id: i64) -> Result<(), Status> {
        self.leases.remove(&id).ok_or(NO_LEASE)?;
        self.delete(|kv| kv.lease == id);
        self.end_revision();
        Ok(())
    }

    /// Counts a transaction with a put. Returns the end of its wait, if writes are slow.
    pub fn queue_write(&mut self, txn: &pb::TxnRequest) -> Option<Instant> {
        let has_put = txn.success.iter().any(|op| matches!(op.request, Some(Request::RequestPut(_))));
        self.writes += usize::from(has_put);
        if !has_put || self.write_time.is_zero() {
            return None;
        }
        let start = self.busy_until.unwrap_or_else(Instant::now).max(Instant::now());
        self.busy_until = Some(start + self.write_time);
        self.busy_until
    }

    /// Applies a transaction as one revision, or not at all.
    pub fn commit(&mut self, txn: pb::TxnRequest) -> Result<pb::TxnResponse, Status> {
        self.check(&txn)?;
        let response = self.txn(txn);
        self.end_revision();
        Ok(pb::TxnResponse { header: self.header(), ..response })
    }

    /// Returns the events that the watch has not received yet, and advances it.
    pub fn events_for(&self, watch: &mut pb::WatchCreateRequest) -> Vec<Event> {
        // An empty store is at revision 1, so the history begins with revision 2.
        let unseen = self.history.iter().skip((watch.start_revision - 2).max(0) as usize);
        // The filters NOPUT and NODELETE have the numbers of the types that they remove.
        let is_wanted = |event: &&Event| {
            event.kv.as_ref().is_some_and(|kv| is_in(&kv.key, &watch.key, &watch.range_end))
                && !watch.filters.contains(&event.r#type)
        };
        let events = unseen.flatten().filter(is_wanted).cloned().collect();
        watch.start_revision = self.revision() + 1;
        events
    }

    pub fn range(&self, range: &pb::RangeRequest) -> pb::RangeResponse {
        let mut kvs = self.select(&range.key, &range.range_end);
        let count = kvs.len() as i64;
        kvs.retain(|kv| range.max_create_revision == 0 || kv.create_revision <= range.max_create_revision);

        match range.sort_target() {
            SortTarget::Create => kvs.sort_by_key(|kv| kv.create_revision),
            SortTarget::Mod => kvs.sort_by_key(|kv| kv.mod_revision),
            SortTarget::Value => kvs.sort_by_key(|kv| kv.value.clone()),
            SortTarget::Key | SortTarget::Version => {}
        }
        if range.sort_order() == SortOrder::Descend {
            kvs.reverse();
        }

        let more = range.limit > 0 && kvs.len() as i64 > range.limit;
        if more {
            kvs.truncate(range.limit as usize);
        }
        if range.keys_only {
            kvs.iter_mut().for_each(|kv| kv.value.clear());
        }
        pb::RangeResponse { header: self.header(), count, kvs, more }
    }

    fn select(&self, start: &Bytes, end: &Bytes) -> Vec<KeyValue> {
        let from_start = self.keys.range(start.clone()..).map(|(_, kv)| kv);
        from_start.take_while(|kv| is_in(&kv.key, start, end)).cloned().collect()
    }

    fn holds(&self, compare: &pb::Compare) -> bool {
        let mut kvs = self.select(&compare.key, &compare.range_end);
        if kvs.is_empty() {
            kvs.push(KeyValue::default());
        }
        kvs.iter().all(|kv| {
            let order = match compare.target_union.as_ref().unwrap() {
                TargetUnion::CreateRevision(revision) => kv.create_revision.cmp(revision),
                TargetUnion::ModRevision(revision) => kv.mod_revision.cmp(revision),
                TargetUnion::Version(version) => kv.version.cmp(version),
                TargetUnion::Lease(lease) => kv.lease.cmp(lease),
                TargetUnion::Value(value) => kv.value.cmp(value),
            };
            match compare.result() {
                CompareResult::Equal => order == Ordering::Equal,
                CompareResult::NotEqual => order != Ordering::Equal,
                CompareResult::Less => order == Ordering::Less,
                CompareResult::Greater => order == Ordering::Greater,
            }
        })
    }

    /// Fails if the store would refuse a put in the branch that `txn` takes. Changes nothing.
    fn check(&self, txn: &pb::TxnRequest) -> Result<(), Status> {
        let succeeds = txn.compare.iter().all(|compare| self.holds(compare));
        let ops = if succeeds { &txn.success } else { &txn.failure };
        ops.iter().flat_map(|op| &op.request).try_for_each(|request| match request {
            Request::RequestPut(_) if self.is_full => Err(NO_SPACE),
            Request::RequestPut(_) if self.denies_puts => Err(DENIED),
            Request::RequestDeleteRange(_) if self.denies_deletes => Err(DENIED),
            Request::RequestPut(put) if put.lease != 0 && !self.leases.contains_key(&put.lease) => {
                Err(NO_LEASE)
            }
            Request::RequestTxn(nested) => self.check(nested),
            _ => Ok(()),
        })
    }

    fn txn(&mut self, txn: pb::TxnRequest) -> pb::TxnResponse {
        let succeeded = txn.compare.iter().all(|compare| self.holds(compare));
        let mut responses = Vec::new();
        for op in if succeeded { txn.success } else { txn.failure } {
            let response = match op.request.unwrap() {
                Request::RequestRange(range) => Response::ResponseRange(self.range(&range)),
                Request::RequestPut(put) => {
                    self.put(put);
                    Response::ResponsePut(Default::default())
                }
                Request::RequestDeleteRange(delete) => {
                    self.delete(|kv| is_in(&kv.key, &delete.key, &delete.range_end));
                    Response::ResponseDeleteRange(Default::default())
                }
                Request::RequestTxn(txn) => Response::ResponseTxn(self.txn(txn)),
            };
            responses.push(pb::ResponseOp { response: Some(response) });
        }
        pb::TxnResponse { header: self.header(), succeeded, responses }
    }

    fn put(&mut self, put: pb::PutRequest) {
        let revision = self.revision() + 1;
        let new = KeyValue { key: put.key.clone(), create_revision: revision, ..Default::default() };
        let kv = self.keys.entry(put.key).or_insert(new);
        if !put.ignore_value {
            kv.value = put.value;
        }
        if !put.ignore_lease {
            kv.lease = put.lease;
        }
        kv.mod_revision = revision;
        kv.version += 1;
        self.pending.push(Event { r#type: EventType::Put.into(), kv: Some(kv.clone()), prev_kv: None });
    }

    fn delete(&mut self, selects: impl Fn(&KeyValue) -> bool) {
        let revision = self.revision() + 1;
        for kv in self.keys.values().filter(|kv| selects(kv)) {
            let tombstone = KeyValue { key: kv.key.clone(), mod_revision: revision, ..Default::default() };
            self.pending.push(Event { r#type: EventType::Delete.into(), kv: Some(tombstone), prev_kv: None });
            self.deleted.push(kv.clone());
        }
        self.keys.retain(|_, kv| !selects(kv));
    }

    fn end_revision(&mut self) {
        if !self.pending.is_empty() {
            self.history.push(std::mem::take(&mut self.pending));
        }
    }
}

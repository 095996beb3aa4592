//! A model of a store with one member, behind sockets in memory. It serves only the requests that recipes send.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::compare::TargetUnion;
use folkmoot_proto::etcdserverpb::request_op::Request;
use folkmoot_proto::etcdserverpb::response_op::Response;
use folkmoot_proto::etcdserverpb::watch_request::RequestUnion;
use folkmoot_proto::mvccpb::{Event, KeyValue};
use prost::Message;
use tokio::io::DuplexStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// Interval at which leases expire, watches are notified and stalled requests resume.
pub const TICK: Duration = Duration::from_millis(50);

thread_local! {
    static STORE: RefCell<Option<Store>> = const { RefCell::new(None) };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Connections are refused. Afterwards all leases have their whole TTL.
    Crash,
    /// Requests wait, as without a quorum. Afterwards all leases have their whole TTL.
    Stall,
    /// Requests wait, and leases expire.
    Partition,
}

pub struct Store {
    start: Instant,
    fault: Option<Fault>,
    connections: JoinSet<()>,
    revision: i64,
    last_lease: i64,
    /// The TTL in seconds and the last renewal.
    pub leases: BTreeMap<i64, (i64, Instant)>,
    pub keys: BTreeMap<Bytes, KeyValue>,
    pub deleted: Vec<KeyValue>,
    /// The method of each call, in order.
    pub calls: Vec<String>,
}

/// Replaces the store of this thread.
pub fn start() {
    let (connections, leases, keys, deleted, calls) = Default::default();
    let start = Instant::now();
    STORE.set(Some(Store {
        start,
        fault: None,
        connections,
        revision: 1,
        last_lease: 0,
        leases,
        keys,
        deleted,
        calls,
    }));
    tokio::spawn(async {
        loop {
            sleep(TICK).await;
            with(Store::expire);
        }
    });
}

pub fn with<T>(work: impl FnOnce(&mut Store) -> T) -> T {
    STORE.with_borrow_mut(|store| work(store.as_mut().expect("the store is started")))
}

/// Returns the virtual time, if this thread has a store.
pub fn elapsed() -> Option<Duration> {
    STORE.with_borrow(|store| Some(store.as_ref()?.start.elapsed()))
}

/// Connects, if this thread has a store.
pub fn connect() -> Option<io::Result<DuplexStream>> {
    elapsed()?;
    Some(with(|store| {
        if store.fault == Some(Fault::Crash) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let (client, server) = tokio::io::duplex(1 << 20);
        store.connections.spawn(async {
            let Ok(mut connection) = h2::server::handshake(server).await else { return };
            let mut calls = JoinSet::new();
            while let Some(Ok((request, respond))) = connection.accept().await {
                calls.spawn(serve(request, respond));
            }
        });
        Ok(client)
    }))
}

/// Starts a fault at once. The future ends it after `length`.
pub fn outage(fault: Fault, length: Duration) -> impl Future<Output = ()> {
    with(|store| {
        store.fault = Some(fault);
        if fault == Fault::Crash {
            store.connections.abort_all();
        }
    });
    async move {
        sleep(length).await;
        with(|store| store.fault = None);
    }
}

fn frame(message: &impl Message) -> Bytes {
    let mut frame = vec![0];
    frame.put_u32(message.encoded_len() as u32);
    message.encode(&mut frame).unwrap();
    frame.into()
}

async fn serve(
    request: http::Request<h2::RecvStream>,
    mut respond: h2::server::SendResponse<Bytes>,
) -> Option<()> {
    let (head, mut body) = request.into_parts();
    let method = head.uri.path().rsplit('/').next()?;
    with(|store| store.calls.push(method.into()));
    let response = http::Response::builder().header("content-type", "application/grpc").body(()).ok()?;
    let mut output = respond.send_response(response, false).ok()?;
    let (mut input, mut watches) = (BytesMut::new(), Vec::new());
    let (status, message) = 'call: loop {
        if let Ok(data) = tokio::time::timeout(TICK, body.data()).await {
            let data = data?.ok()?;
            body.flow_control().release_capacity(data.len()).ok()?;
            input.put(data);
        }
        while with(|store| store.fault.is_some()) {
            sleep(TICK).await;
        }
        while let Some(end) = input.get(1..5).map(|mut length| length.get_u32() as usize + 5)
            && end <= input.len()
        {
            let request = input.split_to(end).freeze().slice(5..);
            let Some(response) = with(|store| store.answer(method, request, &mut watches)) else {
                break 'call ("5", "etcdserver: requested lease not found");
            };
            output.send_data(response, false).ok()?;
            if !matches!(method, "Watch" | "LeaseKeepAlive") {
                break 'call ("0", "");
            }
        }
        for response in watches.iter_mut().filter_map(|watch| with(|store| store.next_deletion(watch))) {
            output.send_data(frame(&response), false).ok()?;
        }
    };
    let trailers = [("grpc-status", status), ("grpc-message", message)];
    let trailers = trailers.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
    output.send_trailers(trailers.into_iter().collect()).ok()
}

impl Store {
    fn header(&self) -> Option<pb::ResponseHeader> {
        Some(pb::ResponseHeader { cluster_id: 1, member_id: 1, revision: self.revision, raft_term: 1 })
    }

    fn expire(&mut self) {
        for (id, (ttl, renewed)) in self.leases.clone() {
            if matches!(self.fault, Some(Fault::Crash | Fault::Stall)) {
                self.leases.insert(id, (ttl, Instant::now()));
            } else if renewed.elapsed().as_secs() as i64 >= ttl {
                self.revoke(id);
            }
        }
    }

    fn revoke(&mut self, id: i64) -> Option<()> {
        self.leases.remove(&id)?;
        self.delete(|kv| kv.lease == id);
        Some(())
    }

    fn delete(&mut self, selects: impl Fn(&KeyValue) -> bool) {
        self.revision += 1;
        let selected = self.keys.values().filter(|kv| selects(kv));
        self.deleted.extend(selected.map(|kv| KeyValue { mod_revision: self.revision, ..kv.clone() }));
        self.keys.retain(|_, kv| !selects(kv));
    }

    fn next_deletion(&self, watch: &mut pb::WatchCreateRequest) -> Option<pb::WatchResponse> {
        let kv =
            self.deleted.iter().find(|kv| kv.key == watch.key && kv.mod_revision >= watch.start_revision)?;
        watch.start_revision = kv.mod_revision + 1;
        let events = vec![Event { r#type: 1, kv: Some(kv.clone()), prev_kv: None }];
        Some(pb::WatchResponse {
            header: self.header(),
            watch_id: watch.watch_id,
            events,
            ..Default::default()
        })
    }

    /// Returns `None` if the request names a lease that does not exist.
    fn answer(
        &mut self,
        method: &str,
        request: Bytes,
        watches: &mut Vec<pb::WatchCreateRequest>,
    ) -> Option<Bytes> {
        let header = self.header();
        Some(match method {
            "Range" => frame(&self.range(&Message::decode(request).unwrap())),
            "Txn" => frame(&self.txn(Message::decode(request).unwrap())?),
            "LeaseGrant" => {
                let ttl = pb::LeaseGrantRequest::decode(request).unwrap().ttl;
                self.last_lease += 1;
                self.leases.insert(self.last_lease, (ttl, Instant::now()));
                frame(&pb::LeaseGrantResponse { header, id: self.last_lease, ttl, ..Default::default() })
            }
            "LeaseRevoke" => {
                self.revoke(pb::LeaseRevokeRequest::decode(request).unwrap().id)?;
                frame(&pb::LeaseRevokeResponse { header })
            }
            "LeaseKeepAlive" => {
                let id = pb::LeaseKeepAliveRequest::decode(request).unwrap().id;
                self.leases.entry(id).and_modify(|(_, renewed)| *renewed = Instant::now());
                frame(&pb::LeaseKeepAliveResponse {
                    header,
                    id,
                    ttl: self.leases.get(&id).map_or(0, |(ttl, _)| *ttl),
                })
            }
            "Watch" => {
                let RequestUnion::CreateRequest(watch) =
                    pb::WatchRequest::decode(request).unwrap().request_union?
                else {
                    return Some(Bytes::new());
                };
                let watch_id = watch.watch_id;
                watches.push(watch);
                frame(&pb::WatchResponse { header, watch_id, created: true, ..Default::default() })
            }
            // Probes need only a header, which is the first field of all responses.
            _ => frame(&pb::LeaseRevokeResponse { header }),
        })
    }

    fn range(&self, range: &pb::RangeRequest) -> pb::RangeResponse {
        let selects = |kv: &&KeyValue| {
            (kv.key == range.key || (&range.key..&range.range_end).contains(&&kv.key))
                && (range.max_create_revision == 0 || kv.create_revision <= range.max_create_revision)
        };
        let mut kvs: Vec<_> = self.keys.values().filter(selects).cloned().collect();
        let sign = if range.sort_order() == pb::range_request::SortOrder::Descend { -1 } else { 1 };
        kvs.sort_by_key(|kv| sign * kv.create_revision);
        pb::RangeResponse { header: self.header(), count: kvs.len() as i64, kvs, more: false }
    }

    fn txn(&mut self, txn: pb::TxnRequest) -> Option<pb::TxnResponse> {
        let succeeded = txn.compare.iter().all(|compare| {
            let kv = self.keys.get(&compare.key).cloned().unwrap_or_default();
            let facts = [
                TargetUnion::CreateRevision(kv.create_revision),
                TargetUnion::ModRevision(kv.mod_revision),
                TargetUnion::Lease(kv.lease),
            ];
            facts.map(Some).contains(&compare.target_union)
        });
        let mut responses = Vec::new();
        for op in if succeeded { txn.success } else { txn.failure } {
            let response = match op.request.unwrap() {
                Request::RequestRange(range) => Response::ResponseRange(self.range(&range)),
                Request::RequestPut(pb::PutRequest { key, value, lease, .. }) => {
                    self.leases.get(&lease)?;
                    self.revision += 1;
                    let new =
                        KeyValue { key: key.clone(), create_revision: self.revision, ..Default::default() };
                    let kv = self.keys.entry(key).or_insert(new);
                    (kv.value, kv.lease, kv.mod_revision) = (value, lease, self.revision);
                    Response::ResponsePut(Default::default())
                }
                Request::RequestDeleteRange(delete) => {
                    self.delete(|kv| kv.key == delete.key);
                    Response::ResponseDeleteRange(Default::default())
                }
                Request::RequestTxn(txn) => Response::ResponseTxn(self.txn(txn)?),
            };
            responses.push(pb::ResponseOp { response: Some(response) });
        }
        Some(pb::TxnResponse { header: self.header(), succeeded, responses })
    }
}

//! A store with one member, behind sockets in memory, and its faults.
//!
//! While a thread has such a store, it replaces the clocks and the Unix sockets. Only the tests in `virtual_time` start one.

mod model;
mod users;

use std::cell::RefCell;
use std::io;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::request_op::Request;
use folkmoot_proto::etcdserverpb::watch_request::RequestUnion;
use prost::Message;
use tokio::io::DuplexStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

pub use self::model::MemberClock;
use self::model::{Model, Status};
use self::users::User;
pub use self::users::{UNVERIFIABLE_TOKEN, enable_auth, password_file};

/// Interval at which leases expire.
pub const TICK: Duration = Duration::from_millis(100);
const OK: Status = ("0", "");
/// Length of the flag and the size that precede each gRPC message.
const FRAME_HEAD: usize = 5;

/// A wall clock that is wrong from some time on.
#[derive(Clone, Copy, Debug)]
pub struct ClockStep {
    pub at: Duration,
    pub by_ms: i64,
}

tokio::task_local! {
    pub static CLOCK_STEP: ClockStep;
}

thread_local! {
    static STORE: RefCell<Option<Store>> = const { RefCell::new(None) };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Connections are refused. Afterwards all leases have their whole TTL.
    Crash,
    /// Requests wait, as without a quorum. Afterwards all leases have their whole TTL.
    Stall,
    /// Requests wait, and the time doesn't count against leases.
    Pause,
    /// Requests wait, and leases expire.
    Partition,
    /// Requests are applied, but get no response. At the end, all connections break.
    LostResponses,
    /// Puts and new leases are refused.
    Full,
    /// The user has no permission for any key. This fault and the next two need [`enable_auth`].
    MissingRole,
    /// The password changes, and the password file follows at the end.
    LatePassword,
    /// The same with an API token.
    LateToken,
}

struct Store {
    start: Instant,
    fault: Option<Fault>,
    connections: JoinSet<()>,
    /// Wakes all calls after a new revision, and at the end of a fault.
    changes: watch::Sender<()>,
    model: Model,
    user: Option<User>,
}

/// Replaces the store of this thread.
pub fn start() {
    STORE.set(Some(Store {
        start: Instant::now(),
        fault: None,
        connections: JoinSet::new(),
        changes: watch::Sender::new(()),
        model: Model::default(),
        user: None,
    }));
    tokio::spawn(async {
        loop {
            sleep(TICK).await;
            expire_leases();
        }
    });
}

fn with_store<T>(work: impl FnOnce(&mut Store) -> T) -> T {
    STORE.with_borrow_mut(|store| work(store.as_mut().expect("the store is started")))
}

/// Reads or changes the content of the store.
pub fn with<T>(work: impl FnOnce(&mut Model) -> T) -> T {
    with_store(|store| {
        let revision = store.model.revision();
        let result = work(&mut store.model);
        if store.model.revision() != revision {
            store.changes.send_replace(());
        }
        result
    })
}

fn fault() -> Option<Fault> {
    with_store(|store| store.fault)
}

/// Revokes the expired leases. While the store has no leader, it renews all leases instead, as a new leader would.
fn expire_leases() {
    let has_no_leader = matches!(fault(), Some(Fault::Crash | Fault::Stall));
    let is_paused = fault() == Some(Fault::Pause);
    with(|model| {
        for (id, (ttl, renewed)) in model.leases.clone() {
            if has_no_leader {
                model.leases.insert(id, (ttl, Instant::now()));
            } else if is_paused {
                model.leases.insert(id, (ttl, renewed + TICK));
            } else if renewed.elapsed().as_secs() as i64 >= ttl {
                model.revoke(id).unwrap();
            }
        }
    });
}

/// Returns the virtual time, if this thread has a store.
pub fn elapsed() -> Option<Duration> {
    STORE.with_borrow(|store| Some(store.as_ref()?.start.elapsed()))
}

/// Returns the true time in milliseconds since 1970, if this thread has a store.
pub fn now_ms() -> Option<i64> {
    const START_MS: i64 = 1_800_000_000_000;
    Some(START_MS + elapsed()?.as_millis() as i64)
}

/// As [`now_ms`], on the clock of the client that is being polled.
pub fn client_now_ms() -> Option<i64> {
    let step = CLOCK_STEP.try_get().ok().filter(|step| Some(step.at) <= elapsed());
    Some(now_ms()? + step.map_or(0, |step| step.by_ms))
}

/// Connects, if this thread has a store.
pub fn connect() -> Option<io::Result<DuplexStream>> {
    // `elapsed` returns `None` on a thread without a store.
    elapsed()?;
    Some(with_store(|store| {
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
    with_store(|store| {
        store.fault = Some(fault);
        store.model.is_full = fault == Fault::Full;
        if let Some(user) = &mut store.user {
            user.begin_fault(fault);
            store.changes.send_replace(());
        }
        if fault == Fault::Crash {
            store.connections.abort_all();
        }
    });
    async move {
        sleep(length).await;
        with_store(|store| {
            if fault == Fault::LostResponses {
                store.connections.abort_all();
            }
            if let Some(user) = &store.user {
                user.write_file();
            }
            store.fault = None;
            store.model.is_full = false;
            store.changes.send_replace(());
        });
    }
}

fn frame(message: &impl Message) -> Bytes {
    let mut frame = vec![0];
    frame.put_u32(message.encoded_len() as u32);
    message.encode(&mut frame).unwrap();
    frame.into()
}

fn next_message(input: &mut BytesMut) -> Option<Bytes> {
    let end = FRAME_HEAD + input.get(1..FRAME_HEAD)?.get_u32() as usize;
    (end <= input.len()).then(|| input.split_to(end).freeze().slice(FRAME_HEAD..))
}

/// Serves one gRPC call, unary or streaming, under the current fault. Returns `None` if the client has gone.
async fn serve(
    request: http::Request<h2::RecvStream>,
    mut respond: h2::server::SendResponse<Bytes>,
) -> Option<()> {
    let (head, mut body) = request.into_parts();
    let method = head.uri.path().rsplit('/').next()?;
    let token = head.headers.get("token").map_or("", |token| token.to_str().unwrap());
    with(|model| model.calls.push(method.into()));
    if head.headers.contains_key("traceparent") {
        with(|model| model.traced_calls.push(method.into()));
    }

    let response = http::Response::builder().header("content-type", "application/grpc").body(()).ok()?;
    let mut output = respond.send_response(response, false).ok()?;
    let mut send = |data| match fault() {
        Some(Fault::LostResponses) => Some(()),
        _ => output.send_data(data, false).ok(),
    };

    let mut changes = with_store(|store| store.changes.subscribe());
    let mut input = BytesMut::new();
    let mut watches = Vec::new();
    let is_keepalive = method == "LeaseKeepAlive";
    let (status, message) = 'call: loop {
        tokio::select! {
            biased;
            data = body.data() => {
                let data = data?.ok()?;
                body.flow_control().release_capacity(data.len()).ok()?;
                input.put(data);
            }
            _ = changes.changed(), if !watches.is_empty() || is_keepalive => {}
        }
        // Requests wait until the fault ends, which `changes` also reports.
        while matches!(fault(), Some(Fault::Stall | Fault::Pause | Fault::Partition)) {
            changes.changed().await.ok()?;
        }

        while let Some(request) = next_message(&mut input) {
            if method == "Txn"
                && let Some(end) = with(|model| model.queue_write(&Message::decode(request.clone()).unwrap()))
            {
                sleep_until(end).await;
            }
            let intercepted = users::intercept(method, token, &request);
            match intercepted.unwrap_or_else(|| with(|model| answer(model, method, request, &mut watches))) {
                Ok(response) => send(response)?,
                Err(status) => break 'call status,
            }
            let is_streaming = matches!(method, "Watch" | "LeaseKeepAlive");
            if !is_streaming {
                break 'call OK;
            }
        }

        if (!watches.is_empty() || is_keepalive)
            && let Err(status) = users::check_login(token)
        {
            break status;
        }
        if fault() == Some(Fault::MissingRole) {
            watches.drain(..).try_for_each(|watch| send(users::denial_of(&watch)))?;
        }
        for watch in &mut watches {
            let events = with(|model| model.events_for(watch));
            if !events.is_empty() {
                with(|model| model.events_sent += events.len());
                let header = with(|model| model.header());
                send(frame(&pb::WatchResponse {
                    header,
                    watch_id: watch.watch_id,
                    events,
                    ..Default::default()
                }))?;
            }
        }
    };

    if fault() == Some(Fault::LostResponses) {
        return std::future::pending().await;
    }
    let trailers = [("grpc-status", status), ("grpc-message", message)];
    let trailers = trailers.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
    output.send_trailers(trailers.into_iter().collect()).ok()
}

/// Applies one request, and returns its framed response. `watches` are those of the call's stream.
fn answer(
    model: &mut Model,
    method: &str,
    request: Bytes,
    watches: &mut Vec<pb::WatchCreateRequest>,
) -> Result<Bytes, Status> {
    let header = model.header();
    let alone = |request| pb::TxnRequest {
        success: vec![pb::RequestOp { request: Some(request) }],
        ..Default::default()
    };
    Ok(match method {
        "Range" => {
            let range = pb::RangeRequest::decode(request).unwrap();
            model.ranges_read += usize::from(!range.range_end.is_empty());
            frame(&model.range(&range))
        }
        "Txn" => frame(&model.commit(Message::decode(request).unwrap())?),
        "Put" => {
            let response = model.commit(alone(Request::RequestPut(Message::decode(request).unwrap())))?;
            frame(&pb::PutResponse { header: response.header, prev_kv: None })
        }
        "DeleteRange" => {
            let response =
                model.commit(alone(Request::RequestDeleteRange(Message::decode(request).unwrap())))?;
            frame(&pb::DeleteRangeResponse { header: response.header, ..Default::default() })
        }
        "LeaseGrant" => {
            let ttl = pb::LeaseGrantRequest::decode(request).unwrap().ttl;
            frame(&pb::LeaseGrantResponse { header, id: model.grant(ttl)?, ttl, ..Default::default() })
        }
        "LeaseRevoke" => {
            model.revoke(pb::LeaseRevokeRequest::decode(request).unwrap().id)?;
            frame(&pb::LeaseRevokeResponse { header })
        }
        "LeaseKeepAlive" => {
            let id = pb::LeaseKeepAliveRequest::decode(request).unwrap().id;
            model.leases.entry(id).and_modify(|(_, renewed)| *renewed = Instant::now());
            let ttl = model.leases.get(&id).map_or(0, |(ttl, _)| *ttl);
            frame(&pb::LeaseKeepAliveResponse { header, id, ttl })
        }
        "LeaseTimeToLive" => {
            let id = pb::LeaseTimeToLiveRequest::decode(request).unwrap().id;
            let (granted_ttl, ttl) = match model.leases.get(&id) {
                Some((ttl, renewed)) => (*ttl, ttl - renewed.elapsed().as_secs_f64().ceil() as i64),
                None => (0, -1),
            };
            frame(&pb::LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys: Vec::new() })
        }
        "Watch" => match pb::WatchRequest::decode(request).unwrap().request_union.unwrap() {
            RequestUnion::CreateRequest(watch)
                if model.refuses_watches || watch.start_revision < model.compact_revision =>
            {
                let watch_id = watch.watch_id;
                let compact_revision = model.compact_revision;
                frame(&pb::WatchResponse {
                    header,
                    watch_id,
                    canceled: true,
                    compact_revision,
                    ..Default::default()
                })
            }
            RequestUnion::CreateRequest(watch) => {
                let watch_id = watch.watch_id;
                watches.push(watch);
                frame(&pb::WatchResponse { header, watch_id, created: true, ..Default::default() })
            }
            RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id }) => {
                watches.retain(|watch| watch.watch_id != watch_id);
                frame(&pb::WatchResponse { header, watch_id, canceled: true, ..Default::default() })
            }
            RequestUnion::ProgressRequest(_) if model.version.is_empty() => Bytes::new(),
            RequestUnion::ProgressRequest(_) => {
                let sent = watches.iter().map(|watch| watch.start_revision - 1).min().unwrap_or(0);
                let header = header.map(|header| pb::ResponseHeader { revision: sent, ..header });
                frame(&pb::WatchResponse { header, watch_id: -1, ..Default::default() })
            }
        },
        "Versions" if !model.member_clocks.is_empty() => {
            model.member_clocks.rotate_left(1);
            let MemberClock { member_id, set_at, set_to_ms } = model.member_clocks[0];
            let header = header.map(|header| pb::ResponseHeader { member_id, ..header });
            let now_ms = set_to_ms + set_at.elapsed().as_millis() as i64;
            frame(&folkmoot_proto::folkmootpb::VersionsResponse { header, now_ms, ..Default::default() })
        }
        "Status" => {
            frame(&pb::StatusResponse { header, version: model.version.into(), ..Default::default() })
        }
        // Probes need only a header, which is the first field of all responses.
        _ => frame(&pb::LeaseRevokeResponse { header }),
    })
}

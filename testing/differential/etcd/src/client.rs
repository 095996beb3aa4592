//! A connection to one server under test. It converts each [`Request`] to the matching call, and the response or
//! status to a [`Reply`].

use std::collections::BTreeMap;
use std::time::Duration;

use folkmoot_proto::etcdserverpb as pb;
use pb::watch_request::RequestUnion;
use prost::Message;
use tonic::transport::{Channel, Endpoint};

use crate::admin::{AdminReply, AdminRequest};
use crate::gateway::Gateway;
use crate::reply::{Reply, WatchItem, WatcherLog};
use crate::request::{Caller, OWN_URL, Request, StreamIndex};
use crate::transport::service::{CLUSTER, ELECTION, KV, LEASE, LOCK, MAINTENANCE};
use crate::transport::{Failure, Rpc, Transport, rpc};
use crate::watching::WatchStream;

/// Timeout of a call. Generated scripts never block.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of `Lock` and `Campaign` in a script from which the shrinker has removed requests. They may block forever.
const BLOCKING_TIMEOUT: Duration = Duration::from_secs(1);
/// Token that no server has issued.
const FORGED_TOKEN: &str = "forged";

/// Connects to one endpoint, such as `http://127.0.0.1:2379`.
pub async fn connect(url: &str) -> Result<Channel, String> {
    let endpoint =
        Endpoint::from_shared(url.to_owned()).map_err(|e| format!("endpoint is not a url url={url}: {e}"))?;
    let endpoint = endpoint.connect_timeout(Duration::from_secs(5)).initial_stream_window_size(8 << 20);
    let endpoint = endpoint.initial_connection_window_size(32 << 20);
    endpoint.connect().await.map_err(|e| format!("cannot connect url={url}: {e}"))
}

/// A connection to one of the compared servers.
pub struct Client {
    transport: Transport,
    caller: Caller,
    /// Each user's most recent auth token.
    tokens: BTreeMap<String, String>,
    streams: BTreeMap<StreamIndex, WatchStream>,
    version: [u64; 3],
    /// The peer URLs of the server.
    peer_urls: Vec<String>,
    /// Whether the script was shortened by the shrinker.
    pub is_shrinking: bool,
}

/// Returns major, minor and patch of a version such as `3.7.0` or `3.7.0-rc.1`.
fn parse_version(text: &str) -> Option<[u64; 3]> {
    let numbers: Result<Vec<u64>, _> = text.split('-').next()?.split('.').map(str::parse).collect();
    numbers.ok()?.try_into().ok()
}

impl Client {
    /// Connects to a server, by gRPC or through its JSON gateway, and reads its version.
    pub async fn connect(url: &str, through_gateway: bool) -> Result<Client, String> {
        let mut transport = match url.strip_prefix("http://") {
            Some(address) if through_gateway => Transport::Gateway(Gateway::new(address)),
            _ => Transport::Grpc(connect(url).await?),
        };
        let failed =
            |failure: Failure| format!("cannot read the server version url={url}: {}", failure.message);
        let status = rpc(MAINTENANCE, "Status", "/v3/maintenance/status");
        let status: pb::StatusResponse =
            transport.unary(status, pb::StatusRequest {}, None).await.map_err(failed)?;
        let list = rpc(CLUSTER, "MemberList", "/v3/cluster/member/list");
        let list: pb::MemberListResponse =
            transport.unary(list, pb::MemberListRequest::default(), None).await.map_err(failed)?;
        let version = status.version;
        Ok(Client {
            is_shrinking: false,
            transport,
            caller: Caller::Anonymous,
            tokens: BTreeMap::new(),
            streams: BTreeMap::new(),
            version: parse_version(&version)
                .ok_or_else(|| format!("invalid server version url={url} version={version}"))?,
            peer_urls: list.members.into_iter().flat_map(|member| member.peer_urls).collect(),
        })
    }

    /// Returns the server's version, as major, minor and patch.
    pub fn version(&self) -> [u64; 3] {
        self.version
    }

    /// Sets the user on whose behalf subsequent requests are sent.
    pub fn call_as(&mut self, caller: Caller) {
        self.caller = caller;
    }

    fn token(&self) -> Option<String> {
        match self.caller {
            Caller::Anonymous => None,
            Caller::User(name) => self.tokens.get(name).cloned(),
            Caller::Forged => Some(FORGED_TOKEN.into()),
        }
    }

    /// Sends a request and returns its answer, or [`Reply::Silence`] after a timeout.
    pub async fn send(&mut self, request: &Request) -> Reply {
        let time_limit = match request {
            Request::Lock(_) | Request::Campaign(_) if self.is_shrinking => BLOCKING_TIMEOUT,
            _ => TIMEOUT,
        };
        tokio::time::timeout(time_limit, self.send_with_retries(request)).await.unwrap_or(Reply::Silence)
    }

    #[rustfmt::skip]
    async fn send_with_retries(&mut self, request: &Request) -> Reply {
        match request.clone() {
            Request::Range(r) => self.call(rpc(KV, "Range", "/v3/kv/range"), r, Reply::Range).await,
            Request::RangeStream(r) => self.range_stream(r).await.map_or_else(Reply::from, Reply::Range),
            Request::Put(r) => self.call(rpc(KV, "Put", "/v3/kv/put"), r, Reply::Put).await,
            Request::DeleteRange(r) =>
                self.call(rpc(KV, "DeleteRange", "/v3/kv/deleterange"), r, Reply::DeleteRange).await,
            Request::Txn(r) => self.call(rpc(KV, "Txn", "/v3/kv/txn"), r, Reply::Txn).await,
            Request::Compact(r) => self.call(rpc(KV, "Compact", "/v3/kv/compaction"), r, Reply::Compact).await,
            Request::HashKv(r) =>
                self.call(rpc(MAINTENANCE, "HashKV", "/v3/maintenance/hashkv"), r, Reply::HashKv).await,
            Request::Grant(r) => self.grant(r).await,
            // The gateway serves some lease calls at two paths.
            Request::Revoke(r) =>
                self.call(rpc(LEASE, "LeaseRevoke", "/v3/kv/lease/revoke"), r, Reply::Revoke).await,
            Request::KeepAlive(r) => self.keep_alive(r).await,
            Request::TimeToLive(r) =>
                self.call(rpc(LEASE, "LeaseTimeToLive", "/v3/kv/lease/timetolive"), r, Reply::TimeToLive).await,
            Request::Leases => {
                let request = pb::LeaseLeasesRequest {};
                self.call(rpc(LEASE, "LeaseLeases", "/v3/lease/leases"), request, Reply::Leases).await
            }
            Request::Lock(r) => self.call(rpc(LOCK, "Lock", "/v3/lock/lock"), r, Reply::Lock).await,
            Request::Unlock(r) => self.call(rpc(LOCK, "Unlock", "/v3/lock/unlock"), r, Reply::Unlock).await,
            Request::Campaign(r) =>
                self.call(rpc(ELECTION, "Campaign", "/v3/election/campaign"), r, Reply::Campaign).await,
            Request::Leader(r) => self.call(rpc(ELECTION, "Leader", "/v3/election/leader"), r, Reply::Leader).await,
            Request::Proclaim(r) =>
                self.call(rpc(ELECTION, "Proclaim", "/v3/election/proclaim"), r, Reply::Proclaim).await,
            Request::Resign(r) => self.call(rpc(ELECTION, "Resign", "/v3/election/resign"), r, Reply::Resign).await,
            Request::Watch { stream, create } if create.start_revision < 0 =>
                self.watch_rejected(stream, create).await,
            Request::Watch { stream, create } => self.watch(stream, create).await,
            Request::Cancel { stream, watch_id } => self.cancel(stream, watch_id).await,
            Request::Progress { stream } => self.progress(stream).await,
            Request::Admin(r) => self.admin(r).await,
            Request::Snapshot => self.snapshot().await,
            Request::CallAs(_) | Request::Settle => Reply::Skipped,
        }
    }

    async fn call<Q, A>(&mut self, rpc: Rpc, request: Q, wrap: fn(A) -> Reply) -> Reply
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let token = self.token();
        self.transport.unary(rpc, request, token.as_deref()).await.map_or_else(Reply::from, wrap)
    }

    /// Merges the parts of a streamed range. Only the last part should have a header and a count. The counts of all
    /// parts are summed anyway, so that a stray count in an earlier part fails the comparison.
    async fn range_stream(&mut self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Failure> {
        let call = rpc(KV, "RangeStream", "");
        let token = self.token();
        let mut parts = self.transport.stream(call, request, token.as_deref()).await?;
        let mut whole = pb::RangeResponse::default();
        while let Some(part) = parts.next().await.transpose()? {
            let part: pb::RangeStreamResponse = part;
            let part = part.range_response.unwrap_or_default();
            whole.kvs.extend(part.kvs);
            whole.count += part.count;
            whole.more |= part.more;
            whole.header = part.header;
        }
        Ok(whole)
    }

    /// Grants a lease. If the server chose the id, the lease is revoked straight away: each server picks a different
    /// id, so their states would differ for the rest of the test.
    async fn grant(&mut self, request: pb::LeaseGrantRequest) -> Reply {
        let random_id = request.id == 0;
        let granted = self.call(rpc(LEASE, "LeaseGrant", "/v3/lease/grant"), request, Reply::Grant).await;
        if let (true, Reply::Grant(response)) = (random_id, &granted) {
            let request = pb::LeaseRevokeRequest { id: response.id };
            let revoked = self.call(rpc(LEASE, "LeaseRevoke", "/v3/lease/revoke"), request, Reply::Revoke);
            if let failed @ (Reply::Error { .. } | Reply::Malformed(_)) = revoked.await {
                return failed;
            }
        }
        granted
    }

    async fn keep_alive(&mut self, request: pb::LeaseKeepAliveRequest) -> Reply {
        let call = rpc(LEASE, "LeaseKeepAlive", "/v3/lease/keepalive");
        let token = self.token();
        let mut responses = match self.transport.stream(call, request, token.as_deref()).await {
            Ok(responses) => responses,
            Err(failure) => return failure.into(),
        };
        responses.next().await.map_or(Reply::Silence, |r| r.map_or_else(Reply::from, Reply::KeepAlive))
    }

    async fn admin(&mut self, mut request: AdminRequest) -> Reply {
        if let AdminRequest::MemberAdd(pb::MemberAddRequest { peer_urls, .. }) = &mut request
            && *peer_urls == [OWN_URL]
        {
            peer_urls.clone_from(&self.peer_urls);
        }
        let login = match &request {
            AdminRequest::Authenticate(login) => Some(login.name.clone()),
            _ => None,
        };
        let token = self.token();
        let response = request.send(&mut self.transport, token.as_deref()).await;
        if let (Some(name), Ok(AdminReply::Authenticate(response))) = (login, &response) {
            self.tokens.insert(name, response.token.clone());
        }
        response.map_or_else(Reply::from, |response| Reply::Admin(Box::new(response)))
    }

    /// Requests a snapshot, but reads only its first message.
    async fn snapshot(&mut self) -> Reply {
        let call = rpc(MAINTENANCE, "Snapshot", "/v3/maintenance/snapshot");
        let token = self.token();
        let opened = self.transport.stream(call, pb::SnapshotRequest {}, token.as_deref()).await;
        let first: Option<Result<pb::SnapshotResponse, Failure>> = match opened {
            Ok(mut messages) => messages.next().await,
            Err(failure) => Some(Err(failure)),
        };
        first.map_or(Reply::Silence, |message| message.map_or_else(Reply::from, |_| Reply::Snapshot))
    }

    /// Opens a watch stream. The server uses the current auth token for the whole life of the stream.
    async fn open(&mut self, first: RequestUnion) -> Result<WatchStream, Failure> {
        let token = self.token();
        WatchStream::open(&mut self.transport, first, token.as_deref()).await
    }

    async fn watch(&mut self, stream: StreamIndex, create: pb::WatchCreateRequest) -> Reply {
        let request = RequestUnion::CreateRequest(create);
        let sent = match self.streams.get_mut(&stream) {
            Some(open) => open.send(request).await,
            None => self.open(request).await.map(|open| {
                self.streams.insert(stream, open);
            }),
        };
        match (sent, self.streams.get_mut(&stream)) {
            (Err(failure), _) => failure.into(),
            (Ok(()), None) => Reply::Silence,
            (Ok(()), Some(open)) => match open.creation().await {
                // The id of a created watcher is part of the answer, and later requests refer to it.
                Some((watch_id, item)) => {
                    Reply::Watched(vec![WatcherLog { stream, watch_id, items: vec![item] }])
                }
                None => Reply::Silence,
            },
        }
    }

    /// Opens a separate stream for a watcher that the server is expected to reject, either immediately or soon after
    /// creating it. Returns everything that the server sent.
    async fn watch_rejected(&mut self, stream: StreamIndex, create: pb::WatchCreateRequest) -> Reply {
        let request = RequestUnion::CreateRequest(create);
        let mut open = match self.open(request).await {
            Ok(open) => open,
            Err(failure) => return failure.into(),
        };
        if let Some((watch_id, item)) = open.creation().await
            && is_created(&item)
        {
            open.reach(&[(watch_id, i64::MAX)]).await;
        }
        let log = |(watch_id, items)| WatcherLog { stream, watch_id, items };
        Reply::Watched(open.log.take().into_iter().map(log).collect())
    }

    async fn cancel(&mut self, stream: StreamIndex, watch_id: i64) -> Reply {
        let Some(open) = self.streams.get_mut(&stream) else { return Reply::Skipped };
        let request = RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id });
        if let Err(failure) = open.send(request).await {
            return failure.into();
        }
        open.cancellation(watch_id).await.map_or(Reply::Silence, |item| Reply::Control(vec![item]))
    }

    /// Cancels a watcher that does not exist. The server sends no response.
    pub async fn cancel_unknown(&mut self, stream: StreamIndex, watch_id: i64) -> Reply {
        let Some(open) = self.streams.get_mut(&stream) else { return Reply::Skipped };
        let request = RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id });
        match open.send(request).await {
            Ok(()) => Reply::Control(Vec::new()),
            Err(failure) => failure.into(),
        }
    }

    async fn progress(&mut self, stream: StreamIndex) -> Reply {
        let Some(open) = self.streams.get_mut(&stream) else { return Reply::Skipped };
        let request = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
        if let Err(failure) = open.send(request).await {
            return failure.into();
        }
        open.progress().await.map_or(Reply::Silence, |item| Reply::Control(vec![item]))
    }

    /// Waits until each watcher in `targets`, given as `(stream, id, revision)`, has reached that revision or been
    /// cancelled.
    pub async fn reach(&mut self, targets: &[(StreamIndex, i64, i64)]) {
        for (index, open) in &mut self.streams {
            let of_stream = |target: &&(StreamIndex, i64, i64)| target.0 == *index;
            let targets: Vec<(i64, i64)> = targets.iter().filter(of_stream).map(|t| (t.1, t.2)).collect();
            open.reach(&targets).await;
        }
    }

    /// Returns whether a watcher was cancelled, by the server or by a request.
    pub fn canceled(&self, stream: StreamIndex, watch_id: i64) -> bool {
        self.streams.get(&stream).is_some_and(|open| open.log.canceled(watch_id))
    }

    /// Returns everything that the watchers received since the last call.
    pub fn take_watched(&mut self) -> Vec<WatcherLog> {
        let mut logs = Vec::new();
        for (stream, open) in &mut self.streams {
            for (watch_id, items) in open.log.take() {
                logs.push(WatcherLog { stream: *stream, watch_id, items });
            }
        }
        logs
    }

    /// Closes all watch streams and forgets all tokens.
    pub fn reset(&mut self) {
        self.streams.clear();
        self.tokens.clear();
        self.caller = Caller::Anonymous;
    }

    /// Checks that the server reports a leader in `Status`.
    pub async fn leads(url: &str) -> Result<(), String> {
        let mut client = pb::maintenance_client::MaintenanceClient::new(connect(url).await?);
        match client.status(pb::StatusRequest {}).await {
            Ok(status) if status.get_ref().leader != 0 => Ok(()),
            Ok(_) => Err("no leader yet".into()),
            Err(status) => Err(status.message().to_owned()),
        }
    }
}

/// Returns whether an item confirms the creation of a watcher.
pub fn is_created(item: &WatchItem) -> bool {
    matches!(item, WatchItem::Created { .. })
}

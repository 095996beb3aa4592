//! Passes each request to its service.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use folkmoot_core::auth::Caller;
use folkmoot_core::error::Error;
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::auth_server::AuthServer;
use folkmoot_proto::etcdserverpb::cluster_server::ClusterServer;
use folkmoot_proto::etcdserverpb::lease_server::LeaseServer;
use folkmoot_proto::etcdserverpb::maintenance_server::MaintenanceServer;
use folkmoot_proto::folkmootpb::activity_server::ActivityServer;
use folkmoot_proto::folkmootpb::backups_server::BackupsServer;
use folkmoot_proto::folkmootpb::logins_server::LoginsServer;
use folkmoot_proto::folkmootpb::upgrade_server::UpgradeServer;
use folkmoot_proto::folkmootpb::witness_server::WitnessServer;
use folkmoot_proto::health::health_server::HealthServer;
use folkmoot_proto::v3electionpb::election_server::ElectionServer;
use folkmoot_proto::v3lockpb::lock_server::LockServer;
use futures_util::StreamExt as _;
use futures_util::stream::unfold;
use http::{Request, Response, Version, header};
use hyper::body::Incoming;
use parking_lot::Mutex;
use prost::Message;
use tonic::Status;
use tower::Service as _;

use super::console::{self, is_for_console};
use super::frames::FIELD_BYTES;
use super::listener::Serves;
use super::request_body::{RequestBody, decode, receive_bytes};
use super::sent_body::SentBody;
use crate::api::{self, caller_of, in_etcds_words};
use crate::auth::LoginEnd;
use crate::gateway::{self, AccessRules, JsonBody, Security, WebSocket};
use crate::limits::{
    Client, Limit, OngoingCall, RequestContext, SMALL_BYTES, Usage, WorkLength, current_usage, in_background,
    limited, limited_for,
};
use crate::member::NodeHandle;
use crate::monitor;
use crate::read::{RangeOutput, frame_lease_keys};
use crate::wire::{
    CallError, Method, Pieces, Received, ResponseBody, ResponseStream, ServiceName, decoded_bytes, failed,
    frame_message, grpc_response, has_too_many_ops, split_path, status, time_left,
};

/// Responses of at least this size are encoded on a blocking thread.
const LARGE_RESPONSE_BYTES: usize = 1 << 20;

/// Default of `--warning-unary-request-duration`.
const SLOW_DEFAULT: Duration = Duration::from_millis(300);

/// A request on its way to its handler. It is boxed, because each `async fn` that it passes would otherwise copy its
/// several hundred bytes into a cold part of the call's future.
type Boxed<B> = Box<Request<B>>;

/// Result of [`Services::open_json`].
type OpenedJson = Result<(gateway::GatewayCall, Boxed<RequestBody>), Box<Response<ResponseBody>>>;

/// Frees the box at once. After `*request`, it would stay allocated until the caller returns.
#[expect(clippy::boxed_local, reason = "freeing the box is the purpose")]
fn unbox<B>(request: Boxed<B>) -> Request<B> {
    *request
}

/// Marks a request that has arrived on a connection of [`Serves::Member`]. No client can set an extension.
#[derive(Clone, Copy)]
struct FromMember;

/// The services of one runtime. Cheap to clone.
#[derive(Clone)]
pub struct Router {
    services: Arc<Services>,
    client: Arc<Client>,
    serves: Serves,
    /// Set once the connection has become a WebSocket.
    websocket: Arc<Mutex<Option<WebSocket>>>,
}

struct Services {
    node: NodeHandle,
    kv: api::Kv,
    watch: api::Watch,
    lease: LeaseServer<api::Lease>,
    cluster: ClusterServer<api::Cluster>,
    maintenance: MaintenanceServer<api::Maintenance>,
    auth: AuthServer<api::Auth>,
    lock: LockServer<api::Lock>,
    election: ElectionServer<api::Election>,
    health: HealthServer<api::Health>,
    history: api::History,
    activity: ActivityServer<api::Activity>,
    backups: BackupsServer<api::Backups>,
    upgrade: UpgradeServer<api::Upgrade>,
    logins: LoginsServer<api::Logins>,
    witness: WitnessServer<api::Witness>,
    access: AccessRules,
    receive_bytes_max: usize,
    slow: Duration,
}

impl Router {
    /// Creates the services, using this runtime's node handle.
    pub fn new(node: NodeHandle) -> Self {
        let config = &node.settings().config;
        let limit = config.max_request_bytes + folkmoot_core::limits::REQUEST_OVERHEAD_BYTES;
        let slow = config.warning_unary_request_duration;

        let of = NodeHandle::clone;
        let services = Services {
            kv: api::Kv::new(of(&node)),
            watch: api::Watch::new(of(&node)),
            lease: LeaseServer::new(api::Lease::new(of(&node))).max_decoding_message_size(limit),
            cluster: ClusterServer::new(api::Cluster::new(of(&node))).max_decoding_message_size(limit),
            maintenance: MaintenanceServer::new(api::Maintenance::new(of(&node)))
                .max_decoding_message_size(limit),
            auth: AuthServer::new(api::Auth::new(of(&node))).max_decoding_message_size(limit),
            lock: LockServer::new(api::Lock::new(of(&node))).max_decoding_message_size(limit),
            election: ElectionServer::new(api::Election::new(of(&node))).max_decoding_message_size(limit),
            health: HealthServer::new(api::Health::new(of(&node))).max_decoding_message_size(limit),
            history: api::History::new(of(&node)),
            activity: ActivityServer::new(api::Activity::new(of(&node))).max_decoding_message_size(limit),
            backups: BackupsServer::new(api::Backups::new(of(&node))).max_decoding_message_size(limit),
            upgrade: UpgradeServer::new(api::Upgrade::new(of(&node))).max_decoding_message_size(limit),
            logins: LoginsServer::new(api::Logins::new(of(&node))).max_decoding_message_size(limit),
            witness: WitnessServer::new(api::Witness::new(of(&node))).max_decoding_message_size(limit),
            access: AccessRules::new(config),
            receive_bytes_max: limit,
            slow: if slow.is_zero() { SLOW_DEFAULT } else { slow },
            node,
        };

        Self {
            services: Arc::new(services),
            client: Client::new(None),
            serves: Serves::Everything,
            websocket: Arc::default(),
        }
    }

    /// Returns a router for a new connection that shares these services. `serves` limits which requests it accepts.
    pub fn for_client(&self, client: Arc<Client>, serves: Serves) -> Self {
        Self { services: Arc::clone(&self.services), client, serves, websocket: Arc::default() }
    }

    /// Returns the handle of the member.
    pub fn node(&self) -> &NodeHandle {
        &self.services.node
    }

    /// Returns the counters of the connection.
    pub fn usage(&self) -> &Arc<Usage> {
        self.client.usage()
    }

    /// If the connection was upgraded to a WebSocket, serves it.
    pub async fn serve_websocket(&self) {
        let Some(websocket) = self.websocket.lock().take() else { return };

        // Charge for the largest possible message: the WebSocket library buffers a whole one without reporting its
        // size.
        let _charge = self.usage().charge(self.services.receive_bytes_max);
        let response = |request| self.services.handle_json(self.services.open_json(request));
        let serve = websocket.serve(self.services.receive_bytes_max, response);
        RequestContext::open(Arc::clone(&self.client), self.services.node.metrics()).run(serve).await;
    }
}

impl hyper::service::Service<Request<Incoming>> for Router {
    type Response = Response<SentBody>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        super::coalescing::count_call(Arc::as_ptr(&self.client).addr());
        let services = Arc::clone(&self.services);
        let serves = self.serves;
        let is_grpc = is_grpc(&request);
        let method = Method::at(request.uri().path());

        let mut call = RequestContext::open(Arc::clone(&self.client), services.node.metrics());
        if let Some(method) = method {
            call.begin(method);
        }
        let header_bytes = header_memory_bytes(&request);
        call.headers_charge = (header_bytes >= SMALL_BYTES).then(|| self.usage().charge(header_bytes));
        // Only count and log the limit here. h2 enforces it.
        if self.usage().open_calls() >= services.node.settings().config.max_concurrent_streams as usize {
            limited_for(Limit::Streams, self.client.peer());
        }

        let security = Security {
            tls: self.client.is_encrypted(),
            loopback: self.client.peer().is_some_and(|peer| peer.ip().to_canonical().is_loopback()),
            metrics_only: serves == Serves::Metrics,
        };
        if let Some(refusal) =
            refusal(serves, is_grpc).or_else(|| services.access.refuse(&request, is_grpc, security))
        {
            return Box::pin(std::future::ready(Ok(SentBody::wrap(refusal, call, method.is_some()))));
        }

        let mut request = Box::new(request);
        if serves == Serves::Member {
            request.extensions_mut().insert(FromMember);
        }

        // One future for each protocol, because a future takes the memory of its largest branch.
        if is_grpc {
            return boxed_call(call, move || async move {
                let limit = services.receive_bytes_max;
                let idle_timeout = services.node.limits().idle_timeout;
                let request = Box::new(RequestBody::of(
                    unbox(request),
                    method,
                    limit,
                    idle_timeout,
                    services.node.metrics(),
                ));
                let response = services.handle(method, request).await;
                Ok(SentBody::wrap(response, RequestContext::take(), method.is_some()))
            });
        }

        if let Some(handler) = &services.node.settings().config.console
            && serves != Serves::Metrics
            && is_for_console(&request)
        {
            let handler = Arc::clone(handler);
            let router = self.clone();
            return boxed_call(call, move || async move {
                let response = console::respond(&*handler, &router, unbox(request)).await;
                let has_grpc_path = false;
                Ok(SentBody::wrap(response, RequestContext::take(), has_grpc_path))
            });
        }

        let websocket = Arc::clone(&self.websocket);
        boxed_call(call, move || async move {
            let response = if serves == Serves::Metrics {
                Box::pin(async {
                    monitor::metrics_or_health(&services.node, &unbox(request).into_parts().0).await
                })
                .await
            } else {
                services.handle_plain(request, &websocket).await
            };
            Ok(SentBody::wrap(response, RequestContext::take(), method.is_some()))
        })
    }
}

/// Estimates the memory of a request's decoded headers and its path.
fn header_memory_bytes(request: &Request<Incoming>) -> usize {
    let fields =
        request.headers().iter().map(|(name, value)| FIELD_BYTES + name.as_str().len() + value.len());
    let path_bytes = request.uri().path_and_query().map_or(0, |path| path.as_str().len());
    fields.sum::<usize>() + path_bytes
}

/// Runs the future that `work` returns in the context `call`, on the heap.
///
/// The future takes several kilobytes, of which a call uses a small part. `Box::pin` would build it on the stack and
/// copy all of it into cold memory. With the allocation first, the compiler writes only the captured values.
fn boxed_call<F: Future>(
    call: RequestContext,
    work: impl FnOnce() -> F,
) -> Pin<Box<impl Future<Output = F::Output>>> {
    let memory = Box::new_uninit();
    Box::into_pin(Box::write(memory, call.run(work())))
}

impl Services {
    /// Answers a request that is not gRPC.
    async fn handle_plain(
        &self,
        request: Boxed<Incoming>,
        websocket: &Mutex<Option<WebSocket>>,
    ) -> Response<ResponseBody> {
        let origin = match self.access.check(&request, self.has_certificate_login()) {
            Ok(origin) => origin,
            Err(response) => return *response,
        };

        if let Some(redirect) = monitor::redirect_to_clean_path(request.uri()) {
            return origin.add_to(redirect);
        }
        if !self.access.is_gateway_call(request.uri().path()) {
            let response =
                Box::pin(async { monitor::handle(&self.node, &unbox(request).into_parts().0).await }).await;
            return origin.add_to(response);
        }
        if !gateway::is_upgrade(request.headers()) {
            let response = self.handle_json(self.open_json(unbox(request).map(JsonBody::Http))).await;
            return origin.add_to(response);
        }

        match gateway::accept_websocket(*request) {
            Ok((response, accepted)) => {
                *websocket.lock() = Some(accepted);
                origin.add_to(response)
            }
            Err(response) => origin.add_to(*response),
        }
    }

    /// Returns whether the certificate of the current connection would authenticate a gRPC call.
    fn has_certificate_login(&self) -> bool {
        let client = Client::current();
        let certificate = client.as_ref().and_then(|client| client.certificate());
        self.node.settings().config.client_tls.client_cert_auth
            && self.node.authenticator().is_enabled()
            && certificate.is_some_and(|certificate| !certificate.common_name().is_empty())
    }

    /// Converts a gateway request to a gRPC request, or returns the response that refuses it.
    fn open_json(&self, request: Request<JsonBody>) -> OpenedJson {
        let (call, request) = gateway::open(request, self.receive_bytes_max)?;
        let request =
            request.map(|body| RequestBody::of_json(body, call.method, self.node.limits().idle_timeout));
        Ok((call, Box::new(request)))
    }

    /// Handles a gateway request.
    async fn handle_json(&self, opened: OpenedJson) -> Response<ResponseBody> {
        match opened {
            Ok((call, request)) => {
                RequestContext::with(|context| context.begin(call.method));
                let response = self.handle(Some(call.method), request).await;
                call.close(response).await
            }
            Err(response) => *response,
        }
    }

    /// Handles a gRPC request within its timeout. `method` is `None` for an unknown path.
    async fn handle(&self, method: Option<Method>, request: Boxed<RequestBody>) -> Response<ResponseBody> {
        let expired = || Err(status(CallError::DeadlineExceeded));
        let traces = self.node.counters().traces.as_ref();
        RequestContext::with(|call| call.handle(traces, request.headers(), self.slow));
        let wants_position = api::wants_position(request.headers());

        let result = match time_left(request.headers()) {
            Ok(None) => self.dispatch(method, request).await,
            Ok(Some(Duration::ZERO)) => expired(),
            Ok(Some(left)) => {
                tokio::time::timeout(left, self.dispatch(method, request)).await.unwrap_or_else(|_| expired())
            }
            Err(status) => Err(status),
        };

        let mut response = result.unwrap_or_else(failed);
        if wants_position {
            api::add_position(&self.node, response.headers_mut());
        }
        RequestContext::with(|call| call.answered(&mut response));
        response
    }

    /// Checks a gRPC call, identifies its caller, and passes it to its service: directly, or through tonic.
    async fn dispatch(
        &self,
        method: Option<Method>,
        mut request: Boxed<RequestBody>,
    ) -> Result<Response<ResponseBody>, Status> {
        let service = method.map_or_else(|| ServiceName::at(request.uri().path()), Method::service);
        api::check_call(&self.node, service, method, request.headers())?;
        if method == Some(Method::Range) && api::is_probe(request.headers()) {
            // Any applied position will do, so that needs no quorum.
            let needs_quorum = !api::wants_position(request.headers());
            let encoded = receive_bytes(&mut unbox(request).into_body(), self.receive_bytes_max).await?;
            let probe = unary(encoded, |_: Received<pb::RangeRequest>| api::probe(&self.node, needs_quorum));
            return Box::pin(probe).await.map(grpc_response);
        }

        // A login must not fail because of an old token, and a health check needs no user.
        let ignores_caller =
            matches!(method, Some(Method::Authenticate | Method::Issuers)) || service.needs_no_user();
        let caller =
            if ignores_caller { Caller::Anonymous } else { self.caller(method, &mut request).await? };

        let Some(method) = method.filter(|method| bypasses_tonic(*method)) else {
            request.extensions_mut().insert(caller);
            // Box this rarely used path to keep the enclosing future small, because every call allocates that future.
            return Ok(Box::pin(self.while_logged_in(service, method, *request)).await);
        };

        if matches!(method, Method::Put | Method::DeleteRange | Method::Txn)
            && let Some(id) = api::write_id(&self.node, request.headers())?
        {
            RequestContext::with(|call| call.write_id = Some(id));
        }

        let mut body = unbox(request).into_body();
        let encoded = receive_bytes(&mut body, self.receive_bytes_max).await?;
        self.without_tonic(method, &caller, encoded).await.map(grpc_response)
    }

    /// Returns the caller of a request, from its token or certificate.
    async fn caller(
        &self,
        method: Option<Method>,
        request: &mut Request<RequestBody>,
    ) -> Result<Caller, CallError> {
        if request.extensions().get::<FromMember>().is_some() {
            return Ok(Caller::Member);
        }

        let authenticator = self.node.authenticator();
        let is_gateway = request.body().is_from_gateway();
        let caller = authenticator.caller(&self.node, request.headers(), is_gateway).await;

        if let Ok(Caller::User(identity)) = &caller {
            RequestContext::with(|call| {
                call.usage().user.get_or_init(|| Arc::clone(&identity.name));
                call.user = Some(Arc::clone(&identity.name));

                let tenant = authenticator.tenant_of(&identity.name);
                call.usage().tenant.get_or_init(|| Arc::clone(&tenant));
                call.tenant = Some(tenant);
            });
        } else if caller == Err(CallError::Request(Error::InvalidAuthToken)) {
            let method_name = request.uri().path().rsplit('/').next().unwrap_or("");
            authenticator.record_invalid_token(method_name);
            // As in etcd, the stream opens, and each watch on it is refused.
            if method == Some(Method::Watch) {
                request.extensions_mut().insert(Error::InvalidAuthToken);
                return Ok(Caller::Anonymous);
            }
        }
        caller
    }

    /// Answers a call without tonic, so that a command enters the log as it was received, and lists go out in pieces.
    async fn without_tonic(
        &self,
        method: Method,
        caller: &Caller,
        encoded: Bytes,
    ) -> Result<ResponseBody, Status> {
        match method {
            Method::Put => unary(encoded, |put| self.kv.put(caller, put)).await,
            Method::DeleteRange => unary(encoded, |delete| self.kv.delete_range(caller, delete)).await,
            Method::Txn if has_too_many_ops(&encoded, self.node.settings().config.max_txn_ops) => {
                limited(Limit::TxnOps);
                Err(status(Error::TooManyOps))
            }
            Method::Txn => {
                let txn = decode(encoded)?;
                let bytes = decoded_bytes(&txn.message);
                let _charge = (bytes >= SMALL_BYTES).then(|| current_usage().charge(bytes));
                Ok(frame(self.kv.txn(caller, txn).await?).await)
            }
            Method::Range => {
                let range = decode(encoded)?.message;
                let output = self.kv.range_or_pieces(caller, range).await?;
                Ok(match output {
                    RangeOutput::Whole(response) => frame(response).await,
                    RangeOutput::Pieces(pieces) => ResponseBody::Pieces(pieces),
                })
            }
            Method::RangeStream => {
                let call = OngoingCall::current();
                let range = decode(encoded)?.message;
                let messages = Box::pin(self.kv.range_stream(caller, range)).await?;
                Ok(ResponseBody::Messages(frame_messages(call, messages)))
            }
            Method::LeaseTimeToLive => {
                let response =
                    Box::pin(api::time_to_live(&self.node, caller, decode(encoded)?.message)).await?;
                Box::pin(frame_lease_keys(response)).await
            }
            // A framed response keeps its call's permit until the client has read it.
            Method::Versions => {
                Box::pin(unary(encoded, |read| self.history.versions(caller, read.message))).await
            }
            Method::Writers => {
                Box::pin(unary(encoded, |read| self.history.writers(caller, read.message))).await
            }
            Method::Changes => {
                Box::pin(unary(encoded, |read| self.history.changes(caller, read.message))).await
            }
            Method::Deletions => {
                Box::pin(unary(encoded, |read| self.history.deletions(caller, read.message))).await
            }
            Method::MemberEvents => {
                Box::pin(unary(encoded, |read| {
                    std::future::ready(self.history.member_events(caller, read.message))
                }))
                .await
            }
            Method::RevisionAt => {
                Box::pin(unary(encoded, |read| self.history.revision_at(caller, read.message))).await
            }
            other => unreachable!("tonic answers {other:?}"),
        }
    }

    /// Answers a call through tonic. A managed user's wait or stream lasts only as long as its login.
    async fn while_logged_in(
        &self,
        service: ServiceName,
        method: Option<Method>,
        request: Request<RequestBody>,
    ) -> Response<ResponseBody> {
        let has_user = matches!(request.extensions().get(), Some(Caller::User(_)));
        let must_end = has_user && method.is_some_and(Method::is_open_ended);
        let Some(end) = LoginEnd::of(request.headers()).filter(|_| must_end) else {
            return self.by_tonic(service, method, request).await;
        };

        let response = tokio::select! {
            response = self.by_tonic(service, method, request) => response,
            () = self.node.authenticator().until_ended(end) => return failed(status(Error::InvalidAuthToken)),
        };
        if !method.is_some_and(Method::server_streams) {
            return response;
        }

        // With this code, clients open a new stream and continue at their revision.
        let node = self.node.clone();
        let ended = async move {
            node.authenticator().until_ended(end).await;
            Status::unavailable(format!("{}; the login of this stream has ended", Error::InvalidAuthToken))
        };
        response.map(|body| ResponseBody::until(body, ended))
    }

    /// Answers a call through tonic. If the client requires a leader, the response ends once the leader is lost.
    async fn by_tonic(
        &self,
        service: ServiceName,
        method: Option<Method>,
        request: Request<RequestBody>,
    ) -> Response<ResponseBody> {
        let needs_leader = api::requires_leader(request.headers());
        let uri = request.uri().clone();
        let (service_name, method_name) = split_path(uri.path());

        let Ok(response) = match service {
            ServiceName::Kv if method == Some(Method::Compact) => Ok(self.compact(request).await),
            ServiceName::Watch if method == Some(Method::Watch) => Ok(self.watch(request).await),
            ServiceName::Kv | ServiceName::Watch | ServiceName::History => {
                Ok(Status::unimplemented("").into_http())
            }
            ServiceName::Lease => self.lease.clone().call(request).await,
            ServiceName::Cluster => self.cluster.clone().call(request).await,
            ServiceName::Maintenance => self.maintenance.clone().call(request).await,
            ServiceName::Auth => self.auth.clone().call(request).await,
            ServiceName::Lock => self.lock.clone().call(request).await,
            ServiceName::Election => self.election.clone().call(request).await,
            ServiceName::Health => self.health.clone().call(request).await,
            ServiceName::Activity => self.activity.clone().call(request).await,
            ServiceName::Backups => self.backups.clone().call(request).await,
            ServiceName::Upgrade => self.upgrade.clone().call(request).await,
            ServiceName::Logins => self.logins.clone().call(request).await,
            ServiceName::Witness => self.witness.clone().call(request).await,
            ServiceName::Unknown => {
                return failed(Status::unimplemented(format!("unknown service {service_name}")));
            }
        };

        reworded(response, service_name, method_name).map(|body| match needs_leader {
            true => ResponseBody::until(ResponseBody::Tonic(body), self.leader_lost()),
            false => ResponseBody::Tonic(body),
        })
    }

    async fn compact(&self, request: Request<RequestBody>) -> Response<tonic::body::Body> {
        let mut grpc = tonic::server::Grpc::new(tonic_prost::ProstCodec::default())
            .apply_max_message_size_config(Some(self.receive_bytes_max), None);
        let compact = tower::service_fn(|request: tonic::Request<pb::CompactionRequest>| async move {
            let response = self.kv.compact(&caller_of(&request), request.into_inner()).await;
            response.map(tonic::Response::new).map_err(status)
        });
        grpc.unary(compact, request).await
    }

    /// Waits until this member has had no leader for a while, then returns a `NoLeader` status.
    fn leader_lost(&self) -> impl Future<Output = Status> + Send + 'static {
        let mut leaderless = self.node.lifecycle().leaderless();
        let election = Duration::from_millis(self.node.settings().config.election_ms);
        async move {
            // There was a leader when the call started, but `leaderless` may still be set from an earlier leader loss.
            // Give it time to clear first.
            let _ = tokio::time::timeout(2 * election, leaderless.wait_for(|leaderless| !leaderless)).await;
            if leaderless.wait_for(|leaderless| *leaderless).await.is_err() {
                // The server is stopping and ends its streams itself.
                std::future::pending::<()>().await;
            }
            status(Error::NoLeader)
        }
    }

    async fn watch(&self, request: Request<RequestBody>) -> Response<tonic::body::Body> {
        let mut grpc = tonic::server::Grpc::new(api::WatchCodec)
            .apply_max_message_size_config(Some(self.receive_bytes_max), None);
        grpc.streaming(self.watch.clone(), request).await
    }
}

/// Returns whether [`Services::without_tonic`] answers the calls of a method.
fn bypasses_tonic(method: Method) -> bool {
    matches!(
        method,
        Method::Put
            | Method::Range
            | Method::RangeStream
            | Method::Txn
            | Method::DeleteRange
            | Method::LeaseTimeToLive
            | Method::Versions
            | Method::Writers
            | Method::Changes
            | Method::Deletions
            | Method::MemberEvents
            | Method::RevisionAt
    )
}

/// Decodes a request, passes it to `call`, and encodes the response.
async fn unary<Q: Message + Default, A: Message + 'static, F: Future<Output = Result<A, Status>>>(
    encoded: Bytes,
    call: impl FnOnce(Received<Q>) -> F,
) -> Result<ResponseBody, Status> {
    let request = decode(encoded)?;
    let response = call(request).await?;
    Ok(frame(response).await)
}

/// Encodes a response with its gRPC prefix. A large one is encoded on a blocking thread.
async fn frame<A: Message + 'static>(response: A) -> ResponseBody {
    let bytes = response.encoded_len();
    if bytes < LARGE_RESPONSE_BYTES {
        return ResponseBody::Message(frame_message(&response));
    }
    // The response may wait for a permit, and is then in memory twice.
    let _charge = current_usage().charge(2 * bytes);
    ResponseBody::Message(in_background(WorkLength::Short, move || frame_message(&response)).await)
}

fn is_grpc(request: &Request<Incoming>) -> bool {
    // gRPC needs HTTP/2. Like etcd, ignore the content type of HTTP/1 requests.
    if request.version() != Version::HTTP_2 {
        return false;
    }

    let Some(content_type) = request.headers().get(header::CONTENT_TYPE) else { return false };
    let Some(suffix) = content_type.as_bytes().strip_prefix(b"application/grpc") else { return false };
    matches!(suffix.first(), None | Some(b'+' | b';'))
}

/// Returns an error response if the listener does not serve this kind of request, or `None` if it does.
fn refusal(serves: Serves, is_grpc: bool) -> Option<Response<ResponseBody>> {
    match (serves, is_grpc) {
        (Serves::Everything, _)
        | (Serves::Grpc | Serves::Member, true)
        | (Serves::Http | Serves::Metrics, false) => None,
        (Serves::Grpc | Serves::Member, false) => Some(monitor::unknown_path()),
        (Serves::Http | Serves::Metrics, true) => {
            Some(failed(Status::unimplemented("this listener serves no gRPC calls")))
        }
    }
}

/// Encodes a stream of messages with their gRPC prefixes. Each message is produced on demand.
fn frame_messages<M: Message + 'static>(call: OngoingCall, messages: ResponseStream<M>) -> Pieces {
    Box::pin(unfold((call, messages), |(call, mut messages)| async move {
        let next = call.run(messages.next()).await?;
        let framed = next.map(|message| frame_message(&message));
        Some((framed, (call, messages)))
    }))
}

/// Rewrites errors generated by tonic to match etcd's wording.
fn reworded(
    response: Response<tonic::body::Body>,
    service: &str,
    method: &str,
) -> Response<tonic::body::Body> {
    // tonic sends its own errors without a body, with the status in the headers.
    if !response.headers().contains_key("grpc-status") {
        return response;
    }
    let Some(status) = Status::from_header_map(response.headers()) else { return response };

    let better = match status.code() {
        tonic::Code::Unimplemented if status.message().is_empty() => {
            Some(Status::unimplemented(format!("unknown method {method} for service {service}")))
        }
        _ => in_etcds_words(&status),
    };
    better.map_or(response, Status::into_http)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_answers_only_its_own_requests() {
        for serves in [Serves::Everything, Serves::Grpc] {
            assert!(refusal(serves, true).is_none(), "{serves:?}");
        }
        for serves in [Serves::Everything, Serves::Http, Serves::Metrics] {
            assert!(refusal(serves, false).is_none(), "{serves:?}");
        }
        assert_eq!(refusal(Serves::Grpc, false).expect("is refused").status(), 404);
        for serves in [Serves::Http, Serves::Metrics] {
            assert_eq!(refusal(serves, true).expect("is refused").headers()["grpc-status"], "12");
        }
    }
}

//! Passes each request to its service.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use folkmoot_core::auth::Caller;
use folkmoot_core::error::Error;
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::auth_server::AuthServer;
use folkmoot_proto::etcdserverpb::cluster_server::ClusterServer;
use folkmoot_proto::etcdserverpb::kv_server::KvServer;
use folkmoot_proto::etcdserverpb::lease_server::LeaseServer;
use folkmoot_proto::etcdserverpb::maintenance_server::MaintenanceServer;
use folkmoot_proto::health::health_server::HealthServer;
use folkmoot_proto::v3electionpb::election_server::ElectionServer;
use folkmoot_proto::v3lockpb::lock_server::LockServer;
use http::{Request, Response, Version, header};
use hyper::body::Incoming;
use parking_lot::Mutex;
use prost::Message;
use tonic::Status;
use tower::Service as _;

use super::body::{HttpResult, ResponseBody};
use super::request_body::RequestBody;
use super::sent_body::SentBody;
use super::serves::Serves;
use super::txn_size::has_too_many_ops;
use super::unary::{self, Received, failed, receive};
use super::{deadline, plain, reworded};
use crate::api;
use crate::gateway::{self, AccessRules, JsonBody, Security, WebSocket};
use crate::node::{CallError, NodeHandle};
use crate::observe::metrics::{CountedCall, CountedResponse, Limit, limited, limited_for};
use crate::observe::request::ObservedRequest;
use crate::read::RangeOutput;
use crate::work::{self, Client, OngoingCall, Usage, WorkLength, in_background};

const TXN: &str = "/etcdserverpb.KV/Txn";
const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// Responses of at least this size are encoded on a blocking thread.
const LARGE_RESPONSE_BYTES: usize = 1 << 20;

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
    kv: Arc<api::Kv>,
    kv_server: KvServer<api::Kv>,
    watch: api::Watch,
    lease: LeaseServer<api::Lease>,
    cluster: ClusterServer<api::Cluster>,
    maintenance: MaintenanceServer<api::Maintenance>,
    auth: AuthServer<api::Auth>,
    lock: LockServer<api::Lock>,
    election: ElectionServer<api::Election>,
    health: HealthServer<api::Health>,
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
        let kv = Arc::new(api::Kv::new(node.clone()));
        let of = NodeHandle::clone;
        let services = Services {
            kv_server: KvServer::from_arc(Arc::clone(&kv)).max_decoding_message_size(limit),
            kv,
            watch: api::Watch::new(of(&node)),
            lease: LeaseServer::new(api::Lease::new(of(&node))).max_decoding_message_size(limit),
            cluster: ClusterServer::new(api::Cluster::new(of(&node))).max_decoding_message_size(limit),
            maintenance: MaintenanceServer::new(api::Maintenance::new(of(&node)))
                .max_decoding_message_size(limit),
            auth: AuthServer::new(api::Auth::new(of(&node))).max_decoding_message_size(limit),
            lock: LockServer::new(api::Lock::new(of(&node))).max_decoding_message_size(limit),
            election: ElectionServer::new(api::Election::new(of(&node))).max_decoding_message_size(limit),
            health: HealthServer::new(api::Health::new(of(&node))).max_decoding_message_size(limit),
            access: AccessRules::new(config),
            receive_bytes_max: limit,
            slow: if slow.is_zero() { Duration::from_millis(300) } else { slow },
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

    /// Returns the counters of the connection.
    pub fn usage(&self) -> &Arc<Usage> {
        self.client.usage()
    }

    /// If the connection was upgraded to a WebSocket, serves it.
    pub async fn serve_websocket(&self) {
        let Some(websocket) = self.websocket.lock().take() else { return };
        // Charge for the largest possible message: the WebSocket library buffers a whole one without reporting its
        // size.
        let _counted = (self.usage().begin_call(), self.usage().charge(self.services.receive_bytes_max));
        let response = |request| self.services.handle_json(self.services.open_json(request));
        let serve = websocket.serve(self.services.receive_bytes_max, response);
        work::call(Arc::clone(&self.client), serve).await;
    }
}

impl hyper::service::Service<Request<Incoming>> for Router {
    type Response = Response<CountedResponse<SentBody>>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = HttpResult> + Send>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        let services = Arc::clone(&self.services);
        let client = Arc::clone(&self.client);
        let (serves, is_grpc) = (self.serves, is_grpc(&request));
        let counted = CountedCall::begin(services.node.metrics(), request.uri().path());
        let open = client.usage().begin_call();
        if client.usage().open_calls() >= services.node.settings().config.max_concurrent_streams as usize {
            limited_for(Limit::Streams, client.peer());
        }
        let security = Security {
            tls: client.is_encrypted(),
            loopback: client.peer().is_some_and(|peer| peer.ip().to_canonical().is_loopback()),
            metrics_only: serves == Serves::Metrics,
        };
        if let Some(refusal) =
            serves.refuse(is_grpc).or_else(|| services.access.refuse(&request, is_grpc, security))
        {
            return Box::pin(std::future::ready(Ok(counted.respond(SentBody::wrap(refusal, open)))));
        }
        let request = Box::new(request);
        // One future for each protocol, because a future takes the memory of its largest branch.
        if is_grpc {
            return boxed_call(client, move || async move {
                let (limit, idle_timeout) = (services.receive_bytes_max, services.node.limits().idle_timeout);
                let request =
                    Box::new(RequestBody::of(unbox(request), limit, idle_timeout, services.node.metrics()));
                let response = services.handle(request).await;
                Ok(counted.respond(SentBody::wrap(response, open)))
            });
        }
        let websocket = Arc::clone(&self.websocket);
        boxed_call(client, move || async move {
            let response = if serves == Serves::Metrics {
                Box::pin(plain::monitor(&services.node, request.method(), request.uri())).await
            } else {
                services.handle_plain(request, &websocket).await
            };
            Ok(counted.respond(SentBody::wrap(response, open)))
        })
    }
}

/// Runs the future that `work` returns as a call of `client`, on the heap.
///
/// The future takes several kilobytes, of which a call uses a small part. `Box::pin` would build it on the stack and
/// copy all of it into cold memory. With the allocation first, the compiler writes only the captured values.
fn boxed_call<F: Future>(
    client: Arc<Client>,
    work: impl FnOnce() -> F,
) -> Pin<Box<impl Future<Output = F::Output>>> {
    let memory = Box::new_uninit();
    Box::into_pin(Box::write(memory, work::call(client, work())))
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
        if let Some(redirect) = plain::redirect_to_clean_path(request.uri()) {
            return origin.add_to(redirect);
        }
        if !self.access.is_gateway_call(request.uri().path()) {
            return origin.add_to(Box::pin(plain::handle(&self.node, request.method(), request.uri())).await);
        }
        origin.add_to(match gateway::is_upgrade(request.headers()) {
            true => match gateway::accept_websocket(*request) {
                Ok((response, accepted)) => {
                    *websocket.lock() = Some(accepted);
                    response
                }
                Err(response) => *response,
            },
            false => self.handle_json(self.open_json(unbox(request).map(JsonBody::Http))).await,
        })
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
        let (call, request) =
            gateway::open(request, self.receive_bytes_max, self.node.limits().idle_timeout)?;
        Ok((call, Box::new(request)))
    }

    /// Handles a gateway request.
    async fn handle_json(&self, opened: OpenedJson) -> Response<ResponseBody> {
        match opened {
            Ok((call, request)) => {
                let counted = CountedCall::begin(self.node.metrics(), request.uri().path());
                let response = self.handle(request).await;
                call.close(response, counted).await
            }
            Err(response) => *response,
        }
    }

    async fn handle(&self, request: Boxed<RequestBody>) -> Response<ResponseBody> {
        let exceeded = || failed(Status::deadline_exceeded("context deadline exceeded"));
        let uri = request.uri().clone();
        let mut observed = ObservedRequest::begin(&self.node, uri.path(), request.headers(), self.slow);
        let mut response = match deadline::time_left(request.headers()) {
            Ok(None) => self.dispatch(request, &mut observed).await,
            Ok(Some(Duration::ZERO)) => exceeded(),
            Ok(Some(left)) => tokio::time::timeout(left, self.dispatch(request, &mut observed))
                .await
                .unwrap_or_else(|_| exceeded()),
            Err(status) => failed(status),
        };
        observed.answered(&mut response);
        response
    }

    async fn dispatch(
        &self,
        mut request: Boxed<RequestBody>,
        observed: &mut ObservedRequest<'_>,
    ) -> Response<ResponseBody> {
        if let Err(status) = api::check_call(&self.node, request.uri().path(), request.headers()) {
            return failed(status);
        }
        let caller = match self.caller(&request).await {
            Ok(caller) => caller,
            // As in etcd, the stream opens, and each watch on it is refused.
            Err(CallError::Request(error @ Error::InvalidAuthToken)) if request.uri().path() == WATCH => {
                request.extensions_mut().insert(error);
                Caller::Anonymous
            }
            Err(error) => return failed(api::status(error)),
        };
        if let Caller::User(identity) = &caller {
            work::current_usage().user.get_or_init(|| Arc::clone(&identity.name));
            observed.user = Some(Arc::clone(&identity.name));
        }
        match request.uri().path() {
            "/etcdserverpb.KV/Put" => self.unary(request, |message| self.kv.put(&caller, message)).await,
            "/etcdserverpb.KV/Range" => self.range(&caller, request).await,
            "/etcdserverpb.KV/RangeStream" => Box::pin(self.range_stream(&caller, request)).await,
            TXN => self.unary(request, |message| self.kv.txn(&caller, message)).await,
            "/etcdserverpb.KV/DeleteRange" => {
                self.unary(request, |message| self.kv.delete_range(&caller, message)).await
            }
            _ => {
                request.extensions_mut().insert(caller);
                // Box this rarely used path to keep the enclosing future small, because every call allocates and copies
                // that future.
                Box::pin(self.by_tonic(*request)).await
            }
        }
    }

    /// Returns the caller of a request, from its token or certificate.
    async fn caller(&self, request: &Request<RequestBody>) -> Result<Caller, CallError> {
        // A login must not fail because of an old token, and a health check needs no user.
        let path = request.uri().path();
        if path == "/etcdserverpb.Auth/Authenticate" || path.starts_with("/grpc.health.v1.Health/") {
            return Ok(Caller::Anonymous);
        }
        let is_gateway = request.body().is_from_gateway();
        let authenticator = self.node.authenticator();
        let caller = authenticator.caller(&self.node, request.headers(), is_gateway).await;
        if caller == Err(CallError::Request(Error::InvalidAuthToken)) {
            authenticator.record_invalid_token(path.rsplit('/').next().unwrap_or(path));
        }
        caller
    }

    async fn unary<Q, A, F>(
        &self,
        request: Boxed<RequestBody>,
        call: impl FnOnce(Received<Q>) -> F,
    ) -> Response<ResponseBody>
    where
        Q: Message + Default,
        A: Message + 'static,
        F: Future<Output = Result<A, Status>>,
    {
        let (is_txn, mut body) = (request.uri().path() == TXN, unbox(request).into_body());
        let received = unary::receive_bytes(&mut body, self.receive_bytes_max).await.and_then(|encoded| {
            if is_txn && has_too_many_ops(&encoded, self.node.settings().config.max_txn_ops) {
                limited(Limit::TxnOps);
                return Err(api::status(Error::TooManyOps));
            }
            unary::decode(encoded)
        });
        let response = match received {
            Ok(message) => call(message).await,
            Err(status) => Err(status),
        };
        match response {
            Ok(response) => unary::ok(work::held_until_sent(frame(response).await)),
            Err(status) => failed(status),
        }
    }

    /// Like [`Self::unary`], but encodes a long response incrementally as it is sent.
    async fn range(&self, caller: &Caller, request: Boxed<RequestBody>) -> Response<ResponseBody> {
        let mut body = unbox(request).into_body();
        let response = match receive::<pb::RangeRequest>(&mut body, self.receive_bytes_max).await {
            Ok(range) => self.kv.range_or_pieces(caller, range.message).await,
            Err(status) => Err(status),
        };
        match response {
            Ok(RangeOutput::Whole(response)) => unary::ok(work::held_until_sent(frame(response).await)),
            Ok(RangeOutput::Pieces(pieces)) => unary::with_body(ResponseBody::Pieces(pieces)),
            Err(status) => failed(status),
        }
    }

    async fn range_stream(&self, caller: &Caller, request: Boxed<RequestBody>) -> Response<ResponseBody> {
        let mut body = unbox(request).into_body();
        let call = OngoingCall::current();
        let messages = match receive::<pb::RangeRequest>(&mut body, self.receive_bytes_max).await {
            Ok(range) => self.kv.range_stream(caller, range.message).await,
            Err(status) => Err(status),
        };
        match messages {
            Ok(messages) => unary::with_body(ResponseBody::Messages(unary::frame_messages(call, messages))),
            Err(status) => failed(status),
        }
    }

    async fn by_tonic(&self, request: Request<RequestBody>) -> Response<ResponseBody> {
        let needs_leader = api::requires_leader(request.headers());
        let path = request.uri().path();
        let (service, method) = path.get(1..).and_then(|path| path.rsplit_once('/')).unwrap_or((path, ""));
        let (service, method) = (service.to_owned(), method.to_owned());
        let result = match service.as_str() {
            "etcdserverpb.KV" => self.kv_server.clone().call(request).await,
            "etcdserverpb.Watch" if method == "Watch" => Ok(self.watch(request).await),
            "etcdserverpb.Lease" => self.lease.clone().call(request).await,
            "etcdserverpb.Cluster" => self.cluster.clone().call(request).await,
            "etcdserverpb.Maintenance" => self.maintenance.clone().call(request).await,
            "etcdserverpb.Auth" => self.auth.clone().call(request).await,
            "v3lockpb.Lock" => self.lock.clone().call(request).await,
            "v3electionpb.Election" => self.election.clone().call(request).await,
            "grpc.health.v1.Health" => self.health.clone().call(request).await,
            "etcdserverpb.Watch" => Ok(Status::unimplemented("").into_http()),
            _ => return failed(Status::unimplemented(format!("unknown service {service}"))),
        };
        let Ok(response) = result;
        reworded(response, &service, &method).map(|body| match needs_leader {
            true => ResponseBody::until(body, self.leader_lost()),
            false => ResponseBody::Tonic(body),
        })
    }

    /// Waits until this member has had no leader for a while, then returns a `NoLeader` status.
    fn leader_lost(&self) -> impl Future<Output = Status> + Send + 'static {
        let mut leaderless = self.node.leaderless();
        let election = Duration::from_millis(self.node.settings().config.election_ms);
        async move {
            // There was a leader when the call started, but `leaderless` may still be set from an earlier leader loss.
            // Give it time to clear first.
            let _ = tokio::time::timeout(2 * election, leaderless.wait_for(|leaderless| !leaderless)).await;
            if leaderless.wait_for(|leaderless| *leaderless).await.is_err() {
                // The server is stopping and ends its streams itself.
                std::future::pending::<()>().await;
            }
            api::status(Error::NoLeader)
        }
    }

    async fn watch(&self, request: Request<RequestBody>) -> Response<tonic::body::Body> {
        let mut grpc = tonic::server::Grpc::new(api::WatchCodec)
            .apply_max_message_size_config(Some(self.receive_bytes_max), None);
        grpc.streaming(self.watch.clone(), request).await
    }
}

async fn frame<A: Message + 'static>(response: A) -> bytes::Bytes {
    if response.encoded_len() < LARGE_RESPONSE_BYTES {
        return unary::frame_message(&response);
    }
    in_background(WorkLength::Short, move || unary::frame_message(&response)).await
}

fn is_grpc(request: &Request<Incoming>) -> bool {
    let kind = request
        .headers()
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.as_bytes().strip_prefix(b"application/grpc"));
    // gRPC needs HTTP/2. Like etcd, ignore the content type of HTTP/1 requests.
    request.version() == Version::HTTP_2
        && kind.is_some_and(|rest| matches!(rest.first(), None | Some(b'+' | b';')))
}

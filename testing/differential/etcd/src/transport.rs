//! The two ways to call a server: gRPC, and JSON over HTTP through the gateway. Both take and return the same messages.

use std::fmt;

use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use http::uri::PathAndQuery;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use crate::gateway::Gateway;

/// Identifies an API method.
#[derive(Clone, Copy, Debug)]
pub struct Rpc {
    /// Full name of the gRPC service.
    pub service: &'static str,
    /// Name of the method.
    pub method: &'static str,
    /// Path in the JSON gateway. It is empty for calls that only gRPC offers.
    pub path: &'static str,
}

/// Creates an [`Rpc`] from a service name, a method name and a gateway path.
pub const fn rpc(service: &'static str, method: &'static str, path: &'static str) -> Rpc {
    Rpc { service, method, path }
}

/// Names of the gRPC services.
pub mod service {
    /// Keys, values and transactions.
    pub const KV: &str = "etcdserverpb.KV";
    /// Watches.
    pub const WATCH: &str = "etcdserverpb.Watch";
    /// Leases.
    pub const LEASE: &str = "etcdserverpb.Lease";
    /// Members.
    pub const CLUSTER: &str = "etcdserverpb.Cluster";
    /// State of a member.
    pub const MAINTENANCE: &str = "etcdserverpb.Maintenance";
    /// Users and roles.
    pub const AUTH: &str = "etcdserverpb.Auth";
    /// Locks.
    pub const LOCK: &str = "v3lockpb.Lock";
    /// Elections.
    pub const ELECTION: &str = "v3electionpb.Election";
}

/// Error of a call.
#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    /// The status code, or `None` if the response is malformed.
    pub code: Option<tonic::Code>,
    /// The status message, or the description of the malformed response.
    pub message: String,
}

impl Failure {
    /// Creates the error for a response that no correct server sends.
    pub fn malformed(problem: impl fmt::Display) -> Failure {
        Failure { code: None, message: problem.to_string() }
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        Failure { code: Some(status.code()), message: status.message().to_owned() }
    }
}

/// An open call with any number of responses.
pub struct Exchange<Q, A> {
    requests: Option<mpsc::Sender<Q>>,
    responses: BoxStream<'static, Result<A, Failure>>,
}

impl<Q, A> Exchange<Q, A> {
    /// Sends another request. Fails over the gateway, which allows only one request per call.
    pub async fn send(&mut self, request: Q) -> Result<(), Failure> {
        let closed = || Failure::from(Status::unavailable("stream is closed"));
        self.requests.as_ref().ok_or_else(closed)?.send(request).await.map_err(|_| closed())
    }

    /// Returns the next response, or `None` at the end of the stream.
    pub async fn next(&mut self) -> Option<Result<A, Failure>> {
        self.responses.next().await
    }
}

/// A way to call a server.
pub enum Transport {
    /// gRPC.
    Grpc(Channel),
    /// JSON over HTTP.
    Gateway(Gateway),
}

impl Transport {
    /// Makes a unary call.
    pub async fn unary<Q, A>(&mut self, rpc: Rpc, request: Q, token: Option<&str>) -> Result<A, Failure>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        match self {
            Transport::Gateway(gateway) => gateway.unary(rpc, &request, token).await,
            Transport::Grpc(channel) => {
                let mut grpc = client(channel).await?;
                let request = with_token(Request::new(request), token);
                let response = grpc.unary(request, path(rpc)?, ProstCodec::<Q, A>::default()).await?;
                Ok(response.into_inner())
            }
        }
    }

    /// Starts a server-streaming call.
    pub async fn stream<Q, A>(
        &mut self,
        rpc: Rpc,
        request: Q,
        token: Option<&str>,
    ) -> Result<Exchange<Q, A>, Failure>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        self.open(rpc, request, token, false).await
    }

    /// Opens a bidirectional stream and sends its first request. A server may hold back its headers until
    /// the first response, so opening a stream without a request might never complete.
    pub async fn duplex<Q, A>(
        &mut self,
        rpc: Rpc,
        first: Q,
        token: Option<&str>,
    ) -> Result<Exchange<Q, A>, Failure>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        self.open(rpc, first, token, true).await
    }

    async fn open<Q, A>(
        &mut self,
        rpc: Rpc,
        first: Q,
        token: Option<&str>,
        more: bool,
    ) -> Result<Exchange<Q, A>, Failure>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let channel = match self {
            Transport::Gateway(gateway) => {
                let responses = gateway.stream(rpc, &first, token).await?;
                return Ok(Exchange { requests: None, responses });
            }
            Transport::Grpc(channel) => channel,
        };
        let (requests, inbound) = mpsc::channel(64);
        requests.try_send(first).map_err(|_| Failure::malformed("a new queue is full"))?;
        // Close the request stream unless more requests follow: a server may wait for its end before it responds.
        let requests = more.then_some(requests);
        let request = with_token(Request::new(ReceiverStream::new(inbound)), token);
        let mut grpc = client(channel).await?;
        let responses = grpc.streaming(request, path(rpc)?, ProstCodec::<Q, A>::default()).await?;
        let responses = responses.into_inner().map(|response| response.map_err(Failure::from)).boxed();
        Ok(Exchange { requests, responses })
    }
}

async fn client(channel: &Channel) -> Result<Grpc<Channel>, Failure> {
    let mut grpc = Grpc::new(channel.clone()).max_decoding_message_size(usize::MAX);
    grpc.ready().await.map_err(|e| Failure::from(Status::unavailable(e.to_string())))?;
    Ok(grpc)
}

fn path(rpc: Rpc) -> Result<PathAndQuery, Failure> {
    format!("/{}/{}", rpc.service, rpc.method).parse().map_err(Failure::malformed)
}

fn with_token<Q>(mut request: Request<Q>, token: Option<&str>) -> Request<Q> {
    if let Some(token) = token.and_then(|token| token.parse().ok()) {
        request.metadata_mut().insert("token", token);
    }
    request
}

//! One run of a check. Its description never contains a URL, a header or a response, which can hold secrets.

use std::net::IpAddr;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitStatus, Stdio};
use std::sync::OnceLock;

use bytes::Bytes;
use folkmoot_client::recipes::registry::Health;
use folkmoot_proto::framing;
use folkmoot_proto::health::health_check_response::ServingStatus;
use folkmoot_proto::health::{HealthCheckRequest, HealthCheckResponse};
use folkmoot_tls::{Connector, Stream};
use http::header::{ACCEPT, CONNECTION, CONTENT_TYPE, HOST, TE, USER_AGENT};
use http::{HeaderValue, Request, Uri};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message as _;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::net::TcpStream;

use super::finding::Failure;
use super::{HttpProbe, Probe, Targets, TlsProbe};
use crate::error::{Error, Result};

const HEAD_BYTES_MAX: usize = 48 << 10;
const HEADERS_MAX: usize = 256;
const BODY_BYTES_MAX: usize = 4096;
const BODY_TIME_MAX: std::time::Duration = std::time::Duration::from_millis(100);

pub(super) type Attempt<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The end of one request.
pub(super) enum Outcome {
    /// The result of the probe, and its description.
    Done(Health, String),
    /// The probe goes on with another request.
    Redirect(HttpProbe),
}

/// The parsed address of a probe.
pub(crate) struct Target {
    pub host: String,
    pub port: u16,
    uri: Uri,
}

/// Whether an address must state its port.
#[derive(Clone, Copy, PartialEq)]
enum PortRule {
    Required,
    DefaultOfScheme,
}

#[derive(Clone, Copy)]
enum Protocol {
    Http1,
    Http2,
}

/// Returns the connector for these settings. All probes share it.
fn connector(tls: &TlsProbe, protocol: Protocol) -> Attempt<&'static Connector> {
    // One slot for each combination of `skip_verify` and protocol.
    static CONNECTORS: [[OnceLock<Connector>; 2]; 2] = [const { [const { OnceLock::new() }; 2] }; 2];
    let slot = &CONNECTORS[usize::from(tls.skip_verify)][protocol as usize];
    if let Some(connector) = slot.get() {
        return Ok(connector);
    }

    let alpn: &[u8] = match protocol {
        Protocol::Http1 => b"http/1.1",
        Protocol::Http2 => b"h2",
    };
    let new = Connector::for_third_parties(tls.skip_verify, alpn)?;
    Ok(slot.get_or_init(|| new))
}

impl Target {
    /// Parses an `http` or `https` URL. Returns `None` if it has a user, or lacks a valid host or a required port.
    fn parse(url: &str, port_rule: PortRule) -> Option<Self> {
        let uri: Uri = url.parse().ok()?;
        let default_port = match uri.scheme_str()? {
            "http" => 80,
            "https" => 443,
            _ => return None,
        };

        let after_host = uri.authority()?.as_str().strip_prefix(uri.host()?)?;
        let port = if after_host.is_empty() && port_rule == PortRule::DefaultOfScheme {
            default_port
        } else {
            after_host.strip_prefix(':')?.parse().ok()?
        };
        if port == 0 {
            return None;
        }

        // Programs often build the target from the address on which they listen.
        let host = match uri.host()?.trim_matches(['[', ']']) {
            "" => return None,
            "0.0.0.0" => "127.0.0.1",
            "::" => "localhost",
            host => host,
        };
        Some(Self { host: host.to_owned(), port, uri })
    }

    /// Prepares a socket for hyper, with a TLS handshake if `tls` is given.
    async fn handshake(
        &self,
        socket: TcpStream,
        tls: Option<&TlsProbe>,
        protocol: Protocol,
    ) -> Attempt<TokioIo<Stream>> {
        let Some(tls) = tls else { return Ok(TokioIo::new(Stream::plain(socket)?)) };
        let server_name = tls.server_name.as_ref().unwrap_or(&self.host);
        let stream = connector(tls, protocol)?.connect(socket, server_name).await;
        let stream = stream.map_err(|error| Failure::explain("TLS handshake failed", error))?;
        Ok(TokioIo::new(stream))
    }
}

impl Probe {
    /// Returns a `GET` of a URL, which follows no redirect.
    pub fn http(url: &str) -> Self {
        Self::Http(HttpProbe { url: url.into(), ..HttpProbe::default() })
    }

    /// Returns this probe if it can run.
    ///
    /// # Errors
    /// The address, the method or a header is malformed, or the command is empty.
    pub fn validated(self) -> Result<Self> {
        match (&self, self.target()) {
            (Self::Command(words), _) if words.first().is_some_and(|program| !program.is_empty()) => Ok(self),
            (Self::Command(_), _) => Err(Error::invalid("the command of a check must name a program")),
            (Self::Http(_), None) => Err(Error::invalid("an HTTP check needs an http(s) URL without a user")),
            (_, None) => Err(Error::invalid("a TCP or GRPC check needs host:port")),
            (Self::Http(probe), Some(target)) if probe.request(&target).is_err() => {
                Err(Error::invalid("invalid Method or Header in an HTTP check"))
            }
            _ => Ok(self),
        }
    }

    /// Returns the address to connect to; `None` for a command, or for a malformed address.
    pub(crate) fn target(&self) -> Option<Target> {
        match self {
            Self::Http(probe) => Target::parse(&probe.url, PortRule::DefaultOfScheme),
            Self::Tcp(address) | Self::Grpc(address, None) => {
                Target::parse(&format!("http://{address}"), PortRule::Required)
            }
            Self::Grpc(address, Some(_)) => Target::parse(&format!("https://{address}"), PortRule::Required),
            Self::Command(_) => None,
        }
    }

    /// Sends one request, or runs the command. `ips` are the addresses of the target.
    pub(super) async fn run(&self, targets: &Targets, ips: &[IpAddr]) -> Attempt<Outcome> {
        let connect = |port| targets.connect(ips, port);
        match (self, self.target()) {
            (Self::Http(probe), Some(target)) => probe.run(&target, connect(target.port).await?).await,
            (Self::Grpc(_, tls), Some(target)) => {
                grpc(&target, tls.as_ref(), connect(target.port).await?).await
            }
            (Self::Tcp(_), Some(target)) => {
                connect(target.port).await?;
                Ok(Outcome::Done(Health::Up, "connected".into()))
            }
            (Self::Command(words), _) if matches!(targets, Targets::Any) => command(words).await,
            _ => Err("invalid check".into()),
        }
    }
}

/// Drives a connection until `exchange` ends. A spawned connection would outlive a probe that timed out.
async fn with_connection<T>(connection: impl Future, exchange: impl Future<Output = T>) -> T {
    let mut exchange = std::pin::pin!(exchange);
    tokio::select! {
        result = &mut exchange => return result,
        () = async { drop(connection.await) } => {}
    }
    exchange.await
}

impl HttpProbe {
    /// Builds the request. Fails if the method or a header is malformed.
    fn request(&self, target: &Target) -> Attempt<Request<Full<Bytes>>> {
        let query = target.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let path = format!("{}{query}", target.uri.path());
        let is_host = |name: &str| name.eq_ignore_ascii_case("host");
        let host_header = self.headers.iter().find(|(name, _)| is_host(name));
        let host = match host_header.and_then(|(_, values)| values.first()) {
            Some(given) => given.as_str(),
            None => target.uri.authority().map_or("", |authority| authority.as_str()),
        };

        // `Host` comes first, because Redis stops reading there and would take earlier headers for commands.
        let mut request =
            Request::builder().method(self.method.as_deref().unwrap_or("GET")).uri(path).header(HOST, host);
        for (name, values) in self.headers.iter().filter(|(name, _)| !is_host(name)) {
            for value in values {
                request = request.header(name, value);
            }
        }
        let mut request = request.body(Full::from(self.body.clone()))?;

        let headers = request.headers_mut();
        if self.is_consul {
            headers.entry(USER_AGENT).or_insert(HeaderValue::from_static("Consul Health Check"));
            headers.entry(ACCEPT).or_insert(HeaderValue::from_static("text/plain, text/*, */*"));
        }
        headers.entry(USER_AGENT).or_insert(HeaderValue::from_static("Folkmoot Health Check"));
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
        Ok(request)
    }

    /// Sends the request, and returns the health for the status of the response, or the redirect to follow.
    async fn run(&self, target: &Target, socket: TcpStream) -> Attempt<Outcome> {
        let tls = (target.uri.scheme_str() == Some("https")).then_some(&self.tls);
        let stream = target.handshake(socket, tls, Protocol::Http1).await?;
        let (mut sender, connection) = http1::Builder::new()
            .max_buf_size(HEAD_BYTES_MAX)
            .max_headers(HEADERS_MAX)
            .allow_obsolete_multiline_headers_in_responses(self.is_consul)
            .allow_spaces_after_header_name_in_responses(self.is_consul)
            .handshake(stream)
            .await?;

        let request = self.request(target)?;
        let exchange = async {
            let (head, body) = sender.send_request(request).await?.into_parts();
            // An unread body would make the instance log a broken connection.
            let _ = tokio::time::timeout(BODY_TIME_MAX, Limited::new(body, BODY_BYTES_MAX).collect()).await;
            Attempt::Ok(head)
        };
        let head = with_connection(connection, exchange).await?;
        if let Some(next) = self.redirected(&head) {
            return Ok(Outcome::Redirect(next));
        }

        let status = head.status.as_u16();
        let health = match status {
            200..300 => Health::Up,
            429 => Health::Degraded,
            _ => Health::Down,
        };
        Ok(Outcome::Done(health, format!("status {status}")))
    }
}

/// Calls gRPC's health service for the service in the path of the target. Only `SERVING` is up.
async fn grpc(target: &Target, tls: Option<&TlsProbe>, socket: TcpStream) -> Attempt<Outcome> {
    let frame = framing::frame(&HealthCheckRequest { service: target.uri.path()[1..].into() });
    let uri = http::uri::Builder::from(target.uri.clone())
        .path_and_query("/grpc.health.v1.Health/Check")
        .build()?;
    let request = Request::post(uri).header(CONTENT_TYPE, "application/grpc").header(TE, "trailers");
    let request = request.body(Full::<Bytes>::from(frame))?;

    let stream = target.handshake(socket, tls, Protocol::Http2).await?;
    let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
    let exchange = async {
        let body = sender.send_request(request).await?.into_body();
        Limited::new(body, BODY_BYTES_MAX).collect().await
    };
    let frame = with_connection(connection, exchange).await?.to_bytes();

    let Some(message) = frame.get(framing::PREFIX_BYTES..) else {
        return Ok(Outcome::Done(Health::Down, "the health service returned an error".into()));
    };
    let status = HealthCheckResponse::decode(message)?.status();
    let health = if status == ServingStatus::Serving { Health::Up } else { Health::Down };
    Ok(Outcome::Done(health, status.as_str_name().into()))
}

/// Kills a process group when dropped, so that a probe leaves no process behind.
struct KillGroupOnDrop(Pid);

impl Drop for KillGroupOnDrop {
    fn drop(&mut self) {
        let _ = kill_process_group(self.0, Signal::KILL);
    }
}

/// Runs a program in a process group of its own: up on exit status 0, degraded on 1, and otherwise down.
async fn command(words: &[String]) -> Attempt<Outcome> {
    let (program, arguments) = words.split_first().ok_or("empty command")?;
    let mut command = tokio::process::Command::new(program);
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
    let mut child = command.spawn()?;

    // The program and its children must not outlive the probe, even if that is cancelled.
    let group = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    let _kill_on_drop = group.map(KillGroupOnDrop);

    let status = child.wait().await?;
    let health = match status.code() {
        Some(0) => Health::Up,
        Some(1) => Health::Degraded,
        _ => Health::Down,
    };
    Ok(Outcome::Done(health, exit_reason(status)))
}

/// Describes the end of a process, such as `exited with status 2`.
pub fn exit_reason(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exited with status {code}"),
        (None, Some(signal)) => format!("killed by signal {signal}"),
        (None, None) => status.to_string(),
    }
}

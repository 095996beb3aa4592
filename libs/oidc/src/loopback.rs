//! The login of a command in a browser on the same machine, which returns to a loopback port (RFC 8252).

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use folkmoot_proto::folkmootpb::Issuer;
use futures_util::{StreamExt as _, stream};
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::{Attempt, Code, Error, Provider, Tokens, redirect_url};

const WAIT_MAX: Duration = Duration::from_secs(15 * 60);
/// Browsers open spare connections, and send nothing on them.
const CONNECTIONS_MAX: usize = 32;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A request includes the cookies of all other applications on `localhost`.
const REQUEST_BYTES_MAX: usize = 256 << 10;

/// A login that waits for the browser to return.
pub struct LoopbackLogin<'a> {
    /// The page that the person must open. It is safe to print.
    pub url: String,
    provider: &'a Provider,
    issuer: &'a Issuer,
    attempt: Attempt,
    path: String,
    listeners: Vec<TcpListener>,
}

impl Provider {
    /// Starts a login that returns to `http://localhost:PORT/login/NAME`. Port 0 selects a free one.
    pub async fn authorize_loopback<'a>(
        &'a self,
        issuer: &'a Issuer,
        port: u16,
    ) -> Result<LoopbackLogin<'a>, Error> {
        let (port, listeners) = listen(port).await.map_err(|error| {
            Error::new(format!(
                "cannot listen for the browser, pass another --redirect-port or --flow device: {error}; port={port}"
            ))
        })?;

        // Entra ID's portal accepts plain HTTP only with this host name.
        let origin = format!("http://localhost:{port}");
        let path = format!("/login/{}", issuer.name);
        let (url, attempt) = self.authorize(issuer, redirect_url(&origin, &path)?).await?;
        Ok(LoopbackLogin { url, provider: self, issuer, attempt, path, listeners })
    }
}

/// Listens on both addresses of `localhost`, so that no other process can receive the code. Returns the port.
async fn listen(port: u16) -> io::Result<(u16, Vec<TcpListener>)> {
    let ipv4 = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
    let port = ipv4.local_addr()?.port();
    match TcpListener::bind((Ipv6Addr::LOCALHOST, port)).await {
        Ok(ipv6) => Ok((port, vec![ipv4, ipv6])),
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => Err(error),
        // This machine has no IPv6.
        Err(_) => Ok((port, vec![ipv4])),
    }
}

impl LoopbackLogin<'_> {
    /// Waits up to 15 minutes for the browser, and exchanges its code for tokens.
    pub async fn wait(self) -> Result<Tokens, Error> {
        let Ok(code) = timeout(WAIT_MAX, self.receive_code()).await else {
            return Err(Error::new(format!("browser has not returned within {WAIT_MAX:?}, log in again")));
        };
        self.provider.redeem(self.issuer, code?).await
    }

    async fn receive_code(&self) -> Result<Code, Error> {
        let mut sockets = stream::select_all(
            self.listeners
                .iter()
                .map(|listener| stream::poll_fn(move |task| listener.poll_accept(task).map(Some))),
        );
        let mut requests = stream::FuturesUnordered::new();

        loop {
            tokio::select! {
                Some(accepted) = sockets.next(), if requests.len() < CONNECTIONS_MAX => match accepted {
                    Ok((socket, _)) => requests.push(timeout(REQUEST_TIMEOUT, self.respond(socket))),
                    Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                    Err(error) => return Err(Error::new(format!("cannot accept the browser's connection: {error}"))),
                },
                Some(outcome) = requests.next() => {
                    if let Ok(Some(code)) = outcome {
                        return code;
                    }
                }
            }
        }
    }

    /// Answers one request, and returns the outcome of the login if the request belongs to it.
    async fn respond(&self, socket: TcpStream) -> Option<Result<Code, Error>> {
        let outcome = Mutex::new(None);
        let service = service_fn(|request: Request<Incoming>| {
            let code = self.code_in(&request);
            let response = page(code.as_ref());
            *outcome.lock() = code;
            std::future::ready(response)
        });

        let mut builder = http1::Builder::new();
        builder.keep_alive(false).half_close(true).max_buf_size(REQUEST_BYTES_MAX);
        // The code is valid even if the browser has left.
        let _ = builder.serve_connection(TokioIo::new(socket), service).await;
        outcome.into_inner()
    }

    /// Any web page can send a request, so it counts only if it has this login's path and state.
    fn code_in(&self, request: &Request<Incoming>) -> Option<Result<Code, Error>> {
        let query = request.uri().query()?;
        let is_callback = request.method() == Method::GET && request.uri().path() == self.path;
        (is_callback && self.attempt.has_state_of(query)).then(|| self.attempt.clone().accept(query))
    }
}

/// Returns the page that the browser shows.
fn page(code: Option<&Result<Code, Error>>) -> http::Result<Response<String>> {
    let (status, text) = match code {
        Some(Ok(_)) => (StatusCode::OK, "You can close this tab, and return to your terminal."),
        Some(Err(_)) => (StatusCode::BAD_REQUEST, "The login has failed. Your terminal shows the reason."),
        None => (StatusCode::NOT_FOUND, "This address doesn't belong to the login in your terminal."),
    };
    let head = Response::builder().status(status);
    head.header(CONTENT_TYPE, "text/plain").header(CACHE_CONTROL, "no-store").body(text.into())
}

//! The listener of `folkmoot console`. Inside a member, the member's listeners take its place.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use folkmoot_client::ErrorKind;
use folkmoot_tls::Acceptor;
use http::uri::Authority;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tonic::body::Body;

use crate::console::Console;
use crate::error::{Error, Result};
use crate::permits::{Permits, Quota};
use crate::web;

const CONNECTIONS_MAX: usize = 256;
const BODY_BYTES_MAX: usize = 3 << 20;
/// Time for the headers of a request, and again for its body.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(30);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

impl Console {
    /// Serves browsers that address it by an IP address, as `localhost`, or by one of `names`. Never returns.
    pub async fn serve(self, listener: TcpListener, acceptor: Acceptor, names: Vec<String>) {
        let permits = Permits::new(Quota { total: CONNECTIONS_MAX, per_address: CONNECTIONS_MAX / 2 });
        let names = Arc::new(names);

        loop {
            let Ok((socket, peer)) = folkmoot_tls::listen::accept(&listener).await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let Some(permit) = permits.acquire(Some(peer.ip()), Duration::ZERO).await else { continue };

            let console = self.clone();
            let acceptor = acceptor.clone();
            let names = Arc::clone(&names);
            tokio::spawn(async move {
                let Ok(stream) = acceptor.accept(socket).await else { return };
                let service = hyper::service::service_fn(|request| async {
                    let response = console.receive(request, peer.ip(), &names).await;
                    let response = response.unwrap_or_else(|error| web::with_policy(web::failure(error)));
                    Ok::<_, Infallible>(response)
                });

                let mut builder = http1::Builder::new();
                builder.timer(TokioTimer::new()).header_read_timeout(RECEIVE_TIMEOUT);
                if let Err(error) = builder.serve_connection(TokioIo::new(stream), service).await {
                    tracing::debug!(%error, "connection ended");
                }
                // This moves the permit into the task, which holds it until the connection ends.
                drop(permit);
            });
        }
    }

    /// Checks the host name of a request, reads its body, and answers it.
    async fn receive(
        &self,
        request: Request<Incoming>,
        address: IpAddr,
        names: &[String],
    ) -> Result<Response<Body>> {
        // After DNS rebinding, a foreign page has the same origin as its requests. Only the name shows the difference.
        let authority = web::authority(&request).parse::<Authority>();
        let host = authority.as_ref().map_or("", Authority::host).trim_matches(['[', ']']);
        if !folkmoot_tls::host::is_own(host, names) {
            let text = format!("host name is not allowed, add it to --host-whitelist; host={host:?}");
            return Err(Error::new(ErrorKind::PermissionDenied, text));
        }

        let (head, body) = request.into_parts();
        let body = Limited::new(body, BODY_BYTES_MAX).collect();
        let Ok(Ok(body)) = tokio::time::timeout(RECEIVE_TIMEOUT, body).await else {
            return Err(Error::invalid(format!("request is incomplete, or exceeds {BODY_BYTES_MAX} bytes")));
        };

        let request = Request::from_parts(head, body.to_bytes());
        Ok(self.clone().respond(request, Some(address), None).await)
    }
}

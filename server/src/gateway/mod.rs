//! etcd's gateway: the API as JSON over HTTP, on the same port as gRPC.
//!
//! [`open`] converts an HTTP request to the equivalent gRPC request, which goes through the usual checks, limits and
//! services. [`GatewayCall::close`] converts the gRPC response to JSON. Both conversions are streaming, so neither an
//! endless body nor a slow reader uses much memory. The crate `folkmoot-json` converts the messages.

mod access;
mod metadata;
mod request;
mod response;
mod routes;
#[cfg(test)]
mod tests;
mod websocket;

use http::{Request, Response, Uri};
use tokio::time::Instant;
use tonic::Status;

use crate::limits::RequestContext;
use crate::wire::{Method, ResponseBody, initial_code};

pub use access::{AccessRules, Security};
pub use request::{JsonBody, JsonRequest};
pub use websocket::{WebSocket, accept as accept_websocket, is_upgrade};

/// A gateway request that is being answered.
pub struct GatewayCall {
    /// The method that the request calls.
    pub method: Method,
    /// Deadline of a streaming call. gRPC clients end streams themselves, but an HTTP client relies on the gateway.
    deadline: Option<Instant>,
}

/// Converts a gateway request to a gRPC request. Each message is limited to `limit` bytes.
///
/// # Errors
/// Returns the error response to send if the path, the HTTP method or the timeout is invalid.
pub fn open(
    request: Request<JsonBody>,
    limit: usize,
) -> Result<(GatewayCall, Request<JsonRequest>), Box<Response<ResponseBody>>> {
    let (head, body) = request.into_parts();
    let path = routes::gateway_path(head.uri.path()).unwrap_or("");
    let refused = |status: Status| Box::new(response::error(&status));
    let method = Method::at_route(path).ok_or_else(|| refused(Status::not_found("Not Found")))?;
    if head.method != http::Method::POST {
        return Err(refused(Status::unimplemented("Method Not Allowed")));
    }

    let timeout = metadata::timeout(&head.headers).map_err(refused)?;
    let mut metadata = metadata::metadata(&head.headers);
    let mut deadline = None;
    if let Some(timeout) = timeout {
        metadata::set_timeout(&mut metadata, timeout);
        if method.server_streams() {
            deadline = Instant::now().checked_add(timeout);
        }
    }

    let mut request = Request::new(JsonRequest::new(body, method, limit));
    *request.method_mut() = http::Method::POST;
    *request.uri_mut() = Uri::from_static(method.path());
    *request.headers_mut() = metadata;
    *request.extensions_mut() = head.extensions;
    Ok((GatewayCall { method, deadline }, request))
}

impl GatewayCall {
    /// Converts the gRPC response. Returns when its first message has arrived.
    pub async fn close(self, response: Response<ResponseBody>) -> Response<ResponseBody> {
        let code = initial_code(&response);
        let response = response::convert(response, self.method, self.deadline).await;

        // A watch or keepalive stream counts as active until its body is dropped.
        let stays_active = self.method.client_streams() && matches!(response.body(), ResponseBody::Json(_));
        if !stays_active {
            RequestContext::with(|call| call.end(code));
        }
        response
    }
}

//! HTTP/2 and HTTP/1.1 on one port: gRPC calls and plain HTTP requests.
//!
//! [`Connection`] serves one connection, [`Router`] passes each request to its service. The calls that make up
//! nearly all load (put, range, delete, txn) are read and answered by [`unary`], which implements only what gRPC
//! requires of a unary call. All others go through tonic.

mod authority;
mod body;
mod deadline;
mod fair;
mod frames;
mod hpack;
mod plain;
mod request_body;
mod router;
mod sent_body;
mod serve;
mod serves;
mod txn_size;
mod unary;

#[doc(hidden)]
pub use authority::AnyAuthority;
pub use body::ResponseBody;
pub use plain::text as plain_text;
pub use request_body::RequestBody;
pub use router::Router;
pub use serve::{Connection, ServeOptions};
pub use serves::Serves;
pub use unary::{PREFIX_BYTES, Received, frame_message, too_large};

use http::Response;
use tonic::Status;

/// The parts of tonic's error message for an oversized request: before, between and after its two numbers.
const TONIC_TOO_LARGE: [&str; 3] =
    ["Error, decoded message length too large: found ", " bytes, the limit is: ", " bytes"];

/// Replaces an error of tonic's own (message too large or not decodable) by etcd's; `None` for any other status.
pub fn in_etcds_words(status: &Status) -> Option<Status> {
    match status.code() {
        tonic::Code::OutOfRange => {
            let numbers =
                status.message().strip_prefix(TONIC_TOO_LARGE[0])?.strip_suffix(TONIC_TOO_LARGE[2])?;
            let (length, limit) = numbers.split_once(TONIC_TOO_LARGE[1])?;
            Some(unary::too_large(length.parse().ok()?, limit.parse().ok()?))
        }
        tonic::Code::Internal => {
            status.message().starts_with(unary::UNDECODABLE).then(|| unary::undecodable(status.message()))
        }
        _ => None,
    }
}

/// Replaces tonic's own errors in a response by etcd's.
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

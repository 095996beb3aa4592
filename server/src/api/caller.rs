//! Accessors for the caller identity that the router attaches to each request.

use folkmoot_core::auth::Caller;
use folkmoot_core::error::Error;
use tonic::Request;

/// Returns the caller of a request, or the anonymous caller if none is attached.
pub fn caller_of<T>(request: &Request<T>) -> Caller {
    request.extensions().get().cloned().unwrap_or_default()
}

/// Returns why the request's token is invalid, if the router let the request through anyway. The caller of such a
/// request is anonymous.
pub fn refusal_of<T>(request: &Request<T>) -> Option<Error> {
    request.extensions().get().copied()
}

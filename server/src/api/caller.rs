//! The caller of a request, as the router passes it to the services.

use folkmoot_core::auth::Caller;
use folkmoot_core::error::Error;
use tonic::Request;

/// Returns the caller of a request. A request without one counts as made without credentials.
pub fn caller_of<T>(request: &Request<T>) -> Caller {
    request.extensions().get().cloned().unwrap_or_default()
}

/// Returns the token error of a request that the router passed on, without a caller, despite an invalid token.
pub fn refusal_of<T>(request: &Request<T>) -> Option<Error> {
    request.extensions().get().copied()
}

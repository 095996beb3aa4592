//! An HTTP request to a service, for the adapters of HTTP clients.

use std::sync::Arc;
use std::time::Duration;

use folkmoot_client::unstable::registry::http_call as recipe;
pub use folkmoot_client::unstable::registry::http_call::{
    CONNECT_TIMEOUT as HTTP_CONNECT_TIMEOUT, HttpBody, HttpRequest,
};
use parking_lot::Mutex as Lock;

use crate::error::BridgeError;
use crate::ffi_guard::{OwnedByProcess, Result, without_panic};
use crate::registry::Balancer;

/// Where an attempt goes. It's smaller than an `Instance`, because each request converts one.
#[derive(Clone, Debug)]
pub struct HttpTarget {
    /// The id of the instance.
    pub id: String,
    /// Its host name or address.
    pub host: String,
    /// Its port.
    pub port: u16,
}

/// One request, from its first attempt to the end of the response's body. A failure is named `unsent`, `broken`,
/// `timeout` or `caller`.
#[derive(Clone, Debug)]
pub struct HttpCall(Arc<OwnedByProcess<Lock<recipe::HttpCall>>>);

impl Balancer {
    /// Picks the instance for the first attempt. Fails with `NO_INSTANCES` if no instance is available.
    pub fn http_call(&self, request: HttpRequest) -> Result<HttpCall, BridgeError> {
        let balancer = self.0.get()?;
        without_panic(|| {
            let call = recipe::HttpCall::start(balancer, request)?;
            Ok(HttpCall(Arc::new(OwnedByProcess::new(Lock::new(call)))))
        })
    }
}

impl HttpCall {
    /// Returns the target of the current attempt, or `None` once the call has ended.
    pub fn target(&self) -> Result<Option<HttpTarget>, BridgeError> {
        let call = self.0.get()?.lock();
        Ok(call.instance().map(|one| HttpTarget {
            id: one.id.clone(),
            host: one.host.clone(),
            port: one.port,
        }))
    }

    /// Returns whether the request may be sent again after it has reached an instance.
    pub fn is_repeatable(&self) -> Result<bool, BridgeError> {
        Ok(self.0.get()?.lock().is_repeatable())
    }

    /// Ends an attempt that has no response. Returns whether to try again, at the new target.
    pub fn failed(
        &self,
        failure: &str,
        caller_time: Duration,
        can_resend: bool,
    ) -> Result<bool, BridgeError> {
        let call = self.0.get()?;
        without_panic(|| Ok(call.lock().failed(failure.parse()?, caller_time, can_resend)))
    }

    /// Notes the start of the response. Returns whether the result depends on its body.
    pub fn responded(&self, status: u16) -> Result<bool, BridgeError> {
        let call = self.0.get()?;
        without_panic(|| Ok(call.lock().responded(status)))
    }

    /// Ends a call whose response is incomplete.
    pub fn body_failed(
        &self,
        failure: &str,
        caller_time: Duration,
        body: &HttpBody,
    ) -> Result<(), BridgeError> {
        let call = self.0.get()?;
        without_panic(|| {
            call.lock().body_failed(failure.parse()?, caller_time, body);
            Ok(())
        })
    }

    /// Ends the call. It has no effect on one that has ended, or in a forked child that closes its parent's response.
    pub fn finish(&self) -> Result<(), BridgeError> {
        let Ok(call) = self.0.get() else { return Ok(()) };
        without_panic(|| {
            call.lock().finish();
            Ok(())
        })
    }

    /// Returns the message for the error of a call that has failed.
    pub fn describe(&self, service: &str, cause: &str) -> Result<String, BridgeError> {
        Ok(self.0.get()?.lock().describe(service, cause))
    }
}

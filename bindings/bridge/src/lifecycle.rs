//! What a lifecycle learns from its deployment: the environment variables, and the host to advertise.

use folkmoot_client::unstable::registry::LifecycleVariables;

use crate::client::Client;
use crate::error::BridgeError;
use crate::ffi_guard::ffi_future;

/// Reads the variables that override a lifecycle's options. Starts no thread, so a server may fork afterwards.
pub fn lifecycle_variables() -> Result<LifecycleVariables, BridgeError> {
    Ok(LifecycleVariables::read()?)
}

impl Client {
    /// Returns the host under which callers reach a server, or `FOLKMOOT_ADVERTISE_HOST` if that is set.
    ///
    /// `listening` has the server's hosts, and is empty if they are unknown. With the `port` on which the server already
    /// listens, the result has accepted a connection. Fails with `FAILED_PRECONDITION` if callers can't reach the
    /// server, and with `UNAVAILABLE` if this machine has no network yet.
    pub async fn advertised_host(
        &self,
        listening: Vec<String>,
        port: Option<u16>,
    ) -> Result<String, BridgeError> {
        ffi_future(async { Ok(self.sdk()?.advertised_host(&listening, port).await?) }).await
    }
}

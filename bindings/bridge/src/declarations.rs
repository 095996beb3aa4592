//! The names that a lifecycle declares, so that no other service shares them by accident.

use std::sync::Arc;

use folkmoot_client::unstable::declarations as recipe;

use crate::client::Client;
use crate::error::BridgeError;
use crate::ffi_guard::{OwnedByProcess, ffi_call, ffi_future};

/// The jobs, elections and default configuration of one process of a service.
#[derive(Clone, Debug)]
pub struct Declarations(Arc<OwnedByProcess<recipe::Declarations>>);

impl Client {
    /// Returns empty declarations for a service in a registry namespace. Sends no request.
    pub fn declarations(&self, service: String, namespace: String) -> Result<Declarations, BridgeError> {
        let client = self.sdk()?;
        ffi_call(|| {
            Ok(Declarations(Arc::new(OwnedByProcess::new(client.declarations(&service, &namespace)))))
        })
    }
}

impl Declarations {
    /// Adds names. Fails with `FAILED_PRECONDITION` if another service has one, but never because of an outage.
    ///
    /// # Cancel safety
    /// If the future is dropped, the names are declared in the background.
    pub async fn declare(&self, recipes: Vec<String>, config: Option<String>) -> Result<(), BridgeError> {
        ffi_future(async { Ok(self.0.get()?.declare(&recipes, config.as_deref()).await?) }).await
    }

    /// Returns whether a job or election may start.
    pub fn permits(&self, recipe: String) -> Result<bool, BridgeError> {
        Ok(self.0.get()?.permits(&recipe))
    }

    /// Ends all declarations.
    pub async fn end(&self) -> Result<(), BridgeError> {
        ffi_future(async {
            self.0.get()?.close().await;
            Ok(())
        })
        .await
    }
}

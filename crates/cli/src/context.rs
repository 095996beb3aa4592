//! The context in which a client command runs.

use folkmoot_client::Client;

use crate::client::ConnectOptions;
use crate::failure::Result;
use crate::output::{Printer, log_warnings};

/// Connection options and printer of a client command.
pub struct Context {
    /// Endpoints, timeouts, encryption and credentials.
    pub connect: ConnectOptions,
    /// Writes the results.
    pub printer: Printer,
}

impl Context {
    /// Returns a client that is connected to the store.
    pub async fn store(&self) -> Result<Client> {
        // The library waits for a late token in that file, and only its log shows why a command is silent.
        if self.connect.password_file.is_some() {
            log_warnings();
        }
        self.connect.store().await
    }

    /// Returns a client that is connected to this member alone.
    pub async fn member(&self, endpoint: &str) -> Result<Client> {
        self.connect.member(endpoint).await
    }
}

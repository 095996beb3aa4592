//! The context in which a client command runs.

use folkmoot_client::Client;

use crate::client::ConnectOptions;
use crate::failure::Result;
use crate::output::{Printer, log_warnings};

/// The name under which a client logs in with an API token.
const TOKEN_LOGIN: &str = "token";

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
        self.log_login_warnings();
        self.connect.store().await
    }

    /// As [`Context::store`], but a failed login is returned as the inner error, with its kind.
    pub async fn try_login(&self) -> Result<folkmoot_client::Result<Client>> {
        if self.connect.credentials.is_none() {
            return self.store().await.map(Ok);
        }
        self.log_login_warnings();
        self.connect.try_login().await
    }

    fn log_login_warnings(&self) {
        // The library waits for a late token, and only its log shows why a command is silent. It also logs that an
        // API token expires soon.
        let has_api_token = self.connect.credentials.as_ref().is_some_and(|(user, _)| user == TOKEN_LOGIN);
        if has_api_token || self.connect.password_origin.is_some() {
            log_warnings();
        }
    }

    /// Returns a client that is connected to this member alone.
    pub async fn member(&self, endpoint: &str) -> Result<Client> {
        self.connect.member(endpoint).await
    }
}

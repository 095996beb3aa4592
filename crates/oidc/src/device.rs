//! The login in a terminal: the device flow (RFC 8628).

use std::time::Duration;

use futures_util::TryFutureExt as _;
use oauth2::{AsyncHttpClient as _, DeviceAuthorizationUrl, Scope, StandardDeviceAuthorizationResponse};

use crate::discovery::parse_url;
use crate::error::printable;
use crate::tokens::{Client, refresh_token_of};
use crate::{Error, Provider, Tokens};

const POLL_INTERVAL_MIN: Duration = Duration::from_secs(1);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(60);
const WAIT_MAX: Duration = Duration::from_secs(30 * 60);

/// A login that waits for a person's confirmation. Its public fields are safe to print.
pub struct DeviceLogin<'a> {
    /// The page that the person must open.
    pub url: String,
    /// The code that the page requests or shows.
    pub user_code: String,
    provider: &'a Provider,
    client: Client,
    response: StandardDeviceAuthorizationResponse,
}

impl Provider {
    /// Starts a login that a person confirms in a browser, on any machine.
    pub async fn authorize_device(
        &self,
        client_id: &str,
        scopes: &[String],
    ) -> Result<DeviceLogin<'_>, Error> {
        let endpoint = self.recent_discovery().await?.url("device_authorization_endpoint")?;
        let client = self.client(client_id).await?;
        let starter = client.clone().set_device_authorization_url(DeviceAuthorizationUrl::from_url(endpoint));

        let request = starter.exchange_device_code().add_scopes(scopes.iter().cloned().map(Scope::new));
        let response: StandardDeviceAuthorizationResponse =
            request.request_async(&self.transport).await.map_err(|error| Error::of_request(error, None))?;
        // `oauth2` adds to the interval, and would panic at an overflow.
        if response.interval() > POLL_INTERVAL_MAX {
            return Err(Error::new(format!("issuer's polling interval exceeds {POLL_INTERVAL_MAX:?}")));
        }

        let url = match response.verification_uri_complete() {
            Some(with_code) => parse_url(with_code.secret()),
            None => parse_url(response.verification_uri()),
        };
        let url =
            url.map_err(|error| Error::new(format!("issuer has an invalid verification_uri: {error}")))?;
        let user_code = printable(response.user_code().secret());
        Ok(DeviceLogin { url: url.into(), user_code, provider: self, client, response })
    }
}

impl DeviceLogin<'_> {
    /// Polls until the person has decided, or the code has expired. A failed request goes to `report`, and is repeated.
    pub async fn wait(self, report: impl Fn(&Error)) -> Result<Tokens, Error> {
        let send = |request| self.provider.transport.call(request).inspect_err(&report);
        let sleep = |interval: Duration| tokio::time::sleep(interval.max(POLL_INTERVAL_MIN));
        let timeout = self.response.expires_in().min(WAIT_MAX);

        let request = self.client.exchange_device_access_token(&self.response);
        let response = request.request_async(&send, sleep, Some(timeout)).await;
        let device_code = self.response.device_code().secret();
        let response = response.map_err(|error| Error::of_request(error, Some(device_code)))?;
        let id = self.provider.id_token(&response, self.client.client_id(), None)?;
        Ok(Tokens { id, refresh: refresh_token_of(&response) })
    }
}

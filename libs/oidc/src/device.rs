//! The login in a terminal: the device flow (RFC 8628).

use std::time::Duration;

use folkmoot_proto::folkmootpb::Issuer;
use futures_util::TryFutureExt as _;
use oauth2::{
    AsyncHttpClient as _, DeviceAuthorizationUrl, PkceCodeChallenge, PkceCodeVerifier, Scope,
    StandardDeviceAuthorizationResponse,
};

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
    issuer: &'a Issuer,
    client: Client,
    verifier: Option<PkceCodeVerifier>,
    response: StandardDeviceAuthorizationResponse,
}

impl Provider {
    /// Starts a login that a person confirms in a browser, on any machine.
    pub async fn authorize_device<'a>(&'a self, issuer: &'a Issuer) -> Result<DeviceLogin<'a>, Error> {
        let discovery = self.recent_discovery().await?;
        let endpoint = discovery.url("device_authorization_endpoint")?;
        let client = self.client(issuer).await?;
        let starter = client.clone().set_device_authorization_url(DeviceAuthorizationUrl::from_url(endpoint));

        // The RFC has no PKCE, but Keycloak requires it here too if the client enforces it.
        let (challenge, verifier) =
            discovery.supports_pkce.then(PkceCodeChallenge::new_random_sha256).unzip();
        let mut request =
            starter.exchange_device_code().add_scopes(issuer.scopes.iter().cloned().map(Scope::new));
        if let Some(challenge) = &challenge {
            request = request
                .add_extra_param("code_challenge", challenge.as_str())
                .add_extra_param("code_challenge_method", challenge.method().as_str());
        }

        let response = request.request_async(&self.transport).await;
        let response: StandardDeviceAuthorizationResponse =
            response.map_err(|error| Error::of_request(error, &[&issuer.public_client_secret]))?;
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
        Ok(DeviceLogin { url: url.into(), user_code, provider: self, issuer, client, verifier, response })
    }
}

impl DeviceLogin<'_> {
    /// Polls until the person has decided, or the code has expired. A failed request goes to `report`, and is repeated.
    pub async fn wait(self, report: impl Fn(&Error)) -> Result<Tokens, Error> {
        let send = |request| self.provider.transport.call(request).inspect_err(&report);
        let sleep = |interval: Duration| tokio::time::sleep(interval.max(POLL_INTERVAL_MIN));
        let timeout = self.response.expires_in().min(WAIT_MAX);

        // With the default limit of 10 seconds, a failed request would shorten a longer interval.
        let mut request = self
            .client
            .exchange_device_access_token(&self.response)
            .set_max_backoff_interval(POLL_INTERVAL_MAX);
        if let Some(verifier) = &self.verifier {
            request = request.add_extra_param("code_verifier", verifier.secret().as_str());
        }

        let response = request.request_async(&send, sleep, Some(timeout)).await;
        let secrets = [self.response.device_code().secret().as_str(), &self.issuer.public_client_secret];
        let response = response.map_err(|error| Error::of_request(error, &secrets))?;
        let id = self.provider.id_token(&response, self.issuer, None)?;
        Ok(Tokens { id, refresh: refresh_token_of(&response) })
    }
}

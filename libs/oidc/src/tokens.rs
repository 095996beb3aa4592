//! The tokens that end each flow, their renewal and their revocation.

use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use folkmoot_proto::folkmootpb::Issuer;
use oauth2::basic::{
    BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse, BasicTokenType,
};
use oauth2::{
    AuthType, ClientId, ClientSecret, EndpointNotSet, EndpointSet, ExtraTokenFields, RefreshToken,
    StandardRevocableToken, StandardTokenResponse, TokenResponse as _, TokenUrl,
};
use serde::{Deserialize, Serialize};

use crate::claims::{self, Claims};
use crate::{Error, Provider};

/// The field that OpenID Connect adds to a response of OAuth 2.0.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct IdTokenField {
    id_token: Option<String>,
}

impl ExtraTokenFields for IdTokenField {}

type TokenResponse = StandardTokenResponse<IdTokenField, BasicTokenType>;

/// A client that has only a token endpoint.
pub(crate) type Client = oauth2::Client<
    BasicErrorResponse,
    TokenResponse,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointSet,
>;

/// The result of a login. It lacks `Debug`, because both tokens are secret.
pub struct Tokens {
    /// The password for a member.
    pub id: IdToken,
    /// The token for [`Provider::refresh`], if the provider has granted one.
    pub refresh: Option<String>,
}

/// The provider's response to a refresh token.
#[derive(Clone)]
pub struct Renewal {
    /// The new ID token, or the reason why the response has no usable one.
    pub id: Result<IdToken, Error>,
    /// The successor of the refresh token, if any. The caller must store it even without an ID token.
    pub refresh: Option<String>,
}

/// An ID token that belongs to the request that it answers. Its signature and its times are not verified.
#[derive(Clone)]
pub struct IdToken {
    /// The JWT, followed by a space and the access token if the member needs that.
    pub password: String,
    /// The provider's permanent name for the person: the claim `sub`.
    pub subject: String,
    /// The time from its issue to its end. Unlike either, it does not depend on the local clock.
    pub lifetime: Duration,
    /// Seconds from the person's last authentication to the token's issue, if the claim `auth_time` tells.
    pub(crate) authentication_age: Option<f64>,
}

impl IdToken {
    /// Parses a token, and checks its issuer, its audience, and the nonce if the request had one. The member decides
    /// about further audiences, because only it knows which are trusted.
    pub fn parse(text: &str, issuer: &str, client_id: &str, nonce: Option<&str>) -> Result<Self, Error> {
        let claims = claims_of(text).ok_or_else(|| {
            Error::new("ID token is not a signed JWT, make the issuer sign it without encryption")
        })?;
        let wrong = |claim: &str, remedy: &str| {
            Error::new(format!("ID token does not belong to this login, {remedy}; claim={claim}"))
        };

        if !claims::is_from(&claims, issuer) {
            return Err(wrong("iss", "make the issuer use the URL from its discovery document"));
        }
        if !claims::is_for(&claims, client_id) {
            return Err(wrong("aud", "make the issuer list client-id as an audience"));
        }
        if claims::requester(&claims).is_some_and(|client| client != client_id) {
            return Err(wrong("azp", "make the issuer name client-id as the authorized party"));
        }
        if nonce.is_some_and(|nonce| claims.get("nonce").is_none_or(|found| found != nonce)) {
            return Err(wrong("nonce", "log in again, and check that the issuer returns the nonce"));
        }

        let time = |name: &str| claims.get(name).and_then(claims::seconds);
        let now = || SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
        let start = time("iat").unwrap_or_else(now);
        let lifetime = time("exp").and_then(|end| Duration::try_from_secs_f64(end - start).ok());
        let lifetime = lifetime.ok_or_else(|| {
            Error::new("ID token has no expiry after its issue, check the issuer's token lifetime; claim=exp")
        })?;

        let authentication_age = time("auth_time").map(|authenticated| start - authenticated);
        let subject = claims.get("sub").and_then(|name| name.as_str()).unwrap_or_default().into();
        Ok(Self { password: text.into(), subject, lifetime, authentication_age })
    }
}

fn claims_of(token: &str) -> Option<Claims> {
    let (_header, rest) = token.split_once('.')?;
    let (payload, _signature) = rest.split_once('.')?;
    claims::parse(&BASE64_URL_SAFE_NO_PAD.decode(payload).ok()?)
}

pub(crate) fn refresh_token_of(response: &TokenResponse) -> Option<String> {
    response.refresh_token().map(|token| token.secret().clone())
}

fn client_secret_of(issuer: &Issuer) -> Option<&str> {
    Some(issuer.public_client_secret.as_str()).filter(|secret| !secret.is_empty())
}

impl Provider {
    /// Requests a new ID token. If the result has a refresh token, the given one must not be used again.
    pub async fn refresh(&self, issuer: &Issuer, refresh_token: &str) -> Result<Renewal, Error> {
        let client = self.client(issuer).await?;
        let token = RefreshToken::new(refresh_token.into());
        let response = client.exchange_refresh_token(&token).request_async(&self.transport).await;
        let response = response
            .map_err(|error| Error::of_request(error, &[refresh_token, &issuer.public_client_secret]))?;
        Ok(Renewal { id: self.id_token(&response, issuer, None), refresh: refresh_token_of(&response) })
    }

    /// Revokes a refresh token. Returns `false` if the provider offers no revocation.
    pub async fn revoke(&self, issuer: &Issuer, refresh_token: &str) -> Result<bool, Error> {
        const FIELD: &str = "revocation_endpoint";
        let discovery = self.recent_discovery().await?;
        if !discovery.has(FIELD) {
            return Ok(false);
        }

        // `oauth2` refuses this request for a provider on a loopback address without TLS.
        let mut form = vec![("token", refresh_token), ("token_type_hint", "refresh_token")];
        let mut in_header = None;
        match client_secret_of(issuer) {
            Some(secret) if discovery.needs_basic_auth => {
                in_header = Some((issuer.client_id.as_str(), secret))
            }
            Some(secret) => {
                form.extend([("client_id", issuer.client_id.as_str()), ("client_secret", secret)])
            }
            None => form.push(("client_id", issuer.client_id.as_str())),
        }
        self.transport.post(discovery.url(FIELD)?, &form, in_header).await?;
        Ok(true)
    }

    pub(crate) async fn client(&self, issuer: &Issuer) -> Result<Client, Error> {
        let discovery = self.recent_discovery().await?;
        let url = discovery.url("token_endpoint")?;
        let auth_type = if discovery.needs_basic_auth { AuthType::BasicAuth } else { AuthType::RequestBody };
        let client: Client = oauth2::Client::new(ClientId::new(issuer.client_id.clone()))
            .set_token_uri(TokenUrl::from_url(url))
            .set_auth_type(auth_type);
        Ok(match client_secret_of(issuer) {
            Some(secret) => client.set_client_secret(ClientSecret::new(secret.into())),
            None => client,
        })
    }

    pub(crate) fn id_token(
        &self,
        response: &TokenResponse,
        issuer: &Issuer,
        nonce: Option<&str>,
    ) -> Result<IdToken, Error> {
        let Some(text) = &response.extra_fields().id_token else {
            return Err(Error::new("issuer returns no ID token, allow the scope openid for this client"));
        };

        let mut token = IdToken::parse(text, &self.issuer, &issuer.client_id, nonce)?;
        if issuer.needs_access_token {
            let access_token = response.access_token().secret();
            if access_token.is_empty() {
                return Err(Error::new(
                    "issuer returns no access token, remove userinfo from --issuers-file",
                ));
            }
            token.password = format!("{text} {access_token}");
            token.lifetime = token.lifetime.min(response.expires_in().unwrap_or(Duration::MAX));
        }
        Ok(token)
    }
}

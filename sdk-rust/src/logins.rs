//! Logins without a stored password: the issuers that a member trusts, and API tokens.

use std::time::Duration;

use folkmoot_proto::folkmootpb as pb;
use folkmoot_proto::folkmootpb::logins_client::LoginsClient;

use crate::client::Client;
use crate::error::Result;
use crate::transport::CallOptions;

/// The calls of [`Client::logins`]. On etcd, each fails with `FailedPrecondition`.
#[derive(Clone, Copy)]
pub struct Logins<'a> {
    client: &'a Client,
}

impl Client {
    /// Returns the calls for this client's own login, and for API tokens.
    pub fn logins(&self) -> Logins<'_> {
        Logins { client: self }
    }
}

impl Logins<'_> {
    /// Returns the issuers at which people log in. Needs no user.
    pub async fn issuers(self) -> Result<Vec<pb::Issuer>> {
        let rpc = |channel, request| async move { LoginsClient::new(channel).issuers(request).await };
        let response =
            self.client.connections()?.unary(CallOptions::read(), pb::IssuersRequest {}, rpc).await?;
        Ok(response.issuers)
    }

    /// Returns this client's user, its roles and the end of its login.
    pub async fn who_am_i(self) -> Result<pb::WhoAmIResponse> {
        let rpc = |channel, request| async move { LoginsClient::new(channel).who_am_i(request).await };
        self.client.connections()?.unary(CallOptions::read(), pb::WhoAmIRequest {}, rpc).await
    }

    /// Ends this client's login, and for the user of an issuer all other logins too. A client that still has valid
    /// credentials logs in again.
    ///
    /// # Errors
    /// `FailedPrecondition` for a certificate or a signed token, and on etcd.
    pub async fn log_out(self) -> Result<()> {
        let rpc = |channel, request| async move { LoginsClient::new(channel).log_out(request).await };
        self.client.connections()?.unary(CallOptions::idempotent(), pb::LogOutRequest {}, rpc).await.map(drop)
    }

    /// Creates an API token that ends after `ttl`, in whole seconds. Only this response has its secret, which is the
    /// password of the user `token`. Needs the role `root`.
    ///
    /// # Errors
    /// `AlreadyExists` for a name in use; `InvalidArgument` for an invalid name or TTL, or a role that does not exist.
    pub async fn create_token(
        self,
        name: &str,
        roles: Vec<String>,
        ttl: Duration,
    ) -> Result<pb::TokenCreateResponse> {
        let ttl_seconds = ttl.as_secs().try_into().unwrap_or(i64::MAX);
        let message = pb::TokenCreateRequest { name: name.into(), roles, ttl_seconds };
        let rpc = |channel, request| async move { LoginsClient::new(channel).token_create(request).await };
        self.client.connections()?.unary(CallOptions::once(), message, rpc).await
    }

    /// Returns all API tokens, ascending by name. Needs the role `root`.
    pub async fn tokens(self) -> Result<Vec<pb::ApiToken>> {
        let rpc = |channel, request| async move { LoginsClient::new(channel).token_list(request).await };
        let response =
            self.client.connections()?.unary(CallOptions::read(), pb::TokenListRequest {}, rpc).await?;
        Ok(response.tokens)
    }

    /// Returns what outlasts the removal of `user`, or of its password. With `only_denied`, lists just the leases that
    /// their holder may no longer renew, and an empty `user` stands for all. Needs the role `root`.
    pub async fn remaining_access(
        self,
        user: &str,
        only_denied: bool,
    ) -> Result<pb::RemainingAccessResponse> {
        let message = pb::RemainingAccessRequest { user: user.into(), only_denied };
        let rpc =
            |channel, request| async move { LoginsClient::new(channel).remaining_access(request).await };
        self.client.connections()?.unary(CallOptions::read(), message, rpc).await
    }

    /// Deletes an API token, and ends its logins and their streams. Its leases end within 15 s, unless a valid login
    /// renews them. Needs the role `root`.
    ///
    /// # Errors
    /// `NotFound` if no token has this name.
    pub async fn revoke_token(self, name: &str) -> Result<()> {
        let message = pb::TokenRevokeRequest { name: name.into() };
        let rpc = |channel, request| async move { LoginsClient::new(channel).token_revoke(request).await };
        self.client.connections()?.unary(CallOptions::once(), message, rpc).await.map(drop)
    }
}

//! The `Auth` service: users, roles, permissions and logins.
//!
//! Changes go through the Raft log, with passwords hashed beforehand. Read-only calls read the applied auth state after
//! a ReadIndex round. etcd sends read-only calls through the log too, but the result is the same.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use folkmoot_core::auth::{Auth as State, Call, Caller, Identity};
use folkmoot_core::codec;
use folkmoot_core::command::{Command, Kind};
use folkmoot_core::error::Error;
use folkmoot_core::limits::USER_NAME_BYTES_MAX;
use folkmoot_core::node::{Input, Reply};
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::auth_server;
use tonic::{Request, Response, Status};

use super::checks::caller_of;
use super::managed_login::{self, Login};
use super::{Answer, user_changes};
use crate::auth::managed::{SECRET_PREFIX, TOKEN_LOGIN, name_in_secret, second_users};
use crate::auth::token_expiry::login_warning;
use crate::auth::{Decision, NewToken, PASSWORD_BYTES_MAX, Secret, client_id};
use crate::limits::Client;
use crate::member::NodeHandle;
use crate::wire::{CallError, status};

/// Metadata of a login's response with the name of the user, if that differs from the name in the request.
const USER_HEADER: &str = "folkmoot-user";
/// The encoded `{"` with which the header of a JWT begins.
const JWT_START: &str = "eyJ";
/// Metadata of a login's response with the expiry of its API token in RFC 3339, if the client should warn about it.
const TOKEN_EXPIRES_HEADER: &str = "folkmoot-token-expires";

/// The `Auth` service.
pub struct Auth {
    node: NodeHandle,
}

impl Auth {
    /// Creates the service on this member.
    pub fn new(node: NodeHandle) -> Self {
        Self { node }
    }

    /// Proposes a change and returns the header of its response.
    async fn change(&self, caller: &Caller, command: Command) -> Result<Option<pb::ResponseHeader>, Status> {
        // The checks must see a managed user, or a grant of the role root, that another member has just confirmed.
        if matches!(command.kind, Kind::UserChangePassword | Kind::UserGrantRole | Kind::UserRevokeRole) {
            self.node.read_index().await?;
        }

        let state = self.node.authenticator().load();
        let reply = match state.check(caller, &Call::Administer) {
            Ok(()) => {
                user_changes::check_unmanaged(&state, &command)?;
                user_changes::propose(&self.node, caller, command).await
            }
            // Leave the denial to the state machine. Bypass the lock of `user_changes::propose`, so that an
            // unauthorized caller cannot delay the changes of others.
            Err(_) => self.node.propose(caller, command).await,
        };
        match reply.map_err(status)? {
            Reply::Auth { revision } => Ok(self.node.header(revision)),
            other => unreachable!("unexpected reply to a change of users or roles: {other:?}"),
        }
    }

    /// Deletes a user. The name of an issuer's subject also stands for its users with other roles.
    async fn delete_user(&self, caller: &Caller, name: &str) -> Result<Option<pb::ResponseHeader>, Status> {
        self.node.read_index().await?;
        let state = self.node.authenticator().load();
        let may_administer = state.check(caller, &Call::Administer).is_ok();
        let mut users = if may_administer { second_users(&state, name) } else { Vec::new() };
        // Without any such user, the state machine returns the error.
        if users.is_empty() || state.user(name).is_some() {
            users.push(name.into());
        }

        let mut header = None;
        for user in users {
            header = self.change(caller, user_changes::delete(&user)).await?;
        }
        Ok(header)
    }

    /// Checks that the caller is authorized for the call, and returns the current auth state.
    async fn state(&self, method: &str, caller: &Caller, call: &Call<'_>) -> Result<Arc<State>, Status> {
        self.node.read_index().await.map_err(status)?;
        self.node.authenticator().check(method, caller, call).map_err(status)
    }

    /// Hashes a new password into its wire and storage format: a base64-encoded bcrypt string.
    async fn hash(&self, method: &str, caller: &Caller, password: String) -> Result<String, Status> {
        let authenticator = self.node.authenticator();
        let password = Secret::new(password);
        // Check the permission first: unauthorized clients must not occupy the hashing threads, which logins need.
        self.node.read_index().await.map_err(status)?;
        authenticator.check_early(method, caller, &Call::Administer).map_err(status)?;

        let hash = authenticator.passwords().hash(password).await.map_err(status)?;
        Ok(STANDARD.encode(hash))
    }

    /// Returns the name of a failed login for the audit log. An unknown name is masked, because it is often a password.
    fn known_name<'a>(&self, name: &'a str) -> &'a str {
        let authenticator = self.node.authenticator();
        let is_user = authenticator.load().user(name).is_some();
        if is_user || name == TOKEN_LOGIN || authenticator.issuer(name).is_some() { name } else { "***" }
    }

    /// Logs in with a password, an issuer's token or an API token.
    async fn log_in(&self, name: &str, password: Secret) -> Result<Login, Status> {
        let authenticator = self.node.authenticator();
        if let Some(issuer) = authenticator.issuer(name) {
            // A user with the issuer's name keeps its password. Each signed token is longer than that.
            let is_password =
                password.expose().len() <= PASSWORD_BYTES_MAX && authenticator.load().user(name).is_some();
            if !is_password {
                return managed_login::with_issuer(&self.node, issuer, &password).await;
            }
        }
        if name == TOKEN_LOGIN && password.expose().starts_with(SECRET_PREFIX) {
            let is_password =
                name_in_secret(password.expose()).is_none() && authenticator.load().user(name).is_some();
            if !is_password {
                return managed_login::with_api_token(&self.node, &password).await;
            }
        }

        let is_jwt = password.expose().len() > PASSWORD_BYTES_MAX && password.expose().starts_with(JWT_START);
        let (token, revision) = match self.log_in_with_password(name.to_owned(), password).await {
            Err(CallError::Request(Error::AuthFailed)) if is_jwt => {
                return Err(Status::unauthenticated(
                    "folkmoot: authentication failed: the password is a JWT, but no issuer has the user's name; log \
                     in with a name from this member's --issuers-file",
                ));
            }
            result => result?,
        };
        Ok(Login { user: name.to_owned(), token, revision })
    }

    /// Checks a password. Returns a token and the revision. Starts again if users or roles change meanwhile.
    async fn log_in_with_password(&self, user: String, password: Secret) -> Result<(String, i64), CallError> {
        let authenticator = self.node.authenticator();
        let address = Client::current().and_then(|client| client.peer()).map(|peer| peer.ip());
        self.node.read_index().await?;

        loop {
            let state = authenticator.load();
            let hash = match state.password(&user) {
                Ok(hash) => Some(hash),
                // The check below still runs, so that its duration does not reveal whether the user exists.
                Err(Error::AuthFailed) => None,
                Err(error) => return Err(error.into()),
            };
            let checked_at = state.revision();

            // Count failed logins for an overlong name under the empty name, so that the long name is not kept in
            // memory. No real user can have such a name.
            let name = if user.len() <= USER_NAME_BYTES_MAX { &user } else { "" };
            authenticator.passwords().check(name, &password, hash, address).await?;

            match authenticator.new_token(&user, &state)? {
                // The password may have changed since it was read.
                NewToken::Signed(token) if authenticator.load().is_valid_login(&user, checked_at) => {
                    return Ok((token, self.node.reader().revision()));
                }
                // The login is no longer valid, so check the password again.
                NewToken::Signed(_) => {}
                NewToken::Simple { token, login } => {
                    match self.node.propose(&Caller::Anonymous, login).await {
                        Ok(Reply::Auth { revision }) => return Ok((token, revision)),
                        Ok(other) => unreachable!("unexpected reply to a login: {other:?}"),
                        // The auth state changed after the password was checked, so check it again.
                        Err(CallError::Request(Error::AuthOldRevision)) => {}
                        Err(error) => return Err(error),
                    }
                }
            }
        }
    }
}

/// Implements the service, generating the methods that propose their request to the log as is.
macro_rules! service {
    ($($method:ident($request:ident) -> $response:ident = $kind:ident;)*) => {
        #[tonic::async_trait]
        impl auth_server::Auth for Auth {
            $(async fn $method(&self, request: Request<pb::$request>) -> Answer<pb::$response> {
                let caller = caller_of(&request);
                let command = codec::auth::encode(Kind::$kind, &request.into_inner());
                Ok(Response::new(pb::$response { header: self.change(&caller, command).await? }))
            })*

            async fn auth_status(&self, _: Request<pb::AuthStatusRequest>) -> Answer<pb::AuthStatusResponse> {
                self.node.read_index().await.map_err(status)?;
                let state = self.node.authenticator().load();
                Ok(Response::new(pb::AuthStatusResponse {
                    header: self.node.header_now(),
                    enabled: state.is_enabled(),
                    auth_revision: state.revision(),
                }))
            }

            async fn authenticate(
                &self,
                request: Request<pb::AuthenticateRequest>,
            ) -> Answer<pb::AuthenticateResponse> {
                let client = client_id(request.metadata().as_ref());
                let pb::AuthenticateRequest { name, password } = request.into_inner();
                let result = self.log_in(&name, Secret::new(password)).await;

                if let Some(audit) = self.node.authenticator().audit() {
                    let outcome = result.as_ref().map(|login| login.revision);
                    let outcome = outcome.map_err(|error| error.message().to_owned());
                    let user = result.as_ref().map_or_else(|_| self.known_name(&name), |login| login.user.as_str());
                    let decision = Decision::new("Authenticate").about_user(user);
                    audit.record(&Caller::Anonymous, decision.with_outcome(outcome));
                }

                let Login { user, token, revision } = result?;
                if client.is_some() {
                    let login = Identity::new(user.as_str(), self.node.authenticator().load().revision());
                    self.node.core().notify(Input::LoggedIn { login: Identity { client, ..login } });
                }

                let mut response = Response::new(pb::AuthenticateResponse { header: self.node.header(revision), token });
                if user != name && let Ok(user) = user.parse() {
                    response.metadata_mut().insert(USER_HEADER, user);
                }

                let now = jiff::Timestamp::now().as_second();
                let expiry = login_warning(&self.node.authenticator().load(), &user, now);
                if let Some(expiry) = expiry && let Ok(expiry) = expiry.to_string().parse() {
                    response.metadata_mut().insert(TOKEN_EXPIRES_HEADER, expiry);
                }
                Ok(response)
            }

            async fn user_add(&self, request: Request<pb::AuthUserAddRequest>) -> Answer<pb::AuthUserAddResponse> {
                let caller = caller_of(&request);
                let mut request = request.into_inner();
                let has_password = !request.options.as_ref().is_some_and(|options| options.no_password);
                let password = std::mem::take(&mut request.password);
                if has_password {
                    request.hashed_password = self.hash("UserAdd", &caller, password).await?;
                }

                let header = self.change(&caller, codec::auth::user_add(request)).await?;
                Ok(Response::new(pb::AuthUserAddResponse { header }))
            }

            async fn user_change_password(
                &self,
                request: Request<pb::AuthUserChangePasswordRequest>,
            ) -> Answer<pb::AuthUserChangePasswordResponse> {
                let caller = caller_of(&request);
                let mut request = request.into_inner();
                let password = std::mem::take(&mut request.password);
                // If the plaintext password is empty, store the hash that the client sent, as etcd does.
                if !password.is_empty() {
                    request.hashed_password = self.hash("UserChangePassword", &caller, password).await?;
                }

                let header = self.change(&caller, codec::auth::user_change_password(request)).await?;
                Ok(Response::new(pb::AuthUserChangePasswordResponse { header }))
            }

            async fn user_delete(
                &self,
                request: Request<pb::AuthUserDeleteRequest>,
            ) -> Answer<pb::AuthUserDeleteResponse> {
                let header = self.delete_user(&caller_of(&request), &request.get_ref().name).await?;
                Ok(Response::new(pb::AuthUserDeleteResponse { header }))
            }

            async fn user_get(&self, request: Request<pb::AuthUserGetRequest>) -> Answer<pb::AuthUserGetResponse> {
                let caller = caller_of(&request);
                let name = request.into_inner().name;
                let state = self.state("UserGet", &caller, &Call::UserGet(&name)).await?;
                let user = state.user(&name).ok_or_else(|| status(Error::UserNotFound))?;
                let roles = user.roles.iter().map(|role| role.to_string()).collect();
                Ok(Response::new(pb::AuthUserGetResponse { header: self.node.header_now(), roles }))
            }

            async fn user_list(&self, request: Request<pb::AuthUserListRequest>) -> Answer<pb::AuthUserListResponse> {
                let state = self.state("UserList", &caller_of(&request), &Call::Administer).await?;
                let users = state.users().map(|(name, _)| name.to_string()).collect();
                Ok(Response::new(pb::AuthUserListResponse { header: self.node.header_now(), users }))
            }

            async fn role_get(&self, request: Request<pb::AuthRoleGetRequest>) -> Answer<pb::AuthRoleGetResponse> {
                let caller = caller_of(&request);
                let role = request.into_inner().role;
                let state = self.state("RoleGet", &caller, &Call::RoleGet(&role)).await?;
                let permissions = state.permissions(&role).map_err(status)?;
                let perm = permissions.into_iter().map(codec::auth::permission_to_wire).collect();
                Ok(Response::new(pb::AuthRoleGetResponse { header: self.node.header_now(), perm }))
            }

            async fn role_list(&self, request: Request<pb::AuthRoleListRequest>) -> Answer<pb::AuthRoleListResponse> {
                let state = self.state("RoleList", &caller_of(&request), &Call::Administer).await?;
                let roles = state.roles().map(|(name, _)| name.to_string()).collect();
                Ok(Response::new(pb::AuthRoleListResponse { header: self.node.header_now(), roles }))
            }
        }
    };
}

service! {
    auth_enable(AuthEnableRequest) -> AuthEnableResponse = AuthEnable;
    auth_disable(AuthDisableRequest) -> AuthDisableResponse = AuthDisable;
    user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse = UserGrantRole;
    user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse = UserRevokeRole;
    role_add(AuthRoleAddRequest) -> AuthRoleAddResponse = RoleAdd;
    role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse = RoleDelete;
    role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse = RoleGrantPermission;
    role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse = RoleRevokePermission;
}

//! The `Logins` service: the list of issuers, the caller's own login, API tokens, and what outlasts a revocation.

use std::cmp::Reverse;
use std::sync::Arc;

use folkmoot_core::auth::{Auth, Call, Caller, User};
use folkmoot_core::error::Error;
use folkmoot_core::limits::REVOKED_LEASE_TTL;
use folkmoot_core::node::HolderFilter;
use folkmoot_proto::folkmootpb as pb;
use tonic::{Request, Response, Status};

use super::{Answer, caller_of, user_changes};
use crate::auth::managed::{self, NAME_RULE, Origin};
use crate::auth::token_expiry::warns_at;
use crate::auth::{Decision, LoginEnd, end_of_login};
use crate::limits::despite_cancellation;
use crate::member::NodeHandle;
use crate::upkeep::{delete_token_use, list_tokens};
use crate::wire::{CallError, status};

const TTL_DAYS_MAX: i64 = 3650;
const SECONDS_PER_DAY: i64 = 24 * 3600;
/// Each role of a token costs a log entry.
const ROLES_MAX: usize = 64;
/// The most leases in a response.
const LEASES_MAX: usize = 100;
/// Length at which the key of such a lease is cut.
const KEY_BYTES_MAX: usize = 1024;

/// The `Logins` service.
pub struct Logins {
    node: NodeHandle,
}

impl Logins {
    /// Creates the service on this member.
    pub fn new(node: NodeHandle) -> Self {
        Self { node }
    }

    /// Authorizes a call on the newest users and roles, and returns them.
    async fn state(&self, method: &str, caller: &Caller, call: &Call<'_>) -> Result<Arc<Auth>, CallError> {
        self.node.read_index().await?;
        Ok(self.node.authenticator().check(method, caller, call)?)
    }

    /// Like [`Self::state`], for a change that is audited later with its outcome.
    async fn state_for_change(&self, caller: &Caller) -> Result<Arc<Auth>, CallError> {
        self.node.read_index().await?;
        let state = self.node.authenticator().load();
        state.check(caller, &Call::Administer)?;
        Ok(state)
    }

    async fn create_token(
        &self,
        caller: &Caller,
        request: pb::TokenCreateRequest,
    ) -> Result<pb::TokenCreateResponse, Status> {
        let state = self.state_for_change(caller).await?;
        let token = checked_token(&state, caller, request)?;

        let secret = managed::new_secret(&token.name);
        let origin = Origin::Token {
            digest: managed::digest(&secret),
            created_at: token.created_at,
            expires_at: token.expires_at,
            created_by: token.created_by.clone(),
        };
        despite_cancellation(store_token(self.node.clone(), caller.clone(), token.clone(), origin)).await?;
        Ok(pb::TokenCreateResponse { token: Some(token), secret })
    }

    async fn revoke_token(&self, caller: &Caller, name: &str) -> Result<pb::TokenRevokeResponse, Status> {
        let state = self.state_for_change(caller).await?;
        let user = managed::token_user(name);
        if !managed::is_managed(&state, &user) {
            // The caller may have sent the secret in place of the name.
            return Err(Status::not_found("folkmoot: no API token has this name, see 'folkmoot token list'"));
        }

        user_changes::propose(&self.node, caller, user_changes::delete(&user)).await?;
        delete_token_use(&self.node, name).await;
        Ok(pb::TokenRevokeResponse {})
    }

    /// Returns the selected leases with the longest TTLs, and the number of all selected ones.
    async fn held_leases(&self, filter: HolderFilter) -> Result<(Vec<pb::HeldLease>, u64), CallError> {
        let mut longest = Vec::new();
        let mut count = 0;
        let mut after = None;
        loop {
            let (page, next) = self.node.leases().held(filter.clone(), after).await?;
            count += page.len() as u64;
            longest.extend(page.into_iter().map(|lease| pb::HeldLease {
                id: lease.id.get(),
                ttl: lease.ttl,
                holder: lease.holder.as_deref().unwrap_or_default().to_owned(),
                first_key: lease.first_key.slice(..lease.first_key.len().min(KEY_BYTES_MAX)),
                key_count: lease.key_count as u64,
            }));
            longest.sort_by_key(|lease| (lease.holder.is_empty(), Reverse(lease.ttl)));
            longest.truncate(LEASES_MAX);

            after = next;
            if after.is_none() {
                return Ok((longest, count));
            }
        }
    }

    /// Writes the result of a change of the token `name` to the audit log, and returns it.
    fn audited<T>(&self, method: &str, caller: &Caller, name: &str, result: Result<T, Status>) -> Answer<T> {
        if let Some(audit) = self.node.authenticator().audit() {
            // A secret is no valid name.
            let name = if managed::is_valid_name(name) { name } else { "***" };
            let decision = Decision::new(method).about_user(&managed::token_user(name));
            let decision = match &result {
                Ok(_) => decision.with_outcome(Ok(self.node.reader().revision())),
                Err(status) => decision.with_failure(status),
            };
            audit.record(caller, decision);
        }
        result.map(Response::new)
    }
}

#[tonic::async_trait]
impl pb::logins_server::Logins for Logins {
    async fn issuers(&self, _: Request<pb::IssuersRequest>) -> Answer<pb::IssuersResponse> {
        let for_people = self.node.authenticator().issuers().iter().filter_map(|issuer| {
            let params = issuer.settings.authorization_params.iter();
            Some(pb::Issuer {
                client_id: issuer.settings.client_id.clone()?,
                name: issuer.settings.name.clone(),
                url: issuer.settings.url.clone(),
                scopes: issuer.settings.scopes.clone(),
                authorities_pem: issuer.authorities_pem.clone().into(),
                public_client_secret: issuer.settings.public_client_secret.clone().unwrap_or_default(),
                authorization_params: params.map(|(name, value)| format!("{name}={value}")).collect(),
                needs_access_token: issuer.settings.userinfo,
            })
        });
        Ok(Response::new(pb::IssuersResponse { issuers: for_people.collect() }))
    }

    async fn who_am_i(&self, request: Request<pb::WhoAmIRequest>) -> Answer<pb::WhoAmIResponse> {
        let caller = caller_of(&request);
        let state = self.state("WhoAmI", &caller, &Call::Inspect).await?;
        let Caller::User(identity) = caller else { return Ok(Response::new(pb::WhoAmIResponse::default())) };

        Ok(Response::new(pb::WhoAmIResponse {
            user: identity.name.to_string(),
            roles: state.user(&identity.name).map(roles_of).unwrap_or_default(),
            logins_since: state.user(&identity.name).map_or(0, |user| user.since),
            expires_at: LoginEnd::of(request.metadata().as_ref()).map_or(0, |end| end.seconds),
        }))
    }

    async fn log_out(&self, request: Request<pb::LogOutRequest>) -> Answer<pb::LogOutResponse> {
        let caller = caller_of(&request);
        let state = self.state("LogOut", &caller, &Call::Inspect).await?;
        let Caller::User(identity) = caller else { return Err(status(Error::AuthNotEnabled)) };
        let authenticator = self.node.authenticator();

        // Applications may share a password or an API token with a person, so their logins stay.
        if !managed::is_managed(&state, &identity.name)
            || identity.name.starts_with(managed::TOKEN_USER_PREFIX)
        {
            let Some(command) = end_of_login(request.metadata().as_ref(), authenticator) else {
                return Err(Status::failed_precondition(
                    "folkmoot: a certificate or a signed token has no logout",
                ));
            };
            self.node.propose(&Caller::Anonymous, command).await?;
            return Ok(Response::new(pb::LogOutResponse {}));
        }

        let permit = authenticator.user_change_permit(&authenticator.tenant_of(&identity.name)).await;
        // An earlier logout may have ended this login during the wait.
        authenticator.check_user(&Caller::User(identity.clone())).map_err(status)?;

        let first_name = identity.name.split('#').next().unwrap_or_default();
        let mut users = managed::second_users(&authenticator.load(), first_name);
        users.push(first_name.into());
        // The caller's own user comes last, so that it can repeat a logout that was interrupted.
        users.sort_by_key(|user| *user == identity.name);
        for user in users {
            let Some(origin) = authenticator.load().user(&user).and_then(Origin::of) else { continue };
            user_changes::propose_for_tenant(&self.node, &permit, user_changes::end_logins(&user, &origin))
                .await?;
        }
        Ok(Response::new(pb::LogOutResponse {}))
    }

    async fn token_create(
        &self,
        request: Request<pb::TokenCreateRequest>,
    ) -> Answer<pb::TokenCreateResponse> {
        let caller = caller_of(&request);
        let request = request.into_inner();
        let name = request.name.clone();
        let created = self.create_token(&caller, request).await;
        self.audited("TokenCreate", &caller, &name, created)
    }

    async fn token_list(&self, request: Request<pb::TokenListRequest>) -> Answer<pb::TokenListResponse> {
        let state = self.state("TokenList", &caller_of(&request), &Call::Administer).await?;
        let tokens = list_tokens(&self.node, &state).await?;
        Ok(Response::new(pb::TokenListResponse { tokens }))
    }

    async fn token_revoke(
        &self,
        request: Request<pb::TokenRevokeRequest>,
    ) -> Answer<pb::TokenRevokeResponse> {
        let caller = caller_of(&request);
        let name = request.into_inner().name;
        let revoked = self.revoke_token(&caller, &name).await;
        self.audited("TokenRevoke", &caller, &name, revoked)
    }

    async fn remaining_access(
        &self,
        request: Request<pb::RemainingAccessRequest>,
    ) -> Answer<pb::RemainingAccessResponse> {
        let state = self.state("RemainingAccess", &caller_of(&request), &Call::Administer).await?;
        let pb::RemainingAccessRequest { user, only_denied } = request.into_inner();
        let is_managed =
            managed::is_managed(&state, &user) || !managed::second_users(&state, &user).is_empty();
        let is_trusted = |name: &&str| is_managed && self.node.authenticator().issuer(name).is_some();

        let filter = HolderFilter { user: (!user.is_empty()).then(|| user.as_str().into()), only_denied };
        let (leases, lease_count) = self.held_leases(filter).await?;
        Ok(Response::new(pb::RemainingAccessResponse {
            accepts_certificate: self.node.settings().config.client_tls.client_cert_auth && !is_managed,
            has_no_password: state.user(&user).is_some_and(|user| user.no_password),
            issuer: managed::issuer_of(&user).filter(is_trusted).unwrap_or_default().to_owned(),
            leases,
            lease_count,
            revoked_lease_ttl: REVOKED_LEASE_TTL,
        }))
    }
}

fn roles_of(user: &User) -> Vec<String> {
    user.roles.iter().map(|role| role.to_string()).collect()
}

/// Returns the token that a valid request describes.
fn checked_token(
    state: &Auth,
    caller: &Caller,
    request: pb::TokenCreateRequest,
) -> Result<pb::ApiToken, Status> {
    let invalid =
        |reason: &str| Err(Status::invalid_argument(format!("folkmoot: invalid API token: {reason}")));
    let pb::TokenCreateRequest { name, mut roles, ttl_seconds } = request;
    if !managed::is_valid_name(&name) {
        return invalid(NAME_RULE);
    }
    if !(1..=TTL_DAYS_MAX * SECONDS_PER_DAY).contains(&ttl_seconds) {
        return invalid(&format!("its lifetime must be between 1 second and {TTL_DAYS_MAX} days"));
    }
    if !(1..=ROLES_MAX).contains(&roles.len()) {
        return invalid(&format!("it needs 1 to {ROLES_MAX} roles"));
    }
    if let Some(role) = roles.iter().find(|role| !user_changes::role_exists(state, role)) {
        return invalid(&format!(
            "a role does not exist, create it with 'folkmoot role add'; role={role:.100}"
        ));
    }

    roles.sort();
    roles.dedup();
    let created_at = jiff::Timestamp::now().as_second();
    let expires_at = created_at + ttl_seconds;
    let warns_at = warns_at(created_at, expires_at);
    let created_by = match caller {
        Caller::User(identity) => identity.name.to_string(),
        _ => String::new(),
    };
    Ok(pb::ApiToken { name, roles, created_at, created_by, expires_at, warns_at, last_used_at: 0 })
}

/// Adds the user of a token with its roles. The secret leaves this member only afterwards, so a token that a crash
/// leaves incomplete cannot be used.
async fn store_token(
    node: NodeHandle,
    caller: Caller,
    token: pb::ApiToken,
    origin: Origin,
) -> Result<(), Status> {
    let user = managed::token_user(&token.name);
    match user_changes::propose(&node, &caller, user_changes::add_managed(&user, &origin)).await {
        Ok(_) => {}
        Err(CallError::Request(Error::UserAlreadyExist)) => {
            return Err(Status::already_exists(format!(
                "folkmoot: an API token has this name, revoke it or choose another; name={}",
                token.name
            )));
        }
        Err(error) => return Err(status(error)),
    }

    for role in &token.roles {
        if let Err(error) = user_changes::propose(&node, &caller, user_changes::grant_role(&user, role)).await
        {
            // If this fails too, the token stays in the list until it is revoked.
            let _ = user_changes::propose(&node, &Caller::Member, user_changes::delete(&user)).await;
            return Err(status(error));
        }
    }
    Ok(())
}

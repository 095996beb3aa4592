//! Logins at an issuer (decision 66). The browser holds their state, so any console of the cluster can finish or renew one.

use std::sync::Arc;
use std::time::Duration;

use folkmoot_client::ErrorKind;
use folkmoot_oidc::{Attempt, IdToken};
use folkmoot_proto::folkmootpb::Issuer;
use serde::{Deserialize, Serialize};

use super::access::{self, Credentials};
use super::{Class, Effect, READ_BYTES_MAX, admit, limit_reads, now_ms};
use crate::caller::{Caller, Login};
use crate::error::{Error, Result};
use crate::grant::{Grant, GrantKey};
use crate::issuers::IssuerClient;

/// The browser returns to this folder of the console, followed by the issuer's name. With one address for all, a hostile
/// issuer could pass the browser on to another issuer, and would then receive the code of that one.
pub const RETURN_FOLDER: &str = "login/";
/// A member ends a login after a day, even if its ID token lasts longer.
const LIFETIME_MAX: Duration = Duration::from_secs(24 * 3600);

/// Content of the cookie of a login in progress.
#[derive(Serialize, Deserialize)]
pub struct PendingLogin {
    issuer: String,
    attempt: Attempt,
}

#[derive(Deserialize)]
struct Start {
    issuer: String,
    /// The folder of the page, with a final slash. A proxy may have changed the path of the request.
    folder: String,
}

#[derive(Deserialize)]
struct Finish {
    /// The name in the address to which the browser has returned.
    issuer: String,
    query: String,
}

#[derive(Deserialize)]
struct WithKey {
    key: Option<GrantKey>,
}

/// Returns the names of the issuers at which people log in.
pub async fn names(caller: &Caller) -> Result<Vec<String>> {
    Ok(issuers(caller, b"").await?.into_iter().map(|issuer| issuer.name).collect())
}

/// Admits a call with these arguments, and reads the issuers. etcd has none.
async fn issuers(caller: &Caller, arguments: &[u8]) -> Result<Vec<Issuer>> {
    let _permit = admit(caller, Class::Small, Effect::Read, arguments).await?;
    let caller = caller.anonymous();
    match limit_reads(READ_BYTES_MAX, caller.cluster()?.logins().issuers()).await {
        Err(error) if error.kind() == ErrorKind::FailedPrecondition => Ok(Vec::new()),
        issuers => Ok(issuers?),
    }
}

/// Starts a login for a page at `origin`, and returns the URL that the browser must open.
pub async fn start(caller: &Caller, origin: &str, arguments: &[u8]) -> Result<(String, PendingLogin)> {
    let issuers = issuers(caller, arguments).await?;
    let Start { issuer, folder } = serde_json::from_slice(arguments)?;
    let client = caller.shared.issuers.get(issuers, &issuer)?;
    let redirect = folkmoot_oidc::redirect_url(origin, &format!("{folder}{RETURN_FOLDER}{issuer}"))?;

    let _permit = client.admit(caller.identity.address).await?;
    let (url, attempt) = client.provider.authorize(&client.issuer, redirect).await?;
    Ok((url, PendingLogin { issuer, attempt }))
}

/// Exchanges the issuer's response for a login, with a grant if it can be renewed. Returns neither if authentication
/// is disabled.
pub async fn finish(
    caller: &Caller,
    pending: Option<PendingLogin>,
    arguments: &[u8],
) -> Result<(Option<Login>, Option<Grant>)> {
    let issuers = issuers(caller, arguments).await?;
    let Finish { issuer, query } = serde_json::from_slice(arguments)?;
    let Some(pending) = pending.filter(|pending| pending.issuer == issuer) else {
        let text = "login has taken too long, or was not started in this browser, log in again";
        return Err(Error::new(ErrorKind::AuthFailed, text));
    };
    let code = pending.attempt.accept(&query)?;
    let client = caller.shared.issuers.get(issuers, &issuer)?;

    // The permit also covers the member's part, which may wait for the issuer's keys.
    let _permit = client.admit(caller.identity.address).await?;
    let tokens = client.provider.redeem(&client.issuer, code).await?;
    let Some(login) = log_in(caller, &issuer, &tokens.id).await? else { return Ok((None, None)) };

    let grant = tokens.refresh.map(|token| Grant {
        issuer,
        issuer_url: client.issuer.url.clone(),
        client_id: client.issuer.client_id.clone(),
        refresh_token: Some(token),
        attempt: 0,
        due_ms: due_ms(&tokens.id),
        user: login.user.clone(),
        logins_since: login.logins_since,
    });
    Ok((Some(login), grant))
}

async fn log_in(caller: &Caller, issuer: &str, token: &IdToken) -> Result<Option<Login>> {
    let credentials = Credentials { user: issuer.into(), password: token.password.clone() };
    let login = access::log_in(&caller.anonymous(), credentials).await?;
    Ok(login)
}

/// Returns the time at which to renew a new token. The second half of its lifetime covers an outage of the issuer.
fn due_ms(token: &IdToken) -> i64 {
    let half = token.lifetime.min(LIFETIME_MAX) / 2;
    now_ms() + half.as_millis() as i64
}

/// Returns the milliseconds until the next renewal.
pub fn due_in_ms(grant: &Grant) -> i64 {
    grant.due_ms.saturating_sub(now_ms()).max(0)
}

/// Decrypts the cookie of a grant with the key in a call's arguments.
pub fn open_grant(sealed: Option<Vec<u8>>, arguments: &[u8]) -> Option<(GrantKey, Grant)> {
    let key = serde_json::from_slice::<WithKey>(arguments).ok()?.key?;
    let grant = key.open(sealed?)?;
    Some((key, grant))
}

/// Returns a new login, or `None` if the caller's is still fresh, as after a renewal in another tab.
///
/// # Errors
/// `AuthFailed` if the grant has ended. After any other error the browser must still receive the updated grant, because
/// the issuer may have replaced its refresh token.
pub async fn renew(caller: &Caller, grant: &mut Grant) -> Result<Option<Login>> {
    let ended = |reason: &str| Error::new(ErrorKind::AuthFailed, reason);
    let Some(refresh_token) = grant.refresh_token.clone() else {
        return Err(ended("issuer's refresh token is too large for a cookie"));
    };
    if due_in_ms(grant) > 0 && is_logged_in(caller).await? {
        return Ok(None);
    }

    let client = client_of(caller, grant).await?;
    let permit = client.admit(caller.identity.address).await?;
    let response = client.refresh(&permit, &refresh_token, grant.attempt).await?;
    grant.attempt = grant.attempt.wrapping_add(1);
    let renewal = response.map_err(refusal_or_outage)?;
    grant.refresh_token = renewal.refresh.or(Some(refresh_token));
    let id_token = renewal.id.map_err(refusal_or_outage)?;

    // Another person or another set of roles has another user, so this check covers them too.
    let login = log_in(caller, &grant.issuer, &id_token).await?;
    let login = login.ok_or_else(|| ended("authentication has been disabled"))?;
    if login.user != grant.user || login.logins_since != grant.logins_since {
        return Err(ended("you have been logged out, or your roles have changed"));
    }
    grant.due_ms = due_ms(&id_token);
    Ok(Some(login))
}

async fn is_logged_in(caller: &Caller) -> Result<bool> {
    let _permit = admit(caller, Class::Small, Effect::Read, b"").await?;
    match access::check_login(caller).await {
        Err(error) if error.is(ErrorKind::AuthFailed) => Ok(false),
        result => result.map(|()| true),
    }
}

/// Returns the client that may receive a grant's refresh token.
async fn client_of(caller: &Caller, grant: &Grant) -> Result<Arc<IssuerClient>> {
    let issuers = issuers(caller, b"").await?;
    let is_unchanged =
        |issuer: &Issuer| issuer.url == grant.issuer_url && issuer.client_id == grant.client_id;
    if !issuers.iter().find(|issuer| issuer.name == grant.issuer).is_some_and(is_unchanged) {
        return Err(Error::new(ErrorKind::AuthFailed, "the cluster's issuer has changed"));
    }
    caller.shared.issuers.get(issuers, &grant.issuer)
}

fn refusal_or_outage(error: folkmoot_oidc::Error) -> Error {
    let kind = if error.is_refusal() { ErrorKind::AuthFailed } else { ErrorKind::Unavailable };
    Error::new(kind, error.to_string())
}

/// Ends the caller's logins in the store, and revokes its refresh token. A failure of one doesn't prevent the other.
pub async fn log_out(caller: &Caller, grant: Option<Grant>) -> Result<()> {
    let explain = |what: &str, error: Error| Error { message: format!("{what}: {}", error.message), ..error };
    let (ended, revoked) = tokio::join!(end_in_store(caller), revoke(caller, grant));
    ended.map_err(|error| explain("the cluster has not confirmed it, so log in and out again", error))?;
    revoked.map_err(|error| explain("the refresh token is deleted here, but not revoked", error))
}

async fn revoke(caller: &Caller, grant: Option<Grant>) -> Result<()> {
    let Some(grant) = &grant else { return Ok(()) };
    let Some(token) = &grant.refresh_token else { return Ok(()) };

    let client = client_of(caller, grant).await?;
    client.forget_refreshes(token);
    let _permit = client.admit(caller.identity.address).await?;
    client.provider.revoke(&client.issuer, token).await.map(drop).map_err(refusal_or_outage)
}

/// Ends the caller's login in the store, if the store can do that.
async fn end_in_store(caller: &Caller) -> Result<()> {
    if caller.identity.login.is_none() {
        return Ok(());
    }

    let _permit = admit(caller, Class::Login, Effect::Read, b"").await?;
    match caller.cluster()?.logins().log_out().await {
        // The login has ended already.
        Err(error) if error.kind() == ErrorKind::AuthFailed => Ok(()),
        // etcd has no logout, and nothing ends a signed token.
        Err(error) if error.kind() == ErrorKind::FailedPrecondition => Ok(()),
        result => Ok(result?),
    }
}

//! Logins at an issuer (decision 66). The attempt travels in a cookie, so any console of the cluster can finish it.

use folkmoot_client::ErrorKind;
use folkmoot_oidc::Attempt;
use folkmoot_proto::folkmootpb::Issuer;
use serde::{Deserialize, Serialize};

use super::access::{self, Credentials};
use super::{Class, Effect, READ_BYTES_MAX, admit, limit_reads};
use crate::caller::{Caller, Login};
use crate::error::{Error, Result};

/// The browser returns to this folder of the console, followed by the issuer's name. With one address for all, a hostile
/// issuer could pass the browser on to another issuer, and would then receive the code of that one.
pub const RETURN_FOLDER: &str = "login/";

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

/// Returns the names of the issuers at which people log in.
pub async fn names(caller: &Caller) -> Result<Vec<String>> {
    Ok(issuers(caller, b"").await?.into_iter().map(|issuer| issuer.name).collect())
}

/// Admits a call with these arguments, and reads the issuers. etcd has none.
async fn issuers(caller: &Caller, arguments: &[u8]) -> Result<Vec<Issuer>> {
    let _permit = admit(caller, Class::Small, Effect::Read, arguments).await?;
    let caller = caller.anonymous();
    match limit_reads(READ_BYTES_MAX, caller.store()?.logins().issuers()).await {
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
    let (url, attempt) =
        client.provider.authorize(&client.issuer.client_id, &client.issuer.scopes, redirect).await?;
    Ok((url, PendingLogin { issuer, attempt }))
}

/// Exchanges the issuer's response for a login; `None` if authentication is disabled.
pub async fn finish(
    caller: &Caller,
    pending: Option<PendingLogin>,
    arguments: &[u8],
) -> Result<Option<Login>> {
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
    let id_token = client.provider.redeem(&client.issuer.client_id, code).await?;
    let credentials = Credentials { user: issuer, password: id_token.text };
    let login = access::log_in(&caller.anonymous(), credentials).await?;
    Ok(login.map(|login| Login { has_issuer: true, ..login }))
}

/// Ends the caller's logins in the store, if they come from an issuer.
pub async fn log_out(caller: &Caller) -> Result<()> {
    if !caller.identity.login.as_ref().is_some_and(|login| login.has_issuer) {
        return Ok(());
    }

    let _permit = admit(caller, Class::Login, Effect::Read, b"").await?;
    match caller.store()?.logins().log_out().await {
        // The login has ended already.
        Err(error) if error.kind() == ErrorKind::AuthFailed => Ok(()),
        result => Ok(result?),
    }
}

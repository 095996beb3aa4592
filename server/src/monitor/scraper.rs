//! Decides whether a scrape of `/metrics` gets the names of services, jobs and queues.
//!
//! The check reads only this member's state, so it works without a quorum. Wrong credentials cost the names, but never
//! the metrics: an expired token must not silence all alerts.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use folkmoot_core::auth::{Auth, Call, Caller, Identity};
use folkmoot_core::types::KeyRange;
use http::{HeaderMap, header};

use crate::auth::Secret;
use crate::auth::managed::{self, Origin, TOKEN_LOGIN};
use crate::config::problems::ProblemMetrics;
use crate::limits::Client;
use crate::log::LogThrottle;
use crate::member::NodeHandle;

/// Reading this key stands for reading the names.
const METRICS_KEY: &[u8] = b".folkmoot/metrics";

static REFUSAL_LINES: LogThrottle = LogThrottle::new(1, Duration::from_secs(600));

/// Returns whether the response to a scrape with these headers includes names.
pub async fn may_see_names(node: &NodeHandle, headers: &HeaderMap) -> bool {
    if node.settings().config.problem_metrics == ProblemMetrics::Subjects {
        return true;
    }
    let Some((name, password)) = credentials(headers).filter(|_| node.authenticator().is_enabled()) else {
        return false;
    };

    let Err(reason) = authorize(node, name, &password).await else { return true };
    if REFUSAL_LINES.admit().is_some() {
        tracing::warn!(
            reason,
            "a scraper gets numbers in place of names: give it a token from `folkmoot service add --prometheus`"
        );
    }
    false
}

/// Returns the user and the password. A bearer token stands for the login with an API token.
fn credentials(headers: &HeaderMap) -> Option<(String, Secret)> {
    let (scheme, value) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some((TOKEN_LOGIN.into(), Secret::new(value.into())));
    }
    let pair = String::from_utf8(STANDARD.decode(value).ok()?).ok()?;
    let (name, password) = pair.split_once(':').filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    Some((name.into(), Secret::new(password.into())))
}

async fn authorize(node: &NodeHandle, name: String, password: &Secret) -> Result<(), &'static str> {
    let state = node.authenticator().load();
    let user = if name == TOKEN_LOGIN {
        user_of_token(node, &state, password)?
    } else {
        // An unknown name may be a password, so it counts as the empty one.
        let hash = state.password(&name).ok();
        let known_name = if hash.is_some() { name.as_str() } else { "" };
        let address = Client::current().and_then(|client| client.peer()).map(|peer| peer.ip());
        let checked = node.authenticator().passwords().check(known_name, password, hash, address).await;
        checked.map_err(|_| "its user or password is wrong")?;
        name
    };

    let caller = Caller::User(Identity::new(user, state.revision()));
    let key = KeyRange::One(Bytes::from_static(METRICS_KEY));
    state.check(&caller, &Call::Watch(&key)).map_err(|_| "it may not read the key .folkmoot/metrics")
}

fn user_of_token(node: &NodeHandle, state: &Auth, secret: &Secret) -> Result<String, &'static str> {
    let user = managed::name_in_secret(secret.expose()).map(managed::token_user).unwrap_or_default();
    let expires_at = match state.user(&user).and_then(Origin::of) {
        Some(Origin::Token { digest, expires_at, .. }) if digest == managed::digest(secret.expose()) => {
            expires_at
        }
        _ => return Err("its API token is unknown or revoked"),
    };

    let used_tokens = node.authenticator().used_tokens();
    if expires_at <= jiff::Timestamp::now().as_second() {
        used_tokens.record_refusal(&user);
        return Err("its API token has expired");
    }
    used_tokens.record(&user.as_str().into());
    Ok(user)
}

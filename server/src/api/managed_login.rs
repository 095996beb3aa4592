//! Logins with the token of an issuer, or with an API token.
//!
//! Invariant: a subject gets a login only once its user has exactly the roles of its token. Each step towards that
//! follows from the replicated state, so any member completes the work of a login that was interrupted.

use std::time::Duration;

use folkmoot_core::auth::{Auth, Caller};
use folkmoot_core::codec;
use folkmoot_core::command::Command;
use folkmoot_core::error::Error;
use tonic::{Code, Status};

use super::user_changes::{self, role_exists};
use crate::auth::Secret;
use crate::auth::issuers::{Issuer, Refusal, Subject};
use crate::auth::managed::{self, Origin};
use crate::log::LogThrottle;
use crate::member::NodeHandle;
use crate::wire::{CallError, status};

/// Longest login, in seconds. A token that lasts longer must pass the current keys and rules again.
const LOGIN_SECONDS_MAX: i64 = 24 * 3600;
/// Delay of each refusal. It slows a client that retries in a loop, and blocks no other client at its address.
const REFUSAL_DELAY: Duration = Duration::from_millis(250);
/// Time without activity after which a user may give its place to a new subject.
const IDLE_TIME_MIN: Duration = Duration::from_secs(10 * 60);

static REFUSAL_LINES: LogThrottle = LogThrottle::new(10, Duration::from_secs(60));
static MISSING_ROLE_LINES: LogThrottle = LogThrottle::new(1, Duration::from_secs(60));

/// A successful login.
pub struct Login {
    pub user: String,
    /// The token for the client's calls.
    pub token: String,
    /// Revision of the store.
    pub revision: i64,
}

/// Logs in with a token of `issuer`.
pub async fn with_issuer(node: &NodeHandle, issuer: &Issuer, token: &Secret) -> Result<Login, Status> {
    // Otherwise the token is checked first, so that a forged one costs the other members nothing.
    if !node.authenticator().is_enabled() {
        check_enabled(node).await?;
    }
    let subject = match issuer.verify(token).await {
        Ok(Ok(subject)) => subject,
        Ok(Err(refusal)) => return refuse(refusal_status(issuer, &refusal)).await,
        Err(error) => return refuse(status(error)).await,
    };

    let login = tokio::time::timeout(node.settings().request_timeout, log_in_subject(node, issuer, &subject));
    match login.await {
        Ok(Ok(login)) => Ok(login),
        Ok(Err(status)) => refuse(status).await,
        Err(_) => Err(status(Error::Timeout)),
    }
}

/// Logs in with the secret of an API token.
pub async fn with_api_token(node: &NodeHandle, secret: &Secret) -> Result<Login, Status> {
    let Some(name) = managed::name_in_secret(secret.expose()) else {
        check_enabled(node).await?;
        return refuse(api_token_status("is incomplete or has further characters, copy it again")).await;
    };
    let user = managed::token_user(name);
    let presented = managed::digest(secret.expose());
    loop {
        check_enabled(node).await?;
        let state = node.authenticator().load();

        // The duration of this comparison reveals at most the hash, which does not lead to the secret.
        let expires_at = match state.user(&user).and_then(Origin::of) {
            Some(Origin::Token { digest, expires_at, .. }) if digest == presented => expires_at,
            _ => {
                return refuse(api_token_status(&format!(
                    "is unknown or revoked, create another; name={name}"
                )))
                .await;
            }
        };
        if expires_at <= jiff::Timestamp::now().as_second() {
            return refuse(api_token_status(&format!("has expired, create another; name={name}"))).await;
        }

        if let Some(login) = start_login(node, &state, &user, expires_at).await? {
            return Ok(login);
        }
    }
}

/// Waits until this member has caught up, and fails if authentication is disabled.
async fn check_enabled(node: &NodeHandle) -> Result<(), CallError> {
    node.read_index().await?;
    if node.authenticator().is_enabled() { Ok(()) } else { Err(Error::AuthNotEnabled.into()) }
}

async fn refuse(status: Status) -> Result<Login, Status> {
    if let Some(suppressed) = REFUSAL_LINES.admit() {
        tracing::warn!(reason = status.message(), suppressed, "refused a login with a token");
    }
    tokio::time::sleep(REFUSAL_DELAY).await;
    Err(status)
}

/// The code decides whether a client gives up, so it differs from that of a wrong password.
fn refusal_status(issuer: &Issuer, refusal: &Refusal) -> Status {
    let code = match refusal {
        // The same token may pass later, or at another member.
        Refusal::UnknownKey | Refusal::Early => Code::Unavailable,
        // The next token from the client's file may pass.
        _ => Code::Unauthenticated,
    };
    Status::new(code, format!("folkmoot: authentication failed: {refusal}; issuer={}", issuer.settings.name))
}

fn api_token_status(problem: &str) -> Status {
    Status::unauthenticated(format!("folkmoot: authentication failed: the API token {problem}"))
}

/// Creates or completes the user of a subject, and logs it in. Changes no user if that is not needed.
async fn log_in_subject(node: &NodeHandle, issuer: &Issuer, subject: &Subject) -> Result<Login, Status> {
    let idle_time = |user: &str| node.authenticator().activity().idle_time(user);
    let places =
        Places { issuer: &issuer.settings.name, users_max: issuer.settings.max_users, idle_time: &idle_time };
    let mut change_guard = None;

    loop {
        check_enabled(node).await?;
        let state = node.authenticator().load();
        match next_step(&state, subject, &places)? {
            Step::LogIn(user) => {
                drop(change_guard.take());
                if let Some(login) = start_login(node, &state, user, subject.expires_at).await? {
                    return Ok(login);
                }
            }
            // Decide again with the lock, because another login may make the same change meanwhile.
            Step::Change(_) if change_guard.is_none() => change_guard = Some(issuer.user_change.lock().await),
            Step::Change(command) => match user_changes::propose(node, &Caller::Member, command).await {
                // These errors mean that another member has changed the state, which the next round reads.
                Ok(_)
                | Err(CallError::Request(
                    Error::UserAlreadyExist | Error::UserNotFound | Error::RoleNotFound,
                )) => {}
                Err(error) => return Err(status(error)),
            },
        }
    }
}

/// Replicates a login of a user of `state`. Returns `None` if that user has been replaced or logged out since.
async fn start_login(
    node: &NodeHandle,
    state: &Auth,
    user: &str,
    expires_at: i64,
) -> Result<Option<Login>, CallError> {
    let ends_at = expires_at.min(jiff::Timestamp::now().as_second() + LOGIN_SECONDS_MAX);
    let (token, token_hash) = node.authenticator().new_ending_token(ends_at);
    let login = codec::auth::Login { user: user.to_owned(), checked_at: state.revision(), token_hash };

    match node.propose(&Caller::Anonymous, codec::auth::login(&login)).await {
        Ok(_) => {
            node.authenticator().activity().used(&user.into());
            Ok(Some(Login { user: login.user, token, revision: node.reader().revision() }))
        }
        Err(CallError::Request(Error::AuthOldRevision)) => Ok(None),
        Err(error) => Err(error),
    }
}

enum Step<'a> {
    /// This user is complete.
    LogIn(&'a str),
    Change(Command),
}

/// The room for the users of one issuer.
struct Places<'a> {
    issuer: &'a str,
    users_max: usize,
    idle_time: &'a (dyn Fn(&str) -> Duration + Sync),
}

/// Returns the next step towards a login of `subject`.
fn next_step<'a>(state: &Auth, subject: &'a Subject, places: &Places<'_>) -> Result<Step<'a>, Status> {
    let roles = existing_roles(state, subject)?;
    let own_user = subject.names.iter().find_map(|name| {
        let user = state.user(name).filter(|user| Origin::of(user).as_ref() == Some(&subject.origin))?;
        Some((name, user))
    });
    let Some((name, user)) = own_user else { return new_user(state, subject, places).map(Step::Change) };

    // An older release lets an operator grant any role. The deletion also ends the logins that have it.
    if user.roles.iter().any(|role| !subject.roles.contains(&**role)) {
        return Ok(Step::Change(user_changes::delete(name)));
    }
    match roles.into_iter().find(|role| !user.has_role(role)) {
        Some(role) => Ok(Step::Change(user_changes::grant_role(name, role))),
        None => Ok(Step::LogIn(name)),
    }
}

/// Returns the roles of a subject that exist. As for any user, the deletion of one role leaves it the others.
fn existing_roles<'a>(state: &Auth, subject: &'a Subject) -> Result<Vec<&'a String>, Status> {
    let (existing, missing): (Vec<_>, Vec<_>) =
        subject.roles.iter().partition(|role| role_exists(state, role));
    if existing.is_empty() {
        return Err(Status::unauthenticated(format!(
            "folkmoot: authentication failed: the roles of the token's rules do not exist, create them with \
             'folkmoot role add'; roles={missing:?}"
        )));
    }
    if !missing.is_empty() && MISSING_ROLE_LINES.admit().is_some() {
        tracing::warn!(roles = ?missing, "a rule of --issuers-file names roles that do not exist");
    }
    Ok(existing)
}

/// Returns the change that adds the user of a subject, or that makes room for it.
fn new_user(state: &Auth, subject: &Subject, places: &Places<'_>) -> Result<Command, Status> {
    let Some(free_name) = subject.names.iter().find(|name| state.user(name).is_none()) else {
        return Err(Status::failed_precondition(format!(
            "folkmoot: authentication failed: other users have the names for this token, delete one; users={:?}",
            subject.names
        )));
    };

    let Places { issuer, users_max, idle_time } = *places;
    let prefix = format!("{issuer}:");
    let names = state.users().map(|(name, _)| name);
    let of_issuer: Vec<_> =
        names.filter(|name| name.starts_with(&prefix) && managed::is_managed(state, name)).collect();
    if of_issuer.len() < users_max {
        return Ok(user_changes::add_managed(free_name, &subject.origin));
    }

    match of_issuer.into_iter().max_by_key(|name| idle_time(name)) {
        Some(name) if idle_time(name) >= IDLE_TIME_MIN => Ok(user_changes::delete(name)),
        // A place may become free, so the client should try again.
        _ => Err(Status::unavailable(format!(
            "folkmoot: authentication failed: the issuer has too many active users, raise its limit in \
             --issuers-file; issuer={issuer} max-users={users_max}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use folkmoot_core::auth::Change;
    use proptest::prelude::*;

    use super::*;

    const ROLES: [&str; 3] = ["a", "b", "c"];
    const USERS_MAX: usize = 3;
    /// An operator's user with the name that a subject would get.
    const LOCAL_USER: &str = "k8s:0";

    fn subject(number: u8, roles: &[&str]) -> Subject {
        let fingerprint = format!("{number}{}", roles.concat());
        Subject {
            names: [format!("k8s:{number}"), format!("k8s:{number}#{fingerprint}")],
            origin: Origin::Subject { fingerprint },
            roles: roles.iter().map(|role| role.to_string()).collect(),
            expires_at: 0,
        }
    }

    fn first_state() -> Auth {
        let local_user = Change::AddUser { name: LOCAL_USER.into(), password: None, no_password: true };
        let mut state = Auth::default().after(&local_user).unwrap();
        for role in ROLES {
            state = state.after(&Change::AddRole { name: role.into() }).unwrap();
        }
        state
    }

    /// Takes up to `steps` steps, and returns the user if it is complete.
    fn advance(
        state: &mut Auth,
        subject: &Subject,
        steps: usize,
        idle: Duration,
    ) -> Result<Option<String>, Status> {
        let places = Places { issuer: "k8s", users_max: USERS_MAX, idle_time: &|_| idle };
        for _ in 0..steps {
            let command = match next_step(state, subject, &places)? {
                Step::LogIn(user) => return Ok(Some(user.to_owned())),
                Step::Change(command) => command,
            };
            *state = state.after(&codec::auth::decode_change(command.kind, command.body).unwrap()).unwrap();
        }
        Ok(None)
    }

    /// A deletion, an addition, the grants and the login.
    const STEPS_MAX: usize = 3 + ROLES.len();

    proptest! {
        #[test]
        fn interrupted_logins_give_each_subject_exactly_its_roles_within_the_limit(
            logins in prop::collection::vec((0..3u8, prop::sample::subsequence(&ROLES, 1..=3), 1..=STEPS_MAX), 1..30),
        ) {
            let mut state = first_state();
            for (number, roles, steps) in logins {
                let subject = subject(number, &roles);
                match advance(&mut state, &subject, steps, IDLE_TIME_MIN).unwrap() {
                    Some(user) => {
                        let granted = state.user(&user).unwrap().roles.iter().map(|role| role.to_string());
                        prop_assert_eq!(BTreeSet::from_iter(granted), subject.roles);
                    }
                    None => prop_assert!(steps < STEPS_MAX),
                }
                prop_assert!(state.users().count() <= USERS_MAX + 1);
                prop_assert!(state.user(LOCAL_USER).unwrap().roles.is_empty());
            }
        }
    }

    #[test]
    fn a_new_subject_does_not_replace_an_active_one() {
        let mut state = first_state();
        let mut log_in = |number| advance(&mut state, &subject(number, &ROLES), STEPS_MAX, Duration::ZERO);
        for number in 0..USERS_MAX as u8 {
            log_in(number).unwrap();
        }
        assert!(log_in(u8::MAX).unwrap_err().message().contains("max-users=3"));
        assert_eq!(log_in(1).unwrap().unwrap(), "k8s:1");
    }
}

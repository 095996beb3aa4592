//! Authentication: requests a token with name and password, and renews it when a member rejects it.

use std::collections::BTreeSet;
use std::sync::Arc;

use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::auth_client::AuthClient;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::attempts::ATTEMPT_MIN;
use super::connections::Connections;
use super::endpoint::ChannelKind;
use super::password::Password;
use super::status::{self, Fault};
use super::token::UsedToken;
use super::verdict::NO_RESPONSE;
use crate::backoff::Backoff;
use crate::error::{Error, ErrorKind, Result};
use crate::runtime;

/// Maximum number of token renewals per call. One is not always enough: another change to the users may invalidate the
/// new token, and members do not all enable authentication at the same moment.
pub(crate) const RENEWALS_MAX: u32 = 5;

/// The name under which a client logs in with an API token.
pub const TOKEN_LOGIN: &str = "token";

/// Metadata with which Folkmoot names the user of an issuer's token or of an API token.
const USER_HEADER: &str = "folkmoot-user";
/// Metadata with which Folkmoot announces that an API token expires soon.
const TOKEN_EXPIRES_HEADER: &str = "folkmoot-token-expires";

/// The result of a login that has not failed for good.
enum Attempt {
    LoggedIn,
    /// The password file is missing or empty, or the password command has failed.
    NoPassword(Error),
    /// The password is a token, and the member has refused it.
    RefusedToken {
        password: String,
        error: Error,
    },
    /// The member has not accepted this token, and its source can replace it.
    StaleToken(String),
    /// The password was not sent, because a member has refused it recently.
    TooEarly(Error),
    /// The member has refused this password, and counts that against the client's address.
    WrongPassword {
        password: String,
        error: Error,
    },
}

impl Connections {
    /// Requests a token if there are credentials and no token yet.
    pub async fn log_in(&self) -> Result<()> {
        if self.options.credentials.is_none() || self.token.current().is_some() {
            return Ok(());
        }
        runtime::within(&self.handle, self.renew_token(&None)).await
    }

    /// Sets a token that was issued elsewhere.
    pub fn set_token(&self, token: &str) -> Result<()> {
        let token = token.parse().map_err(|_| Error::invalid("token is not a valid header value"))?;
        self.token.set(Some(token));
        Ok(())
    }

    /// Returns the user of this client's credentials. For a token, that is not the name under which it logs in.
    pub fn user(&self) -> Option<String> {
        let (login_name, _) = self.options.credentials.as_ref()?;
        Some(self.token.user.load().as_deref().unwrap_or(login_name).clone())
    }

    /// Returns the token for the next call.
    pub fn current_token(&self) -> UsedToken {
        self.token.current()
    }

    /// Returns whether this client logs in with an API token.
    pub fn has_api_token(&self) -> bool {
        self.options.credentials.as_ref().is_some_and(|(user, _)| user == TOKEN_LOGIN)
    }

    /// Returns whether a call was sent without a token even though the client has credentials. The member then
    /// authorizes the call as the user named in the client certificate, so a denied call may succeed after a login.
    pub(super) fn lacks_login(&self, used: &UsedToken) -> bool {
        used.is_none() && self.options.credentials.is_some()
    }

    /// Returns whether a stream failed because its token, `used`, was missing or rejected.
    pub fn needs_login(&self, status: &Status, used: &UsedToken) -> bool {
        match status::fault(status) {
            Fault::Token => true,
            Fault::Denied => self.lacks_login(used),
            _ => false,
        }
    }

    /// Logs in again in the background once half of a login is over, so that keepalives don't have to wait for a
    /// password command (C-19).
    pub fn renew_ahead(self: &Arc<Self>) {
        let has_command = matches!(self.options.credentials, Some((_, Password::Command(_))));
        if !has_command || !self.token.is_half_over() || self.token.renewing.try_lock().is_err() {
            return;
        }

        let connections = Arc::clone(self);
        let token = self.token.current();
        // After a failure, the next keepalive tries again.
        self.handle.spawn(async move { connections.renew_token(&token).await });
    }

    /// Replaces the rejected token, unless another task has replaced it already.
    pub async fn renew_token(&self, refused: &UsedToken) -> Result<()> {
        let Some((name, password)) = &self.options.credentials else {
            return Err(Error::new(ErrorKind::AuthFailed, "authentication required, set user and password"));
        };

        // The lock may be held for an early renewal of the next token.
        if !self.token.is_still(refused) {
            return Ok(());
        }

        let start = Instant::now();
        let mut rotation = self.token.renewing.lock().await;
        if !self.token.is_still(refused) {
            return Ok(());
        }

        // A refused first login is most likely a mistake, and a later one is an outage (C-17).
        let was_accepted = refused.is_some();
        let classified =
            |error: Error| if was_accepted && error.is_refusal() { error.after_acceptance() } else { error };
        // A call waits for a file that is just being replaced, or for a command to recover.
        let awaits_rotation = was_accepted && password.rotates();
        let until = Instant::now() + self.options.request_timeout;
        let mut backoff = Backoff::default();
        let mut has_warned = false;

        loop {
            let attempt = match rotation.fetch(password, self.options.request_timeout).await {
                Err(error) if awaits_rotation => Attempt::NoPassword(error),
                Ok(text) if awaits_rotation && text.is_empty() => {
                    Attempt::NoPassword(Error::new(ErrorKind::AuthFailed, "the password file is empty"))
                }
                text => {
                    let message =
                        pb::AuthenticateRequest { name: name.clone(), password: text.map_err(classified)? };
                    crate::redaction::remember([&*message.password]);

                    // A slow source of the password must not use up the time of the members.
                    let until = if password.is_slow() {
                        Instant::now() + self.options.request_timeout
                    } else {
                        until
                    };
                    // The issuer may have withdrawn the key of a saved token. One new token is enough to find out.
                    let is_replaceable = matches!(password, Password::Source(_)) && rotation.stale.is_none();
                    match rotation.recent_refusal(&message.password) {
                        Some(error) => Attempt::TooEarly(error),
                        None => self.request_token(message, is_replaceable, start, until).await?,
                    }
                }
            };
            let error = match attempt {
                Attempt::LoggedIn => {
                    rotation.end();
                    return Ok(());
                }
                Attempt::StaleToken(password) => {
                    rotation.stale = Some(password);
                    continue;
                }
                Attempt::RefusedToken { password, error } if awaits_rotation => {
                    rotation.refused(password, classified(error).with_kind(ErrorKind::Unavailable))
                }
                Attempt::RefusedToken { password, error } | Attempt::WrongPassword { password, error } => {
                    return Err(rotation.refused(password, classified(error)));
                }
                Attempt::TooEarly(error) if error.kind() == ErrorKind::Unavailable => error,
                Attempt::TooEarly(error) => return Err(error),
                Attempt::NoPassword(error) => {
                    if !has_warned {
                        has_warned = true;
                        rotation.warn(&error);
                    }
                    classified(error)
                }
            };

            // Give up early enough that the caller receives this reason, and not its own timeout.
            let wait = backoff.next();
            if Instant::now() + wait + self.options.request_timeout / 4 >= until {
                return Err(error.with_kind(ErrorKind::Unavailable));
            }
            tokio::time::sleep(wait).await;
        }
    }

    /// Sends a password to one member after another, until one accepts or refuses it, and stores the token. The caller has
    /// waited for a login since `start`.
    async fn request_token(
        &self,
        message: pb::AuthenticateRequest,
        is_replaceable: bool,
        start: Instant,
        until: Instant,
    ) -> Result<Attempt> {
        let mut backoff = Backoff::default();
        let mut avoid = None;
        let mut refusers = BTreeSet::new();
        let mut last_error = None;

        loop {
            let (index, link) = self.pick(avoid);
            let mut client = AuthClient::new(link.channel.clone());
            let connection_mark = link.mark(ChannelKind::General);
            // One silent member must not use up the whole timeout.
            let attempt_timeout = (until - Instant::now()).min(self.options.request_timeout / 2);

            // The secret lets this client keep the leases that it has granted with an earlier API token (S-18).
            let mut request = tonic::Request::new(message.clone());
            self.secret.add_to(request.metadata_mut().as_mut());
            let reply = self.unless_late(index, attempt_timeout, client.authenticate(request)).await;
            let error = match reply {
                Some(Ok(response)) => {
                    self.responded(index);
                    let user = response.metadata().get(USER_HEADER).and_then(|name| name.to_str().ok());
                    self.token.user.store(user.map(|name| name.to_owned().into()));

                    let expiry = response.metadata().get(TOKEN_EXPIRES_HEADER);
                    if let Some(expires_at) = expiry.and_then(|time| time.to_str().ok()) {
                        tracing::warn!(user, expires_at, "the API token expires soon, replace it");
                    }

                    let token = response.into_inner().token.parse();
                    let token = token
                        .map_err(|_| Error::internal("token from the store is not a valid header value"))?;
                    self.token.set(Some(token));
                    return Ok(Attempt::LoggedIn);
                }
                Some(Err(status)) if status.message() == "etcdserver: authentication is not enabled" => {
                    self.token.set(None);
                    return Ok(Attempt::LoggedIn);
                }
                Some(Err(status))
                    if is_replaceable
                        && (is_refused_token(&status) || status::is_postponed_login(&status)) =>
                {
                    // This keeps the reason for calls that time out meanwhile.
                    self.explain(status, &link);
                    return Ok(Attempt::StaleToken(message.password));
                }
                Some(Err(status)) if is_refused_token(&status) => {
                    let error = self.explain(status, &link);
                    return Ok(Attempt::RefusedToken { password: message.password, error });
                }
                Some(Err(status)) => {
                    let fault = status::fault(&status);
                    let error = self.explain(status, &link);
                    match fault {
                        Fault::Refused | Fault::Denied => {
                            let error = error.with_kind(ErrorKind::AuthFailed);
                            return Ok(Attempt::WrongPassword { password: message.password, error });
                        }
                        Fault::NotSent | Fault::Broken => self.failed(index),
                        // The member responded, so it is healthy, even if it is too busy with other logins to serve
                        // this one.
                        Fault::Busy | Fault::Ambiguous | Fault::Token => self.responded(index),
                    }

                    // A rejected client certificate explains the failure better. It is final once all members agree.
                    match self.certificate_refusal(&link, ChannelKind::General, connection_mark) {
                        Some(refusal) if self.all_refuse(&mut refusers, index) => return Err(refusal),
                        Some(refusal) => refusal,
                        None => error,
                    }
                }
                // An attempt that started just before the deadline says less than the one before it.
                None => match last_error.filter(|_| attempt_timeout < ATTEMPT_MIN && Instant::now() >= until)
                {
                    Some(error) => error,
                    None => {
                        self.failed(index);
                        Error::new(ErrorKind::DeadlineExceeded, NO_RESPONSE)
                    }
                },
            };

            avoid = Some(index);
            let wait = backoff.next();
            if Instant::now() + wait >= until {
                let error = self.token.postponement_since(start).unwrap_or(error);
                return Err(error.with_maybe_applied(false));
            }
            last_error = Some(error);
            tokio::time::sleep(wait).await;
        }
    }
}

/// Returns whether a member has refused an issuer's token or an API token. A wrong password has another code.
fn is_refused_token(status: &Status) -> bool {
    status.code() == Code::Unauthenticated && status::fault(status) == Fault::Refused
}

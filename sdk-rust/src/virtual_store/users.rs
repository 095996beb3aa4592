//! The one user of a store with authentication, and the refusals that it meets during a fault.

use std::path::PathBuf;

use bytes::Bytes;
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::watch_request::RequestUnion;
use prost::Message as _;
use tempfile::NamedTempFile;

use super::model::{DENIED, Status};
use super::{Fault, fault, frame, with, with_store};

const ENDED_LOGIN: Status = ("3", "etcdserver: revision of auth store is old");
const WRONG_PASSWORD: Status = ("3", "etcdserver: authentication failed, invalid user ID or password");
const REVOKED_TOKEN: Status = ("16", "folkmoot: authentication failed: the API token is unknown or revoked");
const UNKNOWN_KEY: Status = ("14", "folkmoot: authentication failed: cannot get the issuer's keys");

/// A password that the store cannot verify yet.
pub const UNVERIFIABLE_TOKEN: &str = "unverifiable";

pub(super) struct User {
    /// The password, which is also the token of each login.
    secret: String,
    file: NamedTempFile,
}

impl User {
    pub fn begin_fault(&mut self, fault: Fault) {
        if matches!(fault, Fault::LatePassword | Fault::LateToken) {
            self.secret.push('+');
        }
    }

    pub fn write_file(&self) {
        std::fs::write(&self.file, &self.secret).unwrap();
    }
}

/// Makes the store refuse the clients that don't use [`password_file`].
pub fn enable_auth() {
    let user = User { secret: "secret".to_owned(), file: NamedTempFile::new().unwrap() };
    user.write_file();
    with_store(|store| store.user = Some(user));
}

/// Returns the user's password file, if authentication is enabled.
pub fn password_file() -> Option<PathBuf> {
    with_store(|store| Some(store.user.as_ref()?.file.path().to_owned()))
}

pub(super) fn check_login(token: &str) -> Result<(), Status> {
    let is_valid = with_store(|store| store.user.as_ref().is_none_or(|user| user.secret == token));
    if is_valid { Ok(()) } else { Err(ENDED_LOGIN) }
}

/// Answers a login or a refused request. Returns `None` for a request that may go on.
pub(super) fn intercept(method: &str, token: &str, request: &[u8]) -> Option<Result<Bytes, Status>> {
    if method == "Authenticate" {
        with(|model| model.outdated_logins = model.outdated_logins.saturating_sub(1));
        return Some(log_in(pb::AuthenticateRequest::decode(request).unwrap().password));
    }
    if let Err(status) = check_login(token) {
        return Some(Err(status));
    }
    let is_outdated = method == "Watch" && with(|model| model.outdated_logins > 0);
    if fault() != Some(Fault::MissingRole) && !is_outdated {
        return None;
    }

    let has_keys = |lease| with(|model| model.keys.values().any(|kv| kv.lease == lease));
    let is_denied = match method {
        "LeaseGrant" | "Status" => false,
        "LeaseKeepAlive" => has_keys(pb::LeaseKeepAliveRequest::decode(request).unwrap().id),
        "LeaseRevoke" => has_keys(pb::LeaseRevokeRequest::decode(request).unwrap().id),
        "Watch" => match pb::WatchRequest::decode(request).unwrap().request_union? {
            RequestUnion::CreateRequest(watch) => return Some(Ok(denial_of(&watch))),
            _ => false,
        },
        _ => true,
    };
    is_denied.then_some(Err(DENIED))
}

fn log_in(password: String) -> Result<Bytes, Status> {
    if password == UNVERIFIABLE_TOKEN {
        return Err(UNKNOWN_KEY);
    }
    let refusal = if fault() == Some(Fault::LateToken) { REVOKED_TOKEN } else { WRONG_PASSWORD };
    check_login(&password).map_err(|_| refusal)?;
    Ok(frame(&pb::AuthenticateResponse { header: with(|model| model.header()), token: password }))
}

/// Returns the response that cancels a watch for lack of a permission.
pub(super) fn denial_of(watch: &pb::WatchCreateRequest) -> Bytes {
    let (_, reason) = DENIED;
    frame(&pb::WatchResponse {
        header: with(|model| model.header()),
        watch_id: watch.watch_id,
        canceled: true,
        cancel_reason: reason.to_owned(),
        ..Default::default()
    })
}

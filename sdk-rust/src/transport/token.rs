//! The authentication token of a client.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use arc_swap::ArcSwapOption;
use tokio::time::Instant;
use tonic::metadata::{Ascii, MetadataValue};

use super::rotation::Rotation;
use crate::error::Error;

/// In a token of Folkmoot, precedes the fixed end of its login, in seconds since 1970.
const END_MARK: &str = ".ends.";

/// The token, and a lock that permits one renewal at a time.
#[derive(Default)]
pub(crate) struct TokenStore {
    current: ArcSwapOption<MetadataValue<Ascii>>,
    /// The user that a member has named for the latest login.
    pub user: ArcSwapOption<String>,
    /// The latest reason why a member cannot accept the login yet, and its time.
    postponement: ArcSwapOption<(Instant, Error)>,
    /// The middle of the current login, if that has a fixed end.
    halfway: ArcSwapOption<Instant>,
    /// Held while a new token is requested.
    pub renewing: tokio::sync::Mutex<Rotation>,
}

/// The token that a call was sent with.
pub(crate) type UsedToken = Option<Arc<MetadataValue<Ascii>>>;

/// A token for no user at all. Without a token, a store takes the user from the client certificate.
pub const ANONYMOUS: &str = "*/*";

/// Returns the header for a token. etcd and Folkmoot ignore the certificate of a call with the gateway's header.
pub(super) fn header_of(token: &MetadataValue<Ascii>) -> &'static str {
    if token == ANONYMOUS { "grpcgateway-accept" } else { "token" }
}

fn halfway_of(token: &MetadataValue<Ascii>) -> Option<Instant> {
    let (_, after_mark) = token.to_str().ok()?.split_once(END_MARK)?;
    let end = Duration::from_secs(after_mark.split('.').next()?.parse().ok()?);
    let remaining = end.checked_sub(UNIX_EPOCH.elapsed().ok()?)?;
    Instant::now().checked_add(remaining / 2)
}

/// Omits the token.
impl std::fmt::Debug for TokenStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TokenStore").finish_non_exhaustive()
    }
}

impl TokenStore {
    pub fn current(&self) -> UsedToken {
        self.current.load_full()
    }

    /// Returns whether `used` is still the current token.
    pub fn is_still(&self, used: &UsedToken) -> bool {
        match (&*self.current.load(), used) {
            (None, None) => true,
            (Some(current), Some(used)) => Arc::ptr_eq(current, used),
            _ => false,
        }
    }

    pub fn is_half_over(&self) -> bool {
        self.halfway.load().as_deref().is_some_and(|halfway| Instant::now() >= *halfway)
    }

    pub fn set(&self, token: Option<MetadataValue<Ascii>>) {
        self.halfway.store(token.as_ref().and_then(halfway_of).map(Arc::new));
        self.current.store(token.map(Arc::new));
        self.postponement.store(None);
    }

    /// Records why a member cannot accept the login yet.
    pub fn postponed(&self, reason: Error) {
        self.postponement.store(Some(Arc::new((Instant::now(), reason))));
    }

    /// Returns such a reason if it has arrived since `start`. It explains more than a timeout that follows it (C-7).
    pub fn postponement_since(&self, start: Instant) -> Option<Error> {
        let latest = self.postponement.load_full()?;
        let (arrived, reason) = &*latest;
        (*arrived >= start).then(|| reason.clone())
    }
}

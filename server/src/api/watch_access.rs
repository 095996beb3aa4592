//! Enforces read permissions for the watches on one stream.
//!
//! A watch's permission is checked when the watch is requested and again when it is created. After any change to users,
//! roles or permissions, it is rechecked before the next event is sent. A watch that fails the check is cancelled. If
//! the caller's login is no longer valid, the whole stream ends and the client logs in again.

use std::collections::{HashMap, HashSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use folkmoot_core::auth::{Call, Caller};
use folkmoot_core::error::Error;
use folkmoot_core::types::KeyRange;
use folkmoot_core::watch::WatchFrame;
use futures_util::Stream as _;
use tokio_stream::wrappers::WatchStream as Changes;
use tonic::{Request, Status};

use super::checks::{caller_of, refusal_of};
use crate::limits::{Client, step_of_stream};
use crate::member::NodeHandle;
use crate::member::watch::WatchStream;
use crate::wire::{cancel_reason, status};

/// The caller of a stream, and the ranges that it watches.
pub struct WatchAccess {
    node: NodeHandle,
    /// The connection, for the audit log.
    client: Option<Arc<Client>>,
    caller: Caller,
    /// Why the stream's token was rejected, if the stream was opened with an invalid one.
    refusal: Option<Error>,
    /// Wakes the stream after a change of users, roles or permissions.
    changes: Changes<()>,
    /// The auth state version at which all watches were last checked.
    version: u64,
    /// Key ranges of pending create requests, oldest first.
    requested: VecDeque<KeyRange>,
    /// Range of each watch.
    watched: HashMap<i64, KeyRange>,
    /// Watches that were cancelled because the permission was revoked, and whose cancel response is still pending.
    revoked: HashSet<i64>,
}

impl WatchAccess {
    /// Creates the access state for the stream that `request` opens.
    pub fn new<T>(node: NodeHandle, request: &Request<T>) -> Self {
        let changes = Changes::from_changes(node.authenticator().changes());
        Self {
            client: Client::current(),
            caller: caller_of(request),
            refusal: refusal_of(request),
            changes,
            version: node.authenticator().version(),
            requested: VecDeque::new(),
            watched: HashMap::new(),
            revoked: HashSet::new(),
            node,
        }
    }

    /// Checks a request to create a watch. If it is denied, returns the cancel reason that etcd would send.
    pub fn request(&mut self, key: &Bytes, range_end: &Bytes) -> Option<String> {
        // Interpret the range as the watch itself does: an empty key means the smallest key.
        let start = if key.is_empty() { Bytes::from_static(b"\0") } else { key.clone() };
        let range = KeyRange::from_wire(start, range_end.clone());

        let authenticator = self.node.authenticator();
        let error = match self.refusal {
            // The stream was opened with an invalid token, so each of its watches fails with that error.
            Some(error) if authenticator.is_enabled() => Some(error),
            _ => step_of_stream(self.client.as_ref(), || {
                authenticator.check("Watch", &self.caller, &Call::Watch(&range)).err()
            }),
        };

        // Anonymous watches need no later check: their stream ends when authentication is switched on.
        if matches!(self.caller, Caller::User(_)) {
            self.requested.push_back(range);
        }
        error.map(|error| cancel_reason(&status(error)))
    }

    /// Cancels the watches whose permission was revoked. Call this between taking a frame (a watch response) from
    /// `stream` and giving it to [`Self::pass`]. This order ensures that no event written after a revocation reaches
    /// the client.
    ///
    /// # Errors
    /// Fails if the caller's login is no longer valid, with a status that makes clients open a new stream.
    pub fn follow_changes(&mut self, cx: &mut Context<'_>, stream: &WatchStream) -> Result<(), Status> {
        // Poll until `Pending`, so that the next change wakes this task.
        while let Poll::Ready(Some(())) = Pin::new(&mut self.changes).poll_next(cx) {}

        let authenticator = self.node.authenticator();
        let version = authenticator.version();
        let has_changed = version != self.version;
        self.version = version;
        if !has_changed || !authenticator.is_enabled() {
            return Ok(());
        }

        authenticator.check_user(&self.caller).map_err(|error| {
            Status::unavailable(format!("{error}; the login of this watch stream has ended"))
        })?;

        let denied_watches: Vec<i64> = self
            .watched
            .iter()
            .filter(|(_, range)| !self.may_watch(range))
            .map(|(watch, _)| *watch)
            .collect();
        for watch in denied_watches {
            self.watched.remove(&watch);
            self.revoke(stream, watch);
        }
        Ok(())
    }

    /// Updates the tracked watches from `frame` before it is sent. Returns `None` for events of a revoked watch.
    pub fn pass(&mut self, mut frame: WatchFrame, stream: &WatchStream) -> Option<WatchFrame> {
        if frame.created {
            // Create responses arrive in the order of their requests.
            if let Some(range) = self.requested.pop_front()
                && !frame.canceled
            {
                // The permission may have been revoked since the request.
                if self.may_watch(&range) {
                    self.watched.insert(frame.watch_id, range);
                } else {
                    self.revoke(stream, frame.watch_id);
                }
            }
        } else if self.revoked.contains(&frame.watch_id) {
            // This member has cancelled the watch. Drop its frames until the cancel response, which gets the reason.
            if !frame.canceled {
                return None;
            }
            self.revoked.remove(&frame.watch_id);
            frame.cancel_reason = Error::PermissionDenied.to_string();
        } else if frame.canceled {
            self.watched.remove(&frame.watch_id);
        }
        Some(frame)
    }

    fn may_watch(&self, range: &KeyRange) -> bool {
        self.node.authenticator().load().check(&self.caller, &Call::Watch(range)).is_ok()
    }

    /// Cancels a watch. [`Self::pass`] drops its events until the cancel response arrives.
    fn revoke(&mut self, stream: &WatchStream, watch: i64) {
        self.revoked.insert(watch);
        stream.cancel(watch);
    }
}

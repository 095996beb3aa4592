//! The signals that end streams and background tasks.

use tokio::sync::watch;

use crate::member::FatalHandler;

/// Tells long-running work when to end, and lets it stop the server.
pub struct Lifecycle {
    pub(in crate::member) fatal_handler: FatalHandler,
    pub(in crate::member) leaderless: watch::Receiver<bool>,
    pub(in crate::member) stopping: watch::Receiver<bool>,
}

impl Lifecycle {
    /// Returns the handler that stops the server when the member fails.
    pub fn fatal_handler(&self) -> &FatalHandler {
        &self.fatal_handler
    }

    /// Returns a flag that is true once this member has had no leader for a while. It is used to end streams that
    /// require a leader.
    pub fn leaderless(&self) -> watch::Receiver<bool> {
        self.leaderless.clone()
    }

    /// Returns a flag that turns true when the server stops serving. It is used to end open streams.
    pub fn stopping(&self) -> watch::Receiver<bool> {
        self.stopping.clone()
    }
}

//! Refused and delayed work. It is counted for the process, not for a member, so that any place can count it without a
//! handle. Only tests run several members in one process.

use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! limits {
    ($($(#[$doc:meta])* $variant:ident = $label:literal,)*) => {
        /// A limit that protects other clients.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum Limit { $($(#[$doc])* $variant,)* }

        impl Limit {
            /// All of them.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// Returns the value of the label.
            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $label,)* }
            }
        }
    };
}

limits! {
    /// Open connections.
    Connections = "connections",
    /// Time for a TLS handshake.
    Handshakes = "handshakes",
    /// Time until a new connection sends its first request.
    SlowClients = "slow_clients",
    /// Logins of one user and address, and logins in progress.
    Logins = "logins",
    /// Long-running calls of one connection.
    LongCalls = "long_calls",
    /// Bytes of responses that a client has not read.
    UnreadBytes = "unread_bytes",
    /// Copies of the store for `Snapshot` calls.
    StoreCopies = "store_copies",
    /// Requests that wait for the core thread.
    PendingRequests = "pending_requests",
    /// Bytes of commands that are not applied yet.
    PendingBytes = "pending_bytes",
}

static LIMITED: [AtomicU64; Limit::ALL.len()] = [const { AtomicU64::new(0) }; Limit::ALL.len()];

/// Counts work that was refused or had to wait because of a limit.
pub fn limited(limit: Limit) {
    LIMITED[limit as usize].fetch_add(1, Ordering::Relaxed);
}

/// Returns how often a limit was reached.
pub fn limited_count(limit: Limit) -> u64 {
    LIMITED[limit as usize].load(Ordering::Relaxed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_counted_under_its_name() {
        let before = limited_count(Limit::Logins);
        limited(Limit::Logins);
        assert_eq!(limited_count(Limit::Logins), before + 1);
        assert_eq!(Limit::Logins.name(), "logins");
    }
}

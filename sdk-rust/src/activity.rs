//! The busiest clients and prefixes of a member.

use std::time::Duration;

use folkmoot_proto::folkmootpb as pb;
use folkmoot_proto::folkmootpb::activity_client::ActivityClient;
use serde::Serialize;

use crate::client::Client;
use crate::error::Result;
use crate::history::needs_folkmoot;
use crate::transport::CallOptions;

const ROWS_MAX: u32 = 100;

/// The load on a member: up to 100 clients and prefixes, busiest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct Activity {
    /// The clients.
    pub clients: Vec<ClientActivity>,
    /// The prefixes.
    pub prefixes: Vec<PrefixActivity>,
}

/// The connections from one address with one user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct ClientActivity {
    /// IP address; empty for a Unix socket.
    pub address: String,
    /// The authenticated user, or empty.
    pub user: String,
    /// Calls.
    pub calls: i64,
    /// Bytes from the client.
    pub received_bytes: i64,
    /// Bytes to the client.
    pub sent_bytes: i64,
    /// Connections that are open at the end.
    pub connections: i64,
    /// Watches that are open at the end.
    pub watches: i64,
}

/// The requests to one prefix. A transaction counts for its first key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct PrefixActivity {
    /// Up to two leading directories, or a key without any. Empty for the prefixes beyond the first 4,096.
    pub prefix: String,
    /// Read requests.
    pub reads: i64,
    /// Write requests.
    pub writes: i64,
    /// Size of the write requests.
    pub written_bytes: i64,
}

impl Client {
    /// Counts the requests at one of [`Client::endpoints`] for up to a minute. With a duration of zero, returns the
    /// clients since the member's start, and no prefixes. Needs the role `root`.
    ///
    /// # Errors
    /// [`FailedPrecondition`](crate::ErrorKind::FailedPrecondition) on etcd.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn top(&self, endpoint: &str, duration: Duration) -> Result<Activity> {
        let connections = self.connections()?;
        let duration_ms = duration.as_millis().try_into().unwrap_or(u32::MAX);
        let counting = Duration::from_millis(duration_ms.into());
        let timeout = Some(connections.options.request_timeout.saturating_add(counting));
        let call =
            CallOptions { only: Some(connections.index_of(endpoint)?), timeout, ..CallOptions::once() };

        let rpc = |channel, request| async move { ActivityClient::new(channel).top(request).await };
        let top = connections.unary(call, pb::TopRequest { duration_ms, limit: ROWS_MAX }, rpc).await;
        // The call is sent only once, like a write, but it changes no data.
        let top = top.map_err(|error| needs_folkmoot(error).with_maybe_applied(false))?;

        let clients = top.clients.into_iter().map(|client| ClientActivity {
            address: client.address,
            user: client.user,
            calls: client.calls.cast_signed(),
            received_bytes: client.received_bytes.cast_signed(),
            sent_bytes: client.sent_bytes.cast_signed(),
            connections: client.connections.cast_signed(),
            watches: client.watches.cast_signed(),
        });
        let prefixes = top.prefixes.into_iter().map(|prefix| PrefixActivity {
            prefix: String::from_utf8_lossy(&prefix.prefix).into_owned(),
            reads: prefix.reads.cast_signed(),
            writes: prefix.writes.cast_signed(),
            written_bytes: prefix.written_bytes.cast_signed(),
        });
        Ok(Activity { clients: clients.collect(), prefixes: prefixes.collect() })
    }
}

//! Binds the leases of a keepalive stream to its connection (decision 44).

use std::collections::HashMap;
use std::net::SocketAddr;

use folkmoot_core::auth::Caller;
use folkmoot_core::limits::BOUND_LEASES_PER_STREAM_MAX;
use folkmoot_core::node::{Input, Renewal};
use folkmoot_core::types::LeaseId;
use tonic::Request;

use super::checks::caller_of;
use crate::limits::{Charge, Ending, current_usage};
use crate::member::NodeHandle;

/// Metadata with the address and port of the client's end of the connection.
const BIND_HEADER: &str = "folkmoot-bind";

/// The bound leases of one stream. Dropping it reports them to the core if the client has vanished.
pub struct BoundLeases {
    node: NodeHandle,
    caller: Caller,
    last_renewed: HashMap<LeaseId, Renewal>,
    charge: Charge,
}

impl BoundLeases {
    /// Returns an empty set if the client requests binding, and states the address that this member sees. Any other
    /// address means a proxy, whose death looks like that of its clients.
    pub fn requested_by<T>(request: &Request<T>, node: &NodeHandle) -> Option<Self> {
        let stated: SocketAddr = request.metadata().get(BIND_HEADER)?.to_str().ok()?.parse().ok()?;
        let usage = current_usage();
        let canonical = |address: SocketAddr| (address.ip().to_canonical(), address.port());
        if canonical(stated) != canonical(usage.peer?) {
            return None;
        }

        Some(Self {
            node: node.clone(),
            caller: caller_of(request),
            last_renewed: HashMap::new(),
            charge: usage.charge(0),
        })
    }

    /// Records an acknowledged keepalive. Leases beyond [`BOUND_LEASES_PER_STREAM_MAX`] stay unbound.
    pub fn renewed(&mut self, id: LeaseId, renewal: Renewal) {
        if self.last_renewed.len() < BOUND_LEASES_PER_STREAM_MAX || self.last_renewed.contains_key(&id) {
            self.last_renewed.insert(id, renewal);
            self.charge.raise_to(self.last_renewed.capacity() * size_of::<(LeaseId, Renewal)>());
        }
    }
}

impl Drop for BoundLeases {
    fn drop(&mut self) {
        let usage = self.charge.usage();
        if usage.ending.get() == Some(&Ending::Vanished) && !*self.node.lifecycle().stopping().borrow() {
            tracing::debug!(peer = ?usage.peer, "client with bound leases disconnected without a goodbye");
            let leases = self.last_renewed.drain().collect();
            self.node.core().notify(Input::ClientDisconnected { leases, caller: self.caller.clone() });
        }
    }
}

//! The calls of a client with the protocol's own messages. The module of each service adds its methods.

use std::sync::Arc;

use crate::client::Client;
use crate::error::Result;
use crate::transport::Connections;

/// Lease, member and maintenance RPCs with raw protobuf requests and responses. The CLI uses them to print responses as
/// the store returns them. Not part of the stable API.
#[derive(Clone, Debug)]
pub struct Messages(Client);

impl Client {
    /// Returns a low-level interface that takes and returns raw protobuf messages.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn messages(&self) -> Messages {
        Messages(self.clone())
    }
}

impl Messages {
    pub(crate) fn connections(&self) -> Result<Arc<Connections>> {
        self.0.connections()
    }

    /// Sends this token with all later calls of the client.
    pub fn set_token(&self, token: &str) -> Result<()> {
        self.connections()?.set_token(token)
    }
}

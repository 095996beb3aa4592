//! Keeps a process with `FOLKMOOT_PASSIVE` from taking work away from the instances of a shared environment (C-24).

use crate::client::Client;
use crate::error::{Error, Result};

impl Client {
    /// Returns at once unless the client is passive. A passive one waits like a replica that never gets its turn, and
    /// fails when it is closed.
    pub(super) async fn stand_by_if_passive(&self, name: &str) -> Result<()> {
        if !self.is_passive() {
            return Ok(());
        }

        let mut closing = self.connections()?.closing();
        tracing::warn!(name, "FOLKMOOT_PASSIVE is set, so this process leaves the work to others");
        // An error means that the client is gone.
        let _ = closing.wait_for(|is_closed| *is_closed).await;
        Err(Error::closed("the client"))
    }
}

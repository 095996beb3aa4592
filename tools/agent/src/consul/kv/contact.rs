//! Detects that the agent is cut off from the store, before the store ends the sessions of its node.
//!
//! The holder of a lock waits in a blocking query, and gives up after a few errors. A watch reports a silent partition
//! too late for that, and a full wait for each retry would outlast the lock delay.

use std::time::Duration;

use folkmoot_client::Get;
use tokio::time::{sleep, timeout};

use super::layout::RESERVED;
use super::{HOLD_TIME, RETRY_PAUSE, Store, Trouble};

const PROBE_EVERY: Duration = Duration::from_secs(1);

impl Store {
    /// Reads from the store while queries wait. Runs for the life of the agent.
    pub(super) async fn probe_contact(&self) {
        let mut trouble = Trouble::new("reach the store");
        let silence_max = HOLD_TIME.min(self.node_ttl / 2);
        loop {
            sleep(PROBE_EVERY).await;
            if self.changes.receiver_count() == 0 {
                continue;
            }

            let mut response = Box::pin(async {
                while self.client.get(Get::new(RESERVED).count_only()).await.is_err() {
                    sleep(RETRY_PAUSE).await;
                }
            });
            let mut patience = silence_max;
            while timeout(patience, &mut response).await.is_err() {
                trouble.begin("no successful read, so requests for keys and sessions fail");
                self.is_cut_off.send_replace(true);
                self.interrupt_queries();
                patience = PROBE_EVERY;
            }
            self.is_cut_off.send_replace(false);
            trouble.end();
        }
    }
}

//! Checks whether a connection broke because the peer's process has ended.
//!
//! The report follows the process's last message. Silence is not evidence.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use folkmoot_core::types::MemberId;
use tokio::time::sleep;

use crate::dial_error::DialError;
use crate::event::Event;
use crate::request::probe;
use crate::shared::Shared;

/// Pause before the first look at the peer's own connection. Each further pause is twice as long.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// Emits [`Event::Down`] if the process with this generation has also closed its own connection, and no longer
/// responds at `url`.
pub(crate) async fn check(shared: Arc<Shared>, peer: MemberId, generation: u64, url: String) {
    // The event must follow the last message of the process, which would otherwise count as a sign of life.
    let mut pause = PAUSE_MIN;
    while pause < shared.config.read_timeout {
        sleep(pause).await;
        if !shared.receives_from(peer, generation) {
            if has_ended(&shared, generation, &url).await {
                shared.emit(Event::Down { peer });
            }
            return;
        }
        pause *= 2;
    }
}

async fn has_ended(shared: &Shared, generation: u64, url: &str) -> bool {
    match probe(&shared.config.tls, url, shared.config.handshake_timeout).await {
        Ok(response) => response.generation != generation,
        Err(DialError::Connect { source, .. }) => {
            matches!(source.kind(), ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset)
        }
        // A dying process may still accept a connection and then reset it. A proxy in front of it always does.
        Err(DialError::Broken { .. } | DialError::Tls { .. }) => true,
        Err(_) => false,
    }
}

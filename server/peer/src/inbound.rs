//! Receives messages from another member.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use folkmoot_core::types::MemberId;
use tokio::time::sleep;

use crate::connection::{ConnectionError, FrameReader, FrameWriter, refuse};
use crate::event::{Event, Flow};
use crate::frame::Kind;
use crate::handshake::Hello;
use crate::shared::{InboundGuard, Shared};
use crate::warnings::Subject;

/// A connection from a member, after a successful handshake.
pub(crate) struct Accepted {
    pub hello: Hello,
    pub registered: InboundGuard,
    pub reader: FrameReader,
    pub writer: FrameWriter,
}

/// Passes messages to the event callback until the connection ends.
pub(crate) async fn run(shared: Arc<Shared>, accepted: Accepted) {
    let Accepted { hello, mut registered, mut reader, mut writer } = accepted;
    let current = registered.current();
    let pings = reader.pings();
    let ended = tokio::select! {
        biased;
        // The sending half of the `close` channel cannot be dropped while the connection is registered.
        refusal = &mut registered.close => Ok(refusal.ok().flatten()),
        // Poll this before `deliver`, or a steady flow of messages would use up tokio's cooperative budget and starve
        // the pings.
        never = writer.keep_alive_and_return(pings) => match never {},
        error = deliver(&shared, hello.from, &current, &mut reader) => Err(error),
    };
    match ended {
        Ok(Some(refusal)) => {
            tracing::info!(from = %hello.from, %refusal, "closed a peer connection");
            refuse(reader, writer, &refusal).await;
        }
        Ok(None) => tracing::debug!(from = %hello.from, "peer connection replaced by a newer one"),
        Err(error) => log_end(&shared, hello.from, &error),
    }
}

async fn deliver(
    shared: &Shared,
    from: MemberId,
    current: &AtomicBool,
    reader: &mut FrameReader,
) -> ConnectionError {
    loop {
        let frame = match reader.next_content().await {
            Ok(frame) => frame,
            Err(error) => return error,
        };
        if frame.kind != Kind::Message {
            return ConnectionError::Unexpected(frame.kind);
        }
        // Frames still buffered on a replaced connection must not be delivered after those of its successor.
        if !current.load(Ordering::Acquire) {
            return ConnectionError::Closed;
        }
        if shared.emit(Event::Message { from, bytes: frame.payload }) == Flow::Pause {
            sleep(shared.config.pause).await;
        }
    }
}

/// Logs why a connection with a peer ended.
pub(crate) fn log_end(shared: &Shared, peer: MemberId, error: &ConnectionError) {
    if !error.is_violation() {
        tracing::info!(%peer, %error, "peer connection ended");
    } else if let Some(suppressed) = shared.warnings.admit(Subject::Peer(peer), "violation") {
        tracing::warn!(%peer, %error, suppressed, "closed a peer connection after a protocol error");
    }
}

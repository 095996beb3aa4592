//! Receives a snapshot: decodes its frames and passes the parts to the thread that writes them.

use std::sync::Arc;

use folkmoot_core::types::MemberId;
use tokio::sync::{mpsc, oneshot};

use crate::connection::{ConnectionError, FrameReader, FrameWriter, finish, refuse};
use crate::event::{Event, Flow};
use crate::frame::Kind;
use crate::handshake::{Hello, Refusal};
use crate::inbound::{Accepted, log_end};
use crate::shared::Shared;
use crate::snapshot::offer::{Offer, Part, decode_chunk, decode_done, decode_file_end, encode_resume};
use crate::snapshot::staging::{self, OfferResponse, OfferedSnapshot, Staging};

/// Largest number of parts queued for writing; while the queue is full, the connection is not read.
const PARTS_WAITING: usize = 8;

/// Receives one snapshot from another member.
pub(crate) async fn receive(shared: Arc<Shared>, accepted: Accepted) {
    let Accepted { hello, mut registered, mut reader, mut writer } = accepted;
    let taken = tokio::select! {
        biased;
        // The sending half of the `close` channel cannot be dropped while the connection is registered.
        refusal = &mut registered.close => {
            Err(refusal.ok().flatten().map_or(ConnectionError::Closed, ConnectionError::Refusing))
        }
        taken = take(&shared, &hello, &mut reader, &mut writer) => taken,
    };
    match taken {
        Ok(()) => finish(reader, writer, Kind::Accepted, &[]).await,
        Err(ConnectionError::Refusing(refusal)) => {
            let is_repeated = shared.transfers.record_refusal(shared.me.member, &refusal);
            if !is_repeated {
                tracing::warn!(from = %hello.from, %refusal, "rejected a snapshot");
            }
            refuse(reader, writer, &refusal).await;
        }
        Err(error) => log_end(&shared, hello.from, &error),
    }
}

async fn take(
    shared: &Arc<Shared>,
    hello: &Hello,
    reader: &mut FrameReader,
    writer: &mut FrameWriter,
) -> Result<(), ConnectionError> {
    let frame = writer.keep_alive_during(reader.next_content()).await?;
    if frame.kind != Kind::Offer {
        return Err(ConnectionError::Unexpected(frame.kind));
    }
    let payload = frame.payload;
    let offer =
        Offer::decode(&payload, shared.config.snapshot_files_max).map_err(ConnectionError::Refusing)?;
    let identity = Offer::identity(&payload, hello.generation, hello.disk_id);
    let offered = OfferedSnapshot { from: hello.from, offer, payload, identity };
    // Wait for the lock on this sender's partial snapshot: its previous connection may still be writing a part.
    let slot = Arc::clone(shared.state.lock().slots.entry(hello.from).or_default());
    let slot = writer.keep_alive_during(slot.lock_owned()).await;

    let (parts, waiting) = mpsc::channel(PARTS_WAITING);
    let (prepared, preparation) = oneshot::channel();
    let (ended, end) = oneshot::channel();
    let on_disk = Arc::clone(shared);
    shared.tasks.spawn_blocking(move || write(&on_disk, slot, &offered, prepared, waiting, ended));

    match writer.keep_alive_during(preparation).await.map_err(|_| ConnectionError::Closed)? {
        Ok(OfferResponse::Accepted) => return Ok(()),
        Ok(OfferResponse::Resume(have)) => writer.send(Kind::Resume, &encode_resume(&have)).await?,
        Err(refusal) => return Err(ConnectionError::Refusing(refusal)),
    }
    writer.keep_alive_during(feed(reader, parts, end)).await
}

/// Passes parts to the writing thread until that thread reports the result.
async fn feed(
    reader: &mut FrameReader,
    parts: mpsc::Sender<Part>,
    mut end: oneshot::Receiver<Result<(), Refusal>>,
) -> Result<(), ConnectionError> {
    loop {
        let frame = tokio::select! {
            biased;
            ended = &mut end => return response(ended),
            frame = reader.next_content() => frame?,
        };
        let part = match frame.kind {
            Kind::Chunk => decode_chunk(&frame.payload)?,
            Kind::FileEnd => decode_file_end(&frame.payload)?,
            Kind::Done => decode_done(&frame.payload)?,
            other => return Err(ConnectionError::Unexpected(other)),
        };
        let last = matches!(part, Part::Done { .. });
        if parts.send(part).await.is_err() || last {
            return response(end.await);
        }
    }
}

fn response(ended: Result<Result<(), Refusal>, oneshot::error::RecvError>) -> Result<(), ConnectionError> {
    // The channel is closed without a result when the transport stops.
    ended.map_err(|_| ConnectionError::Closed)?.map_err(ConnectionError::Refusing)
}

/// Writes the parts to disk, on a blocking thread. Ends when the snapshot is complete or refused, or `parts` is
/// closed.
fn write(
    shared: &Shared,
    mut slot: tokio::sync::OwnedMutexGuard<Staging>,
    offered: &OfferedSnapshot,
    prepared: oneshot::Sender<Result<OfferResponse, Refusal>>,
    mut parts: mpsc::Receiver<Part>,
    ended: oneshot::Sender<Result<(), Refusal>>,
) {
    if !staging::has_begun(&slot, offered.identity) {
        discard_idle(shared, offered.from);
    }
    // Ignore send errors on `prepared` and `ended`: they only mean that the connection has ended.
    let preparation = staging::prepare(&mut slot, &shared.config, offered);
    let Ok(OfferResponse::Resume(have)) = &preparation else {
        let _ = prepared.send(preparation);
        return;
    };
    let mut tracker = shared.transfers.track(offered.from, shared.me.member, &offered.offer.files, have);
    let _ = prepared.send(preparation);

    let taken = staging::take(&mut slot, &shared.config, offered, &mut parts, &mut tracker);
    let response = match taken {
        Ok(None) => return,
        Ok(Some(dir)) => {
            discard_idle(shared, offered.from);
            let offer = &offered.offer;
            let from = offered.from;
            let id = offer.id;
            let bytes = offer.bytes().unwrap_or(u64::MAX);
            tracing::info!(%from, id, bytes, dir = %dir.display(), "received a snapshot");
            // Emit the event from this thread, which cannot be aborted, so that an accepted snapshot always reaches the
            // callback.
            let event = Event::SnapshotArrived { from, id, message: offer.message.clone(), dir, bytes };
            match shared.emit(event) {
                Flow::Refuse(reason) => {
                    staging::forget_accepted(&mut slot);
                    Err(Refusal::BadSnapshot(reason))
                }
                Flow::Continue | Flow::Pause => Ok(()),
            }
        }
        Err(refusal) => Err(refusal),
    };
    let _ = ended.send(response);
}

/// Removes the unfinished snapshots of other senders: the current sender's snapshot is newer, and theirs only take
/// space.
fn discard_idle(shared: &Shared, except: MemberId) {
    let state = shared.state.lock();
    let others: Vec<_> =
        state.slots.iter().filter(|(id, _)| **id != except).map(|(_, slot)| Arc::clone(slot)).collect();
    drop(state);
    for other in others {
        // Skip locked slots: their transfer is still running.
        if let Ok(mut idle) = other.try_lock() {
            staging::discard(&mut idle);
        }
    }
}

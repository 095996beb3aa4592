//! Sends a snapshot, retrying until the receiver accepts it or refuses it permanently, or the attempts run out.

use std::sync::Arc;

use bytes::Bytes;
use folkmoot_core::types::MemberId;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::throttle::Throttle;
use crate::backoff::Backoff;
use crate::codec::Malformed;
use crate::connection::{ConnectionError, FrameReader, FrameWriter};
use crate::dial::{Link, dial_member};
use crate::dial_error::DialError;
use crate::event::{Event, SnapshotToSend};
use crate::frame::Kind;
use crate::handshake::Refusal;
use crate::shared::{Peer, Purpose, Shared};
use crate::snapshot::offer::{CHUNK_HEADER_BYTES, FileEntry, FileProgress, Offer, decode_resume};
use crate::snapshot::progress::Tracker;
use crate::snapshot::source::{self, Piece};
use crate::snapshot::{Outgoing, SnapshotError};

/// Number of frames that are read ahead from the disk.
const PIECES_AHEAD: usize = 4;

/// Reports the outcome of a transfer when dropped, even if its task is aborted.
struct Report {
    shared: Arc<Shared>,
    to: MemberId,
    id: u64,
    outcome: Result<(), SnapshotError>,
}

impl Report {
    fn end(mut self, outcome: Result<(), SnapshotError>) {
        self.outcome = outcome;
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        let to = self.to;
        let id = self.id;
        let outcome = std::mem::replace(&mut self.outcome, Ok(()));
        match &outcome {
            Ok(()) => tracing::info!(%to, id, "sent database snapshot"),
            Err(error) => tracing::warn!(%to, id, %error, "cannot send a snapshot"),
        }
        self.shared.emit(Event::SnapshotSent { to, id, outcome });
    }
}

/// Starts to send a snapshot, and cancels an older one to the same member.
pub(crate) fn send(shared: &Arc<Shared>, to: MemberId, snapshot: SnapshotToSend) {
    // After shutdown, report nothing: the callback may respond to each failure by sending another snapshot, which would
    // recurse without end.
    if shared.tasks.stopped() {
        return;
    }
    let outcome = Err(SnapshotError::Stopped);
    let report = Report { shared: Arc::clone(shared), to, id: snapshot.id, outcome };
    let registered = {
        let mut state = shared.state.lock();
        let peer = state.peers.get(&to).cloned();
        peer.map(|peer| {
            let serial = state.next_serial();
            let (cancel, cancelled) = oneshot::channel();
            if let Some(older) = state.outgoing.insert(to, Outgoing { serial, cancel }) {
                older.cancel(SnapshotError::Superseded);
            }
            (peer, serial, cancelled)
        })
    };
    let task = {
        let shared = Arc::clone(shared);
        async move {
            let outcome = match registered {
                Some((peer, serial, cancelled)) => {
                    let outcome = tokio::select! {
                        biased;
                        reason = cancelled => Err(reason.unwrap_or(SnapshotError::Stopped)),
                        sent = attempts(&shared, &peer, snapshot) => sent,
                    };
                    unregister(&shared, to, serial);
                    outcome
                }
                None => Err(SnapshotError::UnknownMember),
            };
            report.end(outcome);
        }
    };
    shared.tasks.spawn(task);
}

fn unregister(shared: &Shared, to: MemberId, serial: u64) {
    let mut state = shared.state.lock();
    if state.outgoing.get(&to).is_some_and(|outgoing| outgoing.serial == serial) {
        state.outgoing.remove(&to);
    }
}

/// State of a transfer over several attempts.
struct Transfer<'a> {
    shared: &'a Shared,
    peer: &'a Peer,
    dir: std::path::PathBuf,
    files: Arc<[FileEntry]>,
    offer: Bytes,
    /// Checksums of the files that were read completely.
    hashes: Arc<Mutex<Vec<Option<u128>>>>,
    throttle: Throttle,
    first_url: usize,
    /// Highest byte count that the receiver has reported at the start of any attempt.
    best_bytes: Option<u64>,
    progressed: bool,
}

async fn attempts(shared: &Shared, peer: &Peer, snapshot: SnapshotToSend) -> Result<(), SnapshotError> {
    let SnapshotToSend { id, message, dir, rate_bytes_per_second } = snapshot;
    let stopped = |_| SnapshotError::Stopped;
    let permit = shared.snapshots_sent.acquire().await.map_err(|_| SnapshotError::Stopped)?;
    let (listed, list) = oneshot::channel();
    let of_list = dir.clone();
    shared.tasks.spawn_blocking(move || {
        // Fails if the transfer was cancelled meanwhile.
        let _ = listed.send(source::list(&of_list));
    });
    let files = list.await.map_err(stopped)??;
    let count = files.len();
    let offer = Offer { transfer: rand::random(), id, message, files };
    let encoded = Bytes::from(offer.encode());
    let bytes_max = shared.config.frame_bytes_max;
    if encoded.len() > bytes_max {
        return Err(SnapshotError::TooLarge { bytes: encoded.len(), bytes_max });
    }
    let mut sending = Transfer {
        shared,
        peer,
        dir,
        files: offer.files.into(),
        offer: encoded,
        hashes: Arc::new(Mutex::new(vec![None; count])),
        throttle: Throttle::new(rate_bytes_per_second),
        first_url: 0,
        best_bytes: None,
        progressed: false,
    };
    let mut backoff = Backoff::new(shared.config.backoff_min, shared.config.backoff_max);
    let mut failures = 0;
    loop {
        let Err(error) = sending.attempt().await else { return Ok(()) };
        if let SnapshotError::Refused(refusal @ Refusal::NoSpace { .. }) = &error {
            shared.transfers.record_refusal(peer.id, refusal);
            // Raft offers the snapshot again as soon as it hears of the failure.
            drop(permit);
            sleep(shared.config.backoff_max).await;
            return Err(error);
        }

        if std::mem::take(&mut sending.progressed) {
            failures = 0;
            backoff.reset();
        }
        failures += 1;
        if failures >= shared.config.snapshot_attempts_max || !error.is_worth_another_try() {
            return Err(error);
        }
        tracing::info!(to = %peer.id, id, %error, "retrying to send a snapshot");
        sleep(backoff.wait()).await;
    }
}

impl Transfer<'_> {
    async fn attempt(&mut self) -> Result<(), SnapshotError> {
        let target = self.peer.target.lock().clone();
        let dialled = dial_member(self.shared, &target, Purpose::Snapshot, &mut self.first_url).await;
        let Link { mut reader, mut writer, .. } = dialled?;
        writer.send(Kind::Offer, &self.offer).await.map_err(ConnectionError::Io)?;
        let response = writer.keep_alive_during(reader.next_content()).await?;
        let have = match response.kind {
            Kind::Accepted => return Ok(()),
            Kind::Resume => decode_resume(&response.payload, &self.files)?,
            other => return Err(ConnectionError::Unexpected(other).into()),
        };
        self.note_progress(&have);
        let tracker = self.shared.transfers.track(self.shared.me.member, self.peer.id, &self.files, &have);
        let pieces = self.read_ahead(have);
        tokio::select! {
            biased;
            accepted = wait_for_acceptance(&mut reader) => accepted,
            error = write(&mut writer, pieces, &mut self.throttle, tracker) => Err(error),
        }
    }

    /// Records whether the previous attempts made progress, meaning that the receiver now has more bytes than ever
    /// before.
    fn note_progress(&mut self, have: &[FileProgress]) {
        let bytes = have.iter().map(|file| file.bytes).sum::<u64>();
        self.progressed = self.best_bytes.is_some_and(|best| bytes > best);
        self.best_bytes = Some(self.best_bytes.map_or(bytes, |best| best.max(bytes)));
    }

    fn read_ahead(&self, have: Vec<FileProgress>) -> mpsc::Receiver<Piece> {
        let (sender, pieces) = mpsc::channel(PIECES_AHEAD);
        let dir = self.dir.clone();
        let files = Arc::clone(&self.files);
        let offer = self.offer.clone();
        let hashes = Arc::clone(&self.hashes);
        self.shared.tasks.spawn_blocking(move || source::read(&dir, &files, &have, &offer, &hashes, &sender));
        pieces
    }
}

async fn wait_for_acceptance(reader: &mut FrameReader) -> Result<(), SnapshotError> {
    match reader.next_content().await?.kind {
        Kind::Accepted => Ok(()),
        other => Err(ConnectionError::Unexpected(other).into()),
    }
}

/// Writes all pieces, then sends pings until the future is dropped. Returns only on an error.
async fn write(
    writer: &mut FrameWriter,
    mut pieces: mpsc::Receiver<Piece>,
    throttle: &mut Throttle,
    mut tracker: Tracker,
) -> SnapshotError {
    loop {
        let (kind, payload) = match writer.keep_alive_during(pieces.recv()).await {
            Some(Ok(piece)) => piece,
            Some(Err(error)) => return error,
            None => return SnapshotError::Stopped,
        };
        writer.keep_alive_during(throttle.wait(payload.len())).await;
        if let Err(error) = writer.send(kind, &payload).await {
            return ConnectionError::Io(error).into();
        }
        if kind == Kind::Chunk {
            tracker.advance(payload.len() - CHUNK_HEADER_BYTES);
        }
        if kind == Kind::Done {
            match writer.keep_alive().await {}
        }
    }
}

impl From<DialError> for SnapshotError {
    fn from(error: DialError) -> Self {
        match error {
            DialError::Refused { refusal, .. } => Self::Refused(refusal),
            other => Self::Undelivered(other.to_string()),
        }
    }
}

impl From<ConnectionError> for SnapshotError {
    fn from(error: ConnectionError) -> Self {
        match error {
            ConnectionError::Refused(refusal) => Self::Refused(refusal),
            other => Self::Undelivered(other.to_string()),
        }
    }
}

impl From<Malformed> for SnapshotError {
    fn from(error: Malformed) -> Self {
        ConnectionError::Malformed(error).into()
    }
}

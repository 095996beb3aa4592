//! The snapshots of the `Maintenance` service.

use std::fs::File;
use std::io::{self, BufWriter};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use folkmoot_core::error::{Error, Fatal};
use folkmoot_core::wal::LogPoint;
use folkmoot_proto::etcdserverpb as pb;
use folkmoot_storage::archive::{ArchiveHeader, ArchiveSummary, write_archive};
use folkmoot_storage::{Database, StorageError, etcd};
use futures_util::stream::try_unfold;
use tonic::Status;

use crate::limits::{CopyWriter, StoreCopy, WorkLength, acquire_permit, in_background};
use crate::member::NodeHandle;
use crate::version::CLUSTER_VERSION;
use crate::wire::{ResponseStream, status};

/// Bytes per message of a snapshot stream, as in etcd.
const BLOB_BYTES: usize = 32 * 1024;
/// Bytes per read of the copy. Each read changes threads twice, which takes longer than sending a message.
const READ_BYTES: usize = 16 * BLOB_BYTES;
const WRITE_BUFFER_BYTES: usize = 1 << 20;

/// The file format of a snapshot.
#[derive(Clone, Copy)]
pub enum Format {
    /// Folkmoot's own archive.
    Archive,
    /// The database file of etcd.
    Etcd,
}

/// Streams the store, followed by its SHA-256. It is a consistent copy taken after the call starts. If too many such
/// copies already exist, waits for a permit first.
pub async fn stream(
    node: &NodeHandle,
    format: Format,
) -> Result<ResponseStream<pb::SnapshotResponse>, Status> {
    // The call's own permit comes first. Otherwise the call could hold a permit for a copy, which all connections
    // share, while it waits for that of its connection.
    acquire_permit().await;
    let permit = node.budgets().copies.permit().await;
    // Every acknowledged write is already in the storage queue, so it reaches the engine before `run` returns.
    let engine = node.disk().storage().run(Arc::clone).await.map_err(status)?;

    let path = node.disk().data_dir().temp_path("snapshot");
    let member_id = node.member_id();
    let expected_bytes = node.status().engine_live_bytes();
    let start = Instant::now();
    // The writer stops when this is dropped, which happens early if the call is cancelled.
    let cancel_on_drop = Arc::new(());
    let cancel_token = Arc::downgrade(&cancel_on_drop);
    let writing = in_background(WorkLength::Long, move || {
        let file = File::options().read(true).write(true).create_new(true).open(&path)?;
        // Unlink the file now, so that its space is freed when the stream ends or the process dies.
        std::fs::remove_file(&path)?;

        let writer = CopyWriter::new(&file, cancel_token, expected_bytes)?;
        let sha256 = match format {
            Format::Archive => archive(&*engine, writer, member_id)?.sha256,
            Format::Etcd => {
                // The export returns the start of the file, which is written last.
                let head =
                    etcd::export(&*engine.view(), BufWriter::with_capacity(WRITE_BUFFER_BYTES, writer))?;
                file.write_all_at(&head, 0)?;
                etcd::digest(&file, file.metadata()?.len())?
            }
        };
        // The permit travels with the writer, so a cancelled call holds it until the writer has stopped.
        Ok::<_, SnapshotError>((file.metadata()?.len(), sha256, file, permit))
    });
    let written = writing.await;
    if let Err(SnapshotError::Storage(error)) = &written {
        node.disk().damage().check(error);
    }
    let (total_bytes, sha256, file, permit) = written.map_err(SnapshotError::into_status)?;
    drop(cancel_on_drop);
    node.counters().engine.snapshots.observe(start.elapsed());
    tracing::info!("total-bytes" = total_bytes, "sending database snapshot to client");

    let copy = node.budgets().copies.finished(file, permit);
    let parts = Parts { node: node.clone(), copy, unsent: Bytes::new(), offset: 0, total_bytes, sha256 };
    Ok(Box::pin(try_unfold(Some(parts), |parts| async move {
        let Some(parts) = parts else { return Ok(None) };
        parts.next().await.map(Some)
    })))
}

#[derive(Debug, thiserror::Error)]
enum SnapshotError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Fatal(#[from] Fatal),
}

impl SnapshotError {
    fn into_status(self) -> Status {
        if self.is_no_space() {
            Status::resource_exhausted(format!("folkmoot: {self}"))
        } else {
            Status::internal(format!("folkmoot: cannot create the snapshot: {self}"))
        }
    }

    fn is_no_space(&self) -> bool {
        matches!(self, Self::Io(error) if error.kind() == io::ErrorKind::StorageFull)
            || matches!(self, Self::Storage(StorageError::NoSpace { .. }))
    }
}

/// Writes the engine's current rows to `file` in Folkmoot's archive format.
fn archive(
    engine: &dyn Database,
    file: CopyWriter<&File>,
    member_id: folkmoot_core::types::MemberId,
) -> Result<ArchiveSummary, SnapshotError> {
    let view = engine.view();
    let applied = view.applied()?;
    let header = ArchiveHeader {
        cluster_id: applied.cluster_id,
        member_id,
        revision: applied.revision,
        applied: LogPoint { index: applied.index, term: applied.term },
    };
    Ok(write_archive(&*view, &mut BufWriter::with_capacity(WRITE_BUFFER_BYTES, file), &header)?)
}

/// The part of a snapshot that is still to be sent.
struct Parts {
    node: NodeHandle,
    copy: Arc<StoreCopy>,
    /// The bytes from `offset` that have been read.
    unsent: Bytes,
    offset: u64,
    total_bytes: u64,
    sha256: [u8; 32],
}

impl Parts {
    /// Returns the next message, and the remainder unless that message is the last.
    async fn next(mut self) -> Result<(pb::SnapshotResponse, Option<Self>), Status> {
        if *self.node.lifecycle().stopping().borrow() {
            return Err(status(Error::Stopped));
        }

        let message = |blob: Bytes, remaining_bytes| pb::SnapshotResponse {
            header: None,
            remaining_bytes,
            blob,
            version: CLUSTER_VERSION.into(),
        };
        let left = self.total_bytes - self.offset;
        if left == 0 {
            tracing::info!("sending database sha256 checksum to client");
            tracing::info!("successfully sent database snapshot to client");
            return Ok((message(Bytes::copy_from_slice(&self.sha256), 0), None));
        }

        if self.unsent.is_empty() {
            self.unsent = self.read(left).await?;
        }
        let blob = self.unsent.split_to(self.unsent.len().min(BLOB_BYTES));
        self.offset += blob.len() as u64;
        let left = self.total_bytes - self.offset;
        Ok((message(blob, left), Some(self)))
    }

    /// Reads the next of the `left` bytes.
    async fn read(&self, left: u64) -> Result<Bytes, Status> {
        let length = usize::try_from(left).map_or(READ_BYTES, |left| left.min(READ_BYTES));
        // The file was written just before, so it is mostly in the page cache.
        let copy = Arc::clone(&self.copy);
        let offset = self.offset;
        let Some(read) = in_background(WorkLength::Short, move || copy.read(offset, length)).await else {
            return Err(Status::aborted(
                "folkmoot: snapshot aborted, the client stopped reading while other calls waited; retry",
            ));
        };
        read.map(Bytes::from)
            .map_err(|error| Status::internal(format!("folkmoot: cannot read the snapshot: {error}")))
    }
}

//! Lets a client that resumes its watches notice a store that was rolled back (decision 78).
//!
//! A stream that has the header `folkmoot-bookmark` receives bookmarks: the cluster id, the member's newest revision and
//! the time of its write. The client passes the last one in the header of its next stream, which is refused unless the
//! store still has that write.

use folkmoot_core::mvcc::Bookmark;
use folkmoot_core::watch::WatchFrame;
use tonic::{Request, Status};

use crate::limits::{WorkLength, read_in_background};
use crate::member::NodeHandle;
use crate::wire::status;

const BOOKMARK_HEADER: &str = "folkmoot-bookmark";

/// The bookmarks of one watch stream.
pub struct Bookmarks {
    /// The last one that the client has received.
    last: Option<Bookmark>,
}

impl Bookmarks {
    /// Returns `None` unless the client asks for bookmarks.
    pub fn of<T>(node: &NodeHandle, request: &Request<T>) -> Option<Self> {
        let header = request.metadata().get(BOOKMARK_HEADER)?;
        let text = header.to_str().unwrap_or_default();
        Some(Self { last: parse(text, node.cluster_id().0) })
    }

    /// Fails with `Aborted` if the store has lost the write that the client's bookmark names.
    pub async fn verify(&self, node: &NodeHandle) -> Result<(), Status> {
        let Some(seen) = self.last else { return Ok(()) };
        let newest = node.reader().bookmark();
        if newest == seen {
            return Ok(());
        }

        // Whatever keeps this member from checking, another one may be able to.
        let unavailable = |error| Status::unavailable(status(error).message());
        // A member that only lags has the revision after this round.
        if newest.revision < seen.revision {
            node.read_index().await.map_err(unavailable)?;
        }

        let read = read_in_background(WorkLength::Short, node.reader(), move |reader| reader.has_lost(seen));
        let has_lost = read.await.map_err(|failure| unavailable(node.failed(failure)))?;
        if has_lost {
            return Err(Status::aborted(format!(
                "folkmoot: store was rolled back, and has lost a write that this client has seen revision={}",
                seen.revision
            )));
        }
        Ok(())
    }

    /// Adds the newest bookmark to a response, unless the client has it already. It travels in `cancel_reason`, which
    /// only a cancellation uses, so that etcd's messages stay as they are.
    pub fn attach(&mut self, node: &NodeHandle, frame: &mut WatchFrame) {
        let newest = node.reader().bookmark();
        if frame.canceled || self.last == Some(newest) {
            return;
        }
        self.last = Some(newest);
        frame.cancel_reason = format!("{:x}-{}-{}", node.cluster_id().0, newest.revision, newest.time_ms);
    }
}

/// Returns `None` for any text but a bookmark of this cluster. A client notices another cluster by itself.
fn parse(text: &str, cluster_id: u64) -> Option<Bookmark> {
    let rest = text.strip_prefix(&format!("{cluster_id:x}-"))?;
    let (revision, time_ms) = rest.split_once('-')?;
    Some(Bookmark { revision: revision.parse().ok()?, time_ms: time_ms.parse().ok()? })
}

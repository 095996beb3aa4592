//! Detects a store that was rolled back while a stream was disconnected, whatever its revision is by now (decision 78).
//!
//! A member adds bookmarks of its newest write to its responses, and refuses a stream whose bookmark names a lost write.
//! etcd does neither.

use folkmoot_proto::etcdserverpb::WatchResponse;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Code, Request, Status};

use crate::transport::{Connections, Mark};

const HEADER: &str = "folkmoot-bookmark";
/// Asks for bookmarks without having one.
const NO_BOOKMARK: &str = "none";
const BYTES_MAX: usize = 128;
const ROLLBACK_TEXT: &str = "folkmoot: store was rolled back";

/// The last bookmark of a stream, with the client's state at the start of the connection that brought it.
#[derive(Default)]
pub(super) struct Bookmark(Option<(AsciiMetadataValue, Mark)>);

impl Bookmark {
    /// Keeps the bookmark of a response, if it has one.
    pub fn update(&mut self, response: &WatchResponse, mark: Mark) {
        let text = &response.cancel_reason;
        if !response.canceled
            && (1..=BYTES_MAX).contains(&text.len())
            && let Ok(value) = text.parse()
        {
            self.0 = Some((value, mark));
        }
    }

    /// Returns whether the stream has had a bookmark, which means that the store is no etcd.
    pub fn is_known(&self) -> bool {
        self.0.is_some()
    }

    /// Adds the bookmark to the request that opens a stream.
    pub fn attach<T>(&self, request: &mut Request<T>) {
        let value = match &self.0 {
            Some((value, _)) => value.clone(),
            None => AsciiMetadataValue::from_static(NO_BOOKMARK),
        };
        request.metadata_mut().insert(HEADER, value);
    }

    /// Returns whether the member has refused the bookmark, and in that case resets the whole client (C-5).
    pub fn reset_if_refused(&self, status: &Status, connections: &Connections) -> bool {
        let Some((_, mark)) = self.0 else { return false };
        let is_refused = status.code() == Code::Aborted && status.message().starts_with(ROLLBACK_TEXT);
        if is_refused {
            connections.seen.rolled_back(mark, status.message());
        }
        is_refused
    }
}

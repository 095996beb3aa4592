//! Questions about the past, on top of the client's calls for changes, deletions and versions.

use bytes::Bytes;
use folkmoot_client::unstable::{KeyChange, RevisionMeta};
use folkmoot_client::{Client, Keys, Result};

/// The revision of a new store.
const FIRST_REVISION: i64 = 1;
/// Begins the error of a member whose history begins after the requested time.
const TOO_EARLY: &str = "history at this time is compacted";

/// Returns the oldest readable revision; 0 if the store was never compacted.
///
/// # Errors
/// On etcd, `is_unsupported_by_store` is true.
pub async fn compact_revision(client: &Client) -> Result<i64> {
    // Each page states it, and one without ranges needs no permission.
    let after_all_changes = i64::MAX;
    let value_bytes_max = 0;
    let empty_page = client.changes(&[], after_all_changes, value_bytes_max).await?;
    Ok(empty_page.compact_revision)
}

/// Returns the time and the author of a revision in which `key` changed. Returns `None` if it did not change then,
/// if that version is compacted or has no time, and on etcd.
pub async fn revision_meta(client: &Client, key: &[u8], revision: i64) -> Result<Option<RevisionMeta>> {
    let version = match client.last_version(key, revision).await {
        Err(error) if error.is_unsupported_by_store() => return Ok(None),
        outcome => outcome?,
    };

    let version = version.filter(|version| version.revision == revision && version.time_ms != 0);
    Ok(version.map(|version| RevisionMeta {
        time_ms: Some(version.time_ms),
        user: version.user,
        address: version.address,
        is_expiry: version.is_expiry,
        is_disconnect: false,
        expired_token: None,
    }))
}

/// Returns the first revision at or after a time, in milliseconds since 1970. It may not exist yet. If the history
/// begins later, returns the oldest readable revision.
///
/// # Errors
/// As [`Client::changes`], for the start of `keys`.
pub async fn revision_since(client: &Client, keys: &Keys, time_ms: i64) -> Result<i64> {
    match client.revision_at(keys, time_ms.saturating_sub(1)).await {
        Ok(before) => Ok(before.revision.saturating_add(1)),
        Err(error) if error.message().starts_with(TOO_EARLY) => {
            Ok(compact_revision(client).await?.max(FIRST_REVISION))
        }
        Err(error) => Err(error),
    }
}

/// A cursor over the keys that no longer exist, each with its last deletion. See [`Client::deletions`].
pub struct Deletions<'a> {
    client: &'a Client,
    keys: &'a Keys,
    from_revision: i64,
    newest_per_folder: bool,
    resume: Option<Bytes>,
    is_finished: bool,
}

impl<'a> Deletions<'a> {
    /// Creates a cursor over the deletions at or after a revision. Sends no request.
    pub fn new(client: &'a Client, keys: &'a Keys, from_revision: i64) -> Self {
        Self { client, keys, from_revision, newest_per_folder: false, resume: None, is_finished: false }
    }

    /// Lets each page keep only the newest deletion of each folder.
    pub fn newest_per_folder(self, newest_per_folder: bool) -> Self {
        Self { newest_per_folder, ..self }
    }

    /// Returns the next page, which may be empty, or `None` after the last.
    pub async fn next(&mut self) -> Result<Option<Vec<KeyChange>>> {
        if self.is_finished {
            return Ok(None);
        }
        let resume = self.resume.clone();
        let page =
            self.client.deletions(self.keys, self.from_revision, self.newest_per_folder, resume).await?;
        self.is_finished = page.resume.is_none();
        self.resume = page.resume;
        Ok(Some(page.deletions))
    }
}

//! Reads the changes of many keys, and those of the cluster, for the timeline and the list of problems.

use std::time::Duration;

use bytes::Bytes;
use folkmoot_proto::folkmootpb as pb;
use folkmoot_proto::folkmootpb::history_client::HistoryClient;

use super::{author, needs_folkmoot};
use crate::client::Client;
use crate::error::Result;
use crate::kv::Keys;
use crate::transport::CallOptions;

/// Time and author of a revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RevisionMeta {
    /// Time on the leader, in milliseconds since 1970; `None` if time and author were not recorded.
    pub time_ms: Option<i64>,
    /// The authenticated user; empty without authentication.
    pub user: String,
    /// IP address of the client; empty for the expiry of a lease, and for a Unix socket.
    pub address: String,
    /// Whether the key was deleted because its lease expired. A revocation is no expiry.
    pub is_expiry: bool,
    /// Whether that expiry came early, because the lease's connection had closed.
    /// Only changes and deletions have it.
    pub is_disconnect: bool,
    /// The API token whose own expiry explains that of the lease. Only changes and deletions have it.
    pub expired_token: Option<String>,
}

impl RevisionMeta {
    /// Returns whether a lease has run out without a sign that its process has ended.
    pub fn is_silent_expiry(&self) -> bool {
        self.is_expiry && !self.is_disconnect
    }

    /// Returns `user@address`, or the part of it that is known.
    pub fn author(&self) -> String {
        author(&self.user, &self.address)
    }
}

/// One change of a key, with the value that it replaced.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyChange {
    /// The key, without the client's namespace.
    pub key: Bytes,
    /// Revision of the change.
    pub revision: i64,
    /// Revision that created the key, or the deleted key.
    pub create_revision: i64,
    /// Lease of the key, or of the deleted key; 0 for none.
    pub lease: i64,
    /// The value; `None` for a deletion.
    pub value: Option<Bytes>,
    /// The replaced value; `None` for a creation, and if the revision before the change is compacted.
    pub previous: Option<Bytes>,
    /// Whether `value` or `previous` was cut at the requested length.
    pub is_truncated: bool,
    /// Time and author.
    pub revision_meta: RevisionMeta,
}

/// A position in the history. A revision converts to the position of its first change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangeCursor {
    /// All earlier revisions lie before the position.
    pub revision: i64,
    /// Number of the changes of `revision` that lie before the position.
    pub index: u32,
}

impl From<i64> for ChangeCursor {
    fn from(revision: i64) -> Self {
        Self { revision, index: 0 }
    }
}

/// Result of [`Client::changes`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangesPage {
    /// The changes, oldest first. Those of the last revision may continue on the next page.
    pub changes: Vec<KeyChange>,
    /// Start of the next page, or of the next poll.
    pub next: ChangeCursor,
    /// Whether the page ends before `revision`. It may be empty nevertheless.
    pub more: bool,
    /// Oldest readable revision; 0 if the store was never compacted.
    pub compact_revision: i64,
    /// Current revision of the store.
    pub revision: i64,
    /// Time on the member, in milliseconds since 1970.
    pub now_ms: i64,
}

/// Narrows a request for changes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ChangeFilter {
    /// Zero for any age.
    pub age_max: Duration,
    pub only_deletions: bool,
    pub value_bytes_max: u32,
}

/// Result of [`Client::deletions`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeletionsPage {
    /// The deletions, in key order.
    pub deletions: Vec<KeyChange>,
    /// Start of the next page; `None` after the last one. An empty page can have a successor.
    pub resume: Option<Bytes>,
}

/// A change of the cluster, as one member has seen it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberEvent {
    /// Time on the contacted member, in milliseconds since 1970.
    pub time_ms: i64,
    /// A word such as `leader-elected`; `folkmoot.proto` lists them.
    pub kind: String,
    /// Name of the member that the event is about, or its id if it has no name.
    pub member: String,
    /// The event as a sentence.
    pub text: String,
}

impl Client {
    /// Returns a page of the changes in up to 32,768 `ranges`, from a revision or from [`ChangesPage::next`]. A
    /// compacted start is raised to [`ChangesPage::compact_revision`]. Values are cut at `value_bytes_max`.
    ///
    /// # Errors
    /// `PermissionDenied` unless the caller may read each range. On etcd, `is_unsupported_by_store` is true.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn changes(
        &self,
        ranges: &[Keys],
        from: impl Into<ChangeCursor>,
        value_bytes_max: u32,
    ) -> Result<ChangesPage> {
        let filter = ChangeFilter { value_bytes_max, ..ChangeFilter::default() };
        self.filtered_changes(ranges, from.into(), filter).await
    }

    pub(crate) async fn filtered_changes(
        &self,
        ranges: &[Keys],
        from: ChangeCursor,
        filter: ChangeFilter,
    ) -> Result<ChangesPage> {
        let ranges = ranges.iter().map(|keys| keys.wire(self.keys()));
        let request = pb::ChangesRequest {
            ranges: ranges.map(|(key, range_end)| pb::KeyRange { key, range_end }).collect(),
            from_revision: from.revision,
            from_index: from.index,
            value_bytes_max: filter.value_bytes_max,
            age_ms_max: filter.age_max.as_millis().try_into().unwrap_or(u32::MAX),
            only_deletions: filter.only_deletions,
        };

        let rpc = |channel, request| async move {
            HistoryClient::new(channel).max_decoding_message_size(usize::MAX).changes(request).await
        };
        let page =
            self.connections()?.unary(CallOptions::read(), request, rpc).await.map_err(needs_folkmoot)?;
        Ok(ChangesPage {
            changes: page.changes.into_iter().map(|change| self.key_change(change)).collect(),
            next: ChangeCursor { revision: page.next_revision, index: page.next_index },
            more: page.more,
            compact_revision: page.compact_revision,
            revision: page.header.map_or(0, |header| header.revision),
            now_ms: page.now_ms,
        })
    }

    /// Returns a page of the keys that no longer exist, each with its last deletion, if that is at or after
    /// `from_revision` and not compacted. With `newest_per_folder`, a page has only the newest deletion of each folder,
    /// which is a key up to its last `/`.
    ///
    /// # Errors
    /// As [`Client::changes`].
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn deletions(
        &self,
        keys: &Keys,
        from_revision: i64,
        newest_per_folder: bool,
        resume: Option<Bytes>,
    ) -> Result<DeletionsPage> {
        let (key, range_end) = keys.wire(self.keys());
        let request = pb::DeletionsRequest {
            key,
            range_end,
            from_revision,
            newest_per_folder,
            resume_key: resume.map(|key| self.keys().key(&key)).unwrap_or_default(),
            value_bytes_max: u32::MAX,
        };

        let rpc = |channel, request| async move {
            HistoryClient::new(channel).max_decoding_message_size(usize::MAX).deletions(request).await
        };
        let page =
            self.connections()?.unary(CallOptions::read(), request, rpc).await.map_err(needs_folkmoot)?;
        Ok(DeletionsPage {
            deletions: page.deletions.into_iter().map(|change| self.key_change(change)).collect(),
            resume: Some(page.resume_key).filter(|key| !key.is_empty()).map(|key| self.keys().strip(key)),
        })
    }

    /// Returns the newest version of a key at or before a revision, as the store sends it.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn last_version(&self, key: &[u8], revision: i64) -> Result<Option<pb::Version>> {
        let request = pb::VersionsRequest { key: self.keys().key(key), max_revision: revision, limit: 1 };
        Ok(self.versions_page(request).await?.versions.pop())
    }

    /// Returns the changes of the cluster that the contacted member has seen at or after a time, in milliseconds since
    /// 1970, oldest first. A member keeps its last 1,000 events, and loses them when it stops.
    ///
    /// # Errors
    /// On etcd, `is_unsupported_by_store` is true.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn member_events(&self, since_ms: i64) -> Result<Vec<MemberEvent>> {
        self.request_member_events(CallOptions::read(), since_ms).await
    }

    /// As [`Client::member_events`], from the member at this endpoint, one of [`Client::endpoints`].
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn member_events_at(&self, endpoint: &str, since_ms: i64) -> Result<Vec<MemberEvent>> {
        let only = Some(self.connections()?.index_of(endpoint)?);
        self.request_member_events(CallOptions { only, ..CallOptions::read() }, since_ms).await
    }

    async fn request_member_events(&self, call: CallOptions, since_ms: i64) -> Result<Vec<MemberEvent>> {
        let request = pb::MemberEventsRequest { since_ms };
        let rpc = |channel, request| async move { HistoryClient::new(channel).member_events(request).await };
        let response = self.connections()?.unary(call, request, rpc).await.map_err(needs_folkmoot)?;

        let events = response.events.into_iter().map(|event| MemberEvent {
            time_ms: event.time_ms,
            kind: event.kind,
            member: event.member,
            text: event.text,
        });
        Ok(events.collect())
    }

    fn key_change(&self, change: pb::Change) -> KeyChange {
        KeyChange {
            key: self.keys().strip(change.key),
            revision: change.revision,
            create_revision: change.create_revision,
            lease: change.lease,
            value: (!change.deleted).then_some(change.value),
            previous: change.has_previous.then_some(change.previous),
            is_truncated: change.is_truncated,
            revision_meta: RevisionMeta {
                time_ms: Some(change.time_ms).filter(|time| *time != 0),
                user: change.user,
                address: change.address,
                is_expiry: change.is_expiry,
                is_disconnect: change.is_disconnect,
                expired_token: Some(change.expired_token).filter(|name| !name.is_empty()),
            },
        }
    }
}

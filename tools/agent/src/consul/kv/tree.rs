//! Reads the keys below a prefix page by page, at one revision.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use folkmoot_client::unstable::{GetOptions, is_over_limit, limit_reads};
use folkmoot_client::{Client, ErrorKind, Get, KeyValue, Keys};
use http::StatusCode;
use tokio::time::sleep;

use super::layout::{Entry, Folder, record_bytes};
use super::operations::Effect;
use super::plan::ranges_around;
use super::snapshot::{FIRST_PAGE_KEYS, PAGE_GROWTH};
use super::{Caller, RETRY_PAUSE, Store, is_transient, store_error};
use crate::error::{Error, Result};
use crate::limits::Permit;

/// The status of the error for a compacted revision. The caller starts over, or reports another status.
pub const COMPACTED: StatusCode = StatusCode::GONE;
/// A page may take this fraction (1/n) of the memory for keys, unless it has only one key.
const PAGE_DIVISOR: usize = 16;
/// Where folders have more keys, a request for each folder is cheaper than reading past them.
const KEYS_PER_NAME_MAX: usize = 256;

/// Keys with their names, in order.
pub type Page = Vec<(String, Entry)>;

/// A position in a listing.
#[derive(Clone)]
pub struct Cursor {
    prefix: String,
    separator: Option<String>,
    is_names_only: bool,
    /// The changes that the listing shows although the store doesn't have them at this revision.
    overlay: Effect,
    revision: i64,
    unread: VecDeque<Keys>,
    page_keys: usize,
}

/// Returns a name up to the end of its first separator after the prefix.
pub fn folder_of<'a>(name: &'a str, prefix: &str, separator: Option<&str>) -> Option<&'a str> {
    let separator = separator?;
    let at = name.strip_prefix(prefix)?.find(separator)?;
    Some(&name[..prefix.len() + at + separator.len()])
}

impl Cursor {
    /// Lists keys with their values, as they would be after the changes in `overlay`.
    pub fn entries(prefix: &str, revision: i64, overlay: Effect) -> Self {
        Self {
            prefix: prefix.to_owned(),
            separator: None,
            is_names_only: false,
            overlay,
            revision,
            unread: ranges_around(prefix, std::iter::empty()).into(),
            page_keys: FIRST_PAGE_KEYS,
        }
    }

    /// Lists names, each up to its first separator after the prefix. The entries have only their indexes.
    pub fn names(prefix: &str, revision: i64, separator: Option<String>) -> Self {
        Self { separator, is_names_only: true, ..Self::entries(prefix, revision, Effect::default()) }
    }

    pub fn is_done(&self) -> bool {
        self.unread.is_empty()
    }

    /// Returns the estimated memory.
    pub fn bytes(&self) -> usize {
        let names = self.overlay.keys.keys().chain(&self.overlay.deleted_trees).chain([&self.prefix]);
        let values = self.overlay.keys.values().flatten().map(|entry| entry.value.len());
        names.map(|name| size_of::<Entry>() + name.len()).chain(values).sum()
    }

    /// Reads a page, and sizes the next one to about `wanted_bytes`. After an error, the position is unchanged.
    async fn advance(&mut self, client: &Client, wanted_bytes: usize) -> folkmoot_client::Result<Page> {
        let Some(range) = self.unread.front().cloned() else { return Ok(Page::new()) };
        let (mut start, end) = range.bounds();
        let options = GetOptions {
            revision: self.revision,
            keys_only: self.is_names_only,
            limit: self.page_keys as i64,
            ..GetOptions::default()
        };
        let values = client.get(Get::new(range).options(options)).await?;
        let reserved = self.read_flags_and_locks(client, &values.kvs).await?;

        let mut entries = BTreeMap::new();
        for record in &values.kvs {
            // The other keys of a folder add no name.
            if record.key < start {
                continue;
            }
            let name = record.key_text();
            let folder = Folder::Values
                .name(&record.key)
                .and_then(|name| folder_of(name, &self.prefix, self.separator.as_deref()));
            start = match folder {
                Some(folder) => Keys::prefix(folder).bounds().1,
                None => [&record.key[..], b"\0"].concat().into(),
            };
            let entry = Entry::assemble(&name, record, |key| reserved.get(key.as_bytes()));
            entries.insert(folder.unwrap_or(&name).to_owned(), entry);
        }

        self.unread.pop_front();
        if values.more {
            let bytes: usize = values.kvs.iter().chain(reserved.values()).map(record_bytes).sum();
            let fitting_keys = wanted_bytes / (bytes / self.page_keys).max(1);
            let useful_keys = entries.len() * KEYS_PER_NAME_MAX;
            self.page_keys = fitting_keys.min(useful_keys).clamp(1, self.page_keys * PAGE_GROWTH);
            self.unread.push_front(Keys::range(start..end));
        }
        Ok(self.apply_overlay(entries))
    }

    async fn read_flags_and_locks(
        &self,
        client: &Client,
        values: &[KeyValue],
    ) -> folkmoot_client::Result<BTreeMap<Bytes, KeyValue>> {
        let Some((first, last)) = values.first().zip(values.last()).filter(|_| !self.is_names_only) else {
            return Ok(BTreeMap::new());
        };

        let read = |folder: Folder| {
            let key = |value: &KeyValue| [folder.key("").as_bytes(), &value.key[..]].concat();
            client.get(Get::new(Keys::range(key(first)..=key(last))).at_revision(self.revision))
        };
        let (meta, locks) = tokio::try_join!(read(Folder::Meta), read(Folder::Locks))?;
        Ok(meta.kvs.into_iter().chain(locks.kvs).map(|record| (record.key.clone(), record)).collect())
    }

    /// Applies the changes up to a page's last name. The last page gets all that remain.
    fn apply_overlay(&mut self, mut entries: BTreeMap<String, Entry>) -> Page {
        let is_last_page = self.is_done();
        let last_name = entries.keys().next_back().cloned().unwrap_or_default();
        entries.retain(|name, _| !self.overlay.is_in_deleted_tree(name));

        while let Some(change) = self.overlay.keys.first_entry()
            && (is_last_page || *change.key() <= last_name)
        {
            match change.remove_entry() {
                (name, Some(entry)) => entries.insert(name, entry),
                (name, None) => entries.remove(&name),
            };
        }
        entries.into_iter().collect()
    }
}

impl Store {
    /// Reads the next page, which may be empty. Keep the permit while the page is in memory.
    pub async fn read_page(&self, caller: &Caller, cursor: &mut Cursor) -> Result<(Page, Permit)> {
        let permit = caller.permit(&self.pages, &caller.subject).await?;
        let page = caller.in_time(Box::pin(self.load_page(cursor))).await?;
        Ok((page, permit))
    }

    async fn load_page(&self, cursor: &mut Cursor) -> Result<Page> {
        let page_bytes_max = self.snapshot_bytes_max / PAGE_DIVISOR;
        // The margin saves a second attempt if the next keys are a little larger.
        let wanted_bytes = page_bytes_max / 4 * 3;
        loop {
            let can_shrink = cursor.page_keys > 1;
            let bytes_max = if can_shrink { page_bytes_max } else { self.snapshot_bytes_max };
            let error = match limit_reads(bytes_max, cursor.advance(&self.client, wanted_bytes)).await {
                Ok(page) => return Ok(page),
                Err(error) => error,
            };

            let is_too_large = is_over_limit(&error) || error.kind() == ErrorKind::ResourceExhausted;
            if is_too_large && can_shrink {
                cursor.page_keys = cursor.page_keys.div_ceil(PAGE_GROWTH);
            } else if is_transient(&error) {
                sleep(RETRY_PAUSE).await;
            } else if matches!(error.kind(), ErrorKind::Compacted { .. }) {
                return Err(Error::new(COMPACTED, "the store was compacted during the listing"));
            } else {
                return Err(store_error(error));
            }
        }
    }
}

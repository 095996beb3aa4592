//! Reads of ranges whose size other clients decide (decision 51).
//!
//! The protocol limits a response by keys, not by bytes. A response announces its length, so one that is too large is
//! refused before it is received.

use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Get, GetOptions, GetResponse, Keys, OpResponse, Txn, TxnResponse};
use crate::namespace::prefix_end;
use crate::transport::read_limit::{has_limit, is_over_limit, limit_reads};

/// The size that a page should have.
const PAGE_BYTES: usize = 2 << 20;
/// A larger page is requested again with fewer keys.
const PAGE_BYTES_MAX: usize = 16 << 20;
/// The first page is short, because a store loads all values of a page, whatever their size.
const FIRST_KEYS: usize = 128;
const KEYS_MAX: usize = 10_000;
/// Factor by which the number of keys grows after a small page, and shrinks after a refused one.
const STEP: usize = 16;
/// As the end of a range, it includes all later keys.
const OPEN_END: &[u8] = b"\0";
const TOO_LARGE: &str =
    "keys exceed the limit of one reader, delete some, select fewer or raise FOLKMOOT_MAX_VIEW_BYTES";

/// Returns the error of a reader that needs all of its keys. `key` shows where they are.
pub(crate) fn too_large(key: &[u8], bytes_max: usize) -> Error {
    Error::new(ErrorKind::ResourceExhausted, format!("{TOO_LARGE} key={:?} limit={bytes_max}", short(key)))
}

/// Returns whether a read has failed because its keys exceed the limit of a view.
pub fn is_too_large(error: &Error) -> bool {
    error.message().starts_with(TOO_LARGE)
}

/// Returns the start of a key, for a message.
pub(crate) fn short(key: &[u8]) -> std::borrow::Cow<'_, str> {
    const BYTES_MAX: usize = 200;
    String::from_utf8_lossy(&key[..key.len().min(BYTES_MAX)])
}

impl Client {
    /// Returns the most bytes that one view or list may hold.
    pub(crate) fn view_bytes_max(&self) -> Result<usize> {
        Ok(self.view_limit.unwrap_or(self.connections()?.options.view_bytes_max))
    }

    /// Runs a read that cannot be split into pages. It gets half the limit of a view, because a response exists both
    /// encoded and decoded. `key` is named in the error.
    pub(crate) async fn bounded<T>(&self, key: &[u8], read: impl Future<Output = Result<T>>) -> Result<T> {
        // The console sets a smaller limit for a whole call.
        if has_limit() {
            return read.await;
        }

        let bytes_max = self.view_bytes_max()? / 2;
        let outcome = limit_reads(bytes_max, read).await;
        outcome.map_err(|error| if is_over_limit(&error) { too_large(key, bytes_max) } else { error })
    }

    /// Reads several ranges at one revision.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn get_together<const N: usize>(&self, gets: [Get; N]) -> Result<[GetResponse; N]> {
        let key = gets.first().map(Get::first_key).unwrap_or_default();
        let reads = gets.into_iter().fold(Txn::new(), Txn::and_then);
        let TxnResponse { header, responses, .. } = self.bounded(&key, self.commit(reads)).await?;

        let ranges = responses.into_iter().filter_map(|response| match response {
            OpResponse::Get(range) => Some(GetResponse { header, ..range }),
            _ => None,
        });
        ranges.collect::<Vec<_>>().try_into().map_err(|_| Error::internal("response to a read is missing"))
    }

    /// As [`Client::get`], but fails with `ResourceExhausted` if the response exceeds half the limit of a view.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn get_bounded(&self, get: impl Into<Get>) -> Result<GetResponse> {
        let get: Get = get.into();
        self.bounded(&get.first_key(), self.get(get)).await
    }
}

/// A cursor that reads a range at one revision, in pages of at most 16 MiB or one key.
#[derive(Debug)]
pub struct Pages<'a> {
    client: &'a Client,
    /// `None` after the last page.
    rest: Option<Keys>,
    options: GetOptions,
    page_keys: usize,
    keys_max: usize,
    /// Whether the bound on a page replaces the caller's [`limit_reads`].
    bounds_pages: bool,
}

impl<'a> Pages<'a> {
    /// Creates a cursor at the start of `keys`. Sends no request.
    ///
    /// `options` must not sort. With the revision 0, the first page decides the revision.
    pub fn new(client: &'a Client, keys: Keys, options: GetOptions) -> Self {
        Self {
            client,
            rest: Some(keys),
            options,
            page_keys: FIRST_KEYS,
            keys_max: KEYS_MAX,
            bounds_pages: true,
        }
    }

    /// Creates a cursor that reads no values, in pages of up to `page_keys` keys. Its pages have no bound of their
    /// own in bytes, and count against the caller's [`limit_reads`].
    pub fn of_keys(client: &'a Client, keys: Keys, revision: i64, page_keys: usize) -> Self {
        let options = GetOptions { revision, keys_only: true, ..GetOptions::default() };
        Self { client, rest: Some(keys), options, page_keys, keys_max: page_keys, bounds_pages: false }
    }

    /// Bounds each page in bytes, as [`Pages::new`] does.
    pub(crate) fn bounded(self) -> Self {
        Self { bounds_pages: true, ..self }
    }

    /// Skips the unread keys that begin with `prefix`. Call it with a prefix of the last key that was read.
    pub fn skip_prefix(&mut self, prefix: &[u8]) {
        self.rest = self.rest.take().and_then(|rest| after_prefix(rest, prefix));
    }

    /// Returns the revision of the pages.
    pub fn revision(&self) -> i64 {
        self.options.revision
    }

    /// Lets the next page come from the newest revision, so that no compaction can fail it.
    pub fn unpin(&mut self) {
        self.options.revision = 0;
    }

    /// Returns the keys that are still unread; `None` after the last page.
    pub fn rest(&self) -> Option<&Keys> {
        self.rest.as_ref()
    }

    /// Returns the next page, or `None` after the last. An empty range has one empty page.
    pub async fn next(&mut self) -> Result<Option<GetResponse>> {
        let Some(rest) = &mut self.rest else { return Ok(None) };
        let page = loop {
            let get = Get::new(rest.clone()).options(self.options).limit(self.page_keys as i64);
            if !self.bounds_pages {
                break self.client.get(get).await?;
            }

            // The store's limit on requests bounds a single key.
            let bytes_max = if self.page_keys == 1 { usize::MAX } else { PAGE_BYTES_MAX };
            match limit_reads(bytes_max, self.client.get(get)).await {
                // The page was too large, so request it again with fewer keys.
                Err(error) if is_over_limit(&error) => self.page_keys = self.page_keys.div_ceil(STEP),
                page => break page?,
            }
        };

        match page.kvs.last() {
            // Appending a zero byte to a key gives its immediate successor.
            Some(last) if page.more => rest.key = [&last.key[..], b"\0"].concat().into(),
            _ => self.rest = None,
        }
        if self.options.revision == 0 {
            self.options.revision = page.header.revision;
        }

        self.page_keys = self.keys_after(&page);
        Ok(Some(page))
    }

    /// Returns how many keys the page after this one should have, if they are of the same size.
    fn keys_after(&self, page: &GetResponse) -> usize {
        let bytes: usize = page.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
        let bytes_per_key = bytes / page.kvs.len().max(1);
        let fitting = PAGE_BYTES.div_ceil(bytes_per_key.max(1));

        let keys_max = self.keys_max.min(STEP * self.page_keys);
        fitting.min(keys_max)
    }
}

/// Returns the part of a range that lies after all keys with a prefix, if there is any.
fn after_prefix(Keys { key, end }: Keys, prefix: &[u8]) -> Option<Keys> {
    let after = prefix_end(prefix);
    let has_more = after != OPEN_END && (end == OPEN_END || after < end);
    has_more.then(|| Keys { key: key.max(after), end })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop::sample::select(&[0, b'/', b'0', 0xff]), 1..4)
    }

    proptest! {
        #[test]
        fn a_skip_leaves_exactly_the_keys_after_its_prefix(start in key(), end in key(), prefix in key(), key in key()) {
            let has_key = |keys: &Keys| keys.key <= key && (keys.end == OPEN_END || keys.end > key);
            let range = Keys { key: start.into(), end: end.into() };
            let is_left = has_key(&range) && key > prefix && !key.starts_with(&prefix);
            prop_assert_eq!(after_prefix(range, &prefix).as_ref().is_some_and(has_key), is_left);
        }
    }
}

//! Lists of keys of any size, in bounded memory (decision 93).
//!
//! A first pass over the keys finds the length, the hash and the index of the response. It keeps the body if that is
//! small enough. Otherwise a second pass at the same revision sends it, as fast as the client reads.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use serde_json::json;
use xxhash_rust::xxh3::Xxh3;

use super::Api;
use super::bodies::{Bodies, Content};
use super::kv::row;
use super::response::Body;
use crate::consul::kv::Store;
use crate::consul::kv::layout::Entry;
use crate::consul::kv::tree::{Cursor, Page};
use crate::error::{Error, Result};
use crate::limits::{Account, Buffer, LIGHT_BYTES, Width};
use crate::metrics::BROKEN_LISTINGS;

/// Limit for the first pass. Each of its pages also has the usual time of a request.
pub const FIRST_PASS_TIME_MAX: Duration = Duration::from_secs(300);
/// First passes in progress that have grown beyond [`LIGHT_BYTES`].
pub const LARGE_LISTINGS: Width = Width { subject: 2, tenant: 2, all: 3 };

/// The JSON of each key.
#[derive(Clone, Copy)]
pub enum Style {
    Name,
    Row,
    TransactionResult,
}

#[derive(Clone)]
pub enum Part {
    Text(&'static str),
    Keys(Page),
    Tree(Cursor),
}

/// A response in the making. The keys of all its parts form one JSON list.
#[derive(Clone)]
pub struct Listing {
    store: Arc<Store>,
    bodies: Arc<Bodies>,
    subject: String,
    style: Style,
    parts: VecDeque<Part>,
    /// The highest `ModifyIndex` so far; `None` before the first key.
    newest: Option<u64>,
}

/// The result of the first pass.
pub struct Measured {
    pub content: Content,
    pub digest: u64,
    /// The highest `ModifyIndex`; `None` for an empty list.
    pub newest: Option<u64>,
}

/// A listing that is too large to keep.
#[derive(Clone)]
pub struct Streamed {
    listing: Listing,
    /// The bytes that are still to be sent.
    pub length: usize,
    digest: u64,
}

fn page_bytes(page: &Page) -> usize {
    page.iter().map(|(name, entry)| size_of::<Entry>() + name.len() + entry.value.len()).sum()
}

fn encode(page: &Page, style: Style, follows_key: bool) -> Vec<u8> {
    let mut json = Vec::new();
    for (name, entry) in page {
        if follows_key || !json.is_empty() {
            json.push(b',');
        }
        let written = match style {
            Style::Name => serde_json::to_writer(&mut json, name),
            Style::Row => serde_json::to_writer(&mut json, &row(name, entry)),
            Style::TransactionResult => serde_json::to_writer(&mut json, &json!({"KV": row(name, entry)})),
        };
        written.expect("all keys are strings");
    }
    json
}

impl Listing {
    /// Returns the estimated memory.
    fn bytes(&self) -> usize {
        let bytes = |part: &Part| match part {
            Part::Text(_) => 0,
            Part::Keys(page) => page_bytes(page),
            Part::Tree(cursor) => cursor.bytes(),
        };
        self.parts.iter().map(bytes).sum()
    }

    /// Returns the next piece of the body, which may be empty, or `None` at its end.
    async fn next_chunk(&mut self, account: &Account) -> Result<Option<Arc<Buffer>>> {
        let (page, _permit) = match self.parts.pop_front() {
            None => return Ok(None),
            Some(Part::Text(text)) => return Ok(Some(Buffer::new(text.into()))),
            Some(Part::Keys(page)) => (page, None),
            Some(Part::Tree(mut cursor)) => {
                let caller = self.store.caller(account.tenant(), &self.subject);
                let (page, permit) = self.store.read_page(&caller, &mut cursor).await?;
                if !cursor.is_done() {
                    self.parts.push_front(Part::Tree(cursor));
                }
                (page, Some(permit))
            }
        };

        let follows_key = self.newest.is_some();
        self.newest = self.newest.max(page.iter().map(|(_, entry)| entry.modify_index).max());

        let style = self.style;
        let bytes = page_bytes(&page);
        let encode_page = move || ((), encode(&page, style, follows_key));
        let ((), chunk) = self.bodies.encode(account, &self.subject, bytes, encode_page).await?;
        Ok(Some(chunk))
    }
}

impl Api {
    /// Runs the first pass. `parts` must end with a text. The caller limits the time.
    pub(super) async fn measure(
        &self,
        store: &Arc<Store>,
        subject: &str,
        style: Style,
        parts: Vec<Part>,
        account: &Account,
    ) -> Result<Measured> {
        let listing = Listing {
            store: store.clone(),
            bodies: self.bodies.clone(),
            subject: subject.to_owned(),
            style,
            parts: parts.into(),
            newest: None,
        };
        let _charge = account.charge(listing.bytes());
        let kept_bytes_max = self.config.budget().keys_bytes;

        let mut pass = listing.clone();
        let mut kept = Some(Vec::new());
        let mut length = 0;
        let mut hasher = Box::new(Xxh3::new());
        let mut permit = None;
        while let Some(chunk) = pass.next_chunk(account).await? {
            let chunk: &[u8] = (*chunk).as_ref();
            length += chunk.len();
            hasher.update(chunk);

            let reads_on = pass.parts.iter().any(|part| matches!(part, Part::Tree(_)));
            if length > LIGHT_BYTES && reads_on && permit.is_none() {
                let _waiting_charge = account.charge(length);
                permit = Some(self.large_listings.acquire(&account.tenant(), subject).await);
            }
            match &mut kept {
                Some(body) if length <= kept_bytes_max => body.extend_from_slice(chunk),
                _ => kept = None,
            }
        }

        let digest = hasher.digest();
        let content = match kept {
            Some(body) => Content::Kept(Buffer::new(body)),
            None => Content::Streamed(Box::new(Streamed { listing, length, digest })),
        };
        Ok(Measured { content, digest, newest: pass.newest })
    }
}

impl Streamed {
    /// Starts the second pass. An error closes the connection before the announced length and the closing bracket.
    pub fn into_body(self, account: &Account) -> Body {
        let guards = (account.call(), account.charge(self.listing.bytes()));
        let state = (self, Xxh3::new(), account.clone(), guards);
        let frames = futures_util::stream::try_unfold(state, |mut state| async move {
            let (streamed, hasher, account, _) = &mut state;
            let chunk = streamed.next_chunk(hasher, account).await.inspect_err(|error| {
                if BROKEN_LISTINGS.is_worth_a_log_line() {
                    tracing::warn!(%error, client = %account.address, "cannot finish a listing, connection closed");
                }
            })?;
            Result::Ok(chunk.map(|chunk| (Frame::data(chunk), state)))
        });
        StreamBody::new(frames).boxed_unsync()
    }

    async fn next_chunk(&mut self, hasher: &mut Xxh3, account: &Account) -> Result<Option<Bytes>> {
        let Some(chunk) = self.listing.next_chunk(account).await? else { return Ok(None) };
        let chunk = account.send(chunk);
        hasher.update(&chunk);
        self.length = self.length.saturating_sub(chunk.len());

        // A store that was restored from a backup can have other keys at the same revision.
        let looks_complete = self.length == 0 || self.listing.parts.is_empty();
        if looks_complete && hasher.digest() != self.digest {
            return Err(Error::internal("the store's history changed during the listing"));
        }
        Ok(Some(chunk))
    }
}

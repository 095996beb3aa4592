//! Reads of the keys below `--kv-prefix`, from the agent's copy or from the store. They may be secret, so they are not
//! cached on disk.

use std::convert::Infallible;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use folkmoot_client::unstable::{PrefixView, ViewEvent, is_too_large};
use http::StatusCode;
use serde_json::json;
use tokio::sync::watch;

use super::bodies::{Content, Encoded, Head};
use super::fresh::{FreshQuery, LastChange, with_index};
use super::keys::{Keys, Match};
use super::listing::{FIRST_PASS_TIME_MAX, Part, Style};
use super::query::{Blocking, Params};
use super::response::{JSON, Response, TEXT, indexed};
use super::{Api, render};
use crate::consul::kv::history::History;
use crate::consul::kv::layout::{Entry, is_reserved};
use crate::consul::kv::operations::Effect;
use crate::consul::kv::snapshot::{Selection, Snapshot};
use crate::consul::kv::tree::{Cursor, folder_of};
use crate::consul::kv::{Changes, HOLD_TIME, Store};
use crate::error::{Error, Result};
use crate::limits::Account;
use crate::metrics::{KEYS_UNCOPIED_SINCE, SKIPPED_KEYS};

/// Pause after a failed read of the keys.
const FOLLOW_RETRY: Duration = Duration::from_secs(1);
/// Pause before the agent tests again whether the keys fit into its memory.
const TOO_LARGE_RETRY: Duration = Duration::from_secs(300);

/// A read of keys.
#[derive(Clone, Debug)]
struct KeyRead {
    key: String,
    matching: Match,
    output: Output,
    /// Cuts the names of [`Output::Names`].
    separator: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Output {
    /// The keys with their values and indexes, in JSON.
    Rows,
    /// The value of one key.
    Raw,
    Names,
}

impl KeyRead {
    fn parse(key: &str, params: &Params) -> Result<Self> {
        let matching = if params.has("keys") || params.has("recurse") { Match::Prefix } else { Match::Exact };
        if key.is_empty() && matching == Match::Exact {
            return Err(Error::invalid("missing key name, add one or the parameter recurse or keys"));
        }

        let output = if params.has("keys") {
            Output::Names
        } else if params.has("raw") && matching == Match::Exact {
            Output::Raw
        } else {
            Output::Rows
        };
        // Consul accepts both spellings.
        let separator = params.get("separator").or(params.get("seperator")).map(String::from);
        Ok(Self { key: key.to_owned(), matching, output, separator })
    }

    fn is_listing(&self) -> bool {
        self.matching == Match::Prefix && !is_reserved(self.key.as_bytes())
    }

    /// Returns the folder whose changes end a query with `recurse` while its result is empty.
    ///
    /// Spring Cloud Consul watches `config/application/`, `config/shop/` and others in turn, so an empty one would
    /// delay the changes of its neighbours. Consul wakes such a query too.
    fn watched_parent(&self) -> Option<&str> {
        let end = self.key.trim_end_matches('/').rfind('/')?;
        (self.matching == Match::Prefix && self.output == Output::Rows).then(|| &self.key[..=end])
    }

    fn last_change_in(&self, history: &History) -> LastChange {
        let of_result = match self.matching {
            Match::Exact => history.of_key(&self.key),
            Match::Prefix => history.of_prefix(&self.key),
        };
        let of_missing = self.watched_parent().map_or(of_result, |parent| history.of_prefix(parent));
        LastChange { of_result, of_missing, of_all: history.index }
    }

    /// Returns the indexes at which the copy has had its current result.
    fn indexes_in(&self, keys: &Keys) -> RangeInclusive<u64> {
        let index = keys.index_of(&self.key, self.matching);
        let is_missing = keys.select(&self.key, self.matching).next().is_none();
        let since = if is_missing { self.last_change_in(&keys.history).of_missing } else { index };
        since..=index
    }

    /// Selects the keys, and encodes them after it has released their lock.
    fn encode_copy(&self, keys: &watch::Receiver<Keys>) -> (Head, Vec<u8>) {
        let keys = keys.borrow();
        let indexes = self.indexes_in(&keys);
        let selected: Vec<_> = keys
            .select(&self.key, self.matching)
            .map(|(name, key)| (name.clone(), keys.entry(name, key)))
            .collect();
        drop(keys);
        self.encode(&selected, indexes)
    }

    fn respond(&self, (head, body): Encoded, account: &Account) -> Response {
        let content_type = if self.output == Output::Raw { TEXT } else { JSON };
        let mut response = body.respond(head.status, content_type, account);
        if head.status == StatusCode::NOT_FOUND {
            // Some clients parse every body that has the type of JSON, even an empty one.
            response.headers_mut().remove(http::header::CONTENT_TYPE);
        }
        response
    }

    fn encode(&self, selected: &[(String, Entry)], indexes: RangeInclusive<u64>) -> (Head, Vec<u8>) {
        let (since, index) = indexes.into_inner();
        let body = match (selected, self.output) {
            ([], Output::Names) if self.key.is_empty() => b"[]".to_vec(),
            ([], _) => {
                let head = Head { since, ..Head::new(StatusCode::NOT_FOUND, index, &[]) };
                let signal = if self.watched_parent().is_some() { since } else { 0 };
                return (head.waking_on(signal), Vec::new());
            }
            ([(_, key)], Output::Raw) => key.value.to_vec(),
            (_, Output::Names) => self.encode_names(selected),
            _ => render::list(selected.iter().map(|(name, key)| row(name, key))),
        };
        (Head { since, ..Head::new(StatusCode::OK, index, &body) }, body)
    }

    /// Lists the names, each up to the end of its folder.
    fn encode_names(&self, selected: &[(String, Entry)]) -> Vec<u8> {
        let separator = self.separator.as_deref();
        let mut names: Vec<_> =
            selected.iter().map(|(name, _)| folder_of(name, &self.key, separator).unwrap_or(name)).collect();
        names.dedup();
        render::list(names.into_iter())
    }

    fn listing_at(&self, revision: i64) -> (Style, Vec<Part>) {
        let (style, cursor) = match self.output {
            Output::Names => (Style::Name, Cursor::names(&self.key, revision, self.separator.clone())),
            Output::Rows | Output::Raw => {
                (Style::Row, Cursor::entries(&self.key, revision, Effect::default()))
            }
        };
        (style, vec![Part::Text("["), Part::Tree(cursor), Part::Text("]")])
    }
}

impl FreshQuery for KeyRead {
    fn subject(&self) -> &str {
        self.key.split('/').next().unwrap_or_default()
    }

    fn selection(&self) -> Selection {
        let mut selection = Selection::default();
        match self.matching {
            _ if is_reserved(self.key.as_bytes()) => selection.keys.push(self.key.clone()),
            Match::Exact => selection.add_entry(&self.key),
            Match::Prefix => selection.add_locks(&self.key),
        }
        selection
    }

    fn last_change(&self, changes: &Changes) -> LastChange {
        self.last_change_in(&changes.keys)
    }

    fn time_max(&self) -> Duration {
        if self.is_listing() { FIRST_PASS_TIME_MAX } else { HOLD_TIME }
    }

    async fn encode_snapshot(
        &self,
        api: &Api,
        store: &Arc<Store>,
        snapshot: Snapshot,
        last_change: LastChange,
        account: &Account,
    ) -> Result<Encoded> {
        let mut found = None;
        if self.is_listing() {
            let (style, parts) = self.listing_at(snapshot.revision);
            drop(snapshot);
            let listing = Box::pin(api.measure(store, self.subject(), style, parts, account)).await?;
            if let Some(newest) = listing.newest {
                let head = Head::new(StatusCode::OK, newest.max(last_change.of_result), &[]);
                return Ok((head.waking_on(listing.digest), listing.content));
            }
        } else if !is_reserved(self.key.as_bytes()) {
            found = snapshot.entry(&self.key).map(|entry| (self.key.clone(), entry));
        }

        let (indexes, bytes) = match &found {
            Some((_, entry)) => (entry.modify_index..=entry.modify_index, entry.value.len()),
            None => (last_change.of_missing..=last_change.of_all, 0),
        };
        let read = self.clone();
        let encode = move || read.encode(found.as_slice(), indexes);
        let (head, body) = api.bodies.encode(account, self.subject(), bytes, encode).await?;
        Ok((head, Content::Kept(body)))
    }
}

impl Api {
    /// Keeps the copy of the keys current, and starts over after each failure. Without `--kv-prefix`, marks an empty
    /// copy as ready and returns.
    pub(super) async fn follow_keys(&self) {
        // Fabio needs a missing key to block.
        let Some(prefix) = &self.config.kv_prefix else {
            self.keys.send_modify(|keys| keys.replace("", 1, [].iter()));
            return;
        };

        let mut last_kind = None;
        loop {
            let Err(error) = self.watch_keys(prefix).await;
            if self.kv.is_some() && is_too_large(&error) {
                self.give_up_copy();
                tokio::time::sleep(TOO_LARGE_RETRY).await;
                continue;
            }

            if last_kind != Some(error.kind()) {
                last_kind = Some(error.kind());
                tracing::warn!(%error, "cannot read --kv-prefix, will retry");
            }
            self.keys.send_modify(|keys| keys.failure = Some(error.code()));
            tokio::time::sleep(FOLLOW_RETRY).await;
        }
    }

    fn give_up_copy(&self) {
        if !self.keys.borrow().is_partial {
            KEYS_UNCOPIED_SINCE.set(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
            tracing::warn!(
                limit_bytes = self.config.budget().keys_bytes,
                "keys don't fit into memory, so stale reads fail in an outage, raise --max-memory-bytes to avoid that"
            );
        }
        self.keys.send_modify(Keys::give_up);
    }

    /// With `--kv-writes`, only a complete copy is of use. So that read ends at the limit, however many keys follow.
    async fn open_keys(&self, prefix: &str) -> folkmoot_client::Result<PrefixView> {
        let client = self.client.with_view_limit(self.config.budget().keys_bytes);
        if self.kv.is_some() {
            return PrefixView::open(&client, prefix).await;
        }
        PrefixView::open_shared(&client, prefix, self.config.kv_max_value_bytes).await
    }

    /// Loads the keys, and applies their changes until an error.
    async fn watch_keys(&self, prefix: &str) -> folkmoot_client::Result<Infallible> {
        let mut view = self.open_keys(prefix).await?;
        SKIPPED_KEYS.add(view.skipped());
        KEYS_UNCOPIED_SINCE.set(0);
        self.keys.send_modify(|keys| {
            keys.replace(prefix, view.revision(), view.values());
            keys.is_partial = view.is_partial();
        });

        loop {
            if let ViewEvent::Change(change) = view.next().await? {
                SKIPPED_KEYS.add(change.skipped);
                self.keys.send_modify(|keys| {
                    keys.apply(prefix, change.revision, &change.put, &change.gone);
                    keys.is_partial = view.is_partial();
                });
            }
        }
    }

    /// Waits until the selected keys are at least as new in the agent as they are in the store now.
    async fn catch_up_keys(&self, prefix: &str, key: &str, matching: Match) -> Result<()> {
        let full = format!("{prefix}{key}");
        let (revision, stored) = if matching == Match::Prefix {
            let view = self.open_keys(&full).await?;
            (view.revision(), view.values().cloned().collect())
        } else {
            let mut response = self.client.get(full).await?;
            response.kvs.retain(|kv| kv.value.len() <= self.config.kv_max_value_bytes);
            (response.header.revision, response.kvs)
        };

        // The revision of the copy advances only with an event, so equal content must count too.
        let is_current = |keys: &Keys| {
            let cached = keys.select(key, matching).map(|(name, key)| (name.as_bytes(), &key.record.value));
            let stored = stored.iter().map(|kv| (&kv.key[prefix.len()..], &kv.value));
            keys.revision >= revision || cached.eq(stored.filter(|(name, _)| !is_reserved(name)))
        };
        let _ = self.keys.subscribe().wait_for(is_current).await;
        Ok(())
    }

    /// Fails until reads of keys can be answered. `/readyz` shows the error without a token, so it names no key.
    pub(super) fn require_keys(&self) -> Result<()> {
        let keys = self.keys.borrow();
        if keys.is_ready {
            return Ok(());
        }
        let reason = keys.failure.map(|code| format!(", see its log error={code}")).unwrap_or_default();
        Err(Error::unavailable(format!("the agent has not read --kv-prefix from the store yet{reason}")))
    }

    /// Serves `GET /v1/kv/KEY`, which may be a blocking or a consistent query.
    pub(super) async fn read_keys(&self, key: &str, params: &Params, account: &Account) -> Result<Response> {
        let blocking = Blocking::parse(params, &self.config)?;
        let read = KeyRead::parse(key, params)?;
        if self.kv.is_none() {
            return self.read_copy(&read, &blocking, account).await;
        }

        // A writer must not take a key that the copy had no room for as deleted.
        let store = self.kv_store(params)?;
        let is_copy_complete = || {
            let keys = self.keys.borrow();
            keys.is_ready && !keys.is_partial
        };
        if params.has("stale") && is_copy_complete() {
            let mut keys = self.keys.subscribe();
            tokio::select! {
                response = self.read_copy(&read, &blocking, account) => if is_copy_complete() { return response },
                _ = keys.wait_for(|keys| keys.is_partial) => {}
            }
        }

        let (head, body) = self.read_fresh(store, &read, &blocking, account).await?;
        Ok(with_index(read.respond((head, body), account), head.index))
    }

    async fn read_copy(&self, read: &KeyRead, blocking: &Blocking, account: &Account) -> Result<Response> {
        let key = &read.key;
        let matching = read.matching;
        self.require_keys()?;

        // Consistent reads and the encoding of large results wait in queues. Each top-level folder has its own, so that
        // reads of other folders overtake a flood.
        let folder = format!("/kv/{}", read.subject());
        if blocking.is_consistent
            && let Some(prefix) = &self.config.kv_prefix
        {
            let catch_up = Box::pin(self.catch_up_keys(prefix, key, matching));
            self.consult_store(account, &folder, catch_up).await?;
        }

        let encode = || {
            let estimated_size = self.keys.borrow().bytes_of(key, matching);
            let keys = self.keys.subscribe();
            let owned = read.clone();
            Box::pin(self.bodies.encode(account, &folder, estimated_size, move || owned.encode_copy(&keys)))
        };
        let query = format!("kv/{read:?}");
        let indexes_of = |keys: &Keys| read.indexes_in(keys);
        let (head, body) = self.bodies.answer(query, blocking, &self.keys, indexes_of, encode).await?;
        Ok(indexed(read.respond((head, body), account), head.index, self.catalog.default_namespace(), None))
    }
}

pub fn row(name: &str, entry: &Entry) -> serde_json::Value {
    let value = (!entry.value.is_empty()).then(|| BASE64_STANDARD.encode(&entry.value));
    let mut row = json!({
        "Key": name, "Value": value, "Flags": entry.meta.flags, "LockIndex": entry.meta.lock_index,
        "CreateIndex": entry.create_index, "ModifyIndex": entry.modify_index,
    });
    if let Some(session) = entry.holder() {
        row["Session"] = session.into();
    }
    row
}

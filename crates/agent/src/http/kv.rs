//! Consul's key-value API, for reading the keys below `--kv-prefix`. They may be secret, so they are not cached on disk.

use std::convert::Infallible;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use folkmoot_client::{PrefixView, ViewEvent};
use http::StatusCode;
use serde_json::json;
use tokio::sync::watch;

use super::bodies::Head;
use super::keys::{Key, Keys, Match};
use super::query::{Blocking, Params};
use super::{Api, JSON, Response, TEXT, indexed, render, respond};
use crate::limits::Account;
use crate::metrics::SKIPPED_KEYS;
use crate::{Error, Result};

/// Consul's limit. Larger values are skipped.
const VALUE_BYTES_MAX: usize = 512 << 10;
/// Pause after a failed read of the keys.
const FOLLOW_RETRY: Duration = Duration::from_secs(1);

/// A read of keys.
#[derive(Debug)]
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

    /// Selects the keys, and encodes them after it has released their lock.
    fn encode(&self, keys: &watch::Receiver<Keys>) -> (Head, Vec<u8>) {
        let keys = keys.borrow();
        let index = keys.index_of(&self.key, self.matching);
        let selected: Vec<_> =
            keys.select(&self.key, self.matching).map(|(name, row)| (name.clone(), row.clone())).collect();
        drop(keys);

        let body = match (&selected[..], self.output) {
            ([], Output::Names) if self.key.is_empty() => b"[]".to_vec(),
            ([], _) => return (Head { status: StatusCode::NOT_FOUND, index }, Vec::new()),
            ([(_, key)], Output::Raw) => key.value.to_vec(),
            (_, Output::Names) => names(&selected, self.key.len(), self.separator.as_deref()),
            _ => render::list(selected.iter().map(|(name, key)| row(name, key))),
        };
        (Head { status: StatusCode::OK, index }, body)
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
            if last_kind != Some(error.kind()) {
                last_kind = Some(error.kind());
                tracing::warn!(%error, "cannot read --kv-prefix, will retry");
            }
            self.keys.send_modify(|keys| keys.failure = Some(error.code()));
            tokio::time::sleep(FOLLOW_RETRY).await;
        }
    }

    async fn open_keys(&self, prefix: &str) -> folkmoot_client::Result<PrefixView> {
        let client = self.client.with_view_limit(self.config.budget().keys_bytes);
        PrefixView::open_shared(&client, prefix, VALUE_BYTES_MAX).await
    }

    /// Loads the keys, and applies their changes until an error.
    async fn watch_keys(&self, prefix: &str) -> folkmoot_client::Result<Infallible> {
        let mut view = self.open_keys(prefix).await?;
        SKIPPED_KEYS.add(view.skipped());
        self.keys.send_modify(|keys| keys.replace(prefix, view.revision(), view.values()));

        loop {
            if let ViewEvent::Change(change) = view.next().await? {
                SKIPPED_KEYS.add(change.skipped);
                self.keys.send_modify(|keys| keys.apply(prefix, change.revision, &change.put, &change.gone));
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
            response.kvs.retain(|kv| kv.value.len() <= VALUE_BYTES_MAX);
            (response.header.revision, response.kvs)
        };

        // The revision of the copy advances only with an event, so equal content must count too.
        let is_current = |keys: &Keys| {
            let cached = keys.select(key, matching).map(|(name, key)| (name.as_bytes(), &key.value));
            let stored = stored.iter().map(|kv| (&kv.key[prefix.len()..], &kv.value));
            keys.revision >= revision || cached.eq(stored)
        };
        let _ = self.keys.subscribe().wait_for(is_current).await;
        Ok(())
    }

    /// Fails until the keys have been read. `/readyz` shows the error without a token, so it names no key.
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
        let blocking = Blocking::parse(params)?;
        let read = KeyRead::parse(key, params)?;
        let matching = read.matching;
        let content_type = if read.output == Output::Raw { TEXT } else { JSON };
        self.require_keys()?;

        // Consistent reads and the encoding of large results wait in queues. Each top-level folder has its own, so that
        // reads of other folders overtake a flood.
        let folder = format!("/kv/{}", key.split('/').next().unwrap_or_default());
        if blocking.is_consistent
            && let Some(prefix) = &self.config.kv_prefix
        {
            let catch_up = Box::pin(self.catch_up_keys(prefix, key, matching));
            self.consult_store(account, &folder, catch_up).await?;
        }

        // Wait for a change if the query blocks. Equal queries get the same `slot`, in which they share one body.
        let query = format!("kv/{read:?}");
        let (index, slot) =
            self.bodies.wait(query, &blocking, &self.keys, |keys| keys.index_of(key, matching)).await;

        // The slot awaits `encode` only if it has no body for `index` or later yet.
        let estimated_size = self.keys.borrow().bytes_of(key, matching);
        let keys = self.keys.subscribe();
        let encode =
            Box::pin(self.bodies.encode(account, &folder, estimated_size, move || read.encode(&keys)));
        let (Head { status, index }, body) = slot.body(index, encode).await?;

        let mut response = respond(status, content_type, account.send(body));
        if status == StatusCode::NOT_FOUND {
            // Some clients parse every body that has the type of JSON, even an empty one.
            response.headers_mut().remove(http::header::CONTENT_TYPE);
        }
        Ok(indexed(response, index, self.catalog.default_namespace(), None))
    }
}

fn row(name: &str, key: &Key) -> serde_json::Value {
    let value = (!key.value.is_empty()).then(|| BASE64_STANDARD.encode(&key.value));
    json!({
        "Key": name, "Value": value, "Flags": 0, "LockIndex": 0,
        "CreateIndex": key.create_index, "ModifyIndex": key.modify_index,
    })
}

/// Lists the names, each up to the first separator after `start`.
fn names<T>(selected: &[(String, T)], start: usize, separator: Option<&str>) -> Vec<u8> {
    let end = |name: &str| {
        if let Some(separator) = separator
            && let Some(at) = name[start..].find(separator)
        {
            return start + at + separator.len();
        }
        name.len()
    };

    let mut names: Vec<_> = selected.iter().map(|(name, _)| &name[..end(name)]).collect();
    names.dedup();
    render::list(names.into_iter())
}

//! Consul's key-value API, for reading the keys below `--kv-prefix`. They may be secret, so they are not cached on disk.

use std::convert::Infallible;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use folkmoot_client::{PrefixView, ViewEvent};
use http::StatusCode;
use serde_json::json;

use super::keys::{Key, Keys};
use super::query::{Blocking, Params};
use super::{Api, JSON, Response, TEXT, indexed, render, respond};
use crate::limits::Account;
use crate::metrics::SKIPPED_KEYS;
use crate::{Error, Result};

/// Consul's limit. Larger values are skipped.
const VALUE_BYTES_MAX: usize = 512 << 10;

impl Api {
    pub(super) async fn follow_keys(&self) {
        // Fabio needs a missing key to block.
        let Some(prefix) = &self.config.kv_prefix else {
            return self.keys.send_modify(|keys| keys.replace("", 1, [].iter()));
        };
        let mut reported = None;
        loop {
            let Err(error) = self.watch_keys(prefix).await;
            if reported.replace(error.kind()) != Some(error.kind()) {
                tracing::warn!(%error, "cannot read --kv-prefix, will retry");
            }
            self.keys.send_modify(|keys| keys.failure = Some(error.code()));
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    async fn open_keys(&self, prefix: &str) -> folkmoot_client::Result<PrefixView> {
        let client = self.client.with_view_limit(self.config.budget().keys_bytes);
        PrefixView::open_shared(&client, prefix, VALUE_BYTES_MAX).await
    }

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

    async fn catch_up_keys(&self, prefix: &str, key: &str, is_prefix: bool) -> Result<()> {
        let full = format!("{prefix}{key}");
        let (revision, stored) = if is_prefix {
            let view = self.open_keys(&full).await?;
            (view.revision(), view.values().cloned().collect())
        } else {
            let mut response = self.client.get(full).await?;
            response.kvs.retain(|kv| kv.value.len() <= VALUE_BYTES_MAX);
            (response.header.revision, response.kvs)
        };
        let is_current = |keys: &Keys| {
            let own = keys.select(key, is_prefix).map(|(name, key)| (name.as_bytes(), &key.value));
            keys.revision >= revision || own.eq(stored.iter().map(|kv| (&kv.key[prefix.len()..], &kv.value)))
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

    pub(super) async fn read_keys(&self, key: &str, params: &Params, account: &Account) -> Result<Response> {
        let blocking = Blocking::parse(params)?;
        let only_names = params.has("keys");
        let is_prefix = only_names || params.has("recurse");
        let is_raw = params.has("raw") && !is_prefix;
        if key.is_empty() && !is_prefix {
            return Err(Error::invalid("missing key name, add one or the parameter recurse or keys"));
        }
        self.require_keys()?;

        let folder = format!("/kv/{}", key.split('/').next().unwrap_or_default());
        if let Some(prefix) = self.config.kv_prefix.as_ref().filter(|_| blocking.is_consistent) {
            self.consult_store(account, &folder, Box::pin(self.catch_up_keys(prefix, key, is_prefix)))
                .await?;
        }
        // Consul accepts both spellings.
        let separator = params.get("separator").or(params.get("seperator")).map(String::from);
        let query = format!("kv/{:?}", (key, is_prefix, is_raw, only_names, &separator));
        let (index, slot) =
            self.bodies.wait(query, &blocking, &self.keys, |keys| keys.index_of(key, is_prefix)).await;

        let bytes = self.keys.borrow().bytes_of(key, is_prefix);
        let keys = self.keys.subscribe();
        let key = key.to_owned();
        let encode = move || {
            let keys = keys.borrow();
            let index = keys.index_of(&key, is_prefix);
            let found: Vec<_> =
                keys.select(&key, is_prefix).map(|(name, row)| (name.clone(), row.clone())).collect();
            drop(keys);

            let body = match &found[..] {
                [] if only_names && key.is_empty() => b"[]".to_vec(),
                [] => return ((StatusCode::NOT_FOUND, index), Vec::new()),
                [(_, key)] if is_raw => key.value.to_vec(),
                _ if only_names => names(&found, key.len(), separator.as_deref()),
                _ => render::list(found.iter().map(|(name, key)| row(name, key))),
            };
            ((StatusCode::OK, index), body)
        };
        let ((status, index), body) =
            slot.body(index, Box::pin(self.bodies.encode(account, &folder, bytes, encode))).await?;
        let mut response = respond(status, if is_raw { TEXT } else { JSON }, account.send(body));
        if status == StatusCode::NOT_FOUND {
            // Some clients parse every body that has the type of JSON, even an empty one.
            response.headers_mut().remove(http::header::CONTENT_TYPE);
        }
        Ok(indexed(response, index, self.catalog.default_namespace()))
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
fn names<T>(found: &[(String, T)], start: usize, separator: Option<&str>) -> Vec<u8> {
    let end = |name: &str| Some(start + name[start..].find(separator?)? + separator?.len());
    let mut names: Vec<_> = found.iter().map(|(name, _)| &name[..end(name).unwrap_or(name.len())]).collect();
    names.dedup();
    render::list(names.into_iter())
}

//! Consul's key-value API, for reading the keys below `--kv-prefix`. They may be secret, so they are not cached on disk.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::Bound;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use folkmoot_client::{KeyValue, PrefixView, ViewEvent};
use http::StatusCode;
use serde_json::json;

use super::query::{Blocking, Params};
use super::{Api, JSON, Response, indexed, render, respond};
use crate::limits::{Account, LIGHT_BYTES};
use crate::metrics::SKIPPED_KEYS;
use crate::{Error, Result};

/// Consul's limit. Larger values are skipped.
const VALUE_BYTES_MAX: usize = 512 << 10;
/// Size of a key in a response, without its name and its value.
const ROW_BYTES: usize = 128;
/// Each change makes every blocking query compute its index. A prefix with more keys has the index of its first folder.
const SCANNED_KEYS_MAX: usize = 32;

/// The keys without their prefix.
#[derive(Default)]
pub struct Keys {
    is_ready: bool,
    revision: i64,
    /// The index of the last change, and of the last deletion. They grow like those of the catalog.
    index: u64,
    deletion_index: u64,
    /// The index of each first folder that has changed since the last deletion.
    folder_indexes: BTreeMap<String, u64>,
    values: BTreeMap<String, (u64, Bytes)>,
}

impl Keys {
    fn apply<'a>(
        &mut self,
        prefix: &str,
        revision: i64,
        put: impl Iterator<Item = &'a KeyValue>,
        gone: &[KeyValue],
    ) {
        let name = |kv: &KeyValue| String::from_utf8_lossy(&kv.key[prefix.len()..]).into_owned();
        (self.is_ready, self.revision, self.index) =
            (true, revision, revision.unsigned_abs().max(self.index + 1));
        for kv in gone {
            self.values.remove(&name(kv));
            self.note_deletion();
        }
        for kv in put {
            let name = name(kv);
            if let Some((folder, _)) = name.split_once('/') {
                self.folder_indexes.insert(folder.into(), self.index);
            }
            self.values.insert(name, (self.index, kv.value.clone()));
        }
    }

    fn note_deletion(&mut self) {
        self.deletion_index = self.index;
        self.folder_indexes.clear();
    }

    fn select(&self, key: &str, is_prefix: bool) -> impl Iterator<Item = (&String, &(u64, Bytes))> {
        let later = self.values.range::<str, _>((Bound::Included(key), Bound::Unbounded));
        later.take_while(move |(name, _)| if is_prefix { name.starts_with(key) } else { *name == key })
    }

    /// Returns the estimated size of a result. Stops counting once it is large.
    fn bytes_of(&self, key: &str, is_prefix: bool) -> usize {
        let rows = self.select(key, is_prefix).take(LIGHT_BYTES / ROW_BYTES + 1);
        rows.map(|(name, (_, value))| ROW_BYTES + name.len() + value.len()).sum()
    }

    fn index_of(&self, key: &str, is_prefix: bool) -> u64 {
        let mut indexes = self.select(key, is_prefix).map(|(_, (index, _))| *index).fuse();
        let mut newest = indexes.by_ref().take(SCANNED_KEYS_MAX).max();
        if indexes.next().is_some() {
            newest = match key.split_once('/') {
                Some((folder, _)) => self.folder_indexes.get(folder).copied(),
                None => Some(self.index),
            };
        }
        match newest {
            Some(index) if !is_prefix => index,
            index => index.unwrap_or(1).max(self.deletion_index),
        }
    }
}

impl Api {
    pub(super) async fn follow_keys(&self) {
        // Fabio needs a missing key to block.
        let Some(prefix) = &self.config.kv_prefix else {
            return self.keys.send_modify(|keys| keys.is_ready = true);
        };
        let mut reported = None;
        loop {
            let Err(error) = self.watch_keys(prefix).await;
            if reported.replace(error.kind()) != Some(error.kind()) {
                tracing::warn!(%error, "cannot read --kv-prefix, will retry");
            }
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
        self.keys.send_modify(|keys| {
            keys.values.clear();
            keys.apply(prefix, view.revision(), view.values(), &[]);
            keys.note_deletion();
        });
        loop {
            if let ViewEvent::Change(change) = view.next().await? {
                SKIPPED_KEYS.add(change.skipped);
                self.keys
                    .send_modify(|keys| keys.apply(prefix, change.revision, change.put.iter(), &change.gone));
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
            let own = keys.select(key, is_prefix).map(|(name, (_, value))| (name.as_bytes(), value));
            keys.revision >= revision || own.eq(stored.iter().map(|kv| (&kv.key[prefix.len()..], &kv.value)))
        };
        let _ = self.keys.subscribe().wait_for(is_current).await;
        Ok(())
    }

    pub(super) async fn read_keys(&self, key: &str, params: &Params, account: &Account) -> Result<Response> {
        let (blocking, only_names) = (Blocking::parse(params)?, params.flag("keys")?);
        let is_prefix = only_names || params.flag("recurse")?;
        let is_raw = params.flag("raw")? && !is_prefix;
        if !self.keys.borrow().is_ready {
            return Err(Error::unavailable("the agent has not read the keys from the store yet"));
        }
        let folder = format!("/kv/{}", key.split('/').next().unwrap_or_default());
        if let Some(prefix) = self.config.kv_prefix.as_ref().filter(|_| blocking.is_consistent) {
            self.consult_store(account, &folder, Box::pin(self.catch_up_keys(prefix, key, is_prefix)))
                .await?;
        }
        let separator = params.get("separator").map(String::from);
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
                [] => return ((StatusCode::NOT_FOUND, index), Vec::new()),
                [(_, (_, value))] if is_raw => value.to_vec(),
                _ if only_names => names(&found, key.len(), separator.as_deref()),
                _ => render::list(found.iter().map(|(name, (index, value))| row(name, *index, value))),
            };
            ((StatusCode::OK, index), body)
        };
        let ((status, index), body) =
            slot.body(index, Box::pin(self.bodies.encode(account, &folder, bytes, encode))).await?;
        let response = respond(status, if is_raw { "text/plain" } else { JSON }, account.send(body));
        Ok(indexed(response, index, self.catalog.default_namespace()))
    }
}

fn row(name: &str, index: u64, value: &[u8]) -> serde_json::Value {
    let value = (!value.is_empty()).then(|| BASE64_STANDARD.encode(value));
    json!({"Key": name, "Value": value, "Flags": 0, "LockIndex": 0, "CreateIndex": index, "ModifyIndex": index})
}

/// Lists the names, each up to the first separator after `start`.
fn names<T>(found: &[(String, T)], start: usize, separator: Option<&str>) -> Vec<u8> {
    let end = |name: &str| Some(start + name[start..].find(separator?)? + separator?.len());
    let mut names: Vec<_> = found.iter().map(|(name, _)| &name[..end(name).unwrap_or(name.len())]).collect();
    names.dedup();
    render::list(names.into_iter())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_index_of_a_prefix_of_any_size_grows_with_its_keys_and_ignores_puts_in_other_folders(
            steps in prop::collection::vec(("[ab]/x[0-9]{2}", prop::bool::weighted(0.9)), 150),
            prefix in "|a|a/|a/x|a/x1",
        ) {
            let mut keys = Keys::default();
            keys.apply("", 1, [].iter(), &[]);
            for (name, is_put) in steps {
                let before = keys.index_of(&prefix, true);
                let changed = [KeyValue { key: name.clone().into(), ..KeyValue::default() }];
                let (put, gone) = changed.split_at(is_put.into());
                keys.apply("", 1, put.iter(), gone);

                let after = keys.index_of(&prefix, true);
                prop_assert!(after >= before + u64::from(name.starts_with(&prefix)));
                if is_put && name.starts_with('b') && prefix.contains('/') {
                    prop_assert_eq!(after, before);
                }
            }
        }
    }
}

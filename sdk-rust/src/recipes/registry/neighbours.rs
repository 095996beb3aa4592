//! Follows the registrations of the other services in a namespace, which may take an expired instance's address.

use std::sync::Arc;

use futures_util::StreamExt as _;

use super::layout::Layout;
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::KeyValue;
use crate::watch::Watcher;
use crate::{runtime, scan};

/// A reader of one service has this only while it keeps expired instances.
#[derive(Debug)]
pub(super) struct Neighbours {
    client: Client,
    layout: Layout,
    service: String,
    /// The revision up to which the registrations are known. `None` if all records must be read.
    revision: Option<i64>,
    watcher: Option<Watcher>,
    backoff: Backoff,
}

impl Neighbours {
    /// Sends no request. Without a revision, the first result has all records.
    pub fn after(client: &Client, layout: &Layout, service: &str, revision: Option<i64>) -> Self {
        Self {
            client: client.clone(),
            layout: layout.clone(),
            service: service.to_owned(),
            revision,
            watcher: None,
            backoff: Backoff::default(),
        }
    }

    /// Waits for records of other services, also through an outage. Fails if they can't be read.
    ///
    /// # Cancel safety
    /// The future may be dropped and the method called again; nothing is lost.
    pub async fn next(&mut self) -> Result<Vec<KeyValue>> {
        loop {
            let error = match self.read().await {
                Ok(mut records) => {
                    records.retain(|kv| {
                        self.layout.names(&kv.key).is_some_and(|(name, _)| name != self.service)
                    });
                    return Ok(records);
                }
                Err(error) => error,
            };
            let has_gap = matches!(error.kind(), ErrorKind::Compacted { .. } | ErrorKind::ClusterReset);
            if !has_gap && !error.is_temporary() {
                return Err(error);
            }

            self.revision = None;
            self.watcher = None;
            let handle = self.client.connections()?.handle.clone();
            runtime::within(&handle, self.backoff.wait_after(&error)).await;
        }
    }

    async fn read(&mut self) -> Result<Vec<KeyValue>> {
        let keys = self.layout.keys(None)?;
        let Some(revision) = self.revision else {
            let table = scan::read(&self.client, &keys, Some(Arc::new(self.layout.clone())), 0).await?;
            if table.is_partial {
                return Err(Error::invalid(
                    "namespace is too large for a view, raise FOLKMOOT_MAX_VIEW_BYTES",
                ));
            }
            self.revision = Some(table.revision);
            return Ok(table.values().cloned().collect());
        };

        let watcher = match &mut self.watcher {
            Some(watcher) => watcher,
            None => self.watcher.insert(self.client.watch(keys).no_deletes().open_at(revision + 1)?),
        };
        let batch = watcher.next().await.ok_or_else(|| Error::closed("the view"))??;
        Ok(batch.events.iter().map(|event| event.kv.clone()).collect())
    }
}

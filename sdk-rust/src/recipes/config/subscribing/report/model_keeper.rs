//! Keeps a reader's model in the store for as long as it reports (CF-29).
//!
//! All readers with the same model share one copy, on the lease of one of them. The others take over when that ends.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;

use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Get, Is, Put, Txn};
use crate::outage::is_outage;
use crate::recipes::config::models::model::Model;
use crate::recipes::config::namespace::is_plain;
use crate::recipes::config::releases::live_models::StoredModel;
use crate::recipes::config::secrets::masking::Secrets;
use crate::recipes::config::subscribing::decide::model::OwnModel;
use crate::recipes::waiter::until_deleted;

/// Readers wait for a random part of this before they take over, so that few of them send the model.
const TAKEOVER_SPREAD: Duration = Duration::from_millis(250);
/// Pause after the store has refused the model, as it does with a full quota.
const REFUSAL_PAUSE: Duration = Duration::from_secs(30);

/// Keeps a model stored on one lease, until it is dropped.
pub(crate) struct ModelKeeper {
    /// Empty if the model cannot be reported.
    pub digest: String,
    task: JoinSet<()>,
}

impl ModelKeeper {
    /// Stores the model, unless another reader has. The last of the `namespaces` is the reader's own.
    ///
    /// # Errors
    /// Only an outage. Any other failure causes a notice, because a reader works without its model.
    pub async fn start(
        client: &Client,
        namespaces: &[String],
        own: &OwnModel,
        lease: i64,
        notice: fn(&str),
    ) -> Result<Self> {
        let (namespace, bases) = namespaces.split_last().expect("there is at least one");
        let hidden = marked_secrets(client, namespaces).await?;
        let warn = |error: &Error| {
            notice(&format!(
                "the model could not be reported, so no tool checks values with it: {}",
                error.message()
            ));
        };

        let mut keeper = Self { digest: String::new(), task: JoinSet::new() };
        let model = Model::new(&own.schema, &hidden, bases.to_vec(), own.profiles.clone());
        let Ok(model) = model.and_then(|model| StoredModel::new(namespace, &model)).inspect_err(warn) else {
            return Ok(keeper);
        };
        match store(client, &model, lease).await {
            Err(error) if is_outage(&error) => return Err(error),
            // The report has a warning of its own.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
            Err(error) => warn(&error),
            Ok(_) => {}
        }

        keeper.digest.clone_from(&model.digest);
        keeper.task.spawn(keep(client.clone(), model, lease));
        Ok(keeper)
    }
}

/// Returns the secrets that the schemas of the namespaces mark; all values if one cannot be read.
async fn marked_secrets(client: &Client, namespaces: &[String]) -> Result<Secrets> {
    let mut schemas = Vec::new();
    for namespace in namespaces.iter().filter(|name| !is_plain(name)) {
        match client.config(namespace).schema().await {
            Ok(schema) => schemas.extend(schema.map(Bytes::from)),
            Err(error) if is_outage(&error) => return Err(error),
            Err(_) => return Ok(Secrets::all()),
        }
    }
    Ok(Secrets::new(&schemas, BTreeSet::new()))
}

/// Puts the model on `lease`, unless it is on another one. Returns a revision at which it is stored.
async fn store(client: &Client, model: &StoredModel, lease: i64) -> Result<i64> {
    let (first, _) = &model.parts[0];
    let found = client.get(Get::new(first.clone()).keys_only()).await?;
    if found.first().is_some_and(|kv| kv.lease != 0) {
        return Ok(found.header.revision);
    }

    // This holds for a missing key, and for a copy without a lease.
    let if_unowned = Txn::new().when(Compare::lease(first.clone(), Is::Equal, 0));
    let txn = model
        .parts
        .iter()
        .fold(if_unowned, |txn, (key, value)| txn.and_then(Put::new(key, value).lease(lease)));
    Ok(client.commit(txn).await?.header.revision)
}

/// Stores the model again whenever it is deleted.
async fn keep(client: Client, model: StoredModel, lease: i64) {
    let mut backoff = Backoff::default();
    loop {
        let deletion = async {
            let revision = store(&client, &model, lease).await?;
            let (first, _) = &model.parts[0];
            until_deleted(&mut client.watch(first.clone()).no_puts().open_at(revision + 1)?).await
        };
        match deletion.await {
            Ok(()) => {
                backoff.reset();
                tokio::time::sleep(TAKEOVER_SPREAD.mul_f64(rand::random())).await;
            }
            Err(error) if error.kind() == ErrorKind::Closed => return,
            Err(error)
                if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ResourceExhausted) =>
            {
                tokio::time::sleep(REFUSAL_PAUSE).await;
            }
            Err(error) => {
                tracing::debug!(%error, "model could not be stored, will retry");
                backoff.wait_after(&error).await;
            }
        }
    }
}

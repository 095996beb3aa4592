//! Tells where readers run other values than those of the items.

use bytes::Bytes;

use super::ledger::{self, Head};
use super::states::Track;
use crate::error::Result;
use crate::kv::{Get, Txn};
use crate::recipes::config::namespace::{Config, HEAD, STAGED};
use crate::recipes::config::rules::ReleaseState;

/// The running rollout of a namespace.
pub struct Staged {
    /// The release of its last step.
    pub release: i64,
    /// Describes its readers.
    pub readers: String,
    /// The items that differ for its readers; `None` for one that they lack.
    pub items: Vec<(String, Option<Bytes>)>,
}

impl Config {
    /// Returns the running rollout, if there is one.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn staged(&self) -> Result<Option<Staged>> {
        let reads =
            Txn::new().and_then(Get::new(self.own_key(HEAD)?)).and_then(Get::new(self.own_key(STAGED)?));
        let response = self.client.commit(reads).await?;
        let [head, staged] = [0, 1].map(|index| response.get(index).and_then(|read| read.first()));

        let head = head.map(ledger::decode::<Head>).transpose()?;
        let Some(rollout) = head.and_then(|head| head.rollout) else { return Ok(None) };
        let items = Vec::from_iter(staged.map(ledger::decode_values).transpose()?.unwrap_or_default());
        Ok(Some(Staged { release: rollout.release, readers: rollout.describe(), items }))
    }

    /// Returns a sentence for each reason why readers may not run the stored text of `item`, or of all items.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn deviations(&self, item: Option<&str>) -> Result<Vec<String>> {
        let snapshot = self.snapshot().await?;
        let head = &snapshot.head;
        let mut sentences = Vec::new();

        let verdict = snapshot.verdict(Track::Main);
        let is_about_these_items =
            snapshot.state_key(Track::Main).is_some_and(|kv| kv.mod_revision > snapshot.changed_revision);
        let is_failed = verdict.state == ReleaseState::Failed && snapshot.outside.is_empty();
        let is_as_in_stable = |path: &str| {
            let stable = snapshot.ledger.items_after(head.stable);
            let current = snapshot.items.get(path).map(|value| ledger::digest(value));
            is_failed && stable.get(path).map(|(digest, _)| *digest) == current.as_deref()
        };
        if let Some(failure) = verdict.failure.filter(|_| is_failed || is_about_these_items)
            && !item.is_some_and(is_as_in_stable)
        {
            sentences.push(format!(
                "a reader has rejected these values, so earlier ones may be in use, see `config readers`; reader={:?}",
                failure.reader
            ));
        }

        if let Some(rollout) = &head.rollout
            && item.is_none_or(|path| snapshot.staged.contains_key(path))
        {
            sentences.push(format!(
                "a rollout gives some readers other values, see `config promote --dry-run`; readers={:?}",
                rollout.describe()
            ));
        }
        Ok(sentences)
    }
}

//! What an action would change. The command line and the console show this, and then tie the action to it.

use bytes::Bytes;
use folkmoot_formats::slots;
use folkmoot_formats::tree::Items;

use super::publish::Publish;
use crate::error::{ErrorKind, Result};
use crate::kv::Get;
use crate::recipes::config::namespace::{Config, items_prefix};
use crate::recipes::config::releases::history::Snapshot;
use crate::recipes::config::releases::ledger::ReleaseKind;
use crate::recipes::config::secrets::masking::{ItemChange, Secrets};

/// Stands for the schema in a list of changed items.
const SCHEMA_PATH: &str = "(schema)";

/// The result of [`Publish::review`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Preview {
    /// The items that would change.
    pub items: Vec<ItemChange>,
    /// The change of the schema, if there is one.
    pub schema: Option<ItemChange>,
    /// Whether a rollback would end the running rollout too.
    pub ends_rollout: bool,
    /// The revision at which this holds, for [`Publish::unchanged_since`].
    pub revision: i64,
}

impl Publish {
    /// Makes all checks of [`Publish::commit`], and returns the items that would change. Writes nothing.
    pub async fn preview(&self, show_secrets: bool) -> Result<Vec<ItemChange>> {
        Ok(self.review(show_secrets).await?.items)
    }

    /// Like [`Publish::preview`], but returns all that would change.
    pub async fn review(&self, show_secrets: bool) -> Result<Preview> {
        self.review_on(self.config.snapshot().await?, show_secrets, |_, _| {}).await
    }

    /// Like [`Publish::review`], as if no rollout were running. So it compares with the items of all readers. A
    /// final line break is no difference, unless readers receive it.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn compare(&self, show_secrets: bool) -> Result<Preview> {
        let mut snapshot = self.config.snapshot().await?;
        snapshot.head.rollout = None;
        snapshot.staged.clear();
        self.review_on(snapshot, show_secrets, keep_final_line_breaks).await
    }

    /// `align` gets the old and the new items, and removes the differences that don't count.
    async fn review_on(
        &self,
        snapshot: Snapshot,
        show_secrets: bool,
        align: fn(&Items, &mut Items),
    ) -> Result<Preview> {
        self.check_arguments()?;
        let revision = self.source_revision.unwrap_or(snapshot.revision);
        let publish = self.completed(&snapshot);
        let Some((mut plan, _)) = publish.prepare(&snapshot).await? else {
            return Ok(Preview { revision, ..Preview::default() });
        };
        for warning in Box::pin(self.config.consult_models(self.model_check, &snapshot, &plan)).await? {
            tracing::warn!("{warning}");
        }

        // An abort changes items only for the readers of the rollout.
        let old = match plan.kind {
            ReleaseKind::Abort => snapshot.items_with_staged(),
            _ => snapshot.items.clone(),
        };
        align(&old, &mut plan.items);

        let secrets = if show_secrets { Secrets::default() } else { publish.secrets(&snapshot) };
        let [before, after] = [snapshot.schema.as_ref(), publish.schema_after(&snapshot)]
            .map(|schema| schema.map(|text: &Bytes| String::from_utf8_lossy(text).into_owned()));
        Ok(Preview {
            items: self.config.changes_from(&self.config, &old, plan.items, &secrets).await?,
            schema: (before != after).then(|| ItemChange { path: SCHEMA_PATH.into(), before, after }),
            ends_rollout: plan.kind == ReleaseKind::Rollback && snapshot.head.rollout.is_some(),
            revision,
        })
    }
}

/// Replaces each `new` item by the `old` one if they differ only in final line breaks that no reader receives.
fn keep_final_line_breaks(old: &Items, new: &mut Items) {
    fn trimmed(value: &[u8]) -> &[u8] {
        let last = value.iter().rposition(|byte| !b"\r\n".contains(byte));
        &value[..last.map_or(0, |last| last + 1)]
    }

    for (path, value) in new {
        let Some(stored) = old.get(path).filter(|stored| **stored != *value) else { continue };
        if trimmed(stored) == trimmed(value) && slots::means_the_same(path, stored, value) {
            *value = stored.clone();
        }
    }
}

impl Config {
    /// Returns whether anything in the namespace may have changed between `revision` and the snapshot.
    pub(super) async fn has_changed_since(&self, snapshot: &Snapshot, revision: i64) -> Result<bool> {
        if snapshot.head_revision.max(snapshot.changed_revision) > revision {
            return Ok(true);
        }
        if snapshot.outside.values().all(Option::is_some) {
            return Ok(false);
        }

        // A plain deletion leaves no revision behind.
        let earlier = Get::prefix(items_prefix(&self.namespace)).at_revision(revision).count_only();
        match self.client.get(earlier).await {
            Err(error) if matches!(error.kind(), ErrorKind::Compacted { .. }) => Ok(true),
            response => Ok(response?.count as usize != snapshot.items.len()),
        }
    }
}

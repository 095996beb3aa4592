//! Works out what a publication, a rollback, a promotion or an abort does to a namespace.

use folkmoot_formats::invisible;
use folkmoot_formats::tree::{Changes, Items};

use super::publish::{Action, Publish};
use super::rollouts;
use crate::error::{Error, ErrorKind, Result};
use crate::recipes::config::releases::history::Snapshot;
use crate::recipes::config::releases::ledger::{self, ReleaseKind, Rollout};
use crate::recipes::config::releases::states::Track;
use crate::recipes::config::rules::ReleaseState;

/// The effect of a publication on a snapshot.
#[derive(Clone)]
pub(super) struct Plan {
    pub kind: ReleaseKind,
    /// The release that a rollback restores.
    pub restored: Option<i64>,
    /// The items that the readers of the release receive.
    pub items: Items,
    /// The rollout that runs afterwards.
    pub rollout: Option<Rollout>,
    /// The items for the readers of a running rollout, if a release for all readers reaches them too.
    pub staged: Option<Items>,
}

impl Publish {
    /// Returns the effect of the action on `snapshot`, before any encryption.
    pub(super) async fn plan(&self, snapshot: &Snapshot) -> Result<Plan> {
        if let Some(revision) = self.options.based_on.max(self.reviewed)
            && revision > snapshot.revision
        {
            let text =
                "publication is based on a revision that the store has not reached, read the items again";
            return Err(Error::new(ErrorKind::Conflict, format!("{text} revision={revision}")));
        }
        if self.options.based_on.is_some_and(|revision| snapshot.changed_revision > revision) {
            return Err(conflict());
        }

        if let Some(revision) = self.reviewed
            && self.config.has_changed_since(snapshot, revision).await?
        {
            return Err(conflict());
        }

        let ledger = &snapshot.ledger;
        let has_rollout = snapshot.head.rollout.is_some();
        let since_rollout =
            snapshot.head.rollout.iter().flat_map(|rollout| ledger.0.range(rollout.release..));
        let is_rollout_last =
            has_rollout && !since_rollout.into_iter().any(|(_, record)| record.kind == ReleaseKind::Publish);
        let is_newest = |revision| revision == snapshot.head_revision && snapshot.outside.is_empty();
        let last_is_abort = ledger.has_kind(ledger.last(), ReleaseKind::Abort);
        let end_rollout = |kind, items| Ok(Plan { kind, restored: None, items, rollout: None, staged: None });

        // Only a rollback continues below, with the number of the release that it restores.
        let to = match self.action {
            Action::Change => return self.plan_change(snapshot).await,
            // A revert takes back the release that was written at `revision`, unless a change has followed it.
            Action::Revert(revision) if !is_newest(revision) => return Err(conflict()),
            Action::Revert(_) if last_is_abort => {
                return Err(self.config.refusal("an abort cannot be taken back, start the rollout again"));
            }
            Action::Promote if snapshot.verdict(Track::Rollout).state == ReleaseState::Failed => {
                return Err(self
                    .config
                    .refusal("the rollout has failed; abort it, or run config retry first"));
            }
            Action::Promote if has_rollout => {
                self.check_staged_items(snapshot)?;
                return end_rollout(ReleaseKind::Promote, snapshot.items_with_staged());
            }
            Action::Abort if has_rollout => return end_rollout(ReleaseKind::Abort, snapshot.items.clone()),
            Action::Rollback(None) | Action::Revert(_) if is_rollout_last => {
                return end_rollout(ReleaseKind::Abort, snapshot.items.clone());
            }
            Action::Rollback(None) if has_rollout => {
                let why = "a release for all readers has followed the rollout; abort the rollout, or name a release";
                return Err(self.config.refusal(why));
            }
            Action::Promote | Action::Abort => return Err(self.config.refusal("no rollout is running")),
            Action::Rollback(Some(to)) => to,
            Action::Rollback(None) => ledger.previous(snapshot.head.oldest).ok_or_else(|| {
                self.config
                    .refusal("no earlier release with other items is kept; to use a default again, delete its value")
                    .with_kind(ErrorKind::NotFound)
            })?,
            // The releases since then are unproven, and the cause may lie in any of them.
            Action::Revert(_) if can_return_to_stable(snapshot) => snapshot.head.stable,
            Action::Revert(_) => {
                let before =
                    ledger.0.range(..ledger.last()).rfind(|(_, record)| record.kind != ReleaseKind::Rollout);
                before.map_or(0, |(number, _)| *number)
            }
        };

        let is_named = matches!(self.action, Action::Rollback(Some(_)));
        let to = if is_named { to } else { snapshot.stable_if_failed(to) };
        let has_failed = ledger.0.contains_key(&to) && snapshot.release(to).state == ReleaseState::Failed;
        if matches!(self.action, Action::Rollback(None)) && has_failed && snapshot.head.stable > 0 {
            return Err(self
                .config
                .refusal(&format!("the release before has failed, so name a release failed={to}")));
        }

        // The release before such a change has the same values, so a return to it would only seem to help.
        let mut later = ledger.0.iter().filter(|(number, _)| **number > to);
        if !is_named && later.any(|(_, record)| record.changes_recipients) {
            return Err(self.config.refusal(
                "a rollback does not take back a change of the recipients; set them again, or name a release",
            ));
        }

        let items = self.config.values(snapshot, snapshot.manifest(to)?).await?;
        Ok(Plan { kind: ReleaseKind::Rollback, restored: Some(to), items, rollout: None, staged: None })
    }

    /// Plans a change of items, of the schema, of the recipients or of `keep`, for all readers or as a rollout.
    async fn plan_change(&self, snapshot: &Snapshot) -> Result<Plan> {
        let rollout = self.rollout();
        let running = &snapshot.head.rollout;
        if self.changes_recipients(snapshot) && rollout.is_some() {
            let why = "recipients change for all readers at once, change them without a rollout";
            return Err(self.config.refusal(why));
        }

        let changes_values = !self.changes.is_empty() || self.changes_recipients(snapshot);
        if changes_values || rollout.is_some() {
            self.check_staged_items(snapshot)?;
        }
        if let Some(rollout) = rollout {
            return self.plan_rollout(snapshot, rollout).await;
        }

        let items = self.applied_to(snapshot.items.clone()).await?;
        let mut staged = None;
        if running.is_some() && changes_values {
            if snapshot.verdict(Track::Rollout).state == ReleaseState::Failed {
                let why = "the rollout has failed, so its readers would not get this change; abort it first";
                return Err(self.config.refusal(why));
            }
            let for_rollout = self.applied_to(snapshot.items_with_staged()).await?;
            if !rollouts::is_intact(snapshot, &items, &for_rollout) {
                return Err(self.config.refusal(
                    "a rollout is running, and this would change its values; set other values by their paths, join it \
                     with its labels and percentage, or promote or abort it first",
                ));
            }
            staged = Some(for_rollout);
        }

        let changes_schema = self.schema_after(snapshot) != snapshot.schema.as_ref();
        let is_only_schema = changes_schema && items == snapshot.items && staged.is_none();
        let kind = if is_only_schema { ReleaseKind::Schema } else { ReleaseKind::Publish };
        Ok(Plan { kind, restored: None, items, rollout: running.clone(), staged })
    }

    /// Plans the start or the next step of a rollout.
    async fn plan_rollout(&self, snapshot: &Snapshot, rollout: Rollout) -> Result<Plan> {
        let staged = snapshot.items_with_staged();
        let items = self.applied_to(staged.clone()).await?;

        // New values may come with other readers only if no earlier value would silently move with them.
        if let Some(running) = &snapshot.head.rollout
            && (&running.labels, running.percent) != (&rollout.labels, rollout.percent)
            && !self.changes.is_empty()
            && !self
                .applied_to(snapshot.items.clone())
                .await
                .is_ok_and(|alone| rollouts::have_same_values(&alone, &items))
        {
            let why = "a rollout with other values is running, and they would go to these readers too; join it with \
                       its own labels and percentage, or first change its readers, promote it or abort it";
            return Err(self.config.refusal(&format!("{why} readers={:?}", running.describe())));
        }
        Ok(Plan { kind: ReleaseKind::Rollout, restored: None, items, rollout: Some(rollout), staged: None })
    }

    /// Fails if the staged text of an item would erase a plain put.
    fn check_staged_items(&self, snapshot: &Snapshot) -> Result<()> {
        let Some(item) = rollouts::overwritten_item(snapshot) else { return Ok(()) };
        let why = "a plain put has changed an item of the rollout, which lacks that change; abort it, and start it again";
        Err(self.config.refusal(&format!("{why} item={item:?}")))
    }

    /// Returns `items` after the changes of this publication.
    async fn applied_to(&self, items: Items) -> Result<Items> {
        let base = if self.options.replace { Items::new() } else { items };
        let changes = self.item_changes(&base).await;
        // An invisible character is the better explanation for a file that doesn't parse.
        if changes.as_ref().is_err_and(|error| error.kind() == ErrorKind::InvalidConfig) {
            for (path, value) in &self.changes {
                invisible::check(path, value.as_deref().unwrap_or_default()).map_err(Error::parsing)?;
            }
        }
        let changes = changes?;
        Ok(ledger::changed(base, &changes))
    }

    /// Returns the changes as whole items. Each attempt edits the `stored` items anew, so no concurrent edit is lost.
    async fn item_changes(&self, stored: &Items) -> Result<Changes> {
        if self.options.replace {
            return Ok(self.changes.clone());
        }

        let mut named = self.changes.clone();
        let whole = self.item_names.iter().filter_map(|name| named.remove_entry(name)).collect();
        let resolved = self.lookup.resolve(stored, &named, &whole)?;
        let changes = if resolved.has_edits() {
            // Edits of a large item take long, and the client's threads also renew leases.
            let task = self.config.client.connections()?.handle.spawn_blocking(|| resolved.into_changes());
            task.await.map_err(|_| Error::internal("edit of an item was aborted"))??
        } else {
            resolved.into_changes()?
        };
        self.check_changes(&changes)?;
        Ok(changes)
    }
}

pub(super) fn conflict() -> Error {
    Error::new(ErrorKind::Conflict, "configuration changed since it was read, read it again and retry")
}

/// Returns whether the stable release has other items, and the same recipients.
fn can_return_to_stable(snapshot: &Snapshot) -> bool {
    let Snapshot { ledger, head, items, .. } = snapshot;
    let has_same_recipients = ledger.0.range(head.stable + 1..).all(|(_, record)| !record.changes_recipients);
    head.stable > 0 && has_same_recipients && !ledger.has_items(head.stable, items)
}

//! The calls that make a release. Each takes the same steps: read the namespace, plan, prepare, and write if it is
//! unchanged.

use super::plan::conflict;
use super::publish::{Action, Publish};
use crate::backoff::Backoff;
use crate::error::{Error, Result};
use crate::kv::Get;
use crate::recipes::config::namespace::{Config, SCHEMA};
use crate::recipes::config::releases::history::{Release, Snapshot};
use crate::recipes::config::releases::ledger::Ledger;
use crate::recipes::config::secrets::cipher::is_ciphertext;
use crate::runtime;

/// Maximum number of attempts to publish. Each attempt checks the changes against the current items again.
const ATTEMPTS_MAX: u32 = 64;

impl Config {
    /// Publishes the items of the release `to` again, and ends a rollout. Without `to`, aborts the rollout, or else
    /// returns to the last release with other items, or to the stable one if that has failed too. If a quota has no room
    /// for it, other releases are deleted first.
    ///
    /// # Errors
    /// [`NotFound`](crate::ErrorKind::NotFound) if the release is not kept; otherwise as for [`Publish::commit`].
    pub async fn rollback(&self, to: Option<i64>, message: &str) -> Result<Release> {
        self.publish().message(message).perform(Action::Rollback(to)).await
    }

    /// Publishes the values of the rollout to all readers.
    ///
    /// # Errors
    /// [`FailedPrecondition`](crate::ErrorKind::FailedPrecondition) without a rollout, if it has failed, or if a plain
    /// put has changed one of its items; otherwise as for [`Publish::commit`].
    pub async fn promote(&self, message: &str) -> Result<Release> {
        self.publish().message(message).perform(Action::Promote).await
    }

    /// Ends the rollout. Its readers return to the items of all others, and a schema that it has replaced returns.
    ///
    /// # Errors
    /// [`FailedPrecondition`](crate::ErrorKind::FailedPrecondition) without a rollout.
    pub async fn abort(&self, message: &str) -> Result<Release> {
        self.publish().message(message).perform(Action::Abort).await
    }

    /// Returns from the release at `revision` to the stable one. Fails with `Conflict` unless it is still the newest.
    pub(super) async fn revert(&self, revision: i64) -> Result<Release> {
        // The release may have brought a schema that the old items violate.
        let before = self.client.get(Get::new(self.own_key(SCHEMA)?).at_revision(revision - 1)).await;
        let schema = before.ok().map(|before| before.first().map(|kv| kv.value.clone()));
        Publish { schema, ..self.publish() }
            .message("rejected by a reader")
            .perform(Action::Revert(revision))
            .await
    }

    /// Stores the JSON Schema that the items of each publication must match, or removes it.
    ///
    /// A value is a secret if its schema has `"writeOnly": true`, `"format": "password"`, `"secret": true` or
    /// `"x-secret": true`.
    ///
    /// # Errors
    /// [`InvalidArgument`](crate::ErrorKind::InvalidArgument) if the schema is invalid, refers to another document or takes too
    /// long; [`InvalidConfig`](crate::ErrorKind::InvalidConfig) if the namespace has items, and they violate it.
    pub async fn set_schema(&self, schema: Option<&str>) -> Result<()> {
        self.publish().schema(schema).commit().await.map(drop)
    }
}

impl Publish {
    /// Publishes the changes as a release, unless they change nothing. Returns a revision that has them.
    ///
    /// # Errors
    /// - [`InvalidConfig`](crate::ErrorKind::InvalidConfig): an item cannot be parsed, conflicts with another item, or
    ///   violates the schema; or a secret cannot be encrypted.
    /// - [`Conflict`](crate::ErrorKind::Conflict): an item was changed after the revision passed to [`Publish::based_on`],
    ///   or all 64 attempts raced with another writer.
    /// - [`FailedPrecondition`](crate::ErrorKind::FailedPrecondition): this would change a running rollout's values or
    ///   readers without naming them;
    ///   or the recipients are not the [expected ones](Config::expect_recipients).
    /// - [`InvalidArgument`](crate::ErrorKind::InvalidArgument): the publication is empty, has an invalid path, has two values
    ///   for one item or label, or changes more than 120 items or 700 KiB.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may or may not be applied.
    pub async fn commit(self) -> Result<i64> {
        let (revision, _) = self.run().await?;
        Ok(revision)
    }

    /// Like [`Publish::commit`], but returns the release; `None` if nothing has changed.
    pub async fn release(self) -> Result<Option<Release>> {
        let (_, release) = self.revision_and_release().await?;
        Ok(release)
    }

    /// Returns the results of both [`Publish::commit`] and [`Publish::release`].
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn revision_and_release(self) -> Result<(i64, Option<Release>)> {
        let (revision, release) = self.run().await?;
        let Some(mut release) = release else { return Ok((revision, None)) };

        // The release is published, so the call must not fail any more.
        if let Err(error) =
            self.config.verify_authors(std::slice::from_mut(&mut release), &Ledger::default()).await
        {
            tracing::debug!(%error, "author of the release could not be read");
            release.replace_author(String::new());
        }
        Ok((revision, Some(release)))
    }

    /// Fails if no rollback could take this publication back, because it changes the recipients.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn check_revertible(&self) -> Result<()> {
        if self.new_recipients().is_some() && self.changes_recipients(&self.config.snapshot().await?) {
            let why = "a rollback does not take back a change of the recipients, only wait for the readers";
            return Err(self.config.refusal(why));
        }
        Ok(())
    }

    /// Publishes an action other than a change of items, and returns its release.
    async fn perform(self, action: Action) -> Result<Release> {
        let release = Self { action, ..self }.release().await?;
        release.ok_or_else(|| Error::internal("only a change can be without a release"))
    }

    /// Plans, checks and writes the release, again if another writer has interfered. Returns a revision that has the
    /// changes, and the release; `None` if nothing has changed.
    async fn run(&self) -> Result<(i64, Option<Release>)> {
        self.check_arguments()?;

        let config = &self.config;
        let mut backoff = Backoff::default();
        let mut expected = None;
        for _ in 0..ATTEMPTS_MAX {
            let mut snapshot = config.snapshot().await?;
            if let Some((revision, items)) = expected.take()
                && (snapshot.head_revision != revision || snapshot.items != items)
            {
                break;
            }
            let publish = self.completed(&snapshot);
            let Some((plan, secrets)) = publish.prepare(&snapshot).await? else {
                Box::pin(self.purge_plaintext(&snapshot)).await;
                return Ok((snapshot.revision, None));
            };
            let warnings = Box::pin(config.consult_models(self.model_check, &snapshot, &plan)).await?;

            if publish.write_within_quota(&mut snapshot, &plan, &secrets).await? {
                warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
                if let Err(error) = config.delete_expired(&snapshot).await {
                    tracing::debug!(%error, "old releases remain until the next publication");
                }
                Box::pin(self.purge_plaintext(&snapshot)).await;
                return Ok((snapshot.head_revision, Some(snapshot.release(snapshot.ledger.last()))));
            }

            // These actions must not promote or take back the work of another publisher.
            if matches!(self.action, Action::Rollback(None) | Action::Promote | Action::Abort) {
                expected = Some((snapshot.head_revision, snapshot.items));
            }
            runtime::within(&config.client.connections()?.handle, backoff.wait()).await;
        }
        Err(conflict())
    }

    /// Removes the secrets that earlier releases hold in the clear, once this publication has put them under encryption.
    ///
    /// The publication has succeeded, so a failure is only logged. Setting the recipients again repeats this step.
    async fn purge_plaintext(&self, before: &Snapshot) {
        let may_add_secrets =
            self.recipients.is_some() || self.schema_after(before) != before.schema.as_ref();
        if may_add_secrets
            && self.recipients_after(before).is_some()
            && let Err(error) = self.config.purge_where(|leaf| !is_ciphertext(&leaf.text)).await
        {
            tracing::warn!(%error, "earlier releases may still have secrets in the clear, run `config purge`");
        }
    }
}

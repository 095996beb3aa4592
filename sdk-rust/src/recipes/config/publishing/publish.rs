//! Writes releases. Each kind takes the same steps: read the namespace, plan, check, encrypt, and commit if it is
//! unchanged.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::advice::ModelCheck;
use super::purge::purge_item;
use super::removal::{Eviction, exceeds_quota};
use super::rollouts;
use crate::backoff::Backoff;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Delete, Get, Is, KeyValue, Keys, Op, Put, Txn};
use crate::recipes::config::formats::limits::CHANGE_BYTES_MAX;
use crate::recipes::config::formats::paths::Lookup;
use crate::recipes::config::formats::tree::{self, Changes, Items};
use crate::recipes::config::formats::{invisible, item};
use crate::recipes::config::namespace::{
    Config, HEAD, RECIPIENTS, RECORDS, REPLACED_SCHEMA, SCHEMA, STAGED, VALUES, items_prefix,
};
use crate::recipes::config::releases::history::{Release, Snapshot};
use crate::recipes::config::releases::ledger::{self, Head, Ledger, Record, ReleaseKind, Rollout};
use crate::recipes::config::releases::states::{Findings, Track};
use crate::recipes::config::rules::ReleaseState;
use crate::recipes::config::secrets::cipher::{Keyring, Recipients, is_ciphertext};
use crate::recipes::config::secrets::encryption::{self, ChosenCiphertexts, Encryption};
use crate::recipes::config::secrets::keys::KeyOptions;
use crate::recipes::config::secrets::masking::Secrets;
use crate::recipes::config::secrets::misplaced::{self, Misplaced};
use crate::recipes::config::secrets::schema;
use crate::recipes::keys::check_new_name;
use crate::{environment, runtime};

/// A store accepts 128 operations by default, and a release needs some for itself.
const ITEMS_MAX: usize = 120;
/// Size of the values in one record of a change from outside. A larger value is not kept.
const OUTSIDE_BYTES_MAX: usize = 1 << 20;
const MESSAGE_BYTES_MAX: usize = 4096;
/// Number of releases that a namespace keeps.
const KEEP_DEFAULT: i64 = 100;
const KEEP_MIN: i64 = 2;
const KEEP_MAX: i64 = 1000;
/// Space of an item in a release, without its path and its value.
const ITEM_OVERHEAD_BYTES: usize = 64;
/// Maximum number of attempts to publish. Each attempt checks the changes against the current items again.
const ATTEMPTS_MAX: u32 = 64;

/// Options of a publication as one record, for language bindings. [`Publish`] describes them.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct PublishOptions {
    pub based_on: Option<i64>,
    pub message: String,
    pub replace: bool,
    pub labels: BTreeMap<String, String>,
    pub percent: Option<i64>,
    pub keep: Option<i64>,
}

#[derive(Clone, Copy)]
enum Action {
    Change,
    Rollback(Option<i64>),
    /// Takes back the release at a revision, if it is the newest.
    Revert(i64),
    Promote,
    Abort,
}

/// A release that supplies no items. See [`Config::action`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleaseAction {
    /// [`Config::rollback`], to this release.
    Rollback(Option<i64>),
    /// [`Config::promote`].
    Promote,
    /// [`Config::abort`].
    Abort,
}

/// A batch of item changes that take effect together.
#[derive(Clone)]
#[must_use = "nothing is published until it is committed"]
pub struct Publish {
    pub(super) config: Config,
    action: Action,
    /// New values by item or by dotted path.
    changes: Changes,
    /// The names in `changes` that are items, whatever `lookup` says.
    item_names: BTreeSet<String>,
    lookup: Lookup,
    /// A new schema, or its removal.
    schema: Option<Option<Bytes>>,
    /// New recipients, or the fault in their list.
    recipients: Option<Result<Recipients>>,
    options: PublishOptions,
    /// The revision after which nothing may have changed.
    reviewed: Option<i64>,
    /// The revision at which a copy has read its source.
    pub(super) source_revision: Option<i64>,
    /// Describes two calls of the builder that cannot both take effect.
    contradiction: Option<String>,
    pub(super) model_check: ModelCheck,
}

/// Omits the values, which may be secrets.
impl std::fmt::Debug for Publish {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Publish").field("namespace", &self.config.namespace).finish_non_exhaustive()
    }
}

/// The effect of a publication on a snapshot.
#[derive(Clone)]
pub(super) struct Plan {
    pub kind: ReleaseKind,
    /// The release that a rollback restores.
    restored: Option<i64>,
    /// The items that the readers of the release receive.
    pub items: Items,
    /// The rollout that runs afterwards.
    pub rollout: Option<Rollout>,
    /// The items for the readers of a running rollout, if a release for all readers reaches them too.
    pub staged: Option<Items>,
}

impl Config {
    /// Starts an atomic batch of item changes. Nothing is sent until [`Publish::commit`].
    pub fn publish(&self) -> Publish {
        let options = PublishOptions::default();
        Publish {
            config: self.clone(),
            action: Action::Change,
            changes: Changes::new(),
            item_names: BTreeSet::new(),
            lookup: Lookup::default(),
            schema: None,
            recipients: None,
            options,
            reviewed: None,
            source_revision: None,
            contradiction: None,
            model_check: ModelCheck::Off,
        }
    }

    /// Publishes the items of the release `to` again, and ends a rollout. Without `to`, aborts the rollout, or else
    /// returns to the last release with other items, or to the stable one if that has failed too. If a quota has no room
    /// for it, other releases are deleted first.
    ///
    /// # Errors
    /// [`NotFound`](ErrorKind::NotFound) if the release is not kept; otherwise as for [`Publish::commit`].
    pub async fn rollback(&self, to: Option<i64>, message: &str) -> Result<Release> {
        self.publish().message(message).perform(Action::Rollback(to)).await
    }

    /// Publishes the values of the rollout to all readers.
    ///
    /// # Errors
    /// [`FailedPrecondition`](ErrorKind::FailedPrecondition) without a rollout, if it has failed, or if a plain
    /// put has changed one of its items; otherwise as for [`Publish::commit`].
    pub async fn promote(&self, message: &str) -> Result<Release> {
        self.publish().message(message).perform(Action::Promote).await
    }

    /// Ends the rollout. Its readers return to the items of all others, and a schema that it has replaced returns.
    ///
    /// # Errors
    /// [`FailedPrecondition`](ErrorKind::FailedPrecondition) without a rollout.
    pub async fn abort(&self, message: &str) -> Result<Release> {
        self.publish().message(message).perform(Action::Abort).await
    }

    /// Starts a rollback, a promotion or an abort, to [review](Publish::review) it before it's committed.
    pub fn action(&self, action: ReleaseAction) -> Publish {
        let action = match action {
            ReleaseAction::Rollback(to) => Action::Rollback(to),
            ReleaseAction::Promote => Action::Promote,
            ReleaseAction::Abort => Action::Abort,
        };
        Publish { action, ..self.publish() }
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
    /// [`InvalidArgument`](ErrorKind::InvalidArgument) if the schema is invalid, refers to another document or takes too
    /// long; [`InvalidConfig`](ErrorKind::InvalidConfig) if the namespace has items, and they violate it.
    pub async fn set_schema(&self, schema: Option<&str>) -> Result<()> {
        self.publish().schema(schema).commit().await.map(drop)
    }

    /// Returns the JSON Schema of the namespace.
    pub async fn schema(&self) -> Result<Option<String>> {
        Ok(self.client.get(self.own_key(SCHEMA)?).await?.first().map(|kv| kv.value_text().into_owned()))
    }

    /// Commits a record with its values, the head and `ops`, and updates the snapshot's record and head. Returns false
    /// if the namespace has changed since the snapshot.
    async fn append(
        &self,
        snapshot: &mut Snapshot,
        head: Head,
        number: i64,
        record: Record,
        values: &Changes,
        ops: Vec<Op>,
    ) -> Result<bool> {
        let record = Record { verdicts: snapshot.verdicts(), ..record };
        let items = Keys::prefix(items_prefix(&self.namespace));
        let mut txn = Txn::new()
            .when(Compare::mod_revision(self.own_key(HEAD)?, Is::Equal, snapshot.head_revision))
            .when(Compare::mod_revision(items, Is::Less, snapshot.revision + 1))
            .and_then(Put::new(self.own_key(HEAD)?, ledger::encode(&head)))
            .and_then(Put::new(self.numbered_key(RECORDS, number)?, ledger::encode(&record)))
            .and_then(Put::new(self.numbered_key(VALUES, number)?, ledger::encode_values(values)));
        // A release that has just become stable must not be recorded as pending. That happens only once, so readers
        // cannot starve a publisher.
        if let Some(kv) = snapshot.state_key(Track::Main)
            && !snapshot.head.items.is_empty()
            && snapshot.verdict(Track::Main).state != ReleaseState::Stable
        {
            txn = txn.when(Compare::create_revision(kv.key.clone(), Is::Equal, kv.create_revision));
        }
        for op in ops {
            txn = txn.and_then(op);
        }

        let response = self.client.commit(txn).await?;
        if response.succeeded {
            let revision = response.header.revision;
            snapshot.head = head;
            snapshot.head_revision = revision;
            snapshot.ledger.0.insert(number, Record { revision, ..record });
        }
        Ok(response.succeeded)
    }

    /// Stores the changes from outside, so that a rollback can return to them. Returns false as [`Self::append`] does.
    ///
    /// The history gets no copy of the `secrets` that a plain put has stored in the clear.
    async fn record_outside(&self, snapshot: &mut Snapshot, secrets: Option<&Secrets>) -> Result<bool> {
        // If there are such changes, the snapshot's ledger ends with one record for all of them, which is not stored
        // yet. The changes may be too large for it, so each part gets a copy, numbered from that record on.
        let first = snapshot.ledger.last();
        let mut changes = std::mem::take(&mut snapshot.outside);
        for number in first.. {
            let mut part = take_part(&mut changes);
            if part.is_empty() {
                break;
            }

            let mut record = Record {
                changes: ledger::digests(&part),
                purged: BTreeSet::new(),
                is_partial: !changes.is_empty(),
                ..snapshot.ledger.0[&first].clone()
            };
            if let Some(secrets) = secrets {
                for (path, _) in part.clone().iter().filter(|(_, value)| value.is_some()) {
                    purge_item(&mut record, &mut part, path, secrets, |leaf| !is_ciphertext(&leaf.text));
                }
            }
            // The record lists deletions and oversized values too, but no value is stored for them.
            part.retain(|_, value| value.as_ref().is_some_and(|value| value.len() <= OUTSIDE_BYTES_MAX));

            // A fallback to an earlier release would silently undo these changes.
            let head = Head { release: number, items: String::new(), stable: 0, ..snapshot.head.clone() };
            if !self.append(snapshot, head, number, record, &part, Vec::new()).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Removes and returns the first changes that fit into one record; at least one, if there are any.
fn take_part(changes: &mut Changes) -> Changes {
    let mut part = Changes::new();
    let mut bytes = 0;
    while let Some(next) = changes.first_entry() {
        bytes += size_bytes(next.key(), next.get());
        if bytes > OUTSIDE_BYTES_MAX && !part.is_empty() {
            break;
        }
        let (path, value) = next.remove_entry();
        part.insert(path, value);
    }
    part
}

/// Returns the space that an item takes in a release.
fn size_bytes(path: &str, value: &Option<Bytes>) -> usize {
    ITEM_OVERHEAD_BYTES + 2 * path.len() + value.as_ref().map_or(0, Bytes::len)
}

/// Returns the oldest release that stays when the release `number` follows `head`; 0 if all stay.
fn oldest_kept_release(head: &Head, number: i64, keep: Option<i64>) -> i64 {
    let keep = keep.unwrap_or(KEEP_DEFAULT).clamp(KEEP_MIN, KEEP_MAX);
    let oldest_by_count = if number > keep { number - keep + 1 } else { 0 };

    // The steps of a rollout must not evict the release to which a rollback returns.
    let in_use = head.rollout.as_ref().map_or(head.release, |rollout| rollout.release.min(head.release));
    let oldest_wanted = oldest_by_count.min(in_use);

    // A larger `keep` cannot bring back releases that have expired.
    oldest_wanted.max(head.oldest)
}

/// Completes the `head` of a new release, whose readers receive these `items`. Returns the state keys to put or delete.
///
/// New values are pending. Unchanged ones keep their state, and those of the stable release are stable at once.
fn new_states(
    snapshot: &Snapshot,
    head: &mut Head,
    kind: ReleaseKind,
    items: &Items,
) -> Vec<(Track, Option<Bytes>)> {
    // The new release may keep the values that a health check has yet to pass.
    let needs_check = Track::ALL.iter().any(|track| Findings::read(snapshot.state_key(*track)).needs_check);
    let pending = || Bytes::from(ledger::encode(&Findings { needs_check, ..Findings::default() }));

    let main_items = if kind == ReleaseKind::Rollout { &snapshot.items } else { items };
    let is_stable = snapshot.ledger.has_items(head.stable, main_items);
    head.items = ledger::items_digest(main_items);
    if is_stable {
        head.stable = head.release;
    }

    let mut states = Vec::new();
    if head.items != snapshot.head.items {
        states.push((Track::Main, (!is_stable).then(pending)));
    }

    // More readers make a stable rollout pending again, but they don't repair a failed one.
    let repeats_failure = snapshot.verdict(Track::Rollout).state == ReleaseState::Failed
        && *items == snapshot.items_with_staged();
    if kind == ReleaseKind::Rollout && !repeats_failure {
        states.push((Track::Rollout, Some(pending())));
    } else if head.rollout.is_none() {
        states.push((Track::Rollout, None));
    }
    states
}

/// Returns a put, or a deletion for `None`.
fn put_or_delete(key: String, value: Option<Bytes>) -> Op {
    match value {
        Some(value) => Put::new(key, value).into(),
        None => Delete::new(key).into(),
    }
}

fn check_range(name: &str, value: Option<i64>, min: i64, max: i64) -> Result<()> {
    match value {
        Some(value) if !(min..=max).contains(&value) => {
            Err(Error::invalid(format!("{name} must be from {min} to {max} {name}={value}")))
        }
        _ => Ok(()),
    }
}

fn conflict() -> Error {
    Error::new(ErrorKind::Conflict, "configuration changed since it was read, read it again and retry")
}

impl Publish {
    /// Replaces all options.
    #[doc(hidden)]
    pub fn options(mut self, options: PublishOptions) -> Self {
        self.options = options;
        self
    }

    /// Sets an item, or the single value at a dotted path such as `db.pool_size`. [`Lookup`] tells them apart.
    ///
    /// A value is edited within the item that holds it, and the rest of that item stays as it is, including concurrent
    /// edits of other values. A new value becomes an item of its own, such as `db/pool_size`.
    pub fn set(self, path: impl Into<String>, value: impl AsRef<[u8]>) -> Self {
        let bytes = value.as_ref();
        // Readers expect UTF-8. The parser refuses whatever is no text.
        let converted = str::from_utf8(bytes).err().and_then(|_| folkmoot_text::decode(bytes).ok());
        self.change(
            path.into(),
            Some(Bytes::copy_from_slice(converted.as_deref().map_or(bytes, str::as_bytes))),
        )
    }

    /// Removes an item, or the single value at a dotted path.
    pub fn remove(self, path: impl Into<String>) -> Self {
        self.change(path.into(), None)
    }

    /// Like [`Publish::set`], but `name` is always an item.
    pub fn set_item(mut self, name: impl Into<String>, value: impl AsRef<[u8]>) -> Self {
        let name = name.into();
        self.item_names.insert(name.clone());
        self.set(name, value)
    }

    /// Like [`Publish::remove`], but `name` is always an item.
    pub fn remove_item(mut self, name: impl Into<String>) -> Self {
        let name = name.into();
        self.item_names.insert(name.clone());
        self.remove(name)
    }

    /// Chooses among the meanings of the names in [`Publish::set`] and [`Publish::remove`].
    pub fn lookup(mut self, lookup: Lookup) -> Self {
        self.lookup = lookup;
        self
    }

    fn change(mut self, path: String, value: Option<Bytes>) -> Self {
        if self.changes.get(&path).is_some_and(|earlier| *earlier != value) {
            self.contradiction =
                Some(format!("publication changes an item twice, keep one change path={path:?}"));
        }
        self.changes.insert(path, value);
        self
    }

    /// Removes all items that this publication does not set, except those that consist of encrypted secrets. Every name
    /// is then an item.
    pub fn replace(mut self) -> Self {
        self.options.replace = true;
        self
    }

    /// Changes the [schema](Config::set_schema) together with the items.
    pub fn schema(mut self, schema: Option<&str>) -> Self {
        self.schema =
            Some(schema.map(|text| folkmoot_text::decode_lossy(text.as_bytes()).into_owned().into()));
        self
    }

    /// Sets the public age keys to which the secrets of the namespace are encrypted, from this release on. With an empty
    /// list, they are stored in the clear again.
    ///
    /// Secrets that are already encrypted need the [key](Config::age_key_file), unless this publication replaces them.
    /// Earlier releases lose the secrets that they hold in the clear, and keep their ciphertexts until [`Config::purge`].
    pub fn recipients(mut self, recipients: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        self.recipients = Some(Recipients::parse(recipients));
        self
    }

    /// Asks the models of the running readers about a change of items. They never hold up a rollback.
    #[doc(hidden)]
    pub fn model_check(mut self, check: ModelCheck) -> Self {
        self.model_check = check;
        self
    }

    /// Describes the release in the history, in up to 4,096 bytes.
    pub fn message(mut self, message: impl Into<String>) -> Self {
        self.options.message = message.into();
        self
    }

    /// Publishes only to the readers with this label, until [`Config::promote`] or [`Config::abort`]. The label `id` is
    /// a reader's id. During a rollout, a publication adds its changes to it, or selects other readers for it.
    pub fn label(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        let name = name.into();
        let value = value.into();
        if self.options.labels.get(&name).is_some_and(|earlier| *earlier != value) {
            let text = "a reader must match all labels of a rollout, pass one value for each";
            self.contradiction = Some(format!("{text} label={name:?}"));
        }
        self.options.labels.insert(name, value);
        self
    }

    /// Like [`Publish::label`], for 1 to 100 percent of the readers. Their ids determine them.
    pub fn percent(mut self, percent: u8) -> Self {
        self.options.percent = Some(percent.into());
        self
    }

    /// Sets how many releases the namespace keeps from now on: 2 to 1,000, and 100 at first.
    pub fn keep(mut self, releases: u16) -> Self {
        self.options.keep = Some(releases.into());
        self
    }

    /// Makes the commit fail if any item in the namespace was changed after `revision`. Pass the revision returned by
    /// [`Config::items`].
    pub fn based_on(mut self, revision: i64) -> Self {
        self.options.based_on = Some(revision);
        self
    }

    /// Like [`Publish::based_on`], but any change counts, also one of the schema or of a rollout. So the commit does
    /// just what a [review](Publish::review) at this revision has shown.
    pub fn unchanged_since(mut self, revision: i64) -> Self {
        self.reviewed = Some(revision);
        self
    }

    /// Publishes the changes as a release, unless they change nothing. Returns a revision that has them.
    ///
    /// # Errors
    /// - [`InvalidConfig`](ErrorKind::InvalidConfig): an item cannot be parsed, conflicts with another item, or
    ///   violates the schema; or a secret cannot be encrypted.
    /// - [`Conflict`](ErrorKind::Conflict): an item was changed after the revision passed to [`Publish::based_on`],
    ///   or all 64 attempts raced with another writer.
    /// - [`FailedPrecondition`](ErrorKind::FailedPrecondition): this would change a running rollout's values or
    ///   readers without naming them;
    ///   or the recipients are not the [expected ones](Config::expect_recipients).
    /// - [`InvalidArgument`](ErrorKind::InvalidArgument): the publication is empty, has an invalid path, has two values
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
    #[doc(hidden)]
    pub async fn revision_and_release(self) -> Result<(i64, Option<Release>)> {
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
    #[doc(hidden)]
    pub async fn check_revertible(&self) -> Result<()> {
        if self.new_recipients().is_some() && self.changes_recipients(&self.config.snapshot().await?) {
            let why = "a rollback does not take back a change of the recipients, only wait for the readers";
            return Err(self.config.refusal(why));
        }
        Ok(())
    }

    /// Adds what the action implies in this namespace: a rollout that is taken back takes its schema with it.
    pub(super) fn completed(&self, snapshot: &Snapshot) -> Cow<'_, Self> {
        match &snapshot.replaced_schema {
            Some(schema) if !matches!(self.action, Action::Change | Action::Promote) => {
                Cow::Owned(Self { schema: Some(schema.clone()), ..self.clone() })
            }
            _ => Cow::Borrowed(self),
        }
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

    /// Writes the release, and makes room for it if it may. Returns false if the namespace has changed.
    async fn write_within_quota(
        &self,
        snapshot: &mut Snapshot,
        plan: &Plan,
        secrets: &BTreeSet<String>,
    ) -> Result<bool> {
        let mut eviction = None;
        loop {
            let withheld = self.recipients_after(snapshot).map(|_| self.secrets(snapshot));
            let written = match self.config.record_outside(snapshot, withheld.as_ref()).await {
                Ok(true) => self.write(snapshot, plan.clone(), secrets.clone()).await,
                other => other,
            };
            let error = match written {
                Err(error) if exceeds_quota(&error) => error,
                written => return written,
            };

            let eviction = eviction.get_or_insert_with(|| self.eviction(snapshot, plan));
            if !eviction.advance(&self.config, snapshot).await? {
                let text = "release does not fit, and kept releases count too (a lower keep deletes them)";
                return Err(Error::new(error.kind(), format!("{text}: {}", error.message())));
            }

            // The eviction has deleted releases, so read again. The plan holds unless another writer has interfered.
            let fresh = self.config.snapshot().await?;
            if fresh.head_revision != snapshot.head_revision || fresh.items != snapshot.items {
                return Ok(false);
            }
            *snapshot = fresh;
        }
    }

    /// Returns the old releases that a new release may delete.
    ///
    /// A rollback or an abort may delete more, because a return to working values matters more than the history. Other
    /// releases delete only those that they expire.
    fn eviction(&self, snapshot: &Snapshot, plan: &Plan) -> Eviction {
        let Snapshot { ledger, head, .. } = snapshot;
        if matches!(plan.kind, ReleaseKind::Rollback | ReleaseKind::Abort) {
            let target = plan.restored.or_else(|| ledger.previous(head.oldest));
            return Eviction::around(snapshot, target.unwrap_or(head.release));
        }

        let oldest = oldest_kept_release(head, ledger.last() + 1, self.keep_after(head));
        // The release may still fail, and a rollback must then remain possible.
        let rollback_target = ledger.previous(head.oldest).unwrap_or(oldest);
        Eviction::before(snapshot, oldest.min(rollback_target))
    }

    /// Returns the rollout that the options request, if any. [`Self::write`] sets the number of its release.
    fn rollout(&self) -> Option<Rollout> {
        let PublishOptions { labels, percent, .. } = &self.options;
        if percent.is_none() && labels.is_empty() {
            return None;
        }
        Some(Rollout { release: 0, labels: labels.clone(), percent: *percent })
    }

    /// Returns the namespace's setting for the number of kept releases, after this publication.
    fn keep_after(&self, head: &Head) -> Option<i64> {
        self.options.keep.or(head.keep)
    }

    /// Returns the namespace's schema after this publication: the new one, or else the stored one; `None` if it has
    /// none.
    pub(super) fn schema_after<'a>(&'a self, snapshot: &'a Snapshot) -> Option<&'a Bytes> {
        self.schema.as_ref().unwrap_or(&snapshot.schema).as_ref()
    }

    /// Returns the secrets before and after this publication. Each result has its own budget of work.
    pub(super) fn secrets(&self, snapshot: &Snapshot) -> Secrets {
        snapshot.secrets(self.schema.as_ref().and_then(Option::as_ref))
    }

    fn new_recipients(&self) -> Option<&Recipients> {
        self.recipients.as_ref()?.as_ref().ok()
    }

    /// Returns the stored form of the recipients after this publication; `None` if there are none.
    fn recipients_after(&self, snapshot: &Snapshot) -> Option<Bytes> {
        match self.new_recipients() {
            Some(new) => new.encode().map(Bytes::from),
            None => snapshot.recipients.clone(),
        }
    }

    fn changes_recipients(&self, snapshot: &Snapshot) -> bool {
        let is_unreleased =
            self.new_recipients().is_some_and(|new| new.fingerprint() != snapshot.head.recipients);
        is_unreleased || self.recipients_after(snapshot) != snapshot.recipients
    }

    /// Checks the builder's arguments, as far as that is possible without the store.
    pub(super) fn check_arguments(&self) -> Result<()> {
        if let Some(contradiction) = &self.contradiction {
            return Err(Error::invalid(contradiction.clone()));
        }
        if let Some(Err(error)) = &self.recipients {
            return Err(error.clone());
        }

        let PublishOptions { message, replace, percent, keep, .. } = &self.options;
        check_range("percent", *percent, 1, 100)?;
        check_range("keep", *keep, KEEP_MIN, KEEP_MAX)?;
        check_range("message_bytes", Some(message.len() as i64), 0, MESSAGE_BYTES_MAX as i64)?;

        let has_effect = self.schema.is_some()
            || self.recipients.is_some()
            || self.rollout().is_some()
            || !matches!(self.action, Action::Change);
        if self.changes.is_empty() && (*replace || !has_effect) {
            return Err(Error::invalid("publication must have an item count=0"));
        }

        if *replace && self.lookup.is_always_path() {
            return Err(Error::invalid("a replacement takes whole items, omit kind and profile"));
        }

        // A replacement may repeat any number of unchanged items.
        if *replace {
            return Ok(());
        }
        Self::check_size(&self.changes)?;

        // Only the stored items show whether any other name is an item or a path.
        let mut items = self.changes.clone();
        items.retain(|name, _| self.item_names.contains(name) || self.lookup.is_always_item(name));
        self.check_changes(&items)
    }

    /// Checks that the changes fit into one transaction.
    fn check_size(changes: &Changes) -> Result<()> {
        let count = changes.len();
        let bytes = changes.iter().map(|(path, value)| size_bytes(path, value)).sum::<usize>();
        if count > ITEMS_MAX || bytes > CHANGE_BYTES_MAX {
            let largest = changes
                .iter()
                .max_by_key(|(path, value)| size_bytes(path, value))
                .map_or("", |(path, _)| path);
            return Err(Error::invalid(format!(
                "publication exceeds the {ITEMS_MAX} items or {CHANGE_BYTES_MAX} bytes that one transaction holds, \
                 split it count={count} bytes={bytes} largest={largest:?}"
            )));
        }
        Ok(())
    }

    /// Checks that the changes fit into one transaction, and that each new item has a valid path and can be parsed.
    fn check_changes(&self, changes: &Changes) -> Result<()> {
        Self::check_size(changes)?;
        for (path, value) in changes {
            if let Some(value) = value {
                self.config.key(path)?;
                item::parse(path, value, item::Reading::Default)?;
            }
        }
        Ok(())
    }

    /// Returns the checked plan with the items to store, and the places of the secrets; `None` if nothing would change.
    ///
    /// Each release and each preview passes here, so no secret reaches a namespace with recipients in the clear (CF-24).
    pub(super) async fn prepare(&self, snapshot: &Snapshot) -> Result<Option<(Plan, BTreeSet<String>)>> {
        let mut plan = self.plan(snapshot).await?;
        self.check_new_names(snapshot, &plan)?;
        let mut secrets = None;
        let chosen = ChosenCiphertexts::default();

        // An abort stores no value, and must work in any state.
        if plan.kind != ReleaseKind::Abort {
            let recipients = self.config.trusted_recipients(snapshot, self.new_recipients())?;
            let has_ciphertext = || plan.items.iter().any(|(path, value)| Secrets::is_encrypted(path, value));
            if !recipients.is_empty() || snapshot.recipients.is_some() || has_ciphertext() {
                secrets =
                    Some(Box::pin(self.check_and_encrypt(snapshot, &mut plan, recipients, &chosen)).await?);
            }
        }

        if let Some(items) = plan.staged.take() {
            let chosen = secrets.is_some().then_some(&chosen);
            plan.staged = Some(Box::pin(self.prepare_staged(snapshot, &plan, items, chosen)).await?);
        }

        if !self.has_effect(snapshot, &plan)? {
            return Ok(None);
        }
        let secrets = match secrets {
            Some(secrets) => secrets,
            None => self.check(snapshot, &plan).await?,
        };
        if let Some(release) = plan.restored.filter(|release| snapshot.ledger.is_purged(*release)) {
            self.refuse_masks(snapshot, &plan)?;
            encryption::refuse_purged(&plan.items, &snapshot.items)?;
            tracing::warn!(
                release,
                "secrets of the release were purged, the rollback keeps the current ones"
            );
        }
        self.check_misplaced_secrets(snapshot, &plan)?;
        Ok(Some((plan, secrets)))
    }

    /// Checks the items for the readers of the running rollout, and returns them as they're stored. They differ from
    /// the prepared ones of `main` only where the rollout has staged an item. `chosen` has the ciphertexts of `main`,
    /// if that has passed through the encryption.
    async fn prepare_staged(
        &self,
        snapshot: &Snapshot,
        main: &Plan,
        items: Items,
        chosen: Option<&ChosenCiphertexts>,
    ) -> Result<Items> {
        let staged = snapshot.staged.keys().map(|path| (path.clone(), items.get(path).cloned())).collect();
        let items = ledger::changed(main.items.clone(), &staged);
        let mut plan =
            Plan { kind: ReleaseKind::Promote, restored: None, items, rollout: None, staged: None };
        if let Some(chosen) = chosen {
            let recipients = self.config.trusted_recipients(snapshot, self.new_recipients())?;
            self.check_and_encrypt(snapshot, &mut plan, recipients, chosen).await?;
        } else {
            self.check(snapshot, &plan).await?;
        }
        Ok(plan.items)
    }

    /// Looks for new values that are named like a secret, but aren't one. A new schema or new recipients check all
    /// values. With recipients, a change fails unless the value may be meant to be public.
    fn check_misplaced_secrets(&self, snapshot: &Snapshot, plan: &Plan) -> Result<()> {
        const WHY: &str = "value is named like a secret, but the schema doesn't mark this path, so it would be stored \
                           in the clear; mark it, or to put a file at the root, name it _ as in _.yaml";
        let Some(schema) = self.schema_after(snapshot) else { return Ok(()) };
        let checks_all = snapshot.schema.as_ref() != Some(schema) || self.changes_recipients(snapshot);
        let checked = if checks_all { &Items::new() } else { &snapshot.items };
        let is_strict = matches!(self.action, Action::Change) && self.recipients_after(snapshot).is_some();

        let found = misplaced::find(schema, &self.secrets(snapshot), &plan.items, checked);
        for Misplaced { may_be_public, item, path } in found {
            if is_strict && !may_be_public {
                let text = format!(
                    "{WHY}; if it's public, list it in the schema's properties item={item:?} path={path:?}"
                );
                return Err(Error::new(ErrorKind::InvalidConfig, text));
            }
            tracing::warn!(item, path, "{}", WHY.replace("would be", "is"));
        }
        Ok(())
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

    /// Checks the names and the keys that the plan creates. A rollback or a promotion only repeats names of earlier releases.
    fn check_new_names(&self, snapshot: &Snapshot, plan: &Plan) -> Result<()> {
        if !matches!(self.action, Action::Change) {
            return Ok(());
        }
        if snapshot.ledger.0.is_empty() {
            check_new_name("namespace", &self.config.namespace)?;
        }

        for (path, value) in
            plan.items.iter().filter(|(path, value)| snapshot.items.get(*path) != Some(*value))
        {
            invisible::check(path, value)?;
        }
        let mut new_items = plan.items.keys().filter(|path| !snapshot.items.contains_key(*path));
        new_items.try_for_each(|path| check_new_name("item", path))
    }

    /// Completes the plan with the stored secrets that it does not supply, checks it while the supplied ones are in the
    /// clear, and encrypts those. Returns the places of the secrets.
    async fn check_and_encrypt(
        &self,
        snapshot: &Snapshot,
        plan: &mut Plan,
        recipients: Recipients,
        chosen: &ChosenCiphertexts,
    ) -> Result<BTreeSet<String>> {
        let config = &self.config;
        if !recipients.is_empty() && Secrets::new(self.schema_after(snapshot), BTreeSet::new()).is_empty() {
            return Err(config.refusal(
                "namespace would have recipients, but no schema that marks a secret to encrypt; mark one with \
                 \"writeOnly\": true, or delete the recipients",
            ));
        }
        if plan.rollout.is_some() && plan.staged.is_none() {
            self.check_other_readers(snapshot, plan, &recipients)?;
        }

        let continues_rollout = matches!(plan.kind, ReleaseKind::Rollout | ReleaseKind::Promote);
        let stored = if continues_rollout { snapshot.items_with_staged() } else { snapshot.items.clone() };
        if self.options.replace {
            let mut kept = stored.clone();
            kept.retain(|path, _| self.changes.get(path) != Some(&None));
            encryption::keep_omitted(&mut plan.items, &kept, &self.secrets(snapshot))?;
        }
        encryption::fill_masks(&mut plan.items, &stored, &self.secrets(snapshot))?;
        self.refuse_masks(snapshot, plan)?;
        let places = self.check(snapshot, plan).await?;

        let items = plan.items.clone();
        let secrets = self.secrets(snapshot);
        let sets_recipients = self.changes_recipients(snapshot);
        let may_encrypt = !config.keys.is_ciphertext_only;
        let expected = recipients.clone();
        let binding = config.binding();
        let chosen = chosen.clone();
        let encrypt = move |keyring: &Keyring| {
            let encryption = Encryption {
                binding: &binding,
                recipients: &recipients,
                sets_recipients,
                keyring,
                may_encrypt,
                stored: &stored,
                chosen: &chosen,
            };
            encryption.apply(items, &secrets)
        };
        // An unbound ciphertext may have been copied from another namespace, so no routine step binds one.
        let accepts_unbound = self.recipients.is_some() || matches!(self.action, Action::Rollback(Some(_)));
        let keys = KeyOptions { accepts_unbound, ..config.keys.clone() };
        plan.items = keys.with_keyring(&config.client, encrypt).await?;

        // Ciphertexts are larger than their values.
        self.check_changes(&ledger::difference(&snapshot.items, &plan.items))?;
        if !encryption::violations(&config.binding(), &plan.items, &self.secrets(snapshot), &expected)?
            .is_empty()
        {
            return Err(Error::internal("a secret was not encrypted, and nothing was published"));
        }
        Ok(places)
    }

    /// Fails if a release during a rollout would leave a secret unencrypted in the items that it cannot change.
    fn check_other_readers(&self, snapshot: &Snapshot, plan: &Plan, recipients: &Recipients) -> Result<()> {
        let mut states = vec![snapshot.items.clone()];
        if plan.kind != ReleaseKind::Rollout {
            states.push(snapshot.items_with_staged());
        }

        for items in &states {
            if let Some((path, _)) =
                encryption::violations(&self.config.binding(), items, &self.secrets(snapshot), recipients)?
                    .pop_first()
            {
                let text =
                    "a stored secret must be encrypted for all readers, publish without a rollout first";
                return Err(self.config.refusal(&format!("{text} item={path:?}")));
            }
        }
        Ok(())
    }

    /// Fails if a changed item has a mask in place of any part of a secret.
    fn refuse_masks(&self, snapshot: &Snapshot, plan: &Plan) -> Result<()> {
        let secrets = self.secrets(snapshot);
        for (path, value) in
            plan.items.iter().filter(|(path, value)| snapshot.items.get(*path) != Some(*value))
        {
            if let Some(leaf) = secrets.leaves(path, value)?.iter().find(|leaf| leaf.is_mask()) {
                let why = leaf.error(
                    "secret is *** or was purged, and no ciphertext is stored in its place; publish the item with \
                     the secret",
                );
                return Err(Error::new(ErrorKind::InvalidConfig, format!("{why} item={path:?}")));
            }
        }
        Ok(())
    }

    /// Returns whether the plan needs a release. Fails for a rollout that changes no item.
    fn has_effect(&self, snapshot: &Snapshot, plan: &Plan) -> Result<bool> {
        if plan.items != snapshot.items || !matches!(self.action, Action::Change) {
            return Ok(true);
        }
        if plan.kind == ReleaseKind::Rollout {
            return Err(self.config.refusal("rollout would change no item"));
        }

        let changes_schema = self.schema_after(snapshot) != snapshot.schema.as_ref();
        let changes_keep = self.keep_after(&snapshot.head) != snapshot.head.keep;
        Ok(changes_schema || changes_keep || self.changes_recipients(snapshot))
    }

    /// Returns the effect of the action on `snapshot`, before any encryption.
    async fn plan(&self, snapshot: &Snapshot) -> Result<Plan> {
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
                    .refusal("no earlier release with other items is kept")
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
                invisible::check(path, value.as_deref().unwrap_or_default())?;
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

    /// Checks all items that a reader can receive afterwards. Returns the places of the secrets.
    async fn check(&self, snapshot: &Snapshot, plan: &Plan) -> Result<BTreeSet<String>> {
        let changes = ledger::difference(&snapshot.items, &plan.items);
        self.check_changes(&changes)?;
        let changed_paths: Vec<_> = changes.keys().map(String::as_str).collect();
        tree::check(&plan.items, &changed_paths)?;

        let schema = self.schema_after(snapshot);
        // An abort must work even if a change from outside has violated the schema.
        if let Some(schema) = schema
            && plan.kind != ReleaseKind::Abort
        {
            let mut states = states_to_check(snapshot, plan, schema);
            // Recipients must be able to precede the first items, which a schema may require.
            if self.recipients.is_some() && self.changes.is_empty() {
                states.retain(|items| !items.is_empty());
            }
            let check = schema::check(schema.clone(), states);
            runtime::within(&self.config.client.connections()?.handle, check).await?;
        }

        snapshot.secrets(schema).check_unmasked(&changes)?;
        let old_and_new_schema = snapshot.schema.iter().chain(self.schema.iter().flatten());
        let secrets = Secrets::new(old_and_new_schema, BTreeSet::new());
        Ok(secrets.places(snapshot.items.iter().chain(&plan.items)))
    }

    /// Commits the planned release in one transaction. Returns false if the namespace has changed since `snapshot`.
    async fn write(&self, snapshot: &mut Snapshot, plan: Plan, secrets: BTreeSet<String>) -> Result<bool> {
        let Plan { kind, restored, items, rollout, staged } = plan;
        let config = &self.config;
        let number = snapshot.ledger.last() + 1;
        let changes = ledger::difference(&snapshot.items, &items);

        let keep = self.keep_after(&snapshot.head);
        let oldest = oldest_kept_release(&snapshot.head, number, keep);
        let new_recipients = self.new_recipients().filter(|_| self.changes_recipients(snapshot));
        let recipients = new_recipients.map_or(snapshot.head.recipients.clone(), Recipients::fingerprint);
        let has_secrets = !self.secrets(snapshot).is_empty();
        let mut head =
            Head { release: number, oldest, keep, rollout, recipients, has_secrets, ..snapshot.head.clone() };

        let mut ops = Vec::new();
        match &mut head.rollout {
            // The items stay as they are, because only the readers of the rollout receive the changes.
            Some(rollout) if kind == ReleaseKind::Rollout => {
                head.release = snapshot.head.release;
                rollout.release = number;
                ops.push(Put::new(config.own_key(STAGED)?, ledger::encode_values(&changes)).into());
            }
            // A running rollout keeps its staged values.
            Some(_) if staged.is_none() => {}
            _ => {
                let staged = staged.map(|staged| ledger::encode_values(&ledger::difference(&items, &staged)));
                ops.push(put_or_delete(config.own_key(STAGED)?, staged.map(Bytes::from)));
                for (path, value) in &changes {
                    ops.push(put_or_delete(items_prefix(&config.namespace) + path, value.clone()));
                }
            }
        }

        // An abort needs the schema that a rollout replaces, until the rollout ends or someone sets a schema for all.
        let changes_schema = self.schema_after(snapshot) != snapshot.schema.as_ref();
        let is_kept = snapshot.replaced_schema.is_some();
        if kind == ReleaseKind::Rollout && !is_kept {
            let replaced = changes_schema.then(|| snapshot.schema.clone().unwrap_or_default());
            ops.push(put_or_delete(config.own_key(REPLACED_SCHEMA)?, replaced));
        } else if kind != ReleaseKind::Rollout && is_kept && (head.rollout.is_none() || changes_schema) {
            ops.push(Delete::new(config.own_key(REPLACED_SCHEMA)?).into());
        }
        let states = new_states(snapshot, &mut head, kind, &items);
        for (track, value) in &states {
            ops.push(put_or_delete(config.own_key(track.key_name())?, value.clone()));
        }
        if let Some(schema) = &self.schema {
            ops.push(put_or_delete(config.own_key(SCHEMA)?, schema.clone()));
        }
        if let Some(recipients) = new_recipients {
            ops.push(put_or_delete(config.own_key(RECIPIENTS)?, recipients.encode().map(Bytes::from)));
        }

        let target = match (restored, new_recipients) {
            (Some(number), _) => number.to_string(),
            (None, Some(new)) if new.is_empty() => "no recipients".to_owned(),
            (None, Some(new)) => format!("recipients {}", new.fingerprint().unwrap_or_default()),
            (None, None) => self.rollout().as_ref().map(Rollout::describe).unwrap_or_default(),
        };
        let time_ms = config.client.checked_now_ms(config.own_key(SCHEMA)?.as_ref()).await?;
        let record = Record {
            kind,
            target,
            time_ms: Some(time_ms),
            author: self.stated_author()?,
            message: self.options.message.clone(),
            changes: ledger::digests(&changes),
            changes_recipients: new_recipients.is_some(),
            secrets,
            ..Record::default()
        };
        if !config.append(snapshot, head, number, record, &changes, ops).await? {
            return Ok(false);
        }

        for (track, value) in states {
            snapshot.states[track as usize] = value.map(|value| KeyValue { value, ..KeyValue::default() });
        }
        Ok(true)
    }

    /// Returns the author for the record: the client's option, or else one from the login and the environment.
    fn stated_author(&self) -> Result<String> {
        let connections = self.config.client.connections()?;
        if let Some(author) = &connections.options.author {
            return Ok(author.clone());
        }
        Ok(environment::author(connections.user()))
    }
}

/// Returns whether the stable release has other items, and the same recipients.
fn can_return_to_stable(snapshot: &Snapshot) -> bool {
    let Snapshot { ledger, head, items, .. } = snapshot;
    let has_same_recipients = ledger.0.range(head.stable + 1..).all(|(_, record)| !record.changes_recipients);
    head.stable > 0 && has_same_recipients && !ledger.has_items(head.stable, items)
}

/// Returns the sets of items that must match `schema`.
fn states_to_check(snapshot: &Snapshot, plan: &Plan, schema: &Bytes) -> Vec<Items> {
    let is_new_schema = snapshot.schema.as_ref() != Some(schema);
    // A new schema applies to all readers, so it must also match the items that this release leaves in use.
    let mut states = match plan.kind {
        ReleaseKind::Schema if is_new_schema => vec![snapshot.items.clone(), snapshot.items_with_staged()],
        ReleaseKind::Rollout if is_new_schema => vec![snapshot.items.clone()],
        _ => Vec::new(),
    };
    // A schema may precede the first items.
    states.retain(|items| !items.is_empty());

    if plan.kind != ReleaseKind::Schema {
        states.push(plan.items.clone());
    }
    states.dedup();
    states
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(release: i64, oldest: i64) -> Head {
        Head { release, oldest, ..Head::default() }
    }

    #[test]
    fn the_newest_releases_are_kept() {
        assert_eq!(oldest_kept_release(&head(99, 0), 100, None), 0);
        assert_eq!(oldest_kept_release(&head(100, 0), 101, None), 2);
        assert_eq!(oldest_kept_release(&head(9, 0), 10, Some(3)), 8);
    }

    #[test]
    fn a_stored_keep_outside_its_limits_counts_as_the_limit() {
        assert_eq!(oldest_kept_release(&head(20, 0), 10, Some(0)), 9);
        assert_eq!(oldest_kept_release(&head(1999, 0), 2000, Some(i64::MAX)), 1001);
    }

    #[test]
    fn the_steps_of_a_rollout_do_not_expire_the_running_release() {
        assert_eq!(oldest_kept_release(&head(4, 0), 10, Some(3)), 4);
    }

    #[test]
    fn a_larger_keep_does_not_bring_back_expired_releases() {
        assert_eq!(oldest_kept_release(&head(9, 7), 10, Some(100)), 7);
    }
}

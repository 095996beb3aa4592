//! The builder of a publication, and the settings that a namespace has after it.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use folkmoot_formats::tree::Changes;

use super::advice::ModelCheck;
use crate::error::Result;
use crate::recipes::config::namespace::{Config, SCHEMA};
use crate::recipes::config::paths::Lookup;
use crate::recipes::config::releases::history::Snapshot;
use crate::recipes::config::releases::ledger::{Head, Rollout};
use crate::recipes::config::secrets::cipher::Recipients;
use crate::recipes::config::secrets::masking::Secrets;

/// Options of a publication as one record, for language bindings. [`Publish`] describes them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
#[allow(missing_docs)]
pub struct PublishOptions {
    pub based_on: Option<i64>,
    pub message: String,
    pub replace: bool,
    pub labels: BTreeMap<String, String>,
    pub percent: Option<i64>,
    pub keep: Option<i64>,
}

#[derive(Clone, Copy)]
pub(super) enum Action {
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
    pub(super) action: Action,
    /// New values by item or by dotted path.
    pub(super) changes: Changes,
    /// The names in `changes` that are items, whatever `lookup` says.
    pub(super) item_names: BTreeSet<String>,
    pub(super) lookup: Lookup,
    /// A new schema, or its removal.
    pub(super) schema: Option<Option<Bytes>>,
    /// New recipients, or the fault in their list.
    pub(super) recipients: Option<Result<Recipients>>,
    pub(super) options: PublishOptions,
    /// The revision after which nothing may have changed.
    pub(super) reviewed: Option<i64>,
    /// The revision at which a copy has read its source.
    pub(super) source_revision: Option<i64>,
    /// Describes two calls of the builder that cannot both take effect.
    pub(super) contradiction: Option<String>,
    pub(super) model_check: ModelCheck,
}

/// Omits the values, which may be secrets.
impl std::fmt::Debug for Publish {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Publish").field("namespace", &self.config.namespace).finish_non_exhaustive()
    }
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

    /// Starts a rollback, a promotion or an abort, to [review](Publish::review) it before it's committed.
    pub fn action(&self, action: ReleaseAction) -> Publish {
        let action = match action {
            ReleaseAction::Rollback(to) => Action::Rollback(to),
            ReleaseAction::Promote => Action::Promote,
            ReleaseAction::Abort => Action::Abort,
        };
        Publish { action, ..self.publish() }
    }

    /// Returns the JSON Schema of the namespace.
    pub async fn schema(&self) -> Result<Option<String>> {
        Ok(self.client.get(self.own_key(SCHEMA)?).await?.first().map(|kv| kv.value_text().into_owned()))
    }
}

impl Publish {
    /// Replaces all options.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn options(mut self, options: PublishOptions) -> Self {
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
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) fn model_check(mut self, check: ModelCheck) -> Self {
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

    /// Adds what the action implies in this namespace: a rollout that is taken back takes its schema with it.
    pub(super) fn completed(&self, snapshot: &Snapshot) -> Cow<'_, Self> {
        match &snapshot.replaced_schema {
            Some(schema) if !matches!(self.action, Action::Change | Action::Promote) => {
                Cow::Owned(Self { schema: Some(schema.clone()), ..self.clone() })
            }
            _ => Cow::Borrowed(self),
        }
    }

    /// Returns the rollout that the options request, if any. [`Self::write`] sets the number of its release.
    pub(super) fn rollout(&self) -> Option<Rollout> {
        let PublishOptions { labels, percent, .. } = &self.options;
        if percent.is_none() && labels.is_empty() {
            return None;
        }
        Some(Rollout { release: 0, labels: labels.clone(), percent: *percent })
    }

    /// Returns the namespace's setting for the number of kept releases, after this publication.
    pub(super) fn keep_after(&self, head: &Head) -> Option<i64> {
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

    pub(super) fn new_recipients(&self) -> Option<&Recipients> {
        self.recipients.as_ref()?.as_ref().ok()
    }

    /// Returns the stored form of the recipients after this publication; `None` if there are none.
    pub(super) fn recipients_after(&self, snapshot: &Snapshot) -> Option<Bytes> {
        match self.new_recipients() {
            Some(new) => new.encode().map(Bytes::from),
            None => snapshot.recipients.clone(),
        }
    }

    pub(super) fn changes_recipients(&self, snapshot: &Snapshot) -> bool {
        let is_unreleased =
            self.new_recipients().is_some_and(|new| new.fingerprint() != snapshot.head.recipients);
        is_unreleased || self.recipients_after(snapshot) != snapshot.recipients
    }
}

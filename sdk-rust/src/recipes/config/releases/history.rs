//! Reads the releases of a namespace.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use folkmoot_formats::limits::record_bytes;
use folkmoot_formats::tree::{Changes, Items};
use serde::Serialize;

use super::ledger::{self, Head, Ledger, Manifest, Record, ReleaseKind, Verdict};
use super::states::Track;
use super::writer::{Writer, writers};
use crate::environments;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Get, KeyValue, Txn};
use crate::pages::too_large;
use crate::recipes::config::namespace::{
    Config, HEAD, RECIPIENTS, RECORDS, REPLACED_SCHEMA, SCHEMA, STAGED, VALUES, is_plain, items_of,
    items_prefix,
};
use crate::recipes::config::rules::{self, ReleaseState};
use crate::recipes::config::secrets::cipher::Keyring;
use crate::recipes::config::secrets::masking::{ItemChange, Secrets};
use crate::recipes::config::secrets::{encryption, promotion};
use crate::table::ENTRY_BYTES;

/// Most items whose time and author are looked up for one change from outside.
const OUTSIDE_LOOKUPS_MAX: usize = 8;

/// One numbered change of a configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct Release {
    /// Position in the history of the namespace, from 1.
    pub number: i64,
    /// Cause of the release.
    pub kind: ReleaseKind,
    /// The readers of a rollout, such as `zone=eu 10%`, or the release that a rollback restored; else empty.
    pub target: String,
    /// Time of the release, in milliseconds since 1970. A change from outside has none on etcd.
    pub time_ms: Option<i64>,
    /// The user that the store has authenticated. Without a login, and on etcd, the stated author.
    pub author: String,
    /// Beside an authenticated author: `FOLKMOOT_AUTHOR` of the publisher, or `user@host`. Else empty.
    pub stated_author: String,
    /// The publisher's description.
    pub message: String,
    /// Paths of the changed items.
    pub paths: Vec<String>,
    /// Revision of the store that contains the release.
    pub revision: i64,
    /// What the readers have found out about it.
    pub state: ReleaseState,
    /// Id of the reader that has rejected it; else empty.
    pub rejected_by: String,
    /// That reader's reason.
    pub reason: String,
}

impl Release {
    pub(crate) fn of(number: i64, record: Record) -> Self {
        let Record { kind, target, time_ms, author, message, changes, revision, .. } = record;
        Self {
            number,
            kind,
            target,
            time_ms,
            author,
            stated_author: String::new(),
            message,
            paths: changes.into_keys().collect(),
            revision,
            state: ReleaseState::Pending,
            rejected_by: String::new(),
            reason: String::new(),
        }
    }

    /// Sets the author, and keeps the one from the record as the stated author.
    pub(crate) fn replace_author(&mut self, author: String) {
        self.stated_author = std::mem::replace(&mut self.author, author);
    }
}

/// A namespace at one revision, without the values of its releases.
pub(crate) struct Snapshot {
    pub revision: i64,
    pub head: Head,
    /// Mod revision of the head; 0 if there is none.
    pub head_revision: i64,
    /// The state key of each [`Track`].
    pub states: [Option<KeyValue>; 2],
    pub items: Items,
    /// Revision of the last put of an item, or of the last publication that changed one.
    pub changed_revision: i64,
    pub staged: Changes,
    pub schema: Option<Bytes>,
    /// The schema before the running rollout, if that has changed it.
    pub replaced_schema: Option<Option<Bytes>>,
    /// The stored list, which may be damaged.
    pub recipients: Option<Bytes>,
    /// The stored records, followed by one for `outside`.
    pub ledger: Ledger,
    /// The changes from outside that no stored record has.
    pub outside: Changes,
}

impl Snapshot {
    pub fn state_key(&self, track: Track) -> Option<&KeyValue> {
        self.states[track as usize].as_ref()
    }

    pub fn verdict(&self, track: Track) -> Verdict {
        track.verdict(&self.head, self.head_revision, self.state_key(track))
    }

    /// Returns the states of the releases in use, by number.
    pub fn verdicts(&self) -> BTreeMap<i64, Verdict> {
        let verdict = |track: Track| Some((track.release(&self.head)?, self.verdict(track)));
        Track::ALL.into_iter().filter_map(verdict).collect()
    }

    /// Returns a release of the ledger, with its state.
    pub fn release(&self, number: i64) -> Release {
        let recorded =
            || self.ledger.0.values().rev().find_map(|record| record.verdicts.get(&number)).cloned();
        let Verdict { state, failure } =
            self.verdicts().remove(&number).or_else(recorded).unwrap_or_default();
        // The state key of a stable release also takes the failure of a plain put that follows it.
        let failure = failure.filter(|_| state != ReleaseState::Stable).unwrap_or_default();
        Release {
            // The stable release can outlast the record that has its verdict.
            state: if number == self.head.stable { ReleaseState::Stable } else { state },
            rejected_by: failure.reader,
            reason: failure.reason,
            ..Release::of(number, self.ledger.0[&number].clone())
        }
    }

    /// Replaces a rollback's target by the stable release if the target has failed, unless that changes nothing.
    pub fn stable_if_failed(&self, number: i64) -> i64 {
        let stable = self.head.stable;
        let has_failed =
            self.ledger.0.contains_key(&number) && self.release(number).state == ReleaseState::Failed;
        if has_failed && stable > 0 && !self.ledger.has_items(stable, &self.items) { stable } else { number }
    }

    /// Returns the last kept release that was stable with other items than the stable one.
    ///
    /// There is none after a plain put, which a return would silently undo.
    pub fn previous_stable(&self) -> Option<i64> {
        if !self.outside.is_empty() || self.head.stable == 0 {
            return None;
        }
        let stable = self.ledger.items_after(self.head.stable);
        let earlier = self.ledger.0.range(self.head.oldest.min(self.head.stable)..self.head.stable).rev();
        let mut since_put = earlier.take_while(|(_, record)| record.kind != ReleaseKind::Outside);
        let is_choice = |number: i64| {
            self.release(number).state == ReleaseState::Stable && self.ledger.items_after(number) != stable
        };
        since_put
            .find(|(number, record)| record.kind != ReleaseKind::Rollout && is_choice(**number))
            .map(|(number, _)| *number)
    }

    fn is_kept(&self, number: i64) -> bool {
        number >= self.head.oldest || (number > 0 && number == self.head.stable)
    }

    /// Returns the items of a release. Release 0 is the empty namespace.
    pub fn manifest(&self, number: i64) -> Result<Manifest<'_>> {
        // A partial record is continued by the next one, so its state never existed.
        let is_whole = match self.ledger.0.get(&number) {
            Some(record) => !record.is_partial,
            None => number == 0,
        };
        if !self.is_kept(number) || !is_whole {
            let newest = self.ledger.last();
            let oldest = self.head.oldest.max(1).min(newest);
            let text = "release does not exist or is no longer kept";
            let text = format!("{text} release={number} oldest={oldest} newest={newest}");
            return Err(Error::new(ErrorKind::NotFound, text));
        }
        Ok(self.ledger.manifest(number))
    }

    /// Returns the items that the readers of the rollout receive.
    pub fn items_with_staged(&self) -> Items {
        ledger::changed(self.items.clone(), &self.staged)
    }

    /// Returns the secrets of the stored schema, of `new_schema`, and of the kept releases.
    pub fn secrets(&self, new_schema: Option<&Bytes>) -> Secrets {
        Secrets::new(self.schema.iter().chain(new_schema), self.secret_places().collect())
    }

    /// Returns the JSON pointers that the kept releases have recorded as secrets, and those of the ciphertexts in use.
    pub fn secret_places(&self) -> impl Iterator<Item = String> {
        let mut encrypted = Vec::new();
        for (path, value) in &self.items {
            encrypted
                .extend(encryption::ciphertexts(path, Some(value)).into_keys().map(|place| place.pointer));
        }
        let records = self.ledger.0.iter().filter(|(number, _)| self.is_kept(**number));
        records.flat_map(|(_, record)| record.secrets.iter().cloned()).chain(encrypted)
    }
}

/// Returns the items that differ, with their `secrets` hidden.
fn item_changes(old: &Items, new: &Items, secrets: &Secrets) -> Vec<ItemChange> {
    let mut changes = Vec::new();
    for path in ledger::difference(old, new).into_keys() {
        let before = old.get(&path).map(Bytes::as_ref);
        let after = new.get(&path).map(Bytes::as_ref);
        changes.push(secrets.change(&path, before, after));
    }
    changes
}

/// Returns the revision of the last put of an item, or of the last publication that changed one; 0 if there is none.
fn last_change(ledger: &Ledger, items: &[KeyValue]) -> i64 {
    let publications =
        ledger.0.values().filter(|record| record.kind != ReleaseKind::Outside && !record.changes.is_empty());
    let published = publications.map(|record| record.revision);
    let put = items.iter().map(|kv| kv.mod_revision);
    published.chain(put).max().unwrap_or(0)
}

/// Returns the oldest release whose state is complete, which can be later than the one that the head states.
fn oldest_complete_release(ledger: &Ledger, head: &Head) -> i64 {
    let last = ledger.last();
    let stated = head.oldest.min(last);
    // A state before a missing record may be incomplete.
    let last_gap = (1..last).rfind(|number| !ledger.0.contains_key(number));
    let after_gaps = last_gap.map_or(0, |gap| gap + 1);
    stated.max(after_gaps)
}

impl Config {
    /// Reads which values are secret: those that the schema marks, or has marked in a kept release.
    pub async fn secrets(&self) -> Result<Secrets> {
        if !is_plain(&self.namespace) {
            return Ok(self.snapshot().await?.secrets(None));
        }

        // A prefix of plain keys has no schema, but it may cover the stored keys of namespaces: `config/` those of all,
        // and `config/NAME` those of one. Their secrets have other places in that form, so any secret hides all values.
        if environments::PREFIX.starts_with(&self.namespace) {
            return Ok(Secrets::all());
        }
        let (client, prefix) = match environments::split(self.namespace.as_bytes()) {
            Some((name, rest)) => {
                let prefix = str::from_utf8(rest).ok().filter(|rest| !rest.is_empty()).unwrap_or("config/");
                (self.client.namespace(environments::prefix_of(name)?), prefix)
            }
            None => (self.client.clone(), self.namespace.as_str()),
        };

        let covered = match prefix.strip_prefix("config/").and_then(|rest| rest.split('/').next()) {
            None => Vec::new(),
            Some("") => client.configs().await?,
            Some(name) => vec![name.to_owned()],
        };
        for name in covered {
            if !client.config(name).snapshot().await?.secrets(None).is_empty() {
                return Ok(Secrets::all());
            }
        }
        Ok(Secrets::default())
    }

    /// Returns the kept releases, newest first.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn history(&self) -> Result<Vec<Release>> {
        self.newest_releases(usize::MAX).await
    }

    /// Returns the first `count` releases of [`Config::history`]. The author of each costs a request.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn newest_releases(&self, count: usize) -> Result<Vec<Release>> {
        let snapshot = self.snapshot().await?;
        let Snapshot { ledger, outside, .. } = &snapshot;
        let numbers = ledger.0.keys().rev().filter(|number| snapshot.is_kept(**number)).take(count);
        let mut releases: Vec<_> = numbers.map(|number| snapshot.release(*number)).collect();

        // The newest changes from outside have no record yet. Their authors already come from the store.
        let unrecorded = usize::from(!outside.is_empty()).min(releases.len());
        self.verify_authors(&mut releases[unrecorded..], ledger).await?;
        Ok(releases)
    }

    /// Replaces the stated times and authors of stored releases with those that the store has recorded (CF-19).
    pub(crate) async fn verify_authors(&self, releases: &mut [Release], ledger: &Ledger) -> Result<()> {
        let purge_revision = |release: &Release| ledger.0.get(&release.number)?.purge_revision;
        let mut puts = Vec::new();
        for release in releases.iter() {
            let last_write = purge_revision(release).unwrap_or(release.revision);
            puts.push((self.numbered_key(RECORDS, release.number)?.into(), last_write));
        }
        let writers = writers(&self.client, &puts).await?;

        for (release, writer) in releases.iter_mut().zip(writers) {
            match writer {
                Writer::Anonymous => {}
                Writer::Unknown => release.replace_author(String::new()),
                Writer::User { name, .. } if purge_revision(release).is_some() => {
                    release.replace_author(format!("purged by {name}"));
                }
                // The next publisher records a change from outside, and is not its author.
                Writer::User { name, .. } if release.kind == ReleaseKind::Outside => {
                    if !self.items_confirm(release).await {
                        release.replace_author(format!("recorded by {name}"));
                    }
                }
                Writer::User { name, time_ms, .. } => {
                    release.replace_author(name);
                    release.time_ms = Some(time_ms);
                }
            }
        }
        Ok(())
    }

    /// Returns whether the history of the items still shows the time and the authors of a change from outside.
    async fn items_confirm(&self, release: &Release) -> bool {
        if !(1..=OUTSIDE_LOOKUPS_MAX).contains(&release.paths.len()) {
            return false;
        }
        let changes: Changes = release.paths.iter().map(|path| (path.clone(), None)).collect();
        let rebuilt_record = self.outside_record(&changes, release.revision).await;
        rebuilt_record.author == release.author && rebuilt_record.time_ms == release.time_ms
    }

    /// Returns the items that differ between two releases. By default, `after` is the newest release, and `before` the
    /// items that it replaced. Two ciphertexts differ, unless the [key file](Config::age_key_file) decrypts both to the
    /// same value.
    ///
    /// # Errors
    /// [`NotFound`](ErrorKind::NotFound) if a release is not kept.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn diff(
        &self,
        before: Option<i64>,
        after: Option<i64>,
        show_secrets: bool,
    ) -> Result<Vec<ItemChange>> {
        let snapshot = self.snapshot().await?;
        let after = after.unwrap_or(snapshot.ledger.last());
        let new = snapshot.manifest(after)?;

        let previous = (after - 1).max(0);
        let is_abort = snapshot.ledger.has_kind(after, ReleaseKind::Abort);
        // By default, compare with the items of all readers, not those of a rollout. Only an abort replaces the latter.
        let old = match before {
            None if !is_abort && previous >= snapshot.head.oldest => snapshot.ledger.items_after(previous),
            before => snapshot.manifest(before.unwrap_or(previous))?,
        };

        let old = self.values(&snapshot, old).await?;
        let new = self.values(&snapshot, new).await?;
        let secrets = if show_secrets { Secrets::default() } else { snapshot.secrets(None) };
        self.changes_from(self, &old, new, &secrets).await
    }

    /// Returns the items that differ from those of `base`, without the staged values of rollouts. A value that is a
    /// secret in one of the namespaces is hidden in both. `base` may lie in another environment.
    ///
    /// Encrypted secrets always differ, unless this namespace's [key file](Config::age_key_file) decrypts both.
    ///
    /// # Errors
    /// [`NotFound`](ErrorKind::NotFound) if a namespace does not exist.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn diff_against(&self, base: &Config, show_secrets: bool) -> Result<Vec<ItemChange>> {
        let old = base.existing_snapshot().await?;
        let new = self.existing_snapshot().await?;
        for (config, snapshot) in [(base, &old), (self, &new)] {
            if snapshot.head.rollout.is_some() {
                tracing::warn!(
                    namespace = config.namespace,
                    environment = config.client.environment(),
                    "a rollout is running, its values are not compared"
                );
            }
        }

        let secrets = if show_secrets {
            Secrets::default()
        } else {
            let places = old.secret_places().chain(new.secret_places());
            Secrets::new(old.schema.iter().chain(&new.schema), places.collect())
        };

        self.changes_from(base, &old.items, new.items, &secrets).await
    }

    /// Returns how the `new` items of this namespace differ from the `old` ones of `base`, for each diff and preview.
    /// Ciphertexts are equal if the key file decrypts them to the same value.
    pub(crate) async fn changes_from(
        &self,
        base: &Config,
        old: &Items,
        new: Items,
        secrets: &Secrets,
    ) -> Result<Vec<ItemChange>> {
        if self.keys.key_file().is_none() || !encryption::has_ciphertext(&new) {
            return Ok(item_changes(old, &new, secrets));
        }

        let before = (base.binding(), old.clone());
        let after = (self.binding(), new);
        let align = move |keyring: &Keyring| Ok(promotion::with_equal_ciphertexts(before, after, keyring));
        let new_items = self.keys.with_keyring(&self.client, align).await?;
        Ok(item_changes(old, &new_items, secrets))
    }

    /// Like [`Self::snapshot`], but fails with `NotFound` if the namespace has neither releases nor items.
    pub(crate) async fn existing_snapshot(&self) -> Result<Snapshot> {
        let snapshot = self.snapshot().await?;
        if snapshot.ledger.0.is_empty() { Err(self.not_found()) } else { Ok(snapshot) }
    }

    /// Returns the key of a release in `folder`. The number is padded, so that the keys sort by it.
    pub(crate) fn numbered_key(&self, folder: &str, number: i64) -> Result<String> {
        self.own_key(&format!("{folder}{number:010}"))
    }

    /// Reads the namespace at one revision. Changes from outside that no record has yet appear as one more release.
    pub(crate) async fn snapshot(&self) -> Result<Snapshot> {
        let records = self.own_key(RECORDS)?;
        let reads = Txn::new()
            .and_then(Get::new(self.own_key(HEAD)?))
            .and_then(Get::new(self.own_key(STAGED)?))
            .and_then(Get::new(self.own_key(SCHEMA)?))
            .and_then(Get::new(self.own_key(RECIPIENTS)?))
            .and_then(Get::prefix(items_prefix(&self.namespace)))
            .and_then(Get::prefix(&records))
            .and_then(Get::new(self.own_key(Track::Main.key_name())?))
            .and_then(Get::new(self.own_key(Track::Rollout.key_name())?))
            .and_then(Get::new(self.own_key(REPLACED_SCHEMA)?));
        let response = self.client.bounded(self.own_key("")?.as_bytes(), self.client.commit(reads)).await?;
        let [head, staged, schema, recipients, item_kvs, record_kvs, state, rollout_state, replaced]: [&[KeyValue]; 9] =
            std::array::from_fn(|index| response.get(index).map_or(&[][..], |read| &read.kvs));

        let bytes_max = self.client.view_bytes_max()?;
        let records_bytes: usize = record_kvs.iter().map(|kv| record_bytes(&kv.value)).sum();
        if records_bytes + item_kvs.len() * ENTRY_BYTES > bytes_max {
            return Err(too_large(self.own_key("")?.as_bytes(), bytes_max));
        }

        let mut ledger = Ledger::default();
        for kv in record_kvs {
            let number: u32 = kv.key_text()[records.len()..].parse().map_err(|_| ledger::damaged(kv))?;
            let mut record = Record { revision: kv.mod_revision, ..ledger::decode(kv)? };
            if !record.purged.is_empty() && kv.create_revision != kv.mod_revision {
                record.revision = kv.create_revision;
                record.purge_revision = Some(kv.mod_revision);
            }
            ledger.0.insert(number.into(), record);
        }
        let changed_revision = last_change(&ledger, item_kvs);

        let head_revision = head.first().map_or(0, |kv| kv.mod_revision);
        let mut head: Head = match head.first() {
            Some(kv) => ledger::decode(kv)?,
            None => Head::default(),
        };
        head.oldest = oldest_complete_release(&ledger, &head);
        // Each new head starts from this one, and so records what the readers have decided.
        let main = Track::Main.verdict(&head, head_revision, state.first());
        head.stable = rules::stable_release(head.stable, head.release, main.state);

        let revision = response.header.revision;
        let items = items_of(&self.namespace, item_kvs);
        let outside = ledger.unrecorded(&items);
        if !outside.is_empty() {
            let record = self.outside_record(&outside, revision).await;
            ledger.0.insert(ledger.last() + 1, record);
        }

        let staged = match staged.first() {
            Some(kv) if head.rollout.is_some() => ledger::decode_values(kv)?,
            _ => Changes::new(),
        };
        let schema = schema.first().map(|kv| kv.value.clone());
        let replaced = replaced.first().filter(|_| head.rollout.is_some());
        Ok(Snapshot {
            replaced_schema: replaced.map(|kv| Some(kv.value.clone()).filter(|text| !text.is_empty())),
            revision,
            head,
            head_revision,
            states: [state, rollout_state].map(|kvs| kvs.first().cloned()),
            items,
            changed_revision,
            staged,
            schema,
            recipients: recipients.first().map(|kv| kv.value.clone()),
            ledger,
            outside,
        })
    }

    /// Builds the record of changes from outside. Its time and authors come from the history of the first few items.
    async fn outside_record(&self, changes: &Changes, revision: i64) -> Record {
        let mut authors = BTreeSet::new();
        let mut time_ms = None;
        for path in changes.keys().take(OUTSIDE_LOOKUPS_MAX) {
            let key = items_prefix(&self.namespace) + path;
            // etcd stores neither time nor author.
            let Ok(versions) = self.client.history_at(key, revision, 1).await else { break };
            for version in versions {
                time_ms = time_ms.max(version.time_ms);
                let author = version.author();
                if !author.is_empty() {
                    authors.insert(author);
                }
            }
        }

        let author = Vec::from_iter(authors).join(" ");
        Record {
            kind: ReleaseKind::Outside,
            time_ms,
            author,
            changes: ledger::digests(changes),
            revision,
            ..Record::default()
        }
    }

    /// Returns the items of a manifest. Only values that differ from the current ones are read from the store.
    pub(crate) async fn values(&self, snapshot: &Snapshot, manifest: Manifest<'_>) -> Result<Items> {
        let mut items = Items::new();
        // The values of the release `stored_in`.
        let mut stored = Changes::new();
        let mut stored_in = None;
        // Half of the limit: `diff` holds the items of two releases at once.
        let bytes_max = self.client.view_bytes_max()? / 2;
        let mut bytes = 0;

        // Sort by the release that stores each value, so that the values of only one release are in memory at a time.
        let mut manifest = Vec::from_iter(manifest);
        manifest.sort_by_key(|(_, (_, number))| *number);
        for (path, (digest, number)) in manifest {
            let matches = |value: &&Bytes| ledger::digest(value) == digest;
            let current = snapshot.items.get(path).filter(matches);
            if current.is_none() && stored_in != Some(number) {
                let response = self.client.get(self.numbered_key(VALUES, number)?).await?;
                stored.clear();
                if let Some(kv) = response.first() {
                    stored = ledger::decode_values(kv)?;
                }
                stored_in = Some(number);
            }

            let Some(value) = current.or_else(|| stored.get(path)?.as_ref().filter(matches)) else {
                let text = format!(
                    "value is no longer kept, was purged, or was too large for a release release={number} path={path:?}"
                );
                return Err(Error::new(ErrorKind::NotFound, text));
            };

            bytes += ENTRY_BYTES + value.len();
            if bytes > bytes_max {
                return Err(too_large(self.own_key(VALUES)?.as_bytes(), bytes_max));
            }
            items.insert(path.to_owned(), current.cloned().unwrap_or_else(|| Bytes::copy_from_slice(value)));
        }
        Ok(items)
    }
}

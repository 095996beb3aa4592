//! Writes a prepared release in one transaction, after the changes from outside that precede it.

use std::collections::BTreeSet;

use bytes::Bytes;
use folkmoot_formats::tree::{Changes, Items};

use super::arguments::{KEEP_MAX, KEEP_MIN, size_bytes};
use super::plan::Plan;
use super::publish::Publish;
use super::purge::purge_item;
use super::removal::{Eviction, exceeds_quota};
use crate::environment;
use crate::error::{Error, Result};
use crate::kv::{Compare, Delete, Is, KeyValue, Keys, Op, Put, Txn};
use crate::recipes::config::namespace::{
    Config, HEAD, RECIPIENTS, RECORDS, REPLACED_SCHEMA, SCHEMA, STAGED, VALUES, items_prefix,
};
use crate::recipes::config::releases::history::Snapshot;
use crate::recipes::config::releases::ledger::{self, Head, Record, ReleaseKind, Rollout};
use crate::recipes::config::releases::states::{Findings, Track};
use crate::recipes::config::rules::ReleaseState;
use crate::recipes::config::secrets::cipher::{Recipients, is_ciphertext};
use crate::recipes::config::secrets::masking::Secrets;

/// Size of the values in one record of a change from outside. A larger value is not kept.
const OUTSIDE_BYTES_MAX: usize = 1 << 20;
/// Number of releases that a namespace keeps.
const KEEP_DEFAULT: i64 = 100;

impl Config {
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

impl Publish {
    /// Writes the release, and makes room for it if it may. Returns false if the namespace has changed.
    pub(super) async fn write_within_quota(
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

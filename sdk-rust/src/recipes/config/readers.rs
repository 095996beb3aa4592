//! Lists the readers of a namespace, and waits for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use serde::Serialize;

use super::ledger::{self, HEAD, Head, READERS};
use super::limits::record_bytes;
use super::report::{Identity, Report, Reports};
use super::writer::{LOOKUPS_AT_ONCE, Writer, writers};
use super::{Config, live_keys};
use crate::backoff::Backoff;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Get, KeyValue, Keys};
use crate::pages::too_large;
use crate::view::{PrefixView, ViewEvent};
use crate::{runtime, selection};

/// Time for further reports after the first rejection. A reader that lags must not delay the rollback.
const AFTER_REJECTION: Duration = Duration::from_millis(500);
const NAMES_MAX: usize = 20;

/// A reader's response to the newest configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Enum))]
#[serde(rename_all = "lowercase")]
pub enum ReaderState {
    /// The reader runs it.
    Current,
    /// The reader has not responded yet, or has died within the last 10 s.
    Lagging,
    /// The reader has rejected it.
    Rejected,
    /// The reader ended during [`Config::wait_for_readers`].
    Gone,
}

/// The report of a reader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "uniffi", derive(uniffi::Record))]
pub struct ReaderStatus {
    /// See [`ConfigBuilder::id`](super::ConfigBuilder::id).
    pub id: String,
    /// The user that the store has authenticated; empty without a login, and on etcd.
    pub user: String,
    /// Host name and process id, as `host:pid`.
    pub process: String,
    /// See [`ConfigBuilder::label`](super::ConfigBuilder::label).
    pub labels: BTreeMap<String, String>,
    /// The release that it runs; 0 for none, and for its disk cache.
    pub release: i64,
    /// Its response to the newest configuration.
    pub state: ReaderState,
    /// Reason for a rejection; else empty.
    pub reason: String,
}

/// Returns the response of a report to the configuration at `revision`, without its user; `None` if it does not count.
fn status(kv: &KeyValue, revision: i64) -> Option<ReaderStatus> {
    // A copy of a report without its lease would lag forever.
    let report: Report = ledger::decode(kv).ok().filter(|_| kv.lease != 0)?;
    // The store assigns the revision of the key, so no report can respond to a later release (CF-18).
    if report.revision >= kv.mod_revision {
        return None;
    }

    let (state, reason) = match report.rejection {
        _ if report.revision < revision => (ReaderState::Lagging, String::new()),
        Some(reason) => (ReaderState::Rejected, reason),
        None => (ReaderState::Current, String::new()),
    };
    let Identity { id, labels } = report.identity;
    Some(ReaderStatus {
        id,
        user: String::new(),
        process: report.process,
        labels,
        release: report.release,
        state,
        reason,
    })
}

/// The responses during a wait, by key and user. All reporters may write all keys, so a report of one user must not
/// replace that of another.
#[derive(Default)]
struct Responses(BTreeMap<Bytes, BTreeMap<String, ReaderStatus>>);

impl Responses {
    fn put(&mut self, key: Bytes, reader: ReaderStatus) {
        let users = self.0.entry(key).or_default();
        // The same reader, from before the store recorded its user.
        users.remove("");
        users.insert(reader.user.clone(), reader);
    }

    /// Records the deletion of a key. A rejection outlasts its reader.
    fn end(&mut self, key: &Bytes) {
        let readers = self.0.get_mut(key).into_iter().flat_map(BTreeMap::values_mut);
        for reader in readers.filter(|reader| reader.state != ReaderState::Rejected) {
            reader.state = ReaderState::Gone;
        }
    }

    fn any(&self, state: ReaderState) -> bool {
        self.0.values().flat_map(BTreeMap::values).any(|reader| reader.state == state)
    }
}

/// Returns the puts and the deleted keys of `first` and of the events that are ready behind it, so that their users can
/// be looked up together.
fn ready_changes(view: &mut PrefixView, first: ViewEvent) -> Result<(Vec<KeyValue>, BTreeSet<Bytes>)> {
    let mut puts = Vec::new();
    let mut deleted = BTreeSet::new();
    let ready = std::iter::from_fn(|| view.next().now_or_never());
    for event in std::iter::once(Ok(first)).chain(ready).take(LOOKUPS_AT_ONCE) {
        let ViewEvent::Change(change) = event? else { continue };
        for kv in change.put {
            deleted.remove(&kv.key);
            puts.push(kv);
        }
        deleted.extend(change.gone.into_iter().map(|kv| kv.key));
    }
    Ok((puts, deleted))
}

fn sorted(readers: impl Iterator<Item = ReaderStatus>) -> Vec<ReaderStatus> {
    let mut readers: Vec<_> = readers.collect();
    readers.sort_by(|a, b| (&a.id, &a.process).cmp(&(&b.id, &b.process)));
    readers
}

/// Names the readers that are not current, for an error.
fn names(readers: &[ReaderStatus]) -> String {
    let states =
        [("rejected", ReaderState::Rejected), ("lagging", ReaderState::Lagging), ("gone", ReaderState::Gone)];
    let lists = states.into_iter().filter_map(|(name, state)| {
        let ids: Vec<_> =
            readers.iter().filter(|reader| reader.state == state).map(|reader| &reader.id).collect();
        let (shown, rest) = ids.split_at(ids.len().min(NAMES_MAX));
        let more = if rest.is_empty() { String::new() } else { format!("+{}", rest.len()) };
        (!ids.is_empty()).then(|| format!("{name}={shown:?}{more}"))
    });
    let mut lists: Vec<_> = lists.collect();

    // A reader states its id, so only the user shows whose report it is.
    let named =
        readers.iter().filter(|reader| reader.state != ReaderState::Current && !reader.user.is_empty());
    let users: BTreeSet<_> = named.map(|reader| &reader.user).collect();
    if !users.is_empty() {
        lists.push(format!("users={:?}", Vec::from_iter(users.into_iter().take(NAMES_MAX))));
    }
    lists.join(" ")
}

impl Config {
    /// Returns the readers that report, ordered by id. A report ends when its user is deleted or loses the right to
    /// report.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn readers(&self) -> Result<Vec<ReaderStatus>> {
        let (prefix, revision) = (self.own_key(READERS)?, self.last_put().await?);
        let reports = Arc::new(Reports(prefix.len()));
        let table = selection::get(&self.client, &Keys::prefix(prefix), Some(reports), 0).await?;
        let kvs: Vec<_> = table.values().cloned().collect();
        let readers = self.verified_reports(&kvs, revision).await?;
        Ok(sorted(readers.into_iter().map(|(_, reader)| reader)))
    }

    /// Returns the reports that count, with their keys and users, as responses to the configuration at `revision`.
    async fn verified_reports(&self, kvs: &[KeyValue], revision: i64) -> Result<Vec<(Bytes, ReaderStatus)>> {
        let mut puts = Vec::new();
        let mut readers = Vec::new();
        for kv in kvs {
            let Some(reader) = status(kv, revision) else { continue };
            puts.push((kv.key.clone(), kv.mod_revision));
            readers.push((kv.key.clone(), reader));
        }
        let writers = writers(&self.client, &puts).await?;

        let mut verified = Vec::new();
        for ((key, mut reader), writer) in readers.into_iter().zip(writers) {
            match writer {
                Writer::Anonymous => {}
                Writer::User { is_revoked: true, .. } => continue,
                Writer::User { name, .. } => reader.user = name,
                // The next change of the key decides, which has already happened.
                Writer::Unknown => {
                    reader.state = ReaderState::Lagging;
                    reader.reason.clear();
                }
            }
            verified.push((key, reader));
        }
        Ok(verified)
    }

    /// Waits until all readers run the publication at `revision` or a later one, and returns them, with those that have
    /// ended meanwhile. During a rollout, only its readers count.
    ///
    /// # Errors
    /// [`Rejected`](ErrorKind::Rejected) or [`DeadlineExceeded`](ErrorKind::DeadlineExceeded), with the ids of the
    /// readers. With `rollback_on_reject`, a rejected release is taken back first, if it is still the newest.
    /// [`FailedPrecondition`](ErrorKind::FailedPrecondition) if all readers have ended, or a rollout has none.
    ///
    /// # Cancel safety
    /// If the future is dropped, a rollback may or may not be applied.
    pub async fn wait_for_readers(
        &self,
        revision: i64,
        timeout: Duration,
        rollback_on_reject: bool,
    ) -> Result<Vec<ReaderStatus>> {
        let readers =
            runtime::within(&self.client.connections()?.handle, self.responses(revision, timeout)).await?;
        let first = |state| readers.iter().find(|reader| reader.state == state);
        if let Some(reader) = first(ReaderState::Rejected) {
            let outcome = match rollback_on_reject {
                false => "it is still published".to_owned(),
                true => match self.revert(revision).await {
                    Ok(release) => format!("release {} has rolled it back", release.number),
                    Err(error) => format!("its rollback failed: {}", error.message()),
                },
            };
            let text = format!(
                "readers rejected the release, and {outcome} {} reason={:?}",
                names(&readers),
                reader.reason
            );
            return Err(Error::new(ErrorKind::Rejected, text));
        }
        if first(ReaderState::Lagging).is_some() {
            let text = "readers did not take the release in time, and it is still published";
            return Err(Error::new(
                ErrorKind::DeadlineExceeded,
                format!("{text} {} timeout={timeout:?}", names(&readers)),
            ));
        }
        Ok(readers)
    }

    /// Repeats [`Self::verified_reports`] until the store responds.
    async fn verified_despite_outage(
        &self,
        kvs: &[KeyValue],
        revision: i64,
    ) -> Result<Vec<(Bytes, ReaderStatus)>> {
        let mut backoff = Backoff::default();
        loop {
            match self.verified_reports(kvs, revision).await {
                Err(error) if error.is_retryable() => backoff.wait().await,
                result => return result,
            }
        }
    }

    async fn last_put(&self) -> Result<i64> {
        let response = self.client.get_bounded(Get::new(live_keys(&self.namespace)).keys_only()).await?;
        Ok(response.kvs.iter().map(|kv| kv.mod_revision).max().unwrap_or(0))
    }

    async fn responses(&self, revision: i64, timeout: Duration) -> Result<Vec<ReaderStatus>> {
        let prefix = self.own_key(READERS)?;
        let reports = Arc::new(Reports(prefix.len()));
        let mut view = PrefixView::of_selection(&self.client, Keys::prefix(&prefix), Some(reports)).await?;
        let revision = revision.min(self.last_put().await?);
        let head = self.client.get(self.own_key(HEAD)?).await?;
        let head =
            head.first().filter(|kv| kv.mod_revision <= revision).map(ledger::decode::<Head>).transpose()?;
        let rollout = head.and_then(|head| head.rollout);
        let is_selected = |(_, reader): &(Bytes, ReaderStatus)| {
            rollout
                .as_ref()
                .is_none_or(|rollout| rollout.selects(&self.namespace, &reader.id, &reader.labels))
        };

        let mut responses = Responses::default();
        let first: Vec<_> = view.values().cloned().collect();
        for (key, reader) in self.verified_reports(&first, revision).await?.into_iter().filter(is_selected) {
            responses.put(key, reader);
        }

        let bytes_max = self.client.view_bytes_max()?;
        let mut bytes = 0;
        let mut end = std::pin::pin!(tokio::time::sleep(timeout));
        while responses.any(ReaderState::Lagging) {
            if responses.any(ReaderState::Rejected) {
                let soon = end.deadline().min(tokio::time::Instant::now() + AFTER_REJECTION);
                end.as_mut().reset(soon);
            }
            let event = tokio::select! {
                event = view.next() => event?,
                () = &mut end => break,
            };

            let (puts, deleted) = ready_changes(&mut view, event)?;
            // A response outlasts its key, so the limit of the view does not bound them.
            bytes += puts.iter().map(|kv| kv.key.len() + record_bytes(&kv.value)).sum::<usize>();
            if bytes > bytes_max {
                break;
            }
            let reports = tokio::select! {
                reports = self.verified_despite_outage(&puts, revision) => reports?,
                () = &mut end => break,
            };
            for (key, reader) in reports.into_iter().filter(is_selected) {
                responses.put(key, reader);
            }
            deleted.iter().for_each(|key| responses.end(key));
        }

        // A missing report could be a rejection.
        if (view.is_partial() || bytes > bytes_max) && !responses.any(ReaderState::Rejected) {
            return Err(too_large(prefix.as_bytes(), bytes_max));
        }

        let readers = sorted(responses.0.into_values().flat_map(BTreeMap::into_values));
        // A mistyped label, or a release that has ended all its readers, must not pass for a success.
        if readers.iter().all(|reader| reader.state == ReaderState::Gone)
            && (rollout.is_some() || !readers.is_empty())
        {
            let text = format!("no reader runs the release, and it is still published {}", names(&readers));
            return Err(Error::new(ErrorKind::FailedPrecondition, text.trim_end()));
        }
        Ok(readers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(stated_revision: i64, written_at: i64, rejection: Option<&str>) -> KeyValue {
        let report =
            Report { revision: stated_revision, rejection: rejection.map(Into::into), ..Report::default() };
        KeyValue {
            value: ledger::encode(&report).into(),
            mod_revision: written_at,
            lease: 1,
            ..KeyValue::default()
        }
    }

    #[test]
    fn cf_18_a_report_responds_only_to_a_release_that_existed_when_it_was_written() {
        const WRITTEN_AT: i64 = 5;
        for stated in (0..10).chain([i64::MAX]) {
            for release in 1..10 {
                for rejection in [None, Some("no")] {
                    let reader = status(&report(stated, WRITTEN_AT, rejection), release);
                    let responds = reader.is_some_and(|reader| reader.state != ReaderState::Lagging);
                    assert_eq!(responds, (release..WRITTEN_AT).contains(&stated), "{stated} {release}");
                }
            }
        }
    }

    #[test]
    fn cf_18_no_user_responds_in_place_of_another() {
        let by = |user: &str, stated| ReaderStatus {
            user: user.into(),
            ..status(&report(stated, 9, None), 5).unwrap()
        };
        let mut responses = Responses::default();
        responses.put("key".into(), by("ann", 4));
        responses.put("key".into(), by("eve", 5));
        assert!(responses.any(ReaderState::Lagging));

        responses.put("key".into(), by("ann", 5));
        assert!(!responses.any(ReaderState::Lagging));
    }
}

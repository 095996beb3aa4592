//! Lists the readers of a namespace, and waits for them.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;

use super::ledger::{self, HEAD, Head, READERS};
use super::report::{Identity, Report};
use super::{Config, live_keys};
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Get, KeyValue};
use crate::runtime;
use crate::view::{PrefixView, ViewEvent};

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

fn status(kv: &KeyValue, revision: i64) -> Option<ReaderStatus> {
    // A copy of a report without its lease would lag forever.
    let report: Report = ledger::decode(kv).ok().filter(|_| kv.lease != 0)?;
    let (state, reason) = match report.rejection {
        _ if report.revision < revision => (ReaderState::Lagging, String::new()),
        Some(reason) => (ReaderState::Rejected, reason),
        None => (ReaderState::Current, String::new()),
    };
    let Identity { id, labels } = report.identity;
    Some(ReaderStatus { id, process: report.process, labels, release: report.release, state, reason })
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
    lists.collect::<Vec<_>>().join(" ")
}

impl Config {
    /// Returns the readers that report, ordered by id.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn readers(&self) -> Result<Vec<ReaderStatus>> {
        let (prefix, revision) = (self.own_key(READERS)?, self.last_put().await?);
        Ok(sorted(
            self.client.get(Get::prefix(prefix)).await?.kvs.iter().filter_map(|kv| status(kv, revision)),
        ))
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

    async fn last_put(&self) -> Result<i64> {
        let response = self.client.get(Get::new(live_keys(&self.namespace)).keys_only()).await?;
        Ok(response.kvs.iter().map(|kv| kv.mod_revision).max().unwrap_or(0))
    }

    async fn responses(&self, revision: i64, timeout: Duration) -> Result<Vec<ReaderStatus>> {
        let mut view = PrefixView::open(&self.client, self.own_key(READERS)?).await?;
        let revision = revision.min(self.last_put().await?);
        let head = self.client.get(self.own_key(HEAD)?).await?;
        let head =
            head.first().filter(|kv| kv.mod_revision <= revision).map(ledger::decode::<Head>).transpose()?;
        let rollout = head.and_then(|head| head.rollout);
        let selected = |kv: &KeyValue| {
            let reader = status(kv, revision)?;
            let counts = rollout
                .as_ref()
                .is_none_or(|rollout| rollout.selects(&self.namespace, &reader.id, &reader.labels));
            counts.then(|| (kv.key.clone(), reader))
        };
        let mut readers: BTreeMap<Bytes, _> = view.values().filter_map(selected).collect();
        let mut end = std::pin::pin!(tokio::time::sleep(timeout));
        while readers.values().any(|reader| reader.state == ReaderState::Lagging) {
            if readers.values().any(|reader| reader.state == ReaderState::Rejected) {
                let soon = end.deadline().min(tokio::time::Instant::now() + AFTER_REJECTION);
                end.as_mut().reset(soon);
            }
            let event = tokio::select! {
                event = view.next() => event?,
                () = &mut end => break,
            };
            if let ViewEvent::Change(change) = event {
                readers.extend(change.put.iter().filter_map(selected));
                let gone = change
                    .gone
                    .iter()
                    .filter_map(selected)
                    .filter(|(_, reader)| reader.state != ReaderState::Rejected);
                readers.extend(
                    gone.map(|(key, reader)| (key, ReaderStatus { state: ReaderState::Gone, ..reader })),
                );
            }
        }
        let readers = sorted(readers.into_values());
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

//! Lists the readers of a namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::Serialize;

use super::ledger;
use super::report::{Identity, Report, Reports};
use super::writer::{Writer, writers};
use crate::error::Result;
use crate::kv::{Get, KeyValue, Keys};
use crate::recipes::config::namespace::{Config, READERS, is_state_key, live_keys};
use crate::scan;
use crate::table::Table;

/// Number of ids that an error lists.
pub(crate) const NAMES_MAX: usize = 20;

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
    /// See [`ConfigBuilder::id`](crate::recipes::config::ConfigBuilder::id).
    pub id: String,
    /// The user that the store has authenticated; empty without a login, and on etcd.
    pub user: String,
    /// Instance id and process id, as `instance:pid`.
    pub process: String,
    /// See [`ConfigBuilder::label`](crate::recipes::config::ConfigBuilder::label).
    pub labels: BTreeMap<String, String>,
    /// The release that it runs; 0 for none.
    pub release: i64,
    /// Its response to the newest configuration.
    pub state: ReaderState,
    /// Reason for a rejection; else empty.
    pub reason: String,
}

/// Numbers of instances. The workers of a server each have a report, but they share an id and count once (CF-20).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReaderCounts {
    /// All instances.
    pub total: usize,
    /// Those whose workers are all current.
    pub current: usize,
    /// Those with a worker that lags.
    pub lagging: usize,
    /// Those with a worker that has rejected the configuration.
    pub rejected: usize,
    /// Those with a worker that is gone.
    pub gone: usize,
}

impl ReaderCounts {
    /// Counts the instances of these readers.
    pub fn of<'a>(readers: impl IntoIterator<Item = &'a ReaderStatus>) -> Self {
        Self::of_states(&Vec::from_iter(readers.into_iter().map(|reader| (&reader.id, reader.state))))
    }

    pub(crate) fn of_states<Id: Ord>(reports: &[(Id, ReaderState)]) -> Self {
        let count = |matches: fn(ReaderState) -> bool| {
            let ids = reports.iter().filter(|(_, state)| matches(*state)).map(|(id, _)| id);
            BTreeSet::from_iter(ids).len()
        };

        let total = count(|_| true);
        Self {
            total,
            current: total - count(|state| state != ReaderState::Current),
            lagging: count(|state| state == ReaderState::Lagging),
            rejected: count(|state| state == ReaderState::Rejected),
            gone: count(|state| state == ReaderState::Gone),
        }
    }
}

/// Returns a report, and its response to the configuration at `revision`; `None` if it does not count.
pub(crate) fn counting_report(kv: &KeyValue, revision: i64) -> Option<(Report, ReaderState)> {
    // A copy of a report without its lease would lag forever.
    if kv.lease == 0 {
        return None;
    }
    let report: Report = ledger::decode(kv).ok()?;
    // The store assigns the revision of the key, so no report can respond to a later release (CF-18).
    if report.revision >= kv.mod_revision {
        return None;
    }

    let state = match report.rejection {
        _ if report.revision < revision => ReaderState::Lagging,
        Some(_) => ReaderState::Rejected,
        None => ReaderState::Current,
    };
    Some((report, state))
}

/// Returns the status of a report that counts, without its user.
fn status(kv: &KeyValue, revision: i64) -> Option<ReaderStatus> {
    let (report, state) = counting_report(kv, revision)?;
    let reason = report.rejection.filter(|_| state == ReaderState::Rejected).unwrap_or_default();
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

pub(crate) fn sorted(readers: impl Iterator<Item = ReaderStatus>) -> Vec<ReaderStatus> {
    let mut readers: Vec<_> = readers.collect();
    readers.sort_by(|a, b| (&a.id, &a.process).cmp(&(&b.id, &b.process)));
    readers
}

impl Config {
    /// Returns the readers that report, ordered by id. A report ends when its user is deleted or loses permission to
    /// report.
    ///
    /// # Cancel safety
    /// Dropping the future has no effect.
    pub async fn readers(&self) -> Result<Vec<ReaderStatus>> {
        // Fails for a prefix of plain keys.
        self.own_key(READERS)?;
        let revision = self.last_put().await?;
        let kvs: Vec<_> = self.report_table().await?.values().cloned().collect();
        let readers = self.verified_reports(&kvs, revision).await?;
        Ok(sorted(readers.into_iter().map(|(_, reader)| reader)))
    }

    /// Reads the stored reports, without checking them.
    pub(crate) async fn report_table(&self) -> Result<Table> {
        let prefix = self.own_key(READERS)?;
        let reports = Arc::new(Reports { prefix_bytes: prefix.len() });
        let at_current_revision = 0;
        scan::read(&self.client, &Keys::prefix(prefix), Some(reports), at_current_revision).await
    }

    /// Returns the reports that count, with their keys and users, as responses to the configuration at `revision`.
    pub(crate) async fn verified_reports<'a>(
        &self,
        kvs: &'a [KeyValue],
        revision: i64,
    ) -> Result<Vec<(&'a KeyValue, ReaderStatus)>> {
        let mut puts = Vec::new();
        let mut readers = Vec::new();
        for kv in kvs {
            let Some(reader) = status(kv, revision) else { continue };
            puts.push((kv.key.clone(), kv.mod_revision));
            readers.push((kv, reader));
        }
        let writers = writers(&self.client, &puts).await?;

        let mut verified = Vec::new();
        for ((kv, mut reader), writer) in readers.into_iter().zip(writers) {
            match writer {
                Writer::Anonymous => {}
                Writer::User { is_revoked: true, .. } => continue,
                Writer::User { name, .. } => reader.user = name,
                // The key has changed since, and this put is compacted. The reader lags until its newer report is read.
                Writer::Unknown => {
                    reader.state = ReaderState::Lagging;
                    reader.reason.clear();
                }
            }
            verified.push((kv, reader));
        }
        Ok(verified)
    }

    /// Returns the revision of the last put that readers receive; 0 if the namespace is empty.
    pub(crate) async fn last_put(&self) -> Result<i64> {
        let response = self.client.get_bounded(Get::new(live_keys(&self.namespace)).keys_only()).await?;
        let changes = response.kvs.iter().filter(|kv| !is_state_key(&self.namespace, &kv.key));
        Ok(changes.map(|kv| kv.mod_revision).max().unwrap_or(0))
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
}

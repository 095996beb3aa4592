//! The summary of a namespace and its readers, for the list of problems. It contains no value of an item.

use super::ledger::{self, Head, Record, Rollout};
use super::readers::{ReaderCounts, ReaderState, counting_report};
use super::report::{CheckKind, Phase, REPORT_BYTES_MAX, Report};
use super::states::Track;
use crate::error::Result;
use crate::history::KeyChange;
use crate::kv::{Get, GetResponse, KeyValue, Order, SortBy};
use crate::recipes::config::namespace::{
    Config, HEAD, READERS, RECORDS, ROLLOUT_STATE, STATE, is_state_key, key_of, live_keys,
};
use crate::recipes::config::rules::ReleaseState;
use crate::recipes::state::{KeyAt, RecipeState, exactly, excerpt, key_bytes};

/// Enough keys to find the last put behind the two state keys.
const NEWEST_KEYS: i64 = 3;

/// A reader that could not use the newest configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReleaseFailure {
    /// Id of the reader.
    pub reader: String,
    /// The release that it has received; 0 if the items were changed outside of a release.
    pub release: i64,
    /// Its reason, from which it has removed the values; `None` if it died during its health check period.
    pub reason: Option<String>,
    /// The last change of its report, or of the state key.
    pub report: KeyAt,
}

/// The summary of a namespace.
#[derive(Clone, Debug, Default)]
pub struct ConfigState {
    /// The last put that readers receive.
    pub newest: Option<KeyAt>,
    /// The last change of the head, while a rollout runs.
    pub rollout_changed: Option<KeyAt>,
    /// Number of the readers that report. Workers that share an id count once.
    pub readers: usize,
    /// Those of them that have rejected the newest configuration.
    pub rejecting: usize,
    /// Those of them that have not responded to it.
    pub lagging: usize,
    /// Whether a reader that receives the newest release runs it.
    pub is_accepted: bool,
    /// The stored failure of a release in use, or else the first rejection in a report.
    pub rejection: Option<ReleaseFailure>,
    /// The change since which a response is due for the longest time.
    pub lag_start: Option<KeyAt>,
    /// Id of the reader that owes this response.
    pub lagging_reader: String,
    /// The head or a report, if it cannot be decoded.
    pub damage: Option<KeyAt>,
    head: Head,
    is_changed_outside: bool,
}

impl ConfigState {
    /// Returns the prefix of the reports of a namespace.
    pub fn reports_prefix(namespace: &str) -> String {
        key_of(namespace, READERS)
    }

    /// Returns the release of the running rollout, and a description of its readers.
    pub fn rollout(&self) -> Option<(i64, String)> {
        self.head.rollout.as_ref().map(|rollout| (rollout.release, rollout.describe()))
    }

    /// Returns the text by which an unbound ciphertext shows in an item, if the last release may have such ones.
    pub fn mark_of_unbound_secrets(&self) -> Option<String> {
        // The builds that wrote them stored no digest of the items.
        let fingerprint = self.head.recipients.as_ref().filter(|_| self.head.items.is_empty())?;
        Some(format!(":{fingerprint}:"))
    }

    /// Returns the revision of the newest configuration; 0 for an empty namespace.
    pub fn revision(&self) -> i64 {
        self.newest.as_ref().map_or(0, |newest| newest.revision)
    }

    /// Returns the evidence of a deleted report about the newest release: `Ok` if its reader has run it, and `None` if
    /// the report proves nothing.
    pub fn verdict_of_ended(
        &self,
        namespace: &str,
        deletion: &KeyChange,
    ) -> Option<Result<(), ReleaseFailure>> {
        let value = deletion.previous.clone().filter(|value| value.len() <= REPORT_BYTES_MAX)?;
        let kv = KeyValue {
            key: deletion.key.clone(),
            value,
            mod_revision: deletion.revision,
            lease: deletion.lease,
            ..KeyValue::default()
        };
        let (report, state) = counting_report(&kv, self.revision())?;
        if !self.receives_newest(namespace, &report) {
            return None;
        }

        let tries_new_values = matches!(report.check_kind(), Some(CheckKind::Change | CheckKind::Claim));
        let reason = match state {
            ReaderState::Current => return Some(Ok(())),
            ReaderState::Rejected if self.is_blamed(&report) => report.rejection.as_deref().map(excerpt),
            // The reader has died during its health check period, and left no reason.
            ReaderState::Lagging if tries_new_values && deletion.revision_meta.is_expiry => None,
            _ => return None,
        };
        Some(Err(self.failure(namespace, &kv, &report, reason)))
    }

    fn receives_newest(&self, namespace: &str, report: &Report) -> bool {
        let selects =
            |rollout: &Rollout| rollout.selects(namespace, &report.identity.id, &report.identity.labels);
        self.head.rollout.as_ref().is_none_or(selects)
    }

    /// Returns whether a rejection may be the fault of this namespace. A reader also reports it in the namespaces that
    /// it only extends, in which its report has no version.
    fn is_blamed(&self, report: &Report) -> bool {
        let newest = self.head.rollout.as_ref().map_or(self.head.release, |rollout| rollout.release);
        let is_own_namespace = !report.version.is_empty();
        let runs_newest_items = report.release == newest && !self.is_changed_outside;
        is_own_namespace || !runs_newest_items
    }

    fn failure(
        &self,
        namespace: &str,
        kv: &KeyValue,
        report: &Report,
        reason: Option<String>,
    ) -> ReleaseFailure {
        let release = match &self.head.rollout {
            _ if self.is_changed_outside => 0,
            Some(rollout) if self.receives_newest(namespace, report) => rollout.release,
            _ => self.head.release,
        };
        ReleaseFailure { reader: excerpt(&report.identity.id), release, reason, report: KeyAt::modified(kv) }
    }

    /// Adds the failure in a state key, which outlasts its reader.
    fn add_failure(&mut self, track: Track, kv: &KeyValue) {
        let verdict = track.verdict(&self.head, self.revision(), Some(kv));
        if verdict.state == ReleaseState::Failed
            && !self.is_changed_outside
            && let Some(failure) = verdict.failure
            && let Some(release) = track.release(&self.head)
        {
            self.rejection = Some(ReleaseFailure {
                reader: excerpt(&failure.reader),
                release,
                reason: Some(excerpt(&failure.reason)),
                report: KeyAt::modified(kv),
            });
        }
    }

    fn add_reports(&mut self, namespace: &str, reports: &[KeyValue]) {
        // Readers without a lease have ended long ago, and their keys are copies.
        let mut reports: Vec<_> = reports.iter().filter(|kv| kv.lease != 0).collect();
        reports.sort_by_key(|kv| kv.mod_revision);
        let Some(&last_report) = reports.last() else { return };

        let mut has_own_rejection = false;
        let mut states = Vec::new();
        for kv in reports {
            if kv.value.len() > REPORT_BYTES_MAX || ledger::decode::<Report>(kv).is_err() {
                self.damage.get_or_insert_with(|| KeyAt::modified(kv));
                continue;
            }
            let Some((report, state)) = counting_report(kv, self.revision()) else { continue };
            // The reader may have rejected only the release of another namespace.
            let is_excused = state == ReaderState::Rejected && !self.is_blamed(&report);
            let state = if is_excused { ReaderState::Current } else { state };
            states.push((report.identity.id.clone(), state));

            match state {
                ReaderState::Rejected => {
                    // A stopped reader only repeats the rejection of another one.
                    let is_own = report.phase != Phase::Stopped;
                    if self.rejection.is_none() || (is_own && !has_own_rejection) {
                        let reason = report.rejection.as_deref().map(excerpt);
                        self.rejection = Some(self.failure(namespace, kv, &report, reason));
                    }
                    has_own_rejection |= is_own;
                }
                // A reader that waits for its slot is late only while no other reader makes progress.
                ReaderState::Lagging if report.phase == Phase::Waiting => {
                    self.add_lagging(last_report, &report)
                }
                ReaderState::Lagging => self.add_lagging(kv, &report),
                _ => self.is_accepted |= self.receives_newest(namespace, &report),
            }
        }

        let counts = ReaderCounts::of_states(&states);
        self.readers = counts.total;
        self.rejecting = counts.rejected;
        self.lagging = counts.lagging;
    }

    /// Notes a reader whose response is due since the later of `progress` and the newest configuration.
    fn add_lagging(&mut self, progress: &KeyValue, report: &Report) {
        let revision = progress.mod_revision.max(self.revision());
        if self.lag_start.as_ref().is_some_and(|start| start.revision <= revision) {
            return;
        }

        let is_after_release = progress.mod_revision > self.revision();
        self.lag_start = if is_after_release { Some(KeyAt::modified(progress)) } else { self.newest.clone() };
        self.lagging_reader = excerpt(&report.identity.id);
    }
}

impl RecipeState for ConfigState {
    fn reads(namespace: &str) -> Result<Vec<Get>> {
        Ok(vec![
            Get::new(key_of(namespace, HEAD)),
            Get::new(live_keys(namespace))
                .keys_only()
                .sort(SortBy::Mod, Order::Descending)
                .limit(NEWEST_KEYS),
            Get::prefix(Self::reports_prefix(namespace)),
            Get::new(key_of(namespace, STATE)),
            Get::new(key_of(namespace, ROLLOUT_STATE)),
        ])
    }

    fn parse(namespace: &str, responses: &[&GetResponse]) -> Result<Self> {
        let [head, newest, reports, main, rollout] = exactly(responses)?;
        let newest = newest.kvs.iter().find(|kv| !is_state_key(namespace, &kv.key));
        let mut state = Self { newest: newest.map(KeyAt::modified), ..Self::default() };

        if let Some(kv) = head.first() {
            match ledger::decode::<Head>(kv) {
                Ok(head) => state.head = head,
                Err(_) => state.damage = Some(KeyAt::modified(kv)),
            }
            state.rollout_changed = state.head.rollout.is_some().then(|| KeyAt::modified(kv));
        }

        // Each release writes the head, so a later put is no part of one.
        state.is_changed_outside = head.first().is_none_or(|kv| kv.mod_revision < state.revision());

        state.add_reports(namespace, &reports.kvs);
        for (track, stored) in Track::ALL.into_iter().zip([main, rollout]) {
            if let Some(kv) = stored.first() {
                state.add_failure(track, kv);
            }
        }
        Ok(state)
    }

    fn damage(&self) -> Option<&KeyAt> {
        self.damage.as_ref()
    }

    fn heap_bytes(&self) -> usize {
        let rollout_bytes = self.rollout().map_or(0, |(_, readers)| readers.len());
        let rejection_bytes = self.rejection.as_ref().map_or(0, |failure| {
            failure.reader.len() + failure.report.key.len() + failure.reason.as_ref().map_or(0, String::len)
        });
        let keys = [&self.newest, &self.rollout_changed, &self.lag_start, &self.damage];
        rollout_bytes + rejection_bytes + self.lagging_reader.len() + key_bytes(keys)
    }
}

impl Config {
    /// Returns the time of a release on its publisher's clock, in milliseconds since 1970; `None` if its record is
    /// missing or damaged.
    #[cfg_attr(feature = "unstable", visibility::make(pub))]
    pub(crate) async fn stated_time_ms(&self, release: i64) -> Result<Option<i64>> {
        let response = self.client.get(self.numbered_key(RECORDS, release)?).await?;
        Ok(response.first().and_then(|kv| ledger::decode::<Record>(kv).ok()?.time_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recipes::config::releases::report::Identity;

    /// Revision of release 2, the newest.
    const PUBLISHED: i64 = 10;

    fn report(id: &str, revision: i64, rejection: Option<&str>) -> Report {
        Report {
            identity: Identity { id: id.to_owned(), ..Identity::default() },
            release: 1,
            revision,
            rejection: rejection.map(Into::into),
            version: "v".to_owned(),
            ..Report::default()
        }
    }

    fn stored(value: Vec<u8>, mod_revision: i64) -> KeyValue {
        KeyValue { value: value.into(), mod_revision, lease: 1, ..KeyValue::default() }
    }

    /// Summarises reports, each with the revision at which it was written.
    fn summary(reports: &[(Report, i64)]) -> ConfigState {
        let response = |kvs| GetResponse { header: None.into(), kvs, more: false, count: 0 };
        let head = response(vec![stored(ledger::encode(&Head { release: 2, ..Head::default() }), PUBLISHED)]);
        let reports =
            response(reports.iter().map(|(report, at)| stored(ledger::encode(report), *at)).collect());
        let none = GetResponse::default();
        ConfigState::parse("shop", &[&head, &head, &reports, &none, &none]).unwrap()
    }

    #[test]
    fn the_reader_that_has_rejected_a_release_is_named_before_those_that_it_has_stopped() {
        let stopped = Report { phase: Phase::Stopped, ..report("b", PUBLISHED, Some("stopped")) };
        let state = summary(&[(stopped, 11), (report("a", PUBLISHED, Some("no port")), 12)]);
        let failure = state.rejection.unwrap();
        assert_eq!((state.rejecting, failure.release, &*failure.reader), (2, 2, "a"));
    }

    #[test]
    fn the_workers_of_a_server_count_once() {
        let servers =
            [report("a", PUBLISHED, Some("no")), report("b", 0, None), report("c", PUBLISHED, None)];
        let workers: Vec<_> = servers.iter().chain(&servers).cloned().zip(PUBLISHED + 1..).collect();
        let state = summary(&workers);
        assert_eq!((state.readers, state.rejecting, state.lagging), (3, 1, 1));
    }

    #[test]
    fn a_namespace_that_a_reader_only_extends_is_blamed_only_for_a_release_that_the_reader_lacks() {
        for (release, rejecting) in [(1, 1), (2, 0)] {
            let report = Report { version: String::new(), release, ..report("a", PUBLISHED, Some("no")) };
            assert_eq!(summary(&[(report, 11)]).rejecting, rejecting);
        }
    }

    #[test]
    fn a_lag_counts_from_the_release_or_the_start_of_the_reader_or_the_last_progress_of_a_batch() {
        let lag_start = |reports: &[(Report, i64)]| summary(reports).lag_start.unwrap().revision;
        let done = (report("done", PUBLISHED, None), 30);
        assert_eq!(lag_start(&[(report("old", 4, None), 5), done.clone()]), PUBLISHED);
        assert_eq!(lag_start(&[(report("new", 0, None), 20), done.clone()]), 20);
        assert_eq!(lag_start(&[(Report { phase: Phase::Waiting, ..report("next", 0, None) }, 11), done]), 30);
    }
}

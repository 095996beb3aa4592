//! Waits until the readers have confirmed a release (CF-20).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use folkmoot_formats::limits::record_bytes;
use futures_util::FutureExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::responses::{Responses, WaitProgress, names};
use super::unused;
use crate::backoff::Backoff;
use crate::error::{Error, ErrorKind, Result};
use crate::kv::{Compare, Delete, Is, KeyValue, Keys, Txn};
use crate::pages::too_large;
use crate::recipes::config::namespace::{Config, HEAD, READERS};
use crate::recipes::config::releases::ledger::{self, Head, ReleaseKind, Rollout, Verdict};
use crate::recipes::config::releases::readers::{ReaderState, ReaderStatus};
use crate::recipes::config::releases::report::{BatchTerms, Phase, Report, Reports, Unused};
use crate::recipes::config::releases::states::Track;
use crate::recipes::config::releases::writer::LOOKUPS_AT_ONCE;
use crate::recipes::config::rules::ReleaseState;
use crate::view::{PrefixView, ViewEvent};
use crate::{runtime, scan};

/// Time for the next confirmation in a wait without a timeout, in addition to the batches.
const PATIENCE: Duration = Duration::from_secs(30);
/// Time for further reports after the first rejection. A reader that lags must not delay the rollback.
const AFTER_REJECTION: Duration = Duration::from_millis(500);
/// Time for an absent reader to appear, after all others have responded.
const ABSENCE_MAX: Duration = Duration::from_secs(5);
/// Time between two checks for a later release.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A wait for the readers of a release. See [`Config::wait`].
#[derive(Debug)]
#[must_use = "nothing happens until `finish` is awaited"]
pub struct Wait {
    config: Config,
    revision: i64,
    timeout: Option<Duration>,
    rollback_on_reject: bool,
    min_readers: usize,
    progress: watch::Sender<WaitProgress>,
}

impl Config {
    /// Prepares a wait until all readers run the publication at `revision`.
    ///
    /// The readers are those that reported at `revision`, and those that join during the wait. During a rollout, only
    /// its readers count.
    pub fn wait(&self, revision: i64) -> Wait {
        Wait {
            config: self.clone(),
            revision,
            timeout: None,
            rollback_on_reject: false,
            min_readers: 1,
            progress: watch::Sender::default(),
        }
    }

    /// Runs a [`Config::wait`] with these options. [`Wait::finish`] lists the errors.
    ///
    /// # Cancel safety
    /// If the future is dropped, a rollback may or may not be applied.
    pub async fn wait_for_readers(
        &self,
        revision: i64,
        timeout: Duration,
        rollback_on_reject: bool,
    ) -> Result<Vec<ReaderStatus>> {
        self.wait(revision).timeout(timeout).rollback_on_reject(rollback_on_reject).finish().await
    }
}

impl Wait {
    /// Limits the whole wait. By default, each confirmation may take 30 s, plus two batches if readers restart in
    /// batches.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Sets whether a rejected release is taken back, if it is still the newest.
    pub fn rollback_on_reject(mut self, rollback: bool) -> Self {
        self.rollback_on_reject = rollback;
        self
    }

    /// Sets how many readers must confirm at least: 1 by default, and 0 for a first deployment.
    ///
    /// The report of a reader expires 10 s after it has lost the store. Only this number reveals such a reader later.
    pub fn min_readers(mut self, count: usize) -> Self {
        self.min_readers = count;
        self
    }

    /// Returns a channel with the latest numbers of this wait.
    pub fn progress(&self) -> watch::Receiver<WaitProgress> {
        self.progress.subscribe()
    }

    /// Waits, and returns the readers, with those that have ended after their confirmation. Logs a warning if the
    /// release changes a value for which no reader's model has a field.
    ///
    /// # Errors
    /// Each error names the readers. Only [`Wait::rollback_on_reject`] changes the namespace.
    /// - [`Rejected`](ErrorKind::Rejected): a reader has rejected the release.
    /// - [`DeadlineExceeded`](ErrorKind::DeadlineExceeded): a reader has not responded in time.
    /// - [`FailedPrecondition`](ErrorKind::FailedPrecondition): too few readers have confirmed, or one has ended or lost
    ///   the store without a response, and has not returned.
    /// - [`Conflict`](ErrorKind::Conflict): the namespace has changed after the release.
    ///
    /// # Cancel safety
    /// If the future is dropped, a rollback may or may not be applied.
    pub async fn finish(self) -> Result<Vec<ReaderStatus>> {
        if self.revision < 1 {
            return Err(Error::invalid(format!("revision must be positive revision={}", self.revision)));
        }
        runtime::within(&self.config.client.connections()?.handle, self.run()).await
    }

    /// Collects reports until they decide the wait or a later change supersedes the release, and returns the result.
    async fn run(&self) -> Result<Vec<ReaderStatus>> {
        let began = Instant::now();
        let mut evidence = Evidence::open(&self.config, self.revision).await?;
        let last_put = evidence.last_put;
        let is_newest_release = last_put <= self.revision;
        // `conclude` reports a release that is superseded, whether before or during the wait.
        if is_newest_release {
            let head = evidence.head.clone();
            tokio::select! {
                result = self.collect(&mut evidence, began) => result?,
                () = self.until_changed_or_failed(last_put, head.as_ref()) => {}
            }
        }

        self.conclude(&evidence, began).await
    }

    /// Returns the result of the wait from the collected reports.
    async fn conclude(&self, evidence: &Evidence<'_>, began: Instant) -> Result<Vec<ReaderStatus>> {
        let progress = evidence.responses.progress();
        let (stopped, readers): (Vec<_>, Vec<_>) =
            evidence.responses.readers().into_iter().partition(|reader| evidence.is_stopped(reader));
        let rejecting = readers.iter().chain(&stopped).find(|reader| reader.state == ReaderState::Rejected);
        let failure = |kind, text: &str| {
            let mut parts = vec![format!("{text} namespace={:?}", self.config.namespace)];
            parts.extend(names(&readers));
            if !stopped.is_empty() {
                parts.push(format!("stopped={}", stopped.len()));
            }
            if let Some(reader) = rejecting {
                parts.push(format!("reason={:?}", reader.reason));
            }
            Err(Error::new(kind, parts.join(" ")))
        };

        // A report responds to the newest release, so it proves nothing about one that has been superseded.
        match self.config.last_put().await {
            Ok(last_put) if last_put != evidence.last_put || last_put > self.revision => {
                let text = "a later change has superseded the release, check the history";
                return failure(ErrorKind::Conflict, text);
            }
            // Success needs this check. A failure is reported even without it.
            Err(error) if progress.is_success(self.min_readers) => return Err(error),
            _ => {}
        }

        if rejecting.is_some() {
            let text = format!("readers rejected the release, and {}", self.handle_rejection().await);
            return failure(ErrorKind::Rejected, &text);
        }
        // The reader that has failed the release may be gone, but new processes would still avoid it.
        let (verdict, written_at) = match self.read_state(evidence.head.as_ref()).await {
            Err(error) if progress.is_success(self.min_readers) => return Err(error),
            state => state.unwrap_or_default(),
        };
        if let Verdict { state: ReleaseState::Failed, failure: Some(stored) } = &verdict {
            let text = format!(
                "the release has failed, and {}; if the cause is fixed, run config retry reader={:?} reason={:?}",
                self.handle_rejection().await,
                stored.reader,
                stored.reason
            );
            return failure(ErrorKind::Rejected, &text);
        }
        // A skipped report could be a rejection.
        if evidence.view.is_partial() || evidence.is_full() {
            return Err(too_large(self.config.own_key(READERS)?.as_bytes(), evidence.bytes_max));
        }
        if progress.lagging > 0 {
            let text = "readers did not take the release in time, and it is still published";
            return failure(ErrorKind::DeadlineExceeded, &format!("{text} waited={:.1?}", began.elapsed()));
        }
        if progress.missing > 0 {
            let text = "readers ended or lost the store before they confirmed the release, and it is still published";
            return failure(ErrorKind::FailedPrecondition, text);
        }
        if progress.current < self.min_readers {
            let subject = if progress.current == 0 { "no reader has" } else { "too few readers have" };
            let selection = if evidence.rollout.is_some() { "selection of the rollout" } else { "namespace" };
            let text = format!(
                "{subject} confirmed the release, and it is still published; check the {selection} and the readers' \
                 permission to report confirmed={} expected={}",
                progress.current, self.min_readers
            );
            return failure(ErrorKind::FailedPrecondition, &text);
        }

        // The readers do this too, but the caller's next release might come first.
        if let Some((head, head_revision)) = &evidence.head
            && verdict.state == ReleaseState::Pending
            && progress.current > 0
            && let Err(error) = self.mark_stable(head, *head_revision, written_at).await
        {
            tracing::debug!(%error, "release is left for its readers to mark as stable");
        }
        if let Some(unused) = evidence.unused.as_ref().filter(|unused| !unused.is_empty()) {
            Box::pin(self.warn_of_unused_changes(unused, evidence.release())).await;
        }
        Ok(readers)
    }

    /// Only warns, because a value is often published before the code that reads it.
    async fn warn_of_unused_changes(&self, unused: &Unused, release: Option<i64>) {
        let show_secrets = true;
        let changes = match self.config.diff(None, release, show_secrets).await {
            Ok(changes) => changes,
            Err(error) => {
                return tracing::warn!(%error, "could not check whether readers use the changed values");
            }
        };

        let paths = Vec::from_iter(unused::changed(unused, &changes));
        if !paths.is_empty() {
            tracing::warn!(
                "no reader uses these changed values, check their names against the model unused={paths:?}"
            );
        }
    }

    /// Returns the state of the release, and the mod revision of its state key. A plain put has no `head`.
    async fn read_state(&self, head: Option<&(Head, i64)>) -> Result<(Verdict, i64)> {
        let Some((head, head_revision)) = head else { return Ok(Default::default()) };
        let track = Track::newest(head);
        let response = self.config.client.get(self.config.own_key(track.key_name())?).await?;
        let kv = response.first();
        Ok((track.verdict(head, *head_revision, kv), kv.map_or(0, |kv| kv.mod_revision)))
    }

    async fn mark_stable(&self, head: &Head, head_revision: i64, written_at: i64) -> Result<()> {
        let key = self.config.own_key(Track::newest(head).key_name())?;
        let txn = Txn::new()
            .when(Compare::mod_revision(self.config.own_key(HEAD)?, Is::Equal, head_revision))
            .when(Compare::mod_revision(key.clone(), Is::Equal, written_at))
            .and_then(Delete::new(key));
        self.config.client.commit(txn).await.map(drop)
    }

    /// Rolls back if the caller has requested it, and describes the outcome.
    async fn handle_rejection(&self) -> String {
        if !self.rollback_on_reject {
            return "it is still published".to_owned();
        }
        let had_rollout = self.config.staged().await.is_ok_and(|staged| staged.is_some());
        match self.config.revert(self.revision).await {
            Ok(release) => {
                let mut outcome = format!("release {} has rolled it back", release.number);
                if release.kind == ReleaseKind::Rollback && had_rollout {
                    outcome += " and ended the rollout";
                }
                if release.kind == ReleaseKind::Rollback && release.target != (release.number - 2).to_string()
                {
                    outcome +=
                        &format!(", returning to release {} items={:?}", release.target, release.paths);
                }
                outcome
            }
            Err(error) => {
                // The caller names the namespace.
                let namespace = format!(" namespace={:?}", self.config.namespace);
                format!("its rollback failed: {}", error.message().trim_end_matches(&namespace))
            }
        }
    }

    /// Waits until the namespace's last put is no longer at the revision `last_put`, or the release has failed.
    async fn until_changed_or_failed(&self, last_put: i64, head: Option<&(Head, i64)>) {
        loop {
            sleep(CHECK_INTERVAL).await;
            if self.config.last_put().await.is_ok_and(|now| now != last_put) {
                return;
            }
            if self.read_state(head).await.is_ok_and(|(verdict, _)| verdict.state == ReleaseState::Failed) {
                return sleep(AFTER_REJECTION).await;
            }
        }
    }

    /// Reads reports until they decide the wait, or the time is over.
    async fn collect(&self, evidence: &mut Evidence<'_>, began: Instant) -> Result<()> {
        let mut timer = Timer::new(self.timeout);
        loop {
            let progress = evidence.responses.progress();
            self.progress.send_replace(progress);
            let is_rejected = progress.rejected > 0 && progress.lagging == 0;
            if is_rejected || progress.is_success(self.min_readers) || evidence.is_full() {
                return Ok(());
            }

            let left = timer.left(began.elapsed(), progress, evidence.batch);
            if left.is_zero() {
                return Ok(());
            }
            match tokio::time::timeout(left, evidence.advance()).await {
                Ok(result) => result?,
                Err(_) => return Ok(()),
            }
        }
    }
}

/// Decides when a wait ends without success. All times count from the start of the wait.
#[derive(Default)]
struct Timer {
    timeout: Option<Duration>,
    /// Only a new maximum extends the wait, so a reader that restarts forever does not.
    current_max: usize,
    confirmed_at: Duration,
    rejected_at: Option<Duration>,
    /// The time since which no reader lags.
    quiet_since: Option<Duration>,
}

impl Timer {
    fn new(timeout: Option<Duration>) -> Self {
        Self { timeout, ..Self::default() }
    }

    /// Records the progress at `now`, and returns the time left to wait. Without a timeout, each confirmation may take
    /// [`PATIENCE`] plus `batch`.
    fn left(&mut self, now: Duration, progress: WaitProgress, batch: Duration) -> Duration {
        if progress.current > self.current_max {
            self.current_max = progress.current;
            self.confirmed_at = now;
            self.quiet_since = None;
        }
        self.rejected_at = (progress.rejected > 0).then(|| self.rejected_at.unwrap_or(now));
        self.quiet_since = (progress.lagging == 0).then(|| self.quiet_since.unwrap_or(now));

        let mut end = self.timeout.unwrap_or(self.confirmed_at + PATIENCE + batch);
        if let Some(rejected_at) = self.rejected_at {
            end = end.min(rejected_at + AFTER_REJECTION);
        }
        if let Some(quiet_since) = self.quiet_since {
            end = end.min(quiet_since + ABSENCE_MAX);
        }
        end.saturating_sub(now)
    }
}

/// Follows the reports of the readers of one release.
struct Evidence<'a> {
    config: &'a Config,
    view: PrefixView,
    /// The revision to which the readers must respond.
    last_put: i64,
    /// The head with its revision, unless a plain put has followed it.
    head: Option<(Head, i64)>,
    rollout: Option<Rollout>,
    responses: Responses,
    /// The longest time that a reader needs for its batch, and for the end of the batch before it.
    batch: Duration,
    /// The reasons of readers that have not tried the release, because another one had rejected it.
    relayed: BTreeSet<String>,
    /// The paths that no confirming reader uses; `None` before the first confirmation.
    unused: Option<Unused>,
    /// Size of the received reports. A response outlasts its key, so the limit of the view does not bound them.
    bytes: usize,
    bytes_max: usize,
}

impl<'a> Evidence<'a> {
    /// Starts to follow the reports. Begins with the current ones, and those that existed at `revision`.
    async fn open(config: &'a Config, revision: i64) -> Result<Self> {
        let client = &config.client;
        let prefix = config.own_key(READERS)?;
        let keys = Keys::prefix(&prefix);
        let reports = Arc::new(Reports { prefix_bytes: prefix.len() });
        let view = PrefixView::of_selection(client, keys.clone(), Some(reports.clone())).await?;

        // The release may have ended a reader before the wait began.
        let ended: Vec<_> = match scan::read(client, &keys, Some(reports), revision).await {
            Err(error) if matches!(error.kind(), ErrorKind::Compacted { .. }) => Vec::new(),
            table => table?.values().filter(|kv| view.get(&kv.key).is_none()).cloned().collect(),
        };
        let first: Vec<_> = view.values().chain(&ended).cloned().collect();

        let last_put = config.last_put().await?;
        let head = client.get(config.own_key(HEAD)?).await?;
        let head_revision = head.first().map(|kv| kv.mod_revision).filter(|revision| *revision == last_put);
        let head = head.first().map(ledger::decode::<Head>).transpose()?;
        let mut evidence = Self {
            config,
            view,
            last_put,
            head: head.clone().zip(head_revision),
            rollout: head.filter(|head| Track::newest(head) == Track::Rollout).and_then(|head| head.rollout),
            responses: Responses::new(revision),
            batch: Duration::ZERO,
            relayed: BTreeSet::new(),
            unused: None,
            bytes: 0,
            bytes_max: client.view_bytes_max()?,
        };

        evidence.add(&first).await?;
        for kv in &ended {
            evidence.responses.end(&kv.key);
        }
        Ok(evidence)
    }

    /// Returns the number of the awaited release; `None` for a plain put.
    fn release(&self) -> Option<i64> {
        let (head, _) = self.head.as_ref()?;
        let staged = head.rollout.as_ref().map_or(0, |rollout| rollout.release);
        Some(head.release.max(staged))
    }

    /// Returns whether the received reports exceed the memory limit, which ends the wait.
    fn is_full(&self) -> bool {
        self.bytes > self.bytes_max
    }

    /// Returns whether the reader has only repeated the rejection of another one.
    fn is_stopped(&self, reader: &ReaderStatus) -> bool {
        reader.state == ReaderState::Rejected && self.relayed.contains(&reader.reason)
    }

    /// Records the reports that count. During a rollout, those are only the reports of its readers.
    async fn add(&mut self, kvs: &[KeyValue]) -> Result<()> {
        for (kv, reader) in self.config.verified_reports(kvs, self.last_put).await? {
            if let Some(rollout) = &self.rollout
                && !rollout.selects(&self.config.namespace, &reader.id, &reader.labels)
            {
                continue;
            }

            let report: Report = ledger::decode(kv)?;
            let batch = report.restart.map_or(Duration::ZERO, BatchTerms::limit_with_return);
            self.batch = self.batch.max(batch);
            if report.phase == Phase::Stopped && reader.state == ReaderState::Rejected {
                self.relayed.insert(reader.reason.clone());
            }
            if reader.state == ReaderState::Current {
                let so_far = self.unused.as_ref().unwrap_or(&report.unused);
                self.unused = Some(unused::intersection(so_far, &report.unused));
            }
            self.responses.put(kv, reader, report.check_kind());
        }
        Ok(())
    }

    /// Waits for the next reports, also through an outage. If the future is dropped, they are lost.
    async fn advance(&mut self) -> Result<()> {
        let event = self.view.next().await?;
        let (puts, deleted) = ready_changes(&mut self.view, event)?;
        self.bytes += puts.iter().map(|kv| kv.key.len() + record_bytes(&kv.value)).sum::<usize>();
        if self.is_full() {
            return Ok(());
        }

        let mut backoff = Backoff::default();
        while let Err(error) = self.add(&puts).await {
            if !error.is_temporary() {
                return Err(error);
            }
            backoff.wait().await;
        }

        for key in &deleted {
            self.responses.end(key);
        }
        Ok(())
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
            // A key that is put again no longer counts as deleted.
            deleted.remove(&kv.key);
            puts.push(kv);
        }
        deleted.extend(change.gone.into_iter().map(|kv| kv.key));
    }
    Ok((puts, deleted))
}

#[cfg(test)]
mod tests {
    use super::*;

    const BATCH: Duration = Duration::from_secs(120);

    fn seconds_left(timer: &mut Timer, now_seconds: u64, current: usize, lagging: usize) -> u64 {
        let progress = WaitProgress { current, lagging, ..WaitProgress::default() };
        timer.left(Duration::from_secs(now_seconds), progress, BATCH).as_secs()
    }

    #[test]
    fn cf_20_each_new_confirmation_extends_a_wait_without_a_timeout() {
        let mut timer = Timer::new(None);
        assert_eq!(seconds_left(&mut timer, 0, 0, 4), 150);
        assert_eq!(seconds_left(&mut timer, 140, 1, 3), 150);
        assert_eq!(seconds_left(&mut timer, 150, 0, 4), 140);
        assert_eq!(seconds_left(&mut timer, 160, 1, 3), 130);
    }

    #[test]
    fn cf_20_a_timeout_is_never_extended_and_an_absent_reader_gets_a_part_of_it() {
        let mut timer = Timer::new(Some(Duration::from_secs(20)));
        assert_eq!(seconds_left(&mut timer, 1, 1, 0), 5);
        assert_eq!(seconds_left(&mut timer, 3, 1, 0), 3);
        assert_eq!(seconds_left(&mut timer, 4, 1, 1), 16);
        assert_eq!(seconds_left(&mut timer, 19, 2, 0), 1);
    }
}

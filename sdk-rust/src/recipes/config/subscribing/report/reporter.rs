//! The task that reports a reader's release on a lease (CF-17), and requests its slots with these reports (CF-22).

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{OptionFuture, join_all};
use tokio::sync::{oneshot, watch};

use super::batch_wait::{BatchWait, Position};
use super::model_keeper::ModelKeeper;
use super::recorder::{Recorder, has_unseen_failure};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::error::{ErrorKind, Result};
use crate::kv::Put;
use crate::outage::is_outage;
use crate::recipes::config::namespace::{READERS, is_plain, key_of};
use crate::recipes::config::releases::ledger;
use crate::recipes::config::releases::readers::counting_report;
use crate::recipes::config::releases::report::{
    CheckKind, Identity, Phase, REJECTION_CHARS_MAX, Report, Unused,
};
use crate::recipes::config::rules::Outcome;
use crate::recipes::config::subscribing::decide::batches::{RollingRestart, grants_claim};
use crate::recipes::config::subscribing::decide::model::OwnModel;
use crate::recipes::config::subscribing::decide::task::ConfigTask;
use crate::recipes::config::subscribing::read::feed::Received;
use crate::recipes::config::subscribing::read::status::Statuses;
use crate::session::Session;

/// Time for which the report of a dead reader remains.
const TTL: Duration = Duration::from_secs(10);

/// The state of a reader. Its lists have one element for each namespace, or none while they are unknown.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Progress {
    pub revisions: Vec<i64>,
    pub version: String,
    /// The releases of the last accepted configuration.
    pub releases: Vec<i64>,
    pub statuses: Statuses,
    /// `None` while the reader has no evidence about the newest configuration.
    pub outcome: Option<Outcome>,
    /// Why the reader does not run the newest configuration.
    pub rejection: Option<String>,
    pub phase: Phase,
    pub unused: Unused,
    pub check: CheckKind,
    /// Number of the request for a slot.
    pub ticket: u64,
    pub is_withdrawn: bool,
}

/// Writes a report on a lease, and returns the revision of the write.
async fn put_report(client: &Client, key: &str, lease: i64, mut report: Report) -> Result<i64> {
    let put = |report: &Report| Put::new(key, ledger::encode(report)).lease(lease);
    let written_at = client.put_with(put(&report)).await?.header.revision;
    if report.revision < written_at {
        return Ok(written_at);
    }

    // The store was restored to an earlier revision, and publishers ignore a report about the future (CF-18).
    report.revision = written_at;
    Ok(client.put_with(put(&report)).await?.header.revision)
}

pub(crate) struct Reporter {
    client: Client,
    namespaces: Vec<String>,
    identity: Identity,
    session: Option<Session>,
    model: Option<OwnModel>,
    keeper: Option<ModelKeeper>,
    notice: fn(&str),
    /// The namespaces for which the missing permission has caused a warning.
    denied: BTreeSet<String>,

    restart: Option<RollingRestart>,
    /// The number of the last request for a slot, and whether it has been granted.
    ticket: u64,
    has_slot: bool,
    grant: watch::Sender<u64>,
}

impl Reporter {
    /// Returns `None` for a reader that does not report.
    pub fn new<T>(task: &ConfigTask<T>) -> Option<Self> {
        let identity = task.identity.clone().filter(|_| !task.is_once)?;
        Some(Self {
            client: task.client.clone(),
            namespaces: task.namespaces.clone(),
            identity,
            session: None,
            // Plain keys have no reports, and the model says nothing about a namespace that the reader only extends.
            model: task.model.clone().filter(|_| task.namespaces.last().is_some_and(|own| !is_plain(own))),
            keeper: None,
            notice: task.notice,
            denied: BTreeSet::new(),
            restart: task.restart,
            ticket: 0,
            has_slot: false,
            grant: watch::Sender::default(),
        })
    }

    /// Returns a channel with the number of each granted request for a slot.
    pub fn grants(&self) -> watch::Receiver<u64> {
        self.grant.subscribe()
    }

    /// Returns whether a new process may start with `newest`.
    ///
    /// It cannot wait in the queue, because its application is not running yet. So it first reports a claim, and then
    /// reads the other reports. Of several processes that start together, each finds the claims of those before it.
    pub async fn claim_slot(&mut self, newest: &Received) -> Result<bool> {
        let Some(restart) = self.restart else { return Ok(true) };
        let claim = Progress {
            revisions: newest.revisions.clone(),
            version: newest.version.clone(),
            phase: Phase::Checking,
            check: CheckKind::Claim,
            ..Progress::default()
        };
        let Some(position) = self.report(&claim).await? else { return Ok(true) };

        let table = self.client.config(&position.namespace).report_table().await?;
        let mut reports = Vec::new();
        for kv in table.values() {
            reports.extend(
                counting_report(kv, position.revision).map(|(report, _)| (kv.create_revision, report)),
            );
        }
        let is_granted = grants_claim(&reports, position.revision, restart.percent);
        Ok(is_granted && !has_unseen_failure(&self.client, &newest.statuses).await?)
    }

    fn warn_of_denied_state(&mut self, namespace: &str) {
        if self.denied.insert(namespace.to_owned()) {
            (self.notice)(&format!(
                "user may not mark a release as stable; grant role permit --config-report namespace={namespace:?}"
            ));
        }
    }

    fn recorder<'a>(&self, progress: &'a Progress) -> Recorder<'a> {
        Recorder {
            client: self.client.clone(),
            id: self.identity.id.clone(),
            lease: self.session.as_ref().map_or(0, Session::lease),
            statuses: &progress.statuses,
            version: &progress.version,
            reason: progress.rejection.as_deref().unwrap_or_default(),
            is_leaving: false,
            has_check: self.restart.is_some(),
        }
    }

    /// Records a failure, writes the reports, and passes on a granted slot.
    ///
    /// A failure is stored before the report that frees its slot, and the next reader looks for one after it has taken
    /// that slot. So nobody begins between a failure and the news of it.
    async fn publish(&mut self, progress: &Progress) -> Result<Option<Position>> {
        if let Some(outcome @ (Outcome::Rejected | Outcome::FailedLater)) = progress.outcome {
            match self.recorder(progress).record_failure(outcome).await {
                Err(error) if is_outage(&error) => return Err(error),
                // A reader that may not report has had its warning.
                Err(error) if self.session.is_some() => {
                    (self.notice)(&format!("release could not be marked as failed: {error}"))
                }
                _ => {}
            }
        }

        let position = self.report(progress).await?;
        if self.restart.is_some() && (self.has_slot || progress.phase == Phase::Checking) {
            for status in progress.statuses.pending() {
                // A missing permission or a full quota must not hold back the release.
                if let Err(error) = self.recorder(progress).record(status, Outcome::Checking).await
                    && is_outage(&error)
                {
                    return Err(error);
                }
            }
        }

        if self.has_slot && !has_unseen_failure(&self.client, &progress.statuses).await? {
            self.grant.send_replace(self.ticket);
        }
        Ok(position)
    }

    /// Reports until the reader ends. Drops `started` after the first attempt.
    pub async fn run(
        mut self,
        mut progress: watch::Receiver<Progress>,
        mut started: Option<oneshot::Sender<()>>,
    ) {
        let mut backoff = Backoff::default();
        let mut wait = None;
        // There is nothing to report before the store has responded.
        if progress.wait_for(|now| now.is_withdrawn || !now.revisions.is_empty()).await.is_err() {
            return;
        }

        loop {
            let now = progress.borrow_and_update().clone();
            if now.is_withdrawn {
                break;
            }

            // A grant is valid only for one request for a slot, and only while the reader waits.
            if now.ticket != self.ticket || now.phase != Phase::Waiting {
                self.ticket = now.ticket;
                self.has_slot = false;
            }
            let written = Box::pin(self.publish(&now)).await;

            let recorder = self.recorder(&now);
            let mut recordings = Vec::new();
            if now.outcome == Some(Outcome::Accepted) && written.is_ok() && self.session.is_some() {
                for status in now.statuses.pending() {
                    let recorded = Box::pin(recorder.record_success(status)).await;
                    if recorded.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
                        self.warn_of_denied_state(&status.namespace);
                    }
                    recordings.push(recorder.keep_recording_success(status));
                }
                recordings.extend(
                    now.statuses.failed(&now.version).map(|status| recorder.keep_recording_success(status)),
                );
            }
            // Dropping the sender signals that the first attempt has ended.
            started.take();

            if written.is_err() {
                self.requeue();
            }

            let needs_slot = now.phase == Phase::Waiting && !self.has_slot;
            let is_early = now.phase == Phase::Checking && now.check == CheckKind::RepeatsEarlier;
            if !needs_slot && !is_early {
                wait = None;
            } else if let Some(restart) = self.restart {
                let new_wait = || BatchWait::new(self.client.clone(), restart, self.notice);
                wait.get_or_insert_with(new_wait).is_early = is_early;
            }

            let record_success = async {
                join_all(recordings).await;
                std::future::pending().await
            };

            tokio::select! {
                () = record_success => {}
                changed = progress.changed() => if changed.is_err() { break },
                () = self.until_due(written, wait.as_mut(), &mut backoff) => {}
            }
        }

        let last = progress.borrow().clone();
        self.close(last).await;
    }

    /// Gives up a slot that has not begun, because the reader's place in the queue may be lost.
    fn requeue(&mut self) {
        if self.has_slot && *self.grant.borrow() != self.ticket {
            self.has_slot = false;
        }
    }

    /// Waits until the report must be written again although the reader's state is the same.
    async fn until_due(
        &mut self,
        written: Result<Option<Position>>,
        wait: Option<&mut BatchWait>,
        backoff: &mut Backoff,
    ) {
        let position = match written {
            Ok(position) => position,
            // A closed client cannot report again.
            Err(error) if error.kind() == ErrorKind::Closed => return std::future::pending().await,
            Err(error) => {
                tracing::debug!(%error, "release could not be reported, will retry");
                if let Some(wait) = wait {
                    wait.announce(&format!(
                        "release waits, because the request for a slot has failed: {error}"
                    ));
                }
                return backoff.wait().await;
            }
        };
        backoff.reset();

        // The report is due again when its lease is lost, or when the reader gets a slot.
        let lost = OptionFuture::from(self.session.as_ref().map(Session::lost));
        let next = OptionFuture::from(wait.map(|wait| Box::pin(wait.next(position.as_ref()))));
        self.has_slot = tokio::select! {
            Some(_) = lost => return,
            Some(has_slot) = next => has_slot,
            else => std::future::pending().await,
        };
    }

    /// Writes a last report if others depend on it, and revokes the lease, which deletes the reports.
    async fn close(mut self, mut last: Progress) {
        // Some applications cannot start twice in one process, so the next one must begin with the earlier values.
        let is_falling_back = last.phase == Phase::Checking && last.rejection.is_some();
        if is_falling_back && last.releases.is_empty() {
            last.outcome = Some(Outcome::Rejected);
        }

        if self.session.as_ref().is_some_and(|session| session.check().is_ok()) {
            // A slot would outlast its report, and the rejection that ends an application must reach the others.
            if self.restart.is_some() || last.rejection.is_some() {
                self.has_slot = false;
                let phase = if last.phase == Phase::Stopped { Phase::Stopped } else { Phase::Settled };
                // If the write fails, the slot is free after its limit.
                let _ = Box::pin(self.publish(&Progress { phase, ..last.clone() })).await;
            }

            let recorder = Recorder { is_leaving: self.restart.is_some(), ..self.recorder(&last) };
            let undecided = last.statuses.pending().chain(last.statuses.failed(&last.version));
            for status in undecided.filter(|_| last.outcome == Some(Outcome::Accepted)) {
                // If the write fails, the next process tries the release again.
                let _ = Box::pin(recorder.record(status, Outcome::Accepted)).await;
            }
        }

        self.keeper = None;
        if let Some(session) = self.session {
            // If the revocation fails, the lease expires.
            let _ = session.close().await;
        }
    }

    /// Returns the report for the namespace at `index`, without a version.
    fn content(&self, progress: &Progress, index: usize) -> Report {
        let has_responded = progress.outcome.is_some() || progress.rejection.is_some();
        let has_accepted = progress.outcome == Some(Outcome::Accepted);
        Report {
            identity: self.identity.clone(),
            process: self.client.process(),
            release: progress.releases.get(index).copied().unwrap_or(0),
            revision: if has_responded { progress.revisions[index] } else { 0 },
            rejection: progress
                .rejection
                .as_ref()
                .map(|reason| reason.chars().take(REJECTION_CHARS_MAX).collect()),
            phase: if self.has_slot { Phase::Checking } else { progress.phase },
            unused: if has_accepted { progress.unused.clone() } else { Unused::default() },
            check: progress.check,
            restart: self.restart.map(RollingRestart::terms),
            ..Report::default()
        }
    }

    /// Writes the reports. Returns the place of the one that counts for the queue, if the reader may write it.
    async fn report(&mut self, progress: &Progress) -> Result<Option<Position>> {
        // The reader's own namespace is the last one with releases. It only extends the others.
        let Some(own_index) = self.namespaces.iter().rposition(|name| !is_plain(name)) else {
            return Ok(None);
        };

        if let Some(lost) = self.session.as_ref().filter(|session| session.check().is_err()) {
            // A restarted store renews all leases. If the old report outlasted the new one's creation, a publisher would
            // count it as a second reader that never confirms (CF-20).
            if let Err(error) = self.client.lease_revoke(lost.lease()).await
                && is_outage(&error)
            {
                return Err(error);
            }
            self.session = None;
            self.keeper = None;
            self.requeue();
        }
        let lease = match &self.session {
            Some(session) => session.lease(),
            None => self.session.insert(self.client.session().ttl(TTL).internal().open().await?).lease(),
        };
        if let Some(model) = self.model.as_ref().filter(|_| self.keeper.is_none()) {
            let keeper = ModelKeeper::start(&self.client, &self.namespaces, model, lease, self.notice);
            self.keeper = Some(Box::pin(keeper).await?);
        }

        let mut is_permitted = false;
        let mut position = None;
        for (index, namespace) in self.namespaces.iter().enumerate().filter(|(_, name)| !is_plain(name)) {
            let mut report = self.content(progress, index);
            if index == own_index {
                report.version.clone_from(&progress.version);
                report.model = self.keeper.as_ref().map(|keeper| keeper.digest.clone()).unwrap_or_default();
            }

            // A key that ends with a slash and its lease would count as a lock.
            let key = key_of(namespace, &format!("{READERS}{lease:x}.json"));
            match put_report(&self.client, &key, lease, report).await {
                Ok(revision) => {
                    is_permitted = true;
                    position =
                        (index == own_index).then(|| Position { namespace: namespace.clone(), revision });
                }
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    if self.denied.insert(namespace.clone()) {
                        (self.notice)(&format!(
                            "user may not report its release, so publishers do not wait for this reader; \
                             grant role permit --config-report namespace={namespace:?}"
                        ));
                    }
                }
                Err(error) => return Err(error),
            }
        }

        // No report is on the lease, so it need not be kept alive.
        if !is_permitted {
            self.session = None;
            self.keeper = None;
        }
        Ok(position)
    }
}

//! The task that reports a reader's release on a lease (CF-17), and requests its turns with these reports (CF-22).

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::OptionFuture;
use tokio::sync::{oneshot, watch};

use super::task::ConfigTask;
use super::turn_wait::{Position, TurnWait};
use super::turns::{Standing, Turns};
use crate::backoff::Backoff;
use crate::client::Client;
use crate::environment;
use crate::error::{ErrorKind, Result};
use crate::kv::Put;
use crate::outage::is_outage;
use crate::recipes::config::namespace::{READERS, is_plain, key_of};
use crate::recipes::config::releases::ledger;
use crate::recipes::config::releases::report::{
    Identity, Phase, Proven, REJECTION_CHARS_MAX, Report, TrialKind,
};
use crate::session::Session;

/// Time for which the report of a dead reader remains.
const TTL: Duration = Duration::from_secs(10);

/// A reader's response to the newest configuration.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) enum Response {
    #[default]
    Pending,
    Accepted,
    Rejected {
        reason: String,
        stops_release: bool,
    },
}

/// The state of a reader. Its lists have one element for each namespace, or none while they are unknown.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Progress {
    pub revisions: Vec<i64>,
    pub version: String,
    /// The releases of the last accepted configuration.
    pub releases: Vec<i64>,
    /// See [`Proven`].
    pub proven: Vec<i64>,
    pub response: Response,
    pub phase: Phase,
    pub trial: TrialKind,
    /// Number of the request for a turn.
    pub turn: u64,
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

pub(super) struct Reporter {
    client: Client,
    namespaces: Vec<String>,
    identity: Identity,
    session: Option<Session>,
    notice: fn(&str),
    /// The namespaces for which the missing right has caused a warning.
    denied: BTreeSet<String>,

    turns: Option<Turns>,
    /// The number of the last request for a turn, and its standing.
    turn: u64,
    standing: Standing,
    grant: watch::Sender<u64>,
    stop: watch::Sender<String>,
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
            notice: task.notice,
            denied: BTreeSet::new(),
            turns: task.turns,
            turn: 0,
            standing: Standing::Waiting,
            grant: watch::Sender::default(),
            stop: watch::Sender::default(),
        })
    }

    /// Returns a channel with the number of each granted request for a turn.
    pub fn grants(&self) -> watch::Receiver<u64> {
        self.grant.subscribe()
    }

    /// Returns a channel with each version that another reader has stopped.
    pub fn stops(&self) -> watch::Receiver<String> {
        self.stop.subscribe()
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

            // A standing is valid only for one request for a turn, and only while the reader waits.
            if now.turn != self.turn || now.phase != Phase::Waiting {
                self.turn = now.turn;
                self.standing = Standing::Waiting;
            }
            let written = self.report(&now).await;
            // Dropping the sender signals that the first attempt has ended.
            started.take();

            // The turn begins only after the other readers can see it.
            match &written {
                Ok(_) if self.standing == Standing::Granted => _ = self.grant.send_replace(self.turn),
                Ok(_) => {}
                Err(_) => self.requeue(),
            }

            let needs_turn = now.phase == Phase::Waiting && self.standing != Standing::Granted;
            if !needs_turn {
                wait = None;
            } else if wait.is_none()
                && let Some(turns) = self.turns
            {
                wait = Some(TurnWait::new(self.client.clone(), turns, self.notice));
            }

            tokio::select! {
                changed = progress.changed() => if changed.is_err() { break },
                () = self.until_due(&now, written, wait.as_mut(), &mut backoff) => {}
            }
        }

        let last = progress.borrow().clone();
        self.close(last).await;
    }

    /// Gives up a turn that has not begun, because the reader's place in the queue may be lost.
    fn requeue(&mut self) {
        if self.standing == Standing::Granted && *self.grant.borrow() != self.turn {
            self.standing = Standing::Waiting;
        }
    }

    /// Waits until the report must be written again although the reader's state is the same.
    async fn until_due(
        &mut self,
        now: &Progress,
        written: Result<Option<Position>>,
        wait: Option<&mut TurnWait>,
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
                        "release waits, because the request for a turn has failed: {error}"
                    ));
                }
                return backoff.wait().await;
            }
        };
        backoff.reset();

        // The report is due again when its lease is lost, or when the reader's standing changes.
        let lost = OptionFuture::from(self.session.as_ref().map(Session::lost));
        let next = OptionFuture::from(
            wait.map(|wait| Box::pin(wait.next(&now.version, position.as_ref(), &self.standing))),
        );
        let standing = tokio::select! {
            Some(_) = lost => return,
            Some(standing) = next => standing,
            else => std::future::pending().await,
        };

        if let Standing::Stopped { id, reason } = &standing
            && standing != self.standing
        {
            self.stop.send_replace(now.version.clone());
            (self.notice)(&format!(
                "release stopped, because another reader rejected it; publish another release, \
                 or roll back twice to try it again; reader={id:?} reason={reason:?}"
            ));
        }
        self.standing = standing;
    }

    /// Writes a last report if others depend on it, and revokes the lease, which deletes the reports.
    async fn close(mut self, last: Progress) {
        // A turn would outlast its report, and the rejection that ends a program must reach the others.
        let has_news = self.turns.is_some() || matches!(last.response, Response::Rejected { .. });
        if has_news && self.session.as_ref().is_some_and(|session| session.check().is_ok()) {
            self.standing = Standing::Waiting;
            // If the write fails, the turn ends at its limit.
            let _ = self.report(&Progress { phase: Phase::Settled, ..last }).await;
        }

        if let Some(session) = self.session {
            // If the revocation fails, the lease expires.
            let _ = session.close().await;
        }
    }

    /// Returns the report for the namespace at `index`, without a version.
    fn content(&self, progress: &Progress, index: usize) -> Report {
        let (phase, response) = match &self.standing {
            Standing::Waiting => (progress.phase, progress.response.clone()),
            Standing::Granted => (Phase::Trial, Response::Pending),
            Standing::Stopped { id, reason } => {
                let reason = format!("stopped, because reader {id} rejected the release: {reason}");
                (Phase::Stopped, Response::Rejected { reason, stops_release: false })
            }
        };

        let mut report = Report {
            identity: self.identity.clone(),
            process: environment::process(),
            release: progress.releases.get(index).copied().unwrap_or(0),
            revision: if response == Response::Pending { 0 } else { progress.revisions[index] },
            phase,
            trial: progress.trial,
            turns: self.turns.map(Turns::terms),
            ..Report::default()
        };
        if let Response::Rejected { reason, stops_release } = response {
            report.rejection = Some(reason.chars().take(REJECTION_CHARS_MAX).collect());
            report.stops_release = stops_release;
        }
        report
    }

    /// Writes the reports. Returns the place of the one that counts for turns, if the reader may write it.
    pub async fn report(&mut self, progress: &Progress) -> Result<Option<Position>> {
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
            self.requeue();
        }
        let lease = match &self.session {
            Some(session) => session.lease(),
            None => self.session.insert(self.client.session().ttl(TTL).internal().open().await?).lease(),
        };

        let mut is_permitted = false;
        let mut position = None;
        for (index, namespace) in self.namespaces.iter().enumerate().filter(|(_, name)| !is_plain(name)) {
            let mut report = self.content(progress, index);
            if index == own_index {
                report.version.clone_from(&progress.version);
                let namespaces = Proven::digest(&self.namespaces);
                report.proven = Some(Proven { namespaces, releases: progress.proven.clone() });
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
        }
        Ok(position)
    }
}

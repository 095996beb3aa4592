//! One replica of a link: its campaigns, and while it leads, the reader, the writer and the reports.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use folkmoot_client::unstable::Candidate;
use folkmoot_client::{ErrorKind, Leadership};
use folkmoot_text::shell_word;
use tokio::time::{Instant, sleep, timeout};

use crate::state::{State, now_ms, shortened};
use crate::status::{self, Omission, Status};
use crate::{Direction, Error, Link, Result, from_kubernetes, from_registry, to_kubernetes, to_registry};

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The pause after a failed read grows to this, because each attempt may transfer the whole source.
const READ_PAUSE_MAX: Duration = Duration::from_secs(4);
const READ_PAUSE_MIN: Duration = Duration::from_millis(250);
/// Shortest and longest time between two reports.
const REPORT_INTERVAL_MIN: Duration = Duration::from_secs(1);
const REPORT_INTERVAL_MAX_MS: i64 = 10_000;
/// A healthy link is a few seconds behind, because it confirms the source at intervals.
const ORDINARY_LAG_MS: i64 = 10_000;
/// A leader that has been failing for this long gives another replica a chance, whose network may work.
const FAILING_TERM_MAX: Duration = Duration::from_secs(30);
/// Longest wait for the store when the process stops.
const RESIGN_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn run(link: &Link, stop: impl Future<Output = ()>) -> Result<()> {
    let mut stop = pin!(stop);
    tokio::select! {
        claimed = claim_at_start(link) => claimed?,
        () = &mut stop => return Ok(()),
    }

    let mut has_logged_failure = false;
    loop {
        // Such a candidate stays out of the index of recipes, so a dead link is one problem, and not two.
        let value = link.store.instance_id().into();
        let mut candidate =
            Candidate::new(link.store.session(), &status::election(&link.name), value, None).like_etcdctl();
        let term = async {
            let leadership = candidate.campaign().await?;
            has_logged_failure = false;
            lead(link, &leadership).await
        };
        let outcome = tokio::select! {
            outcome = term => Some(outcome),
            () = &mut stop => None,
        };
        // If this fails, the session expires.
        let _ = timeout(RESIGN_TIMEOUT, candidate.withdraw()).await;

        match outcome {
            None => return Ok(()),
            Some(Err(error @ Error::Refused(_))) => return Err(error),
            Some(Err(error)) if !std::mem::replace(&mut has_logged_failure, true) => {
                tracing::warn!(%error, link = link.name, "replica is out of the election, will retry");
            }
            Some(_) => {}
        }
        tokio::select! {
            () = sleep(RETRY_PAUSE) => {}
            () = &mut stop => return Ok(()),
        }
    }
}

/// Waits for the local store, and fails if it refuses this link. A standby must fail now, and not when it's needed.
async fn claim_at_start(link: &Link) -> Result<()> {
    let mut has_logged_failure = false;
    loop {
        let error = match status::claim(link).await {
            Ok(_) => return Ok(()),
            Err(Error::Store(error)) => error,
            Err(error) => return Err(error),
        };
        match error.kind() {
            ErrorKind::PermissionDenied => {
                return Err(Error::Refused(format!(
                    "{error}; grant it with `folkmoot role permit{} ROLE --lead {}`",
                    status::environment_flag(&link.store),
                    shell_word(&format!("{}{}", status::LINKS_PREFIX, link.name))
                )));
            }
            ErrorKind::AuthFailed | ErrorKind::InvalidArgument => return Err(error.into()),
            _ if std::mem::replace(&mut has_logged_failure, true) => {}
            _ => tracing::warn!(%error, "link cannot reach the local store, will retry"),
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Copies until the leadership is lost. Returns `Ok` to let another replica try.
async fn lead(link: &Link, leadership: &Leadership) -> Result<()> {
    let (status, revision) = status::claim(link).await?;
    tracing::info!(link = link.name, from = status.source, to = status.destination, "replica leads the link");

    let state = State::new(&status, link.expire_after);
    let id = status.id.clone();
    let write = async {
        match &link.direction {
            Direction::ToKubernetes(kubernetes) => {
                to_kubernetes::Writer { link, id: &id, kubernetes, leadership, state: &state }.run().await
            }
            _ => to_registry::Writer::new(link, leadership, &state).run().await,
        }
    };
    tokio::select! {
        error = leadership.lost() => Err(error.into()),
        outcome = keep_reporting(link, leadership, &state, status, revision) => outcome,
        never = keep_reading(link, &state) => match never {},
        never = write => match never {},
    }
}

async fn keep_reading(link: &Link, state: &State) -> Infallible {
    let mut pause = READ_PAUSE_MIN;
    loop {
        let start = Instant::now();
        let outcome = match &link.direction {
            Direction::FromCluster { client, namespace, .. } => {
                from_registry::Reader::new(link, client, namespace).follow(state).await
            }
            Direction::ToKubernetes(_) => {
                from_registry::Reader::new(link, &link.store, &link.namespace).follow(state).await
            }
            Direction::FromKubernetes(kubernetes) => {
                from_kubernetes::Reader::new(link, kubernetes).follow(state).await
            }
        };
        if let Err(error) = outcome {
            state.source.lock().note_failure(Instant::now(), error);
        }

        pause = if start.elapsed() > READ_PAUSE_MAX { READ_PAUSE_MIN } else { READ_PAUSE_MAX.min(pause * 2) };
        sleep(pause).await;
    }
}

/// Keeps the status current. Returns `Ok` if this leader keeps failing while another replica waits.
async fn keep_reporting(
    link: &Link,
    leadership: &Leadership,
    state: &State,
    mut stored: Status,
    mut revision: i64,
) -> Result<()> {
    let mut working_at = Instant::now();
    loop {
        let status = next_status(&stored, revision, state, link.store.instance_id());
        if status.failure.is_none() {
            working_at = Instant::now();
        } else if working_at.elapsed() >= FAILING_TERM_MAX
            && status::count_replicas(link).await.is_ok_and(|replicas| replicas > 1)
        {
            tracing::warn!(link = link.name, "replica keeps failing, and resigns in favour of another");
            return Ok(());
        }

        if is_worth_reporting(&stored, &status) {
            match leadership.txn().put(Status::key(&link.name), status.encode()).commit().await {
                Ok(response) => {
                    revision = response.header.revision;
                    stored = status;
                }
                Err(error) if error.kind() == ErrorKind::NotLeader => return Err(error.into()),
                // The link then shows as down, and its writer logs the same cause.
                Err(_) => {}
            }
        }
        sleep(REPORT_INTERVAL_MIN).await;
    }
}

/// Returns the status that follows the one that was stored at `revision`.
fn next_status(stored: &Status, revision: i64, state: &State, leader: String) -> Status {
    let now_ms = now_ms();
    let source = state.source.lock();
    let destination = state.destination.lock();

    let synced_ms = source.read_ms.min(destination.written_ms);
    let lag_revision = match stored.lag_revision {
        _ if now_ms.saturating_sub(synced_ms) <= ORDINARY_LAG_MS => 0,
        0 => revision,
        earlier => earlier,
    };

    let too_large = || (1, "the source exceeds the memory of a link, so instances are missing".to_owned());
    let omitted = source.is_partial.then(too_large).or_else(|| destination.omitted.clone());
    let omission = omitted.map(|(count, example)| match &stored.omission {
        Some(earlier) => Omission { count, example, ..*earlier },
        None => Omission { count, example, since_ms: now_ms, revision: revision + 1 },
    });

    let cannot_read = source.lasting_failure().map(|error| format!("cannot read the source: {error}"));
    let cannot_write = destination.failure.as_ref().map(|error| format!("cannot write the copies: {error}"));
    Status {
        leader: shortened(leader),
        reported_ms: now_ms,
        read_ms: source.read_ms,
        synced_ms,
        lag_revision,
        instances: destination.instances,
        failure: cannot_read.or(cannot_write),
        omission,
        ..stored.clone()
    }
}

/// Returns whether a report is due, or more than the times has changed.
fn is_worth_reporting(stored: &Status, next: &Status) -> bool {
    let Status { reported_ms, read_ms, synced_ms, .. } = *stored;
    let is_due = !(0..REPORT_INTERVAL_MAX_MS).contains(&next.reported_ms.saturating_sub(reported_ms));
    is_due || *stored != Status { reported_ms, read_ms, synced_ms, ..next.clone() }
}

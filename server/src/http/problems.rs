//! Keeps `folkmoot_problems` current on the leader.
//!
//! Only the leader scans, so a cluster pays for one scan. The scan is a client of this member with a row in the
//! table of connections: its reads take turns with all others, and it ends when the member needs its memory.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use super::listener::Serves;
use super::own_connection::connector;
use super::router::Router;
use crate::config::problems::{Findings, ProblemScanner};
use crate::counters::LastScan;
use crate::limits::{WorkLength, read_in_background};
use crate::member::NodeHandle;

/// Shortest pause after a complete round.
const PAUSE_MIN: Duration = Duration::from_secs(4);
/// That pause is at least this many times as long as the round, so that a large store is not scanned all the time.
const PAUSE_PER_ROUND: u32 = 4;
/// A round that takes longer has failed.
const ROUND_TIME_MAX: Duration = Duration::from_secs(60);

/// Scans the applications whenever this member leads, until its runtime ends.
pub async fn scan_while_leading(node: NodeHandle, problem_scanner: Arc<dyn ProblemScanner>) {
    let mut was_failing = false;
    loop {
        // Returns at once unless this member leads. A successful round clears `was_failing`.
        let outcome = scan(&node, &*problem_scanner, &mut was_failing).await;
        if !leads(&node) {
            *node.counters().problems.lock() = None;
        } else if let Err(error) = outcome
            && !was_failing
        {
            tracing::warn!(%error, "cannot check the applications, folkmoot_problems keeps its last values");
            was_failing = true;
        }
        sleep(PAUSE_MIN).await;
    }
}

fn leads(node: &NodeHandle) -> bool {
    node.status().leader() == Some(node.member_id())
}

/// Runs rounds until one fails, or until this member no longer leads. Returns at once in a store without recipes.
async fn scan(
    node: &NodeHandle,
    problem_scanner: &dyn ProblemScanner,
    was_failing: &mut bool,
) -> io::Result<()> {
    if !leads(node) {
        return Ok(());
    }
    // The age also grows if no round ever succeeds.
    let nothing_yet = || LastScan { findings: Arc::default(), at: Instant::now() };
    node.counters().problems.lock().get_or_insert_with(nothing_yet);

    if !has_recipes(node, problem_scanner.prefixes()).await? {
        publish(node, Findings::default());
        return Ok(());
    }

    let admitted = node.budgets().connections.admit(None, 0);
    let admitted = admitted.map_err(|_| io::Error::other("member has too many connections"))?;
    let mut charge = admitted.usage.charge(0);
    let mut scan = problem_scanner.start(connector(Router::new(node.clone()), None, Serves::Member))?;

    let rounds = async {
        while leads(node) {
            let start = Instant::now();
            let findings = timeout(ROUND_TIME_MAX, scan.round()).await??;
            charge.set(findings.bytes_held);
            let pause = pause_after(&findings, start.elapsed());
            publish(node, findings);
            if std::mem::take(was_failing) {
                tracing::info!("checking the applications again");
            }

            sleep(pause).await;
        }
        Ok(())
    };
    tokio::select! {
        outcome = rounds => outcome,
        () = admitted.usage.must_close() => Err(io::Error::other("member needs the memory or the connection")),
    }
}

/// Returns the pause after a round. A scan that is behind continues at once: no outage pages anyone until it has
/// caught up, and resting would only add to its backlog.
fn pause_after(findings: &Findings, round_time: Duration) -> Duration {
    if findings.is_reading {
        PAUSE_MIN.saturating_sub(round_time)
    } else {
        PAUSE_MIN.max(round_time * PAUSE_PER_ROUND)
    }
}

/// Returns whether the history has a key below one of `prefixes`. Deleted keys count, because a lost service has no
/// other.
async fn has_recipes(node: &NodeHandle, prefixes: &'static [&'static str]) -> io::Result<bool> {
    let found = read_in_background(WorkLength::Short, node.reader(), move |reader| {
        for prefix in prefixes {
            if reader.has_stored_version_below(prefix)? {
                return Ok(true);
            }
        }
        Ok(false)
    });
    found.await.map_err(|failure| io::Error::other(format!("{:?}", node.failed(failure))))
}

fn publish(node: &NodeHandle, findings: Findings) {
    *node.counters().problems.lock() = Some(LastScan { findings: Arc::new(findings), at: Instant::now() });
}

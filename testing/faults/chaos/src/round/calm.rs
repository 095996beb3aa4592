//! The calm period after the faults, in which leases must expire in time.
//!
//! A lease may outlive its TTL while there is no leader, and every new leader restarts the TTL. Late expiry can
//! therefore be detected only in a calm period: clients keep running, no faults are injected, and the leader stays the
//! same long enough for the shortest leases to expire.

use std::collections::BTreeSet;
use std::time::Duration;

use folkmoot_checkers::history as h;
use folkmoot_checkers::{LeaseSettings, LivePeriod};
use tokio::time::Instant;

use super::settle::{AGREE_TIMEOUT, leases};
use crate::cluster::Cluster;
use crate::load::session::Client;
use crate::load::{TTL_SECONDS_MIN, lease};
use crate::timeline::Timeline;

/// How long a lease is allowed to outlive its TTL: one election timeout, plus a second for the leader to notice.
pub const LEASE_SLACK: Duration = Duration::from_secs(2);
/// Extra time in the calm period, so that a short lease granted this long after the period starts is still due to
/// expire before it ends.
const GRANTED: Duration = Duration::from_millis(500);
/// Length of the calm period.
const LENGTH: Duration =
    Duration::from_secs(TTL_SECONDS_MIN.unsigned_abs()).saturating_add(LEASE_SLACK).saturating_add(GRANTED);
/// How long to keep trying for a full calm period without a leader change.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Lets the clients work for a whole calm period under one leader, and then checks which leases still exist.
pub async fn pass(
    cluster: &Cluster,
    session: &mut Client,
    timeline: &Timeline,
) -> Result<LivePeriod, String> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let term = cluster.await_term(AGREE_TIMEOUT).await?;
        let from = session.clock.now();
        tokio::time::sleep(LENGTH).await;
        let tried = try_leases(cluster, session).await;
        let to = session.clock.now();
        let term_after = cluster.await_term(AGREE_TIMEOUT).await?;
        if term_after == term {
            return tried.map(|()| LivePeriod { from, to });
        }
        if Instant::now() > deadline {
            return Err(format!("healed cluster does not keep a leader term={term_after}"));
        }
        timeline.note("another election: the calm period starts again");
    }
}

/// Attaches a key to every remaining lease, which proves that the lease exists. A TTL query would not prove that: it
/// reports no time left both for an overdue lease and for a deleted one.
async fn try_leases(cluster: &Cluster, session: &mut Client) -> Result<(), String> {
    for id in leases(cluster).await? {
        lease::attach_key(session, id, "still there").await;
    }
    Ok(())
}

/// Returns the grants of abandoned leases: those that were never renewed or revoked, and so were due to expire during
/// the calm period.
pub fn abandoned<'a>(history: &'a h::History, settings: &LeaseSettings) -> Vec<&'a h::Operation> {
    let Some(calm) = settings.live.last() else { return Vec::new() };
    let until_then = || history.operations.iter().filter(|operation| operation.invoked < calm.to);
    let touched: BTreeSet<h::LeaseId> = until_then()
        .filter_map(|operation| match operation.request {
            h::Request::LeaseKeepAlive { id } | h::Request::LeaseRevoke { id } => Some(id),
            _ => None,
        })
        .collect();
    let had_to_end = |operation: &&h::Operation| {
        let Some(h::Reply { body: h::ReplyBody::LeaseGrant { id, ttl }, .. }) = operation.reply() else {
            return false;
        };
        let ttl = ttl.unsigned_abs().saturating_mul(1_000_000_000);
        let clock_error = ttl / 1_000_000 * settings.clock_error_ppm;
        let begins = operation.completed.unwrap_or(h::Nanos::MAX).max(calm.from);
        let due = begins.saturating_add(ttl + clock_error + settings.slack);
        operation.invoked + ttl > calm.from && due < calm.to && !touched.contains(id)
    };
    until_then().filter(had_to_end).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: h::Nanos = 1_000_000_000;

    /// Returns a call that starts `at` seconds into the history and is answered one millisecond later.
    fn operation(at: f64, request: h::Request, body: h::ReplyBody) -> h::Operation {
        let invoked = (at * SECOND as f64) as h::Nanos;
        let completed = Some(invoked + SECOND / 1000);
        let outcome = h::Outcome::Ok(h::Reply { revision: 1, body });
        h::Operation { client: 1, member: 1, invoked, completed, request, outcome }
    }

    fn grant(id: h::LeaseId, at: f64) -> h::Operation {
        let ttl = TTL_SECONDS_MIN;
        operation(at, h::Request::LeaseGrant { id, ttl }, h::ReplyBody::LeaseGrant { id, ttl })
    }

    #[test]
    fn only_leases_without_renewals_must_expire_in_the_calm_period() {
        let renew = h::Request::LeaseKeepAlive { id: 3 };
        let operations = vec![
            // Due to expire before the calm period starts.
            grant(1, 7.5),
            grant(2, 8.5),
            grant(3, 9.0),
            operation(9.5, renew, h::ReplyBody::LeaseKeepAlive { ttl: 2 }),
            grant(4, 9.0),
            operation(9.5, h::Request::LeaseRevoke { id: 4 }, h::ReplyBody::LeaseRevoke),
            grant(5, 10.4),
            // Granted so late that it may outlive the calm period.
            grant(6, 10.6),
            // Revoked only after the calm period, so lease 5 still counts as abandoned.
            operation(15.0, h::Request::LeaseRevoke { id: 5 }, h::ReplyBody::LeaseRevoke),
        ];
        let history = h::History { operations, ..h::History::default() };
        let from = 10 * SECOND;
        let to = from + u64::try_from(LENGTH.as_nanos()).unwrap();
        let settings = LeaseSettings {
            live: vec![LivePeriod { from, to }],
            slack: u64::try_from(LEASE_SLACK.as_nanos()).unwrap(),
            ..LeaseSettings::default()
        };
        let found: Vec<&h::Request> =
            abandoned(&history, &settings).iter().map(|operation| &operation.request).collect();
        let grant = |id| h::Request::LeaseGrant { id, ttl: TTL_SECONDS_MIN };
        assert_eq!(found, [&grant(2), &grant(5)]);
    }
}

//! Clients with short leases and attached keys. One kind renews a lease for a while, and then revokes it or lets it
//! expire. The other kind grants leases and abandons them.

use std::time::Duration;

use folkmoot_checkers::history as h;
use rand::RngExt;

use super::session::Client;
use super::{Context, LEASE_PREFIX, Recorded, TTL_SECONDS_MIN};

/// TTLs that clients request, in seconds.
const TTL_SECONDS: std::ops::RangeInclusive<i64> = TTL_SECONDS_MIN..=4;
/// Longest wait for a lease to expire.
const END_TIMEOUT: Duration = Duration::from_secs(12);
/// Pause between two TTL queries.
const REQUEST_PAUSE: Duration = Duration::from_millis(150);
/// Pause between two abandoned leases. It is short, so that some leases are alive whenever a fault happens.
const ABANDON_PAUSE: Duration = Duration::from_millis(250);

/// Runs the client until the work phase ends.
pub async fn run(mut session: Client, context: Context) -> Recorded {
    let mut count = 0;
    while !context.is_over() {
        count += 1;
        one_lease(&mut session, &context, count).await;
    }
    Recorded { operations: session.operations, ..Recorded::default() }
}

/// Keeps granting short leases until the work phase ends, without ever renewing or revoking them.
pub async fn abandon(mut session: Client, context: Context) -> Recorded {
    let mut count = 0;
    while !context.sleep(ABANDON_PAUSE).await {
        count += 1;
        let id = context.lease_id(session.client, count);
        if session.call(h::Request::LeaseGrant { id, ttl: TTL_SECONDS_MIN }).await.is_some() {
            attach_key(&mut session, id, "abandoned").await;
        }
    }
    Recorded { operations: session.operations, ..Recorded::default() }
}

/// Attaches a key to a lease. This works as long as the lease exists, even if its TTL has already run out.
pub async fn attach_key(session: &mut Client, lease: h::LeaseId, name: &str) {
    let put = h::PutRequest {
        key: format!("{LEASE_PREFIX}{lease:x}/{name}").into(),
        value: format!("c{} lease {lease:x}", session.client).into(),
        lease,
        ..Default::default()
    };
    session.call(h::Request::Put(put)).await;
}

async fn one_lease(session: &mut Client, context: &Context, count: i64) {
    let id = context.lease_id(session.client, count);
    let ttl = session.rng.random_range(TTL_SECONDS);
    let granted = match session.call(h::Request::LeaseGrant { id, ttl }).await {
        Some(h::Reply { body: h::ReplyBody::LeaseGrant { ttl, .. }, .. }) => ttl,
        _ => return,
    };
    for index in 0..session.rng.random_range(1..4) {
        attach_key(session, id, &index.to_string()).await;
    }
    let renewals = session.rng.random_range(0..6);
    let third = Duration::from_secs(u64::try_from(granted).unwrap_or(2)) / 3;
    for _ in 0..renewals {
        if context.sleep(third).await {
            return;
        }
        let reply = session.call(h::Request::LeaseKeepAlive { id }).await;
        if let Some(h::Reply { body: h::ReplyBody::LeaseKeepAlive { ttl: ..=0 }, .. }) = reply {
            return;
        }
    }
    if session.rng.random_bool(0.4) {
        session.call(h::Request::LeaseRevoke { id }).await;
    } else {
        watch_it_end(session, context, id).await;
    }
}

/// Polls a lease that is no longer renewed until it is gone, and then reads its keys.
async fn watch_it_end(session: &mut Client, context: &Context, id: h::LeaseId) {
    let deadline = tokio::time::Instant::now() + END_TIMEOUT;
    while tokio::time::Instant::now() < deadline {
        if context.sleep(REQUEST_PAUSE).await {
            return;
        }
        let reply = session.call(h::Request::LeaseTimeToLive { id, keys: true }).await;
        if let Some(h::Reply { body: h::ReplyBody::LeaseTimeToLive { ttl: -1, .. }, .. }) = reply {
            break;
        }
    }
    let keys = h::RangeRequest::new(h::KeyRange::prefix(format!("{LEASE_PREFIX}{id:x}/")));
    session.call(h::Request::Range(keys)).await;
}

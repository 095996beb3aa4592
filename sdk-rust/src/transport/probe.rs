//! The check of a member: probes it until it serves a request, and compares it with another member meanwhile (C-2).
//!
//! Each step towards a worse verdict needs another response from another member, and takes longer if that one is
//! slow too. So in a slow cluster the checked member responds first, and nobody moves.

use std::sync::Weak;
use std::time::Duration;

use folkmoot_proto::etcdserverpb as pb;
use folkmoot_proto::etcdserverpb::kv_client::KvClient;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt as _, future};
use tokio::time::{Instant, sleep, timeout};

use super::connections::Connections;
use super::pool::{Check, Verdict};
use super::status;
use super::unary_channel::{self, Method, PROBE_HEADER};
use super::verdict::NO_RESPONSE;
use crate::backoff::Backoff;
use crate::error::{Error, ErrorKind, Result};

/// A healthy member responds within this time, so that no other is probed. Its jitter spreads the moves of a fleet.
const HEAD_START_MS: std::ops::Range<u64> = 50..200;
/// Time from another member's first response to the verdict `Late`. Also the time that each reference gets alone.
const GRACE: Duration = Duration::from_millis(250);
/// Time from `Late` to `Silent`, so that one slow sync fails no write and moves no stream.
const SILENT_AFTER: Duration = Duration::from_secs(1);
/// A member must take this many times as long as the other one. Under load, their times differ severalfold by chance.
const SLOWER_FACTOR: u32 = 6;
/// Timeout of a probe. It covers an election.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Bounds of the pauses between the rounds of a check.
const PAUSE_FIRST: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Runs a check until the member serves a request or is retired, or the client is closed.
pub(super) async fn run(connections: Weak<Connections>, check: Check) {
    let mut backoff = Backoff::new(PAUSE_FIRST, PAUSE_MAX);
    let mut was_logged = false;
    loop {
        let Some(strong) = connections.upgrade().filter(|connections| connections.check().is_ok()) else {
            return;
        };
        let mut closing = strong.closing();
        let round = future::join(strong.probe(check.index), judge(&strong, check, &mut was_logged));
        tokio::select! {
            biased;
            () = strong.until_pool(|pool| !pool.is_running(check)) => {}
            _ = closing.changed() => return,
            _ = round => {}
        }

        if !strong.pool.lock().is_running(check) {
            if was_logged && strong.pool.lock().verdict(check.index) == Verdict::Serving {
                tracing::warn!(url = %strong.link(check.index).name, "member responds again");
            }
            return;
        }

        // Do not keep the connections alive during the pause.
        drop(strong);
        tokio::select! {
            () = backoff.wait() => {}
            _ = closing.changed() => return,
        }
    }
}

/// Worsens the verdict on the checked member, step by step, for as long as another member responds.
async fn judge(connections: &Connections, check: Check, was_logged: &mut bool) {
    if connections.pool.lock().verdict(check.index) == Verdict::Silent {
        return;
    }
    let mut comparison = Comparison { connections, check, started: Instant::now(), slowest: Duration::ZERO };
    sleep(Duration::from_millis(rand::random_range(HEAD_START_MS))).await;
    // This response may have waited for an election, so its time says nothing.
    if !connections.does_another_serve(check.index).await {
        return;
    }

    // The first probe may have failed during an outage that has just ended.
    let mut error = Error::new(ErrorKind::DeadlineExceeded, NO_RESPONSE);
    let probes = async {
        while let Err(failure) = connections.probe(check.index).await {
            error = failure;
            sleep(PAUSE_FIRST).await;
        }
    };
    let steps = async {
        if check.is_reported {
            return comparison.step(GRACE, Verdict::Silent).await;
        }
        comparison.step(GRACE, Verdict::Late).await && comparison.step(SILENT_AFTER, Verdict::Silent).await
    };
    let is_silent = tokio::select! {
        is_silent = steps => is_silent,
        () = probes => false,
    };

    if is_silent && !std::mem::replace(was_logged, true) {
        let url = connections.link(check.index).name.clone();
        tracing::warn!(%url, error = error.as_field(), "member does not respond, using other members first");
    }
}

/// Compares the silence of the checked member with the response times of the others.
struct Comparison<'a> {
    connections: &'a Connections,
    check: Check,
    started: Instant,
    slowest: Duration,
}

impl Comparison<'_> {
    /// Gives the checked member this verdict after at least `pause`. Returns false if no other member responds.
    async fn step(&mut self, mut pause: Duration, verdict: Verdict) -> bool {
        while !pause.is_zero() {
            sleep(pause).await;
            let sent = Instant::now();
            if !self.connections.does_another_serve(self.check.index).await {
                return false;
            }
            self.slowest = self.slowest.max(sent.elapsed());
            pause = (SLOWER_FACTOR * self.slowest).saturating_sub(self.started.elapsed());
        }

        if self.connections.pool.lock().judge(self.check, verdict) {
            self.connections.pool_changed.notify_waiters();
        }
        true
    }
}

impl Connections {
    /// Probes the other members, each a moment after the previous one, until one serves.
    async fn does_another_serve(&self, index: usize) -> bool {
        let references = self.pool.lock().references(index);
        let probe = |(position, other): (u32, usize)| async move {
            sleep(GRACE * position).await;
            self.probe(other).await.is_ok()
        };
        let probes: FuturesUnordered<_> = (0..).zip(references).map(probe).collect();
        probes.any(future::ready).await
    }

    /// Asks a member for a linearizable read, and records a success. A local read would also work without a quorum.
    ///
    /// The request has no token, because a login could be the very call that hangs. etcd denies it, but only after the
    /// read has reached a quorum.
    async fn probe(&self, index: usize) -> Result<()> {
        let link = self.link(index);
        let message = pb::RangeRequest { key: vec![0].into(), count_only: true, ..Default::default() };
        let outcome = |result| match result {
            Err(status) if status::fault(&status).is_unavailability() => Err(self.explain(status, &link)),
            _ => Ok(()),
        };

        // Streams use this connection, and it has no large KV request that the probe would wait behind.
        let probes = async {
            let mut request = tonic::Request::new(message.clone());
            request.metadata_mut().insert(PROBE_HEADER, tonic::metadata::MetadataValue::from_static("true"));
            outcome(KvClient::new(link.channel.clone()).range(request).await.map(drop))?;

            // A suspect may have lost only the other connection.
            if self.pool.lock().verdict(index) == Verdict::Serving || !link.kv_channel.is_open() {
                return Ok(());
            }
            let message = unary_channel::framed(&message);
            let never = future::pending();
            let response =
                link.kv_channel.call(Method::Probe, message, &None, &self.secret, None, never).await;
            outcome(response.expect("is never given up").map(|_: pb::RangeResponse| ()))
        };

        let late = |_| Error::new(ErrorKind::DeadlineExceeded, NO_RESPONSE);
        timeout(PROBE_TIMEOUT, probes).await.map_err(late)??;
        self.served(index);
        Ok(())
    }
}

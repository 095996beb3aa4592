//! Probes unresponsive members ("suspects") in the background, so that no user call has to wait for them.

use std::sync::Weak;
use std::time::Duration;

use folkmoot_proto::etcdserverpb as pb;
use tokio::time::Instant;

use super::call::CallOptions;
use super::connections::Connections;
use super::unary_channel::Method;
use crate::backoff::Backoff;
use crate::error::Result;
use crate::outage::is_outage;

const PAUSE_FIRST: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Probes a member immediately and then at growing intervals, until it answers or the client is closed.
pub(crate) async fn follow(connections: Weak<Connections>, index: usize) {
    let mut backoff = Backoff::new(PAUSE_FIRST, PAUSE_MAX);
    let mut was_reported = false;
    let suspected = Instant::now();
    loop {
        let Some(strong) = connections.upgrade().filter(|connections| connections.check().is_ok()) else {
            return;
        };
        let mut closing = strong.closing();
        // While no member serves the client, the outage log reports them all in one line (C-15).
        let did_others_serve = strong.outage_log.is_serving_since(suspected);
        let response = tokio::select! {
            response = probe(&strong, index) => response,
            _ = closing.changed() => return,
        };
        // An idle client sends no other request that would show the end of an outage.
        if !response.as_ref().is_err_and(is_outage) && !strong.is_suspect(index) {
            strong.outage_log.served();
        }

        let url = strong.link(index).name.clone();
        // Stop probing once the member has responded, to the probe or to another call, or is no longer in use.
        if !strong.is_suspect(index) {
            if was_reported {
                tracing::warn!(%url, "member responds again");
            }
            return;
        }
        let is_news = !was_reported && did_others_serve && strong.outage_log.is_serving_since(suspected);
        if is_news && let Err(error) = response {
            tracing::warn!(%url, error = error.as_field(), "member does not respond, using other members first");
            was_reported = true;
        }

        // Do not keep the connections alive during the pause.
        drop(strong);
        tokio::select! {
            () = backoff.wait() => {}
            _ = closing.changed() => return,
        }
    }
}

/// Probes with a linearizable read, which needs a quorum. A local read would succeed even on a partitioned member.
async fn probe(connections: &Connections, index: usize) -> Result<()> {
    let call = CallOptions { only: Some(index), ..CallOptions::read() };
    let message = pb::RangeRequest { key: vec![0].into(), limit: 1, ..Default::default() };
    connections.unary_kv::<pb::RangeResponse>(call, Method::Range, &message).await.map(drop)
}

//! Tells a quiet watch stream that its member hangs (W-7).
//!
//! A stream that only receives can't tell a hung member from an idle store. The other members can, so the client keeps a
//! call open at one of them, which costs no traffic. etcd has no such call.

use std::sync::Arc;
use std::time::Duration;

use folkmoot_proto::folkmootpb::SilentMembersRequest;
use folkmoot_proto::folkmootpb::witness_client::WitnessClient;
use tokio::time::sleep;
use tonic::Status;

use crate::backoff::Backoff;
use crate::transport::{Connections, Verdict};

/// A short watch, such as that of a lock waiter, ends before it has a witness.
const DELAY: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Interval of the checks on etcd. It is etcd's limit for pings, which would miss a hung disk or a partition.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Has the member `index`, whose id is `member_id`, checked whenever another member reports it. Never returns.
pub(super) async fn follow(connections: Arc<Connections>, index: usize, member_id: u64) {
    sleep(DELAY).await;
    let follow_half = |half| follow_half(&connections, index, member_id, half);
    tokio::join!(follow_half(0), follow_half(1));
}

async fn follow_half(connections: &Connections, index: usize, member_id: u64, half: usize) {
    let mut backoff = Backoff::new(DELAY, PAUSE_MAX);
    loop {
        // DNS or the member list may add a member later.
        if let Some(witness) = connections.pick_witness(index, half) {
            tokio::select! {
                result = listen(connections, witness, index, member_id, &mut backoff) => {
                    tracing::debug!(?result, "the call to a witness ended");
                }
                () = connections.until_judged(witness, Verdict::Silent) => {}
            }
        }
        backoff.wait().await;
    }
}

async fn listen(
    connections: &Connections,
    witness: usize,
    index: usize,
    member_id: u64,
    backoff: &mut Backoff,
) -> Result<(), Status> {
    let mut client = WitnessClient::new(connections.link(witness).channel.clone());
    let opening = connections.unless_late(witness, PAUSE_MAX, client.silent_members(SilentMembersRequest {}));
    let Some(opened) = opening.await else { return Ok(()) };
    let mut reports = opened?.into_inner();
    connections.responded(witness);
    backoff.reset();

    while let Some(report) = reports.message().await? {
        if report.id == member_id {
            connections.reported(index);
        }
    }
    Ok(())
}

/// Has a member of etcd checked at intervals. Never returns.
pub(super) async fn poll(connections: Arc<Connections>, index: usize) {
    loop {
        sleep(POLL_INTERVAL).await;
        connections.doubt(index);
    }
}

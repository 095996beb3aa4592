//! Measures how fast leases are granted, and how much CPU time it takes to keep them alive.
//!
//! While leases are still being granted, each is renewed after a third of its TTL. Afterwards each stream renews
//! its leases at a steady rate, the least recently renewed first, so that each lease is renewed three times within
//! its TTL. CPU time and keepalives are measured only in this phase. At the end, all leases must still exist.

mod keeper;

use std::process::ExitCode;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use folkmoot_proto::etcdserverpb as pb;
use prost::Message;
use serde::Serialize;
use tokio::task::JoinSet;

use super::{
    Error, ScenarioResults, cpu_line, latency_line, measure_each, mib, percent, still_leads, within,
};
use crate::cli::LeasesArgs;
use crate::cluster::{Cluster, Member};
use crate::load::{Meter, OPEN_ENDED, SharedRecorder, call_all, connect};
use crate::report::{ServerUse, seconds};
use crate::stats::{Latency, LoopMode, Recorder, Window};
use crate::wire::{CallError, Channel, Method, frame};
use keeper::{Ids, Keeper};

/// Renewals of each lease within its TTL.
const RENEWALS: u32 = 3;
/// Target: CPU time of the leader while it keeps all leases alive, in percent of one core.
const LEADER_PERCENT_MAX: f64 = 60.0;
/// Timeout of a single step.
const STEP_MAX: Duration = Duration::from_secs(1800);
/// How long to wait for outstanding responses after the last keepalive is sent.
const DRAIN: Duration = Duration::from_secs(10);
/// Runs the scenario on each server binary in `args`.
pub async fn leases(args: &LeasesArgs) -> Result<ExitCode, String> {
    if args.leases < args.streams as u64 || args.streams == 0 || args.connections == 0 || args.in_flight == 0
    {
        return Err(
            "set --connections, --in-flight and --streams to at least 1, and --leases to at least --streams"
                .into(),
        );
    }
    measure_each(&args.cluster, 0, &[], async |cluster| measure(args, cluster).await).await
}

/// Results of the scenario.
#[derive(Debug, Serialize)]
struct Results {
    leases: u64,
    ttl_s: i64,
    streams: usize,
    grants_per_s: f64,
    grant: Latency,
    /// Keepalives completed in the measured phase.
    keepalives: u64,
    keepalives_per_s: f64,
    /// Total keepalive rate needed to renew every lease `RENEWALS` times per TTL.
    keepalives_wanted_per_s: f64,
    keepalive: Latency,
    leader_percent_of_core: f64,
    client_percent_of_core: f64,
    /// Length of the measured phase.
    #[serde(rename = "elapsed_s", serialize_with = "seconds")]
    elapsed: Duration,
    /// Server processes, the leader first.
    servers: Vec<ServerUse>,
    /// Leases that no longer existed when their keepalive completed.
    lost: u64,
    /// Keepalives still pending when the lease's next keepalive was due, or when the run ended.
    unfinished: u64,
    /// Leases that the cluster lists at the end.
    listed: u64,
    /// Number of leases whose remaining TTL was queried at the end.
    sampled: u64,
    /// Number of sampled leases that no longer existed.
    sampled_gone: u64,
    /// Lowest remaining TTL among the sampled leases, in seconds.
    sampled_ttl_min: i64,
}

impl ScenarioResults for Results {
    fn lines(&self) -> Vec<(&'static str, String)> {
        let mut lines = vec![
            ("leases", format!("{}, TTL {} s, {} streams", self.leases, self.ttl_s, self.streams)),
            ("granting", format!("{:.0}/s, {}", self.grants_per_s, latency_line(&self.grant))),
            (
                "keeping",
                format!(
                    "{:.0}/s of {:.0}/s required, {} in {:.1} s",
                    self.keepalives_per_s,
                    self.keepalives_wanted_per_s,
                    self.keepalives,
                    self.elapsed.as_secs_f64()
                ),
            ),
            ("keepalive", latency_line(&self.keepalive)),
        ];
        for (index, server) in self.servers.iter().enumerate() {
            let role = if index == 0 { "leader cpu" } else { "follower cpu" };
            lines.push((role, cpu_line(self.elapsed, server)));
        }
        lines.push(("client cpu", format!("{:.1} % of one core", self.client_percent_of_core)));
        if let Some(leader) = self.servers.first() {
            lines.push(("leader memory", format!("{:.1} MiB resident", mib(leader.rss_bytes))));
        }
        lines.push(("lost", format!("{}, without a response {}", self.lost, self.unfinished)));
        lines.push((
            "at the end",
            format!(
                "{} listed; {} checked, {} of them gone, lowest TTL {} s",
                self.listed, self.sampled, self.sampled_gone, self.sampled_ttl_min
            ),
        ));
        lines
    }

    fn missed(&self) -> Vec<String> {
        let mut missed = Vec::new();
        if self.leader_percent_of_core >= LEADER_PERCENT_MAX {
            missed.push(format!("leader below {LEADER_PERCENT_MAX} % of one core"));
        }
        if self.lost + self.sampled_gone > 0 || self.listed != self.leases {
            missed.push("no lease expires".to_owned());
        }
        missed
    }
}

async fn measure(args: &LeasesArgs, cluster: &mut Cluster) -> Result<Results, Error> {
    cluster.start().await?;
    let leader = cluster.leader().await?;
    let members = || cluster.beginning_with(leader.index);
    let endpoint_count = if args.spread { cluster.members().len() } else { 1 };
    let endpoints: Vec<String> = members().take(endpoint_count).map(Member::endpoint).collect();
    let pids: Vec<u32> = members().filter_map(Member::pid).collect();

    let every = Duration::from_secs(args.ttl) / RENEWALS;
    let ids = Ids { base: i64::from(rand::random::<u32>() >> 1) << 32, streams: args.streams };
    let channels = connect(&endpoints, 0..args.streams).await?;
    let keepers: Vec<_> = (0..args.streams)
        .map(|stream| Arc::new(Keeper::new(ids, stream, ids.count_of(stream, args.leases), every)))
        .collect();
    let mut streams = JoinSet::new();
    for (keeper, mut channel) in keepers.iter().zip(channels) {
        let (outgoing, incoming) = channel.stream(&Method::new("/etcdserverpb.Lease/LeaseKeepAlive")).await?;
        streams.spawn(Arc::clone(keeper).run(outgoing, incoming));
    }

    let granting = Instant::now();
    let grant = within(STEP_MAX, grant_all(args, &endpoints, ids, &keepers)).await?;
    let grants_per_s = args.leases as f64 / granting.elapsed().as_secs_f64();
    println!("  granted: {grants_per_s:.0}/s");

    let from = Instant::now();
    let window = Window { from, until: from + args.duration };
    keepers.iter().for_each(|keeper| keeper.begin_steady(window));
    let meter = Meter::start(&pids)?;
    tokio::select! {
        () = tokio::time::sleep_until(window.until.into()) => {}
        // If a stream ends before the measured window is over, the stream has failed.
        Some(ended) = streams.join_next() => {
            ended.map_err(|error| Error::InvalidRun(error.to_string()))??;
        }
    }
    let used = meter.stop()?;
    keepers.iter().for_each(|keeper| keeper.end());
    // Keepalives that get no response within `DRAIN` count as unfinished.
    let _ = tokio::time::timeout(DRAIN, async { while streams.join_next().await.is_some() {} }).await;
    still_leads(cluster, leader).await?;

    let mut total = Recorder::new(window, LoopMode::Open);
    let lost = keepers.iter().map(|keeper| keeper.add_to(&mut total)).sum();
    let (sampled_gone, sampled_ttl_min) = within(STEP_MAX, sample(args, &endpoints, ids)).await?;
    Ok(Results {
        leases: args.leases,
        ttl_s: args.ttl as i64,
        streams: args.streams,
        grants_per_s,
        grant,
        keepalives: total.ops(),
        keepalives_per_s: total.ops() as f64 / used.elapsed.as_secs_f64(),
        keepalives_wanted_per_s: args.leases as f64 / every.as_secs_f64(),
        keepalive: total.latency(),
        leader_percent_of_core: used.servers.first().map_or(0.0, |leader| percent(used.elapsed, leader.cpu)),
        client_percent_of_core: percent(used.elapsed, used.client_cpu),
        lost,
        unfinished: total.unfinished_count(),
        listed: within(STEP_MAX, list(&endpoints[0])).await?,
        sampled: args.samples.min(args.leases),
        sampled_gone,
        sampled_ttl_min,
        elapsed: used.elapsed,
        servers: used.servers,
    })
}

/// Grants all leases, hands each to the `Keeper` that will renew it, and returns the grant latency.
async fn grant_all(
    args: &LeasesArgs,
    endpoints: &[String],
    ids: Ids,
    keepers: &[Arc<Keeper>],
) -> Result<Latency, Error> {
    let from = Instant::now();
    let recorder = SharedRecorder::new(Window { from, until: from + OPEN_ENDED }, LoopMode::Open);
    let channels = connect(endpoints, 0..args.connections).await?;
    let ttl = args.ttl as i64;
    let requests =
        (0..args.leases).map(move |number| frame(&pb::LeaseGrantRequest { ttl, id: ids.id(number) }));
    let on_response = {
        let keepers = keepers.to_vec();
        let recorder = recorder.clone();
        move |start, response| {
            let now = Instant::now();
            recorder.lock().completed(start, now);
            let id = pb::LeaseGrantResponse::decode(response)?.id;
            let position = ids.position(id).filter(|(stream, _)| *stream < keepers.len());
            let (stream, position) = position
                .ok_or_else(|| CallError::InvalidResponse(format!("unexpected grant response id={id}")))?;
            keepers[stream].keep(position, now);
            Ok(())
        }
    };
    let method = Method::new("/etcdserverpb.Lease/LeaseGrant");
    call_all(&channels, args.in_flight, &method, requests, on_response).await?;
    Ok(recorder.lock().latency())
}

/// Requests the TTL of a sample of the leases; returns how many no longer exist, and the lowest TTL.
async fn sample(args: &LeasesArgs, endpoints: &[String], ids: Ids) -> Result<(u64, i64), Error> {
    let count = args.samples.min(args.leases).max(1);
    let step = args.leases / count;
    let requests =
        (0..count).map(move |nth| frame(&pb::LeaseTimeToLiveRequest { id: ids.id(nth * step), keys: false }));
    let seen = Arc::new(Mutex::new((0, i64::MAX)));
    let on_response = {
        let seen = Arc::clone(&seen);
        move |_, response| {
            let ttl = pb::LeaseTimeToLiveResponse::decode(response)?.ttl;
            let (gone, lowest) = &mut *seen.lock().unwrap_or_else(PoisonError::into_inner);
            *gone += u64::from(ttl <= 0);
            *lowest = ttl.min(*lowest);
            Ok(())
        }
    };
    let channels = connect(endpoints, 0..args.connections).await?;
    let method = Method::new("/etcdserverpb.Lease/LeaseTimeToLive");
    call_all(&channels, args.in_flight, &method, requests, on_response).await?;
    let seen = *seen.lock().unwrap_or_else(PoisonError::into_inner);
    Ok(seen)
}

/// Returns the number of leases that the cluster lists.
async fn list(endpoint: &str) -> Result<u64, CallError> {
    let request = frame(&pb::LeaseLeasesRequest::default());
    let method = Method::new("/etcdserverpb.Lease/LeaseLeases");
    let response = Channel::connect(endpoint).await?.unary(&method, request).await?;
    Ok(pb::LeaseLeasesResponse::decode(response)?.leases.len() as u64)
}

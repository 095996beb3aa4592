//! Measures the leader's CPU time for a linearizable get, without observers and with them.
//!
//! The gets arrive at a fixed rate that is low enough for most of them to need a read round of their own. At a high
//! rate, many gets would share a round, and hide its cost.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde::Serialize;

use super::{Error, ScenarioResults, measure_each, require_success, still_leads};
use crate::cli::{ClusterArgs, parse_duration};
use crate::cluster::{Cluster, EARLY_JOIN_FLAG, Role};
use crate::load::{self, Spec, Workload};
use crate::stats::median;

/// Target: observers raise the leader's CPU time for a get by at most this factor.
const RATIO_MAX: f64 = 1.1;
const KEYS: u64 = 1000;
/// Each figure is the median of this many runs.
const RUNS: usize = 3;
const WARMUP: Duration = Duration::from_millis(300);
/// Longest wait for a new observer to serve a read.
const JOIN_MAX: Duration = Duration::from_secs(60);

/// Settings of the measurement with observers.
#[derive(Debug, Args)]
pub struct ObserversArgs {
    /// The cluster.
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Number of observers to add.
    #[arg(long, default_value_t = 10)]
    observers: usize,
    /// Gets per second, spread over the voters.
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Length of each of the six runs.
    #[arg(long, default_value = "3s", value_parser = parse_duration)]
    duration: Duration,
}

/// Runs the scenario.
pub async fn observers(args: &ObserversArgs) -> Result<ExitCode, String> {
    if args.cluster.etcd.is_some() {
        return Err("etcd has no observers, remove --etcd".into());
    }
    measure_each(&args.cluster, 0, &[EARLY_JOIN_FLAG], async |cluster| measure(args, cluster).await).await
}

/// The leader's CPU time for a get. It includes the periodic heartbeats.
#[derive(Debug, Serialize)]
struct Results {
    observers: usize,
    without_us: f64,
    with_us: f64,
    ratio: f64,
}

impl ScenarioResults for Results {
    fn lines(&self) -> Vec<(&'static str, String)> {
        vec![
            ("leader cpu per get", format!("{:.1} µs without observers", self.without_us)),
            ("", format!("{:.1} µs with {}", self.with_us, self.observers)),
            ("ratio", format!("{:.2}", self.ratio)),
        ]
    }

    fn missed(&self) -> Vec<String> {
        Vec::from_iter((self.ratio > RATIO_MAX).then(|| format!("ratio at most {RATIO_MAX}")))
    }
}

async fn measure(args: &ObserversArgs, cluster: &mut Cluster) -> Result<Results, Error> {
    cluster.start().await?;
    let leader = cluster.leader().await?;
    let spec = Spec {
        workload: Workload::Range,
        endpoints: cluster.beginning_with(leader.index).map(|member| member.endpoint()).collect(),
        connections: cluster.members().len(),
        rate: Some(args.rate.into()),
        duration: args.duration,
        warmup: WARMUP,
        key_count: KEYS,
        pids: Vec::from_iter(cluster.members()[leader.index].pid()),
        ..Spec::default()
    };
    let without_us = leader_us_per_get(&spec).await?;

    for _ in 0..args.observers {
        let observer = cluster.add(leader.index, Role::Observer).await?;
        cluster.wait_until_serving(&observer, leader.index, JOIN_MAX).await?;
    }
    let with_us = leader_us_per_get(&spec).await?;

    still_leads(cluster, leader).await?;
    Ok(Results { observers: args.observers, without_us, with_us, ratio: with_us / without_us })
}

async fn leader_us_per_get(spec: &Spec) -> Result<f64, Error> {
    let mut figures = Vec::new();
    for _ in 0..RUNS {
        let report = require_success(load::run(spec).await?)?;
        // The times of threads have nanoseconds, and that of a process only hundredths of a second.
        let threads = report.servers.iter().flat_map(|server| &server.threads);
        figures.push(report.us_per_op(threads.map(|thread| thread.cpu).sum()));
    }
    let figure = median(&figures).filter(|figure| *figure > 0.0);
    figure.ok_or_else(|| Error::InvalidRun("the kernel reports no CPU times of threads".into()))
}

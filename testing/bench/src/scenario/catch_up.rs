//! Measures how a new member catches up from a snapshot while clients write.
//!
//! The cluster is filled with incompressible values. Then small puts are sent to the leader at a fixed rate: first
//! without other activity, then from the moment the new member is added until it serves a linearizable read. If the
//! leader stalls while it creates or sends the snapshot, latencies rise in the second phase.

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use bytes::Bytes;
use folkmoot_proto::etcdserverpb as pb;
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use serde::Serialize;

use super::{
    Error, ScenarioResults, cpu_line, latency_line, measure_each, mib, require_success, still_leads, within,
};
use crate::cli::CatchUpArgs;
use crate::cluster::{Cluster, Member, Role};
use crate::load::{Spec, Workload, call_all, connect, count_keys, run_until};
use crate::payload::{KEY_PREFIX, key};
use crate::procfs;
use crate::report::Report;
use crate::wire::{Method, frame};

/// Size of the random pool that values are sliced from. It is large so that values rarely overlap, which would make
/// them compressible.
const POOL_BYTES: usize = 64 << 20;
/// Bytes of values in flight while the cluster is filled.
const FILL_IN_FLIGHT_BYTES: usize = 4 << 20;
const FILL_CONNECTIONS: usize = 8;
/// Value of `--snapshot-count`. At this setting etcd keeps fewer than [`KEYS_MIN`] log entries, so that a new member
/// needs a snapshot. Folkmoot ignores the flag and keeps fewer entries by default.
const SNAPSHOT_COUNT: u64 = 10_000;
const KEYS_MIN: u64 = 2 * SNAPSHOT_COUNT;
/// Target: catch-up raises the p99 put latency by at most this factor.
const SLOWDOWN_MAX: f64 = 4.0;
/// Timeout of a single step.
const STEP_MAX: Duration = Duration::from_secs(3600);

/// Runs the scenario on each server binary in `args`.
pub async fn catch_up(args: &CatchUpArgs) -> Result<ExitCode, String> {
    let bytes = (args.gib * f64::from(1 << 30)) as u64;
    let key_count = bytes / args.value_bytes.max(1) as u64;
    if key_count < KEYS_MIN {
        return Err(format!(
            "too few values to require a snapshot: raise --gib or lower --value-bytes gib={} value_bytes={} \
             values={key_count} required={KEYS_MIN}",
            args.gib, args.value_bytes
        ));
    }
    let flag = format!("--snapshot-count={SNAPSHOT_COUNT}");
    measure_each(&args.cluster, 3 * bytes, &[&flag], async |cluster| measure(args, key_count, cluster).await)
        .await
}

/// Results of the scenario.
#[derive(Debug, Serialize)]
struct Results {
    value_bytes: usize,
    values: u64,
    filled_per_s: f64,
    before: Report,
    during: Report,
    /// Time from the start of the new member's process to its first linearizable read, in seconds.
    serves_after_s: f64,
    new_member_cpu_s: f64,
    /// Size of the new member's data directory after its first linearizable read.
    new_member_disk_bytes: u64,
    new_member_keys: u64,
    p99_slowdown: f64,
}

impl ScenarioResults for Results {
    fn lines(&self) -> Vec<(&'static str, String)> {
        let bytes = self.values * self.value_bytes as u64;
        let mut lines = vec![(
            "filled",
            format!(
                "{:.0} MiB in {} values at {:.1} MiB/s",
                mib(bytes),
                self.values,
                self.filled_per_s * mib(self.value_bytes as u64)
            ),
        )];
        for (name, report) in [("puts before", &self.before), ("puts during", &self.during)] {
            lines.push((name, format!("{:.0}/s, {}", report.ops_per_s, latency_line(&report.latency))));
            for (index, server) in report.servers.iter().enumerate() {
                let role = if index == 0 { "  leader cpu" } else { "  follower cpu" };
                lines.push((role, cpu_line(report.elapsed, server)));
            }
        }
        lines.push((
            "new member",
            format!(
                "serves after {:.2} s = {:.1} MiB/s, with {:.2} s of CPU; {:.0} MiB on its disk",
                self.serves_after_s,
                mib(bytes) / self.serves_after_s,
                self.new_member_cpu_s,
                mib(self.new_member_disk_bytes)
            ),
        ));
        lines.push(("p99 slowdown", format!("{:.2}", self.p99_slowdown)));
        lines
    }

    fn missed(&self) -> Vec<String> {
        let mut missed = Vec::new();
        if self.p99_slowdown > SLOWDOWN_MAX {
            missed.push(format!("p99 at most {SLOWDOWN_MAX} times that before"));
        }
        if self.new_member_keys != self.values {
            missed.push(format!("new member holds all keys found={}", self.new_member_keys));
        }
        missed
    }
}

async fn measure(args: &CatchUpArgs, key_count: u64, cluster: &mut Cluster) -> Result<Results, Error> {
    cluster.start().await?;
    let leader = cluster.leader().await?;
    let endpoint = cluster.members()[leader.index].endpoint();
    let filling = Instant::now();
    within(STEP_MAX, fill(args.value_bytes, key_count, &endpoint)).await?;
    let filled_per_s = key_count as f64 / filling.elapsed().as_secs_f64();
    println!("  filled: {filled_per_s:.0} values/s");
    // Let the background writes caused by the fill finish, so that they do not slow down the measured puts.
    tokio::time::sleep(args.rest).await;

    let spec = Spec {
        workload: Workload::Put,
        endpoints: vec![endpoint.clone()],
        rate: Some(args.rate),
        key_count,
        pids: cluster.beginning_with(leader.index).filter_map(Member::pid).collect(),
        ..Spec::default()
    };
    let (before, ()) = run_until(&spec, tokio::time::sleep(args.duration)).await?;
    let admitting = async {
        let new_member =
            cluster.add(leader.index, if args.learner { Role::Learner } else { Role::Voter }).await?;
        let after = cluster.wait_until_serving(&new_member, leader.index, STEP_MAX).await?;
        Ok::<_, Error>((new_member, after))
    };
    let (during, admitted) = run_until(&spec, admitting).await?;
    let (new_member, serves_after) = admitted?;
    let before = require_success(before)?;
    let during = require_success(during)?;
    still_leads(cluster, leader).await?;
    let new_member = &cluster.members()[new_member.index];
    Ok(Results {
        value_bytes: args.value_bytes,
        values: key_count,
        filled_per_s,
        p99_slowdown: during.latency.p99_us / before.latency.p99_us,
        before,
        during,
        serves_after_s: serves_after.as_secs_f64(),
        new_member_cpu_s: new_member
            .pid()
            .map_or(Ok(0.0), |pid| procfs::cpu_time(pid).map(|cpu| cpu.as_secs_f64()))?,
        new_member_disk_bytes: disk_bytes(&new_member.process.settings.data_dir),
        new_member_keys: count_keys(&new_member.endpoint()).await?,
    })
}

/// Puts all keys with incompressible values.
async fn fill(value_bytes: usize, key_count: u64, endpoint: &str) -> Result<(), Error> {
    let endpoints = [endpoint.to_owned()];
    let channels = connect(&endpoints, 0..FILL_CONNECTIONS).await?;
    let mut random = SmallRng::seed_from_u64(1);
    let mut pool = vec![0; POOL_BYTES + value_bytes];
    random.fill_bytes(&mut pool);
    let pool = Bytes::from(pool);
    let requests = (0..key_count).map(move |number| {
        let from = random.random_range(0..POOL_BYTES);
        let value = pool.slice(from..from + value_bytes);
        frame(&pb::PutRequest { key: key(KEY_PREFIX, number), value, ..Default::default() })
    });
    let in_flight = (FILL_IN_FLIGHT_BYTES / FILL_CONNECTIONS / value_bytes).clamp(1, 32);
    let method = Method::new("/etcdserverpb.KV/Put");
    call_all(&channels, in_flight, &method, requests, |_, _| Ok(())).await?;
    Ok(())
}

/// Returns the total size of all files under a directory. Files that are deleted meanwhile do not count.
fn disk_bytes(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => disk_bytes(&entry.path()),
            Ok(metadata) => metadata.len(),
            Err(_) => 0,
        })
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_size_is_the_sum_of_its_files() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("wal")).unwrap();
        std::fs::write(dir.path().join("meta"), [0; 10]).unwrap();
        std::fs::write(dir.path().join("wal/1"), [0; 7]).unwrap();
        assert_eq!(disk_bytes(dir.path()), 17);
        assert_eq!(disk_bytes(&dir.path().join("none")), 0);
    }
}

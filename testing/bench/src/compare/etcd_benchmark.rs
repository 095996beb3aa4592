//! Runs etcd's own `benchmark` tool, and parses its report.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use folkmoot_proto::etcdserverpb as pb;
use tokio::process::Command;

use super::figures::{Group, Metric};
use crate::cluster::Member;
use crate::load::Spec;
use crate::procfs::{self, ProcError};
use crate::scenario::Error;

/// The key that all gets read.
const KEY: &str = "key";
/// Size of small values.
const VALUE_BYTES: usize = 256;

/// Returns the number of requests and the tool's arguments, or `None` if the group does not use the tool. Slow loads
/// send a fraction of `requests`.
pub fn load(group: Group, requests: u64) -> Option<(u64, String)> {
    // Without --key-space-size, all puts would write the same key.
    let put = format!("put --val-size={VALUE_BYTES} --key-space-size={requests}");
    let (connections, clients, divisor, workload) = match group {
        Group::BenchmarkPut => (100, 1000, 1, format!("{put} --sequential-keys")),
        Group::BenchmarkRange => (100, 1000, 1, format!("range {KEY} --consistency=l")),
        Group::BenchmarkPutSingle => (1, 1, 50, put),
        // With snapshot isolation, the Go client fails if its second read reaches a member that lags.
        Group::BenchmarkStm => (8, 64, 25, "stm --keys=1000 --keys-per-txn=2 --isolation=r".into()),
        Group::BenchmarkPutLarge => (16, 16, 100, "put --val-size=100000 --key-space-size=1000".into()),
        _ => return None,
    };
    // The tool omits the p99 of a very short run.
    let total = (requests / divisor).max(200);
    Some((total, format!("--conns={connections} --clients={clients} --total={total} {workload}")))
}

/// Sends the load of a group to the endpoints of `spec`, and returns throughput, p99 and CPU time.
pub async fn run(
    tool: &Path,
    leader: &Member,
    spec: &Spec,
    group: Group,
    requests: u64,
) -> Result<[(Metric, f64); 3], Error> {
    let (requests, arguments) =
        load(group, requests).ok_or_else(|| Error::InvalidRun("group has no workload".into()))?;
    if group == Group::BenchmarkRange {
        let put =
            pb::PutRequest { key: KEY.into(), value: vec![b'v'; VALUE_BYTES].into(), ..Default::default() };
        leader.call::<pb::PutResponse>("/etcdserverpb.KV/Put", &put).await?;
    }
    let cpu_time = || spec.pids.iter().map(|pid| procfs::cpu_time(*pid)).sum::<Result<Duration, ProcError>>();
    let cpu_before = cpu_time()?;
    let output = Command::new(tool)
        .args(arguments.split(' '))
        .args(["--precise", "--endpoints", &spec.endpoints.join(",")])
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await
        .map_err(|error| Error::InvalidRun(format!("cannot run: {error} path={}", tool.display())))?;
    let cpu_us = cpu_time()?.saturating_sub(cpu_before).as_secs_f64() * 1e6;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(Error::InvalidRun(format!("benchmark tool failed: {}\n{stderr}", output.status)));
    }
    let (throughput, p99_s) = parse(&String::from_utf8_lossy(&output.stdout)).map_err(Error::InvalidRun)?;
    Ok([
        (Metric::Throughput, throughput),
        (Metric::P99, p99_s * 1e6),
        (Metric::Cpu, cpu_us / requests as f64),
    ])
}

/// Returns the requests per second, and the p99 in seconds. Fails if a request failed: the tool exits with success even
/// then.
fn parse(report: &str) -> Result<(f64, f64), String> {
    if let Some((_, errors)) = report.split_once("Error distribution:") {
        return Err(format!("requests failed errors={}", errors.trim()));
    }
    let number_after = |label: &str| {
        let rest = report.lines().find_map(|line| line.trim_start().strip_prefix(label));
        rest.and_then(|rest| rest.split_whitespace().next()?.parse().ok())
            .ok_or_else(|| format!("report of the benchmark tool lacks a number label={label:?}"))
    };
    Ok((number_after("Requests/sec:")?, number_after("99% in")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPORT: &str = "Summary:\n  Requests/sec:\t2135.5\n\n  99% in 9e-05 secs.\n  99.9% in 0.25 secs.\n";

    #[test]
    fn a_report_has_the_throughput_and_the_p99() {
        assert_eq!(parse(REPORT), Ok((2135.5, 0.00009)));
        assert!(parse("").is_err());
    }

    #[test]
    fn a_report_with_failed_requests_is_rejected() {
        let report = format!("{REPORT}\nError distribution:\n  [7]\ttoo many requests\n");
        assert_eq!(parse(&report), Err("requests failed errors=[7]\ttoo many requests".into()));
    }
}

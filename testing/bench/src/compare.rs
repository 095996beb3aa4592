//! Compares Folkmoot and etcd: one after the other, never both at once, on the same machine and file system, with the
//! same load and the same order of measurements.
//!
//! In each round, each side (Folkmoot or etcd) gets fresh clusters of each size and is measured under load. The order
//! of the sides alternates between rounds. Memory usage and restart time are then measured once, on a single member
//! with many keys. Clients connect to the leader, or to all members in turn. A measurement that fails or is disturbed
//! by a leader change is reported as a problem; the comparison continues. Locks and crashes are measured last, by
//! `coordination.py`.

mod chart;
mod etcd_benchmark;
mod figures;
mod output;

use std::path::Path;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use clap::ValueEnum;
use serde::Serialize;

pub use figures::Group;
use figures::{Figure, Metric, Samples, Setup};
use output::{Comparison, Environment};

use crate::cli::CompareArgs;
use crate::cluster::{Cluster, Leader, Member, Program, ServerError, Side, program_version, quota_flag};
use crate::load::{LoadError, Spec, Workload, count_keys, prepare, run};
use crate::procfs;
use crate::report::{Report, seconds};
use crate::scenario::{Error, require_success, still_leads, within};
use crate::wire::Access;

/// Timeout of one run of a workload.
const RUN_MAX: Duration = Duration::from_secs(900);
/// Length of the load before each measured window.
const WARMUP: Duration = Duration::from_millis(500);

/// A problem with the settings or the machine that prevents the whole comparison from running.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct CompareError(String);

/// Key counts, durations and other parameters of a comparison.
#[derive(Debug, Serialize)]
pub struct Plan {
    quick: bool,
    rounds: usize,
    /// Whether clients connect to all members, not only to the leader.
    spread: bool,
    #[serde(serialize_with = "seconds")]
    window: Duration,
    /// Requests of the longest runs of etcd's benchmark tool.
    benchmark_requests: u64,
    key_count: u64,
    big_key_count: u64,
    /// Duration of the writes before SIGKILL, so that the restart has a log to recover.
    #[serde(serialize_with = "seconds")]
    burst: Duration,
    /// Cluster size and group of each measurement.
    measurements: Vec<(usize, Group)>,
}

impl Plan {
    fn new(args: &CompareArgs) -> Result<Self, CompareError> {
        let pick = |full, quick| if args.quick { quick } else { full };
        let selected = |&(members, group): &(usize, Group)| {
            let usual = args.only.is_empty() && (members == 1 || Group::CLUSTER.contains(&group));
            (usual || args.only.contains(&group))
                && (members == 1 || group.suits_cluster())
                && (args.etcd_benchmark.is_some() || group.setup() != Setup::EtcdBenchmark)
        };
        let all = |&members: &usize| Group::value_variants().iter().map(move |group| (members, *group));
        let plan = Self {
            quick: args.quick,
            rounds: args.rounds.unwrap_or(if args.quick { 1 } else { 3 }).max(1),
            spread: args.spread,
            window: args.duration.unwrap_or(Duration::from_secs(pick(2, 1))),
            benchmark_requests: pick(100_000, 5000),
            key_count: pick(100_000, 20_000),
            big_key_count: args.big_key_count.unwrap_or(pick(500_000, 50_000)).max(1),
            burst: Duration::from_millis(pick(2000, 500)),
            measurements: args.members.iter().flat_map(all).filter(selected).collect(),
        };
        if let Some(group) = args.only.iter().find(|group| !plan.wants(**group)) {
            let flag = if group.suits_cluster() { "--etcd-benchmark" } else { "--members 1" };
            return Err(CompareError(format!("group requires {flag} --only={}", name(*group))));
        }
        if args.spread && args.members == [1] {
            return Err(CompareError("--spread requires several members: set --members".into()));
        }
        Ok(plan)
    }

    fn wants(&self, group: Group) -> bool {
        self.measurements.iter().any(|(_, planned)| *planned == group)
    }
}

/// Runs the comparison, prints it and writes the requested files. Dropping the future ends the servers and removes
/// their directories.
pub async fn compare(args: &CompareArgs) -> Result<ExitCode, CompareError> {
    if let Some(dir) = &args.out_dir {
        std::fs::create_dir_all(dir).map_err(|error| {
            CompareError(format!("cannot create --out-dir: {error} path={}", dir.display()))
        })?;
    }
    let comparison = measure(args).await?;
    print!("\n{}", comparison.terminal());
    if let Some(path) = &args.out_json {
        let json =
            serde_json::to_string_pretty(&comparison).map_err(|error| CompareError(error.to_string()))?;
        write(path, &(json + "\n"))?;
    }
    if let Some(dir) = &args.out_dir {
        write(&dir.join("performance.md"), &comparison.page())?;
        write(&dir.join("performance.svg"), &chart::svg(&comparison))?;
    }
    Ok(if comparison.problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(2) })
}

fn write(path: &Path, text: &str) -> Result<(), CompareError> {
    std::fs::write(path, text)
        .map_err(|error| CompareError(format!("cannot write: {error} path={}", path.display())))
}

async fn measure(args: &CompareArgs) -> Result<Comparison, CompareError> {
    let plan = Plan::new(args)?;
    let version = |program: &Path| program_version(program).map_err(CompareError);
    let (cpu, kernel) = procfs::machine();
    let environment = Environment {
        date: time::OffsetDateTime::now_utc().date().to_string(),
        folkmoot: version(&args.folkmoot)?,
        build: args.build.clone().unwrap_or_default(),
        etcd: if args.no_etcd { "no etcd".to_owned() } else { version(&args.etcd)? },
        cpu,
        cpu_count: std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
        kernel,
        file_system: output::file_system(&args.work_dir).map_err(CompareError)?,
    };
    let mut sides = if args.no_etcd { vec![Side::Folkmoot] } else { vec![Side::Etcd, Side::Folkmoot] };
    let mut bench = Bench { args, plan, round: 0, samples: Samples::default(), problems: Vec::new() };
    for round in 1..=bench.plan.rounds {
        bench.round = round;
        for &members in &args.members {
            for &side in &sides {
                println!("round {round}/{}: {}, {members} member(s)", bench.plan.rounds, side.name());
                for setup in [Setup::EtcdBenchmark, Setup::Shared, Setup::Secure, Setup::LargeValues] {
                    bench.under_load(side, members, setup).await;
                }
            }
        }
        sides.reverse();
    }
    // Loading the keys takes too long to repeat it in each round.
    for side in sides {
        bench.many_keys(side).await;
    }
    let Bench { plan, samples, mut problems, .. } = bench;
    let coordination = coordination(args, &plan).await.unwrap_or_else(|error| {
        problems.push(format!("locks and crashes: {error}"));
        String::new()
    });
    Ok(Comparison { environment, plan, samples, coordination, problems })
}

/// Runs `coordination.py` if it was requested, and returns its table.
async fn coordination(args: &CompareArgs, plan: &Plan) -> std::io::Result<String> {
    let Some(program) = &args.coordination else { return Ok(String::new()) };
    println!("locks and crashes");
    let mut command = tokio::process::Command::new(program);
    command.arg("--folkmoot").arg(&args.folkmoot).arg("--etcd").arg(&args.etcd);
    command.arg("--work-dir").arg(&args.work_dir).arg(format!("--rounds={}", plan.rounds));
    command.args(args.duration.map(|window| format!("--seconds={}", window.as_secs_f64())));
    // No `kill_on_drop`: the program has its own timeouts, and SIGKILL would leave its servers running.
    let output = command.stdout(Stdio::piped()).spawn()?.wait_with_output().await?;
    if !output.status.success() {
        return Err(std::io::Error::other(output.status.to_string()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// A comparison in progress.
struct Bench<'a> {
    args: &'a CompareArgs,
    plan: Plan,
    /// Current round, from 1.
    round: usize,
    samples: Samples,
    problems: Vec<String>,
}

impl Bench<'_> {
    fn cluster(&self, side: Side, members: usize) -> Result<Cluster, ServerError> {
        let path = match side {
            Side::Etcd => &self.args.etcd,
            Side::Folkmoot => &self.args.folkmoot,
        };
        let program = Program {
            side,
            path: path.clone(),
            work_dir: self.args.work_dir.clone(),
            flags: vec![quota_flag(0)],
        };
        Cluster::new(program, members)
    }

    fn problem(&mut self, side: Side, what: &str, error: &dyn std::fmt::Display) {
        let problem = format!("{} {what}: {error}", side.name());
        println!("  {problem}");
        self.problems.push(problem);
    }

    /// Starts a fresh cluster with `setup` and runs every measurement group that needs that setup.
    async fn under_load(&mut self, side: Side, members: usize, setup: Setup) {
        let planned =
            self.plan.measurements.iter().filter(|(size, group)| *size == members && group.setup() == setup);
        let groups: Vec<Group> = planned.map(|(_, group)| *group).collect();
        if groups.is_empty() {
            return;
        }
        let started = async {
            let mut cluster = self.cluster(side, members)?;
            if setup == Setup::Secure {
                cluster.require_tls()?;
            }
            cluster.start().await?;
            let access =
                if setup == Setup::Secure { cluster.enable_auth().await? } else { Access::default() };
            Ok::<_, ServerError>((cluster, access))
        };
        let (cluster, access) = match started.await {
            Ok(started) => started,
            Err(error) => return self.problem(side, "start", &error),
        };
        for group in groups {
            match self.measure_group(&cluster, &access, group).await {
                Ok(values) => self.record(side, members, group, &values),
                Err(error) => self.problem(side, &format!("{} on {members} member(s)", name(group)), &error),
            }
        }
        drop(cluster);
        // Flush this cluster's dirty pages now, so that they do not slow down the next cluster.
        rustix::fs::sync();
    }

    /// Returns throughput, p99 and CPU time under the load of a group.
    async fn measure_group(
        &self,
        cluster: &Cluster,
        access: &Access,
        group: Group,
    ) -> Result<[(Metric, f64); 3], Error> {
        let leader = cluster.leader().await?;
        let spec = self.spec(cluster, leader);
        let values = match &self.args.etcd_benchmark {
            Some(tool) if group.setup() == Setup::EtcdBenchmark => {
                let requests = self.plan.benchmark_requests;
                within(
                    RUN_MAX,
                    etcd_benchmark::run(tool, &cluster.members()[leader.index], &spec, group, requests),
                )
                .await?
            }
            _ => {
                let report = self.run_workload(&cluster.members()[leader.index], spec, access, group).await?;
                if self.args.by_thread {
                    by_thread(&report);
                }
                [
                    (Metric::Throughput, report.ops_per_s),
                    (Metric::P99, report.latency.p99_us),
                    (Metric::Cpu, report.server_cpu_us_per_op.unwrap_or(f64::NAN)),
                ]
            }
        };
        still_leads(cluster, leader).await?;
        Ok(values)
    }

    async fn run_workload(
        &self,
        leader: &Member,
        mut spec: Spec,
        access: &Access,
        group: Group,
    ) -> Result<Report, Error> {
        spec.workload = match group {
            Group::Put | Group::PutSingle | Group::PutSecure => Workload::Put,
            Group::Range => Workload::Range,
            Group::RangeSerializable => Workload::RangeSerializable,
            Group::Prefix => Workload::Prefix,
            Group::Txn => Workload::Txn,
            Group::Kubernetes => Workload::Kubernetes,
            Group::GatewayPut => Workload::GatewayPut,
            Group::GatewayRange => Workload::GatewayRange,
            Group::WatchFanout => Workload::WatchFanout,
            Group::LeaseKeepalive => Workload::LeaseKeepalive,
            Group::BenchmarkPut
            | Group::BenchmarkRange
            | Group::BenchmarkPutSingle
            | Group::BenchmarkStm
            | Group::BenchmarkPutLarge
            | Group::Memory
            | Group::Restart => {
                return Err(Error::InvalidRun("group has no workload".into()));
            }
        };
        match group {
            Group::PutSingle => {
                (spec.connections, spec.in_flight) = (1, 1);
                // With `--spread`, measure a follower: a run without the flag already covers the leader.
                spec.endpoints.rotate_left(usize::from(self.plan.spread));
            }
            // Each list reads thousands of keys; more calls in flight would measure queueing.
            Group::Prefix => (spec.connections, spec.in_flight) = (2, 2),
            Group::WatchFanout => spec.in_flight = 1,
            Group::PutSecure => (spec.access, spec.preload) = (access.clone(), false),
            // HTTP/1.1 allows one call per connection, so it takes 256 connections to match gRPC's calls in flight.
            Group::GatewayPut | Group::GatewayRange => (spec.connections, spec.in_flight) = (256, 1),
            _ => {}
        }
        if matches!(group, Group::Range | Group::RangeSerializable | Group::Prefix | Group::GatewayRange) {
            within(RUN_MAX, prepare(&spec)).await?;
            leader.rest().await?;
        }
        require_success(within(RUN_MAX, run(&spec)).await?)
    }

    /// Returns the load settings for this cluster. The leader comes first in both `endpoints` and `pids`.
    fn spec(&self, cluster: &Cluster, leader: Leader) -> Spec {
        let members = || cluster.beginning_with(leader.index);
        let load_count = if self.plan.spread { cluster.members().len() } else { 1 };
        Spec {
            endpoints: members().take(load_count).map(Member::endpoint).collect(),
            duration: self.plan.window,
            warmup: WARMUP,
            key_count: self.plan.key_count,
            pids: members().filter_map(Member::pid).collect(),
            ..Spec::default()
        }
    }

    /// Prints and stores the values of a group.
    fn record(&mut self, side: Side, members: usize, group: Group, values: &[(Metric, f64)]) {
        let shown: Vec<_> =
            values.iter().map(|(metric, value)| format!("{metric:?} {}", metric.show(*value))).collect();
        println!("  {}: {}", name(group), shown.join(", "));
        for &(metric, value) in values {
            self.samples.add(Figure { members, group, metric }, side, self.round, value);
        }
    }

    /// Measures memory and restart on a new member with many keys.
    async fn many_keys(&mut self, side: Side) {
        let memory = self.plan.wants(Group::Memory);
        let restart = self.plan.wants(Group::Restart);
        if !memory && !restart {
            return;
        }
        println!("many keys: {}", side.name());
        let mut cluster = match self.cluster(side, 1) {
            Ok(cluster) => cluster,
            Err(error) => return self.problem(side, "start", &error),
        };
        match self.load(side, &mut cluster).await {
            Ok(()) if restart => {
                if let Err(error) = self.restart(side, &mut cluster).await {
                    self.problem(side, "restart", &error);
                }
            }
            Ok(()) => {}
            Err(error) => self.problem(side, "memory", &error),
        }
        drop(cluster);
        rustix::fs::sync();
    }

    async fn load(&mut self, side: Side, cluster: &mut Cluster) -> Result<(), Error> {
        cluster.start().await?;
        let spec = Spec {
            workload: Workload::Fill,
            key_count: self.plan.big_key_count,
            // Use single puts, as real clients do. Batching would also change how much of the log a member keeps in
            // memory.
            batch: 1,
            ..self.spec(cluster, cluster.leader().await?)
        };
        require_success(within(RUN_MAX, run(&spec)).await?)?;
        let memory = cluster.members()[0].settled_memory().await?;
        let values =
            [(Metric::Resident, memory.rss_bytes as f64), (Metric::Anonymous, memory.rss_anon_bytes as f64)];
        self.record(side, 1, Group::Memory, &values);
        Ok(())
    }

    async fn restart(&mut self, side: Side, cluster: &mut Cluster) -> Result<(), Error> {
        cluster.stop().await?;
        let clean = cluster.start().await?;
        self.check_key_count(cluster).await?;
        let settled = cluster.members()[0].settled_memory().await?;

        let burst = Spec {
            workload: Workload::Put,
            key_count: self.plan.big_key_count,
            duration: self.plan.burst,
            warmup: Duration::ZERO,
            ..self.spec(cluster, cluster.leader().await?)
        };
        require_success(within(RUN_MAX, run(&burst)).await?)?;
        cluster.kill().await?;
        let killed = cluster.start().await?;
        self.check_key_count(cluster).await?;
        cluster.stop().await?;

        let values = [
            (Metric::CleanStart, clean.as_secs_f64()),
            (Metric::CrashStart, killed.as_secs_f64()),
            (Metric::Resident, settled.rss_bytes as f64),
        ];
        self.record(side, 1, Group::Restart, &values);
        Ok(())
    }

    /// Returns an error if keys were lost in the restart.
    async fn check_key_count(&self, cluster: &Cluster) -> Result<(), Error> {
        let endpoint = cluster.members()[0].endpoint();
        let count = async { count_keys(&endpoint).await.map_err(LoadError::from) };
        let found = within(RUN_MAX, count).await?;
        if found == self.plan.big_key_count {
            return Ok(());
        }
        Err(Error::InvalidRun(format!(
            "keys are missing after the restart found={found} wanted={}",
            self.plan.big_key_count
        )))
    }
}

fn name(group: Group) -> String {
    group.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
}

fn by_thread(report: &Report) {
    for (index, server) in report.servers.iter().enumerate() {
        let role = if index == 0 { "leader" } else { "follower" };
        println!("    {role}: {:.1} us/op: {}", report.us_per_op(server.cpu), report.threads_line(server));
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::{Cli, Command};

    pub fn plan(flags: &str) -> Result<Plan, CompareError> {
        let line = format!("bench compare --folkmoot f {flags}");
        let Command::Compare(args) = Cli::parse_from(line.split(' ')).command else {
            panic!("not a comparison");
        };
        Plan::new(&args)
    }

    #[test]
    fn a_restart_is_measured_on_a_single_member_only() {
        let both = plan("--members 1,3 --only restart,put").unwrap();
        assert_eq!(both.measurements, [(1, Group::Put), (1, Group::Restart), (3, Group::Put)]);
        assert!(plan("--members 3 --only restart").is_err());
    }

    #[test]
    fn the_groups_of_the_benchmark_tool_require_its_path() {
        assert!(plan("--etcd-benchmark b").unwrap().wants(Group::BenchmarkPut));
        assert!(!plan("--quick").unwrap().wants(Group::BenchmarkPut));
        assert!(plan("--only benchmark-put").is_err());
    }
}

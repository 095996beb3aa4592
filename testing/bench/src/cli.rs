//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

use crate::compare::Group;
use crate::load::{Spec, Workload};
use crate::scenario::fleet::FleetArgs;
use crate::scenario::observers::ObserversArgs;
use crate::wire::Access;

/// Load generator for etcd v3 servers, and comparison of Folkmoot with etcd.
#[derive(Debug, Parser)]
#[command(version, about, max_term_width = 100)]
pub struct Cli {
    /// The subcommand.
    #[command(subcommand)]
    pub command: Command,
}

/// All commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run one workload against a running server.
    #[command(after_help = "Examples:\n  \
        folkmoot-bench run put --pid $(pidof folkmoot)\n  \
        folkmoot-bench run put --connections 1 --in-flight 1\n  \
        folkmoot-bench run range --rate 5000 --json range.json\n  \
        folkmoot-bench run fill --key-count 1000000")]
    Run(RunArgs),
    /// Measure Folkmoot and etcd in turn on this machine, and print the ratios.
    #[command(after_help = "Examples:\n  \
        folkmoot-bench compare --folkmoot target/package/folkmoot --etcd etcd --quick\n  \
        folkmoot-bench compare --folkmoot target/package/folkmoot --members 3 --by-thread\n  \
        folkmoot-bench compare --folkmoot target/package/folkmoot --etcd etcd \\\n      \
        --members 1,3 --only put,range --out-json compare.json")]
    Compare(CompareArgs),
    /// Grant many leases on a cluster, and keep all of them alive.
    #[command(after_help = "Examples:\n  \
        folkmoot-bench leases --folkmoot target/package/folkmoot\n  \
        folkmoot-bench leases --folkmoot target/package/folkmoot --leases 100000 --duration 70s")]
    Leases(LeasesArgs),
    /// Fill a cluster, add a member, and measure the leader while the new member catches up.
    #[command(after_help = "Examples:\n  \
        folkmoot-bench catch-up --folkmoot target/package/folkmoot\n  \
        folkmoot-bench catch-up --folkmoot target/package/folkmoot --etcd etcd --gib 10")]
    CatchUp(CatchUpArgs),
    /// Send the requests of the API servers of a Kubernetes cluster.
    Kubernetes(KubernetesArgs),
    /// Fill a store, and measure gets, memory, a restart, and puts during a compaction.
    Large(LargeArgs),
    /// Measure the leader's CPU time for a linearizable get, without observers and with them.
    #[command(after_help = "Example:\n  folkmoot-bench observers --folkmoot target/package/folkmoot")]
    Observers(ObserversArgs),
    /// Simulate a fleet with an agent on each host, kill members, and count the instances that vanish.
    #[command(after_help = "Example:\n  \
        folkmoot-bench fleet --folkmoot target/package/folkmoot --envoy /usr/bin/envoy --instances 100000")]
    Fleet(FleetArgs),
}

/// Settings of the Kubernetes load.
#[derive(Debug, Args)]
pub struct KubernetesArgs {
    /// The cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Number of nodes; all rates grow with it.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub nodes: u64,
    /// Number of pods on each node.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=250))]
    pub pods_per_node: u64,
    /// Length of the load.
    #[arg(long, default_value = "60s", value_parser = parse_duration)]
    pub duration: Duration,
    /// Additional event writes to keep in flight; the latency of events is then not counted.
    #[arg(long, default_value_t = 0)]
    pub event_flood: u16,
}

/// Settings of the measurement of a large store.
#[derive(Debug, Args)]
pub struct LargeArgs {
    /// The cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Number of keys, of 32 bytes each.
    #[arg(long, default_value_t = 10_000_000, value_parser = clap::value_parser!(u64).range(200_000..=1_000_000_000))]
    pub keys: u64,
    /// Size of each value in bytes.
    #[arg(long, default_value_t = 256, value_parser = parse_value_bytes)]
    pub value_bytes: usize,
    /// Overwrite a quarter of the keys at the end, and measure puts while their old revisions are removed.
    #[arg(long)]
    pub compact: bool,
    /// Stop the members with SIGTERM before the restart, not with SIGKILL.
    #[arg(long)]
    pub clean_restart: bool,
}

/// Settings of one run.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// Workload to run.
    #[arg(value_enum)]
    workload: Workload,
    /// Servers as host:port, without TLS; connections are distributed round-robin.
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:2379")]
    endpoint: Vec<String>,
    /// Number of connections.
    #[arg(long, default_value_t = Spec::default().connections)]
    connections: usize,
    /// Maximum of calls in flight per connection (watch-fanout: of puts that not all watchers have
    /// received) [default: 32; 1 for prefix, watch-fanout and the gateway]
    #[arg(long)]
    in_flight: Option<usize>,
    /// Number of load threads; the connections are distributed among them.
    #[arg(long, default_value_t = Spec::default().threads)]
    threads: usize,
    /// Length of the measured window, such as 5s or 500ms.
    #[arg(long, default_value = "5s", value_parser = parse_duration)]
    duration: Duration,
    /// Length of the warm-up before the measured window.
    #[arg(long, default_value = "1s", value_parser = parse_duration)]
    warmup: Duration,
    /// Calls to start per second (open loop); without it, a call starts when an earlier one has
    /// completed (closed loop).
    #[arg(long)]
    rate: Option<f64>,
    /// Number of keys for put, range, txn and fill.
    #[arg(long, default_value_t = Spec::default().key_count)]
    key_count: u64,
    /// Number of keys for prefix.
    #[arg(long, default_value_t = Spec::default().list_count)]
    list_count: u64,
    /// Size of each value in bytes.
    #[arg(long, default_value_t = Spec::default().value_bytes)]
    value_bytes: usize,
    /// Number of watchers for watch-fanout.
    #[arg(long, default_value_t = Spec::default().watchers)]
    watchers: usize,
    /// Number of streams for the watchers.
    #[arg(long, default_value_t = Spec::default().streams)]
    streams: usize,
    /// Number of leases for lease-keepalive.
    #[arg(long, default_value_t = Spec::default().leases)]
    leases: usize,
    /// Puts per transaction of fill; 1 for plain puts.
    #[arg(long, default_value_t = Spec::default().batch)]
    batch: usize,
    /// Do not create missing keys before the run.
    #[arg(long)]
    no_preload: bool,
    /// Process IDs of the servers on this machine, to measure their CPU time and memory.
    #[arg(long, value_delimiter = ',')]
    pid: Vec<u32>,
    /// Seed of the random sequence of keys.
    #[arg(long, default_value_t = Spec::default().seed)]
    seed: u64,
    /// Also write the result as JSON; "-" writes it to standard output instead of the table.
    #[arg(long)]
    pub json: Option<PathBuf>,
}

impl RunArgs {
    /// Returns the load that these arguments describe.
    pub fn spec(&self) -> Spec {
        let in_flight = match self.workload {
            // One call of these workloads costs the server as much as thousands of simple calls. With more in
            // flight, the latency would mostly be queueing.
            Workload::WatchFanout | Workload::Prefix => 1,
            workload if workload.uses_gateway() => 1,
            _ => Spec::default().in_flight,
        };
        Spec {
            workload: self.workload,
            endpoints: self
                .endpoint
                .iter()
                .map(|url| url.trim_start_matches("http://").trim_end_matches('/').to_owned())
                .collect(),
            access: Access::default(),
            connections: self.connections,
            in_flight: self.in_flight.unwrap_or(in_flight),
            threads: self.threads,
            duration: self.duration,
            warmup: self.warmup,
            rate: self.rate,
            key_count: self.key_count,
            list_count: self.list_count,
            value_bytes: self.value_bytes,
            watchers: self.watchers,
            streams: self.streams,
            leases: self.leases,
            batch: self.batch,
            preload: !self.no_preload,
            pids: self.pid.clone(),
            seed: self.seed,
        }
    }
}

/// Settings of a comparison.
#[derive(Debug, Args)]
pub struct CompareArgs {
    /// Path of the folkmoot binary.
    #[arg(long)]
    pub folkmoot: PathBuf,
    /// Path of the etcd binary.
    #[arg(long, default_value = "etcd")]
    pub etcd: PathBuf,
    /// Measure only Folkmoot.
    #[arg(long, conflicts_with = "etcd")]
    pub no_etcd: bool,
    /// Path of etcd's benchmark tool, to measure with it as well.
    #[arg(long)]
    pub etcd_benchmark: Option<PathBuf>,
    /// Path of coordination.py, to measure locks and crashes as well.
    #[arg(long, conflicts_with = "no_etcd")]
    pub coordination: Option<PathBuf>,
    /// Cluster sizes to measure, such as 1,3.
    #[arg(long, default_value = "1", value_delimiter = ',', value_parser = parse_members)]
    pub members: Vec<usize>,
    /// Connect clients to all members in turn, not to the leader only.
    #[arg(long)]
    pub spread: bool,
    /// Print the CPU time of each member by thread.
    #[arg(long)]
    pub by_thread: bool,
    /// Write all values as JSON.
    #[arg(long)]
    pub out_json: Option<PathBuf>,
    /// Write performance.md and performance.svg into this directory.
    #[arg(long, requires_all = ["etcd_benchmark", "coordination", "build"])]
    #[arg(conflicts_with_all = ["no_etcd", "only"])]
    pub out_dir: Option<PathBuf>,
    /// Description of how the folkmoot binary was built, for the page.
    #[arg(long)]
    pub build: Option<String>,
    /// Parent of the temporary data directories; must be on a real disk.
    #[arg(long, default_value = "/var/tmp")]
    pub work_dir: PathBuf,
    /// Number of rounds; each figure is their median [default: 3, or 1 with --quick]
    #[arg(long)]
    pub rounds: Option<usize>,
    /// Run one short round with fewer keys, to test the setup rather than the speed.
    #[arg(long)]
    pub quick: bool,
    /// Measure only these groups of figures.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub only: Vec<Group>,
    /// Length of each measured window [default: 2s, or 1s with --quick]
    #[arg(long, value_parser = parse_duration)]
    pub duration: Option<Duration>,
    /// Number of keys for the memory and restart figures.
    #[arg(long)]
    pub big_key_count: Option<u64>,
}

/// The cluster that something is measured on.
#[derive(Debug, Args)]
pub struct ClusterArgs {
    /// Path of the folkmoot binary.
    #[arg(long)]
    pub folkmoot: Option<PathBuf>,
    /// Path of the etcd binary, to measure it as well, after Folkmoot.
    #[arg(long)]
    pub etcd: Option<PathBuf>,
    /// Number of members.
    #[arg(long, default_value_t = 3, value_parser = parse_members)]
    pub members: usize,
    /// Parent of the temporary data directories; must be on a real disk.
    #[arg(long, default_value = "/var/tmp")]
    pub work_dir: PathBuf,
    /// Also write the result as JSON.
    #[arg(long)]
    pub json: Option<PathBuf>,
}

/// Settings of the lease measurement.
#[derive(Debug, Args)]
pub struct LeasesArgs {
    /// The cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// Number of leases.
    #[arg(long, default_value_t = 1_000_000)]
    pub leases: u64,
    /// TTL of each lease in seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(3..))]
    pub ttl: u64,
    /// Number of keepalive streams, each on its own connection.
    #[arg(long, default_value_t = 8)]
    pub streams: usize,
    /// Number of connections that grant leases.
    #[arg(long, default_value_t = 4)]
    pub connections: usize,
    /// Maximum of grants in flight per connection.
    #[arg(long, default_value_t = 64)]
    pub in_flight: usize,
    /// Time to keep the leases alive after all are granted.
    #[arg(long, default_value = "90s", value_parser = parse_duration)]
    pub duration: Duration,
    /// Number of leases to check at the end.
    #[arg(long, default_value_t = 10_000)]
    pub samples: u64,
    /// Connect to all members in turn, not to the leader only.
    #[arg(long)]
    pub spread: bool,
}

/// Settings of the catch-up measurement.
#[derive(Debug, Args)]
pub struct CatchUpArgs {
    /// The cluster.
    #[command(flatten)]
    pub cluster: ClusterArgs,
    /// GiB of values to fill the cluster with.
    #[arg(long, default_value_t = 1.0)]
    pub gib: f64,
    /// Size of each value in bytes.
    #[arg(long, default_value_t = 16_384, value_parser = parse_value_bytes)]
    pub value_bytes: usize,
    /// Small puts per second to the leader meanwhile.
    #[arg(long, default_value_t = 1000.0)]
    pub rate: f64,
    /// Time to measure the puts before the new member is added.
    #[arg(long, default_value = "15s", value_parser = parse_duration)]
    pub duration: Duration,
    /// Pause after filling.
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    pub rest: Duration,
    /// Add the new member as a learner, and promote it.
    #[arg(long)]
    pub learner: bool,
}

/// Parses a value size that fits into one put: 1 byte to 1 MiB.
fn parse_value_bytes(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(bytes @ 1..=1_048_576) => Ok(bytes),
        _ => Err(format!("expected a number of bytes from 1 to 1048576 text={text}")),
    }
}

/// Parses the number of members of a cluster: 1 to 7.
fn parse_members(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(members @ 1..=7) => Ok(members),
        _ => Err(format!("expected a number of members from 1 to 7 text={text}")),
    }
}

/// Parses a number with the unit `ms`, `s` or `m`, up to one day.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let bad = || format!("expected a duration such as 5s, 500ms or 2m text={text}");
    let digits = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let number: f64 = digits.parse().map_err(|_| bad())?;
    let unit_seconds = match &text[digits.len()..] {
        "ms" => 0.001,
        "s" => 1.0,
        "m" => 60.0,
        _ => return Err(bad()),
    };
    let duration = Duration::try_from_secs_f64(number * unit_seconds).map_err(|_| bad())?;
    // Longer values are probably typing errors, and adding them to an `Instant` could overflow.
    if duration > Duration::from_secs(24 * 3600) {
        return Err(format!("duration is longer than a day text={text}"));
    }
    Ok(duration)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_valid() {
        use clap::CommandFactory;
        Cli::command().debug_assert();
    }

    #[test]
    fn durations_have_a_unit() {
        assert_eq!(parse_duration("5s"), Ok(Duration::from_secs(5)));
        assert_eq!(parse_duration("1.5s"), Ok(Duration::from_millis(1500)));
        assert_eq!(parse_duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(parse_duration("2m"), Ok(Duration::from_secs(120)));
        for bad in ["", "5", "s", "-1s", "5h", "nans", "1e9s", "infs", "5 é"] {
            assert!(parse_duration(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn an_endpoint_may_be_given_as_a_url() {
        let line = ["folkmoot-bench", "run", "put", "--endpoint", "http://[::1]:1/,127.0.0.1:2"];
        let cli = Cli::parse_from(line);
        let Command::Run(run) = cli.command else {
            panic!("not a run");
        };
        assert_eq!(run.spec().endpoints, ["[::1]:1", "127.0.0.1:2"]);
    }

    #[test]
    fn the_fan_out_has_one_put_in_flight_by_default() {
        let spec = |line: &[&str]| {
            let Command::Run(run) = Cli::parse_from(line).command else {
                panic!("not a run");
            };
            run.spec()
        };
        assert_eq!(spec(&["b", "run", "watch-fanout"]).in_flight, 1);
        assert_eq!(spec(&["b", "run", "put"]).in_flight, 32);
        assert_eq!(spec(&["b", "run", "put", "--in-flight", "4"]).in_flight, 4);
    }
}

//! Measures how the cost of a get, memory usage and startup time grow with the size of the store.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use folkmoot_proto::etcdserverpb as pb;
use prost::Message as _;
use rand::RngExt as _;
use serde::Serialize;
use tokio::task::JoinSet;

use super::{Error, ScenarioResults, latency_line, measure_each, mib, require_success};
use crate::cli::LargeArgs;
use crate::cluster::{Cluster, Member};
use crate::load::{Meter, Spec, call_all, connect, random_value, run_until};
use crate::payload::key;
use crate::report::Report;
use crate::wire::{Access, CallError, Channel, Method, UnaryChannel, frame};

/// Key prefix, sized so that each key is 32 bytes long.
const PREFIX: &str = "bench/large/objects/";
/// Number of keys in the small store that the large one is compared with.
const SMALL_KEYS: u64 = 100_000;
const GETS_FOR: Duration = Duration::from_secs(2);
/// Number of rounds of gets. It is odd, so that one round has the median ratio.
const ROUNDS: usize = 9;
/// Time until a member has returned the memory that it used to replay its log. Folkmoot does so every 10 s.
const RELEASED_AFTER: Duration = Duration::from_secs(12);

/// Runs the scenario on each server binary in `args`.
pub async fn large(args: &LargeArgs) -> Result<ExitCode, String> {
    let bytes = args.keys * (args.value_bytes as u64 + 200);
    measure_each(&args.cluster, 4 * bytes, &[], async |cluster| measure(args, cluster).await).await
}

#[derive(Serialize)]
struct Gets {
    per_s: f64,
    cpu_us: f64,
    /// Bytes per get that came from the disk and not from the page cache.
    disk_bytes: f64,
}

/// Gets from the small store, and right afterwards from the large one. The speed of a shared machine drifts, so only
/// figures of the same round are comparable.
#[derive(Serialize)]
struct Round {
    small: Gets,
    large: Gets,
}

impl Round {
    fn cpu_ratio(&self) -> f64 {
        self.large.cpu_us / self.small.cpu_us
    }
}

#[derive(Serialize)]
struct Results {
    keys: u64,
    filled_per_s: f64,
    /// Sorted by their ratio of CPU times.
    rounds: [Round; ROUNDS],
    disk_bytes: u64,
    /// Resident memory after the gets, with full caches.
    used_bytes: u64,
    /// Resident memory after the restart.
    started_bytes: u64,
    restart_s: f64,
    during_compaction: Option<Report>,
}

impl ScenarioResults for Results {
    fn lines(&self) -> Vec<(&'static str, String)> {
        let gets = |gets: &Gets| {
            format!(
                "{:.0}/s, {:.1} µs of CPU and {:.0} bytes from disk each",
                gets.per_s, gets.cpu_us, gets.disk_bytes
            )
        };
        let memory = |bytes| format!("{:.0} MiB, {} bytes per key", mib(bytes), bytes / self.keys);
        let [best, .., worst] = &self.rounds;
        let median = &self.rounds[ROUNDS / 2];
        let [best, ratio, worst] = [best, median, worst].map(Round::cpu_ratio);
        let mut lines = vec![
            (
                "filled",
                format!("{:.0} keys/s, database of {:.0} MiB", self.filled_per_s, mib(self.disk_bytes)),
            ),
            ("gets among 100,000 keys", gets(&median.small)),
            ("gets among all keys", gets(&median.large)),
            (
                "ratio of their CPU",
                format!("{ratio:.2}, the median of {ROUNDS} rounds from {best:.2} to {worst:.2}"),
            ),
            ("memory with full caches", memory(self.used_bytes)),
            ("memory after a start", memory(self.started_bytes)),
            ("restart", format!("{:.2} s", self.restart_s)),
        ];
        lines.extend(self.during_compaction.iter().map(|puts| {
            ("puts during compaction", format!("{:.0?}, {}", puts.elapsed, latency_line(&puts.latency)))
        }));
        lines
    }

    fn missed(&self) -> Vec<String> {
        let is_slow = self.during_compaction.as_ref().is_some_and(|puts| puts.latency.p99_us >= 10_000.0);
        let targets = [
            (self.rounds[ROUNDS / 2].cpu_ratio() > 2.0, "CPU of a get at most twice that among 100,000 keys"),
            (self.keys >= 10_000_000 && self.started_bytes > 120 * self.keys, "at most 120 bytes per key"),
            (self.restart_s > 5.0, "start within 5 s"),
            (is_slow, "p99 during compaction below 10 ms"),
        ];
        targets.into_iter().filter(|(missed, _)| *missed).map(|(_, target)| target.into()).collect()
    }
}

async fn measure(args: &LargeArgs, cluster: &mut Cluster) -> Result<Results, Error> {
    cluster.start().await?;
    let member = &cluster.members()[0];
    let began = Instant::now();
    fill(member, 0..args.keys, args.value_bytes).await?;
    let filled_per_s = args.keys as f64 / began.elapsed().as_secs_f64();
    let rounds = compare_gets(args, cluster).await?;
    let used_bytes = member.settled_memory().await?.rss_bytes;
    let disk_bytes = member.status().await?.db_size.unsigned_abs();
    match args.clean_restart {
        true => cluster.stop().await?,
        false => cluster.kill().await?,
    }
    let restart_s = cluster.start().await?.as_secs_f64();
    let member = &cluster.members()[0];
    tokio::time::sleep(RELEASED_AFTER).await;
    let started_bytes = member.settled_memory().await?.rss_bytes;
    let during_compaction = if args.compact { Some(compact(args, member).await?) } else { None };
    Ok(Results {
        keys: args.keys,
        filled_per_s,
        rounds,
        disk_bytes,
        used_bytes,
        started_bytes,
        restart_s,
        during_compaction,
    })
}

/// Puts the keys with these numbers, in transactions of up to 128 puts or 256 KiB.
async fn fill(
    member: &Member,
    mut numbers: impl Iterator<Item = u64> + Send + 'static,
    value_bytes: usize,
) -> Result<(), Error> {
    let put = move |number| {
        let value = random_value(value_bytes, &mut rand::rng());
        let put = pb::PutRequest { key: key(PREFIX, number), value, ..Default::default() };
        pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
    };
    let requests = std::iter::from_fn(move || {
        let success: Vec<_> =
            numbers.by_ref().take(((256 << 10) / value_bytes).clamp(1, 128)).map(put).collect();
        (!success.is_empty()).then(|| frame(&pb::TxnRequest { success, ..Default::default() }))
    });
    let channels = connect(&[member.endpoint()], 0..4).await?;
    call_all(&channels, 2, &Method::new("/etcdserverpb.KV/Txn"), requests, |_, _| Ok(())).await?;
    Ok(member.rest().await?)
}

/// Starts a small store beside the large one, and measures the gets of both in turn. The first round only warms the
/// caches.
async fn compare_gets(args: &LargeArgs, large: &Cluster) -> Result<[Round; ROUNDS], Error> {
    let mut small = large.with_same_settings()?;
    small.start().await?;
    let small = &small.members()[0];
    let large = &large.members()[0];
    fill(small, 0..SMALL_KEYS, args.value_bytes).await?;
    let mut rounds = Vec::new();
    for _ in 0..=ROUNDS {
        rounds.push(Round { small: gets(small, SMALL_KEYS).await?, large: gets(large, args.keys).await? });
    }
    let mut rounds = std::array::from_fn(|_| rounds.pop().expect("there is one round more"));
    rounds.sort_by(|a, b| a.cpu_ratio().total_cmp(&b.cpu_ratio()));
    Ok(rounds)
}

fn read_files(dir: &std::path::Path) {
    for path in std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
        read_files(&path);
        // Fails for directories, and for files that the server has removed meanwhile.
        let _ = std::fs::File::open(path).and_then(|mut file| std::io::copy(&mut file, &mut std::io::sink()));
    }
}

/// Returns the bytes that the member has read from disk, or NaN if the system does not report them.
fn disk_reads(member: &Member) -> f64 {
    let text = member
        .pid()
        .and_then(|pid| std::fs::read_to_string(format!("/proc/{pid}/io")).ok())
        .unwrap_or_default();
    text.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok()).unwrap_or(f64::NAN)
}

/// Measures gets of random keys on 8 connections, with 32 calls in flight on each. First reads all data files into the
/// page cache, because some systems evict file pages that were idle for seconds.
async fn gets(member: &Member, keys: u64) -> Result<Gets, Error> {
    read_files(&member.process.settings.data_dir);
    let meter = Meter::start(member.pid().as_slice())?;
    let until = Instant::now() + GETS_FOR;
    let read_before = disk_reads(member);
    let mut readers = JoinSet::new();
    for _ in 0..8 {
        let channel =
            UnaryChannel::connect(&member.endpoint(), "/etcdserverpb.KV/Range", &Access::default()).await?;
        for channel in vec![channel; 32] {
            readers.spawn(async move {
                let mut count = 0.0;
                while Instant::now() < until {
                    let get = pb::RangeRequest {
                        key: key(PREFIX, rand::rng().random_range(0..keys)),
                        ..Default::default()
                    };
                    if pb::RangeResponse::decode(channel.call(frame(&get)).await?)?.kvs.is_empty() {
                        return Err(CallError::InvalidResponse(format!("key is missing key={:?}", get.key)));
                    }
                    count += 1.0;
                }
                Ok(count)
            });
        }
    }
    let count = readers.join_all().await.into_iter().sum::<Result<f64, _>>()?;
    let used = meter.stop()?;
    Ok(Gets {
        disk_bytes: (disk_reads(member) - read_before) / count,
        per_s: count / used.elapsed.as_secs_f64(),
        cpu_us: used.servers[0].cpu.as_secs_f64() * 1e6 / count,
    })
}

/// Overwrites every fourth key, then compacts the history. Measures 1,000 puts per second until the compaction has
/// removed the old revisions.
async fn compact(args: &LargeArgs, member: &Member) -> Result<Report, Error> {
    fill(member, (0..args.keys).step_by(4), args.value_bytes).await?;
    let revision = member.status().await?.header.map_or(0, |header| header.revision);
    let mut channel = Channel::connect(&member.endpoint()).await?;
    let method = Method::new("/etcdserverpb.KV/Compact");
    let compaction = channel.unary(&method, frame(&pb::CompactionRequest { revision, physical: true }));
    let puts =
        Spec { endpoints: vec![member.endpoint()], rate: Some(1000.0), preload: false, ..Spec::default() };
    let (report, compacted) = run_until(&puts, compaction).await?;
    compacted?;
    require_success(report)
}

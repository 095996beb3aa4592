//! Simulates the load from Kubernetes API servers: one API server per member, each with one connection per resource.
//!
//! | request | rate | size |
//! |---|---|---|
//! | renewal of a node's Lease object | every 10 s | 500 bytes |
//! | status of a node | every 60 s | 8 KB |
//! | replacement of a pod: a deletion, four versions, four events with a TTL | in the first 10 s of every 30 s, on 2 % of the nodes per second | 3 KB, events 700 bytes |
//! | list of one namespace, 1 % of the pods, in pages of 500 | every second | |
//! | all watch caches list and watch again | halfway through the run | |
//! | compaction of the history up to the end of the run's first quarter | after three quarters of the run | |
//!
//! Writes start on a fixed schedule (open loop): the latency of a write counts from the time at which it was due.

mod caches;

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use folkmoot_proto::etcdserverpb as pb;
use prost::Message as _;
use serde::Serialize;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep_until, timeout_at};

use super::{Error, ScenarioResults, latency_line, measure_each, mib, percent};
use crate::cli::KubernetesArgs;
use crate::cluster::{Cluster, Member};
use crate::load::{Meter, SharedRecorder, guarded_put, random_value};
use crate::stats::{Latency, LoopMode, Window};
use crate::wire::{Access, CallError, UnaryChannel, frame};

const NAMESPACES: u64 = 100;
/// How long writes and watches may take to catch up after the measured window ends.
const GRACE: Duration = Duration::from_secs(5);
/// TTL of Kubernetes Events, short enough that they expire during the run. Real Kubernetes keeps them for an hour, and
/// shares a lease among at most 1,000 of them.
const EVENT_TTL_SECONDS: i64 = 20;

/// Runs the scenario on each server binary in `args`.
pub async fn kubernetes(args: &KubernetesArgs) -> Result<ExitCode, String> {
    measure_each(&args.cluster, 64 << 30, &[], async |cluster| measure(args, cluster).await).await
}

#[derive(Serialize)]
struct Results {
    writes_per_s: f64,
    writes: Latency,
    /// Writes that failed or were not finished in time.
    failures: u64,
    first_error: Option<String>,
    /// Seconds that the slowest watch cache took to relist its resource, or the reason why a reader failed.
    relist_s: Result<f64, String>,
    cpu_percent: f64,
    client_cpu_percent: f64,
    rss_bytes: u64,
}

impl ScenarioResults for Results {
    fn lines(&self) -> Vec<(&'static str, String)> {
        vec![
            ("writes", format!("{:.0}/s, {}", self.writes_per_s, latency_line(&self.writes))),
            (
                "failed or unfinished",
                format!("{} {}", self.failures, self.first_error.as_deref().unwrap_or("")),
            ),
            (
                "watch caches",
                self.relist_s
                    .clone()
                    .map_or_else(|error| error, |time| format!("up to date; listed again in {time:.1} s")),
            ),
            (
                "cpu",
                format!(
                    "members {:.0} %, load {:.0} % of one core",
                    self.cpu_percent, self.client_cpu_percent
                ),
            ),
            ("memory of the largest member", format!("{:.0} MiB", mib(self.rss_bytes))),
        ]
    }

    fn missed(&self) -> Vec<String> {
        let kept_up = self.failures == 0 && self.relist_s.is_ok() && self.writes.p99_us < 100_000.0;
        Vec::from_iter((!kept_up).then(|| "keeps up, with a p99 of writes below 100 ms".into()))
    }
}

/// The objects of one kind.
struct Resource {
    prefix: String,
    value_bytes: usize,
    channels: Vec<UnaryChannel>,
    /// Mod revision of each object, locked during its updates.
    revisions: Vec<Mutex<i64>>,
    /// Revision of the last write, which the watch caches must reach.
    newest: AtomicI64,
}

impl Resource {
    /// Connects to all members, and creates `count` objects.
    async fn create(
        name: &str,
        count: u64,
        value_bytes: usize,
        endpoints: &[String],
    ) -> Result<Arc<Self>, CallError> {
        let mut channels = Vec::new();
        for endpoint in endpoints {
            channels.push(UnaryChannel::connect(endpoint, "/etcdserverpb.KV/Txn", &Access::default()).await?);
        }
        let prefix = format!("/registry/{name}/");
        let revisions = (0..count).map(|_| Mutex::new(0)).collect();
        let resource = Arc::new(Self { prefix, value_bytes, channels, revisions, newest: AtomicI64::new(0) });
        let mut writers = JoinSet::new();
        for (first, resource) in (0..).zip(vec![Arc::clone(&resource); 256]) {
            writers.spawn(async move {
                for number in (first..count).step_by(256) {
                    resource.update(number).await?;
                }
                Ok(())
            });
        }
        writers.join_all().await.into_iter().collect::<Result<(), _>>().map(|()| resource)
    }

    fn namespace(&self, number: u64) -> String {
        format!("{}namespace-{}/", self.prefix, number % NAMESPACES)
    }

    fn key(&self, number: u64) -> Bytes {
        format!("{}object-{number}", self.namespace(number)).into()
    }

    async fn update(&self, number: u64) -> Result<(), CallError> {
        let mut revision = self.revisions[number as usize].lock().await;
        *revision = self.put(number, *revision, 0).await?;
        Ok(())
    }

    async fn put(&self, number: u64, revision: i64, lease: i64) -> Result<i64, CallError> {
        let value = random_value(self.value_bytes, &mut rand::rng());
        self.send(number, &guarded_put(&self.key(number), revision, &value, lease)).await
    }

    async fn delete(&self, number: u64) -> Result<(), CallError> {
        let key = self.key(number);
        let mut revision = self.revisions[number as usize].lock().await;
        let mut txn = guarded_put(&key, std::mem::take(&mut revision), &Bytes::new(), 0);
        let delete = pb::DeleteRangeRequest { key, ..Default::default() };
        txn.success[0].request = Some(pb::request_op::Request::RequestDeleteRange(delete));
        self.send(number, &txn).await.map(drop)
    }

    async fn send(&self, number: u64, txn: &pb::TxnRequest) -> Result<i64, CallError> {
        let channel = &self.channels[number as usize % self.channels.len()];
        let response = pb::TxnResponse::decode(channel.call(frame(txn)).await?)?;
        let header = response.header.filter(|_| response.succeeded);
        let revision =
            header.ok_or_else(|| CallError::InvalidResponse("object has another revision".into()))?.revision;
        self.newest.fetch_max(revision, Relaxed);
        Ok(revision)
    }
}

/// State of the writers.
struct Writers {
    window: Window,
    recorder: SharedRecorder,
    pods: Arc<Resource>,
    events: Arc<Resource>,
    event_lease: AtomicI64,
    /// During a flood of events, pods write no events of their own: only the other kinds of writes are measured.
    is_flooded: bool,
}

impl Writers {
    /// Runs and records a write. Returns whether it succeeded in time.
    async fn record<T>(&self, due: Instant, write: impl Future<Output = Result<T, CallError>>) -> bool {
        let result = timeout_at((self.window.until + GRACE).into(), write).await;
        match &result {
            Ok(Ok(_)) => self.recorder.lock().completed(due, Instant::now()),
            Ok(Err(error)) => self.recorder.lock().failed(error),
            Err(_) => self.recorder.lock().unfinished(due, Instant::now()),
        }
        matches!(result, Ok(Ok(_)))
    }

    async fn event(&self) -> Result<i64, CallError> {
        self.events.put(rand::random(), 0, self.event_lease.load(Relaxed)).await
    }

    async fn replace_pod(self: Arc<Self>, number: u64, due: Instant) {
        let mut ok = self.record(due, self.pods.delete(number)).await;
        for _ in 0..4 {
            ok = ok
                && self.record(Instant::now(), self.pods.update(number)).await
                && (self.is_flooded || self.record(Instant::now(), self.event()).await);
        }
    }

    /// Starts a task at each of `offsets` from the start of the window, until the window ends. Waits for all tasks.
    async fn schedule<F: Future<Output: Send> + Send + 'static>(
        &self,
        offsets: impl Iterator<Item = Duration>,
        task: impl Fn(u64, Instant) -> F,
    ) {
        let mut tasks = JoinSet::new();
        let times =
            offsets.map(|offset| self.window.from + offset).take_while(|due| *due < self.window.until);
        for (number, due) in (0..).zip(times) {
            if due > Instant::now() {
                sleep_until(due.into()).await;
            }
            tasks.spawn(task(number, due));
            while tasks.try_join_next().is_some() {}
        }
        tasks.join_all().await;
    }

    async fn update_all_every(self: &Arc<Self>, resource: &Arc<Resource>, seconds: f64) {
        let count = resource.revisions.len() as u64;
        let update = |number, due| {
            let writers = Arc::clone(self);
            let resource = Arc::clone(resource);
            async move { writers.record(due, resource.update(number % count)).await }
        };
        self.schedule(at_rate(count as f64 / seconds), update).await;
    }

    /// Grants a new lease for events every second, and compacts once.
    async fn maintain(&self, member: &Member) -> Result<(), Error> {
        let seconds = (self.window.until - self.window.from).as_secs();
        let mut revision = 0;
        for second in 0..seconds {
            sleep_until((self.window.from + Duration::from_secs(second)).into()).await;
            let grant = pb::LeaseGrantRequest { ttl: EVENT_TTL_SECONDS, id: 0 };
            let lease: pb::LeaseGrantResponse = member.call("/etcdserverpb.Lease/LeaseGrant", &grant).await?;
            self.event_lease.store(lease.id, Relaxed);
            if second == seconds / 4 {
                revision = lease.header.map_or(0, |header| header.revision);
            } else if second == seconds * 3 / 4 {
                member
                    .call::<()>(
                        "/etcdserverpb.KV/Compact",
                        &pb::CompactionRequest { revision, physical: false },
                    )
                    .await?;
            }
        }
        Ok(())
    }
}

fn at_rate(per_second: f64) -> impl Iterator<Item = Duration> {
    (0..u64::MAX).map(move |number| Duration::from_secs_f64(number as f64 / per_second))
}

async fn measure(args: &KubernetesArgs, cluster: &mut Cluster) -> Result<Results, Error> {
    cluster.start().await?;
    let endpoints: Vec<_> = cluster.members().iter().map(Member::endpoint).collect();
    let pod_count = args.nodes * args.pods_per_node;
    let leases = Resource::create("leases", args.nodes, 500, &endpoints).await?;
    let nodes = Resource::create("minions", args.nodes, 8_000, &endpoints).await?;
    let pods = Resource::create("pods", pod_count, 3_000, &endpoints).await?;
    let events = Resource::create("events", 0, 700, &endpoints).await?;

    let meter = Meter::start(&Vec::from_iter(cluster.members().iter().filter_map(Member::pid)))?;
    let from = Instant::now();
    let window = Window { from, until: from + args.duration };
    let caches = caches::start(endpoints, [&pods, &nodes, &leases].map(Arc::clone), window);
    let recorder = SharedRecorder::new(window, LoopMode::Open);
    let writers = Arc::new(Writers {
        window,
        recorder,
        pods,
        events,
        event_lease: AtomicI64::new(0),
        is_flooded: args.event_flood > 0,
    });
    let mut flood = JoinSet::new();
    for writers in vec![Arc::clone(&writers); args.event_flood.into()] {
        flood.spawn(async move {
            while Instant::now() < window.until
                && !writers.event().await.is_err_and(|error| error.is_transport())
            {}
        });
    }
    let waves = at_rate(args.nodes as f64 / 50.0).filter(|offset| offset.as_secs() % 30 < 10);
    let (maintained, ..) = tokio::join!(
        writers.maintain(&cluster.members()[0]),
        writers.update_all_every(&leases, 10.0),
        writers.update_all_every(&nodes, 60.0),
        writers.schedule(waves, |number, due| Arc::clone(&writers).replace_pod(number % pod_count, due)),
    );
    let used = meter.stop()?;
    let relist_s = caches.await.map_err(|error| error.to_string()).flatten();
    let mut recorder = writers.recorder.lock();
    if let Err(error) = maintained {
        recorder.failed(&error);
    }
    Ok(Results {
        writes_per_s: recorder.ops() as f64 / args.duration.as_secs_f64(),
        writes: recorder.latency(),
        failures: recorder.errors() + recorder.unfinished_count(),
        first_error: recorder.first_error().map(str::to_owned),
        relist_s,
        cpu_percent: percent(used.elapsed, used.servers.iter().map(|server| server.cpu).sum()),
        client_cpu_percent: percent(used.elapsed, used.client_cpu),
        rss_bytes: used.servers.iter().map(|server| server.rss_bytes).max().unwrap_or(0),
    })
}

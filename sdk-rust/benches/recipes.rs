//! The workloads of `testing/bench/features/recipes.py` in Rust.

#![allow(clippy::print_stdout)]

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::{Duration, Instant, UNIX_EPOCH};

use folkmoot_client::recipes::registry::{Instance, Policy, ServiceEvent, Subscription};
use folkmoot_client::{Client, Get, JobOptions, Keys, MissedTicks, Result, Session, Tick};
use futures_util::future::try_join_all;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::mpsc;
use tokio::time::sleep;

const NAME: &str = "shop";
const RECORD: &str = r#"{"Addr": "10.1.0.1:80"}"#;
const SAMPLES: usize = 9;
const TICKS: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Lets the last contenders open their watches.
const SETTLE_TIME: Duration = Duration::from_millis(200);

/// Returns the time of each of `count` runs of `work`.
async fn times(count: usize, mut work: impl AsyncFnMut(usize) -> Result<()>) -> Result<Vec<Duration>> {
    let mut times = Vec::new();
    for number in 0..count {
        let began = Instant::now();
        work(number).await?;
        times.push(began.elapsed());
    }
    Ok(times)
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort();
    times[times.len() / 2]
}

async fn added_count(subscription: &mut Subscription) -> Result<usize> {
    match subscription.next().await? {
        ServiceEvent::Snapshot { instances, .. } | ServiceEvent::Delta { added: instances, .. } => {
            Ok(instances.len())
        }
        other => panic!("unexpected event {other:?}"),
    }
}

struct Bench {
    client: Client,
    size: usize,
}

impl Bench {
    async fn free_lock(&self) -> Result<Duration> {
        let cycles = times(self.size + 1, async |_| {
            assert!(self.client.lock(NAME).await?.unlock().await?);
            Ok(())
        });
        // The first one connects.
        Ok(cycles.await?[1..].iter().sum())
    }

    /// `contend` takes the lock or the leadership, gives it up, and returns its fencing token.
    async fn hand_over(&self, contend: impl AsyncFn(&Session) -> Result<i64>) -> Result<Duration> {
        let first = self.client.session().open().await?;
        let others = try_join_all((0..self.size).map(|_| self.client.session().open())).await?;
        let guard = first.mutex(NAME).lock().await?;

        let release = async {
            let queue = || Get::new(Keys::prefix(format!("{NAME}/"))).limit(1);
            while self.client.get(queue()).await?.count as usize <= self.size {
                sleep(POLL_INTERVAL).await;
            }
            sleep(SETTLE_TIME).await;
            let began = Instant::now();
            guard.unlock().await.map(|_| began)
        };
        let (began, tokens) = tokio::try_join!(release, try_join_all(others.iter().map(|one| contend(one))))?;
        assert_eq!(BTreeSet::from_iter(tokens).len(), self.size);
        Ok(began.elapsed())
    }

    async fn lock_queue(&self) -> Result<Duration> {
        self.hand_over(async |session| {
            let guard = session.mutex(NAME).lock().await?;
            let token = guard.token().revision;
            guard.unlock().await.map(|_| token)
        })
        .await
    }

    async fn election(&self) -> Result<Duration> {
        self.hand_over(async |session| {
            let leadership = session.election(NAME).campaign("").await?;
            let token = leadership.token().revision;
            leadership.resign().await.map(|_| token)
        })
        .await
    }

    async fn register(&self) -> Result<Duration> {
        let registry = self.client.default_registry();
        let mut held = Vec::new();
        let registrations = times(self.size, async |number| {
            let instance = Instance::new(NAME, format!("10.1.0.1:{}", number + 1)).id(number.to_string());
            held.push(registry.register(instance).open().await?);
            Ok(())
        });
        let total = registrations.await?.iter().sum();
        assert_eq!(registry.resolve(NAME).await?.len(), self.size);
        Ok(total)
    }

    async fn subscribe(&self) -> Result<Duration> {
        let registry = self.client.default_registry();
        let openings = times(SAMPLES, async |_| {
            assert_eq!(added_count(&mut registry.subscribe(NAME).await?).await?, self.size);
            Ok(())
        });
        Ok(median(openings.await?))
    }

    async fn balancer(&self) -> Result<Duration> {
        let registry = self.client.default_registry();
        let openings = times(SAMPLES, async |_| registry.balancer(NAME, Policy::P2c).await?.pick().map(drop));
        let time = median(openings.await?);
        assert_eq!(registry.balancer(NAME, Policy::P2c).await?.instances().len(), self.size);
        Ok(time)
    }

    async fn change(&self) -> Result<Duration> {
        let registry = self.client.default_registry();
        let balancer = registry.balancer(NAME, Policy::P2c).await?;
        let mut subscription = registry.subscribe(NAME).await?;
        assert_eq!(added_count(&mut subscription).await?, self.size);

        let changes = times(SAMPLES, async |number| {
            self.client.put(format!("services/default/{NAME}/new{number}"), RECORD).await?;
            assert_eq!(added_count(&mut subscription).await?, 1);
            balancer.pick().map(drop)
        });
        Ok(median(changes.await?))
    }

    async fn publish(&self, mut random: StdRng) -> Result<Duration> {
        let config = self.client.config(NAME);
        let releases = times(SAMPLES, async |_| {
            let mut release = config.publish();
            for index in 0..self.size {
                release = release.set(format!("item{index}"), random.random::<u32>().to_string());
            }
            release.commit().await.map(drop)
        });
        let time = median(releases.await?);
        assert_eq!(config.history().await?.len(), SAMPLES);
        Ok(time)
    }

    async fn open_config(&self) -> Result<Duration> {
        let mut readers = Vec::new();
        let openings = times(SAMPLES, async |_| {
            let reader =
                self.client.config(NAME).typed::<BTreeMap<String, serde_json::Value>>().open().await?;
            assert_eq!(reader.current().len(), self.size);
            readers.push(reader);
            Ok(())
        });
        Ok(median(openings.await?))
    }

    async fn jobs(&self) -> Result<Duration> {
        let (sender, mut started) = mpsc::unbounded_channel();
        for number in 0..self.size {
            let client = self.client.clone();
            let sender = sender.clone();
            let options = JobOptions { missed: MissedTicks::All, ..JobOptions::default() };
            let work = move |tick: Tick| {
                let _ = sender.send(tick.time_ms.unsigned_abs());
                async { Ok::<_, Infallible>(()) }
            };
            tokio::spawn(
                async move { client.every_with(&format!("jobs/{number}"), "1s", options, work).await },
            );
        }

        let mut starts = BTreeMap::<u64, usize>::new();
        let mut delays = Vec::new();
        while delays.len() < TICKS {
            let time_ms = started.recv().await.expect("this has a sender");
            let count = starts.entry(time_ms).or_default();
            *count += 1;
            if *count == self.size {
                delays.push((UNIX_EPOCH + Duration::from_millis(time_ms)).elapsed().unwrap_or_default());
            }
        }
        Ok(median(delays))
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let words = Vec::from_iter(std::env::args().skip(1));
    let [_library, workload, endpoint, size, seed, ..] = words.as_slice() else {
        panic!("run this with `make suite NAME=bench.features ARGS=rust`");
    };
    let client = Client::connect([endpoint.clone()]).await?;
    let bench = Bench { client, size: size.parse().expect("the size is a number") };

    let time = match workload.as_str() {
        "free_lock" => bench.free_lock().await,
        "lock_queue" => bench.lock_queue().await,
        "election" => bench.election().await,
        "register" => bench.register().await,
        "subscribe" => bench.subscribe().await,
        "balancer" => bench.balancer().await,
        "change" => bench.change().await,
        "publish" => bench.publish(StdRng::seed_from_u64(seed.parse().expect("the seed is a number"))).await,
        "open_config" => bench.open_config().await,
        "jobs" => bench.jobs().await,
        other => panic!("unknown workload {other}"),
    };
    println!("{}", time?.as_secs_f64());
    Ok(())
}

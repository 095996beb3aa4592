//! Generated outages: each long-running recipe works again soon afterwards, and keeps its guarantees meanwhile (C-14).
//!
//! A seed selects the recipe, the fault, its moment and its length. The jitter of the client is not seeded. The
//! variables `START` and `OUTAGES` select the first seed and the number of seeds.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::select_all;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::{SECOND, STORE_FAULTS, connect, run};
use crate::client::Client;
use crate::error::Result;
use crate::recipes::acquire::AcquireOptions;
use crate::recipes::election::Tenure;
use crate::recipes::fence::{FencedTxn, FencingToken};
use crate::recipes::job::{JobOptions, MissedTicks, Tick};
use crate::recipes::message_queue::{ConsumedMessage, ReceiveOptions};
use crate::recipes::registry::{Health, Instance, ServiceEvent};
use crate::recipes::shards::Partition;
use crate::virtual_store::{self as store, Fault, outage};

const OUTAGES_DEFAULT: u64 = 100;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const SHORTEST_OUTAGE: Duration = Duration::from_millis(100);
/// Time for a recovery, beside one TTL in which the leases from before the outage end. It covers a backoff of a
/// connection, of a request and of the recipe.
const RECOVERY_MAX: Duration = Duration::from_secs(15);
/// Time from the end of an outage until the keys of the lost sessions are gone.
const REVOCATION_MAX: Duration = Duration::from_secs(2);
const PARTITIONS: usize = 3;

#[derive(Clone, Copy, Debug)]
enum Recipe {
    Lead,
    Every,
    /// A job that must finish every tick.
    EveryTick,
    Shards,
    Consume,
    Register,
    Subscribe,
    #[cfg(feature = "config")]
    Config,
}

const RECIPES: &[Recipe] = &[
    Recipe::Lead,
    Recipe::Every,
    Recipe::EveryTick,
    Recipe::Shards,
    Recipe::Consume,
    Recipe::Register,
    Recipe::Subscribe,
    #[cfg(feature = "config")]
    Recipe::Config,
];
const FAULTS: &[Fault] =
    &[Fault::Crash, Fault::Stall, Fault::Pause, Fault::Partition, Fault::LostResponses, Fault::Full];
const REFUSALS: &[Fault] = &[Fault::MissingRole, Fault::LatePassword, Fault::LateToken];

#[derive(Clone, Copy, Debug)]
struct Plan {
    recipe: Recipe,
    fault: Fault,
    ttl: Duration,
    /// Time from the start of the recipe to the outage.
    moment: Duration,
    length: Duration,
}

impl Plan {
    fn of(seed: u64, faults: &[Fault]) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let recipe = *RECIPES.choose(&mut random).unwrap();
        let fault = *faults.choose(&mut random).unwrap();
        let ttl = *[5 * SECOND, 15 * SECOND].choose(&mut random).unwrap();

        // Opening a reader is a call that fails without the store, and reports that (R-5, CF-4). A refusal at the
        // start ends every recipe (C-17).
        let may_start_without_store = !matches!(recipe, Recipe::Subscribe) && !REFUSALS.contains(&fault);
        #[cfg(feature = "config")]
        let may_start_without_store = may_start_without_store && !matches!(recipe, Recipe::Config);
        let moment = match may_start_without_store && random.random_ratio(1, 8) {
            true => Duration::ZERO,
            false => random.random_range(SHORTEST_OUTAGE..ttl / 2),
        };

        let longest = *[ttl, 2 * ttl, 5 * ttl].choose(&mut random).unwrap();
        Self { recipe, fault, ttl, moment, length: random.random_range(SHORTEST_OUTAGE..longest) }
    }
}

/// The replicas of one recipe, and what they have done.
struct OutageRun {
    plan: Plan,
    /// For each leadership, job or partition: locked during its work.
    working: [Mutex<()>; PARTITIONS],
    /// For each of them: the time at which its work last succeeded.
    worked: RefCell<BTreeMap<usize, Instant>>,
    last_tick: Cell<i64>,
}

impl OutageRun {
    fn has_worked_since(&self, since: Instant) -> bool {
        let subjects = if matches!(self.plan.recipe, Recipe::Shards) { PARTITIONS } else { 1 };
        self.worked.borrow().values().filter(|at| **at > since).count() == subjects
    }

    fn succeeded(&self, subject: usize) {
        self.worked.borrow_mut().insert(subject, Instant::now());
    }

    /// One step of work, which lets each error of the store escape, as most real work does.
    async fn write(&self, subject: usize, txn: FencedTxn, token: FencingToken) -> Result<()> {
        txn.put(format!("work/{subject}"), format!("{:020}", token.revision)).commit().await?;
        self.succeeded(subject);
        sleep(SECOND * 9 / 10).await;
        Ok(())
    }

    async fn lead(&self, client: Client) -> Result<Infallible> {
        let options = AcquireOptions { ttl: Some(self.plan.ttl), ..AcquireOptions::default() };
        let work = async |tenure: Tenure| -> Result<Infallible> {
            let _alone = self.working[0].try_lock().expect("no other leader works");
            loop {
                self.write(0, tenure.txn(), tenure.token()).await?;
            }
        };
        client.lead_with("e", options, &work).await
    }

    async fn every(&self, client: Client) -> Result<Infallible> {
        let options = JobOptions { ttl: Some(self.plan.ttl), ..JobOptions::default() };
        let work = async |tick: Tick| {
            let _alone = self.working[0].try_lock().expect("no other tick runs");
            assert!(self.last_tick.replace(tick.time_ms) < tick.time_ms, "a tick ran twice");
            self.write(0, tick.txn(), tick.token()).await
        };
        client.every_with("j", "2s", options, &work).await
    }

    async fn every_tick(&self, client: Client) -> Result<Infallible> {
        const INTERVAL_MS: i64 = 1000;
        let ttl = Some(self.plan.ttl);
        let options = JobOptions { ttl, missed: MissedTicks::All, repeat: true, ..JobOptions::default() };
        let work = async |tick: Tick| -> Result<()> {
            let _alone = self.working[0].try_lock().expect("no other tick runs");
            if self.last_tick.get() == 0 {
                self.last_tick.set(tick.time_ms - INTERVAL_MS);
            }
            assert!(tick.time_ms <= self.last_tick.get() + INTERVAL_MS, "a tick was lost");

            // Most outages begin during this time, and fail the write.
            sleep(SECOND * 9 / 10).await;
            tick.txn().put("work/0", format!("{:020}", tick.token().revision)).commit().await?;
            self.last_tick.set(tick.time_ms);
            self.succeeded(0);
            Ok(())
        };
        client.every_with("j", "1s", options, &work).await
    }

    async fn shards(&self, client: Client) -> Result<Infallible> {
        let work = async |partition: Partition| -> Result<()> {
            let index = partition.index as usize;
            let _alone = self.working[index].try_lock().expect("the partition has no other owner");
            loop {
                self.write(index, partition.txn(), partition.token()).await?;
            }
        };
        client.shards_with("g", PARTITIONS as u32, Some(self.plan.ttl), &work).await
    }

    async fn consume(&self, client: Client) -> Result<Infallible> {
        let options = ReceiveOptions { ttl: Some(self.plan.ttl), ..ReceiveOptions::default() };
        let work = async |message: ConsumedMessage| -> Result<()> {
            sleep(SECOND).await;
            let key = format!("work/{}", message.value.escape_ascii());
            message.txn().put(key, format!("{:020}", message.token().revision)).commit().await?;
            self.succeeded(0);
            Ok(())
        };
        client.consume_with("q", options, &work).await
    }

    /// Succeeds whenever a change of its health reaches the store.
    async fn register(&self, client: Client) -> Result<Infallible> {
        let registry = client.registry("n");
        let registration = registry.register(Instance::new("s", "h:1")).ttl(self.plan.ttl).open().await?;
        loop {
            let mut has_followed = true;
            for health in [Health::Degraded, Health::Up] {
                registration.set_health(health);
                sleep(SECOND).await;
                let found = registry.resolve("s").await.unwrap_or_default();
                has_followed &= found.iter().map(|instance| instance.health).eq([health]);
            }
            if has_followed {
                self.succeeded(0);
            }
        }
    }

    async fn subscribe(&self, client: Client) -> Result<Infallible> {
        let mut subscription = client.registry("n").subscribe("s").await?;
        tokio::spawn(keep_writing("services/n/s/a", |count| format!(r#"{{"Addr":"h:{count}"}}"#)));
        loop {
            if let ServiceEvent::Delta { removed, .. } = subscription.next().await? {
                assert!(removed.is_empty(), "a live instance was removed");
                self.succeeded(0);
            }
        }
    }

    #[cfg(feature = "config")]
    async fn config(&self, client: Client) -> Result<Infallible> {
        let config = client.config("c").typed::<BTreeMap<String, u32>>().open().await?;
        tokio::spawn(keep_writing("config/c/items/count", |count| count.to_string()));
        loop {
            let before = config.current();
            sleep(SECOND).await;
            assert!(config.current().len() >= before.len(), "the last valid configuration was dropped");
            if config.current() != before {
                self.succeeded(0);
            }
        }
    }

    /// Runs the replicas until one of them ends.
    async fn run(&self, client: Client) -> Result<Infallible> {
        match self.plan.recipe {
            Recipe::Lead => twice(|client| self.lead(client)).await,
            Recipe::Every => twice(|client| self.every(client)).await,
            Recipe::EveryTick => twice(|client| self.every_tick(client)).await,
            Recipe::Shards => twice(|client| self.shards(client)).await,
            Recipe::Consume => {
                tokio::spawn(keep_sending(client));
                twice(|client| self.consume(client)).await
            }
            Recipe::Register => self.register(client).await,
            Recipe::Subscribe => self.subscribe(client).await,
            #[cfg(feature = "config")]
            Recipe::Config => self.config(client).await,
        }
    }
}

/// Runs two replicas, each with a client of its own.
async fn twice<F: Future>(replica: impl Fn(Client) -> F) -> F::Output {
    select_all((0..2).map(|_| Box::pin(replica(connect(REQUEST_TIMEOUT))))).await.0
}

/// Changes a key once a second, whenever the store allows it.
async fn keep_writing(key: &str, value: impl Fn(u32) -> String) {
    let client = connect(REQUEST_TIMEOUT);
    for count in 1.. {
        let _ = client.put(key, value(count)).await;
        sleep(SECOND).await;
    }
}

async fn keep_sending(client: Client) {
    for count in 1.. {
        let _ = client.enqueue("q", format!("message-{count}")).await;
        sleep(2 * SECOND).await;
    }
}

/// Checks that each message is still queued, or that its work is done.
fn check_messages() {
    store::with(|store| {
        for item in store.puts("q/items/") {
            let work = format!("work/{}", item.value.escape_ascii());
            assert!(
                store.keys.contains_key(&item.key) || store.keys.contains_key(work.as_bytes()),
                "{work} is lost"
            );
        }
    });
}

/// Returns the leases that hold a leadership, a membership or a claim.
fn claiming_leases() -> BTreeSet<i64> {
    let is_claim = |key: &[u8]| [b"e/", b"j/", b"g/", b"q/"].iter().any(|name| key.starts_with(*name));
    store::with(|store| {
        store.keys.values().filter(|kv| kv.lease != 0 && is_claim(&kv.key)).map(|kv| kv.lease).collect()
    })
}

/// Checks that an outage of the store leaves no dead key in anybody's way (S-5), and removes no instance (R-2).
fn check_leases(plan: Plan, before: &BTreeSet<i64>) {
    if !STORE_FAULTS.contains(&plan.fault) {
        return;
    }

    let were_lost = plan.length >= plan.ttl;
    assert!(!were_lost || claiming_leases().is_disjoint(before), "a lost session still has keys");
    let has_removal = store::with(|store| store.deleted.iter().any(|kv| kv.key.starts_with(b"services/")));
    assert!(!has_removal, "a live instance was removed");
}

fn check_fences() {
    let writes = store::with(|store| store.puts("work/"));
    for key in writes.iter().map(|write| &write.key).collect::<BTreeSet<_>>() {
        let tokens = writes.iter().filter(|write| write.key == key).map(|write| &write.value);
        assert!(tokens.is_sorted(), "a former holder has written {key:?}");
    }
}

/// Returns the time from the end of the outage until the recipe worked again, or why it did not.
async fn try_outage(plan: Plan) -> Result<Duration, String> {
    if REFUSALS.contains(&plan.fault) {
        store::enable_auth();
    }
    let client = connect(REQUEST_TIMEOUT);

    let outage_run =
        OutageRun { plan, working: Default::default(), worked: RefCell::default(), last_tick: Cell::new(0) };
    let recovery = async {
        if !plan.moment.is_zero() {
            sleep(plan.moment).await;
        }
        let leases = claiming_leases();
        outage(plan.fault, plan.length).await;

        // Work in the first two seconds does not count: requests that have waited in the store succeed at once, also
        // those of a recipe that is about to end.
        let end = Instant::now();
        let works_again = async {
            sleep(REVOCATION_MAX).await;
            check_leases(plan, &leases);
            while !outage_run.has_worked_since(end + 2 * SECOND) {
                sleep(SECOND / 2).await;
            }
        };
        timeout(plan.ttl + RECOVERY_MAX, works_again).await.map(|()| end.elapsed())
    };

    let outcome = tokio::select! {
        biased;
        recovered = recovery => recovered.map_err(|_| "did not work again in time".to_owned()),
        Err(error) = outage_run.run(client) => Err(format!("ended: {error}")),
    };
    check_fences();
    check_messages();
    outcome
}

#[test]
fn c_14_each_recipe_works_again_after_each_outage() {
    try_outages(FAULTS);
}

#[test]
fn c_17_each_recipe_works_again_after_each_outage_of_its_credentials() {
    try_outages(REFUSALS);
}

fn try_outages(faults: &[Fault]) {
    let setting = |name, default| std::env::var(name).map_or(default, |text: String| text.parse().unwrap());
    let start = setting("START", 1);
    let count = setting("OUTAGES", OUTAGES_DEFAULT);

    let mut failures = Vec::new();
    let mut slowest = Duration::ZERO;
    for seed in start..start + count {
        let plan = Plan::of(seed, faults);
        let outcome = std::panic::catch_unwind(|| run(REQUEST_TIMEOUT, async |_| try_outage(plan).await));
        match outcome.unwrap_or_else(|_| Err("broke a guarantee".to_owned())) {
            Ok(recovery) => slowest = slowest.max(recovery),
            Err(why) => failures.push(format!("START={seed} {plan:?} {why}")),
        }
    }
    eprintln!("outages={count} failures={} slowest_recovery={slowest:?}", failures.len());
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

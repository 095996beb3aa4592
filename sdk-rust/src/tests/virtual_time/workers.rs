//! Tests of the workers that share an instance, and of drains across restarts (R-19, R-20).

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

use super::{SECOND, STORE_FAULTS, connect, run};
use crate::client::Client;
use crate::kv::{KeyValue, Put, Txn};
use crate::recipes::registry::record::Record;
use crate::recipes::registry::{Health, Instance, OnConflict, Registration, RegistrationEvent};
use crate::session::Session;
use crate::virtual_store::{self as store, Fault, outage};

const KEY: &str = "services/n/s/a";
const TTL: Duration = Session::DEFAULT_TTL;
const MINUTE: Duration = Duration::from_secs(60);

struct Worker {
    client: Client,
    registration: Registration,
    /// The id of its entry in the record.
    id: String,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Exit {
    Drain,
    Fail,
    Kill,
    /// Also stands for a death that no sibling can see.
    Freeze,
}

const EXITS: [Exit; 4] = [Exit::Drain, Exit::Fail, Exit::Kill, Exit::Freeze];

impl Worker {
    /// Starts as a web server's worker does: not ready at first, and then up.
    async fn start() -> Self {
        let client = connect(5 * SECOND);
        let instance = Instance::new("s", "h:1").id("a").health(Health::Starting);
        let registration = client.registry("n").register(instance).open().await.unwrap();
        registration.set_health(Health::Up);

        let id = stored().unwrap().workers.pop().unwrap().id;
        Self { client, registration, id }
    }

    async fn exit(self, exit: Exit) {
        match exit {
            Exit::Drain => {
                self.registration.drain(SECOND).await.unwrap();
                self.registration.deregister().await.unwrap();
            }
            Exit::Fail => self.registration.fail("crashed").await.unwrap(),
            Exit::Freeze => self.client.close(),
            Exit::Kill => {
                self.client.close();
                let entry = stored().unwrap().workers.into_iter().find(|entry| entry.id == self.id);
                let lease = entry.unwrap().lease;
                store::with(|store| store.leases_of_exited.push(lease));
                tokio::spawn(end_bound_lease(lease));
            }
        }
    }
}

/// Revokes a lease after a second without a keepalive, as a member does when its connection has closed (S-13).
async fn end_bound_lease(lease: i64) {
    let renewal = || store::with(|store| store.leases.get(&lease).copied());
    let before = renewal();
    sleep(SECOND).await;
    if renewal() == before {
        let _ = store::with(|store| store.revoke(lease));
    }
}

fn decode(kv: folkmoot_proto::mvccpb::KeyValue) -> Record {
    Record::read(&KeyValue { key: kv.key, value: kv.value, lease: kv.lease, ..KeyValue::default() }).unwrap()
}

fn stored() -> Option<Record> {
    store::with(|store| store.keys.get(KEY.as_bytes()).cloned()).map(decode)
}

fn health() -> Option<Health> {
    stored().map(|record| record.instance.health)
}

/// Returns the instance in each version of the record, oldest first.
fn versions() -> Vec<Instance> {
    store::with(|store| store.puts(KEY)).into_iter().map(|kv| decode(kv).instance).collect()
}

/// Replaces a text in the record once that has settled.
async fn edit(client: &Client, old: &str, new: &str) {
    sleep(SECOND).await;
    let kv = client.get(KEY).await.unwrap().kvs.remove(0);
    let value = String::from_utf8_lossy(&kv.value).replace(old, new);
    client.commit_idempotent(Txn::new().and_then(Put::new(KEY, value).keep_lease())).await.unwrap();
}

fn deletions() -> usize {
    store::with(|store| store.deleted.iter().filter(|kv| kv.key == KEY).count())
}

/// Starts and ends workers at random, between and during outages, and always leaves one that is up.
async fn churn(random: &mut StdRng, workers: &mut Vec<Worker>) {
    for _ in 0..6 {
        for _ in 0..random.random_range(1..=3) {
            workers.push(Worker::start().await);
        }
        sleep(random.random_range(SECOND / 2..TTL / 3)).await;

        let mut exits = Vec::new();
        for _ in 0..random.random_range(1..workers.len()) {
            let worker = workers.swap_remove(random.random_range(0..workers.len()));
            let exit = EXITS[random.random_range(0..EXITS.len())];
            let delay = random.random_range(0..4_u32) * SECOND / 3;
            exits.push(async move {
                sleep(delay).await;
                worker.exit(exit).await;
            });
        }

        let is_full = random.random_ratio(1, 6);
        let full_store = is_full.then(|| outage(Fault::Full, 2 * TTL));
        join_all(exits).await;
        if let Some(full_store) = full_store {
            full_store.await;
        } else if random.random_ratio(1, 4) {
            sleep(SECOND).await;
            let fault = STORE_FAULTS[random.random_range(0..STORE_FAULTS.len())];
            outage(fault, random.random_range(SECOND..2 * TTL)).await;
            sleep(TTL).await;
        }
    }
}

#[test]
fn r_19_callers_see_no_change_while_any_worker_is_up() {
    let seeds = std::env::var("SEEDS").map_or(12, |text| text.parse().unwrap());
    for seed in 0..seeds {
        run(5 * SECOND, async |client| {
            store::with(|store| store.write_time = Duration::from_millis(5));
            let mut workers = vec![Worker::start().await];
            sleep(SECOND).await;
            let status = if seed % 4 == 3 { Health::Draining } else { Health::Up };
            client.registry("n").set_health("s", "a", status).await.unwrap();
            let before = versions();

            churn(&mut StdRng::seed_from_u64(seed), &mut workers).await;
            sleep(3 * TTL).await;

            assert_eq!((deletions(), health()), (0, Some(status)), "seed={seed}");
            for version in &versions()[before.len()..] {
                assert_eq!(Some(version), before.last(), "seed={seed}");
            }
            assert_eq!(stored().unwrap().workers.len(), workers.len(), "seed={seed}");

            let settled = versions().len();
            sleep(TTL).await;
            assert_eq!(versions().len(), settled, "idle workers write nothing, seed={seed}");
        });
    }
}

#[test]
fn r_19_an_instance_ends_with_its_last_worker() {
    for (exit, within, last_health) in [
        (Exit::Drain, Duration::ZERO, Health::Draining),
        (Exit::Fail, Duration::ZERO, Health::Down),
        (Exit::Kill, SECOND, Health::Up),
        (Exit::Freeze, TTL, Health::Up),
    ] {
        run(5 * SECOND, async |_| {
            let workers = [Worker::start().await, Worker::start().await, Worker::start().await];
            sleep(SECOND).await;

            join_all(workers.map(|worker| worker.exit(exit))).await;
            sleep(within + store::TICK).await;

            assert_eq!((health(), deletions()), (None, 1), "{exit:?}");
            assert_eq!(versions().pop().unwrap().health, last_health, "{exit:?}");
        });
    }
}

#[test]
fn r_19_the_report_of_a_worker_ends_with_it() {
    for exit in EXITS {
        run(5 * SECOND, async |_| {
            let [healthy, broken] = [Worker::start().await, Worker::start().await];
            broken.registration.set_health(Health::Down.because("no database"));
            sleep(SECOND).await;
            assert_eq!(health(), Some(Health::Up));

            healthy.exit(exit).await;
            sleep(if exit == Exit::Freeze { TTL + TTL / 6 } else { SECOND }).await;

            let instance = stored().unwrap().instance;
            assert_eq!((instance.health, &*instance.reason), (Health::Down, "no database"), "{exit:?}");
        });
    }
}

#[test]
fn r_19_an_edit_lasts_until_a_worker_declares_other_labels() {
    run(5 * SECOND, async |client| {
        let _first = Worker::start().await;
        edit(&client, r#""weight":100"#, r#""weight":7"#).await;

        let _recycled = Worker::start().await;
        assert_eq!(stored().unwrap().instance.weight, 7);

        let reloaded = Instance::new("s", "h:1").id("a").weight(50);
        let _reloaded = client.registry("n").register(reloaded).open().await.unwrap();
        assert_eq!(stored().unwrap().instance.weight, 50);
    });
}

#[test]
fn r_19_a_container_that_restarts_within_its_ttl_is_one_new_incarnation() {
    run(5 * SECOND, async |client| {
        for worker in [Worker::start().await, Worker::start().await] {
            worker.exit(Exit::Freeze).await;
        }
        edit(&client, "@", "@old-container").await;

        let _workers = [Worker::start().await, Worker::start().await];
        sleep(2 * TTL).await;

        let mut incarnations: Vec<_> = versions().into_iter().map(|instance| instance.incarnation).collect();
        incarnations.dedup();
        assert_eq!((incarnations.len(), deletions()), (2, 0));
    });
}

#[test]
fn r_19_a_cancelled_worker_does_not_join() {
    run(5 * SECOND, async |client| {
        let registration = client.registry("n").register(Instance::new("s", "h:1").id("a")).open();

        assert!(registration.now_or_never().is_none());
        sleep(SECOND).await;

        assert_eq!((versions().len(), store::with(|store| store.leases.len())), (0, 0));
    });
}

#[test]
fn r_19_many_workers_start_and_stop_at_once() {
    const WORKERS: usize = 24;
    run(5 * SECOND, async |_| {
        store::with(|store| store.write_time = Duration::from_millis(2));

        let workers = join_all((0..WORKERS).map(|_| Worker::start())).await;
        assert_eq!(stored().unwrap().workers.len(), WORKERS);

        join_all(workers.into_iter().map(|worker| worker.exit(Exit::Drain))).await;
        assert_eq!((health(), deletions(), store::with(|store| store.leases.len())), (None, 1, 0));
    });
}

#[test]
fn r_1_ids_and_drains_do_not_depend_on_the_start_order() {
    for (on_conflict, suffix) in [(OnConflict::Fail, "-"), (OnConflict::Suffix, "-h-")] {
        run(5 * SECOND, async |client| {
            let registry = client.registry("n");
            let id = |port: u16| format!("{}{suffix}{port}", client.instance_id());
            let register = async |port: u16| {
                let instance = Instance::new("s", format!("h:{port}"));
                let registration = registry.register(instance).on_conflict(on_conflict).open().await.unwrap();
                assert_eq!(registration.id(), id(port));
                registration
            };
            let servers = [register(1).await, register(2).await];
            registry.set_health("s", &id(1), Health::Draining).await.unwrap();

            for server in servers {
                server.deregister().await.unwrap();
            }
            let _workers = [register(2).await, register(1).await, register(2).await];

            let instances = registry.resolve("s").await.unwrap();
            let states: Vec<_> = instances.iter().map(|instance| (instance.port, instance.health)).collect();
            assert_eq!(states, [(1, Health::Draining), (2, Health::Up)]);
        });
    }
}

#[test]
fn r_1_a_generated_id_can_be_taken_over() {
    run(5 * SECOND, async |client| {
        let register = |address: &str| client.registry("n").register(Instance::new("s", address));
        let mut old = register("old:1").open().await.unwrap();

        let new = register("new:1").on_conflict(OnConflict::Takeover).open().await.unwrap();

        assert_eq!(new.id(), old.id());
        assert_eq!(old.event().await, Some(RegistrationEvent::Conflict));
    });
}

#[test]
fn r_20_an_operators_drain_outlasts_a_restart() {
    for exit in EXITS {
        for (drained_for, pause) in [(0, 0), (0, 20), (410, 299)] {
            run(5 * SECOND, async |client| {
                let registry = client.registry("n");
                let worker = Worker::start().await;
                registry.set_health("s", "a", Health::Draining).await.unwrap();
                let drained_from = versions().len();
                sleep(drained_for * SECOND).await;

                worker.exit(exit).await;
                sleep(pause * SECOND).await;
                let worker = Worker::start().await;
                sleep(2 * TTL).await;
                for version in &versions()[drained_from..] {
                    assert_eq!(version.reason, "drained by an operator", "{exit:?} pause={pause}");
                }

                // The end of the drain outlasts a restart too.
                registry.set_health("s", "a", Health::Up).await.unwrap();
                worker.exit(exit).await;
                sleep(2 * TTL).await;
                let _worker = Worker::start().await;
                sleep(SECOND).await;
                assert_eq!(health(), Some(Health::Up), "{exit:?} pause={pause}");
            });
        }
    }
}

#[test]
fn r_20_the_drain_of_an_absent_instance_expires_or_can_be_ended() {
    for is_undone in [false, true] {
        run(5 * SECOND, async |client| {
            let registry = client.registry("n");
            let worker = Worker::start().await;
            registry.set_health("s", "a", Health::Maintenance).await.unwrap();
            worker.exit(Exit::Drain).await;

            if is_undone {
                registry.set_health("s", "a", Health::Up).await.unwrap();
            } else {
                sleep(6 * MINUTE + SECOND).await;
            }

            assert!(store::with(|store| store.keys.is_empty()));
        });
    }
}

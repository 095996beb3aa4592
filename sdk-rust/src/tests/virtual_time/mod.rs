//! Tests of the timing of sessions, locks and registrations: the whole client runs on a paused clock.

#![allow(clippy::print_stderr)]

mod clocks;
mod consumers;
mod counters;
mod declarations;
mod leaders;
#[cfg(feature = "opentelemetry")]
mod metrics;
mod observability;
mod outages;
mod queue_keys;
mod receivers;
mod refusals;
mod spares;
mod stampede;
mod takeover;
mod work;
mod workers;

use std::cell::Cell;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::client::Client;
use crate::error::{Error, ErrorKind};
use crate::recipes::acquire::AcquireOptions;
use crate::recipes::registry::{Health, Instance, RegistrationEvent, ServiceEvent};
use crate::virtual_store::{self as store, Fault, TICK, outage};

const SECOND: Duration = Duration::from_secs(1);
const TEST_MAX: Duration = Duration::from_secs(2 * 60 * 60);
const FAULTS: [Fault; 4] = [Fault::Crash, Fault::Stall, Fault::Pause, Fault::Partition];
/// The faults during which no lease expires.
const STORE_FAULTS: [Fault; 3] = [Fault::Crash, Fault::Stall, Fault::Pause];

#[derive(Clone, Copy, Debug)]
struct Case {
    fault: Fault,
    ttl: Duration,
    /// Length of the outage.
    length: Duration,
    request_timeout: Duration,
}

impl Case {
    fn outage(self) -> impl Future<Output = ()> {
        outage(self.fault, self.length)
    }

    fn options(self) -> AcquireOptions {
        AcquireOptions { ttl: Some(self.ttl), ..AcquireOptions::default() }
    }
}

fn connect(request_timeout: Duration) -> Client {
    connect_as("app", request_timeout)
}

fn connect_as(user: &str, request_timeout: Duration) -> Client {
    let mut builder = Client::builder().endpoints(["unix://store"]).request_timeout(request_timeout);
    if let Some(file) = store::password_file() {
        builder = builder.auth_file(user, file);
    }
    builder.ignore_environment().on_current_runtime().connect_lazy().unwrap()
}

fn run<T>(request_timeout: Duration, test: impl AsyncFnOnce(Client) -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.unwrap().block_on(async {
        store::start();
        timeout(TEST_MAX, test(connect(request_timeout))).await.expect("the test hangs")
    })
}

/// Runs a test with outages from a third of the TTL to eight times the TTL.
fn for_each_case(faults: &[Fault], test: impl AsyncFn(Client, Case)) {
    for &fault in faults {
        for (ttl, request_timeout) in [(5, 5), (15, 5), (10, 20)] {
            let ttl = ttl * SECOND;
            let request_timeout = request_timeout * SECOND;
            for thirds in (1..=9).chain([24]) {
                let case = Case { fault, ttl, length: ttl * thirds / 3, request_timeout };
                eprintln!("{case:?}");
                run(case.request_timeout, async |client| test(client, case).await);
            }
        }
    }
}

#[test]
fn s_3_s_7_a_session_survives_a_short_outage_and_never_outlives_its_lease() {
    for_each_case(&FAULTS, async |client, case| {
        let session = client.session().ttl(case.ttl).open().await.unwrap();
        sleep(case.length).await;
        let end = Instant::now() + case.length + case.ttl;
        tokio::spawn(case.outage());
        while Instant::now() < end && session.check().is_ok() {
            assert!(store::with(|store| store.leases.contains_key(&session.lease())));
            sleep(TICK).await;
        }
        // The session must survive an outage of up to a third of its TTL, and must be lost after one of a whole TTL.
        assert!(case.length > case.ttl / 3 || session.check().is_ok());
        assert!(case.length < case.ttl || session.check().is_err());
    });
}

#[test]
fn s_3_a_session_that_opens_after_an_outage_lasts() {
    for_each_case(&FAULTS, async |client, case| {
        tokio::spawn(case.outage());
        let session = loop {
            if let Ok(session) = client.session().ttl(case.ttl).open().await {
                break session;
            }
        };
        sleep(2 * case.ttl).await;
        session.check().unwrap();
    });
}

#[test]
fn s_5_a_client_never_meets_its_own_dead_keys_after_an_outage() {
    for_each_case(&[Fault::Crash, Fault::Pause], async |client, case| {
        let closed = client.session().ttl(case.ttl).open().await.unwrap();
        closed.mutex("closed").lock().await.unwrap().forget();
        let dropped = client.session().ttl(case.ttl).open().await.unwrap();
        dropped.mutex("dropped").lock().await.unwrap().forget();
        let enter = || Box::pin(client.enter_barrier("b", 2, case.options()));
        let mut entering = enter();
        timeout(SECOND, &mut entering).await.unwrap_err();

        let outage = tokio::spawn(case.outage());
        drop((dropped, entering));
        // A revocation may still be in its first attempts when the outage ends.
        let _ = tokio::join!(outage, closed.close(), sleep(case.request_timeout + SECOND));

        timeout(SECOND, enter()).await.expect_err("the barrier has only one live participant");
        drop(client.try_lock("closed").await.unwrap());
        drop(client.try_lock("dropped").await.unwrap());
    });
}

#[test]
fn r_2_no_outage_of_the_store_removes_a_live_instance() {
    for_each_case(&STORE_FAULTS, async |client, case| {
        let instance = |port| Instance::new("s", format!("h:{port}"));
        let register = |port| client.registry("n").register(instance(port)).ttl(case.ttl).open();
        let _registrations = futures_util::future::try_join_all((1..=5).map(register)).await.unwrap();
        case.outage().await;
        sleep(3 * case.ttl).await;
        assert_eq!(
            store::with(|store| (store.keys.len(), store.deleted.len(), store.leases.len())),
            (5, 0, 5)
        );
    });
}

#[test]
fn r_13_a_group_applies_the_changes_of_an_outage_and_removes_no_other_instance() {
    for_each_case(&STORE_FAULTS, async |client, case| {
        let group = client.registry("n").group(case.ttl).unwrap();
        let put = |id| group.put(Instance::new("s", "h:1").id(id));
        futures_util::future::try_join_all(["a", "b", "c"].map(put)).await.unwrap();
        let outage = case.outage();
        // The calls queue the changes, so their futures need not be awaited.
        drop((put("d"), group.remove("s", "a")));
        outage.await;
        sleep(3 * case.ttl).await;
        let found = client.registry("n").resolve("s").await.unwrap();
        assert_eq!(found.iter().map(|instance| instance.id.as_str()).collect::<String>(), "bcd");
        assert_eq!(store::with(|store| (store.deleted.len(), store.leases.len())), (1, 1));
    });
}

#[test]
fn r_11_an_instance_that_starts_without_the_store_succeeds_its_dead_predecessor() {
    run(5 * SECOND, async |client| {
        let register =
            |client: &Client, at| client.registry("n").register(Instance::new("s", at).id("a")).open();
        let earlier =
            Client::builder().endpoints(["unix://store"]).on_current_runtime().connect_lazy().unwrap();
        let _dead = register(&earlier, "old:1").await.unwrap();
        let outage = outage(Fault::Crash, 60 * SECOND);
        earlier.close();
        let mut registration = register(&client, "new:1").await.unwrap();
        outage.await;
        assert_eq!(registration.event().await, Some(RegistrationEvent::Reregistered { epoch: 1 }));
        assert_eq!(client.registry("n").resolve("s").await.unwrap()[0].host, "new");
    });
}

#[test]
fn r_3_an_instance_is_not_up_before_its_check_passes() {
    run(5 * SECOND, async |client| {
        let registry = client.registry("n");
        let ready = Instant::now() + 7 * SECOND;
        let check = move || async move { if Instant::now() < ready { Health::Down } else { Health::Up } };
        let _registration = registry.register(Instance::new("s", "h:1")).health(check).await.unwrap();
        // The check runs every 5 s, and must pass twice: after 10 s and after 15 s.
        for (pause, health) in [(0, Health::Down), (14, Health::Down), (2, Health::Up)] {
            sleep(pause * SECOND).await;
            assert_eq!(registry.resolve("s").await.unwrap()[0].health, health);
        }
    });
}

#[test]
fn r_16_a_new_reason_is_written_once_a_minute_and_is_no_event() {
    run(5 * SECOND, async |client| {
        let registry = client.registry("n");
        let start = Instant::now();
        let check =
            move || async move { Health::Down.because(format!("after {}s", start.elapsed().as_secs())) };
        let _registration = registry.register(Instance::new("s", "h:1")).health(check).await.unwrap();
        let first = registry.resolve("s").await.unwrap().remove(0);
        let mut subscription = registry.subscribe("s").await.unwrap();
        subscription.next().await.unwrap();

        // The virtual store answers no request for progress, so a silent watch counts as stale now and then.
        let other_event = async {
            while matches!(subscription.next().await, Ok(ServiceEvent::Stale | ServiceEvent::Fresh)) {}
        };
        assert!(timeout(100 * SECOND, other_event).await.is_err());
        let last = subscription.instances().remove(0);
        assert_ne!(last.reason, first.reason);
        assert_eq!(last.since_ms, first.since_ms);
        // The registration, the first new reason, and one a minute later.
        let stored = client.get(crate::kv::Get::prefix("services/")).await.unwrap();
        assert_eq!(stored.kvs[0].version, 3);
    });
}

#[test]
fn e_8_one_candidate_works_at_a_time_and_all_finish_despite_an_outage() {
    for_each_case(&FAULTS, async |client, case| {
        let working = tokio::sync::Mutex::new(());
        let starts = Cell::new(0);
        let work = async |_| {
            let _alone = working.try_lock().expect("no other leader works");
            starts.set(starts.get() + 1);
            sleep(2 * case.ttl).await;
            Ok::<_, Error>(())
        };
        let lead = || client.lead_with("e", case.options(), &work);
        let (first, second, ()) = tokio::join!(lead(), lead(), async {
            sleep(SECOND).await;
            case.outage().await;
        });
        first.and(second).unwrap();
        // Each candidate starts once. An outage of a whole TTL interrupts the first leader, which starts again.
        assert!(case.length < case.ttl || starts.get() == 3, "{starts:?}");
        assert!(store::with(|store| store.keys.is_empty() && store.leases.is_empty()));
    });
}

#[test]
fn m_4_m_13_a_wait_ends_on_time_and_leaves_nothing() {
    for_each_case(&FAULTS, async |client, case| {
        let holder = AcquireOptions { ttl: Some(900 * SECOND), ..AcquireOptions::default() };
        client.lock_with("m", holder).await.unwrap().forget();
        let wait = async {
            let start = Instant::now();
            let limit = 2 * case.ttl;
            let waited =
                client.lock_with("m", AcquireOptions { timeout: Some(limit), ..case.options() }).await;
            assert_eq!(waited.unwrap_err().kind(), ErrorKind::DeadlineExceeded);
            assert!((limit..limit + SECOND).contains(&start.elapsed()));
        };
        tokio::join!(wait, async {
            sleep(SECOND).await;
            case.outage().await;
        });
        sleep(case.ttl + SECOND).await;
        // Only the holder's key and lease remain.
        assert_eq!(store::with(|store| (store.keys.len(), store.leases.len())), (1, 1));
    });
}

#[test]
fn m_13_a_short_lock_sends_only_its_four_writes() {
    run(5 * SECOND, async |client| {
        store::with(|store| store.calls.clear());
        client.with_lock("m", |_| sleep(SECOND / 100)).await.unwrap();
        sleep(SECOND).await;
        assert_eq!(store::with(|store| store.calls.join(" ")), "LeaseGrant Txn Txn LeaseRevoke");
    });
}

#[test]
fn m_11_work_cannot_wait_for_its_own_lock_but_two_futures_of_a_task_take_turns() {
    run(5 * SECOND, async |client| {
        let nested = || client.with_lock("m", |_| client.lock("m"));
        for result in <[_; 2]>::from(tokio::join!(nested(), nested())) {
            assert_eq!(result.unwrap().unwrap_err().kind(), ErrorKind::FailedPrecondition);
        }
    });
}

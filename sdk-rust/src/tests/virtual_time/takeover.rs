//! A group takes records over while the store writes slowly.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::sleep;

use super::{SECOND, connect, run};
use crate::client::Client;
use crate::kv::Put;
use crate::recipes::registry::{Instance, RegistrationGroup};
use crate::virtual_store::{self as store, Fault, outage};

const TTL: Duration = Duration::from_secs(15);
const RECORDS: usize = 60;

fn instance(number: usize) -> Instance {
    Instance::new("s", "h:1").id(format!("{number:02}"))
}

/// Starts a group, and waits for its records.
async fn register(client: &Client, records: usize) -> RegistrationGroup {
    let group = client.registry("n").group(TTL).unwrap();
    try_join_all((0..records).map(|number| group.put(instance(number)))).await.unwrap();
    group
}

/// Starts a group, and only queues its records.
fn start(client: &Client) -> RegistrationGroup {
    let group = client.registry("n").group(TTL).unwrap();
    (0..RECORDS).for_each(|number| drop(group.put(instance(number))));
    group
}

fn leases_with_records() -> usize {
    store::with(|store| store.keys.values().map(|kv| kv.lease).collect::<BTreeSet<_>>().len())
}

fn deleted() -> usize {
    store::with(|store| store.deleted.len())
}

/// Checks that the move outlasts the TTL, loses no record, and leaves one lease.
async fn assert_slow_move() {
    sleep(2 * TTL).await;
    assert_eq!(deleted(), 0);
    assert!(leases_with_records() > 1);

    sleep(12 * TTL).await;
    assert_eq!(deleted(), 0);
    assert_eq!(store::with(|store| store.leases.len()), 1);
}

#[test]
fn r_13_no_record_expires_during_a_slow_takeover_even_if_that_is_interrupted() {
    for downtime in [0, 8] {
        for interrupted_after in [1, 7, 40] {
            eprintln!("downtime={downtime} interrupted_after={interrupted_after}");
            run(5 * SECOND, async |client| {
                drop(register(&client, RECORDS).await);
                store::with(|store| store.write_time = SECOND);
                sleep(downtime * SECOND).await;

                let killed = connect(5 * SECOND);
                let interrupted = start(&killed);
                sleep(interrupted_after * SECOND).await;
                killed.close();
                drop(interrupted);
                sleep(downtime * SECOND).await;

                let _group = start(&client);
                assert_slow_move().await;
            });
        }
    }
}

#[test]
fn r_13_no_record_expires_during_a_slow_move_from_a_lost_session() {
    for fault in [Fault::Crash, Fault::Stall] {
        run(5 * SECOND, async |client| {
            let _group = register(&client, RECORDS).await;
            let outage = outage(fault, 2 * TTL);
            store::with(|store| store.write_time = SECOND);
            outage.await;
            assert_slow_move().await;
        });
    }
}

#[test]
fn a_quick_takeover_writes_each_record_once_and_prolongs_no_other() {
    run(5 * SECOND, async |client| {
        drop(register(&client, RECORDS + 1).await);
        sleep(TTL / 2).await;
        store::with(|store| store.writes = 0);
        let _group = register(&client, RECORDS).await;
        assert_eq!(store::with(|store| store.writes), RECORDS);

        sleep(TTL / 2 + SECOND).await;
        assert_eq!(deleted(), 1);
    });
}

#[test]
fn a_takeover_outlasts_a_full_store_and_renews_only_the_leases_of_groups() {
    run(5 * SECOND, async |client| {
        drop(register(&client, RECORDS).await);
        let foreign = client.lease_grant(TTL).await.unwrap();
        client.put_with(Put::new("services/n/s/00", "{}").lease(foreign.id)).await.unwrap();

        let outage = outage(Fault::Full, 3 * TTL);
        let _group = start(&client);
        outage.await;
        assert_eq!(deleted(), 1);
    });
}

#[test]
fn a_denied_takeover_lets_the_records_expire() {
    run(5 * SECOND, async |client| {
        drop(register(&client, RECORDS).await);
        store::with(|store| store.denies_puts = true);
        let _group = start(&client);
        sleep(2 * TTL).await;
        assert_eq!(deleted(), RECORDS);
    });
}

//! Tests of scale and cost: mass cancellation, a long lock queue, round-trip counts and many subscribers.

// To see the measurements, run `cargo test --test client figures -- --nocapture`.
#![allow(clippy::print_stderr)]

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::support::{self, Server, eventually, soon};
use folkmoot_client::recipes::registry::{Instance, ServiceEvent};
use folkmoot_client::{Client, Get, Guard, Session};
use folkmoot_harness::{Faults, Kind, Proxy};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Number of lock attempts to cancel. The same number of campaigns is cancelled.
const CANCELS: usize = 1000;
/// Clients in the long queue.
const WAITERS: usize = 10_000;
/// Number of lock hand-overs measured in each round.
const HAND_OVERS: u64 = 10;
const ROUNDS: usize = 5;
const SUBSCRIBERS: usize = 1000;

async fn until_empty(client: &Client, prefix: &str) {
    eventually("an empty queue", async || {
        (client.get(Get::prefix(prefix).count_only()).await.unwrap().count == 0).then_some(())
    })
    .await;
}

/// Opens sessions with a TTL so long that they send no keepalive during the test.
async fn sessions(client: &Client, count: usize) -> Vec<Session> {
    let mut opening = JoinSet::new();
    for _ in 0..count {
        let client = client.clone();
        opening.spawn(async move { client.session().ttl(Duration::from_secs(7200)).open().await });
    }
    opening.join_all().await.into_iter().map(|session| session.expect("the session opens")).collect()
}

/// Queues `count` sessions for one mutex. The channel receives the guard of each holder.
///
/// Each new waiter makes the store scan the whole queue. The waiters therefore join in small groups, each after the
/// previous one has started its watches. Otherwise a hand-over would wait for thousands of scans.
async fn queue(server: &Server, client: &Client, count: usize) -> mpsc::UnboundedReceiver<Guard> {
    let (holders, next) = mpsc::unbounded_channel();
    let mut done = 0;
    while done < count {
        let some = sessions(client, 64.min(count - done)).await;
        done += some.len();
        for session in some {
            let holders = holders.clone();
            tokio::spawn(async move {
                let guard = session.mutex("queue").lock().await.expect("the lock is acquired");
                drop(holders.send(guard));
            });
        }
        // Each waiter but the holder watches its own key and that of its predecessor.
        eventually("the watches", async || (watchers(server) >= 2 * (done - 1)).then_some(())).await;
    }
    eventually("the queue", async || {
        let keys = client.get(Get::prefix("queue/").count_only()).await.ok()?.count;
        (keys == count as i64).then_some(())
    })
    .await;
    next
}

/// Returns the network bytes per lock hand-over, and the fencing tokens of the successive holders.
async fn hand_over(proxy: &Proxy, next: &mut mpsc::UnboundedReceiver<Guard>) -> (u64, Vec<i64>) {
    let mut turns = Vec::new();
    let mut holder = soon("the first holder", next.recv()).await.expect("a waiter is left");
    let mut least = u64::MAX;
    // Take the minimum over several rounds, because the last waiters may still be starting their watches.
    for _ in 0..ROUNDS {
        let before = proxy.carried();
        for _ in 0..HAND_OVERS {
            turns.push(holder.token().revision);
            holder.unlock().await.unwrap();
            holder = soon("the next holder", next.recv()).await.expect("a waiter is left");
        }
        least = least.min((proxy.carried() - before) / HAND_OVERS);
    }
    turns.push(holder.token().revision);
    (least, turns)
}

fn metrics(server: &Server) -> String {
    let mut stream = std::net::TcpStream::connect(server.process.settings.client).unwrap();
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    text
}

fn watchers(server: &Server) -> usize {
    let text = metrics(server);
    let count = text.lines().find_map(|line| line.strip_prefix("etcd_debugging_mvcc_watcher_total "));
    count.expect("the store counts its watchers").parse().unwrap()
}

/// Returns the unary calls that etcd has received, by method. Counting handled calls would be racy, because etcd can
/// increment that metric after the client already has the response.
fn calls_by_method(server: &Server) -> BTreeMap<String, u64> {
    let text = metrics(server);
    let mut counts = BTreeMap::new();
    for line in text.lines().filter(|line| line.contains("grpc_type=\"unary\"")) {
        let Some(labels) = line.strip_prefix("grpc_server_started_total") else { continue };
        let method = labels.split("grpc_method=\"").nth(1).and_then(|rest| rest.split('"').next());
        let count = line.rsplit(' ').next().and_then(|count| count.parse::<f64>().ok());
        if let (Some(method), Some(count)) = (method, count) {
            *counts.entry(method.to_owned()).or_default() += count as u64;
        }
    }
    assert!(!counts.is_empty(), "etcd counts its calls");
    counts
}

/// Returns the unary calls that etcd has received.
fn calls(server: &Server) -> u64 {
    calls_by_method(server).values().sum()
}

on_each! {
    async fn m_4_cancel_leaks_nothing_in_a_thousand_lock_attempts(server) {
        let client = server.client().await;
        let session = client.session().open().await.unwrap();
        let other = client.session().open().await.unwrap();
        for n in 0..CANCELS {
            // Another session holds the lock in every fourth round, so that some calls wait, and some acquire the
            // lock just as they are cancelled.
            let holder = match n % 4 {
                0 => Some(soon("the lock", other.mutex("m").lock()).await.unwrap()),
                _ => None,
            };
            let pause = crate::support::jitter(4000);
            drop(tokio::time::timeout(pause, async { session.mutex("m").lock().await }).await);
            if let Some(holder) = holder {
                holder.unlock().await.unwrap();
            }
        }
        until_empty(&client, "m/").await;
        soon("the lock", session.mutex("m").lock()).await.unwrap().unlock().await.unwrap();
    }

    async fn e_1_cancel_leaks_nothing_in_a_thousand_campaigns(server) {
        let client = server.client().await;
        let session = client.session().open().await.unwrap();
        let other = client.session().open().await.unwrap();
        for n in 0..CANCELS {
            let leader = match n % 4 {
                0 => Some(soon("the leadership", other.election("e").campaign("other")).await.unwrap()),
                _ => None,
            };
            let pause = crate::support::jitter(4000);
            drop(tokio::time::timeout(pause, async { session.election("e").campaign("v").await }).await);
            if let Some(leader) = leader {
                leader.resign().await.unwrap();
            }
        }
        until_empty(&client, "e/").await;
        soon("the leadership", session.election("e").campaign("v")).await.unwrap().resign().await.unwrap();
    }

    async fn m_2_a_hand_over_costs_the_same_with_ten_thousand_waiters(server) {
        let direct = server.client().await;
        let mut costs = Vec::new();
        // Use fewer waiters with etcd. It repeatedly rescans its whole history for watches that start at a past
        // revision, so ten thousand would take minutes and gigabytes of memory.
        let longest = if server.kind == Kind::Etcd { WAITERS / 10 } else { WAITERS };
        for waiters in [100, longest] {
            let proxy = server.proxy().await;
            let client = support::client(&proxy.endpoint()).await;
            let mut next = queue(&server, &client, waiters).await;
            // A store with ten thousand new watches may need a while to answer.
            let keys = eventually("the keys", async || direct.get(Get::prefix("queue/")).await.ok()).await;
            let mut queued: Vec<i64> = keys.kvs.iter().map(|kv| kv.create_revision).collect();
            queued.sort_unstable();
            let (bytes, turns) = hand_over(&proxy, &mut next).await;
            assert_eq!(turns, queued[..turns.len()], "first come, first served");
            eprintln!("{waiters} waiters: {bytes} bytes a hand-over");
            costs.push(bytes);
            proxy.set(Faults::CUT);
            // The next queue must start empty.
            if waiters < longest {
                let mut revoking = JoinSet::new();
                for lease in keys.kvs.iter().map(|kv| kv.lease) {
                    let direct = direct.clone();
                    revoking.spawn(async move { direct.lease_revoke(lease).await });
                }
                // Ignore errors: holders that have finished have already revoked their leases.
                drop(revoking.join_all().await);
                until_empty(&direct, "queue/").await;
            }
        }
        assert!(costs[1] <= costs[0] * 2, "{costs:?}");
    }

    async fn m_2_an_uncontended_lock_takes_at_most_two_requests_and_unlock_takes_one(server) {
        if server.kind != Kind::Etcd {
            // The client makes the same calls to both stores, but only etcd counts them.
            continue;
        }
        let client = server.client().await;
        let session = client.session().open().await.unwrap();
        session.mutex("warm").lock().await.unwrap().unlock().await.unwrap();
        let begun = calls(&server);
        let guard = session.mutex("m").lock().await.unwrap();
        let locked = calls(&server);
        guard.unlock().await.unwrap();
        let unlocked = calls(&server);
        assert!((1..=2).contains(&(locked - begun)), "{}", locked - begun);
        assert_eq!(unlocked - locked, 1);
    }

    async fn r_5_a_thousand_subscribers_receive_a_change_without_relisting(server) {
        let client = server.client().await;
        let registry = client.registry("prod");
        let first = registry.register(Instance::new("gw", "h:1").id("one")).open().await.unwrap();
        let (told, mut tellings) = mpsc::unbounded_channel();
        let ready = Arc::new(tokio::sync::Semaphore::new(0));
        let mut following = JoinSet::new();
        for _ in 0..SUBSCRIBERS {
            let registry = registry.clone();
            let told = told.clone();
            let ready = ready.clone();
            following.spawn(async move {
                let mut subscription = registry.subscribe("gw").await.unwrap();
                loop {
                    match subscription.next().await.unwrap() {
                        ServiceEvent::Snapshot { .. } => ready.add_permits(1),
                        ServiceEvent::Delta { added, resync, .. } => {
                            assert!(!resync, "expected a delta, not a resync");
                            if added.iter().any(|instance| instance.id == "two") {
                                told.send(Instant::now()).unwrap();
                                return;
                            }
                        }
                        ServiceEvent::Stale | ServiceEvent::Fresh => {}
                    }
                }
            });
        }
        drop(soon("the subscribers", ready.acquire_many(SUBSCRIBERS as u32)).await.unwrap());
        let before = (server.kind == Kind::Etcd).then(|| calls_by_method(&server));
        let begun = Instant::now();
        let second = registry.register(Instance::new("gw", "h:2").id("two")).open().await.unwrap();
        let mut times = Vec::new();
        for _ in 0..SUBSCRIBERS {
            times.push(soon("a notification", tellings.recv()).await.unwrap() - begun);
        }
        times.sort_unstable();
        eprintln!("{SUBSCRIBERS} subscribers: p50 {:?}, p99 {:?}", times[SUBSCRIBERS / 2], times[SUBSCRIBERS * 99 / 100]);
        if let Some(before) = before {
            let mut made = calls_by_method(&server);
            made.iter_mut().for_each(|(method, count)| *count -= before.get(method).unwrap_or(&0));
            made.retain(|_, count| *count > 0);
            assert!(made.values().sum::<u64>() < 20, "subscribers must not list again: {made:?}");
        }
        following.join_all().await;
        second.deregister().await.unwrap();
        first.deregister().await.unwrap();
    }
}

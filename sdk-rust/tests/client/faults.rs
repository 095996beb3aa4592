//! Tests of member failures, store replacement, and paused or forked client processes.

use std::sync::Arc;
use std::time::Duration;

use crate::support::{self, HANG_TIMEOUT, Server, eventually, soon};
use folkmoot_client::{
    BindLeases, Client, ErrorKind, EventKind, Get, Keys, LostReason, Put, Session, SessionState,
};
use folkmoot_harness::{Faults, Proxy};
use futures_util::StreamExt as _;
use rustix::process::Signal;

on_each! {
    async fn c_5_another_cluster_behind_the_endpoint_is_a_reset(server) {
        let client = server.client().await;
        let session = client.session().open().await.unwrap();
        let guard = session.mutex("m").lock().await.unwrap();
        let mut watcher = client.watch("k").open().await.unwrap();
        let mut observer = client.observe("e").await.unwrap();
        observer.next().await.unwrap();
        server.wipe();
        let reset = eventually("a reset", async || {
            client.get("k").await.err().filter(|error| error.kind() == ErrorKind::ClusterReset)
                .or_else(|| session.check().err())
        }).await;
        assert!(matches!(reset.kind(), ErrorKind::ClusterReset | ErrorKind::SessionLost), "{reset}");
        let lost = soon("the loss", session.lost()).await;
        assert_eq!(lost.kind(), ErrorKind::SessionLost);
        eventually("the state", async || match session.state() {
            SessionState::Lost(LostReason::ClusterReset | LostReason::LeaseGone) => Some(()),
            _ => None,
        }).await;
        assert_eq!(guard.txn().put("d", "").commit().await.unwrap_err().kind(), ErrorKind::SessionLost);
        let end = soon("the end of the watch", watcher.next()).await.unwrap().unwrap_err();
        assert_eq!(end.kind(), ErrorKind::ClusterReset, "{end}");
        // The observer continues with the new store.
        let other = client.session().open().await.unwrap();
        let lead = other.election("e").campaign("new").await.unwrap();
        loop {
            if let folkmoot_client::LeaderEvent::Elected(leader) = soon("the leader", observer.next()).await.unwrap() {
                assert_eq!(leader.token, lead.token().revision);
                break;
            }
        }
    }

    async fn c_2_an_unresponsive_member_fails_one_write_only_on_etcd_and_is_used_again_once_it_responds(server) {
        server.until_finalized().await;
        // Wait for a leader first, because the election may take longer than the request timeout.
        drop(server.client().await);
        let silent = server.proxy().await;
        let healthy = server.proxy().await;
        let client = Client::builder()
            .endpoints([silent.endpoint(), healthy.endpoint()])
            .connect_lazy()
            .unwrap();
        for key in ["a", "b"] {
            client.put(key, "").await.unwrap();
        }
        silent.set(Faults::BLACK_HOLE);
        let mut failed = 0;
        for n in 0..20 {
            failed += usize::from(client.put("k", n.to_string()).await.is_err());
        }
        assert_eq!(failed, usize::from(server.kind == folkmoot_harness::Kind::Etcd));
        silent.set(Faults::NONE);
        eventually("writes at the member that answers again", async || {
            let before = silent.carried();
            for _ in 0..2 {
                client.put("k", "v".repeat(1000)).await.ok()?;
            }
            (silent.carried() > before + 1000).then_some(())
        })
        .await;
    }

    async fn s_7_a_lock_survives_a_store_pause_shorter_than_the_ttl(server) {
        let client = server.client().await;
        let session = client.session().ttl(Duration::from_secs(8)).open().await.unwrap();
        let guard = session.mutex("m").lock().await.unwrap();
        server.process.pause();
        tokio::time::sleep(Duration::from_secs(4)).await;
        server.process.resume();
        tokio::time::sleep(Duration::from_secs(5)).await;
        session.check().unwrap();
        guard.txn().put("d", "").commit().await.unwrap();
        assert!(guard.unlock().await.unwrap());
    }

    async fn m_4_a_lock_cancelled_on_a_faulty_connection_leaves_no_key(server) {
        let proxy = server.proxy().await;
        let direct = server.client().await;
        let client = support::client(&proxy.endpoint()).await;
        let session = client.session().ttl(Duration::from_secs(10)).open().await.unwrap();
        for n in 0..40 {
            let pause = crate::support::jitter(8000);
            let lock = tokio::time::timeout(pause, async { session.mutex("m").lock().await });
            if n % 4 == 0 {
                let (lock, ()) = tokio::join!(lock, proxy.interrupt());
                drop(lock);
            } else {
                drop(lock.await);
            }
        }
        eventually("an empty queue", async || {
            let queue = folkmoot_client::Get::prefix("m/").count_only();
            (direct.get(queue).await.unwrap().count == 0).then_some(())
        }).await;
        session.check().unwrap();
    }
}

/// Returns two proxies to one server, and a client that uses both.
async fn two_proxies(server: &Server) -> ([Proxy; 2], Client) {
    let proxies = [server.proxy().await, server.proxy().await];
    let client = Client::builder()
        .endpoints(proxies.iter().map(Proxy::endpoint))
        // The first attempt gets half of this time.
        .request_timeout(Duration::from_secs(6))
        .connect()
        .await
        .unwrap();
    // Open both connections.
    for _ in 0..4 {
        client.get("ready").await.unwrap();
    }
    (proxies, client)
}

/// Waits until one proxy is holding back the request for `key`, then unblocks the other proxy so that the retry gets
/// through. Returns the index of the blocked proxy, which may also be holding back keepalives or other requests.
async fn lose_the_first(proxies: &[Proxy; 2], before: [usize; 2], key: &str) -> usize {
    let keeps =
        eventually("a request", async || (0..2).find(|n| proxies[*n].holds(before[*n], key.as_bytes())))
            .await;
    proxies[1 - keeps].set(Faults::NONE);
    keeps
}

fn hold(proxies: &[Proxy; 2]) -> [usize; 2] {
    proxies.iter().for_each(|proxy| proxy.set(Faults::HOLD));
    [proxies[0].held(), proxies[1].held()]
}

/// Waits for `count` events on a lock's queue. Returns true for each put and false for each delete.
async fn changes(watcher: &mut folkmoot_client::Watcher, count: usize) -> Vec<bool> {
    let mut seen = Vec::new();
    while seen.len() < count {
        let batch = soon("a change of the queue", watcher.next()).await.unwrap().unwrap();
        seen.extend(batch.events.iter().map(|event| event.kind == EventKind::Put));
    }
    seen
}

/// Delivers the request that ends at this offset of the held-back data, and returns `count` changes of the queue. The
/// client's cancellation is held back until the request has taken effect, which is the last change but one.
async fn deliver_late(
    proxy: &Proxy,
    request_end: usize,
    queue: &mut folkmoot_client::Watcher,
    count: usize,
) -> Vec<bool> {
    proxy.change(|faults| faults.released_bytes = request_end);
    let mut seen = changes(queue, count - 1).await;
    proxy.set(Faults::NONE);
    seen.extend(changes(queue, count.saturating_sub(seen.len())).await);
    seen
}

/// Holds back a request to lock `m`, so that the client acquires the lock with a retry. Then unlocks, and lets the
/// original request reach the store.
async fn late_lock(server: &Server, direct: &Client) -> ([Proxy; 2], Client, Session) {
    let (proxies, client) = two_proxies(server).await;
    let session = client.session().ttl(Duration::from_secs(60)).open().await.unwrap();
    let mut queue = direct.watch(Keys::prefix("m/")).open().await.unwrap();
    let before = hold(&proxies);
    let own = session.clone();
    let lock = tokio::spawn(async move { own.mutex("m").lock().await });
    let keeps = lose_the_first(&proxies, before, "m/").await;
    let request_end = proxies[keeps].held();
    assert!(soon("the lock", lock).await.unwrap().unwrap().unlock().await.unwrap());
    let seen = deliver_late(&proxies[keeps], request_end, &mut queue, 4).await;
    assert_eq!(seen, [true, false, true, false], "the delayed key is deleted");
    (proxies, client, session)
}

on_each! {
    async fn m_4_a_request_that_arrives_after_the_unlock_leaves_no_key(server) {
        let direct = server.client().await;
        let (_proxies, _client, session) = late_lock(&server, &direct).await;
        session.check().unwrap();
        // The session can still use the queue.
        session.mutex("m").lock().await.unwrap().unlock().await.unwrap();
    }

    async fn m_4_orphan_cleanup_is_retried_after_the_store_has_rejected_it(server) {
        let direct = server.client().await;
        support::create_root(&direct).await;
        let (proxies, _client, session) = late_lock(&server, &direct).await;
        direct.auth().enable().await.unwrap();
        for proxy in &proxies {
            proxy.interrupt().await;
        }
        support::watch_retries(&proxies).await;
        server.root().await.auth().disable().await.unwrap();
        let late = format!("m/{:x}", session.lease());
        direct.put_with(Put::new(&late, "").lease(session.lease())).await.unwrap();
        eventually("the deletion", async || (direct.get(&late).await.unwrap().count == 0).then_some(())).await;
        session.check().unwrap();
    }

    async fn m_7_a_delayed_try_lock_request_leaves_no_key(server) {
        let direct = server.client().await;
        let (proxies, client) = two_proxies(&server).await;
        let session = client.session().ttl(Duration::from_secs(60)).open().await.unwrap();
        let other = direct.session().open().await.unwrap();
        let held = other.mutex("m").lock().await.unwrap();
        let mut queue = direct.watch(Keys::prefix("m/")).open().await.unwrap();
        let before = hold(&proxies);
        let own = session.clone();
        let lock = tokio::spawn(async move { own.mutex("m").try_lock().await });
        let keeps = lose_the_first(&proxies, before, "m/").await;
        let request_end = proxies[keeps].held();
        let refused = soon("the refusal", lock).await.unwrap().unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::WouldBlock);
        held.unlock().await.unwrap();
        let seen = deliver_late(&proxies[keeps], request_end, &mut queue, 3).await;
        assert_eq!(seen, [false, true, false], "unlocked, put late, deleted again");
    }

    async fn m_4_a_delayed_request_does_not_affect_the_next_lock_of_the_session(server) {
        let (proxies, client) = two_proxies(&server).await;
        let session = client.session().ttl(Duration::from_secs(60)).open().await.unwrap();
        let before = hold(&proxies);
        let own = session.clone();
        let lock = tokio::spawn(async move { own.mutex("m").lock().await });
        let keeps = lose_the_first(&proxies, before, "m/").await;
        assert!(soon("the lock", lock).await.unwrap().unwrap().unlock().await.unwrap());
        let guard = session.mutex("m").lock().await.unwrap();
        proxies[keeps].set(Faults::NONE);
        // These requests go through both proxies, so the delayed request has arrived by the time the loop ends.
        for _ in 0..20 {
            guard.txn().put("d", "").commit().await.unwrap();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert!(guard.unlock().await.unwrap());
    }

    async fn e_2_a_delayed_proclaim_does_not_overwrite_a_newer_value(server) {
        let direct = server.client().await;
        let (proxies, client) = two_proxies(&server).await;
        let session = client.session().ttl(Duration::from_secs(60)).open().await.unwrap();
        let lead = Arc::new(session.election("e").campaign("0").await.unwrap());
        let before = hold(&proxies);
        let own = lead.clone();
        let first = tokio::spawn(async move { own.proclaim("1").await });
        let keeps = lose_the_first(&proxies, before, &format!("e/{:x}", session.lease())).await;
        soon("the first proclaim", first).await.unwrap().unwrap();
        lead.proclaim("2").await.unwrap();
        proxies[keeps].set(Faults::NONE);
        let held = proxies[keeps].held();
        assert!(held > before[keeps]);
        for n in 3..23 {
            assert_eq!(direct.leader("e").await.unwrap().unwrap().value, (n - 1).to_string());
            tokio::time::sleep(Duration::from_millis(20)).await;
            assert_eq!(direct.leader("e").await.unwrap().unwrap().value, (n - 1).to_string());
            lead.proclaim(n.to_string()).await.unwrap();
        }
        // Another client changes the value, so `proclaim` needs two attempts: one to get the new revision, one to
        // write.
        direct.put_with(Put::new(lead.key(), "x").lease(session.lease())).await.unwrap();
        lead.proclaim("y").await.unwrap();
        assert_eq!(direct.leader("e").await.unwrap().unwrap().value, "y");
        direct.delete(lead.key().clone()).await.unwrap();
        assert_eq!(lead.proclaim("z").await.unwrap_err().kind(), ErrorKind::NotLeader);
    }

    async fn s_13_a_bound_lease_does_not_wait_for_silent_members_after_a_break(server) {
        let mut proxies = futures_util::future::join_all((0..5).map(|_| server.proxy())).await;
        let builder = Client::builder().endpoints(proxies.iter().map(Proxy::endpoint));
        // A slow read adds the connections of a check, so the client is then replaced.
        let client = eventually("one connection to each", async || {
            let client = builder.clone().bind_leases(BindLeases::All).connect().await.unwrap();
            // `connect` has opened the first one.
            for _ in 1..proxies.len() {
                client.get("k").await.unwrap();
            }
            proxies.iter().all(|proxy| proxy.connection_count() == 1).then_some(client)
        })
        .await;
        // Every timeout that follows from this TTL outlasts the test.
        let _session = client.session().ttl(Duration::from_secs(36_000)).open().await.unwrap();
        proxies.sort_by_key(Proxy::connection_count);
        let (bound, others) = proxies.split_last().unwrap();
        others.iter().for_each(|other| other.set(Faults::BLACK_HOLE));
        let before = bound.requests();
        bound.drop_connections();
        eventually("a keepalive", async || (bound.requests() > before).then_some(())).await;
    }

    async fn s_2b_w_7_keepalives_and_watches_fail_over_from_an_unresponsive_connection(server) {
        let direct = server.client().await;
        let (proxies, client) = two_proxies(&server).await;
        // This session shares the keepalive stream with the next one, but rarely sends a keepalive.
        let long = client.session().ttl(Duration::from_secs(600)).open().await.unwrap();
        let session = client.session().ttl(Duration::from_secs(9)).open().await.unwrap();
        let guard = session.mutex("m").lock().await.unwrap();
        let mut watcher = client.watch("k").open().await.unwrap();
        direct.put("k", "-1").await.unwrap();
        soon("the first event", watcher.next()).await.unwrap().unwrap();
        // Either proxy could be carrying the streams, so block each in turn.
        for (silent, proxy) in proxies.iter().enumerate() {
            proxy.set(Faults::BLACK_HOLE);
            direct.put("k", silent.to_string()).await.unwrap();
            let batch = soon("an event through the other proxy", watcher.next()).await.unwrap().unwrap();
            assert_eq!(batch.events[0].kv.value, silent.to_string());
            // Sleep past the TTL, so that the session survives only if keepalives get through.
            tokio::time::sleep(Duration::from_secs(10)).await;
            session.check().expect("the session is renewed through the other proxy");
            long.check().expect("the long session is renewed too");
            proxy.interrupt().await;
        }
        guard.txn().put("d", "").commit().await.unwrap();
    }

    async fn m_9_the_lock_delay_applies_after_a_lost_session_but_not_after_an_unlock(server) {
        let client = server.client().await;
        let delay = Duration::from_secs(2);
        let open = async || client.session().open().await.unwrap();
        let left = open().await;
        let waiting = open().await;
        let waits = async || {
            eventually("the waiter", async || {
                (client.get(Get::prefix("m/").count_only()).await.unwrap().count == 2).then_some(())
            })
            .await;
        };
        let ask = |delay| {
            let own = waiting.clone();
            tokio::spawn(async move { own.mutex("m").lock_delay(delay).lock().await })
        };
        let guard = left.mutex("m").lock().await.unwrap();
        let lock = ask(Duration::from_secs(3600));
        waits().await;
        guard.unlock().await.unwrap();
        soon("the lock", lock).await.unwrap().unwrap().unlock().await.unwrap();
        // The short-delay rounds cover a holder losing its session just after the waiter has joined the queue.
        for delay in [delay].into_iter().chain([Duration::from_millis(300); 10]) {
            let lost = open().await;
            let guard = lost.mutex("m").lock().await.unwrap();
            let lock = ask(delay);
            waits().await;
            let begun = std::time::Instant::now();
            client.lease_revoke(lost.lease()).await.unwrap();
            let next = soon("the lock", lock).await.unwrap().unwrap();
            assert!(begun.elapsed() >= delay, "the lock was acquired before the delay ended");
            next.unlock().await.unwrap();
            drop(guard);
        }
    }
}

/// Child process for the test below. It acquires a lock, signals the test, and keeps writing until a write is rejected.
/// The test pauses it while it is writing.
#[test]
fn paused_child() {
    let Ok(endpoint) = std::env::var("SDK_TEST_PAUSED") else { return };
    futures_executor::block_on(async {
        // The request that is in flight during the pause must not time out.
        let client =
            Client::builder().endpoints([endpoint]).request_timeout(HANG_TIMEOUT).connect().await.unwrap();
        let session = client.session().ttl(Duration::from_secs(5)).open().await.unwrap();
        let guard = session.mutex("m").lock().await.unwrap();
        client.put("child", "holds").await.unwrap();
        // Keep checking the lock and writing, until either the check or the write fails.
        let error = loop {
            if let Err(error) = guard.check() {
                break error;
            }
            if let Err(error) = guard.txn().put("data", "child").commit().await {
                break error;
            }
        };
        client.put("child", error.code()).await.unwrap();
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn s_5_s_9_a_paused_holder_cannot_write_after_it_resumes() {
    for kind in support::kinds() {
        let server = Server::start(kind);
        let client = server.client().await;
        let mut child = std::process::Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "faults::paused_child", "--nocapture"])
            .env("SDK_TEST_PAUSED", server.endpoint())
            .stdout(std::process::Stdio::null())
            .spawn()
            .unwrap();
        eventually("the child's lock", async || {
            let state = client.get("child").await.unwrap();
            state.first().is_some_and(|kv| kv.value == "holds").then_some(())
        })
        .await;
        let pid = rustix::process::Pid::from_raw(child.id() as i32).unwrap();
        rustix::process::kill_process(pid, Signal::STOP).unwrap();
        let session = client.session().open().await.unwrap();
        let guard = soon("the lock", session.mutex("m").lock()).await.unwrap();
        guard.txn().put("data", "ours").commit().await.unwrap();
        rustix::process::kill_process(pid, Signal::CONT).unwrap();
        let code = eventually("the child's error", async || {
            let kv = client.get("child").await.unwrap().kvs[0].clone();
            (kv.value != "holds").then(|| kv.value_text().into_owned())
        })
        .await;
        assert!(matches!(code.as_str(), "SESSION_LOST" | "NOT_HELD"), "{code}");
        assert_eq!(client.get("data").await.unwrap().first().unwrap().value, "ours");
        child.wait().unwrap();
        guard.unlock().await.unwrap();
    }
}

/// Helper process for the test below. Forking is safer here than in the main test process, which runs many more
/// threads.
#[test]
fn forking_child() {
    let Ok(endpoint) = std::env::var("SDK_TEST_FORK") else { return };
    let block_on = |future: std::pin::Pin<Box<dyn Future<Output = ()>>>| futures_executor::block_on(future);
    let (client, session, guard, mut watcher) = futures_executor::block_on(async {
        let client = Client::connect([endpoint]).await.unwrap();
        let session = client.session().open().await.unwrap();
        let guard = session.mutex("m").lock().await.unwrap();
        let watcher = client.watch("k").open().await.unwrap();
        (client, session, guard, watcher)
    });
    // SAFETY: the child uses no inherited state other than this crate's, and exits without unwinding.
    let child = unsafe { libc::fork() };
    if child == 0 {
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            block_on(Box::pin(async move {
                assert_eq!(session.check().unwrap_err().kind(), ErrorKind::Forked);
                assert_eq!(guard.check().unwrap_err().kind(), ErrorKind::Forked);
                let refused = guard.txn().put("d", "").commit().await.unwrap_err();
                assert_eq!(refused.kind(), ErrorKind::Forked);
                let end = watcher.next().await.unwrap().unwrap_err();
                assert_eq!(end.kind(), ErrorKind::Forked);
                drop(guard);
                drop(session);
                // The client opens new connections.
                client.put("fork", "child").await.unwrap();
                let own = client.session().open().await.unwrap();
                assert_eq!(own.mutex("m").try_lock().await.unwrap_err().kind(), ErrorKind::WouldBlock);
                own.close().await.unwrap();
            }));
        }));
        // SAFETY: exits the child process.
        unsafe { libc::_exit(i32::from(outcome.is_err())) }
    }
    let mut status = 0;
    // SAFETY: waits for the child forked above, with a pointer to a local variable.
    unsafe { libc::waitpid(child, &raw mut status, 0) };
    assert_eq!(status, 0, "the child failed");
    block_on(Box::pin(async move {
        session.check().unwrap();
        guard.txn().put("fork", "parent").commit().await.unwrap();
        assert!(guard.unlock().await.unwrap(), "the child did not release the lock");
        drop(watcher);
        session.close().await.unwrap();
    }));
}

#[tokio::test(flavor = "multi_thread")]
async fn s_12_fork_child_gets_error_and_the_parent_is_unaffected() {
    for kind in support::kinds() {
        let server = Server::start(kind);
        let client = server.client().await;
        let me = std::env::current_exe().unwrap();
        let endpoint = server.endpoint();
        let run = tokio::task::spawn_blocking(move || {
            std::process::Command::new(me)
                .args(["--exact", "faults::forking_child", "--nocapture", "--test-threads=1"])
                .env("SDK_TEST_FORK", endpoint)
                .output()
                .unwrap()
        });
        let output = soon("the end of the fork", run).await.unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        assert_eq!(client.get("fork").await.unwrap().first().unwrap().value, "parent");
    }
}

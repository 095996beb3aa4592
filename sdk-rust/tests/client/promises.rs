//! Tests of the general guarantees that the client makes in every language. Each language uses the same test names.
//! Recipes such as locks are tested elsewhere.
//!
//! `cancel_leaks_nothing`, `fork_child_gets_error` and `no_loop_needed_to_close` live with similar tests in other
//! modules. Rust needs no `types_are_strict` test, because the compiler enforces it.

use std::sync::Arc;
use std::time::Duration;

use crate::support::{self, Server, eventually, soon};
use folkmoot_client::recipes::registry::{Health, Instance};
use folkmoot_client::{Client, SessionState};
use futures_executor::block_on;

const TTL: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "current_thread")]
async fn stall_keeps_lease() {
    for kind in support::kinds() {
        let server = Server::start(kind);
        let client = server.client().await;
        let session = client.session().ttl(TTL).open().await.unwrap();
        let guard = session.mutex("m").lock().await.unwrap();
        for _ in 0..3 {
            // Block the only thread of the caller's runtime.
            std::thread::sleep(TTL * 2 / 3);
            guard.txn().put("k", "v").commit().await.unwrap();
        }
        assert_eq!(session.state(), SessionState::Active);
        session.close().await.unwrap();
    }
}

#[test]
fn gc_releases_guard() {
    for kind in support::kinds() {
        let server = Server::start(kind);
        let client = block_on(Client::connect([server.endpoint()])).unwrap();
        let [one, two] = [(); 2].map(|()| block_on(client.session().open()).unwrap());
        let guard = block_on(one.mutex("m").lock()).unwrap();
        // Drop the guard on a thread that has no async runtime.
        std::thread::spawn(move || drop(guard)).join().unwrap();
        drop(block_on(two.mutex("m").lock()).unwrap());
    }
}

#[test]
fn threads_ok() {
    for kind in support::kinds() {
        let server = Server::start(kind);
        let client = block_on(Client::connect([server.endpoint()])).unwrap();
        std::thread::scope(|scope| {
            for thread in 0..8 {
                let client = client.clone();
                scope.spawn(move || {
                    for n in 0..50 {
                        let key = format!("{thread}/{n}");
                        block_on(client.put(&key, &key)).unwrap();
                        assert_eq!(block_on(client.get(&key)).unwrap().first().unwrap().value, key);
                    }
                });
            }
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callback_may_call_client() {
    for kind in support::kinds() {
        let server = Server::start(kind);
        let client = Arc::new(server.client().await);
        let asks = client.clone();
        let check = move || {
            let asks = asks.clone();
            async move {
                asks.put("asked", "").await.unwrap();
                Health::Up
            }
        };
        let registry = client.registry("prod");
        let registration = registry.register(Instance::new("gw", "h:1")).health(check);
        let registration = soon("the registration", registration).await.unwrap();
        eventually("a call of the check", async || client.get("asked").await.unwrap().first().cloned()).await;
        registration.deregister().await.unwrap();
    }
}

/// The child process of [`process_exits`], which exits without closing anything.
#[test]
fn careless_child() {
    let Ok(endpoint) = std::env::var("SDK_TEST_CARELESS") else { return };
    let client = block_on(Client::connect([endpoint])).unwrap();
    let session = block_on(client.session().open()).unwrap();
    let guard = block_on(session.mutex("m").lock()).unwrap();
    let watcher = block_on(client.watch("k").open()).unwrap();
    std::mem::forget((client, session, guard, watcher));
}

#[tokio::test]
async fn process_exits() {
    for kind in support::kinds() {
        let server = Server::start(kind);
        drop(server.client().await);
        let endpoint = server.endpoint();
        let run = tokio::task::spawn_blocking(move || {
            std::process::Command::new(std::env::current_exe().unwrap())
                .args(["--exact", "promises::careless_child", "--test-threads=1"])
                .env("SDK_TEST_CARELESS", endpoint)
                .output()
                .unwrap()
        });
        let output = soon("the end of the process", run).await.unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && printed.contains("running 1 test"), "{printed}");
    }
}

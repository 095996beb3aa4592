//! Tests that clients keep working when authentication is switched on or their tokens are invalidated.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::support::{self, eventually, soon};
use folkmoot_client::{Access, Client, Error, ErrorKind, Keys, Put};
use futures_util::StreamExt as _;

const CALLERS: usize = 8;
/// Number of puts that each caller makes after authentication is enabled.
const PUTS: usize = 50;

on_each! {
    async fn c_7_no_call_fails_when_authentication_is_enabled(server) {
        let anonymous = server.client().await;
        support::create_root(&anonymous).await;
        let client = server.root().await;
        let ttl = Duration::from_secs(6);
        let session = client.session().ttl(ttl).open().await.unwrap();
        let guard = session.mutex("m").lock().await.unwrap();
        let mut watcher = client.watch(Keys::prefix("k/")).open().await.unwrap();
        let is_enabled = Arc::new(AtomicBool::new(false));
        let call = |caller: usize| {
            let client = client.clone();
            let is_enabled = is_enabled.clone();
            tokio::spawn(async move {
                let key = format!("k/{caller}");
                let mut put_count = 0;
                let mut left = PUTS;
                while left > 0 {
                    client.put(&key, "").await?;
                    client.get(&key).await?;
                    put_count += 1;
                    left -= usize::from(is_enabled.load(Ordering::Relaxed));
                }
                Ok::<usize, Error>(put_count)
            })
        };
        let callers: Vec<_> = (0..CALLERS).map(call).collect();
        let mut seen = soon("a put", watcher.next()).await.unwrap().unwrap().events.len();
        anonymous.auth().enable().await.unwrap();
        is_enabled.store(true, Ordering::Relaxed);
        let mut put_count = 0;
        for caller in callers {
            put_count += soon("the calls", caller).await.unwrap().expect("no call fails");
        }
        while seen < put_count {
            seen += soon("all puts", watcher.next()).await.unwrap().unwrap().events.len();
        }
        assert_eq!(seen, put_count);
        // Each keepalive extends the deadline by a third of the TTL, so gaining half a TTL takes at least two
        // keepalives.
        let deadline = || Instant::now() + session.remaining();
        let before = deadline();
        eventually("keepalives", async || (deadline() > before + ttl / 2).then_some(())).await;
        assert!(guard.unlock().await.unwrap());
    }

    async fn c_17_long_lived_work_outlasts_a_late_password_file(server) {
        let root = server.root().await;
        support::create_root(&root).await;
        root.auth().user_add("app", Some("old")).await.unwrap();
        root.auth().user_grant_role("app", "root").await.unwrap();
        root.auth().enable().await.unwrap();

        let file = server.folder.path().join("password");
        let builder = || Client::builder().endpoints([server.endpoint()]).request_timeout(support::HANG_TIMEOUT);
        let connect = || builder().auth_file("app", &file).connect();
        std::fs::write(&file, "old").unwrap();
        let client = connect().await.unwrap();
        let mut watcher = client.watch("k").open().await.unwrap();

        root.auth().user_change_password("app", "new").await.unwrap();
        assert_eq!(connect().await.unwrap_err().kind(), ErrorKind::AuthFailed);
        let rotate = async {
            // A member would block the new password if each of these calls sent the old one.
            for _ in 0..30 {
                assert_eq!(client.get("k").await.unwrap_err().kind(), ErrorKind::AuthFailed);
            }
            std::fs::write(&file, "new").unwrap();
        };
        let lead = client.lead("e", |_| async { client.put("k", "").await });
        let (led, ()) = tokio::join!(soon("the leadership", lead), rotate);
        led.unwrap();
        soon("the put", watcher.next()).await.unwrap().unwrap();
    }

    async fn m_15_no_record_costs_the_lease_when_authentication_is_enabled(server) {
        let root = server.root().await;
        support::create_root(&root).await;
        let auth = root.auth();
        auth.user_add("app", Some("secret")).await.unwrap();
        auth.role_add("app").await.unwrap();
        auth.user_grant_role("app", "app").await.unwrap();
        auth.role_grant("app", Keys::prefix("e/"), Access::ReadWrite).await.unwrap();
        auth.role_grant("app", Keys::prefix(".folkmoot/"), Access::Read).await.unwrap();
        auth.role_grant("app", Keys::prefix(".folkmoot/recipes/e/listed/"), Access::Write).await.unwrap();

        let builder = Client::builder().endpoints([server.endpoint()]).request_timeout(support::HANG_TIMEOUT);
        let client = builder.auth("app", "secret").connect().await.unwrap();
        let session = client.session().open().await.unwrap();
        let _listed = session.election("e/listed").campaign("v").await.unwrap();
        let _unlisted = session.election("e/unlisted").campaign("v").await.unwrap();

        auth.enable().await.unwrap();
        client.lease_keep_alive_once(session.lease()).await.unwrap();
        let names: Vec<_> = root.recipes("").await.unwrap().into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, ["e/listed"]);
    }

    async fn s_17_a_client_keeps_its_lease_when_authentication_is_enabled(server) {
        let root = server.root().await;
        support::create_root(&root).await;
        let auth = root.auth();
        auth.user_add("app", Some("secret")).await.unwrap();
        auth.role_add("app").await.unwrap();
        auth.user_grant_role("app", "app").await.unwrap();
        auth.role_grant("app", Keys::prefix("e/"), Access::ReadWrite).await.unwrap();

        let builder = Client::builder().endpoints([server.endpoint()]).request_timeout(support::HANG_TIMEOUT);
        let client = builder.auth("app", "secret").connect().await.unwrap();
        let lease = client.lease_grant(Duration::from_secs(600)).await.unwrap();

        auth.enable().await.unwrap();
        client.put_with(Put::new("e/key", "").lease(lease.id)).await.unwrap();
        assert!(client.lease_revoke(lease.id).await.unwrap());
    }

    async fn c_7_each_kind_of_call_logs_in_again(server) {
        let anonymous = server.client().await;
        support::create_root(&anonymous).await;
        anonymous.auth().enable().await.unwrap();
        let root = server.root().await;
        let client = server.root().await;
        let endpoint = server.endpoint();
        let lease = client.lease_grant(Duration::from_secs(60)).await.unwrap();
        // Disabling authentication invalidates all tokens.
        let end_logins = async || {
            root.auth().disable().await.unwrap();
            root.auth().enable().await.unwrap();
        };
        end_logins().await;
        client.put("k", "").await.unwrap();
        end_logins().await;
        client.lease_keep_alive_once(lease.id).await.unwrap();
        end_logins().await;
        client.hash_kv(&endpoint, 0).await.unwrap();
        end_logins().await;
        let mut snapshot = client.snapshot(&endpoint).await.unwrap();
        soon("a piece of the snapshot", snapshot.next()).await.unwrap().unwrap();
        end_logins().await;
        let mut watcher = client.watch("k").from_revision(1).open().await.unwrap();
        soon("the put", watcher.next()).await.unwrap().unwrap();
    }
}

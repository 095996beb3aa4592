//! The bridge with real servers.

#[path = "../../../sdk-rust/tests/client/support/mod.rs"]
#[macro_use]
mod support;

use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use folkmoot_bridge::*;
use support::{HANG_TIMEOUT, Server, eventually, soon};

fn client(server: &Server) -> Client {
    let options = ConnectOptions {
        endpoints: Some(vec![server.endpoint()]),
        request_timeout: Some(Duration::from_secs(20)),
        ..ConnectOptions::default()
    };
    Client::create(options).expect("the options are right")
}

fn text(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn put(key: &str, value: &str) -> Put {
    Put::new(key, value)
}

async fn count(client: &Client, prefix: &str) -> i64 {
    client.get(Get::prefix(prefix)).await.expect("reads").count
}

async fn session(client: &Client) -> Session {
    client.session(SessionOptions::default()).await.expect("opens")
}

/// Returns the next item of a stream.
macro_rules! next {
    ($stream:expr) => {
        soon("an item", async {
            loop {
                if let Some(item) = $stream.take().expect("no error") {
                    break item;
                }
                assert!(!$stream.done().expect("no fork"), "the stream ended");
                $stream.ready().await.expect("no fork");
            }
        })
        .await
    };
}

on_each! {
    async fn keys_values_and_transactions(server) {
        let client = client(&server);
        client.verify().await.expect("the store is reachable");
        assert_ne!(client.cluster_id(), 0);
        let first = client.put(put("a", "1")).await.expect("puts");
        let again = client.put(put("a", "2").prev()).await.expect("puts");
        assert_eq!(again.header.revision, first.header.revision + 1);
        assert_eq!(again.prev.expect("prev was requested").value, "1");

        let txn = |revision| {
            let txn = Txn::new().when(Compare::mod_revision("a", Is::Equal, revision));
            txn.and_then(put("b", "3")).and_then(Get::new(Keys::all())).or_else(Delete::new("a").prev())
        };
        let held = client.commit(txn(again.header.revision)).await.expect("commits");
        assert!(held.succeeded);
        let OpResponse::Get(all) = &held.responses[1] else { panic!("{held:?}") };
        assert_eq!(all.kvs.iter().map(|kv| &kv.key[..]).collect::<Vec<_>>(), [b"a", b"b"]);
        let refused = client.commit(txn(1)).await.expect("commits");
        assert!(!refused.succeeded);
        let OpResponse::Delete(deleted) = &refused.responses[0] else { panic!("{refused:?}") };
        assert_eq!((deleted.deleted, &deleted.prev[0].value[..]), (1, &b"2"[..]));

        let inner = client.namespace(text("in/")).expect("is open");
        inner.put(put("c", "")).await.expect("puts");
        assert_eq!(count(&client, "in/c").await, 1);
        client.compact(held.header.revision, true).await.expect("compacts");
        let old = Get::new(Keys::all()).at_revision(first.header.revision);
        let error = client.get(old).await.expect_err("is compacted");
        assert_eq!(error.code, "COMPACTED");

        client.stop();
        assert_eq!(inner.get(Get::new(Keys::all())).await.expect_err("is closed").code, "CLOSED");
    }

    async fn a_watch_loses_nothing_under_random_cancels(server) {
        let client = client(&server);
        let stream = client.watch(Keys::prefix("w/"), WatchOptions::default()).await.expect("watches");
        let writer = client.clone();
        let writing = tokio::spawn(async move {
            for number in 0..300 {
                writer.put(put(&format!("w/{number}"), "")).await.expect("puts");
            }
        });
        let mut got = Vec::new();
        let mut round = 0_u64;
        soon("300 events", async {
            while got.len() < 300 {
                match stream.take().expect("no error") {
                    Some(batch) => got.extend(batch.events.into_iter().map(|event| event.kv.key)),
                    None => {
                        round += 1;
                        let wait_max = Duration::from_micros(round * 7919 % 3000);
                        let _ = tokio::time::timeout(wait_max, stream.ready()).await;
                    }
                }
            }
        })
        .await;
        let expected: Vec<Bytes> = (0..300).map(|number| text(&format!("w/{number}"))).collect();
        assert_eq!(got, expected);
        writing.await.expect("no panic");
        stream.stop();
        assert!(stream.done().expect("no fork"));
        eventually("the stream at the store is closed", async || {
            (client.watch_stream_count() == 0).then_some(())
        })
        .await;
    }

    async fn locks_time_out_fence_writes_and_report_their_loss(server) {
        let client = client(&server);
        let a = session(&client).await;
        let b = session(&client).await;
        let lock = |session: &Session| session.mutex("m/x".into(), MutexOptions::default()).expect("no fork");
        let first = lock(&a).lock(None, 0).await.expect("locks");
        assert_eq!(lock(&b).try_lock().await.expect_err("is taken").code, "WOULD_BLOCK");
        let late = lock(&b).lock(Some(Duration::from_millis(50)), 0).await.expect_err("is taken");
        assert_eq!((late.code.as_str(), late.retryable, late.maybe_applied), ("DEADLINE_EXCEEDED", true, false));
        eventually("the waiter leaves the queue", async || {
            (count(&client, "m/x/").await == 1).then_some(())
        })
        .await;

        let txn = || Txn::new().and_then(put("cursor", "1"));
        first.commit(txn()).await.expect("is held");
        let waiting = { let first = first.clone(); tokio::spawn(async move { first.lost().await }) };
        let next = { let mutex = lock(&b); tokio::spawn(async move { mutex.lock(None, 0).await }) };
        assert!(first.release().await.expect("unlocks"));
        assert!(!first.release().await.expect("does nothing"));
        assert_eq!(soon("the end", waiting).await.expect("no panic"), Ok(None), "not lost, but released");
        assert_eq!(first.commit(txn()).await.expect_err("was released").code, "NOT_HELD");
        let second = soon("the lock", next).await.expect("no panic").expect("locks");
        let token = second.token().expect("no fork");
        assert!(token.revision > first.token().expect("no fork").revision);

        client.delete(Delete::new(token.key)).await.expect("deletes");
        let why = soon("the loss", second.lost()).await.expect("no fork").expect("was lost");
        assert_eq!(why.code, "NOT_HELD");
        assert_eq!(second.commit(txn()).await.expect_err("is lost").code, "NOT_HELD");

        let third = lock(&a).lock(None, 0).await.expect("locks");
        drop(third.clone());
        assert_eq!(count(&client, "m/x/").await, 1, "a clone is the same guard");
        drop(third);
        eventually("the dropped guard is released", async || (count(&client, "m/x/").await == 0).then_some(()))
            .await;
    }

    async fn a_lock_acquired_by_an_aborted_call_is_released(server) {
        let client = client(&server);
        let session = session(&client).await;
        let mutex = session.mutex("m/y".into(), MutexOptions::default()).expect("no fork");
        // The delay follows the duration of a call on this machine, so that calls are aborted around their end.
        let mut delay = Duration::ZERO;
        let mut delivered = 0;
        let mut aborted = 0;
        while delivered < 30 || aborted < 30 {
            // Spawn the call as a language binding would, so that it can complete without its result ever being
            // collected.
            let mutex = mutex.clone();
            let task = tokio::spawn(async move { mutex.lock(None, 0).await });
            // The timers of tokio are too coarse for a fast store.
            tokio::task::block_in_place(|| std::thread::sleep(delay));
            task.abort();
            if task.await.is_ok() {
                delivered += 1;
                delay /= 2;
            } else {
                aborted += 1;
                delay += delay / 4 + Duration::from_micros(20);
                assert!(delay < HANG_TIMEOUT / 4, "an aborted call has kept the lock");
            }
        }
        eventually("an empty queue", async || (count(&client, "m/y/").await == 0).then_some(())).await;
        soon("the lock", mutex.lock(None, 0)).await.expect("is free");
    }

    async fn leaders_are_elected_and_observed(server) {
        let client = client(&server);
        let a = session(&client).await;
        let b = session(&client).await;
        let observer = client.observe("e/x".into()).await.expect("observes");
        assert!(matches!(next!(observer), LeaderEvent::Vacant { .. }));
        let election = a.election("e/x".into()).expect("no fork");
        let leader = election.campaign(text("a"), None, None).await.expect("leads");
        let LeaderEvent::Elected(seen) = next!(observer) else { panic!("expected Elected") };
        assert_eq!((&seen.value[..], seen.token), (&b"a"[..], leader.token().expect("no fork").revision));
        let rival = b.election("e/x".into()).expect("no fork");
        let late = rival.campaign(text("b"), Some(Duration::from_millis(50)), None).await.expect_err("a is leader");
        assert_eq!(late.code, "DEADLINE_EXCEEDED");
        // The rival leaves in the background, and its key may not exist yet. Its put and delete take two revisions.
        eventually("the rival to leave the queue", async || {
            let revision = client.get(Get::prefix("e/x/")).await.expect("reads").header.revision;
            (revision >= seen.token + 2).then_some(())
        })
        .await;
        leader.proclaim(text("a2")).await.expect("leads");
        assert!(matches!(next!(observer), LeaderEvent::Updated(seen) if seen.value == "a2"));
        leader.check().expect("leads");
        assert!(leader.release().await.expect("resigns"));
        assert_eq!(leader.check().expect_err("was resigned").code, "NOT_LEADER");
        assert_eq!(leader.proclaim(text("a3")).await.expect_err("was resigned").code, "NOT_LEADER");
        assert_eq!(leader.lost().await, Ok(None));
        assert!(matches!(next!(observer), LeaderEvent::Vacant { .. }));
        drop(rival.campaign(text("b"), None, None).await.expect("leads"));
        assert!(matches!(next!(observer), LeaderEvent::Elected(seen) if seen.value == "b"));
        assert!(matches!(next!(observer), LeaderEvent::Vacant { .. }));
    }

    async fn a_session_reports_its_state_and_its_loss(server) {
        let client = client(&server);
        let session = session(&client).await;
        let states = session.watch_state().expect("no fork");
        assert_eq!(next!(states), SessionState::Active);
        session.check().expect("the session is active");
        assert!(client.lease_revoke(session.lease().expect("no fork")).await.expect("revokes"));
        let why = soon("the end", session.lost()).await.expect("no fork");
        assert_eq!(why.code, "SESSION_LOST");
        assert_eq!(next!(states), SessionState::Lost(LostReason::LeaseGone));
        assert!(next_or_done(&states).await.is_none());
        assert_eq!(session.check().expect_err("is lost").code, "SESSION_LOST");
        let short = SessionOptions { ttl: Some(Duration::from_secs(1)), allow_short_ttl: false };
        assert_eq!(client.session(short).await.expect_err("is too short").code, "INVALID_ARGUMENT");
    }

    async fn services_register_and_are_found(server) {
        let client = client(&server);
        let registry = client.registry("prod".into(), String::new());
        let changes = registry.subscribe("users".into()).await.expect("subscribes");
        assert!(matches!(next!(changes), ServiceEvent::Snapshot { instances, .. } if instances.is_empty()));
        let balancer = registry.balancer("users".into(), Policy::RoundRobin).await.expect("balances");
        assert_eq!(balancer.pick(None).expect_err("is empty").code, "NO_INSTANCES");

        let instance = || Instance::new("users", "127.0.0.1:8080").id("one");
        let options = RegisterOptions::default();
        let registration = registry.register(instance(), options, None).await.expect("registers");
        assert_eq!(registration.id().expect("no fork"), "one");
        let ServiceEvent::Delta { added, .. } = next!(changes) else { panic!("nothing was added") };
        assert_eq!(added[0].addr(), "127.0.0.1:8080");
        let elsewhere = Instance::new("users", "127.0.0.1:8081").id("one");
        let taken = registry.register(elsewhere, options, None).await.expect_err("is taken");
        assert_eq!(taken.code, "ALREADY_REGISTERED");
        let pick = eventually("an instance to pick", async || balancer.pick(None).ok()).await;
        assert_eq!(pick.instance().expect("no fork").id, "one");
        pick.finish(true, None).expect("no fork");

        let draining = {
            let registration = registration.clone();
            tokio::spawn(async move { registration.drain(Duration::from_secs(3600)).await })
        };
        let ServiceEvent::Delta { updated, .. } = next!(changes) else { panic!("nothing changed") };
        assert_eq!(updated[0].health, Health::Draining);
        soon("the end", registration.deregister()).await.expect("deregisters");
        soon("the end of draining", draining).await.expect("no panic").expect("ends early");
        let ServiceEvent::Delta { removed, .. } = next!(changes) else { panic!("nothing was removed") };
        assert_eq!(removed[0].id, "one");
        registration.deregister().await.expect("does nothing");
        assert_eq!(registration.set_health(Health::Up).expect_err("is deregistered").code, "CLOSED");

        drop(registry.register(instance(), options, None).await.expect("registers"));
        assert!(matches!(next!(changes), ServiceEvent::Delta { added, .. } if added.len() == 1));
        assert!(matches!(next!(changes), ServiceEvent::Delta { removed, .. } if removed.len() == 1));
    }

    async fn a_configuration_is_applied_only_if_its_check_accepts_it(server) {
        let client = client(&server);
        let folder = tempfile::tempdir().expect("a temporary directory");
        let config = client.config("gw".into());
        let set = |path: &str, value: &str| vec![(path.to_owned(), Some(text(value)))];
        let base = client.config("base".into());
        base.publish(set("timeout", "10"), Default::default(), None, None).await.expect("publishes");
        let check = Arc::new(AtMost::default());
        let options = ConfigOptions {
            extends: vec!["base".into()],
            cache_dir: Some(folder.path().to_owned()),
            ..ConfigOptions::default()
        };
        let reader = config.open(options.clone(), Some(check.clone()), None).await.expect("opens");
        let changes = reader.watch().expect("no fork");
        assert_eq!(timeout(next!(changes)), 10);
        config.publish(set("timeout", "500"), Default::default(), None, None).await.expect("publishes");
        assert_eq!(timeout(next!(changes)), 500);
        config.publish(set("timeout", "5000"), Default::default(), None, None).await.expect("publishes");
        let ConfigEventRecord::Rejected { error, .. } = next!(changes) else { panic!("expected Rejected") };
        assert_eq!(error.code, "REJECTED");
        assert!(error.message.contains("too much"), "{error}");
        let state = reader.state().expect("no fork");
        assert_eq!((attached(&state.document), state.source), (500, ConfigSource::Live));
        assert_eq!(check.checked.lock().expect("no panic")[..], [(None, 10), (Some(10), 500), (Some(500), 5000)]);
        reader.stop();
        assert_eq!(reader.current().expect_err("was stopped").code, "CLOSED");

        let refused = config.open(ConfigOptions::default(), Some(Arc::new(Never)), None).await.expect_err("is refused");
        assert_eq!(refused.code, "REJECTED");
        server.kill();
        let offline = ConfigOptions { initial_timeout: Some(Duration::from_millis(100)), ..options };
        let reader = config.open(offline, Some(check), None).await.expect("opens from the disk");
        let state = reader.state().expect("no fork");
        assert_eq!((attached(&state.document), state.source), (500, ConfigSource::DiskCache));
    }

    async fn a_forked_child_can_use_the_client_but_no_other_inherited_object(server) {
        let client = client(&server);
        let session = session(&client).await;
        let mutex = session.mutex("m/f".into(), MutexOptions::default()).expect("no fork");
        let guard = mutex.lock(None, 0).await.expect("locks");
        let watch = client.watch(Keys::all(), WatchOptions::default()).await.expect("watches");
        // SAFETY: the child only uses functions that are allowed after a fork, and exits without returning from here.
        let pid = unsafe { libc::fork() };
        if pid == 0 {
            let foreign = |error: Option<BridgeError>| error.is_some_and(|error| error.code == "FORKED");
            let child = || {
                let mut ok = foreign(session.check().err()) && foreign(guard.check().err());
                ok &= foreign(watch.take().err()) && foreign(block_on(mutex.lock(None, 0)).err());
                ok &= block_on(client.put(put("child", "1"))).is_ok();
                ok &= block_on(client.session(SessionOptions::default())).is_ok();
                drop((session, mutex, guard, watch, client));
                ok
            };
            let ok = std::panic::catch_unwind(std::panic::AssertUnwindSafe(child)).unwrap_or(false);
            // SAFETY: exits the child process at once.
            unsafe { libc::_exit(i32::from(!ok)) };
        }
        let mut status = -1;
        // SAFETY: `pid` is a child of this process, and the pointer is to a local variable.
        let waited = soon("the child", tokio::task::spawn_blocking(move || unsafe {
            libc::waitpid(pid, &raw mut status, 0);
            status
        }))
        .await
        .expect("no panic");
        assert_eq!(waited, 0, "a check failed in the child");
        guard.check().expect("the parent still holds the lock");
        assert_eq!(count(&client, "child").await, 1);
        assert_eq!(count(&client, "m/f/").await, 1);
    }
}

async fn next_or_done(stream: &StateStream) -> Option<SessionState> {
    loop {
        if let Some(state) = stream.take().expect("no error") {
            return Some(state);
        }
        if stream.done().expect("no fork") {
            return None;
        }
        soon("a state", stream.ready()).await.expect("no fork");
    }
}

/// Accepts a configuration if its timeout is at most 1000, and uses that timeout as the attachment.
#[derive(Debug, Default)]
struct AtMost {
    checked: Mutex<Vec<(Option<u64>, u64)>>,
}

fn parse(document: &ConfigDocument) -> u64 {
    document
        .json
        .split(|c: char| !c.is_ascii_digit())
        .find_map(|digits| digits.parse().ok())
        .expect("a number")
}

fn attached(document: &ConfigDocument) -> u64 {
    let attachment = document.attachment.as_ref().expect("was attached");
    attachment.downcast_ref::<AtomicU64>().expect("is a number").load(Ordering::Relaxed)
}

fn timeout(event: ConfigEventRecord) -> u64 {
    match event {
        ConfigEventRecord::Changed { new, .. } => attached(&new),
        other => panic!("{other:?}"),
    }
}

impl ConfigCheck for AtMost {
    fn check(&self, candidate: Candidate) {
        let new = parse(&candidate.document());
        let old = candidate.old().as_ref().map(attached);
        self.checked.lock().expect("no panic").push((old, new));
        // Answers from another thread, as the event loop of a single-threaded language would.
        std::thread::spawn(move || {
            if new > 1000 {
                candidate.reject(format!("{new} is too much"));
            } else {
                candidate.accept(Some(Arc::new(AtomicU64::new(new))));
            }
        });
    }
}

/// Drops the candidate without an answer.
#[derive(Debug)]
struct Never;

impl ConfigCheck for Never {
    fn check(&self, _: Candidate) {}
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    struct Unpark(std::thread::Thread);
    impl std::task::Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Arc::new(Unpark(std::thread::current())).into();
    let mut future = std::pin::pin!(future);
    loop {
        match future.as_mut().poll(&mut std::task::Context::from_waker(&waker)) {
            std::task::Poll::Ready(output) => return output,
            std::task::Poll::Pending => std::thread::park(),
        }
    }
}

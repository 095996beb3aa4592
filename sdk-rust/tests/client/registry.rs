//! Tests of the service registry against real servers.

#![allow(clippy::print_stderr)]

use std::time::Duration;

use crate::support::{self, eventually, soon};
use folkmoot_client::recipes::registry::{
    Health, Instance, OnConflict, Outcome, Policy, RegistrationEvent, ServiceEvent, Subscription,
};
use folkmoot_client::{Access, Client, ErrorKind, Get, KeyValue, Keys, Put};
use folkmoot_harness::Faults;
use folkmoot_proto::etcdserverpb as pb;
use futures_util::StreamExt as _;

/// Waits for the next change. Returns the added, updated and removed instances.
async fn delta(what: &str, subscription: &mut Subscription) -> (Vec<Instance>, Vec<Instance>, Vec<Instance>) {
    loop {
        match soon(what, subscription.next()).await.unwrap() {
            ServiceEvent::Delta { added, updated, removed, resync, .. } => {
                assert!(!resync);
                return (added, updated, removed);
            }
            ServiceEvent::Stale | ServiceEvent::Fresh => {}
            other => panic!("{other:?}"),
        }
    }
}

/// Returns the health and the reason of the next instance that is removed.
async fn last_record(subscription: &mut Subscription) -> (Health, String) {
    loop {
        if let ServiceEvent::Delta { mut removed, .. } = soon("a removal", subscription.next()).await.unwrap()
            && let Some(instance) = removed.pop()
        {
            return (instance.health, instance.reason);
        }
    }
}

on_each! {
    async fn r_17_the_last_record_is_down_exactly_after_a_crash(server) {
        let registry = server.client().await.registry("prod");
        let mut subscription = registry.subscribe("gw").await.unwrap();
        let instance = |health| Instance::new("gw", "h:1").id("a").health(health);
        let register = async |health| registry.register(instance(health)).open().await.unwrap();
        let orderly = (Health::Draining, "shutting down".to_owned());

        register(Health::Down).await.deregister().await.unwrap();
        assert_eq!(last_record(&mut subscription).await, orderly);
        register(Health::Up).await.fail("out of memory").await.unwrap();
        assert_eq!(last_record(&mut subscription).await, (Health::Down, "out of memory".into()));
        let registration = register(Health::Up).await;
        let crash = std::thread::spawn(move || {
            let _registration = registration;
            panic!("on purpose");
        });
        assert!(crash.join().is_err());
        assert_eq!(last_record(&mut subscription).await, (Health::Down, "panicked".into()));

        let group = registry.group(Duration::from_secs(3600)).unwrap();
        group.put(instance(Health::Down)).await.unwrap();
        group.remove("gw", "a").await.unwrap();
        assert_eq!(last_record(&mut subscription).await, orderly);
        group.put(instance(Health::Starting)).await.unwrap();
        group.fail("gw", "a").await.unwrap();
        assert_eq!(last_record(&mut subscription).await, (Health::Down, "not ready yet".into()));
    }

    async fn r_16_the_start_of_a_health_survives_a_new_lease_and_a_new_group(server) {
        let client = server.client().await;
        let registry = client.registry("prod");
        let instance = |service| Instance::new(service, "h:1").id("a").health(Health::Down);
        let state = async |service| {
            let found = registry.resolve(service).await.unwrap().remove(0);
            (found.reason, found.since_ms)
        };

        let mut registration = registry.register(instance("one")).open().await.unwrap();
        let before = state("one").await;
        assert!(before.1 > 0);
        let lease = client.get("services/prod/one/a").await.unwrap().kvs[0].lease;
        client.lease_revoke(lease).await.unwrap();
        soon("the new registration", registration.event()).await.unwrap();
        assert_eq!(state("one").await, before);

        let earlier = r#"{"Addr":"h:1","Metadata":{"health":"DOWN","since_ms":7}}"#;
        client.put("services/prod/two/a", earlier).await.unwrap();
        let group = registry.group(Duration::from_secs(3600)).unwrap();
        group.put(instance("two")).await.unwrap();
        assert_eq!(state("two").await.1, 7);
        registry.set_health("two", "a", Health::Draining).await.unwrap();
        let (reason, since_ms) = state("two").await;
        assert_eq!((reason.as_str(), since_ms >= before.1), ("drained by an operator", true));
    }

    async fn r_1_r_6_an_instance_is_registered_once_and_found(server) {
        let client = server.client().await;
        let registry = client.registry("prod");
        let instance = |port| Instance::new("gw", format!("10.0.0.1:{port}")).id("one").zone("a");
        // These leases cannot expire during the test, so the check at the end proves that they were revoked.
        let lasting = |port| registry.register(instance(port)).ttl(Duration::from_secs(3600));
        let registration = lasting(80).open().await.unwrap();
        let found = registry.resolve("gw").await.unwrap();
        assert_eq!((found.len(), found[0].addr(), found[0].zone.as_str()), (1, "10.0.0.1:80".into(), "a"));
        let error = lasting(81).open().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::AlreadyRegistered);
        let second = lasting(81).on_conflict(OnConflict::Suffix).open().await.unwrap();
        assert_eq!(second.id(), "one-10.0.0.1-81");
        second.deregister().await.unwrap();
        let mut registration = registration;
        let third = lasting(81).on_conflict(OnConflict::Takeover).open().await.unwrap();
        assert_eq!(soon("the conflict", registration.event()).await, Some(RegistrationEvent::Conflict));
        third.deregister().await.unwrap();
        assert!(registry.resolve("gw").await.unwrap().is_empty());
        let leases = async || client.leases().await.unwrap().len();
        eventually("the end of all leases but that of the displaced instance", async || {
            (leases().await <= 1).then_some(())
        })
        .await;
    }

    async fn r_19_a_worker_leaves_no_gap_for_a_sibling_that_is_another_user(server) {
        let anonymous = server.client().await;
        support::create_root(&anonymous).await;
        let auth = anonymous.auth();
        auth.role_add("app").await.unwrap();
        auth.role_grant("app", Keys::prefix("services/"), Access::ReadWrite).await.unwrap();
        auth.user_add("app", Some("secret")).await.unwrap();
        auth.user_grant_role("app", "app").await.unwrap();
        auth.enable().await.unwrap();

        let root = server.root().await;
        let app = Client::builder().endpoints([server.endpoint()]).auth("app", "secret").connect().await.unwrap();
        let register = |client: &Client| client.registry("prod").register(Instance::new("gw", "h:1").id("one")).open();
        let stored = async || root.get("services/prod/gw/one").await.unwrap().kvs.remove(0);
        let _staying = register(&root).await.unwrap();
        let before = stored().await;

        register(&app).await.unwrap().deregister().await.unwrap();

        eventually("the takeover", async || (stored().await.lease == before.lease).then_some(())).await;
        assert_eq!(stored().await.create_revision, before.create_revision);
    }

    async fn r_13_a_group_repairs_its_records_and_its_successor_keeps_a_drain(server) {
        let client = server.client().await;
        let registry = client.registry("prod");
        let instance = |id| Instance::new("gw", "h:1").id(id);
        let stored = async || client.get(Get::prefix("services/")).await.unwrap().kvs;
        let health = async || registry.resolve("gw").await.unwrap()[0].health;
        let [first, second] = [(); 2].map(|()| registry.group(Duration::from_secs(3600)).unwrap());
        for id in ["a", "b", "a"] {
            first.put(instance(id)).await.unwrap();
        }
        let before = stored().await;
        assert_eq!((before[0].lease, before[0].version), (before[1].lease, 1));
        client.delete("services/prod/gw/b").await.unwrap();
        eventually("the deleted record", async || (stored().await.len() == 2).then_some(())).await;

        registry.set_health("gw", "a", Health::Draining).await.unwrap();
        second.put(instance("a").health(Health::Down)).await.unwrap();
        assert_eq!(health().await, Health::Draining);
        let displaced = first.put(instance("a").weight(1)).await.unwrap_err();
        assert_eq!(displaced.kind(), ErrorKind::AlreadyRegistered);
        for id in ["a", "b"] {
            first.remove("gw", id).await.unwrap();
        }
        let after = stored().await;
        assert_eq!((after.len(), after[0].create_revision), (1, before[0].create_revision));
        registry.set_health("gw", "a", Health::Up).await.unwrap();
        assert_eq!(health().await, Health::Down);
    }

    async fn r_2_s_10_a_registration_recovers_from_a_lost_session_and_a_deleted_key(server) {
        let client = server.client().await;
        let registry = client.registry("prod");
        let mut registration = registry.register(Instance::new("gw", "h:1").id("one")).open().await.unwrap();
        let key = "services/prod/gw/one";
        let lease = client.get(key).await.unwrap().kvs[0].lease;
        client.lease_revoke(lease).await.unwrap();
        let event = soon("the second session", async {
            loop {
                // The registration may see its key deleted before it detects that its session is lost.
                if let Some(RegistrationEvent::Reregistered { epoch }) = registration.event().await {
                    break epoch;
                }
            }
        }).await;
        assert_eq!(event, 2);
        let kv = client.get(key).await.unwrap().kvs[0].clone();
        assert_ne!(kv.lease, lease);
        client.delete(key).await.unwrap();
        eventually("the key", async || (client.get(key).await.unwrap().count == 1).then_some(())).await;
        registration.deregister().await.unwrap();
        assert_eq!(client.get(key).await.unwrap().count, 0);
    }

    async fn r_2_registration_events_convert_into_a_stream(server) {
        let registry = server.client().await.registry("prod");
        let instance = |address| Instance::new("gw", address).id("one");
        let mut registration = registry.register(instance("h:1")).open().await.unwrap();
        let events = registration.events().into_stream();
        let other = registry.register(instance("h:2")).on_conflict(OnConflict::Takeover).open().await.unwrap();
        assert_eq!(soon("the end", events.collect::<Vec<_>>()).await, [RegistrationEvent::Conflict]);
        other.deregister().await.unwrap();
    }

    async fn r_2_the_events_of_a_registration_end_with_its_client(server) {
        let client = server.client().await;
        let register = client.registry("prod").register(Instance::new("gw", "h:1"));
        let mut registration = register.ttl(Duration::from_secs(1)).open().await.unwrap();
        let events = registration.events().into_stream();
        client.close();
        soon("the end", events.collect::<Vec<_>>()).await;
    }

    async fn r_2_a_registration_rereads_its_record_after_a_compaction(server) {
        let direct = server.client().await;
        let proxy = server.proxy().await;
        let client = Client::connect([proxy.endpoint()]).await.unwrap();
        let instance = Instance::new("gw", "h:1").id("one");
        let registration =
            client.registry("prod").register(instance).ttl(Duration::from_secs(60)).open().await.unwrap();
        let key = "services/prod/gw/one";
        // Run twice, to also cover the watch that the registration restarts after re-reading its record.
        for _ in 0..2 {
            proxy.set(Faults::CUT);
            eventually("the disconnect", async || (proxy.connection_count() == 0).then_some(())).await;
            let kv = direct.get(key).await.unwrap().kvs[0].clone();
            let draining = String::from_utf8(kv.value.to_vec()).unwrap().replace("\"UP\"", "\"MAINTENANCE\"");
            direct.put_with(Put::new(key, draining).lease(kv.lease)).await.unwrap();
            let revision = direct.put("other", "").await.unwrap().header.revision;
            direct.compact(revision, false).await.unwrap();
            proxy.set(Faults::NONE);
            // The registration adopts the edit when it re-reads the record, and adds the reason.
            let registry = direct.registry("prod");
            eventually("the reason", async || {
                (registry.resolve("gw").await.unwrap()[0].reason == "set by an operator").then_some(())
            })
            .await;
            registry.set_health("gw", "one", Health::Up).await.unwrap();
        }
        proxy.set(Faults::CUT);
        eventually("the disconnect", async || (proxy.connection_count() == 0).then_some(())).await;
        direct.delete(key).await.unwrap();
        let revision = direct.put("other", "").await.unwrap().header.revision;
        direct.compact(revision, false).await.unwrap();
        proxy.set(Faults::NONE);
        eventually("the key", async || (direct.get(key).await.unwrap().count == 1).then_some(())).await;
        registration.deregister().await.unwrap();
    }

    async fn r_4_r_5_subscribers_see_an_instance_register_drain_and_deregister(server) {
        let client = server.client().await;
        let registry = client.registry("prod");
        client.put("services/prod/gw/foreign", r#"{"Op":0,"Addr":"h:9"}"#).await.unwrap();
        client.put("services/prod/gw/nonsense", "x").await.unwrap();
        let mut subscription = registry.subscribe("gw").await.unwrap();
        let ServiceEvent::Snapshot { instances, .. } = subscription.next().await.unwrap() else { panic!() };
        assert_eq!((instances.len(), instances[0].addr()), (1, "h:9".into()));
        assert_eq!(subscription.skipped(), 1);
        let registration = registry.register(Instance::new("gw", "h:1").id("one")).open().await.unwrap();
        assert_eq!(delta("the instance", &mut subscription).await.0[0].id, "one");
        registration.drain(Duration::from_millis(10)).await.unwrap();
        assert_eq!(delta("the draining", &mut subscription).await.1[0].health, Health::Draining);
        registration.deregister().await.unwrap();
        assert_eq!(delta("the end", &mut subscription).await.2[0].id, "one");
    }

    async fn r_4_a_drain_by_an_operator_survives_health_checks_and_reregistration(server) {
        let client = server.client().await;
        let registry = client.registry("prod");
        // The health check reports `Up`, which must not override `Draining`.
        let mut registration = registry
            .register(Instance::new("gw", "h:1").id("one"))
            .health(async || Health::Up)
            .await
            .unwrap();
        let health = async |wanted: Health| {
            eventually("the health", async || {
                let instances = registry.resolve("gw").await.unwrap();
                instances.iter().any(|one| one.id == "one" && one.health == wanted).then_some(())
            })
            .await;
        };
        client.registry("prod").set_health("gw", "one", Health::Draining).await.unwrap();
        health(Health::Draining).await;
        // Re-registering must preserve the status set by the operator, even though this process never wrote it.
        let key = "services/prod/gw/one";
        let lease = client.get(key).await.unwrap().kvs[0].lease;
        client.lease_revoke(lease).await.unwrap();
        let event = soon("the new registration", registration.event()).await;
        assert_eq!(event, Some(RegistrationEvent::Reregistered { epoch: 2 }));
        health(Health::Draining).await;
        assert_ne!(client.get(key).await.unwrap().kvs[0].lease, lease);
        registry.set_health("gw", "one", Health::Up).await.unwrap();
        health(Health::Up).await;
        // The process's own reports apply again.
        registration.set_health(Health::Degraded);
        health(Health::Degraded).await;
        registration.deregister().await.unwrap();
        let none = registry.set_health("gw", "one", Health::Up).await.unwrap_err();
        assert_eq!(none.kind(), ErrorKind::NotFound, "{none}");
        client.put(key, r#"{"Op":0,"Addr":"h:9","Metadata":"text"}"#).await.unwrap();
        let foreign = registry.set_health("gw", "one", Health::Up).await.unwrap_err();
        assert_eq!(foreign.kind(), ErrorKind::FailedPrecondition, "{foreign}");
    }

    async fn r_4_draining_is_published_and_waits_for_the_grace_period(server) {
        let proxy = server.proxy().await;
        let direct = server.client().await;
        let client = support::client(&proxy.endpoint()).await;
        let registration =
            client.registry("prod").register(Instance::new("gw", "h:1").id("one")).open().await.unwrap();
        proxy.set(Faults::CUT);
        let draining = tokio::spawn(async move { registration.drain(Duration::from_secs(60)).await });
        proxy.set(Faults::NONE);
        eventually("the draining", async || {
            let instances = direct.registry("prod").resolve("gw").await.unwrap();
            (instances[0].health == Health::Draining).then_some(())
        })
        .await;
        assert!(!draining.is_finished(), "the drain period has not elapsed");
        draining.abort();
        eventually("the removal of the dropped registration", async || {
            direct.registry("prod").resolve("gw").await.unwrap().is_empty().then_some(())
        })
        .await;
    }

    async fn r_5_a_subscription_converts_into_a_stream(server) {
        let client = server.client().await;
        let registry = client.registry("prod");
        let mut events = registry.subscribe("gw").await.unwrap().into_stream();
        let first = soon("the list", events.next()).await.unwrap().unwrap();
        assert!(matches!(first, ServiceEvent::Snapshot { instances, .. } if instances.is_empty()));
        let registration = registry.register(Instance::new("gw", "h:1").id("one")).open().await.unwrap();
        loop {
            if let ServiceEvent::Delta { added, .. } = soon("the instance", events.next()).await.unwrap().unwrap() {
                assert_eq!(added[0].id, "one");
                break;
            }
        }
        registration.deregister().await.unwrap();
    }

    async fn r_5_a_filtered_subscription_adds_and_removes_instances_as_they_change(server) {
        let registry = server.client().await.registry("prod");
        let instance = |id: &str| Instance::new("gw", "h:1").id(id);
        let down = registry.register(instance("down").health(Health::Down)).open().await.unwrap();
        let up = |instance: &Instance| instance.health == Health::Up;
        let mut subscription = registry.subscribe_where("gw", up).await.unwrap();
        let first = subscription.next().await.unwrap();
        assert!(matches!(first, ServiceEvent::Snapshot { instances, .. } if instances.is_empty()));
        let one = registry.register(instance("one")).open().await.unwrap();
        assert_eq!(delta("the instance", &mut subscription).await.0[0].id, "one");
        one.set_health(Health::Draining);
        assert_eq!(delta("the draining", &mut subscription).await.2[0].id, "one");
        assert!(subscription.instances().is_empty());
        // There is no event for an instance that the filter has never accepted.
        down.deregister().await.unwrap();
        one.set_health(Health::Up);
        assert_eq!(delta("the return", &mut subscription).await.0[0].id, "one");
        assert_eq!(subscription.skipped(), 0);
        one.deregister().await.unwrap();
    }

    async fn r_5_the_last_known_instances_stay_while_the_store_is_unreachable(server) {
        let proxy = server.proxy().await;
        let direct = server.client().await;
        let client = support::client(&proxy.endpoint()).await;
        let one = direct.registry("prod").register(Instance::new("gw", "h:1").id("one")).open().await.unwrap();
        let balancer = client.registry("prod").balancer("gw", Policy::RoundRobin).await.unwrap();
        let mut subscription = client.registry("prod").subscribe("gw").await.unwrap();
        subscription.next().await.unwrap();
        proxy.set(Faults::CUT);
        while soon("staleness", subscription.next()).await.unwrap() != ServiceEvent::Stale {}
        assert_eq!(balancer.pick().unwrap().addr(), "h:1");
        let two = direct.registry("prod").register(Instance::new("gw", "h:2").id("two")).open().await.unwrap();
        one.deregister().await.unwrap();
        // After the compaction, the subscription can report only the net difference.
        let revision = direct.get("x").await.unwrap().header.revision;
        direct.compact(revision, true).await.unwrap();
        assert_eq!(balancer.pick().unwrap().addr(), "h:1");
        proxy.set(Faults::NONE);
        loop {
            if let ServiceEvent::Delta { added, removed, .. } = soon("the difference", subscription.next()).await.unwrap() {
                assert!(added.iter().any(|instance| instance.id == "two") || removed.iter().any(|instance| instance.id == "one"));
                break;
            }
        }
        eventually("the other instance", async || {
            balancer.pick().is_ok_and(|pick| pick.addr() == "h:2").then_some(())
        }).await;
        two.deregister().await.unwrap();
    }

    async fn r_5_a_balancer_resumes_when_its_permission_is_restored(server) {
        let anonymous = server.client().await;
        support::create_root(&anonymous).await;
        let known = server.root().await;
        let one = known.registry("prod").register(Instance::new("gw", "h:1").id("one")).open().await.unwrap();
        let proxy = server.proxy().await;
        let client = support::client(&proxy.endpoint()).await;
        let balancer = client.registry("prod").balancer("gw", Policy::RoundRobin).await.unwrap();
        anonymous.auth().enable().await.unwrap();
        known.get("k").await.unwrap();
        // Permissions are checked when a watch starts, so force it to restart.
        proxy.interrupt().await;
        support::watch_retries(std::slice::from_ref(&proxy)).await;
        let two = known.registry("prod").register(Instance::new("gw", "h:2").id("two")).open().await.unwrap();
        one.deregister().await.unwrap();
        assert_eq!(balancer.pick().unwrap().addr(), "h:1", "the last known instance");
        known.auth().disable().await.unwrap();
        eventually("the other instance", async || {
            balancer.pick().is_ok_and(|pick| pick.addr() == "h:2").then_some(())
        }).await;
        two.deregister().await.unwrap();
    }

    async fn lb_6_picks_are_spread_and_failing_instances_are_ejected(server) {
        let client = server.client().await;
        let registry = client.registry("prod");
        let none = registry.balancer("gw", Policy::P2c).await.unwrap();
        let error = none.pick().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NoInstances);
        let mut registrations = Vec::new();
        for n in 0..3 {
            let instance = Instance::new("gw", format!("h{n}:1")).id(format!("{n}"));
            registrations.push(registry.register(instance).open().await.unwrap());
        }
        let balancer = registry.balancer("gw", Policy::RoundRobin).await.unwrap();
        let mut picked: Vec<String> = (0..3).map(|_| balancer.pick().unwrap().addr()).collect();
        picked.sort();
        assert_eq!(picked, ["h0:1", "h1:1", "h2:1"]);
        for _ in 0..15 {
            let pick = balancer.pick().unwrap();
            let outcome = if pick.addr() == "h1:1" { Outcome::Failure } else { Outcome::Success };
            pick.done_with(outcome, Duration::from_millis(1));
        }
        assert!((0..10).all(|_| balancer.pick().unwrap().addr() != "h1:1"));
        registrations[0].set_health(Health::Down);
        eventually("a single usable instance", async || {
            (0..4).all(|_| balancer.pick().unwrap().addr() == "h2:1").then_some(())
        }).await;
    }

    async fn r_4_an_operator_drains_the_instance_of_another_process(server) {
        let client = server.client().await;
        let operator = server.client().await;
        let mut registration = client.registry("prod").register(Instance::new("gw", "h:1").id("one").zone("a")).open().await.unwrap();
        let key = "services/prod/gw/one";
        let before = client.get(key).await.unwrap().kvs[0].clone();
        let registry = operator.registry("prod");
        registry.set_health("gw", "one", Health::Draining).await.unwrap();
        let after = client.get(key).await.unwrap().kvs[0].clone();
        assert_eq!((after.lease, after.create_revision), (before.lease, before.create_revision));
        let found = registry.resolve("gw").await.unwrap();
        assert_eq!((found.len(), found[0].health, found[0].zone.as_str()), (1, Health::Draining, "a"));
        // Setting the same health again changes nothing.
        registry.set_health("gw", "one", Health::Draining).await.unwrap();
        assert_eq!(client.get(key).await.unwrap().kvs[0].mod_revision, after.mod_revision);
        // The owner's report is stored, and applies only after the drain.
        registration.set_health(Health::Degraded);
        eventually("the report", async || {
            (client.get(key).await.unwrap().kvs[0].mod_revision > after.mod_revision).then_some(())
        }).await;
        assert_eq!(registry.resolve("gw").await.unwrap()[0].health, Health::Draining);
        registry.set_health("gw", "one", Health::Up).await.unwrap();
        eventually("the health set by the owner", async || {
            (registry.resolve("gw").await.unwrap()[0].health == Health::Degraded).then_some(())
        }).await;
        let mut events = registration.events();
        registration.deregister().await.unwrap();
        assert_eq!(soon("the end", events.next()).await, None, "no conflict was seen");
        assert_eq!(client.get(key).await.unwrap().count, 0);
        let error = registry.set_health("gw", "one", Health::Up).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::NotFound, "{error}");
        for (service, id) in [("gw", ""), ("gw", "a/b"), ("a/b", "one")] {
            let error = registry.set_health(service, id, Health::Up).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidArgument);
        }
        client.put(key, "x").await.unwrap();
        let error = registry.set_health("gw", "one", Health::Up).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::FailedPrecondition, "{error}");
    }

    async fn r_2_a_record_moves_to_a_new_lease_after_an_outage_without_being_deleted(server) {
        let client = server.client().await;
        let ttl = Duration::from_secs(10);
        let mut registrations = Vec::new();
        for port in 1..=20 {
            let instance = Instance::new("gw", format!("h:{port}"));
            registrations.push(client.registry("prod").register(instance).ttl(ttl).open().await.unwrap());
        }
        let later = client.session().ttl(ttl + ttl / 2).open().await.unwrap();
        let records = async || client.get(Get::prefix("services/")).await.unwrap().kvs;
        let before = records().await;
        server.kill();
        soon("the loss of all sessions", later.lost()).await;
        server.restart();
        for registration in &mut registrations {
            soon("the new session", registration.event()).await.unwrap();
        }
        let created = |kvs: &[KeyValue]| kvs.iter().map(|kv| kv.create_revision).collect::<Vec<_>>();
        assert_eq!(created(&records().await), created(&before));
    }

    async fn r_2_a_record_keeps_its_old_lease_while_the_store_is_full(server) {
        let client = server.client().await;
        let registry = client.registry("prod");
        let ttl = Duration::from_secs(3);
        let register = |id| registry.register(Instance::new("gw", "h:1").id(id)).ttl(ttl).open();
        let mut staying = register("staying").await.unwrap();
        let leaving = register("leaving").await.unwrap();
        let records = async || client.get(Get::prefix("services/")).await.unwrap().kvs;
        let before = records().await;

        // This lease is not renewed, so its end shows that the TTL of the records has passed.
        let control = client.session().ttl(ttl + Duration::from_secs(1)).allow_short_ttl().open().await.unwrap();
        let control_lease = control.lease();
        control.detach();
        let action = pb::alarm_request::AlarmAction::Activate.into();
        let full = pb::AlarmRequest { action, member_id: 1, alarm: pb::AlarmType::Nospace.into() };
        client.messages().alarm(full).await.unwrap();
        server.kill();
        tokio::time::sleep(ttl).await;
        server.restart();

        let has_expired = async || matches!(client.lease_ttl(control_lease, false).await, Ok(None)).then_some(());
        eventually("the end of the TTL", has_expired).await;
        assert_eq!(records().await, before);
        leaving.deregister().await.unwrap();
        assert_eq!(records().await, before[1..]);

        client.alarm_disarm(client.alarms().await.unwrap().remove(0)).await.unwrap();
        soon("the new session", staying.event()).await.unwrap();
        assert_eq!(records().await[0].create_revision, before[1].create_revision);
    }

    async fn r_9_an_edited_record_gets_its_lease_back_or_is_not_healthy(server) {
        let client = server.client().await;
        let registry = client.registry("prod");
        let register = || registry.register(Instance::new("gw", "h:1").id("one")).open();
        let registration = register().await.unwrap();
        let key = "services/prod/gw/one";
        let record = String::from_utf8(client.get(key).await.unwrap().kvs[0].value.to_vec()).unwrap();
        let edited = record.replace(r#""weight":100"#, r#""weight":5"#).replace(r#""UP""#, r#""DRAINING""#);
        for value in [&*edited, "{", r#"{"Addr":"h:1"}"#] {
            client.put(key, value).await.unwrap();
            eventually("the lease", async || (client.get(key).await.unwrap().kvs[0].lease != 0).then_some(())).await;
            let found = registry.resolve("gw").await.unwrap();
            assert_eq!((found[0].health, found[0].weight), (Health::Draining, 5), "{value}");
        }
        registration.deregister().await.unwrap();
        client.put(key, record).await.unwrap();
        assert_eq!(registry.resolve("gw").await.unwrap()[0].health, Health::Down);
        let error = registry.set_health("gw", "one", Health::Up).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::FailedPrecondition);
        register().await.expect("an orphaned record does not block its id");
    }

    async fn an_invalid_instance_is_rejected(server) {
        let registry = server.client().await.registry("prod");
        for instance in [Instance::new("", "h:1"), Instance::new("a/b", "h:1"), Instance::new("a", "")] {
            assert_eq!(registry.register(instance).open().await.unwrap_err().kind(), ErrorKind::InvalidArgument);
        }
        assert_eq!(registry.resolve("a/b").await.unwrap_err().kind(), ErrorKind::InvalidArgument);
        let elsewhere = server.client().await.registry("team/prod").register(Instance::new("a", "h:1"));
        assert_eq!(elsewhere.open().await.unwrap_err().kind(), ErrorKind::InvalidArgument);
    }
}

#[test]
fn c_9_a_blocking_health_check_does_not_delay_keepalives() {
    for kind in support::kinds() {
        let server = support::Server::start(kind);
        // Run outside tokio, so that there is no caller runtime for the health checks to use.
        futures_executor::block_on(async {
            let client = server.client().await;
            let registry = client.registry("prod");
            let session = client.session().ttl(Duration::from_secs(5)).open().await.unwrap();
            // Longer than the TTL, even if a keepalive is sent just before the checks begin.
            let long = session.ttl() + Duration::from_secs(1);
            let (over, ended) = std::sync::mpsc::channel();
            let mut registrations = Vec::new();
            // Register enough blocking health checks to occupy every keepalive thread.
            for id in ["one", "two"] {
                let over = over.clone();
                let check = move || {
                    std::thread::sleep(long);
                    // Later checks finish after the receiver has been dropped.
                    let _ = over.send(());
                    std::future::ready(Health::Up)
                };
                let instance = Instance::new("gw", "h:1").id(id);
                registrations.push(registry.register(instance).health(check).await.unwrap());
            }
            for _ in &registrations {
                ended.recv().unwrap();
            }
            session.check().expect("the session was renewed meanwhile");
            for registration in registrations {
                registration.deregister().await.unwrap();
            }
        });
    }
}

//! Tests of readers against content that no recipe would write.

use folkmoot_client::recipes::registry::{Instance, Subscription};
use folkmoot_client::unstable::{Pages, is_over_limit, limit_reads};
use folkmoot_client::{Client, Delete, ErrorKind, Keys, Put, Txn};
use folkmoot_harness::Kind;
use serde_json::json;

use crate::support::{Server, create_root, eventually, soon};

const SMALL: &str = r#"{"Addr":"h:1"}"#;

async fn until_known(subscription: &mut Subscription, id: &str) {
    while !subscription.instances().iter().any(|instance| instance.id == id) {
        soon("the instance", subscription.next()).await.unwrap();
    }
}

async fn fill(client: &Client, prefix: &str, count: usize, value: &str) {
    for index in 0..count {
        client.put(format!("{prefix}{index:03}"), value).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_that_floods_unrelated_prefixes_evicts_no_record_of_another_user() {
    const VIEW_BYTES: usize = 128 << 10;
    const SERVICES: usize = 40;
    let server = Server::start(Kind::Folkmoot);
    let anonymous = server.client().await;
    create_root(&anonymous).await;
    anonymous.auth().user_add("flood", Some("secret")).await.unwrap();
    anonymous.auth().user_grant_role("flood", "root").await.unwrap();
    anonymous.auth().enable().await.unwrap();
    let flood =
        Client::builder().endpoints([server.endpoint()]).auth("flood", "secret").connect().await.unwrap();
    let team = server.root().await;
    let registry = team.with_view_limit(VIEW_BYTES).registry("n");
    let mut early = registry.subscribe_all().await.unwrap();

    // The team has both the heaviest prefix and the youngest services.
    for letter in 'a'..='z' {
        fill(&flood, &format!("services/n/{letter}job/"), 10, SMALL).await;
    }
    for service in 1..=SERVICES {
        team.put(format!("services/n/pay-{service}/pay-{service}"), SMALL).await.unwrap();
    }
    until_known(&mut early, &format!("pay-{SERVICES}")).await;

    for subscription in [&early, &registry.subscribe_all().await.unwrap()] {
        let kept = subscription.instances().iter().filter(|instance| instance.id.starts_with("pay")).count();
        assert_eq!(kept, SERVICES);
        assert!(subscription.skipped() > 0);
    }
}

on_each! {
    async fn oversized_records_are_skipped_in_a_snapshot_a_change_and_one_huge_revision(server) {
        let client = server.client().await;
        let registry = client.registry("n");
        let mut early = registry.subscribe_all().await.unwrap();
        let record = json!({ "Addr": "h:1", "Metadata": { "tags": vec![0; 700_000] } }).to_string();
        fill(&client, "services/n/s/", 16, &record).await;
        client.put("services/n/s/one", SMALL).await.unwrap();
        until_known(&mut early, "one").await;
        for subscription in [&early, &registry.subscribe("s").await.unwrap()] {
            assert_eq!((subscription.instances().len(), subscription.skipped()), (1, 16));
        }

        let rewrites = (0..16).map(|index| Put::new(format!("services/n/s/{index:03}"), "").keep_value());
        let txn = rewrites.fold(Txn::new(), Txn::and_then).and_then(Put::new("services/n/s/two", SMALL));
        client.commit(txn).await.unwrap();
        until_known(&mut early, "two").await;

        let large = Instance::new("s", "h:1").attr("a", record);
        assert_eq!(registry.register(large).open().await.unwrap_err().kind(), ErrorKind::InvalidArgument);
    }

    async fn a_crowded_service_evicts_only_its_own_records_and_they_return(server) {
        let client = server.client().await;
        let mut subscription = client.registry("n").subscribe_all().await.unwrap();
        let record = json!({ "Addr": "h:1", "Metadata": { "tags": vec![0; 256] } }).to_string();
        for batch in 0..10 {
            let puts = (0..100).map(|index| Put::new(format!("services/n/a/x{batch}-{index}"), &record));
            client.commit(puts.fold(Txn::new(), Txn::and_then)).await.unwrap();
        }
        client.put("services/n/b/neighbour", &record).await.unwrap();
        until_known(&mut subscription, "neighbour").await;
        assert!(subscription.instances().iter().all(|instance| instance.id != "x9-99"));
        assert_eq!(subscription.instances().len() as u64 + subscription.skipped(), 1001);

        for prefix in ["services/n/a/x0", "services/n/a/x1"] {
            client.delete(Delete::prefix(prefix)).await.unwrap();
        }
        until_known(&mut subscription, "x9-99").await;
    }

    async fn readers_that_need_all_keys_reject_too_many_and_recover(server) {
        let client = server.client().await;
        let _guards = [client.lock("big").await.unwrap(), client.lock("small").await.unwrap()];
        let view = client.view("big/").await.unwrap();
        fill(&client, "big/x", 46, &"x".repeat(1_500_000)).await;

        eventually("a stale view", async || view.snapshot().unwrap().stale.then_some(())).await;
        assert_eq!(client.observe("big").await.unwrap_err().kind(), ErrorKind::ResourceExhausted);
        let kinds = Vec::from_iter(client.locks("").await.unwrap().into_iter().map(|lock| lock.kind));
        assert_eq!(kinds, ["oversized", "lock"]);

        client.delete(Delete::prefix("big/x")).await.unwrap();
        let fresh = eventually("a fresh view", async || view.snapshot().ok().filter(|now| !now.stale)).await;
        assert_eq!(fresh.kvs.len(), 1);
    }

    async fn pages_of_keys_share_the_limit_of_their_caller(server) {
        let client = server.client().await;
        fill(&client, &"k".repeat(1000), 10, "").await;
        let count = async || {
            let mut pages = Pages::of_keys(&client, Keys::prefix("k"), 0, 2);
            let mut count = 0;
            while let Some(page) = pages.next().await? {
                count += page.kvs.len();
            }
            folkmoot_client::Result::Ok(count)
        };

        assert_eq!(limit_reads(20_000, count()).await.unwrap(), 10);
        // Each page fits, but not all five.
        assert!(is_over_limit(&limit_reads(5000, count()).await.unwrap_err()));
    }
}

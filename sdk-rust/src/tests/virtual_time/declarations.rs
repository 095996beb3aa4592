//! Services that declare the same names.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use tokio::time::{Instant, sleep};

use super::{FAULTS, SECOND, STORE_FAULTS, connect, run};
use crate::client::Client;
use crate::error::{ErrorKind, Result};
use crate::kv::Get;
use crate::recipes::declarations::Declarations;
use crate::virtual_store::{self as store, Fault, TICK, outage};

/// Services and their registry namespaces, whose names begin alike or differ only in the place of a dot.
const OWNERS: [(&str, &str); 5] = [("a", "n"), ("a", "m"), ("a-b", "n"), ("a.b", "n"), ("b", "n.a")];
const JOBS: [&str; 3] = ["j", "j/k", "l"];

async fn start(client: &Client, service: &str, jobs: &[&str]) -> Result<Declarations> {
    let declarations = client.declarations(service, "default");
    declarations.declare(&Vec::from_iter(jobs.iter().map(|job| (*job).to_owned())), None).await?;
    Ok(declarations)
}

#[derive(Clone, Debug)]
struct Process {
    owner: usize,
    jobs: Vec<&'static str>,
    /// The number of rounds for which it runs.
    rounds: usize,
}

impl Process {
    fn conflicts_with(&self, other: &Self) -> bool {
        self.owner != other.owner && self.jobs.iter().any(|job| other.jobs.contains(job))
    }

    async fn start(&self) -> Result<Declarations> {
        let (service, namespace) = OWNERS[self.owner];
        let declarations = connect(5 * SECOND).declarations(service, namespace);
        declarations.declare(&Vec::from_iter(self.jobs.iter().map(|job| (*job).to_owned())), None).await?;
        Ok(declarations)
    }
}

fn process() -> impl Strategy<Value = Process> {
    let jobs = prop::sample::subsequence(JOBS.to_vec(), 1..=JOBS.len());
    (0..OWNERS.len(), jobs, 1..4_usize).prop_map(|(owner, jobs, rounds)| Process { owner, jobs, rounds })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    /// The processes of a round start at once.
    #[test]
    fn j_15_a_start_is_refused_exactly_if_a_running_process_conflicts_with_it(
        rounds in prop::collection::vec(prop::collection::vec(process(), 1..4), 1..6),
    ) {
        run(5 * SECOND, async |_| {
            let mut running: Vec<(Process, Declarations)> = Vec::new();
            for starting in &rounds {
                let outcomes = join_all(starting.iter().map(Process::start)).await;
                let mut refused = Vec::new();
                for (process, outcome) in starting.iter().zip(outcomes) {
                    match outcome {
                        Ok(declarations) => running.push((process.clone(), declarations)),
                        Err(error) => refused.push((process, error)),
                    }
                }

                for (process, declarations) in &running {
                    assert!(running.iter().all(|(other, _)| !process.conflicts_with(other)));
                    assert!(process.jobs.iter().all(|job| declarations.permits(job)));
                }
                for (process, error) in refused {
                    let is_named = |other: &Process| {
                        let (service, namespace) = OWNERS[other.owner];
                        error.message().contains(&format!("other_service={service:?} other_namespace={namespace:?}"))
                    };
                    assert_eq!(error.kind(), ErrorKind::FailedPrecondition);
                    assert!(running.iter().any(|(other, _)| process.conflicts_with(other) && is_named(other)));
                }

                for (process, declarations) in &mut running {
                    process.rounds -= 1;
                    if process.rounds == 0 {
                        declarations.close().await;
                    }
                }
                running.retain(|(process, _)| process.rounds > 0);
                let declared: usize = running.iter().map(|(process, _)| process.jobs.len()).sum();
                assert_eq!(store::with(|store| (store.keys.len(), store.leases.len())), (declared, running.len()));
            }
        });
    }
}

#[test]
fn j_15_a_declaration_ends_with_its_process_and_a_copy_does_not_count() {
    run(5 * SECOND, async |client| {
        let crashing = connect(5 * SECOND);
        let _billing = start(&crashing, "billing", &["j"]).await.unwrap();
        let original = client.get(Get::prefix(".folkmoot/")).await.unwrap().kvs.remove(0);
        client.put([&original.key[..], b"-copy"].concat(), original.value).await.unwrap();
        start(&client, "shop", &["j"]).await.unwrap_err();

        crashing.close();
        sleep(16 * SECOND).await;

        assert!(start(&client, "shop", &["j"]).await.unwrap().permits("j"));
    });
}

#[cfg(feature = "config")]
#[test]
fn j_15_a_declaration_is_no_lock_recipe_or_report() {
    run(5 * SECOND, async |client| {
        let prod = client.declarations("job", "prod");
        prod.declare(&["j".to_owned()], Some("job")).await.unwrap();

        let refusal = client.declarations("job", "staging").declare(&[], Some("job")).await.unwrap_err();

        assert!(refusal.message().contains("other_namespace=\"prod\""), "{refusal}");
        assert!(client.locks("").await.unwrap().is_empty());
        assert!(client.recipes("").await.unwrap().is_empty());
        assert!(client.config("job").readers().await.unwrap().is_empty());
    });
}

#[test]
fn j_16_a_start_during_an_outage_succeeds_and_later_holds_back_only_the_shared_job() {
    for fault in STORE_FAULTS {
        run(5 * SECOND, async |client| {
            let billing = start(&client, "billing", &["shared"]).await.unwrap();
            let outage = tokio::spawn(outage(fault, 60 * SECOND));
            let begin = Instant::now();

            let shop = start(&connect(5 * SECOND), "shop", &["own", "shared"]).await.unwrap();
            assert!(begin.elapsed() <= 2 * SECOND + TICK);
            while begin.elapsed() < 120 * SECOND {
                assert!(!shop.permits("shared"), "{fault:?}");
                sleep(TICK).await;
            }
            assert!(outage.is_finished() && shop.permits("own") && billing.permits("shared"), "{fault:?}");

            billing.close().await;
            sleep(3 * SECOND).await;
            assert!(shop.permits("shared"), "{fault:?}");
        });
    }
}

#[test]
fn j_16_declarations_return_after_any_outage() {
    for fault in FAULTS.into_iter().chain([Fault::LostResponses, Fault::Full]) {
        run(5 * SECOND, async |client| {
            let billing = start(&client, "billing", &["j", "k"]).await.unwrap();

            outage(fault, 60 * SECOND).await;
            sleep(40 * SECOND).await;

            assert!(billing.permits("j") && billing.permits("k"), "{fault:?}");
            let leases = store::with(|store| Vec::from_iter(store.keys.values().map(|kv| kv.lease)));
            assert_eq!((leases.len(), BTreeSet::from_iter(&leases).len()), (2, 1), "{fault:?}");
            start(&client, "shop", &["k"]).await.unwrap_err();
        });
    }
}

#[test]
fn j_16_a_user_who_may_only_read_is_refused_only_for_a_conflict() {
    run(5 * SECOND, async |client| {
        let _billing = start(&client, "billing", &["taken"]).await.unwrap();
        store::with(|store| store.denies_puts = true);

        start(&client, "shop", &["free", "taken"]).await.unwrap_err();
        let shop = start(&client, "shop", &["free", "other"]).await.unwrap();
        assert!(shop.permits("free") && shop.permits("other"));

        store::with(|store| store.denies_puts = false);
        sleep(301 * SECOND).await;
        start(&client, "billing", &["free"]).await.unwrap_err();
    });
}

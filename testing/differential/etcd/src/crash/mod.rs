//! The crash test: kills a server repeatedly under load, always on the same data directory, and checks after each
//! restart that no acknowledged request was lost.
//!
//! `load` sends requests and records their outcomes; `ledger` derives the expected state; `inspect` reads the
//! actual state. SIGKILL does not discard data that the operating system has already accepted. The test therefore
//! finds lost or reordered writes, but not a missing fsync, which would need a power failure.

mod inspect;
mod ledger;
mod load;

use std::path::PathBuf;
use std::time::Duration;

use folkmoot_harness::{Member, Program};
use folkmoot_proto::etcdserverpb as pb;
use pb::kv_client::KvClient;
use rand::RngExt;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

use crate::{client, servers};
use ledger::Ledger;
use load::Writer;

/// Settings of a crash test.
#[derive(Clone, Debug)]
pub struct CrashConfig {
    /// The program to kill.
    pub program: Program,
    /// Number of kills under load.
    pub rounds: u32,
    /// Seed of the load and of the times at which servers are killed.
    pub seed: u64,
    /// Clients that write concurrently.
    pub clients: usize,
    /// Parent of the data directory.
    pub data_root: PathBuf,
    /// Removes one acknowledged revision from the observed state, to prove that the test detects the loss.
    pub forget: bool,
}

/// Counts for the report.
#[derive(Debug, Default)]
struct Totals {
    acked: u64,
    open_present: u64,
    open_absent: u64,
    early_kills: u32,
    compactions: u32,
    start_longest: Duration,
}

/// Runs all rounds. Returns `false` if a check failed.
pub fn run(config: &CrashConfig) -> Result<bool, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|e| format!("cannot start runtime: {e}"))?.block_on(rounds(config))
}

async fn rounds(config: &CrashConfig) -> Result<bool, String> {
    let directory = tempfile::Builder::new().prefix("folkmoot-crash-").tempdir_in(&config.data_root);
    let directory = directory.map_err(|e| format!("cannot create data directory: {e}"))?;
    let mut server = Member::alone(config.program.clone(), "default", directory.path().join("data"))?;
    let url = server.settings.client_url();
    let mut rng = ChaCha8Rng::seed_from_u64(config.seed);
    let mut ledger = Ledger::default();
    let mut totals = Totals::default();
    let mut writers: Vec<Writer> = (0..config.clients).map(|i| Writer::new(i, rng.random())).collect();

    for round in 0..=config.rounds {
        // Sometimes a server is killed while it is still recovering from the previous kill.
        if round > 0 && rng.random_bool(0.25) {
            server.start()?;
            tokio::time::sleep(Duration::from_millis(rng.random_range(1..250))).await;
            server.kill();
            totals.early_kills += 1;
        }
        let began = std::time::Instant::now();
        servers::start(&mut server).await?;
        totals.start_longest = totals.start_longest.max(began.elapsed());

        let problem = match inspect::read(&url, ledger.known()).await {
            Ok(mut found) => {
                if config.forget && round > 0 {
                    found.forget_one();
                }
                let checked = ledger.settle(&found);
                match checked {
                    Ok(counts) => {
                        totals.open_present += counts.0;
                        totals.open_absent += counts.1;
                        inspect::spot_check(&url, &found, &mut rng).await.err()
                    }
                    Err(problem) => Some(problem),
                }
            }
            Err(problem) => Some(problem),
        };
        if let Some(problem) = problem {
            let kept = directory.keep();
            crate::print_line(&format!(
                "round {round}: {problem}\nserver pid={} data kept in {}\nlast log lines:\n{}",
                server.pid().unwrap_or_default(),
                kept.display(),
                server.log_tail()
            ));
            return Ok(false);
        }
        if round == config.rounds {
            break;
        }
        if rng.random_bool(0.3) {
            totals.compactions += u32::from(compact_quietly(&url, &mut ledger, &mut rng).await?);
        }

        let lifetime = Duration::from_millis(rng.random_range(10..900));
        let load = load::run(&url, &mut writers, round, ledger.compactable());
        let death = async {
            tokio::time::sleep(lifetime).await;
            server.kill();
        };
        let (records, ()) = tokio::join!(load, death);
        totals.acked += records.iter().filter(|record| record.is_acked()).count() as u64;
        ledger.add(records);
    }
    crate::print_line(&format!(
        "{} kills under load and {} during start: all {} acknowledged requests found; of {} requests without a response, {} were applied; \
         {} compactions without load, revision {}, slowest start {} ms",
        config.rounds,
        totals.early_kills,
        totals.acked,
        totals.open_present + totals.open_absent,
        totals.open_present,
        totals.compactions,
        ledger.known(),
        totals.start_longest.as_millis(),
    ));
    Ok(true)
}

/// Compacts at a random revision of the checked history while no client writes.
async fn compact_quietly(url: &str, ledger: &mut Ledger, rng: &mut ChaCha8Rng) -> Result<bool, String> {
    let Some(range) = ledger.compactable() else { return Ok(false) };
    let revision = rng.random_range(range);
    let physical = rng.random();
    let mut kv = KvClient::new(client::connect(url).await?);
    kv.compact(pb::CompactionRequest { revision, physical })
        .await
        .map_err(|status| format!("compaction failed revision={revision}: {}", status.message()))?;
    ledger.compacted(revision);
    Ok(true)
}

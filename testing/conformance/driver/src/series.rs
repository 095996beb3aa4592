//! Scenario operations that expand into many calls to an actor (an SDK test process). The driver does the expansion, so
//! that it is the same for all languages.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use serde_json::{Map, Value, json};

use crate::adapter::Adapter;
use crate::scenario_run::{Outcome, WITHIN, read};

/// Flags for the steps that cancel calls at random moments.
#[derive(Clone, Copy, clap::Args)]
pub struct Cancels {
    /// Number of cancels in each `random.cancel` step.
    #[arg(long = "cancels", default_value_t = 15)]
    count: u32,
    /// Seed of the delays before these cancels.
    #[arg(long, default_value_t = 1)]
    cancel_seed: u64,
}

impl Cancels {
    /// Starts a call and cancels it after a random delay, many times. Releases the result of a call that ended first.
    pub async fn run(self, adapter: &Adapter, step: &Value) -> Result<(), String> {
        let op = step["op"].as_str().unwrap_or_default();
        let args = step["args"].as_object().cloned().unwrap_or_default();
        let handle = Map::from_iter([("handle".to_owned(), json!(op))]);
        let mut chance = ChaCha8Rng::seed_from_u64(self.cancel_seed);
        for round in 0..self.count {
            // Short delays are more frequent, because a call sends most of its requests at its start.
            let longest = 1_u64 << chance.random_range(1..=6);
            let delay = Duration::from_millis(chance.random_range(0..longest));
            let once = async {
                let (id, response) = adapter.begin(op, &args, Some(op)).await?;
                if !delay.is_zero() {
                    tokio::time::sleep(delay).await;
                }
                adapter.cancel(id).await?;
                let outcome = match (read(op, response.await.ok())?, step["release"].as_str()) {
                    (Ok(_), Some(release)) => perform(adapter, release, &handle, None).await?,
                    (Err(error), _) if error["code"] == "CANCELLED" => return Ok(()),
                    (outcome, _) => outcome,
                };
                outcome.map(drop).map_err(|error| format!("failed: {error}"))
            };
            let done = tokio::time::timeout(Duration::from_secs_f64(WITHIN), once).await;
            done.unwrap_or_else(|_| Err("the call did not end after it was cancelled".into()))
                .map_err(|why| format!("{why} op={op} round={round} delay={delay:?}"))?;
        }
        Ok(())
    }
}

/// Executes an operation, in one call or in many.
pub async fn perform(
    adapter: &Adapter,
    op: &str,
    args: &Map<String, Value>,
    save: Option<&str>,
) -> Result<Outcome, String> {
    match op {
        "kv.fill" => fill(adapter, args).await,
        "balancer.pick" => pick(adapter, args).await,
        _ => read(op, Some(adapter.call(op, args, save).await?)),
    }
}

/// Puts keys one after the other. With `under_faults`, failed puts are left out of the result.
async fn fill(adapter: &Adapter, args: &Map<String, Value>) -> Result<Outcome, String> {
    let prefix = args.get("prefix").and_then(Value::as_str).unwrap_or_default();
    let under_faults = args.get("under_faults") == Some(&json!(true));
    let mut revisions = Vec::new();
    for n in 0..args.get("count").and_then(Value::as_u64).unwrap_or(1) {
        let pair = [("key", format!("{prefix}{n:05}")), ("value", n.to_string())];
        let pair = pair.into_iter().map(|(name, text)| (name.to_owned(), json!(text))).collect();
        match read("kv.put", Some(adapter.call("kv.put", &pair, None).await?))? {
            Ok(put) => revisions.push(put["revision"].clone()),
            Err(_) if under_faults => {}
            Err(error) => return Ok(Err(error)),
        }
    }
    Ok(Ok(json!({ "count": revisions.len(), "last": revisions.last(), "revisions": revisions })))
}

/// Picks instances from a balancer and counts how often each one was picked.
async fn pick(adapter: &Adapter, args: &Map<String, Value>) -> Result<Outcome, String> {
    let mut counts = BTreeMap::<String, u64>::new();
    for _ in 0..args.get("times").and_then(Value::as_u64).unwrap_or(1) {
        match read("balancer.pick", Some(adapter.call("balancer.pick", args, None).await?))? {
            Ok(pick) => *counts.entry(pick["id"].as_str().unwrap_or_default().into()).or_default() += 1,
            Err(error) => return Ok(Err(error)),
        }
    }
    Ok(Ok(json!({ "counts": counts })))
}

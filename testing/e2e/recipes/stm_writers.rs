//! The Rust side of `bench_stm.py`: `folkmoot-stm-writers ENDPOINTS NAME WRITERS EACH WIDTH`.
//!
//! The writers share one client. Each commits `EACH` transactions, which increment `WIDTH` of the eight keys.

#![allow(clippy::print_stdout)]

use std::error::Error;
use std::time::{Duration, Instant};

use folkmoot_client::{Client, Stm};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinSet;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const KEYS: u64 = 8;

async fn increment(tx: Stm, name: &str, first: u64, width: u64) -> Result<()> {
    for index in first..first + width {
        let key = format!("{name}/{}", index % KEYS);
        let number: u64 = tx.get(&key).await?.map_or(Ok(0), |text| String::from_utf8_lossy(&text).parse())?;
        tx.put(key, (number + 1).to_string());
    }
    Ok(())
}

/// Returns the number of attempts, and the duration of the slowest transaction.
async fn write(client: Client, name: String, seed: u64, each: u64, width: u64) -> Result<(u64, Duration)> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut attempts = 0;
    let mut slowest = Duration::ZERO;
    for _ in 0..each {
        let first = random.random_range(0..KEYS);
        let start = Instant::now();
        let body = |tx| {
            attempts += 1;
            increment(tx, &name, first, width)
        };
        client.stm(body).await?;
        slowest = slowest.max(start.elapsed());
    }
    Ok((attempts, slowest))
}

#[tokio::main]
async fn main() -> Result<()> {
    let words: Vec<_> = std::env::args().skip(1).collect();
    let [endpoints, name, writers, each, width] = words.as_slice() else {
        return Err("usage: folkmoot-stm-writers ENDPOINTS NAME WRITERS EACH WIDTH".into());
    };
    let client = Client::connect(endpoints.split(',')).await?;
    let mut tasks = JoinSet::new();
    let start = Instant::now();
    for seed in 0..writers.parse()? {
        tasks.spawn(write(client.clone(), name.clone(), seed, each.parse()?, width.parse()?));
    }
    let results = tasks.join_all().await.into_iter().collect::<Result<Vec<_>>>()?;
    let attempts: u64 = results.iter().map(|(attempts, _)| attempts).sum();
    let slowest = results.iter().map(|(_, slowest)| slowest.as_secs_f64()).fold(0.0, f64::max);
    println!("stm seconds={} attempts={attempts} slowest={slowest}", start.elapsed().as_secs_f64());
    Ok(())
}

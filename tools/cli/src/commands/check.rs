//! `check perf`: whether a store is fast enough.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use clap::{Args, Subcommand, ValueEnum};
use folkmoot_client::{Client, Delete, Get};
use futures_util::future::join_all;
use serde_json::{Value, json as value};

use super::endpoint::{Scope, endpoints};
use crate::context::Context;
use crate::failure::{EXIT_FAILURE, EtcdExit, Failure, Result};
use crate::output::{note, plain};
use crate::signals::StopRequests;
use crate::values::duration;

const VALUE_BYTES: usize = 1024;
/// Fraction of the target write rate that the store must reach to pass.
const SHARE_MIN: f64 = 0.9;
const SLOWEST_MAX: Duration = Duration::from_millis(500);
const DEVIATION_MAX: Duration = Duration::from_millis(100);

/// Check the performance of the store
#[derive(Args)]
pub struct CheckArgs {
    #[command(subcommand)]
    command: CheckCommand,
}

#[derive(Subcommand)]
enum CheckCommand {
    Perf(PerfArgs),
}

/// Write at a fixed rate, and report whether the store keeps up
///
/// The store passes if it reaches 90 % of the rate, the slowest write takes at most 500 ms, and the standard
/// deviation of the latency is at most 100 ms. The keys are deleted afterwards; the next compaction removes
/// their history.
#[derive(Args)]
#[command(after_help = "\
Examples:
  folkmoot check perf                              150 writes/s
  folkmoot check perf --load m                     1,000 writes/s
  folkmoot check perf --duration 10s -w json
  folkmoot check perf --auto-compact --auto-defrag
                                                   frees the disk space")]
struct PerfArgs {
    /// Writes per second and clients: s is 150 by 50, m 1,000 by 200, l 8,000 by 500, xl 15,000 by 1,000
    #[arg(long, default_value = "s", ignore_case = true)]
    load: Load,
    /// Duration of the check (experimental)
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    duration: Duration,
    /// Prefix of the written keys; no other keys may have it
    #[arg(long, default_value = "/folkmoot-check-perf/")]
    prefix: String,
    /// Compact the history afterwards, including that of all other keys
    #[arg(long)]
    auto_compact: bool,
    /// Defragment the members of --endpoints afterwards
    #[arg(long)]
    auto_defrag: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Load {
    #[value(alias = "small")]
    S,
    #[value(alias = "medium")]
    M,
    #[value(alias = "large")]
    L,
    #[value(alias = "xLarge")]
    Xl,
}

/// The numbers behind a [`Load`].
#[derive(Clone, Copy)]
struct Workload {
    writes_per_second: u32,
    clients: usize,
}

impl Load {
    fn workload(self) -> Workload {
        match self {
            Self::S => Workload { writes_per_second: 150, clients: 50 },
            Self::M => Workload { writes_per_second: 1_000, clients: 200 },
            Self::L => Workload { writes_per_second: 8_000, clients: 500 },
            Self::Xl => Workload { writes_per_second: 15_000, clients: 1_000 },
        }
    }
}

impl CheckArgs {
    pub(super) async fn run(self, context: &Context) -> Result<()> {
        let CheckCommand::Perf(args) = self.command;
        args.run(context).await
    }
}

impl PerfArgs {
    async fn run(&self, context: &Context) -> Result<()> {
        let mut stop_requests = StopRequests::listen()?;
        let store = context.store().await?;
        let existing = store.get(Get::prefix(&self.prefix).count_only()).await?.count;
        if self.prefix.is_empty() || existing > 0 {
            return Err(Failure::usage(format!(
                "the check deletes all keys with its prefix: choose a --prefix without keys; \
                 prefix={:?} keys={existing}",
                self.prefix
            ))
            .with_etcd_exit(EtcdExit::InvalidInput));
        }

        let workload = self.load.workload();
        // The run takes a minute by default, so show that it has started.
        note(&format!("writing {} keys/s for {:?}", workload.writes_per_second, self.duration));
        let outcome = tokio::select! {
            measured = self.write(&store, workload) => Ok(measured),
            () = stop_requests.next() => Err(Failure::new("interrupted before the check was complete")),
        };

        // The keys are deleted also after an interruption.
        let deleted = store.delete(Delete::prefix(&self.prefix)).await?;
        let measured = outcome?;

        // Skip the compaction if nothing was deleted: there is no new revision, and the current one may already be
        // compacted.
        if self.auto_compact && deleted.deleted > 0 {
            let physical = true;
            store.compact(deleted.header.revision, physical).await?;
        }
        if self.auto_defrag {
            for endpoint in endpoints(context, Scope::Given).await? {
                context.member(&endpoint).await?.defragment(&endpoint).await?;
            }
        }

        context.printer.print(|| plain::lines(measured.lines()), || measured.document())?;
        if measured.passes() { Ok(()) } else { Err(Failure::silent(EXIT_FAILURE)) }
    }

    /// Schedules writes at a fixed rate; each write is sent by whichever client is idle first.
    async fn write(&self, store: &Client, workload: Workload) -> Measurements {
        let Workload { writes_per_second: rate, clients } = workload;
        let value = [b'v'; VALUE_BYTES];
        let begun = Instant::now();
        let next_number = Cell::new(0_u32);
        let errors = Cell::new(0_u32);
        let took = RefCell::new(Vec::new());
        let last_error = RefCell::new(None);

        let client = async || {
            loop {
                let number = next_number.get();
                // The time of this write, counted from the start. Writes that are still due at the end are not sent.
                let due = Duration::from_secs(1) * number / rate;
                if due.max(begun.elapsed()) >= self.duration {
                    return;
                }

                next_number.set(number + 1);
                tokio::time::sleep_until((begun + due).into()).await;
                let sent = Instant::now();
                match store.put(format!("{}{number:010}", self.prefix), value).await {
                    Ok(_) => took.borrow_mut().push(sent.elapsed()),
                    Err(error) => {
                        errors.set(errors.get() + 1);
                        last_error.replace(Some(Failure::from(error).message().to_owned()));
                    }
                }
            }
        };

        join_all((0..clients).map(|_| client())).await;
        Measurements {
            wanted: rate,
            lasted: begun.elapsed().max(self.duration),
            took: took.into_inner(),
            errors: errors.get(),
            last_error: last_error.into_inner(),
        }
    }
}

/// Results of the run.
struct Measurements {
    /// Planned writes per second.
    wanted: u32,
    lasted: Duration,
    /// Latencies of the successful writes.
    took: Vec<Duration>,
    errors: u32,
    last_error: Option<String>,
}

/// One condition for passing the check.
struct Criterion {
    is_met: bool,
    /// The measured value.
    text: String,
}

impl Measurements {
    /// Returns the successful writes per second.
    fn throughput(&self) -> f64 {
        self.took.len() as f64 / self.lasted.as_secs_f64()
    }

    fn slowest(&self) -> Duration {
        self.took.iter().copied().max().unwrap_or_default()
    }

    /// Returns the standard deviation of the latencies.
    fn deviation(&self) -> Duration {
        let seconds = || self.took.iter().map(Duration::as_secs_f64);
        let count = self.took.len().max(1) as f64;
        let mean = seconds().sum::<f64>() / count;
        let variance = seconds().map(|sample| (sample - mean).powi(2)).sum::<f64>() / count;
        Duration::from_secs_f64(variance.sqrt())
    }

    fn criteria(&self) -> Vec<Criterion> {
        let throughput = self.throughput();
        let slowest = self.slowest();
        let deviation = self.deviation();

        let mut criteria = vec![
            Criterion {
                is_met: throughput >= SHARE_MIN * f64::from(self.wanted),
                text: format!("Throughput is {throughput:.0} writes/s"),
            },
            Criterion {
                is_met: slowest <= SLOWEST_MAX,
                text: format!("Slowest request took {:.6}s", slowest.as_secs_f64()),
            },
            Criterion {
                is_met: deviation <= DEVIATION_MAX,
                text: format!("Stddev is {:.6}s", deviation.as_secs_f64()),
            },
        ];
        if let Some(error) = &self.last_error {
            let text = format!("{} writes failed, last error: {error}", self.errors);
            criteria.push(Criterion { is_met: false, text });
        }
        criteria
    }

    fn passes(&self) -> bool {
        self.criteria().iter().all(|criterion| criterion.is_met)
    }

    fn lines(&self) -> Vec<String> {
        let verdict = |is_met| if is_met { "PASS" } else { "FAIL" };
        let line = |Criterion { is_met, text }| format!("{}: {text}", verdict(is_met));

        let mut lines: Vec<String> = self.criteria().into_iter().map(line).collect();
        lines.push(verdict(self.passes()).to_owned());
        lines
    }

    fn document(&self) -> Value {
        value!({
            "pass": self.passes(),
            "writesPerSecond": self.throughput(),
            "slowestSeconds": self.slowest().as_secs_f64(),
            "stddevSeconds": self.deviation().as_secs_f64(),
            "errors": self.errors,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(milliseconds: &[u64]) -> Measurements {
        let took = milliseconds.iter().map(|one| Duration::from_millis(*one)).collect();
        Measurements { wanted: 4, lasted: Duration::from_secs(1), took, errors: 0, last_error: None }
    }

    #[test]
    fn a_store_passes_if_it_meets_every_criterion() {
        let lines = |milliseconds: &[u64]| measured(milliseconds).lines().join("\n");
        let good = "PASS: Throughput is 4 writes/s\nPASS: Slowest request took 0.030000s\n\
                    PASS: Stddev is 0.010000s\nPASS";
        assert_eq!(lines(&[10, 30, 10, 30]), good);
        assert!(lines(&[10, 10, 10]).starts_with("FAIL: Throughput is 3 writes/s\nPASS"));
        assert!(lines(&[501, 501, 501, 501]).contains("\nFAIL: Slowest"));
        assert!(lines(&[1, 1, 301, 301]).ends_with("\nFAIL: Stddev is 0.150000s\nFAIL"));
        assert!(lines(&[]).starts_with("FAIL: Throughput is 0 writes/s"));
        let failed =
            Measurements { errors: 1, last_error: Some("etcdserver: no leader".into()), ..measured(&[1; 4]) };
        assert!(!failed.passes() && failed.lines()[3].contains("no leader"));
    }
}

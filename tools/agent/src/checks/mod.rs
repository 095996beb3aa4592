//! Health checks: their definition, their schedule, and the status that follows from their results.
//!
//! Every connection passes `targets`, even after a redirect, and no target's response is published.

mod finding;
mod lanes;
mod probe;
mod redirect;
mod targets;
mod thresholds;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::LazyLock;
use std::time::Duration;

use folkmoot_client::recipes::registry::Health;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until};

use self::finding::Finding;
pub(crate) use self::lanes::Lanes;
use self::lanes::Runner;
pub use self::probe::exit_reason;
pub use self::targets::Targets;
use self::thresholds::Thresholds;
use crate::limits::Tenant;
use crate::metrics::PROBES;

/// A fall within this time of the last one doubles the successes needed.
const FLAP_WINDOW: Duration = Duration::from_secs(300);
const FLAP_SUCCESSES_MAX: u32 = 16;
/// The shortest interval. It also applies until the first success, so that a new instance is used soon.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Probes of a new instance at the shortest interval.
const EARLY_PROBES_MAX: u64 = 60;
/// Running probes of checks from local files and flags. Only the limit of open files bounds them in practice.
const LOCAL_PROBES_MAX: usize = 1 << 20;

/// The lanes of checks from local files and flags, which no client can fill.
pub(crate) static LOCAL_LANES: LazyLock<Lanes> = LazyLock::new(|| Lanes::new(LOCAL_PROBES_MAX));

/// One way to test an instance.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Probe {
    /// Up on status 2xx, degraded on 429. Uses no proxy, and reads at most 4 KiB of the body.
    Http(HttpProbe),
    /// Up if this `host:port` accepts a connection.
    Tcp(String),
    /// Up if the health service at `host:port[/service]` reports `SERVING`. Uses TLS if there are options.
    Grpc(String, Option<TlsProbe>),
    /// A program and its arguments: up on exit status 0, degraded on 1.
    Command(Vec<String>),
}

/// The request of an HTTP check.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HttpProbe {
    pub(crate) url: String,
    /// `GET` by default.
    pub(crate) method: Option<String>,
    pub(crate) headers: BTreeMap<String, Vec<String>>,
    pub(crate) body: String,
    pub(crate) tls: TlsProbe,
    /// Redirects to follow. One more is a failure.
    #[serde(default)]
    pub(crate) redirects: u8,
    /// Whether the request has Consul's default headers, by which programs recognise a check.
    #[serde(default)]
    pub(crate) is_consul: bool,
}

/// How a check verifies the certificate of its instance.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TlsProbe {
    pub(crate) server_name: Option<String>,
    pub(crate) skip_verify: bool,
}

/// When a probe runs, and how many results in a row change the status. The defaults are those of R-3.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Schedule {
    /// Time between the starts of two probes; raised to 1 s.
    pub interval: Duration,
    /// Time after which a probe has failed.
    pub timeout: Duration,
    /// Results that make the status worse.
    pub failures: u32,
    /// Results that make it better.
    pub successes: u32,
    /// How these results are counted.
    #[serde(default)]
    pub counting: Counting,
}

/// The rules that turn results into a status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Counting {
    /// As in R-3: a new instance needs one success, and one that flaps needs ever more.
    #[default]
    Damped,
    /// As in Consul: the first result sets the status, a warning is a success, and the thresholds never change.
    Consul {
        /// Failures in a row that make the status degraded.
        warn_after: u32,
    },
}

impl Default for Schedule {
    fn default() -> Self {
        Self {
            interval: Duration::from_secs(5),
            timeout: Duration::from_secs(3),
            failures: 3,
            successes: 2,
            counting: Counting::Damped,
        }
    }
}

/// Orders the health from best to worst.
pub(crate) fn severity(health: Health) -> u8 {
    match health {
        Health::Up => 0,
        Health::Degraded => 1,
        Health::Starting => 2,
        Health::Down => 3,
        Health::Draining | Health::Maintenance => 4,
    }
}

/// The state of a check after one result.
pub struct Report<'a> {
    /// The status after thresholds and damping.
    pub status: Health,
    /// Whether this result was a failure.
    pub has_failed: bool,
    /// Whether this probe has found the program up, whatever the thresholds make of it.
    pub has_passed: bool,
    /// A description of the result, if the status has changed or a new instance still fails.
    pub output: Option<&'a str>,
    /// The reason of the last result that was not up, which may be published; empty before the first.
    pub reason: &'a str,
}

/// Runs a probe for ever, from the status `initial`.
pub async fn run(
    probe: &Probe,
    schedule: Schedule,
    targets: &Targets,
    initial: Health,
    report: impl FnMut(Report),
) -> Infallible {
    // All probes that run through this function share one unnamed tenant and service, and so one queue in each lane.
    let tenant = Tenant::Service(String::new());
    run_in_lanes(probe, schedule, targets, initial, LOCAL_LANES.runner(&tenant, ""), report).await
}

/// Probes for ever, and passes the status to `report` after each probe. Like [`run`], in the lanes of `runner`.
pub(crate) async fn run_in_lanes(
    probe: &Probe,
    schedule: Schedule,
    targets: &Targets,
    initial: Health,
    mut runner: Runner<'_>,
    mut report: impl FnMut(Report),
) -> Infallible {
    let mut damper = Damper::new(schedule, initial);
    let mut thresholds = Thresholds::default();
    let mut status = initial;
    let mut last_reason = String::new();
    let mut runs = 0u64;
    let interval = schedule.interval.max(INTERVAL_MIN);

    // Consul probes first at any time in the first interval. So a failure before its end need not count, and a program
    // that registers as passing gets time to open its port.
    let is_consul = schedule.counting != Counting::Damped;
    let early_probes = if is_consul { interval.as_secs().min(EARLY_PROBES_MAX) } else { EARLY_PROBES_MAX };

    // Each check takes one random pause: here for a Consul check that starts as passing, or else after early probes.
    let mut has_random_offset = is_consul && matches!(initial, Health::Up | Health::Degraded);
    if has_random_offset {
        sleep(interval.mul_f64(rand::random())).await;
    }

    loop {
        let start = Instant::now();
        let before = status;
        runner.set_status(before);
        let finding = Box::pin(runner.run(probe, targets, schedule.timeout)).await;
        let Some(Finding { health, reason, output }) = finding else {
            // The agent could not run the probe to its end, so the status stays.
            sleep_until(start + INTERVAL_MIN).await;
            continue;
        };
        PROBES.add(1);
        runs += 1;
        if health != Health::Up {
            last_reason = reason;
        }

        // An early failure is retried soon. With Consul's counting, it also does not count.
        let is_early_failure = before == Health::Starting && health == Health::Down && runs < early_probes;
        let is_excused = is_consul && is_early_failure;
        status = match schedule.counting {
            _ if is_excused => before,
            Counting::Consul { warn_after } => thresholds.on_result(&schedule, warn_after, before, health),
            Counting::Damped => {
                damper.on_result(health, start);
                damper.status
            }
        };

        // The output is reported with a change, and once for an instance that reaches its failures while starting.
        let fails_to_start = status == Health::Starting && runs == u64::from(schedule.failures.max(1));
        let is_news = status != before || fails_to_start;
        report(Report {
            status,
            has_failed: health == Health::Down && !is_excused,
            has_passed: health == Health::Up,
            output: is_news.then_some(&output),
            reason: &last_reason,
        });

        let pause = if is_early_failure {
            INTERVAL_MIN
        } else if has_random_offset {
            interval
        } else {
            // Checks that start together must not run together for ever.
            has_random_offset = true;
            interval.mul_f64(rand::random())
        };
        sleep_until(start + pause).await;
    }
}

/// Turns results into a status that changes rarely.
struct Damper {
    schedule: Schedule,
    status: Health,
    /// Results in a row that were worse than the status, and better.
    worse: u32,
    better: u32,
    successes_needed: u32,
    last_fall: Option<Instant>,
}

impl Damper {
    fn new(schedule: Schedule, status: Health) -> Self {
        Self { schedule, status, worse: 0, better: 0, successes_needed: schedule.successes, last_fall: None }
    }

    /// Counts a result, and changes the status after enough worse or better ones in a row. A starting instance takes
    /// the first result that is no failure.
    fn on_result(&mut self, result: Health, now: Instant) {
        if self.status == Health::Starting {
            self.status = if result == Health::Down { Health::Starting } else { result };
            return;
        }

        let order = severity(result).cmp(&severity(self.status));
        self.worse = if order.is_gt() { self.worse + 1 } else { 0 };
        self.better = if order.is_lt() { self.better + 1 } else { 0 };

        let falls = order.is_gt() && self.worse >= self.schedule.failures;
        let rises = order.is_lt() && self.better >= self.successes_needed;
        if falls {
            self.record_fall(now);
        }
        if falls || rises {
            self.status = result;
            self.worse = 0;
            self.better = 0;
        }
    }

    /// Sets the number of successes that the next rise needs. It doubles with each fall that follows another within
    /// [`FLAP_WINDOW`], so that a flapping instance stays down for longer.
    fn record_fall(&mut self, now: Instant) {
        let flaps = self.last_fall.is_some_and(|last| now < last + FLAP_WINDOW);
        self.last_fall = Some(now);

        self.successes_needed = if flaps {
            let doubled = self.successes_needed.saturating_mul(2).min(FLAP_SUCCESSES_MAX);
            doubled.max(self.schedule.successes)
        } else {
            self.schedule.successes
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flapping_instance_needs_ever_more_successes_until_it_has_been_stable() {
        let mut damper = Damper::new(Schedule::default(), Health::Starting);
        let start = Instant::now();
        let mut results_until = |health, now| {
            (1..100).find(|_| {
                damper.on_result(health, now);
                damper.status == health
            })
        };
        assert_eq!((results_until(Health::Down, start), results_until(Health::Up, start)), (None, Some(1)));
        for (now, successes) in
            [(start, 2), (start, 4), (start, 8), (start, 16), (start, 16), (start + FLAP_WINDOW, 2)]
        {
            assert_eq!(
                (results_until(Health::Down, now), results_until(Health::Up, now)),
                (Some(3), Some(successes))
            );
        }
        for result in [Health::Down, Health::Degraded, Health::Up].repeat(5) {
            damper.on_result(result, start);
            assert_eq!(damper.status, Health::Up);
        }
    }
}

//! The results of the runs, their verdict, and their tables in Markdown.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::model::{FOLLOWED, Fleet, residents_of_host};
use super::tally::{Counts, Delays, Tally};
use crate::procfs::{self, ProcError};
use crate::scenario::{Error, percent};

/// Target: the p99 of the delay until DNS and Envoy have a change.
const DELAY_MAX: Duration = Duration::from_secs(1);
/// The tables extrapolate the largest run to this many hosts.
const PREDICTED_HOSTS: usize = 50_000;
const ABSENT: &str = "–";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Start,
    Steady,
    ObserverKilled,
    LeaderKilled,
    AgentsRestarted,
}

impl Phase {
    pub fn name(self) -> &'static str {
        match self {
            Self::Start => "all agents start",
            Self::Steady => "steady load",
            Self::ObserverKilled => "the observer is killed",
            Self::LeaderKilled => "the leader is killed",
            Self::AgentsRestarted => "all simulated agents restart",
        }
    }
}

/// The resources that a process has used.
#[derive(Debug)]
pub struct Usage {
    pid: u32,
    cpu: Duration,
    written_bytes: u64,
    rss_bytes: u64,
}

impl Usage {
    pub fn of(pids: impl IntoIterator<Item = u32>) -> Result<Vec<Self>, ProcError> {
        let read = |pid| {
            Ok(Self {
                pid,
                cpu: procfs::cpu_time(pid)?,
                written_bytes: procfs::written_bytes(pid)?,
                rss_bytes: procfs::memory(pid)?.rss_bytes,
            })
        };
        pids.into_iter().map(read).collect()
    }

    /// Returns the CPU time and the writes since `earlier`, with the current memory.
    pub fn since(earlier: &[Self]) -> Result<Vec<Self>, ProcError> {
        let mut usages = Self::of(earlier.iter().map(|usage| usage.pid))?;
        for (usage, earlier) in usages.iter_mut().zip(earlier) {
            usage.cpu -= earlier.cpu;
            usage.written_bytes -= earlier.written_bytes;
        }
        Ok(usages)
    }
}

#[derive(Debug)]
pub struct PhaseResults {
    pub phase: Phase,
    pub period: Range<Instant>,
    /// Time until the last simulated agent followed all its services.
    pub recovery: Option<Duration>,
    /// Time until all records had their new leases.
    pub takeover: Option<Duration>,
    pub read_bytes: usize,
    pub members: Vec<Usage>,
    pub agents: Vec<Usage>,
    pub generator: Vec<Usage>,
}

impl PhaseResults {
    fn elapsed(&self) -> Duration {
        self.period.end - self.period.start
    }

    fn cpu(&self, usages: &[Usage]) -> String {
        format!("{:.0} %", percent(self.elapsed(), cpu_sum(usages)))
    }

    fn rate(&self, bytes: f64) -> String {
        format!("{}/s", size(bytes / self.elapsed().as_secs_f64()))
    }

    fn rows(&self, counts: &Counts) -> Vec<Row> {
        let p99 = |delays| time(p99(delays, &self.period));
        let mut rows = vec![
            ("a change until it is committed, p99", p99(&counts.until_written)),
            ("until DNS has it, p99", p99(&counts.until_dns)),
            ("until Envoy has it, p99", p99(&counts.until_envoy)),
        ];
        // A simulated agent reads its events only after its whole start, unlike a real one.
        if self.phase != Phase::AgentsRestarted {
            rows.push(("until simulated agents have it, p99", p99(&counts.until_simulated)));
        }
        rows.extend([
            ("CPU of all members", self.cpu(&self.members)),
            ("memory of the largest member", size(largest(&self.members, |usage| usage.rss_bytes))),
        ]);

        if self.phase == Phase::Steady {
            rows.extend([
                ("traffic to all simulated agents", self.rate(self.read_bytes as f64)),
                ("memory of the largest real agent", size(largest(&self.agents, |usage| usage.rss_bytes))),
                (
                    "disk writes of a real agent",
                    self.rate(largest(&self.agents, |usage| usage.written_bytes)),
                ),
                ("CPU of the three real agents", self.cpu(&self.agents)),
                ("CPU of the load generator", self.cpu(&self.generator)),
            ]);
        } else {
            rows.extend([
                ("all simulated agents are subscribed after", time(self.recovery)),
                ("they read, with the ongoing changes", size(self.read_bytes as f64)),
            ]);
        }
        if self.phase == Phase::AgentsRestarted {
            rows.push(("all instances have new leases after", time(self.takeover)));
        }
        rows
    }
}

/// A label, and the figure of one run.
type Row = (&'static str, String);

#[derive(Debug)]
pub struct Results {
    store: &'static str,
    tally: Arc<Tally>,
    pub fleet: Fleet,
    pub registration: Duration,
    pub phases: Vec<PhaseResults>,
    /// The error that ended the run early.
    pub error: Option<Error>,
}

impl Results {
    pub fn new(store: &'static str, tally: Arc<Tally>) -> Self {
        Self {
            store,
            tally,
            fleet: Fleet { blocks: 0 },
            registration: Duration::ZERO,
            phases: Vec::new(),
            error: None,
        }
    }

    pub fn name(&self) -> String {
        format!("{}, {}", self.store, grouped(self.fleet.instances()))
    }

    fn phase(&self, phase: Phase) -> Option<&PhaseResults> {
        self.phases.iter().find(|results| results.phase == phase)
    }

    /// Returns the numbers of vanished instances: in the store, in simulated agents, in DNS and in Envoy.
    fn vanished(&self) -> [usize; 4] {
        let counts = self.tally.counts();
        [
            counts.vanished_in_store.0.len(),
            counts.vanished_in_simulated.0.len(),
            counts.vanished_in_dns.0.len(),
            counts.vanished_in_envoy.iter().sum(),
        ]
    }

    /// Fails if the run is incomplete, or has lost an instance or a change.
    pub fn verdict(&self) -> Result<(), String> {
        if let Some(error) = &self.error {
            return Err(error.to_string());
        }
        let [store, simulated, dns, envoy] = self.vanished();
        if store + simulated + dns + envoy > 0 {
            return Err(format!(
                "instances vanished store={store} simulated={simulated} dns={dns} envoy={envoy}"
            ));
        }

        let Counts { undelivered, failed_queries, digs_differing, .. } = *self.tally.counts();
        if undelivered + failed_queries + digs_differing > 0 {
            return Err(format!(
                "answers are missing or wrong undelivered={undelivered} failed_queries={failed_queries} \
                 digs_differing={digs_differing}"
            ));
        }
        Ok(())
    }

    /// Fails unless each detector has found exactly those instances of the first host that it can see.
    pub fn control_verdict(&self) -> Result<(), String> {
        let lost = residents_of_host(0);
        let followed: Vec<_> =
            (0..self.fleet.hosts()).flat_map(|host| self.fleet.followed_by(host)).collect();
        let lost_and_followed = lost.iter().filter(|instance| followed.contains(&instance.service)).count();

        let expected = [lost.len(), lost_and_followed, FOLLOWED, FOLLOWED];
        let found = self.vanished();
        if found == expected && self.tally.counts().digs_differing > 0 && self.verdict().is_err() {
            return Ok(());
        }
        Err(format!("detectors missed the planted fault found={found:?} expected={expected:?}"))
    }

    /// Returns the targets that were missed.
    pub fn missed(&self) -> Vec<String> {
        let counts = self.tally.counts();
        let is_slow = |phase: &&PhaseResults| {
            p99(&counts.until_dns, &phase.period).max(p99(&counts.until_envoy, &phase.period))
                > Some(DELAY_MAX)
        };
        let slow = self.phases.iter().filter(is_slow);
        slow.map(|slow| format!("p99 at most {DELAY_MAX:?} phase={:?}", slow.phase.name())).collect()
    }

    fn rows(&self) -> Vec<Row> {
        let [store, simulated, dns, envoy] = self.vanished();
        let counts = self.tally.counts();
        let if_measured = |is_measured, count| if is_measured { grouped(count) } else { ABSENT.into() };
        let whole = self.tally.start..Instant::now();
        let dns_p99 = p99(&counts.until_dns, &whole);
        let envoy_p99 = p99(&counts.until_envoy, &whole);
        vec![
            ("hosts, each with a simulated agent", grouped(self.fleet.hosts())),
            ("changes a second, beside the probes", self.fleet.changes_per_s().to_string()),
            ("registration of all instances", time(Some(self.registration))),
            (
                "first start of all agents, in waves",
                time(self.phase(Phase::Start).and_then(|start| start.recovery)),
            ),
            ("a change until DNS has it, p99", time(dns_p99)),
            ("until Envoy has it, p99", time(envoy_p99)),
            ("instances that vanished in the store", if_measured(self.error.is_none(), store)),
            ("in simulated agents", grouped(simulated)),
            ("in DNS", if_measured(dns_p99.is_some(), dns)),
            ("in Envoy", if_measured(envoy_p99.is_some(), envoy)),
            ("writes and deliveries that timed out", grouped(counts.undelivered)),
            ("failed queries to DNS and Envoy", grouped(counts.failed_queries)),
            (
                "changes that `dig` confirmed",
                format!("{} of {}", counts.digs - counts.digs_differing, counts.digs),
            ),
        ]
    }

    /// Multiplies the costs by the ratio of the hosts.
    fn prediction(&self) -> Option<String> {
        let factor = PREDICTED_HOSTS as f64 / self.fleet.hosts() as f64;
        let steady = self.phase(Phase::Steady)?;
        let start = self.phase(Phase::Start)?;
        let rows = |factor: f64| {
            let cores = cpu_sum(&steady.members).div_duration_f64(steady.elapsed());
            vec![
                ("steady load: cores of all members", format!("{:.1}", cores * factor)),
                ("steady load: traffic to all agents", steady.rate(steady.read_bytes as f64 * factor)),
                ("a start of all agents: reads", size(start.read_bytes as f64 * factor)),
                (
                    "a start of all agents: CPU time of all members",
                    time(Some(cpu_sum(&start.members).mul_f64(factor))),
                ),
            ]
        };
        let measured = (format!("{} hosts, measured", grouped(self.fleet.hosts())), rows(1.0));
        let predicted = (format!("{} hosts, extrapolated", grouped(PREDICTED_HOSTS)), rows(factor));
        Some(table(self.store, &[measured, predicted]))
    }
}

/// Returns the tables of all runs, and the prediction from `basis`.
pub fn markdown(runs: &[&Results], basis: Option<&Results>) -> String {
    let columns =
        |rows: &dyn Fn(&Results) -> Vec<Row>| Vec::from_iter(runs.iter().map(|run| (run.name(), rows(run))));
    let mut blocks = vec![table("the whole run, with its faults", &columns(&Results::rows))];
    for run in runs {
        blocks.extend(
            run.error.as_ref().map(|error| format!("The run \"{}\" ended early: {error}.", run.name())),
        );
    }

    for phase in [Phase::Steady, Phase::ObserverKilled, Phase::LeaderKilled, Phase::AgentsRestarted] {
        let rows =
            |run: &Results| run.phase(phase).map(|phase| phase.rows(&run.tally.counts())).unwrap_or_default();
        blocks.push(table(phase.name(), &columns(&rows)));
    }
    blocks.extend(basis.and_then(Results::prediction));
    blocks.join("\n\n")
}

/// Formats columns that each have a heading, and either the same rows or none.
fn table(title: &str, columns: &[(String, Vec<Row>)]) -> String {
    let headings: Vec<_> = columns.iter().map(|(heading, _)| heading.as_str()).collect();
    let mut lines = vec![format!("| {title} | {} |", headings.join(" | "))];
    lines.push(format!("|---|{}", "---:|".repeat(columns.len())));

    let complete = columns.iter().map(|(_, rows)| rows).find(|rows| !rows.is_empty());
    for (index, (label, _)) in complete.into_iter().flatten().enumerate() {
        let cells = columns.iter().map(|(_, rows)| rows.get(index).map_or(ABSENT, |(_, figure)| figure));
        lines.push(format!("| {label} | {} |", Vec::from_iter(cells).join(" | ")));
    }
    lines.join("\n")
}

fn p99(delays: &Delays, period: &Range<Instant>) -> Option<Duration> {
    let sorted = delays.within(period);
    sorted.get(sorted.len() * 99 / 100).copied()
}

fn cpu_sum(usages: &[Usage]) -> Duration {
    usages.iter().map(|usage| usage.cpu).sum()
}

fn largest(usages: &[Usage], bytes: impl Fn(&Usage) -> u64) -> f64 {
    usages.iter().map(bytes).max().unwrap_or(0) as f64
}

fn time(duration: Option<Duration>) -> String {
    match duration {
        None => ABSENT.into(),
        Some(duration) if duration.as_secs() == 0 => format!("{} ms", duration.as_millis()),
        Some(duration) => format!("{:.1} s", duration.as_secs_f64()),
    }
}

fn size(bytes: f64) -> String {
    match bytes {
        ..1e6 => format!("{:.0} kB", bytes / 1e3),
        1e6..1e9 => format!("{:.1} MB", bytes / 1e6),
        _ => format!("{:.2} GB", bytes / 1e9),
    }
}

fn grouped(number: usize) -> String {
    if number < 1000 {
        number.to_string()
    } else {
        format!("{},{:03}", grouped(number / 1000), number % 1000)
    }
}

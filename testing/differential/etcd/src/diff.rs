//! The differential test: generates a script of random requests from each seed, runs it against two servers, and
//! reports the differences.
//!
//! Several seeds share a pair of servers, because starting a server takes longer than a script. Both servers receive
//! the same requests, so their revisions stay equal as long as they behave the same. After a difference, their states
//! are no longer comparable: both servers are restarted with empty data, and the script is replayed on its own. If the
//! difference recurs, the script is shortened.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use folkmoot_harness::{Kind, Member};
use tempfile::TempDir;

use crate::client::Client;
use crate::driver::{self, Exchange, Pair, Run};
use crate::generator;
use crate::known;
use crate::mutate::Mutation;
use crate::profile::Profile;
use crate::request::Request;
use crate::servers::{self, Target};
use crate::text;

/// Settings of a differential test.
#[derive(Clone, Debug)]
pub struct DiffConfig {
    /// The reference server.
    pub left: Target,
    /// The server under test.
    pub right: Target,
    /// The kind of scripts, and whether they are sent by gRPC or through the JSON gateway.
    pub profile: Profile,
    /// First seed.
    pub start: u64,
    /// Number of seeds.
    pub seeds: u64,
    /// Requests in a script.
    pub steps: usize,
    /// Pairs of servers that run concurrently.
    pub lanes: usize,
    /// Number of seeds after which a pair of servers is restarted with empty data.
    pub seeds_per_start: u64,
    /// Number of findings after which the test stops.
    pub findings_max: usize,
    /// Maximum number of runs spent on shortening a script.
    pub tries_max: usize,
    /// Corrupts the right server's answers, to prove that the comparison detects it.
    pub mutation: Option<Mutation>,
    /// Whether to print every exchange.
    pub verbose: bool,
    /// Parent of the data directories.
    pub data_root: PathBuf,
}

/// A difference between the servers.
#[derive(Clone, Debug)]
pub struct Finding {
    /// Seed of the script.
    pub seed: u64,
    /// Number of requests in the script, not counting setup and check requests added at run time.
    pub script_len: usize,
    /// The executed requests with their answers.
    pub text: String,
}

/// Result of a differential test.
#[derive(Debug, Default)]
pub struct Report {
    /// Number of executed seeds.
    pub seeds: u64,
    /// Number of compared requests.
    pub exchanges: u64,
    /// Number of answers, by kind of request and outcome.
    pub coverage: BTreeMap<(&'static str, String), u64>,
    /// How often each known difference was tolerated.
    pub known: BTreeMap<&'static str, u64>,
    /// Reproducible differences, with shortened scripts.
    pub findings: Vec<Finding>,
    /// Differences that did not recur on fresh servers.
    pub flaky: Vec<Finding>,
    /// Duration of the test.
    pub elapsed: Duration,
}

impl Report {
    fn add(&mut self, run: &Run) {
        self.seeds += 1;
        self.exchanges += run.exchanges.len() as u64;
        for exchange in &run.exchanges {
            *self.coverage.entry((exchange.request.kind(), exchange.left.outcome())).or_default() += 1;
        }
        for (name, count) in &run.known {
            *self.known.entry(name).or_default() += count;
        }
    }

    /// Returns whether the servers never differed.
    pub fn is_clean(&self) -> bool {
        self.findings.is_empty() && self.flaky.is_empty()
    }

    /// Formats the report.
    pub fn text(&self, with_coverage: bool) -> String {
        let mut text = String::new();
        if with_coverage {
            text.push_str("coverage (responses of the left side):\n");
            for ((kind, outcome), count) in &self.coverage {
                let _ = writeln!(text, "  {count:>8}  {kind}  {outcome}");
            }
        }
        if !self.known.is_empty() {
            text.push_str("known differences found:\n");
            for rule in known::TABLE.iter().filter(|rule| self.known.contains_key(rule.name)) {
                let _ = writeln!(text, "  {:>8}  {}: {}", self.known[rule.name], rule.name, rule.reason);
            }
        }
        for (title, list) in [("flaky difference", &self.flaky), ("difference", &self.findings)] {
            for finding in list {
                let _ = writeln!(
                    text,
                    "\n{title} seed={} requests={}\n{}",
                    finding.seed, finding.script_len, finding.text
                );
            }
        }
        let seconds = self.elapsed.as_secs_f64().max(0.001);
        let _ = writeln!(
            text,
            "{} seeds, {} requests compared in {seconds:.1} s ({:.1} seeds/s): {} differences, {} flaky",
            self.seeds,
            self.exchanges,
            self.seeds as f64 / seconds,
            self.findings.len(),
            self.flaky.len(),
        );
        text
    }
}

/// One thread's pair of servers, with everything that is needed to restart them.
struct Worker<'a> {
    config: &'a DiffConfig,
    pair: Pair,
    /// The servers, which must be dropped before their directory.
    servers: Vec<Member>,
    directory: Option<TempDir>,
}

impl<'a> Worker<'a> {
    async fn new(config: &'a DiffConfig) -> Result<Worker<'a>, String> {
        let (pair, servers, directory) = start(config).await?;
        Ok(Worker { config, pair, servers, directory: Some(directory) })
    }

    /// Returns whether this process started both servers, and can therefore restart them.
    fn can_restart(&self) -> bool {
        self.servers.len() == 2
    }

    async fn restart(&mut self) -> Result<(), String> {
        self.servers.clear();
        self.directory = None;
        let (pair, servers, directory) = start(self.config).await?;
        (self.pair, self.servers, self.directory) = (pair, servers, Some(directory));
        Ok(())
    }

    async fn run(&mut self, script: &[Request]) -> Run {
        driver::run(&mut self.pair, script, self.config).await
    }

    /// Replays a failing script on fresh servers and shortens it. Returns whether the difference recurred.
    async fn investigate(
        &mut self,
        seed: u64,
        script: Vec<Request>,
        seen: Run,
    ) -> Result<(bool, Finding), String> {
        let as_seen = Finding { seed, script_len: script.len(), text: format_exchanges(&seen.exchanges) };
        if !self.can_restart() {
            return Ok((true, as_seen));
        }
        // Some differences occur only in a store with compacted history.
        let aged = [generator::past(), script.clone()].concat();
        let mut first = Run::default();
        let mut script = script;
        for candidate in [script.clone(), aged] {
            self.restart().await?;
            first = self.run(&candidate).await;
            script = candidate;
            if first.differs {
                break;
            }
        }
        if !first.differs {
            return Ok((false, as_seen));
        }
        let kind = first.exchanges.last().map(|exchange| exchange.request.kind());
        let mut shortest = first;
        let mut fresh = false;
        let mut problem = None;
        let tries = self.config.tries_max;
        let script = crate::shrink::shrink(script, tries, async |candidate: &[Request]| {
            // A run without a difference leaves both servers in equal states, so the next one can reuse them. Every run
            // starts by checking that the states match.
            if !fresh && let Err(e) = self.restart().await {
                problem = Some(e);
                return false;
            }
            (self.pair.left.is_shrinking, self.pair.right.is_shrinking) = (true, true);
            let run = self.run(candidate).await;
            fresh = !run.differs;
            let same = run.differs && run.exchanges.last().map(|exchange| exchange.request.kind()) == kind;
            if same {
                shortest = run;
            }
            same
        })
        .await;
        if let Some(problem) = problem {
            return Err(problem);
        }
        self.restart().await?;
        Ok((true, Finding { seed, script_len: script.len(), text: format_exchanges(&shortest.exchanges) }))
    }
}

async fn start(config: &DiffConfig) -> Result<(Pair, Vec<Member>, TempDir), String> {
    let directory = tempfile::Builder::new().prefix("folkmoot-differential-").tempdir_in(&config.data_root);
    let directory = directory.map_err(|e| format!("cannot create data directory: {e}"))?;
    let side = async |target: &Target, name: &str| -> Result<(String, Option<Member>), String> {
        match target {
            Target::Url(url) => Ok((url.clone(), None)),
            Target::Program(program) => {
                let mut server = Member::alone(program.clone(), "default", directory.path().join(name))?;
                server.settings.flags = config.profile.flags();
                if program.kind == Kind::Folkmoot {
                    // etcd does not limit failed logins. With a low limit, the wrong passwords of one script would also
                    // count against the next script.
                    server.settings.flags.push("--max-login-failures=1000000".into());
                }
                servers::start(&mut server).await?;
                Ok((server.settings.client_url(), Some(server)))
            }
        }
    };
    let (left, right) = tokio::join!(side(&config.left, "left"), side(&config.right, "right"));
    let (left_url, left) = left?;
    let (right_url, right) = right?;
    let gateway = config.profile.uses_gateway();
    let pair = Pair {
        left: Client::connect(&left_url, gateway).await?,
        right: Client::connect(&right_url, gateway).await?,
        recreating: Default::default(),
    };
    Ok((pair, left.into_iter().chain(right).collect(), directory))
}

/// Formats a script as it was run: one line for each request, and both answers to the last one.
fn format_exchanges(exchanges: &[Exchange]) -> String {
    let mut text = String::new();
    for (index, exchange) in exchanges.iter().enumerate() {
        let _ = writeln!(text, "{}", text::request(&exchange.request));
        if index + 1 < exchanges.len() {
            let _ = writeln!(text, "  both:  {}", text::reply(&exchange.left).replace('\n', "\n         "));
            continue;
        }
        let left = text::reply(&exchange.left);
        let right = text::reply(&exchange.right);
        let left: Vec<&str> = left.lines().collect();
        let right: Vec<&str> = right.lines().collect();
        // Watcher logs can be long, so print only the number of leading lines that match.
        let alike = left.iter().zip(&right).take_while(|(l, r)| l == r).count();
        if alike > 0 {
            let _ = writeln!(text, "  both:  {alike} lines");
        }
        for (side, lines) in [("left: ", &left), ("right:", &right)] {
            for line in &lines[alike..] {
                let _ = writeln!(text, "  {side} {line}");
            }
        }
    }
    text
}

/// Runs all seeds and returns the report.
pub fn run(config: &DiffConfig) -> Result<Report, String> {
    let began = Instant::now();
    let report = Mutex::new(Report::default());
    // Each lane needs its own pair of servers, so an external server (given by URL) allows only one lane.
    let ours = [&config.left, &config.right].iter().all(|target| matches!(target, Target::Program(_)));
    let lanes = if ours { config.lanes.max(1) } else { 1 };
    let results: Vec<Result<(), String>> = std::thread::scope(|scope| {
        let lane = |index| {
            // The servers keep their state between scripts, so each lane gets the same seeds in every run.
            let seeds = (config.start..config.start.saturating_add(config.seeds)).skip(index).step_by(lanes);
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.map_err(|e| format!("cannot start runtime: {e}"))?.block_on(lane(config, seeds, &report))
        };
        let threads: Vec<_> = (0..lanes).map(|index| scope.spawn(move || lane(index))).collect();
        let join = |thread: std::thread::ScopedJoinHandle<'_, Result<(), String>>| {
            thread.join().unwrap_or_else(|_| Err("a lane panicked".into()))
        };
        threads.into_iter().map(join).collect()
    });
    results.into_iter().collect::<Result<(), String>>()?;
    let mut report = report.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
    report.elapsed = began.elapsed();
    Ok(report)
}

async fn lane(
    config: &DiffConfig,
    seeds: impl Iterator<Item = u64>,
    report: &Mutex<Report>,
) -> Result<(), String> {
    let locked = || report.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let mut lane = Worker::new(config).await?;
    let mut age = 0;
    for seed in seeds {
        if locked().findings.len() >= config.findings_max {
            return Ok(());
        }
        if age >= config.seeds_per_start && lane.can_restart() {
            lane.restart().await?;
            age = 0;
        }
        age += 1;
        let script = config.profile.script(seed, config.steps);
        let run = lane.run(&script).await;
        locked().add(&run);
        if config.verbose {
            crate::print_line(&format!("seed {seed}\n{}", format_exchanges(&run.exchanges)));
        }
        if run.differs {
            let (reproducible, finding) = lane.investigate(seed, script, run).await?;
            age = 0;
            let kind = if reproducible { "difference" } else { "flaky difference" };
            crate::print_line(&format!("{kind} seed={seed}"));
            let mut report = locked();
            if reproducible {
                report.findings.push(finding)
            } else {
                report.flaky.push(finding)
            }
            if !lane.can_restart() {
                // The states of the servers may differ, and this tool cannot reset them.
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Returns the default parent of the data directories.
pub fn default_root() -> PathBuf {
    servers::fast_root()
}

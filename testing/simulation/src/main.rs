//! `folkmoot-sim`: simulates clusters under faults and reports violations.

use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use folkmoot_sim::batch::{self, Batch};
use folkmoot_sim::faults::FaultKind;
use folkmoot_sim::plan::{Overrides, Profile};
use folkmoot_sim::run::{quiet_panics, run_seed};
use folkmoot_sim::time::{MS, seconds};
use folkmoot_sim::{mutants, report, shrink};

/// A simulation makes many small allocations; with the system's allocator they take half of its time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

#[derive(Parser)]
#[command(name = "folkmoot-sim", about = "Simulate clusters under injected faults and report violations")]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    run: RunArgs,
}

#[derive(Subcommand)]
enum Command {
    /// Reduce a failing seed and write it to testing/simulation/seeds
    Shrink(ShrinkArgs),
    /// Reintroduce known bugs one at a time and check that seeds find them; needs the build of `make mutant-programs`
    Mutants(MutantArgs),
}

#[derive(Args)]
struct RunArgs {
    /// Number of seeds to run
    #[arg(long, default_value_t = 10)]
    seeds: u64,
    /// First seed
    #[arg(long, default_value_t = 0)]
    start: u64,
    /// Number of threads, one per processor by default
    #[arg(long, default_value_t = processors())]
    jobs: usize,
    /// Start no seed after this many minutes; no limit by default
    #[arg(long)]
    minutes: Option<u64>,
    /// Stop after this many failed seeds
    #[arg(long, default_value_t = 20)]
    findings: usize,
    /// Run one in this many seeds twice and compare the traces; 0 for none
    #[arg(long, default_value_t = 100)]
    twice_one_in: u64,
    /// Print how often each situation was met
    #[arg(long)]
    situations: bool,
    /// Print the whole trace of the seed; only with --seed
    #[arg(long)]
    trace: bool,
    #[command(flatten)]
    seed: SeedArgs,
}

#[derive(Args)]
struct SeedArgs {
    /// Run only this seed
    #[arg(long)]
    seed: Option<u64>,
    /// Load and faults: default, quick, hostile, leases, small, operators, users, observers, volumes, pieces, auto,
    /// locks, failover, evidence, bound, stalls or calm
    #[arg(long, default_value = "default", value_parser = parse_profile)]
    profile: Profile,
    /// Kinds of fault to leave out, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = parse_kind)]
    without: Vec<FaultKind>,
    /// Numbers of the faults to leave out, separated by commas
    #[arg(long, value_delimiter = ',')]
    skip: Vec<usize>,
    /// Numbers of the clients that do nothing, separated by commas
    #[arg(long, value_delimiter = ',')]
    idle: Vec<usize>,
    /// End the faults after this many simulated milliseconds, if that is earlier than planned
    #[arg(long)]
    end_ms: Option<u64>,
    /// Reintroduce this known bug; needs the build of `make mutant-programs`
    #[arg(long)]
    mutant: Option<String>,
}

#[derive(Args)]
struct ShrinkArgs {
    #[command(flatten)]
    seed: SeedArgs,
    /// Directory for the reduced seed
    #[arg(long, default_value = "testing/simulation/seeds")]
    into: std::path::PathBuf,
}

#[derive(Args)]
struct MutantArgs {
    /// Names of the bugs; all by default
    names: Vec<String>,
    /// Largest number of seeds per bug
    #[arg(long, default_value_t = 500)]
    budget: u64,
    /// Number of threads, one per processor by default
    #[arg(long, default_value_t = processors())]
    jobs: usize,
    /// First seed
    #[arg(long, default_value_t = 0)]
    start: u64,
}

fn parse_profile(name: &str) -> Result<Profile, String> {
    Profile::parse(name)
        .ok_or_else(|| format!("unknown profile, expected one of {}", Profile::NAMES.join(" ")))
}

fn parse_kind(name: &str) -> Result<FaultKind, String> {
    FaultKind::parse(name).ok_or_else(|| {
        let names: Vec<_> = FaultKind::ALL.iter().map(|kind| kind.name()).collect();
        format!("unknown fault, expected one of {}", names.join(" "))
    })
}

impl SeedArgs {
    fn overrides(&self) -> Overrides {
        Overrides {
            without: self.without.iter().copied().collect(),
            skip: self.skip.iter().copied().collect(),
            idle: self.idle.iter().copied().collect(),
            end: self.end_ms.map(|ms| ms * MS),
        }
    }
}

fn print(text: &str) {
    // If stdout is closed, there is no other place to report that.
    let _ = writeln!(std::io::stdout().lock(), "{text}");
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    quiet_panics();
    let seed = match &cli.command {
        Some(Command::Shrink(args)) => &args.seed,
        _ => &cli.run.seed,
    };
    if seed.mutant.is_some() && !mutants::choose(seed.mutant.as_deref()) {
        print("this build contains no known bugs, build it with `make mutant-programs`");
        return ExitCode::FAILURE;
    }
    let ok = match cli.command {
        Some(Command::Shrink(args)) => shrink_one(&args),
        Some(Command::Mutants(args)) => run_mutants(&args),
        None => match cli.run.seed.seed {
            Some(seed) => run_one(seed, &cli.run),
            None => run_batch(&cli.run),
        },
    };
    if ok { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run_one(seed: u64, args: &RunArgs) -> bool {
    let profile = args.seed.profile;
    let overrides = args.seed.overrides();
    let verdict = run_seed(seed, profile, &overrides, args.trace);
    if args.trace {
        verdict.lines.lock().iter().for_each(|line| print(line));
    }
    let converged = match verdict.healed_in {
        Some(time) => format!("converged after {} s", seconds(time)),
        None => "not converged".to_owned(),
    };
    print(&format!(
        "seed {seed}: {} s simulated, {} calls, {} faults, {} crashes, {converged}, trace {:016x}",
        seconds(verdict.time),
        verdict.operations,
        verdict.counts.faults,
        verdict.counts.crashes,
        verdict.trace_hash
    ));
    let Some(finding) = &verdict.finding else { return true };
    print(&format!("active faults: {}", finding.in_force.join(", ")));
    print(&format!("{} at {} s: {}", finding.checker, seconds(finding.at), finding.text));
    false
}

fn run_batch(args: &RunArgs) -> bool {
    let batch = Batch {
        start: args.start,
        seeds: args.seeds,
        jobs: args.jobs,
        profile: args.seed.profile,
        overrides: args.seed.overrides(),
        findings_max: args.findings,
        twice_one_in: args.twice_one_in,
        longest: args.minutes.map(|minutes| Duration::from_secs(60 * minutes)),
    };
    let outcome = batch::run(&batch, &|verdict| {
        if let Some(finding) = &verdict.finding {
            let short: String = finding.text.chars().take(300).collect();
            print(&format!("seed {} {}: {short}", verdict.seed, finding.checker));
        }
    });
    if let Some(verdict) = outcome.failed.values().next() {
        print(&report::describe(verdict, batch.profile, &batch.overrides));
    }
    for verdict in outcome.failed.values().skip(1) {
        print(&report::command(verdict.seed, batch.profile, &batch.overrides));
    }
    for seed in &outcome.not_repeatable {
        print(&format!("seed {seed} is not deterministic: its second run gave another trace"));
    }
    for situation in &outcome.missed {
        print(&format!("expected situation not met in {} seeds: {}", outcome.seeds, situation.name()));
    }
    if args.situations {
        print(&outcome.situations());
    } else {
        let never: Vec<_> = outcome.sometimes.never().map(|situation| situation.name()).collect();
        print(&format!("situations never met: {}", never.join("; ")));
    }
    if outcome.seeds < batch.seeds && outcome.failed.is_empty() {
        print(&format!("time limit reached after {} of {} seeds", outcome.seeds, batch.seeds));
    }
    print(&outcome.summary());
    outcome.is_ok()
}

fn shrink_one(args: &ShrinkArgs) -> bool {
    let Some(seed) = args.seed.seed else {
        print("missing argument: --seed N");
        return false;
    };
    match shrink::shrink(seed, args.seed.profile, args.seed.overrides(), &print) {
        Some(mut small) => {
            small.mutant.clone_from(&args.seed.mutant);
            let name = args.seed.mutant.clone().unwrap_or_else(|| seed.to_string());
            let path = args.into.join(format!("{name}.toml"));
            match std::fs::write(&path, small.to_toml()) {
                Ok(()) => print(&format!("written to {}", path.display())),
                Err(error) => print(&format!("cannot write the seed: path={} error={error}", path.display())),
            }
            true
        }
        None => {
            print(&format!("seed {seed} does not fail"));
            false
        }
    }
}

fn run_mutants(args: &MutantArgs) -> bool {
    mutants::run(&args.names, args.start, args.budget, args.jobs, &print)
}

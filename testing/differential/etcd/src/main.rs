//! `folkmoot-differential`: black-box tests that run real Folkmoot processes and use the public API only.
//!
//! `diff` sends the same random requests to a real etcd and to Folkmoot and compares every answer. `crash` kills a
//! server repeatedly under load and checks that no acknowledged write is lost. Both also accept etcd as the server
//! under test: a failure there points to the tool, not to Folkmoot.

mod admin;
mod client;
mod compare;
mod crash;
mod diff;
mod driver;
mod gateway;
mod generator;
mod known;
mod mutate;
mod profile;
mod reply;
mod request;
mod servers;
mod shrink;
mod text;
mod transport;
mod watching;

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use folkmoot_harness::{Kind, Program};

use servers::Target;

#[derive(Parser)]
#[command(
    name = "folkmoot-differential",
    about = "Compare Folkmoot with a real etcd, and check that a killed server loses no acknowledged write"
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Send random requests to two servers, and compare every response.
    Diff(DiffArgs),
    /// Kill a server repeatedly under load, and check that no acknowledged write is lost.
    Crash(CrashArgs),
}

#[derive(Args)]
struct DiffArgs {
    /// Requests to send, and the way to send them.
    #[arg(long, value_enum, default_value_t)]
    profile: profile::Profile,
    /// First seed.
    #[arg(long, default_value_t = 0)]
    start: u64,
    /// Number of seeds.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// Number of requests per seed.
    #[arg(long, default_value_t = 40)]
    steps: usize,
    /// Path of the etcd binary, the reference.
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,
    /// Path of the folkmoot binary under test.
    #[arg(long)]
    folkmoot: Option<PathBuf>,
    /// Left side instead of --etcd: http://HOST:PORT, etcd[:PATH] or folkmoot:PATH.
    #[arg(long)]
    left: Option<Target>,
    /// Right side instead of --folkmoot, in the same form as --left.
    #[arg(long)]
    right: Option<Target>,
    /// Number of pairs of servers that run concurrently.
    #[arg(long, default_value_t = 2)]
    lanes: usize,
    /// Start new servers after this many seeds.
    #[arg(long, default_value_t = 200)]
    seeds_per_start: u64,
    /// Stop after this many differences.
    #[arg(long, default_value_t = 3)]
    findings_max: usize,
    /// Maximum number of runs to shorten a script with a difference.
    #[arg(long, default_value_t = 300)]
    tries_max: usize,
    /// Corrupt the responses of the right side in this way, to test that the comparison detects it.
    #[arg(long)]
    mutate: Option<mutate::Mutation>,
    /// Print every request with its response.
    #[arg(long)]
    verbose: bool,
    /// Print the number of requests by kind and outcome.
    #[arg(long)]
    coverage: bool,
    /// Parent of the data directories [default: in memory, if possible]
    #[arg(long)]
    data_root: Option<PathBuf>,
    /// Also write the report to this file.
    #[arg(long)]
    out: Option<PathBuf>,
}

#[derive(Args)]
struct CrashArgs {
    /// Number of kills.
    #[arg(long, default_value_t = 20)]
    rounds: u32,
    /// Seed of the load and of the times of the kills.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of concurrent clients.
    #[arg(long, default_value_t = 8)]
    clients: usize,
    /// Path of the folkmoot binary to test.
    #[arg(long, conflicts_with = "etcd", required_unless_present = "etcd")]
    folkmoot: Option<PathBuf>,
    /// Path of an etcd binary to test instead.
    #[arg(long)]
    etcd: Option<PathBuf>,
    /// Parent of the data directory [default: the directory for temporary files]
    #[arg(long)]
    data_root: Option<PathBuf>,
    /// Hide one acknowledged write from the check, to test that it detects the loss.
    #[arg(long)]
    mutate: bool,
}

/// Prints a line to standard output and ignores write errors, such as a closed pipe.
pub fn print_line(text: &str) {
    let _ = writeln!(std::io::stdout(), "{text}");
}

fn diff_command(args: DiffArgs) -> Result<bool, String> {
    let left = args.left.unwrap_or(Target::Program(Program::new(Kind::Etcd, args.etcd)));
    let right = match (args.right, args.folkmoot) {
        (Some(target), _) => target,
        (None, Some(path)) => Target::Program(Program::new(Kind::Folkmoot, path)),
        (None, None) => return Err("no server to test: set --folkmoot or --right".into()),
    };
    let config = diff::DiffConfig {
        left,
        right,
        profile: args.profile,
        start: args.start,
        seeds: args.seeds,
        steps: args.steps,
        lanes: args.lanes,
        seeds_per_start: args.seeds_per_start,
        findings_max: args.findings_max,
        tries_max: args.tries_max,
        mutation: args.mutate,
        verbose: args.verbose,
        data_root: args.data_root.unwrap_or_else(diff::default_root),
    };
    let report = diff::run(&config)?;
    let text = report.text(args.coverage);
    print_line(text.trim_end());
    if let Some(out) = args.out {
        std::fs::write(&out, &text)
            .map_err(|e| format!("cannot write report file={}: {e}", out.display()))?;
    }
    Ok(report.is_clean())
}

fn crash_command(args: CrashArgs) -> Result<bool, String> {
    let program = match (args.folkmoot, args.etcd) {
        (Some(path), _) => Program::new(Kind::Folkmoot, path),
        (None, Some(path)) => Program::new(Kind::Etcd, path),
        (None, None) => return Err("no server to test: set --folkmoot or --etcd".into()),
    };
    let config = crash::CrashConfig {
        program,
        rounds: args.rounds,
        seed: args.seed,
        clients: args.clients,
        data_root: args.data_root.unwrap_or_else(std::env::temp_dir),
        forget: args.mutate,
    };
    crash::run(&config)
}

fn main() -> ExitCode {
    let result = match Cli::parse().command {
        Command::Diff(args) => diff_command(args),
        Command::Crash(args) => crash_command(args),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(problem) => {
            let _ = writeln!(std::io::stderr(), "folkmoot-differential: {problem}");
            ExitCode::from(2)
        }
    }
}

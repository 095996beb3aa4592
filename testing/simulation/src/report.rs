//! Report on a failing seed: the trace before the violation, and the commands that replay and reduce the seed.

use crate::plan::{Overrides, Profile};
use crate::run::{Verdict, run_seed};
use crate::time::seconds;

/// Trace lines in a report.
const LINES: usize = 60;

/// Returns the command that replays a seed.
pub fn command(seed: u64, profile: Profile, overrides: &Overrides) -> String {
    let mut command =
        format!("cargo run -p folkmoot-sim -- --seed {seed} --profile {} --trace", profile.name());
    let list = |items: Vec<String>| items.join(",");
    if !overrides.without.is_empty() {
        let kinds = overrides.without.iter().map(|kind| kind.name().to_owned()).collect();
        command += &format!(" --without {}", list(kinds));
    }
    if !overrides.skip.is_empty() {
        command += &format!(" --skip {}", list(overrides.skip.iter().map(ToString::to_string).collect()));
    }
    if !overrides.idle.is_empty() {
        command += &format!(" --idle {}", list(overrides.idle.iter().map(ToString::to_string).collect()));
    }
    if let Some(end) = overrides.end {
        command += &format!(" --end-ms {}", end / crate::time::MS);
    }
    command
}

/// Returns the command that reduces a seed and writes it to `testing/simulation/seeds`.
fn shrinking(seed: u64, profile: Profile) -> String {
    format!("cargo run -p folkmoot-sim -- shrink --seed {seed} --profile {}", profile.name())
}

/// Runs the seed again with a trace and returns the report.
pub fn describe(verdict: &Verdict, profile: Profile, overrides: &Overrides) -> String {
    let again = run_seed(verdict.seed, profile, overrides, true);
    let mut text = String::new();
    let Some(finding) = &verdict.finding else { return text };
    text += &format!("seed {} fails at {} s\n", verdict.seed, seconds(finding.at));
    let lines = again.lines.lock();
    let faults = lines.iter().filter(|line| line.contains("FAULT")).count();
    text += &format!("--- the last of {} lines ({faults} faults)\n", lines.len());
    // Client calls appear only in the full trace, which the replay command prints.
    let shown: Vec<_> = lines.iter().filter(|line| !line.contains(" call ")).collect();
    for line in shown.iter().skip(shown.len().saturating_sub(LINES)) {
        let short: String = line.chars().take(240).collect();
        text += &short;
        text.push('\n');
    }
    text += &format!("--- active faults: {}\n", finding.in_force.join(", "));
    text += &format!("--- {}: {}\n", finding.checker, finding.text);
    text += &format!("--- {}\n", command(verdict.seed, profile, overrides));
    text += &format!("--- {}\n", shrinking(verdict.seed, profile));
    text
}

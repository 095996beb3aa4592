//! Output of a comparison: Markdown tables, and the page of the documentation that contains them.

use std::fmt::Write as _;
use std::path::Path;

use clap::ValueEnum;
use serde::Serialize;

use super::figures::{Figure, Group, Metric, Samples, Setup, grouped};
use super::{Plan, etcd_benchmark};
use crate::cluster::Side;

/// Fixed text of the page, with `{placeholders}` for the results.
const TEMPLATE: &str = include_str!("performance.md.in");

/// Date, programs and machine of a comparison.
#[derive(Debug, Serialize)]
pub struct Environment {
    /// Date in UTC, as YYYY-MM-DD.
    pub date: String,
    /// First line of `folkmoot --version`.
    pub folkmoot: String,
    /// Description of Folkmoot's build.
    pub build: String,
    /// First line of `etcd --version`.
    pub etcd: String,
    /// The CPU's name.
    pub cpu: String,
    /// CPUs that this process may use.
    pub cpu_count: usize,
    /// Kernel release.
    pub kernel: String,
    /// File system of the data directories.
    pub file_system: String,
}

/// The result of a comparison.
#[derive(Debug, Serialize)]
pub struct Comparison {
    /// Date, programs and machine.
    pub environment: Environment,
    /// Settings.
    pub plan: Plan,
    /// Measured values.
    pub samples: Samples,
    /// Table of locks and crashes, in Markdown. Empty if they were not measured.
    pub coordination: String,
    /// Measurements that failed, with the reason.
    pub problems: Vec<String>,
}

impl Comparison {
    /// Returns all tables that have rows, and the failed measurements.
    pub fn terminal(&self) -> String {
        let parts = [
            self.benchmark_table(),
            self.load_table(),
            self.coordination.clone(),
            self.many_keys_table(),
            self.problem_list(),
        ];
        parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("\n")
    }

    /// Returns the text of `performance.md`.
    pub fn page(&self) -> String {
        let environment = &self.environment;
        let plan = &self.plan;
        let quick = if plan.quick { "**A quick run: it tests the setup, not the speed.**\n\n" } else { "" };
        let values = [
            ("{quick}", quick.to_owned()),
            ("{date}", environment.date.clone()),
            ("{folkmoot}", format!("{}, {}", environment.folkmoot, environment.build)),
            ("{etcd}", environment.etcd.clone()),
            ("{cpu}", format!("{} × {}", environment.cpu_count, environment.cpu)),
            ("{system}", format!("Linux {}, data on {}", environment.kernel, environment.file_system)),
            ("{rounds}", plan.rounds.to_string()),
            ("{window}", format!("{:?}", plan.window)),
            ("{targets}", if plan.spread { "all members" } else { "the leader" }.to_owned()),
            ("{benchmark_commands}", self.benchmark_commands()),
            ("{keys}", grouped(plan.key_count as f64)),
            ("{many_keys}", grouped(plan.big_key_count as f64)),
            ("{benchmark_table}\n", self.benchmark_table()),
            ("{load_table}\n", self.load_table()),
            ("{coordination_table}\n", self.coordination.clone()),
            ("{many_keys_table}\n", self.many_keys_table()),
            ("{problems}\n", self.problem_list()),
        ];
        values.iter().fold(TEMPLATE.to_owned(), |page, (name, value)| page.replace(name, value))
    }

    fn benchmark_commands(&self) -> String {
        let load = |group: &Group| etcd_benchmark::load(*group, self.plan.benchmark_requests);
        let loads = Group::value_variants().iter().filter_map(load);
        loads.map(|(_, arguments)| format!("benchmark {arguments}")).collect::<Vec<_>>().join("\n")
    }

    fn benchmark_table(&self) -> String {
        self.throughput_table(&[Setup::EtcdBenchmark])
    }

    fn load_table(&self) -> String {
        self.throughput_table(&[Setup::Shared, Setup::Secure, Setup::LargeValues])
    }

    fn throughput_table(&self, setups: &[Setup]) -> String {
        let row = |&(members, group): &(usize, Group)| {
            let figure = |metric| Figure { members, group, metric };
            let [etcd, folkmoot] = self.medians(figure(Metric::Throughput));
            let both = |metric| self.medians(figure(metric)).join(" / ");
            let ratio = self.ratio(figure(Metric::Throughput));
            [
                group.title().into(),
                members.to_string(),
                etcd,
                folkmoot,
                ratio,
                both(Metric::P99),
                both(Metric::Cpu),
            ]
        };
        let rows = self.plan.measurements.iter().filter(|(_, group)| setups.contains(&group.setup()));
        let headings = [
            "request",
            "members",
            "etcd",
            "Folkmoot",
            "ratio",
            "p99: etcd / Folkmoot",
            "CPU: etcd / Folkmoot",
        ];
        table(headings, rows.map(row).collect())
    }

    fn many_keys_table(&self) -> String {
        let rows = [
            (Group::Memory, Metric::Resident, "memory after loading"),
            (Group::Memory, Metric::Anonymous, "the same without mapped files"),
            (Group::Restart, Metric::Resident, "memory after a restart"),
            (Group::Restart, Metric::CleanStart, "restart after SIGTERM"),
            (Group::Restart, Metric::CrashStart, "restart after SIGKILL"),
        ];
        let rows =
            rows.into_iter().filter(|(group, ..)| self.plan.wants(*group)).map(|(group, metric, title)| {
                let figure = Figure { members: 1, group, metric };
                let [etcd, folkmoot] = self.medians(figure);
                [title.into(), etcd, folkmoot, self.ratio(figure)]
            });
        table(["figure", "etcd", "Folkmoot", "ratio"], rows.collect())
    }

    fn problem_list(&self) -> String {
        self.problems.iter().fold(String::new(), |list, problem| {
            list + "- Failed and left out: " + problem.lines().next().unwrap_or_default() + "\n"
        })
    }

    /// Formats the medians of etcd and Folkmoot.
    fn medians(&self, figure: Figure) -> [String; 2] {
        [Side::Etcd, Side::Folkmoot].map(|side| {
            self.samples.median(figure, side).map_or_else(|| "–".into(), |value| figure.metric.show(value))
        })
    }

    fn ratio(&self, figure: Figure) -> String {
        match (self.samples.ratio(figure), self.samples.ratio_range(figure)) {
            (Some(ratio), Some((low, high))) => format!("{ratio:.2} ({low:.1}–{high:.1})"),
            (Some(ratio), None) => format!("{ratio:.2}"),
            (None, _) => "–".into(),
        }
    }
}

/// Formats a Markdown table with aligned columns, so that it also suits a terminal. Empty without rows.
fn table<const N: usize>(headings: [&str; N], mut rows: Vec<[String; N]>) -> String {
    if rows.is_empty() {
        return String::new();
    }
    rows.insert(0, headings.map(str::to_owned));
    let widths: [usize; N] =
        std::array::from_fn(|column| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0));
    let mut rule = widths.map(|width| format!("{:->width$}", ":"));
    rule[0] = "-".repeat(widths[0]);
    rows.insert(1, rule);
    let mut text = String::new();
    for row in rows {
        let _ = write!(text, "| {:1$} |", row[0], widths[0]);
        for (cell, width) in row.iter().zip(widths).skip(1) {
            let _ = write!(text, " {cell:>width$} |");
        }
        text.push('\n');
    }
    text
}

/// Returns the name of the file system. Rejects an in-memory file system, where fsync costs nothing.
pub fn file_system(path: &Path) -> Result<String, String> {
    let stat = rustix::fs::statfs(path).map_err(|error| {
        format!("cannot read the file system of --work-dir: {error} path={}", path.display())
    })?;
    // Magic numbers of statfs(2).
    match stat.f_type {
        0x0102_1994 | 0x8584_58f6 => Err(format!(
            "--work-dir is in memory, where fsync costs nothing: choose a real disk path={}",
            path.display()
        )),
        0xef53 => Ok("ext4".into()),
        0x5846_5342 => Ok("xfs".into()),
        0x9123_683e => Ok("btrfs".into()),
        0x794c_7630 => Ok("overlayfs".into()),
        other => Ok(format!("file system {other:#x}")),
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::compare::tests::plan;

    /// Returns a comparison that has measured only the puts on one member.
    pub fn comparison() -> Comparison {
        let plan = plan("--etcd-benchmark b --members 1,3 --spread").unwrap();
        let mut samples = Samples::default();
        let puts = Figure { members: 1, group: Group::Put, metric: Metric::Throughput };
        for (round, folkmoot) in [20_000.0, 19_000.0].into_iter().enumerate() {
            samples.add(puts, Side::Etcd, round, 10_000.0);
            samples.add(puts, Side::Folkmoot, round, folkmoot);
        }
        samples.add(Figure { metric: Metric::Cpu, ..puts }, Side::Etcd, 0, 75.0);
        let environment = Environment {
            date: "2026-01-02".into(),
            folkmoot: "folkmoot 1.2.3".into(),
            build: "debug build".into(),
            etcd: "etcd 3.7.0".into(),
            cpu: "Fast & One".into(),
            cpu_count: 2,
            kernel: "6.1".into(),
            file_system: "ext4".into(),
        };
        let problems = vec!["Folkmoot put: leader changed\ndetails".into()];
        Comparison { environment, plan, samples, coordination: "| free lock | 1 ms |\n".into(), problems }
    }

    #[test]
    fn the_page_has_the_figures_the_build_and_the_failures() {
        let page =
            comparison().page().split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
        for expected in [
            "| put | 1 | 10,000/s | 19,500/s | 1.95 (1.9–2.0) | – / – | 75.0 µs / – |",
            "| put | 3 | – | – | – |",
            "| `stm` | 3 | – |",
            "\nbenchmark --conns=8 --clients=64 --total=4000 stm ",
            "| free lock | 1 ms |",
            "folkmoot 1.2.3, debug build",
            "- Failed and left out: Folkmoot put: leader changed\n",
        ] {
            assert!(page.contains(expected), "{expected} is not in {page}");
        }
        assert!(!page.contains('{'), "a placeholder remains in {page}");
    }

    #[test]
    fn columns_are_aligned() {
        let text = table(["a", "unit"], vec![["long".into(), "µs".into()]]);
        assert_eq!(text, "| a    | unit |\n| ---- | ---: |\n| long |   µs |\n");
    }
}

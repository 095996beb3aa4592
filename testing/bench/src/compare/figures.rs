//! The figures on which Folkmoot and etcd are compared: their groups, metrics and measured values.

use serde::Serialize;

use crate::cluster::Side;
use crate::stats::median;

/// Figures that are measured together. The groups run in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Group {
    /// Puts of etcd's benchmark tool.
    BenchmarkPut,
    /// Linearizable reads of etcd's benchmark tool.
    BenchmarkRange,
    /// Puts of etcd's benchmark tool, one at a time.
    BenchmarkPutSingle,
    /// Optimistic transactions of etcd's benchmark tool.
    BenchmarkStm,
    /// Puts of 100 KB of etcd's benchmark tool. They run last, because they leave background work.
    BenchmarkPutLarge,
    /// Puts, many at a time.
    Put,
    /// Puts, one at a time.
    PutSingle,
    /// Linearizable reads of a store at rest.
    Range,
    /// Serializable reads.
    RangeSerializable,
    /// Lists of 10,000 keys.
    Prefix,
    /// Transactions of one compare and one put.
    Txn,
    /// 1000 watchers of one key.
    WatchFanout,
    /// Lease keepalives.
    LeaseKeepalive,
    /// Puts through the JSON gateway.
    GatewayPut,
    /// Linearizable reads through the JSON gateway.
    GatewayRange,
    /// Puts with TLS and a token.
    PutSecure,
    /// Writes of a Kubernetes API server.
    Kubernetes,
    /// Memory with many keys.
    Memory,
    /// Restart with many keys.
    Restart,
}

/// The cluster that a group needs. Groups with the same setup share one cluster in each round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Setup {
    /// An empty store, for etcd's benchmark tool.
    EtcdBenchmark,
    /// Few keys with small values.
    Shared,
    /// Client TLS and authentication are enabled.
    Secure,
    /// Large values. They get their own cluster, because writing them out in the background would slow down other
    /// groups.
    LargeValues,
    /// Many keys, on one member.
    ManyKeys,
}

impl Group {
    /// Groups that are measured by default on a cluster of several members.
    pub const CLUSTER: [Group; 9] = [
        Group::BenchmarkPut,
        Group::BenchmarkRange,
        Group::BenchmarkPutSingle,
        Group::BenchmarkStm,
        Group::BenchmarkPutLarge,
        Group::Put,
        Group::PutSingle,
        Group::Range,
        Group::Kubernetes,
    ];

    /// Returns whether the group can be measured on several members.
    pub fn suits_cluster(self) -> bool {
        self.setup() != Setup::ManyKeys
    }

    /// Returns the cluster that the group needs.
    pub fn setup(self) -> Setup {
        match self {
            Group::BenchmarkPut
            | Group::BenchmarkRange
            | Group::BenchmarkPutSingle
            | Group::BenchmarkStm
            | Group::BenchmarkPutLarge => Setup::EtcdBenchmark,
            Group::PutSecure => Setup::Secure,
            Group::Kubernetes => Setup::LargeValues,
            Group::Memory | Group::Restart => Setup::ManyKeys,
            _ => Setup::Shared,
        }
    }

    /// Returns the title in tables.
    pub fn title(self) -> &'static str {
        match self {
            Group::BenchmarkPut | Group::Put => "put",
            Group::BenchmarkRange | Group::Range => "get",
            Group::BenchmarkPutSingle | Group::PutSingle => "put, one at a time",
            Group::BenchmarkStm => "`stm`",
            Group::BenchmarkPutLarge => "put of 100 KB",
            Group::RangeSerializable => "serializable get",
            Group::Prefix => "list of 10,000 keys",
            Group::Txn => "compare and put",
            Group::WatchFanout => "watch event",
            Group::LeaseKeepalive => "lease keepalive",
            Group::GatewayPut => "JSON put",
            Group::GatewayRange => "JSON get",
            Group::PutSecure => "put with TLS, token",
            Group::Kubernetes => "Kubernetes write",
            Group::Memory => "memory",
            Group::Restart => "restart",
        }
    }
}

/// A measured quantity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Metric {
    /// Operations per second.
    Throughput,
    /// 99th percentile of the latency, in microseconds.
    P99,
    /// CPU time of all members per operation, in microseconds.
    Cpu,
    /// Resident memory in bytes.
    Resident,
    /// Resident memory that is not backed by a file, in bytes.
    Anonymous,
    /// Seconds from the start after SIGTERM to the first linearizable response.
    CleanStart,
    /// The same after SIGKILL.
    CrashStart,
}

impl Metric {
    /// Formats a value with its unit.
    pub fn show(self, value: f64) -> String {
        match self {
            Metric::Throughput => format!("{}/s", grouped(value)),
            Metric::P99 | Metric::Cpu if value >= 1000.0 => format!("{} ms", grouped(value / 1000.0)),
            Metric::P99 | Metric::Cpu => format!("{} µs", grouped(value)),
            Metric::Resident | Metric::Anonymous => format!("{} MiB", grouped(value / f64::from(1 << 20))),
            Metric::CleanStart | Metric::CrashStart => format!("{value:.2} s"),
        }
    }
}

/// Formats a number with commas between the thousands, and with one decimal if it is below 100.
pub fn grouped(value: f64) -> String {
    if value < 100.0 {
        return format!("{value:.1}");
    }
    let digits = format!("{value:.0}");
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// One metric of one group, on clusters of one size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Figure {
    /// Members of the cluster.
    pub members: usize,
    /// Group that measures it.
    pub group: Group,
    /// Measured quantity.
    pub metric: Metric,
}

/// The value of a figure for one side in one round.
#[derive(Debug, Serialize)]
struct Sample {
    #[serde(flatten)]
    figure: Figure,
    side: Side,
    round: usize,
    value: f64,
}

/// All values of a comparison.
#[derive(Debug, Default, Serialize)]
pub struct Samples(Vec<Sample>);

impl Samples {
    /// Adds the value of one round.
    pub fn add(&mut self, figure: Figure, side: Side, round: usize, value: f64) {
        self.0.push(Sample { figure, side, round, value });
    }

    fn of(&self, figure: Figure, side: Side) -> impl Iterator<Item = &Sample> {
        self.0.iter().filter(move |sample| sample.figure == figure && sample.side == side)
    }

    /// Returns the median over the rounds, or `None` if no round measured the figure.
    pub fn median(&self, figure: Figure, side: Side) -> Option<f64> {
        median(&self.of(figure, side).map(|sample| sample.value).collect::<Vec<_>>())
    }

    /// Returns Folkmoot's median divided by etcd's.
    pub fn ratio(&self, figure: Figure) -> Option<f64> {
        Some(self.median(figure, Side::Folkmoot)? / self.median(figure, Side::Etcd)?)
    }

    /// Returns the lowest and highest ratio of a single round, if several rounds measured both sides.
    pub fn ratio_range(&self, figure: Figure) -> Option<(f64, f64)> {
        let ratio = |etcd: &Sample| {
            Some(
                self.of(figure, Side::Folkmoot).find(|sample| sample.round == etcd.round)?.value / etcd.value,
            )
        };
        let mut ratios: Vec<f64> = self.of(figure, Side::Etcd).filter_map(ratio).collect();
        ratios.sort_by(f64::total_cmp);
        match ratios[..] {
            [lowest, .., highest] => Some((lowest, highest)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUTS: Figure = Figure { members: 1, group: Group::Put, metric: Metric::Throughput };

    fn samples(etcd: &[(usize, f64)], folkmoot: &[(usize, f64)]) -> Samples {
        let mut samples = Samples::default();
        for (side, values) in [(Side::Etcd, etcd), (Side::Folkmoot, folkmoot)] {
            for (round, value) in values {
                samples.add(PUTS, side, *round, *value);
            }
        }
        samples
    }

    #[test]
    fn the_ratio_is_that_of_the_medians() {
        let all = samples(&[(0, 100.0), (1, 110.0), (2, 900.0)], &[(0, 150.0), (1, 180.0), (2, 190.0)]);
        assert_eq!(all.ratio(PUTS), Some(180.0 / 110.0));
        assert_eq!(all.ratio(Figure { members: 3, ..PUTS }), None);
        assert_eq!(samples(&[(0, 100.0)], &[]).ratio(PUTS), None);
    }

    #[test]
    fn the_range_of_ratios_skips_a_round_that_one_side_failed() {
        let gap = samples(&[(0, 1.0), (1, 100.0), (2, 200.0)], &[(1, 150.0), (2, 200.0)]);
        assert_eq!(gap.ratio_range(PUTS), Some((1.0, 1.5)));
        assert_eq!(samples(&[(0, 1.0)], &[(0, 2.0)]).ratio_range(PUTS), None);
    }

    #[test]
    fn values_are_shown_with_a_unit_that_suits_their_size() {
        assert_eq!(Metric::Throughput.show(1_234_567.0), "1,234,567/s");
        assert_eq!(Metric::Throughput.show(12.34), "12.3/s");
        assert_eq!(Metric::Cpu.show(75.04), "75.0 µs");
        assert_eq!(Metric::P99.show(1520.0), "1.5 ms");
        assert_eq!(Metric::Resident.show(1_572_864.0), "1.5 MiB");
        assert_eq!(Metric::CleanStart.show(1.234), "1.23 s");
    }
}

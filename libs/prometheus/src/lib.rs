//! Prometheus' text format, version 0.0.4, written as etcd writes it.

use std::fmt::Write as _;

/// Type of a metric.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Type {
    /// A number that only grows until the process restarts.
    Counter,
    /// A number that may grow and shrink.
    Gauge,
    /// Observations counted in buckets.
    Histogram,
}

impl Type {
    /// Returns the name of the type in the text format.
    pub fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

/// A number in a sample.
pub trait Number {
    /// Returns the number as Prometheus stores it.
    fn number(self) -> f64;
}

macro_rules! numbers {
    ($($of:ident)*) => { $(impl Number for $of {
        fn number(self) -> f64 {
            self as f64
        }
    })* };
}

numbers! { u64 i64 usize f64 }

impl Number for bool {
    fn number(self) -> f64 {
        f64::from(self)
    }
}

/// Writes the samples of one metric. Label values are given in the order of the metric's labels.
pub struct Samples<'a> {
    text: &'a mut String,
    name: &'a str,
    labels: &'static [&'static str],
    /// Number of samples written.
    count: usize,
}

/// Writes a metric with its header to `text`; nothing if `write` writes no samples.
pub fn write_metric(
    text: &mut String,
    name: &str,
    metric_type: Type,
    labels: &'static [&'static str],
    help: &str,
    write: impl FnOnce(&mut Samples<'_>),
) {
    let start = text.len();
    let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {}", metric_type.name());

    let mut samples = Samples { text, name, labels, count: 0 };
    write(&mut samples);
    if samples.count == 0 {
        text.truncate(start);
    }
}

impl Samples<'_> {
    /// Writes the only sample of a metric without labels.
    pub fn value(&mut self, value: impl Number) {
        self.labelled(&[], value);
    }

    /// Writes a sample with these label values.
    pub fn labelled(&mut self, values: &[&str], value: impl Number) {
        self.sample("", values, None, value.number());
    }

    /// Like [`Self::labelled`], but leaves out the first label if its value is empty.
    pub fn with_optional_label(&mut self, values: &[&str], value: impl Number) {
        let labels = self.labels;
        let skipped = usize::from(values.first() == Some(&""));
        self.labels = &labels[skipped..];
        self.labelled(&values[skipped..], value);
        self.labels = labels;
    }

    /// Like [`Self::labelled`], but never with an exponent, so that a script can read the value as an integer.
    pub fn integer(&mut self, values: &[&str], value: u64) {
        self.series("", values, None);
        let _ = writeln!(self.text, " {value}");
    }

    /// Writes a histogram. `counts` isn't cumulative, and its last entry counts the observations above all `bounds`.
    pub fn buckets(&mut self, values: &[&str], bounds: &[f64], counts: &[u64], sum: f64) {
        let mut cumulative_count: u64 = 0;
        let bounds = bounds.iter().copied().chain([f64::INFINITY]);
        for (bound, count) in bounds.zip(counts) {
            cumulative_count += count;
            self.sample("_bucket", values, Some(bound), cumulative_count.number());
        }
        self.sample("_sum", values, None, sum);
        self.sample("_count", values, None, cumulative_count.number());
    }

    /// Writes one line: `name_suffix{label="value",le="bound"} value`. Only a histogram's bucket has a `bound`.
    fn sample(&mut self, suffix: &str, values: &[&str], bound: Option<f64>, value: f64) {
        self.series(suffix, values, bound);
        self.text.push(' ');
        push_number(self.text, value);
        self.text.push('\n');
    }

    /// Starts a line with the name and the labels.
    fn series(&mut self, suffix: &str, values: &[&str], bound: Option<f64>) {
        assert_eq!(values.len(), self.labels.len(), "labels of {}", self.name);
        self.count += 1;
        self.text.push_str(self.name);
        self.text.push_str(suffix);

        let mut separator = '{';
        for (label, value) in self.labels.iter().zip(values) {
            self.text.push(separator);
            separator = ',';
            let _ = write!(self.text, "{label}=\"");
            push_escaped(self.text, value);
            self.text.push('"');
        }
        if let Some(bound) = bound {
            self.text.push(separator);
            separator = ',';
            self.text.push_str("le=\"");
            push_number(self.text, bound);
            self.text.push('"');
        }
        let has_labels = separator == ',';
        if has_labels {
            self.text.push('}');
        }
    }
}

fn push_escaped(text: &mut String, value: &str) {
    for c in value.chars() {
        match c {
            '\\' => text.push_str("\\\\"),
            '"' => text.push_str("\\\""),
            '\n' => text.push_str("\\n"),
            c => text.push(c),
        }
    }
}

/// Formats a number as Go does: in the shortest form, using an exponent if it is at least 1e6 or below 1e-4. Bucket
/// bounds are label values, so they must match etcd's character for character.
fn push_number(text: &mut String, number: f64) {
    if number.is_infinite() {
        text.push_str(if number > 0.0 { "+Inf" } else { "-Inf" });
        return;
    }

    let magnitude = number.abs();
    let is_plain = magnitude == 0.0 || (1e-4..1e6).contains(&magnitude) || number.is_nan();
    let _ = if is_plain {
        write!(text, "{number}")
    } else {
        let scientific = format!("{number:e}");
        let (digits, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
        match exponent.strip_prefix('-') {
            Some(exponent) => write!(text, "{digits}e-{exponent:0>2}"),
            None => write!(text, "{digits}e+{exponent:0>2}"),
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text_of(labels: &'static [&'static str], write: impl FnOnce(&mut Samples<'_>)) -> String {
        let mut text = String::new();
        write_metric(&mut text, "m", Type::Gauge, labels, "Help.", write);
        text
    }

    #[test]
    fn numbers_are_written_as_go_writes_them() {
        let written = |number| {
            let mut text = String::new();
            push_number(&mut text, number);
            text
        };
        for (number, expected) in [
            (0.0, "0"),
            (3.0, "3"),
            (0.001, "0.001"),
            (0.0001, "0.0001"),
            (0.00002, "2e-05"),
            (819_200.0, "819200"),
            (1_048_576.0, "1.048576e+06"),
            (2_147_483_648.0, "2.147483648e+09"),
            (u64::MAX as f64, "1.8446744073709552e+19"),
            (f64::INFINITY, "+Inf"),
        ] {
            assert_eq!(written(number), expected);
        }
    }

    #[test]
    fn a_metric_without_samples_is_not_written() {
        assert_eq!(text_of(&[], |_| ()), "");
        assert_eq!(text_of(&[], |out| out.value(true)), "# HELP m Help.\n# TYPE m gauge\nm 1\n");
    }

    #[test]
    fn label_values_are_escaped() {
        let text = text_of(&["a", "b"], |out| out.labelled(&["x\"\\\n", ""], 2.5));
        assert!(text.ends_with("m{a=\"x\\\"\\\\\\n\",b=\"\"} 2.5\n"), "{text}");
    }

    #[test]
    fn an_integer_has_no_exponent() {
        let text = text_of(&["a"], |out| out.integer(&["x"], 1_800_000_000));
        assert!(text.ends_with("m{a=\"x\"} 1800000000\n"), "{text}");
    }
}

//! Writes the member's histograms as Prometheus samples.

use folkmoot_prometheus::Samples;

use crate::counters::Histogram;

/// Extends [`Samples`] to [`Histogram`].
pub trait WriteHistograms {
    /// Writes the sum of histograms that have the same buckets; nothing if there are none.
    fn histograms<'h>(&mut self, values: &[&str], histograms: impl IntoIterator<Item = &'h Histogram>);

    /// Writes a histogram with these label values.
    fn histogram(&mut self, values: &[&str], histogram: &Histogram) {
        self.histograms(values, [histogram]);
    }
}

impl WriteHistograms for Samples<'_> {
    fn histograms<'h>(&mut self, values: &[&str], histograms: impl IntoIterator<Item = &'h Histogram>) {
        let mut histograms = histograms.into_iter();
        let Some(mut total) = histograms.next().map(Histogram::read) else { return };
        for histogram in histograms {
            histogram.add_to(&mut total);
        }
        self.buckets(values, &total.bounds, &total.counts, total.sum);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use folkmoot_prometheus::{Type, write_metric};

    use super::*;

    #[test]
    fn buckets_are_cumulative() {
        let histogram = Histogram::in_seconds(Duration::from_millis(1), 2);
        for millis in [1, 2, 9] {
            histogram.observe(Duration::from_millis(millis));
        }

        let mut text = String::new();
        write_metric(&mut text, "m", Type::Histogram, &["op"], "Help.", |out| {
            out.histograms(&["Put"], [&histogram, &histogram])
        });

        let samples: Vec<&str> = text.lines().skip(2).collect();
        let expected = [
            "m_bucket{op=\"Put\",le=\"0.001\"} 2",
            "m_bucket{op=\"Put\",le=\"0.002\"} 4",
            "m_bucket{op=\"Put\",le=\"+Inf\"} 6",
            "m_sum{op=\"Put\"} 0.024",
            "m_count{op=\"Put\"} 6",
        ];
        assert_eq!(samples, expected);
    }
}

//! Appends the metrics that are computed for each scrape to the recorded ones, with the exporter's writer.
//!
//! They bypass the recorder, which would keep the series of deleted collections and cannot take finished histograms.

use metrics::{Key, Label};
use metrics_exporter_prometheus::LabelSet;
use metrics_exporter_prometheus::formatting::{write_help_line, write_metric_line, write_type_line};

/// The text written so far.
pub(super) struct Exposition(String);

/// The labels of a sample.
pub(super) struct Labels(Vec<Label>);

/// A metric family. Its header is written with its first sample.
pub(super) struct Family<'a> {
    text: &'a mut String,
    name: &'a str,
    kind: &'static str,
    help: &'static str,
    is_begun: bool,
}

impl Exposition {
    /// Appends to `text`, which has other families.
    pub(super) fn after(text: String) -> Exposition {
        Exposition(text)
    }

    pub(super) fn gauge<'a>(&'a mut self, name: &'a str, help: &'static str) -> Family<'a> {
        self.family(name, "gauge", help)
    }

    pub(super) fn counter<'a>(&'a mut self, name: &'a str, help: &'static str) -> Family<'a> {
        self.family(name, "counter", help)
    }

    pub(super) fn histogram<'a>(&'a mut self, name: &'a str, help: &'static str) -> Family<'a> {
        self.family(name, "histogram", help)
    }

    fn family<'a>(&'a mut self, name: &'a str, kind: &'static str, help: &'static str) -> Family<'a> {
        Family { text: &mut self.0, name, kind, help, is_begun: false }
    }

    pub(super) fn finish(self) -> String {
        self.0
    }
}

impl Labels {
    pub(super) const NONE: Labels = Labels(Vec::new());

    pub(super) fn new(pairs: &[(&str, &str)]) -> Labels {
        // The exporter takes a backslash to be the start of an escape sequence, unless it is doubled.
        Labels(pairs.iter().map(|&(name, value)| Label::new(name.to_owned(), value.replace('\\', "\\\\"))).collect())
    }

    fn to_set(&self) -> LabelSet {
        LabelSet::from_key_and_global(&Key::from_parts("", self.0.clone()), &Default::default())
    }
}

impl Family<'_> {
    pub(super) fn sample(&mut self, labels: &Labels, value: f64) {
        self.line(None, &labels.to_set(), None, value);
    }

    /// A histogram. `within` has the cumulative buckets: each bound with the number of values up to it.
    pub(super) fn distribution(
        &mut self,
        labels: &Labels,
        within: impl Iterator<Item = (f64, u64)>,
        count: u64,
        sum: f64,
    ) {
        let labels = labels.to_set();
        for (bound, count) in within {
            self.line(Some("bucket"), &labels, Some(&bound.to_string()), count as f64);
        }
        self.line(Some("bucket"), &labels, Some("+Inf"), count as f64);
        self.line(Some("sum"), &labels, None, sum);
        self.line(Some("count"), &labels, None, count as f64);
    }

    fn line(&mut self, suffix: Option<&'static str>, labels: &LabelSet, bound: Option<&str>, value: f64) {
        if !std::mem::replace(&mut self.is_begun, true) {
            write_help_line(self.text, self.name, None, None, self.help);
            write_type_line(self.text, self.name, None, None, self.kind);
        }
        write_metric_line(self.text, self.name, suffix, labels, bound.map(|bound| ("le", bound)), value, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn families_are_written_as_prometheus_reads_them() {
        let mut text = Exposition::after("up 1\n".to_owned());
        text.gauge("empty", "has no samples");
        let mut points = text.gauge("points", "how many");
        points.sample(&Labels::new(&[("of", "a\"\\\n"), ("x", "1")]), 2.5);
        points.sample(&Labels::NONE, 3.0);
        text.histogram("took", "how long").distribution(&Labels::new(&[("a", "b")]), [(0.5, 1)].into_iter(), 2, 1.5);
        text.histogram("took_all", "how long").distribution(&Labels::NONE, std::iter::empty(), 0, 0.0);
        let want = "up 1\n\
            # HELP points how many\n# TYPE points gauge\npoints{of=\"a\\\"\\\\\\n\",x=\"1\"} 2.5\npoints 3\n\
            # HELP took how long\n# TYPE took histogram\n\
            took_bucket{a=\"b\",le=\"0.5\"} 1\ntook_bucket{a=\"b\",le=\"+Inf\"} 2\ntook_sum{a=\"b\"} 1.5\ntook_count{a=\"b\"} 2\n\
            # HELP took_all how long\n# TYPE took_all histogram\n\
            took_all_bucket{le=\"+Inf\"} 0\ntook_all_sum 0\ntook_all_count 0\n";
        assert_eq!(text.finish(), want);
    }
}

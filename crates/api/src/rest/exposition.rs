//! Writer for Prometheus' text exposition format.

use std::fmt::Write;

/// The text written so far.
pub(super) struct Exposition(String);

/// The labels of a sample, already formatted.
pub(super) struct Labels(String);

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
    pub(super) const NONE: Labels = Labels(String::new());

    pub(super) fn new(pairs: &[(&str, &str)]) -> Labels {
        let mut text = String::new();
        for (name, value) in pairs {
            let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            let comma = if text.is_empty() { "" } else { "," };
            // Writing to a string cannot fail.
            let _ = write!(text, "{comma}{name}=\"{value}\"");
        }
        Labels(text)
    }

    /// These labels and the upper bound of a bucket.
    fn within(&self, bound: &str) -> Labels {
        let comma = if self.0.is_empty() { "" } else { "," };
        Labels(format!("{}{comma}le=\"{bound}\"", self.0))
    }
}

impl Family<'_> {
    pub(super) fn sample(&mut self, labels: &Labels, value: f64) {
        self.line("", labels, value);
    }

    /// A histogram. `within` has the cumulative buckets: each bound with the number of values up to it.
    pub(super) fn distribution(
        &mut self,
        labels: &Labels,
        within: impl Iterator<Item = (f64, u64)>,
        count: u64,
        sum: f64,
    ) {
        for (bound, count) in within {
            self.line("_bucket", &labels.within(&bound.to_string()), count as f64);
        }
        self.line("_bucket", &labels.within("+Inf"), count as f64);
        self.line("_sum", labels, sum);
        self.line("_count", labels, count as f64);
    }

    fn line(&mut self, suffix: &str, Labels(labels): &Labels, value: f64) {
        let Family { text, name, kind, help, .. } = self;
        if !std::mem::replace(&mut self.is_begun, true) {
            let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        }
        let _ = match labels.is_empty() {
            true => writeln!(text, "{name}{suffix} {value}"),
            false => writeln!(text, "{name}{suffix}{{{labels}}} {value}"),
        };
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

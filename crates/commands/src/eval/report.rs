//! What an evaluation has found, as JSON or as tables.

use std::collections::BTreeMap;
use std::io::{self, Write};

use serde::Serialize;

use super::metrics::{Estimate, Measures, estimate, quantiles};

/// What one template has given, for each query in the order of their ids.
pub(super) struct Run {
    pub(super) name: String,
    pub(super) measures: Vec<Measures<f64>>,
    pub(super) milliseconds: Vec<f64>,
}

#[derive(Serialize)]
pub(super) struct Report {
    at: usize,
    queries: usize,
    /// Queries without a relevant document.
    left_out: usize,
    templates: Vec<Row>,
}

#[derive(Serialize)]
struct Row {
    name: String,
    #[serde(flatten)]
    measures: Measures<Estimate>,
    /// To the first template.
    difference: Option<Measures<Estimate>>,
    median_ms: f64,
    p95_ms: f64,
    by_query: BTreeMap<String, Measures<f64>>,
}

impl Report {
    pub(super) fn new(runs: &[Run], ids: &[String], at: usize, left_out: usize) -> Report {
        let row = |(index, run): (usize, &Run)| {
            let pairs = run.measures.iter().zip(&runs[0].measures);
            let differences: Vec<_> = pairs.map(|(own, first)| own.minus(first)).collect();
            let [median_ms, p95_ms] = quantiles(run.milliseconds.clone(), [0.5, 0.95]);
            Row {
                name: run.name.clone(),
                measures: estimate(&run.measures),
                difference: (index > 0).then(|| estimate(&differences)),
                median_ms,
                p95_ms,
                by_query: ids.iter().cloned().zip(run.measures.iter().copied()).collect(),
            }
        };
        Report { at, queries: ids.len(), left_out, templates: runs.iter().enumerate().map(row).collect() }
    }

    pub(super) fn write_tables(&self, out: &mut dyn Write) -> io::Result<()> {
        let Report { at, queries, left_out, templates } = self;
        write!(out, "{queries} queries, with 95 % confidence intervals")?;
        if *left_out > 0 {
            write!(out, "; {left_out} without a relevant document are left out")?;
        }
        let width = templates.iter().map(|row| row.name.chars().count()).max().unwrap_or(0);
        let line =
            |name: &str, [ndcg, recall, mrr]: [String; 3]| format!("{name:width$}  {ndcg:25}  {recall:25}  {mrr:25}");
        let titles = ["nDCG", "recall", "MRR"].map(|measure| format!("{measure}@{at}"));
        writeln!(out, "\n\n{}  median ms    p95 ms", line("", titles))?;
        for row in templates {
            let cells = cells(&row.measures, |Estimate { mean, low, high }| format!("{mean:.3} [{low:.3}, {high:.3}]"));
            writeln!(out, "{}  {:9.1} {:9.1}", line(&row.name, cells), row.median_ms, row.p95_ms)?;
        }
        if let [first, _, ..] = &templates[..] {
            writeln!(out, "\ndifference to {}, query by query; * if the interval excludes 0", first.name)?;
        }
        for (name, difference) in templates.iter().filter_map(|row| Some((&row.name, row.difference?))) {
            let cells = cells(&difference, |Estimate { mean, low, high }| {
                let mark = if low > 0.0 || high < 0.0 { "*" } else { "" };
                format!("{mean:+.3} [{low:+.3}, {high:+.3}]{mark}")
            });
            writeln!(out, "{}", line(name, cells).trim_end())?;
        }
        Ok(())
    }
}

fn cells(measures: &Measures<Estimate>, show: impl FnMut(Estimate) -> String) -> [String; 3] {
    [measures.ndcg, measures.recall, measures.mrr].map(show)
}

//! Shows how far long work is, and the time that is left.

use std::cell::Cell;
use std::io::Write;
use std::time::{Duration, Instant};

use indicatif::{HumanDuration, ProgressBar, ProgressFinish, ProgressStyle};

/// How often a line is written where there is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// A bar if stderr is a terminal, else a line there now and then. The bar is cleared when this is dropped.
pub(crate) struct Progress {
    bar: ProgressBar,
    last_line: Cell<Instant>,
}

impl Progress {
    /// `total` may be an estimate.
    pub(crate) fn new(what: impl Into<String>, total: u64) -> Progress {
        let style = ProgressStyle::with_template("{msg} {wide_bar} {human_pos}/{human_len}, {eta} left");
        let bar = ProgressBar::new(total).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
        let bar = bar.with_message(what.into()).with_finish(ProgressFinish::AndClear);
        Progress { bar, last_line: Cell::new(Instant::now()) }
    }

    /// Writes a line above the bar. Other output would leave a copy of the bar on the screen.
    pub(crate) fn write_line(&self, out: &mut dyn Write, line: &str) -> std::io::Result<()> {
        self.bar.suspend(|| writeln!(out, "{line}"))
    }

    /// Counts `steps` more as done.
    pub(crate) fn advance(&self, steps: u64) {
        let bar = &self.bar;
        bar.inc(steps);
        let (done, total) = (bar.position(), bar.length().unwrap_or(0).max(bar.position()));
        bar.set_length(total);
        if bar.is_hidden() && self.last_line.get().elapsed() >= LINE_INTERVAL {
            self.last_line.set(Instant::now());
            // The work goes on if nobody reads this.
            let _ = writeln!(std::io::stderr(), "{}: {done}/{total}, {} left", bar.message(), HumanDuration(bar.eta()));
        }
    }
}

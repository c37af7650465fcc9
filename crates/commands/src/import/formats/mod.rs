//! The readers of the formats. Each turns a file into paragraphs or rows.

mod text;
mod markdown;
mod html;
mod pdf;
mod dates;
mod cells;
mod csv;
mod jsonl;
mod parquet;
mod matrix;

use std::cell::Cell;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

use super::files::Format;
use super::input::{Input, Sink, Stop};

thread_local! {
    /// Whether a panic would be caught and listed.
    static IS_GUARDED: Cell<bool> = const { Cell::new(false) };
}

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    let read = match input.file.format {
        Format::Text => text::read,
        Format::Markdown => markdown::read,
        Format::Html => html::read,
        Format::Pdf => pdf::read,
        Format::Csv => csv::read,
        Format::Jsonl => jsonl::read,
        Format::Parquet => parquet::read,
        Format::Npy | Format::Fvecs | Format::Bvecs | Format::Hdf5 => matrix::read,
    };
    guarded(|| read(input, sink)).map_err(Stop::File)?
}

/// Turns a panic into a reason: the libraries for PDF and Parquet panic at some of what they do not understand.
fn guarded<T>(read: impl FnOnce() -> T) -> Result<T, String> {
    static QUIET: Once = Once::new();
    QUIET.call_once(|| {
        let report = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if !IS_GUARDED.get() {
                report(panic);
            }
        }));
    });
    let was_guarded = IS_GUARDED.replace(true);
    let outcome = panic::catch_unwind(AssertUnwindSafe(read));
    IS_GUARDED.set(was_guarded);
    outcome.map_err(|panic| {
        let message = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied());
        format!("it is damaged, or uses what cannot be read: {:.200}", message.unwrap_or("no details"))
    })
}

/// The lines of offsets in a text, which are asked for mostly in ascending order.
struct Lines<'a> {
    text: &'a [u8],
    offset: usize,
    line: u64,
}

impl Lines<'_> {
    fn new(text: &str) -> Lines<'_> {
        Lines { text: text.as_bytes(), offset: 0, line: 1 }
    }

    fn at(&mut self, offset: usize) -> u64 {
        let passed = self.text.get(self.offset..offset).unwrap_or_default();
        self.line += passed.iter().filter(|byte| **byte == b'\n').count() as u64;
        self.offset += passed.len();
        self.line
    }
}

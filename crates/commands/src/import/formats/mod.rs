//! The readers of the formats. Each turns a file into paragraphs or rows.

mod inline;
mod grid;
mod text;
mod code;
mod markdown;
mod html;
mod converted;
mod pdf;
mod xml;
mod archive;
mod office;
mod epub;
mod rtf;
mod latex;
mod notebook;
mod subtitles;
mod attachment;
mod mail;
mod dumps;
mod rows;
mod dates;
mod cells;
mod csv;
mod sheet_tables;
mod sheets;
mod lenient_json;
mod jsonl;
mod json;
mod parquet;
mod matrix;

use std::cell::Cell;
use std::io::Read;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

use super::format::{self, Format};
use super::input::{Block, Input, Item, Sink, Stop};

thread_local! {
    /// Whether a panic would be caught and listed.
    static IS_GUARDED: Cell<bool> = const { Cell::new(false) };
}

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    let mut format = input.format;
    if format == Format::Text && input.flags.format.is_none() {
        let mut head = Vec::new();
        input.open()?.take(16 << 10).read_to_end(&mut head)?;
        format = format::by_content(&head);
    }
    let read = match format {
        Format::Text => text::read,
        Format::Markdown => markdown::read,
        Format::Html => html::read,
        Format::Converted => converted::read,
        Format::Pdf => pdf::read,
        Format::Docx => office::read_docx,
        Format::Pptx => office::read_pptx,
        Format::Odt => office::read_odf,
        Format::Epub => epub::read,
        Format::Rtf => rtf::read,
        Format::Eml => mail::read_message,
        Format::Mbox => mail::read_mailbox,
        Format::Xml => xml::read,
        Format::Latex => latex::read,
        Format::Ipynb => notebook::read_jupyter,
        Format::Quarto => notebook::read_quarto,
        Format::Subtitles => subtitles::read,
        Format::Code => code::read,
        Format::Xlsx => sheets::read,
        Format::Json => json::read,
        Format::Csv => csv::read,
        Format::Jsonl => jsonl::read,
        Format::Parquet => parquet::read,
        Format::Npy | Format::Fvecs | Format::Bvecs | Format::Hdf5 => matrix::read,
    };
    let mut checked = |place, mut item| {
        let texts = match &mut item {
            Item::Block(Block::Paragraph(text) | Block::Row(text)) => vec![text],
            Item::Block(Block::Table(head)) => head.rows.iter_mut().chain([&mut head.caption]).collect(),
            _ => Vec::new(),
        };
        if texts.into_iter().map(inline::remove_base64).filter(|had_some| *had_some).count() > 0 {
            sink(place, Item::Note("Base64 data is left out".to_owned()))?;
        }
        sink(place, item)
    };
    guarded(|| read(input, &mut checked)).map_err(Stop::File)?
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
        format!("it is damaged, or uses unsupported features: {:.200}", message.unwrap_or("no details"))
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

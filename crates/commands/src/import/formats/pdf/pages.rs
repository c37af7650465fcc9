//! Reads the lines of each page, and reports what is missing from them.

use std::time::Duration;

use hayro_interpret::hayro_syntax::Pdf;
use hayro_interpret::hayro_syntax::page::Page;

use super::glyphs::{Drawn, Glyph, Interpreter};
use super::lines::Line;
use super::rules::Rules;
use super::tags::Tags;
use super::{annotations, forms, ruled, scans};
use crate::import::formats::guarded;
use crate::import::input::{Input, Item, Place, Sink, Stop};
use crate::import::program;

/// A scan may have this many lines of real text, such as a stamp or a page number.
const SCAN_LINES_MAX: usize = 3;
/// This many scanned pages are enough to show the language of a file.
const SAMPLED_SCANS: usize = 2;

#[derive(Default)]
pub(super) struct Pages {
    pub(super) lines: Vec<Vec<Line>>,
    pub(super) rules: Vec<Rules>,
    pub(super) scans: usize,
}

pub(super) fn read(input: &Input, pdf: &Pdf, tags: Tags, sink: Sink) -> Result<Pages, Stop> {
    let (mut interpreter, mut pages) = (Interpreter::new(pdf, tags), Pages::default());
    for (number, page) in (1..).zip(pdf.pages().iter()) {
        let fields = guarded(|| annotations::fields(page)).unwrap_or_default();
        let (mut drawn, failure) = match guarded(|| interpreter.draw(page, &fields)) {
            Ok(drawn) => (drawn, None),
            Err(why) => (Drawn::default(), Some(why)),
        };
        drawn.glyphs = forms::with_values(drawn.glyphs, fields);
        let mut lines = ruled::lines_and_tables(&drawn.glyphs, &drawn.rules);
        if drawn.has_text_outside {
            input.omit("text outside the visible page");
        }
        let has_few_lines = lines.len() <= SCAN_LINES_MAX && lines.iter().all(|line| line.table.is_none());
        let is_scan = has_few_lines && drawn.image_share > if lines.is_empty() { 0.1 } else { 0.7 };
        pages.scans += usize::from(is_scan);
        let unread = match is_scan && !(input.is_sample && pages.scans > SAMPLED_SCANS) {
            true => read_scan(input, page, &drawn.glyphs)
                .map(|more| lines.extend(ruled::lines_and_tables(&more, &drawn.rules)))
                .err(),
            false => None,
        };
        let note = |text: &str| Item::Note(text.to_owned());
        let report = match failure
            .or_else(|| drawn.damage.map(|why| format!("it is damaged: {why}")))
            .map(Item::Unreadable)
            .or(unread)
        {
            Some(report) => report,
            None if drawn.has_unknown_glyphs => {
                note("some characters are left out, because their font has no Unicode mapping")
            }
            None if lines.is_empty() => note("it has no text"),
            // This shows that the parser makes progress.
            None => Item::paragraph(""),
        };
        sink(Place::Page(number), report)?;
        pages.lines.push(lines);
        pages.rules.push(drawn.rules.compacted());
    }
    Ok(pages)
}

/// Returns the words in the images of a page that it does not have as text, or else what the report says about it.
fn read_scan(input: &Input, page: &Page, known: &[Glyph]) -> Result<Vec<Glyph>, Item> {
    let languages = input.flags.ocr.as_deref();
    let unread = |why: &str| Err(Item::Note(format!("it may be a scan, and {why}")));
    if input.depth > 0 {
        return unread("those in attachments are not read");
    } else if languages == Some("none") {
        return unread("`--ocr none` leaves it out");
    } else if program::find(scans::PROGRAM).is_err() {
        input.notes.borrow_mut().has_unread_scans = true;
        return unread("reading it needs Tesseract (the package tesseract-ocr)");
    }
    input.notes.borrow_mut().is_costly = true;
    let timeout = Duration::from_secs(input.flags.parse_timeout.into());
    let mut words = guarded(|| scans::read(page, languages, timeout)).flatten().map_err(Item::Unreadable)?;
    let covers = |word: &Glyph, glyph: &Glyph| {
        (word.x..word.end).contains(&glyph.x) && (word.y - glyph.y).abs() < 0.5 * word.size
    };
    words.retain(|word| !known.iter().any(|glyph| covers(word, glyph)));
    Ok(words)
}

//! PDF: the text of each page, under the headings of the document's bookmarks.
//!
//! A PDF only says where each glyph is drawn. The modules below rebuild lines, tables and paragraphs from that, in reading order.

mod unicode;
mod glyphs;
mod lines;
mod margins;
mod tables;
mod paragraphs;
mod bookmarks;

use hayro_interpret::hayro_syntax::{LoadPdfError, Pdf};

use super::guarded;
use super::inline::MARGINS;
use crate::import::input::{Input, Item, Place, Sink, Stop};
use bookmarks::Bookmark;
use glyphs::Interpreter;
use lines::Line;
use paragraphs::Paragraph;

const DAMAGED: &str = "it is not a PDF, or it is damaged";

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    let bytes = input.bytes()?;
    // The library repairs a truncated file without saying so.
    let is_cut_off = !bytes.windows(5).rev().skip_while(|end| end[4] == 0).take(2_048).any(|end| end == b"%%EOF");
    let pdf = Pdf::new(bytes).map_err(|error| match error {
        LoadPdfError::Decryption(_) => Stop::file("it needs a password; save a copy without one"),
        LoadPdfError::Invalid => Stop::file(DAMAGED),
    })?;
    let mut pages = read_lines(&pdf, sink)?;
    if pages.iter().all(Vec::is_empty) {
        return Err(Stop::file(if is_cut_off { DAMAGED } else { "it has no text; a scan needs OCR first" }));
    } else if is_cut_off {
        sink(
            Place::Page(pages.len() as u64),
            Item::Unreadable("the file is cut off, so text may be missing".to_owned()),
        )?;
    }
    if margins::remove(&mut pages) {
        input.omit(MARGINS);
    }
    let bookmarks = guarded(|| bookmarks::by_page(&pdf)).unwrap_or_default();
    let bookmarks_of = |page: usize| bookmarks.get(&page).map_or(&[][..], Vec::as_slice);
    let is_heading = |page: usize, text: &str| bookmarks_of(page).iter().any(|bookmark| bookmark.is_shown_by(text));
    let joined = |(page, lines): (usize, Vec<Line>)| paragraphs::of_page(&lines, |text| is_heading(page, text));
    let mut pages: Vec<Vec<Paragraph>> = pages.into_iter().enumerate().map(joined).collect();
    for page in 0..pages.len() {
        input.reached(page, pages.len());
        let (place, mut paragraphs) = (Place::Page(page as u64 + 1), std::mem::take(&mut pages[page]));
        if let Some([next, ..]) = pages.get_mut(page + 1).map(Vec::as_mut_slice)
            && !is_heading(page + 1, &next.text)
        {
            paragraphs::complete_sentence(&mut paragraphs, next);
        }
        with_headings(paragraphs, bookmarks_of(page)).into_iter().try_for_each(|item| sink(place, item))?;
    }
    Ok(())
}

/// Returns the lines of each page, and reports what is missing from them.
fn read_lines(pdf: &Pdf, sink: Sink) -> Result<Vec<Vec<Line>>, Stop> {
    let (mut interpreter, mut pages) = (Interpreter::new(pdf), Vec::new());
    for (number, page) in (1..).zip(pdf.pages().iter()) {
        let drawn = guarded(|| interpreter.draw(page));
        let lines = drawn.as_ref().map(|drawn| lines::of_page(&drawn.glyphs)).unwrap_or_default();
        let note = |text: &str| Item::Note(text.to_owned());
        let report = match drawn {
            Err(why) => Item::Unreadable(why),
            Ok(drawn) if let Some(why) = drawn.damage => Item::Unreadable(format!("it is damaged: {why}")),
            Ok(drawn) if drawn.has_unknown_glyphs => {
                note("some characters are left out, because their font has no Unicode mapping")
            }
            Ok(_) if lines.is_empty() => note("it has no text; if it is a scan, it needs OCR"),
            Ok(drawn) if drawn.is_mostly_image && lines.len() <= 3 => {
                note("it is an image with hardly any text; a scan needs OCR")
            }
            // This shows that the parser makes progress.
            Ok(_) => Item::paragraph(""),
        };
        sink(Place::Page(number), report)?;
        pages.push(lines);
    }
    Ok(pages)
}

/// Replaces the paragraphs that show bookmarks by headings. Bookmarks that are not found begin at the end of the page.
fn with_headings(paragraphs: Vec<Paragraph>, mut ahead: &[Bookmark]) -> Vec<Item> {
    let (heading, mut items) = (|bookmark: &Bookmark| Item::heading(bookmark.level, &bookmark.title), Vec::new());
    for Paragraph { text, .. } in paragraphs {
        match ahead.iter().position(|bookmark| bookmark.is_shown_by(&text)) {
            Some(at) => items.extend(ahead.split_off(..=at).into_iter().flatten().map(heading)),
            None => items.push(Item::paragraph(text)),
        }
    }
    items.extend(ahead.iter().map(heading));
    items
}

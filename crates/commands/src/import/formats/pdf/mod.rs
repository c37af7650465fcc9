//! PDF: the text of each page, under the headings of the document's bookmarks.
//!
//! A PDF only says where each glyph is drawn. The modules below rebuild lines, tables and paragraphs from that, in reading order.

mod unicode;
mod annotations;
mod rules;
mod glyphs;
mod forms;
mod lines;
mod margins;
mod tables;
mod paragraphs;
mod ruled;
mod bookmarks;

use hayro_interpret::hayro_syntax::{LoadPdfError, Pdf};

use super::grid::Grid;
use super::guarded;
use super::inline::MARGINS;
use crate::import::input::{Input, Item, Place, Sink, Stop};
use bookmarks::Bookmark;
use glyphs::Interpreter;
use lines::{Line, Rows};
use paragraphs::Paragraph;

const DAMAGED: &str = "it is not a PDF, or it is damaged";

enum Content {
    Item(Item),
    Table(Rows),
}

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    let bytes = input.bytes()?;
    // The library repairs a truncated file without saying so.
    let is_cut_off = !bytes.windows(5).rev().skip_while(|end| end[4] == 0).take(2_048).any(|end| end == b"%%EOF");
    let pdf = Pdf::new(bytes).map_err(|error| match error {
        LoadPdfError::Decryption(_) => Stop::file("it needs a password; save a copy without one"),
        LoadPdfError::Invalid => Stop::file(DAMAGED),
    })?;
    let mut pages = read_lines(input, &pdf, sink)?;
    let comments: Vec<_> =
        pdf.pages().iter().map(|page| guarded(|| annotations::comments(page)).unwrap_or_default()).collect();
    if pages.iter().all(Vec::is_empty) && comments.iter().all(Vec::is_empty) {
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
    let mut open_width = None;
    let joined = |(page, lines): (usize, Vec<Line>)| {
        let paragraphs = paragraphs::of_page(&lines, open_width, |text| is_heading(page, text));
        open_width = paragraphs.last().and_then(|last| last.table.as_ref()?.iter().map(Vec::len).max());
        paragraphs
    };
    let mut pages: Vec<Vec<Paragraph>> = pages.into_iter().enumerate().map(joined).collect();
    // A table is held back until it is known whether the next page continues it.
    let mut open = Grid::default();
    for (page, comments) in comments.into_iter().enumerate() {
        input.reached(page, pages.len());
        let (place, mut paragraphs) = (Place::Page(page as u64 + 1), std::mem::take(&mut pages[page]));
        if let Some([next, ..]) = pages.get_mut(page + 1).map(Vec::as_mut_slice)
            && !is_heading(page + 1, &next.text)
        {
            paragraphs::complete_sentence(&mut paragraphs, next);
        }
        let comments = comments.into_iter().map(|text| Content::Item(Item::paragraph(text)));
        for (at, content) in with_headings(paragraphs, bookmarks_of(page)).into_iter().chain(comments).enumerate() {
            match content {
                Content::Table(rows) => {
                    let mut table = Grid::default();
                    rows.into_iter().for_each(|row| table.push(page as u64 + 1, false, row));
                    if at == 0 && open.is_continued_by(&table) {
                        open.append(table);
                    } else {
                        write_table(std::mem::replace(&mut open, table), sink)?;
                    }
                }
                Content::Item(item) => {
                    write_table(std::mem::take(&mut open), sink)?;
                    sink(place, item)?;
                }
            }
        }
    }
    write_table(open, sink)
}

fn write_table(table: Grid, sink: Sink) -> Result<(), Stop> {
    table.finish().into_iter().try_for_each(|(page, item)| sink(Place::Page(page), item))
}

/// Returns the lines of each page, and reports what is missing from them.
fn read_lines(input: &Input, pdf: &Pdf, sink: Sink) -> Result<Vec<Vec<Line>>, Stop> {
    let (mut interpreter, mut pages) = (Interpreter::new(pdf), Vec::new());
    for (number, page) in (1..).zip(pdf.pages().iter()) {
        let fields = guarded(|| annotations::fields(page)).unwrap_or_default();
        let mut drawn = guarded(|| interpreter.draw(page, &fields));
        let mut lines = Vec::new();
        if let Ok(drawn) = &mut drawn {
            let glyphs = forms::with_values(std::mem::take(&mut drawn.glyphs), fields);
            lines = ruled::lines_and_tables(&glyphs, &drawn.rules);
            if drawn.has_text_outside {
                input.omit("text outside the visible page");
            }
        }
        let note = |text: &str| Item::Note(text.to_owned());
        let report = match drawn {
            Err(why) => Item::Unreadable(why),
            Ok(drawn) if let Some(why) = drawn.damage => Item::Unreadable(format!("it is damaged: {why}")),
            Ok(drawn) if drawn.has_unknown_glyphs => {
                note("some characters are left out, because their font has no Unicode mapping")
            }
            Ok(_) if lines.is_empty() => note("it has no text; if it is a scan, it needs OCR"),
            Ok(drawn) if drawn.is_mostly_image && lines.len() <= 3 && lines.iter().all(|line| line.table.is_none()) => {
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
fn with_headings(paragraphs: Vec<Paragraph>, mut ahead: &[Bookmark]) -> Vec<Content> {
    let heading = |bookmark: &Bookmark| Content::Item(Item::heading(bookmark.level, &bookmark.title));
    let mut contents = Vec::new();
    for Paragraph { text, table, .. } in paragraphs {
        match ahead.iter().position(|bookmark| bookmark.is_shown_by(&text)) {
            Some(at) => contents.extend(ahead.split_off(..=at).into_iter().flatten().map(heading)),
            None => contents.push(table.map_or_else(|| Content::Item(Item::paragraph(text)), Content::Table)),
        }
    }
    contents.extend(ahead.iter().map(heading));
    contents
}

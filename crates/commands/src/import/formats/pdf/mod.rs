//! PDF: the text of each page, under its headings.
//!
//! A PDF only says where each glyph is drawn. The modules below rebuild lines, tables and paragraphs from that, in reading order.

mod unicode;
mod annotations;
mod rules;
mod tags;
mod faces;
mod glyphs;
mod scans;
mod forms;
mod lines;
mod ruled;
mod pages;
mod margins;
mod frames;
mod order;
mod columns;
mod header;
mod body;
mod tables;
mod paragraphs;
mod continued;
mod bookmarks;
mod headings;

use hayro_interpret::hayro_syntax::{LoadPdfError, Pdf};

use super::grid::Grid;
use super::guarded;
use super::inline::MARGINS;
use crate::import::input::{Input, Item, Place, Sink, Stop};
use bookmarks::Bookmark;
use headings::{Levels, Usual};
use lines::Table;
use pages::Pages;
use paragraphs::Paragraph;

const DAMAGED: &str = "it is not a PDF, or it is damaged";

enum Content {
    Item(Item),
    Table(Table),
}

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    let bytes = input.bytes()?;
    // The library repairs a truncated file without saying so.
    let is_cut_off = !bytes.windows(5).rev().skip_while(|end| end[4] == 0).take(2_048).any(|end| end == b"%%EOF");
    let pdf = Pdf::new(bytes).map_err(|error| match error {
        LoadPdfError::Decryption(_) => Stop::file("it needs a password; save a copy without one"),
        LoadPdfError::Invalid => Stop::file(DAMAGED),
    })?;
    let bookmarks = guarded(|| bookmarks::by_page(&pdf)).unwrap_or_default();
    // A single bookmark is usually just the title.
    let has_outline = bookmarks.values().flatten().count() > 1;
    let tags = if has_outline { Ok(Default::default()) } else { guarded(|| tags::headings(&pdf)) };
    let Pages { lines: mut pages, rules, scans } = pages::read(input, &pdf, tags.unwrap_or_default(), sink)?;
    let comments: Vec<_> =
        pdf.pages().iter().map(|page| guarded(|| annotations::comments(page)).unwrap_or_default()).collect();
    if pages.iter().all(Vec::is_empty) && comments.iter().all(Vec::is_empty) && (scans == 0 || is_cut_off) {
        return Err(Stop::file(if is_cut_off { DAMAGED } else { "it has no text" }));
    } else if is_cut_off {
        sink(
            Place::Page(pages.len() as u64),
            Item::Unreadable("the file is cut off, so text may be missing".to_owned()),
        )?;
    }
    if margins::remove(&mut pages) {
        input.omit(MARGINS);
    }
    let usual = (!has_outline).then(|| Usual::of(&pages));
    let bookmarks_of = |page: usize| bookmarks.get(&page).map_or(&[][..], Vec::as_slice);
    let is_heading = |page: usize, text: &str| bookmarks_of(page).iter().any(|bookmark| bookmark.is_shown_by(text));
    let mut open_width = None;
    let joined = |(page, lines): (usize, _)| {
        let paragraphs = paragraphs::of_page(
            (&order::arranged(lines, &rules[page]), &rules[page]),
            usual.as_ref(),
            open_width,
            |text| is_heading(page, text),
        );
        open_width = continued::last_table(&paragraphs).map(Table::width);
        paragraphs
    };
    let mut pages: Vec<Vec<Paragraph>> = pages.into_iter().enumerate().map(joined).collect();
    usual.inspect(|usual| usual.choose(&mut pages));
    continued::repeat_headers(&mut pages);
    let levels = Levels::of(&pages);
    // A table is held back until it is known whether the next page continues it.
    let mut open = Grid::default();
    for (page, comments) in comments.into_iter().enumerate() {
        input.reached(page, pages.len());
        let (place, mut paragraphs) = (Place::Page(page as u64 + 1), std::mem::take(&mut pages[page]));
        if let Some([next, ..]) = pages.get_mut(page + 1).map(Vec::as_mut_slice)
            && !is_heading(page + 1, &next.text)
            && next.look.is_none()
        {
            paragraphs::complete_sentence(&mut paragraphs, next);
        }
        let comments = comments.into_iter().map(|text| Content::Item(Item::paragraph(text)));
        for (at, content) in
            with_headings(paragraphs, bookmarks_of(page), &levels).into_iter().chain(comments).enumerate()
        {
            match content {
                Content::Table(Table { rows, header }) => {
                    let mut table = Grid::default();
                    table.is_header_exact = header.is_some();
                    (0..).zip(rows).for_each(|(at, row)| table.push(page as u64 + 1, Some(at) < header, row));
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

/// Replaces the paragraphs that show bookmarks by headings. Bookmarks that are not found begin at the end of the page.
fn with_headings(paragraphs: Vec<Paragraph>, mut ahead: &[Bookmark], levels: &Levels) -> Vec<Content> {
    let heading = |bookmark: &Bookmark| Content::Item(Item::heading(bookmark.level, &bookmark.title));
    let mut contents = Vec::new();
    for paragraph in paragraphs {
        let (level, Paragraph { text, table, .. }) = (levels.level(&paragraph), paragraph);
        match (ahead.iter().position(|bookmark| bookmark.is_shown_by(&text)), level) {
            (Some(at), _) => contents.extend(ahead.split_off(..=at).into_iter().flatten().map(heading)),
            (None, Some(level)) => contents.push(Content::Item(Item::heading(level + 1, text))),
            (None, None) => contents.push(table.map_or_else(|| Content::Item(Item::paragraph(text)), Content::Table)),
        }
    }
    contents.extend(ahead.iter().map(heading));
    contents
}

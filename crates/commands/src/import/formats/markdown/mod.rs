//! Markdown: the text without its markup. Front matter becomes payload.

mod literals;
mod html_tables;

use std::mem;

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};
use serde_json::{Map, Value};

use super::grid::{Cell, Grid};
use super::inline::{HIDDEN, Position, mark_position, one_line};
use super::{Lines, html};
use crate::import::decode;
use crate::import::format::Format;
use crate::import::input::{Input, Item, Place, Sink, Stop};
use literals::{Tags, is_false_emphasis};

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    blocks(input, &decode::text(input)?, sink)
}

pub(super) fn blocks(input: &Input, source: &str, sink: Sink) -> Result<(), Stop> {
    // With a no-break space after it, `#` would begin no heading.
    let source = source.replace('\u{a0}', " ");
    let options = Options::ENABLE_TABLES
        | Options::ENABLE_FOOTNOTES
        | Options::ENABLE_HEADING_ATTRIBUTES
        | Options::ENABLE_YAML_STYLE_METADATA_BLOCKS
        | Options::ENABLE_PLUSES_DELIMITED_METADATA_BLOCKS;
    let (mut lines, tags, mut tag_start) = (Lines::new(&source), Tags::new(&source, options), None);
    let (mut text, mut start) = (String::new(), 0);
    let (mut grid, mut cells, mut cell_end) = (Grid::default(), Vec::new(), 0);
    // The end of the last table in HTML that has empty lines.
    let mut table_end = 0;
    let mut events = Parser::new_ext(&source, options).into_offset_iter().peekable();
    while let Some((event, range)) = events.next() {
        if text.is_empty() {
            start = range.start;
        }
        match event {
            Event::Text(words) | Event::Code(words) | Event::Html(words) => text.push_str(&words),
            Event::SoftBreak | Event::HardBreak => text.push('\n'),
            Event::InlineHtml(tag) if tags.is_text(&tag) => text.push_str(&tag),
            Event::InlineHtml(tag)
                if ["<br", "<BR", "<li>", "<p>", "<td", "<th", "</table"].iter().any(|gap| tag.starts_with(gap)) =>
            {
                text.push(' ')
            }
            Event::InlineHtml(tag) => match (&*tag, tag_start) {
                ("<sup>" | "<sub>" | "<del>" | "<s>", _) => tag_start = Some(text.len()),
                ("</sup>", Some(start)) => mark_position(&mut text, start, Position::Raised),
                ("</sub>", Some(start)) => mark_position(&mut text, start, Position::Lowered),
                ("</del>" | "</s>", Some(start)) if text.is_char_boundary(start) => {
                    input.omit(HIDDEN);
                    text.truncate(start);
                }
                _ => {}
            },
            Event::Start(Tag::Emphasis) | Event::End(TagEnd::Emphasis) if is_false_emphasis(&source, &range) => {
                text.push_str(&source[range.start..][..1]);
            }
            Event::Start(Tag::Strong) | Event::End(TagEnd::Strong) if is_false_emphasis(&source, &range) => {
                text.push_str(&source[range.start..][..2]);
            }
            Event::End(TagEnd::TableCell) => {
                cells.push(Cell::new(mem::take(&mut text)));
                (cell_end, tag_start) = (range.end, None);
            }
            Event::End(row @ (TagEnd::TableHead | TagEnd::TableRow)) => {
                // The parser drops the cells for which the header has no column.
                let surplus = source.get(cell_end..range.end).unwrap_or_default().split('|');
                // A converter has to mark exactly one row, also where the header has several rows or is on another page.
                let is_header = row == TagEnd::TableHead && input.format != Format::Converted;
                grid.push(lines.at(range.start), is_header, cells.drain(..).chain(surplus.skip(1).map(Cell::new)));
            }
            Event::End(TagEnd::Table) => {
                input.reached(range.end, source.len());
                mem::take(&mut grid).finish().into_iter().try_for_each(|(line, item)| sink(Place::Line(line), item))?;
            }
            Event::End(TagEnd::MetadataBlock(_)) if source[..range.start].trim().is_empty() => {
                front_matter(&mem::take(&mut text), sink)?
            }
            Event::End(TagEnd::Heading(level)) => {
                sink(Place::Line(lines.at(start)), Item::heading(level as usize, mem::take(&mut text)))?
            }
            Event::End(TagEnd::HtmlBlock) => {
                let (first, rest) = (lines.at(start), &source[range.start..]);
                if text.contains("<table") && !text.contains("</table") && range.start >= table_end {
                    let length = html_tables::length(rest);
                    table_end = range.start + length.unwrap_or(rest.len());
                    let whole = html_tables::as_html(&rest[..length.unwrap_or(0)], options);
                    if html::has_data_table(&whole) {
                        text = whole;
                        while events.next_if(|(_, range)| range.start < table_end).is_some() {}
                    }
                }
                html::blocks(input, &tags.escaped(&mem::take(&mut text)), &mut |line, item| {
                    sink(Place::Line(first + line - 1), item)
                })?;
            }
            // The text of a tight list's item is no paragraph, so the block after it ends it.
            Event::Start(
                Tag::Paragraph
                | Tag::List(_)
                | Tag::CodeBlock(_)
                | Tag::Heading { .. }
                | Tag::HtmlBlock
                | Tag::Table(_),
            )
            | Event::End(TagEnd::Paragraph | TagEnd::Item | TagEnd::CodeBlock | TagEnd::MetadataBlock(_))
                if !text.is_empty() =>
            {
                input.reached(start, source.len());
                let text = mem::take(&mut text).lines().map(str::trim_end).collect::<Vec<_>>().join("\n");
                tag_start = None;
                if !text.trim_matches([' ', '|']).is_empty() {
                    sink(Place::Line(lines.at(start)), Item::paragraph(text))?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// The top-level keys of YAML or TOML become the payload field `front_matter`. Prose among them also becomes a passage.
fn front_matter(source: &str, sink: Sink) -> Result<(), Stop> {
    const PROSE: [&str; 5] = ["title", "subtitle", "description", "summary", "abstract"];
    /// A longer value is not repeated in every payload.
    const VALUE_BYTES_MAX: usize = 256;
    let mut entries = vec![("", String::new())];
    let mut is_in_table = false;
    for line in source.lines() {
        is_in_table |= line.starts_with('[');
        match line.split_once([':', '=']).filter(|_| !is_in_table && line.starts_with(char::is_alphanumeric)) {
            None if line.starts_with('[') => entries.push((line.trim_matches(['[', ']', ' ']), String::new())),
            Some((key, value)) => entries.push((key.trim(), value.to_owned())),
            None => entries.iter_mut().rev().take(1).for_each(|(_, value)| value.extend([" ", line])),
        }
    }
    let mut fields = Map::new();
    for (key, value) in entries {
        let value = one_line(value.trim_start_matches([' ', '>', '|']).trim_matches([' ', '"', '\'']));
        let is_field = !key.is_empty() && !fields.contains_key(key) && value.len() <= VALUE_BYTES_MAX;
        if !is_field || PROSE.contains(&key) {
            sink(Place::Line(1), Item::paragraph(&value))?;
        }
        fields.extend(is_field.then(|| (key.to_owned(), value.into())));
    }
    sink(Place::Line(1), Item::Fields(Map::from_iter([("front_matter".to_owned(), Value::Object(fields))])))
}

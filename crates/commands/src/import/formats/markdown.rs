//! Markdown: the text without its markup and its front matter.

use std::mem;

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use super::{Lines, html};
use crate::import::decode;
use crate::import::input::{Input, Item, Place, Sink, Stop};
use crate::import::passages::Outline;

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    // With a no-break space after it, `#` would begin no heading.
    let source = decode::text(input)?.replace('\u{a0}', " ");
    let options = Options::ENABLE_TABLES
        | Options::ENABLE_FOOTNOTES
        | Options::ENABLE_HEADING_ATTRIBUTES
        | Options::ENABLE_YAML_STYLE_METADATA_BLOCKS
        | Options::ENABLE_PLUSES_DELIMITED_METADATA_BLOCKS;
    let (mut outline, mut lines) = (Outline::default(), Lines::new(&source));
    let (mut text, mut start) = (String::new(), 0);
    for (event, range) in Parser::new_ext(&source, options).into_offset_iter() {
        if text.is_empty() {
            start = range.start;
        }
        match event {
            Event::Text(words) | Event::Code(words) | Event::Html(words) => text.push_str(&words),
            Event::SoftBreak | Event::HardBreak => text.push('\n'),
            Event::InlineHtml(tag) if tag.starts_with("<br") => text.push(' '),
            Event::Start(Tag::TableCell) if !text.is_empty() => text.push_str(" | "),
            Event::End(TagEnd::MetadataBlock(_)) => text.clear(),
            Event::End(TagEnd::Heading(level)) => outline.enter(level as usize, &mem::take(&mut text)),
            Event::End(TagEnd::HtmlBlock) => {
                let first = lines.at(start);
                html::paragraphs(&mem::take(&mut text), &mut outline, &mut |_, line, paragraph| {
                    sink(Place::Line(first + line - 1), paragraph)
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
            | Event::End(TagEnd::Paragraph | TagEnd::Item | TagEnd::CodeBlock | TagEnd::TableHead | TagEnd::TableRow)
                if !text.is_empty() =>
            {
                input.reached(start, source.len());
                let text = mem::take(&mut text).lines().map(str::trim_end).collect::<Vec<_>>().join("\n");
                sink(Place::Line(lines.at(start)), Item::Paragraph { heading: outline.heading(), text })?;
            }
            _ => {}
        }
    }
    Ok(())
}

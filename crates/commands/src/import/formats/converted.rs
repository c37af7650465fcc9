//! The output of a converter: Markdown or HTML, with form feeds between pages if the file has any.

use super::{html, markdown};
use crate::import::decode;
use crate::import::format::{self, Format};
use crate::import::input::{Input, Place, Sink, Stop};

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    let text = decode::text(input)?;
    let beginning = &text.as_bytes()[..text.len().min(1024)];
    let is_html = format::by_name(input.path) == Some(Format::Html)
        || matches!(format::by_content(beginning), Format::Html | Format::Xml);
    let (has_pages, mut blocks) = (text.contains('\u{c}'), 0);
    for (page, source) in (1..).zip(text.split('\u{c}')) {
        // The lines of the output say nothing about the file.
        let mut take = |item| {
            blocks += 1;
            sink(if has_pages { Place::Page(page) } else { Place::Paragraph(blocks) }, item)
        };
        match is_html {
            true => html::blocks(input, source, &mut |_, item| take(item))?,
            false => markdown::blocks(input, source, &mut |_, item| take(item))?,
        }
    }
    Ok(())
}

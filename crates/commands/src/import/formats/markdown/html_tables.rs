//! Reads a table in HTML as a whole, although each empty line in it ends a block of Markdown.

use pulldown_cmark::{CodeBlockKind, Event, Options, Parser, Tag, TagEnd};

/// Returns the length of the text up to the end of the block in which its first table is closed.
pub(super) fn length(source: &str) -> Option<usize> {
    let close = source.find("</table")?;
    Some(
        close
            + source[close..]
                .split_inclusive('\n')
                .take_while(|line| !line.trim().is_empty())
                .map(str::len)
                .sum::<usize>(),
    )
}

/// Turns the Markdown between the blocks of HTML into HTML too. Each part stays on its line.
pub(super) fn as_html(source: &str, options: Options) -> String {
    let (mut html, mut done, mut is_indented) = (String::new(), 0, false);
    for (event, range) in Parser::new_ext(source, options).into_offset_iter() {
        html.extend(source.get(done..range.start).unwrap_or_default().matches('\n'));
        done = done.max(range.start);
        let part = match event {
            Event::Html(tags) | Event::InlineHtml(tags) => tags.into_string(),
            // Indented tags look like a block of code.
            Event::Text(tags) if is_indented => tags.into_string(),
            Event::Text(text) | Event::Code(text) => text.replace('&', "&amp;").replace('<', "&lt;"),
            Event::Start(Tag::Heading { .. }) => {
                html.push_str("<h2></h2>");
                continue;
            }
            Event::Start(Tag::CodeBlock(CodeBlockKind::Indented)) => {
                is_indented = true;
                continue;
            }
            Event::End(TagEnd::CodeBlock | TagEnd::TableCell) => {
                is_indented = false;
                html.push(' ');
                continue;
            }
            _ => continue,
        };
        done = done.max(range.end);
        html.push_str(&part);
    }
    html
}

//! Finds text that Markdown takes for markup although the author did not mean that, such as `List<String>` or `2*3*4`.

use std::collections::HashSet;
use std::ops::Range;

use pulldown_cmark::{Event, Options, Parser};

/// Elements that authors often leave open.
const OFTEN_OPEN: &str = "br hr wbr img p li ul ol dl dd dt table thead tbody tfoot tr td th col colgroup div center \
    details summary span font html head body pre sup sub blockquote";

/// Tells tags from words in angle brackets.
pub(super) struct Tags {
    /// The names that have an end tag somewhere in the document.
    closed: HashSet<String>,
}

impl Tags {
    pub(super) fn new(source: &str, options: Options) -> Tags {
        let mut closed = HashSet::new();
        for event in Parser::new_ext(if source.contains("</") { source } else { "" }, options) {
            if let Event::Html(html) | Event::InlineHtml(html) = event {
                closed.extend(html.split("</").skip(1).map(|rest| name(rest).to_owned()));
            }
        }
        Tags { closed }
    }

    /// Whether some text begins with a tag that has no attribute values, is never closed, and so is not meant as one.
    pub(super) fn is_text(&self, text: &str) -> bool {
        let Some(rest) = text.strip_prefix('<') else { return false };
        let Some(end) = rest.find(['<', '>', '=']).filter(|end| rest[*end..].starts_with('>')) else { return false };
        let name = name(rest);
        let is_usual = |usual: &str| usual == name || (name.len() > 1 && usual.to_uppercase() == name);
        name.starts_with(char::is_alphabetic)
            && !rest[..end].ends_with('/')
            && !self.closed.contains(name)
            && !OFTEN_OPEN.split(' ').any(is_usual)
    }

    /// Returns a block of HTML in which such text is escaped.
    pub(super) fn escaped(&self, html: &str) -> String {
        let mut escaped = String::new();
        for (at, c) in html.char_indices() {
            if self.is_text(&html[at..]) { escaped.push_str("&lt;") } else { escaped.push(c) }
        }
        escaped
    }
}

fn name(tag: &str) -> &str {
    tag.split(|c: char| c.is_whitespace() || "/>".contains(c)).next().unwrap_or_default()
}

/// Whether the marks around an emphasis are operators as in `2*3*4`, or a part of a name as in `__init__.py`.
pub(super) fn is_false_emphasis(source: &str, range: &Range<usize>) -> bool {
    let (before, whole, after) = (&source[..range.start], &source[range.clone()], &source[range.end..]);
    let is_operand = |c: char| c.is_ascii_alphanumeric();
    (before.ends_with(is_operand) && after.starts_with(is_operand))
        || (whole.starts_with("__") && !whole.contains(' ') && (after.starts_with(".py") || after.starts_with('(')))
}

//! HTML: the text that a reader sees, without navigation, scripts and styles.

mod tables;

use std::collections::HashSet;
use std::mem;

use html5gum::{DefaultEmitter, StartTag, Token, Tokenizer};

use super::Lines;
use super::inline::{HIDDEN, Position, mark_position, one_line};
use crate::import::decode;
use crate::import::format::Format;
use crate::import::input::{Block, Input, Item, Place, Sink, Stop};
use tables::OpenTable;

/// Elements that hold no text for readers.
const NOT_TEXT: &str = "script style template annotation";
/// Elements whose text surrounds the content of a page.
const NOT_CONTENT: &str = "noscript nav footer svg select iframe";
/// Elements whose tags end a paragraph, besides the headings.
const BLOCKS: &str = "address article aside blockquote body caption dd details div dl dt fieldset figcaption figure \
    form header hr li main ol p pre section summary table title tr ul";
/// Elements without an end tag.
const VOID: &str = "area base br col embed hr img input link meta source track wbr";
/// Elements that also end where the next of their kind begins.
const SIBLINGS: [&str; 4] = ["li", "dd dt", "td th", "tr"];
const TABLE_PARTS: &str = "caption thead tbody tfoot tr td th";
/// The title stands for a page's first heading until there is one.
const HEADINGS: [&str; 7] = ["title", "h1", "h2", "h3", "h4", "h5", "h6"];
/// Shorter descriptions of images are usually the names of icons.
const ALT_WORDS_MIN: usize = 3;
const DEPTH_MAX: usize = 256;

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    blocks(input, &decode::text(input)?, &mut |line, item| sink(Place::Line(line), item))
}

/// Calls `take` with the line and the content of each heading, paragraph and row of a table.
pub(super) fn blocks(
    input: &Input,
    source: &str,
    take: &mut dyn FnMut(u64, Item) -> Result<(), Stop>,
) -> Result<(), Stop> {
    let (mut page, mut lines, mut start) = (Page::default(), Lines::new(source), 0);
    page.is_book = input.format == Format::Epub;
    page.data_tables = tables::of_data(source);
    for token in tokens(source) {
        let (was_blank, first) = (page.text.trim_end().is_empty(), start);
        let item = match token {
            Token::StartTag(tag) => {
                start = if was_blank { tag.span.start } else { start };
                page.open(&tag)
            }
            Token::EndTag(tag) => page.close(&String::from_utf8_lossy(&tag.name)),
            Token::String(words) => {
                if was_blank {
                    start = source.len() - source.get(words.span.start..).unwrap_or_default().trim_start().len();
                }
                page.write(input, &String::from_utf8_lossy(&words));
                None
            }
            _ => None,
        };
        item.map_or(Ok(()), |item| take(lines.at(first), item))?;
        page.table_items.drain(..).try_for_each(|(offset, item)| take(lines.at(offset as usize), item))?;
    }
    page.end_table();
    page.table_items.drain(..).try_for_each(|(offset, item)| take(lines.at(offset as usize), item))?;
    page.end_block().map_or(Ok(()), |item| take(lines.at(start), item))
}

/// Whether a page has a table that is not only there for the layout.
pub(super) fn has_data_table(source: &str) -> bool {
    !tables::of_data(source).is_empty()
}

fn tokens(source: &str) -> impl Iterator<Item = Token<usize>> {
    let mut tokens = Tokenizer::new_with_emitter(source, DefaultEmitter::<usize>::new_with_span());
    std::iter::from_fn(move || {
        let token = tokens.next()?.ok()?;
        // In XHTML, `<title/>` is empty, and must not turn the rest of the page into its text.
        if let Token::StartTag(tag) = &token
            && !tag.self_closing
            && let Some(state) = html5gum::naive_next_state(&tag.name)
        {
            tokens.set_state(state);
        }
        Some(token)
    })
}

fn is_in(names: &str, name: &str) -> bool {
    names.split(' ').any(|listed| listed == name)
}

struct Element {
    name: String,
    /// The length of the paragraph where it began.
    start: usize,
    position: Position,
    child_count: usize,
    /// Why its text is left out. The reason is empty if that need not be reported.
    omitted: Option<&'static str>,
}

#[derive(Default)]
struct Page {
    is_book: bool,
    /// The classes that the style sheets of the page turn into superscripts.
    raised_classes: HashSet<String>,
    open: Vec<Element>,
    text: String,
    /// The position in [`HEADINGS`], if the text is a heading.
    level: Option<usize>,
    /// The number of cell borders that precede the next cell of the current row, in a table that is not one of data.
    borders: usize,
    /// The offsets at which the tables of data begin.
    data_tables: HashSet<usize>,
    table: Option<OpenTable>,
    /// The items of a table that has just ended, with their offsets.
    table_items: Vec<(u64, Item)>,
}

impl Page {
    fn omitted(&self) -> Option<&'static str> {
        self.open.last()?.omitted
    }

    fn is_within(&self, names: &str) -> bool {
        self.open.iter().any(|element| is_in(names, &element.name))
    }

    fn write(&mut self, input: &Input, words: &str) {
        match self.omitted() {
            Some(kind) if !kind.is_empty() && !words.trim().is_empty() => input.omit(kind),
            Some(_) if self.is_within("style") => self.raised_classes.extend(raised_classes(words)),
            Some(_) => {}
            None if self.is_within("pre") => self.text.push_str(words),
            None => self.text.push_str(&words.replace('\n', " ")),
        }
    }

    fn open(&mut self, tag: &StartTag<usize>) -> Option<Item> {
        let name = &*String::from_utf8_lossy(&tag.name);
        self.close_implied(name);
        let omitted = self.omitted().or_else(|| why_omitted(name, tag));
        let item = if omitted.is_none() { self.begin(name, tag) } else { None };
        let position = self.position(name, tag);
        if !tag.self_closing && !is_in(VOID, name) {
            // Old pages leave thousands of elements open.
            self.open.drain(..usize::from(self.open.len() == DEPTH_MAX));
            self.open.push(Element {
                name: name.to_owned(),
                start: self.text.len(),
                position,
                child_count: 0,
                omitted,
            });
        }
        item
    }

    /// Returns whether a new element is raised or lowered. In MathML, that depends on how many siblings precede it.
    fn position(&mut self, name: &str, tag: &StartTag<usize>) -> Position {
        let parent = self.open.last_mut().filter(|parent| parent.omitted.is_none()).map(|parent| {
            parent.child_count += 1;
            (parent.name.as_str(), parent.child_count)
        });
        let has_raised_class =
            || attribute(tag, "class").is_some_and(|all| all.split(' ').any(|one| self.raised_classes.contains(one)));
        match (name, parent) {
            ("sup", _) | (_, Some(("msup", 2) | ("msubsup", 3))) => return Position::Raised,
            ("sub", _) | (_, Some(("msub" | "msubsup", 2))) => return Position::Lowered,
            ("span" | "a", _) if raises(&style(tag)) || has_raised_class() => return Position::Raised,
            (_, Some(("mfrac", 2))) => self.text.push('/'),
            (_, Some(("mfrac" | "mtr", _))) => self.text.push(' '),
            (_, Some(("msqrt", 1))) => self.text.push('√'),
            _ => {}
        }
        Position::Baseline
    }

    /// Closes the elements whose end tags may be left out before this one.
    fn close_implied(&mut self, name: &str) {
        if is_in(BLOCKS, name) || HEADINGS.contains(&name) || is_in("td th", name) {
            self.open.pop_if(|last| last.name == "p");
        }
        if let Some(siblings) = SIBLINGS.into_iter().find(|names| is_in(names, name))
            && let Some(at) =
                self.open.iter().rposition(|open| is_in(siblings, &open.name) || is_in("ul ol dl table", &open.name))
            && is_in(siblings, &self.open[at].name)
        {
            self.open.truncate(at);
        }
    }

    fn begin(&mut self, name: &str, tag: &StartTag<usize>) -> Option<Item> {
        let item = if self.table.is_some() {
            self.table_tag(name, Some(tag));
            None
        } else if name == "table" && self.data_tables.contains(&tag.span.start) {
            self.table = Some(OpenTable::new(tag.span.start));
            self.end_block()
        // A paragraph also ends a heading that was never closed.
        } else if name == "p" && self.level.is_some() && !self.text.trim().is_empty() {
            self.end_block()
        } else {
            self.boundary(name)
        };
        if self.table.is_none() {
            self.level = HEADINGS.iter().position(|heading| *heading == name && !tag.self_closing).or(self.level);
        }
        match name {
            "br" => self.text.push('\n'),
            "td" | "th" if self.table.is_none() => {
                let span = attribute(tag, "colspan").and_then(|span| span.parse().ok()).unwrap_or(1_u8);
                let borders = mem::replace(&mut self.borders, span.max(1).into());
                self.text.push_str(&" | ".repeat(borders.max(usize::from(!self.text.trim().is_empty()))));
            }
            "img" if self.level.is_none() => {
                let description = attribute(tag, "alt").filter(|alt| alt.split_whitespace().count() >= ALT_WORDS_MIN);
                self.text.extend(description.map(|alt| format!(" {} ", one_line(&alt))));
            }
            _ => {}
        }
        item
    }

    fn close(&mut self, name: &str) -> Option<Item> {
        let at = self.open.iter().rposition(|element| element.name == name);
        let element = at.map(|at| &self.open[at]);
        element.inspect(|element| mark_position(&mut self.text, element.start, element.position));
        let is_shown = element.map_or(self.omitted(), |element| element.omitted).is_none();
        let item = if is_shown && self.table.is_none() { self.boundary(name) } else { None };
        if is_shown {
            self.table_tag(name, None);
        }
        self.open.truncate(at.unwrap_or(usize::MAX));
        item
    }

    /// Takes a start tag or an end tag if a table of data is open. Paragraphs do not end a cell.
    fn table_tag(&mut self, name: &str, start: Option<&StartTag<usize>>) {
        let Some(table) = &mut self.table else { return };
        match (name, start) {
            ("table", None) if table.depth == 0 => return self.end_table(),
            ("table", None) => table.depth -= 1,
            ("table", Some(_)) => table.depth += 1,
            ("tr", None) if table.depth == 0 => table.end_empty_row(),
            _ => {}
        }
        if table.depth == 0 && is_in(TABLE_PARTS, name) {
            table.take(name, start, &mem::take(&mut self.text));
        } else if is_in(BLOCKS, name) || is_in(TABLE_PARTS, name) || HEADINGS.contains(&name) {
            self.text.push(' ');
        }
    }

    fn end_table(&mut self) {
        if let Some(table) = self.table.take() {
            self.table_items = table.finish(&mem::take(&mut self.text));
        }
    }

    /// Ends the current block if a tag of this name does that.
    fn boundary(&mut self, name: &str) -> Option<Item> {
        let is_block = self.level.is_none() && is_in(BLOCKS, name);
        // Web pages also use tables for their layout, with whole articles in one cell.
        if is_block && self.is_book && !is_in("tr table", name) && self.is_within("td th") {
            self.text.push(' ');
            return None;
        }
        (is_block || HEADINGS.contains(&name) || name == "body").then(|| self.end_block())?
    }

    fn end_block(&mut self) -> Option<Item> {
        let mut text = mem::take(&mut self.text);
        if !self.is_within("pre") {
            // `<br>` has left the only line ends.
            text = text.lines().map(one_line).collect::<Vec<_>>().join("\n");
        }
        self.borders = 0;
        match self.level.take() {
            // The titles of a book's files are their names, or the title of the book.
            Some(0) if self.is_book => None,
            Some(0) => Some(Item::Block(Block::Title(text))),
            Some(level) => Some(Item::heading(level, text)),
            None => text.contains(|c: char| !c.is_whitespace() && c != '|').then(|| Item::paragraph(text.trim())),
        }
    }
}

fn attribute(tag: &StartTag<usize>, name: &str) -> Option<String> {
    tag.attributes.get(name.as_bytes()).map(|value| String::from_utf8_lossy(value).into_owned())
}

fn style(tag: &StartTag<usize>) -> String {
    attribute(tag, "style").unwrap_or_default().to_ascii_lowercase().replace(' ', "")
}

/// Whether CSS declarations without spaces make a superscript.
fn raises(style: &str) -> bool {
    style.contains("vertical-align:super")
        || ["position:relative", "top:-", "font-size:"].iter().all(|part| style.contains(part))
}

fn raised_classes(css: &str) -> impl Iterator<Item = String> {
    let rules =
        css.split('}').filter_map(|rule| rule.rsplit_once('{')).filter(|(_, style)| raises(&style.replace(' ', "")));
    rules
        .flat_map(|(selectors, _)| selectors.split(','))
        .filter_map(|selector| Some(selector.rsplit_once('.')?.1.trim().to_owned()))
}

fn why_omitted(name: &str, tag: &StartTag<usize>) -> Option<&'static str> {
    let style = style(tag);
    let is_hidden = attribute(tag, "hidden").is_some_and(|until| until != "until-found")
        || style.contains("display:none")
        || style.contains("visibility:hidden");
    // Scripts reveal these.
    let is_revealed = is_in("html body", name) || attribute(tag, "role").is_some_and(|role| role == "tabpanel");
    match name {
        _ if is_in(NOT_TEXT, name) => Some(""),
        _ if is_in(NOT_CONTENT, name) => Some("navigation, footers and embedded objects"),
        _ => (is_in("del s strike", name) || (is_hidden && !is_revealed)).then_some(HIDDEN),
    }
}

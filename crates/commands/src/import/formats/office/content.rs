//! Turns the XML of office files into headings, paragraphs and tables.
//!
//! The vocabularies of Word, PowerPoint and OpenDocument have the same structure, so one walk serves all of them. It descends into
//! the elements that it does not know, so their text is not lost.

use std::collections::HashMap;

use roxmltree::Node;

use super::styles::{Styles, value};
use crate::import::formats::grid::{Cell, Grid};
use crate::import::formats::inline::{HIDDEN, MARGINS, Position, mark_position, table_row};
use crate::import::formats::xml::{self, attribute, child, name};
use crate::import::input::{Block, Input, Item};
use crate::import::table;

/// Spreadsheets repeat an empty cell up to the last column that there could be.
const REPEATS_MAX: usize = 256;

pub(super) struct Content<'a> {
    input: &'a Input<'a>,
    pub(super) styles: Styles,
    /// Word's footnotes and endnotes, by the element that refers to them and their ID.
    notes: HashMap<(String, String), String>,
}

impl<'a> Content<'a> {
    pub(super) fn new(input: &'a Input<'a>) -> Content<'a> {
        Content { input, styles: Styles::default(), notes: HashMap::new() }
    }

    pub(super) fn add_notes(&mut self, list: Node) {
        for note in list.children() {
            let key = (format!("{}Reference", name(note)), attribute(note, "id").unwrap_or_default().to_owned());
            self.notes.insert(key, self.text(note));
        }
    }

    pub(super) fn items(&self, node: Node) -> Vec<Item> {
        let mut items = Vec::new();
        self.visit(node, &mut None, &mut items);
        items
    }

    /// Returns all text below an element as one string.
    pub(super) fn text(&self, node: Node) -> String {
        joined(self.items(node), &mut Vec::new())
    }

    /// Adds inline text to the `open` paragraph, and whole paragraphs to `items`.
    fn visit(&self, node: Node, open: &mut Option<String>, items: &mut Vec<Item>) {
        let parent = node.parent().map_or("", name);
        let mut write = |text: &str| open.iter_mut().for_each(|open| open.push_str(text));
        match name(node) {
            "" if node.is_text() => write(&characters(node)),
            "p" | "h" | "si" => self.paragraph(node, items),
            "text" if matches!(parent, "cm" | "comment") => self.paragraph(node, items),
            "tbl" | "table" => {
                let (mut grid, mut others) = (Grid::default(), Vec::new());
                self.rows(node, &mut grid, &mut others);
                items.extend(grid.finish().into_iter().map(|(_, item)| item).chain(others));
            }
            // The name, the categories and the values of a series in a chart.
            "strCache" | "numCache" | "multiLvlStrCache" | "strLit" | "numLit" => {
                items.push(Item::paragraph(table_row(&xml::all(node, "v").map(xml::text).collect::<Vec<_>>())));
            }
            "sp" | "frame" | "annotation" | "note-body" => self.shape(node, items),
            "tab" | "ptab" => write("\t"),
            "br" | "cr" | "line-break" => write("\n"),
            "s" => write(&" ".repeat(count(attribute(node, "c")))),
            "noBreakHyphen" => write("-"),
            "footnoteReference" | "endnoteReference" => {
                let key = (name(node).to_owned(), attribute(node, "id").unwrap_or_default().to_owned());
                items.extend(self.notes.get(&key).map(Item::paragraph));
            }
            "del" | "moveFrom" | "deletion" => self.input.omit(HIDDEN),
            "altChunk" | "OLEObject" | "oleObj" | "object" | "object-ole" | "sym" => {
                write(" ");
                items.push(Item::Note("an embedded object or a symbol is left out".to_owned()));
            }
            // These hold settings, or repeat other text.
            "pPr" | "rPr" | "rPh" | "rt" | "ruby-text" | "Fallback" | "note-citation" | "change-info" => {}
            _ => self.span(node, open, items),
        }
    }

    /// Footnotes and text boxes follow the paragraph that contains them.
    fn paragraph(&self, node: Node, items: &mut Vec<Item>) {
        let (mut text, at) = (Some(String::new()), items.len());
        node.children().for_each(|child| self.visit(child, &mut text, items));
        let level =
            if name(node) == "h" { Some(count(attribute(node, "outline-level"))) } else { self.styles.of(node).level };
        match (text.filter(|text| !text.trim().is_empty()), level) {
            (Some(text), Some(level @ ..10)) => items.insert(at, Item::heading(level, text)),
            (Some(text), _) => items.insert(at, Item::paragraph(text)),
            (None, _) => {}
        }
    }

    /// Reads a run of formatted text, a part of a formula, or an unknown element.
    fn span(&self, node: Node, open: &mut Option<String>, items: &mut Vec<Item>) {
        let style = if matches!(name(node), "r" | "span") { self.styles.of(node) } else { Default::default() };
        if style.is_hidden == Some(true) {
            return self.input.omit(HIDDEN);
        }
        let start = open.as_ref().map_or(0, String::len);
        node.children().for_each(|child| self.visit(child, open, items));
        let Some(text) = open.as_mut().filter(|text| text.len() > start) else { return };
        let (before, after) = match name(node) {
            "sup" if !text[start..].chars().all(char::is_numeric) => ("^(", ")"),
            "sup" | "deg" => return mark_position(text, start, Position::Raised),
            "sub" => return mark_position(text, start, Position::Lowered),
            "num" => ("(", ")/"),
            "den" => ("(", ")"),
            "d" => (value(node, &["dPr", "begChr"]).unwrap_or("("), value(node, &["dPr", "endChr"]).unwrap_or(")")),
            "e" if node.prev_sibling_element().is_some_and(|before| name(before) == "e") => (", ", ""),
            "rad" => ("√(", ")"),
            "nary" => (value(node, &["naryPr", "chr"]).unwrap_or("∫"), ""),
            "e" if node.parent().is_some_and(|parent| matches!(name(parent), "mr" | "eqArr" | "nary")) => (" ", ""),
            _ => return mark_position(text, start, style.position.unwrap_or_default()),
        };
        text.insert_str(start, before);
        text.push_str(after);
    }

    /// Adds the rows below an element to a table, and what is in none of their cells to `others`.
    fn rows(&self, node: Node, grid: &mut Grid, others: &mut Vec<Item>) {
        let is_row = |node: Node| matches!(name(node), "tr" | "table-row");
        for part in node.children() {
            if is_row(part) {
                let is_header = name(node) == "table-header-rows"
                    || child(part, &["trPr", "tblHeader"]).is_some_and(|flag| !is_off(attribute(flag, "val")));
                grid.push(0, is_header, self.cells(part, others));
            } else if part.descendants().any(is_row) {
                self.rows(part, grid, others);
            } else {
                others.extend(self.items(part));
            }
        }
    }

    fn cells(&self, row: Node, others: &mut Vec<Item>) -> Vec<Cell> {
        let before = value(row, &["trPr", "gridBefore"]).filter(|before| *before != "0");
        let mut cells = Vec::from_iter(before.map(|before| Cell { columns: count(Some(before)), ..Cell::new("") }));
        for part in row.children() {
            // Word may wrap a cell in a content control.
            let is_cell = |node: &Node| matches!(name(*node), "tc" | "table-cell");
            let is_covered = |cell: &Node| {
                ["hMerge", "vMerge"].iter().any(|key| attribute(*cell, key).is_some_and(|flag| !is_off(Some(flag))))
            };
            let Some(node) = part.descendants().find(is_cell).filter(|cell| !is_covered(cell)) else {
                others.extend(self.items(part));
                continue;
            };
            let span = |keys: [&str; 2]| keys.iter().find_map(|key| attribute(node, key));
            let cell = Cell {
                text: joined(self.items(part), others),
                columns: count(value(node, &["tcPr", "gridSpan"]).or(span(["gridSpan", "number-columns-spanned"]))),
                rows: span(["rowSpan", "number-rows-spanned"]).and_then(|rows| rows.parse().ok()).unwrap_or(1),
                is_continued: child(node, &["tcPr", "vMerge"])
                    .is_some_and(|flag| attribute(flag, "val") != Some("restart")),
            };
            cells.extend(std::iter::repeat_n(cell, count(attribute(node, "number-columns-repeated"))));
        }
        cells
    }

    /// Reads something that has paragraphs of its own.
    fn shape(&self, node: Node, items: &mut Vec<Item>) {
        let inner: Vec<Item> = node.children().flat_map(|child| self.items(child)).collect();
        match child(node, &["nvSpPr", "nvPr", "ph"])
            .and_then(|role| attribute(role, "type"))
            .or(attribute(node, "class"))
        {
            _ if inner.is_empty() => {}
            Some("title" | "ctrTitle") => {
                let title = joined(inner, items);
                items.push(Item::heading(1, title));
            }
            Some("sldNum" | "ftr" | "hdr" | "page-number" | "footer" | "header") => self.input.omit(MARGINS),
            _ => items.extend(inner),
        }
    }
}

/// Microsoft's formats have text only in special elements. OpenDocument has it anywhere, and collapses its white space.
fn characters(node: Node) -> String {
    let (Some(parent), Some(text)) = (node.parent(), node.text()) else { return String::new() };
    if parent.tag_name().namespace().is_some_and(|space| space.contains("opendocument")) {
        let mut collapsed: Vec<char> = text.chars().map(|c| if c.is_ascii_whitespace() { ' ' } else { c }).collect();
        collapsed.dedup_by(|a, b| (*a, *b) == (' ', ' '));
        return collapsed.into_iter().collect();
    }
    if matches!(name(parent), "t" | "text") { text.to_owned() } else { String::new() }
}

fn count(number: Option<&str>) -> usize {
    number.and_then(|number| number.parse().ok()).unwrap_or(1).clamp(1, REPEATS_MAX)
}

fn is_off(flag: Option<&str>) -> bool {
    matches!(flag, Some("0" | "false" | "off"))
}

/// Joins the texts of some items, and passes the others on.
fn joined(items: Vec<Item>, others: &mut Vec<Item>) -> String {
    let mut texts = Vec::new();
    for item in items {
        match item {
            Item::Block(Block::Paragraph(text) | Block::Heading(_, text)) => texts.push(text),
            Item::Block(Block::Table(head)) => texts.extend(head.lines().map(|line| table::cells(line).join(" "))),
            Item::Block(Block::Row(row)) => texts.push(table::cells(&row).join(" ")),
            other => others.push(other),
        }
    }
    texts.join(" ")
}

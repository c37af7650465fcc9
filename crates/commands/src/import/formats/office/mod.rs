//! Microsoft Office and OpenDocument files. This module finds their parts, and `content` reads the XML of each.

mod styles;
mod content;

use std::collections::HashMap;

use calamine::Dimensions;

use super::archive::{Archive, Relation};
use super::inline::MARGINS;
use super::xml;
use crate::import::input::{Block, Input, Item, Place, Sink, Stop};
use content::Content;

/// The parts whose text follows that of the document, slide or sheet which links to them.
const ATTACHED: [&str; 5] = ["drawing", "diagramData", "chart", "notesSlide", "comments"];

struct Office<'a> {
    archive: Archive<'a>,
    content: Content<'a>,
}

pub(super) fn read_docx(input: &Input, sink: Sink) -> Result<(), Stop> {
    let mut office = Office::open(input)?;
    let main = office.main_part()?;
    for Relation { kind, path, .. } in office.archive.relations(&main)? {
        match kind.as_str() {
            "styles" => office.content.styles.add(xml::parse(&office.archive.text(&path)?)?.root()),
            "footnotes" | "endnotes" => {
                office.content.add_notes(xml::parse(&office.archive.text(&path)?)?.root_element())
            }
            "header" | "footer" if !office.part(&path)?.is_empty() => input.omit(MARGINS),
            _ => {}
        }
    }
    let (body, attached) = (office.part(&main)?, office.attached(&main)?);
    let items = body.into_iter().chain([Item::heading(1, "")]).chain(attached);
    (1..).zip(items).try_for_each(|(number, item)| sink(Place::Paragraph(number), item))
}

pub(super) fn read_pptx(input: &Input, sink: Sink) -> Result<(), Stop> {
    let mut office = Office::open(input)?;
    for (number, path) in (1..).zip(office.listed("sldId")?) {
        match office.part(&path).and_then(|items| Ok(items.into_iter().chain(office.attached(&path)?).collect())) {
            Err(Stop::File(why)) => sink(Place::Slide(number), Item::Unreadable(why))?,
            items => slide(number, items?, sink)?,
        }
    }
    Ok(())
}

/// Reads a text document or a presentation.
pub(super) fn read_odf(input: &Input, sink: Sink) -> Result<(), Stop> {
    let Office { mut archive, mut content } = Office::open(input)?;
    if archive.has("styles.xml") {
        let source = archive.text("styles.xml")?;
        let styles = xml::parse(&source)?;
        content.styles.add(styles.root());
        if ["header", "footer"]
            .iter()
            .flat_map(|name| xml::all(styles.root(), name))
            .any(|node| !content.items(node).is_empty())
        {
            input.omit(MARGINS);
        }
    }
    let source = archive.text("content.xml")?;
    let document = xml::parse(&source)?;
    content.styles.add(document.root());
    match xml::child(document.root_element(), &["body", "presentation"]) {
        Some(slides) => {
            (1..).zip(xml::all(slides, "page")).try_for_each(|(number, page)| slide(number, content.items(page), sink))
        }
        None => (1..)
            .zip(content.items(document.root()))
            .try_for_each(|(number, item)| sink(Place::Paragraph(number), item)),
    }
}

/// The title comes first, in whichever order the shapes were drawn.
fn slide(number: u64, mut items: Vec<Item>, sink: Sink) -> Result<(), Stop> {
    if items.is_empty() {
        items.push(Item::Note("it has no text".to_owned()));
    }
    items.sort_by_key(|item| !matches!(item, Item::Block(Block::Heading(..))));
    [Item::heading(1, "")].into_iter().chain(items).try_for_each(|item| sink(Place::Slide(number), item))
}

/// The text of a workbook that the spreadsheet library does not return.
#[derive(Default)]
pub(super) struct SheetExtras {
    /// The comments, text boxes and charts of each sheet.
    pub(super) of_sheets: Vec<Vec<Item>>,
    /// The merged cells of each sheet of an `.ods` file.
    pub(super) merged: Vec<Vec<Dimensions>>,
    /// The ranges that each sheet of an `.xlsx` file defines as tables with a header row.
    pub(super) tables: Vec<Vec<Dimensions>>,
    /// The texts with superscripts or subscripts, by what the library makes of them.
    pub(super) formatted: HashMap<String, String>,
    /// Whether the writer left it to the next spreadsheet program to calculate the formulas.
    pub(super) is_uncalculated: bool,
}

/// Large parts are parsed only if they may have any such text.
pub(super) fn sheet_extras(input: &Input) -> Result<SheetExtras, Stop> {
    let (mut office, mut extras) = (Office::open(input)?, SheetExtras::default());
    office.archive.check_size()?;
    let is_odf = office.archive.has("content.xml");
    if !is_odf {
        let main = office.main_part()?;
        extras.is_uncalculated = xml::all(xml::parse(&office.archive.text(&main)?)?.root(), "calcPr")
            .any(|node| matches!(node.attribute("fullCalcOnLoad"), Some("1" | "true")));
        for sheet in office.listed("sheet")? {
            extras.of_sheets.push(office.attached(&sheet)?);
            extras.tables.push(office.defined_tables(&sheet)?);
        }
    }
    let (path, string) = if is_odf { ("content.xml", "p") } else { ("xl/sharedStrings.xml", "si") };
    let source = if office.archive.has(path) { office.archive.text(path)? } else { String::new() };
    let has_text = ["vertAlign", "text-position", ":annotation", "<draw:"].iter().any(|mark| source.contains(mark));
    if !has_text && !source.contains("-spanned=") {
        return Ok(extras);
    }
    let (document, content) = (xml::parse(&source)?, &mut office.content);
    extras.merged = xml::all(document.root(), "table").map(merged_cells).collect();
    if !has_text {
        return Ok(extras);
    }
    content.styles.add(document.root());
    let texts = xml::all(document.root(), string).map(|node| (xml::text(node), content.text(node)));
    let unformatted: HashMap<String, String>;
    (extras.formatted, unformatted) = texts.partition(|(plain, formatted)| plain != formatted);
    for (plain, formatted) in extras.formatted.extract_if(|plain, _| unformatted.contains_key(plain)) {
        input.note(format!(
            "cells with `{formatted:.40}` are read as `{plain:.40}`, because other cells have that text"
        ));
    }
    for table in xml::all(document.root(), "table") {
        let shapes = table
            .descendants()
            .filter(|node| matches!(xml::name(*node), "annotation" | "frame" | "custom-shape" | "rect"));
        extras.of_sheets.push(shapes.flat_map(|shape| content.items(shape)).collect());
    }
    Ok(extras)
}

fn merged_cells(sheet: roxmltree::Node) -> Vec<Dimensions> {
    let count = |node, name| xml::attribute(node, name).and_then(|count| count.parse().ok()).unwrap_or(1_u32).max(1);
    let (mut merged, mut top) = (Vec::new(), 0_u32);
    for row in xml::all(sheet, "table-row") {
        let mut left = 0_u32;
        for cell in row.children().filter(roxmltree::Node::is_element) {
            let bottom = top.saturating_add(count(cell, "number-rows-spanned") - 1);
            let (start, end) = ((top, left), (bottom, left.saturating_add(count(cell, "number-columns-spanned") - 1)));
            merged.extend((start != end).then_some(Dimensions { start, end }));
            left = left.saturating_add(count(cell, "number-columns-repeated"));
        }
        top = top.saturating_add(count(row, "number-rows-repeated"));
    }
    merged
}

/// Returns the row and the column of a cell such as `AB12`, both from 0.
fn cell_position(name: &str) -> Option<(u32, u32)> {
    let (letters, digits) =
        name.split_at(name.find(|c: char| !c.is_ascii_uppercase()).filter(|at| (1..=3).contains(at))?);
    let column = letters.bytes().fold(0, |column, letter| 26 * column + u32::from(letter - b'A') + 1);
    Some((digits.parse::<u32>().ok()?.checked_sub(1)?, column - 1))
}

impl<'a> Office<'a> {
    fn open(input: &'a Input<'a>) -> Result<Office<'a>, Stop> {
        Ok(Office { archive: Archive::open(input)?, content: Content::new(input) })
    }

    fn main_part(&mut self) -> Result<String, Stop> {
        let main = self.archive.relations("")?.into_iter().find(|relation| relation.kind == "officeDocument");
        main.map(|relation| relation.path)
            .ok_or_else(|| Stop::file("it is a ZIP archive, but not a Microsoft Office file"))
    }

    /// Returns the paths of the slides or sheets, which the main part lists in elements of this name.
    fn listed(&mut self, element: &str) -> Result<Vec<String>, Stop> {
        let main = self.main_part()?;
        let (relations, source) = (self.archive.relations(&main)?, self.archive.text(&main)?);
        let path = |node: roxmltree::Node| {
            let id = node
                .attributes()
                .find(|attribute| attribute.name() == "id" && attribute.namespace().is_some())?
                .value();
            Some(relations.iter().find(|relation| relation.id == id).map_or(id, |relation| &relation.path).to_owned())
        };
        Ok(xml::all(xml::parse(&source)?.root(), element).filter_map(path).collect())
    }

    fn part(&mut self, path: &str) -> Result<Vec<Item>, Stop> {
        Ok(self.content.items(xml::parse(&self.archive.text(path)?)?.root()))
    }

    /// A damaged definition is ignored, because the cells are in the sheet itself.
    fn defined_tables(&mut self, sheet: &str) -> Result<Vec<Dimensions>, Stop> {
        let parts = self.archive.relations(sheet)?.into_iter().filter(|relation| relation.kind == "table");
        let range = |part: Relation| {
            let source = self.archive.text(&part.path).ok()?;
            let document = xml::parse(&source).ok()?;
            let table = document.root_element();
            let (start, end) = table.attribute("ref")?.split_once(':')?;
            let range = Dimensions { start: cell_position(start)?, end: cell_position(end)? };
            (table.attribute("headerRowCount") != Some("0")).then_some(range)
        };
        Ok(parts.filter_map(range).collect())
    }

    fn attached(&mut self, path: &str) -> Result<Vec<Item>, Stop> {
        let (mut paths, mut items, mut done) = (vec![path.to_owned()], Vec::new(), 0);
        while let Some(path) = paths.get(done) {
            for Relation { kind, path, .. } in self.archive.relations(path)? {
                // R's openxlsx links every sheet to a drawing, even if it writes none.
                let is_unused = kind == "drawing" && !self.archive.has(&path);
                if ATTACHED.contains(&kind.as_str()) && !is_unused && !paths.contains(&path) {
                    items.extend(self.part(&path)?);
                    paths.push(path);
                }
            }
            done += 1;
        }
        Ok(items)
    }
}

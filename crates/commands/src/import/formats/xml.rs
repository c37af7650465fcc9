//! XML of an unknown vocabulary, and helpers for the known ones. Names are compared without their namespaces.

use std::collections::HashMap;

use roxmltree::{Document, Node, ParsingOptions};

use super::Lines;
use super::inline::one_line;
use crate::import::decode;
use crate::import::input::{Input, Item, Place, Sink, Stop};

/// How deeply elements may be nested.
const DEPTH_MAX: usize = 256;
/// The names of such elements say nothing about their text.
const PROSE: [&str; 9] = ["para", "simpara", "paragraph", "text", "content", "body", "item", "entry", "line"];

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    let source = decode::text(input)?;
    // A declaration is valid only at the very beginning, but generated files often have empty lines above it.
    let (blank, mut lines) = (source.len() - source.trim_start().len(), Lines::new(&source));
    let document = parse(&source[blank..])?;
    element(document.root_element(), 1, &mut |node, item| sink(Place::Line(lines.at(blank + node.range().start)), item))
}

/// Each outermost element with text of its own is a paragraph, and a `title` is the heading of its parent. Attributes, and
/// children that occur once, are the fields of a record. They stay together as lines such as `price: 30`.
fn element(node: Node, level: usize, take: &mut dyn FnMut(Node, Item) -> Result<(), Stop>) -> Result<(), Stop> {
    if has_text(node) {
        return take(node, Item::paragraph(with_attributes(node)));
    }
    let title = child(node, &["title"]).filter(|title| has_text(*title));
    if let Some(title) = title {
        take(node, Item::heading(level, with_attributes(title)))?;
    }
    let mut counts = HashMap::<&str, usize>::new();
    node.children().for_each(|child| *counts.entry(name(child)).or_default() += 1);
    let is_label = |label: &str| counts[label] == 1 && label.len() > 1 && !PROSE.contains(&label);
    let (mut first, mut fields) = (node, attributes(node));
    for child in node.children().filter(|child| child.is_element() && Some(*child) != title) {
        if is_label(name(child)) && (has_text(child) || !child.children().any(|inner| inner.is_element())) {
            first = if fields.is_empty() { child } else { first };
            let value = with_attributes(child);
            fields.extend((!value.is_empty()).then(|| format!("{}: {value}", name(child))));
        } else {
            take(first, Item::paragraph(std::mem::take(&mut fields).join("\n")))?;
            element(child, level + 1, take)?;
        }
    }
    take(first, Item::paragraph(fields.join("\n")))?;
    if title.is_some() { take(node, Item::heading(level, "")) } else { Ok(()) }
}

fn has_text(node: Node) -> bool {
    node.children().any(|child| child.is_text() && !text(child).trim().is_empty())
}

/// Attributes in a namespace, such as `xml:lang` and `xsi:type`, are meant for programs.
fn attributes(node: Node) -> Vec<String> {
    let own = node.attributes().filter(|attribute| attribute.namespace().is_none());
    own.map(|attribute| format!("{}: {}", attribute.name(), one_line(attribute.value()))).collect()
}

/// The text of an element, followed by all attributes in it, as in `30 (currency: EUR)`.
fn with_attributes(node: Node) -> String {
    match node.descendants().flat_map(attributes).collect::<Vec<_>>().join(", ").as_str() {
        "" => one_line(&text(node)),
        all => one_line(&format!("{} ({all})", text(node))),
    }
}

pub(super) fn parse(source: &str) -> Result<Document<'_>, Stop> {
    let document =
        Document::parse_with_options(source, ParsingOptions { allow_dtd: true, ..ParsingOptions::default() });
    let document = document.map_err(|error| Stop::File(format!("it has damaged XML: {error}")))?;
    if document.descendants().any(|node| !node.has_children() && node.ancestors().nth(DEPTH_MAX + 1).is_some()) {
        return Err(Stop::File(format!("its XML is nested more than {DEPTH_MAX} levels deep")));
    }
    Ok(document)
}

pub(super) fn name<'a>(node: Node<'a, '_>) -> &'a str {
    node.tag_name().name()
}

pub(super) fn attribute<'a>(node: Node<'a, '_>, name: &str) -> Option<&'a str> {
    node.attributes().find(|attribute| attribute.name() == name).map(|attribute| attribute.value())
}

/// Follows a path of child elements.
pub(super) fn child<'a, 'i>(node: Node<'a, 'i>, path: &[&str]) -> Option<Node<'a, 'i>> {
    path.iter().try_fold(node, |node, wanted| node.children().find(|child| name(*child) == *wanted))
}

/// All elements of one name at any depth.
pub(super) fn all<'a, 'i>(node: Node<'a, 'i>, wanted: &'a str) -> impl Iterator<Item = Node<'a, 'i>> {
    node.descendants().filter(move |node| name(*node) == wanted)
}

pub(super) fn text(node: Node) -> String {
    node.descendants().filter(Node::is_text).filter_map(|node| node.text()).collect()
}

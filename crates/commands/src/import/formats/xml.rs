//! XML of an unknown vocabulary, and helpers for the known ones. Names are compared without their namespaces.

use roxmltree::{Document, Node, ParsingOptions};

use super::Lines;
use super::inline::one_line;
use crate::import::decode;
use crate::import::input::{Input, Item, Place, Sink, Stop};

/// How deeply elements may be nested.
const DEPTH_MAX: usize = 256;

/// Each outermost element that has text of its own is a paragraph.
pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    let source = decode::text(input)?;
    let (document, mut lines) = (parse(&source)?, Lines::new(&source));
    if document.descendants().any(|node| node.attributes().len() > 0) {
        input.omit("XML attributes");
    }
    let mut stack = vec![document.root_element()];
    while let Some(node) = stack.pop() {
        if node.children().any(|child| child.is_text() && !text(child).trim().is_empty()) {
            sink(Place::Line(lines.at(node.range().start)), Item::paragraph(one_line(&text(node))))?;
        } else {
            stack.extend(node.children().rev());
        }
    }
    Ok(())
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

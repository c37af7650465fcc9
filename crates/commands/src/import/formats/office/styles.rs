//! The formatting that changes what text means: heading levels, superscripts and hidden text.

use std::collections::HashMap;

use roxmltree::Node;

use crate::import::formats::inline::Position;
use crate::import::formats::xml::{all, attribute, child};

/// Styles may inherit from each other in a cycle.
const ANCESTORS_MAX: usize = 16;

/// What is `None` is inherited.
#[derive(Clone, Copy, Default)]
pub(super) struct Style {
    /// Level 10 is body text.
    pub(super) level: Option<usize>,
    pub(super) position: Option<Position>,
    pub(super) is_hidden: Option<bool>,
}

/// The named styles of a document, each with the name of its parent.
#[derive(Default)]
pub(super) struct Styles(HashMap<String, (Style, Option<String>)>);

impl Styles {
    pub(super) fn add(&mut self, root: Node) {
        for node in all(root, "style") {
            let id = attribute(node, "styleId").or(attribute(node, "name")).unwrap_or_default();
            let parent = value(node, &["basedOn"]).or(attribute(node, "parent-style-name"));
            // Word translates the IDs of its styles, but not their names.
            let by_name = || {
                value(node, &["name"])?
                    .to_lowercase()
                    .replace("title", "heading 1")
                    .strip_prefix("heading ")?
                    .parse()
                    .ok()
            };
            let own = Style::of(node);
            self.0
                .insert(id.to_owned(), (Style { level: own.level.or_else(by_name), ..own }, parent.map(str::to_owned)));
        }
    }

    /// Returns the effective style of a paragraph or a run of text.
    pub(super) fn of(&self, node: Node) -> Style {
        let id = value(node, &["pPr", "pStyle"]).or(value(node, &["rPr", "rStyle"])).or(attribute(node, "style-name"));
        let named = std::iter::successors(id.and_then(|id| self.0.get(id)), |(_, parent)| self.0.get(parent.as_ref()?));
        named.take(ANCESTORS_MAX).fold(Style::of(node), |own, (parent, _)| Style {
            level: own.level.or(parent.level),
            position: own.position.or(parent.position),
            is_hidden: own.is_hidden.or(parent.is_hidden),
        })
    }
}

impl Style {
    fn of(node: Node) -> Style {
        let level = value(node, &["pPr", "outlineLvl"])
            .and_then(|level| level.parse::<u8>().ok())
            .map(|level| usize::from(level) + 1);
        let odf = |name: &str| attribute(child(node, &["text-properties"])?, name);
        let shift = value(node, &["rPr", "vertAlign"])
            .or_else(|| attribute(child(node, &["rPr"])?, "baseline"))
            .or(odf("text-position"));
        let position = shift.map(|shift| match shift {
            _ if shift.starts_with('0') || shift == "baseline" => Position::Baseline,
            _ if shift.starts_with('-') || shift.starts_with("sub") => Position::Lowered,
            _ => Position::Raised,
        });
        let vanishes =
            child(node, &["rPr", "vanish"]).map(|flag| !matches!(attribute(flag, "val"), Some("0" | "false")));
        Style { level, position, is_hidden: vanishes.or(odf("display").map(|display| display == "none")) }
    }
}

pub(super) fn value<'a>(node: Node<'a, '_>, path: &[&str]) -> Option<&'a str> {
    attribute(child(node, path)?, "val")
}

//! Reads the headings in the structure tree of a tagged document.

use std::collections::{HashMap, HashSet};

use hayro_interpret::hayro_syntax::Pdf;
use hayro_interpret::hayro_syntax::object::{Dict, Name, Object, ObjectIdentifier};

/// Elements of these types have no headings in them, and make up most of a tree.
const SKIPPED: [&str; 5] = ["P", "Table", "Figure", "TOC", "Link"];

/// The level of each piece of a heading, by its page and its number in that page's marked content.
pub(super) type Tags = HashMap<(ObjectIdentifier, i32), u8>;

pub(super) fn headings(pdf: &Pdf) -> Tags {
    let catalog: Dict = pdf.xref().get(pdf.xref().root_id()).unwrap_or_default();
    let root: Dict = catalog.get("StructTreeRoot").unwrap_or_default();
    let roles: Dict = root.get("RoleMap").unwrap_or_default();
    let (mut tags, mut seen, mut stack) = (Tags::new(), HashSet::new(), vec![(Object::Dict(root), None, None)]);
    while let Some((object, page, level)) = stack.pop() {
        match object {
            Object::Number(number) => tags.extend(page.map(|page| (page, number.as_i64() as i32)).zip(level)),
            Object::Array(kids) => stack.extend(kids.iter::<Object>().map(|kid| (kid, page, level))),
            Object::Dict(element) if seen.insert(element.data().as_ptr()) => {
                let own = element.get::<Name>("S").map(|name| roles.get::<Name>(&*name).unwrap_or(name));
                let kind = own.as_ref().map_or("", Name::as_str);
                let level = level.or_else(|| if kind == "H" { Some(1) } else { kind.strip_prefix('H')?.parse().ok() });
                let page = element.get_ref("Pg").map(ObjectIdentifier::from).or(page);
                if level.is_some() || !SKIPPED.contains(&kind) {
                    stack.extend(element.get("K").or_else(|| element.get("MCID")).map(|kids| (kids, page, level)));
                }
            }
            _ => {}
        }
    }
    tags
}

//! EPUB: the HTML files of a book in reading order.

use super::archive::{Archive, resolve};
use super::{html, xml};
use crate::import::input::{Input, Item, Place, Sink, Stop};

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    let mut archive = Archive::open(input)?;
    let container = archive.text("META-INF/container.xml")?;
    let container = xml::parse(&container)?;
    let path = container.descendants().find_map(|node| node.attribute("full-path"));
    let path = path.ok_or_else(|| Stop::file("it is damaged: it names no package document"))?;
    let package = archive.text(path)?;
    let package = xml::parse(&package)?;
    let spine: Vec<_> = xml::all(package.root(), "itemref").map(|node| node.attribute("idref")).collect();
    let is_page = |node: &roxmltree::Node| node.attribute("media-type").is_some_and(|kind| kind.contains("html"));
    let mut chapters: Vec<_> = xml::all(package.root(), "item").filter(is_page).collect();
    // Notes may be outside the reading order.
    chapters.sort_by_cached_key(|node| spine.iter().position(|id| *id == node.attribute("id")).unwrap_or(spine.len()));
    // Word processors mark superscripts only in the style sheets.
    let sheets = xml::all(package.root(), "item").filter(|node| node.attribute("media-type") == Some("text/css"));
    let css: String = sheets.filter_map(|node| archive.text(&resolve(path, node.attribute("href")?)).ok()).collect();
    for (at, chapter) in chapters.iter().enumerate() {
        input.reached(at, chapters.len());
        let place = Place::Chapter(at as u64 + 1);
        match archive.text(&resolve(path, chapter.attribute("href").unwrap_or_default())) {
            Err(Stop::File(why)) => sink(place, Item::Unreadable(why))?,
            page => html::blocks(input, &format!("<style>{css}</style>{}", page?), &mut |_, item| sink(place, item))?,
        }
    }
    Ok(())
}

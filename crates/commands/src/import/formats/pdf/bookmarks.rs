//! Reads the bookmarks (the outline) of a document.

use std::collections::{HashMap, HashSet};

use hayro_interpret::hayro_syntax::Pdf;
use hayro_interpret::hayro_syntax::object::{Array, Dict, Object};
use unicode_normalization::UnicodeNormalization;

use super::unicode::text_string;

/// What may stand before a bookmark's title in the heading on the page, such as "Chapter 12.".
const NUMBERING_BYTES_MAX: usize = 14;

pub(super) struct Bookmark {
    pub(super) level: usize,
    pub(super) title: String,
}

impl Bookmark {
    /// Whether a paragraph is the heading that this bookmark leads to.
    pub(super) fn is_shown_by(&self, paragraph: &str) -> bool {
        let letters = |text: &str| text.nfkc().filter(|c| c.is_alphanumeric()).collect::<String>().to_lowercase();
        let is_number = |word: &str| {
            let word = word.trim_end_matches(['.', ':']);
            word.contains(char::is_numeric) || word.len() == 1 || word.chars().all(|c| "IVXL".contains(c))
        };
        let is_numbering = |rest: &str| {
            rest.is_empty() || (rest.len() <= NUMBERING_BYTES_MAX && paragraph.split(' ').take(2).any(is_number))
        };
        let title = letters(&self.title);
        paragraph.len() < 4 * title.len() + 40
            && !title.is_empty()
            && letters(paragraph).strip_suffix(&title).is_some_and(is_numbering)
    }
}

/// Returns the bookmarks by the positions of their pages.
pub(super) fn by_page(pdf: &Pdf) -> HashMap<usize, Vec<Bookmark>> {
    let catalog: Dict = pdf.xref().get(pdf.xref().root_id()).unwrap_or_default();
    let pages: HashMap<_, _> = pdf.pages().iter().enumerate().map(|(at, page)| (page.raw().obj_id(), at)).collect();
    let names = named_destinations(&catalog);
    let page_of = |entry: &Dict| {
        let target = match entry.get("Dest").or_else(|| entry.get::<Dict>("A")?.get("D"))? {
            Object::String(name) => names.get(name.as_bytes())?.clone(),
            Object::Name(name) => catalog.get::<Dict>("Dests")?.get(&*name)?,
            direct => direct,
        };
        let target: Array = if let Object::Dict(wrapper) = target { wrapper.get("D")? } else { target.into_array()? };
        pages.get(&target.iter::<Dict>().next()?.obj_id()).copied()
    };
    let (mut found, mut seen) = (HashMap::<usize, Vec<Bookmark>>::new(), HashSet::new());
    let mut stack = Vec::from_iter(catalog.get::<Dict>("Outlines").map(|root| (0, root)));
    while let Some((level, entry)) = stack.pop() {
        if let (Some(page), Some(title)) = (page_of(&entry), entry.get("Title")) {
            found.entry(page).or_default().push(Bookmark { level, title: text_string(&title) });
        }
        for (level, key) in [(level, "Next"), (level + 1, "First")] {
            stack
                .extend(entry.get::<Dict>(key).filter(|other| seen.insert(other.obj_id())).map(|other| (level, other)));
        }
    }
    found
}

fn named_destinations<'a>(catalog: &Dict<'a>) -> HashMap<Vec<u8>, Object<'a>> {
    let (mut names, mut seen) = (HashMap::new(), HashSet::new());
    let mut stack = Vec::from_iter(catalog.get::<Dict>("Names").and_then(|names| names.get::<Dict>("Dests")));
    while let Some(node) = stack.pop() {
        stack.extend(
            node.get::<Array>("Kids").unwrap_or_default().iter::<Dict>().filter(|kid| seen.insert(kid.obj_id())),
        );
        let mut pairs = node.get::<Array>("Names").unwrap_or_default().iter::<Object>();
        while let (Some(Object::String(name)), Some(target)) = (pairs.next(), pairs.next()) {
            names.insert(name.as_bytes().to_vec(), target);
        }
    }
    names
}

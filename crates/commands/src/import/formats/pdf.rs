//! PDF: the text of each page, under the headings of the document's bookmarks.

use std::io::Read;

use pdf_extract::content::{Content, Operation};
use pdf_extract::{Dictionary, Document, ObjectId, PlainTextOutput};
use unicode_normalization::UnicodeNormalization;

use super::guarded;
use crate::client::with_causes;
use crate::import::input::{Input, Item, Place, Sink, Stop};
use crate::import::passages::Outline;

/// What may stand before a bookmark's title in the heading on the page, such as "Chapter 12.".
const NUMBERING_BYTES_MAX: usize = 14;

/// How deep pages and forms may be nested.
const DEPTH_MAX: usize = 32;

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    let mut bytes = Vec::new();
    input.open()?.read_to_end(&mut bytes)?;
    let damaged = |error| Stop::File(format!("it is no PDF, or a damaged one: {}", with_causes(&error)));
    let mut document = Document::load_mem(&bytes).map_err(damaged)?;
    if document.is_encrypted() && document.decrypt("").is_err() {
        return Err(Stop::file("it needs a password; save a copy without one"));
    }
    let bookmarks = guarded(|| document.get_toc().ok()).ok().flatten().map(|found| found.toc).unwrap_or_default();
    let (mut outline, mut is_blank) = (Outline::default(), true);
    let pages = document.get_pages();
    for (page, id) in (1..).zip(pages.values()) {
        input.reached(page - 1, pages.len());
        let place = Place::Page(page as u64);
        let text = guarded(|| text_of(&document, page as u32, *id)).flatten();
        is_blank &= text.as_ref().is_ok_and(|text| text.trim().is_empty());
        let mut ahead: Vec<_> = bookmarks.iter().filter(|bookmark| bookmark.page == page).collect();
        let mut paragraphs: Vec<_> = text.as_deref().unwrap_or_default().trim().split("\n\n").collect();
        // The number of the page.
        paragraphs.pop_if(|last| last.trim().parse::<u16>().is_ok());
        for paragraph in paragraphs.into_iter().filter(|text| !text.trim().is_empty()) {
            match ahead.iter().position(|bookmark| is_heading(paragraph, &bookmark.title)) {
                Some(at) => ahead.drain(..=at).for_each(|bookmark| outline.enter(bookmark.level, &bookmark.title)),
                None => sink(place, Item::Paragraph { heading: outline.heading(), text: unwrapped(paragraph) })?,
            }
        }
        ahead.iter().for_each(|bookmark| outline.enter(bookmark.level, &bookmark.title));
        if let Err(why) = text {
            sink(place, Item::Unreadable(why))?;
        }
    }
    if is_blank { Err(Stop::file("it has no text; a scan needs OCR first")) } else { Ok(()) }
}

fn text_of(document: &Document, page: u32, id: ObjectId) -> Result<String, String> {
    if has_cycle(document, id) {
        return Err("it is damaged: it contains itself".to_owned());
    }
    let mut text = String::new();
    let outcome = pdf_extract::output_doc_page(document, &mut PlainTextOutput::new(&mut text), page);
    outcome.map_err(|error| format!("it is damaged: {error}"))?;
    Ok(text)
}

/// The library would follow a cycle until the stack overflows, which cannot be caught.
fn has_cycle(document: &Document, page: ObjectId) -> bool {
    let parents = std::iter::successors(document.get_dictionary(page).ok(), |node| member(document, node, b"Parent"));
    if parents.clone().nth(DEPTH_MAX).is_some() {
        return true;
    }
    let resources = parents.into_iter().find_map(|node| member(document, node, b"Resources"));
    resources.is_some_and(|resources| {
        nests_deeper(document, &document.get_page_content(page).unwrap_or_default(), resources, DEPTH_MAX)
    })
}

/// Whether `content` draws forms that are nested more than `depth` times.
fn nests_deeper(document: &Document, content: &[u8], resources: &Dictionary, depth: usize) -> bool {
    let Some(forms) = member(document, resources, b"XObject") else { return false };
    let drawn =
        |draw: &Operation| forms.get_deref(draw.operands.first()?.as_name().ok()?, document).ok()?.as_stream().ok();
    let operations = Content::decode(content).map(|content| content.operations).unwrap_or_default();
    operations.iter().filter(|operation| operation.operator == "Do").filter_map(drawn).any(|form| {
        let resources = member(document, &form.dict, b"Resources").unwrap_or(resources);
        let content = form.decompressed_content().unwrap_or_else(|_| form.content.clone());
        depth == 0 || nests_deeper(document, &content, resources, depth - 1)
    })
}

fn member<'a>(document: &'a Document, dictionary: &'a Dictionary, key: &[u8]) -> Option<&'a Dictionary> {
    dictionary.get_deref(key, document).ok()?.as_dict().ok()
}

fn is_heading(paragraph: &str, title: &str) -> bool {
    let letters = |text: &str| text.nfkc().filter(|c| c.is_alphanumeric()).collect::<String>().to_lowercase();
    let title = letters(title);
    !title.is_empty() && letters(paragraph).strip_suffix(&title).is_some_and(|rest| rest.len() <= NUMBERING_BYTES_MAX)
}

/// The paragraph in one line, with hyphenated words joined and ligatures as their letters.
fn unwrapped(paragraph: &str) -> String {
    let mut text = String::new();
    for line in paragraph.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")) {
        let is_hyphenated = text.strip_suffix('-').is_some_and(|word| word.ends_with(char::is_lowercase));
        if is_hyphenated && line.starts_with(char::is_lowercase) {
            text.pop();
        } else if !text.is_empty() {
            text.push(' ');
        }
        text.push_str(&line);
    }
    text.nfkc().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typesetting_is_undone() {
        assert_eq!(unwrapped("an e\u{fb03}cient  im-\nport of\nNon-\nEnglish"), "an efficient import of Non- English");
    }
}

//! Puts the paragraphs of a document under their headings. A heading without any text below it becomes a passage itself.

use super::input::{Block, Place};
use super::passages::{Passage, Splitter};

/// A longer heading is cut, and its whole text becomes a paragraph.
const HEADING_WORDS_MAX: usize = 40;
const HEADING_CHARS_MAX: usize = 400;

struct Heading {
    level: usize,
    text: String,
    place: Place,
    is_title: bool,
    /// Whether some passage has it.
    is_used: bool,
}

pub(super) struct Document {
    /// The headings above the current place, highest first.
    outline: Vec<Heading>,
    splitter: Splitter,
}

impl Document {
    pub(super) fn new(chars_max: usize) -> Document {
        Document { outline: Vec::new(), splitter: Splitter::new(chars_max) }
    }

    /// Takes a block, and returns the passages that are complete.
    pub(super) fn push(&mut self, place: Place, block: Block) -> Vec<Passage> {
        match block {
            Block::Paragraph(text) if text.trim().is_empty() => Vec::new(),
            Block::Paragraph(text) => self.paragraph(place, &text),
            Block::Heading(level, text) => self.heading(place, level, &text, false),
            Block::Title(text) => self.heading(place, 1, &text, true),
            Block::Table(head) => {
                let path = self.use_path();
                self.splitter.begin_table(place, &path, &head)
            }
            Block::Row(row) => {
                let path = self.use_path();
                self.splitter.push_row(place, &path, &row)
            }
        }
    }

    /// Returns the remaining passages. Another document may follow.
    pub(super) fn finish(&mut self) -> Vec<Passage> {
        self.end_sections(0, "").into_iter().chain(self.splitter.finish()).collect()
    }

    fn paragraph(&mut self, place: Place, text: &str) -> Vec<Passage> {
        let path = self.use_path();
        self.splitter.push(place, &path, text)
    }

    /// Returns the headings for a passage at the current place.
    fn use_path(&mut self) -> String {
        self.outline.iter_mut().for_each(|heading| heading.is_used = true);
        self.outline.iter().map(|heading| heading.text.as_str()).collect::<Vec<_>>().join(" > ")
    }

    fn heading(&mut self, place: Place, level: usize, whole: &str, is_title: bool) -> Vec<Passage> {
        // Generated pages end their headings with a link to themselves.
        let words: Vec<&str> = whole.trim().trim_end_matches(['¶', '§']).split_whitespace().collect();
        let text: String =
            words[..words.len().min(HEADING_WORDS_MAX)].join(" ").chars().take(HEADING_CHARS_MAX).collect();
        let is_cut = text != words.join(" ");
        let is_used = self.outline.iter().any(|heading| heading.is_used && heading.text == text);
        let mut passages = self.end_sections(level, &text);
        if !text.is_empty() && self.outline.last().is_none_or(|above| above.text != text) {
            self.outline.push(Heading { level, text, place, is_title, is_used });
        }
        if is_cut {
            passages.extend(self.paragraph(place, whole));
        }
        passages
    }

    /// Ends the sections from `level` down, before the heading `next`.
    fn end_sections(&mut self, level: usize, next: &str) -> Vec<Passage> {
        let is_repeated = |last: &Heading| {
            last.text == next
                || (last.is_title && !next.is_empty() && (last.text.starts_with(next) || next.contains(&last.text)))
        };
        let mut passages = Vec::new();
        while let Some(last) = self.outline.last().filter(|last| last.level >= level) {
            if !last.is_used && !is_repeated(last) {
                passages.extend(self.paragraph(last.place, &last.text.clone()));
            }
            self.outline.pop();
        }
        passages
    }
}

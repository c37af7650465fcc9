//! Finds the headings of a document without bookmarks, by its tags, or else by the size and the weight of its type.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};

use super::lines::Line;
use super::paragraphs::Paragraph;
use crate::import::table::is_caption;

/// Type that is this much larger than the usual one stands out even if it is not bold.
const LARGER_MIN: f64 = 1.12;
/// Smaller type belongs to a table, a drawing or a footnote.
const SMALLER_MIN: f64 = 0.86;
const CHARS_MAX: usize = 160;
const TITLE_CHARS_MAX: usize = 300;
const TEXT_CHARS_MIN: usize = 15;
const FIGURE_WORDS: [&str; 7] = ["figure", "fig.", "chart", "source", "note", "abbildung", "abb."];

/// How a line stands out. A greater one is a higher heading.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Look {
    Type { half_points: u32, is_bold: bool, is_capitalized: bool, is_upright: bool },
    Tag(Reverse<u8>),
}

/// The type in which most of a document is set.
pub(super) struct Usual {
    size: f64,
    weight: f64,
    is_tagged: bool,
}

fn half_points(size: f64) -> u32 {
    (2.0 * size).round() as u32
}

impl Usual {
    pub(super) fn of(pages: &[Vec<Line>]) -> Usual {
        let (lines, mut bytes) = (|| pages.iter().flatten(), HashMap::<u32, usize>::new());
        for line in lines() {
            // Tables and code may take more room than the prose around them.
            let share = if line.cells.len() == 1 && line.pitch.is_none() { 10 } else { 1 };
            *bytes.entry(half_points(line.size)).or_default() += share * line.cells[0].text.len();
        }
        let size = bytes.into_iter().max_by_key(|(size, bytes)| (*bytes, *size)).map_or(0, |(size, _)| size);
        let prose = lines().filter(|line| half_points(line.size) == size);
        let mut weights: Vec<f64> =
            prose.flat_map(|line| std::iter::repeat_n(line.weight, 1 + line.cells[0].text.len() / 10)).collect();
        weights.sort_by(f64::total_cmp);
        let is_tagged = lines().filter(|line| line.level.is_some()).count() > 2;
        Usual { size: f64::from(size) / 2.0, weight: weights.get(weights.len() / 2).copied().unwrap_or(0.0), is_tagged }
    }

    pub(super) fn look_of(&self, line: &Line) -> Option<Look> {
        if self.is_tagged {
            return line.level.map(|level| Look::Tag(Reverse(level)));
        }
        let is_bold = line.is_bolder_than(self.weight) && line.pitch.is_none();
        let text = line.text();
        let is_capitalized = text.matches(char::is_uppercase).count() > 3 && !text.contains(char::is_lowercase);
        let is_emphasized = is_bold || (line.is_italic && line.pitch.is_none());
        let stands_out = line.size > self.size * if is_emphasized { SMALLER_MIN } else { LARGER_MIN };
        stands_out.then_some(Look::Type {
            half_points: half_points(line.size),
            is_bold,
            is_capitalized,
            is_upright: !line.is_italic,
        })
    }

    fn may_be_heading(&self, paragraph: &Paragraph) -> bool {
        let (text, is_large) = (paragraph.text.as_str(), paragraph.size > LARGER_MIN * self.size);
        let first = text.split([' ', ':']).next().unwrap_or_default().to_lowercase();
        let is_label = is_caption(text) || FIGURE_WORDS.contains(&first.as_str());
        let is_sentence =
            text.ends_with([',', ';']) || (!is_large && (text.ends_with('.') || text.starts_with(char::is_lowercase)));
        // The bold beginning of a paragraph may fill its first line.
        let ends_sentence = |word: &str| word.len() > 6 && word.ends_with('.') && word.starts_with(char::is_alphabetic);
        let is_sentence = is_sentence || text.split(' ').rev().skip(1).any(ends_sentence);
        let is_short =
            text.chars().count() <= if paragraph.size > 1.3 * self.size { TITLE_CHARS_MAX } else { CHARS_MAX };
        // Addresses, lists of authors and quotations stand out too.
        let is_other = ["www.", "://", "@", "*", "=", "¹", ",²"].iter().any(|mark| text.contains(mark))
            || text.matches(", ").count() > 2
            || text.starts_with(['•', '●', '▪', '“', '"']);
        let has_words = 2 * text.chars().filter(|c| c.is_alphabetic()).count() > text.chars().count().max(2);
        is_short && has_words && !is_label && !is_sentence && !paragraph.ends_with_row && !is_other
    }

    /// Leaves a look only to the paragraphs that are headings.
    pub(super) fn choose(&self, pages: &mut [Vec<Paragraph>]) {
        let mut is_followed = false;
        for paragraph in pages.iter_mut().flatten().rev() {
            // Without text below it, a line is the label of a drawing or a part of a title page.
            paragraph.look =
                paragraph.look.filter(|_| self.is_tagged || (is_followed && self.may_be_heading(paragraph)));
            let is_text = paragraph.size > SMALLER_MIN * self.size && paragraph.text.chars().count() >= TEXT_CHARS_MIN;
            is_followed = is_text || paragraph.look.is_some() || paragraph.ends_with_row || is_caption(&paragraph.text);
        }
    }
}

/// The looks of a document's headings, each with the depth of its numbering. The highest heading comes first.
pub(super) struct Levels(BTreeSet<(Reverse<Look>, usize)>);

impl Levels {
    pub(super) fn of(pages: &[Vec<Paragraph>]) -> Levels {
        Levels(pages.iter().flatten().filter_map(rank).collect())
    }

    pub(super) fn level(&self, paragraph: &Paragraph) -> Option<usize> {
        rank(paragraph).map(|rank| self.0.range(..=rank).count())
    }
}

fn rank(paragraph: &Paragraph) -> Option<(Reverse<Look>, usize)> {
    let number = paragraph.text.split(' ').next()?.trim_end_matches('.');
    let depth = if number.ends_with(|c: char| c.is_ascii_digit()) { number.matches('.').count() } else { 0 };
    Some((Reverse(paragraph.look?), depth))
}

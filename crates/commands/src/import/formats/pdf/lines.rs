//! Joins glyphs into lines, in the order in which they are drawn. Distances are measured in font sizes.

use std::collections::HashSet;

use super::glyphs::Glyph;
use super::unicode::combining;
use crate::import::formats::grid;
use crate::import::formats::inline::{Position, mark_position, one_line};

/// A wider gap separates words.
const WORD_GAP: f64 = 0.11;
/// A wider gap may separate the cells of a table.
const CELL_GAP: f64 = 1.05;

/// A wider gap separates two numbers, or the names of two columns in a narrow table.
const PART_GAP: f64 = 0.5;
/// Proportional fonts make these characters narrow or wide.
const UNEVEN: &str = "fijlrtI.,:;!()[]{}/'-mwMW";
const ITALIC_SLANT: f64 = 0.09;
/// This many dots in a row only lead the eye to the next cell.
const LEADER_DOTS_MIN: usize = 5;

#[derive(Clone)]
pub(super) struct Table {
    pub(super) rows: Vec<Vec<grid::Cell>>,
    /// The number of header rows, unless that is to be guessed from the texts.
    pub(super) header: Option<usize>,
}

impl Table {
    pub(super) fn width(&self) -> usize {
        self.rows.iter().map(|row| row.iter().map(|cell| cell.columns).sum()).max().unwrap_or(0)
    }
}

pub(super) struct Line {
    /// Its parts between wide gaps. There is at least one.
    pub(super) cells: Vec<Cell>,
    pub(super) angle: i32,
    pub(super) y: f64,
    pub(super) size: f64,
    /// The size of its first glyph, which is smaller for the number of a footnote or of a list item.
    pub(super) first_size: f64,
    /// The weight that nearly all of its glyphs have at least.
    pub(super) weight: f64,
    pub(super) is_italic: bool,
    /// The width of its characters, if its font is monospaced.
    pub(super) pitch: Option<f64>,
    /// The level of the heading that the document's tags put it in.
    pub(super) level: Option<u8>,
    pub(super) is_near_edge: bool,
    /// A number that it shares with the other lines between the horizontal lines of one table.
    pub(super) frame: Option<usize>,
    /// The table that it stands for, if it is not a line of text.
    pub(super) table: Option<Table>,
}

#[derive(Clone, Default)]
pub(super) struct Cell {
    pub(super) text: String,
    pub(super) x: f64,
    pub(super) end: f64,
    /// Its pieces between narrower gaps, if there are several.
    pub(super) parts: Vec<Cell>,
}

impl Cell {
    pub(super) fn middle(&self) -> f64 {
        self.x.midpoint(self.end)
    }

    pub(super) fn is_value(&self) -> bool {
        is_value(&self.text)
    }

    fn absorb(&mut self, next: &Cell, separator: &str) {
        self.text.extend([separator, &next.text]);
        self.end = next.end;
        self.parts.clear();
    }
}

/// Returns whether a text is an amount, possibly with a short unit or the mark of a footnote. Years and dates do not count.
pub(super) fn is_value(text: &str) -> bool {
    let is_year = |digits: &str| digits.len() == 4 && (digits.starts_with("19") || digits.starts_with("20"));
    let count = |test: fn(&char) -> bool| text.chars().filter(test).count();
    text.chars().find(|c| c.is_alphanumeric()).is_some_and(|c| c.is_ascii_digit())
        && count(char::is_ascii_digit) >= count(|c| c.is_alphabetic())
        && !text.split(|c: char| !c.is_ascii_digit() && c != '.').any(is_year)
}

impl Line {
    pub(super) fn text(&self) -> String {
        self.cells.iter().map(|cell| cell.text.as_str()).collect::<Vec<_>>().join(" ")
    }

    pub(super) fn left(&self) -> f64 {
        self.cells.iter().map(|cell| cell.x).fold(f64::MAX, f64::min)
    }

    pub(super) fn right(&self) -> f64 {
        self.cells.iter().map(|cell| cell.end).fold(f64::MIN, f64::max)
    }

    /// Counts the amounts after its first cell.
    pub(super) fn values(&self) -> usize {
        self.cells.iter().skip(1).filter(|cell| cell.is_value()).count()
    }

    pub(super) fn has_value(&self) -> bool {
        self.cells.iter().any(Cell::is_value)
    }

    pub(super) fn is_prose(&self) -> bool {
        self.cells.len() == 1 && self.right() - self.left() > 17.0 * self.size
    }

    pub(super) fn is_bolder_than(&self, weight: f64) -> bool {
        weight > 0.0 && self.weight > 1.28 * weight
    }

    /// Sorts its cells, and gives amounts their currency signs and closing brackets, which tables often set apart.
    pub(super) fn tidy(&mut self) {
        self.cells.sort_by(|a, b| a.x.total_cmp(&b.x));
        let is_currency = |cell: &Cell| matches!(cell.text.as_str(), "$" | "€" | "£" | "¥");
        let has_leading_signs = self.cells.iter().position(is_currency) < self.cells.iter().position(Cell::is_value);
        self.cells.dedup_by(|next, kept| {
            // A sign between two amounts may belong to the left one, unless that has its own.
            let is_sign = is_currency(kept) && next.is_value() && has_leading_signs;
            let is_end = kept.is_value()
                && matches!(next.text.as_str(), ")" | ")%" | "%")
                && next.x - kept.end < 2.0 * self.size;
            if is_sign {
                kept.x = next.x;
            }
            if is_sign || is_end {
                kept.absorb(next, "");
            }
            is_sign || is_end
        });
    }
}

pub(super) fn of_page(glyphs: &[Glyph]) -> Vec<Line> {
    // Outlines and imitated bold type draw the same glyph again.
    let mut seen = HashSet::new();
    let is_new = |glyph: &&Glyph| {
        let [x, y] = [glyph.x, glyph.y].map(|at| (at / glyph.size * 16.0) as i64);
        let key = |x: i64| (x, y, (glyph.size * 100.0).round() as i64, glyph.text.clone());
        [x.saturating_sub(1), x.saturating_add(1)].iter().all(|x| !seen.contains(&key(*x))) && seen.insert(key(x))
    };
    let glyphs: Vec<&Glyph> = glyphs.iter().filter(is_new).collect();
    glyphs
        .chunk_by(|a, b| a.angle == b.angle && (a.y - b.y).abs() <= 0.6 * a.size.max(b.size))
        .filter_map(line)
        .collect()
}

fn line(glyphs: &[&Glyph]) -> Option<Line> {
    let mut glyphs = glyphs.to_vec();
    let is_right_to_left = glyphs.iter().any(|glyph| glyph.text.contains(runs_leftwards));
    if is_right_to_left {
        glyphs.sort_by(|a, b| a.x.total_cmp(&b.x));
    }
    let visible: Vec<usize> = (0..glyphs.len()).filter(|at| !glyphs[*at].text.trim().is_empty()).collect();
    let mut visible = without_leaders(&glyphs, &visible);
    let (first, last) = (glyphs[*visible.first()?], glyphs[*visible.last()?]);
    let widths = || visible.iter().map(|at| (glyphs[*at].end - glyphs[*at].x) / glyphs[*at].size);
    let width = widths().next()?;
    let is_monospaced = (0.49..0.62).contains(&width)
        && widths().all(|other| (other - width).abs() < 0.01)
        && visible.iter().any(|at| UNEVEN.contains(&glyphs[*at].text));
    let is_within = |gap_max: f64| {
        let glyphs = &glyphs;
        move |a: &usize, b: &usize| {
            (-3.0..gap_max).contains(&((glyphs[*b].x - glyphs[*a].end) / glyphs[*a].size.max(glyphs[*b].size)))
        }
    };
    let piece = |members: &[usize]| {
        let glyphs = &glyphs[members[0]..=members[members.len() - 1]];
        let text = if is_right_to_left { logical_order(&words(glyphs)) } else { words(glyphs) };
        Cell { text: one_line(&text), x: glyphs[0].x, end: glyphs[glyphs.len() - 1].end, parts: Vec::new() }
    };
    let mut cells = Vec::new();
    for members in visible.chunk_by(is_within(CELL_GAP)) {
        let parts: Vec<&[usize]> = members.chunk_by(is_within(PART_GAP)).collect();
        let parts: Vec<Cell> = parts
            .iter()
            .filter(|_| parts.len() > 1 && !is_right_to_left && !is_monospaced)
            .map(|part| piece(part))
            .collect();
        let is_amount = |part: &Cell| part.is_value() || ["$", "-", "–", "—"].contains(&part.text.as_str());
        match parts.iter().rposition(|part| !is_amount(part)).map_or(0, |label| label + 1) {
            labels if labels <= 1 && parts.len() > labels + 1 => cells.extend(parts),
            _ => cells.push(Cell { parts, ..piece(members) }),
        }
    }
    let mut weights: Vec<f64> = visible.iter().map(|at| glyphs[*at].face.weight).collect();
    weights.sort_by(f64::total_cmp);
    let is_italic = 3 * visible.iter().filter(|at| glyphs[**at].face.slant > ITALIC_SLANT).count() > 2 * visible.len();
    visible.sort_by(|a, b| glyphs[*a].size.total_cmp(&glyphs[*b].size));
    let Glyph { angle, y, size, is_near_edge, .. } = *glyphs[visible[visible.len() / 2]];
    let (weight, pitch) = (weights[weights.len() / 6], is_monospaced.then_some(width * size));
    let mut line = Line {
        cells,
        angle,
        y,
        size,
        first_size: first.size,
        weight,
        is_italic,
        pitch,
        level: last.level,
        is_near_edge,
        frame: None,
        table: None,
    };
    line.tidy();
    Some(line)
}

/// Removes the rows of dots from the positions of the visible glyphs. The decimal point in ".... .25" stays.
fn without_leaders(glyphs: &[&Glyph], visible: &[usize]) -> Vec<usize> {
    let gap = |a: usize, b: usize| (glyphs[b].x - glyphs[a].end) / glyphs[a].size;
    let is_dot = |at: usize| matches!(glyphs[at].text.as_str(), "." | "·" | "...");
    let kept = |run: &[usize]| {
        let dots: usize = run.iter().map(|at| glyphs[*at].text.chars().count()).sum();
        let [.., before, last] = *run else { return run.to_vec() };
        let has_digit = glyphs
            .get(last + 1)
            .is_some_and(|next| next.text.starts_with(char::is_numeric) && gap(last, last + 1) < WORD_GAP);
        match dots >= LEADER_DOTS_MIN {
            true => Vec::from_iter((has_digit && gap(before, last) > gap(run[0], run[1]) + WORD_GAP).then_some(last)),
            false => run.to_vec(),
        }
    };
    visible.chunk_by(|a, b| is_dot(*a) && is_dot(*b) && gap(*a, *b) < CELL_GAP).flat_map(kept).collect()
}

/// Returns the text of some glyphs from left to right.
fn words(glyphs: &[&Glyph]) -> String {
    // Letter-spaced words have wide gaps between all their letters, and still wider ones between each other.
    let gaps = || glyphs.windows(2).map(|pair| (pair[1].x - pair[0].end) / pair[0].size);
    let spacing = gaps().reduce(f64::min).filter(|gap| (0.0..0.2).contains(gap) && glyphs.len() > 4).unwrap_or(0.0);
    let (mut text, mut last, mut base, mut accent) = (String::new(), glyphs[0], glyphs[0], None);
    let (mut position, mut start) = (Position::Baseline, 0);
    for (at, glyph) in glyphs.iter().enumerate() {
        let is_over = |other: &Glyph| {
            (other.x..other.end).contains(&glyph.x.midpoint(glyph.end)) && other.text.ends_with(char::is_alphabetic)
        };
        match glyph.text.parse().ok().and_then(combining) {
            Some(mark) if at > 0 && is_over(last) => text.push(mark),
            Some(mark) if glyphs.get(at + 1).is_some_and(|next| is_over(next)) => accent = Some(mark),
            _ => {
                let now = position_of(glyph, base);
                if now != position {
                    mark_position(&mut text, start, position);
                    (position, start) = (now, text.len());
                }
                let size = glyph.size.max(last.size);
                // Justified lines are stretched between the characters of scripts that have no spaces.
                let gap = if last.text.ends_with(is_unspaced) && glyph.text.starts_with(is_unspaced) {
                    0.45
                } else {
                    WORD_GAP
                };
                if glyph.x - last.end > (gap + spacing) * size
                    || glyph.end < last.x - 0.1 * size
                    || is_stacked(last, glyph)
                {
                    text.push(' ');
                }
                match glyph.text.as_str() {
                    "\u{ad}" if text.ends_with('-') => {}
                    // Some fonts call their only hyphen a soft one. It may disappear only where it divides a word at the end of a line.
                    "\u{ad}"
                        if glyph.end - glyph.x > 0.15 * glyph.size
                            && (at + 1 < glyphs.len() || !text.ends_with(char::is_alphabetic)) =>
                    {
                        text.push('-');
                    }
                    "ı" if accent.is_some() => text.push('i'),
                    ligature if ligature.contains(runs_leftwards) => text.extend(ligature.chars().rev()),
                    other => text.push_str(other),
                }
                text.extend(accent.take());
                last = if glyph.end > glyph.x || glyph.end > last.end { glyph } else { last };
                base = if now == Position::Baseline { glyph } else { base };
            }
        }
    }
    mark_position(&mut text, start, position);
    text
}

fn position_of(glyph: &Glyph, base: &Glyph) -> Position {
    match (base.y - glyph.y) / base.size {
        _ if glyph.size > 1.05 * base.size => Position::Baseline,
        rise if rise > 0.2 && (glyph.size < 0.95 * base.size || base.text.ends_with(char::is_numeric)) => {
            Position::Raised
        }
        rise if rise < -0.1 && glyph.size < 0.95 * base.size => Position::Lowered,
        _ => Position::Baseline,
    }
}

/// Whether a digit is followed by text on a much lower baseline, as the mark of a footnote or the numerator of a fraction is.
fn is_stacked(last: &Glyph, glyph: &Glyph) -> bool {
    last.text.ends_with(char::is_numeric)
        && glyph.text.starts_with(char::is_alphanumeric)
        && glyph.y - last.y > 0.3 * last.size
        && glyph.size >= last.size
}

/// Whether a character belongs to Chinese or Japanese, which have no spaces between words.
pub(super) fn is_unspaced(c: char) -> bool {
    matches!(c, '\u{3001}'..='\u{30ff}' | '\u{3400}'..='\u{9fff}')
}

pub(super) fn runs_leftwards(c: char) -> bool {
    matches!(c, '\u{590}'..='\u{8ff}') && !c.is_numeric()
}

/// Turns text with Hebrew or Arabic from the order on the page into the order of reading.
fn logical_order(visual: &str) -> String {
    let runs_rightwards = |c: char| c.is_alphanumeric() && !runs_leftwards(c);
    let mut chars: Vec<char> = visual.chars().collect();
    let is_mostly_leftwards = visual.matches(runs_leftwards).count() > visual.matches(runs_rightwards).count();
    let [outer, inner]: [fn(char) -> bool; 2] = if is_mostly_leftwards {
        chars.reverse();
        [runs_leftwards, runs_rightwards]
    } else {
        [runs_rightwards, runs_leftwards]
    };
    for run in chars.split_mut(|c| outer(*c)) {
        if let (Some(first), Some(last)) = (run.iter().position(|c| inner(*c)), run.iter().rposition(|c| inner(*c))) {
            run[first..=last].reverse();
        }
    }
    chars.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hebrew_is_reversed_but_its_numbers_are_not() {
        assert_eq!(logical_order("\u{5d3} 12 \u{5d2}\u{5d1}\u{5d0}"), "\u{5d0}\u{5d1}\u{5d2} 12 \u{5d3}");
        assert_eq!(logical_order("the \u{5d1}\u{5d0} word"), "the \u{5d0}\u{5d1} word");
    }
}

//! A table as passages show it: a caption, header rows and other rows, each on a line with `|` between the cells.
//!
//! A table that is too long is divided between its rows, and one that is too wide between its columns. Each part has the caption
//! and the headers of its columns.

use serde::{Deserialize, Serialize};

use super::input::Place;
use super::pieces::pieces;

/// A longer paragraph is not a caption.
pub(super) const CAPTION_CHARS_MAX: usize = 300;
const CAPTION_WORDS: [&str; 12] =
    ["table", "tab.", "tabelle", "tableau", "tabla", "tabella", "tabela", "tabel", "tabell", "таблица", "表", "표"];

/// What every passage of a table repeats.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Head {
    pub(super) caption: String,
    pub(super) rows: Vec<String>,
}

impl Head {
    pub(super) fn lines(&self) -> impl Iterator<Item = &str> {
        self.caption.lines().chain(self.rows.iter().map(String::as_str)).filter(|line| !line.is_empty())
    }

    /// The length of its lines with their ends.
    fn chars(&self) -> usize {
        self.lines().map(|line| line.chars().count() + 1).sum()
    }
}

/// Some rows of a table under its head.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Table {
    pub(super) head: Head,
    /// Where the head is in the file, if these are the first rows. Only later rows may lose a part of the head that does not fit.
    pub(super) start: Option<Place>,
    pub(super) rows: Vec<(Place, String)>,
}

/// A paragraph of a passage.
#[derive(Debug)]
pub(super) enum Part {
    Text(Place, String),
    Table(Table),
}

impl Table {
    pub(super) fn place(&self) -> Option<Place> {
        self.start.or(self.rows.first().map(|(place, _)| *place))
    }

    pub(super) fn text(&self) -> String {
        self.head.lines().chain(self.body()).filter(|line| !line.is_empty()).collect::<Vec<_>>().join("\n")
    }

    fn body(&self) -> impl Iterator<Item = &str> {
        self.rows.iter().map(|(_, row)| row.as_str())
    }

    /// Returns parts of at most `chars_max` characters.
    pub(super) fn divided(mut self, chars_max: usize) -> Vec<Part> {
        if self.text().chars().count() <= chars_max {
            return vec![Part::Table(self)];
        }
        if self.head.caption.chars().count() > chars_max / 2 {
            let caption = std::mem::take(&mut self.head.caption);
            if chars_max >= 4 {
                self.head.caption.extend(pieces(&caption, chars_max / 4).first().map(|(_, beginning)| *beginning));
            }
            let whole = self.start.map(|place| texts(place, &caption, chars_max)).unwrap_or_default();
            return whole.into_iter().chain(self.divided(chars_max)).collect();
        }
        let lines = || self.head.rows.iter().map(String::as_str).chain(self.body());
        let width = lines().map(|line| cells(line).len()).max().unwrap_or(0);
        // The first column usually names the row, so each part gets it if it is short.
        let keys = usize::from(width > 1 && lines().all(|line| cells(line)[0].chars().count() <= chars_max / 5));
        let has_room = self.head.chars() <= chars_max * 2 / 3;
        let halves = match (self.rows.len() > 1, width > keys + 1) {
            (true, is_wide) if has_room || !is_wide => self.upper_and_lower(),
            (_, true) => self.left_and_right(keys, (keys + width) / 2),
            _ => return self.divided_cell(keys, chars_max),
        };
        let is_needed = |half: &Table| !half.rows.is_empty() || half.start.is_some();
        halves.into_iter().filter(is_needed).flat_map(|half| half.divided(chars_max)).collect()
    }

    fn upper_and_lower(mut self) -> [Table; 2] {
        let lower = Table { head: self.head.clone(), start: None, rows: self.rows.split_off(self.rows.len() / 2) };
        [self, lower]
    }

    /// Divides before the column `middle`. Both halves begin with the first `keys` columns.
    fn left_and_right(&self, keys: usize, middle: usize) -> [Table; 2] {
        let halves = |row: &str| {
            let mut left = cells(row);
            left.resize(left.len().max(middle), "");
            let right = [&left[..keys], &left[middle..]].concat();
            left.truncate(middle);
            [left, right].map(|half| (line(&half), half[keys..].iter().any(|cell| !cell.is_empty())))
        };
        let head = Head { caption: self.head.caption.clone(), rows: Vec::new() };
        let [mut left, mut right] =
            [head.clone(), head].map(|head| Table { head, start: self.start, rows: Vec::new() });
        for [(first, _), (second, _)] in self.head.rows.iter().map(|row| halves(row)) {
            left.head.rows.push(first);
            right.head.rows.push(second);
        }
        for (place, row) in &self.rows {
            let [(first, has_first), (second, has_second)] = halves(row);
            left.rows.extend((has_first || !has_second).then_some((*place, first)));
            right.rows.extend(has_second.then_some((*place, second)));
        }
        [left, right]
    }

    /// Divides the one cell that is left beside the key. If the head leaves it no room, the cell becomes plain text.
    fn divided_cell(self, keys: usize, chars_max: usize) -> Vec<Part> {
        let Some(place) = self.place() else { return Vec::new() };
        let row = self.body().next().unwrap_or_default();
        let cells = cells(row);
        let (key, cell) = (&cells[..keys], cells.get(keys).copied().unwrap_or_default());
        let room = chars_max.saturating_sub(self.head.chars() + key.concat().chars().count() + keys * " | ".len());
        if cell.is_empty() || room <= chars_max / 8 {
            return texts(place, &if self.start.is_some() { self.text() } else { row.to_owned() }, chars_max);
        }
        let (row_place, mut start) = (self.rows[0].0, self.start);
        let part = |(_, piece): (u64, &str)| {
            let rows = vec![(row_place, line(&[key, &[piece]].concat()))];
            Part::Table(Table { head: self.head.clone(), start: start.take(), rows })
        };
        pieces(cell, room).into_iter().map(part).collect()
    }
}

pub(super) fn texts(place: Place, text: &str, chars_max: usize) -> Vec<Part> {
    let part = |(lines, piece): (u64, &str)| Part::Text(place.after_lines(lines), piece.to_owned());
    pieces(text, chars_max).into_iter().map(part).collect()
}

/// Joins the cells of a row. Empty cells keep the later ones in their columns.
pub(super) fn line(cells: &[impl AsRef<str>]) -> String {
    let count = cells.iter().rposition(|cell| !cell.as_ref().trim().is_empty()).map_or(0, |last| last + 1);
    let words = cells[..count].iter().flat_map(|cell| std::iter::once("|").chain(cell.as_ref().split_whitespace()));
    words.skip(1).collect::<Vec<_>>().join(" ")
}

/// Splits a row into at least one cell. A bar after a backslash belongs to its cell.
pub(super) fn cells(line: &str) -> Vec<&str> {
    let mut previous = ' ';
    line.split(move |c: char| std::mem::replace(&mut previous, c) != '\\' && c == '|').map(str::trim).collect()
}

/// Whether a paragraph begins like "Table 3" or "Table:".
pub(super) fn is_caption(paragraph: &str) -> bool {
    let beginning = paragraph.chars().take(16).collect::<String>().to_lowercase();
    let is_number = |rest: &str| {
        let word = rest.split_whitespace().next().unwrap_or_default().trim_end_matches(['.', ':']);
        rest.starts_with(':')
            || word.contains(char::is_numeric)
            || (rest.starts_with(' ') && (word.len() == 1 || word.chars().all(|c| "ivx".contains(c))))
    };
    CAPTION_WORDS.iter().filter_map(|word| beginning.strip_prefix(word)).any(is_number)
        && paragraph.chars().count() <= CAPTION_CHARS_MAX
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn divided(caption: &str, rows: &[Vec<String>], chars_max: usize) -> Vec<String> {
        let head = Head { caption: caption.to_owned(), rows: vec![line(&rows[0])] };
        let rows = rows[1..].iter().map(|row| (Place::Page(1), line(row))).collect();
        let text = |part| match part {
            Part::Text(_, text) => text,
            Part::Table(table) => table.text(),
        };
        Table { head, start: Some(Place::Page(1)), rows }.divided(chars_max).into_iter().map(text).collect()
    }

    proptest! {
        #[test]
        fn parts_fit_and_lose_nothing(
            caption in "[a-z]{0,30}",
            rows in vec(vec("[A-Zé語 ]{0,20}", 0..6), 1..6),
            chars_max in 1..120_usize,
        ) {
            let parts = divided(&caption, &rows, chars_max);
            prop_assert!(parts.iter().all(|part| part.chars().count() <= chars_max), "{parts:?}");
            let (before, after) = (caption + &rows.concat().concat().replace(' ', ""), parts.concat());
            prop_assert!(before.chars().all(|c| after.matches(c).count() >= before.matches(c).count()), "{parts:?}");
        }

        #[test]
        fn each_cell_stays_under_its_header(width in 2..40_usize, height in 2..20_usize, words in 1..40_usize) {
            let cell = |row: usize, column: usize| match (row, column) {
                (0, _) => format!("c{column}"),
                _ => format!("c{column} ").repeat(if column == row { words } else { (row + column) % 3 }),
            };
            let rows: Vec<Vec<_>> = (0..height).map(|row| (0..width).map(|column| cell(row, column)).collect()).collect();
            for part in divided("Prices", &rows, 100) {
                let lines: Vec<_> = part.lines().map(cells).collect();
                prop_assert_eq!(&lines[0], &["Prices"]);
                for (column, cell) in lines[2..].iter().flat_map(|row| row.iter().enumerate()) {
                    prop_assert!(cell.split_whitespace().all(|word| word == lines[1][column]), "{part}");
                }
            }
        }
    }

    #[test]
    fn captions_begin_with_a_word_for_table_and_a_number() {
        assert!(["Table 3. Prices", "TABLE IV", "Table: Prices", "Tabelle A1", "表1 価格"].into_iter().all(is_caption));
        assert!(!["Tables are useful.", "Table of contents", "Tablets 3"].into_iter().any(is_caption));
    }
}

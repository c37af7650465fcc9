//! Finds the tables of a sheet that is read as a document.
//!
//! Empty rows separate tables, but also the sections of one table. So a new table begins only at a row that looks like a header.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::ops::Range;

use calamine::Dimensions;

use super::grid::{COLUMN_SPAN_MAX, Cell, Grid, are_labels, is_number};
use crate::import::input::Item;

/// How many rows of group headers may stand above the row that names the columns.
const GROUP_ROWS_MAX: usize = 3;

/// A table whose place is known, because the workbook defines it or because it stands beside another. Its first row is the header.
struct Region {
    rows: Range<usize>,
    columns: Range<usize>,
    /// Its rows, if it stands beside other cells and is therefore read separately.
    separate: Option<Grid>,
    /// Whether it goes on for as long as its columns have text.
    is_guessed: bool,
}

#[derive(Default)]
pub(super) struct SheetTables {
    regions: Vec<Region>,
    /// The last column and row of each merged range, by its first column and row. Columns count from the first that is used.
    merged: BTreeMap<(usize, usize), (usize, usize)>,
    grid: Grid,
    /// The latest rows that have one text. They are rows of this table, notes below it, or the titles of the next.
    titles: Vec<(usize, Vec<Cell>)>,
    last_row: usize,
    first_wide_row: usize,
    last_wide_row: usize,
    /// The number of empty rows since the last row with several texts.
    gap: usize,
    /// Of the current table: the rows with several texts, the columns in use, and those with numbers in the last row that had any.
    wide_rows: usize,
    columns: BTreeSet<usize>,
    numbers: BTreeSet<usize>,
    /// The most texts in one row of the current table.
    widest: usize,
}

impl SheetTables {
    pub(super) fn new(merged: &[Dimensions], defined: &[Dimensions], left: u32) -> SheetTables {
        let place = |(row, column): (u32, u32)| (column.saturating_sub(left) as usize, row as usize);
        let merged = merged.iter().map(|range| (place(range.start), place(range.end))).collect();
        let table = |range: &Dimensions| {
            let ((left, top), (right, bottom)) = (place(range.start), place(range.end));
            Region { rows: top..bottom + 1, columns: left..right + 1, separate: None, is_guessed: false }
        };
        SheetTables { merged, regions: defined.iter().map(table).collect(), ..SheetTables::default() }
    }

    /// Takes a row that is not empty, and the row below it. Returns the items of the current table if the row begins another.
    pub(super) fn push(&mut self, number: usize, mut texts: Vec<String>, below: &[String]) -> Vec<(u64, Item)> {
        self.find_side_tables(number, &texts, below);
        self.take_separate_cells(number, &mut texts);
        let filled: Vec<usize> = (0..texts.len()).filter(|column| !texts[*column].is_empty()).collect();
        if filled.is_empty() {
            return Vec::new();
        }
        let skipped = number.saturating_sub(mem::replace(&mut self.last_row, number) + 1);
        let cells = self.cells(number, &texts);
        self.gap += skipped;
        if filled.len() < 2 {
            self.titles.push((number, cells));
            return Vec::new();
        }
        let numbers: BTreeSet<usize> = filled.iter().copied().filter(|column| is_number(&texts[*column])).collect();
        let mut items = Vec::new();
        let has_row = |table: &&Region| table.rows.contains(&number) && table.columns.contains(&filled[0]);
        let is_marked = self.regions.iter().find(has_row).map(|table| table.rows.start == number);
        let looks_like_header = || {
            // The properties of a report may stand directly above its table. A single wide row is more likely one with remarks.
            let stays_wide = self.gap > 0 || below.iter().filter(|text| !text.is_empty()).count() > self.widest;
            let is_wider = filled.len() > 2 * self.widest || (filled.len() == 2 * self.widest && stays_wide);
            let continues_numbers = self.gap == 0 && !numbers.is_empty() && numbers == self.numbers;
            (is_wider && !continues_numbers && are_labels(filled.iter().map(|column| texts[*column].as_str())))
                || (numbers.is_empty() && self.is_header(&filled))
        };
        if self.wide_rows > 0 && !self.has_only_group_headers(number) && is_marked.unwrap_or_else(looks_like_header) {
            let titles = if self.gap == 0 { mem::take(&mut self.titles) } else { self.detached_titles() };
            items = self.end_table();
            self.titles = titles;
        }
        self.add_titles();
        self.grid.push(number as u64, is_marked == Some(true), cells);
        if self.wide_rows == 0 {
            self.first_wide_row = number;
        }
        self.widest = self.widest.max(filled.len());
        (self.gap, self.wide_rows, self.last_wide_row) = (0, self.wide_rows + 1, number);
        self.columns.extend(filled);
        if !numbers.is_empty() {
            self.numbers = numbers;
        }
        items
    }

    /// Returns the remaining items of the sheet.
    pub(super) fn finish(mut self) -> Vec<(u64, Item)> {
        let mut items = self.end_table();
        items.extend(self.regions.into_iter().filter_map(|table| table.separate).flat_map(Grid::finish));
        items
    }

    /// Finds the headers that stand to the right of a row of data, after an empty column, and under no other header.
    fn find_side_tables(&mut self, number: usize, texts: &[String], below: &[String]) {
        let Some(first_number) = texts.iter().position(|text| is_number(text)) else { return };
        let is_used = |column: &usize| !texts[*column].is_empty() || !below[*column].is_empty();
        let used: Vec<usize> = (first_number..texts.len().min(below.len())).filter(is_used).collect();
        for run in used.chunk_by(|left, right| left + 1 == *right).skip(1) {
            let columns = run[0]..run[0] + run.len();
            let is_full =
                |row: &[String]| row[columns.clone()].iter().filter(|text| !text.is_empty()).count() > run.len() / 2;
            let overlaps =
                |other: &Region| other.rows.contains(&number) && run.iter().any(|at| other.columns.contains(at));
            // A title above it may have used one of its columns.
            let is_new = !self.columns.contains(&(run[0] - 1)) && self.columns.range(columns.clone()).count() < 2;
            let has_names = is_full(texts) && !texts[columns.clone()].iter().any(|text| is_number(text));
            if self.wide_rows > 0
                && run.len() > 1
                && is_new
                && has_names
                && is_full(below)
                && !self.regions.iter().any(overlaps)
            {
                self.regions.push(Region { rows: number..number + 1, columns, separate: None, is_guessed: true });
            }
        }
    }

    /// Moves cells to the tables that are read separately, because an empty column separates them from other cells.
    fn take_separate_cells(&mut self, number: usize, texts: &mut [String]) {
        for table in self.regions.iter_mut().filter(|table| table.rows.start == number) {
            let others =
                || (0..texts.len()).filter(|column| !texts[*column].is_empty() && !table.columns.contains(column));
            let has_neighbor = others().any(|column| column + 1 == table.columns.start || column == table.columns.end);
            table.separate = (others().next().is_some() && !has_neighbor).then(Grid::default);
        }
        for table in self.regions.iter_mut().filter(|table| table.rows.contains(&number)) {
            if table.is_guessed && table.columns.clone().any(|at| texts.get(at).is_some_and(|text| !text.is_empty())) {
                table.rows.end += 1;
            }
            if let Some(grid) = &mut table.separate {
                let own = texts.iter_mut().take(table.columns.end).skip(table.columns.start);
                grid.push(
                    number as u64,
                    number == table.rows.start && !table.is_guessed,
                    own.map(|text| Cell::new(mem::take(text))),
                );
            }
        }
    }

    /// Returns the items of the current table.
    fn end_table(&mut self) -> Vec<(u64, Item)> {
        let mut notes = Grid::default();
        self.detached_titles().into_iter().for_each(|(number, cells)| notes.push(number as u64, false, cells));
        self.add_titles();
        (self.wide_rows, self.widest, self.columns, self.numbers) = Default::default();
        [mem::take(&mut self.grid), notes].into_iter().flat_map(Grid::finish).collect()
    }

    /// Removes the rows with one text that an empty row separates from the table.
    fn detached_titles(&mut self) -> Vec<(usize, Vec<Cell>)> {
        let own = self.titles.iter().zip(self.last_wide_row + 1..).take_while(|((row, _), next)| row == next).count();
        self.titles.split_off(own)
    }

    fn add_titles(&mut self) {
        self.titles.drain(..).for_each(|(number, cells)| self.grid.push(number as u64, false, cells));
    }

    /// Whether the table so far may be the upper part of a header that goes on in this row. Two adjacent columns are more
    /// likely the names and values of some properties.
    fn has_only_group_headers(&self, row: usize) -> bool {
        let is_spread = self.columns.first().zip(self.columns.last()).is_some_and(|(first, last)| last - first > 1);
        let are_groups = is_spread && self.numbers.is_empty() && row - self.first_wide_row <= GROUP_ROWS_MAX;
        self.gap == 0 && (are_groups || row == self.first_wide_row + 1)
    }

    /// Whether a row without numbers, which has texts in these columns, is the header of another table.
    fn is_header(&self, filled: &[usize]) -> bool {
        let new = filled.iter().filter(|column| !self.columns.contains(column)).count();
        let replaced = filled.iter().skip(1).filter(|column| self.numbers.contains(column)).count();
        let replaces_numbers = replaced > 0 && 2 * replaced >= self.numbers.len().min(filled.len());
        match (self.wide_rows, self.gap) {
            (_, 0) => false,
            // A header often has no text above the first column.
            (1, _) => new > usize::from(filled.first() < self.columns.first()),
            (_, 1) if self.titles.is_empty() => new > 0 || replaces_numbers,
            _ => new > 0 || replaces_numbers || self.numbers.is_empty(),
        }
    }

    fn cells(&self, row: usize, texts: &[String]) -> Vec<Cell> {
        let (mut cells, mut column) = (Vec::new(), 0);
        while let Some(text) = texts.get(column) {
            let mut cell = Cell::new(text);
            if let Some(((_, top), (right, bottom))) = self.merged.range((column, 0)..=(column, row)).next_back()
                && row <= *bottom
            {
                // A covered cell may still have a value.
                let covered = texts[column + 1..].iter().take(right.saturating_sub(column));
                cell.columns += covered.take_while(|text| text.is_empty()).take(COLUMN_SPAN_MAX - 1).count();
                cell.is_continued = *top < row;
            }
            column += cell.columns;
            cells.push(cell);
        }
        cells
    }
}

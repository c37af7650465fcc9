//! Finds the tables of a sheet that is read as a document.
//!
//! Empty rows separate tables, but also the sections of one table. So a new table begins only at a row that looks like a header.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use calamine::Dimensions;

use super::grid::{COLUMN_SPAN_MAX, Cell, Grid, is_number};
use crate::import::input::Item;

pub(super) struct SheetTables {
    /// The last column and row of each merged range, by its first column and row. Columns count from the first that is used.
    merged: BTreeMap<(usize, usize), (usize, usize)>,
    grid: Grid,
    /// The latest rows that have one text. They are rows of this table, notes below it, or the titles of the next.
    titles: Vec<(usize, Vec<Cell>)>,
    last_row: usize,
    last_wide_row: usize,
    /// The number of empty rows since the last row with several texts.
    gap: usize,
    /// Of the current table: the rows with several texts, the columns in use, and those with numbers in the last row that had any.
    wide_rows: usize,
    columns: BTreeSet<usize>,
    numbers: BTreeSet<usize>,
}

impl SheetTables {
    pub(super) fn new(merged: &[Dimensions], left: u32) -> SheetTables {
        let place = |(row, column): (u32, u32)| (column.saturating_sub(left) as usize, row as usize);
        let merged = merged.iter().map(|range| (place(range.start), place(range.end))).collect();
        let (grid, titles, columns, numbers) = Default::default();
        SheetTables { merged, grid, titles, last_row: 0, last_wide_row: 0, gap: 0, wide_rows: 0, columns, numbers }
    }

    /// Takes a row that is not empty, and returns the items of the table before it if it begins another.
    pub(super) fn push(&mut self, number: usize, texts: &[String]) -> Vec<(u64, Item)> {
        let filled: Vec<usize> = (0..texts.len()).filter(|column| !texts[*column].is_empty()).collect();
        let skipped = number.saturating_sub(mem::replace(&mut self.last_row, number) + 1);
        let cells = self.cells(number, texts);
        self.gap += skipped;
        if filled.len() < 2 {
            self.titles.push((number, cells));
            return Vec::new();
        }
        let numbers: BTreeSet<usize> = filled.iter().copied().filter(|column| is_number(&texts[*column])).collect();
        let mut items = Vec::new();
        if numbers.is_empty() && self.is_header(&filled) {
            let titles = if self.gap == 0 { mem::take(&mut self.titles) } else { self.detached_titles() };
            items = self.finish();
            self.titles = titles;
        }
        self.add_titles();
        self.grid.push(number as u64, false, cells);
        (self.gap, self.wide_rows, self.last_wide_row) = (0, self.wide_rows + 1, number);
        self.columns.extend(filled);
        if !numbers.is_empty() {
            self.numbers = numbers;
        }
        items
    }

    /// Returns the items of the current table.
    pub(super) fn finish(&mut self) -> Vec<(u64, Item)> {
        let mut notes = Grid::default();
        self.detached_titles().into_iter().for_each(|(number, cells)| notes.push(number as u64, false, cells));
        self.add_titles();
        (self.wide_rows, self.columns, self.numbers) = Default::default();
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

    /// Whether a row without numbers, which has texts in these columns, is the header of another table.
    fn is_header(&self, filled: &[usize]) -> bool {
        let new = filled.iter().filter(|column| !self.columns.contains(column)).count();
        let replaced = filled.iter().skip(1).filter(|column| self.numbers.contains(column)).count();
        let replaces_numbers = replaced > 0 && 2 * replaced >= self.numbers.len().min(filled.len());
        match (self.wide_rows, self.gap) {
            (0, _) => false,
            // A few properties of the report may stand directly above its table.
            (rows, 0) => rows > 1 && new > self.columns.len(),
            (1, _) => new > 0,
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

//! Collects the cells of a LaTeX table.

use std::collections::HashMap;
use std::mem;

use crate::import::formats::grid::{COLUMN_SPAN_MAX, Cell, Grid};
use crate::import::formats::inline::one_line;
use crate::import::input::Item;

/// A first `\midrule` further down separates rows of data.
const HEADER_ROWS_MAX: usize = 3;

#[derive(Default)]
pub(super) struct OpenTable {
    /// How many tables and braces are open in the current cell. A line break inside them does not end the row.
    pub(super) inner_tables: usize,
    pub(super) braces: usize,
    /// The numbers that `\multicolumn` and `\multirow` gave the current cell, or 0.
    pub(super) column_span: usize,
    pub(super) row_span: usize,
    cells: Vec<Cell>,
    column: usize,
    /// For each column with a `\multirow`, the first row below it.
    span_ends: HashMap<usize, usize>,
    rows: Vec<(usize, Vec<Cell>)>,
    header_rows: Option<usize>,
    /// The number of rows in the first head of a `longtable`, and the rows of its foot.
    head_end: Option<usize>,
    foot: Vec<(usize, Vec<Cell>)>,
}

impl OpenTable {
    pub(super) fn is_between_rows(&self) -> bool {
        self.cells.is_empty()
    }

    pub(super) fn end_cell(&mut self, text: &str) {
        let (columns, row) = (mem::take(&mut self.column_span).clamp(1, COLUMN_SPAN_MAX), self.rows.len());
        // LaTeX has an empty cell in each further row that a cell spans.
        let is_continued = self.span_ends.get(&self.column).is_some_and(|end| row < *end);
        if self.row_span > 0 {
            self.span_ends.insert(self.column, row.saturating_add(mem::take(&mut self.row_span)));
        }
        self.cells.push(Cell { columns, is_continued, ..Cell::new(one_line(text)) });
        (self.column, self.braces) = (self.column + columns, 0);
    }

    pub(super) fn end_row(&mut self, position: usize, text: &str) {
        self.end_cell(text);
        self.column = 0;
        let cells = mem::take(&mut self.cells);
        if cells.len() > 1 || !text.trim().is_empty() {
            self.rows.push((position, cells));
        }
    }

    /// Takes a `\midrule`. The first one ends the header.
    pub(super) fn rule(&mut self) {
        if (1..=HEADER_ROWS_MAX).contains(&self.rows.len()) {
            self.header_rows.get_or_insert(self.rows.len());
        }
    }

    /// Takes a command that ends a head or a foot of a `longtable`. Only the first head and the last foot are kept.
    /// Returns whether rows were left out.
    pub(super) fn end_part(&mut self, command: &str) -> bool {
        self.span_ends.clear();
        if command.ends_with("head") && self.head_end.is_none() && !self.rows.is_empty() {
            (self.head_end, self.header_rows) = (Some(self.rows.len()), Some(self.rows.len()));
            return false;
        }
        let mut rows = self.rows.split_off(self.head_end.unwrap_or(0));
        if command == "endlastfoot" || (command == "endfoot" && self.foot.is_empty()) {
            mem::swap(&mut rows, &mut self.foot);
        }
        !rows.is_empty()
    }

    /// Returns the items with their positions.
    pub(super) fn finish(self, caption: String) -> impl Iterator<Item = (usize, Item)> {
        let mut grid = Grid::default();
        grid.caption = caption;
        for (at, (position, cells)) in self.rows.into_iter().chain(self.foot).enumerate() {
            grid.push(position as u64, at < self.header_rows.unwrap_or(0), cells);
        }
        grid.finish().into_iter().map(|(position, item)| (position as usize, item))
    }
}

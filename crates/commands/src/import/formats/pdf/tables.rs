//! Recognizes tables by gaps that line up in consecutive lines.

use std::ops::Range;

use super::lines::{Cell, Line, Rows};
use super::paragraphs::append;
use crate::import::formats::grid::{self, is_number};
use crate::import::formats::inline::table_row;
use crate::import::table::is_caption;

/// A table goes on after at most this many lines without gaps, which are wrapped cells or the titles of sections.
const BRIDGED_LINES_MAX: usize = 3;

/// Returns the tables that have a header, with their lines. The first line may also continue a table of `open_width` columns.
pub(super) fn with_headers(lines: &[Line], open_width: Option<usize>) -> Vec<(Range<usize>, Rows)> {
    let (mut tables, mut start) = (Vec::new(), 0);
    while start < lines.len() {
        let last = std::iter::successors(Some(start), |at| next_row(lines, *at)).last().unwrap_or(start);
        let table = &lines[start..=last];
        let has_numbers = |line: &Line| line.cells.iter().skip(1).any(|cell| is_number(&cell.text));
        // Lists and code have aligned gaps too, but seldom three columns, or numbers under words.
        let is_table =
            |width: usize| width > 2 || 2 * table.iter().filter(|line| has_numbers(line)).count() > table.len();
        let columns = if table.len() > 2 { columns(table) } else { Vec::new() };
        let has_header = !table[0].cells.iter().any(|cell| is_number(&cell.text)) && is_table(columns.len());
        if columns.len() > 1 && (has_header || (start == 0 && open_width == Some(columns.len()))) {
            tables.push((start..last + 1, cells(table, &columns)));
            start = last;
        }
        start += 1 + lines[start..].windows(2).take_while(|pair| are_aligned(&pair[0], &pair[1])).count();
    }
    tables
}

fn next_row(lines: &[Line], at: usize) -> Option<usize> {
    let (row, rest) = (&lines[at], &lines[at + 1..]);
    if are_aligned(row, rest.first()?) {
        return Some(at + 1);
    }
    let count = rest.iter().take(BRIDGED_LINES_MAX + 1).position(|line| gaps(line).count() > 1)?;
    let (next, last_gap) = (&rest[count], gaps(row).last()?);
    let is_close = |pair: &[Line]| (0.0..2.5 * row.size).contains(&(pair[1].y - pair[0].y));
    let is_inside = |line: &Line| {
        let is_prose = line.cells.iter().any(|cell| cell.x < last_gap.0 && cell.end > last_gap.1);
        !is_prose && line.table.is_none() && line.size < 1.15 * row.size && !is_caption(&line.text())
    };
    let shared = gaps(row).filter(|gap| has_gap(next, *gap)).count();
    let is_bridged =
        shared > 1 && rest[..count].iter().all(is_inside) && lines[at..=at + 1 + count].windows(2).all(is_close);
    is_bridged.then_some(at + 1 + count)
}

/// A line whose cells all begin in lower case continues the row above, if it leaves some of that row's columns empty.
fn cells(table: &[Line], columns: &[&Cell]) -> Rows {
    let mut rows = Rows::new();
    for line in table {
        let placed = placed(line, columns);
        let is_wrapped = |above: &[grid::Cell]| {
            let is_filled = |column: usize| above.get(column).is_some_and(|cell| !cell.text.is_empty());
            placed.len() < above.iter().filter(|cell| !cell.text.is_empty()).count()
                && (placed.len() == 1 || placed[0].0 > 0)
                && above.iter().all(|cell| cell.columns == 1)
                && placed.iter().all(|(column, cell)| is_filled(*column) && cell.text.starts_with(char::is_lowercase))
        };
        if let Some(above) = rows.last_mut().filter(|above| is_wrapped(above)) {
            placed.iter().for_each(|(column, cell)| append(&mut above[*column].text, &cell.text));
            continue;
        }
        let (mut row, mut end) = (Vec::new(), 0);
        for (at, (column, cell)) in placed.iter().enumerate() {
            let free = columns.iter().take(placed.get(at + 1).map_or(usize::MAX, |(next, _)| *next)).skip(column + 1);
            let span = 1 + free.take_while(|other| overlap(other, cell) > 0.0).count();
            row.extend(std::iter::repeat_n(grid::Cell::new(""), column - end));
            row.push(grid::Cell { columns: span, ..grid::Cell::new(&cell.text) });
            end = column + span;
        }
        rows.push(row);
    }
    rows
}

/// Returns the text of each line whose gaps line up with those of a neighbor, with its cells in their columns.
pub(super) fn rows(lines: &[Line]) -> Vec<Option<String>> {
    let mut rows = Vec::with_capacity(lines.len());
    for table in lines.chunk_by(are_aligned) {
        let columns = columns(table);
        rows.extend(table.iter().map(|line| (table.len() > 1).then(|| row(line, &columns))));
    }
    rows
}

fn are_aligned(above: &Line, below: &Line) -> bool {
    (0.0..4.0 * below.size).contains(&(below.y - above.y)) && gaps(above).any(|gap| has_gap(below, gap))
}

fn has_gap(line: &Line, (start, end): (f64, f64)) -> bool {
    gaps(line).any(|(from, to)| to.min(end) - from.max(start) > 0.8 * line.size)
}

/// The gap after a bullet does not count.
fn gaps(line: &Line) -> impl Iterator<Item = (f64, f64)> {
    line.cells
        .windows(2)
        .filter(|pair| pair[0].text.contains(char::is_alphanumeric))
        .map(|pair| (pair[0].end, pair[1].x))
}

/// The fullest rows define the columns, and others add those that are empty there.
fn columns(table: &[Line]) -> Vec<&Cell> {
    let (mut lines, mut columns): (Vec<&Line>, Vec<&Cell>) = (table.iter().collect(), Vec::new());
    lines.sort_by_key(|line| std::cmp::Reverse(line.cells.len()));
    for cell in lines.into_iter().flat_map(|line| &line.cells) {
        if columns.iter().all(|column| overlap(column, cell) < 0.0) {
            columns.push(cell);
        }
    }
    columns.sort_by(|a, b| a.x.total_cmp(&b.x));
    // A centered header and a right-aligned number do not overlap, but then no row has both.
    let has = |line: &Line, column: &Cell| line.cells.iter().any(|cell| overlap(column, cell) >= 0.0);
    columns.dedup_by(|right, left| !table.iter().any(|line| has(line, left) && has(line, right)));
    columns
}

/// This is negative for cells that are apart.
fn overlap(a: &Cell, b: &Cell) -> f64 {
    a.end.min(b.end) - a.x.max(b.x)
}

fn row(line: &Line, columns: &[&Cell]) -> String {
    let mut texts = Vec::new();
    for (column, cell) in placed(line, columns) {
        texts.resize(column, "");
        texts.push(&cell.text);
    }
    table_row(&texts)
}

/// Returns the cells of a line with their columns, which ascend.
fn placed<'a>(line: &'a Line, columns: &[&Cell]) -> Vec<(usize, &'a Cell)> {
    let mut placed: Vec<(usize, &Cell)> = Vec::new();
    for (at, cell) in line.cells.iter().enumerate() {
        let column = columns.iter().position(|column| overlap(column, cell) >= 0.0);
        let column =
            column.unwrap_or_else(|| columns.iter().filter(|column| column.x < cell.x).count().saturating_sub(1));
        let last_possible = columns.len().saturating_sub(line.cells.len() - at);
        placed.push((column.min(last_possible).max(placed.last().map_or(0, |(before, _)| before + 1)), cell));
    }
    placed
}

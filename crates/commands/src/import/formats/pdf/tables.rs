//! Recognizes tables by gaps that line up in consecutive lines.

use super::lines::{Cell, Line};
use crate::import::formats::inline::table_row;

/// Returns the text of each line that is a row of a table, with its cells in their columns.
pub(super) fn rows(lines: &[Line]) -> Vec<Option<String>> {
    let mut rows = Vec::with_capacity(lines.len());
    for table in lines.chunk_by(are_aligned) {
        let columns = columns(table);
        rows.extend(table.iter().map(|line| (table.len() > 1).then(|| row(line, &columns))));
    }
    rows
}

fn are_aligned(above: &Line, below: &Line) -> bool {
    let is_shared =
        |(start, end): (f64, f64)| gaps(below).any(|(from, to)| to.min(end) - from.max(start) > 0.8 * below.size);
    (0.0..4.0 * below.size).contains(&(below.y - above.y)) && gaps(above).any(is_shared)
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
    for (at, cell) in line.cells.iter().enumerate() {
        let column = columns.iter().position(|column| overlap(column, cell) >= 0.0);
        let column =
            column.unwrap_or_else(|| columns.iter().filter(|column| column.x < cell.x).count().saturating_sub(1));
        let last_possible = columns.len().saturating_sub(line.cells.len() - at);
        texts.resize(texts.len().max(column.min(last_possible)), "");
        texts.push(&cell.text);
    }
    table_row(&texts)
}

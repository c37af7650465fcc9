//! Finds the columns of a table without vertical lines, and puts cells into them.

use super::lines::{Cell, Line};

/// The horizontal extent of a column.
#[derive(Clone, Copy)]
pub(super) struct Column {
    pub(super) x: f64,
    pub(super) end: f64,
}

impl Column {
    pub(super) fn of(cell: &Cell) -> Column {
        Column { x: cell.x, end: cell.end }
    }

    pub(super) fn middle(self) -> f64 {
        self.x.midpoint(self.end)
    }

    /// This is negative for a cell that is apart.
    pub(super) fn overlap(self, cell: &Cell) -> f64 {
        self.end.min(cell.end) - self.x.max(cell.x)
    }

    pub(super) fn widen(&mut self, other: Column) {
        *self = Column { x: self.x.min(other.x), end: self.end.max(other.end) };
    }
}

/// The fullest rows define the columns, and others widen them or add those that are empty there. The first `header` lines only keep
/// columns apart.
pub(super) fn of(table: &[Line], header: usize) -> Vec<Column> {
    let (mut lines, mut columns): (Vec<&Line>, Vec<Column>) = (table[header..].iter().collect(), Vec::new());
    lines.sort_by_key(|line| std::cmp::Reverse(line.cells.len()));
    for line in lines.into_iter().filter(|line| line.cells.len() > 1) {
        for cell in &line.cells {
            let mut touched = columns.iter_mut().filter(|column| column.overlap(cell) >= 0.0);
            match (touched.next(), touched.next()) {
                (None, _) => columns.push(Column::of(cell)),
                (Some(column), None) if line.cells.iter().filter(|cell| column.overlap(cell) >= 0.0).count() == 1 => {
                    column.widen(Column::of(cell))
                }
                _ => {}
            }
        }
    }
    columns.sort_by(|a, b| a.x.total_cmp(&b.x));
    // Labels that are wrapped and centered vertically may never stand on the line of their amounts.
    let is_label = |cell: &&Cell| columns.first().is_some_and(|first| cell.end < first.x);
    let labels = table[header..].iter().map(|line| &line.cells[0]).filter(is_label).map(Column::of);
    let labels = labels.reduce(|all, one| Column { x: all.x.min(one.x), end: all.end.max(one.end) });
    columns.splice(..0, labels);
    // A centered dash and a right-aligned number do not overlap, but then no row has both.
    columns.dedup_by(|right, left| {
        let has = |line: &Line, column: &Column| line.cells.iter().position(|cell| column.overlap(cell) >= 0.0);
        let is_same = !table.iter().any(|line| has(line, left).zip(has(line, right)).is_some_and(|(a, b)| a != b));
        let is_named = |own: &Column, other: &Column| {
            let mut names = table[..header].iter().flat_map(|line| &line.cells);
            names.any(|cell| own.overlap(cell) >= 0.0 && other.overlap(cell) < 0.0)
        };
        let is_same = is_same && !(is_named(left, right) && is_named(right, left));
        if is_same {
            left.widen(*right);
        }
        is_same
    });
    columns
}

/// Returns the column that a cell overlaps most, or that is nearest.
pub(super) fn nearest(cell: &Cell, columns: &[Column]) -> usize {
    (0..columns.len()).max_by(|a, b| columns[*a].overlap(cell).total_cmp(&columns[*b].overlap(cell))).unwrap_or(0)
}

/// Returns the cells of a line. It divides those whose parts stand in different columns.
pub(super) fn divided(line: &Line, columns: &[Column]) -> Vec<Cell> {
    let mut cells = Vec::new();
    for cell in &line.cells {
        let touched = |part: &Cell| columns.iter().filter(|column| column.overlap(part) > 0.0).count();
        if cell.parts.is_empty() || cell.parts.iter().any(|part| touched(part) > 1) {
            cells.push(cell.clone());
            continue;
        }
        let is_last_word = |part: &Cell| part.end == cell.end && touched(part) == 0 && !part.is_value();
        for same in cell.parts.chunk_by(|a, b| nearest(a, columns) == nearest(b, columns) || is_last_word(b)) {
            let text = same.iter().map(|part| part.text.as_str()).collect::<Vec<_>>().join(" ");
            cells.push(Cell { text, x: same[0].x, end: same[same.len() - 1].end, parts: Vec::new() });
        }
    }
    cells
}

/// Returns the text of a line in each column. A cell that spans columns is in the first of them.
pub(super) fn texts(line: &Line, columns: &[Column]) -> Vec<String> {
    let (mut texts, mut first_free) = (vec![String::new(); columns.len().max(1)], 0);
    for cell in divided(line, columns) {
        let column = (first_free..columns.len()).find(|at| columns[*at].overlap(&cell) >= 0.0);
        let column = column.unwrap_or_else(|| nearest(&cell, columns));
        let separator = if texts[column].is_empty() { "" } else { " " };
        texts[column].extend([separator, &cell.text]);
        first_free = column + 1;
    }
    texts
}

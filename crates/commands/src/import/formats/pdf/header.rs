//! Turns the lines above the data of a table into its header: a name for each column, and rows of labels for groups of columns.

use std::ops::Range;

use super::columns::{self, Column};
use super::lines::{Cell, Line};
use super::paragraphs::append;
use super::rules::Rule;
use crate::import::formats::grid;

/// A label that stands over several columns. Level 0 is directly above their names.
struct Group {
    columns: Range<usize>,
    level: usize,
    text: String,
}

/// Adds the columns that have a name but no data.
pub(super) fn add_empty_columns(lines: &[Line], columns: &mut Vec<Column>) {
    let Some(line) = lines.iter().max_by_key(|line| line.cells.len()) else { return };
    for cell in &line.cells {
        let column = columns[columns::nearest(cell, columns)];
        if column.overlap(cell) < 0.0 && line.cells.iter().any(|other| column.overlap(other) > column.overlap(cell)) {
            columns.insert(columns.partition_point(|other| other.x < cell.x), Column::of(cell));
        }
    }
}

pub(super) fn rows(lines: &[Line], columns: &[Column], rules: &[Rule]) -> Vec<Vec<grid::Cell>> {
    let (mut columns, mut names, mut groups) =
        (columns.to_vec(), vec![String::new(); columns.len()], Vec::<Group>::new());
    for (at, line) in lines.iter().enumerate().rev() {
        let (cells, below) = (columns::divided(line, &columns), lines.get(at + 1));
        let underlines: Vec<&Rule> = rules
            .iter()
            .filter(|rule| below.is_some_and(|below| (line.y..below.y - 0.5 * below.size).contains(&rule.at)))
            .collect();
        // Names that are centered vertically stand between the lines of their neighbors, so these cannot be labels of groups.
        let is_among_names = groups.is_empty() && below.is_some_and(|below| below.y - line.y < 0.75 * line.size);
        let blank = vec![String::new(); names.len()];
        let spans = spans(&cells, (&columns, if is_among_names { &blank } else { &names }), &underlines, line.size);
        for (cell, span) in cells.iter().zip(spans.clone()) {
            let is_over =
                |group: &Group, span: &Range<usize>| group.columns.start < span.end && span.start < group.columns.end;
            let under = groups
                .iter_mut()
                .filter(|group| is_over(group, &span))
                // Several cells over a label name the columns, for which the label gives a unit.
                .filter(|group| span.len() > 1 || spans.iter().filter(|other| is_over(group, other)).count() == 1);
            match under.max_by_key(|group| group.level) {
                Some(group) if group.columns.start <= span.start && span.end <= group.columns.end => {
                    prepend(&mut group.text, &cell.text)
                }
                None if span.len() == 1 => {
                    prepend(&mut names[span.start], &cell.text);
                    columns[span.start].widen(Column::of(cell));
                }
                under => {
                    let level = under.map_or(0, |group| group.level + 1);
                    groups.push(Group { columns: span, level, text: cell.text.clone() });
                }
            }
        }
    }
    let mut rows = vec![names];
    for group in groups {
        rows.resize(rows.len().max(group.level + 2), vec![String::new(); columns.len()]);
        rows[group.level + 1][group.columns].fill(group.text);
    }
    let is_filled = |row: &Vec<String>| row.iter().any(|text| !text.is_empty());
    rows.into_iter().rev().filter(is_filled).map(|row| row.into_iter().map(grid::Cell::new).collect()).collect()
}

fn prepend(text: &mut String, above: &str) {
    let below = std::mem::replace(text, above.to_owned());
    if !below.is_empty() {
        append(text, &below);
    }
}

/// Returns the columns under each cell of a line, given the names that the lines below have.
fn spans(
    cells: &[Cell],
    (columns, names): (&[Column], &[String]),
    underlines: &[&Rule],
    size: f64,
) -> Vec<Range<usize>> {
    let owner = |column: &Column| {
        (0..cells.len()).max_by(|a, b| column.overlap(&cells[*a]).total_cmp(&column.overlap(&cells[*b])))
    };
    let among =
        |test: &dyn Fn(&Column) -> bool| Some(columns.iter().position(test)?..columns.iter().rposition(test)? + 1);
    let span = |(at, cell): (usize, &Cell)| {
        let is_under = |rule: &Rule, cell: &Cell| (rule.from..rule.to).contains(&cell.middle());
        let is_own = |rule: &&&Rule| {
            is_under(rule, cell)
                && rule.from > columns[0].middle()
                && cells.iter().filter(|other| is_under(rule, other)).count() == 1
        };
        let underlined = underlines
            .iter()
            .find(is_own)
            .and_then(|rule| among(&|column| (rule.from..rule.to).contains(&column.middle())));
        let is_covered =
            |column: &Column| column.overlap(cell) > 0.25 * (column.end - column.x) && owner(column) == Some(at);
        let nearest = columns::nearest(cell, columns);
        let own = among(&is_covered).unwrap_or(nearest..nearest + 1);
        let is_off_center = columns[nearest].overlap(cell) < 0.5 * (cell.end - cell.x) && !names[nearest].is_empty();
        let centered = || {
            let offset =
                |span: &Range<usize>| (columns[span.start].x.midpoint(columns[span.end - 1].end) - cell.middle()).abs();
            let is_free = |span: &Range<usize>| columns[span.clone()].iter().all(|column| owner(column) == Some(at));
            let spans = (1..=own.start).flat_map(|start| (own.end..=columns.len()).map(move |end| start..end));
            spans.filter(|span| offset(span) < size && is_free(span)).max_by_key(Range::len)
        };
        underlined
            .or_else(|| period(cells, at, (columns, names)))
            .or_else(|| (own.len() > 1 || is_off_center).then(centered).flatten())
            .unwrap_or(own.clone())
    };
    cells.iter().enumerate().map(span).collect()
}

/// If the last names repeat once for each label, as in "Men, Women, Men, Women", this returns the repetition under a label.
fn period(cells: &[Cell], at: usize, (columns, names): (&[Column], &[String])) -> Option<Range<usize>> {
    (0..=at).filter(|skipped| cells.len() - skipped > 1).find_map(|skipped| {
        let count = cells.len() - skipped;
        (2..=names.len() / count).rev().find_map(|length| {
            let first = names.len() - count * length;
            let span = |nth: usize| first + nth * length..first + (nth + 1) * length;
            let is_repeated =
                (1..count).all(|nth| names[span(nth)] == names[span(0)]) && names[first] != names[first + 1];
            let is_above = (0..count).all(|nth| span(nth).contains(&columns::nearest(&cells[skipped + nth], columns)));
            (is_repeated && is_above).then(|| span(at - skipped))
        })
    })
}

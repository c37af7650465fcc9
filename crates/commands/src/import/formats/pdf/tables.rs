//! Recognizes tables without vertical lines by gaps that line up in consecutive lines.

use std::ops::Range;

use super::body::{self, is_ruled};
use super::lines::{Line, Table};
use super::rules::{Rule, Rules};
use super::{columns, header};
use crate::import::formats::grid::is_series;
use crate::import::formats::inline::table_row;
use crate::import::table::is_caption;

/// A table goes on after at most this many lines without gaps, which are wrapped cells or the titles of sections.
const BRIDGED_LINES_MAX: usize = 4;
const HEADER_LINES_MAX: usize = 10;

/// Returns the tables with their lines. The first line may continue a table of `open_width` columns from the page before.
pub(super) fn find(lines: &[Line], rules: &Rules, open_width: Option<usize>) -> Vec<(Range<usize>, Table)> {
    let (mut tables, mut start) = (Vec::<(Range<usize>, Table)>::new(), 0);
    while start < lines.len() {
        let end = 1 + std::iter::successors(Some(start), |at| next_row(lines, *at)).last().unwrap_or(start);
        let end = start + length(&lines[start..end]);
        let free = tables.last().map_or(0, |(range, _)| range.end);
        let found = table(&lines[free..end], start - free, rules, open_width.filter(|_| start == 0));
        tables.extend(found.map(|(first, table)| (free + first..end, table)));
        start = end;
    }
    tables
}

fn next_row(lines: &[Line], at: usize) -> Option<usize> {
    let (last, rest) = (&lines[at], &lines[at + 1..]);
    if last.frame.is_some() && last.frame == rest.first()?.frame {
        return Some(at + 1);
    }
    // The last line of a frame may be the rest of a single cell.
    let mut own = lines[..=at].iter().rev().take_while(|line| last.frame.is_some() && line.frame == last.frame);
    let row = own.find(|line| line.cells.len() > 1).unwrap_or(last);
    let shared = |line: &Line| gaps(row).filter(|gap| has_gap(line, *gap)).count();
    let count = match are_aligned(row, rest.first()?) {
        true => 0,
        false => {
            rest.iter().take(BRIDGED_LINES_MAX + 1).position(|line| shared(line) > usize::from(line.values() == 0))?
        }
    };
    let has_own_header = rest[count].frame.is_some() && rest[count].values() == 0;
    let last_gap = gaps(row).last().filter(|_| !has_own_header && !is_caption(&row.text()))?;
    let is_close = |pair: &[Line]| (0.0..3.2 * row.size).contains(&(pair[1].y - pair[0].y));
    let is_inside = |line: &Line| {
        let is_prose = line.cells.iter().any(|cell| cell.x < row.cells[0].end && cell.end > last_gap.1);
        !is_prose && line.table.is_none() && line.size < 1.15 * row.size && !is_caption(&line.text())
    };
    let is_bridged = rest[..count].iter().all(is_inside) && lines[at..=at + 1 + count].windows(2).all(is_close);
    (are_aligned(row, &rest[0]) || is_bridged).then_some(at + 1 + count)
}

/// Returns how many of some aligned lines come before the header of another table.
fn length(lines: &[Line]) -> usize {
    let begins = |at: &usize| {
        let (above, line) = (&lines[*at - 1], &lines[*at]);
        let is_apart = line.y - above.y > 1.4 * (above.y - lines[*at - 2].y) || line.is_bolder_than(above.weight);
        let labels = line.cells.iter().skip(1).filter(|cell| cell.text.contains(char::is_alphanumeric)).count();
        above.values() > 1
            && line.values() == 0
            && labels > 1
            && is_apart
            && lines[*at..].iter().take(5).any(|line| line.values() > 1)
    };
    (2..lines.len()).find(begins).unwrap_or(lines.len())
}

/// Reads the aligned lines from `start` on. Returns the table with its first line, which may be a part of its header above them.
fn table(lines: &[Line], start: usize, rules: &Rules, open_width: Option<usize>) -> Option<(usize, Table)> {
    let aligned = Some(&lines[start..])
        .filter(|aligned| aligned.len() > 1 || (open_width.is_some() && aligned[0].values() > 0))?;
    let rules = &rules.along(aligned[0].angle);
    let rows = || aligned.iter().filter(|line| line.cells.len() > 1);
    let share = if aligned[aligned.len() / 2].frame.is_some() { 8 } else { 3 };
    let has_values = share * rows().filter(|line| line.values() > 0).count() > rows().count();
    let count = header_lines(aligned, rules, has_values, open_width);
    let (body, mut columns) = (&aligned[count..], columns::of(aligned, count));
    // Lists and code have aligned gaps too, but seldom three columns or amounts.
    let is_table = has_values || (columns.len() > 2 && aligned.len() > if aligned[0].pitch.is_some() { 4 } else { 2 });
    if columns.len() < 2 || !(is_table || (count == 0 && open_width == Some(columns.len()))) {
        return None;
    }
    let is_label = |at: &usize| {
        let (line, below) = (&lines[*at], &lines[*at + 1]);
        let is_inside =
            line.right() > columns[0].end && line.right() < columns[columns.len() - 1].end + 4.0 * line.size;
        let is_text = line.cells[0].x < columns[0].end && line.cells[0].end > columns[1].x;
        let is_near = (0.0..2.2 * below.size).contains(&(below.y - line.y)) && line.size < 1.1 * below.size;
        let is_beyond_top = count > 0 && is_ruled(rules, (line, below), aligned);
        has_values
            && is_inside
            && !is_text
            && is_near
            && !is_beyond_top
            && line.table.is_none()
            && line.values() == 0
            && !is_caption(&line.text())
    };
    let first = (0..start).rev().take(HEADER_LINES_MAX - count).take_while(is_label).last().unwrap_or(start);
    let head = &lines[first..start + count];
    header::add_empty_columns(head, &mut columns);
    let mut rows = header::rows(head, &columns, rules);
    let header = Some(rows.len());
    rows.extend(body::rows(body, &columns, rules));
    Some((first, Table { rows, header }))
}

/// Counts the lines of a header. They have no amounts above amounts, or are bold, or have a line below them.
fn header_lines(table: &[Line], rules: &[Rule], has_values: bool, open_width: Option<usize>) -> usize {
    let end = table.len().min(HEADER_LINES_MAX + 1);
    let ruled: Vec<usize> = (1..end).filter(|at| is_ruled(rules, (&table[at - 1], &table[*at]), table)).collect();
    let mut weights: Vec<f64> = table[table.len() / 2..].iter().map(|line| line.weight).collect();
    weights.sort_by(f64::total_cmp);
    let is_bold = |line: &Line| line.is_bolder_than(weights[weights.len() / 3]) && line.weight > 0.85 * table[0].weight;
    let bold = table[..end].iter().position(|line| !is_bold(line)).unwrap_or(0);
    let marked =
        ruled.first().filter(|at| !ruled.contains(&(**at + 1)) && 2 * **at <= table.len()).copied().unwrap_or(bold);
    let mut counts: Vec<usize> = table.iter().map(Line::values).filter(|count| *count > 0).collect();
    counts.sort_unstable();
    let Some(usual) = counts.get(counts.len() / 2).filter(|_| has_values) else { return marked };
    let is_data = |line: &Line| {
        let values =
            line.cells.iter().filter(|cell| cell.is_value()).map(|cell| cell.text.trim_matches(['(', ')', '[', ']']));
        2 * line.values() >= *usual && !is_series(&values.collect::<Vec<_>>())
    };
    let Some(data) = table[..end].iter().position(is_data) else { return marked };
    let is_indented = |line: &Line| line.left() > table[table.len() - 1].cells[0].end;
    // A line may also run between the labels of groups and the names of their columns.
    let names_columns =
        |at: usize| at < data && table[..at].iter().all(|line| 2 * line.cells.len() <= table[at].cells.len());
    let begins_with_name =
        |line: &&Line| line.cells.len() > 1 && !is_indented(line) && line.cells[0].text.starts_with(char::is_uppercase);
    let mut count = match ruled.iter().rfind(|at| **at <= data) {
        Some(at) if table[*at].cells.len() == 1 || !(is_indented(&table[*at]) || names_columns(*at)) => *at,
        None if *usual > 1 && (data + 1..=data + 2).contains(&marked) => marked,
        // A single word above a single column of amounts may as well be a missing value on a later page.
        None if *usual == 1
            && marked == 0
            && open_width == Some(columns::of(table, 0).len())
            && open_width > Some(2) =>
        {
            0
        }
        _ if data == 0 && is_indented(&table[0]) && table.len() > 2 && !is_indented(&table[1]) => 1,
        // The lines of a wrapped header seldom all begin with a new name.
        None if marked == 0 && table[..data].iter().filter(begins_with_name).count() > 2 => 0,
        _ => data,
    };
    // The title of the first section is not a part of the header.
    while count > 0
        && table[count - 1].cells.len() == 1
        && !is_indented(&table[count - 1])
        && table[count - 1].cells[0].text.starts_with(char::is_uppercase)
    {
        count -= 1;
    }
    count
}

/// Returns the text of each line whose gaps line up with those of a neighbor, with its cells in their columns. Code has no cells.
pub(super) fn loose_rows(lines: &[Line]) -> Vec<Option<String>> {
    let mut rows = Vec::with_capacity(lines.len());
    for table in lines.chunk_by(are_aligned) {
        let columns = columns::of(table, 0);
        rows.extend(
            table.iter().map(|line| {
                (table.len() > 1 && line.pitch.is_none()).then(|| table_row(&columns::texts(line, &columns)))
            }),
        );
    }
    rows
}

fn are_aligned(above: &Line, below: &Line) -> bool {
    above.angle == below.angle
        && (0.0..4.0 * below.size).contains(&(below.y - above.y))
        && gaps(above).any(|gap| has_gap(below, gap))
}

fn has_gap(line: &Line, (start, end): (f64, f64)) -> bool {
    let width_min = line.size * if line.cells.len() > 3 { 0.4 } else { 0.8 };
    gaps(line).any(|(from, to)| to.min(end) - from.max(start) > width_min)
}

/// The gap after a bullet does not count.
fn gaps(line: &Line) -> impl Iterator<Item = (f64, f64)> {
    line.cells
        .windows(2)
        .filter(|pair| pair[0].text.contains(char::is_alphanumeric))
        .map(|pair| (pair[0].end, pair[1].x))
}

//! Recognizes tables without vertical lines by gaps that line up in consecutive lines.

use std::ops::Range;

use super::columns::{self, Column};
use super::header;
use super::lines::{Line, Table};
use super::paragraphs::append;
use super::rules::{Rule, Rules};
use crate::import::formats::grid::{self, is_series};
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
    let (row, rest) = (&lines[at], &lines[at + 1..]);
    if are_aligned(row, rest.first()?) {
        return Some(at + 1);
    }
    let shared = |line: &Line| gaps(row).filter(|gap| has_gap(line, *gap)).count();
    let count =
        rest.iter().take(BRIDGED_LINES_MAX + 1).position(|line| shared(line) > usize::from(line.values() == 0))?;
    let last_gap = gaps(row).last()?;
    let is_close = |pair: &[Line]| (0.0..3.2 * row.size).contains(&(pair[1].y - pair[0].y));
    let is_inside = |line: &Line| {
        let is_prose = line.cells.iter().any(|cell| cell.x < row.cells[0].end && cell.end > last_gap.1);
        !is_prose && line.table.is_none() && line.size < 1.15 * row.size && !is_caption(&line.text())
    };
    (rest[..count].iter().all(is_inside) && lines[at..=at + 1 + count].windows(2).all(is_close))
        .then_some(at + 1 + count)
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
    let has_values = 3 * rows().filter(|line| line.values() > 0).count() > rows().count();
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
    rows.extend(body_rows(body, &columns));
    Some((first, Table { rows, header }))
}

/// Returns whether a line across all of a table lies between two lines of text.
fn is_ruled(rules: &[Rule], (above, below): (&Line, &Line), table: &[Line]) -> bool {
    let (left, right) =
        table.iter().fold((f64::MAX, f64::MIN), |(x, end), line| (x.min(line.left()), end.max(line.right())));
    let is_between = |rule: &Rule| (above.y..below.y - 0.4 * below.size).contains(&rule.at);
    rules
        .iter()
        .any(|rule| is_between(rule) && rule.from < left + 2.0 * above.size && rule.to > right - 2.0 * above.size)
}

/// Counts the lines of a header. They have no amounts above amounts, or are bold, or have a line below them.
fn header_lines(table: &[Line], rules: &[Rule], has_values: bool, open_width: Option<usize>) -> usize {
    let end = table.len().min(HEADER_LINES_MAX + 1);
    let ruled: Vec<usize> = (1..end).filter(|at| is_ruled(rules, (&table[at - 1], &table[*at]), table)).collect();
    let mut weights: Vec<f64> = table[table.len() / 2..].iter().map(|line| line.weight).collect();
    weights.sort_by(f64::total_cmp);
    let bold = table[..end].iter().position(|line| !line.is_bolder_than(weights[weights.len() / 3])).unwrap_or(0);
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
    let mut count = match ruled.iter().rfind(|at| **at <= data) {
        Some(at) if !is_indented(&table[*at]) || table[*at].cells.len() == 1 => *at,
        None if *usual > 1 && (data + 1..=data + 2).contains(&marked) && (data == 0 || bold <= marked) => marked,
        // A single word above a single column of amounts may as well be a missing value on a later page.
        None if *usual == 1
            && marked == 0
            && open_width == Some(columns::of(table, 0).len())
            && open_width > Some(2) =>
        {
            0
        }
        _ if data == 0 && is_indented(&table[0]) && table.len() > 2 && !is_indented(&table[1]) => 1,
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

/// Returns the rows of the data. It joins the lines of wrapped cells.
fn body_rows(lines: &[Line], columns: &[Column]) -> Vec<Vec<grid::Cell>> {
    let mut rows: Vec<Vec<String>> = Vec::new();
    let filled = |row: &[String]| row.iter().filter(|text| !text.is_empty()).count();
    // The lines of a cell are often closer than the rows.
    let mut distances: Vec<f64> = lines.windows(2).map(|pair| pair[1].y - pair[0].y).collect();
    distances.sort_by(f64::total_cmp);
    let tight = distances.get(distances.len() * 3 / 4).map_or(0.0, |distance| 0.87 * distance);
    let texts: Vec<Vec<String>> = lines.iter().map(|line| columns::texts(line, columns)).collect();
    let longest = texts.iter().filter(|row| filled(row) > 1).map(|row| row[0].len()).max().unwrap_or(0);
    for (at, (line, row)) in lines.iter().zip(texts).enumerate() {
        let is_wrapped = |above: &[String]| {
            let is_tight = line.y - lines[at - 1].y < tight;
            let is_rest = |(text, above): (&String, &String)| {
                let is_open =
                    above.ends_with(['–', '±', ',']) || above.matches('(').count() > above.matches(')').count();
                let is_word =
                    text.starts_with(char::is_lowercase) || (is_tight && text.starts_with(char::is_alphabetic));
                text.is_empty()
                    || (!above.is_empty() && (is_word || is_open || (is_tight && text.starts_with(['(', '[']))))
            };
            // The lines of a cell that is centered vertically stand between those of its neighbors.
            let is_between = line.y - lines[at - 1].y < 0.8 * line.size;
            let ends_label = filled(above) == 1
                && !above[0].is_empty()
                && !above[0].ends_with(':')
                && row[0].starts_with(char::is_lowercase);
            // A label is wrapped only if its next word did not fit. Otherwise this is the title of a section.
            let had_room = 4 * (above[0].len() + row[0].split(' ').next().map_or(0, str::len)) < 3 * longest;
            let is_title = filled(&row) == 1 && !row[0].is_empty() && had_room && !is_tight;
            is_between
                || ends_label && !lines[at - 1].is_bolder_than(line.weight)
                || !is_title
                    && filled(&row) < filled(above)
                    && (is_tight || filled(&row) == 1 || row[0].is_empty())
                    && row.iter().zip(above).all(is_rest)
        };
        match rows.last_mut().filter(|above| is_wrapped(above)) {
            Some(above) => above
                .iter_mut()
                .zip(&row)
                .filter(|(_, text)| !text.is_empty())
                .for_each(|(above, text)| append(above, text)),
            None => rows.push(row),
        }
    }
    rows.into_iter().map(|row| row.into_iter().map(grid::Cell::new).collect()).collect()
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

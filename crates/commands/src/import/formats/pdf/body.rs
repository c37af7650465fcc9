//! Turns the lines of data of a table without vertical lines into rows. It joins the lines of wrapped cells.

use super::columns::{self, Column};
use super::lines::{Line, is_value};
use super::paragraphs::append;
use super::rules::Rule;
use crate::import::formats::grid;

pub(super) fn rows(lines: &[Line], columns: &[Column], rules: &[Rule]) -> Vec<Vec<grid::Cell>> {
    let mut rows: Vec<Vec<String>> = Vec::new();
    let texts: Vec<Vec<String>> = lines.iter().map(|line| columns::texts(line, columns)).collect();
    let longest = texts.iter().filter(|row| filled(row) > 1).map(|row| row[0].len()).max().unwrap_or(0);
    let is_divided: Vec<bool> =
        lines.array_windows().map(|[above, line]| is_ruled(rules, (above, line), lines)).collect();
    let count = |test: &dyn Fn(usize) -> bool| (1..lines.len()).filter(|at| test(*at)).count();
    let begins_row = |at: usize| !texts[at][0].is_empty() && lines[at].values() > 0;
    let has_ruled_rows = count(&|at| is_divided[at - 1]) > count(&begins_row).max(2) * 2 / 3;
    let tight = tight_distance(lines);
    for (at, (line, row)) in lines.iter().zip(texts).enumerate() {
        let is_wrapped = |above: &[String]| {
            let cells = || row.iter().zip(above).filter(|(text, _)| !text.is_empty());
            if is_divided[at - 1] || cells().any(|(text, above)| are_two_values(above, text)) {
                return false;
            }
            let is_tight = line.y - lines[at - 1].y < tight;
            let is_rest = |(text, above): (&String, &String)| {
                let is_word =
                    text.starts_with(char::is_lowercase) || (is_tight && text.starts_with(char::is_alphabetic));
                let is_bracketed = text.starts_with(['(', '[']) && (is_tight || text.contains(['–', ',']));
                !above.is_empty() && (is_word || is_open(above) || is_bracketed)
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
                || (has_ruled_rows && filled(&row) < filled(above))
                || ends_label && !lines[at - 1].is_bolder_than(line.weight)
                || !is_title
                    && filled(&row) < filled(above)
                    && (is_tight || filled(&row) == 1 || row[0].is_empty())
                    && cells().all(is_rest)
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

/// Returns whether a line across all of a table lies between two lines of text.
pub(super) fn is_ruled(rules: &[Rule], (above, below): (&Line, &Line), table: &[Line]) -> bool {
    let is_across = |rule: &Rule| {
        table.iter().all(|line| rule.from < line.left() + 2.0 * above.size && rule.to > line.right() - 2.0 * above.size)
    };
    rules.iter().any(|rule| (above.y..below.y - 0.4 * below.size).contains(&rule.at) && is_across(rule))
}

/// The lines of a cell are often closer than the rows. This returns a distance between the two.
fn tight_distance(lines: &[Line]) -> f64 {
    let quantile = |is_counted: fn(&Line) -> bool, quarters: usize| {
        let pairs = lines.array_windows().filter(|[_, line]| is_counted(line));
        let mut distances: Vec<f64> = pairs.map(|[above, line]| line.y - above.y).collect();
        distances.sort_by(f64::total_cmp);
        distances.get(distances.len() * quarters / 4).copied().unwrap_or(0.0)
    };
    0.87 * quantile(|_| true, 3).max(quantile(|line| line.values() > 0, 2))
}

fn filled(row: &[String]) -> usize {
    row.iter().filter(|text| !text.is_empty()).count()
}

fn is_open(text: &str) -> bool {
    text.ends_with(['–', '-', '±', ',', '/']) && text.contains(char::is_alphanumeric)
        || text.matches(['(', '[']).count() > text.matches([')', ']']).count()
}

/// Returns whether two texts in a column are amounts of their own, which must not share a cell.
fn are_two_values(above: &str, text: &str) -> bool {
    is_value(above) && is_value(text) && !is_open(above) && !text.starts_with(['(', '[', '±'])
}

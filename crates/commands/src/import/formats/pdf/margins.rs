//! Removes running headers and footers: lines at the edge of a page that other pages repeat, or that count the pages.

use std::collections::{HashMap, HashSet};

use super::lines::Line;

/// A header or a footer has at most this many rows of lines.
const ROWS_MAX: usize = 3;
/// It is at least this many font sizes away from the other lines.
const DISTANCE_MIN: f64 = 1.6;

/// Among more numbers than these, only a single counter is recognized.
const COUNTERS_MAX: usize = 5;

/// What a running line shares with those on other pages: its height, some text, and each counter minus the number of its page.
type Pattern = (i64, String, Vec<i64>);

/// Returns whether anything was removed.
pub(super) fn remove(pages: &mut [Vec<Line>]) -> bool {
    let mut sizes: Vec<f64> = pages.iter().flatten().map(|line| line.size).collect();
    sizes.sort_by(f64::total_cmp);
    // Larger lines are titles, which slides repeat too.
    let size_max = sizes.get(sizes.len() * 3 / 4).map_or(0.0, |size| 1.15 * size);
    let mut candidates = Vec::new();
    for (page, lines) in pages.iter().enumerate() {
        let outer = outer_lines(lines, 1.0).into_iter().chain(outer_lines(lines, -1.0));
        candidates
            .extend(outer.filter(|at| lines[*at].size <= size_max).map(|at| ((page, at), patterns(&lines[at], page))));
    }
    let mut counts: HashMap<&Pattern, usize> = HashMap::new();
    candidates.iter().flat_map(|(_, patterns)| patterns).for_each(|pattern| *counts.entry(pattern).or_default() += 1);
    let count_min = if pages.len() > 5 { 3 } else { 2 };
    let repeated =
        candidates.iter().filter(|(_, patterns)| patterns.iter().any(|pattern| counts[pattern] >= count_min));
    let repeated: HashSet<(usize, usize)> = repeated.map(|(place, _)| *place).collect();

    // Text may repeat by chance, but then most lines at its height do not.
    let mut balance: HashMap<i64, i64> = HashMap::new();
    for (page, lines) in pages.iter().enumerate() {
        for (at, line) in lines.iter().enumerate().filter(|(_, line)| line.is_near_edge) {
            *balance.entry(height(line)).or_default() += if repeated.contains(&(page, at)) { 1 } else { -1 };
        }
    }
    for (page, lines) in pages.iter_mut().enumerate() {
        let is_running = |at: usize, line: &Line| repeated.contains(&(page, at)) && balance[&height(line)] > 0;
        let is_own_number = |line: &Line| line.is_near_edge && line.text() == (page + 1).to_string();
        *lines =
            lines.drain(..).enumerate().filter(|(at, line)| !is_running(*at, line)).map(|(_, line)| line).collect();
        lines.pop_if(|last| is_own_number(last));
    }
    pages.iter().map(Vec::len).sum::<usize>() < sizes.len()
}

fn height(line: &Line) -> i64 {
    line.y.round() as i64
}

/// Returns the positions of the lines that are set apart at the top, or at the bottom if `sign` is negative.
fn outer_lines(lines: &[Line], sign: f64) -> Vec<usize> {
    let mut order: Vec<usize> = (0..lines.len()).collect();
    order.sort_by(|a, b| (sign * lines[*a].y).total_cmp(&(sign * lines[*b].y)));
    let distance = |a: usize, b: usize| (lines[a].y - lines[b].y).abs() / lines[a].size;
    let outer = order.chunk_by(|a, b| distance(*a, *b) < DISTANCE_MIN).next().unwrap_or_default();
    let is_apart = outer.len() < lines.len() && outer.chunk_by(|a, b| distance(*a, *b) < 0.5).count() <= ROWS_MAX;
    // A long table repeats its header, which has more parts than a left, a middle and a right one.
    let is_table = outer.iter().any(|at| lines[*at].cells.len() > 3);
    outer.iter().copied().filter(|at| is_apart && !is_table && lines[*at].is_near_edge).collect()
}

fn patterns(line: &Line, page: usize) -> HashSet<Pattern> {
    let (text, offset) = (line.text(), |digits: &str| Some(i64::from(digits.parse::<u16>().ok()?) - page as i64));
    let mut patterns = HashSet::new();
    let start = |digits: &str| digits.as_ptr().addr() - text.as_ptr().addr();
    let numbers = text.split(|c: char| !c.is_ascii_digit());
    let numbers: Vec<_> =
        numbers.filter_map(|digits| Some((start(digits)..start(digits) + digits.len(), offset(digits)?))).collect();
    let choices: Vec<Vec<usize>> = match numbers.len() {
        count @ ..=COUNTERS_MAX => {
            (1..1 << count).map(|set| (0..count).filter(|at| set >> at & 1 == 1).collect()).collect()
        }
        count => (0..count).map(|at| vec![at]).collect(),
    };
    for counters in choices {
        let mut rest = text.clone();
        counters.iter().rev().for_each(|at| rest.replace_range(numbers[*at].0.clone(), ""));
        patterns.insert((height(line), rest, counters.iter().map(|at| numbers[*at].1).collect()));
    }
    // Beside a page number in a corner, the title of the current section may change.
    for corner in [line.cells.first(), line.cells.last()].into_iter().flatten() {
        let digits = corner.text.split(" / ").next().unwrap_or_default();
        patterns.extend(offset(digits).map(|offset| (height(line), String::new(), vec![offset])));
    }
    patterns.insert((height(line), text, Vec::new()));
    patterns
}

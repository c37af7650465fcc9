//! Puts the lines of a page into reading order. Their positions decide, and the order of drawing settles what these leave open.

use super::frames;
use super::lines::{Line, runs_leftwards};
use super::rules::Rules;

/// A page with more blocks is a map or a drawing, and keeps its order.
const BLOCKS_MAX: usize = 1500;
/// Lines of one block are at most this many font sizes apart.
const LINE_DISTANCE_MAX: f64 = 2.2;
/// A cell of a table is wrapped into at most this many lines.
const CELL_LINES_MAX: usize = 6;

/// Lines that are drawn one below the other.
struct Block {
    lines: Vec<Line>,
    left: f64,
    right: f64,
    top: f64,
    bottom: f64,
    is_prose: bool,
    /// The large brackets and the limits of a formula have none, and stay where they are drawn.
    has_words: bool,
    /// Whether it is a column of amounts, or has them in its rows.
    is_column: bool,
    has_rows: bool,
}

impl Block {
    fn new(lines: Vec<Line>) -> Block {
        let most = |test: fn(&Line) -> bool| 2 * lines.iter().filter(|line| test(line)).count() >= lines.len();
        let least = |of: fn(&Line) -> f64| lines.iter().map(of).fold(f64::MAX, f64::min);
        let is_prose = lines[0].table.is_some() || (lines.len() > 1 && most(Line::is_prose));
        Block {
            left: least(Line::left),
            right: -least(|line| -line.right()),
            top: least(|line| line.y - 0.7 * line.size),
            bottom: -least(|line| -line.y),
            is_prose,
            has_words: is_prose || lines.iter().any(|line| line.text().matches(char::is_alphanumeric).count() > 3),
            is_column: most(|line| line.cells.len() == 1 && line.cells[0].is_value()),
            has_rows: most(|line| line.values() > 0),
            lines,
        }
    }

    fn shares_columns(&self, other: &Block) -> bool {
        self.lines[0].angle == other.lines[0].angle && self.left < other.right && other.left < self.right
    }

    fn shares_rows(&self, other: &Block) -> bool {
        self.lines[0].angle == other.lines[0].angle && self.top < other.bottom && other.top < self.bottom
    }

    /// Returns whether both may be parts of one table. `is_next` says that the other is drawn right after this one.
    fn may_join(&self, other: &Block, is_next: bool) -> bool {
        let (short, long) = if self.lines.len() < other.lines.len() { (self, other) } else { (other, self) };
        let is_small = short.lines.len() <= CELL_LINES_MAX;
        let is_level = |line: &Line| long.lines.iter().any(|other| (line.y - other.y).abs() < 0.15 * line.size);
        let is_header = |above: &Block, below: &Block| {
            let is_near = (0.0..4.0 * above.lines[0].size).contains(&(below.top - above.bottom));
            is_near && (below.has_rows || below.is_column) && above.lines.len() <= CELL_LINES_MAX
        };
        match (self.shares_rows(other), self.shares_columns(other)) {
            _ if self.is_prose || other.is_prose => false,
            (true, _) if self.lines[0].frame != other.lines[0].frame => false,
            (true, true) => true,
            (true, false) => {
                (is_next && is_small)
                    || ((self.is_column || other.is_column)
                        && 2 * short.lines.iter().filter(|line| is_level(line)).count() > short.lines.len())
            }
            (false, true) => is_header(self, other) || is_header(other, self),
            (false, false) => false,
        }
    }
}

pub(super) fn arranged(mut lines: Vec<Line>, rules: &Rules) -> Vec<Line> {
    frames::mark(&mut lines, rules);
    let mut runs: Vec<Vec<Line>> = Vec::new();
    for line in lines {
        let run = match line.frame {
            Some(_) => runs.iter_mut().rfind(|run| run[0].frame == line.frame),
            None => runs.last_mut().filter(|run| run.last().is_some_and(|above| is_followed_by(above, &line))),
        };
        match run {
            Some(run) => run.push(line),
            None => runs.push(vec![line]),
        }
    }
    let runs: Vec<Vec<Line>> =
        runs.into_iter().map(|run| if run[0].frame.is_some() { rows(run) } else { run }).collect();
    if runs.len() > BLOCKS_MAX {
        return runs.into_iter().flatten().collect();
    }
    sorted(with_tables(runs.into_iter().map(Block::new).collect())).flat_map(|block| block.lines).collect()
}

fn is_followed_by(above: &Line, line: &Line) -> bool {
    above.angle == line.angle
        && (0.0..LINE_DISTANCE_MAX * line.size.min(above.size)).contains(&(line.y - above.y))
        && line.left() < above.right()
        && above.left() < line.right()
        && (above.values() > 0) == (line.values() > 0)
        && above.table.is_none()
        && line.table.is_none()
        && above.frame.is_none()
}

/// Makes one block of each table with amounts that is drawn by columns or by cells.
fn with_tables(blocks: Vec<Block>) -> Vec<Block> {
    let mut group: Vec<usize> = (0..blocks.len()).collect();
    for later in 0..blocks.len() {
        for earlier in 0..later {
            if group[earlier] != group[later] && blocks[earlier].may_join(&blocks[later], earlier + 1 == later) {
                let (kept, gone) = (group[earlier].min(group[later]), group[earlier].max(group[later]));
                group.iter_mut().filter(|one| **one == gone).for_each(|one| *one = kept);
            }
        }
    }
    let mut members: Vec<Vec<(usize, Block)>> = blocks.iter().map(|_| Vec::new()).collect();
    blocks.into_iter().enumerate().for_each(|(at, block)| members[group[at]].push((at, block)));
    let mut joined = Vec::new();
    for blocks in members {
        let cells = || blocks.iter().flat_map(|(_, block)| &block.lines).flat_map(|line| &line.cells);
        let values = cells().filter(|cell| cell.is_value()).count();
        match blocks.first() {
            Some((at, _)) if blocks.len() > 1 && values > 1 && 5 * values >= cells().count() => {
                joined.push((*at, Block::new(rows(blocks.into_iter().flat_map(|(_, block)| block.lines).collect()))));
            }
            _ => joined.extend(blocks),
        }
    }
    joined.sort_by_key(|(at, _)| *at);
    joined.into_iter().map(|(_, block)| block).collect()
}

/// Joins the lines that stand at the same height.
fn rows(mut lines: Vec<Line>) -> Vec<Line> {
    lines.sort_by(|a, b| a.y.total_cmp(&b.y));
    lines.dedup_by(|next, row| {
        let is_level = next.y - row.y < 0.35 * next.size.max(row.size);
        if is_level {
            row.cells.append(&mut next.cells);
            (row.weight, row.pitch) = (row.weight.min(next.weight), row.pitch.and(next.pitch));
        }
        is_level
    });
    lines.iter_mut().for_each(Line::tidy);
    lines
}

/// A block waits for those above it and for those beside it on the side where reading begins.
fn sorted(blocks: Vec<Block>) -> impl Iterator<Item = Block> {
    let cells = || blocks.iter().flat_map(|block| &block.lines).flat_map(|line| &line.cells);
    let is_leftwards = 2 * cells().filter(|cell| cell.text.contains(runs_leftwards)).count() > cells().count();
    let precedes = move |a: &Block, b: &Block| match a.shares_columns(b) {
        true => a.has_words && a.bottom <= b.top,
        false => a.shares_rows(b) && (a.left < b.left) != is_leftwards && a.is_prose && b.is_prose,
    };
    let mut waits: Vec<usize> = blocks.iter().map(|b| blocks.iter().filter(|a| precedes(a, b)).count()).collect();
    let mut blocks: Vec<Option<Block>> = blocks.into_iter().map(Some).collect();
    std::iter::from_fn(move || {
        let next = (0..blocks.len()).filter(|at| blocks[*at].is_some()).min_by_key(|at| waits[*at] > 0)?;
        let block = blocks[next].take()?;
        for (other, waits) in blocks.iter().zip(&mut waits) {
            *waits -= usize::from(other.as_ref().is_some_and(|other| precedes(&block, other)));
        }
        Some(block)
    })
}

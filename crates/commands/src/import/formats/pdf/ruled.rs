//! Reads the tables whose cells are drawn with lines.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use hayro_interpret::kurbo::{Point, Vec2};

use super::glyphs::{CLIPPED, Glyph};
use super::lines::{self, Line, Table};
use super::paragraphs::append;
use super::rules::{Lattice, Rules};
use crate::import::formats::grid::{Cell, are_labels, is_number};

/// A box with more glyphs is a part of the page's layout.
const CELL_GLYPHS_MAX: usize = 2000;

/// Returns the lines of a page. Each table is one of them, and stands where its first word is drawn.
pub(super) fn lines_and_tables(glyphs: &[Glyph], rules: &Rules) -> Vec<Line> {
    let is_same_word = |a: &Glyph, b: &Glyph| {
        a.angle == b.angle && (a.y - b.y).abs().max((b.x - a.end).abs()) < 0.1 * a.size && !a.text.ends_with(' ')
    };
    let words: Vec<&[Glyph]> = glyphs.chunk_by(is_same_word).collect();
    let middles: Vec<Point> = words.iter().map(|word| middle(word)).collect();
    let (mut is_taken, mut tables) = (vec![false; words.len()], BTreeMap::new());
    for lattice in rules.lattices() {
        let free = (0..words.len()).filter(|at| !is_taken[*at] && words[*at][0].angle < CLIPPED / 2);
        let inside: Vec<(usize, usize)> = free.filter_map(|at| Some((at, lattice.cell_at(middles[at])?))).collect();
        let mut cells = BTreeMap::<usize, Vec<Glyph>>::new();
        inside.iter().for_each(|(at, cell)| cells.entry(*cell).or_default().extend_from_slice(words[*at]));
        if let Some(table) = table(&lattice, &cells) {
            tables.insert(inside[0].0, table);
            inside.iter().for_each(|(at, _)| is_taken[*at] = true);
        }
    }
    let (mut lines, mut loose) = (Vec::new(), Vec::new());
    for (at, word) in words.into_iter().enumerate() {
        if let Some(table) = tables.remove(&at) {
            lines.extend(lines::of_page(&std::mem::take(&mut loose)).into_iter().chain([table]));
        } else if !is_taken[at] {
            loose.extend_from_slice(word);
        }
    }
    lines.extend(lines::of_page(&loose));
    lines
}

/// The middle of a word on the upright page.
fn middle(word: &[Glyph]) -> Point {
    let (first, last) = (&word[0], word.iter().rfind(|glyph| glyph.text != " ").unwrap_or(&word[0]));
    let along = Vec2::from_angle(f64::from(first.angle).to_radians());
    (along * first.x.midpoint(last.end) + Vec2::new(-along.y, along.x) * (first.y - 0.3 * first.size)).to_point()
}

/// Returns `None` if the lattice is a drawing or a frame, or if it lacks the lines between some columns.
fn table(lattice: &Lattice, glyphs: &BTreeMap<usize, Vec<Glyph>>) -> Option<Line> {
    let (upright, all) = (glyphs.values().flatten().filter(|glyph| glyph.angle == 0), glyphs.values().flatten());
    if 2 * upright.count() <= all.count() || glyphs.values().any(|cell| cell.len() > CELL_GLYPHS_MAX) {
        return None;
    }
    let mut cells: BTreeMap<usize, Vec<Line>> = glyphs.iter().map(|(at, cell)| (*at, lines::of_page(cell))).collect();
    cells.retain(|_, lines| !lines.is_empty());
    // Justified text has wide gaps too, but not in its last line.
    let has_columns = |lines: &&Vec<Line>| {
        let parts = |line: &Line| line.cells.iter().filter(|part| part.text.contains(char::is_alphanumeric)).count();
        lines.last().is_some_and(|last| parts(last) > 1)
            || 4 * lines.iter().filter(|line| parts(line) > 1).count() > 3 * lines.len()
    };
    let is_sparse = 10 * cells.len() < lattice.owners.iter().collect::<HashSet<_>>().len();
    if is_sparse || 4 * cells.values().filter(has_columns).count() > cells.len() {
        return None;
    }

    let mut columns: BTreeSet<usize> = cells.keys().map(|slot| slot % lattice.width()).collect();
    // A column that is empty here may have text on another page.
    columns.extend((0..lattice.width()).filter(|column| lattice.is_column(*column)));
    let (mut rows, mut seen) = (Vec::new(), HashSet::new());
    for slots in lattice.owners.chunks(lattice.width()) {
        let owners: Vec<usize> = columns.iter().map(|column| slots[*column]).collect();
        let cell = |same: &[usize]| {
            let is_new = seen.insert(same[0]);
            let lines = cells.get(&same[0]).filter(|_| is_new).map_or(&[][..], Vec::as_slice);
            (Cell { columns: same.len(), is_continued: !is_new, ..Cell::new("") }, lines)
        };
        rows.extend(filled(&owners.chunk_by(|a, b| a == b).map(cell).collect::<Vec<_>>()));
    }
    let is_wide = |row: &&Vec<Cell>| row.iter().filter(|cell| !cell.text.is_empty()).count() > 1;
    rows.iter().filter(is_wide).nth(1)?;

    // A small box at the edge of the page may be a running header, which is recognized by its lines of text.
    let first = cells.values().flatten().next()?;
    if rows.len() <= 3 && columns.len() <= 3 && cells.values().flatten().all(|line| line.is_near_edge) {
        return None;
    }
    let (x, end) = cells
        .values()
        .flatten()
        .fold((f64::MAX, f64::MIN), |(x, end), line| (x.min(line.left()), end.max(line.right())));
    // A first row with amounts is data, unless it is bolder than the end of the table.
    let has_amounts = rows[0].iter().skip(1).any(|cell| is_number(&cell.text))
        && !are_labels(rows[0].iter().map(|cell| cell.text.as_str()).filter(|text| !text.is_empty()));
    let is_bold = cells.values().flatten().next_back().is_some_and(|last| first.is_bolder_than(last.weight));
    let table = Table { rows, header: has_amounts.then_some(usize::from(is_bold)) };
    Some(Line {
        cells: vec![lines::Cell { x, end, ..lines::Cell::default() }],
        is_near_edge: false,
        table: Some(table),
        ..*first
    })
}

/// Puts their text into the cells of a row. If they hold columns of values without lines between them, that gives several rows.
fn filled(cells: &[(Cell, &[Line])]) -> Vec<Vec<Cell>> {
    let heights: Vec<usize> = cells.iter().map(|(_, lines)| lines.len()).filter(|height| *height > 0).collect();
    let has_values = cells.iter().any(|(_, lines)| lines.iter().filter(|line| is_number(&line.text())).count() > 1);
    let is_even = heights.iter().all(|height| *height > 3 && *height == heights[0]);
    let is_unruled = heights.iter().filter(|height| **height > 1).count() > 1 && (has_values || is_even);

    let mut lines: Vec<(usize, &Line)> =
        cells.iter().enumerate().flat_map(|(at, (_, lines))| lines.iter().map(move |line| (at, line))).collect();
    if is_unruled {
        lines.sort_by(|a, b| a.1.y.total_cmp(&b.1.y));
    }
    let row = |lines: &[(usize, &Line)]| {
        let mut row: Vec<Cell> = cells.iter().map(|(cell, _)| cell.clone()).collect();
        lines.iter().for_each(|(at, line)| append(&mut row[*at].text, &line.text()));
        row
    };
    lines.chunk_by(|a, b| !is_unruled || b.1.y - a.1.y < 0.5 * a.1.size).map(row).collect()
}

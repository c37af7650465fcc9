//! Collects the rows of a table. RTF has no columns: each row says where its own cells end.

use std::mem;

use crate::import::formats::grid::{Cell, Grid};
use crate::import::input::Item;

#[derive(Clone, Copy, Default)]
struct Shape {
    right: i64,
    joins_left: bool,
    joins_above: bool,
}

/// A row without a definition of its own has that of the row before.
#[derive(Clone, Default)]
struct Definition {
    is_header: bool,
    shapes: Vec<Shape>,
}

#[derive(Default)]
pub(super) struct OpenTable {
    rows: Vec<(Definition, Vec<String>)>,
    definition: Definition,
    next_shape: Shape,
    pub(super) cells: Vec<String>,
    /// The footnotes of its cells, which follow the table.
    pub(super) asides: Vec<Item>,
}

impl OpenTable {
    /// Takes a control word of a row's definition.
    pub(super) fn define(&mut self, word: &str, number: Option<i32>) {
        match word {
            "trowd" => (self.definition, self.next_shape) = Default::default(),
            "trhdr" => self.definition.is_header = true,
            "clmrg" => self.next_shape.joins_left = true,
            "clvmrg" => self.next_shape.joins_above = true,
            _ => {
                let shape = Shape { right: number.unwrap_or(0).into(), ..mem::take(&mut self.next_shape) };
                self.definition.shapes.push(shape);
            }
        }
    }

    pub(super) fn end_row(&mut self) {
        if !self.cells.is_empty() {
            let shapes = self.definition.shapes.iter().take(self.cells.len()).copied().collect();
            self.rows.push((Definition { shapes, ..self.definition }, mem::take(&mut self.cells)));
        }
    }

    /// The row with the most cells gives the columns. A cell of another row spans those whose middles it covers.
    pub(super) fn finish(&mut self) -> Vec<Item> {
        self.end_row();
        let fullest = self.rows.iter().map(|(row, _)| &row.shapes[..]).max_by_key(|shapes| shapes.len());
        let middles: Vec<i64> =
            fullest.unwrap_or_default().windows(2).map(|pair| pair[0].right.midpoint(pair[1].right)).collect();
        let mut grid = Grid::default();
        for (Definition { is_header, shapes }, texts) in self.rows.drain(..) {
            let (mut cells, mut column) = (Vec::<Cell>::new(), 0);
            for (at, text) in texts.into_iter().enumerate() {
                let shape = shapes.get(at).filter(|_| shapes.len() <= middles.len());
                let end = shape.map_or(0, |shape| 1 + middles.partition_point(|middle| *middle < shape.right));
                let (columns, shape) = (end.saturating_sub(column).max(1), shapes.get(at).copied().unwrap_or_default());
                column += columns;
                match cells.last_mut() {
                    Some(left) if shape.joins_left && text.trim().is_empty() => left.columns += columns,
                    _ => cells.push(Cell { columns, is_continued: shape.joins_above, ..Cell::new(text) }),
                }
            }
            grid.push(0, is_header, cells);
        }
        grid.finish().into_iter().map(|(_, item)| item).chain(self.asides.drain(..)).collect()
    }
}

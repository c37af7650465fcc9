//! Puts the cells of a table into their columns, and finds its caption and its header. All readers build their tables here.

mod header;

use crate::import::input::{Block, Item};
use crate::import::table::{self, CAPTION_CHARS_MAX, Head};

pub(super) const COLUMN_SPAN_MAX: usize = 256;
/// A longer text is not repeated in the rows or columns that its cell spans, and is not guessed to be a header.
const LABEL_CHARS_MAX: usize = 200;
const HEADER_BYTES_MAX: usize = 32 << 10;
/// Cells that span rows may add this many bytes to a table, and more in proportion to the cells that the file really has.
const ADDED_BYTES_FREE: usize = 16 << 10;
const ADDED_BYTES_PER_BYTE: usize = 16;

#[derive(Clone)]
pub(super) struct Cell {
    pub(super) text: String,
    /// How many columns and rows it spans. The reader leaves out the cells that it covers.
    pub(super) columns: usize,
    pub(super) rows: usize,
    /// Whether it is merged with the cell above. Some formats say this instead of a number of rows.
    pub(super) is_continued: bool,
}

impl Cell {
    pub(super) fn new(text: impl Into<String>) -> Cell {
        Cell { text: text.into(), columns: 1, rows: 1, is_continued: false }
    }

    /// The text that is repeated where the cell spans other rows or columns.
    fn label(&self) -> &str {
        if self.text.chars().nth(LABEL_CHARS_MAX).is_none() { &self.text } else { "" }
    }
}

struct Row {
    /// The reader's number for its place.
    at: u64,
    is_header: bool,
    /// The cells with their first columns. Empty ones are kept only if they span rows.
    cells: Vec<(usize, Cell)>,
}

impl Row {
    /// The cells whose text begins in this row.
    fn own(&self) -> impl Iterator<Item = &(usize, Cell)> {
        self.cells.iter().filter(|(_, cell)| !cell.is_continued && !cell.text.is_empty())
    }

    fn is_wide(&self) -> bool {
        self.own().nth(1).is_some()
    }

    fn has_numbers(&self) -> bool {
        self.own().any(|(_, cell)| is_number(&cell.text))
    }

    fn has_labels(&self) -> bool {
        are_labels(self.own().map(|(_, cell)| cell.text.as_str()))
    }

    fn covers(&self, column: usize) -> bool {
        let before = &self.cells[..self.cells.partition_point(|(first, _)| *first <= column)];
        before.last().is_some_and(|(first, cell)| column < first + cell.columns)
    }

    /// A header is repeated over each of its columns, and another cell in each of its rows.
    fn texts(&self, is_header: bool) -> Vec<&str> {
        let mut texts = Vec::new();
        for (column, cell) in self.cells.iter().filter(|(_, cell)| !(is_header && cell.is_continued)) {
            texts.resize(texts.len().max(*column), "");
            texts.push(cell.text.as_str());
            texts.extend(std::iter::repeat_n(cell.label(), if is_header { cell.columns - 1 } else { 0 }));
        }
        texts
    }

    fn line(&self, is_header: bool, width: usize) -> String {
        table::line(&self.texts(is_header).iter().take(width).map(|text| text.replace('|', "\\|")).collect::<Vec<_>>())
    }

    fn paragraph(&self) -> (u64, Item) {
        (self.at, Item::paragraph(table::line(&self.texts(false))))
    }
}

#[derive(Default)]
pub(super) struct Grid {
    pub(super) caption: String,
    /// Whether the file says that the first row is not a header.
    pub(super) lacks_header: bool,
    /// Whether the marked rows are the whole header, so that nothing is guessed.
    pub(super) is_header_exact: bool,
    rows: Vec<Row>,
    own_bytes: usize,
    added_bytes: usize,
    /// The first row that a cell above it could not be added to.
    overflow: Option<u64>,
}

impl Grid {
    /// Adds a row. `is_header` is whether the file marks it as a header.
    pub(super) fn push(&mut self, at: u64, is_header: bool, cells: impl IntoIterator<Item = Cell>) {
        let above = self.rows.last().map_or(&[][..], |row| &row.cells);
        let continued = |cell: &Cell| Cell {
            text: cell.label().to_owned(),
            columns: cell.columns,
            rows: cell.rows.saturating_sub(1),
            is_continued: true,
        };
        let may_add = self.added_bytes <= ADDED_BYTES_FREE + ADDED_BYTES_PER_BYTE * self.own_bytes;
        if !may_add {
            self.overflow.get_or_insert(at);
        }
        let mut hanging = above.iter().filter(|(_, cell)| may_add && cell.rows > 1).peekable();
        let (mut row, mut column) = (Vec::new(), 0);
        for mut cell in cells {
            while let Some((first, cell)) = hanging.next_if(|(first, _)| *first <= column) {
                row.push((*first, continued(cell)));
                column = column.max(first + cell.columns);
            }
            cell.text = cell.text.trim().to_owned();
            cell.columns = cell.columns.clamp(1, COLUMN_SPAN_MAX);
            cell.is_continued &= cell.text.is_empty();
            self.own_bytes += cell.text.len() + 16;
            if cell.is_continued
                && may_add
                && let Ok(index) = above.binary_search_by_key(&column, |(first, _)| *first)
            {
                above[index].1.label().clone_into(&mut cell.text);
            }
            let next = column + cell.columns;
            row.extend((!cell.text.is_empty() || cell.rows > 1).then_some((column, cell)));
            column = next;
        }
        row.extend(hanging.map(|(first, cell)| (*first, continued(cell))));
        let added = row.iter().filter(|(_, cell)| cell.is_continued);
        self.added_bytes +=
            added.map(|(_, cell)| size_of::<Cell>() + cell.text.len() + 2 * cell.columns).sum::<usize>();
        self.rows.push(Row { at, is_header, cells: row });
    }

    /// Ends the cells that would span the next row.
    pub(super) fn end_spans(&mut self) {
        self.rows.last_mut().into_iter().flat_map(|row| &mut row.cells).for_each(|(_, cell)| cell.rows = 1);
    }

    /// Whether a table at the top of the next page has more rows of this one, and no header of its own.
    pub(super) fn is_continued_by(&self, next: &Grid) -> bool {
        let Some(first) = next.rows.first() else { return false };
        let is_repeated = self.rows.iter().take(header::ROWS_MAX).any(|row| row.texts(false) == first.texts(false));
        let is_like_last = first.has_numbers() || !self.rows.last().is_some_and(Row::has_numbers);
        let has_header = if next.is_header_exact { first.is_header } else { !is_like_last };
        width(&self.rows) == width(&next.rows) && !is_repeated && !has_header
    }

    pub(super) fn append(&mut self, next: Grid) {
        self.rows.extend(next.rows);
    }

    /// Returns the items with the numbers of their places. A single row, or a single column without a header, gives paragraphs.
    pub(super) fn finish(self) -> Vec<(u64, Item)> {
        const OVERFLOW: &str = "too many cells of a table are merged, so its columns may be out of line from here on";
        let Grid { caption, lacks_header, is_header_exact, mut rows, overflow, .. } = self;
        let mut items = Vec::from_iter(overflow.map(|at| (at, Item::Note(OVERFLOW.to_owned()))));
        let start = rows.first().map_or(0, |row| row.at);
        rows.retain(|row| row.own().next().is_some());
        let titles = if is_header_exact { 0 } else { header::title_count(&rows) };
        if rows.len() - titles < 2 || (header::marked_count(&rows) == 0 && !rows.iter().any(Row::is_wide)) {
            items.extend((!caption.is_empty()).then(|| (start, Item::paragraph(caption))));
            items.extend(rows.iter().map(Row::paragraph));
            return items;
        }

        // The titles nearest to the table join its caption.
        let mut chars = 0;
        let fits = |row: &&Row| {
            chars += row.own().map(|(_, cell)| cell.text.chars().count()).sum::<usize>();
            chars <= CAPTION_CHARS_MAX
        };
        let notes = titles - rows[..titles].iter().rev().take_while(fits).count();
        items.extend(rows[..notes].iter().map(Row::paragraph));
        let own_titles = rows[notes..titles].iter().flat_map(Row::own).map(|(_, cell)| table::line(&[&cell.text]));
        let caption = [caption].into_iter().chain(own_titles).collect::<Vec<_>>().join("\n").trim().to_owned();

        let is_data = titles > 0 && rows[titles - 1].is_header && !header::may_follow_marked_title(&rows[titles]);
        let count = match is_header_exact {
            true => header::marked_count(&rows),
            false => header::row_count(&rows[titles..], !lacks_header && !is_data),
        };
        let width = width(&rows);
        let mut header: Vec<String> = rows[titles..][..count].iter().map(|row| row.line(true, width)).collect();
        if header.iter().map(String::len).sum::<usize>() > HEADER_BYTES_MAX {
            header.clear();
        }
        let body = titles + header.len();
        items.push((rows[notes].at, Item::Block(Block::Table(Head { caption, rows: header }))));
        items.extend(rows.into_iter().skip(body).map(|row| (row.at, Item::Block(Block::Row(row.line(false, width))))));
        items
    }
}

/// The number of columns up to the last in which a cell begins.
fn width(rows: &[Row]) -> usize {
    rows.iter().filter_map(|row| row.cells.last()).map(|(column, _)| column + 1).max().unwrap_or(0)
}

/// Whether the texts of a row could name columns: less than a third of them are numbers, or these are a series.
pub(super) fn are_labels<'a>(texts: impl Iterator<Item = &'a str>) -> bool {
    let (numbers, words): (Vec<&str>, Vec<&str>) = texts.partition(|text| is_number(text));
    numbers.is_empty() || 2 * numbers.len() < words.len() || is_series(&numbers)
}

/// Whether numbers rise by a fixed step or factor, as in 1, 2, 4. They may start again for each group of columns.
pub(super) fn is_series(numbers: &[&str]) -> bool {
    let Ok(numbers) =
        numbers.iter().map(|text| text.parse().map(|number: u32| u64::from(number))).collect::<Result<Vec<_>, _>>()
    else {
        return false;
    };
    let is_regular = |three: &[u64]| three[0] + three[2] == 2 * three[1] || three[0] * three[2] == three[1] * three[1];
    !numbers.is_empty() && numbers.chunk_by(|a, b| a < b).all(|run| run.len() > 2 && run.windows(3).all(is_regular))
}

/// Whether a cell holds an amount. A year does not count, because headers often are years.
pub(super) fn is_number(text: &str) -> bool {
    let is_year = |part: &str| part.len() == 4 && part.parse().is_ok_and(|year: u16| (1900..2100).contains(&year));
    text.contains(|c: char| c.is_ascii_digit())
        && (!text.contains(char::is_alphabetic) || text.parse::<f64>().is_ok())
        && !text.split(['-', '–', '/']).any(is_year)
}

//! Decides which of the first rows of a table are titles, and which are its header.

use super::{Cell, Row, is_number};

pub(super) const ROWS_MAX: usize = 8;
/// The row that names each column is looked for among this many.
const SEARCHED_ROWS_MAX: usize = 6;
/// The merged cells of a form look like a deep header, so a deeper one needs numbers below it.
const ROWS_WITHOUT_NUMBERS_MAX: usize = 4;

/// Counts the first rows that have only one text. The last of them is a header instead if it stands over the later columns.
pub(super) fn title_count(rows: &[Row]) -> usize {
    let count = rows.iter().position(Row::is_wide).unwrap_or(0);
    let first_column = |row: &Row| row.cells.first().map(|(column, _)| *column);
    let left = rows[count..].iter().filter_map(first_column).min();
    count - usize::from(rows[..count].last().is_some_and(|last| first_column(last) > left && is_short(last)))
}

/// Counts the first rows that the file marks as a header. Marks on all rows, or on very many, mean nothing.
pub(super) fn marked_count(rows: &[Row]) -> usize {
    let count = rows.iter().take_while(|row| row.is_header).count();
    if count < rows.len() && count <= ROWS_MAX { count } else { 0 }
}

/// Counts the header rows among the rows below the titles, of which there must be at least two.
pub(super) fn row_count(rows: &[Row], may_guess: bool) -> usize {
    let marked = marked_count(rows);
    if marked == 0 && !(may_guess && may_be_header(&rows[0])) {
        return 0;
    }
    let end = ROWS_MAX.min(rows.len() - 1);
    let mut count = marked.max(1);
    // Sparse rows name groups of columns, so the header reaches down to the row that names each column.
    let names_columns = |at: &usize| {
        let (row, widest) = (&rows[*at], rows[..*at].iter().map(|row| row.own().count()).max().unwrap_or(0));
        let is_unnamed = |(column, _): &&(usize, Cell)| !rows[..*at].iter().any(|row| row.covers(*column));
        // Merged cells that the file marks as the header may be all the header there is.
        let is_open = marked == 0 || row.own().filter(is_unnamed).count() > 1;
        let is_wider = row.own().count() > (widest + 1).max(widest * 3 / 2);
        is_open && is_wider && is_short(row) && row.has_labels()
    };
    if let Some(at) = (count..end.min(SEARCHED_ROWS_MAX)).rfind(names_columns) {
        count = at + 1;
    }
    let has_numbers = rows.iter().take(2 * ROWS_MAX).any(Row::has_numbers);
    let end = if has_numbers { end } else { end.min(ROWS_WITHOUT_NUMBERS_MAX) };
    while count < end && continues_header(rows, count, marked == 0) {
        count += 1;
    }
    count
}

/// A marked title may be all the header that a table has. Two columns below it are often terms with their explanations.
pub(super) fn may_follow_marked_title(row: &Row) -> bool {
    row.has_labels() && (row.own().count() > 2 || row.own().all(|(_, cell)| cell.text.split_whitespace().count() <= 3))
}

/// Whether most texts of a row are short enough for a header.
fn is_short(row: &Row) -> bool {
    2 * row.own().filter(|(_, cell)| cell.label().is_empty()).count() < row.own().count()
}

fn may_be_header(row: &Row) -> bool {
    is_short(row) && !(row.covers(0) && row.own().all(|(_, cell)| is_number(&cell.text)))
}

/// Whether the row after `count` header rows is one too, because it subdivides their cells or fills their gaps.
fn continues_header(rows: &[Row], count: usize, is_guessed: bool) -> bool {
    let (header, last, next) = (&rows[..count], &rows[count - 1], &rows[count]);
    let divides = |(first, cell): &(usize, Cell)| {
        let before = |end: usize| next.cells.partition_point(|(column, _)| *column < end);
        before(first + cell.columns) - before(*first) > 1
    };
    let is_tied = next.cells.iter().any(|(_, cell)| cell.is_continued);
    let numbers = rows[count + 1..].iter().take(3).find(|row| row.has_numbers());
    let first_column = |row: &Row| row.own().next().map(|(column, _)| *column);
    let is_indented = first_column(next) > first_column(numbers.unwrap_or(&rows[count + 1]));
    let fills_gap = next.own().any(|(column, _)| *column > 0 && !header.iter().any(|row| row.covers(*column)));
    let is_header = match (last.own().any(divides), next.has_numbers()) {
        _ if next.is_wide() && marked_count(&rows[count..]) > 0 && !rows[0].is_header => true,
        (true, true) => is_tied || is_indented,
        (true, false) => is_guessed || is_tied || is_indented || numbers.is_some(),
        (false, true) => false,
        (false, false) => {
            is_tied || (is_guessed && (!last.is_wide() || (numbers.is_some() && (fills_gap || is_indented))))
        }
    };
    is_header && next.own().all(|(_, cell)| !cell.label().is_empty())
}

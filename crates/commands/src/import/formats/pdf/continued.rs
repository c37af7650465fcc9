//! Gives a table its header again where it goes on after a page break and a few lines of text, such as "Table 2 (continued)".

use super::lines::Table;
use super::paragraphs::Paragraph;
use crate::import::table::is_caption;

/// At most this many short paragraphs stand between a continued table and the edge of each page.
const PARAGRAPHS_MAX: usize = 3;
const PARAGRAPH_BYTES_MAX: usize = 200;

/// Returns the table that the next page may continue.
pub(super) fn last_table(page: &[Paragraph]) -> Option<&Table> {
    page.iter().nth_back(outer_table(page.iter().rev())?)?.table.as_ref()
}

pub(super) fn repeat_headers(pages: &mut [Vec<Paragraph>]) {
    for at in 1..pages.len() {
        let ([.., earlier], [page, ..]) = pages.split_at_mut(at) else { continue };
        let Some((above, first)) = last_table(earlier).zip(outer_table(page.iter())) else { continue };
        let has_own_title =
            page[..first].iter().any(|one| (is_caption(&one.text) || one.look.is_some()) && !says_continued(&one.text));
        // Without any text in between, both parts become one table.
        let is_apart = first > 0 || earlier.last().is_some_and(|last| last.table.is_none());
        if let Some(table) = page[first].table.as_mut().filter(|_| is_apart && !has_own_title)
            && let (Some(0), Some(count)) = (table.header, above.header)
            && table.width() == above.width()
        {
            table.rows.splice(..0, above.rows[..count].iter().cloned());
            table.header = Some(count);
        }
    }
}

fn says_continued(text: &str) -> bool {
    let is_word = |word: &str| matches!(word, "cont" | "contd" | "continued" | "continuation");
    text.to_lowercase().split(|c: char| !c.is_alphabetic()).any(is_word)
}

/// Returns the position of the first table, unless there is much text before it.
fn outer_table<'a>(paragraphs: impl Iterator<Item = &'a Paragraph>) -> Option<usize> {
    let mut short = paragraphs.take(PARAGRAPHS_MAX + 1).take_while(|one| one.text.len() <= PARAGRAPH_BYTES_MAX);
    short.position(|one| one.table.is_some())
}

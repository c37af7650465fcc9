//! Joins lines into paragraphs, and undoes hyphenation and page breaks.

use super::headings::{Look, Usual};
use super::lines::{Line, Table, is_unspaced};
use super::rules::Rules;
use super::tables;

/// Lines that are more font sizes apart belong to different paragraphs.
const LINE_DISTANCE_MAX: f64 = 1.5;
/// Text at the top of a page may be a title up to this length.
const TITLE_BYTES_MAX: usize = 200;
const SENTENCE_ENDS: [char; 5] = ['.', '!', '?', ':', '。'];
const INDENT_MAX: usize = 80;

pub(super) struct Paragraph {
    pub(super) text: String,
    pub(super) size: f64,
    /// How it stands out from the usual text, if it does.
    pub(super) look: Option<Look>,
    /// Where its lines begin, as long as all of them are monospaced.
    code_margin: Option<f64>,
    /// Whether its last line is a row of a table.
    pub(super) ends_with_row: bool,
    /// The table that it stands for. It has no text then.
    pub(super) table: Option<Table>,
}

/// `open_width` is the number of columns of the table with which the page before ended.
pub(super) fn of_page(
    (lines, rules): (&[Line], &Rules),
    usual: Option<&Usual>,
    open_width: Option<usize>,
    is_bookmarked: impl Fn(&str) -> bool,
) -> Vec<Paragraph> {
    let (mut paragraphs, mut last_y) = (Vec::<Paragraph>::new(), 0.0);
    let mut unruled = tables::find(lines, rules, open_width).into_iter().peekable();
    let near = lines.windows(2).filter(|pair| (pair[1].y - pair[0].y).abs() <= LINE_DISTANCE_MAX * pair[1].size);
    let is_widely_spaced = near.count() * 3 < lines.len();
    let mut table_end = 0;
    for (at, (line, row)) in lines.iter().zip(tables::loose_rows(lines)).enumerate() {
        let distance = (line.y - std::mem::replace(&mut last_y, line.y)) / line.size;
        let found = unruled.next_if(|(range, _)| range.start == at).inspect(|(range, _)| table_end = range.end);
        if let table @ Some(_) = found.map(|(_, table)| table).or_else(|| line.table.clone()) {
            paragraphs.push(Paragraph {
                text: String::new(),
                size: line.size,
                look: None,
                code_margin: None,
                ends_with_row: true,
                table,
            });
            continue;
        } else if at < table_end {
            continue;
        }
        let (ends_with_row, text) = (row.is_some(), row.unwrap_or_else(|| line.text()));
        let (look, code_margin) = (usual.and_then(|usual| usual.look_of(line)), line.pitch.map(|_| line.left()));
        let next = Paragraph { text, size: line.size, look, code_margin, ends_with_row, table: None };
        let is_near = distance.abs() * line.size
            <= LINE_DISTANCE_MAX * if next.ends_with_row { line.size } else { line.first_size };
        let may_continue = distance < if is_widely_spaced { 2.5 } else { LINE_DISTANCE_MAX };
        let Some(open) = paragraphs.last_mut().filter(|open| open.table.is_none()) else {
            paragraphs.push(next);
            continue;
        };
        // A caption in two columns may end in a hyphen above the main text.
        let is_hyphenated = is_hyphenated(&open.text, &next.text) && (is_near || open.has_size_of(&next));
        let is_continued = open.is_continued_by(&next) || (is_near && open.is_interrupted_by(&next));
        let is_heading = (open.size > 1.05 * next.size && is_bookmarked(&open.text))
            || (next.size > 1.05 * open.size && is_bookmarked(&next.text))
            || (open.look != next.look && !is_hyphenated && !is_continued);
        // A sentence also continues in the next column, and in widely spaced lines.
        if is_heading || !(is_near || is_hyphenated || (may_continue && open.text.len() > 40 && is_continued)) {
            paragraphs.push(next);
            continue;
        }
        match open.code_margin.zip(line.pitch) {
            Some((margin, pitch)) if !is_hyphenated => {
                let indent = ((line.left() - margin) / pitch).round() as usize;
                open.text.extend(["\n", &" ".repeat(indent.min(INDENT_MAX)), &next.text]);
            }
            _ if is_near && (open.ends_with_row || next.ends_with_row) && !is_hyphenated => {
                open.text.extend(["\n", &next.text])
            }
            _ => append(&mut open.text, &next.text),
        }
        open.ends_with_row = next.ends_with_row && !is_hyphenated;
        open.look = open.look.filter(|look| Some(*look) == next.look);
        open.code_margin = open.code_margin.filter(|_| next.code_margin.is_some());
    }
    paragraphs
}

impl Paragraph {
    fn has_size_of(&self, other: &Paragraph) -> bool {
        (self.size / other.size - 1.0).abs() < 0.05
    }

    fn is_continued_by(&self, next: &Paragraph) -> bool {
        let is_inner = |c: char| c.is_lowercase() || is_unspaced(c);
        self.may_be_continued_by(next) && next.text.starts_with(is_inner)
    }

    /// Italics may fill most of a line in the middle of a sentence.
    fn is_interrupted_by(&self, next: &Paragraph) -> bool {
        let is_italic = matches!(next.look, Some(Look::Type { is_bold: false, is_upright: false, .. }));
        self.look.is_none() && is_italic && self.text.len() > 40 && self.may_be_continued_by(next)
    }

    fn may_be_continued_by(&self, next: &Paragraph) -> bool {
        let is_open = self.text.ends_with(|c: char| c.is_alphanumeric() || ",、-\u{2010}\u{ad}".contains(c));
        let is_code = self.code_margin.is_some() != next.code_margin.is_some();
        is_open && self.has_size_of(next) && !self.ends_with_row && !next.ends_with_row && !is_code
    }
}

/// Moves the rest of a page's last sentence from the first paragraph of the next page. Footnotes may lie in between.
pub(super) fn complete_sentence(page: &mut [Paragraph], next: &mut Paragraph) {
    let Some(at) = page.iter().rposition(|paragraph| paragraph.size > 0.95 * next.size) else { return };
    let bytes = |part: &[Paragraph]| part.iter().map(|paragraph| paragraph.text.len()).sum::<usize>();
    // The smaller text below the title of a slide is not a footnote.
    if bytes(&page[..=at]) < bytes(&page[at + 1..]).min(TITLE_BYTES_MAX) {
        return;
    }
    let last = &mut page[at];
    let is_end = |at: &usize| {
        next.text[..*at].ends_with('。') || next.text[*at..].chars().next().is_none_or(char::is_whitespace)
    };
    let end = next.text.match_indices(SENTENCE_ENDS).map(|(at, mark)| at + mark.len()).find(is_end);
    // The rest may begin with a name or a number, but a new slide or list also begins that way.
    let is_prose = end.is_some() && last.text.split(' ').count() > 3;
    if last.is_continued_by(next) || (is_prose && last.look == next.look && last.may_be_continued_by(next)) {
        append(&mut last.text, next.text.drain(..end.unwrap_or(next.text.len())).as_str());
    }
}

fn is_hyphenated(text: &str, line: &str) -> bool {
    let stem = text.strip_suffix(['-', '\u{2010}']);
    text.ends_with('\u{ad}')
        || (stem.is_some_and(|stem| stem.ends_with(char::is_lowercase)) && line.starts_with(char::is_lowercase))
}

pub(super) fn append(text: &mut String, line: &str) {
    let is_compound = text.strip_suffix(['-', '–']).is_some_and(|stem| stem.ends_with(char::is_alphanumeric))
        && line.starts_with(char::is_alphanumeric);
    if is_hyphenated(text, line) {
        // The hyphens of a URL or a command-line flag belong to it.
        if !text.rsplit(' ').next().is_some_and(|word| word.contains("://") || word.starts_with("--")) {
            text.pop();
        }
    } else if !(text.is_empty() || is_compound || text.ends_with(is_unspaced) && line.starts_with(is_unspaced)) {
        text.push(' ');
    }
    text.push_str(line);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_breaks_are_undone() {
        let mut text = "an im-".to_owned();
        ["port of", "Non-", "English 東", "京"].iter().for_each(|line| append(&mut text, line));
        assert_eq!(text, "an import of Non-English 東京");
    }
}

//! Joins short paragraphs and divides long ones, so that each passage fits a model.

use unicode_normalization::UnicodeNormalization;

use super::input::Place;
use super::pieces::{count_lines, pieces};
use super::table::{self, Head, Part, Table};

#[derive(Debug, PartialEq)]
pub(super) struct Passage {
    /// Where it begins.
    pub(super) place: Place,
    /// The number of its last line, if its place is a line.
    pub(super) end_line: u64,
    pub(super) heading: String,
    pub(super) text: String,
    /// The text of a record has none.
    pub(super) paragraphs: Vec<Paragraph>,
}

#[derive(Debug, PartialEq)]
pub(super) struct Paragraph {
    /// The line of the passage's text at which it begins, from 0.
    line: u64,
    place: Place,
    table: Option<Table>,
}

impl Passage {
    /// Parts of at most `chars_max` characters, each with its own place.
    pub(super) fn divided(&self, chars_max: usize) -> Vec<Passage> {
        if self.paragraphs.iter().any(|paragraph| paragraph.table.is_some()) {
            return packed(&self.heading, self.parts(), chars_max);
        }
        let part = |(first, text): (u64, &str)| {
            let (place, last) = (self.place_of(first), first + count_lines(text));
            let lines = self.paragraphs.iter().filter(|one| one.line <= last).map(|one| first.max(one.line));
            let paragraphs =
                lines.map(|line| Paragraph { line: line - first, place: self.place_of(line), table: None }).collect();
            let end_line = self.place_of(last).parts().1;
            Passage { place, end_line, heading: self.heading.clone(), text: text.to_owned(), paragraphs }
        };
        pieces(&self.text, chars_max).into_iter().map(part).collect()
    }

    fn place_of(&self, line: u64) -> Place {
        let paragraph = self.paragraphs.iter().rfind(|paragraph| paragraph.line <= line);
        paragraph.map_or(self.place, |paragraph| paragraph.place.after_lines(line - paragraph.line))
    }

    fn parts(&self) -> Vec<Part> {
        let lines: Vec<&str> = self.text.split('\n').collect();
        let ends = self.paragraphs.iter().skip(1).map(|next| next.line as usize).chain([lines.len()]);
        let part = |(Paragraph { line, place, table }, end): (&Paragraph, usize)| match table {
            Some(table) => Part::Table(table.clone()),
            None => Part::Text(*place, lines[*line as usize..end].join("\n")),
        };
        self.paragraphs.iter().zip(ends).map(part).collect()
    }
}

/// Joins paragraphs into as few passages as `chars_max` allows. A divided paragraph continues in a new passage.
fn packed(heading: &str, parts: Vec<Part>, chars_max: usize) -> Vec<Passage> {
    let divided = |part| match part {
        Part::Text(place, text) => table::texts(place, &text, chars_max),
        Part::Table(table) => table.divided(chars_max),
    };
    let mut passages: Vec<Passage> = Vec::new();
    for (at, part) in parts.into_iter().flat_map(|part| divided(part).into_iter().enumerate()) {
        let (place, text, table) = match part {
            Part::Text(place, text) => (Some(place), text, None),
            Part::Table(table) => (table.place(), table.text(), Some(table)),
        };
        let Some(place) = place.filter(|_| !text.is_empty()) else { continue };
        let end_line = place.parts().1 + count_lines(&text);
        match passages.last_mut() {
            Some(open) if at == 0 && open.text.chars().count() + 2 + text.chars().count() <= chars_max => {
                open.paragraphs.push(Paragraph { line: count_lines(&open.text) + 2, place, table });
                open.text.extend(["\n\n", &text]);
                open.end_line = end_line;
            }
            _ => {
                let paragraphs = vec![Paragraph { line: 0, place, table }];
                passages.push(Passage { place, end_line, heading: heading.to_owned(), text, paragraphs });
            }
        }
    }
    passages
}

/// Makes passages of the paragraphs and tables of one document. None goes across a heading or a page.
///
/// Each line of a table counts as a paragraph when the ends of passages are chosen. The repeated head does not count, so that it
/// does not move the passages after the table. If it makes a passage too long, that passage is divided further.
pub(super) struct Splitter {
    chars_max: usize,
    /// The heading, the page, the paragraphs and the counted length of the open passage.
    heading: String,
    section: Option<u64>,
    parts: Vec<Part>,
    chars: usize,
    /// The last paragraph, if it may be the caption of a table.
    caption: Option<(Place, String)>,
    /// The head of the current table, and its place until the first row has come.
    head: Head,
    start: Option<Place>,
}

impl Splitter {
    pub(super) fn new(chars_max: usize) -> Splitter {
        let (heading, parts, head) = Default::default();
        Splitter { chars_max, heading, section: None, parts, chars: 0, caption: None, head, start: None }
    }

    /// Takes a paragraph, and returns the passages that are complete.
    pub(super) fn push(&mut self, place: Place, heading: &str, paragraph: &str) -> Vec<Passage> {
        let (heading, paragraph) = (normalized(heading), normalized(paragraph));
        let mut complete = Vec::new();
        for (lines_before, piece) in pieces(&paragraph, self.chars_max) {
            complete.extend(self.make_room(place, &heading, piece));
            self.parts.push(Part::Text(place.after_lines(lines_before), piece.to_owned()));
            complete.extend(self.count(piece));
        }
        self.caption = table::is_caption(paragraph.trim()).then(|| (place, paragraph.trim().to_owned()));
        complete
    }

    /// Takes the head of a table, which at least one row has to follow.
    pub(super) fn begin_table(&mut self, mut place: Place, heading: &str, head: &Head) -> Vec<Passage> {
        let rows = head.rows.iter().map(|row| normalized(row)).collect();
        let (heading, own) = (normalized(heading), Head { caption: normalized(&head.caption), rows });
        self.head = own.clone();
        if let Some((above, caption)) = self.caption.take()
            && self.heading == heading
            && self.section == place.section()
        {
            if self.parts.pop_if(|last| matches!(last, Part::Text(_, text) if *text == caption)).is_some() {
                place = above;
            }
            self.head.caption = format!("{caption}\n{}", own.caption);
        }
        self.start = Some(place);
        let mut complete = Vec::new();
        for line in own.lines() {
            complete.extend(self.make_room(place, &heading, line));
            complete.extend(self.count(line));
        }
        complete
    }

    /// Takes a row of the current table.
    pub(super) fn push_row(&mut self, place: Place, heading: &str, row: &str) -> Vec<Passage> {
        let row = normalized(row);
        let mut complete = self.make_room(place, &normalized(heading), &row);
        let rows = vec![(place, row.clone())];
        match (self.parts.last_mut(), self.start.take()) {
            (Some(Part::Table(table)), None) => table.rows.extend(rows),
            (_, start) => self.parts.push(Part::Table(Table { head: self.head.clone(), start, rows })),
        }
        complete.extend(self.count(&row));
        complete
    }

    /// Ends the open passage.
    pub(super) fn finish(&mut self) -> Vec<Passage> {
        self.chars = 0;
        packed(&self.heading, std::mem::take(&mut self.parts), self.chars_max)
    }

    /// Ends the open passage unless a paragraph can join it.
    fn make_room(&mut self, place: Place, heading: &str, text: &str) -> Vec<Passage> {
        let fits = self.chars + 2 + text.chars().count() <= self.chars_max;
        if fits && self.section == place.section() && self.heading == heading {
            return Vec::new();
        }
        let complete = self.finish();
        (self.section, self.heading) = (place.section(), heading.to_owned());
        complete
    }

    /// Counts a paragraph. If passages were only filled to the brim, an insertion could move the ends of all that follow. So
    /// about every fourth paragraph, chosen by its content, ends one.
    fn count(&mut self, text: &str) -> Vec<Passage> {
        self.chars += text.chars().count() + if self.chars == 0 { 0 } else { 2 };
        let is_chosen = text.bytes().fold(0_u8, u8::wrapping_add).is_multiple_of(4);
        if is_chosen && self.chars >= self.chars_max / 3 { self.finish() } else { Vec::new() }
    }
}

/// The text with composed characters, and without the invisible ones that would divide a word.
pub(super) fn normalized(text: &str) -> String {
    let is_invisible =
        |c: char| matches!(c, '\u{ad}' | '\u{200b}' | '\u{feff}') || c.is_control() && !c.is_whitespace();
    // Logs have the color codes of terminals, such as `ESC[32m`.
    let mut parts = text.split("\u{1b}[");
    let first = parts.next();
    let others = parts.map(|part| part.split_once(|c: char| c.is_ascii_alphabetic()).map_or(part, |(_, rest)| rest));
    let text = first.into_iter().chain(others).collect::<String>().replace("\r\n", "\n");
    text.chars().filter(|c| !is_invisible(*c)).map(|c| if c == '\u{a0}' { ' ' } else { c }).nfc().collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn split(paragraphs: &[String], chars_max: usize) -> Vec<String> {
        let mut splitter = Splitter::new(chars_max);
        let mut passages: Vec<_> = paragraphs.iter().flat_map(|text| splitter.push(Place::Line(1), "", text)).collect();
        passages.extend(splitter.finish());
        passages.into_iter().map(|passage| passage.text).collect()
    }

    proptest! {
        #[test]
        fn passages_fit_and_lose_nothing(paragraphs in proptest::collection::vec("[aé語。. \n]{0,90}", 0..8)) {
            let passages = split(&paragraphs, 20);
            prop_assert!(passages.iter().all(|text| (1..=20).contains(&text.chars().count())));
            prop_assert_eq!(passages.concat().replace([' ', '\n'], ""), paragraphs.concat().replace([' ', '\n'], ""));
        }
    }

    #[test]
    fn what_is_invisible_is_dropped() {
        assert_eq!(normalized("\u{1b}[1;32mim\u{ad}port\u{1b}[0m\u{a0}it\0"), "import it");
    }

    #[test]
    fn a_table_keeps_its_head_when_it_is_divided_for_a_model() {
        let mut splitter = Splitter::new(1000);
        splitter.push(Place::Line(1), "", "Hello.");
        splitter.begin_table(Place::Line(3), "", &Head { caption: String::new(), rows: vec!["a | b".to_owned()] });
        (5..9).for_each(|line| _ = splitter.push_row(Place::Line(line), "", &format!("{line} | x")));
        let parts = splitter.finish()[0].divided(18);
        let parts: Vec<_> = parts.iter().map(|part| (part.place.parts().1, part.text.as_str())).collect();
        assert_eq!(parts, [(1, "Hello."), (3, "a | b\n5 | x\n6 | x"), (7, "a | b\n7 | x\n8 | x")]);
    }

    #[test]
    fn an_insertion_changes_only_passages_near_it() {
        let paragraphs: Vec<_> = (1000..1300).map(|number| format!("This is paragraph {number}.")).collect();
        let (before, after) = (split(&paragraphs[1..], 200), split(&paragraphs, 200));
        assert!(before.len() > 30 && after.iter().filter(|text| !before.contains(text)).count() <= 3);
    }
}

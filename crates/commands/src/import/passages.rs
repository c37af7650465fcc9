//! Joins short paragraphs and divides long ones, so that each passage fits a model.

use unicode_normalization::UnicodeNormalization;

use super::input::Place;

/// Where a long paragraph is divided, the best first.
const BREAKS: [&[&str]; 4] =
    [&["\n\n"], &[". ", ".\n", "? ", "?\n", "! ", "!\n", "。", "？", "！"], &["\n"], &[" ", "\t"]];

#[derive(Debug, PartialEq)]
pub(super) struct Passage {
    /// Where it begins.
    pub(super) place: Place,
    /// The number of its last line, if its place is a line.
    pub(super) end_line: u64,
    pub(super) heading: String,
    pub(super) text: String,
    /// The line of `text`, from 0, at which each paragraph begins, and its place. The text of a row has none.
    pub(super) paragraphs: Vec<(u64, Place)>,
}

impl Passage {
    /// Parts of at most `chars_max` characters, each with its own place.
    pub(super) fn divided(&self, chars_max: usize) -> Vec<Passage> {
        let part = |(first, text): (u64, &str)| {
            let (place, last) = (self.place_of(first), first + count_lines(text));
            let paragraphs = self.paragraphs.iter().filter(|(line, _)| *line <= last).map(|(line, _)| first.max(*line));
            let paragraphs = paragraphs.map(|line| (line - first, self.place_of(line))).collect();
            let end_line = self.place_of(last).parts().1;
            Passage { place, end_line, heading: self.heading.clone(), text: text.to_owned(), paragraphs }
        };
        pieces(&self.text, chars_max).into_iter().map(part).collect()
    }

    fn place_of(&self, line: u64) -> Place {
        match self.paragraphs.iter().rfind(|(first, _)| *first <= line) {
            Some((first, Place::Line(number))) => Place::Line(number + line - first),
            Some((_, place)) => *place,
            None => self.place,
        }
    }
}

/// Makes passages of the paragraphs of one document. None goes across a heading or a page.
pub(super) struct Splitter {
    chars_max: usize,
    open: Option<Passage>,
}

impl Splitter {
    pub(super) fn new(chars_max: usize) -> Splitter {
        Splitter { chars_max, open: None }
    }

    /// Takes a paragraph, and returns the passages that are complete.
    pub(super) fn push(&mut self, place: Place, heading: &str, paragraph: &str) -> Vec<Passage> {
        let (heading, paragraph) = (normalized(heading), normalized(paragraph));
        let mut complete = Vec::new();
        for (lines_before, piece) in pieces(&paragraph, self.chars_max) {
            let place = if let Place::Line(line) = place { Place::Line(line + lines_before) } else { place };
            let chars = piece.chars().count();
            complete.extend(self.open.take_if(|open| {
                let is_new_page = open.place.section() != place.section();
                is_new_page || open.heading != heading || open.text.chars().count() + 2 + chars > self.chars_max
            }));
            let open = self.open.get_or_insert_with(|| Passage {
                place,
                end_line: 0,
                heading: heading.clone(),
                text: String::new(),
                paragraphs: Vec::new(),
            });
            open.end_line = place.parts().1 + count_lines(piece);
            open.text += if open.text.is_empty() { "" } else { "\n\n" };
            open.paragraphs.push((count_lines(&open.text), place));
            open.text += piece;
            // Were passages only filled to the brim, an insertion could move the ends of all that follow. So about
            // every fourth paragraph, chosen by its content, ends one.
            let is_chosen = piece.bytes().fold(0_u8, u8::wrapping_add).is_multiple_of(4);
            complete.extend(self.open.take_if(|open| is_chosen && open.text.chars().count() >= self.chars_max / 3));
        }
        complete
    }

    /// The last passage.
    pub(super) fn finish(&mut self) -> Option<Passage> {
        self.open.take()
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

fn count_lines(text: &str) -> u64 {
    text.matches('\n').count() as u64
}

/// Parts of at most `chars_max` characters, each with the number of lines before it.
fn pieces(text: &str, chars_max: usize) -> Vec<(u64, &str)> {
    let (mut pieces, mut rest, mut lines) = (Vec::new(), text.trim_end(), 0);
    while !rest.is_empty() {
        let (blank, begun) = rest.split_at(rest.len() - rest.trim_start().len());
        let end = begun.char_indices().nth(chars_max).map_or(begun.len(), |(limit, _)| {
            let last = |mark: &&str| begun[..limit].rfind(mark).map(|at| at + mark.len());
            BREAKS
                .iter()
                .find_map(|marks| marks.iter().filter_map(last).max().filter(|end| *end > limit / 3))
                .unwrap_or(limit)
        });
        lines += count_lines(blank);
        pieces.push((lines, begun[..end].trim_end()));
        lines += count_lines(&begun[..end]);
        rest = &begun[end..];
    }
    pieces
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
    fn a_long_paragraph_is_divided_after_a_sentence() {
        assert_eq!(pieces("One two\nthree. Four five\nsix.", 20), [(0, "One two\nthree."), (1, "Four five\nsix.")]);
    }

    #[test]
    fn what_is_invisible_is_dropped() {
        assert_eq!(normalized("\u{1b}[1;32mim\u{ad}port\u{1b}[0m\u{a0}it\0"), "import it");
    }

    #[test]
    fn an_insertion_changes_only_passages_near_it() {
        let paragraphs: Vec<_> = (1000..1300).map(|number| format!("This is paragraph {number}.")).collect();
        let (before, after) = (split(&paragraphs[1..], 200), split(&paragraphs, 200));
        assert!(before.len() > 30 && after.iter().filter(|text| !before.contains(text)).count() <= 3);
    }
}

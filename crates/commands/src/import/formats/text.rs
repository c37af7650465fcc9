//! Plain text: empty lines divide paragraphs, and an underlined line is a heading.

use std::io::BufRead;
use std::mem;

use crate::import::decode;
use crate::import::input::{Input, Item, Place, Sink, Stop};

/// A paragraph ends at the next line after this many bytes, so that a file without empty lines is streamed, too.
const PARAGRAPH_BYTES_MAX: usize = 1 << 16;
/// What headings are underlined with. The order in which a document first uses them gives their levels.
const UNDERLINES: [char; 6] = ['=', '-', '~', '*', '^', '#'];

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    let mut underlines = Vec::new();
    let (mut paragraph, mut first) = (String::new(), 1);
    let lines = decode::open(input, decode::encoding(input)?)?.lines().chain([Ok(String::new())]);
    for (number, line) in (1..).zip(lines) {
        let line = line?;
        let line = line.trim_end();
        let rule = UNDERLINES.into_iter().find(|mark| line.len() >= 3 && line.trim_start().chars().all(|c| c == *mark));
        if let Some(mark) = rule.filter(|_| number == first + 1 && paragraph.trim().chars().count() <= line.len() * 2) {
            if !underlines.contains(&mark) {
                underlines.push(mark);
            }
            let level = 1 + underlines.iter().take_while(|other| **other != mark).count();
            sink(Place::Line(first), Item::heading(level, mem::take(&mut paragraph)))?;
        } else if !line.is_empty() && rule.is_none() {
            paragraph.extend([line, "\n"]);
            if paragraph.len() < PARAGRAPH_BYTES_MAX {
                continue;
            }
        }
        if !paragraph.is_empty() {
            sink(Place::Line(first), Item::paragraph(mem::take(&mut paragraph)))?;
        }
        first = number + 1;
    }
    Ok(())
}

//! JSON Lines. Objects that go over several lines, and one array of objects, are read too, but not streamed.

use std::io::BufRead;

use serde_json::{Deserializer, Value};

use super::Lines;
use crate::import::decode;
use crate::import::input::{Input, Item, Place, Sink, Stop};

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    let mut is_first = true;
    for (number, line) in (1..).zip(decode::open(input, decode::encoding(input)?)?.lines()) {
        let line = line?;
        // Files that were joined have a byte order mark at each seam.
        let line = line.trim_start_matches('\u{feff}').trim();
        if line.is_empty() {
            continue;
        }
        if std::mem::take(&mut is_first) && (line == "{" || line.starts_with('[')) {
            return read_whole(input, sink);
        }
        for value in Deserializer::from_str(line.trim_end_matches(',')).into_iter() {
            let is_error = value.is_err();
            sink(Place::Line(number), value.map_or_else(|error| no_json(&error), row))?;
            if is_error {
                break;
            }
        }
    }
    Ok(())
}

fn read_whole(input: &Input, sink: Sink) -> Result<(), Stop> {
    let text = decode::text(input)?;
    let mut lines = Lines::new(&text);
    let (mut rest, end) = text.trim_start().strip_prefix('[').map_or((text.as_str(), ""), |rest| (rest, "]"));
    loop {
        rest = rest.trim_start_matches(|c: char| c.is_whitespace() || c == ',');
        if rest.trim_end() == end {
            return Ok(());
        }
        let offset = text.len() - rest.len();
        let line = lines.at(offset);
        input.reached(offset, text.len());
        let mut values = Deserializer::from_str(rest).into_iter();
        match values.next().ok_or_else(|| Stop::file("it ends within its array"))? {
            Ok(value) => sink(Place::Line(line), row(value))?,
            Err(error) => {
                sink(Place::Line(line + error.line() as u64 - 1), no_json(&error))?;
                return Err(Stop::file("the rest of it cannot be read"));
            }
        }
        rest = &rest[values.byte_offset()..];
    }
}

fn row(value: Value) -> Item {
    match value {
        Value::Object(fields) => Item::Row(fields),
        _ => Item::Unreadable("it is not a JSON object".to_owned()),
    }
}

/// The error's own line counts from where the parser began.
fn no_json(error: &serde_json::Error) -> Item {
    let words = error.to_string();
    let cause = words.rsplit_once(" at line ").map_or(words.as_str(), |(cause, _)| cause);
    Item::Unreadable(format!("it is not JSON: {cause} at column {}", error.column()))
}

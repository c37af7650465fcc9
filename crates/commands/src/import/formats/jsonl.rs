//! JSON Lines. Objects that go over several lines, and one array of objects, are read too, but not streamed.

use std::collections::HashMap;
use std::io::BufRead;

use quiver_json::Plain;
use serde_json::value::RawValue;
use serde_json::{Deserializer, Map, Value};

use super::Lines;
use super::lenient_json::repaired;
use super::rows::{Rows, has_padded_fraction};
use crate::import::input::{Input, Item, Place, Sink, Stop};
use crate::import::{decode, record};

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    let (mut is_first, mut rows) = (true, Rows::new(input));
    for (number, line) in (1..).zip(decode::open(input, decode::encoding(input)?)?.lines()) {
        let line = line?;
        // Files that were joined have a byte order mark at each seam.
        let line = line.trim_start_matches('\u{feff}').trim();
        if line.is_empty() {
            continue;
        }
        if std::mem::take(&mut is_first) && (line == "{" || line.starts_with('[')) {
            return read_values(input, &repaired(&decode::text(input)?, input), 1, sink);
        }
        for value in Deserializer::from_str(&repaired(line.trim_end_matches(','), input)).into_iter() {
            let is_error = value.is_err();
            sink(Place::Line(number), value.map_or_else(|error| no_json(&error), |value| row(value, line, &mut rows)))?;
            if is_error {
                break;
            }
        }
    }
    Ok(())
}

/// Reads an array or a sequence of objects, which begins on the line `first`.
pub(super) fn read_values(input: &Input, text: &str, first: u64, sink: Sink) -> Result<(), Stop> {
    let (mut lines, mut rows) = (Lines::new(text), Rows::new(input));
    let (mut rest, end) = text.trim_start().strip_prefix('[').map_or((text, ""), |rest| (rest, "]"));
    loop {
        rest = rest.trim_start_matches(|c: char| c.is_whitespace() || c == ',');
        if rest.trim_end() == end {
            return Ok(());
        }
        let offset = text.len() - rest.len();
        let line = first - 1 + lines.at(offset);
        input.reached(offset, text.len());
        let mut values = Deserializer::from_str(rest).into_iter();
        match values.next().ok_or_else(|| Stop::file("it ends in the middle of its array"))? {
            Ok(value) => sink(Place::Line(line), row(value, &rest[..values.byte_offset()], &mut rows))?,
            Err(error) => {
                sink(Place::Line(line + error.line() as u64 - 1), no_json(&error))?;
                return Err(Stop::file("the rest of it cannot be read"));
            }
        }
        rest = &rest[values.byte_offset()..];
    }
}

fn row(Plain(value): Plain, source: &str, rows: &mut Rows) -> Item {
    match value {
        Value::Object(mut fields) => {
            keep_spelling(&mut fields, source);
            rows.item(fields, |key| source.find(&format!("\"{key}\"")))
        }
        _ => Item::Unreadable("it is not a JSON object".to_owned()),
    }
}

/// The version `1.10` is not the version `1.1`, so it becomes a string.
fn keep_spelling(fields: &mut Map<String, Value>, source: &str) {
    for (key, value) in fields.iter_mut().filter(|(key, value)| value.is_f64() && record::holds_labels(key)) {
        let spelled: HashMap<String, &RawValue> = serde_json::from_str(source).unwrap_or_default();
        if let Some(number) = spelled.get(key).filter(|number| has_padded_fraction(number.get())) {
            *value = number.get().into();
        }
    }
}

/// The error's own line counts from where the parser began.
fn no_json(error: &serde_json::Error) -> Item {
    let words = error.to_string();
    let cause = words.rsplit_once(" at line ").map_or(words.as_str(), |(cause, _)| cause);
    Item::Unreadable(format!("it is not JSON: {cause} at column {}", error.column()))
}

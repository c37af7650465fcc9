//! A `.json` file. It is a table if it has records, also inside a wrapping object. Otherwise its values are read as a document.

use std::collections::BTreeMap;
use std::io::BufRead;

use serde_json::Value;
use serde_json::value::RawValue;

use super::dumps::Dump;
use super::rows::{ERROR_RESPONSE, flatten, is_error_response};
use super::{Lines, jsonl, lenient_json};
use crate::import::decode;
use crate::import::draft::is_whole_point;
use crate::import::input::{Input, Item, Place, Sink, Stop};

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    if has_record_per_line(input)? {
        return jsonl::read(input, sink);
    }
    let source = decode::text(input)?;
    let text = &*lenient_json::repaired(&source, input);
    let is_array_of_objects =
        |text: &str| text.trim_start().strip_prefix('[').is_some_and(|rest| rest.trim_start().starts_with('{'));
    if serde_json::from_str::<&RawValue>(text).is_err() {
        return jsonl::read_values(input, text, 1, sink);
    }
    let fields: BTreeMap<String, &RawValue> = serde_json::from_str(text).unwrap_or_default();
    let has_records = |text: &str| is_array_of_objects(text) && is_record(input, &text[1..]);
    let records = records_in_response(&fields);
    if records.first().is_some_and(|first| is_record(input, first.trim_start_matches('['))) {
        let mut lines = Lines::new(text);
        let mut line_of = |part: &str| lines.at(part.as_ptr().addr() - text.as_ptr().addr());
        return records.into_iter().try_for_each(|part| jsonl::read_values(input, part, line_of(part), sink));
    }
    // A data set may have a description beside its records, and a record may have a list of comments.
    let own = input.flags.roles(fields.keys().map(String::as_str));
    let has_own = own.vector.is_some()
        || own.id.is_some()
        || own.texts.iter().any(|key| key != "description" && fields[key].get().starts_with('"'));
    let is_wrapper = !has_own && fields.values().any(|value| has_records(value.get()));
    if is_array_of_objects(text) || (!is_wrapper && is_record(input, text)) {
        return jsonl::read_values(input, text, 1, sink);
    }
    if is_error_response(fields.keys()) {
        return Err(Stop::file(ERROR_RESPONSE));
    }
    let mut parts: Vec<(&str, &str)> = fields.iter().map(|(key, value)| (key.as_str(), value.get())).collect();
    parts.sort_by_key(|(_, value)| value.as_ptr());
    parts.extend(parts.is_empty().then_some(("", text)));
    let mut lines = Lines::new(text);
    for (key, value) in parts {
        let line = lines.at(value.as_ptr().addr() - text.as_ptr().addr());
        if has_records(value) {
            jsonl::read_values(input, value, line, sink)?;
        } else if is_wrapper && !value.contains(' ') {
            sink(Place::Line(line), Item::Note(format!("the field `{key}` outside the records is left out")))?;
        } else {
            let mut texts = Vec::new();
            flatten(key, &quiver_json::from_str(value).map_err(Stop::file)?, &mut texts);
            texts.into_iter().try_for_each(|text| sink(Place::Line(line), Item::paragraph(text)))?;
        }
    }
    Ok(())
}

/// Returns the hits of a search response of Elasticsearch, or each record of a fetch response of Pinecone, in the order of the text.
fn records_in_response<'a>(fields: &BTreeMap<String, &'a RawValue>) -> Vec<&'a str> {
    let members = |key: &str| -> BTreeMap<String, &RawValue> {
        fields.get(key).and_then(|value| serde_json::from_str(value.get()).ok()).unwrap_or_default()
    };
    let hits = members("hits").remove("hits").filter(|_| fields.contains_key("took"));
    let fetched = members("vectors").into_values().filter(|_| fields.contains_key("namespace"));
    let mut records: Vec<&str> = hits.into_iter().chain(fetched).map(RawValue::get).collect();
    records.sort_by_key(|record| record.as_ptr());
    records
}

/// JSON Lines often have this extension, and may be too large for memory.
fn has_record_per_line(input: &Input) -> Result<bool, Stop> {
    let lines = decode::open(input, decode::encoding(input)?)?.lines().map_while(Result::ok);
    Ok(lines.filter(|line| !line.trim().is_empty()).take(2).filter(|line| line.trim_start().starts_with('{')).count()
        == 2)
}

/// Whether the text begins with an object that has a text or a vector.
fn is_record(input: &Input, text: &str) -> bool {
    let first = serde_json::Deserializer::from_str(text).into_iter().next();
    let Some(Ok(quiver_json::Plain(Value::Object(row)))) = first else { return false };
    let row = Dump::default().row(row, input.flags);
    is_whole_point(&row) || input.flags.finds_content(row.keys().map(String::as_str))
}

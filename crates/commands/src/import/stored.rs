//! Tells `quiver embed` what an import would have done with a stored point.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::{Value, json};
use uuid::Uuid;

use super::format::{self, Format};
use super::stamps::{LOCATION, SEQUENCE, STAMP};
use super::{draft, record, sample, words};
use crate::language;
use crate::points::{PointId, Record};

/// Returns the input of a model or of BM25 for a point with this text.
pub(crate) fn stored_input(Record { id, payload, .. }: &Record, text: &str, is_for_words: bool) -> String {
    let heading = payload.get("heading").and_then(Value::as_str).unwrap_or_default();
    if !is_for_words {
        return draft::embedded(heading, text);
    }
    let file = payload.get(STAMP).and_then(|stamp| stamp["file"].as_str()).map(Path::new);
    let is_derived = matches!(id, PointId::Text(id) if Uuid::try_parse(id).is_ok_and(|id| id.get_version_num() == 8));
    let mut input = draft::searchable(file.filter(|_| is_derived), payload, heading, text);
    if matches!(
        file.and_then(format::by_name),
        Some(Format::Csv | Format::Json | Format::Jsonl | Format::Parquet | Format::Xlsx)
    ) {
        let mut columns = payload.clone();
        columns.retain(|key, _| {
            !LOCATION.contains(&key.as_str()) && ![STAMP, SEQUENCE, "text", "heading"].contains(&key.as_str())
        });
        let is_new = |keyword: &String| keyword != heading && !text.lines().any(|line| line == keyword);
        input.extend(record::keywords(&columns).into_iter().filter(is_new).map(|keyword| format!("\n{keyword}")));
    }
    input
}

/// Returns the options of BM25 for texts like these. If no languages are given, it detects them.
pub(crate) fn words_options(given: &[String], texts: &[String]) -> Value {
    let mut weights = BTreeMap::<String, f64>::new();
    for language in
        texts.iter().filter_map(|text| language::detect(&text[..text.floor_char_boundary(sample::PIECE_BYTES)]))
    {
        *weights.entry(language).or_default() += 1.0;
    }
    let detected = sample::by_weight(&weights).frequent;
    let mut options = words::options(if given.is_empty() { &detected } else { given }, words::PASSAGE_CHARS);
    // These texts may be whole documents instead of passages.
    let mean_chars = texts.iter().map(|text| text.chars().count()).sum::<usize>() / texts.len().max(1);
    let passages = (mean_chars / words::PASSAGE_CHARS).max(1) as u64;
    options["avg_len"] = json!(options["avg_len"].as_u64().map(|tokens| tokens * passages));
    options
}

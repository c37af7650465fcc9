//! Reads the files of queries and of judgements.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use serde_json::{Map, Value};

use super::metrics::Grades;
use crate::Failure;

/// The members of a query by their names. It has an `id`.
pub(super) type Query = Map<String, Value>;

// What columns and members are called in BEIR, ir_datasets, PyTerrier and spreadsheets.
const QUERY_ID: &[&str] = &["id", "_id", "qid", "query_id", "query-id"];
const TEXT: &[&str] = &["text", "query", "question"];
const JUDGED_QUERY: &[&str] = &["qid", "query_id", "query-id", "query", "topic"];
const DOCUMENT: &[&str] = &["docid", "doc_id", "docno", "corpus-id", "document_id", "document", "doc"];
const GRADE: &[&str] = &["grade", "relevance", "rel", "score", "label"];

/// The queries by their ids, from JSONL, TSV or CSV.
pub(super) fn queries(path: &Path) -> Result<BTreeMap<String, Query>, Failure> {
    read(path, |text| {
        let mut queries = BTreeMap::new();
        for (line, mut query) in if text.trim_start().starts_with('{') { objects(text)? } else { query_rows(text)? } {
            for (name, spellings) in [("id", QUERY_ID), ("text", TEXT)] {
                let value = spellings.iter().find_map(|spelling| query.get(*spelling)).cloned();
                query.extend(value.map(|value| (name.to_owned(), value)));
            }
            let id = query.get("id").and_then(id_of).ok_or(format!("line {line}: the query has no `id`"))?;
            if queries.insert(id.clone(), query).is_some() {
                return Err(format!("line {line}: a second query has the id {id}"));
            }
        }
        Ok(queries)
    })
}

/// The grades by the ids of the queries, from TREC's qrels, TSV or CSV.
pub(super) fn judgements(path: &Path) -> Result<HashMap<String, Grades>, Failure> {
    read(path, |text| {
        let mut rows = rows(text)?.into_iter().peekable();
        let first = rows.peek().map_or(&[][..], |(_, row)| row);
        let column = |names: &[&str]| first.iter().position(|cell| names.contains(&cell.to_lowercase().as_str()));
        let width = first.len();
        let (query, document, grade) = match (column(JUDGED_QUERY).zip(column(DOCUMENT)), column(GRADE), width) {
            (Some(_), None, 3..) => return Err(format!("its header names no grade: one of {}", GRADE.join(", "))),
            (Some((query, document)), grade, _) => {
                rows.next();
                (query, document, grade)
            }
            (None, _, 2) => (0, 1, None),
            (None, _, 3) => (0, 1, Some(2)),
            (None, _, 4) => (0, 2, Some(3)),
            _ => return Err("a judgement is `QUERY 0 DOCUMENT GRADE` or `QUERY,DOCUMENT,GRADE`".to_owned()),
        };
        let mut judgements = HashMap::<String, Grades>::new();
        for (line, row) in rows {
            if row.len() != width {
                return Err(format!("line {line} has {} columns, and the first has {width}", row.len()));
            }
            let written = grade.map_or("1", |column| &row[column]);
            let grade = written.parse().ok().filter(|grade: &f64| grade.is_finite());
            let grade = grade.ok_or_else(|| format!("line {line}: the grade `{written}` is not a number"))?;
            let before = judgements.entry(row[query].clone()).or_default().insert(row[document].clone(), grade);
            if before.is_some_and(|before| before != grade) {
                return Err(format!(
                    "line {line}: document {} has a different grade on an earlier line",
                    row[document]
                ));
            }
        }
        Ok(judgements)
    })
}

/// An id as judgements spell it.
pub(super) fn id_of(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

/// Parses a file of UTF-8, and names it in errors.
pub(super) fn read<T>(path: &Path, parse: impl FnOnce(&str) -> Result<T, String>) -> Result<T, Failure> {
    let text = std::fs::read_to_string(path).map_err(|error| error.to_string());
    let parsed = text.and_then(|text| parse(text.trim_start_matches('\u{feff}')));
    parsed.map_err(|why| Failure::File { path: path.to_owned(), why })
}

/// The lines that are not blank, with their numbers.
fn lines(text: &str) -> impl Iterator<Item = (u64, &str)> {
    (1..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty())
}

fn objects(text: &str) -> Result<Vec<(u64, Query)>, String> {
    let parse = |(number, line)| match serde_json::from_str(line) {
        Ok(query) => Ok((number, query)),
        Err(error) => Err(format!("line {number} is not a JSON object: {error}")),
    };
    lines(text).map(parse).collect()
}

/// A table with a header, or else of ids and texts.
fn query_rows(text: &str) -> Result<Vec<(u64, Query)>, String> {
    let mut rows = rows(text)?.into_iter().peekable();
    let header = rows.next_if(|(_, row)| row.iter().any(|cell| QUERY_ID.contains(&cell.to_lowercase().as_str())));
    let names = header.map_or_else(|| vec!["id".to_owned(), "text".to_owned()], |(_, names)| names);
    let query = |(line, row): (u64, Vec<String>)| match row.len() == names.len() {
        true => {
            Ok((line, names.iter().map(|name| name.to_lowercase()).zip(row.into_iter().map(Value::from)).collect()))
        }
        false => Err(format!("line {line} has {} columns instead of {}", row.len(), names.join(", "))),
    };
    rows.map(query).collect()
}

/// The cells of each line. They are separated by what the first line has: tabs, commas or semicolons, or else blanks.
fn rows(text: &str) -> Result<Vec<(u64, Vec<String>)>, String> {
    let first = lines(text).next().map_or("", |(_, line)| line);
    let split = |cells: fn(&str) -> Vec<String>| Ok(lines(text).map(|(number, line)| (number, cells(line))).collect());
    // In qrels, the id of a document may have commas.
    let is_trec = matches!(first.split_whitespace().collect::<Vec<_>>()[..], [_, "0" | "Q0", _, _]);
    let delimiter = match first.bytes().find(|byte| b",;".contains(byte)) {
        // A quotation mark is a character like any other in TSV.
        _ if first.contains('\t') && !is_trec => {
            return split(|line| line.split('\t').map(|cell| cell.trim().to_owned()).collect());
        }
        Some(delimiter) if !is_trec => delimiter,
        _ => return split(|line| line.split_whitespace().map(str::to_owned).collect()),
    };
    let mut reader = csv::ReaderBuilder::new();
    reader.delimiter(delimiter).has_headers(false).flexible(true).trim(csv::Trim::All);
    let records: Result<Vec<_>, _> = reader.from_reader(text.as_bytes()).into_records().collect();
    let filled = records.map_err(|error| error.to_string())?.into_iter().filter(|row| !row.as_slice().is_empty());
    Ok(filled.map(|row| (row.position().map_or(0, |at| at.line()), row.iter().map(str::to_owned).collect())).collect())
}

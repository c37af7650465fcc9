//! Makes points of passages and rows.

use std::collections::HashMap;
use std::mem;
use std::path::Path;

use serde_json::{Map, Value};
use sha2::{Digest, Sha256};
use uuid::Uuid;

use super::files::File;
use super::format::Format;
use super::input::Place;
use super::passages::{Passage, Splitter, normalized};
use super::{Flags, record};
use crate::points::PointId;

/// The column in which a row from another database has its ID there. No file has such a name.
pub(super) const ID_IN_DUMP: &str = "\0id";

/// A point before the collection has told which vectors it has.
pub(super) struct Draft {
    pub(super) id: PointId,
    /// Its text is empty if the point has only vectors.
    pub(super) passage: Passage,
    pub(super) payload: Map<String, Value>,
    /// The passage's heading, or as much of it as leaves the model room for the text.
    pub(super) embedded_heading: String,
    /// The short values of a row that its text lacks, one on each line. Only a search by words finds them.
    pub(super) keywords: String,
    /// Whether the model reads only the beginning of the text.
    pub(super) is_cut: bool,
    /// Whether the file gives the ID.
    pub(super) has_own_id: bool,
    /// The file's own vectors, by their names; the name of a bare one is empty.
    pub(super) vectors: Map<String, Value>,
    /// A whole point, as an export has it, is written as it is.
    pub(super) is_whole: bool,
    /// Whether it is a whole point whose row has no payload, as opposed to an empty one.
    pub(super) lacks_payload: bool,
    pub(super) shard_key: Option<Value>,
}

impl Draft {
    fn new(id: PointId, passage: Passage, payload: Map<String, Value>, vectors: Map<String, Value>) -> Draft {
        let (embedded_heading, keywords) = (passage.heading.clone(), String::new());
        Draft {
            id,
            passage,
            payload,
            embedded_heading,
            keywords,
            is_cut: false,
            has_own_id: false,
            vectors,
            is_whole: false,
            lacks_payload: false,
            shard_key: None,
        }
    }

    /// Adds the name of a record to its heading. The ID does not depend on it.
    fn named(mut self, name: Option<&str>) -> Draft {
        if let Some(name) = name.filter(|_| self.has_text()) {
            let heading = &mut self.passage.heading;
            heading.extend([if heading.is_empty() { "" } else { " > " }, name]);
            self.embedded_heading = heading.clone();
            self.payload.insert("heading".to_owned(), heading.clone().into());
        }
        self
    }

    pub(super) fn has_text(&self) -> bool {
        !self.passage.text.is_empty()
    }

    /// The text to embed. A passage often says what it is about only in its heading.
    pub(super) fn embedded(&self) -> String {
        embedded(&self.embedded_heading, &self.passage.text)
    }

    /// The text for BM25, with the name of the file and the title of the document.
    pub(super) fn searchable(&self, file: &File) -> String {
        // A row with its own ID keeps its vectors when it moves to another file.
        let path = (!self.has_own_id).then_some(file.source.key.as_path());
        searchable(path, &self.payload, &self.passage.heading, &self.passage.text)
    }

    /// A row with an ID or a vector has to stay one point.
    pub(super) fn is_divisible(&self) -> bool {
        !self.has_own_id && self.vectors.is_empty() && self.passage.text.chars().nth(1).is_some()
    }

    /// Drafts with at most `chars_max` characters of the text each.
    pub(super) fn divided(&self, chars_max: usize) -> Vec<Draft> {
        let part = |(at, passage): (usize, Passage)| {
            let id = uuid_of(digest(&[&self.id.to_string(), &at.to_string(), &passage.text]));
            let mut payload = self.payload.clone();
            payload.insert("text".to_owned(), passage.text.clone().into());
            if !passage.paragraphs.is_empty() {
                for (key, number) in [passage.place.parts(), ("end_line", passage.end_line)] {
                    payload.entry(key).and_modify(|value| *value = number.into());
                }
            }
            let (embedded_heading, keywords) = (self.embedded_heading.clone(), self.keywords.clone());
            Draft { embedded_heading, keywords, ..Draft::new(id, passage, payload, Map::new()) }
        };
        self.passage.divided(chars_max).into_iter().enumerate().map(part).collect()
    }
}

pub(super) fn embedded(heading: &str, text: &str) -> String {
    format!("{heading}\n{text}").trim_start().to_owned()
}

pub(super) fn searchable(file: Option<&Path>, payload: &Map<String, Value>, heading: &str, text: &str) -> String {
    let name = file.and_then(Path::file_stem).unwrap_or_default().to_string_lossy();
    let title = payload.get("title").or_else(|| payload.get("front_matter")?.get("title"));
    let title = title.map(words).filter(|title| !heading.contains(title)).unwrap_or_default();
    format!("{name}\n{title}\n{heading}\n{text}")
}

/// Why a row is not taken.
pub(super) enum Rejection {
    /// It was understood, and has nothing to store.
    Empty,
    /// It may be a row that was taken before.
    Faulty(String),
}

/// Makes the points of one file.
pub(super) struct Drafter<'a> {
    flags: &'a Flags,
    file: &'a File,
    chars_max: usize,
    /// The payload fields of the current document.
    pub(super) fields: Map<String, Value>,
    /// How often each content has occurred, so that equal ones get ids of their own.
    occurrences: HashMap<[u8; 16], u64>,
}

impl<'a> Drafter<'a> {
    pub(super) fn new(flags: &'a Flags, file: &'a File, chars_max: usize) -> Drafter<'a> {
        Drafter { flags, file, chars_max, fields: Map::new(), occurrences: HashMap::new() }
    }

    pub(super) fn passage(&mut self, passage: Passage) -> Draft {
        self.draft(None, passage, Map::new(), self.fields.clone())
    }

    pub(super) fn row(&mut self, place: Place, mut row: Map<String, Value>) -> Result<Vec<Draft>, Rejection> {
        let of_row = |heading, text| Passage { place, end_line: 0, heading, text, paragraphs: Vec::new() };
        if self.flags.text.is_empty() && is_whole_point(&row) {
            let id = point_id(&row["id"])?;
            let vectors = vectors(row.remove("vector").unwrap_or_default())?;
            let payload = row.get_mut("payload").and_then(Value::as_object_mut).map(mem::take);
            let lacks_payload = payload.is_none();
            let shard_key = row.remove("shard_key").filter(|key| !key.is_null()).map(shard_key).transpose()?;
            let draft = Draft::new(id, of_row(String::new(), String::new()), payload.unwrap_or_default(), vectors);
            return Ok(vec![Draft { has_own_id: true, is_whole: true, lacks_payload, shard_key, ..draft }]);
        }
        let id_in_dump = row.remove(ID_IN_DUMP).filter(|_| self.flags.id.is_none());
        let columns = row.keys().map(String::as_str);
        let roles = self.flags.roles(columns.clone());
        if let Some(why) = self.flags.lacking(&roles, columns) {
            return Err(Rejection::Faulty(why));
        }
        let vectors = vectors(roles.vector.and_then(|column| row.remove(&column)).unwrap_or_default())?;
        let heading = roles.heading.as_ref().map(|column| words(&row[column])).unwrap_or_default();
        let id = roles.id.map(|column| row[&column].clone()).or(id_in_dump);
        let texts = roles.texts.iter().filter_map(|column| row.remove(column)).map(|value| words(&value));
        let mut text = texts.filter(|text| !text.is_empty()).collect::<Vec<_>>().join("\n\n");
        // The reader of spreadsheets adds the name of the sheet as this column.
        let is_in_sheet = matches!(place, Place::Sheet { .. }) && roles.heading.as_deref() == Some("heading");
        let name = record::name(&row)
            .filter(|name| (heading.is_empty() || is_in_sheet) && !text.lines().any(|line| line == name));
        if is_in_sheet && name.is_some() {
            row.remove("heading");
        }
        if text.is_empty() && vectors.is_empty() {
            let others = record::values(&row).into_iter().filter(|value| Some(value) != name.as_ref());
            text = name.iter().cloned().chain(others).collect::<Vec<_>>().join("\n");
            // In a table of vectors, a row without one has nothing to be found by.
            if text.is_empty() || roles.texts.is_empty() {
                return Err(Rejection::Empty);
            }
        }
        let keywords =
            record::keywords(&row).into_iter().filter(|keyword| *keyword != heading && Some(keyword) != name.as_ref());
        let keywords: Vec<String> = keywords.filter(|keyword| !text.lines().any(|line| line == keyword)).collect();
        let described = |draft: Draft| Draft { keywords: keywords.join("\n"), ..draft.named(name.as_deref()) };
        let id = match (id, self.flags.id.as_deref(), place) {
            (Some(id), _, _) => Some(point_id(&id)?),
            (None, None, _) => None,
            (None, Some("row"), Place::Row(number)) => Some(PointId::Number(number)),
            (None, Some(name), _) => {
                return Err(Rejection::Faulty(format!("the `--id` column `{name}` does not exist")));
            }
        };
        row.retain(|_, value| !value.is_null());
        if let Some(unused) = row.remove("text") {
            row.insert("text_column".to_owned(), unused);
        }
        if id.is_some() || !vectors.is_empty() {
            return Ok(vec![described(self.draft(id, of_row(heading, text), vectors, row))]);
        }
        let mut splitter = Splitter::new(self.chars_max);
        let passages = splitter.push(place, &heading, &text).into_iter().chain(splitter.finish());
        let drafts = passages.map(|part| self.draft(None, of_row(part.heading, part.text), Map::new(), row.clone()));
        Ok(drafts.map(described).collect())
    }

    /// Columns go before what the import knows: a table may name the true source of its rows.
    fn draft(
        &mut self,
        id: Option<PointId>,
        passage: Passage,
        vectors: Map<String, Value>,
        columns: Map<String, Value>,
    ) -> Draft {
        let Passage { place, end_line, ref heading, ref text, .. } = passage;
        let has_own_id = id.is_some();
        let id = id.unwrap_or_else(|| {
            let own = if text.is_empty() { serde_json::to_string(&vectors).unwrap_or_default() } else { String::new() };
            let content = digest(&[&self.file.source.key_text(), heading, text, &own]);
            let occurrence = self.occurrences.entry(content).and_modify(|count| *count += 1).or_default();
            uuid_of((u128::from_be_bytes(content) ^ u128::from(*occurrence)).to_be_bytes())
        });
        let (unit, number) = place.parts();
        let mut payload = Map::new();
        payload.insert("source".to_owned(), self.file.source.shown.to_string_lossy().into());
        payload.insert(unit.to_owned(), number.into());
        if let Place::Sheet { sheet, .. } = place {
            payload.insert("sheet".to_owned(), sheet.into());
        } else if self.file.format == Format::Code {
            payload.insert("end_line".to_owned(), end_line.into());
        }
        if !text.is_empty() {
            payload.extend([("text".to_owned(), text.clone().into()), ("heading".to_owned(), heading.clone().into())]);
        }
        payload.extend(columns);
        Draft { has_own_id, ..Draft::new(id, passage, payload, vectors) }
    }
}

pub(super) fn uuid_of(bytes: [u8; 16]) -> PointId {
    PointId::Text(uuid::Builder::from_custom_bytes(bytes).into_uuid().to_string())
}

/// The first half of the SHA-256 of some texts.
pub(crate) fn digest(parts: &[&str]) -> [u8; 16] {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update((part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    let whole = hasher.finalize();
    std::array::from_fn(|at| whole[at])
}

pub(super) fn is_whole_point(row: &Map<String, Value>) -> bool {
    let is_member = |(key, value): (&String, &Value)| match key.as_str() {
        "payload" => value.is_object() || value.is_null(),
        key => key == "id" || key == "vector" || key == "shard_key",
    };
    row.contains_key("id") && (row.contains_key("vector") || row.contains_key("payload")) && row.iter().all(is_member)
}

fn words(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => normalized(text).trim().to_owned(),
        Value::Array(parts) => parts.iter().map(words).collect::<Vec<_>>().join("\n\n").trim().to_owned(),
        other => other.to_string(),
    }
}

/// The id as the server will return it.
fn point_id(value: &Value) -> Result<PointId, Rejection> {
    // Data frames turn integers into floats if one is missing. From 2^53 on, these may have lost digits.
    let whole = value.as_f64().filter(|number| number.fract() == 0.0 && (0.0..(1_u64 << 53) as f64).contains(number));
    match (value.as_u64().or(whole.map(|number| number as u64)), value.as_str()) {
        (Some(number), _) => Ok(PointId::Number(number)),
        (_, Some(text)) if (1..=1024).contains(&text.len()) => {
            Ok(PointId::Text(Uuid::try_parse(text).map_or_else(|_| text.to_owned(), |uuid| uuid.to_string())))
        }
        _ => Err(Rejection::Faulty(
            "its id is neither a non-negative integer nor a string of 1 to 1,024 bytes".to_owned(),
        )),
    }
}

fn shard_key(value: Value) -> Result<Value, Rejection> {
    match point_id(&value) {
        _ if value.is_string() => Ok(value),
        Ok(PointId::Number(number)) => Ok(number.into()),
        _ => Err(Rejection::Faulty("its shard key is neither a non-negative integer nor a string".to_owned())),
    }
}

fn vectors(value: Value) -> Result<Map<String, Value>, Rejection> {
    let faulty = || Rejection::Faulty("its vector is not a list of finite numbers".to_owned());
    let is_number = |value: &Value| value.as_f64().is_some_and(|number| (number as f32).is_finite());
    let is_dense = |value: &Value| value.as_array().is_some_and(|all| !all.is_empty() && all.iter().all(is_number));
    let bare = |value| Map::from_iter([(String::new(), value)]);
    match value {
        Value::Null => Ok(Map::new()),
        // As JSON, NumPy or PostgreSQL print it.
        Value::String(text) => {
            let numbers =
                text.split(|c: char| c.is_whitespace() || "[]{},".contains(c)).filter(|part| !part.is_empty());
            let numbers = || numbers.map(|number| Value::from(number.parse::<f64>().ok())).collect();
            vectors(
                quiver_json::from_str(&text)
                    .ok()
                    .filter(|json: &Value| json.is_array() || json.is_object())
                    .unwrap_or_else(numbers),
            )
        }
        Value::Object(sparse)
            if sparse.get("indices").is_some_and(Value::is_array) && sparse.contains_key("values") =>
        {
            Ok(bare(sparse.into()))
        }
        Value::Object(named) => Ok(named.into_iter().filter(|(_, vector)| !vector.is_null()).collect()),
        dense if is_dense(&dense) => Ok(bare(dense)),
        Value::Array(multi) if !multi.is_empty() && multi.iter().all(is_dense) => Ok(bare(multi.into())),
        _ => Err(faulty()),
    }
}

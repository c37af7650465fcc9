//! Points as the columns of a Parquet file: the id, the shard key, one column for each vector, and the payload as JSON.

use std::fs::File;
use std::sync::Arc;

use parquet::basic::{Compression, ConvertedType, Repetition, Type as Physical};
use parquet::data_type::{ByteArray, ByteArrayType, DataType, FloatType, Int32Type, Int64Type};
use parquet::errors::{ParquetError, Result};
use parquet::file::properties::WriterProperties;
use parquet::file::writer::{SerializedFileWriter, SerializedRowGroupWriter};
use parquet::schema::types::{Type, TypePtr};
use serde_json::{Map, Value};

use super::settings::Settings;

/// A column has one type, and the text `"42"` is another id than the number. So each row has one of these two.
const ID_NUMBER: &str = "id_number";
const ID_TEXT: &str = "id_text";
/// Only a collection with custom sharding has these two.
const KEY_NUMBER: &str = "shard_key_number";
const KEY_TEXT: &str = "shard_key_text";
/// The column of the unnamed vector. Those of the others have a dot and the name after it.
const VECTOR: &str = "vector";
const PAYLOAD: &str = "payload";

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Dense,
    Multi,
    Sparse,
}

pub(super) struct Writer {
    file: SerializedFileWriter<File>,
    /// The fields of a point that have a column for numbers and one for texts.
    labels: &'static [&'static str],
    vectors: Vec<(String, Kind)>,
}

impl Writer {
    pub(super) fn new(file: File, settings: &Settings) -> Result<Writer> {
        let dense = settings.dense().into_iter();
        let dense = dense.map(|(name, is_multi)| (name.to_owned(), if is_multi { Kind::Multi } else { Kind::Dense }));
        let vectors: Vec<_> =
            dense.chain(settings.sparse_vectors.keys().map(|name| (name.clone(), Kind::Sparse))).collect();
        let labels: &[&str] = if settings.has_shard_keys() { &["id", "shard_key"] } else { &["id"] };
        let mut fields = Vec::new();
        for (number, text) in [(ID_NUMBER, ID_TEXT), (KEY_NUMBER, KEY_TEXT)].into_iter().take(labels.len()) {
            fields.push(leaf(number, Repetition::OPTIONAL, Physical::INT64, ConvertedType::UINT_64)?);
            fields.push(leaf(text, Repetition::OPTIONAL, Physical::BYTE_ARRAY, ConvertedType::UTF8)?);
        }
        for (name, kind) in &vectors {
            fields.push(vector_column(name, *kind)?);
        }
        fields.push(leaf(PAYLOAD, Repetition::OPTIONAL, Physical::BYTE_ARRAY, ConvertedType::JSON)?);
        let schema = Type::group_type_builder("point").with_fields(fields).build()?;
        let properties = WriterProperties::builder().set_compression(Compression::SNAPPY).set_dictionary_enabled(false);
        Ok(Writer {
            file: SerializedFileWriter::new(file, Arc::new(schema), Arc::new(properties.build()))?,
            labels,
            vectors,
        })
    }

    /// Writes a row group.
    pub(super) fn write(&mut self, points: &[Value]) -> Result<()> {
        let mut group = self.file.next_row_group()?;
        for label in self.labels {
            let values = || points.iter().map(|point| &point[*label]);
            Leaves::flat(values().map(|value| value.as_u64().map(u64::cast_signed))).write::<Int64Type>(&mut group)?;
            Leaves::flat(values().map(|value| value.as_str().map(ByteArray::from)))
                .write::<ByteArrayType>(&mut group)?;
        }
        let float = |number: &Value| number.as_f64().unwrap_or(f64::NAN) as f32;
        for (name, kind) in &self.vectors {
            let vectors = points.iter().map(|point| match &point["vector"] {
                bare @ Value::Array(_) if name.is_empty() => bare,
                named => &named[name],
            });
            if *kind == Kind::Sparse {
                let index = |number: &Value| number.as_u64().unwrap_or_default() as i32;
                Leaves::lists(vectors.clone().map(|vector| &vector["indices"]), index)
                    .write::<Int32Type>(&mut group)?;
                Leaves::lists(vectors.map(|vector| &vector["values"]), float).write::<FloatType>(&mut group)?;
            } else {
                Leaves::lists(vectors, float).write::<FloatType>(&mut group)?;
            }
        }
        let payloads = points.iter().map(|point| Some(ByteArray::from(point["payload"].to_string().into_bytes())));
        Leaves::flat(payloads).write::<ByteArrayType>(&mut group)?;
        group.close().map(drop)
    }

    pub(super) fn finish(self) -> Result<()> {
        self.file.close().map(drop)
    }
}

/// The point of an exported row. Any other row is returned as it is.
pub(crate) fn as_point(mut row: Map<String, Value>) -> Map<String, Value> {
    let vector_name = |column: &str| match column.strip_prefix(VECTOR)? {
        "" => Some(String::new()),
        rest => rest.strip_prefix('.').map(str::to_owned),
    };
    let is_known = |column: &String| {
        vector_name(column).is_some() || [ID_NUMBER, ID_TEXT, KEY_NUMBER, KEY_TEXT, PAYLOAD].contains(&column.as_str())
    };
    // The user may have dropped the payload, or the ID column that is empty.
    let telling = [ID_NUMBER, ID_TEXT, PAYLOAD].into_iter().filter(|column| row.contains_key(*column)).count();
    if telling < 2 || !row.keys().all(is_known) {
        return row;
    }
    let [id, key] = [(ID_NUMBER, ID_TEXT), (KEY_NUMBER, KEY_TEXT)].map(|(number, text)| {
        row.remove(number).filter(Value::is_number).or_else(|| row.remove(text)).unwrap_or_default()
    });
    let payload = match row.remove(PAYLOAD).unwrap_or_default() {
        // A program that rewrote the file may have dropped the mark that this is JSON.
        Value::String(text) => quiver_json::from_str(&text).unwrap_or(Value::String(text)),
        payload => payload,
    };
    let vectors = row.into_iter().filter_map(|(column, vector)| Some((vector_name(&column)?, vector))).collect();
    Map::from_iter([
        ("id".to_owned(), id),
        ("shard_key".to_owned(), key),
        ("vector".to_owned(), vectors),
        ("payload".to_owned(), payload),
    ])
}

fn vector_column(name: &str, kind: Kind) -> Result<TypePtr> {
    let column = if name.is_empty() { VECTOR.to_owned() } else { format!("{VECTOR}.{name}") };
    let float = leaf("element", Repetition::REQUIRED, Physical::FLOAT, ConvertedType::NONE)?;
    match kind {
        Kind::Dense => list(&column, Repetition::OPTIONAL, float),
        Kind::Multi => list(&column, Repetition::OPTIONAL, list("element", Repetition::REQUIRED, float)?),
        Kind::Sparse => {
            let index = leaf("element", Repetition::REQUIRED, Physical::INT32, ConvertedType::UINT_32)?;
            let parts =
                vec![list("indices", Repetition::REQUIRED, index)?, list("values", Repetition::REQUIRED, float)?];
            Type::group_type_builder(&column)
                .with_repetition(Repetition::OPTIONAL)
                .with_fields(parts)
                .build()
                .map(Arc::new)
        }
    }
}

fn leaf(name: &str, repetition: Repetition, physical: Physical, meaning: ConvertedType) -> Result<TypePtr> {
    Type::primitive_type_builder(name, physical)
        .with_repetition(repetition)
        .with_converted_type(meaning)
        .build()
        .map(Arc::new)
}

fn list(name: &str, repetition: Repetition, element: TypePtr) -> Result<TypePtr> {
    let repeated = Type::group_type_builder("list").with_repetition(Repetition::REPEATED).with_fields(vec![element]);
    let list = Type::group_type_builder(name).with_repetition(repetition).with_converted_type(ConvertedType::LIST);
    list.with_fields(vec![Arc::new(repeated.build()?)]).build().map(Arc::new)
}

/// The values of a column with Parquet's levels, which tell how they are nested.
struct Leaves<T> {
    values: Vec<T>,
    definitions: Vec<i16>,
    repetitions: Vec<i16>,
}

impl<T> Leaves<T> {
    fn flat(rows: impl Iterator<Item = Option<T>>) -> Leaves<T> {
        let rows: Vec<_> = rows.collect();
        let definitions = rows.iter().map(|row| i16::from(row.is_some())).collect();
        Leaves { definitions, repetitions: vec![0; rows.len()], values: rows.into_iter().flatten().collect() }
    }

    /// Each row is null, or lists of any depth in which nothing is null.
    fn lists<'a>(rows: impl Iterator<Item = &'a Value>, convert: fn(&Value) -> T) -> Leaves<T> {
        let mut leaves = Leaves { values: Vec::new(), definitions: Vec::new(), repetitions: Vec::new() };
        rows.for_each(|row| leaves.push(row, i16::from(!row.is_null()), 0, convert));
        leaves
    }

    fn push(&mut self, value: &Value, definition: i16, repetition: i16, convert: fn(&Value) -> T) {
        match value.as_array().and_then(|items| items.split_first()) {
            Some((first, others)) => {
                self.push(first, definition + 1, repetition, convert);
                others.iter().for_each(|item| self.push(item, definition + 1, definition, convert));
            }
            None => {
                self.values.extend((definition > 0 && !value.is_array()).then(|| convert(value)));
                self.definitions.push(definition);
                self.repetitions.push(repetition);
            }
        }
    }

    fn write<D: DataType<T = T>>(self, group: &mut SerializedRowGroupWriter<File>) -> Result<()> {
        let mut column = group.next_column()?.ok_or_else(|| ParquetError::General("a column is missing".to_owned()))?;
        column.typed::<D>().write_batch(&self.values, Some(&self.definitions), Some(&self.repetitions))?;
        column.close()
    }
}

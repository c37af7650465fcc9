//! Parquet, row by row. Lists become arrays, groups and maps objects, and times the text that filters read.

use std::fs::File;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use parquet::basic::{ConvertedType, LogicalType, TimeUnit};
use parquet::file::reader::{FileReader, SerializedFileReader};
use parquet::record::Field;
use parquet::schema::types::Type;
use serde_json::{Map, Value};

use super::rows::{Rows, exact_number};
use crate::export::columns;
use crate::import::input::{Input, Place, Sink, Stop};

const SECONDS_PER_DAY: i64 = 86_400;

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    let damaged = |error| Stop::File(format!("it cannot be read as Parquet: {error}"));
    input.seekable(|path| {
        let reader = SerializedFileReader::new(File::open(path)?).map_err(damaged)?;
        let metadata = reader.metadata().file_metadata();
        let (mut rows, schema) = (Rows::new(input), metadata.schema().get_fields());
        for (number, row) in reader.get_row_iter(None).map_err(damaged)?.enumerate() {
            input.reached(number, metadata.num_rows() as usize);
            let row = row.map_err(damaged)?;
            let fields = row.get_column_iter().zip(schema).map(|((name, field), column)| {
                (name.clone(), of_column(field, column, &|what| input.note(format!("the column `{name}` has {what}"))))
            });
            let position = |name: &str| schema.iter().position(|column| column.name() == name);
            sink(Place::Row(number as u64), rows.item(columns::as_point(fields.collect()), position))?;
        }
        Ok(())
    })
}

/// Knows the types that the library's rows do not tell.
fn of_column(field: &Field, column: &Type, note: &dyn Fn(&str)) -> Value {
    let about = column.get_basic_info();
    match (field, about.logical_type_ref()) {
        (Field::Str(text), _) if about.converted_type() == ConvertedType::JSON => {
            quiver_json::from_str(text).unwrap_or_else(|_| value(field, note))
        }
        (Field::Long(nanos), Some(LogicalType::Timestamp(kind))) if kind.unit == TimeUnit::NANOS => {
            instant(Timestamp::from_nanosecond(i128::from(*nanos)))
        }
        (Field::Bytes(bytes), Some(LogicalType::Uuid)) => {
            uuid::Uuid::from_slice(bytes.data()).map_or(Value::Null, |id| id.to_string().into())
        }
        _ => value(field, note),
    }
}

/// `note` is told what does not become a value of the same kind.
fn value(field: &Field, note: &dyn Fn(&str)) -> Value {
    let value = |field: &Field| value(field, note);
    match field {
        Field::Null => Value::Null,
        Field::Bool(value) => (*value).into(),
        Field::Byte(value) => (*value).into(),
        Field::Short(value) => (*value).into(),
        Field::Int(value) => (*value).into(),
        Field::Long(value) => (*value).into(),
        Field::UByte(value) => (*value).into(),
        Field::UShort(value) => (*value).into(),
        Field::UInt(value) => (*value).into(),
        Field::ULong(value) => (*value).into(),
        Field::Float16(value) => super::matrix::shortest(value.to_f32()),
        Field::Float(value) => super::matrix::shortest(*value),
        Field::Double(value) => (*value).into(),
        Field::Decimal(_) => exact_number(&field.to_string()).unwrap_or_else(|| {
            note("decimals that are stored as text, because a number would lose digits");
            field.to_string().trim_end_matches('.').into()
        }),
        Field::Str(text) => text.as_str().into(),
        // Older writers do not mark text as such. Other bytes, such as pictures, have no form in JSON.
        Field::Bytes(bytes) => match bytes.as_utf8() {
            Ok(text) if !text.contains('\0') => text.into(),
            _ => {
                note("binary data, which is left out");
                Value::Null
            }
        },
        Field::Date(days) => Timestamp::from_second(i64::from(*days) * SECONDS_PER_DAY)
            .map_or(Value::Null, |midnight| TimeZone::UTC.to_datetime(midnight).date().to_string().into()),
        Field::TimeMillis(_) | Field::TimeMicros(_) => field.to_string().into(),
        Field::TimestampMillis(millis) => instant(Timestamp::from_millisecond(*millis)),
        Field::TimestampMicros(micros) => instant(Timestamp::from_microsecond(*micros)),
        Field::ListInternal(list) => list.elements().iter().map(value).collect(),
        Field::Group(row) => row.get_column_iter().map(|(name, field)| (name.clone(), value(field))).collect(),
        Field::MapInternal(map) => {
            let name = |key: &Field| if let Field::Str(name) = key { name.clone() } else { key.to_string() };
            map.entries().iter().map(|(key, field)| (name(key), value(field))).collect::<Map<_, _>>().into()
        }
    }
}

fn instant(timestamp: Result<Timestamp, jiff::Error>) -> Value {
    timestamp.ok().map(|timestamp| timestamp.to_string()).into()
}

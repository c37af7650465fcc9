//! The collections in a folder of Chroma as sources.
//!
//! Its SQLite file has the records and their metadata, and a log of the latest writes. The vectors are in a graph of
//! hnswlib as of its last save, and after that only in the log.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use rusqlite::types::{FromSql, ValueRef};
use rusqlite::{Connection, OpenFlags, OptionalExtension, Row};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::binary::Reader;
use super::hnswlib::Layout;
use super::source::{Distance, Point, Schema, Sink, Source, raw, text_id};
use crate::Failure;
use crate::transfer::parts::Part;

const DATABASE: &str = "chroma.sqlite3";

const COLLECTIONS: &str = "
    SELECT c.id, c.name,
        (SELECT id FROM segments WHERE collection = c.id AND scope = 'METADATA'),
        (SELECT id FROM segments WHERE collection = c.id AND scope = 'VECTOR')
    FROM collections c";

/// The names of a collection's tenant and database, unless they are the default ones. Early versions have neither.
const PREFIX: &str = "
    SELECT iif(d.tenant_id = 'default_tenant', '', d.tenant_id || '.') || iif(d.name = 'default_database', '', d.name || '.')
    FROM collections c JOIN databases d ON d.id = c.database_id WHERE c.id = ?";

// The operations of the log.
const ADD: i64 = 0;
const UPDATE: i64 = 1;
const DELETE: i64 = 3;

struct Collection {
    folder: PathBuf,
    id: String,
    name: String,
    record_segment: String,
    vector_segment: String,
}

/// Where the present vector of a record is.
enum Place {
    /// The position of an element in the graph's file.
    Graph(u64),
    /// The number of an entry.
    Log(i64),
}

/// `index_metadata.pickle`.
#[derive(Deserialize)]
struct Labels {
    id_to_label: HashMap<String, u64>,
    /// The last entry of the log that the graph has. Later versions keep it in SQLite.
    #[serde(default)]
    max_seq_id: Option<i64>,
}

/// What went wrong, to be told with the folder's name.
type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

/// Runs `work` on one state of the folder's database, which is not changed.
fn with_database<T>(folder: &Path, work: impl FnOnce(&Connection) -> Outcome<T>) -> Result<T, Failure> {
    let outcome = || {
        if !folder.join(DATABASE).is_file() {
            return Err(format!("it has no {DATABASE}, which every Chroma directory has since version 0.4").into());
        }
        let mut database = Connection::open_with_flags(folder.join(DATABASE), OpenFlags::SQLITE_OPEN_READ_ONLY)?;
        work(&*database.transaction()?)
    };
    outcome().map_err(|error| match error.downcast::<Failure>() {
        Ok(failure) => *failure,
        Err(error) => Failure::File { path: folder.to_owned(), why: error.to_string() },
    })
}

pub(super) fn collections(folder: &Path) -> Result<Vec<Box<dyn Source>>, Failure> {
    with_database(folder, |database| {
        let folder = folder.canonicalize()?;
        let collection = |row: &Row| {
            let (id, mut name, record_segment, vector_segment): (String, String, _, _) = row.try_into()?;
            if database.table_exists(None, "databases")? {
                // The collections of a deleted database may remain.
                let Some(prefix) = database.query_row(PREFIX, [&id], |row| row.get::<_, String>(0)).optional()? else {
                    return Ok(None);
                };
                name.insert_str(0, &prefix);
            }
            Ok(Some(Box::new(Collection { folder: folder.clone(), id, name, record_segment, vector_segment }) as _))
        };
        Ok(database
            .prepare(COLLECTIONS)?
            .query_map([], collection)?
            .filter_map(Result::transpose)
            .collect::<Result<_, _>>()?)
    })
}

impl Source for Collection {
    fn name(&self) -> &str {
        &self.name
    }

    fn origin(&self) -> String {
        format!("{}#{}", self.folder.display(), self.id)
    }

    fn schema(&mut self) -> Result<Schema, Failure> {
        with_database(&self.folder, |database| {
            let mut metadata = Map::from_iter(entries(database, "collection_metadata", "collection_id", &self.id)?);
            // The index keeps the space that it was created with, even if the collection's metadata is replaced.
            let of_index = Map::from_iter(entries(database, "segment_metadata", "segment_id", &self.vector_segment)?);
            let (size, space) = database.query_row("SELECT * FROM collections WHERE id = ?", [&self.id], |row| {
                let setting = |column: &str, pointer: &str| {
                    let settings: Value = serde_json::from_str(&row.get::<_, String>(column).ok()?).ok()?;
                    settings.pointer(pointer).cloned()
                };
                // Each generation of Chroma has it in another place.
                let space = of_index
                    .get("hnsw:space")
                    .cloned()
                    .or_else(|| setting("schema_str", "/keys/#embedding/float_list/vector_index/config/space"))
                    .or_else(|| setting("config_json_str", "/vector_index/hnsw/space"))
                    .or_else(|| metadata.get("hnsw:space").cloned());
                Ok((row.get::<_, Option<u32>>("dimension")?, space))
            })?;
            let distance = match space.as_ref().and_then(Value::as_str) {
                None | Some("l2") => Distance::Euclid,
                Some("ip") => Distance::Dot,
                Some("cosine") => Distance::Cosine,
                Some(other) => return Err(format!("the space {other} is not known").into()),
            };
            let count = "SELECT count(*) FROM embeddings WHERE segment_id = ?";
            let points = database.query_row(count, [&self.record_segment], |row| row.get::<_, i64>(0))?.unsigned_abs();
            // Chroma learns the size from the first vector.
            let mut schema = size.map_or_else(Schema::default, |size| Schema::dense(size as usize, distance, points));
            metadata.retain(|key, _| !key.starts_with("hnsw:"));
            schema.settings["metadata"] = metadata.into();
            Ok(schema)
        })
    }

    fn read(&mut self, _: &Part, _: usize, sink: Sink) -> Result<(), Failure> {
        with_database(&self.folder, |database| {
            let mut vectors = Vectors::of(self, database)?;
            let has_arrays = database.table_exists(None, "embedding_metadata_array")?;
            let mut records = database.prepare("SELECT id, embedding_id FROM embeddings WHERE segment_id = ?")?;
            for record in records.query_map([&self.record_segment], |row| <(i64, String)>::try_from(row))? {
                let (number, id) = record?;
                let vector = vectors.get(database, &id)?;
                let payload = raw(&payload(database, number, has_arrays)?)?;
                sink(Point { payload, ..Point::dense(text_id(id), &vector)? })?;
            }
            Ok(())
        })
    }
}

/// Returns the keys and values of a metadata table whose `column` is `owner`. Its value columns differ between versions.
fn entries(
    database: &Connection,
    table: &str,
    column: &str,
    owner: impl rusqlite::ToSql,
) -> Outcome<Vec<(String, Value)>> {
    let entry = |row: &Row| {
        let values = [
            json!(cell::<String>(row, "string_value")?.or(cell(row, "str_value")?)),
            json!(cell::<bool>(row, "bool_value")?),
            json!(cell::<i64>(row, "int_value")?),
            json!(cell::<f64>(row, "float_value")?),
        ];
        Ok((row.get("key")?, values.into_iter().find(|value| !value.is_null()).unwrap_or_default()))
    };
    let query = format!("SELECT * FROM {table} WHERE {column} = ? ORDER BY rowid");
    Ok(database.prepare(&query)?.query_map([owner], entry)?.collect::<Result<_, _>>()?)
}

fn cell<T: FromSql>(row: &Row, column: &str) -> rusqlite::Result<Option<T>> {
    row.as_ref().column_index(column).map_or(Ok(None), |index| row.get(index))
}

fn payload(database: &Connection, record: i64, has_arrays: bool) -> Outcome<Map<String, Value>> {
    let from = |table: &str| entries(database, table, "id", record);
    let mut payload = Map::from_iter(from("embedding_metadata")?);
    for (key, item) in if has_arrays { from("embedding_metadata_array")? } else { Vec::new() } {
        match payload.get_mut(&key) {
            Some(Value::Array(items)) => items.push(item),
            _ => drop(payload.insert(key, json!([item]))),
        }
    }
    for (reserved, plain) in [("chroma:document", "text"), ("chroma:uri", "uri")] {
        if !payload.contains_key(plain)
            && let Some(value) = payload.remove(reserved)
        {
            payload.insert(plain.to_owned(), value);
        }
    }
    Ok(payload)
}

/// The vectors of a collection by the ids of its records.
#[derive(Default)]
struct Vectors {
    graph: Option<(Layout, Reader)>,
    places: HashMap<String, Place>,
}

impl Vectors {
    fn of(collection: &Collection, database: &Connection) -> Outcome<Vectors> {
        // It becomes a part of a path.
        uuid::Uuid::try_parse(&collection.vector_segment)?;
        let (mut vectors, mut saved) = (Vectors::default(), 0);
        let folder = collection.folder.join(&collection.vector_segment);
        if folder.join("index_metadata.pickle").exists() {
            let in_pickle = vectors.read_graph(&folder)?;
            let last = "SELECT seq_id FROM max_seq_id WHERE segment_id = ?";
            let in_database = database.query_row(last, [&collection.vector_segment], |row| match row.get_ref(0)? {
                ValueRef::Blob(_) => row.get(0).map(i64::from_be_bytes),
                _ => row.get(0),
            });
            saved = in_database.optional()?.or(in_pickle).unwrap_or(0);
        }
        let mut log = database.prepare(
            "SELECT seq_id, operation, id, vector IS NOT NULL FROM embeddings_queue
             WHERE topic LIKE '%' || ? AND seq_id > ? ORDER BY seq_id",
        )?;
        for entry in log.query_map((&collection.id, saved), |row| <(i64, i64, String, bool)>::try_from(row))? {
            let (number, operation, id, has_vector) = entry?;
            match (operation, vectors.places.contains_key(&id)) {
                (DELETE, _) => drop(vectors.places.remove(&id)),
                // Chroma logs these, and ignores them.
                (ADD, true) | (UPDATE, false) => {}
                _ if has_vector => drop(vectors.places.insert(id, Place::Log(number))),
                _ => {}
            }
        }
        Ok(vectors)
    }

    /// Returns [`Labels::max_seq_id`].
    fn read_graph(&mut self, folder: &Path) -> Outcome<Option<i64>> {
        // This reads the pickle as data: the class that it may name is not looked up, and nothing runs.
        let options = serde_pickle::DeOptions::new().replace_unresolved_globals();
        let labels: Labels = serde_pickle::from_slice(&std::fs::read(folder.join("index_metadata.pickle"))?, options)
            .map_err(|error| format!("index_metadata.pickle: {error}"))?;
        let mut header = Reader::open(&folder.join("header.bin"))?;
        let layout = (header.u32()? == 1).then(|| Layout::read(&mut header)).flatten();
        let layout = layout.ok_or_else(|| header.failure("it is damaged, or of an unknown version"))?;
        let (mut file, mut starts) = (Reader::open(&folder.join("data_level0.bin"))?, HashMap::new());
        for _ in 0..layout.count {
            let start = file.position();
            starts.extend(layout.label(&mut file)?.map(|label| (label, start)));
        }
        let place = |(id, label)| Some((id, Place::Graph(*starts.get(&label)?)));
        self.places = labels.id_to_label.into_iter().filter_map(place).collect();
        self.graph = Some((layout, file));
        Ok(labels.max_seq_id)
    }

    fn get(&mut self, database: &Connection, id: &str) -> Outcome<Vec<f32>> {
        match (self.places.get(id), &mut self.graph) {
            (Some(Place::Graph(start)), Some((layout, file))) => Ok(layout.vector(file, *start)?),
            (Some(Place::Log(number)), _) => {
                let mut entry = database.prepare("SELECT vector, encoding FROM embeddings_queue WHERE seq_id = ?")?;
                let (bytes, encoding): (Vec<u8>, String) = entry.query_row([number], |row| row.try_into())?;
                match encoding.as_str() {
                    "FLOAT32" => Ok(bytes.as_chunks().0.iter().copied().map(f32::from_le_bytes).collect()),
                    other => {
                        Err(format!("the vector of record {id} has the encoding {other}, which is not supported")
                            .into())
                    }
                }
            }
            _ => Err(format!("record {id} has no vector; stop Chroma, and copy its directory with all subdirectories")
                .into()),
        }
    }
}

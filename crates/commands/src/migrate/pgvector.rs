//! Tables of PostgreSQL with columns of pgvector as sources. A row is a point, and its other columns are the payload.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use postgres::config::{Host, SslMode};
use postgres::fallible_iterator::FallibleIterator;
use postgres::{Config, Row};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::Flags;
use super::searches::Search;
use super::source::{Distance, Point, Schema, Sink, Source, signed_id, text_id};
use crate::Failure;
use crate::client::with_causes;
use crate::transfer::parts::Part;

/// Tables and views with a vector: the name, its spelling in SQL, the OID, and whether other tables inherit from it.
/// A partition is read through its parent.
const TABLES: &str = "
    SELECT CASE WHEN pg_table_is_visible(c.oid) THEN '' ELSE n.nspname || '.' END || c.relname, c.oid::regclass::text,
        c.oid, c.relkind = 'r' AND c.relhassubclass
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE (c.relkind IN ('r', 'p') AND NOT c.relispartition OR $1 AND c.relkind IN ('r', 'v', 'm', 'f')) AND EXISTS (
        SELECT FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
        WHERE a.attrelid = c.oid AND NOT a.attisdropped AND t.typname IN ('vector', 'halfvec', 'sparsevec'))";

/// The members of [`Column`].
const COLUMNS: &str = "
    SELECT a.attname::text, quote_ident(a.attname), t.typname::text, a.atttypmod,
        EXISTS (SELECT FROM pg_index i
            WHERE i.indrelid = a.attrelid AND i.indisprimary AND i.indnkeyatts = 1 AND i.indkey[0] = a.attnum),
        ARRAY(SELECT DISTINCT o.opcname::text FROM pg_index i JOIN pg_opclass o ON o.oid = i.indclass[0]
            WHERE i.indrelid = a.attrelid AND (i.indkey[0] = a.attnum
                OR i.indkey[0] = 0 AND t.typname IN ('vector', 'halfvec')
                    AND strpos(pg_get_indexdef(i.indexrelid, 1, true), '(' || quote_ident(a.attname) || '::') = 1))
    FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
    WHERE a.attrelid = $1::text::regclass AND a.attnum > 0 AND NOT a.attisdropped ORDER BY a.attnum";

/// Rows that a policy hides are an error, not left out. Floats are printed with all their digits. A pass is one long statement.
const SESSION: &str = "
    SET default_transaction_read_only = on; SET row_security = off; SET extra_float_digits = 3; SET timezone = 'UTC';
    SET statement_timeout = 0; SELECT set_config(name, '0', false) FROM pg_settings WHERE name = 'transaction_timeout'";

/// The functions of pgvector may be in a schema of their own.
const FIND_FUNCTIONS: &str = "
    SELECT set_config('search_path', current_setting('search_path') || ',' || extnamespace::regnamespace, false)
    FROM pg_extension WHERE extname = 'vector'";

struct Database {
    config: Config,
    tls: MakeRustlsConnect,
}

struct Table {
    database: Arc<Database>,
    name: String,
    sql: String,
    /// The `FROM` and `WHERE` clauses that select its rows as `t`.
    rows: String,
    id_column: Option<String>,
    distance: Option<Distance>,
}

struct Column {
    name: String,
    sql: String,
    kind: String,
    /// Of a vector; negative if its type has none.
    size: i32,
    is_key: bool,
    /// The operator classes of the indexes that begin with it, or with a cast of its vectors.
    indexes: Vec<String>,
}

/// The columns by what they become.
struct Columns {
    id: Column,
    vectors: Vec<Column>,
    payload: Vec<Column>,
}

pub(super) fn tables(flags: &Flags) -> Result<Vec<Box<dyn Source>>, Failure> {
    let mut config: Config = flags.from.parse().map_err(failure)?;
    if let (None, Ok(password)) = (config.get_password(), std::env::var("PGPASSWORD")) {
        config.password(password);
    }
    config.connect_timeout(Duration::from_secs(flags.target.connection.timeout));
    if flags.from_ca_cert.is_some() {
        config.ssl_mode(SslMode::Require);
    }
    let database = Arc::new(Database { config, tls: tls(flags.from_ca_cert.as_deref())? });
    // A view repeats the rows of a table, so it is copied only if it is named.
    let rows = database.connect()?.query(TABLES, &[&!flags.collection.is_empty()]).map_err(failure)?;
    let copied = rows.iter().filter(|row| flags.collection.is_empty() || flags.collection.contains(&row.get(0)));
    let copied: Vec<String> = copied.map(|row| row.get::<_, u32>(2).to_string()).collect();
    let table = |row: &Row| {
        let (database, id_column, distance) = (database.clone(), flags.id_column.clone(), flags.distance);
        let (sql, oid): (String, u32) = (row.try_get(1)?, row.try_get(2)?);
        // A parent also shows the rows of its children, which may be copied by themselves.
        let own = format!(
            "t.tableoid IN (WITH RECURSIVE own(id) AS (SELECT {oid}::oid UNION
                SELECT inhrelid FROM pg_inherits JOIN own ON inhparent = id WHERE inhrelid NOT IN ({})) SELECT id FROM own)",
            copied.join(", ")
        );
        let rows = format!("FROM {sql} t WHERE {}", if row.try_get(3)? { &own } else { "true" });
        Ok(Box::new(Table { database, name: row.try_get(0)?, sql, rows, id_column, distance }) as _)
    };
    rows.iter().map(table).collect::<Result<_, _>>().map_err(failure)
}

fn tls(ca_cert: Option<&Path>) -> Result<MakeRustlsConnect, Failure> {
    let authorities = match ca_cert {
        None => rustls_native_certs::load_native_certs().certs,
        Some(path) => CertificateDer::pem_file_iter(path)
            .and_then(Iterator::collect)
            .map_err(|error| Failure::File { path: path.to_owned(), why: error.to_string() })?,
    };
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(authorities);
    let builder = rustls::ClientConfig::builder_with_provider(crate::client::tls_provider().into());
    let builder = builder.with_safe_default_protocol_versions().map_err(|error| Failure::Refused(error.to_string()))?;
    Ok(MakeRustlsConnect::new(builder.with_root_certificates(roots).with_no_client_auth()))
}

fn failure(error: postgres::Error) -> Failure {
    let why = with_causes(&error);
    let advice = match &why {
        why if why.contains("certificate") => "; specify its CA with `--from-ca-cert`, or add ?sslmode=disable",
        why if why.contains("`sslmode`") => "; it is disable, prefer or require, and a certificate is always verified",
        why if why.contains("password") => "; the password is taken from the URL or from PGPASSWORD",
        _ => "",
    };
    Failure::Refused(format!("PostgreSQL: {why}{advice}"))
}

impl Database {
    fn connect(&self) -> Result<postgres::Client, Failure> {
        let mut client = self.config.connect(self.tls.clone()).map_err(failure)?;
        client.batch_execute(SESSION).map_err(failure)?;
        Ok(client)
    }
}

impl Column {
    fn is_sparse(&self) -> bool {
        self.kind == "sparsevec"
    }

    /// The kind of field index for a column that has an index. Arrays have the type of their items after `_`.
    fn field_index(&self) -> Option<&'static str> {
        match self.kind.trim_start_matches('_') {
            _ if self.indexes.is_empty() => None,
            "text" | "varchar" | "bpchar" => Some("keyword"),
            "int2" | "int4" | "int8" => Some("integer"),
            "float4" | "float8" | "numeric" => Some("float"),
            "timestamp" | "timestamptz" | "date" => Some("datetime"),
            "bool" => Some("bool"),
            "uuid" => Some("uuid"),
            _ => None,
        }
    }

    /// That of its indexes, if they agree.
    fn distance(&self) -> Option<Distance> {
        let mut distances = self.indexes.iter().filter_map(|class| match class.rsplit('_').nth(1)? {
            "cosine" => Some(Distance::Cosine),
            "ip" => Some(Distance::Dot),
            "l2" => Some(Distance::Euclid),
            "l1" => Some(Distance::Manhattan),
            _ => None,
        });
        distances.next().filter(|first| distances.all(|other| other == *first))
    }
}

impl Columns {
    /// A table's only vector is the unnamed one, if it is dense.
    fn vector_name<'a>(&self, column: &'a Column) -> &'a str {
        if self.vectors.len() == 1 && !column.is_sparse() { "" } else { &column.name }
    }

    fn point(&self, row: &Row) -> Result<Point, Failure> {
        let text = |index: usize| row.try_get::<_, Option<&str>>(index).map_err(failure);
        let id = text(0)?.ok_or_else(|| Failure::Refused(format!("a row has no {}", self.id.name)))?;
        let id = match id.parse() {
            Ok(number) if matches!(&*self.id.kind, "int2" | "int4" | "int8") => signed_id(number),
            _ => text_id(id.to_owned()),
        };
        let unreadable = || Failure::Refused(format!("row {id} cannot be read"));
        let mut vectors = Vec::new();
        for (index, column) in self.vectors.iter().enumerate() {
            let Some(text) = text(2 + index)? else { continue };
            // The text of a dense vector is JSON.
            let vector = if column.is_sparse() { &sparse(text).ok_or_else(unreadable)?.to_string() } else { text };
            vectors.push(format!("{}:{vector}", json!(self.vector_name(column))));
        }
        let vector = RawValue::from_string(format!("{{{}}}", vectors.join(","))).map_err(|_| unreadable())?;
        let payload = RawValue::from_string(text(1)?.unwrap_or("{}").to_owned()).map_err(|_| unreadable())?;
        Ok(Point { id, vector, payload })
    }
}

/// From `{1:0.5,3:2}/5`, where indices begin at 1.
fn sparse(text: &str) -> Option<Value> {
    let entry = |entry: &str| {
        let (index, value) = entry.split_once(':')?;
        Some((index.parse::<u32>().ok()?.checked_sub(1)?, value.parse::<f32>().ok()?))
    };
    let entries = text.strip_prefix('{')?.split_once('}')?.0.split_terminator(',');
    let (indices, values): (Vec<_>, Vec<_>) = entries.map(entry).collect::<Option<_>>()?;
    Some(json!({ "indices": indices, "values": values }))
}

impl Table {
    fn columns(&self, client: &mut postgres::Client) -> Result<Columns, Failure> {
        let column = |row: &Row| {
            let (name, sql, kind) = (row.try_get(0)?, row.try_get(1)?, row.try_get(2)?);
            Ok(Column { name, sql, kind, size: row.try_get(3)?, is_key: row.try_get(4)?, indexes: row.try_get(5)? })
        };
        let rows = client.query(COLUMNS, &[&self.sql]).map_err(failure)?;
        let mut all: Vec<Column> = rows.iter().map(column).collect::<Result<_, _>>().map_err(failure)?;
        let id =
            all.iter().position(|column| self.id_column.as_ref().map_or(column.is_key, |name| *name == column.name));
        let id = all.remove(id.ok_or_else(|| match &self.id_column {
            Some(name) => Failure::Refused(format!("it has no column {name}")),
            None => {
                Failure::Refused("it has no single-column primary key; specify a column with `--id-column`".to_owned())
            }
        })?);
        let (vectors, payload) =
            all.into_iter().partition(|one| matches!(&*one.kind, "vector" | "halfvec" | "sparsevec"));
        Ok(Columns { id, vectors, payload })
    }

    fn dense_settings(&self, client: &mut postgres::Client, column: &Column) -> Result<Value, Failure> {
        let Column { name, sql, kind, .. } = column;
        let distance = self.distance.or(column.distance());
        let unknown = format!("the indexes of its column {name} do not determine a single distance; pass `--distance`");
        let distance = distance.ok_or(Failure::Refused(unknown))?;
        let size = if column.size > 0 {
            column.size
        } else {
            let first = format!("SELECT cardinality({sql}::real[]) FROM {} WHERE {sql} IS NOT NULL LIMIT 1", self.sql);
            let row = client.query_opt(&first, &[]).map_err(failure)?;
            let row = row.ok_or_else(|| Failure::Refused(format!("its column {name} has no size and no vector")))?;
            row.try_get(0).map_err(failure)?
        };
        Ok(json!({ "size": size, "distance": distance, "datatype": (kind == "halfvec").then_some("float16") }))
    }
}

impl Source for Table {
    fn name(&self) -> &str {
        &self.name
    }

    fn origin(&self) -> String {
        let config = &self.database.config;
        let host = config.get_hosts().first().map_or_else(String::new, |host| match host {
            Host::Tcp(name) => name.clone(),
            Host::Unix(folder) => folder.display().to_string(),
        });
        let (port, database) = (config.get_ports().first().unwrap_or(&5432), config.get_dbname().or(config.get_user()));
        format!("postgresql://{host}:{port}/{}/{}", database.unwrap_or_default(), self.name)
    }

    fn schema(&mut self) -> Result<Schema, Failure> {
        let mut client = self.database.connect()?;
        let columns = self.columns(&mut client)?;
        let mut settings = json!({ "vectors": {} });
        for column in &columns.vectors {
            match columns.vector_name(column) {
                name if column.is_sparse() && column.distance().is_some_and(|distance| distance != Distance::Dot) => {
                    let why =
                        "sparse vectors are searched by the inner product; name a view of the table to accept that";
                    return Err(Failure::Refused(format!(
                        "its column {name} has an index of another distance, and {why}"
                    )));
                }
                name if column.is_sparse() => settings["sparse_vectors"][name] = json!({}),
                "" => settings["vectors"] = self.dense_settings(&mut client, column)?,
                name => settings["vectors"][name] = self.dense_settings(&mut client, column)?,
            }
        }
        let index = |column: &Column| {
            // A path has other names in quotation marks.
            let is_plain = column.name.chars().all(|letter| letter.is_alphanumeric() || letter == '_');
            let field = if is_plain { column.name.clone() } else { format!("\"{}\"", column.name) };
            Some((field, column.field_index()?.into()))
        };
        let estimate = "SELECT greatest(reltuples, 0)::int8 FROM pg_class WHERE oid = $1::text::regclass";
        let points: i64 = client.query_one(estimate, &[&self.sql]).and_then(|row| row.try_get(0)).map_err(failure)?;
        let indexes = columns.payload.iter().filter_map(index).collect();
        let unsearchable = columns
            .payload
            .iter()
            .filter(|column| matches!(&*column.kind, "_vector" | "_halfvec" | "_sparsevec" | "bit"));
        let note = |column: &Column| {
            format!("the column {} is copied as payload, so its vectors cannot be searched", column.name)
        };
        Ok(Schema {
            settings,
            indexes,
            points: points.unsigned_abs(),
            notes: unsearchable.map(note).collect(),
            ..Schema::default()
        })
    }

    /// By one statement, which sees the table as it is at one moment.
    fn read(&mut self, _: &Part, _: usize, sink: Sink) -> Result<(), Failure> {
        let mut client = self.database.connect()?;
        let columns = self.columns(&mut client)?;
        let payload: Vec<_> = columns.payload.iter().map(|column| format!("t.{}", column.sql)).collect();
        let vectors: String = columns.vectors.iter().map(|column| format!(", t.{}::text", column.sql)).collect();
        let (id, payload, rows) = (&columns.id.sql, payload.join(", "), &self.rows);
        let select =
            format!("SELECT t.{id}::text, (SELECT to_json(p.*) FROM (SELECT {payload}) p)::text{vectors} {rows}");
        let mut rows = client.query_raw(&select, [0; 0]).map_err(failure)?;
        while let Some(row) = rows.next().map_err(failure)? {
            sink(columns.point(&row)?)?;
        }
        Ok(())
    }

    /// No index serves these expressions, so the search is exact.
    fn search(&mut self, Search { using, vector, limit, .. }: &Search) -> Result<Option<Vec<f64>>, Failure> {
        let mut client = self.database.connect()?;
        let columns = self.columns(&mut client)?;
        let Some(column) = columns.vectors.iter().find(|column| columns.vector_name(column) == *using) else {
            return Ok(None);
        };
        client.batch_execute(FIND_FUNCTIONS).map_err(failure)?;
        let both = format!("t.{}, $1::text::{}", column.sql, column.kind);
        let (score, order) = match self.distance.or(column.distance()) {
            // The similarity to a zero vector is NaN there, and 0 here.
            Some(Distance::Cosine) => (format!("coalesce(1 - nullif(cosine_distance({both}), 'NaN'), 0)"), "DESC"),
            Some(Distance::Dot) => (format!("inner_product({both})"), "DESC"),
            Some(Distance::Euclid) => (format!("l2_distance({both})"), "ASC"),
            Some(Distance::Manhattan) => (format!("l1_distance({both})"), "ASC"),
            None => return Ok(None),
        };
        let select =
            format!("SELECT {score} {} AND t.{} IS NOT NULL ORDER BY 1 {order} LIMIT {limit}", self.rows, column.sql);
        let rows = client.query(&select, &[&vector.to_string()]).map_err(failure)?;
        rows.iter().map(|row| row.try_get(0)).collect::<Result<_, _>>().map(Some).map_err(failure)
    }
}

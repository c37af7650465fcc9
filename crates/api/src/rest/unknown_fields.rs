//! Fields of request bodies that their operation does not know. They are ignored, as a client may be newer than the server, but most
//! of them are misspelt: so the answer warns of them, and names the ones that are meant.
//!
//! A body is compared with the schema that the OpenAPI document has of it. Whether it is valid JSON is up to the parser: of a malformed
//! one anything may be found here, but reading it ends.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::LazyLock;

use axum::http::{Method, Uri};
use memchr::{memchr2, memchr3};
use serde_json::Value;

use super::openapi;

/// More of them in one body are not told.
const TOLD_MAX: usize = 5;
/// Longer names are cut, in characters. No known one is as long.
const NAME_MAX: usize = 64;
/// What nests deeper is not looked at. The parser refuses it, too.
const DEPTH_MAX: usize = 128;
/// The similarity from which a known name is taken for the one that is meant, from 0 to 1.
const SIMILAR_MIN: f64 = 0.8;
/// The fields that are what a body is about, if they are lists.
const LISTS: [&str; 5] = ["points", "searches", "operations", "actions", "must"];
/// The schema keyword for other names of a field.
pub(super) const ALIASES: &str = "x-aliases";

/// A field that an operation does not know, or a parameter that none does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct UnknownField {
    /// Where it is, such as `points[].payloads`.
    pub path: String,
    /// The known one that has nearly its name, or has it one level below.
    pub meant: Option<String>,
    pub kind: Kind,
}

/// What is not known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Field,
    Parameter,
    /// A list where an object belongs, which may have one in this field.
    List {
        field: Option<String>,
    },
}

impl fmt::Display for UnknownField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.escape_debug();
        match &self.kind {
            Kind::Field => write!(f, "there is no field `{path}`")?,
            Kind::Parameter => write!(f, "there is no parameter `{path}`")?,
            Kind::List { field } => {
                let what = if self.path.is_empty() { "the body".to_owned() } else { format!("`{path}`") };
                let example =
                    field.as_ref().map(|field| format!(", such as {{\"{field}\": [...]}}")).unwrap_or_default();
                return write!(f, "{what} is a list, and has to be an object{example}");
            }
        }
        match &self.meant {
            Some(meant) => write!(f, ": is `{meant}` meant?"),
            None if PARAMETERS.contains(&self.path) => f.write_str(": it is a parameter of the URL."),
            None => f.write_str("."),
        }
    }
}

/// What a value may have. Those of unions have what any of their variants has.
#[derive(Default)]
struct Shape {
    /// The known fields, and the shapes of their values.
    fields: BTreeMap<String, usize>,
    /// The fields that tell such an object from one whose names are the user's, if both are allowed.
    required: Vec<String>,
    /// The values of other fields, whose names are the user's.
    named: Option<usize>,
    /// The elements of a list.
    items: Option<usize>,
    /// It may have any fields.
    is_any: bool,
    /// There may be something unknown in it.
    is_checked: bool,
}

impl Shape {
    /// The path of a field with this name in one of this object's, if only one has it.
    fn below(&self, name: &str) -> Option<String> {
        let mut having = self.fields.iter().filter(|(_, value)| SHAPES.all[**value].fields.contains_key(name));
        having.next().filter(|_| having.next().is_none()).map(|(outer, _)| format!("{outer}.{name}"))
    }
}

/// The shapes of all request bodies.
pub(super) struct Shapes {
    all: Vec<Shape>,
    of_bodies: HashMap<(Method, &'static str), usize>,
}

static PARAMETERS: LazyLock<Vec<String>> = LazyLock::new(openapi::parameter_names);

static SHAPES: LazyLock<Shapes> = LazyLock::new(|| {
    let (bodies, definitions) = openapi::request_bodies();
    let mut reader = ShapeReader { definitions: &definitions, all: Vec::new(), known: HashMap::new() };
    let of_bodies = bodies.iter().map(|(operation, schema)| (operation.clone(), reader.shape(schema))).collect();
    let mut all = reader.all;
    // Until nothing changes: shapes may contain themselves.
    loop {
        let has_checked = |shape: &Shape| {
            let mut inner = shape.fields.values().chain(&shape.named).chain(&shape.items);
            !shape.is_any && (!shape.fields.is_empty() || inner.any(|inner| all[*inner].is_checked))
        };
        let found: Vec<usize> = (0..all.len()).filter(|at| !all[*at].is_checked && has_checked(&all[*at])).collect();
        if found.is_empty() {
            return Shapes { all, of_bodies };
        }
        found.into_iter().for_each(|at| all[at].is_checked = true);
    }
});

/// Makes shapes of schemas.
struct ShapeReader<'a> {
    definitions: &'a Value,
    all: Vec<Shape>,
    /// By the address of the schema, as one may contain itself.
    known: HashMap<*const Value, usize>,
}

impl<'a> ShapeReader<'a> {
    /// The shape of values with this schema.
    fn shape(&mut self, schema: &'a Value) -> usize {
        let is_reference = schema.as_object().is_some_and(|one| one.len() == 1);
        let schema = self.named(schema).filter(|_| is_reference).unwrap_or(schema);
        if let Some(known) = self.known.get(&std::ptr::from_ref(schema)) {
            return *known;
        }
        let at = self.all.len();
        self.all.push(Shape::default());
        self.known.insert(schema, at);
        self.add(at, schema);
        at
    }

    /// The schema that this one refers to, if it does.
    fn named(&self, schema: &Value) -> Option<&'a Value> {
        self.definitions.get(schema.get("$ref")?.as_str()?.rsplit('/').next()?)
    }

    /// Adds what a schema allows to a shape.
    fn add(&mut self, at: usize, schema: &'a Value) {
        if let Some(named) = self.named(schema) {
            self.add(at, named);
        }
        for variants in ["anyOf", "oneOf", "allOf"].iter().filter_map(|key| schema.get(key)?.as_array()) {
            variants.iter().for_each(|variant| self.add(at, variant));
        }
        let fields = schema.get("properties").and_then(Value::as_object);
        for (name, field) in fields.into_iter().flatten() {
            let value = self.shape(field);
            let aliases = field.get(ALIASES).and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str);
            for name in aliases.chain([name.as_str()]) {
                let first = *self.all[at].fields.entry(name.to_owned()).or_insert(value);
                if first != value {
                    // Of another variant: both are allowed.
                    self.add(first, field);
                }
            }
        }
        if fields.is_some() && self.all[at].required.is_empty() {
            let required = schema.get("required").and_then(Value::as_array).into_iter().flatten();
            self.all[at].required = required.filter_map(|name| Some(name.as_str()?.to_owned())).collect();
        }
        match schema.get("additionalProperties") {
            Some(Value::Bool(is_any)) => self.all[at].is_any |= is_any,
            Some(values) => self.all[at].named = Some(self.shape(values)),
            // Anything, or an object without known fields.
            None if schema.get("$ref").is_some() => {}
            None => {
                let is_object = schema.get("type").is_some_and(|kind| kind == "object") && fields.is_none();
                self.all[at].is_any |=
                    is_object || schema.as_bool() == Some(true) || schema.as_object().is_some_and(|one| one.is_empty());
            }
        }
        if let Some(items) = schema.get("items") {
            self.all[at].items = Some(self.shape(items));
        }
    }
}

/// Finds the fields of a body that the operation does not know. `path`: that of its route.
pub(super) fn find(method: &Method, path: &str, body: &[u8]) -> Vec<UnknownField> {
    let Some(shape) = SHAPES.of_bodies.get(&(method.clone(), path)) else { return Vec::new() };
    let mut found = Vec::new();
    Text::new(body).check(*shape, &mut found);
    found
}

/// Another method of this route whose body has the field.
pub(super) fn method_with(method: &Method, path: &str, field: &UnknownField) -> Option<Method> {
    let has_field = |other: &Method| {
        let shape = SHAPES.of_bodies.get(&(other.clone(), path));
        other != method && shape.is_some_and(|shape| SHAPES.all[*shape].fields.contains_key(&field.path))
    };
    [Method::PUT, Method::POST, Method::PATCH].into_iter().find(has_field)
}

/// Finds the parameters of a URL that no operation knows.
pub(super) fn find_parameters(uri: &Uri) -> Vec<UnknownField> {
    let names = uri.query().into_iter().flat_map(|query| query.split('&')).filter_map(|one| one.split('=').next());
    let unknown = names.filter(|name| !name.is_empty() && !PARAMETERS.iter().any(|known| known == name));
    let told = |name: &str| UnknownField {
        path: name.to_owned(),
        meant: nearest(name, PARAMETERS.iter()),
        kind: Kind::Parameter,
    };
    unknown.take(TOLD_MAX).map(cut).map(told).collect()
}

/// JSON that is being read.
struct Text<'a> {
    bytes: &'a [u8],
    at: usize,
    /// Of the value that is being looked at.
    depth: usize,
    path: String,
}

impl<'a> Text<'a> {
    fn new(bytes: &'a [u8]) -> Text<'a> {
        Text { bytes, at: 0, depth: 0, path: String::new() }
    }

    /// The next byte that is no space; 0 at the end.
    fn peek(&mut self) -> u8 {
        while self.bytes.get(self.at).is_some_and(u8::is_ascii_whitespace) {
            self.at += 1;
        }
        self.bytes.get(self.at).copied().unwrap_or(0)
    }

    /// Goes on behind the next byte if it is this one.
    fn take(&mut self, wanted: u8) -> bool {
        let is_next = self.peek() == wanted;
        self.at += usize::from(is_next);
        is_next
    }

    fn rest(&self) -> &'a [u8] {
        self.bytes.get(self.at..).unwrap_or_default()
    }

    /// Reads a string. Returns it with its quotes.
    fn string(&mut self) -> &'a [u8] {
        let from = self.at;
        self.at += 1;
        while let Some(next) = memchr2(b'"', b'\\', self.rest()) {
            let is_end = self.rest()[next] == b'"';
            self.at += next + if is_end { 1 } else { 2 };
            if is_end {
                return self.bytes.get(from..self.at).unwrap_or_default();
            }
        }
        self.at = self.bytes.len();
        &[]
    }

    /// Goes on behind the next value.
    fn skip(&mut self) {
        let (open, close) = match self.peek() {
            b'"' => {
                self.string();
                return;
            }
            b'[' => (b'[', b']'),
            b'{' => (b'{', b'}'),
            _ => {
                let is_end = |byte: &u8| matches!(byte, b',' | b']' | b'}') || byte.is_ascii_whitespace();
                // At least one byte, as a malformed body may have no value here.
                self.at += self.rest().iter().position(is_end).unwrap_or(self.rest().len()).max(1);
                return;
            }
        };
        let mut depth = 0;
        while let Some(next) = memchr3(open, close, b'"', self.rest()) {
            self.at += next;
            match self.bytes[self.at] {
                b'"' => {
                    self.string();
                    continue;
                }
                byte if byte == open => depth += 1,
                _ => depth -= 1,
            }
            self.at += 1;
            if depth == 0 {
                return;
            }
        }
        self.at = self.bytes.len();
    }

    /// Looks at the next value.
    fn check(&mut self, shape: usize, found: &mut Vec<UnknownField>) {
        let shape = &SHAPES.all[shape];
        let first = self.peek();
        if !shape.is_checked || found.len() >= TOLD_MAX || self.depth >= DEPTH_MAX {
            return self.skip();
        }
        self.depth += 1;
        match (first, shape.items) {
            (b'{', _) => self.check_object(shape, found),
            (b'[', Some(items)) if SHAPES.all[items].is_checked => {
                let outer = self.path.len();
                self.path.push_str("[]");
                self.at += 1;
                while !self.take(b']') && self.at < self.bytes.len() {
                    self.check(items, found);
                    self.take(b',');
                }
                self.path.truncate(outer);
            }
            (b'[', None) if !shape.fields.is_empty() => {
                let is_list = |shape: &usize| SHAPES.all[*shape].items.is_some();
                let field = LISTS.into_iter().find(|name| shape.fields.get(*name).is_some_and(is_list));
                let kind = Kind::List { field: field.map(str::to_owned) };
                note(found, UnknownField { path: self.path.clone(), meant: None, kind });
                self.skip();
            }
            _ => self.skip(),
        }
        self.depth -= 1;
    }

    fn check_object(&mut self, shape: &Shape, found: &mut Vec<UnknownField>) {
        // What is unknown unless the names turn out to be the user's.
        let mut unknown = Vec::new();
        let (mut required, outer) = (shape.required.len(), self.path.len());
        self.at += 1;
        while !self.take(b'}') && self.at < self.bytes.len() {
            // It may have escapes.
            let name: String = serde_json::from_slice(self.string()).unwrap_or_default();
            self.take(b':');
            required -= usize::from(shape.required.contains(&name)).min(required);
            self.path.extend([if outer == 0 { "" } else { "." }, cut(&name)]);
            match (shape.fields.get(&name), shape.named) {
                (Some(value), None) => self.check(*value, found),
                (Some(value), Some(_)) => self.check(*value, &mut unknown),
                (None, named) => {
                    if found.len().max(unknown.len()) < TOLD_MAX {
                        let meant = shape.below(&name).or_else(|| nearest(cut(&name), shape.fields.keys()));
                        unknown.push(UnknownField { path: self.path.clone(), meant, kind: Kind::Field });
                    }
                    match named {
                        Some(value) => self.check(value, found),
                        None => self.skip(),
                    }
                }
            }
            self.path.truncate(outer);
            self.take(b',');
        }
        if shape.named.is_none() || (required == 0 && !shape.required.is_empty()) {
            unknown.into_iter().for_each(|field| note(found, field));
        }
    }
}

/// Adds a field, unless it or enough others are there.
fn note(found: &mut Vec<UnknownField>, field: UnknownField) {
    if found.len() < TOLD_MAX && !found.contains(&field) {
        found.push(field);
    }
}

/// The beginning of a name.
fn cut(name: &str) -> &str {
    name.char_indices().nth(NAME_MAX).map_or(name, |(end, _)| &name[..end])
}

/// The known name that is most like a given one.
fn nearest<'a>(name: &str, known: impl Iterator<Item = &'a String>) -> Option<String> {
    let rated = known.map(|known| (strsim::jaro_winkler(name, known), known));
    let (_, best) = rated.filter(|(similarity, _)| *similarity >= SIMILAR_MIN).max_by(|a, b| a.0.total_cmp(&b.0))?;
    Some(best.clone())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn told(method: Method, path: &'static str, body: Value) -> Vec<String> {
        let found = find(&method, path, body.to_string().as_bytes());
        found.into_iter().map(|one| format!("{} -> {}", one.path, one.meant.unwrap_or_default())).collect()
    }

    #[test]
    fn misspelt_fields_are_found_with_the_ones_that_are_meant() {
        let points = "/collections/{name}/points";
        let query = "/collections/{name}/points/query";
        for (method, path, body, want) in [
            (
                Method::PUT,
                points,
                json!({ "points": [{ "id": 1, "vector": [1], "payloads": {} }] }),
                "points[].payloads -> payload",
            ),
            (
                Method::PUT,
                "/collections/{name}",
                json!({ "vector": { "size": 4, "distance": "Dot" } }),
                "vector -> vectors",
            ),
            (
                Method::PUT,
                "/collections/{name}",
                json!({ "vectors": { "size": 4, "distance": "Dot", "on_dsk": true } }),
                "vectors.on_dsk -> on_disk",
            ),
            (
                Method::PUT,
                "/collections/{name}",
                json!({ "vectors": { "a": { "size": 4, "distance": "Dot", "on_dsk": true } } }),
                "vectors.a.on_dsk -> on_disk",
            ),
            (
                Method::PUT,
                "/collections/{name}",
                json!({ "vectors": { "size": 4, "distance": "Dot", "hnsw_config": { "ef_constrct": 9 } } }),
                "vectors.hnsw_config.ef_constrct -> ef_construct",
            ),
            (Method::POST, query, json!({ "query": [0.1, 2], "filters": {} }), "filters -> filter"),
            (
                Method::POST,
                query,
                json!({ "prefetch": [{ "query": 1, "limt": 3 }], "query": { "fusion": "rrf" } }),
                "prefetch[].limt -> limit",
            ),
            (
                Method::POST,
                query,
                json!({ "query": { "order_by": { "key": "a", "directon": "desc" } } }),
                "query.order_by.directon -> direction",
            ),
            (
                Method::PUT,
                "/collections/{name}/index",
                json!({ "field_name": "a", "field_schema": { "type": "text", "tokeniser": "word" } }),
                "field_schema.tokeniser -> tokenizer",
            ),
            (Method::POST, query, json!({ "query": 1, "hnsw_ef": 64 }), "hnsw_ef -> params.hnsw_ef"),
            (Method::POST, query, json!({ "query": 1, "zzz": {} }), "zzz -> "),
        ] {
            assert_eq!(told(method, path, body), [want]);
        }
    }

    #[test]
    fn lists_in_the_place_of_objects_are_found() {
        let told = |path, body: Value| {
            find(&Method::PUT, path, body.to_string().as_bytes()).iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        let points = "/collections/{name}/points";
        let want = ["the body is a list, and has to be an object, such as {\"points\": [...]}"];
        assert_eq!(told(points, json!([{ "id": 1, "vector": [1] }])), want);
        let want = ["`update_filter` is a list, and has to be an object, such as {\"must\": [...]}"];
        assert_eq!(told(points, json!({ "points": [], "update_filter": [{ "has_id": [1] }] })), want);
    }

    #[test]
    fn a_body_may_nest_as_deeply_as_it_likes() {
        let deep = |count: usize| format!("{{\"filter\": {}{}}}", "{\"must\": [".repeat(count), "]}".repeat(count));
        for count in [100, 1_000_000] {
            assert_eq!(find(&Method::POST, "/collections/{name}/points/query", deep(count).as_bytes()), []);
        }
    }

    #[test]
    fn little_is_kept_of_many_unknown_fields_with_long_names() {
        let (long, many) = ("é".repeat(100_000), (0..20_000).map(|at| format!("\"{at}\": 1")).collect::<Vec<_>>());
        let body = format!("{{\"points\": [{{\"vector\": {{\"{long}\": {{{}}}}}}}]}}", many.join(","));
        let found = find(&Method::PUT, "/collections/{name}/points", body.as_bytes());
        let want = (0..TOLD_MAX).map(|at| format!("points[].vector.{}.{at}", "é".repeat(NAME_MAX)));
        assert_eq!(found.into_iter().map(|one| one.path).collect::<Vec<_>>(), want.collect::<Vec<_>>());
    }

    #[test]
    fn misspelt_parameters_are_found() {
        let told =
            |uri: &str| find_parameters(&uri.parse().unwrap()).iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(
            told("/collections/a/points?wiat=true&timeout=3"),
            ["there is no parameter `wiat`: is `wait` meant?"]
        );
        assert_eq!(told("/?&wait"), [""; 0]);
    }

    #[test]
    fn what_users_name_and_other_spellings_are_known() {
        let points = "/collections/{name}/points";
        for (method, path, body) in [
            (
                Method::PUT,
                points,
                json!({ "points": [{ "id": 1, "vectors": { "text": [1], "model": [2], "indices": [[3]] }, "payload": { "payloads": { "x": [] } } }] }),
            ),
            (
                Method::PUT,
                "/collections/{name}",
                json!({ "vectors": { "vector": { "size": 4, "distance": "Dot" } }, "metadata": { "a": { "b": 1 } } }),
            ),
            (Method::PUT, points, json!({ "points": [{ "id": 1, "vector": { "image": "a.png", "model": "m" } }] })),
            (
                Method::POST,
                "/collections/{name}/points/search",
                json!({ "vector": [1], "top": 3, "with_vectors": true }),
            ),
        ] {
            assert_eq!(told(method, path, body.clone()), [""; 0], "{body}");
        }
    }

    fn json_value() -> impl Strategy<Value = Value> {
        let text = r#"[a\\"{}\[\],: é]{0,4}"#;
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<i32>().prop_map(Value::from),
            (-1e9..1e9).prop_map(|number: f64| Value::from(number)),
            text.prop_map(Value::from),
        ];
        leaf.prop_recursive(4, 32, 4, move |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
                prop::collection::btree_map(text, inner, 0..4)
                    .prop_map(|fields| Value::Object(fields.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn a_value_is_skipped_to_its_end(value in json_value(), is_pretty: bool) {
            let text = if is_pretty { format!("{value:#}") } else { value.to_string() };
            let followed = format!("{text} , 1");
            let mut reader = Text::new(followed.as_bytes());
            reader.skip();
            prop_assert_eq!(reader.at, text.len(), "{}", text);
        }

        #[test]
        fn reading_a_malformed_body_ends(text in r#"[\[\]{}",: 1a\\]{0,40}"#) {
            for body in [format!("{{\"points\": [{text}"), text] {
                let found = find(&Method::PUT, "/collections/{name}/points", body.as_bytes());
                prop_assert!(found.len() <= TOLD_MAX);
            }
        }

        #[test]
        fn unknown_fields_are_found_wherever_they_are(payload in json_value(), name in "[a-f]{9}", before: bool) {
            let field = (name.clone(), payload.clone());
            let others = [("id".to_owned(), json!(1)), ("vector".to_owned(), json!([1, 2])), ("payload".to_owned(), json!({ "a": payload }))];
            let fields: Vec<_> = if before { [field].into_iter().chain(others).collect() } else { others.into_iter().chain([field]).collect() };
            let fields: Vec<String> = fields.iter().map(|(name, value)| format!("{}: {value}", json!(name))).collect();
            let body = format!("{{\"points\": [{{{}}}, {{\"id\": 2, \"vector\": []}}]}}", fields.join(" ,"));
            let found = find(&Method::PUT, "/collections/{name}/points", body.as_bytes());
            prop_assert_eq!(found, [UnknownField { path: format!("points[].{name}"), meant: None, kind: Kind::Field }]);
        }
    }
}

//! The arguments of the tools. Their doc comments are what a language model reads.
//!
//! A model provider rejects a whole request if it does not understand one schema. So every value has a type, every object lists its
//! members, and only the keywords that providers have in common are used.

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use super::Refusal;

/// `additionalProperties: false` is left out, because Google's SDK fails on it. The SDKs that need it add it themselves.
const KEYWORDS: [&str; 6] = ["type", "description", "properties", "required", "items", "anyOf"];

/// Lists the collections, with their number of entries, whether they can be searched by text, and their indexed fields.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ListCollections {
    /// Only collections whose name contains this.
    #[serde(default)]
    pub(super) containing: String,
}

/// Finds the passages of a collection that best answer a question, the best first. Each comes with its id, a payload
/// with its text and source, and a highlight: the fragment of the text that matches best, and where the matching words are in it.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Search {
    /// The name of a collection. To search several, join their names by `|`.
    pub(super) collection: String,
    /// A question or description in plain words. Names and exact terms help.
    pub(super) query: String,
    /// How many passages to return, from 1 to 50. The default is 5.
    #[serde(default = "five")]
    pub(super) limit: usize,
    /// Only passages whose fields have exactly these values, such as [{"name": "source", "value": "intro.md"}]. If a value is
    /// a list, any of its items matches.
    #[serde(default, deserialize_with = "fields")]
    #[schemars(with = "Vec<Field>")]
    pub(super) fields: Map<String, Value>,
}

fn five() -> usize {
    5
}

/// Reads entries of a collection by their ids, as search and store return them. Unknown ids are left out.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Fetch {
    /// The name of a collection.
    pub(super) collection: String,
    /// Texts or integers.
    #[schemars(schema_with = "ids_schema")]
    pub(super) ids: Vec<Value>,
}

/// Stores a text so that search finds it, and returns its id. Creates the collection if there is none. Store one fact or
/// paragraph at a time: only the beginning of a long text is found by its meaning.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Store {
    /// The name of a collection.
    pub(super) collection: String,
    /// What to store.
    pub(super) text: String,
    /// Any text, or an integer. An entry that has this id is replaced. If it is missing or empty, a new id is made.
    #[serde(default)]
    #[schemars(schema_with = "id_schema")]
    pub(super) id: Option<Value>,
    /// Further fields to keep with the text, such as [{"name": "source", "value": "meeting of 3 May"}].
    #[serde(default, deserialize_with = "fields")]
    #[schemars(with = "Vec<Field>")]
    pub(super) fields: Map<String, Value>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Field {
    name: String,
    #[schemars(schema_with = "value_schema")]
    value: Value,
}

fn value_schema(_: &mut SchemaGenerator) -> Schema {
    let strings = json_schema!({"type": "array", "items": {"type": "string"}});
    json_schema!({"anyOf": [{"type": "string"}, {"type": "number"}, {"type": "boolean"}, strings]})
}

fn id_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"anyOf": [{"type": "string"}, {"type": "integer"}]})
}

fn ids_schema(generator: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "array", "items": id_schema(generator)})
}

/// Reads a list of [`Field`]s. Programs may send a plain object instead, which a strict schema cannot describe.
fn fields<'de, D: Deserializer<'de>>(input: D) -> Result<Map<String, Value>, D::Error> {
    let list = match Value::deserialize(input)? {
        Value::Object(fields) => return Ok(fields),
        list => Vec::<Field>::deserialize(list).map_err(|why| Error::custom(format!("in `fields`: {why}")))?,
    };
    let mut fields = Map::new();
    for Field { name, value } in list {
        if fields.insert(name.clone(), value).is_some() {
            return Err(Error::custom(format!("`fields` has `{name}` twice; give it one list of values")));
        }
    }
    Ok(fields)
}

pub(super) fn schema<T: JsonSchema>() -> Schema {
    let reduce = |schema: &mut Schema| {
        if let Some(members) = schema.as_object_mut() {
            members.retain(|keyword, _| KEYWORDS.contains(&keyword.as_str()));
        }
    };
    let settings = SchemaSettings::draft2020_12().with(|settings| settings.inline_subschemas = true);
    settings.with_transform(RecursiveTransform(reduce)).into_generator().into_root_schema_for::<T>()
}

pub(super) fn parsed<T: DeserializeOwned>(mut arguments: Value) -> Result<T, Refusal> {
    // In strict mode a model must send every argument, and null stands for one that it leaves out.
    if let Some(members) = arguments.as_object_mut() {
        members.retain(|_, value| !value.is_null());
    }
    serde_json::from_value(arguments).map_err(|error| Refusal::because(format!("invalid arguments: {error}")))
}

//! Types that many bodies share: ids, shard keys, and lists that may be a single element.

use std::borrow::Cow;
use std::fmt;
use std::marker::PhantomData;

use quiver_model::PointId;
use quiver_model::collection::{ShardKey, ShardKeySelector};
use quiver_model::ids::TEXT_ID_BYTES_MAX;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde::{Serialize, Serializer};

use super::schemas::{any_of, closed, list, object, schema};

/// A point id: an unsigned integer, a UUID or any other text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Id(pub PointId);

impl<'de> Deserialize<'de> for Id {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct IdVisitor;
        impl Visitor<'_> for IdVisitor {
            type Value = Id;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a point id: an unsigned integer or a string")
            }
            fn visit_u64<E: Error>(self, num: u64) -> Result<Id, E> {
                Ok(Id(PointId::Num(num)))
            }
            fn visit_str<E: Error>(self, text: &str) -> Result<Id, E> {
                PointId::from_text(text).map(Id).map_err(E::custom)
            }
        }
        deserializer.deserialize_any(IdVisitor)
    }
}

schema!(Id, "PointId", _ => any_of([
    json_schema!({ "type": "integer", "format": "uint64", "minimum": 0 }),
    json_schema!({
        "type": "string",
        "minLength": 1,
        "maxLength": TEXT_ID_BYTES_MAX,
        "description": "A UUID, or any other text of up to 1,024 bytes.",
    }),
]));

/// Unwraps the ids.
pub(super) fn ids(wire: Vec<Id>) -> Vec<PointId> {
    wire.into_iter().map(|Id(id)| id).collect()
}

/// A list of objects, or one object.
#[derive(Debug)]
pub(super) struct OneOrMany<T>(pub Vec<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for OneOrMany<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ListVisitor<T>(PhantomData<T>);
        impl<'de, T: Deserialize<'de>> Visitor<'de> for ListVisitor<T> {
            type Value = OneOrMany<T>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object or a list of objects")
            }
            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
                let mut items = Vec::new();
                while let Some(item) = seq.next_element()? {
                    items.push(item);
                }
                Ok(OneOrMany(items))
            }
            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
                T::deserialize(MapAccessDeserializer::new(map)).map(|item| OneOrMany(vec![item]))
            }
        }
        deserializer.deserialize_any(ListVisitor(PhantomData))
    }
}

/// The schema is inlined where it is used.
impl<T: JsonSchema> JsonSchema for OneOrMany<T> {
    fn inline_schema() -> bool {
        true
    }
    fn schema_name() -> Cow<'static, str> {
        Cow::Owned(format!("OneOrMany_of_{}", T::schema_name()))
    }
    fn json_schema(schemas: &mut SchemaGenerator) -> Schema {
        let one = schemas.subschema_for::<T>();
        any_of([list(one.clone()), one])
    }
}

/// A shard key: a text or a number.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Key(pub ShardKey);

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct KeyVisitor;
        impl Visitor<'_> for KeyVisitor {
            type Value = Key;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a shard key: a string or an unsigned integer")
            }
            fn visit_u64<E: Error>(self, number: u64) -> Result<Key, E> {
                Ok(Key(ShardKey::Number(number)))
            }
            fn visit_str<E: Error>(self, text: &str) -> Result<Key, E> {
                Ok(Key(ShardKey::Keyword(text.to_owned())))
            }
        }
        deserializer.deserialize_any(KeyVisitor)
    }
}

schema!(Key, "ShardKey", _ => any_of([
    json_schema!({ "type": "string" }),
    json_schema!({ "type": "integer", "format": "uint64", "minimum": 0 }),
]));

/// A shard key in a response.
#[derive(JsonSchema)]
#[schemars(transparent)]
pub(super) struct KeyOut(#[schemars(with = "Key")] pub ShardKey);

impl Serialize for KeyOut {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.0 {
            ShardKey::Number(number) => serializer.serialize_u64(*number),
            ShardKey::Keyword(text) => serializer.serialize_str(text),
        }
    }
}

/// The shard keys of a request: a key, a list of keys, or `{target, fallback}`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Keys(ShardKeySelector);

schema!(Keys, "ShardKeySelector", schemas => {
    let key = schemas.subschema_for::<Key>();
    any_of([key.clone(), list(key.clone()), closed(object([("target", key.clone()), ("fallback", key)]))])
});

/// Converts the selector; an empty list is the same as none.
pub(super) fn shard_keys(given: Option<Keys>) -> Option<ShardKeySelector> {
    given.map(|Keys(selector)| selector).filter(|selector| *selector != ShardKeySelector::Keys(Vec::new()))
}

impl<'de> Deserialize<'de> for Keys {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct KeysVisitor;
        impl<'de> Visitor<'de> for KeysVisitor {
            type Value = Keys;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a shard key, a list of shard keys, or an object with `target` and `fallback`")
            }
            fn visit_u64<E: Error>(self, number: u64) -> Result<Keys, E> {
                Ok(Keys(ShardKeySelector::Keys(vec![ShardKey::Number(number)])))
            }
            fn visit_str<E: Error>(self, text: &str) -> Result<Keys, E> {
                Ok(Keys(ShardKeySelector::Keys(vec![ShardKey::Keyword(text.to_owned())])))
            }
            fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Keys, A::Error> {
                let mut keys = Vec::new();
                while let Some(Key(key)) = seq.next_element()? {
                    keys.push(key);
                }
                Ok(Keys(ShardKeySelector::Keys(keys)))
            }
            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Keys, A::Error> {
                #[derive(serde::Deserialize)]
                #[serde(deny_unknown_fields)]
                struct WithFallback {
                    target: Key,
                    fallback: Key,
                }
                let WithFallback { target, fallback } = WithFallback::deserialize(MapAccessDeserializer::new(map))?;
                Ok(Keys(ShardKeySelector::WithFallback { target: target.0, fallback: fallback.0 }))
            }
        }
        deserializer.deserialize_any(KeysVisitor)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn shard_key_selectors_are_read() {
        let read =
            |value| serde_json::from_value::<Option<Keys>>(value).map(shard_keys).map_err(|error| error.to_string());
        let text = |text: &str| ShardKey::Keyword(text.to_owned());
        let keys = |keys: Vec<ShardKey>| Ok(Some(ShardKeySelector::Keys(keys)));
        assert_eq!(read(json!("a")), keys(vec![text("a")]));
        assert_eq!(read(json!("7")), keys(vec![text("7")]));
        assert_eq!(read(json!(7)), keys(vec![ShardKey::Number(7)]));
        assert_eq!(read(json!(["a", 7])), keys(vec![text("a"), ShardKey::Number(7)]));
        assert_eq!(read(json!([])), Ok(None));
        assert_eq!(read(json!(null)), Ok(None));
        let with_fallback = ShardKeySelector::WithFallback { target: text("t"), fallback: ShardKey::Number(1) };
        assert_eq!(read(json!({"target": "t", "fallback": 1})), Ok(Some(with_fallback)));
        for wrong in [json!(-1), json!(1.5), json!(true), json!({"target": "t"}), json!([null]), json!([["a"]])] {
            assert!(read(wrong.clone()).is_err(), "{wrong}");
        }
    }
}

//! Lets the parsing of a body end as soon as its request holds too much memory. Three bytes of JSON can become a kilobyte.

use std::fmt;

use serde::de::{
    Deserialize, DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};

/// Like [`serde_json::from_slice`]. If the request is refused, the reason is in its account.
pub(crate) fn from_slice<'de, T: Deserialize<'de>>(json: &'de [u8]) -> serde_json::Result<T> {
    let mut deserializer = serde_json::Deserializer::from_slice(json);
    let value = T::deserialize(Polled(&mut deserializer))?;
    deserializer.end().map(|()| value)
}

/// Like [`serde_json::from_value`].
pub(crate) fn from_value<T: DeserializeOwned>(value: serde_json::Value) -> serde_json::Result<T> {
    T::deserialize(Polled(value))
}

/// Any part of a deserializer, which wraps all parts that it hands out in turn. Lists and objects poll before each element.
struct Polled<T>(T);

#[inline(always)]
fn poll<E: Error>() -> Result<(), E> {
    quiver_meter::poll().map_err(|_| E::custom("there is not enough memory"))
}

macro_rules! forward_with_visitor {
    ($($name:ident($($argument:ident: $type:ty),*))*) => {$(
        #[inline(always)]
        fn $name<V: Visitor<'de>>(self, $($argument: $type,)* visitor: V) -> Result<V::Value, Self::Error> {
            self.0.$name($($argument,)* Polled(visitor))
        }
    )*};
}

/// These values have no parts, so their visitors need no wrapping.
macro_rules! forward_scalars {
    ($($name:ident)*) => {$(
        #[inline(always)]
        fn $name<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
            self.0.$name(visitor)
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Polled<D> {
    type Error = D::Error;

    forward_scalars! {
        deserialize_bool deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128 deserialize_u8
        deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128 deserialize_f32 deserialize_f64 deserialize_char
        deserialize_str deserialize_string deserialize_bytes deserialize_byte_buf deserialize_unit deserialize_identifier
        deserialize_ignored_any
    }

    forward_with_visitor! {
        deserialize_any() deserialize_option() deserialize_seq() deserialize_map()
        deserialize_unit_struct(name: &'static str)
        deserialize_newtype_struct(name: &'static str)
        deserialize_tuple(len: usize)
        deserialize_tuple_struct(name: &'static str, len: usize)
        deserialize_struct(name: &'static str, fields: &'static [&'static str])
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
    }
}

macro_rules! visit_scalars {
    ($($name:ident($($value:ident: $type:ty)?))*) => {$(
        #[inline(always)]
        fn $name<E: Error>(self, $($value: $type)?) -> Result<V::Value, E> {
            self.0.$name($($value)?)
        }
    )*};
}

macro_rules! visit_parts {
    ($($name:ident($access:ident))*) => {$(
        #[inline(always)]
        fn $name<A: $access<'de>>(self, parts: A) -> Result<V::Value, A::Error> {
            self.0.$name(Polled(parts))
        }
    )*};
}

/// It has the methods that serde_json calls on the visitors that are wrapped.
impl<'de, V: Visitor<'de>> Visitor<'de> for Polled<V> {
    type Value = V::Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.expecting(formatter)
    }

    visit_scalars! {
        visit_unit() visit_none() visit_bool(value: bool) visit_i64(value: i64) visit_u64(value: u64) visit_f64(value: f64)
        visit_string(value: String) visit_str(value: &str) visit_borrowed_str(value: &'de str)
    }

    visit_parts! {
        visit_some(Deserializer) visit_newtype_struct(Deserializer) visit_seq(SeqAccess) visit_map(MapAccess) visit_enum(EnumAccess)
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Polled<S> {
    type Value = S::Value;

    #[inline(always)]
    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<S::Value, D::Error> {
        self.0.deserialize(Polled(deserializer))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Polled<A> {
    type Error = A::Error;

    #[inline(always)]
    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        // The components of vectors take less memory than is reserved for their text, and parsing them must be fast.
        if const { size_of::<S::Value>() <= size_of::<f32>() } {
            return self.0.next_element_seed(seed);
        }
        poll()?;
        self.0.next_element_seed(Polled(seed))
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Polled<A> {
    type Error = A::Error;

    #[inline(always)]
    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        poll()?;
        self.0.next_key_seed(seed)
    }

    #[inline(always)]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.0.next_value_seed(Polled(seed))
    }
}

impl<'de, A: EnumAccess<'de>> EnumAccess<'de> for Polled<A> {
    type Error = A::Error;
    type Variant = Polled<A::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self::Variant), A::Error> {
        self.0.variant_seed(seed).map(|(name, variant)| (name, Polled(variant)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Polled<A> {
    type Error = A::Error;

    fn unit_variant(self) -> Result<(), A::Error> {
        self.0.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.0.newtype_variant_seed(Polled(seed))
    }

    forward_with_visitor! { tuple_variant(len: usize) struct_variant(fields: &'static [&'static str]) }
}

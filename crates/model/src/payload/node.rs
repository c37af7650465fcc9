//! Lets filters and payload indexes read a payload in either of its forms, with the same results.
//!
//! The text form needs no memory beyond its text, but each step into it scans the value that it steps into.

use std::borrow::Cow;
use std::fmt;

use serde::Deserializer;
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

use super::{Path, Segment};

/// A value inside a payload.
pub trait Node<'a>: Copy {
    /// An object in the same form.
    type Object: Copy;

    fn member(object: Self::Object, key: &str) -> Option<Self>;

    fn as_object(self) -> Option<Self::Object>;

    fn is_array(self) -> bool;

    fn is_null(self) -> bool;

    /// Calls `visit` with the elements of an array until it returns true, and returns whether it did. Other values have no elements.
    fn any_element(self, visit: impl FnMut(Self) -> bool) -> bool;

    /// Returns the value as far as a condition on a single value looks at it. An array may lack its elements, and an object all members
    /// but `lon` and `lat`.
    fn leaf(self) -> Cow<'a, Value>;

    /// Returns the number of elements of an array. It is 0 for null, and 1 for other values.
    fn count(self) -> u64 {
        let mut count = 0;
        self.any_value(|_| (count += 1, false).1);
        if self.is_null() { 0 } else { count }
    }

    fn element(self, index: u64) -> Option<Self> {
        let (mut next, mut found) = (0, None);
        self.any_element(|element| {
            (found, next) = ((next == index).then_some(element), next + 1);
            found.is_some()
        });
        found
    }

    /// Like [`Node::any_element`], but a value that is no array stands for itself.
    #[inline]
    fn any_value(self, mut visit: impl FnMut(Self) -> bool) -> bool {
        if self.is_array() { self.any_element(visit) } else { visit(self) }
    }
}

impl Path {
    /// Like [`Path::any`], for an object in either form.
    #[inline]
    pub fn any_in<'a, N: Node<'a>>(&self, object: N::Object, visit: &mut dyn FnMut(N) -> bool) -> bool {
        N::member(object, &self.first).is_some_and(|value| any_below(value, &self.rest, visit))
    }
}

fn any_below<'a, N: Node<'a>>(value: N, path: &[Segment], visit: &mut dyn FnMut(N) -> bool) -> bool {
    let Some((step, rest)) = path.split_first() else { return visit(value) };
    let next = match step {
        Segment::Key(key) => value.as_object().and_then(|object| N::member(object, key)),
        Segment::Index(index) => value.element(*index),
        Segment::Each => return value.any_element(|element| any_below(element, rest, visit)),
    };
    next.is_some_and(|value| any_below(value, rest, visit))
}

impl<'a> Node<'a> for &'a Value {
    type Object = &'a Map<String, Value>;

    #[inline]
    fn member(object: Self::Object, key: &str) -> Option<Self> {
        object.get(key)
    }

    #[inline]
    fn as_object(self) -> Option<Self::Object> {
        Value::as_object(self)
    }

    #[inline]
    fn is_array(self) -> bool {
        matches!(self, Value::Array(_))
    }

    #[inline]
    fn is_null(self) -> bool {
        matches!(self, Value::Null)
    }

    #[inline]
    fn any_element(self, visit: impl FnMut(Self) -> bool) -> bool {
        self.as_array().is_some_and(|elements| elements.iter().any(visit))
    }

    #[inline]
    fn leaf(self) -> Cow<'a, Value> {
        Cow::Borrowed(self)
    }

    #[inline]
    fn count(self) -> u64 {
        self.as_array().map_or(u64::from(!Value::is_null(self)), |elements| elements.len() as u64)
    }

    fn element(self, index: u64) -> Option<Self> {
        self.as_array()?.get(usize::try_from(index).ok()?)
    }
}

impl<'a> Node<'a> for &'a RawValue {
    type Object = &'a RawValue;

    fn member(object: Self::Object, key: &str) -> Option<Self> {
        let mut found = None;
        any_part(object, &mut |name, value| {
            found = (name == key).then_some(value);
            found.is_some()
        });
        found
    }

    fn as_object(self) -> Option<Self::Object> {
        self.get().starts_with('{').then_some(self)
    }

    fn is_array(self) -> bool {
        self.get().starts_with('[')
    }

    fn is_null(self) -> bool {
        self.get() == "null"
    }

    fn any_element(self, mut visit: impl FnMut(Self) -> bool) -> bool {
        self.is_array() && any_part(self, &mut |_, element| visit(element))
    }

    fn leaf(self) -> Cow<'a, Value> {
        leaf_of(self, |text| text)
    }
}

/// Implements [`Node::leaf`] for a node whose text `text_of` returns.
pub(super) fn leaf_of<'a, N: Node<'a>>(node: N, text_of: impl Fn(N) -> &'a RawValue) -> Cow<'a, Value> {
    let is_scalar = |value: &N| !value.is_array() && value.as_object().is_none();
    let scalar = |value: N| serde_json::from_str::<Value>(text_of(value).get()).unwrap_or_default();
    let coordinate = |object, key: &str| Some((key.to_owned(), N::member(object, key).filter(is_scalar).map(scalar)?));
    Cow::Owned(match node.as_object() {
        Some(object) => Value::Object(["lon", "lat"].into_iter().map_while(|key| coordinate(object, key)).collect()),
        None if node.is_array() => Value::Array(Vec::new()),
        None => scalar(node),
    })
}

/// Calls `visit` with the members of an object or the elements of an array, whose keys are empty, until it returns true.
pub(super) fn any_part<'a>(value: &'a RawValue, visit: &mut dyn FnMut(&str, &'a RawValue) -> bool) -> bool {
    let mut is_found = false;
    let parts = Parts(&mut |key, part| {
        is_found = visit(key, part);
        is_found
    });
    // The text is valid, so the only error is the one that ends the scan early.
    let _ = serde_json::Deserializer::from_str(value.get()).deserialize_any(parts);
    is_found
}

struct Parts<'v, 'a>(&'v mut dyn FnMut(&str, &'a RawValue) -> bool);

impl<'a> Visitor<'a> for Parts<'_, 'a> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object or an array")
    }

    fn visit_map<M: MapAccess<'a>>(self, mut members: M) -> Result<(), M::Error> {
        while let Some((key, value)) = members.next_entry::<String, _>()? {
            if (self.0)(&key, value) {
                return Err(M::Error::custom(""));
            }
        }
        Ok(())
    }

    fn visit_seq<S: SeqAccess<'a>>(self, mut elements: S) -> Result<(), S::Error> {
        while let Some(element) = elements.next_element()? {
            if (self.0)("", element) {
                return Err(S::Error::custom(""));
            }
        }
        Ok(())
    }
}

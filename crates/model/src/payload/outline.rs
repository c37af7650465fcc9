//! Remembers the parts of the large values in the text of a payload, so that many conditions on it do not each scan that text.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;

use serde_json::Value;
use serde_json::value::RawValue;

use super::node::{Node, any_part, leaf_of};

/// A shorter value is scanned each time.
const REMEMBERED_BYTES_MIN: usize = 1 << 10;
/// One outline takes about this much memory at most. The values that no longer fit are scanned each time.
const OUTLINE_BYTES_MAX: usize = 4 << 20;

/// The elements of an array in their order, or the members of an object sorted by key.
type Parts<'a> = Rc<[(Box<str>, &'a RawValue)]>;

/// What is known about one text.
#[derive(Default)]
pub struct Outline<'a> {
    /// The key is the address of a value's text. `None` stands for parts that did not fit.
    parts: RefCell<HashMap<usize, Option<Parts<'a>>>>,
    bytes: Cell<usize>,
}

/// A value in a text that has an [`Outline`].
#[derive(Clone, Copy)]
pub struct Outlined<'o, 'a> {
    outline: &'o Outline<'a>,
    text: &'a RawValue,
}

impl<'a> Outline<'a> {
    pub fn node(&self, text: &'a RawValue) -> Outlined<'_, 'a> {
        Outlined { outline: self, text }
    }

    /// Returns `None` if the caller has to scan the value.
    fn parts_of(&self, value: &'a RawValue) -> Option<Parts<'a>> {
        if value.get().len() < REMEMBERED_BYTES_MIN {
            return None;
        }
        self.parts.borrow_mut().entry(value.get().as_ptr().addr()).or_insert_with(|| self.list(value)).clone()
    }

    fn list(&self, value: &'a RawValue) -> Option<Parts<'a>> {
        let (mut parts, mut bytes) = (Vec::<(Box<str>, _)>::new(), self.bytes.get());
        let is_full = any_part(value, &mut |key, part| {
            parts.push((key.into(), part));
            bytes += key.len() + size_of::<(Box<str>, &RawValue)>();
            bytes > OUTLINE_BYTES_MAX
        });
        if is_full {
            return None;
        }
        self.bytes.set(bytes);
        // The sort is stable, and the keys of elements are all empty.
        parts.sort_by(|one, other| one.0.cmp(&other.0));
        Some(parts.into())
    }
}

impl<'a> Outlined<'_, 'a> {
    fn elements(self) -> Option<Parts<'a>> {
        self.text.is_array().then(|| self.outline.parts_of(self.text))?
    }
}

impl<'o, 'a: 'o> Node<'o> for Outlined<'o, 'a> {
    type Object = Self;

    fn member(Outlined { outline, text }: Self, key: &str) -> Option<Self> {
        let found = match outline.parts_of(text) {
            Some(members) => members.binary_search_by(|(name, _)| (**name).cmp(key)).ok().map(|at| members[at].1),
            None => <&'a RawValue>::member(text, key),
        };
        found.map(|text| outline.node(text))
    }

    fn as_object(self) -> Option<Self> {
        self.text.as_object().map(|_| self)
    }

    fn is_array(self) -> bool {
        self.text.is_array()
    }

    fn is_null(self) -> bool {
        self.text.is_null()
    }

    fn any_element(self, mut visit: impl FnMut(Self) -> bool) -> bool {
        match self.elements() {
            Some(elements) => elements.iter().any(|(_, text)| visit(self.outline.node(text))),
            None => self.text.any_element(|text| visit(self.outline.node(text))),
        }
    }

    fn leaf(self) -> Cow<'o, Value> {
        leaf_of(self, |node| node.text)
    }

    fn count(self) -> u64 {
        self.elements().map_or_else(|| self.text.count(), |elements| elements.len() as u64)
    }

    fn element(self, index: u64) -> Option<Self> {
        let found = match self.elements() {
            Some(elements) => elements.get(usize::try_from(index).ok()?).map(|(_, text)| *text),
            None => self.text.element(index),
        };
        found.map(|text| self.outline.node(text))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use serde_json::value::to_raw_value;

    use super::*;
    use crate::Path;

    fn selected<'a, N: Node<'a>>(object: N::Object, path: &Path) -> Vec<(u64, Option<f64>)> {
        let mut found = Vec::new();
        path.any_in(object, &mut |value: N| (found.push((value.count(), value.leaf().as_f64())), false).1);
        found
    }

    #[test]
    fn it_selects_what_the_parsed_payload_has_whether_its_parts_fit_or_not() {
        let list = |count: usize| Vec::from_iter((0..count).map(|n| json!({"n": n})));
        let payload = json!({"big": {"list": list(500), "z": 7}, "huge": list(140_000), "text": "x".repeat(2_000)});
        let (text, outline) = (to_raw_value(&payload).unwrap(), Outline::default());
        for path in ["big.z", "big.y", "big.list", "big.list[499].n", "big.list[].n", "huge[139999].n", "text[0]"] {
            let path = path.parse().unwrap();
            let expected = selected::<&Value>(payload.as_object().unwrap(), &path);
            assert_eq!(selected::<Outlined>(outline.node(&text), &path), expected, "{path}");
        }
        let mut lens = Vec::from_iter(outline.parts.borrow().values().map(|parts| parts.as_deref().map(<[_]>::len)));
        lens.sort_unstable();
        assert_eq!(lens, [None, Some(2), Some(3), Some(500)]);
    }
}

//! Finds the fields that conditions inside `nested` refer to.
//!
//! The whole path of such a condition is never built, because the keys of the enclosing conditions may be long. Instead, each level
//! removes its key from the paths of the fields.

use std::collections::BTreeMap;

use quiver_model::payload::{Path, Segment};

/// A path as a condition spells it: from the root of the payload, or from the elements of an array.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RelativePath<'a> {
    first: &'a str,
    rest: &'a [Segment],
}

impl<'a> From<&'a Path> for RelativePath<'a> {
    fn from(path: &'a Path) -> Self {
        RelativePath { first: &path.first, rest: &path.rest }
    }
}

impl<'a> RelativePath<'a> {
    /// Returns this path as it is spelled inside a `nested` condition with this key, if it leads into the elements of that array.
    pub fn inside(self, key: &Path) -> Option<RelativePath<'a>> {
        let array = RelativePath::from(key).without_last_each();
        match self.rest.strip_prefix(array.rest).filter(|_| self.first == array.first)? {
            [Segment::Each, Segment::Key(first), rest @ ..] => Some(RelativePath { first, rest }),
            _ => None,
        }
    }

    /// Removes a final `[]`, which makes no difference where the elements of an array are taken.
    pub fn without_last_each(self) -> RelativePath<'a> {
        RelativePath { rest: self.rest.strip_suffix(&[Segment::Each]).unwrap_or(self.rest), ..self }
    }
}

/// The fields that the conditions of a filter can name, with a value for each.
pub enum VisibleFields<'a, V> {
    /// The filter tests a point.
    Root(&'a BTreeMap<Path, V>),
    /// The filter tests the elements of an array.
    Nested(BTreeMap<RelativePath<'a>, &'a V>),
}

impl<'a, V> VisibleFields<'a, V> {
    /// Returns the value of the field that a condition with this key tests.
    pub fn get(&self, key: &Path) -> Option<&'a V> {
        match self {
            VisibleFields::Root(fields) => fields.get(key),
            VisibleFields::Nested(fields) => fields.get(&RelativePath::from(key)).copied(),
        }
    }

    /// Returns the fields that are visible inside a `nested` condition with this key.
    pub fn inside(&self, key: &Path) -> VisibleFields<'a, V> {
        let inside = |path: RelativePath<'a>, value: &'a V| Some((path.inside(key)?, value));
        VisibleFields::Nested(match self {
            VisibleFields::Root(all) => all.iter().filter_map(|(path, value)| inside(path.into(), value)).collect(),
            VisibleFields::Nested(all) => all.iter().filter_map(|(path, value)| inside(*path, value)).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_nested_condition_sees_the_fields_of_its_elements() {
        let path = |text: &str| text.parse::<Path>().unwrap();
        let names = ["t", "a.t", "a[].t", "a[0].t", "a[][].t", "b[].t", "a[].b[].t[]", "a.b[].t"];
        let fields = BTreeMap::from_iter(names.map(|name| (path(name), name)));
        let found = |arrays: &[&str], key: &str| {
            let visible = arrays.iter().fold(VisibleFields::Root(&fields), |outer, array| outer.inside(&path(array)));
            visible.get(&path(key)).copied()
        };
        assert_eq!(found(&[], "t"), Some("t"));
        assert_eq!(found(&["a"], "t"), Some("a[].t"));
        assert_eq!(found(&["a[]"], "t"), Some("a[].t"));
        assert_eq!(found(&["a[][]"], "t"), Some("a[][].t"));
        assert_eq!(found(&["a.b"], "t"), Some("a.b[].t"));
        assert_eq!(found(&["a", "b"], "t[]"), Some("a[].b[].t[]"));
        assert_eq!(found(&["a", "b"], "t"), None);
        assert_eq!(found(&["c"], "t"), None);
    }
}

//! Changes a payload as JSON text. The results are those of `edit`, but only the objects along the path are taken apart.
//!
//! A parsed payload takes up to sixty times the memory of its text, and applying a log entry must not depend on having that much.

use std::borrow::Cow;

use serde::Deserialize;
use serde_json::value::RawValue;

use super::{Path, Segment};

/// A change may not multiply its values until the text of a payload is longer than this, which is the default limit of a request. All
/// replicas must decide alike, so it is not a setting, and it also applies to the log entries of releases that had no limit. A compaction
/// of the store holds several payloads at once.
pub const PAYLOAD_BYTES_MAX: usize = 32 << 20;

/// No change may grow a payload beyond this, because changing it takes several times its size.
pub const GROWN_BYTES_MAX: usize = 128 << 20;

/// Why a payload was not changed.
#[derive(Debug, thiserror::Error)]
pub enum EditError {
    #[error("the payload would become too large")]
    TooLarge,
    #[error(transparent)]
    Invalid(#[from] serde_json::Error),
}

/// A change that is prepared for many payloads.
pub struct TextEdit<'a> {
    /// The path from the root of the payload.
    path: Vec<Segment>,
    action: Action<'a>,
    /// The length of the text that the action writes.
    text_bytes: usize,
}

enum Action<'a> {
    /// It has the new members and those to remove. Both are sorted.
    Merge(Vec<Member<'a>>, Vec<Member<'a>>),
    Replace(&'a [u8]),
    /// The paths are sorted.
    Remove(Vec<Vec<Segment>>),
}

impl<'a> TextEdit<'a> {
    /// Does what [`super::Payload::merge_at`] does, or [`super::Payload::merge`] without a path. `changes` is the text of a payload, as it is stored.
    pub fn merge(path: Option<&Path>, changes: &'a [u8]) -> Result<TextEdit<'a>, EditError> {
        let mut new: Vec<Member<'a>> = members(as_text(changes)?).collect::<Result<_, _>>()?;
        let removed = new.extract_if(.., |(_, value)| *value == "null").collect();
        let path = path.map(segments).unwrap_or_default();
        Ok(TextEdit { path, action: Action::Merge(new, removed), text_bytes: changes.len() })
    }

    /// Does what [`super::Payload::replace_at`] does.
    pub fn replace(path: &Path, value: &'a [u8]) -> TextEdit<'a> {
        TextEdit { path: segments(path), action: Action::Replace(value), text_bytes: value.len() }
    }

    /// Does what [`super::Payload::remove_at`] does.
    pub fn remove(paths: &[Path]) -> TextEdit<'a> {
        let mut paths: Vec<Vec<Segment>> = paths.iter().map(segments).collect();
        paths.sort_unstable();
        TextEdit { path: Vec::new(), action: Action::Remove(paths), text_bytes: 0 }
    }

    /// Returns the changed text. Beyond [`PAYLOAD_BYTES_MAX`], a payload may still grow by the size of the change itself, up to
    /// [`GROWN_BYTES_MAX`].
    pub fn apply(&self, json: &[u8]) -> Result<Vec<u8>, EditError> {
        // A step of the path may create an object, and each byte of its key may be an escape of six.
        let created = |step: &Segment| if let Segment::Key(key) = step { 6 * key.len() + 6 } else { 2 };
        let own_bytes = self.text_bytes + self.path.iter().map(created).sum::<usize>();
        self.apply_within(json, (json.len() + own_bytes).clamp(PAYLOAD_BYTES_MAX, GROWN_BYTES_MAX).max(json.len()))
    }

    /// Like [`TextEdit::apply`], without a limit. It is for the small members that the server adds.
    pub fn apply_unlimited(&self, json: &[u8]) -> Result<Vec<u8>, EditError> {
        self.apply_within(json, usize::MAX)
    }

    fn apply_within(&self, json: &[u8], bytes_max: usize) -> Result<Vec<u8>, EditError> {
        let text = Vec::with_capacity(json.len() + self.text_bytes);
        let mut output = Output { text, bytes_max };
        output.change(as_text(json)?.trim_start(), &self.path, &self.action)?;
        Ok(output.text)
    }
}

fn as_text(json: &[u8]) -> serde_json::Result<&str> {
    str::from_utf8(json).map_err(serde::de::Error::custom)
}

fn segments(path: &Path) -> Vec<Segment> {
    std::iter::once(Segment::Key(path.first.clone())).chain(path.rest.iter().cloned()).collect()
}

/// The new text. Each method appends one changed value.
struct Output {
    text: Vec<u8>,
    bytes_max: usize,
}

type Written = Result<(), EditError>;

impl Output {
    fn push(&mut self, text: impl AsRef<[u8]>) -> Written {
        if self.text.len() + text.as_ref().len() > self.bytes_max {
            return Err(EditError::TooLarge);
        }
        self.text.extend_from_slice(text.as_ref());
        Ok(())
    }

    fn change(&mut self, value: &str, path: &[Segment], action: &Action<'_>) -> Written {
        match path.split_first() {
            None => self.act(value, action),
            Some((Segment::Key(wanted), rest)) => self.object(
                merged(value, std::iter::once((wanted.as_str(), "null")), |stored, _| stored),
                |_| true,
                |output, key, value| match key == wanted {
                    true => output.change(value, rest, action),
                    false => output.push(value),
                },
            ),
            Some((segment, rest)) => self.array(value, |output, index, value| {
                match [Segment::Each, Segment::Index(index)].contains(segment) {
                    true => output.change(value, rest, action),
                    false => output.push(value),
                }
            }),
        }
    }

    fn act(&mut self, value: &str, action: &Action<'_>) -> Written {
        match action {
            Action::Merge(new, removed) => self.object(
                merged(value, new.iter().map(|(key, value)| (&**key, *value)), |_, new| new),
                |key| removed.binary_search_by_key(&key, |(removed, _)| removed).is_err(),
                |output, _, value| output.push(value),
            ),
            Action::Replace(text) => self.push(text),
            Action::Remove(paths) => self.remove(value, &[paths], 0),
        }
    }

    /// Appends `value` without what is at these paths. Each list is sorted, and its paths begin with the same `depth` steps, which lead to `value`.
    fn remove(&mut self, value: &str, lists: &[&[Vec<Segment>]], depth: usize) -> Written {
        let after = |step: Segment| {
            let ranges = lists.iter().map(move |paths| {
                let first = paths.partition_point(|path| path.get(depth) < Some(&step));
                &paths[first..paths.partition_point(|path| path.get(depth) <= Some(&step))]
            });
            ranges.filter(|paths| !paths.is_empty())
        };
        let ends_with = |step| after(step).any(|paths| paths[0].len() == depth + 1);
        let go_on = lists.iter().any(|paths| paths.last().is_some_and(|path| path.len() > depth));
        match value.as_bytes().first().filter(|_| go_on) {
            Some(b'{') => self.object(
                members(value),
                |key| !ends_with(Segment::Key(key.into())),
                |output, key, value| output.remove(value, &Vec::from_iter(after(Segment::Key(key.into()))), depth + 1),
            ),
            Some(b'[') if ends_with(Segment::Each) => self.push("[]"),
            Some(b'[') => self.array(value, |output, index, value| {
                let lists = Vec::from_iter(after(Segment::Index(index)).chain(after(Segment::Each)));
                output.remove(value, &lists, depth + 1)
            }),
            _ => self.push(value),
        }
    }

    fn object<'a>(
        &mut self,
        members: impl Iterator<Item = serde_json::Result<Member<'a>>>,
        is_kept: impl Fn(&str) -> bool,
        write: impl Fn(&mut Output, &str, &str) -> Written,
    ) -> Written {
        self.push("{")?;
        let kept = members.filter(|member| member.as_ref().map_or(true, |(key, _)| is_kept(key)));
        for (nth, member) in kept.enumerate() {
            let (key, value) = member?;
            self.push(if nth > 0 { "," } else { "" })?;
            serde_json::to_writer(&mut self.text, &key)?;
            self.push(":")?;
            write(self, &key, value)?;
        }
        self.push("}")
    }

    /// A value that is not an array has no elements.
    fn array(&mut self, value: &str, write: impl Fn(&mut Output, u64, &str) -> Written) -> Written {
        self.push("[")?;
        let mut rest = value.strip_prefix('[').unwrap_or("]");
        for index in 0.. {
            let Some(element) = take_value(&mut rest)? else { break };
            self.push(if index > 0 { "," } else { "" })?;
            write(self, index, element)?;
        }
        self.push("]")
    }
}

/// The key of a member, and the text of its value.
type Member<'a> = (Cow<'a, str>, &'a str);

/// Iterates over the members of an object, which are sorted in every stored payload. A value that is not an object has no members.
fn members(value: &str) -> impl Iterator<Item = serde_json::Result<Member<'_>>> {
    let mut rest = value.strip_prefix('{').unwrap_or("}");
    std::iter::from_fn(move || take_member(&mut rest).transpose())
}

/// Iterates over the members of an object and the sorted members `added`, in the order of their keys. If both have a key, `choose` gets
/// the stored value and the added one.
fn merged<'a>(
    value: &'a str,
    added: impl Iterator<Item = (&'a str, &'a str)>,
    choose: impl Fn(&'a str, &'a str) -> &'a str,
) -> impl Iterator<Item = serde_json::Result<Member<'a>>> {
    let (mut stored, mut added) = (members(value).peekable(), added.peekable());
    std::iter::from_fn(move || {
        let next = match stored.peek() {
            Some(Ok((key, _))) => Some(&**key),
            Some(Err(_)) => return stored.next(),
            None => None,
        };
        match added.next_if(|(key, _)| next.is_none_or(|next| *key <= next)) {
            Some((key, new)) if Some(key) != next => Some(Ok((key.into(), new))),
            Some((_, new)) => Some(stored.next()?.map(|(key, own)| (key, choose(own, new)))),
            None => stored.next(),
        }
    })
}

fn take_member<'a>(rest: &mut &'a str) -> serde_json::Result<Option<Member<'a>>> {
    let Some(key) = take_value(rest)? else { return Ok(None) };
    let key = serde_json::from_str(key).map(Cow::Borrowed).or_else(|_| serde_json::from_str(key).map(Cow::Owned))?;
    Ok(take_value(rest)?.map(|value| (key, value)))
}

/// Takes the next key or value of an object or array from the rest of its text. It returns `None` at the closing bracket.
fn take_value<'a>(rest: &mut &'a str) -> serde_json::Result<Option<&'a str>> {
    *rest = rest.trim_start_matches(|letter: char| matches!(letter, ',' | ':') || letter.is_ascii_whitespace());
    if rest.starts_with([']', '}']) {
        return Ok(None);
    }
    let value = <&RawValue>::deserialize(&mut serde_json::Deserializer::from_str(rest))?.get();
    *rest = &rest[value.len()..];
    Ok(Some(value))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Map, Value, json};

    use super::*;
    use crate::Payload;

    fn key() -> impl Strategy<Value = String> {
        prop::sample::select(vec!["a", "b", "A", "\n", "ü\"", ""]).prop_map(str::to_owned)
    }

    fn payloads() -> impl Strategy<Value = Payload> {
        let object = |values| prop::collection::btree_map(key(), values, 0..4).prop_map(Map::from_iter);
        let leaves = prop::sample::select(vec![json!(null), json!(-1), json!(0.1), json!("],\\{"), json!(true)]);
        let values = leaves.prop_recursive(3, 24, 3, move |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..3).prop_map(Value::from),
                object(inner).prop_map(Value::from)
            ]
        });
        object(values.boxed()).prop_map(Payload)
    }

    fn paths() -> impl Strategy<Value = Path> {
        let segment =
            prop_oneof![key().prop_map(Segment::Key), (0..3_u64).prop_map(Segment::Index), Just(Segment::Each)];
        (key(), prop::collection::vec(segment, 0..3)).prop_map(|(first, rest)| Path { first, rest })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(3_000))]
        #[test]
        fn the_text_is_that_of_the_changed_payload(
            (old, new, path) in (payloads(), payloads(), paths()),
            mut removed in prop::collection::vec(paths(), 0..8),
        ) {
            removed.sort_unstable();
            let check = |edit: TextEdit<'_>, change: &dyn Fn(&mut Payload)| {
                let mut expected = old.clone();
                change(&mut expected);
                assert_eq!(String::from_utf8(edit.apply(&old.to_json()).unwrap()), String::from_utf8(expected.to_json()));
            };
            check(TextEdit::merge(None, &new.to_json()).unwrap(), &|payload| payload.merge(&new));
            check(TextEdit::merge(Some(&path), &new.to_json()).unwrap(), &|payload| payload.merge_at(&path, &new));
            check(TextEdit::replace(&path, &new.to_json()), &|payload| payload.replace_at(&path, &new));
            check(TextEdit::remove(&removed), &|payload| payload.remove_at(&removed));
        }
    }

    /// It would take an hour to read the change again for each element.
    #[test]
    fn removed_keys_cost_nothing_for_the_elements_that_lack_them() {
        let change = format!(r#"{{"{}":null,"a":null}}"#, "K".repeat(10 << 20));
        let list = |element: &str| format!(r#"{{"list":[{}]}}"#, vec![element; 300_000].join(",")).into_bytes();
        let edit = TextEdit::merge(Some(&"list[]".parse().unwrap()), change.as_bytes()).unwrap();
        assert!(edit.apply(&list(r#"{"a":1}"#)).unwrap() == list("{}"));
    }

    #[test]
    fn beyond_the_limit_a_payload_grows_only_by_the_size_of_a_change() {
        let payload = |value: Value| Payload(value.as_object().unwrap().clone());
        let fits = |edit: &TextEdit<'_>, old: Value| match edit.apply(&payload(old).to_json()) {
            Err(EditError::TooLarge) => false,
            changed => !changed.unwrap().is_empty(),
        };
        let long = payload(json!({"a": "x".repeat(1 << 20)})).to_json();
        let in_each = TextEdit::merge(Some(&"list[]".parse().unwrap()), &long).unwrap();
        assert_eq!([31, 32].map(|len| fits(&in_each, json!({"list": vec![0; len]}))), [true, false]);

        let set = |path: &str| TextEdit::merge(Some(&path.parse().unwrap()), br#"{"a":1}"#).unwrap();
        let large = || json!({"list": vec![0; 100], "text": "x".repeat(PAYLOAD_BYTES_MAX)});
        assert_eq!(["new.key", "list[]"].map(|path| fits(&set(path), large())), [true, false]);
    }
}

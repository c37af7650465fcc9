//! What a field index stores of one payload: the values of its kind that its path selects.

use std::collections::{BTreeSet, HashSet};

use quiver_model::datetime::Timestamp;
use quiver_model::field_index::{FieldIndexKind, TextParams};
use quiver_model::geo::GeoPoint;
use quiver_model::payload::{Node, ResultPayload};
use quiver_model::{Path, Payload};
use serde_json::Value;
use serde_json::value::RawValue;
use uuid::Uuid;

use super::tokens::{Texts, Tokens};
use quiver_text::Tokenizer;

/// The definition of a field index. Separate from the index, so that payloads are read without locking it.
pub struct FieldSpec {
    pub path: Path,
    pub kind: FieldIndexKind,
    tokenizer: Option<Tokenizer>,
}

/// What a path selects in one payload.
///
/// Conditions apply to elements: selected values, and the elements of selected arrays.
#[derive(Clone, Debug, PartialEq)]
pub struct FieldValues {
    /// Distinct lengths of the selected values, ascending: of an array its number of elements, of null 0, of others 1.
    pub(super) lengths: Vec<u64>,
    /// Some selected value is null or an array with a null.
    pub(super) has_null: bool,
    /// Some element is neither null nor a value of the index's kind.
    pub(super) has_other: bool,
    pub(super) values: Values,
}

/// Elements of the index's kind, in the payload's order.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Values {
    Keywords(Tokens),
    Integers(Vec<i64>),
    Floats(Vec<f64>),
    Bools(Vec<bool>),
    Instants(Vec<Timestamp>),
    Uuids(Vec<Uuid>),
    GeoPoints(Vec<GeoPoint>),
    Texts(Texts),
}

impl FieldSpec {
    /// A field index of this kind for this path.
    pub fn new(path: Path, kind: FieldIndexKind) -> FieldSpec {
        let tokenizer = match &kind {
            FieldIndexKind::Text(params) => Some(Tokenizer::of_index(params)),
            _ => None,
        };
        FieldSpec { path, kind, tokenizer }
    }

    /// Returns a text index as the conditions in a Raft log see it.
    pub fn of_log(path: Path, params: TextParams) -> FieldSpec {
        FieldSpec { path, tokenizer: Some(Tokenizer::of_log(&params)), kind: FieldIndexKind::Text(params) }
    }

    /// The tokenizer of a text index.
    pub fn tokenizer(&self) -> Option<&Tokenizer> {
        self.tokenizer.as_ref()
    }

    /// The parameters of a text index.
    pub fn text_params(&self) -> Option<&TextParams> {
        match &self.kind {
            FieldIndexKind::Text(params) => Some(params),
            _ => None,
        }
    }

    /// Whether this is a text index with `phrase_matching`.
    pub fn has_phrases(&self) -> bool {
        self.text_params().is_some_and(|params| params.phrase_matching == Some(true))
    }

    /// Returns the top-level keys of a payload that the index reads.
    pub fn payload_keys(&self) -> BTreeSet<&str> {
        match &self.kind {
            FieldIndexKind::Expiry(expiry) => expiry.payload_keys(),
            _ => [self.path.first.as_str()].into(),
        }
    }

    /// Returns whether this is a text index that stores the order and the repetitions of tokens.
    pub(super) fn keeps_order(&self) -> bool {
        self.has_phrases() || self.text_params().is_some_and(|params| params.scoring == Some(true))
    }

    fn add_text(&self, text: &str, texts: &mut Texts) {
        /// The repetitions in a longer text are dropped here, because the index does that under a lock.
        const LONG_BYTES: usize = 64 << 10;
        const REMEMBERED_MAX: usize = 1 << 17;
        let Some(tokenizer) = self.tokenizer() else { return };
        if text.len() <= LONG_BYTES || self.keeps_order() {
            return texts.push(|add| tokenizer.each_token(text, |token| add(&token)));
        }
        let mut seen = HashSet::new();
        texts.push(|add| {
            tokenizer.each_token(text, |token| {
                if !seen.contains(&token) {
                    add(&token);
                    seen.extend((seen.len() < REMEMBERED_MAX).then_some(token));
                }
            });
        });
    }

    /// What the path selects in `payload`.
    pub fn select(&self, payload: &Payload) -> FieldValues {
        self.select_in::<&Value>(&payload.0)
    }

    /// Like [`FieldSpec::select`], for a payload in either form.
    pub fn select_stored(&self, payload: &ResultPayload) -> FieldValues {
        match payload {
            ResultPayload::Parsed(payload) => self.select(payload),
            ResultPayload::Text(json) => self.select_in::<&RawValue>(json.as_object()),
        }
    }

    fn select_in<'a, N: Node<'a>>(&self, payload: N::Object) -> FieldValues {
        let mut selected = FieldValues::none(&self.kind);
        if let FieldIndexKind::Expiry(expiry) = &self.kind {
            let Some(at) = expiry.expires_at_in::<N>(payload) else { return selected };
            return FieldValues { lengths: vec![1], values: Values::Instants(vec![at]), ..selected };
        }
        // A payload may repeat a few values millions of times.
        const CLEANED_MIN: usize = 1 << 14;
        let (mut count, mut next_cleanup) = (0, CLEANED_MIN);
        self.path.any_in(payload, &mut |value: N| {
            let length = value.count();
            if selected.lengths.last() != Some(&length) {
                selected.lengths.push(length);
            }
            value.any_value(|element| {
                selected.take(&element.leaf(), self);
                count += 1;
                if count == next_cleanup {
                    selected = std::mem::replace(&mut selected, FieldValues::none(&self.kind)).normal(true);
                    // A cleanup copies all texts, so it is repeated only after a number of elements that makes up for that.
                    next_cleanup += (selected.entry_count() + selected.text_bytes() / 16).max(CLEANED_MIN);
                }
                false
            })
        });
        selected.lengths.sort_unstable();
        selected.lengths.dedup();
        selected
    }
}

impl FieldValues {
    /// Nothing is selected.
    pub(super) fn none(kind: &FieldIndexKind) -> FieldValues {
        let values = match kind {
            FieldIndexKind::Keyword(_) => Values::Keywords(Tokens::default()),
            FieldIndexKind::Integer(_) => Values::Integers(Vec::new()),
            FieldIndexKind::Float => Values::Floats(Vec::new()),
            FieldIndexKind::Geo => Values::GeoPoints(Vec::new()),
            FieldIndexKind::Text(_) => Values::Texts(Texts::default()),
            FieldIndexKind::Bool => Values::Bools(Vec::new()),
            FieldIndexKind::Datetime | FieldIndexKind::Expiry(_) => Values::Instants(Vec::new()),
            FieldIndexKind::Uuid => Values::Uuids(Vec::new()),
        };
        FieldValues { lengths: Vec::new(), has_null: false, has_other: false, values }
    }

    fn take(&mut self, element: &Value, spec: &FieldSpec) {
        if element.is_null() {
            self.has_null = true;
            return;
        }
        let is_of_kind = match &mut self.values {
            Values::Keywords(all) => element.as_str().map(|keyword| all.push(keyword)).is_some(),
            Values::Integers(all) => taken(all, element.as_i64()),
            Values::Floats(all) => taken(all, element.as_f64()),
            Values::Bools(all) => taken(all, element.as_bool()),
            Values::Instants(all) => taken(all, element.as_str().and_then(Timestamp::parse)),
            Values::Uuids(all) => {
                let parsed = element.as_str().and_then(|text| Some((text, Uuid::try_parse(text).ok()?)));
                // Conditions compare texts, so a UUID that is spelled in another way is not equal to the one that
                // facets show.
                let is_plain = parsed.is_some_and(|(text, uuid)| is_plain(&uuid, text));
                taken(all, parsed.map(|(_, uuid)| uuid)) && is_plain
            }
            Values::GeoPoints(all) => taken(all, geo_point(element)),
            Values::Texts(all) => element.as_str().map(|text| spec.add_text(text, all)).is_some(),
        };
        self.has_other |= !is_of_kind;
    }

    /// Without the order and repetitions of values, where they do not matter to an index.
    pub(super) fn normal(mut self, keeps_order_of_tokens: bool) -> FieldValues {
        fn set<T, K: Ord>(all: &mut Vec<T>, key: impl Fn(&T) -> K) {
            all.sort_unstable_by_key(&key);
            all.dedup_by_key(|value| key(value));
        }
        fn sorted<'a>(tokens: impl Iterator<Item = &'a str>) -> impl Iterator<Item = &'a str> {
            let mut all: Vec<&str> = tokens.collect();
            set(&mut all, |token| *token);
            all.into_iter()
        }
        match &mut self.values {
            Values::Keywords(all) => *all = sorted(all.iter()).collect(),
            Values::Integers(all) => set(all, |value| *value),
            // 0 and -0 are one value.
            Values::Floats(all) => set(all, |value| (value + 0.0).to_bits()),
            Values::Bools(all) => set(all, |value| *value),
            Values::Instants(all) => set(all, |value| *value),
            Values::Uuids(all) => set(all, |value| *value),
            Values::GeoPoints(all) => set(all, |point| (point.lon.to_bits(), point.lat.to_bits())),
            Values::Texts(texts) if !keeps_order_of_tokens => {
                let mut distinct = Texts::default();
                texts.for_each(|tokens| distinct.push(|add| sorted(tokens).for_each(add)));
                *texts = distinct;
            }
            Values::Texts(_) => {}
        }
        self
    }

    /// Returns the number of values or tokens that an index has to add.
    pub fn entry_count(&self) -> usize {
        match &self.values {
            Values::Keywords(all) => all.len(),
            Values::Integers(all) => all.len(),
            Values::Floats(all) => all.len(),
            Values::Bools(all) => all.len(),
            Values::Instants(all) => all.len(),
            Values::Uuids(all) => all.len(),
            Values::GeoPoints(all) => all.len(),
            Values::Texts(all) => all.entry_count(),
        }
    }

    /// Returns the size of its keywords or tokens.
    pub fn text_bytes(&self) -> usize {
        match &self.values {
            Values::Keywords(all) => all.text_bytes(),
            Values::Texts(all) => all.text_bytes(),
            _ => 0,
        }
    }

    pub(super) fn is_indexed(&self) -> bool {
        self.entry_count() > 0
    }
}

fn taken<T>(all: &mut Vec<T>, value: Option<T>) -> bool {
    let is_some = value.is_some();
    all.extend(value);
    is_some
}

/// Whether `text` is how facets show `uuid`.
pub(super) fn is_plain(uuid: &Uuid, text: &str) -> bool {
    let mut buffer = Uuid::encode_buffer();
    uuid.as_hyphenated().encode_lower(&mut buffer) == text
}

/// A geo point. Coordinates out of range are no value of the index, though conditions may match them.
fn geo_point(value: &Value) -> Option<GeoPoint> {
    let object = value.as_object()?;
    GeoPoint::new(object.get("lon")?.as_f64()?, object.get("lat")?.as_f64()?).ok()
}

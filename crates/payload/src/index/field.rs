//! One field index: what its path selects in every point of a shard.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use quiver_model::datetime::Timestamp;
use quiver_model::field_index::FieldIndexKind;
use quiver_model::filter::{Match, Predicate, Range, ValuesCount};
use quiver_model::query::{Direction, FacetHit, FacetValue, OrderValue, StartFrom};
use quiver_model::stop::{Stop, Stopped};
use quiver_model::{Payload, Slot};
use quiver_paging::pager::{Fill, Placement, Usage};
use roaring::RoaringBitmap;
use uuid::Uuid;

use super::dictionary::{Posting, union};
use super::geo_index::GeoIndex;
use super::lookup::Lookup;
use super::meter::Meter;
use super::ordered::{self, Key, Ordered};
use super::selection::{FieldSpec, FieldValues, Values, is_plain};
use super::token_index::{Bm25Scoring, TextStats, TokenIndex};
use quiver_text::FuzzyWord;

/// A field index of one shard.
///
/// It gives the same results as evaluating a condition on the payload, except for words of texts, which follow the
/// index's parameters. Slots with values of another kind than the index's are reported as unsure.
pub struct FieldIndex {
    pub(super) spec: Arc<FieldSpec>,
    pub(super) placement: Placement,
    pub(super) kind: Kind,
    /// For each length of a selected value, the slots with such a value.
    pub(super) lengths: BTreeMap<u64, RoaringBitmap>,
    /// Slots with a selected value that is null or has a null.
    pub(super) nulls: RoaringBitmap,
    /// Slots with an element that is neither null nor of the index's kind.
    pub(super) others: RoaringBitmap,
    /// Slots with a value of the index's kind.
    pub(super) indexed: RoaringBitmap,
    /// It grows with every call that may change the index.
    pub(super) change_count: u64,
}

#[expect(clippy::large_enum_variant, reason = "a shard has few")]
pub(super) enum Kind {
    Keyword(Lookup<Arc<str>>),
    /// At least one of the two.
    Integer {
        lookup: Option<Lookup<i64>>,
        ordered: Option<Ordered>,
    },
    Float(Ordered),
    Bool(Lookup<bool>),
    Datetime(Ordered),
    Uuid(Lookup<Uuid>),
    Geo(GeoIndex),
    Text(TokenIndex),
}

/// The slots that satisfy a condition, as far as an index knows.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Answer {
    /// These satisfy the condition.
    pub sure: RoaringBitmap,
    /// For these, unless they are among `sure`, their payloads decide. No other slots satisfy the condition.
    pub unsure: RoaringBitmap,
}

/// A field's values in order.
#[derive(Clone, Copy)]
pub struct Order<'a> {
    ordered: &'a Ordered,
    of: OrderOf,
}

#[derive(Clone, Copy)]
enum OrderOf {
    Integers,
    Floats,
    Instants,
}

impl FieldIndex {
    /// An index of no points.
    pub fn new(spec: Arc<FieldSpec>, placement: Placement) -> FieldIndex {
        let at = &placement;
        let kind = match &spec.kind {
            FieldIndexKind::Keyword(_) => Kind::Keyword(Lookup::new(at)),
            FieldIndexKind::Integer(params) => {
                let has_range = params.range.unwrap_or(true);
                Kind::Integer {
                    lookup: (params.lookup.unwrap_or(true) || !has_range).then(|| Lookup::new(at)),
                    ordered: has_range.then(|| Ordered::new(at)),
                }
            }
            FieldIndexKind::Float => Kind::Float(Ordered::new(at)),
            FieldIndexKind::Geo => Kind::Geo(GeoIndex::new(at)),
            FieldIndexKind::Text(_) => Kind::Text(TokenIndex::new(spec.keeps_order(), at)),
            FieldIndexKind::Bool => Kind::Bool(Lookup::new(at)),
            FieldIndexKind::Datetime | FieldIndexKind::Expiry(_) => Kind::Datetime(Ordered::new(at)),
            FieldIndexKind::Uuid => Kind::Uuid(Lookup::new(at)),
        };
        FieldIndex {
            spec,
            placement,
            kind,
            lengths: BTreeMap::new(),
            nulls: RoaringBitmap::new(),
            others: RoaringBitmap::new(),
            indexed: RoaringBitmap::new(),
            change_count: 0,
        }
    }

    /// What the index was made for.
    pub fn spec(&self) -> &Arc<FieldSpec> {
        &self.spec
    }

    /// Points with at least one value of the index's kind.
    pub fn point_count(&self) -> u64 {
        self.indexed.len()
    }

    /// Points with a value of another kind, but for null.
    pub fn other_count(&self) -> u64 {
        self.others.len()
    }

    /// Sets the values of the point at `slot`, as [`FieldSpec::select`] found them in its payload. Old ones are
    /// replaced.
    pub fn put(&mut self, slot: Slot, values: FieldValues) {
        self.remove(slot);
        let Slot(slot) = slot;
        if values.is_indexed() {
            self.indexed.insert(slot);
        }
        for length in &values.lengths {
            self.lengths.entry(*length).or_default().insert(slot);
        }
        if values.has_null {
            self.nulls.insert(slot);
        }
        if values.has_other {
            self.others.insert(slot);
        }
        let float_keys = |all: Vec<f64>| all.into_iter().map(ordered::key_of_float).collect();
        match (&mut self.kind, values.values) {
            (Kind::Keyword(lookup), Values::Keywords(all)) => lookup.put(slot, all.iter()),
            (Kind::Integer { lookup, ordered }, Values::Integers(all)) => {
                if let Some(ordered) = ordered {
                    ordered.put(slot, all.iter().copied().map(ordered::key_of_integer).collect());
                }
                if let Some(lookup) = lookup {
                    lookup.put(slot, all.iter());
                }
            }
            (Kind::Float(ordered), Values::Floats(all)) => ordered.put(slot, float_keys(all)),
            (Kind::Bool(lookup), Values::Bools(all)) => lookup.put(slot, all.iter()),
            (Kind::Datetime(ordered), Values::Instants(all)) => {
                ordered.put(slot, all.into_iter().map(|Timestamp(micros)| ordered::key_of_integer(micros)).collect());
            }
            (Kind::Uuid(lookup), Values::Uuids(all)) => lookup.put(slot, all.iter()),
            (Kind::Geo(geo_index), Values::GeoPoints(all)) => geo_index.lookup.put(slot, all.iter()),
            (Kind::Text(words), Values::Texts(all)) => words.put(slot, &all),
            _ => unreachable!("values were selected by the spec of an index of another kind"),
        }
    }

    /// Removes the values of `slot`.
    pub fn remove(&mut self, slot: Slot) {
        self.change_count += 1;
        let Slot(slot) = slot;
        self.lengths.retain(|_, slots| {
            slots.remove(slot);
            !slots.is_empty()
        });
        self.nulls.remove(slot);
        self.others.remove(slot);
        if !self.indexed.remove(slot) {
            return;
        }
        match &mut self.kind {
            Kind::Keyword(lookup) => lookup.remove(slot),
            Kind::Integer { lookup, ordered } => {
                if let Some(lookup) = lookup {
                    lookup.remove(slot);
                }
                if let Some(ordered) = ordered {
                    ordered.remove(slot);
                }
            }
            Kind::Float(ordered) | Kind::Datetime(ordered) => ordered.remove(slot),
            Kind::Bool(lookup) => lookup.remove(slot),
            Kind::Uuid(lookup) => lookup.remove(slot),
            Kind::Geo(geo_index) => geo_index.lookup.remove(slot),
            Kind::Text(words) => words.remove(slot),
        }
    }

    /// The values of `slot`. Their order and repetitions may differ from what was put, where they do not matter.
    pub fn values_of(&self, slot: Slot) -> FieldValues {
        let Slot(slot) = slot;
        let integers = |ordered: &Ordered| ordered.keys_of(slot).iter().copied().map(ordered::integer_of_key).collect();
        let values = match &self.kind {
            Kind::Keyword(lookup) => Values::Keywords(lookup.keys_of(slot).collect()),
            Kind::Integer { lookup: Some(lookup), .. } => Values::Integers(lookup.keys_of(slot).collect()),
            Kind::Integer { ordered: Some(ordered), .. } => Values::Integers(integers(ordered)),
            Kind::Integer { .. } => unreachable!("an integer index has a lookup or an order"),
            Kind::Float(ordered) => {
                Values::Floats(ordered.keys_of(slot).iter().copied().map(ordered::float_of_key).collect())
            }
            Kind::Bool(lookup) => Values::Bools(lookup.keys_of(slot).collect()),
            Kind::Datetime(ordered) => {
                let instants: Vec<i64> = integers(ordered);
                Values::Instants(instants.into_iter().map(Timestamp).collect())
            }
            Kind::Uuid(lookup) => Values::Uuids(lookup.keys_of(slot).collect()),
            Kind::Geo(geo_index) => Values::GeoPoints(geo_index.lookup.keys_of(slot).collect()),
            Kind::Text(words) => Values::Texts(words.texts_of(slot)),
        };
        FieldValues {
            lengths: self.lengths.iter().filter(|(_, slots)| slots.contains(slot)).map(|(length, _)| *length).collect(),
            has_null: self.nulls.contains(slot),
            has_other: self.others.contains(slot),
            values,
        }
    }

    /// Whether the values of `slot` are those of `payload`, or it has none if there is no payload. For tests.
    pub fn holds(&self, slot: Slot, payload: Option<&Payload>) -> bool {
        let want = payload.map_or_else(|| FieldValues::none(&self.spec.kind), |payload| self.spec.select(payload));
        let keeps_order = matches!(&self.kind, Kind::Text(words) if words.keeps_order());
        self.values_of(slot).normal(keeps_order) == want.normal(keeps_order)
    }

    /// Slots among `within` with a selected value of a length within `bounds`; the length is 0 if nothing is selected.
    pub fn with_count(&self, bounds: &ValuesCount, within: &RoaringBitmap) -> RoaringBitmap {
        let of_length = self.lengths.iter().filter(|(length, _)| bounds.contains(**length));
        let mut found = of_length.fold(RoaringBitmap::new(), |found, (_, slots)| found | (slots & within));
        if bounds.contains(0) {
            found |= self.lengths.values().fold(within.clone(), |left, slots| left - slots);
        }
        found
    }

    /// Slots among `within` where all selected values are null or `[]`, or nothing is selected.
    pub fn empty(&self, within: &RoaringBitmap) -> RoaringBitmap {
        let filled = self.lengths.iter().filter(|(length, _)| **length > 0);
        filled.fold(within.clone(), |left, (_, slots)| left - slots)
    }

    /// Slots among `within` with a selected value that is null or has a null.
    pub fn null(&self, within: &RoaringBitmap) -> RoaringBitmap {
        &self.nulls & within
    }

    /// Slots among `within` with an element that passes `predicate`, which is not about whole values. `passes` tests a
    /// single text, for conditions that are evaluated on each distinct text.
    pub fn passing(&self, predicate: &Predicate, within: &RoaringBitmap, passes: &dyn Fn(&str) -> bool) -> Answer {
        self.passing_until(predicate, within, passes, &Stop::new()).unwrap_or_default()
    }

    /// Like [`FieldIndex::passing`], but can be stopped.
    pub fn passing_until(
        &self,
        predicate: &Predicate,
        within: &RoaringBitmap,
        passes: &dyn Fn(&str) -> bool,
        stop: &Stop,
    ) -> Result<Answer, Stopped> {
        let meter = &Meter::new(stop);
        let answer = match &self.kind {
            Kind::Keyword(lookup) => self.keyword(lookup, predicate, within, passes, meter),
            Kind::Integer { lookup, ordered } => {
                self.integer(lookup.as_ref(), ordered.as_ref(), predicate, within, meter)
            }
            Kind::Float(ordered) => self.float(ordered, predicate, within, meter),
            Kind::Bool(lookup) => match predicate {
                Predicate::Match(Match::Bool(value)) => Answer::sure(lookup.any_of([value].into_iter()) & within),
                Predicate::Match(Match::ExceptInteger(_) | Match::ExceptKeyword(_)) => self.all_but_others(within),
                _ => self.only_others(within),
            },
            Kind::Datetime(ordered) => self.datetime(ordered, predicate, within, meter),
            Kind::Uuid(lookup) => self.uuid(lookup, predicate, within, meter),
            Kind::Geo(geo_index) => match predicate {
                Predicate::GeoRadius(radius) => self.with_others(geo_index.in_radius(radius, within, meter), within),
                Predicate::GeoBox(bounds) => self.with_others(geo_index.in_box(bounds, within, meter), within),
                Predicate::GeoPolygon(polygon) => {
                    self.with_others(geo_index.in_polygon(polygon, within, meter), within)
                }
                Predicate::Match(Match::ExceptInteger(_) | Match::ExceptKeyword(_)) => self.all_but_others(within),
                _ => self.only_others(within),
            },
            Kind::Text(words) => self.text(words, predicate, within, meter),
        };
        // The loops above return what they have so far when they are stopped.
        if stop.is_raised() { Err(Stopped) } else { Ok(answer) }
    }

    /// An upper bound of the number of slots that [`FieldIndex::passing`] would find.
    pub fn passing_max(&self, predicate: &Predicate) -> u64 {
        /// A longer list is not looked up, because this method cannot be stopped.
        const LISTED_MAX: usize = 16_384;
        let any = self.indexed.union_len(&self.others);
        let known = match (&self.kind, predicate) {
            _ if let Some(posting) = self.posting_of(predicate) => posting.len(),
            (Kind::Keyword(lookup), Predicate::Match(Match::AnyKeyword(list))) if list.len() <= LISTED_MAX => {
                list.iter().map(|value| lookup.posting(value).len()).sum()
            }
            (Kind::Uuid(lookup), Predicate::Match(Match::Keyword(value))) => {
                Uuid::try_parse(value).map_or(0, |uuid| lookup.posting(&uuid).len()) + self.others.len()
            }
            (Kind::Integer { ordered: Some(ordered), .. }, Predicate::Range(range)) => {
                ordered::keys_of_integers(range).map_or(0, |keys| ordered.len_of(&keys) as u64) + self.others.len()
            }
            (Kind::Float(ordered), Predicate::Range(range)) => {
                let [_, possible] = ordered::keys_of_floats(range);
                possible.map_or(0, |keys| ordered.len_of(&keys) as u64)
            }
            (Kind::Datetime(ordered), Predicate::DatetimeRange(range)) => {
                ordered::keys_of_instants(range).map_or(0, |keys| ordered.len_of(&keys) as u64)
            }
            (Kind::Text(words), Predicate::Match(Match::Text(query))) => words.len_of_all(&self.query_tokens(query)),
            _ => any,
        };
        known.min(any)
    }

    /// The slots that pass, if the index has them as one set and is sure of all.
    pub fn posting(&self, predicate: &Predicate) -> Option<&RoaringBitmap> {
        if let Some(Posting::Many(slots)) = self.posting_of(predicate) { Some(slots) } else { None }
    }

    /// The slots that pass, if they are those of one value.
    fn posting_of(&self, predicate: &Predicate) -> Option<Posting<'_>> {
        Some(match (&self.kind, predicate) {
            (Kind::Keyword(lookup), Predicate::Match(Match::Keyword(value))) => lookup.posting(value),
            (Kind::Integer { lookup: Some(lookup), .. }, Predicate::Match(Match::Integer(value))) => {
                lookup.posting(value)
            }
            (Kind::Bool(lookup), Predicate::Match(Match::Bool(value))) => lookup.posting(value),
            _ => return None,
        })
    }

    /// The number of slots that pass, if the index knows it without finding them.
    pub fn passing_len(&self, predicate: &Predicate) -> Option<u64> {
        if let Some(slots) = self.posting_of(predicate) {
            return Some(slots.len());
        }
        let in_range = |ordered: &Ordered, keys: Option<RangeInclusive<Key>>| match keys {
            None => Some(0),
            // A slot with two values in the range counts once.
            Some(keys) => ordered.is_single().then(|| ordered.len_of(&keys) as u64),
        };
        match (&self.kind, predicate) {
            // Numbers of other kinds are not in this index.
            (Kind::Integer { ordered: Some(ordered), .. }, Predicate::Range(range)) if self.others.is_empty() => {
                in_range(ordered, ordered::keys_of_integers(range))
            }
            (Kind::Float(ordered), Predicate::Range(range)) => {
                let [sure, possible] = ordered::keys_of_floats(range);
                if sure == possible { in_range(ordered, sure) } else { None }
            }
            (Kind::Datetime(ordered), Predicate::DatetimeRange(range)) => {
                in_range(ordered, ordered::keys_of_instants(range))
            }
            _ => None,
        }
    }

    /// Only elements of other kinds can pass.
    fn only_others(&self, within: &RoaringBitmap) -> Answer {
        self.with_others(RoaringBitmap::new(), within)
    }

    /// `sure` passes; slots with elements of other kinds may.
    fn with_others(&self, sure: RoaringBitmap, within: &RoaringBitmap) -> Answer {
        Answer { sure, unsure: &self.others & within }
    }

    /// Every element of the index's kind passes; elements of other kinds may.
    fn all_but_others(&self, within: &RoaringBitmap) -> Answer {
        self.with_others(&self.indexed & within, within)
    }

    /// Any slot with an element that is not null may pass.
    fn any(&self, within: &RoaringBitmap) -> Answer {
        Answer { sure: RoaringBitmap::new(), unsure: (&self.indexed | &self.others) & within }
    }

    fn keyword(
        &self,
        lookup: &Lookup<Arc<str>>,
        predicate: &Predicate,
        within: &RoaringBitmap,
        passes: &dyn Fn(&str) -> bool,
        meter: &Meter<'_>,
    ) -> Answer {
        match predicate {
            Predicate::Match(Match::Keyword(value)) => Answer::sure(lookup.posting(value).within(within)),
            Predicate::Match(Match::AnyKeyword(list)) => {
                Answer::sure(lookup.any_of(meter.lookups(list).map(String::as_str)) & within)
            }
            // A value that is not a text is not in the list.
            Predicate::Match(Match::ExceptKeyword(list)) => {
                let other = lookup.other_than(meter.lookups(list).map(String::as_str), &self.indexed);
                Answer::sure((other | &self.others) & within)
            }
            Predicate::Match(Match::ExceptInteger(_)) => self.all_but_others(within),
            Predicate::Match(Match::Prefix(prefix)) => {
                Answer::sure(lookup.dictionary.beginning_with(prefix.as_bytes()) & within)
            }
            Predicate::Match(
                Match::Text(_)
                | Match::TextAny(_)
                | Match::FuzzyText(_)
                | Match::FuzzyTextAny(_)
                | Match::Phrase(_)
                | Match::Substring(_),
            )
            | Predicate::DatetimeRange(_) => {
                let values = lookup.dictionary.iter().take_while(|(key, _)| meter.spend(key.len()).is_ok());
                let passing = values.filter(|(key, _)| str::from_utf8(key).is_ok_and(passes));
                Answer::sure(union(passing.map(|(_, posting)| posting)) & within)
            }
            _ => self.only_others(within),
        }
    }

    fn integer(
        &self,
        lookup: Option<&Lookup<i64>>,
        ordered: Option<&Ordered>,
        predicate: &Predicate,
        within: &RoaringBitmap,
        meter: &Meter<'_>,
    ) -> Answer {
        let any_of = |list: &[i64]| match (lookup, ordered) {
            (Some(lookup), _) => lookup.any_of(meter.lookups(list)) & within,
            (None, Some(ordered)) => {
                let keys = meter.lookups(list).map(|value| ordered::key_of_integer(*value));
                keys.fold(RoaringBitmap::new(), |found, key| found | ordered.range(&(key..=key), within))
            }
            (None, None) => unreachable!("an integer index has a lookup or an order"),
        };
        match predicate {
            Predicate::Match(Match::Integer(value)) => Answer::sure(any_of(&[*value])),
            Predicate::Match(Match::AnyInteger(list)) => Answer::sure(any_of(list)),
            Predicate::Match(Match::ExceptInteger(list)) => match lookup {
                // A value that is not an integer is not in the list.
                Some(lookup) => {
                    Answer::sure((lookup.other_than(meter.lookups(list), &self.indexed) | &self.others) & within)
                }
                None => self.any(within),
            },
            Predicate::Match(Match::ExceptKeyword(_)) => self.all_but_others(within),
            Predicate::Range(range) => {
                let Some(keys) = ordered::keys_of_integers(range) else { return self.only_others(within) };
                let sure = match (ordered, lookup) {
                    (Some(ordered), _) => ordered.range(&keys, within),
                    (None, Some(lookup)) => {
                        let values = lookup.dictionary.with_prefixes(&keys);
                        union(values.map(|pair| lookup.dictionary.posting_of(pair.number))) & within
                    }
                    (None, None) => unreachable!("an integer index has a lookup or an order"),
                };
                self.with_others(sure, within)
            }
            _ => self.only_others(within),
        }
    }

    fn float(&self, ordered: &Ordered, predicate: &Predicate, within: &RoaringBitmap, meter: &Meter<'_>) -> Answer {
        // An integer and the nearest float have the same key: the payload tells them apart.
        let equal = |list: &[i64]| {
            let keys = meter.lookups(list).map(|value| ordered::key_of_float(*value as f64));
            Answer {
                sure: RoaringBitmap::new(),
                unsure: keys.fold(RoaringBitmap::new(), |found, key| found | ordered.range(&(key..=key), within)),
            }
        };
        match predicate {
            Predicate::Range(range) => {
                let with = |keys: Option<_>| keys.map(|keys| ordered.range(&keys, within)).unwrap_or_default();
                let [sure, possible] = ordered::keys_of_floats(range);
                let unsure = if possible == sure { RoaringBitmap::new() } else { with(possible) };
                Answer { sure: with(sure), unsure }
            }
            Predicate::Match(Match::Integer(value)) => equal(&[*value]),
            Predicate::Match(Match::AnyInteger(list)) => equal(list),
            Predicate::Match(Match::ExceptInteger(_)) => self.any(within),
            Predicate::Match(Match::ExceptKeyword(_)) => self.all_but_others(within),
            _ => self.only_others(within),
        }
    }

    fn datetime(&self, ordered: &Ordered, predicate: &Predicate, within: &RoaringBitmap, meter: &Meter<'_>) -> Answer {
        let one_of = |texts: &[String]| {
            // Equal texts are equal instants; the payload excludes other texts of the same instant.
            let keys = meter.lookups(texts).filter_map(|text| Timestamp::parse(text));
            let keys = keys.map(|Timestamp(micros)| ordered::key_of_integer(micros));
            let equal = keys.fold(RoaringBitmap::new(), |found, key| found | ordered.range(&(key..=key), within));
            Answer { sure: RoaringBitmap::new(), unsure: equal | (&self.others & within) }
        };
        match predicate {
            Predicate::DatetimeRange(range) => {
                let keys = ordered::keys_of_instants(range);
                Answer::sure(keys.map(|keys| ordered.range(&keys, within)).unwrap_or_default())
            }
            Predicate::Match(Match::Keyword(text)) => one_of(std::slice::from_ref(text)),
            Predicate::Match(Match::AnyKeyword(list)) => one_of(list),
            Predicate::Match(Match::ExceptInteger(_)) => self.all_but_others(within),
            Predicate::Match(Match::Bool(_) | Match::Integer(_) | Match::AnyInteger(_))
            | Predicate::Range(_)
            | Predicate::GeoRadius(_)
            | Predicate::GeoBox(_)
            | Predicate::GeoPolygon(_) => self.only_others(within),
            _ => self.any(within),
        }
    }

    fn uuid(&self, lookup: &Lookup<Uuid>, predicate: &Predicate, within: &RoaringBitmap, meter: &Meter<'_>) -> Answer {
        // Slots in `others` may have a UUID that is spelled in another way, so they are never sure.
        let apart = |found: RoaringBitmap| self.with_others((found & within) - &self.others, within);
        let plain = |texts: &[String]| -> Vec<Uuid> {
            let parsed = texts.iter().filter_map(|text| Some((text, Uuid::try_parse(text).ok()?)));
            parsed.filter(|(text, uuid)| is_plain(uuid, text)).map(|(_, uuid)| uuid).collect()
        };
        match predicate {
            Predicate::Match(Match::Keyword(text)) => apart(lookup.any_of(plain(std::slice::from_ref(text)).iter())),
            Predicate::Match(Match::AnyKeyword(list)) => apart(lookup.any_of(meter.lookups(&plain(list)))),
            Predicate::Match(Match::ExceptKeyword(list)) => {
                apart(lookup.other_than(meter.lookups(&plain(list)), &self.indexed))
            }
            Predicate::Match(Match::ExceptInteger(_)) => self.all_but_others(within),
            Predicate::Match(Match::Bool(_) | Match::Integer(_) | Match::AnyInteger(_))
            | Predicate::Range(_)
            | Predicate::DatetimeRange(_)
            | Predicate::GeoRadius(_)
            | Predicate::GeoBox(_)
            | Predicate::GeoPolygon(_) => self.only_others(within),
            _ => self.any(within),
        }
    }

    fn text(&self, words: &TokenIndex, predicate: &Predicate, within: &RoaringBitmap, meter: &Meter<'_>) -> Answer {
        let with_same_words = |texts: &[String]| {
            // Equal texts have equal tokens; the payload excludes other texts.
            let of_one = |text: &String| {
                let tokens = self.document_tokens(first_words(text));
                if tokens.is_empty() { &self.indexed & within } else { words.with_all(&tokens, within, meter) }
            };
            let unsure = meter.lookups(texts).map(of_one).fold(RoaringBitmap::new(), |found, slots| found | slots);
            Answer { sure: RoaringBitmap::new(), unsure }
        };
        // Different words may be in different elements, but the tokens of one word may not.
        let with_whole_words = |query: &str, found: RoaringBitmap| {
            let of_query = self.spec.tokenizer().into_iter().flat_map(|tokenizer| tokenizer.query_words(query));
            let long = meter.lookups(of_query.filter(|word| word.tokens.len() > 1));
            Answer::sure(long.fold(found, |found, word| words.with_all(&word.tokens, &found, meter)))
        };
        match predicate {
            Predicate::Match(Match::Text(query)) => {
                with_whole_words(query, words.with_all_anywhere(&self.query_tokens(query), within))
            }
            Predicate::Match(Match::TextAny(query)) => Answer::sure(words.with_any(&self.query_tokens(query), within)),
            Predicate::Match(Match::FuzzyText(query)) => {
                with_whole_words(query, words.with_similar(self.query_tokens(query), true, within, meter))
            }
            Predicate::Match(Match::FuzzyTextAny(query)) => {
                Answer::sure(words.with_similar(self.query_tokens(query), false, within, meter))
            }
            Predicate::Match(Match::Phrase(query)) if self.spec.has_phrases() && query.len() > LONG_TEXT_BYTES => {
                with_same_words(std::slice::from_ref(query))
            }
            Predicate::Match(Match::Phrase(query)) if self.spec.has_phrases() => {
                Answer::sure(words.with_phrase(&self.document_tokens(query), within, meter))
            }
            Predicate::Match(Match::Keyword(text)) => with_same_words(std::slice::from_ref(text)),
            Predicate::Match(Match::AnyKeyword(list)) => with_same_words(list),
            Predicate::Match(Match::Phrase(_) | Match::Prefix(_) | Match::Substring(_))
            | Predicate::DatetimeRange(_) => Answer { sure: RoaringBitmap::new(), unsure: &self.indexed & within },
            Predicate::Match(Match::ExceptKeyword(_)) => self.any(within),
            Predicate::Match(Match::ExceptInteger(_)) => self.all_but_others(within),
            _ => self.only_others(within),
        }
    }

    fn query_tokens(&self, text: &str) -> Vec<String> {
        self.spec.tokenizer().into_iter().flat_map(|tokenizer| tokenizer.distinct_query_tokens(text)).collect()
    }

    fn document_tokens(&self, text: &str) -> Vec<String> {
        self.spec.tokenizer().map(|tokenizer| tokenizer.document(text)).unwrap_or_default()
    }

    /// How many points (among `within`) have each value, in any order. Of more than `values_max` values only the most
    /// frequent, and of equally frequent ones the smaller. `None`: the index has no facets.
    pub fn facet(&self, within: Option<&RoaringBitmap>, values_max: usize) -> Option<Vec<FacetHit>> {
        self.facet_until(within, values_max, &Stop::new())?.ok()
    }

    /// Like [`FieldIndex::facet`], but can be stopped. The copies of the values may take far more memory than an index on disk.
    pub fn facet_until(
        &self,
        within: Option<&RoaringBitmap>,
        values_max: usize,
        stop: &Stop,
    ) -> Option<Result<Vec<FacetHit>, Stopped>> {
        fn hits<K>(
            counts: impl Iterator<Item = (K, u64)>,
            stop: &Stop,
            value: impl Fn(K) -> FacetValue,
        ) -> Result<Vec<FacetHit>, Stopped> {
            counts.map(|(key, count)| stop.poll().map(|()| FacetHit { value: value(key), count })).collect()
        }
        Some(match &self.kind {
            Kind::Keyword(lookup) => {
                hits(lookup.most_frequent(within, values_max), stop, |key| FacetValue::Text(key.as_ref().to_owned()))
            }
            Kind::Integer { lookup: Some(lookup), .. } if self.has_lookup() => {
                hits(lookup.most_frequent(within, values_max), stop, FacetValue::Integer)
            }
            Kind::Bool(lookup) => hits(lookup.most_frequent(within, values_max), stop, FacetValue::Bool),
            Kind::Uuid(lookup) => hits(lookup.most_frequent(within, values_max), stop, |key| {
                FacetValue::Text(key.as_hyphenated().to_string())
            }),
            _ => return None,
        })
    }

    /// Whether an integer index was made with `lookup`.
    fn has_lookup(&self) -> bool {
        matches!(&self.spec.kind, FieldIndexKind::Integer(params) if params.lookup.unwrap_or(true))
    }

    /// The values in order. `None`: the index has no ranges.
    pub fn order(&self) -> Option<Order<'_>> {
        let (ordered, of) = match &self.kind {
            Kind::Integer { ordered: Some(ordered), .. } => (ordered, OrderOf::Integers),
            Kind::Float(ordered) => (ordered, OrderOf::Floats),
            Kind::Datetime(ordered) => (ordered, OrderOf::Instants),
            _ => return None,
        };
        Some(Order { ordered, of })
    }

    /// The tokens that differ from that of `word` by up to `edits`, with their numbers of slots among `within`. With no edits, that is
    /// the token itself. Returns `None` if the word is too short for that many edits, or if this is no text index.
    pub fn similar_tokens(
        &self,
        word: &str,
        edits: usize,
        within: Option<&RoaringBitmap>,
    ) -> Option<Vec<(String, u64)>> {
        let (Kind::Text(words), Ok([token])) = (&self.kind, <[String; 1]>::try_from(self.query_tokens(word))) else {
            return None;
        };
        let word = FuzzyWord::new(token);
        (edits <= word.edits_max()).then(|| words.similar_tokens(&word.limited(edits), within))
    }

    /// The statistics for a text query. `None`: not a text index with `scoring`.
    pub fn text_stats(&self, query: &str) -> Option<TextStats> {
        let words = self.scoring_words()?;
        let mut tokens = self.query_tokens(query);
        tokens.sort_unstable();
        Some(words.stats(&tokens))
    }

    /// The slots among `within` that have one of the tokens of `bm25`, with their scores. `None`: not a text index with
    /// `scoring`.
    pub fn scores(&self, bm25: &Bm25Scoring<'_>, within: &RoaringBitmap) -> Option<Vec<(Slot, f32)>> {
        self.scores_until(bm25, within, &Stop::new())?.ok()
    }

    /// Like [`FieldIndex::scores`], but can be stopped.
    pub fn scores_until(
        &self,
        bm25: &Bm25Scoring<'_>,
        within: &RoaringBitmap,
        stop: &Stop,
    ) -> Option<Result<Vec<(Slot, f32)>, Stopped>> {
        let mut scores = Vec::new();
        self.scoring_words()?.scores(bm25, within, &Meter::new(stop), |slot, score| scores.push((Slot(slot), score)));
        Some(if stop.is_raised() { Err(Stopped) } else { Ok(scores) })
    }

    fn scoring_words(&self) -> Option<&TokenIndex> {
        let is_scoring = self.spec.text_params().is_some_and(|params| params.scoring == Some(true));
        match &self.kind {
            Kind::Text(words) if is_scoring => Some(words),
            _ => None,
        }
    }

    /// Whether its settings keep it in files.
    pub fn is_on_disk(&self) -> bool {
        self.placement.is_on_disk()
    }

    /// Gives back some of what removed values have left, in some milliseconds. Returns whether there is more.
    pub fn compact(&mut self) -> bool {
        self.change_count += 1;
        let end = self.indexed.max().map_or(0, |last| last + 1);
        match &mut self.kind {
            Kind::Keyword(lookup) => lookup.compact(end),
            Kind::Integer { lookup, ordered } => {
                lookup.as_mut().is_some_and(|lookup| lookup.compact(end))
                    || ordered.as_mut().is_some_and(|ordered| ordered.compact(end))
            }
            Kind::Float(ordered) | Kind::Datetime(ordered) => ordered.compact(end),
            Kind::Bool(lookup) => lookup.compact(end),
            Kind::Uuid(lookup) => lookup.compact(end),
            Kind::Geo(geo_index) => geo_index.lookup.compact(end),
            Kind::Text(words) => words.compact(end),
        }
    }

    /// How near it is to the largest size that it can have. Nothing may be put beyond that.
    pub fn fill(&self) -> Fill {
        match &self.kind {
            Kind::Keyword(lookup) => lookup.fill(),
            Kind::Integer { lookup, ordered } => lookup
                .iter()
                .map(Lookup::fill)
                .chain(ordered.iter().map(Ordered::fill))
                .fold(Fill::default(), Fill::max),
            Kind::Float(ordered) | Kind::Datetime(ordered) => ordered.fill(),
            Kind::Bool(lookup) => lookup.fill(),
            Kind::Uuid(lookup) => lookup.fill(),
            Kind::Geo(geo_index) => geo_index.lookup.fill(),
            Kind::Text(words) => words.fill(),
        }
    }

    /// Returns whether it has left out values because the memory was exhausted. Such an index must not be read or saved.
    pub fn is_incomplete(&self) -> bool {
        match &self.kind {
            Kind::Keyword(lookup) => lookup.dictionary.is_incomplete,
            Kind::Integer { lookup, .. } => lookup.as_ref().is_some_and(|lookup| lookup.dictionary.is_incomplete),
            Kind::Float(_) | Kind::Datetime(_) => false,
            Kind::Bool(lookup) => lookup.dictionary.is_incomplete,
            Kind::Uuid(lookup) => lookup.dictionary.is_incomplete,
            Kind::Geo(geo_index) => geo_index.lookup.dictionary.is_incomplete,
            Kind::Text(words) => words.dictionary.is_incomplete,
        }
    }

    /// What it takes.
    pub fn usage(&self) -> Usage {
        let kind = match &self.kind {
            Kind::Keyword(lookup) => lookup.usage(),
            Kind::Integer { lookup, ordered } => {
                lookup.iter().map(Lookup::usage).chain(ordered.iter().map(Ordered::usage)).sum()
            }
            Kind::Float(ordered) | Kind::Datetime(ordered) => ordered.usage(),
            Kind::Bool(lookup) => lookup.usage(),
            Kind::Uuid(lookup) => lookup.usage(),
            Kind::Geo(geo_index) => geo_index.lookup.usage(),
            Kind::Text(words) => words.usage(),
        };
        let sets = self.lengths.values().chain([&self.nulls, &self.others, &self.indexed]);
        kind + sets.map(Usage::of_set).sum()
    }
}

/// A longer text in a condition is not split into all of its tokens, as long as that can be avoided.
pub(crate) const LONG_TEXT_BYTES: usize = 16 << 10;

/// Returns the whole words at the beginning of a text. They narrow down the candidates well enough, and their tokens take little memory.
fn first_words(text: &str) -> &str {
    match text.split_at(text.floor_char_boundary(LONG_TEXT_BYTES)) {
        (all, "") => all,
        (beginning, _) => beginning.rsplit_once(' ').unwrap_or_default().0,
    }
}

impl Answer {
    fn sure(sure: RoaringBitmap) -> Answer {
        Answer { sure, unsure: RoaringBitmap::new() }
    }
}

impl<'a> Order<'a> {
    /// The keys from `start` on in `direction`, inclusive.
    pub fn keys(&self, direction: Direction, start: Option<StartFrom>) -> Option<RangeInclusive<Key>> {
        let Some(start) = start else { return Some(0..=Key::MAX) };
        let key = match (self.of, start) {
            (OrderOf::Floats, StartFrom::Integer(value) | StartFrom::Datetime(Timestamp(value))) => {
                ordered::key_of_float(value as f64)
            }
            (OrderOf::Floats, StartFrom::Float(value)) => ordered::key_of_float(value),
            (_, StartFrom::Integer(value) | StartFrom::Datetime(Timestamp(value))) => ordered::key_of_integer(value),
            (_, StartFrom::Float(value)) => {
                let bound = |is_asc: bool| (direction == Direction::Asc) == is_asc;
                return ordered::keys_of_integers(&Range {
                    lt: None,
                    lte: bound(false).then_some(value.into()),
                    gt: None,
                    gte: bound(true).then_some(value.into()),
                });
            }
        };
        Some(match direction {
            Direction::Asc => key..=Key::MAX,
            Direction::Desc => 0..=key,
        })
    }

    /// Pairs of a value's key and a slot that has the value, in `direction`.
    pub fn iter(&self, keys: &RangeInclusive<Key>, direction: Direction) -> Box<dyn Iterator<Item = (Key, Slot)> + 'a> {
        let pairs = self.ordered.iter(keys).map(|(key, slot)| (key, Slot(slot)));
        match direction {
            Direction::Asc => Box::new(pairs),
            Direction::Desc => Box::new(pairs.rev()),
        }
    }

    /// Number of pairs.
    pub fn len_of(&self, keys: &RangeInclusive<Key>) -> usize {
        self.ordered.len_of(keys)
    }

    /// The keys of the values at `slot`, ascending.
    #[inline]
    pub fn keys_of(&self, Slot(slot): Slot) -> &'a [Key] {
        self.ordered.keys_of(slot)
    }

    /// The value of a key.
    pub fn value(&self, key: Key) -> OrderValue {
        match self.of {
            OrderOf::Integers | OrderOf::Instants => OrderValue::Integer(ordered::integer_of_key(key)),
            OrderOf::Floats => OrderValue::Float(ordered::float_of_key(key)),
        }
    }
}

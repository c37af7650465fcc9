//! Compares a shard that has field indexes with a model that evaluates every filter, order and facet on the payloads.
//! Meanwhile indexes are added, built, changed, removed and restored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quiver_core::index::{IndexParams, QuantizationParams, Reason, Stop, Strategy, VectorStorage};
use quiver_model::datetime::Timestamp;
use quiver_model::field_index::{FieldIndexKind, IntegerParams, KeywordParams, Stopwords, TextParams, TokenizerKind};
use quiver_model::filter::{FieldCondition, Match, MinShould, Predicate, Range, ValuesCount};
use quiver_model::geo::{GeoBox, GeoPoint, GeoRadius};
use quiver_model::ids::ShardId;
use quiver_model::number::Number;
use quiver_model::query::{Direction, FacetValue, OrderBy, OrderValue, StartFrom};
use quiver_model::write::{PointVectors, UpsertMode};
use quiver_model::{
    Condition, Filter, Metric, NamedVectors, Path, Payload, PayloadSelector, Point, PointId, PointOp, PointSelector,
    Vector, VectorSelector,
};
use quiver_payload::filter::{CompiledFilter, PointView, TextFields};
use quiver_payload::index::FieldSpec;
use quiver_storage::{PointDb, PointHead};
use roaring::RoaringBitmap;
use serde_json::{Value, json};

use crate::tests::{DB, Rng, damage_checkpoint};
use crate::*;

const IDS: u64 = 80;
const WORDS: [&str; 6] = ["red", "Fox", "the", "lazy dog", "a-b", "foxes"];
const UUIDS: [&str; 2] = ["67e55044-10b1-426f-9247-bb680e5fe0c8", "67E55044-10B1-426F-9247-BB680E5FE0C8"];
const DATES: [&str; 4] = ["2024-02-29", "2024-02-29T00:00:00Z", "2023-01-01 10:00", "soon"];
/// Keys of points and of elements inside `o`. The last one never has an index.
const KEYS: [&str; 9] = ["k", "n", "f", "b", "d", "u", "g", "t", "x"];

fn text_of(rng: &mut Rng) -> String {
    (0..rng.below(4)).map(|_| WORDS[rng.below(6) as usize]).collect::<Vec<_>>().join(" ")
}

/// Small, or so large that several are rounded to the same float.
fn integer(rng: &mut Rng) -> i64 {
    rng.below(7) as i64 - 3 + if rng.below(3) == 0 { 1 << 60 } else { 0 }
}

fn scalar(rng: &mut Rng, key: &str) -> Value {
    // Sometimes a value of another kind.
    let key = if rng.below(10) == 0 { KEYS[rng.below(9) as usize] } else { key };
    match key {
        "k" | "x" => json!(WORDS[rng.below(4) as usize]),
        "n" => json!(integer(rng)),
        "f" if rng.below(4) == 0 => json!(integer(rng)),
        "f" => json!(rng.below(9) as f64 / 2.0),
        "b" => json!(rng.below(2) == 0),
        "d" => json!(DATES[rng.below(4) as usize]),
        "u" => json!(UUIDS[rng.below(2) as usize]),
        "g" => json!({"lon": rng.below(5) as f64 * 10.0, "lat": rng.below(5) as f64 * 10.0}),
        _ => json!(text_of(rng)),
    }
}

fn value(rng: &mut Rng, key: &str) -> Value {
    match rng.below(12) {
        0 => Value::Null,
        1 => (0..rng.below(3)).map(|_| scalar(rng, key)).collect(),
        2 => json!([scalar(rng, key), null]),
        _ => scalar(rng, key),
    }
}

fn object(rng: &mut Rng) -> serde_json::Map<String, Value> {
    let mut object = serde_json::Map::new();
    for key in KEYS {
        if rng.below(5) > 0 {
            object.insert(key.to_owned(), value(rng, key));
        }
    }
    object
}

fn payload(rng: &mut Rng) -> Payload {
    let mut payload = object(rng);
    if rng.below(3) > 0 {
        let elements = (0..rng.below(4)).map(|_| Value::Object(object(rng)));
        payload.insert("o".to_owned(), elements.collect());
    }
    Payload(payload)
}

fn range<T: Copy>(rng: &mut Rng, bounds: &[T]) -> Range<T> {
    let mut bound = || (rng.below(2) == 0).then(|| bounds[rng.below(bounds.len() as u64) as usize]);
    Range { lt: bound(), lte: None, gt: None, gte: bound() }
}

fn predicate(rng: &mut Rng) -> Predicate {
    let words = |rng: &mut Rng| (0..rng.below(3)).map(|_| WORDS[rng.below(4) as usize].to_owned()).collect::<Vec<_>>();
    let integers = |rng: &mut Rng| (0..rng.below(3)).map(|_| rng.below(7) as i64 - 3).collect::<Vec<_>>();
    let geo_point =
        |rng: &mut Rng| GeoPoint { lon: rng.below(5) as f64 * 10.0 - 0.5, lat: rng.below(5) as f64 * 10.0 + 0.5 };
    match rng.below(18) {
        0 => Predicate::Match(Match::Bool(rng.below(2) == 0)),
        1 | 2 => Predicate::Match(Match::Integer(rng.below(7) as i64 - 3)),
        3 | 4 => Predicate::Match(Match::Keyword(WORDS[rng.below(4) as usize].to_owned())),
        5 => Predicate::Match(Match::Keyword(UUIDS[rng.below(2) as usize].to_owned())),
        6 => Predicate::Match(Match::AnyKeyword(words(rng))),
        7 => Predicate::Match(Match::AnyInteger(integers(rng))),
        8 => Predicate::Match(Match::ExceptKeyword(words(rng))),
        9 => Predicate::Match(Match::ExceptInteger(integers(rng))),
        10 => Predicate::Match(Match::Text(text_of(rng))),
        11 => Predicate::Match(Match::TextAny(text_of(rng))),
        12 => Predicate::Match(Match::Phrase(text_of(rng))),
        13 => Predicate::Match(Match::Prefix("re".to_owned())),
        14 => {
            let near = |off: i64| Number::from((1 << 60) + off);
            Predicate::Range(range(rng, &[(-1.0).into(), 0.0.into(), 1.5.into(), near(-1), near(0), near(2)]))
        }
        15 => Predicate::DatetimeRange(range(
            rng,
            &DATES[..3].iter().filter_map(|d| Timestamp::parse(d)).collect::<Vec<_>>(),
        )),
        16 => Predicate::GeoRadius(GeoRadius { center: geo_point(rng), radius_m: 1_200_000.0 }),
        _ => Predicate::GeoBox(GeoBox { top_left: geo_point(rng), bottom_right: geo_point(rng) }),
    }
}

fn field(rng: &mut Rng, is_element: bool) -> Condition {
    let key = KEYS[rng.below(9) as usize];
    let key: Path = if is_element || rng.below(4) > 0 { key.to_owned() } else { format!("o[].{key}") }.parse().unwrap();
    match rng.below(8) {
        0 => Condition::IsEmpty(key),
        1 => Condition::IsNull(key),
        2 => {
            let count = ValuesCount { lt: Some(rng.below(3)), lte: None, gt: None, gte: None };
            Condition::Field(FieldCondition { key, predicates: vec![Predicate::ValuesCount(count)] })
        }
        3 => Condition::Field(FieldCondition { key, predicates: vec![Predicate::IsNull(rng.below(2) == 0)] }),
        _ => {
            let predicates = (0..1 + rng.below(5) / 4).map(|_| predicate(rng)).collect();
            Condition::Field(FieldCondition { key, predicates })
        }
    }
}

fn condition(rng: &mut Rng, depth: u64, is_element: bool) -> Condition {
    match rng.below(12) {
        0 => Condition::HasId((0..rng.below(20)).map(|_| id(rng)).collect()),
        1 => Condition::HasVector(["", "other", "none"][rng.below(3) as usize].to_owned()),
        2 => Condition::Slice { total: 3, index: rng.below(3) },
        3 | 4 if depth > 0 => Condition::Filter(Box::new(filter(rng, depth - 1, is_element))),
        5 | 6 if depth > 0 && !is_element => {
            let key = ["o", "o[]"][rng.below(2) as usize].parse().unwrap();
            Condition::Nested { key, filter: Box::new(filter(rng, depth - 1, true)) }
        }
        _ => field(rng, is_element),
    }
}

fn filter(rng: &mut Rng, depth: u64, is_element: bool) -> Filter {
    let mut list =
        |most: u64| -> Vec<Condition> { (0..rng.below(most + 1)).map(|_| condition(rng, depth, is_element)).collect() };
    let (must, should, must_not, enough) = (list(2), list(2), list(1), list(3));
    let min_should = (!enough.is_empty() && rng.below(3) == 0)
        .then(|| MinShould { min_count: 1 + rng.below(enough.len() as u64) as usize, conditions: enough });
    Filter { must, should, must_not, min_should }
}

fn id(rng: &mut Rng) -> PointId {
    let number = rng.below(IDS);
    match number % 4 {
        0 => PointId::Uuid(uuid::Uuid::from_u128(u128::from(number))),
        1 => PointId::from_text(&format!("{number:b}")).unwrap(),
        _ => PointId::Num(number),
    }
}

fn vectors(rng: &mut Rng) -> NamedVectors {
    let names = ["", "other"].into_iter().filter(|_| rng.below(3) > 0).collect::<Vec<_>>();
    names
        .into_iter()
        .map(|name| (name.to_owned(), Vector::Dense(vec![rng.below(50) as f32, rng.below(50) as f32])))
        .collect()
}

fn select(rng: &mut Rng) -> PointSelector {
    match rng.below(3) {
        0 => PointSelector::Filter(filter(rng, 1, false)),
        _ => PointSelector::Ids((0..=rng.below(3)).map(|_| id(rng)).collect()),
    }
}

fn op(rng: &mut Rng) -> PointOp {
    match rng.below(12) {
        0..=5 => {
            let points: BTreeMap<PointId, Point> = (0..=rng.below(8))
                .map(|_| {
                    let id = id(rng);
                    (id.clone(), Point { id, vectors: vectors(rng), payload: payload(rng) })
                })
                .collect();
            let update_filter = (rng.below(4) == 0).then(|| filter(rng, 1, false));
            PointOp::Upsert { points: points.into_values().collect(), mode: UpsertMode::Upsert, update_filter }
        }
        6 => PointOp::Delete { select: PointSelector::Ids(vec![id(rng), id(rng)]) },
        7 if rng.below(4) == 0 => PointOp::Delete { select: select(rng) },
        7 | 8 => PointOp::UpdateVectors {
            points: vec![PointVectors { id: id(rng), vectors: vectors(rng) }],
            update_filter: None,
        },
        9 => PointOp::SetPayload { select: select(rng), payload: payload(rng), key: None },
        10 => PointOp::OverwritePayload { select: select(rng), payload: payload(rng), key: None },
        _ => PointOp::DeletePayload { select: select(rng), keys: vec!["o[].k".parse().unwrap(), "t".parse().unwrap()] },
    }
}

/// Some of the fields, with some of their parameters.
fn field_indexes(rng: &mut Rng) -> BTreeMap<Path, FieldIndexKind> {
    let text = TextParams {
        phrase_matching: Some(rng.below(2) == 0),
        scoring: Some(rng.below(2) == 0),
        tokenizer: Some([TokenizerKind::Word, TokenizerKind::Prefix][rng.below(2) as usize]),
        stopwords: (rng.below(2) == 0).then(|| Stopwords { custom: ["the".to_owned()].into(), ..Stopwords::default() }),
        ..TextParams::default()
    };
    let kind = |key: &str| match key {
        "k" => FieldIndexKind::Keyword(KeywordParams::default()),
        "n" => FieldIndexKind::Integer(IntegerParams { lookup: Some(text.scoring == Some(true)), range: None }),
        "f" => FieldIndexKind::Float,
        "b" => FieldIndexKind::Bool,
        "d" => FieldIndexKind::Datetime,
        "u" => FieldIndexKind::Uuid,
        "g" => FieldIndexKind::Geo,
        _ => FieldIndexKind::Text(text.clone()),
    };
    let paths = KEYS[..8].iter().flat_map(|key| [(key.to_string(), *key), (format!("o[].{key}"), *key)]);
    paths.filter(|_| rng.below(4) > 0).map(|(path, key)| (path.parse().unwrap(), kind(key))).collect()
}

/// The model: the points, and the text indexes that filters use.
#[derive(Default)]
struct Reference {
    points: BTreeMap<PointId, Point>,
    texts: Arc<TextFields>,
}

impl Reference {
    fn matching(&self, filter: &Filter) -> Vec<PointId> {
        let condition = CompiledFilter::with_texts(filter, &self.texts);
        self.points.values().filter(|point| passes(&condition, point)).map(|point| point.id.clone()).collect()
    }

    fn selected(&self, select: &PointSelector) -> Vec<PointId> {
        match select {
            PointSelector::Ids(ids) => ids.iter().filter(|id| self.points.contains_key(id)).cloned().collect(),
            PointSelector::Filter(filter) => self.matching(filter),
        }
    }

    fn edit(&mut self, select: &PointSelector, edit: impl Fn(&mut Payload)) {
        for id in self.selected(select).into_iter().collect::<BTreeSet<_>>() {
            edit(&mut self.points.get_mut(&id).unwrap().payload);
        }
    }

    fn apply(&mut self, op: &PointOp) {
        match op {
            PointOp::Upsert { points, update_filter, .. } => {
                for point in points {
                    let condition =
                        update_filter.as_ref().map(|filter| CompiledFilter::with_texts(filter, &self.texts));
                    let is_kept = match (self.points.get(&point.id), &condition) {
                        (Some(old), Some(condition)) => !passes(condition, old),
                        _ => false,
                    };
                    if !is_kept {
                        self.points.insert(point.id.clone(), point.clone());
                    }
                }
            }
            PointOp::Delete { select } => self.selected(select).iter().for_each(|id| drop(self.points.remove(id))),
            PointOp::UpdateVectors { points, .. } => {
                for change in points {
                    if let Some(point) = self.points.get_mut(&change.id) {
                        point.vectors.extend(change.vectors.clone());
                    }
                }
            }
            PointOp::SetPayload { select, payload, .. } => self.edit(select, |old| old.merge(payload)),
            PointOp::OverwritePayload { select, payload, .. } => self.edit(select, |old| old.clone_from(payload)),
            PointOp::DeletePayload { select, keys } => {
                self.edit(select, |old| keys.iter().for_each(|key| old.remove_at(std::slice::from_ref(key))));
            }
            other => unreachable!("not generated: {other:?}"),
        }
    }

    /// Elements of each selected value, arrays unwrapped one level.
    fn elements(point: &Point, key: &Path) -> Vec<Value> {
        let mut elements = Vec::new();
        key.any(&point.payload.0, &mut |value| {
            match value {
                Value::Array(array) => elements.extend(array.iter().cloned()),
                other => elements.push(other.clone()),
            }
            false
        });
        elements
    }

    fn facet(&self, key: &Path, kind: &FieldIndexKind, filter: &Filter) -> Vec<(FacetValue, u64)> {
        let mut counts = BTreeMap::new();
        for id in self.matching(filter) {
            let elements = Reference::elements(&self.points[&id], key);
            let values = elements.iter().filter_map(|element| match kind {
                FieldIndexKind::Keyword(_) => element.as_str().map(|text| FacetValue::Text(text.to_owned())),
                FieldIndexKind::Uuid => {
                    let uuid = uuid::Uuid::parse_str(element.as_str()?).ok()?;
                    Some(FacetValue::Text(uuid.to_string()))
                }
                FieldIndexKind::Integer(_) => element.as_i64().map(FacetValue::Integer),
                _ => element.as_bool().map(FacetValue::Bool),
            });
            for value in values.collect::<BTreeSet<_>>() {
                *counts.entry(value).or_default() += 1;
            }
        }
        counts.into_iter().collect()
    }

    fn ordered(&self, order: &OrderBy, kind: &FieldIndexKind, ids: &[PointId]) -> Vec<(Number, PointId)> {
        let mut pairs = Vec::new();
        for id in ids {
            for element in Reference::elements(&self.points[id], &order.key) {
                let number = match kind {
                    FieldIndexKind::Integer(_) => element.as_i64().map(Number::from),
                    FieldIndexKind::Datetime => element.as_str().and_then(Timestamp::parse).map(|at| at.0.into()),
                    _ => element.as_f64().map(Number::from),
                };
                let start = match order.start_from {
                    Some(StartFrom::Float(start)) => Some(Number::Float(start)),
                    _ => None,
                };
                let is_from = |value: &Number| match order.direction {
                    Direction::Asc => start.is_none_or(|start| *value >= start),
                    Direction::Desc => start.is_none_or(|start| *value <= start),
                };
                pairs.extend(number.filter(is_from).map(|value| (value, id.clone())));
            }
        }
        pairs.sort_by(|a, b| a.partial_cmp(b).unwrap());
        pairs.dedup();
        if order.direction == Direction::Desc {
            pairs.reverse();
        }
        pairs
    }
}

fn passes(condition: &CompiledFilter<'_>, point: &Point) -> bool {
    let has_vector = |name: &str| point.vectors.contains_key(name);
    condition.matches(&PointView { id: &point.id, payload: &point.payload, has_vector: &has_vector })
}

fn check_reads(shard: &Shard, reference: &Reference, rng: &mut Rng) {
    let stop = Stop::new();
    for _ in 0..12 {
        let filter = filter(rng, 2, false);
        let want = reference.matching(&filter);
        assert_eq!(shard.count(Some(&filter), &stop).unwrap(), want.len() as u64, "{filter:?}");
        assert_eq!(shard.matching_ids(Some(&filter), &stop).unwrap(), want, "{filter:?}");
        let (from, limit) = (id(rng), 1 + rng.below(4) as usize);
        let page: Vec<PointId> = want.iter().filter(|id| **id >= from).take(limit).cloned().collect();
        assert_eq!(shard.scroll(Some(from), limit, Some(&filter), &stop).unwrap(), page, "{filter:?}");
        let query = Vector::Dense(vec![rng.below(50) as f32, rng.below(50) as f32]);
        let nearest = Nearest {
            using: "",
            vector: &query,
            filter: Some(&filter),
            k: usize::MAX,
            ef: Some(64),
            exact: rng.below(2) == 0,
            indexed_only: false,
            codes: QuantizationParams::default(),
        };
        let found: BTreeSet<PointId> =
            shard.search(&nearest, &stop).unwrap().hits.iter().map(|hit| hit.id.clone()).collect();
        let with_vector = want.iter().filter(|id| reference.points[id].vectors.contains_key(""));
        assert_eq!(found, with_vector.cloned().collect(), "{filter:?}");
        check_orders(shard, reference, &filter, rng);
    }
}

fn check_orders(shard: &Shard, reference: &Reference, filter: &Filter, rng: &mut Rng) {
    let stop = Stop::new();
    let matching = reference.matching(filter);
    for (path, status) in shard.fields() {
        let of_kind = reference.points.values().filter(|point| {
            let elements = Reference::elements(point, &path);
            elements.iter().any(|element| match &status.kind {
                FieldIndexKind::Keyword(_) | FieldIndexKind::Text(_) => element.is_string(),
                FieldIndexKind::Integer(_) => element.is_i64(),
                FieldIndexKind::Float => element.is_number(),
                FieldIndexKind::Bool => element.is_boolean(),
                FieldIndexKind::Datetime | FieldIndexKind::Expiry(_) => {
                    element.as_str().is_some_and(|text| Timestamp::parse(text).is_some())
                }
                FieldIndexKind::Uuid => element.as_str().is_some_and(|text| uuid::Uuid::parse_str(text).is_ok()),
                FieldIndexKind::Geo => element.is_object(),
            })
        });
        assert_eq!(status.point_count, of_kind.count() as u64, "{path}");
        let facet = shard.facet(&path, Some(filter), usize::MAX, &stop);
        match &status.kind {
            kind @ (FieldIndexKind::Keyword(_) | FieldIndexKind::Bool | FieldIndexKind::Uuid) => {
                let got: Vec<_> = facet.unwrap().into_iter().map(|hit| (hit.value, hit.count)).collect();
                assert_eq!(got, reference.facet(&path, kind, filter), "{path} {filter:?}");
            }
            kind @ FieldIndexKind::Integer(params) if params.lookup == Some(true) => {
                let got: Vec<_> = facet.unwrap().into_iter().map(|hit| (hit.value, hit.count)).collect();
                assert_eq!(got, reference.facet(&path, kind, filter), "{path} {filter:?}");
            }
            // Another one may be about to replace it.
            _ => assert!(
                matches!(facet, Err(ReadError::NoFacetIndex { .. } | ReadError::FieldBuilding { .. })),
                "{path}"
            ),
        }
        let order = OrderBy {
            key: path.clone(),
            direction: if rng.below(2) == 0 { Direction::Asc } else { Direction::Desc },
            start_from: (rng.below(2) == 0).then(|| StartFrom::Float(rng.below(6) as f64 - 2.5)),
        };
        let among: Option<Vec<PointId>> = (rng.below(3) == 0).then(|| (0..rng.below(20)).map(|_| id(rng)).collect());
        let limit = 1 + rng.below(30) as usize;
        let got = shard.order_by(&order, Some(filter), among.as_deref(), limit, &stop);
        if !matches!(status.kind, FieldIndexKind::Integer(_) | FieldIndexKind::Float | FieldIndexKind::Datetime) {
            assert!(matches!(got, Err(ReadError::NoRangeIndex { .. } | ReadError::FieldBuilding { .. })), "{path}");
            continue;
        }
        let ids: Vec<PointId> =
            matching.iter().filter(|id| among.as_ref().is_none_or(|among| among.contains(id))).cloned().collect();
        let mut want = reference.ordered(&order, &status.kind, &ids);
        want.truncate(limit);
        let number = |value| match value {
            OrderValue::Integer(value) => Number::from(value),
            OrderValue::Float(value) => value.into(),
        };
        let got: Vec<_> = got.unwrap().into_iter().map(|(value, id)| (number(value), id)).collect();
        assert_eq!(got, want, "{order:?} {filter:?}");
    }
}

/// Every other index is on disk, so that one changes its place as others come and go.
fn placed(fields: &BTreeMap<Path, FieldIndexKind>) -> BTreeMap<Path, FieldSettings> {
    let places = fields.clone().into_iter().zip([false, true].into_iter().cycle());
    places.map(|((path, kind), is_on_disk)| (path, FieldSettings { kind, is_on_disk })).collect()
}

fn settings(dir: &std::path::Path, fields: &BTreeMap<Path, FieldIndexKind>) -> ShardSettings {
    let graph = VectorSettings::Dense(IndexParams {
        dim: 2,
        metric: Metric::Euclid,
        m: 4,
        ef_construction: 16,
        storage: VectorStorage::default(),
    });
    let vectors = [(String::new(), graph), ("other".to_owned(), graph)].into();
    ShardSettings {
        vectors,
        tuning: BTreeMap::new(),
        fields: placed(fields),
        index_dir: dir.join("index"),
        spill: None,
    }
}

fn text_indexes(fields: &BTreeMap<Path, FieldIndexKind>) -> TextIndexes {
    let text = |(path, kind): (&Path, &FieldIndexKind)| match kind {
        FieldIndexKind::Text(params) => Some((path.clone(), params.clone())),
        _ => None,
    };
    fields.iter().filter_map(text).collect()
}

fn text_fields(texts: &TextIndexes) -> Arc<TextFields> {
    let spec = |(path, params): &(Path, TextParams)| {
        Arc::new(FieldSpec::new(path.clone(), FieldIndexKind::Text(params.clone())))
    };
    Arc::new(TextFields::new(texts.iter().map(spec)))
}

/// Applies the log after its first `applied` entries.
fn apply_from(shard: &Shard, log: &[Vec<u8>], applied: usize) {
    let indexed = (applied as u64 + 1..).zip(log.get(applied..).unwrap());
    let entries: Vec<Entry<'_>> =
        indexed.map(|(index, command)| Entry { index, command: Some(command.as_slice()) }).collect();
    shard.apply(&entries, &(log.len() as u64).to_be_bytes()).unwrap();
}

fn check_against_reference(seed: u64, steps: u64) {
    let dir = tempfile::tempdir().unwrap();
    let mut rng = Rng(seed | 1);
    let mut reference = Reference::default();
    let mut log: Vec<Vec<u8>> = Vec::new();
    let mut db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
    let mut wanted = field_indexes(&mut rng);
    let mut shard = Shard::open(db.shard(ShardId(3)), settings(dir.path(), &wanted)).unwrap();
    for step in 0..steps {
        // Changes use the text indexes that are wanted when they are proposed, even if the shard has not built them
        // yet.
        let texts = text_indexes(&wanted);
        reference.texts = text_fields(&texts);
        let applied = log.len();
        let ops: Vec<PointOp> = (0..=rng.below(3)).map(|_| op(&mut rng)).collect();
        ops.iter().for_each(|op| reference.apply(op));
        log.extend(ops.iter().map(|op| encode_command_with_texts(op, &texts)));
        apply_from(&shard, &log, applied);
        match rng.below(10) {
            0 | 1 => {
                wanted = field_indexes(&mut rng);
                shard.reconfigure_fields(&placed(&wanted));
            }
            2..=4 => drop(shard.index_work(1 + rng.below(100) as usize)),
            5 => shard.checkpoint().unwrap(),
            7 => shard.flush().unwrap(),
            6 => {
                // What was not flushed is lost, and applied again, possibly with other text indexes.
                drop(shard);
                drop(db);
                damage_checkpoint(dir.path(), &mut rng);
                if rng.below(4) == 0 {
                    // Changed while the shard was not open.
                    wanted = field_indexes(&mut rng);
                }
                db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
                shard = Shard::open(db.shard(ShardId(3)), settings(dir.path(), &wanted)).unwrap();
                assert!(shard.fields().keys().eq(wanted.keys()), "an open shard has all its indexes");
                let position = shard.position().unwrap();
                let kept = position.map_or(0, |position| u64::from_be_bytes(position.try_into().unwrap()));
                apply_from(&shard, &log, kept as usize);
            }
            _ => {}
        }
        shard.validate().unwrap_or_else(|broken| panic!("seed {seed} step {step}: {broken}"));
        if step % 5 == 0 {
            reference.texts = shard.state.text_fields();
            check_reads(&shard, &reference, &mut rng);
        }
    }
    while shard.index_work(1_000) > 0 {}
    assert!(wanted.iter().all(|(path, kind)| shard.has_field_index(path, kind)), "every index gets built");
    assert_eq!(shard.fields().len(), wanted.len());
    shard.validate().unwrap();
    reference.texts = shard.state.text_fields();
    check_reads(&shard, &reference, &mut rng);
    let ids: Vec<PointId> = reference.points.keys().cloned().collect();
    let records = shard.get(&ids, &PayloadSelector::All, &VectorSelector::All).unwrap();
    for (record, point) in records.iter().zip(reference.points.values()) {
        assert_eq!((record.payload.as_ref(), record.vectors.as_ref()), (Some(&point.payload), Some(&point.vectors)));
    }
}

#[test]
fn field_indexes_do_not_change_results() {
    for seed in [1, 2, 3, 5] {
        check_against_reference(0x9E37_79B9_7F4A_7C15_u64.wrapping_mul(seed), 50);
    }
}

/// A hundred points with a word and their own number each.
fn numbered(dir: &std::path::Path, fields: &[(&str, FieldIndexKind)]) -> (PointDb, Shard) {
    let db = PointDb::open(&dir.join("kvdb"), &DB).unwrap();
    let fields = fields.iter().map(|(path, kind)| (path.parse().unwrap(), kind.clone())).collect();
    let shard = Shard::open(db.shard(ShardId(3)), settings(dir, &fields)).unwrap();
    let point = |number: u64| {
        let word = ["red fox", "lazy dog", "red dog dog"][number as usize % 3];
        let Value::Object(payload) = json!({"n": number / 2, "t": word, "d": "2024-02-29T00:00:00Z"}) else {
            unreachable!()
        };
        Point { id: PointId::Num(number), vectors: NamedVectors::new(), payload: Payload(payload) }
    };
    let points = (0..100).map(point).collect();
    let upsert = PointOp::Upsert { points, mode: UpsertMode::Upsert, update_filter: None };
    shard.apply(&[Entry { index: 1, command: Some(&encode_command(&upsert)) }], b"1").unwrap();
    (db, shard)
}

#[test]
fn start_from_is_inclusive_for_every_type() {
    let dir = tempfile::tempdir().unwrap();
    let integer = FieldIndexKind::Integer(IntegerParams::default());
    let (_db, shard) = numbered(dir.path(), &[("n", integer), ("d", FieldIndexKind::Datetime)]);
    let first = |key: &str, direction, start_from| {
        let order = OrderBy { key: key.parse().unwrap(), direction, start_from: Some(start_from) };
        let found = shard.order_by(&order, None, None, 3, &Stop::new()).unwrap();
        found.into_iter().map(|(value, id)| (value, id.to_string())).collect::<Vec<_>>()
    };
    let pairs =
        |expected: [(i64, &str); 3]| expected.map(|(value, id)| (OrderValue::Integer(value), id.to_owned())).to_vec();
    assert_eq!(first("n", Direction::Asc, StartFrom::Integer(7)), pairs([(7, "14"), (7, "15"), (8, "16")]));
    assert_eq!(first("n", Direction::Desc, StartFrom::Float(7.5)), pairs([(7, "15"), (7, "14"), (6, "13")]));
    assert_eq!(first("n", Direction::Asc, StartFrom::Float(7.5)), pairs([(8, "16"), (8, "17"), (9, "18")]));
    let at = Timestamp::parse("2024-02-29").unwrap();
    let of_day = pairs([(at.0, "0"), (at.0, "1"), (at.0, "2")]);
    assert_eq!(first("d", Direction::Asc, StartFrom::Datetime(at)), of_day);
    assert_eq!(first("d", Direction::Asc, StartFrom::Datetime(Timestamp(at.0 + 1))), []);
}

#[test]
fn text_is_ranked_by_bm25_within_a_filter() {
    let dir = tempfile::tempdir().unwrap();
    let scoring = FieldIndexKind::Text(TextParams { scoring: Some(true), ..TextParams::default() });
    let (_db, shard) = numbered(dir.path(), &[("t", scoring)]);
    let key: Path = "t".parse().unwrap();
    let stats = shard.text_stats(&key, "DOG dog").unwrap();
    // 34 of `red fox`, 33 of `lazy dog`, 33 of `red dog dog`.
    assert_eq!((stats.document_count, stats.token_count), (100, 34 * 2 + 33 * 2 + 33 * 3));
    assert_eq!(stats.frequencies, [("dog".to_owned(), 66)].into());
    let few = Filter { must: vec![Condition::HasId((0..6).map(PointId::Num).collect())], ..Filter::default() };
    let search = TextSearch { key: &key, stats: &stats, k: 1.2, b: 0.75, filter: Some(&few), among: None, limit: 3 };
    let found = shard.text_search(&search, &Stop::new()).unwrap();
    assert_eq!(found.iter().map(|(id, _)| id.to_string()).collect::<Vec<_>>(), ["2", "5", "1"]);
    let average = f64::from(34 * 2 + 33 * 2 + 33 * 3) / 100.0;
    let want = (34.5_f64 / 66.5 + 1.0).ln() * 2.0 * 2.2 / (2.0 + 1.2 * (0.25 + 0.75 * 3.0 / average));
    assert!((f64::from(found[0].1) - want).abs() < 1e-6, "{} instead of {want}", found[0].1);
    let among = [PointId::Num(1), PointId::Num(3)];
    let search = TextSearch { filter: None, among: Some(&among), ..search };
    assert_eq!(shard.text_search(&search, &Stop::new()).unwrap().len(), 1, "only 1 has a dog");
    let other = "n".parse().unwrap();
    assert!(matches!(shard.text_stats(&other, "dog"), Err(ReadError::NoScoringIndex { .. })));
}

#[test]
fn a_read_tells_what_decided_its_filter() {
    let dir = tempfile::tempdir().unwrap();
    let (_db, shard) = numbered(dir.path(), &[("n", FieldIndexKind::Integer(IntegerParams::default()))]);
    let is = |key: &str, operand| {
        Condition::Field(FieldCondition { key: key.parse().unwrap(), predicates: vec![Predicate::Match(operand)] })
    };
    let told = |must: Vec<Condition>| {
        let filter = Filter { must, ..Filter::default() };
        let (count, plan) = explained(|| shard.count(Some(&filter), &Stop::new()).unwrap());
        let by = plan.filter.unwrap();
        assert_eq!(by.point_count, Some(count));
        let decided = by.conditions.into_iter().map(|one| (one.shape.key.unwrap_or_default(), one.decided_by));
        (count, by.open_count, decided.collect::<Vec<_>>(), plan.cost.steps.iter().collect::<Vec<_>>())
    };
    // Points 6 and 7 have it, and 6 is about a fox.
    let three = is("n", Match::Integer(3));
    let of_index = ("n".to_owned(), DecidedBy::Index);
    assert_eq!(told(vec![three.clone()]), (2, 0, vec![of_index.clone()], vec![(Strategy::Field, Reason::Only)]));
    let of_payload = ("t".to_owned(), DecidedBy::Payload);
    let fox = is("t", Match::Keyword("red fox".to_owned()));
    assert_eq!(told(vec![fox, three]), (1, 2, vec![of_index, of_payload], vec![]));
    let ids = Condition::HasId((0..6).map(PointId::Num).collect());
    assert_eq!(told(vec![ids]).2, [(String::new(), DecidedBy::Point)]);
    assert_eq!(explained(|| ()).1, ReadPlan::default(), "each read has notes of its own");
}

/// Else a facet would count, and an order show, what such points have now.
#[test]
fn selected_points_that_change_in_their_slots_are_checked_again() {
    let dir = tempfile::tempdir().unwrap();
    let (_db, shard) = numbered(dir.path(), &[("n", FieldIndexKind::Integer(IntegerParams::default()))]);
    let fox = Predicate::Match(Match::Keyword("red fox".to_owned()));
    let fox = FieldCondition { key: "t".parse().unwrap(), predicates: vec![fox] };
    let foxes = Filter { must: vec![Condition::Field(fox)], ..Filter::default() };
    let (mark, pin, stop) = (shard.state.replaced.mark(), shard.state.slots.pin(), Stop::new());
    let bounds = shard.reader.bounds(&pin, &foxes, &stop).unwrap();
    let selected = shard.reader.resolve(bounds, &pin, &foxes, &stop).unwrap();
    let set = |index: u64, id: u64, word: &str| {
        let Value::Object(payload) = json!({"t": word}) else { unreachable!() };
        let select = PointSelector::Ids(vec![PointId::Num(id)]);
        let op = PointOp::SetPayload { select, payload: Payload(payload), key: None };
        shard.apply(&[Entry { index, command: Some(&encode_command(&op)) }], b"2").unwrap();
    };
    set(2, 0, "lazy dog");
    set(3, 1, "red fox");
    let checked =
        shard.reader.with_replaced(selected.clone(), &shard.state.text_fields(), &foxes, mark, &stop).unwrap();
    let slots = [0, 1].map(|id| shard.state.location_of(&PointId::Num(id)).unwrap().slot.0);
    let has = |selected: &RoaringBitmap| slots.map(|slot| selected.contains(slot));
    assert_eq!((has(&selected), has(&checked)), ([true, false], [false, true]));
}

#[test]
fn an_index_receives_every_change_while_it_is_built() {
    let dir = tempfile::tempdir().unwrap();
    let (_db, shard) = numbered(dir.path(), &[]);
    let integer = FieldIndexKind::Integer(IntegerParams::default());
    let wanted = [("n".parse().unwrap(), integer)].into();
    shard.reconfigure_fields(&placed(&wanted));
    assert_eq!(shard.fields().len(), 0, "the index is not complete");
    let op = |index: u64, op: &PointOp| {
        shard.apply(&[Entry { index, command: Some(&encode_command(op)) }], b"2").unwrap();
    };
    // Before the index has these points: changed, moved to another slot, deleted.
    let ids = |ids: &[u64]| PointSelector::Ids(ids.iter().copied().map(PointId::Num).collect());
    let Value::Object(payload) = json!({"n": 1_000}) else { unreachable!() };
    op(2, &PointOp::SetPayload { select: ids(&[1]), payload: Payload(payload), key: None });
    let moved = PointVectors { id: PointId::Num(2), vectors: [(String::new(), Vector::Dense(vec![1.0, 2.0]))].into() };
    op(3, &PointOp::UpdateVectors { points: vec![moved], update_filter: None });
    op(4, &PointOp::Delete { select: ids(&[3]) });
    assert!(shard.index_work(1) > 0);
    op(5, &PointOp::Delete { select: ids(&[4]) });
    while shard.index_work(1) > 0 {}
    shard.validate().unwrap();
    assert_eq!(shard.fields().values().map(|status| status.point_count).collect::<Vec<_>>(), [98]);
}

/// As damage may leave it.
#[test]
fn an_index_has_all_others_if_a_point_lacks_its_payload() {
    let dir = tempfile::tempdir().unwrap();
    let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
    let store = db.shard(ShardId(3));
    let Value::Object(payload) = json!({"n": 7}) else { unreachable!() };
    let (payload, mut batch) = (Payload(payload), store.batch());
    for id in (0..300).map(PointId::Num) {
        batch.put_head(&id, &PointHead { version: 1, vectors_version: 1 });
        if id != PointId::Num(200) {
            batch.put_payload(&id, &payload);
        }
    }
    store.commit(batch).unwrap();
    let shard = Shard::open(store, settings(dir.path(), &BTreeMap::new())).unwrap();
    shard.reconfigure_fields(&placed(
        &[("n".parse().unwrap(), FieldIndexKind::Integer(IntegerParams::default()))].into(),
    ));
    while shard.index_work(64) > 0 {}
    assert_eq!(shard.fields().values().map(|status| status.point_count).collect::<Vec<_>>(), [299]);
}

#[test]
fn a_large_change_reaches_every_index() {
    let dir = tempfile::tempdir().unwrap();
    let (_db, shard) = numbered(dir.path(), &[("n", FieldIndexKind::Integer(IntegerParams::default()))]);
    let Value::Object(payload) = json!({"n": 7}) else { unreachable!() };
    let point = |id| Point { id: PointId::Num(id), vectors: NamedVectors::new(), payload: Payload(payload.clone()) };
    let apply = |index: u64, op: &PointOp| {
        shard.apply(&[Entry { index, command: Some(&encode_command(op)) }], b"2").unwrap();
        shard.validate().unwrap();
        let predicates = vec![Predicate::Match(Match::Integer(7))];
        let seven = Condition::Field(FieldCondition { key: "n".parse().unwrap(), predicates });
        shard.count(Some(&Filter { must: vec![seven], ..Filter::default() }), &Stop::new()).unwrap()
    };
    // Some of them replace points that there are.
    let points = (50..5_000).map(point).collect();
    assert_eq!(apply(2, &PointOp::Upsert { points, mode: UpsertMode::Upsert, update_filter: None }), 4_952);
    let select = PointSelector::Ids((100..5_000).map(PointId::Num).collect());
    assert_eq!(apply(3, &PointOp::Delete { select }), 52);
}

#[test]
fn an_index_with_other_parameters_replaces_the_old_one_when_it_is_complete() {
    let dir = tempfile::tempdir().unwrap();
    let key: Path = "t".parse().unwrap();
    let text = |lowercase| FieldIndexKind::Text(TextParams { lowercase: Some(lowercase), ..TextParams::default() });
    let (_db, shard) = numbered(dir.path(), &[("t", text(true))]);
    let upper = FieldCondition { key: key.clone(), predicates: vec![Predicate::Match(Match::Text("RED".into()))] };
    let upper = Filter { must: vec![Condition::Field(upper)], ..Filter::default() };
    let count = || shard.count(Some(&upper), &Stop::new()).unwrap();
    assert_eq!(count(), 67);
    shard.reconfigure_fields(&placed(&[(key.clone(), text(false))].into()));
    assert_eq!(count(), 67, "the old index is used");
    while shard.index_work(64) > 0 {}
    assert_eq!(count(), 0);
    shard.reconfigure_fields(&BTreeMap::new());
    assert_eq!((count(), shard.fields().len()), (67, 0), "whole words in any case, without an index");
}

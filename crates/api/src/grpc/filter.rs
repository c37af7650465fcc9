//! Conversion of filters (docs/protocol.md, "Filters").

use quiver_model::datetime::Timestamp;
use quiver_model::filter::{Match, MinShould, Predicate, Range, ValuesCount};
use quiver_model::geo::{GeoBox, GeoPoint, GeoPolygon, GeoRadius};
use quiver_model::number::Number;
use quiver_model::{Condition, Filter};

use super::pb;
use super::pb::condition::ConditionOneOf;
use super::pb::r#match::MatchValue;
use super::point::{ids_from_wire, required};
use crate::checks::{self, At, Checked, ValidationErrors, each};
use crate::status::ApiError;
use crate::words::fuzzy_match;

/// A filter.
pub(super) fn filter_from_wire(errors: &mut ValidationErrors, at: At<'_>, wire: pb::Filter) -> Checked<Filter> {
    filter_at_depth(errors, at, wire, 1)
}

/// An optional filter.
pub(super) fn filter_if_given(
    errors: &mut ValidationErrors,
    at: At<'_>,
    wire: Option<pb::Filter>,
) -> Checked<Option<Filter>> {
    wire.map(|wire| filter_from_wire(errors, at, wire)).transpose()
}

/// The optional filter of a read. Conditions without a kind, like the Rust client's `Condition::default()`, ask for
/// nothing here. Changes refuse them, as they would reach every point. A kind that only newer clients know has been
/// refused by `unknown_fields`.
pub(super) fn filter_of_read(
    errors: &mut ValidationErrors,
    at: At<'_>,
    mut wire: Option<pb::Filter>,
) -> Checked<Option<Filter>> {
    if let Some(wire) = &mut wire {
        drop_empty_conditions(wire);
    }
    filter_if_given(errors, at, wire)
}

/// The recursion is bounded by the decoder's depth limit.
fn drop_empty_conditions(wire: &mut pb::Filter) {
    let min_should = wire.min_should.as_mut().map(|min_should| &mut min_should.conditions);
    for conditions in [&mut wire.must, &mut wire.should, &mut wire.must_not].into_iter().chain(min_should) {
        conditions.retain_mut(|condition| {
            if let Some(
                ConditionOneOf::Filter(inner) | ConditionOneOf::Nested(pb::NestedCondition { filter: Some(inner), .. }),
            ) = &mut condition.condition_one_of
            {
                drop_empty_conditions(inner);
            }
            condition.condition_one_of.is_some()
        });
    }
}

fn filter_at_depth(errors: &mut ValidationErrors, at: At<'_>, wire: pb::Filter, depth: usize) -> Checked<Filter> {
    checks::filter_depth(errors, depth)?;
    let must = conditions(errors, at.field("must"), wire.must, depth);
    let should = conditions(errors, at.field("should"), wire.should, depth);
    let must_not = conditions(errors, at.field("must_not"), wire.must_not, depth);
    let min_should = wire.min_should.map(|wire| min_should(errors, at.field("min_should"), wire, depth)).transpose();
    Ok(Filter { must: must?, should: should?, must_not: must_not?, min_should: min_should? })
}

fn conditions(
    errors: &mut ValidationErrors,
    at: At<'_>,
    wire: Vec<pb::Condition>,
    depth: usize,
) -> Checked<Vec<Condition>> {
    each(wire, |i, wire| condition(errors, at.item(i), wire, depth))
}

fn min_should(errors: &mut ValidationErrors, at: At<'_>, wire: pb::MinShould, depth: usize) -> Checked<MinShould> {
    let conditions = conditions(errors, at.field("conditions"), wire.conditions, depth)?;
    checks::min_should(errors, at, conditions, wire.min_count)
}

/// One condition of a formula.
pub(super) fn condition_from_wire(
    errors: &mut ValidationErrors,
    at: At<'_>,
    wire: pb::Condition,
) -> Checked<Condition> {
    condition(errors, at, wire, 0)
}

/// A condition in a filter of this nesting `depth`.
fn condition(errors: &mut ValidationErrors, at: At<'_>, wire: pb::Condition, depth: usize) -> Checked<Condition> {
    match wire.condition_one_of {
        Some(ConditionOneOf::Field(wire)) => field(errors, at.field("field"), wire),
        Some(ConditionOneOf::IsEmpty(wire)) => checks::path(errors, &wire.key).map(Condition::IsEmpty),
        Some(ConditionOneOf::IsNull(wire)) => checks::path(errors, &wire.key).map(Condition::IsNull),
        Some(ConditionOneOf::HasId(wire)) => {
            ids_from_wire(errors, wire.has_id).map(|ids| Condition::HasId(ids.into_iter().collect()))
        }
        Some(ConditionOneOf::HasVector(wire)) => Ok(Condition::HasVector(wire.has_vector)),
        Some(ConditionOneOf::Slice(wire)) => {
            checks::slice(errors, at.field("slice"), u64::from(wire.total), u64::from(wire.index))
        }
        Some(ConditionOneOf::Nested(wire)) => {
            let key = checks::path(errors, &wire.key);
            let at = at.field("nested");
            let filter = required(errors, at.field("filter"), wire.filter)
                .and_then(|wire| filter_at_depth(errors, at.field("filter"), wire, depth + 1));
            Ok(Condition::Nested { key: key?, filter: Box::new(filter?) })
        }
        Some(ConditionOneOf::Filter(wire)) => filter_at_depth(errors, at.field("filter"), wire, depth + 1)
            .map(|filter| Condition::Filter(Box::new(filter))),
        None => errors.add(ApiError::wrong_input(format_args!("`{at}` holds no condition"))),
    }
}

fn field(errors: &mut ValidationErrors, at: At<'_>, wire: pb::FieldCondition) -> Checked<Condition> {
    let given = [
        wire.r#match.map(|wire| match_from_wire(errors, at.field("match"), wire).map(Predicate::Match)),
        wire.range.map(|wire| range(errors, at.field("range"), wire).map(Predicate::Range)),
        wire.datetime_range
            .map(|wire| datetime_range(errors, at.field("datetime_range"), wire).map(Predicate::DatetimeRange)),
        wire.geo_radius.map(|wire| geo_radius(errors, at.field("geo_radius"), wire).map(Predicate::GeoRadius)),
        wire.geo_bounding_box.map(|wire| geo_box(errors, at.field("geo_bounding_box"), wire).map(Predicate::GeoBox)),
        wire.geo_polygon.map(|wire| geo_polygon(errors, at.field("geo_polygon"), wire).map(Predicate::GeoPolygon)),
        wire.values_count.map(|wire| Ok(Predicate::ValuesCount(values_count(wire)))),
        wire.is_empty.map(|wire| Ok(Predicate::IsEmpty(wire))),
        wire.is_null.map(|wire| Ok(Predicate::IsNull(wire))),
    ];
    let predicates = given.into_iter().flatten().collect::<Checked<Vec<_>>>()?;
    checks::field_condition(errors, at, &wire.key, predicates)
}

fn match_from_wire(errors: &mut ValidationErrors, at: At<'_>, wire: pb::Match) -> Checked<Match> {
    let exact = match wire.match_value {
        Some(MatchValue::Keyword(value)) => Match::Keyword(value),
        Some(MatchValue::Integer(value)) => Match::Integer(value),
        Some(MatchValue::Boolean(value)) => Match::Bool(value),
        Some(MatchValue::Text(value)) => Match::Text(value),
        Some(MatchValue::TextAny(value)) => Match::TextAny(value),
        Some(MatchValue::Phrase(value)) => Match::Phrase(value),
        Some(MatchValue::Prefix(value)) => Match::Prefix(value),
        Some(MatchValue::Substring(value)) => Match::Substring(value),
        Some(MatchValue::Keywords(values)) => Match::AnyKeyword(values.strings),
        Some(MatchValue::Integers(values)) => Match::AnyInteger(values.integers),
        Some(MatchValue::ExceptKeywords(values)) => Match::ExceptKeyword(values.strings),
        Some(MatchValue::ExceptIntegers(values)) => Match::ExceptInteger(values.integers),
        None => return errors.add(ApiError::wrong_input(format_args!("`{at}` holds no value"))),
    };
    fuzzy_match(errors, at, exact, wire.fuzzy)
}

fn range(errors: &mut ValidationErrors, at: At<'_>, wire: pb::Range) -> Checked<Range<Number>> {
    // Infinite bounds are valid, NaN is not.
    let mut bound = |name, bound: Option<f64>| match bound {
        Some(bound) if bound.is_nan() => errors.invalid(at.field(name), "value NaN invalid, must be a number"),
        bound => Ok(bound.map(Number::Float)),
    };
    let (lt, lte) = (bound("lt", wire.lt), bound("lte", wire.lte));
    let (gt, gte) = (bound("gt", wire.gt), bound("gte", wire.gte));
    Ok(Range { lt: lt?, lte: lte?, gt: gt?, gte: gte? })
}

fn datetime_range(errors: &mut ValidationErrors, at: At<'_>, wire: pb::DatetimeRange) -> Checked<Range<Timestamp>> {
    let mut bound = |name, bound: Option<prost_types::Timestamp>| {
        bound.map(|bound| timestamp_from_wire(errors, at.field(name), bound)).transpose()
    };
    let (lt, lte) = (bound("lt", wire.lt), bound("lte", wire.lte));
    let (gt, gte) = (bound("gt", wire.gt), bound("gte", wire.gte));
    Ok(Range { lt: lt?, lte: lte?, gt: gt?, gte: gte? })
}

/// Rounds down to microseconds.
pub(super) fn timestamp_from_wire(
    errors: &mut ValidationErrors,
    at: At<'_>,
    wire: prost_types::Timestamp,
) -> Checked<Timestamp> {
    let nanos = checks::within(errors, at.field("nanos"), wire.nanos, 0, 999_999_999)?;
    match wire.seconds.checked_mul(1_000_000).and_then(|micros| micros.checked_add(i64::from(nanos / 1_000))) {
        Some(micros) => Ok(Timestamp(micros)),
        None => errors.invalid(at.field("seconds"), format!("value {} invalid, out of range", wire.seconds)),
    }
}

pub(super) fn geo_point(errors: &mut ValidationErrors, at: At<'_>, wire: Option<pb::GeoPoint>) -> Checked<GeoPoint> {
    let wire = required(errors, at, wire)?;
    checks::geo_point(errors, at, wire.lon, wire.lat)
}

fn geo_radius(errors: &mut ValidationErrors, at: At<'_>, wire: pb::GeoRadius) -> Checked<GeoRadius> {
    let center = geo_point(errors, at.field("center"), wire.center)?;
    checks::geo_radius(errors, at, center, f64::from(wire.radius))
}

fn geo_box(errors: &mut ValidationErrors, at: At<'_>, wire: pb::GeoBoundingBox) -> Checked<GeoBox> {
    let top_left = geo_point(errors, at.field("top_left"), wire.top_left);
    let bottom_right = geo_point(errors, at.field("bottom_right"), wire.bottom_right);
    Ok(GeoBox { top_left: top_left?, bottom_right: bottom_right? })
}

fn geo_polygon(errors: &mut ValidationErrors, at: At<'_>, wire: pb::GeoPolygon) -> Checked<GeoPolygon> {
    let exterior =
        required(errors, at.field("exterior"), wire.exterior).and_then(|line| ring(errors, at.field("exterior"), line));
    let interiors = at.field("interiors");
    let interiors = each(wire.interiors, |i, line| ring(errors, interiors.item(i), line));
    checks::geo_polygon(errors, at, exterior?, interiors?)
}

fn ring(errors: &mut ValidationErrors, at: At<'_>, wire: pb::GeoLineString) -> Checked<Vec<GeoPoint>> {
    let at = at.field("points");
    each(wire.points, |i, point| geo_point(errors, at.item(i), Some(point)))
}

fn values_count(wire: pb::ValuesCount) -> ValuesCount {
    ValuesCount { lt: wire.lt, lte: wire.lte, gt: wire.gt, gte: wire.gte }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quiver_model::filter::FieldCondition;
    use quiver_model::{Path, PointId};

    use super::*;
    use crate::grpc::pb::point_id::PointIdOptions;
    use crate::grpc::status::run;

    fn read(wire: pb::Filter) -> Result<Filter, String> {
        run(|errors| filter_from_wire(errors, At::Root.field("filter"), wire))
    }

    /// The one condition of a `must`.
    fn one(condition: ConditionOneOf) -> Result<Condition, String> {
        let must = vec![pb::Condition { condition_one_of: Some(condition) }];
        read(pb::Filter { must, ..Default::default() }).map(|mut filter| filter.must.remove(0))
    }

    fn field(condition: pb::FieldCondition) -> Result<Vec<Predicate>, String> {
        let condition = pb::FieldCondition { key: "a.b[]".to_owned(), ..condition };
        one(ConditionOneOf::Field(condition)).map(|condition| match condition {
            Condition::Field(FieldCondition { key, predicates }) => {
                assert_eq!(key, path("a.b[]"));
                predicates
            }
            other => panic!("{other:?}"),
        })
    }

    fn path(text: &str) -> Path {
        text.parse().unwrap()
    }

    fn has_vector(name: &str) -> pb::Condition {
        let condition = pb::HasVectorCondition { has_vector: name.to_owned() };
        pb::Condition { condition_one_of: Some(ConditionOneOf::HasVector(condition)) }
    }

    fn point(lon: f64, lat: f64) -> Option<pb::GeoPoint> {
        Some(pb::GeoPoint { lon, lat })
    }

    #[test]
    fn an_empty_filter_matches_every_point() {
        assert_eq!(read(pb::Filter::default()), Ok(Filter::default()));
        assert!(read(pb::Filter::default()).unwrap().is_empty());
    }

    #[test]
    fn every_clause_is_read() {
        let filter = read(pb::Filter {
            must: vec![has_vector("a")],
            should: vec![has_vector("b"), has_vector("c")],
            must_not: vec![has_vector("d")],
            min_should: Some(pb::MinShould { conditions: vec![has_vector("e")], min_count: u64::MAX }),
        });
        let named = |name: &str| Condition::HasVector(name.to_owned());
        let want = Filter {
            must: vec![named("a")],
            should: vec![named("b"), named("c")],
            must_not: vec![named("d")],
            min_should: Some(MinShould { conditions: vec![named("e")], min_count: usize::MAX }),
        };
        assert_eq!(filter, Ok(want));
    }

    #[test]
    fn reads_leave_out_conditions_without_a_kind() {
        let empty = pb::Condition::default;
        let inner = || pb::Filter { must: vec![empty(), has_vector("v")], ..Default::default() };
        let nested = pb::NestedCondition { key: "a".to_owned(), filter: Some(inner()) };
        let wire = pb::Filter {
            must: vec![empty()],
            should: vec![empty(), pb::Condition { condition_one_of: Some(ConditionOneOf::Filter(inner())) }],
            must_not: vec![pb::Condition { condition_one_of: Some(ConditionOneOf::Nested(nested)) }],
            min_should: Some(pb::MinShould { conditions: vec![has_vector("m"), empty()], min_count: 1 }),
        };
        let named = |name: &str| Condition::HasVector(name.to_owned());
        let inner = || Box::new(Filter { must: vec![named("v")], ..Filter::default() });
        let want = Filter {
            must: vec![],
            should: vec![Condition::Filter(inner())],
            must_not: vec![Condition::Nested { key: path("a"), filter: inner() }],
            min_should: Some(MinShould { conditions: vec![named("m")], min_count: 1 }),
        };
        assert_eq!(run(|errors| filter_of_read(errors, At::Root, Some(wire))), Ok(Some(want)));
    }

    #[test]
    fn every_kind_of_condition_is_read() {
        let id = |options| pb::PointId { point_id_options: Some(options) };
        let uuid = "67e55044-10b1-426f-9247-bb680e5fe0c8";
        let ids = vec![id(PointIdOptions::Num(u64::MAX)), id(PointIdOptions::Uuid(uuid.to_owned()))];
        let want = BTreeSet::from([PointId::Num(u64::MAX), PointId::from_text(uuid).unwrap()]);
        assert_eq!(one(ConditionOneOf::HasId(pb::HasIdCondition { has_id: ids })), Ok(Condition::HasId(want)));
        assert_eq!(
            one(ConditionOneOf::HasId(pb::HasIdCondition { has_id: vec![] })),
            Ok(Condition::HasId(BTreeSet::new()))
        );
        assert_eq!(
            one(ConditionOneOf::IsEmpty(pb::IsEmptyCondition { key: "a".to_owned() })),
            Ok(Condition::IsEmpty(path("a")))
        );
        assert_eq!(
            one(ConditionOneOf::IsNull(pb::IsNullCondition { key: "a".to_owned() })),
            Ok(Condition::IsNull(path("a")))
        );
        assert_eq!(
            one(ConditionOneOf::Slice(pb::SliceCondition { total: 4, index: 3 })),
            Ok(Condition::Slice { total: 4, index: 3 })
        );
        let inner = || pb::Filter { must: vec![has_vector("v")], ..Default::default() };
        let want = Box::new(Filter { must: vec![Condition::HasVector("v".to_owned())], ..Filter::default() });
        assert_eq!(one(ConditionOneOf::Filter(inner())), Ok(Condition::Filter(want.clone())));
        assert_eq!(
            one(ConditionOneOf::Nested(pb::NestedCondition { key: "a[]".to_owned(), filter: Some(inner()) })),
            Ok(Condition::Nested { key: path("a[]"), filter: want })
        );
    }

    #[test]
    fn every_kind_of_match_is_read() {
        let text = || "x".to_owned();
        let strings = || pb::RepeatedStrings { strings: vec!["x".to_owned(), "y".to_owned()] };
        let integers = || pb::RepeatedIntegers { integers: vec![1, i64::MIN] };
        let both = || vec!["x".to_owned(), "y".to_owned()];
        let cases = [
            (MatchValue::Keyword(text()), Match::Keyword(text())),
            (MatchValue::Integer(-7), Match::Integer(-7)),
            (MatchValue::Boolean(false), Match::Bool(false)),
            (MatchValue::Text(text()), Match::Text(text())),
            (MatchValue::TextAny(text()), Match::TextAny(text())),
            (MatchValue::Phrase(text()), Match::Phrase(text())),
            (MatchValue::Prefix(text()), Match::Prefix(text())),
            (MatchValue::Substring(text()), Match::Substring(text())),
            (MatchValue::Keywords(strings()), Match::AnyKeyword(both())),
            (MatchValue::ExceptKeywords(strings()), Match::ExceptKeyword(both())),
            (MatchValue::Integers(integers()), Match::AnyInteger(vec![1, i64::MIN])),
            (MatchValue::ExceptIntegers(integers()), Match::ExceptInteger(vec![1, i64::MIN])),
        ];
        for (wire, want) in cases {
            let wire = pb::FieldCondition {
                r#match: Some(pb::Match { match_value: Some(wire), fuzzy: None }),
                ..Default::default()
            };
            assert_eq!(field(wire), Ok(vec![Predicate::Match(want)]));
        }
        let empty =
            pb::FieldCondition { r#match: Some(pb::Match { match_value: None, fuzzy: None }), ..Default::default() };
        assert_eq!(field(empty), Err("Wrong input: `filter.must[0].field.match` holds no value".to_owned()));
    }

    #[test]
    fn every_bound_of_a_range_is_read() {
        let wire = pb::Range { lt: Some(1.0), gt: Some(2.0), gte: Some(f64::NEG_INFINITY), lte: None };
        let [lt, gt, gte] = [1.0, 2.0, f64::NEG_INFINITY].map(|bound| Some(Number::Float(bound)));
        let want = Range { lt, gt, gte, lte: None };
        let range = |range| field(pb::FieldCondition { range: Some(range), ..Default::default() });
        assert_eq!(range(wire), Ok(vec![Predicate::Range(want)]));
        let wire = pb::Range { lte: Some(f64::NAN), gt: Some(f64::NAN), ..Default::default() };
        let want = "Validation error in body: [filter.must[0].field.range.lte: value NaN invalid, must be a number; \
                    filter.must[0].field.range.gt: value NaN invalid, must be a number]";
        assert_eq!(range(wire), Err(want.to_owned()));

        let count = pb::ValuesCount { lt: Some(u64::MAX), gt: None, gte: Some(0), lte: Some(3) };
        let want = ValuesCount { lt: Some(u64::MAX), gt: None, gte: Some(0), lte: Some(3) };
        let count = pb::FieldCondition { values_count: Some(count), ..Default::default() };
        assert_eq!(field(count), Ok(vec![Predicate::ValuesCount(want)]));
    }

    #[test]
    fn timestamps_are_rounded_down_to_microseconds() {
        let stamp = |seconds, nanos| Some(prost_types::Timestamp { seconds, nanos });
        let range = |range| field(pb::FieldCondition { datetime_range: Some(range), ..Default::default() });
        let wire = pb::DatetimeRange { lt: stamp(2, 1_999), lte: None, gt: stamp(-1, 999_999_999), gte: stamp(0, 0) };
        let want =
            Range { lt: Some(Timestamp(2_000_001)), lte: None, gt: Some(Timestamp(-1)), gte: Some(Timestamp(0)) };
        assert_eq!(range(wire), Ok(vec![Predicate::DatetimeRange(want)]));
        for (bad, path) in [(stamp(i64::MAX, 0), "seconds"), (stamp(i64::MIN, 0), "seconds"), (stamp(0, -1), "nanos")] {
            let error = range(pb::DatetimeRange { lt: bad, ..Default::default() }).unwrap_err();
            let want = format!("Validation error in body: [filter.must[0].field.datetime_range.lt.{path}: value ");
            assert!(error.starts_with(&want), "{error}");
        }
    }

    #[test]
    fn geo_predicates_are_read_and_validated() {
        let read = |condition| field(condition);
        let circle = pb::GeoRadius { center: point(13.0, 52.0), radius: 1500.0 };
        let want = GeoRadius { center: GeoPoint { lon: 13.0, lat: 52.0 }, radius_m: 1500.0 };
        let circle = pb::FieldCondition { geo_radius: Some(circle), ..Default::default() };
        assert_eq!(read(circle), Ok(vec![Predicate::GeoRadius(want)]));

        let shape = pb::GeoBoundingBox { top_left: point(1.0, 4.0), bottom_right: point(3.0, 2.0) };
        let want = GeoBox { top_left: GeoPoint { lon: 1.0, lat: 4.0 }, bottom_right: GeoPoint { lon: 3.0, lat: 2.0 } };
        let shape = pb::FieldCondition { geo_bounding_box: Some(shape), ..Default::default() };
        assert_eq!(read(shape), Ok(vec![Predicate::GeoBox(want)]));

        let line = |points: &[(f64, f64)]| pb::GeoLineString {
            points: points.iter().map(|(lon, lat)| pb::GeoPoint { lon: *lon, lat: *lat }).collect(),
        };
        let closed = [(0.0, 0.0), (4.0, 0.0), (4.0, 4.0), (0.0, 0.0)];
        let polygon = |exterior, interiors| {
            let polygon = pb::GeoPolygon { exterior, interiors };
            read(pb::FieldCondition { geo_polygon: Some(polygon), ..Default::default() })
        };
        let ring: Vec<GeoPoint> = closed.iter().map(|(lon, lat)| GeoPoint { lon: *lon, lat: *lat }).collect();
        let want = GeoPolygon { exterior: ring.clone(), interiors: vec![ring] };
        assert_eq!(polygon(Some(line(&closed)), vec![line(&closed)]), Ok(vec![Predicate::GeoPolygon(want)]));

        for bad in [
            polygon(Some(line(&closed[..3])), vec![]),
            polygon(Some(line(&[(0.0, 0.0), (4.0, 0.0), (4.0, 4.0), (1.0, 1.0)])), vec![]),
            polygon(Some(line(&[(0.0, 91.0), (4.0, 0.0), (4.0, 4.0), (0.0, 91.0)])), vec![]),
        ] {
            let error = bad.unwrap_err();
            assert!(error.starts_with("Validation error in body: [filter.must[0].field.geo_polygon"), "{error}");
        }
        assert_eq!(
            polygon(None, vec![]),
            Err("Wrong input: `filter.must[0].field.geo_polygon.exterior` is required".to_owned())
        );
        for radius in [-1.0, f32::NAN] {
            let circle = pb::GeoRadius { center: point(0.0, 0.0), radius };
            let error = read(pb::FieldCondition { geo_radius: Some(circle), ..Default::default() }).unwrap_err();
            assert!(error.contains("geo_radius.radius: value"), "{error}");
        }
    }

    #[test]
    fn a_field_condition_may_have_several_predicates() {
        let wire = pb::FieldCondition { is_empty: Some(true), is_null: Some(false), ..Default::default() };
        assert_eq!(field(wire), Ok(vec![Predicate::IsEmpty(true), Predicate::IsNull(false)]));
    }

    #[test]
    fn errors_name_the_path_of_the_field() {
        let none = |path| Err(format!("Wrong input: `{path}` holds no condition"));
        let wire = pb::Filter { must_not: vec![pb::Condition::default()], ..Default::default() };
        assert_eq!(read(wire), none("filter.must_not[0]"));
        let nested = pb::NestedCondition { key: "a".to_owned(), filter: None };
        let want = "Wrong input: `filter.must[0].nested.filter` is required";
        assert_eq!(one(ConditionOneOf::Nested(nested)), Err(want.to_owned()));
        let want = "Validation error in body: [filter.must[0].field: At least one field condition must be specified]";
        assert_eq!(field(pb::FieldCondition::default()), Err(want.to_owned()));
        let min_should = Some(pb::MinShould { conditions: vec![], min_count: 0 });
        let want = "Validation error in body: [filter.min_should.min_count: min_count must be greater than 0]";
        assert_eq!(read(pb::Filter { min_should, ..Default::default() }), Err(want.to_owned()));
        let want = "Validation error in body: [filter.must[0].slice.index: value 4 invalid, must be 3 or smaller]";
        assert_eq!(one(ConditionOneOf::Slice(pb::SliceCondition { total: 4, index: 4 })), Err(want.to_owned()));
        let is_null = ConditionOneOf::IsNull(pb::IsNullCondition { key: "a[".to_owned() });
        assert_eq!(one(is_null), Err("Wrong input: Invalid JSON path: `a[`".to_owned()));
        let unquoted = ConditionOneOf::IsNull(pb::IsNullCondition { key: "first name".to_owned() });
        let want = "Wrong input: Invalid JSON path: `first name`: a key with characters other than letters, digits, _ and - \
                    must be in double quotes";
        assert_eq!(one(unquoted), Err(want.to_owned()));
    }

    #[test]
    fn filters_nested_beyond_the_limit_are_refused() {
        let nested = |depth| {
            (1..depth).fold(pb::Filter::default(), |inner, _| pb::Filter {
                must: vec![pb::Condition { condition_one_of: Some(ConditionOneOf::Filter(inner)) }],
                ..Default::default()
            })
        };
        assert!(read(nested(checks::FILTER_DEPTH_MAX)).is_ok());
        let error = read(nested(checks::FILTER_DEPTH_MAX + 1)).unwrap_err();
        assert_eq!(error, "Wrong input: filters nest deeper than 32 levels");
    }
}

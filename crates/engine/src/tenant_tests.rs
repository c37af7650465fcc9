//! Which points a tenant sees, and which changes it may make.

use quiver_model::payload::PayloadJson;
use quiver_model::write::UpsertMode;
use quiver_model::{NamedVectors, Point, PointId, PointSelector};
use serde_json::json;

use super::*;

fn path(text: &str) -> Path {
    text.parse().unwrap()
}

fn payload(value: Value) -> Payload {
    Payload(value.as_object().unwrap().clone())
}

/// Points with `{"user": {"id": "a"}, "team": 7}`.
fn tenant() -> Tenant {
    Tenant::new(vec![(path("user.id"), json!("a")), (path("team"), json!(7))]).unwrap()
}

#[test]
fn a_tenant_is_told_by_strings_integers_and_booleans() {
    for value in [json!("a"), json!(""), json!(-7), json!(true)] {
        assert!(Tenant::new(vec![(path("t"), value.clone())]).is_some(), "{value}");
    }
    for value in [json!(null), json!(1.0), json!(u64::MAX), json!(["a"]), json!({"a": 1})] {
        assert!(Tenant::new(vec![(path("t"), value.clone())]).is_none(), "{value}");
    }
    assert!(Tenant::new(Vec::new()).is_none());
}

#[test]
fn records_of_others_are_not_shown_whatever_part_is_wanted() {
    let read = |payload, wanted: &PayloadSelector| {
        let (vectors, order_value, shard_key, collection, version) = Default::default();
        let record = Record { id: PointId::Num(1), payload, vectors, order_value, shard_key, collection, version };
        Ok::<_, Error>(
            tenant().shown(vec![record], wanted)?.pop().map(|one| one.payload.map(ResultPayload::into_parsed)),
        )
    };
    let text = |json: &str| PayloadJson::new(json.as_bytes()).map(ResultPayload::Text);
    let shown = |value: Value, wanted: PayloadSelector| {
        let shown = read(text(&value.to_string()), &wanted).unwrap();
        assert_eq!(shown, read(Some(payload(value).into()), &wanted).unwrap());
        shown
    };
    let corrupted = read(text(r#"{"team":7e999}"#), &PayloadSelector::All);
    assert!(matches!(corrupted, Err(Error::Storage { source }) if source.is_damage()));
    let own = json!({"user": {"id": ["a", "b"]}, "team": 7, "x": 1});
    assert_eq!(shown(own.clone(), PayloadSelector::All), Some(Some(payload(own.clone()))));
    assert_eq!(shown(own.clone(), PayloadSelector::Include(vec![path("x")])), Some(Some(payload(json!({"x": 1})))));
    assert_eq!(shown(own, PayloadSelector::None), Some(None));
    for others in [json!({}), json!({"user": {"id": "a"}}), json!({"user": {"id": "b"}, "team": 7})] {
        for wanted in [PayloadSelector::All, PayloadSelector::None] {
            assert_eq!(shown(others.clone(), wanted), None, "{others}");
        }
    }
}

#[test]
fn changes_that_would_give_points_away_are_refused() {
    let select = || PointSelector::Ids(vec![PointId::Num(1)]);
    let upsert = |value: Value| {
        let own = Point {
            id: PointId::Num(1),
            vectors: NamedVectors::new(),
            payload: payload(json!({"user": {"id": "a"}, "team": [7]})),
        };
        let other = Point { id: PointId::Num(2), payload: payload(value), ..own.clone() };
        PointOp::Upsert { points: vec![own, other], mode: UpsertMode::Upsert, update_filter: None }
    };
    let set = |value: Value, key: Option<&str>| PointOp::SetPayload {
        select: select(),
        payload: payload(value),
        key: key.map(path),
    };
    let overwrite = |value: Value, key: Option<&str>| PointOp::OverwritePayload {
        select: select(),
        payload: payload(value),
        key: key.map(path),
    };
    let delete =
        |keys: &[&str]| PointOp::DeletePayload { select: select(), keys: keys.iter().copied().map(path).collect() };
    for (op, is_allowed) in [
        (upsert(json!({"user": {"id": "a", "name": "x"}, "team": 7, "more": 1})), true),
        (upsert(json!({"user": {"id": "a"}})), false),
        (upsert(json!({"user": {"id": "b"}, "team": 7})), false),
        (upsert(json!({"user": {"id": ["a", "b"]}, "team": 7})), false),
        (upsert(json!({"user": {"id": []}, "team": 7})), false),
        (upsert(json!({"user.id": "a", "team": 7})), false),
        (upsert(json!({"user": {"id": "a"}, "team": 7.0})), false),
        (set(json!({"more": 1}), None), true),
        (set(json!({"team": 7}), None), true),
        (set(json!({"team": 8}), None), false),
        (set(json!({"team": null}), None), false),
        (set(json!({"user": {"id": "a"}}), None), true),
        (set(json!({"user": {"name": "x"}}), None), false),
        (set(json!({"id": "b"}), Some("more")), true),
        (set(json!({"id": "b"}), Some("user")), false),
        (overwrite(json!({"user": {"id": "a"}, "team": 7}), None), true),
        (overwrite(json!({"more": 1}), None), false),
        (overwrite(json!({"id": "b"}), Some("more.still")), true),
        (overwrite(json!({"id": "a"}), Some("user")), false),
        (delete(&["more", "still.more"]), true),
        (delete(&["more", "user.name"]), false),
        (PointOp::ClearPayload { select: select() }, false),
        (PointOp::Delete { select: select() }, true),
        (PointOp::DeleteVectors { select: select(), names: Vec::new() }, true),
        (PointOp::UpdateVectors { points: Vec::new(), update_filter: None }, true),
    ] {
        let restricted = tenant().restricted(op.clone());
        assert_eq!(restricted.is_ok(), is_allowed, "{op:?}");
        let Ok(restricted) = restricted else { continue };
        // Merged with any other filter, these conditions still hold.
        let filter = restricted.filter().unwrap();
        assert!(tenant().filter.must.iter().all(|condition| filter.must.contains(condition)), "{restricted:?}");
    }
}

#[test]
fn changes_by_ids_and_by_filter_are_restricted_alike() {
    let listed = Condition::HasId([PointId::Num(3)].into());
    let by_filter = PointSelector::Filter(Filter { must: vec![listed], ..Filter::default() });
    let by_ids = PointSelector::Ids(vec![PointId::Num(3)]);
    let restricted = |select| tenant().restricted(PointOp::Delete { select }).unwrap();
    assert_eq!(restricted(by_ids), restricted(by_filter));
    let either = Filter { should: vec![Condition::HasVector("v".to_owned())], ..Filter::default() };
    let PointOp::Delete { select: PointSelector::Filter(filter) } = restricted(PointSelector::Filter(either.clone()))
    else {
        panic!("not by filter");
    };
    assert_eq!((filter.should, filter.must), (either.should, tenant().filter.must));
}

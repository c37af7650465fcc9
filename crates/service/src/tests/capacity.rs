//! Tests of shards that reach the limits of their size, which are lowered for that.

use quiver_model::field_index::{FieldIndexKind, FieldIndexSchema, KeywordParams, PlacementParams, TextParams};
use quiver_model::filter::{FieldCondition, Match, Predicate};
use quiver_model::query::{FacetRequest, ScrollRequest};
use quiver_model::{Condition, Filter, NamedVectors, Point, PointId, PointOp, PointSelector};
use quiver_shard::lower_capacity;
use serde_json::json;

use super::{Fixture, READ, WAIT, by_ids, config, payload, scroll_all, upsert};
use crate::{AdminError, EngineError, WriteAck};

/// Half of them hold about 256 texts of 64 bytes.
const ROWS: u64 = 4_096;

async fn small(points: usize) -> Fixture {
    let fixture = Fixture::new().await;
    lower_capacity(fixture.folder.path(), ROWS, points);
    fixture.create("c", config(1, &[])).await;
    fixture
}

fn text(number: u64) -> String {
    format!("{number:x>64}")
}

fn point(id: PointId, number: u64) -> Point {
    Point { id, vectors: NamedVectors::new(), payload: payload(json!({"url": text(number)})) }
}

fn points(ids: std::ops::Range<u64>) -> PointOp {
    upsert(ids.map(|id| point(PointId::Num(id), id)).collect())
}

async fn write(fixture: &Fixture, op: PointOp) -> Result<WriteAck, AdminError> {
    Ok(fixture.service.write("c", op, WAIT).await?)
}

async fn index(fixture: &Fixture, kind: FieldIndexKind) -> Result<WriteAck, AdminError> {
    let schema = FieldIndexSchema { kind, is_object: false, placement: PlacementParams::default() };
    fixture.service.create_field_index("c", "url".parse().unwrap(), schema, WAIT).await
}

fn keyword() -> FieldIndexKind {
    FieldIndexKind::Keyword(KeywordParams::default())
}

async fn count(fixture: &Fixture, matching: Match) -> usize {
    let field = FieldCondition { key: "url".parse().unwrap(), predicates: vec![Predicate::Match(matching)] };
    let filter = Some(Filter { must: vec![Condition::Field(field)], ..Filter::default() });
    let request = ScrollRequest { filter, limit: 10_000, ..scroll_all() };
    fixture.service.scroll("c", request, READ).await.unwrap().points.len()
}

#[track_caller]
fn check_refused(result: Result<WriteAck, AdminError>, want: &str) {
    assert!(
        matches!(&result, Err(AdminError::Engine(EngineError::ShardFull { why })) if why.contains(want)),
        "{result:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_field_index_refuses_writes_until_values_are_deleted() {
    let fixture = small(usize::MAX).await;
    index(&fixture, keyword()).await.unwrap();
    write(&fixture, points(0..200)).await.unwrap();
    write(&fixture, points(200..300)).await.unwrap();
    check_refused(write(&fixture, points(300..301)).await, "the index of the field `url`");
    let fixture = fixture.reopen().await;
    let set = PointOp::SetPayload { select: by_ids(&[0]), payload: payload(json!({"url": "a"})), key: None };
    check_refused(write(&fixture, set).await, "`url`");
    assert_eq!(count(&fixture, Match::Keyword(text(299))).await, 1);
    write(&fixture, PointOp::ClearPayload { select: by_ids(&(0..50).collect::<Vec<_>>()) }).await.unwrap();
    write(&fixture, PointOp::Delete { select: by_ids(&(50..100).collect::<Vec<_>>()) }).await.unwrap();
    write(&fixture, points(300..301)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_index_that_one_command_would_overflow_is_abandoned_also_at_a_restart() {
    let fixture = small(usize::MAX).await;
    index(&fixture, FieldIndexKind::Text(TextParams::default())).await.unwrap();
    write(&fixture, points(0..100)).await.unwrap();
    let words: Vec<String> = (0..400).map(|number| format!("Word{number}")).collect();
    let (select, many) = (PointSelector::Filter(Filter::default()), payload(json!({"url": words.join(" ")})));
    write(&fixture, PointOp::SetPayload { select, payload: many, key: None }).await.unwrap();
    let crashed = fixture.crashed().await;
    let fixture = fixture.reopen().await;
    // The copy has the usual limits.
    write(&crashed, points(100..101)).await.unwrap();
    check_refused(write(&fixture, points(100..101)).await, "`url`");
    for one in [&crashed, &fixture] {
        assert_eq!(count(one, Match::Text("word399".to_owned())).await, 100, "the tokenizer is that of the index");
    }
    let request = FacetRequest { key: "url".parse().unwrap(), filter: None, limit: 1 };
    let refused = fixture.service.facet("c", request, false, READ).await.unwrap_err();
    assert!(format!("{refused:?}").contains("size limit"), "{refused:?}");
    fixture.service.delete_field_index("c", "url".parse().unwrap(), WAIT).await.unwrap();
    write(&fixture, points(100..101)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_index_over_too_many_stored_values_is_refused_and_the_earlier_one_stays() {
    let fixture = small(usize::MAX).await;
    write(&fixture, points(0..300)).await.unwrap();
    for earlier in [None, Some(FieldIndexKind::Float)] {
        if let Some(kind) = earlier.clone() {
            index(&fixture, kind).await.unwrap();
        }
        check_refused(index(&fixture, keyword()).await, "no index of the field `url` was created");
        let indexes = fixture.service.collection_report("c").await.unwrap().config.field_indexes;
        assert_eq!(indexes.into_values().next().map(|schema| schema.kind), earlier);
        write(&fixture, points(300..301)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn too_many_points_or_text_ids_are_refused() {
    let fixture = small(10).await;
    write(&fixture, points(0..10)).await.unwrap();
    check_refused(write(&fixture, points(10..11)).await, "points");
    write(&fixture, PointOp::Delete { select: by_ids(&[0]) }).await.unwrap();
    write(&fixture, points(10..11)).await.unwrap();

    let fixture = small(usize::MAX).await;
    let named = |number| point(PointId::from_text(&text(number)).unwrap(), 0);
    write(&fixture, upsert((0..300).map(named).collect())).await.unwrap();
    check_refused(write(&fixture, upsert(vec![named(300)])).await, "text IDs");
}

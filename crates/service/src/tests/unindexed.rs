//! Tests of the report of fields that are filtered without an index.

use std::sync::Arc;

use quiver_engine::unindexed::POINTS_MIN;
use quiver_model::field_index::{FieldIndexKind, FieldIndexSchema, KeywordParams, PlacementParams};
use quiver_model::filter::{FieldCondition, Match, Predicate};
use quiver_model::{Condition, Filter, Metric, NamedVectors, Payload, Point, PointId};

use super::{Fixture, READ, WAIT};
use crate::{Caller, CollectionMode, CollectionRights, Need, Rights, Tenant};

fn filter() -> Filter {
    let rome = Predicate::Match(Match::Keyword("Rome".to_owned()));
    let city = FieldCondition { key: "city".parse().unwrap(), predicates: vec![rome] };
    Filter { must: vec![Condition::Field(city)], ..Filter::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn fields_filtered_without_an_index_are_reported_until_they_have_one() {
    let fixture = Fixture::with(1, 2, Metric::Dot).await;
    let service = &fixture.service;
    let point = |id| Point { id: PointId::Num(id), vectors: NamedVectors::new(), payload: Payload::default() };
    fixture.upsert((1..POINTS_MIN).map(point).collect()).await;
    service.count("c", Some(filter()), READ).await.unwrap();
    assert_eq!(service.unindexed_fields().unwrap(), [], "small enough");

    fixture.upsert(vec![point(POINTS_MIN)]).await;
    for _ in 0..2 {
        service.count("c", Some(filter()), READ).await.unwrap();
    }
    let told = service.unindexed_fields().unwrap();
    assert_eq!(told.len(), 1);
    assert_eq!((told[0].collection.as_str(), told[0].key.to_string()), ("c", "city".to_owned()));
    assert_eq!(told[0].kinds, ["keyword"]);
    service.forget_unindexed_fields().unwrap();
    assert_eq!(service.unindexed_fields().unwrap(), []);

    service.count("c", Some(filter()), READ).await.unwrap();
    let kind = FieldIndexKind::Keyword(KeywordParams::default());
    let schema = FieldIndexSchema { kind, is_object: false, placement: PlacementParams::default() };
    assert_eq!(service.unindexed_fields().unwrap().len(), 1);
    service.create_field_index("c", "city".parse().unwrap(), schema, WAIT).await.unwrap();
    assert_eq!(service.unindexed_fields().unwrap(), []);

    // A tenant's reads are filtered by its own field.
    let tenant = Tenant::new(vec![("team".parse().unwrap(), "a".into())]).map(Arc::new);
    let rights = CollectionRights { collection: "c".to_owned(), mode: CollectionMode::Read, tenant };
    let caller = Caller::new(Rights::Collections([rights].into()), Need::ReadPoints, None).unwrap();
    assert_eq!(service.for_caller(caller).await.unwrap().count("c", Some(filter()), READ).await.unwrap(), 0);
    let told = service.unindexed_fields().unwrap();
    assert_eq!(told.iter().map(|field| field.key.to_string()).collect::<Vec<_>>(), ["team"]);
}

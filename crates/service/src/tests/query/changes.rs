//! Tests of points that change while they are searched.

use std::sync::Arc;

use quiver_core::index::Stop;
use quiver_engine::Error;
use quiver_engine::fan_out::{FanOutRead, FetchedPoints, MergeContext, Merged, PartOf};
use quiver_engine::merge::Page;
use quiver_engine::query::groups::{GroupFieldsRead, KeysRead};
use quiver_engine::query::reads::{LevelRead, PlainRead};
use quiver_engine::query::result_fields::{ResultFields, ResultFieldsRead};
use quiver_engine::read::Scroll;
use quiver_model::query::{GroupId, ScrollRequest};
use quiver_shard::ReadError;
use tokio::runtime::Handle;

use super::*;
use crate::Tenant;

/// A read during which points change: it has found them, and has yet to read their payloads.
struct Overtaken<R> {
    read: Arc<R>,
    change: Arc<dyn Fn() + Send + Sync>,
}

impl<R: FanOutRead> FanOutRead for Overtaken<R> {
    const WHAT: &'static str = R::WHAT;
    type PerShard = R::PerShard;
    type Merged = R::Merged;
    type Output = R::Output;

    fn of_tenant(self, _tenant: &Tenant) -> Result<Self, Error> {
        Ok(self)
    }

    fn per_shard(overtaken: &Arc<Self>, count: usize) -> Vec<Arc<R::PerShard>> {
        R::per_shard(&overtaken.read, count)
    }

    fn merge(&self, parts: Vec<PartOf<R>>, context: &MergeContext) -> Result<Merged<R::Merged>, Error> {
        (self.change)();
        self.read.merge(parts, context)
    }

    fn finish(&self, merged: R::Merged, found: FetchedPoints, stop: &Stop) -> Result<R::Output, ReadError> {
        self.read.finish(merged, found, stop)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn points_that_no_longer_pass_the_filter_are_not_shown() {
    const PAGE: Page = Page { offset: 0, limit: 10 };
    let of = |id: u64, n: u64| point(id, &[("", dense([id as f32, 0.0]))], json!({"n": n}));
    for shard_number in SHARD_NUMBERS {
        let fixture = Arc::new(Fixture::new(shard_number, Vec::new()).await);
        let (runtime, changed) = (Handle::current(), Arc::clone(&fixture));
        let change: Arc<dyn Fn() + Send + Sync> = Arc::new(move || runtime.block_on(changed.put("c", vec![of(2, 2)])));
        let begin = || fixture.put("c", (1..=3).map(|id| of(id, 1)).collect());
        let (service, filter) = (&fixture.service, must(is("n", 1)));
        let passed = Some(Arc::new(filter.clone()));
        let route = service.engine.route("c").await.unwrap();
        // The filter is asked of the whole payload.
        let (with_payload, with_vectors) = (PayloadSelector::Include(Vec::new()), VectorSelector::None);
        let fields = ResultFields { with_payload, with_vectors };

        begin().await;
        let level = service.engine.resolved(&route, upwards().among(filter.clone()), READ).await.unwrap();
        let level = Arc::new(LevelRead::new(level.core, PAGE.needed()));
        let read = Arc::new(PlainRead { level, page: PAGE, fields: fields.clone(), has_ids_once: false });
        let read = Overtaken { read, change: Arc::clone(&change) };
        assert_eq!(shown(&service.engine.gather_one(&route, read, READ).await.unwrap()), [(3, 3.0), (1, 1.0)]);

        begin().await;
        let root = upwards().over([upwards().among(filter.clone()), downwards().among(filter.clone())]);
        let level = service.engine.resolved(&route, root, READ).await.unwrap();
        let hits = service.engine.run_level(&route, &level, PAGE, READ).await.unwrap();
        assert_eq!(hits.len(), 3);
        let vectors_only = ResultFields { with_payload: PayloadSelector::None, with_vectors: VectorSelector::All };
        for fields in [fields.clone(), vectors_only] {
            begin().await;
            let read = Arc::new(ResultFieldsRead { hits: hits.clone(), filter: level.passed().unwrap(), fields });
            let read = Overtaken { read, change: Arc::clone(&change) };
            assert_eq!(shown(&service.engine.gather_one(&route, read, READ).await.unwrap()), [(3, 3.0), (1, 1.0)]);
        }

        begin().await;
        let path = "n".parse().unwrap();
        let read = Arc::new(KeysRead { hits: hits.clone(), filter: passed.clone(), path });
        let keyed =
            service.engine.gather_one(&route, Overtaken { read, change: Arc::clone(&change) }, READ).await.unwrap();
        let groups: Vec<_> = keyed.into_iter().map(|(hit, groups)| (num(hit.id), groups)).collect();
        assert_eq!(groups, [(3, vec![GroupId::Unsigned(1)]), (1, vec![GroupId::Unsigned(1)])]);

        begin().await;
        let second = hits.iter().filter(|hit| num(hit.id.clone()) == 2).cloned().collect();
        let groups = vec![(GroupId::Unsigned(7), second), (GroupId::Unsigned(8), hits)];
        let read = Arc::new(GroupFieldsRead { groups, filter: passed, fields });
        let groups =
            service.engine.gather_one(&route, Overtaken { read, change: Arc::clone(&change) }, READ).await.unwrap();
        let groups: Vec<_> = groups.iter().map(|(id, hits)| (id.clone(), shown(hits))).collect();
        assert_eq!(groups, [(GroupId::Unsigned(8), vec![(3, 3.0), (1, 1.0)])]);

        begin().await;
        let request = ScrollRequest {
            offset: None,
            limit: PAGE.limit,
            filter: Some(filter),
            order_by: None,
            with_payload: PayloadSelector::All,
            with_vectors: VectorSelector::None,
        };
        let read = Arc::new(Scroll::new(request));
        let page = service.engine.gather_one(&route, Overtaken { read, change }, READ).await.unwrap();
        assert_eq!(page.points.iter().map(|record| num(record.id.clone())).collect::<Vec<_>>(), [1, 3]);
    }
}

//! Tests of groups and distance matrices.

use quiver_model::collection::{CollectionConfigDiff, StrictModeConfig};
use quiver_model::query::{
    Direction, Fusion, Group, GroupId, GroupsRequest, LookupFrom, MatrixRequest, Mmr, OrderBy, WithLookup,
};

use super::*;
use crate::tests::{WAIT, upsert};
use crate::with_trace;

/// Points 1 to 9 of [`line`], in groups by `k` or in none.
fn members() -> Vec<Point> {
    let ks = [
        json!("a"),
        json!("b"),
        json!(["a", "b"]),
        json!(7),
        json!(true),
        json!(null),
        json!({}),
        json!([7, "c", "c"]),
        json!(1.5),
    ];
    let mut points = line(9);
    for (point, k) in points.iter_mut().zip(ks) {
        point.payload.0.insert("k".to_owned(), k);
        point.vectors.insert("e".to_owned(), point.vectors[""].clone());
    }
    points[6].payload.0.remove("k");
    points
}

fn by(root: QueryLevel, group_by: &str, group_size: usize) -> GroupsRequest {
    GroupsRequest {
        root,
        group_by: group_by.parse().unwrap(),
        group_size,
        with_payload: PayloadSelector::None,
        with_vectors: VectorSelector::None,
        with_lookup: None,
    }
}

fn text(text: &str) -> GroupId {
    GroupId::Text(text.to_owned())
}

fn number(number: u64) -> GroupId {
    GroupId::Unsigned(number)
}

fn members_of(groups: &[Group]) -> Vec<(GroupId, Vec<u64>)> {
    groups.iter().map(|group| (group.id.clone(), group.hits.iter().map(|hit| num(hit.id.clone())).collect())).collect()
}

impl Fixture {
    async fn groups(&self, request: GroupsRequest) -> Vec<(GroupId, Vec<u64>)> {
        members_of(&self.service.query_groups("c", request, READ).await.unwrap())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_are_ordered_by_their_best_hits_on_any_number_of_shards() {
    for shard_number in SHARD_NUMBERS {
        let fixture = Fixture::new(shard_number, members()).await;
        let down =
            vec![(number(7), vec![8, 4]), (text("c"), vec![8]), (text("a"), vec![3, 1]), (text("b"), vec![3, 2])];
        assert_eq!(fixture.groups(by(upwards(), "k", 2)).await, down);
        // `k[]` takes the elements of arrays only.
        let arrays = [(number(7), vec![8]), (text("c"), vec![8]), (text("a"), vec![3]), (text("b"), vec![3])];
        assert_eq!(fixture.groups(by(upwards(), "k[]", 2)).await, arrays);
        let first_elements = [(number(7), vec![8]), (text("a"), vec![3])];
        assert_eq!(fixture.groups(by(upwards(), "k[0]", 2)).await, first_elements);
        assert_eq!(fixture.groups(by(upwards().limit(2), "k", 2)).await, down[..2]);
        let single: Vec<(GroupId, Vec<u64>)> = down.iter().map(|(id, hits)| (id.clone(), vec![hits[0]])).collect();
        assert_eq!(fixture.groups(by(upwards(), "k", 1)).await, single);
        // Where smaller is better the smallest come first; without a query, ids do.
        let up = [(text("a"), vec![1, 3]), (text("b"), vec![2, 3]), (number(7), vec![4, 8]), (text("c"), vec![8])];
        assert_eq!(fixture.groups(by(nearest(vector(dense([0.0, 0.0]))).using("e"), "k", 2)).await, up);
        assert_eq!(fixture.groups(by(level(Ranking::ById), "k", 2)).await, up);
        let order =
            |direction| level(Ranking::OrderBy(OrderBy { key: "n".parse().unwrap(), direction, start_from: None }));
        assert_eq!(fixture.groups(by(order(Direction::Desc), "k", 2)).await, down);
        assert_eq!(fixture.groups(by(order(Direction::Asc), "k", 2)).await, up);
        // Filters and thresholds apply before grouping.
        let few = upwards().among(must(has_id([1, 2, 3, 7]))).above(1.0);
        assert_eq!(fixture.groups(by(few, "k", 2)).await, [(text("a"), vec![3]), (text("b"), vec![3, 2])]);
        assert!(fixture.groups(by(upwards(), "absent", 2)).await.is_empty());
        let by_point = by(nearest(by_id(8)).limit(1), "k", 3);
        assert_eq!(fixture.groups(by_point).await, [(number(7), vec![4])]);
        let mut sampled = fixture.groups(by(level(Ranking::Sample), "k", 9)).await;
        sampled.sort();
        sampled.iter_mut().for_each(|(_, hits)| hits.sort_unstable());
        let every = [(number(7), vec![4, 8]), (text("a"), vec![1, 3]), (text("b"), vec![2, 3]), (text("c"), vec![8])];
        assert_eq!(sampled, every);
        let mmr =
            Ranking::Mmr { target: vector(dense([1.0, 0.0])), mmr: Mmr { diversity: 0.5, candidates_limit: None } };
        let diverse = fixture.groups(by(level(mmr), "k", 9)).await;
        assert_eq!(diverse.len(), 4, "{diverse:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn grouped_prefetches_are_not_cut_at_their_limits() {
    for shard_number in SHARD_NUMBERS {
        let fixture = Fixture::new(shard_number, members()).await;
        let want = [(number(7), vec![8, 4]), (text("c"), vec![8]), (text("a"), vec![3, 1]), (text("b"), vec![3, 2])];
        let fused = level(Ranking::Fusion(Fusion::Rrf { k: 2, weights: None })).over([upwards().limit(1)]);
        assert_eq!(fixture.groups(by(fused, "k", 2)).await, want);
        let rescored = upwards().over([downwards().limit(1).over([downwards().limit(1)])]);
        assert_eq!(fixture.groups(by(rescored.clone(), "k", 2)).await, want);
        assert_eq!(fixture.groups(by(rescored.limit(1), "k", 1)).await, [(number(7), vec![8])]);
    }
}

/// It compares each of them with all picked ones.
#[tokio::test(flavor = "multi_thread")]
async fn a_grouped_prefetch_picks_diverse_hits_among_1_000() {
    let fixture = Fixture::new(1, Vec::new()).await;
    fixture.service.write("c", upsert(line(1_100)), WAIT).await.unwrap();
    let mmr = |candidates_limit| {
        let mmr = Mmr { diversity: 0.5, candidates_limit };
        level(Ranking::Mmr { target: vector(dense([1.0, 0.0])), mmr })
    };
    for prefetch in [mmr(None), mmr(Some(1_100))] {
        let fused = level(Ranking::Fusion(Fusion::Rrf { k: 2, weights: None })).limit(2_000).over([prefetch]);
        assert_eq!(fixture.groups(by(fused, "n", 1)).await.len(), 1_000);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_are_filled_with_hits_far_down_the_ranking() {
    for shard_number in SHARD_NUMBERS {
        let mut points = line(600);
        for point in &mut points {
            let id = num(point.id.clone());
            point.payload.0.insert("far".to_owned(), json!(format!("g{}", id % 200)));
            point.payload.0.insert("near".to_owned(), json!(id / 100));
            point.payload.0.insert("big".to_owned(), json!(u64::MAX - id % 200));
        }
        let fixture = Fixture::new(shard_number, points).await;
        // The best 200 are all of different groups.
        let far = fixture.groups(by(upwards().limit(2), "far", 4)).await;
        assert_eq!(far, [(text("g0"), vec![600, 400, 200]), (text("g199"), vec![599, 399, 199])]);
        let big = fixture.groups(by(upwards().limit(1), "big", 3)).await;
        assert_eq!(big, [(number(u64::MAX), vec![600, 400, 200])]);
        // The best 100 but one are of one group.
        let near = fixture.groups(by(upwards().limit(4), "near", 2)).await;
        let want = [(6, vec![600]), (5, vec![599, 598]), (4, vec![499, 498]), (3, vec![399, 398])];
        assert_eq!(near, want.map(|(id, hits)| (number(id), hits)));
        // The `should` clauses of the query's own filter do not widen the filter that fills a group.
        let either = Filter { should: vec![is("n", 600), has_id(1..=200)], ..Filter::default() };
        let own = by(upwards().limit(1).among(either), "far", 3);
        assert_eq!(fixture.groups(own).await, [(text("g0"), vec![600, 200])]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn not_every_hit_is_read_to_find_rare_groups() {
    for shard_number in [1, 3] {
        let fixture = Fixture::new(shard_number, Vec::new()).await;
        let mut points = line(20_000);
        for point in &mut points {
            let k = match num(point.id.clone()) {
                1..=3 => json!(7),
                4..=9 => json!(["a", "b"]),
                _ => json!("a"),
            };
            point.payload.0.insert("k".to_owned(), k);
            point.payload.0.insert("n".to_owned(), json!(if num(point.id.clone()) < 4 { 7 } else { 8 }));
        }
        fixture.service.write("c", upsert(points), WAIT).await.unwrap();
        let (groups, trace) = with_trace(fixture.groups(by(upwards(), "k", 2))).await;
        assert_eq!(groups, [(text("a"), vec![20_000, 19_999]), (text("b"), vec![9, 8]), (number(7), vec![3, 2])]);
        let limits: Vec<Option<usize>> = trace.plan.stages.iter().map(|stage| stage.outline.limit).collect();
        assert!(limits.iter().all(|limit| *limit < Some(10_000)), "{limits:?}");
        // This field has an index.
        let (groups, trace) = with_trace(fixture.groups(by(upwards(), "n", 2))).await;
        assert_eq!(groups, [(number(8), vec![20_000, 19_999]), (number(7), vec![3, 2])]);
        let limits: Vec<Option<usize>> = trace.plan.stages.iter().map(|stage| stage.outline.limit).collect();
        assert!(limits.iter().all(|limit| *limit < Some(100)), "{limits:?}");
    }
}

/// Each read prepares the query's filter, which may be long.
#[tokio::test(flavor = "multi_thread")]
async fn the_groups_of_thousands_of_hits_are_read_at_once() {
    for shard_number in [1, 3] {
        let fixture = Fixture::new(shard_number, Vec::new()).await;
        fixture.service.write("c", upsert(line(3_000)), WAIT).await.unwrap();
        let fused = level(Ranking::Fusion(Fusion::Rrf { k: 2, weights: None })).limit(1).over([upwards()]);
        let (groups, trace) = with_trace(fixture.groups(by(fused, "n", 1))).await;
        assert_eq!(groups, [(number(3_000), vec![3_000])]);
        let reads = trace.plan.stages.iter().filter(|stage| stage.what == "grouping");
        assert_eq!(reads.count(), 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn grouped_hits_have_the_selected_fields_and_groups_their_lookup() {
    for shard_number in SHARD_NUMBERS {
        let fixture = Fixture::new(shard_number, members()).await;
        fixture.create("other", 2).await;
        let known = "00000000-0000-0000-0000-00000000000a";
        let mut other = vec![point(7, &[("", dense([1.0, 2.0]))], json!({"name": "seven"}))];
        other.push(Point { id: PointId::from_text(known).unwrap(), ..point(0, &[], json!({"name": "text"})) });
        fixture.put("other", other).await;
        let mut uuid = line(10).remove(9);
        uuid.payload.0.insert("k".to_owned(), json!(known));
        fixture.put("c", vec![uuid]).await;

        let lookup = WithLookup {
            collection: "other".to_owned(),
            with_payload: PayloadSelector::All,
            with_vectors: VectorSelector::None,
        };
        let request = GroupsRequest {
            with_payload: PayloadSelector::Include(vec!["n".parse().unwrap()]),
            with_vectors: VectorSelector::Names(vec!["".to_owned()]),
            with_lookup: Some(lookup.clone()),
            ..by(upwards().limit(3), "k", 1)
        };
        let groups = fixture.service.query_groups("c", request.clone(), READ).await.unwrap();
        assert_eq!(members_of(&groups), [(text(known), vec![10]), (number(7), vec![8]), (text("c"), vec![8])]);
        let hit = &groups[1].hits[0];
        assert_eq!(
            (hit.score, hit.payload.clone().unwrap().into_parsed().0),
            (8.0, json!({"n": 8}).as_object().unwrap().clone())
        );
        assert_eq!(hit.vectors, Some([(String::new(), dense([8.0, 0.0]))].into()));
        let name = |group: &Group| {
            let record = group.lookup.as_ref()?;
            assert!(record.vectors.is_none());
            Some(record.payload.as_ref().unwrap().parsed().0["name"].as_str().unwrap().to_owned())
        };
        let names: Vec<Option<String>> = groups.iter().map(name).collect();
        assert_eq!(names, [Some("text".to_owned()), Some("seven".to_owned()), None]);
        let unknown = WithLookup { collection: "nope".to_owned(), ..lookup };
        let failure =
            fixture.service.query_groups("c", GroupsRequest { with_lookup: Some(unknown), ..request }, READ).await;
        assert!(matches!(&failure, Err(EngineError::LookupNotFound { name }) if name == "nope"), "{failure:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn points_looked_up_in_another_collection_take_its_tokens() {
    let fixture = Fixture::new(1, line(2)).await;
    fixture.create("other", 1).await;
    fixture.put("other", line(2)).await;
    // A new limit has all of its tokens.
    let allow = async |tokens: u64| {
        let limits =
            StrictModeConfig { enabled: Some(true), read_rate_limit: Some(tokens), ..StrictModeConfig::default() };
        let diff = CollectionConfigDiff { strict_mode: Some(limits), ..CollectionConfigDiff::default() };
        fixture.service.update_collection("other", diff, None, None).await.unwrap();
    };
    let from = LookupFrom { collection: "other".to_owned(), vector: None, shard_keys: None };
    let leaf = |id: u64| QueryLevel { lookup_from: Some(from.clone()), ..nearest(by_id(id)) };
    let fused = || level(Ranking::Fusion(Fusion::Rrf { k: 2, weights: None })).over([leaf(1), leaf(2)]);
    let lookup = WithLookup {
        collection: "other".to_owned(),
        with_payload: PayloadSelector::All,
        with_vectors: VectorSelector::None,
    };
    let grouped = GroupsRequest { with_lookup: Some(lookup), ..by(upwards(), "n", 1) };
    let groups = async || fixture.service.query_groups("c", grouped.clone(), READ).await;

    allow(1).await;
    assert!(matches!(fixture.failure(fused()).await, EngineError::RateExceeded(_)), "two points");
    assert!(matches!(groups().await, Err(EngineError::RateExceeded(_))), "two groups");
    allow(2).await;
    fixture.run(fused()).await;
    assert!(matches!(groups().await, Err(EngineError::RateExceeded(_))), "the tokens are gone");
}

fn matrix(sample: usize, limit: usize, using: &str) -> MatrixRequest {
    MatrixRequest { sample, limit, filter: None, using: using.to_owned() }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_matrix_has_the_nearest_others_of_each_sampled_point() {
    for shard_number in SHARD_NUMBERS {
        let at = |(id, x): (u64, f32)| {
            let entries = [(id as u32 / 2, x)];
            point(id, &[("e", dense([x, 0.0])), ("d", dense([x, 0.0])), ("s", sparse(&entries))], json!({"n": id}))
        };
        let mut points: Vec<Point> = [(1, 0.0), (2, 1.0), (3, 3.0), (4, 7.0)].into_iter().map(at).collect();
        points.push(point(5, &[], json!({"n": 5})));
        let fixture = Fixture::new(shard_number, points).await;
        let run = async |request| {
            let matrix = fixture.service.matrix("c", request, READ).await.unwrap();
            (matrix.ids.into_iter().map(num).collect::<Vec<_>>(), matrix.rows)
        };
        // Distances as shown, the smaller first; points without the vector are not sampled.
        let rows = vec![
            vec![(1, 1.0), (2, 3.0)],
            vec![(0, 1.0), (2, 2.0)],
            vec![(1, 2.0), (0, 3.0)],
            vec![(2, 4.0), (1, 6.0)],
        ];
        assert_eq!(run(matrix(10, 2, "e")).await, (vec![1, 2, 3, 4], rows));
        // Dot products, the larger first; equal ones by the larger id.
        let (_, rows) = run(matrix(10, 9, "d")).await;
        assert_eq!(rows[0], [(3, 0.0), (2, 0.0), (1, 0.0)]);
        assert_eq!(rows[2], [(3, 21.0), (1, 3.0), (0, 0.0)]);
        // Sparse vectors without a common index do not find each other.
        assert_eq!(run(matrix(10, 9, "s")).await.1, [vec![], vec![(2, 3.0)], vec![(1, 3.0)], vec![]]);
        let few = MatrixRequest { filter: Some(must(has_id([2, 4, 5]))), ..matrix(10, 9, "e") };
        assert_eq!(run(few).await, (vec![2, 4], vec![vec![(1, 6.0)], vec![(0, 6.0)]]));
        let (ids, rows) = run(matrix(2, 9, "e")).await;
        assert!(ids.len() == 2 && ids[0] < ids[1] && rows.iter().all(|row| row.len() == 1), "{ids:?} {rows:?}");
        let lone = MatrixRequest { filter: Some(must(has_id([2, 5]))), ..matrix(10, 9, "e") };
        assert_eq!(run(lone).await, (vec![], vec![]));
        let unknown = fixture.service.matrix("c", matrix(2, 2, "zz"), READ).await;
        assert!(matches!(&unknown, Err(EngineError::VectorNameUnknown { name }) if name == "zz"), "{unknown:?}");
    }
}

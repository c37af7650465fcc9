//! Copies points from some shards to others while they change, and compares the result with a model without shards.

use quiver_model::ids::{ShardId, SlotRange};
use quiver_model::{Point, PointId, PointOp, PointSelector};
use quiver_storage::PointDb;

use super::*;
use crate::tests::{DB, Reference, Rng, check_equal, settings};

struct TestShard {
    id: ShardId,
    range: SlotRange,
    shard: Shard,
    index: u64,
}

impl TestShard {
    fn propose(&mut self, command: &[u8]) -> Outcome {
        self.index += 1;
        let entry = Entry { index: self.index, command: Some(command) };
        self.shard.apply(&[entry], &self.index.to_be_bytes()).unwrap().remove(0)
    }

    fn attach(&mut self, from: &TestShard, claim: u64, round: u32, (token, after): (u64, Option<u64>)) -> Outcome {
        let (source, share) = (from.id, from.range);
        let attach = CopyCommand::Attach { source, share, claim, round, token, after };
        self.propose(&encode_copy_command(&attach))
    }
}

struct Cluster {
    dir: tempfile::TempDir,
    db: PointDb,
    parents: Vec<TestShard>,
    children: Vec<TestShard>,
    expected: Reference,
}

impl Cluster {
    fn new(from: u32, to: u32) -> Cluster {
        let dir = tempfile::tempdir().unwrap();
        let db = PointDb::open(&dir.path().join("kvdb"), &DB).unwrap();
        let parts = |first: u64, count: u32| {
            let part = |number: u32| {
                let id = ShardId(first + u64::from(number));
                let shard = Shard::open(db.shard(id), settings(&dir.path().join(id.to_string()), true)).unwrap();
                TestShard { id, range: SlotRange { number, count }, shard, index: 0 }
            };
            (0..count).map(part).collect()
        };
        let (parents, children) = (parts(1, from), parts(100, to));
        Cluster { dir, db, parents, children, expected: Reference::default() }
    }

    /// Writes like the service: to every parent, or to the children if the parent refuses.
    fn write(&mut self, op: &PointOp) {
        self.expected.apply(op);
        for parent in &mut self.parents {
            let range = parent.range;
            let Some(part) = op.clone().part(|id| range.owns(id)) else { continue };
            let command = encode_command(&part);
            if parent.propose(&command).refused == Some(Refused::Fenced) {
                let ranges: Vec<SlotRange> = self.children.iter().map(|child| child.range).collect();
                for (number, command) in rerouted(&command, range, &ranges, &Default::default()).unwrap() {
                    assert_eq!(self.children[number].propose(&command).refused, None);
                }
            }
        }
    }
}

/// The spans in which a parent is copied. Every child gets its points of each.
fn spans(parent: &Shard, size: usize) -> Vec<(Option<PointId>, Option<PointId>, Vec<PointId>)> {
    let ids = parent.all_ids();
    let chunks: Vec<&[PointId]> = if ids.is_empty() { vec![&[]] } else { ids.chunks(size).collect() };
    let last = chunks.len() - 1;
    let ends = |at: usize| chunks[at].last().cloned();
    let span = |at: usize| {
        let after = at.checked_sub(1).and_then(ends);
        (after, ends(at).filter(|_| at < last), chunks[at].to_vec())
    };
    (0..chunks.len()).map(span).collect()
}

fn points_of(child: &TestShard, points: &[Point]) -> Vec<crate::StoredPoint> {
    points.iter().filter(|point| child.range.owns(&point.id)).map(|point| point.clone().into()).collect()
}

fn copy_to_children(
    cluster: &mut Cluster,
    parent: usize,
    token: u64,
    copy_batch: &dyn Fn(&TestShard) -> CopyBatch,
) -> Vec<Option<Refused>> {
    let Cluster { parents, children, .. } = cluster;
    let from = &parents[parent];
    let overlapping = children.iter_mut().filter(|child| child.range.overlaps(&from.range));
    overlapping
        .map(|child| {
            let copy_batch = copy_batch(child);
            child.propose(&encode_copy_batch(from.id, token, &copy_batch)).refused
        })
        .collect()
}

fn attach(cluster: &mut Cluster, parent: usize, claim: u64, token: u64) {
    let Cluster { parents, children, .. } = cluster;
    let from = &parents[parent];
    for child in children.iter_mut().filter(|child| child.range.overlaps(&from.range)) {
        assert_eq!(child.attach(from, claim, 1, (token, None)).refused, None);
    }
}

fn copy_changes(cluster: &mut Cluster, parent: usize, token: u64, watcher: u64) {
    let shard = &cluster.parents[parent].shard;
    let changed = shard.take_changed(watcher).unwrap();
    let (points, gone) = shard.read_points(&changed).unwrap();
    let gone_of = |child: &TestShard| gone.iter().filter(|id| child.range.owns(id)).cloned().collect();
    copy_to_children(cluster, parent, token, &|child| CopyBatch::Changes(points_of(child, &points), gone_of(child)));
}

/// Reshards with a first copy that is abandoned, whose delayed entries arrive during the second one.
fn reshard(seed: u64, from: u32, to: u32) {
    let mut rng = Rng(seed * 2 + 1);
    let mut cluster = Cluster::new(from, to);
    for _ in 0..40 {
        cluster.write(&rng.op());
    }
    let mut delayed: Vec<(usize, usize, Vec<u8>)> = Vec::new();
    let (first_token, token) = (7, 8);
    for parent in 0..cluster.parents.len() {
        attach(&mut cluster, parent, 1, first_token);
        for (after, upto, ids) in spans(&cluster.parents[parent].shard, 3) {
            let (points, _) = cluster.parents[parent].shard.read_points(&ids).unwrap();
            for (number, child) in cluster.children.iter_mut().enumerate() {
                let copy_batch =
                    CopyBatch::Span { after: after.clone(), upto: upto.clone(), points: points_of(child, &points) };
                let command = encode_copy_batch(cluster.parents[parent].id, first_token, &copy_batch);
                match rng.below(3) {
                    0 => delayed.push((parent, number, command)),
                    _ => _ = child.propose(&command),
                }
            }
        }
    }
    for _ in 0..10 {
        cluster.write(&rng.op());
    }
    let mut watchers = Vec::new();
    for parent in 0..cluster.parents.len() {
        watchers.push(cluster.parents[parent].shard.watch());
        attach(&mut cluster, parent, 2, token);
        for (after, upto, ids) in spans(&cluster.parents[parent].shard, 4) {
            if rng.below(2) == 0 {
                cluster.write(&rng.op());
            }
            let (points, _) = cluster.parents[parent].shard.read_points(&ids).unwrap();
            let refused = copy_to_children(&mut cluster, parent, token, &|child| CopyBatch::Span {
                after: after.clone(),
                upto: upto.clone(),
                points: points_of(child, &points),
            });
            assert!(refused.iter().all(Option::is_none));
            for (_, number, command) in delayed.extract_if(.., |(of, ..)| *of == parent) {
                let changed = cluster.children[number].propose(&command).changed;
                assert_eq!(changed, 0, "an entry with an old token has no effect");
            }
        }
    }
    for _ in 0..10 {
        cluster.write(&rng.op());
        let parent = rng.below(u64::from(from)) as usize;
        copy_changes(&mut cluster, parent, token, watchers[parent]);
    }
    for (parent, watcher) in watchers.into_iter().enumerate() {
        let fence = CopyCommand::Fence(Fence { resharding: 5, round: 1 });
        cluster.parents[parent].propose(&encode_copy_command(&fence));
        copy_changes(&mut cluster, parent, token, watcher);
        copy_to_children(&mut cluster, parent, token, &|_| CopyBatch::Seal);
        let after = copy_to_children(&mut cluster, parent, token, &|_| CopyBatch::Changes(Vec::new(), Vec::new()));
        assert!(after.iter().all(|refused| *refused == Some(Refused::Superseded)), "it is sealed");
    }
    for _ in 0..10 {
        cluster.write(&rng.op());
    }
    check(&cluster, &mut rng);
    // As after a crash of every node.
    let Cluster { dir, db, parents, children, expected } = cluster;
    let saved: Vec<(ShardId, SlotRange, u64)> =
        parents.iter().chain(&children).map(|part| (part.id, part.range, part.index)).collect();
    let states: Vec<Option<Fence>> = parents.iter().map(|part| part.shard.fenced()).collect();
    drop((parents, children));
    let db = crate::tests::reopen(db, dir.path());
    let mut parts = saved.into_iter().map(|(id, range, index)| {
        let shard = Shard::open(db.shard(id), settings(&dir.path().join(id.to_string()), true)).unwrap();
        TestShard { id, range, shard, index }
    });
    let parents: Vec<TestShard> = parts.by_ref().take(from as usize).collect();
    assert_eq!(parents.iter().map(|part| part.shard.fenced()).collect::<Vec<_>>(), states);
    let children: Vec<TestShard> = parts.collect();
    let mut cluster = Cluster { dir, db, parents, children, expected };
    for _ in 0..10 {
        cluster.write(&rng.op());
    }
    check(&cluster, &mut rng);
}

fn check(cluster: &Cluster, rng: &mut Rng) {
    for child in &cluster.children {
        let own = cluster.expected.0.iter().filter(|(id, _)| child.range.owns(id));
        let own = Reference(own.map(|(id, point)| (id.clone(), point.clone())).collect());
        child.shard.validate().unwrap();
        check_equal(&child.shard, &own, rng);
    }
}

#[test]
fn resharding_copies_all_points_and_changes() {
    for seed in 1..=6 {
        for (from, to) in [(1, 2), (2, 1), (2, 3), (3, 2)] {
            reshard(seed, from, to);
        }
    }
}

#[test]
fn a_fence_is_only_changed_by_later_commands() {
    let mut cluster = Cluster::new(1, 1);
    let parent = &mut cluster.parents[0];
    let fenced = |resharding, round| Fence { resharding, round };
    let mut apply = |command: CopyCommand| {
        parent.propose(&encode_copy_command(&command));
        parent.shard.fenced()
    };
    assert_eq!(apply(CopyCommand::Fence(fenced(5, 1))), Some(fenced(5, 1)));
    assert_eq!(apply(CopyCommand::Fence(fenced(5, 0))), Some(fenced(5, 1)), "an older command changes nothing");
    assert_eq!(apply(CopyCommand::Unfence(fenced(5, 0))), Some(fenced(5, 1)));
    assert_eq!(apply(CopyCommand::Unfence(fenced(4, 9))), Some(fenced(5, 1)));
    assert_eq!(apply(CopyCommand::Fence(fenced(6, 0))), Some(fenced(6, 0)));
    assert_eq!(apply(CopyCommand::Unfence(fenced(6, u32::MAX))), None);
    let delete = encode_command(&PointOp::Delete { select: PointSelector::Ids(vec![PointId::Num(1)]) });
    assert_eq!(parent.propose(&delete).refused, None);
}

#[test]
fn a_copier_is_only_replaced_by_a_later_one() {
    let mut cluster = Cluster::new(1, 1);
    let Cluster { parents, children, .. } = &mut cluster;
    let (parent, child) = (&parents[0], &mut children[0]);
    let refused = Some(Refused::Superseded);
    assert_eq!(child.attach(parent, 3, 0, (1, Some(9))).refused, refused, "there was no copier before");
    assert_eq!(child.attach(parent, 3, 0, (1, None)).refused, None);
    assert_eq!(child.attach(parent, 3, 0, (1, None)).refused, None, "a repetition changes nothing");
    assert_eq!(child.attach(parent, 3, 0, (2, Some(1))).refused, None);
    assert_eq!(child.attach(parent, 3, 0, (2, Some(1))).refused, None);
    assert_eq!(child.attach(parent, 3, 0, (3, Some(1))).refused, refused);
    assert_eq!(child.attach(parent, 3, 0, (1, None)).refused, refused, "a delayed command changes nothing");
    let seal = |token| encode_copy_batch(parent.id, token, &CopyBatch::Seal);
    assert_eq!(child.propose(&seal(1)).refused, refused);
    assert_eq!(child.propose(&seal(2)).refused, None);
    let changes = |token| encode_copy_batch(parent.id, token, &CopyBatch::Changes(Vec::new(), Vec::new()));
    assert_eq!(child.propose(&changes(2)).refused, refused);
    assert_eq!(child.attach(parent, 3, 1, (2, Some(2))).refused, None, "the next round copies more");
    assert_eq!(child.propose(&changes(2)).refused, None);
    assert_eq!(child.attach(parent, 3, 0, (2, Some(2))).refused, refused, "of an earlier round");
    assert_eq!(child.attach(parent, 2, 5, (4, None)).refused, refused, "of an earlier claim");
    assert_eq!(
        child.attach(parent, 4, 1, (4, Some(2))).refused,
        refused,
        "a new claim cannot continue an earlier copy"
    );
    assert_eq!(child.attach(parent, 4, 1, (4, None)).refused, None);
    assert_eq!(child.propose(&changes(2)).refused, refused);
}

#[test]
fn only_the_latest_watcher_gets_changes() {
    let mut cluster = Cluster::new(1, 1);
    let parent = &mut cluster.parents[0];
    let first = parent.shard.watch();
    let second = parent.shard.watch();
    let upsert = PointOp::Upsert {
        points: vec![Point { id: PointId::Num(3), vectors: Default::default(), payload: Default::default() }],
        mode: Default::default(),
        update_filter: None,
    };
    parent.propose(&encode_command(&upsert));
    assert_eq!(parent.shard.take_changed(first), None);
    assert_eq!(parent.shard.take_changed(second), Some(vec![PointId::Num(3)]));
    assert_eq!(parent.shard.take_changed(second), Some(Vec::new()));
    parent.shard.unwatch(first);
    assert_eq!(parent.shard.take_changed(second), Some(Vec::new()));
    parent.shard.unwatch(second);
    assert_eq!(parent.shard.take_changed(second), None);
}

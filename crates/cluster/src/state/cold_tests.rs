//! Tests of how the `meta` state makes shards cold, wakes them and forks them.

use quiver_model::Metric;
use quiver_model::collection::{CollectionName, ShardingMethod, VectorParams, VectorsConfig};

use super::*;
use crate::{Counts, MetaCommand, ReshardingCommand};

/// A state with one node, and the index of its last entry.
struct Log(MetaState, u64);

fn config(shard_number: u32, sharding_method: Option<ShardingMethod>) -> CollectionConfig {
    let vectors =
        VectorsConfig { is_single: true, by_name: [(String::new(), VectorParams::new(2, Metric::Dot))].into() };
    CollectionConfig { shard_number, sharding_method, ..CollectionConfig::new(vectors) }
}

fn image(at: i64) -> Image {
    let counts = Counts { points: 7, fields: vec![(1, 5)], ..Counts::default() };
    let name = ImageName { at: Timestamp(at), nonce: 0xab };
    Image { name, index: 9, size: 100, checksum: 0, settings: 0, is_indexed: true, counts }
}

fn key(number: u64) -> PartKey {
    Some(ShardKey::Number(number))
}

impl Log {
    /// The collection `c` has the shard keys 1 and 2, with two shards each.
    fn with_keys() -> Log {
        let mut log = Log(MetaState::default(), 0);
        log.apply(MetaCommand::Layout(LayoutCommand::Join { id: 1, address: "a".to_owned(), zone: None })).unwrap();
        log.create("c", config(2, Some(ShardingMethod::Custom)));
        [1, 2].into_iter().for_each(|number| _ = log.create_key(number).unwrap());
        log
    }

    fn apply(&mut self, command: MetaCommand) -> MetaOutcome {
        self.1 += 1;
        let outcome = self.0.apply(self.1, command);
        self.0.validate().unwrap();
        outcome
    }

    fn cold(&mut self, command: ColdCommand) -> Result<u64, ChangeError> {
        self.1 += 1;
        let outcome = self.0.apply_cold(self.1, command);
        self.0.validate().unwrap();
        outcome.map(|_| self.1)
    }

    fn create(&mut self, name: &str, config: CollectionConfig) {
        let name = CollectionName::new(name).unwrap();
        self.apply(MetaCommand::CreateCollection { name, config, created_at: Timestamp(0) }).unwrap();
    }

    fn create_key(&mut self, number: u64) -> MetaOutcome {
        let (collection, key) = ("c".to_owned(), ShardKey::Number(number));
        let (shard_count, replication_factor) = (None, Some(3));
        self.apply(MetaCommand::CreateShardKey { collection, key, shard_count, replication_factor, placement: vec![1] })
    }

    fn get(&self, name: &str) -> Arc<Collection> {
        Arc::clone(self.0.collection(name).unwrap())
    }

    fn begin(&mut self, name: &str, key: PartKey) -> Result<u64, ChangeError> {
        self.cold(ColdCommand::BeginOffload { collection: name.to_owned(), key, node: 1 })
    }

    fn offload(&mut self, name: &str, key: PartKey, at: i64) -> Result<u64, ChangeError> {
        let id = self.begin(name, key)?;
        self.cold(ColdCommand::FinishOffload { id, images: vec![image(at), image(at + 1)] })
    }

    fn wake(&mut self, name: &str, key: PartKey) {
        self.cold(ColdCommand::Wake { collection: name.to_owned(), parts: vec![(key, vec![vec![1]; 2])] }).unwrap();
    }

    fn fork(&mut self, first_new: ShardId, images: BTreeMap<ShardId, Image>) -> Result<u64, ChangeError> {
        let (from, to, config) = ("c".to_owned(), CollectionName::new("fork").unwrap(), self.get("c").config.clone());
        self.cold(ColdCommand::Fork { from, to, config, created_at: Timestamp(0), first_new, images })
    }

    fn images(&self, name: &str) -> Vec<i64> {
        self.0.images_in(&self.get(name)).map(|(_, image)| image.name.at.0).collect()
    }
}

#[test]
fn a_part_wakes_with_new_groups_and_keeps_its_numbers_versions_and_replication_factor() {
    let mut log = Log::with_keys();
    let before = log.get("c");
    log.offload("c", key(1), 10).unwrap();
    assert_eq!(log.get("c").shards, before.shards[2..]);
    assert!(log.0.layout().replicas(before.shards[0]).is_empty());
    let totals = log.0.cold_parts(&before).unwrap().totals().clone();
    assert_eq!(
        (totals.shards, totals.image_bytes, totals.counts.points, totals.counts.fields),
        (2, 200, 14, vec![(1, 10)])
    );
    assert_eq!(log.create_key(1), Err(ChangeError::ShardKeyExists { key: ShardKey::Number(1) }));

    log.wake("c", key(1));
    let after = log.get("c");
    for (at, (old, new)) in before.shards.iter().zip(&after.shards).enumerate().take(2) {
        assert!(new > before.shards.last().unwrap());
        assert_eq!((after.shard_number(*new), after.place(*new)), (before.shard_number(*old), before.place(*old)));
        assert_eq!(log.0.woken(*new).unwrap().index_base, before.index_base(*old, true));
        assert_eq!((log.0.origin(*new), after.replication_factor(*new)), (Some(&image(10 + at as i64)), 3));
        assert_eq!(log.0.layout().all_founders(*new), [1]);
    }
    assert!(log.0.cold_parts(&after).is_none());
    // Two requests may wake it at once.
    log.wake("c", key(1));
    assert!(Arc::ptr_eq(&after, &log.get("c")));
}

#[test]
fn an_attempt_cannot_finish_after_an_abort_a_resharding_or_a_copy() {
    let reshard = ReshardingCommand::Start { collection: "c".to_owned(), key: key(1), shard_count: 3 };
    let (to, config) = (CollectionName::new("copy").unwrap(), config(2, Some(ShardingMethod::Custom)));
    let copy = MetaCommand::CopyCollection { from: "c".to_owned(), to, config, created_at: Timestamp(0) };
    for interruption in [None, Some(MetaCommand::Reshard(reshard)), Some(copy)] {
        let mut log = Log::with_keys();
        let id = log.begin("c", key(1)).unwrap();
        log.begin("c", key(1)).unwrap_err();
        match interruption {
            None => _ = log.cold(ColdCommand::AbortOffload { id }).unwrap(),
            Some(command) => {
                log.apply(command).unwrap();
                log.begin("c", key(1)).unwrap_err();
            }
        }
        log.cold(ColdCommand::FinishOffload { id, images: vec![image(1), image(2)] }).unwrap_err();
        assert_eq!(log.get("c").shards.len(), 4);
    }
}

#[test]
fn cold_shards_are_never_left_out_of_a_copy_or_a_resharding() {
    let mut log = Log::with_keys();
    log.create("plain", config(2, None));
    log.offload("plain", None, 10).unwrap();
    let reshard = ReshardingCommand::Start { collection: "plain".to_owned(), key: None, shard_count: 3 };
    log.apply(MetaCommand::Reshard(reshard)).unwrap_err();
    let (from, to) = ("plain".to_owned(), CollectionName::new("copy").unwrap());
    log.apply(MetaCommand::CopyCollection { from, to, config: config(2, None), created_at: Timestamp(0) }).unwrap_err();
}

#[test]
fn a_fork_needs_an_image_of_every_shard_that_was_active_when_it_began_and_outlives_its_source() {
    let mut log = Log::with_keys();
    log.offload("c", key(1), 10).unwrap();
    let (first_new, active) = (log.0.next_shard(), log.get("c").shards.clone());
    log.wake("c", key(1));
    let images: BTreeMap<ShardId, Image> = active.iter().copied().zip([image(20), image(21)]).collect();
    log.fork(first_new, BTreeMap::new()).unwrap_err();
    log.fork(log.0.next_shard(), images.clone()).unwrap_err();
    log.fork(first_new, images).unwrap();
    assert_eq!((log.images("fork"), log.images("c")), (vec![10, 11, 20, 21], vec![10, 11, 20, 21]));

    log.apply(MetaCommand::DeleteCollection { name: "c".to_owned(), created_index: None }).unwrap();
    assert_eq!(log.images("fork"), [10, 11, 20, 21]);
    log.apply(MetaCommand::DeleteShardKey { collection: "fork".to_owned(), key: ShardKey::Number(1) }).unwrap();
    assert_eq!(log.images("fork"), [20, 21]);
    log.apply(MetaCommand::DeleteCollection { name: "fork".to_owned(), created_index: None }).unwrap();
    assert_eq!(log.0.cold, Default::default());
}

#[test]
fn a_retired_image_is_accepted_only_while_the_state_refers_to_it() {
    let mut log = Log::with_keys();
    log.offload("c", key(1), 10).unwrap();
    log.wake("c", key(1));
    log.cold(ColdCommand::Retire { before: Timestamp(100), released: Vec::new() }).unwrap();
    log.offload("c", key(2), 20).unwrap_err();
    log.offload("c", key(1), 10).unwrap();

    log.wake("c", key(1));
    let shard = log.get("c").shards[0];
    log.cold(ColdCommand::Retire { before: Timestamp(0), released: vec![(shard, image(10).name)] }).unwrap();
    assert!(log.0.layout().all_founders(shard).is_empty());
    assert_eq!(log.0.origin_since(shard, ShardId(0)), None, "a released shard is not an empty one");
    log.offload("c", key(1), 10).unwrap_err();
}

#[test]
fn a_directory_is_begun_only_after_its_parent_and_needs_data_format_5() {
    let mut log = Log::with_keys();
    log.offload("c", key(1), 10).unwrap();
    assert_eq!(log.0.data_format(), 4);
    for (name, parent) in [("b", "a"), ("late", "a"), ("c", "b")] {
        let (name, parent) = (name.to_owned(), parent.to_owned());
        let directory = ArchiveDirectory { name, timeline: String::new(), parent, since: Timestamp(0) };
        let bytes = ColdCommand::BeginDirectory(directory).encode().unwrap();
        assert_eq!(bytes[0], 6);
        log.0.apply_encoded(0, &bytes).unwrap().unwrap();
    }
    assert!(log.0.archive_directories().iter().map(|directory| &directory.name).eq(["b", "c"]));
    assert_eq!(log.0.data_format(), 5);
}

#[test]
fn keys_are_restored_all_or_none_and_others_stay() {
    let mut log = Log::with_keys();
    let before = log.get("c");
    let restore = |config: &CollectionConfig, at, replaces| {
        let shards = vec![ColdShard { number: 0, index_base: 0, image: Some(image(at)) }];
        let parts =
            [3, 1].map(|number| (key(number), ColdPart { shards: shards.clone(), replication_factor: None })).into();
        let (name, created_index) = ("c".to_owned(), before.created_index);
        ColdCommand::RestoreKeys { name, created_index, config: config.clone(), parts, replaces }
    };
    log.cold(ColdCommand::Retire { before: Timestamp(10), released: Vec::new() }).unwrap();
    let dropped = CollectionConfig { dropped_vectors: [("v".to_owned(), 1)].into(), ..before.config.clone() };
    for refused in [restore(&before.config, 10, false), restore(&before.config, 9, true), restore(&dropped, 10, true)] {
        log.cold(refused).unwrap_err();
        assert_eq!((log.get("c"), log.images("c")), (Arc::clone(&before), vec![]));
    }
    log.cold(restore(&before.config, 10, true)).unwrap();
    assert_eq!((&log.get("c").shards[..], log.images("c")), (&before.shards[2..], vec![10, 10]));
    assert!(log.0.layout().replicas(before.shards[0]).is_empty());

    let reshard = ReshardingCommand::Start { collection: "c".to_owned(), key: key(2), shard_count: 3 };
    log.apply(MetaCommand::Reshard(reshard)).unwrap();
    log.cold(restore(&before.config, 11, true)).unwrap_err();
}

#[test]
fn a_refounded_shard_keeps_its_place_and_gets_new_versions() {
    let mut log = Log::with_keys();
    log.offload("c", key(1), 10).unwrap();
    log.wake("c", key(1));
    let before = log.get("c");
    let (old, index_base) = (before.shards[0], log.0.woken(before.shards[0]).unwrap().index_base);
    let refound = |image| ColdCommand::Refound { shard: old, image, nodes: vec![1] };
    log.cold(refound(None)).unwrap_err();
    log.cold(refound(Some(image(20)))).unwrap();
    log.cold(refound(Some(image(20)))).unwrap_err();
    let after = log.get("c");
    let new = after.shards[0];
    assert_eq!((after.shard_number(new), after.place(new)), (before.shard_number(old), before.place(old)));
    assert_eq!((&after.shards[1..], log.images("c")), (&before.shards[1..], vec![20, 11]));
    assert_ne!(log.0.woken(new).unwrap().index_base, index_base);
}

#[test]
fn only_exact_names_are_those_of_images() {
    let name = image(5).name;
    assert_eq!(name.to_string().parse(), Ok(name));
    assert!(["5-ab", &format!("{name}#1"), "notes"].iter().all(|text| text.parse::<ImageName>().is_err()));
}

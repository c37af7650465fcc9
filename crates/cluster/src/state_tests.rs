//! Commands and the states they lead to.

use proptest::prelude::*;
use quiver_model::collection::{
    AliasAction, CollectionName, ShardingMethod, VectorParams, VectorParamsDiff, VectorsConfig,
};
use quiver_model::{Metric, VectorName};

use super::*;
use crate::ShardPlace;

fn config(shard_number: u32) -> CollectionConfig {
    let params = VectorParams::new(4, Metric::Cosine);
    let vectors = VectorsConfig { is_single: true, by_name: [(VectorName::new(), params)].into() };
    CollectionConfig { shard_number, ..CollectionConfig::new(vectors) }
}

fn create(name: &str, shard_number: u32) -> MetaCommand {
    MetaCommand::CreateCollection {
        name: CollectionName::new(name).unwrap(),
        config: config(shard_number),
        created_at: Timestamp(5),
    }
}

fn delete(name: &str) -> MetaCommand {
    MetaCommand::DeleteCollection { name: name.to_owned(), created_index: None }
}

fn alias(alias: &str, collection: &str) -> AliasAction {
    AliasAction::Create { alias: alias.to_owned(), collection: collection.to_owned() }
}

/// Applies `commands` and checks all invariants after each. Returns the state and the outcome of the last command.
fn run(commands: Vec<MetaCommand>) -> (MetaState, MetaOutcome) {
    let mut state = MetaState::default();
    let mut last = Ok(MetaChange::Updated);
    for (index, command) in commands.into_iter().enumerate() {
        let before = state.clone();
        last = state.apply(index as u64 + 1, command);
        state.validate().unwrap();
        assert!(last.is_ok() || state == before, "a refused command changed the state");
    }
    (state, last)
}

#[test]
fn of_two_creates_with_the_same_name_the_first_in_the_log_wins() {
    let (state, outcome) = run(vec![create("a", 2), create("a", 3)]);
    assert_eq!(outcome, Err(ChangeError::CollectionExists { name: "a".into() }));
    assert_eq!(state.collection("a").unwrap().shards, [ShardId(1), ShardId(2)]);
}

#[test]
fn shard_ids_are_never_reused() {
    let (state, _) = run(vec![create("a", 2), delete("a"), create("a", 1)]);
    let again = state.collection("a").unwrap();
    assert_eq!((again.shards.as_slice(), again.created_index), ([ShardId(3)].as_slice(), 3));
}

#[test]
fn deleting_a_missing_collection_is_no_error_and_keeps_all_aliases() {
    let aliases = MetaCommand::UpdateAliases { actions: vec![alias("x", "a"), alias("y", "b")] };
    let (state, outcome) = run(vec![create("a", 1), create("b", 1), aliases, delete("c")]);
    assert_eq!(outcome, Ok(MetaChange::Deleted(false)));
    assert_eq!(state.aliases().collect::<Vec<_>>(), [("x", "a"), ("y", "b")]);
    let mut state = state;
    assert_eq!(state.apply(8, delete("x")), Ok(MetaChange::Deleted(false)), "an alias is not the collection");
    assert_eq!(state.apply(9, delete("a")), Ok(MetaChange::Deleted(true)));
    assert_eq!(state.aliases().collect::<Vec<_>>(), [("y", "b")]);
}

#[test]
fn a_delete_of_an_earlier_collection_does_not_delete_a_later_one_of_the_same_name() {
    let stale = MetaCommand::DeleteCollection { name: "a".into(), created_index: Some(1) };
    let (state, outcome) = run(vec![create("a", 1), delete("a"), create("a", 1), stale]);
    assert_eq!(outcome, Ok(MetaChange::Deleted(false)));
    assert!(state.collection("a").is_some());
}

#[test]
fn a_renamed_collection_replaces_no_other_one() {
    let rename = |to: &str| MetaCommand::RenameCollection { from: "a".into(), to: to.into() };
    let (state, outcome) = run(vec![create("a", 1), create("b", 2), rename("b")]);
    assert_eq!(outcome, Err(ChangeError::CollectionExists { name: "b".into() }));
    assert_eq!(state.collections().map(|one| one.shards.len()).collect::<Vec<_>>(), [1, 2]);
    let aliases = MetaCommand::UpdateAliases { actions: vec![alias("x", "b")] };
    let (_, outcome) = run(vec![create("a", 1), create("b", 2), aliases, rename("x")]);
    assert_eq!(outcome, Err(ChangeError::NameTaken { name: "x".into() }));
    let (state, outcome) = run(vec![create("a", 1), rename("c")]);
    assert_eq!((outcome, state.collections().next().unwrap().name.as_str()), (Ok(MetaChange::Replaced), "c"));
}

#[test]
fn an_alias_cannot_have_the_name_of_a_collection() {
    let aliases = |actions| MetaCommand::UpdateAliases { actions };
    let (_, outcome) = run(vec![create("a", 1), aliases(vec![alias("b", "a")]), create("b", 1)]);
    assert_eq!(outcome, Err(ChangeError::NameTaken { name: "b".into() }));
    let (_, outcome) = run(vec![create("a", 1), create("b", 1), aliases(vec![alias("b", "a")])]);
    assert_eq!(outcome, Err(ChangeError::CollectionExists { name: "b".into() }));
    let rename = AliasAction::Rename { from: "x".into(), to: "a".into() };
    let (_, outcome) = run(vec![create("a", 1), aliases(vec![alias("x", "a"), rename])]);
    assert_eq!(outcome, Err(ChangeError::CollectionExists { name: "a".into() }));
}

#[test]
fn alias_actions_are_applied_in_order_and_atomically() {
    let aliases = |actions| MetaCommand::UpdateAliases { actions };
    let gone = AliasAction::Rename { from: "nope".into(), to: "z".into() };
    let (state, outcome) = run(vec![create("a", 1), aliases(vec![alias("x", "a"), gone])]);
    assert_eq!(outcome, Err(ChangeError::AliasNotFound { alias: "nope".into() }));
    assert_eq!(state.aliases().count(), 0);

    let moves = vec![
        alias("x", "a"),
        AliasAction::Rename { from: "x".into(), to: "y".into() },
        alias("x", "b"),
        AliasAction::Delete { alias: "unknown".into() },
    ];
    let (state, outcome) = run(vec![create("a", 1), create("b", 1), aliases(moves)]);
    assert_eq!(outcome, Ok(MetaChange::AliasesUpdated));
    assert_eq!(state.aliases().collect::<Vec<_>>(), [("x", "b"), ("y", "a")]);
    assert_eq!(state.collection("y").unwrap().name, "a");
}

#[test]
fn an_alias_can_be_changed_but_must_point_to_a_collection() {
    let aliases = |actions| MetaCommand::UpdateAliases { actions };
    let (state, _) =
        run(vec![create("a", 1), create("b", 1), aliases(vec![alias("x", "a")]), aliases(vec![alias("x", "b")])]);
    assert_eq!(state.collection("x").unwrap().name, "b");
    let (_, outcome) = run(vec![create("a", 1), aliases(vec![alias("x", "a"), alias("y", "x")])]);
    assert_eq!(outcome, Err(ChangeError::CollectionNotFound { name: "x".into() }));
}

#[test]
fn an_update_accepts_an_alias_and_refuses_unknown_vector_names() {
    let aliases = MetaCommand::UpdateAliases { actions: vec![alias("x", "a")] };
    let update = |vector: &str| {
        let vectors = [(vector.to_owned(), VectorParamsDiff { on_disk: Some(true), ..Default::default() })].into();
        let diff = CollectionConfigDiff { vectors, replication_factor: Some(2), ..Default::default() };
        MetaCommand::UpdateCollection { name: "x".into(), diff }
    };
    let (state, outcome) = run(vec![create("a", 1), aliases, update("nope"), update("")]);
    assert_eq!(outcome, Ok(MetaChange::Updated));
    let config = &state.collection("a").unwrap().config;
    assert_eq!((config.vectors.by_name[""].on_disk, config.replication_factor), (Some(true), 2));
    let (_, outcome) =
        run(vec![create("a", 1), MetaCommand::UpdateCollection { name: "q".into(), diff: Default::default() }]);
    assert_eq!(outcome, Err(ChangeError::CollectionNotFound { name: "q".into() }));
    let diff = CollectionConfigDiff { vectors: [("v".into(), Default::default())].into(), ..Default::default() };
    let (_, outcome) = run(vec![create("a", 1), MetaCommand::UpdateCollection { name: "a".into(), diff }]);
    assert_eq!(outcome, Err(ChangeError::VectorNameUnknown { name: "v".into() }));
}

#[test]
fn field_indexes_are_created_replaced_and_deleted() {
    use quiver_model::field_index::{FieldIndexKind, KeywordParams, PlacementParams};
    let schema = |kind| FieldIndexSchema { kind, is_object: false, placement: PlacementParams::default() };
    let path = |text: &str| text.parse::<Path>().unwrap();
    let create = |name: &str, field: &str, kind| MetaCommand::CreateFieldIndex {
        name: name.into(),
        path: path(field),
        schema: schema(kind),
    };
    let delete = |name: &str, field: &str| MetaCommand::DeleteFieldIndex { name: name.into(), path: path(field) };
    let keyword = FieldIndexKind::Keyword(KeywordParams::default());
    let aliases = MetaCommand::UpdateAliases { actions: vec![alias("x", "a")] };
    let (state, outcome) = run(vec![
        self::create("a", 1),
        aliases,
        create("x", "k", keyword.clone()),
        create("a", "n", FieldIndexKind::Float),
        create("a", "k", FieldIndexKind::Uuid),
        delete("a", "n"),
        delete("x", "unknown"),
    ]);
    assert_eq!(outcome, Ok(MetaChange::Updated));
    let fields = &state.collection("a").unwrap().config.field_indexes;
    assert_eq!(
        fields.iter().map(|(path, schema)| (path.to_string(), schema.kind.clone())).collect::<Vec<_>>(),
        [("k".to_owned(), FieldIndexKind::Uuid)]
    );
    let (_, outcome) = run(vec![create("a", "k", keyword)]);
    assert_eq!(outcome, Err(ChangeError::CollectionNotFound { name: "a".into() }));
}

fn custom(name: &str, shard_number: u32) -> MetaCommand {
    let config = CollectionConfig { sharding_method: Some(ShardingMethod::Custom), ..config(shard_number) };
    MetaCommand::CreateCollection { name: CollectionName::new(name).unwrap(), config, created_at: Timestamp(5) }
}

fn key(text: &str) -> ShardKey {
    ShardKey::Keyword(text.to_owned())
}

fn create_key(collection: &str, key: ShardKey, shard_count: Option<u32>) -> MetaCommand {
    MetaCommand::CreateShardKey {
        collection: collection.to_owned(),
        key,
        shard_count,
        replication_factor: None,
        placement: Vec::new(),
    }
}

fn delete_key(collection: &str, key: ShardKey) -> MetaCommand {
    MetaCommand::DeleteShardKey { collection: collection.to_owned(), key }
}

#[test]
fn with_custom_sharding_shards_are_created_and_deleted_with_their_keys() {
    let number = ShardKey::Number(7);
    let aliases = MetaCommand::UpdateAliases { actions: vec![alias("x", "a")] };
    let (state, _) = run(vec![custom("a", 2), aliases, create_key("a", key("k"), None)]);
    let collection = state.collection("a").unwrap();
    assert_eq!(collection.shards, [ShardId(1), ShardId(2)], "as many as `shard_number` by default");
    let place =
        |shard, key, range, range_count| (ShardId(shard), Some(ShardPlace { key: Some(key), range, range_count }));
    let mut state = state;
    assert_eq!(state.apply(9, create_key("x", number.clone(), Some(1))), Ok(MetaChange::ShardKeyCreated));
    let collection = state.collection("a").unwrap();
    for (shard, want) in [place(1, key("k"), 0, 2), place(2, key("k"), 1, 2), place(3, number.clone(), 0, 1)] {
        assert_eq!(collection.place(shard), want);
    }
    assert_eq!(collection.place(ShardId(4)), None);
    assert_eq!(state.apply(10, delete_key("a", key("k"))), Ok(MetaChange::ShardKeyDeleted));
    assert_eq!(state.collection("a").unwrap().shards, [ShardId(3)]);
    assert_eq!(state.apply(11, create_key("a", key("k"), Some(1))), Ok(MetaChange::ShardKeyCreated));
    assert_eq!(state.collection("a").unwrap().shards, [ShardId(3), ShardId(4)], "ids are not reused");
    state.validate().unwrap();
    let collection = state.collection("a").unwrap();
    assert_eq!(collection.shards.iter().map(|id| collection.shard_number(*id)).collect::<Vec<_>>(), [2, 3]);
    assert_eq!((collection.shard_numbered(3), collection.shard_numbered(0)), (Some(ShardId(4)), None));
}

#[test]
fn invalid_changes_of_shard_keys_are_refused() {
    let refused = |commands| run(commands).1.unwrap_err();
    let k = || key("k");
    assert_eq!(
        refused(vec![custom("a", 1), create_key("a", k(), None), create_key("a", k(), None)]),
        ChangeError::ShardKeyExists { key: k() }
    );
    assert_eq!(refused(vec![custom("a", 1), delete_key("a", k())]), ChangeError::ShardKeyNotFound { key: k() });
    for (command, is_delete) in [(create_key("a", k(), None), false), (delete_key("a", k()), true)] {
        assert_eq!(refused(vec![create("a", 1), command]), ChangeError::NoShardKeys { key: k(), is_delete });
    }
    let not_found = ChangeError::CollectionNotFound { name: "b".into() };
    assert_eq!(refused(vec![custom("a", 1), create_key("b", k(), None)]), not_found);
    // A number and the same number as a string are different keys.
    let (state, _) =
        run(vec![custom("a", 1), create_key("a", ShardKey::Number(1), None), create_key("a", key("1"), None)]);
    assert_eq!(state.collection("a").unwrap().shard_keys.len(), 2);
}

#[test]
fn a_replaced_shard_keeps_its_place_and_number() {
    let replace = |created_index, shard| MetaCommand::ReplaceShard {
        from: "b".into(),
        to: "a".into(),
        created_index,
        shard: ShardId(shard),
    };
    let (mut state, _) = run(vec![create("a", 2), create("b", 2)]);
    let created_index = state.collection("a").unwrap().created_index;
    let changed = Err(ChangeError::CollectionChanged { name: "a".into() });
    assert_eq!(state.apply(8, replace(created_index + 1, 2)), changed, "another collection of the name");
    assert_eq!(state.apply(8, replace(created_index, 3)), changed, "a shard of another collection");
    assert_eq!(state.apply(9, replace(created_index, 2)), Ok(MetaChange::Replaced));
    state.validate().unwrap();
    let collection = state.collection("a").unwrap();
    assert_eq!(collection.shards, [ShardId(1), ShardId(4)]);
    assert_eq!(collection.shards.iter().map(|id| collection.shard_number(*id)).collect::<Vec<_>>(), [0, 1]);
    assert_eq!(collection.place(ShardId(4)), Some(ShardPlace { key: None, range: 1, range_count: 2 }));
    assert!(state.collection("b").is_none(), "its other shards are deleted");
    // A second time, and with shard keys.
    state.apply(10, create("b", 2)).unwrap();
    assert_eq!(state.apply(11, replace(created_index, 4)), Ok(MetaChange::Replaced));
    assert_eq!(state.collection("a").unwrap().shard_numbered(1), Some(ShardId(6)));
    state.validate().unwrap();
    let (mut state, _) = run(vec![custom("a", 1), create_key("a", key("k"), None), create_key("a", key("l"), None)]);
    let created_index = state.collection("a").unwrap().created_index;
    state.apply(10, custom("b", 1)).unwrap();
    state.apply(11, create_key("b", key("l"), None)).unwrap();
    assert_eq!(state.apply(12, replace(created_index, 1)), changed, "another key");
    assert_eq!(state.apply(12, replace(created_index, 2)), Ok(MetaChange::Replaced));
    let collection = state.collection("a").unwrap();
    assert_eq!(
        (collection.shard_numbered(1), &collection.shard_keys[&key("l")]),
        (Some(ShardId(3)), &vec![ShardId(3)])
    );
    state.validate().unwrap();
    // With other vector parameters.
    let (mut state, _) = run(vec![create("a", 1), create("b", 1)]);
    let created_index = state.collection("a").unwrap().created_index;
    let wide = MetaCommand::DeleteCollection { name: "b".into(), created_index: None };
    state.apply(10, wide).unwrap();
    let mut config = config(1);
    config.vectors.by_name.values_mut().for_each(|params| params.dim += 1);
    let name = CollectionName::new("b").unwrap();
    state.apply(11, MetaCommand::CreateCollection { name, config, created_at: Timestamp(5) }).unwrap();
    assert_eq!(state.apply(12, replace(created_index, 1)), changed);
}

fn start(collection: &str, key: Option<ShardKey>, shard_count: u32) -> MetaCommand {
    MetaCommand::Reshard(ReshardingCommand::Start { collection: collection.to_owned(), key, shard_count })
}

fn reshard(command: ReshardingCommand) -> MetaCommand {
    MetaCommand::Reshard(command)
}

#[test]
fn a_resharding_replaces_the_parents_once_all_have_been_passed_on() {
    use ReshardingCommand::{Abort, Claim, HandedOff, Postpone, Ready};
    let (mut state, _) = run(vec![create("a", 2)]);
    assert_eq!(state.apply(5, start("a", None, 4)), Ok(MetaChange::ReshardingStarted(5)));
    let (id, first, second) = (5, ShardId(1), ShardId(2));
    let under_way = Err(ChangeError::ReshardingUnderWay { name: "a".into() });
    assert_eq!(state.apply(6, start("a", None, 3)), under_way);
    let collection = state.collection("a").unwrap();
    assert_eq!(collection.shards, [first, second], "the parents stay until the end");
    assert_eq!(collection.place(ShardId(4)), Some(ShardPlace { key: None, range: 1, range_count: 4 }));
    let changed = Err(ChangeError::ReshardingChanged { id });
    let ok = Ok(MetaChange::ReshardingChanged);
    let step = |state: &mut MetaState, command| {
        let outcome = state.apply(9, reshard(command));
        state.validate().unwrap();
        outcome
    };
    let ready = |round, parent, claim| Ready { id, round, parent, claim };
    let handed_off = |round, parent, claim| HandedOff { id, round, parent, claim };
    let claim = |state: &mut MetaState, parent| step(state, Claim { id, parent });
    assert_eq!(step(&mut state, ready(0, first, 0)), changed, "it is not claimed");
    assert_eq!(claim(&mut state, first), Ok(MetaChange::ReshardingClaimed(1)));
    assert_eq!(claim(&mut state, second), Ok(MetaChange::ReshardingClaimed(2)));
    assert_eq!(claim(&mut state, ShardId(3)), changed, "not a parent");
    assert_eq!(claim(&mut state, first), Ok(MetaChange::ReshardingClaimed(3)));
    assert_eq!(step(&mut state, ready(0, first, 1)), changed, "there is a later claim");
    assert_eq!(step(&mut state, ready(0, first, 3)), ok);
    assert_eq!(step(&mut state, handed_off(0, first, 3)), changed, "the other parent is not ready");
    assert_eq!(step(&mut state, ready(0, second, 2)), ok);
    assert_eq!(step(&mut state, handed_off(0, first, 3)), ok);
    assert_eq!(claim(&mut state, second), Ok(MetaChange::ReshardingClaimed(4)));
    assert_eq!(step(&mut state, handed_off(0, second, 4)), changed, "an earlier round");
    assert_eq!(step(&mut state, ready(1, second, 4)), ok);
    assert_eq!(step(&mut state, handed_off(1, second, 4)), ok);
    assert_eq!(step(&mut state, Postpone { id, round: 0 }), changed);
    assert_eq!(step(&mut state, Postpone { id, round: 1 }), ok);
    for (parent, claim) in [(first, 3), (second, 4)] {
        assert_eq!(step(&mut state, ready(2, parent, claim)), ok);
    }
    assert_eq!(step(&mut state, handed_off(2, second, 4)), ok);
    assert_eq!(state.collection("a").unwrap().shards, [first, second], "the first was unfenced");
    assert_eq!(step(&mut state, handed_off(2, first, 3)), ok);
    let collection = state.collection("a").unwrap();
    assert_eq!(collection.shards, [3, 4, 5, 6].map(ShardId));
    assert_eq!((collection.config.shard_number, &collection.resharding), (4, &None));
    assert_eq!(step(&mut state, Abort { id }), changed, "it is over");
    // An aborted resharding.
    assert_eq!(state.apply(20, start("a", None, 1)), Ok(MetaChange::ReshardingStarted(20)));
    assert_eq!(step(&mut state, Abort { id: 20 }), ok);
    assert_eq!(state.collection("a").unwrap().shards.len(), 4);
    assert_eq!(state.apply(21, start("a", None, 4)), Err(ChangeError::ShardCountUnchanged { count: 4 }));
    assert_eq!(state.apply(21, start("a", Some(key("k")), 3)), Err(ChangeError::ReshardingKey { is_custom: false }));
}

#[test]
fn a_resharding_of_one_shard_key_leaves_the_others_alone() {
    let (mut state, _) = run(vec![custom("a", 1), create_key("a", key("k"), None), create_key("a", key("l"), None)]);
    assert_eq!(state.apply(10, start("a", None, 3)), Err(ChangeError::ReshardingKey { is_custom: true }));
    assert_eq!(state.apply(10, start("a", Some(key("m")), 3)), Err(ChangeError::ShardKeyNotFound { key: key("m") }));
    state.apply(10, start("a", Some(key("k")), 3)).unwrap();
    let (id, round, parent, claim) = (10, 0, ShardId(1), 1);
    state.apply(11, reshard(ReshardingCommand::Claim { id, parent })).unwrap();
    state.apply(11, reshard(ReshardingCommand::Ready { id, round, parent, claim })).unwrap();
    let mut deleted = state.clone();
    state.apply(12, reshard(ReshardingCommand::HandedOff { id, round, parent, claim })).unwrap();
    state.validate().unwrap();
    let collection = state.collection("a").unwrap();
    assert_eq!(collection.shard_keys[&key("k")], [3, 4, 5].map(ShardId));
    assert_eq!((collection.shards.len(), collection.config.shard_number), (4, 1));
    deleted.apply(12, delete_key("a", key("k"))).unwrap();
    deleted.validate().unwrap();
    assert_eq!(deleted.collection("a").unwrap().all_shards().count(), 1);
}

fn any_command() -> impl Strategy<Value = MetaCommand> {
    let name = prop::sample::select(vec!["a", "b", "c"]);
    let step = (0..5, 0..40_u64, 0..2_u32, 1..9_u64, 1..4_u64).prop_map(|(kind, id, round, parent, claim)| {
        let parent = ShardId(parent);
        reshard(match kind {
            0 => ReshardingCommand::Claim { id, parent },
            1 => ReshardingCommand::Ready { id, round, parent, claim },
            2 => ReshardingCommand::HandedOff { id, round, parent, claim },
            3 => ReshardingCommand::Postpone { id, round },
            _ => ReshardingCommand::Abort { id },
        })
    });
    let action = (0..3, name.clone(), name.clone()).prop_map(|(kind, one, other)| match kind {
        0 => alias(one, other),
        1 => AliasAction::Delete { alias: one.to_owned() },
        _ => AliasAction::Rename { from: one.to_owned(), to: other.to_owned() },
    });
    prop_oneof![
        (name.clone(), 1..4_u32).prop_map(|(name, shards)| create(name, shards)),
        (name.clone(), 1..4_u32).prop_map(|(name, shards)| custom(name, shards)),
        (name.clone(), name.clone(), 1..4_u32).prop_map(|(name, text, n)| create_key(name, key(text), Some(n))),
        (name.clone(), name.clone()).prop_map(|(name, text)| delete_key(name, key(text))),
        (name.clone(), name.clone(), 1..9_u64, 0..40_u64).prop_map(|(from, to, shard, created_index)| {
            MetaCommand::ReplaceShard { from: from.into(), to: to.into(), created_index, shard: ShardId(shard) }
        }),
        (name.clone(), 1..4_u32).prop_map(|(name, shards)| start(name, None, shards)),
        (name.clone(), 1..4_u32).prop_map(|(name, shards)| start(name, Some(key("a")), shards)),
        step,
        name.prop_map(delete),
        prop::collection::vec(action, 1..4).prop_map(|actions| MetaCommand::UpdateAliases { actions }),
    ]
}

proptest! {
    #[test]
    fn every_sequence_keeps_the_invariants_and_round_trips(commands in prop::collection::vec(any_command(), 0..40)) {
        let (state, _) = run(commands);
        let bytes = postcard::to_vec(&state).unwrap();
        prop_assert_eq!(&postcard::from_bytes::<MetaState>(&bytes).unwrap(), &state);
        let text = serde_json::to_string(&state).unwrap();
        prop_assert_eq!(serde_json::from_str::<MetaState>(&text).unwrap(), state);
    }
}

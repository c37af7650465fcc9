//! The released API of the `meta` state machine.

pub use quiver_cluster::{
    ChangeError, ClusterNode, Collection, CopyTarget, DATA_FORMAT, GroupView, Layout, LayoutCommand, META_GROUP, Meta,
    MetaChange, MetaCommand, MetaOutcome, MetaState, Move, NodeId, NodeState, Placement, Planner, Resharding,
    ReshardingCommand, ShardPlace, Site, Step, next_step, outcome_from_reply, shard_of, shard_of_slot,
};
pub mod format1 {
    pub use quiver_cluster::format1::Format1;
    pub mod always {
        pub use quiver_cluster::format1::always::{deserialize, serialize};
    }
}

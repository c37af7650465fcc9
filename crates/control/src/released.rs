//! The fields that version 0.2.0 exposed as `Service::engine().control`. Only that deprecated method and tests may use them.

use std::ops::Deref;
use std::sync::Arc;

use crate::ControlPlane;

macro_rules! released_fields {
    ($($field:ident: $type:ty,)*) => {
        /// A control plane together with clones of its formerly public fields.
        pub struct ReleasedFields {
            $(pub $field: $type,)*
            /// It is dropped last, because it holds the lock of the data directory.
            control: Arc<ControlPlane>,
        }

        impl ReleasedFields {
            pub fn of(control: &Arc<ControlPlane>) -> ReleasedFields {
                ReleasedFields { $($field: Clone::clone(&control.$field),)* control: Arc::clone(control) }
            }
        }
    };
}

released_fields! {
    gate: Arc<crate::Gate>,
    meta: Arc<quiver_cluster::Meta>,
    meta_group: quiver_raft::Group,
    node_id: quiver_cluster::NodeId,
    shards: Arc<crate::Shards>,
    background: Arc<crate::Background>,
    gpu: Option<Arc<crate::NodeGpu>>,
    node: Arc<quiver_raft::Node>,
    logs: Arc<quiver_storage::LogDb>,
    points: quiver_storage::PointDb,
    memory: Arc<quiver_core::memory::Memory>,
    recall: Option<crate::RecallSettings>,
}

impl Deref for ReleasedFields {
    type Target = Arc<ControlPlane>;

    fn deref(&self) -> &Arc<ControlPlane> {
        &self.control
    }
}
